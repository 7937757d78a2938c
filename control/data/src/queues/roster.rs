//! The Queues that the dispatcher serves, as requests, workers, status and metrics share them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use naru_data_client::UnixMillis;
use naru_store::Key;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::layout::ScheduleState;

/// The resource of Queues in the cluster's store.
pub const QUEUES: &str = "queues.naru.dev";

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
    pub is_over_quota: bool,
    /// The numbers of deliveries in this term.
    pub succeeded: u64,
    pub failed: u64,
    pub unreachable: u64,
    /// The number of failed messages that no event has reported yet, and the last error.
    pub new_failures: Option<(u64, String)>,
    pub last_event: Option<UnixMillis>,
}

/// The reason for which due messages are not delivered, with a sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StallReason {
    NoReadyPod(String),
    Unreachable(String),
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
