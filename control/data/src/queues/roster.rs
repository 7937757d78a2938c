//! The Queues that the dispatcher serves, as requests, workers, status and metrics share them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use naru_data_client::{Error, UnixMillis};
use naru_store::Key;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::layout::ScheduleState;

/// The resource of Queues in the cluster's store.
pub const QUEUES: &str = "queues.naru.dev";
/// How long an operation must keep failing before its error is shown, in milliseconds.
const ERROR_GRACE: UnixMillis = 3000;

/// No lock is held across an `await`.
#[derive(Default)]
pub struct Roster {
    /// Has an item for each worker.
    pub handles: Mutex<BTreeMap<Key, Arc<Handle>>>,
    /// The Queues whose status may be out of date.
    stale: Mutex<BTreeSet<Key>>,
    became_stale: Notify,
}

/// The signals to a worker, and its reports.
#[derive(Default)]
pub struct Handle {
    /// A message was added. A worker that is busy does not listen.
    pub sent: Notify,
    /// Anything else has changed.
    pub changed: Notify,
    pub report: Mutex<Report>,
    /// `None` until the status was computed.
    pub observation: Mutex<Option<Observation>>,
}

/// The facts that only a worker knows.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub stall_reason: Option<StallReason>,
    /// The error of the worker's last step, and that of the last attempt to compute the status.
    pub step_error: LastingError,
    pub status_error: LastingError,
    /// Consecutive failures to write the status.
    pub rejected_statuses: u32,
    pub is_over_quota: bool,
    /// The numbers of deliveries in this term.
    pub succeeded: u64,
    pub failed: u64,
    pub unreachable: u64,
    /// The number of failed messages that no event has reported yet, and the last error.
    pub new_failures: Option<(u64, String)>,
    pub last_event: Option<UnixMillis>,
}

/// Tracks consecutive failures of an operation. Brief ones, as during an election, are not shown.
#[derive(Debug, Clone, Default)]
pub struct LastingError {
    failing_since: Option<UnixMillis>,
    /// The latest error, once the failures have lasted for [`ERROR_GRACE`].
    pub shown: Option<Error>,
}

/// Why due messages are not delivered, with a sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StallReason {
    NoReadyPod(String),
    Unreachable(String),
    StoreError(Error),
}

/// The state of a queue's rows.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub backlog: u64,
    pub failed: u64,
    /// The earliest due time of a waiting message.
    pub first_due: Option<UnixMillis>,
    pub schedules: BTreeMap<String, ScheduleState>,
}

impl LastingError {
    /// Records the outcome of an attempt. Returns whether the error to show has changed.
    pub fn record(&mut self, error: Option<&Error>, now: UnixMillis) -> bool {
        self.failing_since = error.map(|_| self.failing_since.unwrap_or(now));
        let shown =
            error.filter(|_| self.failing_since.is_some_and(|since| now.abs_diff(since) >= ERROR_GRACE));
        std::mem::replace(&mut self.shown, shown.cloned()).as_ref() != shown
    }
}

impl Roster {
    pub fn handle(&self, key: &Key) -> Option<Arc<Handle>> {
        self.handles.lock().get(key).cloned()
    }

    pub fn notify_sent(&self, key: &Key) {
        if let Some(handle) = self.handle(key) {
            handle.sent.notify_one();
            self.mark_stale(key);
        }
    }

    pub fn notify_changed(&self, key: &Key) {
        if let Some(handle) = self.handle(key) {
            handle.changed.notify_one();
            self.mark_stale(key);
        }
    }

    pub fn mark_stale(&self, key: &Key) {
        if self.stale.lock().insert(key.clone()) {
            self.became_stale.notify_one();
        }
    }

    /// Waits until a status may be out of date, and returns all of those.
    pub async fn take_stale(&self) -> BTreeSet<Key> {
        loop {
            let stale = std::mem::take(&mut *self.stale.lock());
            if !stale.is_empty() {
                return stale;
            }
            self.became_stale.notified().await;
        }
    }
}
