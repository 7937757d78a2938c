//! What is known of a finished request.

use std::{sync::Arc, time::Duration};

use http::Method;
use serde::{Deserialize as _, Deserializer};

use crate::{
    Period, Sampler, Span, SpanEvent, SpanId, SpanKind, Timestamp, TraceContext, WebSocketEvent, truncated,
};

/// The most bytes of a failure's message, and of its backtrace.
const MAX_MESSAGE: usize = 1 << 10;
const MAX_BACKTRACE: usize = 8 << 10;

/// The status of a request whose client has left before the response, as in nginx.
pub(crate) const CLIENT_CLOSED_REQUEST: u16 = 499;

/// The causes of failures. They are values of a metric's label. The first stands for those that are unknown.
pub const CAUSES: [&str; 15] = [
    "host_error",
    "unreachable",
    "stack_overflow",
    "out_of_bounds",
    "arithmetic",
    "other_trap",
    "memory_limit",
    "cpu_limit",
    "exit",
    "killed",
    "timeout",
    "overloaded",
    "guest_error",
    "shared_instance",
    "gateway",
];

/// A word from a fixed list. The alias keeps serde from borrowing it from the input.
type Word = &'static str;

fn known_cause<'de, D: Deserializer<'de>>(input: D) -> Result<Word, D::Error> {
    let cause = String::deserialize(input)?;
    Ok(CAUSES.into_iter().find(|known| *known == cause).unwrap_or(CAUSES[0]))
}

fn known_method<'de, D: Deserializer<'de>>(input: D) -> Result<Word, D::Error> {
    Ok(method_name(&String::deserialize(input)?.parse().unwrap_or_default()))
}

/// Receives what is recorded of one container. Called from many threads, and must not block.
pub trait RecordSink: Send + Sync + 'static {
    /// `None` if the container's traces are not exported.
    fn sampler(&self) -> Option<Sampler>;

    fn record_request(&self, record: RequestRecord);

    /// Counts a call to the store or server `peer`, also outside of requests.
    fn record_call(&self, backend: Backend, peer: &str, is_error: bool);

    /// Records the worst state among the container's subscriptions to servers. Never called if it has none.
    fn record_subscriptions(&self, _state: SubscriptionState) {}

    fn record_websocket(&self, _event: WebSocketEvent) {}
}

/// The state of a subscription to a broker. A worse one compares as greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum SubscriptionState {
    Active,
    /// Its first attempt has no result yet.
    Pending,
    /// With a message for the user. It is being retried.
    Failed(String),
    /// As `Failed`, if the cause is a wrong user or password.
    LoginRejected(String),
}

impl SubscriptionState {
    /// The message of a failure.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Active | Self::Pending => None,
            Self::Failed(message) | Self::LoginRejected(message) => Some(message),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Backend {
    KeyValue,
    Blob,
    Sql,
    Redis,
    /// An MQTT broker, a NATS server, or messaging within the pod.
    Broker,
}

/// The spans that all requests have are kept as numbers, so that most records allocate nothing but their path.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct RequestRecord {
    /// The request's own span.
    pub context: TraceContext,
    pub parent: Option<SpanId>,
    pub trigger: Trigger,
    /// The number of components of the same container through which the request has come. 0 for a client's request.
    pub depth: u8,
    /// Without the query. For a message, its channel.
    pub path: String,
    /// 0 for a message, or if there was no response.
    pub status: u16,
    /// Until the guest has finished or the response's body is sent, whichever is first.
    pub period: Period,
    /// When the request left the queue.
    pub admitted_at: Option<Timestamp>,
    /// When its instance was ready, if one was made for it.
    pub instantiated_at: Option<Timestamp>,
    pub cpu_time: Duration,
    pub peak_memory_bytes: u64,
    pub failure: Option<Box<RequestFailure>>,
    pub gateway: Option<GatewayHop>,
    /// How long the request waited for its workload to get a pod.
    pub wake_up: Option<Period>,
    /// The guest's calls, and its own spans.
    pub calls: Vec<Span>,
    /// The number of spans for which the record had no capacity.
    pub dropped_spans: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Trigger {
    /// With the [`method_name`].
    Http(#[serde(deserialize_with = "known_method")] Word),
    Message(MessagingSystem),
}

impl Default for Trigger {
    fn default() -> Self {
        Self::Message(MessagingSystem::Pod)
    }
}

/// The kind of broker that carries a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum MessagingSystem {
    Redis,
    Mqtt,
    Nats,
    /// The message stays within its pod.
    Pod,
}

impl MessagingSystem {
    /// OpenTelemetry's `messaging.system`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Mqtt => "mqtt",
            Self::Nats => "nats",
            Self::Pod => "naru",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RequestFailure {
    /// One of [`CAUSES`].
    #[serde(deserialize_with = "known_cause")]
    pub cause: Word,
    pub message: String,
    pub backtrace: String,
}

/// A request's way through a gateway of this node.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct GatewayHop {
    /// The gateway's span.
    pub context: TraceContext,
    pub parent: Option<SpanId>,
    pub started_at: Timestamp,
    pub route: Arc<str>,
    /// Whether the gateway exports its span and that of the wake-up itself.
    pub is_exported: bool,
}

/// The name of a method. Clients can invent methods, for which OpenTelemetry has one name.
pub fn method_name(method: &Method) -> &'static str {
    const KNOWN: [&str; 9] = ["GET", "POST", "PUT", "DELETE", "PATCH", "HEAD", "OPTIONS", "CONNECT", "TRACE"];
    KNOWN.into_iter().find(|known| *known == method.as_str()).unwrap_or("_OTHER")
}

impl RequestFailure {
    pub fn new(cause: &'static str, message: &str, backtrace: &str) -> Self {
        debug_assert!(CAUSES.contains(&cause), "{cause} is missing from CAUSES");
        let (message, backtrace) = (truncated(message, MAX_MESSAGE), truncated(backtrace, MAX_BACKTRACE));
        Self { cause, message: message.into(), backtrace: backtrace.into() }
    }
}

impl RequestRecord {
    /// Also true if the client gave up after a long wait for the response.
    pub fn is_error(&self) -> bool {
        let is_abandoned = self.status == 0 && matches!(self.trigger, Trigger::Http(_));
        self.status >= 500 || self.failure.is_some() || is_abandoned
    }

    /// Zero for a request that no guest was to serve, and the whole time for one that gave up waiting.
    pub fn queue_time(&self) -> Duration {
        let gave_up = (matches!(self.status, 0 | CLIENT_CLOSED_REQUEST) || self.failure.is_some())
            .then_some(self.period.end);
        self.admitted_at.or(gave_up).map_or(Duration::ZERO, |end| end.since(self.period.start))
    }

    /// The memory that the record has allocated, in bytes.
    pub fn heap_size(&self) -> usize {
        let failure_bytes = |failure: &RequestFailure| {
            size_of::<RequestFailure>() + failure.message.len() + failure.backtrace.len()
        };
        self.path.len()
            + self.failure.as_deref().map_or(0, failure_bytes)
            + self.calls.iter().map(Span::size).sum::<usize>()
    }

    /// The spans before the request's own: those of the gateway and of the wake-up.
    pub fn outer_spans(&self) -> Vec<Span> {
        match &self.gateway {
            Some(hop) => hop.spans(self.period.end, self.status, self.wake_up),
            None => {
                let (own, parent) = (self.context.span_id, self.parent);
                self.wake_up.map(|period| wake_up(own, parent.unwrap_or(own), period)).into_iter().collect()
            }
        }
    }

    /// The request's own span, and those below it.
    pub fn inner_spans(&self) -> Vec<Span> {
        let (own, start) = (self.context.span_id, self.period.start);
        let child = |number, name: &'static str, period| Span {
            id: own.derived(number),
            parent: Some(own),
            name: name.into(),
            period,
            ..Span::default()
        };
        let admitted_at = Timestamp(start.0 + self.queue_time().as_nanos() as u64);
        let mut spans = vec![self.own_span(), child(2, "queue", Period { start, end: admitted_at })];
        spans
            .extend(self.instantiated_at.map(|end| child(3, "instance", Period { start: admitted_at, end })));
        spans.extend(self.calls.iter().cloned());
        spans
    }

    fn own_span(&self) -> Span {
        let mut span =
            Span { id: self.context.span_id, parent: self.parent, period: self.period, ..Span::default() };
        match self.trigger {
            Trigger::Http(method) => {
                (span.name, span.kind) = (method.into(), SpanKind::Server);
                span.set("http.request.method", method);
                span.set("url.path", self.path.clone());
                set_status(&mut span, self.status);
            }
            Trigger::Message(system) => {
                (span.name, span.kind) = (format!("process {}", self.path).into(), SpanKind::Consumer);
                span.set("messaging.system", system.name());
                span.set("messaging.destination.name", self.path.clone());
            }
        }
        span.set("naru.cpu_time_us", self.cpu_time.as_micros() as u64);
        span.set("naru.peak_memory_bytes", self.peak_memory_bytes);
        if let Some(RequestFailure { cause, message, backtrace }) = self.failure.as_deref() {
            span.error = Some(message.clone());
            span.set("error.type", *cause);
            let attributes = vec![
                ("exception.type".into(), (*cause).into()),
                ("exception.message".into(), message.clone().into()),
                ("exception.stacktrace".into(), backtrace.clone().into()),
            ];
            span.events.push(SpanEvent { name: "exception".into(), time: self.period.end, attributes });
        }
        span
    }
}

impl GatewayHop {
    /// The gateway's span, and that of the wake-up for which it has waited.
    pub fn spans(&self, end: Timestamp, status: u16, waited: Option<Period>) -> Vec<Span> {
        let id = self.context.span_id;
        let mut span = Span {
            id,
            parent: self.parent,
            name: "gateway".into(),
            kind: SpanKind::Server,
            period: Period { start: self.started_at, end },
            ..Span::default()
        };
        span.set("naru.route", self.route.to_string());
        set_status(&mut span, status);
        [span].into_iter().chain(waited.map(|period| wake_up(id, id, period))).collect()
    }
}

fn wake_up(origin: SpanId, parent: SpanId, period: Period) -> Span {
    Span { id: origin.derived(1), parent: Some(parent), name: "wake-up".into(), period, ..Span::default() }
}

fn set_status(span: &mut Span, status: u16) {
    if status > 0 {
        span.set("http.response.status_code", status);
    }
    span.error = (status >= 500).then(String::new);
}
