//! The handles through which pods and containers add to the records of their workload.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use naru_model::telemetry::{ComponentImports, PeerKind};
use naru_records::{
    Backend, CloseCause, Period, RecordSink, RequestRecord, Sampler, SpanId, SubscriptionState, Timestamp,
    WebSocketEvent, truncated,
};
use parking_lot::Mutex;

use crate::{
    archive::ArchiveWriter,
    drops::Dropped,
    health_checks::is_passed_check,
    otlp::{ContainerIdentity, Tracer},
    store::Store,
    workload::{LogEntry, MAX_LOG_LINES, Origin, Records, Workload},
};

/// The rest of a longer log line is left out, in bytes. The container's log file has all of it.
const MAX_LINE: usize = 4 << 10;

/// The properties of an application's pod that matter for its log.
#[derive(Default)]
pub struct ApplicationPod {
    pub namespace_uid: Option<String>,
    pub version: Option<i64>,
    /// Without a query. Lines about successful requests for it are left out.
    pub health_path: Option<String>,
}

pub struct PodRecorder {
    store: Arc<Store>,
    workload: Arc<Workload>,
    name: String,
    application: ApplicationPod,
    archive: Option<ArchiveWriter>,
    /// When the pod reached the runtime, when its last container was created, and when that one had started.
    milestones: Mutex<[Timestamp; 3]>,
    is_idle: AtomicBool,
}

pub struct ContainerRecorder {
    pod: Arc<PodRecorder>,
    origin: Arc<Origin>,
    tracer: Option<Tracer>,
    /// The workload lists it for as long as it is here.
    subscription_failure: Mutex<Option<Arc<str>>>,
    /// Its part of the workload's open WebSockets. Locked while both are changed.
    websockets: Mutex<u64>,
    /// The start of the incomplete last line of stdout and of stderr.
    unfinished: Mutex<[Vec<u8>; 2]>,
}

impl fmt::Debug for PodRecorder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PodRecorder").field("name", &self.name).finish_non_exhaustive()
    }
}

impl PodRecorder {
    pub(crate) fn new(store: Arc<Store>, workload: Arc<Workload>, name: &str) -> Self {
        let milestones = Mutex::new([Timestamp::now(); 3]);
        Self {
            store,
            workload,
            name: name.to_owned(),
            application: ApplicationPod::default(),
            archive: None,
            milestones,
            is_idle: AtomicBool::new(false),
        }
    }

    pub(crate) fn with_archive(self, application: ApplicationPod, archive: Option<ArchiveWriter>) -> Self {
        Self { application, archive, ..self }
    }

    /// Whether the pod's log lines are kept on disk.
    pub fn is_archived(&self) -> bool {
        self.archive.is_some()
    }

    pub fn container(self: &Arc<Self>, name: &str, tracer: Option<Tracer>) -> ContainerRecorder {
        let origin = Arc::new(Origin {
            pod: self.name.clone(),
            container: name.to_owned(),
            namespace_uid: self.application.namespace_uid.clone(),
            version: self.application.version,
        });
        ContainerRecorder {
            pod: self.clone(),
            origin,
            tracer,
            subscription_failure: Mutex::default(),
            websockets: Mutex::default(),
            unfinished: Mutex::default(),
        }
    }

    pub fn namespace(&self) -> &str {
        &self.workload.namespace
    }

    /// Such as `deployment.web`.
    pub fn workload_name(&self) -> &str {
        &self.workload.name
    }

    pub fn belongs_to(&self, namespace: &str, workload: &str) -> bool {
        self.workload.namespace == namespace && self.workload.name == workload
    }

    pub(crate) fn identity<'a>(&'a self, container: &'a str) -> ContainerIdentity<'a> {
        let Workload { namespace, name: workload, .. } = &*self.workload;
        ContainerIdentity { namespace, workload, pod: &self.name, container }
    }

    /// Records that a container has started just now, for the phases of a cold start.
    pub fn record_container_start(&self, created_at: Timestamp) {
        let milestones = &mut *self.milestones.lock();
        *milestones = [milestones[0], created_at, Timestamp::now()];
    }

    /// Records that a client has waited for the workload to get this pod.
    pub fn record_wake_up(&self, wake_up: Period) {
        let milestones = *self.milestones.lock();
        self.update(wake_up.end, |records| records.count_cold_start(wake_up, milestones));
    }

    /// Records whether the node has unloaded all of the pod's containers. Calls for one pod must not overlap.
    pub fn set_idle(&self, is_idle: bool) {
        match (self.is_idle.swap(is_idle, Relaxed), is_idle) {
            (false, true) => _ = self.workload.idle_pods.fetch_add(1, Relaxed),
            (true, false) => _ = self.workload.idle_pods.fetch_sub(1, Relaxed),
            _ => {}
        }
    }

    pub fn is_idle(&self) -> bool {
        self.is_idle.load(Relaxed)
    }

    /// Counts a request that the data plane has forwarded to a container that keeps no records.
    pub fn record_forwarded(&self, status: u16, duration: Duration, route: Option<&str>) {
        let now = Timestamp::now();
        self.update(now, |records| records.count_request(now, status, duration, route));
    }

    /// Counts a request or connection of the pod.
    pub fn record_call(&self, kind: PeerKind, peer: &str, is_error: bool) {
        let now = Timestamp::now();
        self.update(now, |records| records.calls.count(now, kind, peer, is_error));
    }

    fn update<T>(&self, now: Timestamp, change: impl FnOnce(&mut Records) -> T) -> T {
        self.store.update(&self.workload, now, change)
    }
}

impl ContainerRecorder {
    pub fn name(&self) -> &str {
        &self.origin.container
    }

    /// Adds a chunk of output, which need not end with a line.
    pub fn record_output(&self, request: Option<SpanId>, is_stderr: bool, bytes: &[u8]) {
        let mut unfinished = self.unfinished.lock();
        let unfinished = &mut unfinished[usize::from(is_stderr)];
        let append =
            |line: &mut Vec<u8>, part: &[u8]| line.extend(&part[..part.len().min(MAX_LINE - line.len())]);
        let Some(end) = bytes.iter().rposition(|byte| *byte == b'\n') else {
            return append(unfinished, bytes);
        };
        let mut lines: Vec<_> = bytes[..end].split(|byte| *byte == b'\n').collect();
        let mut first = std::mem::take(unfinished);
        if !first.is_empty() {
            append(&mut first, lines[0]);
            lines[0] = &first;
        }
        self.add_lines(Timestamp::now(), request, is_stderr, &lines);
        append(unfinished, &bytes[end + 1..]);
    }

    /// Adds a whole line that was written earlier.
    pub fn record_line(&self, time: Timestamp, is_stderr: bool, line: &[u8]) {
        self.add_lines(time, None, is_stderr, &[line]);
    }

    /// Records that lines before `time` were skipped.
    pub fn record_gap(&self, time: Timestamp) {
        if let Some(archive) = &self.pod.archive {
            archive.add_gap(time);
        }
    }

    /// The time up to which the archive has had the container's lines, if that is after `since`. Reads the disk.
    pub fn archived_until(&self, since: Timestamp) -> Option<Timestamp> {
        self.pod.archive.as_ref()?.last_time(&self.origin, since)
    }

    fn add_lines(&self, time: Timestamp, request: Option<SpanId>, is_stderr: bool, lines: &[&[u8]]) {
        let mut entries = Vec::with_capacity(lines.len());
        for line in lines {
            let text = String::from_utf8_lossy(&line[..line.len().min(MAX_LINE)]);
            let text = truncated(&text, MAX_LINE);
            if self.pod.application.health_path.as_ref().is_some_and(|path| is_passed_check(text, path)) {
                continue;
            }
            if let Some(archive) = &self.pod.archive {
                archive.add_line(time, &self.origin, text);
            }
            let origin = self.origin.clone();
            entries.push(LogEntry { sequence: time.micros(), origin, is_stderr, text: text.into(), request });
        }
        let skipped = entries.len().saturating_sub(MAX_LOG_LINES);
        let add = |records: &mut Records| -> usize {
            entries.into_iter().skip(skipped).map(|entry| records.add_line(entry)).sum()
        };
        self.pod.store.drops.count(Dropped::LogLine, skipped + self.pod.update(time, add));
    }

    /// To be called when the container has exited. Keeps its `imports` if the workload has records, and gives its last
    /// spans a short time to reach the pod's own collector.
    pub async fn finish(&self, imports: impl FnOnce() -> Vec<ComponentImports>) {
        for is_stderr in [false, true] {
            let line = std::mem::take(&mut self.unfinished.lock()[usize::from(is_stderr)]);
            if !line.is_empty() {
                self.record_line(Timestamp::now(), is_stderr, &line);
            }
        }
        let last_active_at = self.pod.workload.records.lock().as_ref().map(|records| records.last_active_at);
        if let Some(last_active_at) = last_active_at {
            let imports = imports();
            self.pod.update(last_active_at, |records| records.set_imports(&self.origin.container, imports));
        }
        if let Some(tracer) = &self.tracer {
            tracer.shut_down().await;
        }
    }
}

impl RecordSink for ContainerRecorder {
    fn sampler(&self) -> Option<Sampler> {
        self.tracer.as_ref().map(Tracer::sampler)
    }

    fn record_request(&self, record: RequestRecord) {
        self.pod.store.drops.count(Dropped::Span, record.dropped_spans as usize);
        if let Some(tracer) = &self.tracer {
            tracer.export_request(&record);
        }
        let origin = self.origin.clone();
        self.pod.update(record.period.end, |records| records.add_request(origin, record));
    }

    fn record_websocket(&self, event: WebSocketEvent) {
        let (mut open, all_open) = (self.websockets.lock(), &self.pod.workload.websockets);
        let (cause, closed) = match event {
            WebSocketEvent::Opened => {
                *open += 1;
                all_open.fetch_add(1, Relaxed);
                return;
            }
            // A worker may report sockets that were never open.
            WebSocketEvent::Closed(cause) => (cause, u64::from(*open > 0)),
            WebSocketEvent::ContainerExited => (CloseCause::Stopped, *open),
        };
        *open -= closed;
        all_open.fetch_sub(closed, Relaxed);
        drop(open);
        if closed > 0 {
            self.pod.update(Timestamp::now(), |records| records.metrics.count_closed(cause, closed));
        }
    }

    fn record_subscriptions(&self, state: SubscriptionState) {
        let failure = state.failure().map(Arc::<str>::from);
        let mut all = self.pod.workload.subscription_failures.lock();
        all.extend(failure.as_ref().map(Arc::downgrade));
        *self.subscription_failure.lock() = failure;
        all.retain(|failure| failure.strong_count() > 0);
    }

    fn record_call(&self, backend: Backend, peer: &str, is_error: bool) {
        let kind = match backend {
            Backend::KeyValue => PeerKind::KeyValue,
            Backend::Blob => PeerKind::Blob,
            Backend::Sql => PeerKind::Sql,
            Backend::Redis => PeerKind::Redis,
            Backend::Broker => PeerKind::Broker,
        };
        self.pod.record_call(kind, peer, is_error);
    }
}
