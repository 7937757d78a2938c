//! Tenants' usage by the hour: the batches in which nodes hand over their counts, and the report of the API.
//!
//! docs/reference/tenant-limits.md describes the report. Programs rely on its fields.

use std::ops::AddAssign;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::telemetry::{GROUP, VERSION};

/// The number of days for which the cluster keeps usage.
pub const RETENTION_DAYS: u64 = 40;
/// The maximum number of rows in a [`UsageBatch`].
pub const MAX_BATCH_ROWS: usize = 2048;

const HOUR_MILLIS: u64 = 3_600_000;

/// An hour of UTC, counted from 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hour(pub u32);

/// The amounts that nodes count. Sums saturate, since a node may report any number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UsageCounts {
    pub requests: u64,
    pub cpu_microseconds: u64,
    pub bytes_sent: u64,
}

/// The sizes of what a tenant stores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StorageSizes {
    pub data_bytes: u64,
    pub key_value_bytes: u64,
    pub volume_bytes: u64,
}

/// Counts that a node hands over. It repeats the batch unchanged until a query names it as stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageBatch {
    /// Random.
    pub id: u64,
    /// The node's last stored batch when this one was made. The rows count only while that is still the last.
    pub follows: Option<u64>,
    pub rows: Vec<UsageRow>,
}

/// Counts to be added to one hour of one tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRow {
    pub hour: Hour,
    /// The uid of the namespace, so that a new tenant of the same name inherits nothing.
    pub tenant: String,
    pub counts: UsageCounts,
}

/// The response at [`report_path`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    pub name: String,
    /// Without gaps, the oldest first.
    pub hours: Vec<HourlyUsage>,
    pub total: UsageCounts,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HourlyUsage {
    pub start: Timestamp,
    #[serde(flatten)]
    pub counts: UsageCounts,
    /// The largest sizes within the hour.
    #[serde(flatten)]
    pub storage: StorageSizes,
}

/// The API's path for the report on a tenant, from the hour that contains `since`.
pub fn report_path(namespace: &str, since: Timestamp) -> String {
    format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/usage?sinceTime={since}")
}

impl Hour {
    /// The hour that contains a time in milliseconds since 1970.
    pub fn of_millis(millis: u64) -> Self {
        Self(u32::try_from(millis / HOUR_MILLIS).unwrap_or(u32::MAX))
    }

    /// The hour that contains `time`, or the first one of 1970.
    pub fn of(time: Timestamp) -> Self {
        Self::of_millis(u64::try_from(time.as_millisecond()).unwrap_or(0))
    }

    pub fn start(self) -> Timestamp {
        Timestamp::from_second(i64::from(self.0) * 3600).unwrap_or(Timestamp::MAX)
    }

    /// The day of UTC, counted from 1970.
    pub fn day(self) -> u32 {
        self.0 / 24
    }
}

impl AddAssign for UsageCounts {
    fn add_assign(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.cpu_microseconds = self.cpu_microseconds.saturating_add(other.cpu_microseconds);
        self.bytes_sent = self.bytes_sent.saturating_add(other.bytes_sent);
    }
}
