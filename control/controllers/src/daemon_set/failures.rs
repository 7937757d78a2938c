//! Counts failed pods per node, so that a pod that cannot run there is not created again in a quick loop.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use k8s_openapi::{api::apps::v1::DaemonSet, jiff::Timestamp};
use naru_model::Object;
use naru_tasks::BackoffSchedule;
use parking_lot::Mutex;

use crate::framework::{Effect, Write};

const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_secs(1), Duration::from_mins(15));
/// The time after which the failures on a node are forgotten.
const REMEMBERED: Duration = Duration::from_mins(30);

/// The uid and generation of a DaemonSet, and a node's name. A changed set starts without failures.
type FailureKey = (String, i64, String);

/// The recorded failures. They change only when plans are carried out.
#[derive(Clone, Default)]
pub struct Failures(
    /// The lock is held for a few statements at a time.
    Arc<Mutex<HashMap<FailureKey, FailureRecord>>>,
);

#[derive(Clone, Copy)]
struct FailureRecord {
    at: Timestamp,
    delay: Duration,
}

impl Failures {
    /// The back-off before the DaemonSet's failed pod on this node is replaced.
    pub fn wait(&self, set: &DaemonSet, node: &str, now: Timestamp) -> Duration {
        self.with(|known| {
            let failure = known.get(&failure_key(set, node)).filter(|failure| failure.age(now) < REMEMBERED);
            failure.map_or(Duration::ZERO, |failure| failure.delay.saturating_sub(failure.age(now)))
        })
    }

    /// Records that a failed pod was deleted, when the plan is carried out.
    pub fn record(&self, set: &DaemonSet, node: &str, now: Timestamp) -> Write {
        Write::effect(RecordFailure { failure_key: failure_key(set, node), now, failures: self.clone() })
    }

    fn with<T>(&self, act: impl FnOnce(&mut HashMap<FailureKey, FailureRecord>) -> T) -> T {
        act(&mut self.0.lock())
    }
}

impl FailureRecord {
    fn age(&self, now: Timestamp) -> Duration {
        Duration::try_from(now.duration_since(self.at)).unwrap_or_default()
    }
}

fn failure_key(set: &DaemonSet, node: &str) -> FailureKey {
    (set.uid().into(), set.metadata.generation.unwrap_or(0), node.into())
}

struct RecordFailure {
    failure_key: FailureKey,
    now: Timestamp,
    failures: Failures,
}

impl fmt::Debug for RecordFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("RecordFailure").field(&self.failure_key).finish()
    }
}

impl Effect for RecordFailure {
    fn run(&self) -> BoxFuture<'_, ()> {
        self.failures.with(|known| {
            known.retain(|_, failure| failure.age(self.now) < REMEMBERED);
            let delay =
                known.get(&self.failure_key).map_or(BACKOFF.initial, |failure| BACKOFF.next(failure.delay));
            let failure = FailureRecord { at: self.now, delay };
            known.insert(self.failure_key.clone(), failure);
        });
        Box::pin(std::future::ready(()))
    }
}
