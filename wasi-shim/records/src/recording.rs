//! The record of a request in flight.

use std::{borrow::Cow, fmt::Display, mem, sync::Arc, time::Duration};

use http::{HeaderMap, Request};
use parking_lot::Mutex;

use crate::{
    CallContext, GatewayHop, MessagingSystem, Period, RecordSink, RequestFailure, RequestRecord, Span,
    SpanId, SpanKind, Timestamp, TraceContext, Trigger, method_name, record::CLIENT_CLOSED_REQUEST,
    truncated,
};

/// The most bytes of a path, and of a span's error.
const MAX_TEXT: usize = 256;
/// The most spans of a request's calls, and their most bytes together.
const MAX_SPANS: usize = 128;
const MAX_SPAN_BYTES: usize = 64 << 10;
/// A client that gives up after waiting this long for a response has met a service that hangs, which is an error.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// The causes with which guests fail when they cannot read from their client, or write to it.
const DISCONNECT_CAUSES: [&str; 3] = ["unreachable", "exit", "guest_error"];

/// What happened to a request on this node before it reached its container.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Arrival {
    pub gateway: Option<GatewayHop>,
    pub wake_up: Option<Period>,
    /// Set only for the delivery of a Queue, to the time in which its handler must respond.
    pub delivery_timeout: Option<Duration>,
}

/// Hands its record to the sink when dropped.
pub struct Recording {
    sink: Arc<dyn RecordSink>,
    call_context: Arc<CallContext>,
    state: Mutex<RecordingState>,
}

#[derive(Default)]
struct RecordingState {
    record: RequestRecord,
    has_ended: bool,
    responded_at: Option<Timestamp>,
    has_lost_client: bool,
    /// See [`Recording::end_handshake`].
    is_websocket: bool,
    span_bytes: usize,
    /// The guest's own spans that have begun and not ended. The last is the parent of its calls.
    guest_spans: Vec<SpanId>,
}

/// A call of a guest that is in flight. If it is dropped without [`OpenSpan::end`], it counts as cancelled.
pub struct OpenSpan {
    request: Arc<Recording>,
    pub span: Span,
    has_ended: bool,
}

impl Recording {
    pub fn of_request<B>(sink: Arc<dyn RecordSink>, request: &Request<B>, arrival: Arrival) -> Arc<Self> {
        let Arrival { gateway, wake_up, .. } = arrival;
        let parent =
            gateway.as_ref().map(|hop| hop.context).or_else(|| TraceContext::from_headers(request.headers()));
        let parent = parent.or_else(|| request.extensions().get().copied());
        let trigger = Trigger::Http(method_name(request.method()));
        let record =
            RequestRecord { gateway, wake_up, ..begin(&*sink, parent, trigger, request.uri().path()) };
        Self::new(sink, record, request.headers())
    }

    pub fn of_message(sink: Arc<dyn RecordSink>, system: MessagingSystem, channel: &str) -> Arc<Self> {
        let record = begin(&*sink, None, Trigger::Message(system), channel);
        Self::new(sink, record, &HeaderMap::new())
    }

    fn new(sink: Arc<dyn RecordSink>, record: RequestRecord, headers: &HeaderMap) -> Arc<Self> {
        let call_context = Arc::new(CallContext::new(record.context, headers, sink.sampler().is_some()));
        let state = Mutex::new(RecordingState { record, ..RecordingState::default() });
        Arc::new(Self { sink, call_context, state })
    }

    /// The request's own span.
    pub fn context(&self) -> TraceContext {
        self.call_context.trace
    }

    pub fn call_context(&self) -> &Arc<CallContext> {
        &self.call_context
    }

    /// See [`RequestRecord::depth`].
    pub fn depth(&self) -> u8 {
        self.state.lock().record.depth
    }

    pub fn set_depth(&self, depth: u8) {
        self.state.lock().record.depth = depth;
    }

    /// Records that the request has left the queue. Only the first call counts.
    pub fn admit(&self) {
        self.state.lock().record.admitted_at.get_or_insert_with(Timestamp::now);
    }

    pub fn set_instantiated(&self) {
        self.state.lock().record.instantiated_at = Some(Timestamp::now());
    }

    pub fn set_status(&self, status: u16) {
        let mut state = self.state.lock();
        state.responded_at = Some(Timestamp::now());
        state.record.status =
            if state.has_lost_client && status == 500 { CLIENT_CLOSED_REQUEST } else { status };
    }

    /// Records that the request's body has broken off. The guest is not to blame if it fails now.
    pub fn lose_upload(&self) {
        self.state.lock().has_lost_client = true;
    }

    /// Ends the span of a request whose client has left. The time for which it has read the response is no latency.
    pub fn lose_client(&self) {
        let state = &mut *self.state.lock();
        let record = &mut state.record;
        record.period.end = state.responded_at.unwrap_or_else(Timestamp::now);
        if record.status == 0 && (state.has_lost_client || record.period.duration() < HUNG_AFTER) {
            record.status = CLIENT_CLOSED_REQUEST;
        }
        (state.has_ended, state.has_lost_client) = (true, true);
    }

    pub fn add_usage(&self, cpu_time: Duration, memory_bytes: u64) {
        let record = &mut self.state.lock().record;
        record.cpu_time += cpu_time;
        record.peak_memory_bytes = record.peak_memory_bytes.max(memory_bytes);
    }

    /// Only the first failure counts, and none that the loss of the client explains.
    pub fn fail(&self, failure: RequestFailure) {
        let mut state = self.state.lock();
        if !(state.has_lost_client && DISCONNECT_CAUSES.contains(&failure.cause)) {
            state.record.failure.get_or_insert_with(|| Box::new(failure));
        }
    }

    /// Ends the request's own span. Calls that are still in flight delay the record, but do not prolong the span. Only the
    /// first call counts.
    pub fn end(&self) {
        let mut state = self.state.lock();
        if !mem::replace(&mut state.has_ended, true) {
            state.record.period.end = Timestamp::now();
        }
    }

    /// Hands the record of a WebSocket's handshake to the sink now, since the socket may last for days. The socket leaves a
    /// second record only if its guest fails.
    pub fn end_handshake(&self) {
        self.end();
        let mut state = self.state.lock();
        let RequestRecord { trigger, path, status, .. } = &state.record;
        let socket =
            RequestRecord { status: *status, ..begin(&*self.sink, Some(self.context()), *trigger, path) };
        let handshake = mem::replace(&mut state.record, socket);
        state.is_websocket = true;
        drop(state);
        self.sink.record_request(handshake);
    }

    pub fn begin_call(self: Arc<Self>, name: impl Into<Cow<'static, str>>) -> OpenSpan {
        let parent = self.state.lock().guest_spans.last().copied().unwrap_or(self.context().span_id);
        let span = Span {
            id: SpanId::random(),
            parent: Some(parent),
            name: name.into(),
            kind: SpanKind::Client,
            period: Period { start: Timestamp::now(), end: Timestamp::default() },
            ..Span::default()
        };
        OpenSpan { request: self, span, has_ended: false }
    }

    /// Makes a span of the guest the parent of its calls, until [`Self::end_guest_span`].
    pub fn begin_guest_span(&self, id: SpanId) {
        let open = &mut self.state.lock().guest_spans;
        if open.len() < MAX_SPANS {
            open.push(id);
        }
    }

    pub fn end_guest_span(&self, mut span: Span) {
        let mut state = self.state.lock();
        state.guest_spans.retain(|open| *open != span.id);
        span.parent.get_or_insert(self.context().span_id);
        state.add(span);
    }
}

fn begin(sink: &dyn RecordSink, parent: Option<TraceContext>, trigger: Trigger, path: &str) -> RequestRecord {
    let start = Timestamp::now();
    RequestRecord {
        context: TraceContext::below(parent, sink.sampler()),
        parent: parent.map(|parent| parent.span_id),
        trigger,
        path: truncated(path, MAX_TEXT).to_owned(),
        period: Period { start, end: start },
        ..RequestRecord::default()
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        let RecordingState { record, is_websocket, .. } = self.state.get_mut();
        if *is_websocket {
            if record.failure.is_none() {
                return;
            }
            record.period = Period::until_now(Timestamp::now());
        }
        self.sink.record_request(mem::take(record));
    }
}

impl RecordingState {
    fn add(&mut self, span: Span) {
        if self.is_websocket {
            return;
        }
        let bytes = self.span_bytes + span.size();
        if self.record.calls.len() < MAX_SPANS && bytes <= MAX_SPAN_BYTES {
            self.span_bytes = bytes;
            self.record.calls.push(span);
        } else {
            self.record.dropped_spans += 1;
        }
    }
}

impl OpenSpan {
    pub fn end(mut self, error: Option<impl Display>) {
        self.span.error = error.map(|error| truncated(&error.to_string(), MAX_TEXT).to_owned());
        self.has_ended = true;
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        let mut span = mem::take(&mut self.span);
        span.period.end = Timestamp::now();
        if !self.has_ended {
            span.error = Some("cancelled".into());
        }
        self.request.state.lock().add(span);
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;
    use crate::{Backend, Sampler};

    const INCOMING: &str = "00-0123456789abcdef0123456789abcdef-00000000000000a7-01";
    const ALL: Option<Sampler> = Some(Sampler { ratio: 1.0, is_parent_based: true });

    struct Sink(Option<Sampler>, Mutex<Vec<RequestRecord>>);

    impl RecordSink for Sink {
        fn sampler(&self) -> Option<Sampler> {
            self.0
        }

        fn record_request(&self, record: RequestRecord) {
            self.1.lock().push(record);
        }

        fn record_call(&self, _: Backend, _: &str, _: bool) {}
    }

    fn request(traceparent: Option<&str>) -> Request<()> {
        let mut request = Request::get(format!("/{}?secret", "x".repeat(1000))).body(()).unwrap();
        request
            .headers_mut()
            .extend(traceparent.map(|value| {
                (HeaderName::from_static("traceparent"), value.parse::<HeaderValue>().unwrap())
            }));
        request
    }

    /// The `traceparent` of an outgoing request, with `CALL` for the ID of the call's span.
    fn onward(
        sampler: Option<Sampler>,
        incoming: Option<&str>,
        guest_header: Option<&str>,
    ) -> Option<String> {
        let sink = Arc::new(Sink(sampler, Mutex::default()));
        let call = Recording::of_request(sink, &request(incoming), Arrival::default()).begin_call("GET");
        let mut outgoing = request(guest_header);
        call.request.call_context().propagate_trace(Some(call.span.id), &mut outgoing);
        Some(
            outgoing
                .headers()
                .get("traceparent")?
                .to_str()
                .unwrap()
                .replace(&call.span.id.to_string(), "CALL"),
        )
    }

    #[test]
    fn outgoing_requests_continue_the_trace() {
        let below = Some(INCOMING.replace("00000000000000a7", "CALL"));
        assert_eq!(onward(ALL, Some(INCOMING), None), below);
        assert_eq!(onward(ALL, Some(INCOMING), Some(INCOMING)), below);
        assert!(onward(ALL, Some("forged"), None).unwrap().ends_with("-CALL-01"));
        let own = INCOMING.replace("a7", "b8");
        assert_eq!(onward(ALL, Some(INCOMING), Some(&own)), Some(own));
    }

    #[test]
    fn a_container_without_an_exporter_leaves_traces_as_they_are() {
        assert_eq!(onward(None, Some(INCOMING), None).as_deref(), Some(INCOMING));
        assert_eq!(onward(None, None, None), None);
    }

    #[test]
    fn a_record_is_bounded_and_counts_the_spans_that_it_drops() {
        let sink = Arc::new(Sink(None, Mutex::default()));
        let recording = Recording::of_request(sink.clone(), &request(None), Arrival::default());
        recording.end_guest_span(Span { name: "x".repeat(MAX_SPAN_BYTES).into(), ..Span::default() });
        for _ in 0..1000 {
            recording.clone().begin_call("get").end(None::<&str>);
        }
        drop(recording);
        let record = sink.1.lock().pop().unwrap();
        assert_eq!((record.calls.len(), record.path.len()), (MAX_SPANS, MAX_TEXT));
        assert_eq!(record.dropped_spans, 1001 - MAX_SPANS as u64);
    }

    #[test]
    fn work_after_the_response_can_fail_a_request_but_does_not_prolong_it() {
        let sink = Arc::new(Sink(None, Mutex::default()));
        let recording = Recording::of_message(sink.clone(), MessagingSystem::Redis, "orders");
        recording.end();
        let responded_at = Timestamp::now();
        while Timestamp::now() == responded_at {}
        recording.fail(RequestFailure::new("timeout", "too long", ""));
        recording.end();
        drop(recording);
        let record = sink.1.lock().pop().unwrap();
        assert!(record.is_error() && record.period.end <= responded_at);
    }

    #[test]
    fn a_client_that_leaves_is_an_error_only_if_the_service_hangs_or_exceeds_a_limit() {
        for (status, waited, cause, expected) in [
            (Some(200), HUNG_AFTER, "unreachable", (200, false)),
            (Some(200), Duration::ZERO, "memory_limit", (200, true)),
            (None, Duration::ZERO, "guest_error", (499, false)),
            (None, HUNG_AFTER, "guest_error", (0, true)),
        ] {
            let sink = Arc::new(Sink(None, Mutex::default()));
            let recording = Recording::of_request(sink.clone(), &request(None), Arrival::default());
            recording.state.lock().record.period.start.0 -= waited.as_nanos() as u64;
            if let Some(status) = status {
                recording.set_status(status);
            }
            let responded_at = Timestamp::now();
            while Timestamp::now() == responded_at {}
            recording.lose_client();
            recording.fail(RequestFailure::new(cause, "", ""));
            drop(recording);
            let record = sink.1.lock().pop().unwrap();
            assert_eq!((record.status, record.is_error()), expected);
            assert_eq!(record.period.end <= responded_at, status.is_some());
        }
    }

    #[test]
    fn a_call_is_below_the_guests_open_span() {
        let sink = Arc::new(Sink(None, Mutex::default()));
        let recording = Recording::of_message(sink.clone(), MessagingSystem::Redis, "orders");
        let own = recording.context().span_id;
        recording.begin_guest_span(SpanId(7));
        recording.clone().begin_call("inside").end(None::<&str>);
        recording.end_guest_span(Span { id: SpanId(7), ..Span::default() });
        drop(recording.begin_call("after"));
        let calls = sink.1.lock().pop().unwrap().calls;
        let found: Vec<_> = calls.iter().map(|span| (span.parent.unwrap(), span.error.as_deref())).collect();
        assert_eq!(found, [(SpanId(7), None), (own, None), (own, Some("cancelled"))]);
    }
}
