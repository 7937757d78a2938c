//! All objects in memory, with the recent history of every resource.
//!
//! A single writer, the state machine, applies transactions to a private copy of the persistent map. It
//! publishes the new view and its events together, so a reader who saw an event finds it in the next
//! snapshot, and vice versa.

use std::{collections::HashMap, sync::Arc, time::Instant};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;

use super::{
    Change, Entry, Event, EventKind, Op, Precondition, Revision, Snapshot, StoreError, ValueWrite,
    history::History, value, watch_notifier::WatchNotifier,
};

/// The result of a transaction: an entry for each operation, or the failed precondition.
pub(super) type Outcome = Result<Vec<Option<Arc<Entry>>>, Conflict>;

/// The operation whose precondition did not hold, and the entry that it found.
#[derive(Debug, Clone)]
pub(super) struct Conflict {
    pub index: usize,
    pub current: Option<Arc<Entry>>,
}

impl From<Conflict> for StoreError {
    fn from(conflict: Conflict) -> Self {
        Self::Precondition { index: conflict.index, current: conflict.current }
    }
}

pub(super) struct Cache {
    /// Readers lock it briefly, and the writer while it publishes.
    state: RwLock<CacheState>,
    /// Locked while transactions are applied, so that there is one writer at a time.
    writer: Mutex<()>,
    applied: watch::Sender<Revision>,
}

struct CacheState {
    view: Snapshot,
    /// One history per resource, created when the resource is first written or watched.
    histories: HashMap<Arc<str>, History, ahash::RandomState>,
    /// The revision at which new histories begin.
    start: Revision,
    /// The sequence number of the first event in new histories. It exceeds the position of every watch opened before
    /// the last [`Cache::replace`].
    first_number: u64,
}

/// The events that a search of the history found.
pub(super) struct HistoryScan {
    /// In the order in which they happened.
    pub events: Vec<Arc<Event>>,
    /// The sequence number of the next event to scan.
    pub position: u64,
    /// All events up to this revision were examined.
    pub seen: Revision,
}

impl Cache {
    /// A cache with the objects of `view` and an empty history.
    pub fn new(view: Snapshot) -> Self {
        let (applied, _) = watch::channel(view.revision);
        let state = CacheState { start: view.revision, view, histories: HashMap::default(), first_number: 0 };
        Self { state: RwLock::new(state), writer: Mutex::default(), applied }
    }

    pub fn snapshot(&self) -> Snapshot {
        self.read().view.clone()
    }

    pub fn revision(&self) -> Revision {
        self.read().view.revision
    }

    /// A receiver that always has the latest applied revision.
    pub fn applied(&self) -> watch::Receiver<Revision> {
        self.applied.subscribe()
    }

    /// See [`super::Store::resource_at`].
    pub fn resource_at(&self, resource: &str, revision: Revision) -> Result<Snapshot, StoreError> {
        let state = self.read();
        let mut view = state.view.clone();
        if revision >= view.revision {
            return Ok(view);
        }
        if revision < state.start {
            return Err(StoreError::Expired(revision));
        }
        if let Some(history) = state.histories.get(resource) {
            if !history.reaches_back_to(revision) {
                return Err(StoreError::Expired(revision));
            }
            if let Some(entries) = view.resources.get_mut(resource) {
                history.undo(entries, revision);
            }
        }
        view.revision = revision;
        Ok(view)
    }

    /// The position at which a watch from revision `from` starts to read, and the notifier that announces new
    /// events.
    pub fn subscribe(&self, resource: &str, from: Revision) -> Result<(u64, Arc<WatchNotifier>), StoreError> {
        let mut state = self.state.write();
        let history = state.history(resource);
        if !history.reaches_back_to(from) {
            return Err(StoreError::Expired(from));
        }
        Ok((history.position_after(from), history.notifier().clone()))
    }

    /// Returns up to `limit` matching events, starting at sequence number `position`. `None` if that event is no longer
    /// kept.
    pub fn scan(
        &self,
        resource: &str,
        position: u64,
        limit: usize,
        matches: impl Fn(&Event) -> bool,
    ) -> Option<HistoryScan> {
        let state = self.read();
        let history = state.histories.get(resource)?;
        let mut found = HistoryScan { events: Vec::new(), position, seen: state.view.revision };
        for event in history.since(position)? {
            found.position += 1;
            if matches(event) {
                found.events.push(event.clone());
                if found.events.len() == limit {
                    found.seen = event.revision;
                    break;
                }
            }
        }
        Some(found)
    }

    /// Drops old events (see [`History::age`]), and the cached data of those from before the last call.
    pub fn age(&self, now: Instant) {
        let mut state = self.state.write();
        let old: Vec<_> = state.histories.values_mut().map(|history| history.age(now)).collect();
        let idle: Vec<_> = state.histories.values_mut().flat_map(History::idle_events).collect();
        // Free the events only after the lock is released, since that may take a while.
        drop(state);
        drop(old);
        for event in idle {
            event.drop_unneeded();
        }
    }

    /// Applies transactions in order, each completely or not at all, and notifies watchers.
    pub fn apply<'a>(&self, transactions: impl IntoIterator<Item = &'a [Op]>) -> Vec<Outcome> {
        let _one_at_a_time = self.writer.lock();
        let mut view = self.snapshot();
        let (mut events, before) = (Vec::new(), view.revision);
        let outcomes = transactions.into_iter().map(|ops| transact(&mut view, ops, &mut events)).collect();
        if view.revision != before {
            self.publish(view, events);
        }
        outcomes
    }

    /// Replaces all objects, as after a snapshot from the leader. All watches end.
    pub fn replace(&self, view: Snapshot) {
        let _one_at_a_time = self.writer.lock();
        let revision = view.revision;
        let mut state = self.state.write();
        state.start = revision;
        state.view = view;
        let histories = std::mem::take(&mut state.histories);
        let last = histories.values().map(|history| history.position_after(Revision(u64::MAX))).max();
        state.first_number = last.unwrap_or_default().max(state.first_number) + 1;
        drop(state);
        for history in histories.values() {
            history.notifier().notify_at_once();
        }
        self.applied.send_replace(revision);
    }

    fn publish(&self, view: Snapshot, events: Vec<Event>) {
        let revision = view.revision;
        let mut notifiers: Vec<Arc<WatchNotifier>> = Vec::new();
        let mut state = self.state.write();
        // Free the old map only after the lock is released, since that may take a while.
        let old = std::mem::replace(&mut state.view, view);
        for event in events {
            let event = Arc::new(event);
            let history = state.history(event.entry.key.resource());
            if !notifiers.iter().any(|notifier| Arc::ptr_eq(notifier, history.notifier())) {
                notifiers.push(history.notifier().clone());
            }
            history.push(event);
        }
        drop(state);
        drop(old);
        for notifier in notifiers {
            notifier.notify();
        }
        self.applied.send_replace(revision);
    }

    fn read(&self) -> RwLockReadGuard<'_, CacheState> {
        self.state.read()
    }
}

impl CacheState {
    fn history(&mut self, resource: &str) -> &mut History {
        if !self.histories.contains_key(resource) {
            self.histories.insert(resource.into(), History::new(self.start, self.first_number));
        }
        self.histories.get_mut(resource).expect("was just put in")
    }
}

/// Applies `ops` to `view` if all preconditions hold. Otherwise, `view` and `events` stay as they are.
fn transact(view: &mut Snapshot, ops: &[Op], events: &mut Vec<Event>) -> Outcome {
    if let [op] = ops {
        return Ok(vec![write(view, op, 0, events)?]);
    }
    // Operations see the writes of earlier ones, so these are undone if a later one is refused.
    let before = view.clone();
    let events_before = events.len();
    let mut results = Vec::with_capacity(ops.len());
    for (index, op) in ops.iter().enumerate() {
        match write(view, op, index, events) {
            Ok(result) => results.push(result),
            Err(conflict) => {
                *view = before;
                events.truncate(events_before);
                return Err(conflict);
            }
        }
    }
    Ok(results)
}

fn check(op: &Op, index: usize, current: impl FnOnce() -> Option<Arc<Entry>>) -> Result<(), Conflict> {
    if op.precondition == Precondition::Any {
        return Ok(());
    }
    let current = current();
    let holds = match (op.precondition, &current) {
        (Precondition::Any, _) | (Precondition::Absent, None) | (Precondition::Present, Some(_)) => true,
        (Precondition::At(revision), Some(entry)) => entry.revision == revision,
        (Precondition::Like(draft), Some(entry)) => entry.fingerprint() == draft,
        _ => false,
    };
    if holds { Ok(()) } else { Err(Conflict { index, current }) }
}

fn write(
    view: &mut Snapshot,
    op: &Op,
    index: usize,
    events: &mut Vec<Event>,
) -> Result<Option<Arc<Entry>>, Conflict> {
    check(op, index, || view.get(&op.key))?;
    let next = Revision(view.revision.0 + 1);
    Ok(match &op.change {
        Change::Value(write) => {
            let current = view.get(&op.key);
            let entry =
                written_value(view, op, write, current.as_deref()).ok_or(Conflict { index, current })?;
            view.revision = next;
            view.put(entry.clone());
            // Results travel between members, and nobody needs a value back that they have just set.
            write.is_increment.then_some(entry)
        }
        Change::Check => view.get(&op.key),
        Change::Data(_) => return Err(Conflict { index, current: None }),
        Change::Put(draft) => {
            let entry = Arc::new(Entry::new(op.key.clone(), next, draft));
            view.revision = next;
            let previous = view.put(entry.clone());
            let kind = if previous.is_some() { EventKind::Modified } else { EventKind::Added };
            events.push(Event::new(kind, entry.clone(), previous));
            Some(entry)
        }
        Change::Delete => {
            let Some(previous) = view.remove(&op.key) else { return Ok(None) };
            view.revision = next;
            if previous.is_value() {
                return Ok(None);
            }
            let entry = Arc::new(previous.at(next));
            events.push(Event::new(EventKind::Deleted, entry.clone(), Some(previous)));
            Some(entry)
        }
    })
}

/// The entry that replaces `current`. `None` if an increment fails, or the entry would grow beyond the quota.
fn written_value(
    view: &Snapshot,
    op: &Op,
    write: &ValueWrite,
    current: Option<&Entry>,
) -> Option<Arc<Entry>> {
    let stored = write.result(current)?;
    let growth = value::size(&op.key, &stored).saturating_sub(current.map_or(0, Entry::value_size));
    if growth > 0
        && (view.value_bytes_in(op.key.namespace()) + growth > write.quota.namespace_bytes
            || view.value_bytes() + growth > write.quota.total_bytes)
    {
        return None;
    }
    Entry::stored(op.key.clone(), Revision(view.revision.0 + 1), 0, stored).ok().map(Arc::new)
}
