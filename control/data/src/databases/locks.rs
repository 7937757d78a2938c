//! The writers' locks. They only save retries, so a new leader starts without any.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use naru_data_client::{
    Error, Id,
    databases::{LOCK_SILENCE, LOCK_WAIT},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// Locks, and waiting requests, in a namespace.
pub const MAX_LOCKS: usize = 4096;
pub const MAX_WAITING: usize = 1024;
/// The time for which a writer whose request has timed out keeps its place. Others pass it meanwhile.
const PLACE_KEPT: Duration = Duration::from_secs(1);
/// The interval at which the locks of writers that have vanished are forgotten.
const TIDY_PERIOD: Duration = Duration::from_secs(10);

/// The mutex is never held over `.await`.
#[derive(Default)]
pub struct Locks(Mutex<LockTable>);

#[derive(Default)]
struct LockTable {
    namespaces: HashMap<Arc<str>, NamespaceLocks>,
    tidied: Option<Instant>,
}

#[derive(Default)]
struct NamespaceLocks {
    by_space: HashMap<Arc<str>, Lock>,
    waiting: usize,
}

#[derive(Default)]
struct Lock {
    holder: Option<Holder>,
    waiters: VecDeque<Waiter>,
}

struct Holder {
    id: Id,
    renewed: Instant,
    /// A holder is not silent while it waits for the store.
    requests: usize,
}

struct Waiter {
    id: Id,
    wake: Arc<Notify>,
    /// 0 between a timeout and the next request.
    requests: usize,
    timed_out: Option<Instant>,
}

/// One writer of one database.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    locks: &'a Locks,
    namespace: &'a Arc<str>,
    space: &'a Arc<str>,
    id: Id,
}

/// A writer's request in flight. If the writer holds the lock, the request's end renews or releases it.
pub struct Activity<'a> {
    writer: Writer<'a>,
    is_counted: bool,
    keeps_lock: bool,
}

/// A request in a lock's queue, which it leaves when it is dropped.
struct Place<'a> {
    writer: Writer<'a>,
    wake: Arc<Notify>,
    has_timed_out: bool,
}

impl Locks {
    pub fn writer<'a>(&'a self, namespace: &'a Arc<str>, space: &'a Arc<str>, id: Id) -> Writer<'a> {
        Writer { locks: self, namespace, space, id }
    }
}

impl<'a> Writer<'a> {
    /// Takes or renews the lock.
    ///
    /// # Errors
    /// [`Error::Conflict`] after [`LOCK_WAIT`], and [`Error::Unavailable`] if the namespace has too many locks or waiters.
    pub async fn acquire(self) -> Result<(), Error> {
        let deadline = Instant::now() + LOCK_WAIT;
        let Some(mut place) = self.enqueue()? else { return Ok(()) };
        loop {
            let now = Instant::now();
            let (is_taken, free_at) =
                self.with_lock(|lock| (lock.take(self.id, now), lock.free_at())).unwrap_or_default();
            if is_taken {
                return Ok(());
            }
            if now >= deadline {
                place.has_timed_out = true;
                return Err(Error::Conflict("another transaction is writing to the database".into()));
            }
            let until = free_at.filter(|time| *time > now).map_or(deadline, |time| time.min(deadline));
            let _ = tokio::time::timeout_at(until, place.wake.notified()).await;
        }
    }

    pub fn activity(self, keeps_lock: bool) -> Activity<'a> {
        let counted = self.with_lock(|lock| lock.held_by(self.id).map(|holder| holder.requests += 1));
        Activity { writer: self, is_counted: counted.flatten().is_some(), keeps_lock }
    }

    /// Releases the lock, if this is its holder.
    pub fn release(self) {
        self.with_lock(|lock| lock.release(self.id));
    }

    /// Whether another writer waits for the lock.
    pub fn is_contended(self) -> bool {
        let now = Instant::now();
        let waits = |waiter: &Waiter| waiter.id != self.id && waiter.has_place(now);
        self.with_lock(|lock| lock.waiters.iter().any(waits)).unwrap_or_default()
    }

    /// `None` if the writer has the lock at once.
    fn enqueue(self) -> Result<Option<Place<'a>>, Error> {
        let (mut table, now) = (self.locks.0.lock(), Instant::now());
        table.tidy(now);
        let NamespaceLocks { by_space, waiting } =
            table.namespaces.entry(self.namespace.clone()).or_default();
        let too_many =
            || Err(Error::Unavailable("too many of the namespace's transactions want to write".into()));
        if by_space.len() >= MAX_LOCKS && !by_space.contains_key(self.space) {
            return too_many();
        }
        let lock = by_space.entry(self.space.clone()).or_default();
        lock.waiters.retain(|waiter| waiter.has_place(now));
        if (lock.waiters.is_empty() || lock.held_by(self.id).is_some()) && lock.take(self.id, now) {
            return Ok(None);
        }
        if *waiting >= MAX_WAITING {
            return too_many();
        }
        *waiting += 1;
        let index = lock.waiters.iter().position(|waiter| waiter.id == self.id).unwrap_or_else(|| {
            lock.waiters.push_back(Waiter {
                id: self.id,
                wake: Arc::default(),
                requests: 0,
                timed_out: None,
            });
            lock.waiters.len() - 1
        });
        let waiter = &mut lock.waiters[index];
        waiter.requests += 1;
        Ok(Some(Place { writer: self, wake: waiter.wake.clone(), has_timed_out: false }))
    }

    /// Calls `change` if the lock exists, and forgets a lock that nobody holds or wants afterwards.
    fn with_lock<T>(self, change: impl FnOnce(&mut Lock) -> T) -> Option<T> {
        let mut table = self.locks.0.lock();
        let by_space = &mut table.namespaces.get_mut(self.namespace)?.by_space;
        let lock = by_space.get_mut(self.space)?;
        let result = change(lock);
        if lock.holder.is_none() && lock.waiters.is_empty() {
            by_space.remove(self.space);
        }
        Some(result)
    }
}

impl Drop for Activity<'_> {
    fn drop(&mut self) {
        let id = self.writer.id;
        self.writer.with_lock(|lock| {
            let Some(holder) = lock.held_by(id).filter(|_| self.is_counted) else { return };
            holder.requests = holder.requests.saturating_sub(1);
            holder.renewed = Instant::now();
            if self.keeps_lock { lock.wake_first() } else { lock.release(id) }
        });
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.writer.with_lock(|lock| {
            let is_own = |waiter: &Waiter| Arc::ptr_eq(&waiter.wake, &self.wake);
            let Some(index) = lock.waiters.iter().position(is_own) else { return };
            let waiter = &mut lock.waiters[index];
            waiter.requests -= 1;
            waiter.timed_out = self.has_timed_out.then(Instant::now);
            if waiter.requests == 0 && !self.has_timed_out {
                lock.waiters.remove(index);
            }
            lock.wake_first();
        });
        if let Some(locks) = self.writer.locks.0.lock().namespaces.get_mut(self.writer.namespace) {
            locks.waiting -= 1;
        }
    }
}

impl LockTable {
    fn tidy(&mut self, now: Instant) {
        if self.tidied.is_some_and(|time| now < time + TIDY_PERIOD) {
            return;
        }
        self.tidied = Some(now);
        self.namespaces.retain(|_, locks| {
            let is_wanted = |lock: &Lock| lock.waiters.iter().any(|waiter| waiter.has_place(now));
            locks.by_space.retain(|_, lock| !lock.is_free(now) || is_wanted(lock));
            locks.waiting > 0 || !locks.by_space.is_empty()
        });
    }
}

impl Lock {
    fn held_by(&mut self, id: Id) -> Option<&mut Holder> {
        self.holder.as_mut().filter(|holder| holder.id == id)
    }

    /// The time at which the holder will have been silent for too long, if it has no request in flight.
    fn free_at(&self) -> Option<Instant> {
        self.holder.as_ref().filter(|holder| holder.requests == 0).map(|holder| holder.renewed + LOCK_SILENCE)
    }

    fn is_free(&self, now: Instant) -> bool {
        self.holder.is_none() || self.free_at().is_some_and(|time| time <= now)
    }

    /// Renews the lock, or takes it if it is free and no other writer is first.
    fn take(&mut self, id: Id, now: Instant) -> bool {
        if let Some(holder) = self.held_by(id) {
            holder.renewed = now;
            return true;
        }
        let first = self.waiters.iter().position(|waiter| waiter.requests > 0);
        if !self.is_free(now) || first.is_some_and(|index| self.waiters[index].id != id) {
            return false;
        }
        if let Some(waiter) = first.and_then(|index| self.waiters.remove(index)) {
            // A duplicate of the request may wait, too.
            waiter.wake.notify_one();
        }
        self.holder = Some(Holder { id, renewed: now, requests: 0 });
        self.wake_first();
        true
    }

    fn release(&mut self, id: Id) {
        if self.held_by(id).is_some() {
            self.holder = None;
            self.wake_first();
        }
    }

    /// Only the first waiter needs to watch the holder.
    fn wake_first(&self) {
        if let Some(waiter) = self.waiters.iter().find(|waiter| waiter.requests > 0) {
            waiter.wake.notify_one();
        }
    }
}

impl Waiter {
    fn has_place(&self, now: Instant) -> bool {
        self.requests > 0 || self.timed_out.is_some_and(|time| now < time + PLACE_KEPT)
    }
}
