//! Watches. They all read one shared, bounded history and have no buffers of their own.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    Entry, Revision, Scope, StoreError,
    cache::{Cache, HistoryScan},
    watch_notifier::{Listener, WatchNotifier},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Added,
    Modified,
    /// `entry` is the object's last state, with the revision of the deletion.
    Deleted,
}

/// A change of one object. All watchers share it, with the frames that they cache in it.
pub struct Event {
    pub kind: EventKind,
    pub revision: Revision,
    pub entry: Arc<Entry>,
    /// The state before the change; `None` for a new object.
    pub previous: Option<Arc<Entry>>,
    /// The cached watch frames of this event, by `form`. There are only a few. Locked while a frame is encoded.
    frames: Mutex<Vec<(&'static str, Bytes)>>,
}

impl Event {
    pub(super) fn new(kind: EventKind, entry: Arc<Entry>, previous: Option<Arc<Entry>>) -> Self {
        Self { kind, revision: entry.revision, entry, previous, frames: Mutex::default() }
    }

    /// The encoded watch frame of this event in the given `form` (`ADDED`, `v1/Table MODIFIED`, …). The first
    /// watcher that needs it calls `make`, and others share the result, so `make` must always give the same
    /// bytes for a form.
    pub fn frame(&self, form: &'static str, make: impl FnOnce() -> Bytes) -> Bytes {
        let mut frames = self.frames.lock();
        if let Some((_, frame)) = frames.iter().find(|(known, _)| *known == form) {
            return frame.clone();
        }
        let frame = make();
        frames.push((form, frame.clone()));
        frame
    }

    pub(super) fn forget_frames(&self) {
        *self.frames.lock() = Vec::new();
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} {:?}", self.kind, self.entry)
    }
}

/// The watcher is so far behind that events it needs are gone. It must list the objects again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the watcher fell behind the history that is kept")]
pub struct Lagged;

/// A cursor over the events of a scope.
pub struct Watch {
    cache: Arc<Cache>,
    scope: Scope,
    listener: Listener,
    /// The sequence number of the next event to scan.
    position: u64,
    /// All events up to this revision were delivered, or are outside of the scope.
    delivered: Revision,
}

impl Watch {
    pub(super) fn new(cache: Arc<Cache>, scope: Scope, from: Revision) -> Result<Self, StoreError> {
        let (position, notifier) = cache.subscribe(&scope.resource, from)?;
        Ok(Self { cache, scope, listener: WatchNotifier::listen(notifier), position, delivered: from })
    }

    /// Batches this watch's wake-ups with those of other watches, for serving many clients. During a burst, events may
    /// arrive a few milliseconds later.
    #[must_use]
    pub fn with_batched_wakeups(mut self) -> Self {
        self.listener = self.listener.with_batched_wakeups();
        self
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn next(&mut self) -> Result<Arc<Event>, Lagged> {
        Ok(self.next_many(1).await?.remove(0))
    }

    /// Waits for at least one event, and returns up to `limit`. Cancel-safe.
    pub async fn next_many(&mut self, limit: usize) -> Result<Vec<Arc<Event>>, Lagged> {
        let notifier = self.listener.notifier().clone();
        loop {
            // Register before reading, so that no notification is missed.
            let notified = notifier.notified(&self.listener);
            let events = self.take(limit)?;
            if !events.is_empty() {
                return Ok(events);
            }
            notified.await;
        }
    }

    /// The next event, if it is already available.
    pub fn try_next(&mut self) -> Result<Option<Arc<Event>>, Lagged> {
        Ok(self.take(1)?.pop())
    }

    /// Up to `limit` events that are already available.
    fn take(&mut self, limit: usize) -> Result<Vec<Arc<Event>>, Lagged> {
        let found = self.scan(limit).ok_or(Lagged)?;
        self.position = found.position;
        // A watch may start at a revision that this member has not applied yet.
        self.delivered = self.delivered.max(found.seen);
        Ok(found.events)
    }

    fn scan(&self, limit: usize) -> Option<HistoryScan> {
        self.cache.scan(&self.scope.resource, self.position, limit, |event| {
            event.revision > self.delivered && self.scope.contains(&event.entry.key)
        })
    }

    /// The revision up to which everything was delivered, for bookmarks.
    pub fn progress(&self) -> Revision {
        match self.scan(1) {
            Some(found) if found.events.is_empty() => self.delivered.max(found.seen),
            _ => self.delivered,
        }
    }
}
