//! The records in an application's claim about copies of its volume: the one in progress, and the scheduled ones.

use std::time::Duration;

use k8s_openapi::{
    api::core::v1::PersistentVolumeClaim, apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::{Application, manifest::annotation};

/// The claim's annotation with its [`VolumeLock`].
pub const LOCK: &str = "naru.dev/volume-lock";
/// The claim's annotation with its [`BackupStatus`].
pub const BACKUP: &str = "naru.dev/backup";
/// The problem of an application whose claim has a deletion timestamp. Only its pods keep the claim.
pub const CLAIM_DELETING: &str = "its claim is being deleted, and the files are lost as soon as its pod stops: save them with \
    `naru exec` (tar, or a dump command), and then delete the pod with kubectl";
/// The time beyond two intervals after which a backup is overdue, as for snapshots.
const OVERDUE_GRACE: Duration = Duration::from_mins(15);

/// Reserves a claim for one export, import, move or backup. It counts until it is removed, whatever the time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeLock {
    /// Also the name of the PersistentVolume that an import or a move fills.
    pub id: String,
    /// Such as `a move`.
    pub operation: String,
    pub stops_application: bool,
    /// The time after which the volume controller removes the lock, unless its server has renewed it.
    pub expires: Time,
}

/// The outcome of the scheduled backups of a claim.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    /// The time at which the newest backup was complete.
    pub newest: Option<Time>,
    pub interval_seconds: u64,
    /// The reason for which the last attempt failed.
    pub error: Option<String>,
}

impl VolumeLock {
    /// The time for which a server takes or renews a lock.
    pub const LIFETIME: Duration = Duration::from_secs(30);

    pub fn of(claim: &PersistentVolumeClaim) -> Option<Self> {
        serde_json::from_str(annotation(&claim.metadata, LOCK)?).ok()
    }
}

impl BackupStatus {
    pub fn of(claim: &PersistentVolumeClaim) -> Self {
        annotation(&claim.metadata, BACKUP)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }
}

/// A sentence if the application's volume is to be backed up, and that has failed or is overdue.
pub fn backup_problem(
    application: &Application,
    claim: &PersistentVolumeClaim,
    now: Timestamp,
) -> Option<String> {
    application.spec.storage.as_ref()?.backup.as_ref()?;
    let status = BackupStatus::of(claim);
    if let Some(error) = status.error {
        return Some(format!("the last backup of its volume has failed: {error}"));
    }
    let since = status.newest.as_ref().or(claim.metadata.creation_timestamp.as_ref())?.0;
    let age = Duration::try_from(now.duration_since(since)).ok()?;
    let is_overdue = age.saturating_sub(OVERDUE_GRACE) / 2 > Duration::from_secs(status.interval_seconds);
    is_overdue.then(|| {
        let state =
            status.newest.map_or("no backup".into(), |newest| format!("no backup since {}", newest.0));
        let cause = match VolumeLock::of(claim) {
            Some(_) => "a backup or a transfer is still in progress",
            None => "check that the servers have --snapshot-interval",
        };
        format!("its volume has had {state}: {cause}")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::manifest::typed;

    #[test]
    fn failed_and_missing_backups_are_problems_despite_a_lock() {
        let check = |status: Value, minute: i64| {
            let spec = typed(json!({ "storage": { "paths": ["/db"], "backup": { "copy": true } } }));
            let lock = r#"{"id":"a","operation":"a backup","stopsApplication":false,"expires":"1970-01-02T00:00:00Z"}"#;
            let annotations = json!({ BACKUP: status.to_string(), LOCK: lock });
            let metadata = json!({ "creationTimestamp": "1970-01-01T00:00:00Z", "annotations": annotations });
            let (claim, now) = (typed(json!({ "metadata": metadata })), Timestamp::from_second(minute * 60));
            backup_problem(&Application::new("shop", "db", spec), &claim, now.unwrap()).unwrap_or_default()
        };
        assert_eq!(check(json!({}), 15), "");
        assert!(check(json!({}), 16).contains("has had no backup: a backup or"));
        let hourly = json!({ "newest": "1970-01-01T01:00:00Z", "intervalSeconds": 3600 });
        assert_eq!(check(hourly.clone(), 195), "");
        assert!(check(hourly, 196).contains("no backup since 1970-01-01T01:00:00Z"));
        assert!(check(json!({ "error": "no route" }), 0).ends_with("has failed: no route"));
    }
}
