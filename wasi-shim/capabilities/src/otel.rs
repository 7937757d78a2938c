//! `wasi:otel`: a guest's own spans join the record of its request, and its log records go to the container's log.
//!
//! Spans always belong to the request's trace, so that a guest cannot write into others. Not here: metrics, links between
//! spans, and spans outside of requests.
//!
//! Specification: <https://github.com/WebAssembly/wasi-otel>

use std::sync::Arc;

use naru_records::{Attribute, Period, Span, SpanEvent, SpanId, SpanKind, Timestamp, Value, truncated};
use naru_wasm_engine::{
    Capability, ContainerContext, Environment, Guest, Linkers, LogStream, RequestScope, SettingsError,
};
use wasmtime::{
    Result, StoreContextMut,
    component::{ComponentType, Lift, Lower, Val, WasmStr, flags},
};

const VERSION: &str = "0.2.0-rc.2";
/// The most attributes of a span or event, and the most events of a span.
const MAX_ITEMS: usize = 32;
/// The most bytes of a name or key, of a value, and of a log record.
const MAX_NAME: usize = 256;
const MAX_VALUE: usize = 2 << 10;
const MAX_LOG_BODY: usize = 16 << 10;
/// OpenTelemetry's lowest severity number of a warning.
const WARNING: u8 = 13;

type Store<'a> = StoreContextMut<'a, Guest>;

/// Traces and logs of OpenTelemetry's SDKs.
pub struct OpenTelemetry;

impl Capability for OpenTelemetry {
    type Container = ();
    type Instance = ();
    const IMPORTS: &[&str] = &["wasi:otel/"];

    fn link(linkers: &mut Linkers) -> Result<()> {
        let linker = &mut linkers.components;
        let mut tracing = linker.instance(&format!("wasi:otel/tracing@{VERSION}"))?;
        tracing.func_wrap("on-start", on_start)?;
        tracing.func_wrap("on-end", on_end)?;
        tracing.func_wrap("outer-span-context", |store, (): ()| Ok((outer_span_context(store),)))?;
        let mut logs = linker.instance(&format!("wasi:otel/logs@{VERSION}"))?;
        logs.func_wrap_async("on-emit", |store, record| Box::new(on_emit(store, record)))?;
        // An error, where a missing import would trap.
        linker.instance(&format!("wasi:otel/metrics@{VERSION}"))?.func_new("export", |_, _, _, results| {
            let error = Val::String("this runtime does not export the metrics of guests".into());
            results.fill(Val::Result(Err(Some(Box::new(error)))));
            Ok(())
        })
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

fn on_start(mut store: Store<'_>, (context,): (SpanContext<WasmStr>,)) -> Result<()> {
    if let (Some(request), Some(id)) = (RequestScope::of(&mut store).0, span_id(&store, &context.span_id)?) {
        request.begin_guest_span(id);
    }
    Ok(())
}

fn on_end(mut store: Store<'_>, (data,): (SpanData,)) -> Result<()> {
    let Some(request) = RequestScope::of(&mut store).0 else { return Ok(()) };
    let store = &store;
    let event = |event: &Event| {
        let (name, attributes) = (text(store, &event.name, MAX_NAME)?, attributes(store, &event.attributes)?);
        Ok(SpanEvent { name, time: event.time.into(), attributes })
    };
    request.end_guest_span(Span {
        id: span_id(store, &data.context.span_id)?.unwrap_or_else(SpanId::random),
        parent: span_id(store, &data.parent_span_id)?,
        name: text(store, &data.name, MAX_NAME)?.into(),
        kind: data.kind.into(),
        period: Period { start: data.start_time.into(), end: data.end_time.into() },
        error: match &data.status {
            Status::Error(message) => Some(text(store, message, MAX_VALUE)?),
            Status::Unset | Status::Success => None,
        },
        attributes: attributes(store, &data.attributes)?,
        events: data.events.iter().take(MAX_ITEMS).map(event).collect::<Result<_>>()?,
        scope: Some(text(store, &data.scope.name, MAX_NAME)?),
    });
    Ok(())
}

/// Outside of a request, the IDs are zero, which means that there is no span.
fn outer_span_context(store: Store<'_>) -> SpanContext<String> {
    let context = RequestScope::of(store).0.map(|request| request.context()).unwrap_or_default();
    SpanContext {
        trace_id: context.trace_id.to_string(),
        span_id: context.span_id.to_string(),
        // Without an exporter, the guest's spans still appear in the request's record.
        trace_flags: if context.is_sampled == Some(false) {
            TraceFlags::empty()
        } else {
            TraceFlags::SAMPLED
        },
        is_remote: true,
        trace_state: Vec::new(),
    }
}

/// Writes `SEVERITY body key=value …`.
async fn on_emit(mut store: Store<'_>, (record,): (LogRecord,)) -> Result<()> {
    let span = RequestScope::of(&mut store).0.map(|request| request.context().span_id);
    let mut words = Vec::new();
    if let Some(severity) = &record.severity_text {
        words.push(text(&store, severity, MAX_NAME)?);
    }
    if let Some(body) = &record.body {
        words.push(value(&store, body, MAX_LOG_BODY)?.to_string());
    }
    let attributes = attributes(&store, record.attributes.as_deref().unwrap_or_default())?;
    words.extend(attributes.iter().map(|(key, value)| format!("{key}={value}")));
    let stream = if record.severity_number >= Some(WARNING) { LogStream::Stderr } else { LogStream::Stdout };
    let written = store.data().environment().write_log(span, stream, (words.join(" ") + "\n").as_bytes());
    written.await;
    Ok(())
}

fn text(store: &Store<'_>, text: &WasmStr, max: usize) -> Result<String> {
    Ok(truncated(&text.to_str(store)?, max).to_owned())
}

fn span_id(store: &Store<'_>, id: &WasmStr) -> Result<Option<SpanId>> {
    Ok(SpanId::parse(id.to_str(store)?.as_bytes()))
}

fn attributes(store: &Store<'_>, pairs: &[KeyValue]) -> Result<Vec<Attribute>> {
    let attribute = |pair: &KeyValue| {
        Ok((text(store, &pair.key, MAX_NAME)?.into(), value(store, &pair.value, MAX_VALUE)?))
    };
    pairs.iter().take(MAX_ITEMS).map(attribute).collect()
}

/// Values are JSON. Arrays, maps and what was cut off stay text.
fn value(store: &Store<'_>, json: &WasmStr, max: usize) -> Result<Value> {
    let json = text(store, json, max)?;
    let scalar = (json.parse().map(Value::Integer).ok())
        .or_else(|| json.parse().map(Value::Flag).ok())
        .or_else(|| serde_json::from_str(&json).map(Value::Float).ok())
        .or_else(|| serde_json::from_str::<String>(&json).map(Value::from).ok());
    Ok(scalar.unwrap_or_else(|| json.into()))
}

flags! { TraceFlags { #[component(name = "sampled")] const SAMPLED; } }

#[derive(ComponentType, Lift, Lower)]
#[component(record)]
struct SpanContext<Text> {
    #[component(name = "trace-id")]
    trace_id: Text,
    #[component(name = "span-id")]
    span_id: Text,
    #[component(name = "trace-flags")]
    trace_flags: TraceFlags,
    #[component(name = "is-remote")]
    is_remote: bool,
    #[component(name = "trace-state")]
    trace_state: Vec<(Text, Text)>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
#[allow(dead_code, reason = "the interface has fields that are not recorded")]
struct SpanData {
    #[component(name = "span-context")]
    context: SpanContext<WasmStr>,
    #[component(name = "parent-span-id")]
    parent_span_id: WasmStr,
    #[component(name = "span-kind")]
    kind: GuestSpanKind,
    name: WasmStr,
    #[component(name = "start-time")]
    start_time: Datetime,
    #[component(name = "end-time")]
    end_time: Datetime,
    attributes: Vec<KeyValue>,
    events: Vec<Event>,
    links: Vec<Link>,
    status: Status,
    #[component(name = "instrumentation-scope")]
    scope: Scope,
    #[component(name = "dropped-attributes")]
    dropped_attributes: u32,
    #[component(name = "dropped-events")]
    dropped_events: u32,
    #[component(name = "dropped-links")]
    dropped_links: u32,
}

#[derive(ComponentType, Lift)]
#[component(record)]
#[allow(dead_code, reason = "the interface has fields that are not logged")]
struct LogRecord {
    timestamp: Option<Datetime>,
    #[component(name = "observed-timestamp")]
    observed_timestamp: Option<Datetime>,
    #[component(name = "severity-text")]
    severity_text: Option<WasmStr>,
    #[component(name = "severity-number")]
    severity_number: Option<u8>,
    body: Option<WasmStr>,
    attributes: Option<Vec<KeyValue>>,
    #[component(name = "event-name")]
    event_name: Option<WasmStr>,
    resource: Option<Resource>,
    #[component(name = "instrumentation-scope")]
    scope: Option<Scope>,
    #[component(name = "trace-id")]
    trace_id: Option<WasmStr>,
    #[component(name = "span-id")]
    span_id: Option<WasmStr>,
    #[component(name = "trace-flags")]
    trace_flags: Option<TraceFlags>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct KeyValue {
    key: WasmStr,
    value: WasmStr,
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct Event {
    name: WasmStr,
    time: Datetime,
    attributes: Vec<KeyValue>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
#[allow(dead_code, reason = "links are not recorded")]
struct Link {
    #[component(name = "span-context")]
    context: SpanContext<WasmStr>,
    attributes: Vec<KeyValue>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
#[allow(dead_code, reason = "only the name is recorded")]
struct Scope {
    name: WasmStr,
    version: Option<WasmStr>,
    #[component(name = "schema-url")]
    schema_url: Option<WasmStr>,
    attributes: Vec<KeyValue>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
#[allow(dead_code, reason = "the resource is the container")]
struct Resource {
    attributes: Vec<KeyValue>,
    #[component(name = "schema-url")]
    schema_url: Option<WasmStr>,
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(record)]
struct Datetime {
    seconds: u64,
    nanoseconds: u32,
}

#[derive(ComponentType, Lift)]
#[component(variant)]
enum Status {
    #[component(name = "unset")]
    Unset,
    #[component(name = "ok")]
    Success,
    #[component(name = "error")]
    Error(WasmStr),
}

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "guests make the values")]
enum GuestSpanKind {
    #[component(name = "client")]
    Client,
    #[component(name = "server")]
    Server,
    #[component(name = "producer")]
    Producer,
    #[component(name = "consumer")]
    Consumer,
    #[component(name = "internal")]
    Internal,
}

impl From<Datetime> for Timestamp {
    fn from(time: Datetime) -> Self {
        Self(time.seconds.saturating_mul(1_000_000_000).saturating_add(time.nanoseconds.into()))
    }
}

impl From<GuestSpanKind> for SpanKind {
    fn from(kind: GuestSpanKind) -> Self {
        match kind {
            GuestSpanKind::Client => Self::Client,
            GuestSpanKind::Server => Self::Server,
            GuestSpanKind::Producer => Self::Producer,
            GuestSpanKind::Consumer => Self::Consumer,
            GuestSpanKind::Internal => Self::Internal,
        }
    }
}
