//! Reads configuration files of `apiserver.config.k8s.io`, and notices when they change.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// The accepted API versions of configuration files. All have the same fields.
const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
/// Interval at which the file is polled for changes. Each poll is one system call.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time without changes after which a file counts as complete, since the last rules may be missing from a
/// half-written one.
const SETTLED_AFTER: Duration = Duration::from_millis(100);

/// Parses `text`, which must be a `kind` without unknown fields.
///
/// # Errors
/// The problem with the text.
pub fn parse<T: DeserializeOwned>(text: &str, kind: &str) -> Result<T, String> {
    if text.is_empty() {
        return Err("empty config data".into());
    }
    let mut fields: Map<String, Value> = serde_yaml::from_str(text).map_err(|error| error.to_string())?;
    let mut take = |field: &str| fields.remove(field).unwrap_or_default();
    let (found, version) = (take("kind"), take("apiVersion"));
    if found != kind || !VERSIONS.iter().any(|known| version == *known) {
        return Err(format!("it is a {found} of {version}, not an {kind} of {}", VERSIONS[0]));
    }
    let mut unknown = Vec::new();
    let read = naru_model::json::from_value_reporting(&Value::Object(fields), &mut |field| {
        unknown.push(format!("unknown field {field:?}"));
    });
    let read = read.map_err(|error| error.to_string())?;
    if unknown.is_empty() { Ok(read) } else { Err(format!("strict decoding error: {}", unknown.join(", "))) }
}

/// Waits until the file differs from `known`, and returns its new text.
pub async fn next_text(path: &Path, known: &str) -> String {
    loop {
        let seen = stamp(path);
        match std::fs::read_to_string(path) {
            Ok(text) if text != known => {
                tokio::time::sleep(SETTLED_AFTER).await;
                if stamp(path) == seen {
                    return text;
                }
            }
            Ok(_) => (),
            Err(error) => {
                tracing::error!(
                    %error,
                    path = %path.display(),
                    "cannot read a configuration file; its last version stays in force"
                );
            }
        }
        while stamp(path) == seen {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The file's modification time and size.
fn stamp(path: &Path) -> Option<(SystemTime, u64)> {
    let metadata = std::fs::metadata(path).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Orchard {
        #[serde(default)]
        fruits: Vec<String>,
    }

    #[track_caller]
    fn check(text: &str, expected: Result<&[&str], &str>) {
        let found = parse::<Orchard>(text, "Orchard").map(|orchard| orchard.fruits);
        let expected = expected.map(|fruits| fruits.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(found, expected.map_err(str::to_owned), "{text}");
    }

    #[test]
    fn a_configuration_file_with_another_kind_or_unknown_fields_is_refused() {
        let document = |version: &str, rest: &str| format!("kind: Orchard\napiVersion: {version}\n{rest}");
        for version in VERSIONS {
            check(&document(version, "fruits: [apple]"), Ok(&["apple"]));
        }
        check(&document(VERSIONS[0], "fruits: null"), Ok(&[]));
        check(&document(VERSIONS[0], "nuts: 3"), Err("strict decoding error: unknown field \"nuts\""));
        check("", Err("empty config data"));
        let other = "it is a \"Orchard\" of \"v1\", not an Orchard of apiserver.config.k8s.io/v1";
        check(&document("v1", ""), Err(other));
        let nothing = "it is a null of null, not an Orchard of apiserver.config.k8s.io/v1";
        check("fruits: []", Err(nothing));
    }

    #[tokio::test]
    async fn a_configuration_change_before_the_watch_started_is_noticed() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "new").expect("written");
        assert_eq!(next_text(file.path(), "old").await, "new");
    }

    #[tokio::test]
    async fn a_half_written_configuration_file_is_not_used() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let write = |text: &str| std::fs::write(file.path(), text).expect("written");
        write("one rule");
        let rest = async { write("one rule and another") };
        assert_eq!(tokio::join!(next_text(file.path(), "old"), rest).0, "one rule and another");
    }
}
