//! The status of an application, with its history. The docstrings of fields are the texts of `kubectl explain`.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use naru_model::schemas;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Version, schema};

/// The types of an application's conditions, and their reasons. Each message is one sentence for the user.
pub mod conditions {
    /// True while all of the spec is in place: its version serves with the current secrets, and its route is accepted.
    pub const READY: &str = "Ready";
    /// True while each host has a valid certificate whose renewal has not failed. Absent without HTTPS.
    pub const CERTIFICATE_READY: &str = "CertificateReady";
    /// True while `Ready` is false for one of the [`FINAL_REASONS`], and otherwise absent. Helm and Flux read it as a failure.
    pub const STALLED: &str = "Stalled";
    /// True while `Ready` is false for any other reason but `Stopped`, and otherwise absent.
    pub const RECONCILING: &str = "Reconciling";

    /// The reasons for which waiting will not make an application ready.
    pub const FINAL_REASONS: [&str; 3] = [VERSION_FAILED, SECRETS_FAILED, REFUSED];

    /// The reason of a true condition.
    pub const AVAILABLE: &str = "Available";
    /// Waiting may be enough. The message says for what.
    pub const PROGRESSING: &str = "Progressing";
    /// The spec says `stopped`, and all pods have exited. Until they have, the reason is `Progressing`.
    pub const STOPPED: &str = "Stopped";
    /// The spec's version has failed, and the last good one serves, if there is one. Final until the spec or a secret changes.
    pub const VERSION_FAILED: &str = "VersionFailed";
    /// A good version does not start with the current secrets, or a Secret that the spec names does not exist. Earlier
    /// pods serve as long as they last.
    pub const SECRETS_FAILED: &str = "SecretsFailed";
    /// The version was ready before, and has no ready pod now.
    pub const UNAVAILABLE: &str = "Unavailable";
    /// An object or a host name that the application needs is another's, or the API refuses one of its objects.
    pub const REFUSED: &str = "Refused";
    /// Writing one of its objects keeps failing, for example because a webhook is down. The controller goes on trying.
    pub const WRITE_FAILED: &str = "WriteFailed";
    /// An order for a certificate has failed, or the user's own certificate is unusable.
    pub const CERTIFICATE_FAILED: &str = "CertificateFailed";
}

/// The observed state of an application.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.ApplicationStatus", transform = schema::object)]
pub struct ApplicationStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The resource version of the Secret `NAME-secrets` that this status is about. Absent without that Secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_secrets: Option<String>,
    /// The resource versions, by name, of the Secrets of other managers that this status is about. Empty for one that is
    /// not used.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub observed_other_secrets: BTreeMap<String, String>,
    /// `Ready`; while that is false, `Reconciling` or `Stalled`; and with HTTPS, `CertificateReady`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    #[schemars(with = "Vec<schemas::Condition>")]
    pub conditions: Vec<Condition>,
    /// The URL of the first host. For an application that is not public, its address in the cluster, if it has a port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The number of the stable version: the last that became ready, other than as a canary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i64>,
    /// The number of the spec's version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub desired_version: Option<i64>,
    /// The number of the version that serves as the canary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary_version: Option<i64>,
    /// The share of the requests that the canary gets now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary_percent: Option<i32>,
    /// The number of stable pods.
    pub replicas: i32,
    /// The number of stable pods that are ready.
    pub ready_replicas: i32,
    /// The label selector of the stable pods, for autoscalers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Versions, oldest first: those that serve or start, the five good ones before them, and the latest others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<VersionRecord>,
    /// Whether a deletion includes the data and the secrets. The API server sets it when it accepts the annotation
    /// `deploy.naru.dev/delete-data`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deletes_data: bool,
    /// Set by the API server when the deletion begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion: Option<Deletion>,
}

/// Which data of its name belonged to an application when its deletion began.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Deletion", transform = schema::object)]
pub struct Deletion {
    /// Whether it, or an earlier application of its name, has run. If not, it has no keys, blobs or messages.
    pub has_run: bool,
    /// The key-value stores that had keys before the application. They are never deleted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub older_stores: Vec<String>,
}

/// A version in an application's history.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.VersionRecord", transform = schema::object)]
pub struct VersionRecord {
    /// Counts from 1. A number is never used for another version.
    pub number: i64,
    /// The time at which the cluster first saw the version.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::Time>")]
    pub time: Option<Time>,
    /// The user who wrote it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// The outcome of its rollout.
    pub state: VersionState,
    /// The reason for which it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The last lines of the failed container's log, if it had any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// If its image is named by a tag: the digest that its first ready pod has pulled. All later pods use that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_digest: Option<String>,
    /// The progress of its release command. Absent if it needs none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseState>,
    /// Whether most of its requests had failed when its pods were last replaced. A rollback skips such a version.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failed_requests: bool,
    /// Whether its Linux containers get the seccomp profile `RuntimeDefault`. False if it first ran before that was the
    /// default, so that an upgrade of Naru replaces no pod.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub default_seccomp: bool,
    /// Those of the spec, when this was last its version. They apply for as long as it serves, and a rollback restores them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<crate::Login>,
    /// Those of the spec, when this was last its version. A rollback restores them, unless this is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handlers: Option<crate::Handlers>,
    /// The fields that a rollback restores.
    pub version: Version,
}

/// The outcome of a version's rollout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "dev.naru.v1alpha1.VersionState", transform = schema::enumeration)]
pub enum VersionState {
    /// It has not been ready yet.
    #[default]
    Starting,
    /// It has been ready as a canary only.
    Canary,
    /// It has been the stable version. A rollback may choose it, unless it has failed its requests.
    Good,
    /// It has been the stable version, and a return to an earlier one has undone it. A rollback skips it.
    Reverted,
    /// It exited, could not start, or missed its deadline.
    Failed,
    /// The spec changed before it was ready.
    Superseded,
}

/// The progress of a version's release command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "dev.naru.v1alpha1.ReleaseState", transform = schema::enumeration)]
pub enum ReleaseState {
    /// It has not been started.
    Pending,
    /// It may have started, and is never started again.
    Running,
    /// It has exited with 0.
    Succeeded,
    /// It has failed, or its outcome is unknown.
    Failed,
}

impl VersionRecord {
    /// Whether it has been the stable version.
    pub fn has_served(&self) -> bool {
        matches!(self.state, VersionState::Good | VersionState::Reverted)
    }

    /// Whether no release command keeps the version from starting.
    pub fn is_released(&self) -> bool {
        matches!(self.release, None | Some(ReleaseState::Succeeded))
    }
}

impl ApplicationStatus {
    /// The record of the version with this number, while the history has it.
    pub fn record(&self, number: i64) -> Option<&VersionRecord> {
        self.history.iter().find(|record| record.number == number)
    }

    /// The number that the next version gets.
    pub fn next_number(&self) -> i64 {
        self.history.iter().map(|record| record.number).max().unwrap_or(0).saturating_add(1)
    }

    /// The condition of this type: one of [`conditions`].
    pub fn condition(&self, type_: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.type_ == type_)
    }
}
