//! Semantic versions: `1.2.3-rc.1+build`.
//!
//! Specification: <https://semver.org/spec/v2.0.0.html>

use std::{cmp::Ordering, fmt};

/// A version. Build metadata is kept, but comparisons ignore it.
#[derive(Debug, Clone)]
pub struct Version {
    pub major: u64,
    pub minor: u64,
    pub patch: u64,
    /// `rc.1`, or "".
    prerelease: String,
    build: String,
}

impl Version {
    /// Parses a version. If `is_lenient`, `v1.2` and `01.2.3` are accepted, too.
    ///
    /// # Errors
    /// The reason, in the words of the library that Kubernetes uses.
    pub fn parse(text: &str, is_lenient: bool) -> Result<Self, String> {
        if is_lenient { Self::parse_strictly(&normalized(text)?) } else { Self::parse_strictly(text) }
    }

    fn parse_strictly(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("Version string empty".into());
        }
        let parts: Vec<&str> = text.splitn(3, '.').collect();
        let [major, minor, rest] = parts.as_slice() else {
            return Err("No Major.Minor.Patch elements found".into());
        };
        let (major, minor) = (number("major", major)?, number("minor", minor)?);
        let (rest, build) = rest.split_once('+').map_or((*rest, None), |(rest, build)| (rest, Some(build)));
        let (patch, prerelease) =
            rest.split_once('-').map_or((rest, None), |(patch, prerelease)| (patch, Some(prerelease)));
        let patch = number("patch", patch)?;
        for part in prerelease.iter().flat_map(|prerelease| prerelease.split('.')) {
            if part.is_empty() {
                return Err("Prerelease is empty".into());
            }
            if is_number(part) && part.len() > 1 && part.starts_with('0') {
                return Err(format!("Numeric PreRelease version must not contain leading zeroes {part:?}"));
            }
            if !is_word(part) {
                return Err(format!("Invalid character(s) found in prerelease {part:?}"));
            }
        }
        for part in build.iter().flat_map(|build| build.split('.')) {
            if part.is_empty() {
                return Err("Build meta data is empty".into());
            }
            if !is_word(part) {
                return Err(format!("Invalid character(s) found in build meta data {part:?}"));
            }
        }
        let text = |part: Option<&str>| part.unwrap_or_default().to_owned();
        Ok(Self { major, minor, patch, prerelease: text(prerelease), build: text(build) })
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_word(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

fn number(name: &str, text: &str) -> Result<u64, String> {
    if !is_number(text) {
        return Err(format!("Invalid character(s) found in {name} number {text:?}"));
    }
    if text.len() > 1 && text.starts_with('0') {
        let name = format!("{}{}", name[..1].to_uppercase(), &name[1..]);
        return Err(format!("{name} number must not contain leading zeroes {text:?}"));
    }
    let problem = if text.is_empty() { "invalid syntax" } else { "value out of range" };
    text.parse().map_err(|_| format!("strconv.ParseUint: parsing {text:?}: {problem}"))
}

/// Completes a lenient version: removes a leading `v` and leading zeros, and adds missing numbers.
fn normalized(text: &str) -> Result<String, String> {
    let without_zeros = |part: &str| {
        let rest = part.trim_start_matches('0');
        let has_digit = rest.starts_with(|first: char| first.is_ascii_digit());
        if part.len() > 1 && !has_digit { format!("0{rest}") } else { rest.to_owned() }
    };
    let text = text.strip_prefix('v').unwrap_or(text);
    let mut parts: Vec<String> = text
        .splitn(3, '.')
        .map(|part| if part.len() > 1 { without_zeros(part) } else { part.to_owned() })
        .collect();
    if parts.len() < 3 {
        if parts.last().is_some_and(|last| last.contains(['+', '-'])) {
            return Err("short version cannot contain PreRelease/Build meta data".into());
        }
        parts.resize(3, "0".into());
    }
    Ok(parts.join("."))
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Version {}

impl PartialOrd for Version {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Version {
    fn cmp(&self, other: &Self) -> Ordering {
        let numbers = |version: &Self| (version.major, version.minor, version.patch);
        numbers(self).cmp(&numbers(other)).then_with(|| {
            // A prerelease comes before its release.
            match (self.prerelease.is_empty(), other.prerelease.is_empty()) {
                (true, false) => Ordering::Greater,
                (false, true) => Ordering::Less,
                _ => compare_prereleases(&self.prerelease, &other.prerelease),
            }
        })
    }
}

fn compare_prereleases(one: &str, other: &str) -> Ordering {
    let (mut one, mut other) = (one.split('.'), other.split('.'));
    loop {
        let order = match (one.next(), other.next()) {
            (None, None) => return Ordering::Equal,
            (None, Some(_)) => Ordering::Less,
            (Some(_), None) => Ordering::Greater,
            (Some(one), Some(other)) => match (one.parse::<u64>(), other.parse::<u64>()) {
                (Ok(one), Ok(other)) => one.cmp(&other),
                (Ok(_), Err(_)) => Ordering::Less,
                (Err(_), Ok(_)) => Ordering::Greater,
                (Err(_), Err(_)) => one.cmp(other),
            },
        };
        if order.is_ne() {
            return order;
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.major, self.minor, self.patch)?;
        for (sign, part) in [('-', &self.prerelease), ('+', &self.build)] {
            if !part.is_empty() {
                write!(formatter, "{sign}{part}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, is_lenient: bool) -> Result<String, String> {
        Version::parse(text, is_lenient).map(|version| version.to_string())
    }

    #[test]
    fn semantic_versions_are_parsed_strictly_unless_normalized() {
        assert_eq!(parse("1.2.3-rc.1+build.5", false).as_deref(), Ok("1.2.3-rc.1+build.5"));
        for (text, problem) in [
            ("", "Version string empty"),
            ("1.0", "No Major.Minor.Patch elements found"),
            ("v1.0.0", "Invalid character(s) found in major number \"v1\""),
            ("1.00.0", "Minor number must not contain leading zeroes \"00\""),
            ("1.0.0-", "Prerelease is empty"),
            ("1.0.0-01", "Numeric PreRelease version must not contain leading zeroes \"01\""),
            ("1.0.0+a_b", "Invalid character(s) found in build meta data \"a_b\""),
        ] {
            assert_eq!(parse(text, false), Err(problem.to_owned()), "{text}");
        }
        for (text, version) in [("v1.0.0", "1.0.0"), ("1.0", "1.0.0"), ("01.01.01", "1.1.1"), ("2", "2.0.0")]
        {
            assert_eq!(parse(text, true).as_deref(), Ok(version), "{text}");
        }
        assert!(parse("1.0-rc", true).is_err());
    }

    #[test]
    fn semantic_versions_are_ordered_with_prereleases_first() {
        let versions =
            ["1.0.0-alpha", "1.0.0-alpha.1", "1.0.0-alpha.beta", "1.0.0-rc.2", "1.0.0-rc.10", "1.0.0"];
        let versions = versions.map(|text| Version::parse(text, false).expect(text));
        assert!(versions.is_sorted());
        assert_eq!(Version::parse("1.0.0+a", false), Version::parse("1.0.0+b", false));
    }
}
