//! Watches all resources once for all controllers, updates the cache, and queues the keys that controllers must
//! reconcile.
//!
//! **Invariant:** the cache goes from one revision of the whole store to a later one. There is one watch per
//! resource, so events are sorted into the store's order before they are applied. A Pod is never seen before
//! the ReplicaSet that created it, on which the garbage collector relies.

use std::{
    cell::Cell,
    collections::{BTreeMap, HashSet},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{FutureExt as _, future::select_all};
use k8s_openapi::jiff::Timestamp;
use naru_apimachinery::{ApiClient, Catalog, Kinds, on_extra_thread};
use naru_store::{Entry, Event, EventKind, Key, Lagged, Revision, Scope, Store, StoreError, Watch};
use naru_tasks::Supervisor;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::{Cache, Change, Controller, WorkQueueMetrics, queue::Queue};

/// The maximum number of changes that are applied before readers can access the cache.
const BATCH: usize = 512;
const RELIST_DELAY: Duration = Duration::from_millis(100);

/// A controller's queue, and a notification for its runner.
pub(super) struct Inbox {
    /// The lock is held for a few statements at a time, and never across `.await`.
    pub queue: Mutex<Queue>,
    pub wakeup: Notify,
}

impl Inbox {
    pub fn with<T>(&self, act: impl FnOnce(&mut Queue) -> T) -> T {
        act(&mut self.queue.lock())
    }
}

struct Subscriber {
    controller: Arc<dyn Controller>,
    inbox: Arc<Inbox>,
}

/// The cache, and the task that updates it.
pub struct Hub {
    store: Store,
    catalog: Arc<Catalog>,
    /// Only `run` writes to it. Readers make decisions while holding the lock, and never wait for anything.
    cache: RwLock<Cache>,
    /// Each running [`Self::run_long`] holds a clone.
    long_reads: Arc<()>,
    /// Set while an update is being applied. If it is still set later, the update panicked and the cache is
    /// inconsistent.
    is_half_done: AtomicBool,
    progress: watch::Sender<Revision>,
    /// Notified by tasks that wait for a revision, because a watch without events learns of new revisions only when it
    /// is polled.
    nudge: Notify,
    subscribers: Vec<Subscriber>,
    supervisor: Supervisor,
    metrics: WorkQueueMetrics,
}

impl Hub {
    /// Creates an empty hub for all served resources. The tasks that use it run under `supervisor`.
    pub fn new(client: &ApiClient, supervisor: Supervisor) -> Self {
        let (progress, _) = watch::channel(Revision::default());
        Self {
            store: client.store().clone(),
            catalog: client.catalog().clone(),
            cache: RwLock::default(),
            long_reads: Arc::default(),
            is_half_done: AtomicBool::new(false),
            progress,
            nudge: Notify::new(),
            subscribers: Vec::new(),
            supervisor,
            metrics: WorkQueueMetrics::default(),
        }
    }

    /// Reports the queues of all controllers in `metrics`.
    pub fn with_metrics(self, metrics: WorkQueueMetrics) -> Self {
        Self { metrics, ..self }
    }

    pub(super) fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Registers a controller, which will be notified of every change. Must be called before `run`.
    pub(super) fn subscribe(&mut self, controller: Arc<dyn Controller>) -> Arc<Inbox> {
        let queue = Mutex::new(Queue::new(controller.pace(), self.metrics.of(controller.name())));
        let inbox = Arc::new(Inbox { queue, wakeup: Notify::new() });
        self.subscribers.push(Subscriber { controller, inbox: inbox.clone() });
        inbox
    }

    pub fn read<T>(&self, decide: impl FnOnce(&Cache) -> T) -> T {
        decide(&self.wait_for(|| self.cache.read()))
    }

    /// Like [`Self::read`], for a reconcile that takes many milliseconds, such as one over 10,000 routes. It gets an
    /// extra thread, as does each task that waits for the cache meanwhile, so that they do not stall the API server.
    pub(super) fn read_long<T>(&self, decide: impl FnOnce(&Cache) -> T) -> T {
        self.run_long(|| self.read(decide))
    }

    /// Runs `work` that may lock the cache for many milliseconds.
    fn run_long<T>(&self, work: impl FnOnce() -> T) -> T {
        let _running = Arc::clone(&self.long_reads);
        on_extra_thread(work)
    }

    /// Waits for a lock of the cache.
    fn wait_for<T>(&self, lock: impl FnOnce() -> T) -> T {
        if Arc::strong_count(&self.long_reads) > 1 { on_extra_thread(lock) } else { lock() }
    }

    /// Enqueues a key for a controller, for a reason other than a change of an object.
    pub fn enqueue(&self, controller: &str, key: Key) {
        let subscribers =
            self.subscribers.iter().filter(|subscriber| subscriber.controller.name() == controller);
        for Subscriber { inbox, .. } in subscribers {
            inbox.with(|queue| queue.add(key.clone(), tokio::time::Instant::now()));
            inbox.wakeup.notify_one();
        }
    }

    #[cfg(test)]
    pub(super) fn leave_half_done(&self, is_half_done: bool) {
        self.is_half_done.store(is_half_done, Relaxed);
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Waits until the cache has `revision`.
    pub async fn caught_up(&self, revision: Revision) {
        let mut progress = self.progress.subscribe();
        while *progress.borrow_and_update() < revision {
            self.nudge.notify_one();
            // After the timeout, notify again. If the hub has stopped, this process is shutting down, and the caller
            // stops, too.
            let _ = tokio::time::timeout(Duration::from_millis(50), progress.changed()).await;
        }
    }

    /// Updates the cache until `shutdown`.
    pub async fn run(&self, shutdown: CancellationToken) {
        while !shutdown.is_cancelled() {
            tokio::select! {
                () = shutdown.cancelled() => return,
                result = self.follow() => match result {
                    Ok(()) => tracing::debug!("the controllers' cache follows the resources served now"),
                    Err(FollowError::Lagged) => tracing::info!("the controllers' cache fell behind the store and lists everything again"),
                    Err(FollowError::Store(error)) => {
                        tracing::warn!(%error, "the controllers' cache cannot watch the store; trying again");
                        tokio::time::sleep(RELIST_DELAY).await;
                    }
                },
            }
        }
    }

    /// Lists all objects, then applies events until a watch lags behind or the served resources change.
    async fn follow(&self) -> Result<(), FollowError> {
        let mut changes = self.catalog.changes();
        let kinds = self.catalog.kinds();
        let names: Vec<_> = kinds.stored().map(|served| served.info.qualified()).collect();
        let snapshot = self.store.snapshot();
        let watch = |resource: &String| self.store.watch(Scope::all(resource), snapshot.revision());
        let mut watches = names.iter().map(watch).collect::<Result<Vec<_>, _>>()?;
        self.run_long(|| self.relist(&snapshot, &kinds, &names));
        self.progress.send_replace(snapshot.revision());
        // The snapshot would keep all its objects in memory, even those that are deleted or replaced later.
        drop(snapshot);
        drop(kinds);
        if watches.is_empty() {
            return std::future::pending().await;
        }
        let mut pending = BTreeMap::new();
        loop {
            let next = select_all(watches.iter_mut().map(|watch| watch.next().boxed()));
            tokio::select! {
                (event, ..) = next => {
                    let update = CacheUpdate::from(&*event?);
                    pending.insert(update.revision, update);
                }
                () = self.nudge.notified() => (),
                _ = changes.changed() => return Ok(()),
            }
            loop {
                let frontier = drain(&mut watches, &mut pending)?;
                let later = pending.split_off(&Revision(frontier.0 + 1));
                let updates = std::mem::replace(&mut pending, later).into_values().collect::<Vec<_>>();
                for batch in updates.chunks(BATCH) {
                    self.apply(batch, |_| ());
                }
                self.progress.send_replace(frontier);
                if pending.is_empty() {
                    break;
                }
                tokio::task::yield_now().await;
            }
        }
    }

    /// Updates the cache to `snapshot` and notifies the controllers of all differences. This happens in one step,
    /// because with half of a list, pods would seem to have lost their owners. An inconsistent cache is replaced, and
    /// all its objects are delivered again.
    fn relist(&self, snapshot: &naru_store::Snapshot, kinds: &Kinds, names: &[String]) {
        let is_half_done = self.is_half_done.load(Relaxed);
        let mut seen = HashSet::new();
        let mut changes = Vec::new();
        for resource in names {
            for entry in snapshot.range(&Scope::all(resource), None) {
                seen.insert(entry.key.clone());
                let known = self.read(|cache| cache.entry(&entry.key).cloned());
                if is_half_done || known.is_none_or(|known| known.revision != entry.revision) {
                    changes.push(CacheUpdate { is_deleted: false, revision: entry.revision, entry });
                }
            }
        }
        let gone = self.read(|cache| {
            let gone = |key: &&Key| !seen.contains(*key);
            cache.keys().filter(gone).filter_map(|key| cache.entry(key).cloned()).collect::<Vec<_>>()
        });
        for entry in gone {
            let revision = snapshot.revision();
            changes.push(CacheUpdate { is_deleted: true, revision, entry });
        }
        changes.sort_by_key(|update| update.revision);
        self.apply(&changes, |cache| {
            if is_half_done {
                *cache = Cache::default();
            }
            cache.follow(kinds);
            cache.advance_to(snapshot.revision());
        });
    }

    /// Calls `prepare`, applies `updates` in one step, and notifies the controllers of the changes.
    fn apply(&self, updates: &[CacheUpdate], prepare: impl FnOnce(&mut Cache)) {
        let now = Timestamp::now();
        self.is_half_done.store(true, Relaxed);
        let previous = {
            let mut cache = self.wait_for(|| self.cache.write());
            prepare(&mut cache);
            let apply = |update: &CacheUpdate| {
                if update.is_deleted {
                    cache.remove(&update.entry.key, now)
                } else {
                    cache.put(update.entry.clone(), now)
                }
            };
            updates.iter().map(apply).collect::<Vec<_>>()
        };
        let mut concerned = vec![false; self.subscribers.len()];
        self.read(|cache| {
            for (CacheUpdate { entry, is_deleted, .. }, previous) in updates.iter().zip(&previous) {
                let change = Change { entry, previous: previous.as_ref(), is_deleted: *is_deleted };
                self.show(&change, cache, &mut concerned);
            }
        });
        for (subscriber, is_concerned) in self.subscribers.iter().zip(concerned) {
            if is_concerned {
                subscriber.inbox.wakeup.notify_one();
            }
        }
        self.is_half_done.store(false, Relaxed);
    }

    /// Queues the keys that the change concerns, and marks their controllers in `concerned`. If a controller
    /// panics, only that one misses the change.
    fn show(&self, change: &Change<'_>, cache: &Cache, concerned: &mut [bool]) {
        let now = tokio::time::Instant::now();
        let mut rest = self.subscribers.iter().zip(concerned);
        let requested = Cell::new("");
        let mut show = || {
            for (Subscriber { controller, inbox }, is_concerned) in rest.by_ref() {
                requested.set(controller.name());
                controller.concerns(change, cache, &mut |key| {
                    *is_concerned = true;
                    let due = now + controller.lag(&key);
                    inbox.with(|queue| queue.add_for(due, key, now));
                });
            }
        };
        while catch_unwind(AssertUnwindSafe(&mut show)).is_err() {
            let controller = requested.get();
            self.supervisor.count(controller);
            tracing::error!(controller, key = change.entry.key.as_str(), "a change handler panicked");
        }
    }
}

/// A change to be applied to the cache.
struct CacheUpdate {
    revision: Revision,
    entry: Arc<Entry>,
    is_deleted: bool,
}

impl From<&Event> for CacheUpdate {
    fn from(event: &Event) -> Self {
        let is_deleted = event.kind == EventKind::Deleted;
        Self { revision: event.revision, entry: event.entry.clone(), is_deleted }
    }
}

enum FollowError {
    Lagged,
    Store(StoreError),
}

impl From<Lagged> for FollowError {
    fn from(Lagged: Lagged) -> Self {
        Self::Lagged
    }
}

impl From<StoreError> for FollowError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// Reads all available events, and returns the revision up to which all watches are complete.
fn drain(watches: &mut [Watch], pending: &mut BTreeMap<Revision, CacheUpdate>) -> Result<Revision, Lagged> {
    let mut frontier = Revision(u64::MAX - 1);
    for watch in watches {
        while let Some(event) = watch.try_next()? {
            pending.insert(event.revision, CacheUpdate::from(&*event));
        }
        frontier = frontier.min(watch.progress());
    }
    Ok(frontier)
}
