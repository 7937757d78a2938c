//! Reads the Pod Security levels from a namespace's labels.

use std::{collections::BTreeMap, fmt};

use naru_model::{
    tenant,
    validation::{FieldErrors, Path},
};

/// The prefix of the labels, and of the annotations in audit events.
pub(super) const LABEL: &str = "pod-security.kubernetes.io/";

/// The Pod Security levels, from the least to the most strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Privileged,
    Baseline,
    Restricted,
}

/// The minor version of Kubernetes whose checks apply; [`Version::LATEST`] is newer than any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(pub u32);

impl Version {
    pub const LATEST: Self = Self(u32::MAX);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rule {
    pub level: Level,
    pub version: Version,
}

impl Rule {
    const NONE: Self = Self { level: Level::Privileged, version: Version::LATEST };
}

impl fmt::Display for Rule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        };
        match self.version {
            Version::LATEST => write!(formatter, "{level}:latest"),
            Version(minor) => write!(formatter, "{level}:v1.{minor}"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Policy {
    pub enforce: Rule,
    pub audit: Rule,
    pub warn: Rule,
}

impl Policy {
    /// Parses the labels, and adds invalid ones to `errors`. An invalid `enforce` counts as the strictest level, an
    /// invalid `warn` or `audit` as none. `warn` defaults to `enforce`.
    pub fn of(labels: &BTreeMap<String, String>, errors: &mut FieldErrors) -> Self {
        let is_tenant = tenant::is_tenant(labels);
        // A fast path: this runs for every pod, and few namespaces have such labels.
        if !is_tenant && !labels.keys().any(|label| label.starts_with(LABEL)) {
            return Self { enforce: Rule::NONE, audit: Rule::NONE, warn: Rule::NONE };
        }
        let mut rule = |mode: &str, fallback: Level| {
            let level = labels.get(&format!("{LABEL}{mode}")).map(|text| match text.as_str() {
                "privileged" => Level::Privileged,
                "baseline" => Level::Baseline,
                "restricted" => Level::Restricted,
                _ => {
                    let path = Path::new("metadata").child("labels").key(&format!("{LABEL}{mode}"));
                    errors.invalid(&path, text.as_str(), "must be one of privileged, baseline, restricted");
                    fallback
                }
            });
            let version = labels.get(&format!("{LABEL}{mode}-version")).map(|text| {
                parse_version(text).unwrap_or_else(|| {
                    let path = Path::new("metadata").child("labels").key(&format!("{LABEL}{mode}-version"));
                    errors.invalid(&path, text.as_str(), "must be \"latest\" or \"v1.x\"");
                    Version::LATEST
                })
            });
            (level, version)
        };
        let (enforce, audit, warn) = (
            rule("enforce", Level::Restricted),
            rule("audit", Level::Privileged),
            rule("warn", Level::Privileged),
        );
        let rule = |(level, version): (Option<Level>, Option<Version>)| Rule {
            level: level.unwrap_or(Rule::NONE.level),
            version: version.unwrap_or(Rule::NONE.version),
        };
        let enforced = rule(if is_tenant { (Some(Level::Restricted), None) } else { enforce });
        let inherit = |(level, version): (Option<Level>, Option<Version>)| match (level, version) {
            (None, None) => enforced,
            given => rule(given),
        };
        Self { enforce: enforced, audit: inherit(audit), warn: inherit(warn) }
    }

    pub fn allows_everything(&self) -> bool {
        [self.enforce, self.audit, self.warn].iter().all(|rule| rule.level == Level::Privileged)
    }
}

fn parse_version(text: &str) -> Option<Version> {
    if text == "latest" {
        return Some(Version::LATEST);
    }
    let minor = text.strip_prefix("v1.")?;
    let is_canonical = minor == "0" || !minor.starts_with(['0', '+']);
    minor.parse().ok().filter(|_| is_canonical).map(Version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_security_labels_are_parsed_as_in_kubernetes() {
        let rule = |level, version| Rule { level, version };
        let restricted = rule(Level::Restricted, Version::LATEST);
        let cases: [(&[(&str, &str)], _, _, usize); 5] = [
            (&[], rule(Level::Privileged, Version::LATEST), rule(Level::Privileged, Version::LATEST), 0),
            (&[("enforce", "restricted")], restricted, restricted, 0),
            (
                &[("enforce", "baseline"), ("enforce-version", "v1.25"), ("warn", "restricted")],
                rule(Level::Baseline, Version(25)),
                restricted,
                0,
            ),
            (
                &[("enforce", "strict"), ("warn", "strict")],
                restricted,
                rule(Level::Privileged, Version::LATEST),
                2,
            ),
            (&[("enforce", "restricted"), ("enforce-version", "v1.025")], restricted, restricted, 1),
        ];
        for (labels, enforce, warn, wrong) in cases {
            let labels =
                labels.iter().map(|(key, value)| (format!("{LABEL}{key}"), (*value).to_owned())).collect();
            let mut errors = FieldErrors::default();
            let policy = Policy::of(&labels, &mut errors);
            assert_eq!((policy.enforce, policy.warn, errors.0.len()), (enforce, warn, wrong), "{labels:?}");
        }
    }

    #[test]
    fn pod_security_rules_print_as_level_and_version() {
        assert_eq!(
            Rule { level: Level::Restricted, version: Version::LATEST }.to_string(),
            "restricted:latest"
        );
        assert_eq!(Rule { level: Level::Baseline, version: Version(25) }.to_string(), "baseline:v1.25");
    }
}
