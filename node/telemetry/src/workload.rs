//! All that a node has recorded of one workload.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64},
    },
    time::Duration,
};

use naru_model::telemetry::{ComponentImports, PeerKind};
use naru_records::{CloseCause, Period, RequestRecord, SpanId, Timestamp, Trigger};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    histogram::{BYTES, Histogram, STATUS_CLASSES, status_class},
    intervals::Intervals,
    peers::Peers,
    ring::{Entry, Ring},
};

pub const MAX_LOG_LINES: usize = 1024;
/// A log line that is displaced sooner counts as dropped, in microseconds.
const FLOOD_MICROS: u64 = 10_000_000;
/// What the allocator adds to a short text, in bytes.
const ALLOCATION_OVERHEAD: usize = 16;
/// The values of the label `phase` of cold starts. The first four add up to the last.
pub const PHASES: [&str; 5] = ["schedule", "load", "start", "ready", "total"];

pub struct Workload {
    pub namespace: String,
    pub name: String,
    /// `None` until something is recorded. Locked briefly, and never while another lock is taken.
    pub records: Mutex<Option<Box<Records>>>,
    /// The number of its pods on this node that idle in place.
    pub idle_pods: AtomicU32,
    /// The number of its handlers' open WebSockets on this node.
    pub websockets: AtomicU64,
    /// The reason for each of its containers that gets no messages now. Locked only briefly.
    pub subscription_failures: Mutex<Vec<std::sync::Weak<str>>>,
}

#[derive(Default)]
pub struct Records {
    pub last_active_at: Timestamp,
    /// The bytes that count towards the node's budget.
    pub reserved: usize,
    last_sequence: u64,
    last_wake_up: Timestamp,
    pub successes: Ring<RequestEntry, 256>,
    pub failures: Ring<RequestEntry, 64>,
    pub log: Ring<LogEntry, MAX_LOG_LINES>,
    pub intervals: Intervals,
    pub calls: Peers,
    pub routes: Peers,
    pub metrics: WorkloadMetrics,
    /// Those of containers that have exited.
    imports: Vec<ComponentImports>,
    imports_size: usize,
}

#[derive(Clone, Default)]
pub struct WorkloadMetrics {
    /// By status class.
    pub durations: [Option<Box<Histogram>>; STATUS_CLASSES.len()],
    pub queue: Histogram,
    pub cpu: Histogram,
    pub peak_memory: Histogram,
    /// By phase.
    pub cold_starts: Option<Box<[Histogram; PHASES.len()]>>,
    /// By cause.
    pub traps: Vec<(&'static str, u64)>,
    /// By cause.
    pub closed_websockets: Vec<(&'static str, u64)>,
}

/// The container that an entry comes from. It is also a part of the archive's files.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub pod: String,
    pub container: String,
    /// This and the version are known for the pods of applications.
    pub namespace_uid: Option<String>,
    pub version: Option<i64>,
}

impl Origin {
    pub fn gateway() -> Arc<Self> {
        Arc::new(Self { container: "gateway".into(), ..Self::default() })
    }

    /// False if the pod is known to belong to another namespace of the same name.
    pub fn may_belong_to(&self, namespace_uid: &str) -> bool {
        self.namespace_uid.as_ref().is_none_or(|uid| uid == namespace_uid)
    }
}

#[derive(Clone)]
pub struct RequestEntry {
    pub sequence: u64,
    pub origin: Arc<Origin>,
    pub record: RequestRecord,
}

#[derive(Clone)]
pub struct LogEntry {
    pub sequence: u64,
    pub origin: Arc<Origin>,
    pub is_stderr: bool,
    pub text: Box<str>,
    pub request: Option<SpanId>,
}

impl Records {
    pub fn add_request(&mut self, origin: Arc<Origin>, record: RequestRecord) {
        let (now, is_error) = (record.period.end, record.is_error());
        let status = match record.trigger {
            _ if is_error => 500,
            Trigger::Message(_) => 200,
            Trigger::Http(_) => record.status,
        };
        // A call between the components of an application is part of its caller's request.
        if record.depth == 0 {
            let route = record.gateway.as_ref().map(|hop| &*hop.route);
            self.count_request(now, status, record.period.duration(), route);
        }
        self.metrics.observe(&record);
        let entry = RequestEntry { sequence: self.next_sequence(now), origin, record };
        if is_error { self.failures.push(entry, drop) } else { self.successes.push(entry, drop) }
    }

    /// Adds a request that no container has recorded, with its log line. One that exceeded a limit is no error.
    pub fn add_gateway_failure(&mut self, record: RequestRecord, line: &str) {
        let (now, request) = (record.period.end, Some(record.context.span_id));
        let is_error = record.is_error();
        if is_error {
            self.intervals.count_request(now, record.period.duration(), true);
        }
        let origin = Origin::gateway();
        let text = line.into();
        self.add_line(LogEntry {
            sequence: now.micros(),
            origin: origin.clone(),
            is_stderr: true,
            text,
            request,
        });
        let entry = RequestEntry { sequence: self.next_sequence(now), origin, record };
        if is_error { self.failures.push(entry, drop) } else { self.successes.push(entry, drop) }
    }

    /// Counts a request, also one of which there is no record.
    pub fn count_request(&mut self, now: Timestamp, status: u16, duration: Duration, route: Option<&str>) {
        let is_error = status >= 500;
        self.metrics.durations[status_class(status)].get_or_insert_default().observe_duration(duration);
        self.intervals.count_request(now, duration, is_error);
        if let Some(route) = route {
            self.routes.count(now, PeerKind::Route, route, is_error);
        }
    }

    /// Counts a wake-up once, however many requests waited for it. `milestones` are the ends of its first phases.
    pub fn count_cold_start(&mut self, wake_up: Period, milestones: [Timestamp; 3]) {
        if wake_up.start <= self.last_wake_up {
            return;
        }
        self.last_wake_up = wake_up.end;
        self.intervals.count_cold_start(wake_up.end);
        let [phases @ .., total] = &mut **self.metrics.cold_starts.get_or_insert_default();
        total.observe_duration(wake_up.duration());
        let mut start = wake_up.start;
        for (phase, end) in phases.iter_mut().zip(milestones.into_iter().chain([wake_up.end])) {
            let end = end.min(wake_up.end).max(start);
            phase.observe_duration(end.since(start));
            start = end;
        }
    }

    /// Adds a line whose `sequence` is its time. Returns the number of recent lines that it has displaced.
    pub fn add_line(&mut self, line: LogEntry) -> usize {
        let (sequence, mut dropped) = (self.next_sequence(Timestamp(line.sequence * 1000)), 0);
        self.log.push(LogEntry { sequence, ..line }, |old| {
            dropped += usize::from(sequence - old.sequence < FLOOD_MICROS);
        });
        dropped
    }

    pub fn imports(&self) -> &[ComponentImports] {
        &self.imports
    }

    /// Replaces the imports of one container.
    pub fn set_imports(&mut self, container: &str, imports: Vec<ComponentImports>) {
        self.imports.retain(|entry| entry.container != container);
        self.imports.extend(imports);
        let texts = self.imports.iter().flat_map(|entry| {
            let import_texts =
                entry.imports.iter().flat_map(|import| import.bindings.iter().chain([&import.interface]));
            import_texts.chain([&entry.container, &entry.component])
        });
        self.imports_size =
            texts.map(|text| text.len() + 2 * size_of::<String>() + ALLOCATION_OVERHEAD).sum();
    }

    fn next_sequence(&mut self, now: Timestamp) -> u64 {
        self.last_sequence = now.micros().max(self.last_sequence + 1);
        self.last_sequence
    }

    /// The memory of all records, in bytes.
    pub fn size(&self) -> usize {
        let rest = self.calls.size() + self.routes.size() + self.metrics.heap_size() + self.imports_size;
        size_of::<Self>() + self.buffer_sizes().iter().sum::<usize>() + rest
    }

    fn buffer_sizes(&self) -> [usize; 4] {
        [self.successes.size(), self.log.size(), self.failures.size(), self.intervals.size()]
    }

    /// Removes old entries of the largest buffers until `size` bytes suffice, or none are left. Returns their number.
    pub fn shrink_to(&mut self, size: usize) -> usize {
        let mut dropped = 0;
        while self.size() > size {
            let sizes = self.buffer_sizes();
            dropped +=
                match (0..sizes.len()).filter(|index| sizes[*index] > 0).max_by_key(|index| sizes[*index]) {
                    Some(0) => self.successes.halve(),
                    Some(1) => self.log.halve(),
                    Some(2) => self.failures.halve(),
                    Some(_) => self.intervals.halve(),
                    None => {
                        (self.imports, self.imports_size, self.calls, self.routes) = Default::default();
                        break;
                    }
                };
        }
        dropped
    }
}

impl WorkloadMetrics {
    fn observe(&mut self, record: &RequestRecord) {
        self.queue.observe_duration(record.queue_time());
        if record.admitted_at.is_some() {
            self.cpu.observe_duration(record.cpu_time);
            self.peak_memory.observe(&BYTES, record.peak_memory_bytes.div_ceil(1024));
        }
        if let Some(failure) = &record.failure {
            count_cause(&mut self.traps, failure.cause, 1);
        }
    }

    pub fn count_closed(&mut self, cause: CloseCause, sockets: u64) {
        count_cause(&mut self.closed_websockets, cause.label(), sockets);
    }

    pub fn requests(&self) -> u64 {
        self.durations.iter().flatten().map(|histogram| histogram.count()).sum()
    }

    fn heap_size(&self) -> usize {
        let histograms =
            self.durations.iter().flatten().count() + self.cold_starts.as_ref().map_or(0, |all| all.len());
        histograms * size_of::<Histogram>()
            + size_of_val(self.traps.as_slice())
            + size_of_val(self.closed_websockets.as_slice())
    }
}

fn count_cause(counts: &mut Vec<(&'static str, u64)>, cause: &'static str, number: u64) {
    match counts.iter_mut().find(|(known, _)| *known == cause) {
        Some((_, count)) => *count += number,
        None => counts.push((cause, number)),
    }
}

impl Entry for RequestEntry {
    fn sequence(&self) -> u64 {
        self.sequence
    }

    fn heap_size(&self) -> usize {
        self.record.heap_size() + ALLOCATION_OVERHEAD
    }
}

impl Entry for LogEntry {
    fn sequence(&self) -> u64 {
        self.sequence
    }

    fn heap_size(&self) -> usize {
        self.text.len() + ALLOCATION_OVERHEAD
    }
}
