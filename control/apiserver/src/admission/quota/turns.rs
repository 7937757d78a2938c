//! Lets writers in a namespace with quotas share a flush to disk.
//!
//! Every write updates the quota in its own transaction, so each builds on the one before. If it waited until
//! that one is on disk, every write would cost a flush. Instead, a writer has the namespace to itself only
//! until its transaction is ordered ([`Store::propose`]). It leaves the quota as it will be then, and the
//! next writer builds on that, on the condition that it comes true ([`Precondition::Like`]).
//!
//! **Invariant:** the state in this module decides nothing. Whether a quota is exceeded is decided by the
//! conditions of transactions, when they are applied. If a transaction fails, those that build on it fail
//! too, and their writers start again from what is stored. Nothing has to survive a restart.
//!
//! [`Store::propose`]: naru_store::Store::propose

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use k8s_openapi::api::core::v1::ResourceQuota;
use naru_store::{Draft, Fingerprint, Key, Snapshot};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Mutex as TurnLock, MutexGuard as TurnGuard, Notify};

use super::is_rationed;
use crate::registry::ApiCall;

const QUEUES: usize = 64;

/// Queues of writers, by a hash of the namespace; a few namespaces may share one.
pub struct QuotaQueues {
    queues: Vec<Arc<Queue>>,
    hasher: RandomState,
}

#[derive(Default)]
struct Queue {
    turn: TurnLock<()>,
    /// The in-flight transactions that build on each other. The lock is held only briefly.
    chain: Mutex<Chain>,
    /// Notified whenever a transaction has finished.
    finished: Notify,
}

/// In-flight transactions that build on each other.
#[derive(Default)]
struct Chain {
    /// Sequence number of this chain of transactions; incremented when a chain completes or fails.
    number: u64,
    in_flight: usize,
    /// The quotas as they will be when all transactions are written.
    quotas: BTreeMap<Key, Arc<PendingQuota>>,
    /// The objects that the transactions write.
    objects: BTreeSet<Key>,
    /// Counts of all proposed transactions, and of all finished ones.
    proposed: u64,
    finished: u64,
}

/// A quota as an in-flight transaction will leave it.
pub struct PendingQuota {
    pub quota: ResourceQuota,
    pub draft: Fingerprint,
}

impl PendingQuota {
    pub fn new(quota: ResourceQuota, draft: &Draft) -> Self {
        Self { quota, draft: draft.fingerprint() }
    }
}

impl Default for QuotaQueues {
    fn default() -> Self {
        Self { queues: (0..QUEUES).map(|_| Arc::default()).collect(), hasher: RandomState::new() }
    }
}

impl QuotaQueues {
    /// Waits for a turn in the namespace of `call`. Returns `None` at once if no quota applies. With `may_wait`, a
    /// rejection that depends on in-flight writes is not final: the writer gives up its turn and retries.
    pub async fn take_turn(
        &self,
        view: &Snapshot,
        call: &ApiCall<'_>,
        may_wait: bool,
    ) -> Option<QuotaTurn<'_>> {
        if call.dry_run || !is_rationed(view, call) {
            return None;
        }
        let queue = &self.queues[self.hasher.hash_one(call.namespace) as usize % QUEUES];
        let guard = queue.turn.lock().await;
        let pending = queue.chain().quotas.clone();
        Some(QuotaTurn { _guard: guard, queue, pending, may_wait })
    }
}

/// The turn of one writer. Dropping it lets the next writer proceed.
pub struct QuotaTurn<'a> {
    _guard: TurnGuard<'a, ()>,
    queue: &'a Arc<Queue>,
    /// The quotas when the turn began. A view taken later also shows all writes that had finished by then.
    pending: BTreeMap<Key, Arc<PendingQuota>>,
    may_wait: bool,
}

impl QuotaTurn<'_> {
    /// The quota `key` as in-flight writes will leave it; `None` if none of them changes it.
    pub fn pending_quota(&self, key: &Key) -> Option<&PendingQuota> {
        self.pending.get(key).map(|pending| &**pending)
    }

    /// Whether an in-flight write already changes the object `key`. A second one would fail, along with all that build
    /// on it.
    pub fn is_being_written(&self, key: &Key) -> bool {
        self.queue.chain().objects.contains(key)
    }

    /// Whether the writer should retry after a rejection, because it depends on in-flight writes.
    pub fn would_step_back(&self) -> bool {
        self.may_wait && !self.pending.is_empty()
    }

    /// Gives up the turn, and waits until all transactions proposed so far have finished.
    pub async fn step_back(self) {
        let queue = self.queue.clone();
        let proposed = queue.chain().proposed;
        drop(self);
        loop {
            let finished = queue.finished.notified();
            tokio::pin!(finished);
            // From here on `finished` notices every notification.
            finished.as_mut().enable();
            if queue.chain().finished >= proposed {
                return;
            }
            finished.await;
        }
    }

    /// Releases the namespace's write lock once the transaction is proposed. The transaction writes `object` and
    /// results in `quotas`.
    pub fn proposed(self, object: Key, quotas: Vec<(Key, PendingQuota)>) -> PendingWrite {
        let mut chain = self.queue.chain();
        chain.in_flight += 1;
        chain.proposed += 1;
        chain.objects.insert(object);
        chain.quotas.extend(quotas.into_iter().map(|(key, pending)| (key, Arc::new(pending))));
        PendingWrite { number: chain.number, queue: self.queue.clone(), is_written: false }
    }
}

impl Queue {
    fn chain(&self) -> MutexGuard<'_, Chain> {
        self.chain.lock()
    }
}

/// An in-flight transaction. It counts as failed if this is dropped without [`PendingWrite::written`].
pub struct PendingWrite {
    number: u64,
    queue: Arc<Queue>,
    is_written: bool,
}

impl PendingWrite {
    pub fn written(mut self) {
        self.is_written = true;
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let mut chain = self.queue.chain();
        chain.finished += 1;
        if chain.number == self.number {
            chain.in_flight -= 1;
            // The chain ends when nothing is in flight or a transaction failed: the next writer starts from
            // what is stored.
            if chain.in_flight == 0 || !self.is_written {
                chain.number += 1;
                chain.in_flight = 0;
                chain.quotas.clear();
                chain.objects.clear();
            }
        }
        drop(chain);
        self.queue.finished.notify_waiters();
    }
}
