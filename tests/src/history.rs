//! Checks that several API servers respond like one: that everything requests and watches saw is consistent with a
//! single copy of the objects (linearizability).
//!
//! In general, a checker has to search for an order of the requests that explains all responses. Here the order of the
//! writes is known, because each has a revision of its own (`resourceVersion`). Only the revisions at which the
//! responses were true have to be found:
//!
//! - A response is true at some revisions: an object until its next change, `NotFound` while there was no object, a
//!   list at its own revision.
//! - A request sees the cluster between its beginning and its end, so its revision is no earlier than those that others
//!   had seen when it began.
//!
//! The earliest revision that fulfils both never excludes a solution for later requests. So one pass in the order of time
//! decides, and there is nothing to search for.
//!
//! *Assumptions.* Every write has a value that no other has. So a write whose outcome is unknown is found where its value
//! shows up. Watches have seen all changes, from before the first object was created.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    time::Duration,
};

/// A `resourceVersion`. 0 is before all writes.
pub type Revision = u64;

/// How many of an object's requests and events are printed with a violation.
const EXCERPT: usize = 30;

/// An object as a client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub name: String,
    pub uid: String,
    pub revision: Revision,
    /// Identifies the write that produced this state.
    pub value: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Create {
        name: String,
        value: u64,
    },
    /// With a precondition, the object must be at this revision.
    Update {
        name: String,
        value: u64,
        precondition: Option<Revision>,
    },
    Delete {
        name: String,
        precondition: Option<Revision>,
    },
    Get {
        name: String,
    },
    List,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The object that was written or read.
    Object(Object),
    /// The UID of the deleted object.
    Deleted(String),
    List {
        revision: Revision,
        objects: Vec<Object>,
    },
    NotFound,
    AlreadyExists,
    /// The precondition did not hold.
    Conflict,
    /// An error that guarantees that nothing was written.
    Refused,
    /// No response, or one that leaves open whether something was written.
    Unknown,
}

/// A request and its outcome. Times count from the beginning of the test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The member of the control plane that the request was sent to.
    pub member: usize,
    pub began: Duration,
    /// When the response arrived, or the client gave up.
    pub ended: Duration,
    pub request: Request,
    pub response: Response,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Added,
    Modified,
    Deleted,
}

/// An event of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub received: Duration,
    pub kind: EventKind,
    /// After a deletion, the last state with the revision of the deletion.
    pub object: Object,
}

/// All operations and watch events that the clients recorded.
#[derive(Debug, Clone, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    /// The events of each watch. All begin before the first write and end with the same event.
    pub watches: Vec<Vec<Event>>,
}

/// A violation: an observation that a single copy of the objects could not have produced.
#[derive(Debug)]
pub struct Fault {
    reason: String,
    /// The object's last requests and events before the violation.
    excerpt: Vec<String>,
}

impl History {
    /// # Errors
    /// The earliest consistency violation.
    pub fn check(&self) -> Result<(), Fault> {
        let timeline = self.timeline()?;
        let mut seen = Seen::default();
        let mut places = vec![0; self.operations.len()];
        for (_, moment) in self.moments() {
            let revision = match moment {
                Moment::Begin(number) => {
                    let operation = &self.operations[number];
                    places[number] = timeline.place(operation, seen.revision).map_err(|reason| {
                        let reason = format!("{reason}\n  {operation}\nafter {}", self.describe(seen.by));
                        self.fault(reason, operation.request.name(), operation.ended)
                    })?;
                    continue;
                }
                Moment::End(number) => places[number],
                Moment::Event(watch, number) => self.watches[watch][number].object.revision,
            };
            if revision > seen.revision {
                seen = Seen { revision, by: Some(moment) };
            }
        }
        self.check_deletions(&timeline, &places)
    }

    /// Request starts and ends in chronological order. On a tie, starts come first, so such requests count as
    /// overlapping.
    fn moments(&self) -> Vec<(Duration, Moment)> {
        let mut moments = Vec::new();
        for (number, operation) in self.operations.iter().enumerate() {
            moments.push((operation.began, Moment::Begin(number)));
            if !matches!(operation.response, Response::Refused | Response::Unknown) {
                moments.push((operation.ended, Moment::End(number)));
            }
        }
        for (watch, events) in self.watches.iter().enumerate() {
            let events = events.iter().enumerate();
            moments.extend(events.map(|(number, event)| (event.received, Moment::Event(watch, number))));
        }
        moments.sort_unstable();
        moments
    }

    /// All changes, on which the watches must agree.
    fn timeline(&self) -> Result<Timeline<'_>, Fault> {
        let mut changes: BTreeMap<Revision, &Event> = BTreeMap::new();
        for (watch, events) in self.watches.iter().enumerate() {
            let mut pairs = events.iter().zip(events.iter().skip(1));
            if let Some((first, second)) =
                pairs.find(|(first, second)| first.object.revision >= second.object.revision)
            {
                let reason = format!("watch {watch} has {second} after {first}");
                return Err(self.fault_of_event(reason, second));
            }
            for event in events {
                let known = *changes.entry(event.object.revision).or_insert(event);
                if (known.kind, &known.object) != (event.kind, &event.object) {
                    let reason = format!("watch {watch} has {event}, and another one {known}");
                    return Err(self.fault_of_event(reason, event));
                }
            }
        }
        for (watch, events) in self.watches.iter().enumerate() {
            let has =
                |revision| events.binary_search_by_key(&revision, |event| event.object.revision).is_ok();
            if let Some((_, missing)) = changes.iter().find(|(revision, _)| !has(**revision)) {
                return Err(
                    self.fault_of_event(format!("watch {watch} has a gap: it lacks {missing}"), missing)
                );
            }
        }
        let mut timeline = Timeline::default();
        for event in changes.into_values() {
            timeline.add(event).map_err(|reason| self.fault_of_event(reason, event))?;
        }
        for operation in &self.operations {
            if let Some(revision) = timeline.revision_of(operation) {
                timeline.begun.insert(revision, operation.began);
            }
        }
        Ok(timeline)
    }

    /// Each deletion must be caused by one request. Which one is unknown if there was no response.
    fn check_deletions(&self, timeline: &Timeline, places: &[Revision]) -> Result<(), Fault> {
        let mut unexplained: BTreeMap<Revision, &Event> =
            timeline.deletions.values().map(|event| (event.object.revision, *event)).collect();
        let mut no_response = Vec::new();
        for (number, operation) in self.operations.iter().enumerate() {
            let Request::Delete { name, precondition } = &operation.request else { continue };
            match &operation.response {
                Response::Deleted(uid) => {
                    let event = timeline.deletions[&**uid];
                    if unexplained.remove(&event.object.revision).is_none() {
                        let reason = format!("two requests were told that they caused {event}");
                        return Err(self.fault(reason, name, operation.ended));
                    }
                }
                Response::Unknown => no_response.push((name, *precondition, places[number])),
                _ => {}
            }
        }
        for (revision, event) in unexplained {
            let name = &event.object.name;
            let replaced = timeline.current(name, revision - 1).map(|object| object.revision);
            // Requests with a precondition can't explain another deletion, so they come first. Of the others, all that can
            // explain this one can explain later ones, too, so it does not matter which is taken.
            let cause = |condition: Option<Revision>| {
                let is_cause = |(requested, precondition, began): &(&String, Option<Revision>, Revision)| {
                    *requested == name && *precondition == condition && *began < revision
                };
                no_response.iter().position(is_cause)
            };
            let Some(position) = cause(replaced).or_else(|| cause(None)) else {
                return Err(self.fault_of_event(format!("no request can have caused {event}"), event));
            };
            no_response.swap_remove(position);
        }
        Ok(())
    }

    fn fault_of_event(&self, reason: String, event: &Event) -> Fault {
        self.fault(reason, &event.object.name, event.received)
    }

    /// Builds the violation revealed by a request or event at `time`. `name` is the object's name, or empty for a list.
    fn fault(&self, reason: String, name: &str, time: Duration) -> Fault {
        let is_about = |other: &str| name.is_empty() || other == name;
        let operations = self.operations.iter().filter(|operation| is_about(operation.request.name()));
        let mut lines: Vec<_> =
            operations.map(|operation| (operation.began, operation.to_string())).collect();
        // All watches have the same events, as far as they are right.
        let events = self.watches.iter().take(1).flatten().filter(|event| is_about(&event.object.name));
        lines.extend(events.map(|event| (event.received, format!("{} {event}", seconds(event.received)))));
        lines.retain(|(began, _)| *began <= time);
        lines.sort();
        let skipped = lines.len().saturating_sub(EXCERPT);
        Fault { reason, excerpt: lines.into_iter().skip(skipped).map(|(_, line)| line).collect() }
    }

    fn describe(&self, moment: Option<Moment>) -> String {
        match moment {
            None => "the beginning".into(),
            Some(Moment::Begin(number) | Moment::End(number)) => self.operations[number].to_string(),
            Some(Moment::Event(watch, number)) => {
                let event = &self.watches[watch][number];
                format!("{} watch {watch}: {event}", seconds(event.received))
            }
        }
    }
}

/// A point in the history: an operation's start or end (by index), or a watch event (by watch and event index).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Moment {
    Begin(usize),
    End(usize),
    Event(usize, usize),
}

/// The latest revision that a client has seen.
#[derive(Default)]
struct Seen {
    revision: Revision,
    by: Option<Moment>,
}

/// The state of all objects at every revision.
#[derive(Default)]
struct Timeline<'a> {
    /// The changes of each object.
    objects: HashMap<&'a str, BTreeMap<Revision, &'a Event>>,
    /// The revision at which each value was written.
    writes: HashMap<u64, Revision>,
    /// The deletion of each UID.
    deletions: HashMap<&'a str, &'a Event>,
    /// The start time of the request that made each change, if known. The revision did not exist before then.
    begun: HashMap<Revision, Duration>,
}

impl<'a> Timeline<'a> {
    /// Adds the next change. An error says why it can't follow the others.
    fn add(&mut self, event: &'a Event) -> Result<(), String> {
        let object = &event.object;
        let replaced = self.current(&object.name, object.revision);
        let is_possible = match event.kind {
            EventKind::Added => replaced.is_none(),
            EventKind::Modified | EventKind::Deleted => {
                replaced.is_some_and(|replaced| replaced.uid == object.uid)
            }
        };
        if !is_possible {
            let replaced = replaced.map_or("nothing".into(), Object::to_string);
            return Err(format!("{event} follows {replaced}"));
        }
        if event.kind == EventKind::Deleted {
            self.deletions.insert(&object.uid, event);
        } else if let Some(first) = self.writes.insert(object.value, object.revision) {
            return Err(format!("a write took effect twice: at revision {first}, and as {event}"));
        }
        self.objects.entry(&object.name).or_default().insert(object.revision, event);
        Ok(())
    }

    /// An object as it was at a revision.
    fn current(&self, name: &str, revision: Revision) -> Option<&'a Object> {
        let (_, event) = self.objects.get(name)?.range(..=revision).next_back()?;
        (event.kind != EventKind::Deleted).then_some(&event.object)
    }

    /// The revision of a request's write, if it is known and took effect.
    fn revision_of(&self, operation: &Operation) -> Option<Revision> {
        match (&operation.request, &operation.response) {
            (Request::Create { value, .. } | Request::Update { value, .. }, _) => {
                self.writes.get(value).copied()
            }
            (Request::Delete { .. }, Response::Deleted(uid)) => {
                self.deletions.get(&**uid).map(|event| event.object.revision)
            }
            // Deletions without a response are examined later.
            (Request::Delete { .. } | Request::Get { .. } | Request::List, _) => None,
        }
    }

    /// The revision of a request that began when others had seen the revision `seen`: that of its write, or the first
    /// at which its response is true. An error says why there is none.
    fn place(&self, operation: &Operation, seen: Revision) -> Result<Revision, String> {
        let is_write = !matches!(operation.request, Request::Get { .. } | Request::List);
        match (&operation.response, self.revision_of(operation)) {
            (Response::Object(_) | Response::Deleted(_) | Response::Unknown, Some(revision)) => {
                self.check_write(operation, revision, seen)?;
                Ok(revision)
            }
            (_, Some(revision)) => Err(format!("a refused write took effect at revision {revision}:")),
            (Response::Object(_) | Response::Deleted(_), None) if is_write => {
                Err("an acknowledged write is lost, because no watch has it:".into())
            }
            (_, None) => self.place_read(operation, seen),
        }
    }

    fn check_write(&self, operation: &Operation, revision: Revision, seen: Revision) -> Result<(), String> {
        if revision <= seen {
            return Err(format!("a write got revision {revision}, but {seen} had been seen when it began:"));
        }
        let name = operation.request.name();
        if let Response::Object(object) = &operation.response
            && self.current(name, revision) != Some(object)
        {
            return Err(format!(
                "the response to a write differs from what was written at revision {revision}:"
            ));
        }
        let replaced = self.current(name, revision - 1).map(|object| object.revision);
        let is_allowed = match operation.request {
            Request::Create { .. } => replaced.is_none(),
            Request::Update { precondition, .. } | Request::Delete { precondition, .. } => {
                replaced.is_some() && (precondition.is_none() || precondition == replaced)
            }
            Request::Get { .. } | Request::List => true,
        };
        if is_allowed {
            return Ok(());
        }
        let replaced = replaced.map_or("nothing".into(), |replaced| format!("revision {replaced}"));
        Err(format!("a write replaced {replaced}, which its precondition excludes:"))
    }

    /// The revision of a response that only reports state: a read or a rejected write.
    fn place_read(&self, operation: &Operation, seen: Revision) -> Result<Revision, String> {
        let found = match (&operation.response, &operation.request) {
            (Response::List { revision, objects }, _) => return self.place_list(*revision, objects, seen),
            (Response::Object(object), _) => self.first(operation, seen, |current| current == Some(object)),
            (Response::NotFound, _) => self.first(operation, seen, |current| current.is_none()),
            (Response::AlreadyExists, _) => self.first(operation, seen, |current| current.is_some()),
            (
                Response::Conflict,
                Request::Update { precondition: Some(revision), .. }
                | Request::Delete { precondition: Some(revision), .. },
            ) => {
                let is_other = |current: &Object| current.revision != *revision;
                self.first(operation, seen, |current| current.is_some_and(is_other))
            }
            (Response::Conflict | Response::Deleted(_) | Response::Refused | Response::Unknown, _) => {
                Some(seen)
            }
        };
        found.ok_or_else(|| format!("a response was not true at revision {seen} or later:"))
    }

    /// The first revision from `seen` on, and before the end of the request, at which its object satisfies `is_so`.
    fn first(
        &self,
        operation: &Operation,
        seen: Revision,
        is_so: impl Fn(Option<&Object>) -> bool,
    ) -> Option<Revision> {
        let name = operation.request.name();
        if is_so(self.current(name, seen)) {
            return Some(seen);
        }
        let had_begun =
            |revision: &Revision| self.begun.get(revision).is_none_or(|began| *began <= operation.ended);
        let later = self.objects.get(name)?.range(seen + 1..).map(|(revision, _)| *revision);
        later.take_while(had_begun).find(|revision| is_so(self.current(name, *revision)))
    }

    fn place_list(&self, revision: Revision, objects: &[Object], seen: Revision) -> Result<Revision, String> {
        if revision < seen {
            return Err(format!("a list is of revision {revision}, but {seen} had been seen when it began:"));
        }
        let mut expected: Vec<_> =
            self.objects.keys().filter_map(|name| self.current(name, revision)).collect();
        expected.sort_by(|a, b| a.name.cmp(&b.name));
        if objects.iter().eq(expected.iter().copied()) {
            return Ok(revision);
        }
        let expected: Vec<_> = expected.into_iter().map(Object::to_string).collect();
        Err(format!("a list is not what there was at its revision, which is [{}]:", expected.join(", ")))
    }
}

impl Request {
    /// The name of the object; empty for a list.
    pub fn name(&self) -> &str {
        match self {
            Self::Create { name, .. }
            | Self::Update { name, .. }
            | Self::Delete { name, .. }
            | Self::Get { name } => name,
            Self::List => "",
        }
    }
}

fn seconds(time: Duration) -> String {
    format!("{:9.3} s", time.as_secs_f64())
}

impl fmt::Display for Object {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={} at revision {}", self.name, self.value, self.revision)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?} {}", self.kind, self.object)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let precondition = match self {
            Self::Create { name, value } => return write!(formatter, "create {name}={value}"),
            Self::Get { name } => return write!(formatter, "get {name}"),
            Self::List => return formatter.write_str("list"),
            Self::Update { name, value, precondition } => {
                write!(formatter, "update {name}={value}")?;
                precondition
            }
            Self::Delete { name, precondition } => {
                write!(formatter, "delete {name}")?;
                precondition
            }
        };
        precondition.map_or(Ok(()), |revision| write!(formatter, " if at revision {revision}"))
    }
}

impl fmt::Display for Response {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Object(object) => write!(formatter, "{object}"),
            Self::List { revision, objects } => {
                let objects: Vec<_> = objects.iter().map(Object::to_string).collect();
                write!(formatter, "[{}] at revision {revision}", objects.join(", "))
            }
            other => write!(formatter, "{other:?}"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let took = self.ended.saturating_sub(self.began).as_millis();
        let Self { member, request, response, .. } = self;
        write!(formatter, "{} member {member}: {request} -> {response} ({took} ms)", seconds(self.began))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}\nuntil then:", self.reason)?;
        self.excerpt.iter().try_for_each(|line| write!(formatter, "\n  {line}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &str, revision: Revision, value: u64) -> Object {
        Object { name: name.into(), uid: format!("uid of {name}"), revision, value }
    }

    fn event(received: u64, kind: EventKind, object: Object) -> Event {
        Event { received: Duration::from_millis(received), kind, object }
    }

    fn operation(began: u64, ended: u64, request: Request, response: Response) -> Operation {
        let [began, ended] = [began, ended].map(Duration::from_millis);
        Operation { member: 0, began, ended, request, response }
    }

    fn create(name: &str, value: u64) -> Request {
        Request::Create { name: name.into(), value }
    }

    fn update(name: &str, value: u64, precondition: Option<Revision>) -> Request {
        Request::Update { name: name.into(), value, precondition }
    }

    fn delete(name: &str, precondition: Option<Revision>) -> Request {
        Request::Delete { name: name.into(), precondition }
    }

    fn get(name: &str) -> Request {
        Request::Get { name: name.into() }
    }

    fn deleted(name: &str) -> Response {
        Response::Deleted(format!("uid of {name}"))
    }

    /// A valid history: sequential requests, and two watches that agree.
    fn sound() -> History {
        use EventKind::*;
        let [first, second, other] = [object("a", 11, 1), object("a", 12, 2), object("b", 13, 3)];
        let operations = vec![
            operation(0, 10, create("a", 1), Response::Object(first.clone())),
            operation(20, 30, update("a", 2, Some(11)), Response::Object(second.clone())),
            operation(40, 50, create("b", 3), Response::Object(other.clone())),
            operation(60, 70, get("a"), Response::Object(second.clone())),
            operation(
                80,
                90,
                Request::List,
                Response::List { revision: 13, objects: vec![second, other.clone()] },
            ),
            operation(100, 110, delete("a", None), deleted("a")),
            operation(120, 130, get("a"), Response::NotFound),
        ];
        let events = vec![
            event(5, Added, first),
            event(25, Modified, object("a", 12, 2)),
            event(45, Added, other),
            event(105, Deleted, object("a", 14, 2)),
        ];
        History { operations, watches: vec![events.clone(), events] }
    }

    /// Mutates a valid history, and asserts that checking it reports `expected`.
    #[track_caller]
    fn is_fault(expected: &str, change: impl FnOnce(&mut History)) {
        let mut history = sound();
        change(&mut history);
        let reason = history.check().expect_err("a fault").reason;
        assert!(reason.contains(expected), "{reason}");
    }

    #[track_caller]
    fn is_sound(change: impl FnOnce(&mut History)) {
        let mut history = sound();
        change(&mut history);
        if let Err(fault) = history.check() {
            panic!("{fault}");
        }
    }

    #[test]
    fn one_request_after_the_other_is_sound() {
        is_sound(|_| ());
    }

    #[test]
    fn overlapping_requests_may_see_either_state() {
        for response in [Response::Object(object("a", 11, 1)), Response::Object(object("a", 12, 2))] {
            is_sound(|history| {
                history.operations.push(operation(15, 24, get("a"), response));
            });
        }
        // The second of two reads must not see less than the first.
        is_fault("not true at revision 12", |history| {
            history.watches.iter_mut().for_each(|events| events[1].received = Duration::from_millis(40));
            history.operations.push(operation(21, 22, get("a"), Response::Object(object("a", 12, 2))));
            history.operations.push(operation(23, 24, get("a"), Response::Object(object("a", 11, 1))));
        });
    }

    #[test]
    fn writes_without_a_response_may_have_taken_effect_or_not() {
        is_sound(|history| history.operations[1].response = Response::Unknown);
        is_sound(|history| history.operations[5].response = Response::Unknown);
        is_sound(|history| {
            history.operations.push(operation(0, 1, create("c", 9), Response::Unknown));
            history.operations.push(operation(0, 1, delete("b", None), Response::Unknown));
        });
        // A request that began later can't have been the cause.
        is_fault("no request can have caused", |history| {
            let late = Duration::from_millis(200);
            let deletion = &mut history.operations[5];
            (deletion.response, deletion.began, deletion.ended) = (Response::Unknown, late, late);
        });
    }

    #[test]
    fn a_lost_write_is_found() {
        is_fault("an acknowledged write is lost", |history| {
            let response = Response::Object(object("c", 15, 9));
            history.operations.push(operation(140, 150, create("c", 9), response));
        });
        is_fault("an acknowledged write is lost", |history| {
            history.operations.push(operation(140, 150, delete("b", None), deleted("b")));
        });
        // The value was written, but not at the revision that the client knows.
        is_fault("differs from what was written", |history| {
            history.operations[0].response = Response::Object(object("a", 10, 1));
        });
    }

    #[test]
    fn a_stale_read_is_found() {
        is_fault("not true at revision 13", |history| {
            history.operations[3].response = Response::Object(object("a", 11, 1));
        });
        is_fault("not true at revision 13", |history| history.operations[3].response = Response::NotFound);
        is_fault("not true at revision 14", |history| {
            history.operations[6].response = Response::Object(object("a", 12, 2));
        });
        is_fault("not true at revision 13", |history| {
            history.operations.push(operation(61, 62, create("c", 9), Response::AlreadyExists));
        });
        is_fault("not true at revision 13", |history| {
            history.operations.push(operation(61, 62, update("b", 9, Some(13)), Response::Conflict));
        });
    }

    #[test]
    fn a_write_applied_twice_is_found() {
        is_fault("a write took effect twice", |history| {
            let again = event(140, EventKind::Modified, object("b", 15, 3));
            history.watches.iter_mut().for_each(|events| events.push(again.clone()));
        });
        // The second attempt was refused because of the first.
        is_fault("a refused write took effect", |history| {
            history.operations[0].response = Response::AlreadyExists;
        });
        is_fault("no request can have caused", |history| history.operations[5].response = Response::NotFound);
        is_fault("two requests were told", |history| {
            history.operations.push(operation(100, 110, delete("a", None), deleted("a")));
        });
    }

    #[test]
    fn a_write_against_its_precondition_is_found() {
        is_fault("which its precondition excludes", |history| {
            history.operations[1].request = update("a", 2, Some(10));
        });
        is_fault("which its precondition excludes", |history| {
            history.operations[5].request = delete("a", Some(11));
        });
        is_fault("which its precondition excludes", |history| history.operations[1].request = create("a", 2));
    }

    #[test]
    fn a_revision_that_goes_back_is_found() {
        is_fault("a write got revision 12, but 13 had been seen", |history| {
            let other = &mut history.operations[2];
            (other.began, other.ended) = (Duration::from_millis(12), Duration::from_millis(15));
        });
    }

    #[test]
    fn a_watch_with_a_gap_or_a_duplicate_is_found() {
        is_fault("watch 1 has a gap: it lacks Added b=3", |history| drop(history.watches[1].remove(2)));
        is_fault("watch 0 has Modified a=2 at revision 12 after Modified a=2", |history| {
            let again = history.watches[0][1].clone();
            history.watches[0].insert(2, again);
        });
        is_fault("watch 1 has Added b=4", |history| history.watches[1][2].object.value = 4);
    }

    #[test]
    fn a_list_of_different_moments_is_found() {
        is_fault("a list is not what there was at its revision", |history| {
            let objects = vec![object("a", 11, 1), object("b", 13, 3)];
            history.operations[4].response = Response::List { revision: 13, objects };
        });
        is_fault("a list is of revision 12, but 13 had been seen", |history| {
            let objects = vec![object("a", 12, 2)];
            history.operations[4].response = Response::List { revision: 12, objects };
        });
    }

    #[test]
    fn a_fault_is_reported_with_what_happened_to_the_object() {
        let mut history = sound();
        history.operations[3].response = Response::NotFound;
        let text = history.check().expect_err("a fault").to_string();
        assert!(
            text.contains("get a -> NotFound") && text.contains("update a=2 if at revision 11"),
            "{text}"
        );
        assert!(!text.contains("delete a"), "that was later: {text}");
    }
}
