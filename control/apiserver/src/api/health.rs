//! The texts of `/healthz`, `/livez` and `/readyz`, and the document of `/version`.

use std::collections::BTreeSet;

use naru_model::version::Build;
use serde_json::{Value, json};

/// One health check, with the reason if it fails.
pub struct Check {
    pub name: &'static str,
    pub failure: Option<String>,
}

/// The response to a health request.
#[derive(Debug, PartialEq, Eq)]
pub struct Health {
    pub is_healthy: bool,
    pub text: String,
}

/// Combines all checks for `endpoint` (`readyz`, say). Checks in `excluded` count as passed. The text does
/// not give reasons for failures, as anybody may read it.
pub fn report(endpoint: &str, checks: &[Check], excluded: &[&str], verbose: bool) -> Health {
    let mut text = String::new();
    let mut is_healthy = true;
    for check in checks {
        let line = match &check.failure {
            _ if excluded.contains(&check.name) => format!("[+]{} excluded: ok\n", check.name),
            None => format!("[+]{} ok\n", check.name),
            Some(_) => {
                is_healthy = false;
                format!("[-]{} failed: reason withheld\n", check.name)
            }
        };
        text.push_str(&line);
    }
    let is_unknown = |name: &&str| checks.iter().all(|check| check.name != *name);
    let unknown: BTreeSet<_> = excluded.iter().copied().filter(is_unknown).collect();
    if !unknown.is_empty() {
        let names: Vec<_> = unknown.iter().map(|name| format!("{name:?}")).collect();
        let names = names.join(",");
        text.extend(["warn: some health checks cannot be excluded: no matches for ", names.as_str(), "\n"]);
    }
    if is_healthy && !verbose {
        return Health { is_healthy, text: "ok".into() };
    }
    text.extend([endpoint, " check ", if is_healthy { "passed" } else { "failed" }, "\n"]);
    Health { is_healthy, text }
}

/// The result of one check, as in `/readyz/etcd`; `None` if there is no such check.
pub fn single(checks: &[Check], name: &str) -> Option<Health> {
    let check = checks.iter().find(|check| check.name == name)?;
    Some(match &check.failure {
        None => Health { is_healthy: true, text: "ok".into() },
        Some(failure) => Health { is_healthy: false, text: format!("internal server error: {failure}\n") },
    })
}

/// The document `/version`.
pub fn version(build: &Build) -> Value {
    json!({
        "major": "1",
        "minor": naru_model::version::MINOR,
        "emulationMajor": "1",
        "emulationMinor": naru_model::version::MINOR,
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": naru_model::version::MINOR,
        "gitVersion": naru_model::version::git_version(),
        "gitCommit": build.commit,
        "gitTreeState": build.tree_state,
        "buildDate": build.date,
        "goVersion": build.compiler,
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, platform()),
    })
}

/// The processor architecture, as Go names it.
fn platform() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks(failure: Option<&str>) -> [Check; 2] {
        [Check { name: "ping", failure: None }, Check { name: "store", failure: failure.map(str::to_owned) }]
    }

    #[test]
    fn health_returns_ok_or_a_list_if_verbose() {
        assert_eq!(report("readyz", &checks(None), &[], false).text, "ok");
        let verbose = report("readyz", &checks(None), &[], true);
        assert_eq!(verbose.text, "[+]ping ok\n[+]store ok\nreadyz check passed\n");
    }

    #[test]
    fn the_reason_of_a_failed_check_is_only_shown_at_its_own_path() {
        let failed = report("readyz", &checks(Some("no leader")), &[], false);
        assert_eq!(
            failed,
            Health {
                is_healthy: false,
                text: "[+]ping ok\n[-]store failed: reason withheld\nreadyz check failed\n".into()
            }
        );
        assert!(report("readyz", &checks(Some("no leader")), &["store"], false).is_healthy);
        let text = "internal server error: no leader\n".into();
        assert_eq!(single(&checks(Some("no leader")), "store"), Some(Health { is_healthy: false, text }));
        assert_eq!(single(&checks(None), "nothing"), None);
    }

    #[test]
    fn excluding_an_unknown_health_check_is_reported() {
        let text = report("livez", &checks(None), &["store", "b", "a", "b"], true).text;
        assert_eq!(
            text,
            "[+]ping ok\n[+]store excluded: ok\nwarn: some health checks cannot be excluded: no matches for \
             \"a\",\"b\"\nlivez check passed\n"
        );
    }
}
