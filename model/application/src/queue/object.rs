//! The object, its spec and its status. The docstrings of fields are the texts of `kubectl explain`.

use std::time::Duration;

use k8s_openapi::{
    NamespaceResourceScope,
    apimachinery::pkg::{
        apis::meta::v1::{Condition, ObjectMeta, Time},
        util::intstr::IntOrString,
    },
};
use naru_model::duration::parse_go;
use naru_model::schemas;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    notation::{Notation, serde_with_notation},
    schema,
};

/// The condition of a Queue that is false, with the reason, while it cannot deliver.
pub const DELIVERING: &str = "Delivering";

const DEFAULT_CONCURRENCY: u16 = 16;
const DEFAULT_ATTEMPTS: u32 = 10;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Durable messages, which the cluster delivers to an HTTP handler at least once, in no promised order. The messages belong
/// to the name: they outlive the object until they are purged.
#[derive(Debug, Clone, PartialEq, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.Queue", transform = schema::object)]
pub struct Queue {
    /// `naru.dev/v1alpha1`.
    pub api_version: String,
    /// `Queue`.
    pub kind: String,
    /// The standard metadata.
    #[schemars(with = "schemas::ObjectMeta")]
    pub metadata: ObjectMeta,
    /// The handler, and the rules of delivery.
    pub spec: QueueSpec,
    /// The observed state, which is a few seconds old.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<QueueStatus>,
    /// The way in which the client wrote the spec.
    #[serde(skip)]
    pub notation: Notation,
}

serde_with_notation!(Queue, QueueSpec, QueueStatus);

/// The handler of a queue, and the rules of delivery.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.QueueSpec", transform = schema::object)]
pub struct QueueSpec {
    /// The handler, which gets a POST request for each message. A status of 2xx confirms the message.
    pub target: Target,
    /// The most deliveries in flight, from 1 to 256. The default is 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_concurrency: Option<i32>,
    /// The number of deliveries after which a message counts as failed, and is kept for 14 days. At most 100; the default is 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<i32>,
    /// The time in which the handler must respond, from `1s` to `1h`. The default is `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
    /// Stops deliveries and schedules. Messages are still accepted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub suspend: bool,
    /// Messages that the cluster sends by the clock. At most 16.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<Schedule>,
}

/// A path of a Service in the Queue's namespace.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.QueueTarget", transform = schema::object)]
pub struct Target {
    /// The name of the Service. Required.
    pub service: String,
    /// The number or name of the Service's port. The default is its first.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::IntOrString>")]
    pub port: Option<IntOrString>,
    /// The default is `/.naru/queues/NAME`. Gateways and WebAssembly containers refuse paths below `/.naru/` to clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// A message that is sent by the clock. After downtime, one missed tick runs; ticks do not pile up.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.QueueSchedule", transform = schema::object)]
pub struct Schedule {
    /// Unique in the Queue. Required.
    pub name: String,
    /// The times, as for a CronJob, such as `0 3 * * *`. With six fields, the first is the second. Required.
    pub cron: String,
    /// A name of the time zone database, such as `Europe/Berlin`. The default is UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The body of the message, of at most 8 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
}

/// The observed state of a queue.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.QueueStatus", transform = schema::object)]
pub struct QueueStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The messages that are neither confirmed nor failed.
    pub backlog: i64,
    /// The messages that have used up their attempts.
    pub failed: i64,
    /// `Delivering`, which is false with the reason while messages are due and cannot be delivered.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    #[schemars(with = "Vec<schemas::Condition>")]
    pub conditions: Vec<Condition>,
    /// The last and the next run of each schedule.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<ScheduleStatus>,
}

/// The runs of a schedule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "dev.naru.v1alpha1.QueueScheduleStatus", transform = schema::object)]
pub struct ScheduleStatus {
    /// The name of the schedule.
    pub name: String,
    /// The time of the last tick.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::Time>")]
    pub last_run: Option<Time>,
    /// The outcome of the last tick so far: `Succeeded`, `Running`, `Purged`, or the error of its last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_result: Option<String>,
    /// The time of the next tick.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<schemas::Time>")]
    pub next_run: Option<Time>,
}

impl QueueSpec {
    /// `maxConcurrency`, or its default.
    pub fn concurrency_limit(&self) -> u16 {
        self.max_concurrency.and_then(|limit| limit.try_into().ok()).unwrap_or(DEFAULT_CONCURRENCY)
    }

    /// `maxAttempts`, or its default.
    pub fn attempt_limit(&self) -> u32 {
        self.max_attempts.and_then(|limit| limit.try_into().ok()).unwrap_or(DEFAULT_ATTEMPTS)
    }

    /// `timeout`, or its default.
    pub fn delivery_timeout(&self) -> Duration {
        self.timeout.as_deref().and_then(parse_timeout).unwrap_or(DEFAULT_TIMEOUT)
    }
}

impl QueueStatus {
    /// The condition `Delivering`, if it is false.
    pub fn not_delivering(&self) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.type_ == DELIVERING && condition.status == "False")
    }
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            api_version: <Self as k8s_openapi::Resource>::API_VERSION.into(),
            kind: <Self as k8s_openapi::Resource>::KIND.into(),
            metadata: ObjectMeta::default(),
            spec: QueueSpec::default(),
            status: None,
            notation: Notation::default(),
        }
    }
}

impl k8s_openapi::Resource for Queue {
    const API_VERSION: &'static str = "naru.dev/v1alpha1";
    const GROUP: &'static str = "naru.dev";
    const KIND: &'static str = "Queue";
    const VERSION: &'static str = "v1alpha1";
    const URL_PATH_SEGMENT: &'static str = "queues";
    type Scope = NamespaceResourceScope;
}

impl k8s_openapi::Metadata for Queue {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

pub(super) fn parse_timeout(text: &str) -> Option<Duration> {
    Duration::try_from(parse_go(text).ok()?).ok()
}
