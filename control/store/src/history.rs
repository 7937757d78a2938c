//! The recent events of one resource, in a bounded queue that all its watchers read.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Event, EventKind, Revision, entries::Entries, watch_notifier::WatchNotifier};

/// Events kept per resource. A watcher can fall behind by this many, such as while thousands of pods start.
const MAX_EVENTS: usize = 8192;
/// Bytes of JSON kept per resource, so that large objects do not take more memory than small ones.
const MAX_BYTES: usize = 16 << 20;
/// Bytes of the newest events' JSON that are kept regardless of age. Other events are dropped after `LIFE`.
const LASTING_BYTES: usize = 128 << 10;
/// The age at which events may be dropped; kube-apiserver keeps revisions for as long.
const LIFE: Duration = Duration::from_mins(5);
/// The minimum number of events kept, even if they exceed `MAX_BYTES`, so that there is always some history.
const MIN_EVENTS: usize = 16;
/// The number of newest events that keep their cached frames and decoded objects. Few watchers still need older ones.
const WARM_EVENTS: usize = 256;

/// The recent events of one resource.
pub(super) struct History {
    events: VecDeque<Arc<Event>>,
    /// The sequence number of the oldest retained event. Events are numbered from 0 for the life of the process.
    first: u64,
    /// The history has all events after this revision.
    complete_after: Revision,
    bytes: usize,
    /// For each earlier call of `age`, oldest first: its time and the next event's sequence number.
    marks: VecDeque<(Instant, u64)>,
    /// The sequence numbers of the events that the next call of `idle_events` returns.
    next_idle: Range<u64>,
    notifier: Arc<WatchNotifier>,
}

impl History {
    /// An empty history that starts after `revision`. Its first event will have the number `first`.
    pub fn new(revision: Revision, first: u64) -> Self {
        Self {
            events: VecDeque::new(),
            first,
            complete_after: revision,
            bytes: 0,
            marks: VecDeque::new(),
            next_idle: first..first,
            notifier: Arc::default(),
        }
    }

    pub fn push(&mut self, event: Arc<Event>) {
        self.bytes += size(&event);
        self.events.push_back(event);
        if let Some(cooled) = self.events.len().checked_sub(WARM_EVENTS + 1) {
            self.events[cooled].drop_cached();
        }
        while self.events.len() > MAX_EVENTS || (self.bytes > MAX_BYTES && self.events.len() > MIN_EVENTS) {
            self.pop_first();
        }
    }

    /// Removes and returns events older than `LIFE`, except for the last `LASTING_BYTES`. Call it regularly.
    pub fn age(&mut self, now: Instant) -> Vec<Arc<Event>> {
        let mut old = Vec::new();
        let next = self.first + self.events.len() as u64;
        if self.marks.back().is_none_or(|(_, known)| *known != next) {
            self.marks.push_back((now, next));
        }
        while let Some((then, end)) = self.marks.front().copied()
            && now.duration_since(then) >= LIFE
        {
            while self.first < end && self.bytes > LASTING_BYTES {
                old.extend(self.pop_first());
            }
            self.marks.pop_front();
        }
        if self.events.capacity() > 2 * self.events.len() {
            self.events.shrink_to_fit();
        }
        old
    }

    /// Returns each event once, at the second call after it was added, for [`Event::drop_unneeded`].
    ///
    /// `WARM_EVENTS` alone would leave the last events of every resource decoded for ever.
    pub fn idle_events(&mut self) -> Vec<Arc<Event>> {
        let Range { start, end } = self.next_idle;
        self.next_idle = end..self.first + self.events.len() as u64;
        let index = |number: u64| number.saturating_sub(self.first) as usize;
        self.events.range(index(start)..index(end)).cloned().collect()
    }

    fn pop_first(&mut self) -> Option<Arc<Event>> {
        let event = self.events.pop_front()?;
        self.bytes -= size(&event);
        self.complete_after = event.revision;
        self.first += 1;
        Some(event)
    }

    /// Whether all events after `revision` are still kept.
    pub fn reaches_back_to(&self, revision: Revision) -> bool {
        revision >= self.complete_after
    }

    /// The sequence number of the first event after `revision`.
    pub fn position_after(&self, revision: Revision) -> u64 {
        self.first + self.events.partition_point(|event| event.revision <= revision) as u64
    }

    /// The events from number `position` on; `None` if some of them are no longer kept.
    pub fn since(&self, position: u64) -> Option<impl Iterator<Item = &Arc<Event>>> {
        let skip = position.checked_sub(self.first)?;
        Some(self.events.range((skip as usize).min(self.events.len())..))
    }

    /// Rolls `entries` back to `revision`, which must be within the history.
    pub fn undo(&self, entries: &mut Entries, revision: Revision) {
        for event in self.events.iter().rev().take_while(|event| event.revision > revision) {
            match &event.previous {
                Some(previous) => entries.insert(previous.clone()),
                None => entries.remove(&event.entry.key),
            };
        }
    }

    /// Wakes the watchers when events are added.
    pub fn notifier(&self) -> &Arc<WatchNotifier> {
        &self.notifier
    }
}

/// The bytes that an event takes. The previous entry is counted with its own event.
fn size(event: &Event) -> usize {
    event.entry.json.len() + 256
}

impl Event {
    /// Drops the cached data that only readers of recent events need.
    fn drop_cached(&self) {
        self.drop_unneeded();
        // When many objects are written in a row, most of them are not read again soon.
        if self.kind != EventKind::Deleted {
            self.entry.drop_decoded();
        }
    }

    /// Drops the frames, and the decoded objects of states that this event has replaced or deleted.
    pub(super) fn drop_unneeded(&self) {
        self.forget_frames();
        if let Some(previous) = &self.previous {
            previous.stop_keeping_decoded();
        }
        if self.kind == EventKind::Deleted {
            self.entry.stop_keeping_decoded();
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;
    use crate::{Draft, Entry, Key};

    fn event(revision: u64, text: &str) -> Arc<Event> {
        let draft = Draft::from_value(&serde_json::json!({ "text": text })).expect("a draft");
        let entry = Entry::new(Key::new("configmaps", "a", "x"), Revision(revision), &draft);
        Arc::new(Event::new(EventKind::Modified, Arc::new(entry), None))
    }

    #[test]
    fn old_events_are_dropped_except_the_last() {
        let start = Instant::now();
        let mut history = History::new(Revision(0), 0);
        let text = "x".repeat(LASTING_BYTES / 4);
        (1..=10).for_each(|revision| history.push(event(revision, &text)));
        assert!(history.age(start).is_empty());
        (11..=12).for_each(|revision| history.push(event(revision, &text)));
        assert!(history.age(start + LIFE / 2).is_empty(), "none is old enough");

        let old = history.age(start + LIFE);
        let revisions: Vec<_> = old.iter().map(|event| event.revision.0).collect();
        assert_eq!(revisions, (1..=9).collect::<Vec<_>>(), "three of them fit into what stays");
        assert!(history.reaches_back_to(Revision(9)) && !history.reaches_back_to(Revision(8)));
        assert!(history.since(8).is_none(), "a cursor that is still there has missed something");
        assert_eq!(history.since(9).expect("all are here").count(), 3);
        assert_eq!(history.position_after(Revision(12)), 12);
        assert!(history.age(start + 3 * LIFE).is_empty(), "what fits stays for ever");
    }

    #[test]
    fn decoded_objects_are_dropped_when_many_newer_ones_follow() {
        let mut history = History::new(Revision(0), 0);
        let first = event(1, "x");
        history.push(first.clone());
        let decoded = first.entry.typed::<ConfigMap>().expect("a map");
        let unrequested = event(2, "x");
        history.push(unrequested.clone());
        (3..=WARM_EVENTS as u64).for_each(|revision| history.push(event(revision, "x")));
        assert_eq!(Arc::strong_count(&decoded), 2, "it is warm still");
        history.push(event(1000, "x"));
        assert_eq!(Arc::strong_count(&decoded), 1);
        history.push(event(1001, "x"));
        let first_requested = unrequested.entry.typed::<ConfigMap>().expect("a map");
        assert_eq!(Arc::strong_count(&first_requested), 1, "nor does the first reader when it is cold");
        drop(decoded);
        let late = first.entry.typed::<ConfigMap>().expect("a map");
        assert_eq!(Arc::strong_count(&late), 1, "who comes late keeps no memory taken");
        let again = first.entry.typed::<ConfigMap>().expect("a map");
        assert!(
            Arc::ptr_eq(&again, &first.entry.typed().expect("a map")),
            "what many request is shared again"
        );
    }

    #[test]
    fn each_event_that_is_still_kept_becomes_idle_once() {
        let idle = |history: &mut History| -> Vec<u64> {
            history.idle_events().iter().map(|event| event.revision.0).collect()
        };
        let mut history = History::new(Revision(0), 7);
        (1..=2).for_each(|revision| history.push(event(revision, "x")));
        assert_eq!(idle(&mut history), [0_u64; 0]);
        (3..=4).for_each(|revision| history.push(event(revision, "x")));
        assert_eq!(idle(&mut history), [1, 2]);
        history.push(event(5, "x"));
        for _ in 1..=3 {
            history.pop_first();
        }
        assert_eq!(idle(&mut history), [4]);
        history.pop_first();
        history.pop_first();
        assert_eq!(idle(&mut history), [0_u64; 0]);
    }

    #[test]
    fn events_of_the_last_minutes_are_kept_even_above_the_size_limit() {
        let start = Instant::now();
        let mut history = History::new(Revision(0), 0);
        let text = "x".repeat(LASTING_BYTES / 2);
        for minute in 0..20 {
            history.push(event(minute + 1, &text));
            history.age(start + Duration::from_mins(minute));
        }
        assert!(history.reaches_back_to(Revision(15)) && !history.reaches_back_to(Revision(14)));
        assert!(history.marks.len() <= 6, "marks go with what they mark: {}", history.marks.len());
    }
}
