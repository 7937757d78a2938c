//! Reads `.env` files. Errors never contain a value, which may be secret.
//!
//! The syntax is that of the crate dotenvy, without substitution: that would cut `$x` out of a password, and send the
//! variables of this shell to the cluster.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, anyhow};

const SYNTAX: &str =
    "it must be NAME=VALUE, with the value in single quotes if it has a space, a quote or a backslash";
const SUBSTITUTION: &str = "variables are not substituted: put a value with $ in single quotes";

/// The variables of a file. A name alone on its line takes its value from this process.
///
/// # Errors
/// If the file cannot be read, or for its first wrong line, by number.
pub fn read(file: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    parse(&text).map_err(|(line, reason)| anyhow!("line {line} of {}: {reason}", file.display()))
}

fn parse(text: &str) -> Result<BTreeMap<String, String>, (usize, &'static str)> {
    let mut variables = BTreeMap::new();
    let mut lines = text.trim_start_matches('\u{feff}').lines().enumerate();
    while let Some((index, line)) = lines.next() {
        let number = index + 1;
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        if !line.contains('=') {
            let value = std::env::var(line.trim()).map_err(|_| (number, SYNTAX))?;
            variables.insert(line.trim().to_owned(), value);
            continue;
        }
        // dotenvy reports no line numbers, so it gets one entry at a time. A quoted value may have several lines.
        let mut entry = format!("{line}\n");
        let (name, value) = loop {
            if let Some(variable) = parse_entry(&mask_dollars(&entry)) {
                break variable;
            }
            let (_, next) = lines.next().filter(|_| line.contains(['"', '\''])).ok_or((number, SYNTAX))?;
            entry.push_str(next);
            entry.push('\n');
        };
        // dotenvy can take an apostrophe in a comment for a quote, and would then skip lines.
        if value.split('\n').count() < entry.lines().count() {
            return Err((number, SYNTAX));
        }
        let value = value.replace('\0', "$");
        if parse_entry(&entry).is_none_or(|(_, substituted)| substituted != value) {
            return Err((number, SUBSTITUTION));
        }
        variables.insert(name, value);
    }
    Ok(variables)
}

fn parse_entry(entry: &str) -> Option<(String, String)> {
    dotenvy::from_read_iter(entry.as_bytes()).next()?.ok()
}

/// Replaces each `$` that is not escaped with NUL, which no variable can contain.
fn mask_dollars(entry: &str) -> String {
    let mut is_escaped = false;
    let mask = |character: char| {
        let masked = if character == '$' && !is_escaped { '\0' } else { character };
        is_escaped = character == '\\' && !is_escaped;
        masked
    };
    entry.chars().map(mask).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_comments_and_export_are_no_part_of_a_value() {
        let text = "\u{feff}# It's a comment\r\nA=\"Hello there\" # note\r\nexport B=1 \nC='p$ss'\nD=\"one\n\ntwo\"\nE=\\$x\nF=";
        let found: Vec<_> =
            parse(text).unwrap().iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["A=Hello there", "B=1", "C=p$ss", "D=one\n\ntwo", "E=$x", "F="]);
    }

    #[test]
    fn a_value_that_would_change_is_refused_by_its_line() {
        for (text, expected) in [
            ("A='1\n2'\nB=two words\nC=3", (3, SYNTAX)),
            ("A=1\nB=\"open\nC=3", (2, SYNTAX)),
            ("A=1  # it's\nB=2 # it's", (1, SYNTAX)),
            ("\nNARU_TEST_NOT_SET", (2, SYNTAX)),
            ("A=pa$sword", (1, SUBSTITUTION)),
            ("A=\"${PATH}\"", (1, SUBSTITUTION)),
            ("A=\"$PATH\"", (1, SUBSTITUTION)),
        ] {
            assert_eq!(parse(text), Err(expected), "{text}");
        }
    }
}
