//! The recent failures of an application's calls to databases and brokers, its files outside volumes, its missing or outdated
//! volume, and its lost restore points, from events.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use naru_model::{duration::human, pod::is_ready, storage::volume_name};

/// The reason of the event for a file that a container has written outside its volumes.
pub const FILES_NOT_KEPT: &str = "FilesNotKept";
const FAILED_MOUNT: &str = "FailedMount";
const VOLUME_OUTDATED: &str = "VolumeOutdated";
/// The reason of the event for an SQLite database outside the volumes.
pub const DATABASE_NOT_KEPT: &str = "DatabaseNotKept";
/// The reason of the event about an Application whose database has lost restore points early.
pub const HISTORY_SHORTENED: &str = "HistoryShortened";
const REASONS: [&str; 12] = [
    "BrokerUnavailable",
    "DatabaseLimitExceeded",
    DATABASE_NOT_KEPT,
    "DatabaseUnavailable",
    "EgressDenied",
    FAILED_MOUNT,
    "FileNotUpdated",
    FILES_NOT_KEPT,
    HISTORY_SHORTENED,
    "MessageDropped",
    VOLUME_OUTDATED,
    "WriteRefused",
];
/// Nodes repeat the event of a lasting failure every five minutes.
const RECENT: SignedDuration = SignedDuration::from_mins(10);

/// The latest warning of each kind. An event does not say whether its cause is gone, so each has its age.
pub fn recent(
    events: &[Event],
    application: &str,
    pods: &[&Pod],
    claim: Option<&PersistentVolumeClaim>,
    now: Timestamp,
) -> Vec<String> {
    let applies = |reason: &str, event: &Event| {
        let about = &event.involved_object;
        let pod = pods.iter().find(|pod| pod.metadata.uid == about.uid);
        match reason {
            FAILED_MOUNT => pod.is_some_and(|pod| !is_ready(pod)),
            HISTORY_SHORTENED => about.name.as_deref() == Some(application),
            // The field path has the name of the outdated volume.
            VOLUME_OUTDATED => claim.is_some_and(|claim| {
                claim.metadata.uid == about.uid && volume_name(claim) == about.field_path.as_deref()
            }),
            _ => pod.is_some(),
        }
    };
    let latest = |reason: &str| {
        let (age, message) = events
            .iter()
            .filter(|event| event.reason.as_deref() == Some(reason))
            .filter(|event| applies(reason, event))
            .filter_map(|event| {
                Some((now.duration_since(event.last_timestamp.as_ref()?.0), event.message.as_ref()?))
            })
            .min()?;
        (age < RECENT).then(|| format!("{} ago: {message}", human(age.max(SignedDuration::ZERO))))
    };
    REASONS.into_iter().filter_map(latest).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_the_latest_recent_warning_of_the_pods_is_shown() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let events = [
            ("own", "BrokerUnavailable", 980),
            ("own", "BrokerUnavailable", 990),
            ("own", "MessageDropped", 1),
            ("other", "EgressDenied", 999),
        ];
        let events = events.map(|(uid, reason, second)| {
            let mut event = json!({ "metadata": {}, "involvedObject": { "uid": uid }, "reason": reason });
            (event["message"], event["lastTimestamp"]) = (json!("refused"), json!(at(second).to_string()));
            from_value::<Event>(event).unwrap()
        });
        let mut pod = Pod::default();
        pod.metadata.uid = Some("own".into());
        assert_eq!(recent(&events, "shop", &[&pod], None, at(1000)), ["10s ago: refused"]);
    }
}
