//! What nodes record about workloads, as the API group `telemetry.naru.dev` serves it.
//!
//! | path below `/apis/telemetry.naru.dev/v1alpha1` | response |
//! | --- | --- |
//! | `workloads`, `namespaces/NS/workloads` | a list of [`Workload`], with [`LIST_SECONDS`] of intervals |
//! | `namespaces/NS/workloads/NAME` | a [`Workload`], with [`KEPT_SECONDS`] of intervals |
//! | `…/NAME/requests?cursor=C&limit=N&failed=true` | a [`Page`] of [`RequestRecord`] |
//! | `…/NAME/log?cursor=C&limit=N` | a [`Page`] of [`LogLine`] |
//! | `…/NAME/log?sinceTime=T&tail=true&cursor=C&limit=N` | an [`ArchivePage`]; only applications have one |
//! | `…/NAME/imports` | a [`Page`] of [`ComponentImports`] |
//! | `namespaces/NS/usage?sinceTime=T` | a tenant's [`UsageReport`](crate::usage::UsageReport), from the cluster's store |
//!
//! `NAME` is [`workload_name`]. A workload without records and idle pods is in no list, and its pages are empty.
//! Each node responds to a [`TelemetryQuery`] with its share, and the API server merges the shares.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub const GROUP: &str = "telemetry.naru.dev";
pub const VERSION: &str = "v1alpha1";

/// The label by which nodes recognize the pods of applications, whose logs they archive.
pub const APPLICATION_TRACK: &str = "deploy.naru.dev/track";
/// The annotation with the number of an application's version. It passes from the Deployment through the ReplicaSet to the
/// pods. It is not in the pod template, where a new number would replace pods that have not changed.
pub const APPLICATION_VERSION: &str = "deploy.naru.dev/version";
/// The annotation of a sandbox with the path of its first container's readiness probe.
pub const HEALTH_PATH: &str = "naru.dev/health-path";

/// The number of days for which nodes keep the logs of applications.
pub const ARCHIVE_DAYS: u64 = 7;
/// The length of an [`Interval`].
pub const INTERVAL_SECONDS: i64 = 5;
/// The time for which nodes keep intervals and [`Call`]s.
pub const KEPT_SECONDS: i64 = 15 * 60;
/// The time that the intervals in a list cover.
pub const LIST_SECONDS: i64 = 2 * 60;
/// The upper bounds of the buckets of durations, in seconds. A further bucket has no bound.
pub const DURATION_BOUNDS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The name of a workload in its namespace: `deployment.web`, `statefulset.db`, or `pod.debug` for a pod without a
/// controller.
pub fn workload_name(kind: &str, name: &str) -> String {
    format!("{}.{name}", kind.to_ascii_lowercase())
}

/// The traffic of one workload. In the API, `namespace` and `name` are in `metadata`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Workload {
    pub namespace: String,
    pub name: String,
    /// Oldest first. Intervals without requests or cold starts are left out. The newest may be incomplete.
    pub intervals: Vec<Interval>,
    /// What the workload has called within [`KEPT_SECONDS`].
    pub calls: Vec<Call>,
    /// The gateway routes that have sent it requests within [`KEPT_SECONDS`].
    pub routes: Vec<Call>,
    /// When a node last recorded a request or a log line.
    pub last_active_at: Timestamp,
    /// The number of its pods that idle in place now.
    pub idle_pods: u32,
    /// The number of its handlers' open WebSockets.
    pub websockets: u64,
    /// The reason for which one of its pods gets no messages from its broker now.
    pub subscription_failure: Option<String>,
}

impl Workload {
    /// Whether it says something about its present pods, so that it is listed even without records.
    pub fn has_pod_state(&self) -> bool {
        self.idle_pods > 0 || self.websockets > 0 || self.subscription_failure.is_some()
    }
}

/// The requests that completed within [`INTERVAL_SECONDS`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Interval {
    /// In seconds since 1970, a multiple of [`INTERVAL_SECONDS`].
    pub start: i64,
    pub requests: u64,
    /// Requests with a status from 500 on, with a [`RequestFailure`], or without a response.
    pub errors: u64,
    /// Wake-ups from zero replicas, and of idle pods.
    pub cold_starts: u64,
    /// Requests in each bucket of [`DURATION_BOUNDS`], not cumulative. Zeros at the end are left out.
    pub durations: Vec<u64>,
}

/// Traffic between a workload and one peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Call {
    pub peer_kind: PeerKind,
    pub peer: String,
    /// Requests, or connections where the protocol is unknown.
    pub requests: u64,
    pub errors: u64,
}

/// Determines the form of [`Call::peer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PeerKind {
    /// `NAMESPACE/NAME`.
    Service,
    /// `HOST:PORT` of anything else that is called over HTTP or a socket.
    Host,
    /// `KIND NAMESPACE/NAME` of an Ingress or a route.
    Route,
    /// The store's name.
    KeyValue,
    /// The container's name.
    Blob,
    /// The database's name or address, without credentials.
    Sql,
    /// The server's address, without credentials.
    Redis,
    /// The address of an MQTT broker or NATS server, without credentials, or `pod`.
    Broker,
    /// All peers beyond a workload's limit. The name is empty.
    Other,
}

/// The newest entries of a buffer after the request's cursor, oldest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Page<T> {
    pub items: Vec<T>,
    /// With this, the next request gets only newer entries.
    pub cursor: String,
    /// The nodes that did not respond, whose entries are missing.
    pub unreachable_nodes: Vec<String>,
}

/// One request or message that a guest has handled.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RequestRecord {
    /// Microseconds since 1970 at which the node recorded it. Strictly increasing for a workload on one node.
    pub sequence: u64,
    /// 32 hexadecimal digits. Several requests may belong to one trace.
    pub trace_id: String,
    /// 16 hexadecimal digits: the ID of the request's own span.
    pub span_id: String,
    pub started_at: Timestamp,
    pub pod: String,
    pub container: String,
    /// Empty for a message.
    pub method: String,
    /// Without the query. For a message, its channel.
    pub path: String,
    /// 0 for a message, or if there was no response.
    pub status: u16,
    pub duration_micros: u64,
    pub queue_micros: u64,
    pub cpu_micros: u64,
    pub peak_memory_bytes: u64,
    /// Whether the request has waited for its workload to wake up.
    pub is_cold_start: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<RequestFailure>,
    /// The request's own span and those around it on this node, in order of their start.
    pub spans: Vec<Span>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RequestFailure {
    /// The label `cause` of the metric of traps, such as `unreachable` or `memory_limit`.
    pub cause: String,
    pub message: String,
    /// The guest's frames, one per line, innermost first. May be empty.
    pub backtrace: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Span {
    pub id: String,
    /// May be empty, or name a span that is not in the record.
    pub parent_id: String,
    pub name: String,
    /// Relative to [`RequestRecord::started_at`]. Negative for what came earlier, such as a wake-up.
    pub start_micros: i64,
    pub duration_micros: u64,
    pub is_error: bool,
    pub attributes: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogLine {
    /// As [`RequestRecord::sequence`]. It is also the line's time.
    pub sequence: u64,
    pub pod: String,
    pub container: String,
    /// `stdout` or `stderr`.
    pub stream: String,
    pub text: String,
    /// The [`RequestRecord::span_id`] of the request that wrote the line, if it is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub span_id: String,
}

/// A part of the log that nodes keep on disk for an application.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArchivePage {
    /// Oldest first.
    pub items: Vec<ArchivedLine>,
    /// Whether newer lines did not fit.
    pub has_more: bool,
    /// The sequence of the log's newest line. A reader that is slower than the application can stop there.
    pub last_sequence: u64,
    /// As [`Page::cursor`].
    pub cursor: String,
    pub unreachable_nodes: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ArchivedLine {
    /// Strictly increasing for a workload on one node. Close to `time`, unless the clock was set back.
    pub sequence: u64,
    /// In microseconds since 1970.
    pub time: u64,
    pub node: String,
    /// Empty for a line of a gateway.
    pub pod: String,
    /// The pod's [`APPLICATION_VERSION`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i64>,
    pub text: String,
    /// If set, this entry has no text, and stands for missing lines up to its time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<LogGap>,
}

/// The reason for which a node lacks lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LogGap {
    /// They came faster than they could be written.
    Dropped,
    /// They had expired, or exceeded a budget. The node has no older ones either.
    Removed,
    /// They cannot be read, for example after a loss of power.
    Damaged,
}

/// What one component of a wasm container imports. Linux containers have none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ComponentImports {
    pub container: String,
    /// Empty unless the container is an application of several components.
    pub component: String,
    pub imports: Vec<Import>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Import {
    /// For example `wasi:keyvalue/store@0.2.0-draft2`.
    pub interface: String,
    /// False if calling it traps, because no capability provides it.
    pub is_provided: bool,
    /// What the pod has bound to it, for people and without secrets: `default: the cluster's store`.
    pub bindings: Vec<String>,
}

/// A request of the API server for one node's share.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TelemetryQuery {
    /// For a JSON array of [`Workload`], with the intervals of the last `seconds`.
    Workloads { namespace: Option<String>, name: Option<String>, seconds: i64 },
    /// For a JSON array of [`RequestRecord`]. Failures have a buffer of their own, so that successes do not displace
    /// them.
    Requests { range: EntryRange, only_failed: bool },
    /// For a JSON array of [`LogLine`].
    Log { range: EntryRange },
    /// For an [`ArchivePage`] without a cursor and names of nodes.
    Archive(ArchiveQuery),
    /// For a JSON array of [`ComponentImports`], of the workload's newest pod on the node.
    Imports { namespace: String, name: String },
    /// For the node's next [`UsageBatch`](crate::usage::UsageBatch), or `null`. The node drops the batch with this id.
    Usage { last_stored: Option<u64> },
}

/// Selects lines of an archived log. Times are in microseconds since 1970.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveQuery {
    pub range: EntryRange,
    pub since: u64,
    /// Lines without the uid of their namespace, such as those of gateways, may be a predecessor's before this time.
    pub namespace_since: u64,
    /// Unless set, the limit selects the oldest lines of the range instead of the newest.
    pub is_tail: bool,
}

/// The newest `limit` entries of a workload whose sequence is above `after`, oldest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EntryRange {
    pub namespace: String,
    /// Entries of pods that name another uid are left out.
    #[serde(default)]
    pub namespace_uid: String,
    pub name: String,
    pub after: u64,
    pub limit: usize,
}
