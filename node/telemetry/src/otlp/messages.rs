//! Converts spans into OTLP's messages.

use std::{collections::BTreeMap, sync::Arc};

use naru_records::{Attribute, Span, SpanKind, TraceId, Value};
use opentelemetry_proto::tonic::{
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value},
    resource::v1::Resource,
    trace::v1::{self as otlp, ResourceSpans, ScopeSpans, TracesData, status::StatusCode},
};
use prost::Message as _;

pub type ResourceAttributes = BTreeMap<String, String>;

/// Spans of one trace and one source.
pub struct TraceSpans {
    pub resource: Arc<ResourceAttributes>,
    pub trace_id: TraceId,
    pub spans: Vec<Span>,
}

impl TraceSpans {
    /// In bytes.
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.spans.iter().map(Span::size).sum::<usize>()
    }
}

/// An `ExportTraceServiceRequest`. `TracesData` has the same encoding, and needs no gRPC client beside it.
pub fn encode(batch: Vec<TraceSpans>) -> Vec<u8> {
    type Scopes = BTreeMap<Option<String>, Vec<otlp::Span>>;
    let mut sources = BTreeMap::<_, (Arc<ResourceAttributes>, Scopes)>::new();
    for TraceSpans { resource, trace_id, spans } in batch {
        let (_, scopes) = sources.entry(Arc::as_ptr(&resource)).or_insert_with(|| (resource, Scopes::new()));
        for mut record in spans {
            scopes.entry(record.scope.take()).or_default().push(span(trace_id, record));
        }
    }
    let scope_spans = |(name, spans): (Option<String>, _)| ScopeSpans {
        scope: Some(InstrumentationScope {
            name: name.unwrap_or_else(|| "naru".into()),
            ..Default::default()
        }),
        spans,
        ..Default::default()
    };
    let resource_spans = sources.into_values().map(|(resource, scopes)| {
        let pairs = resource.iter().map(|(key, value)| key_value((key.clone().into(), value.clone().into())));
        ResourceSpans {
            resource: Some(Resource { attributes: pairs.collect(), ..Default::default() }),
            scope_spans: scopes.into_iter().map(scope_spans).collect(),
            ..Default::default()
        }
    });
    TracesData { resource_spans: resource_spans.collect() }.encode_to_vec()
}

fn span(trace_id: TraceId, span: Span) -> otlp::Span {
    let kind = match span.kind {
        SpanKind::Internal => otlp::span::SpanKind::Internal,
        SpanKind::Server => otlp::span::SpanKind::Server,
        SpanKind::Client => otlp::span::SpanKind::Client,
        SpanKind::Producer => otlp::span::SpanKind::Producer,
        SpanKind::Consumer => otlp::span::SpanKind::Consumer,
    };
    let events = span.events.into_iter().map(|event| otlp::span::Event {
        time_unix_nano: event.time.0,
        name: event.name,
        attributes: event.attributes.into_iter().map(key_value).collect(),
        ..Default::default()
    });
    otlp::Span {
        trace_id: trace_id.0.to_be_bytes().into(),
        span_id: span.id.0.to_be_bytes().into(),
        parent_span_id: span.parent.map(|parent| parent.0.to_be_bytes().into()).unwrap_or_default(),
        name: span.name.into_owned(),
        kind: kind.into(),
        start_time_unix_nano: span.period.start.0,
        end_time_unix_nano: span.period.end.max(span.period.start).0,
        attributes: span.attributes.into_iter().map(key_value).collect(),
        events: events.collect(),
        status: span.error.map(|message| otlp::Status { message, code: StatusCode::Error.into() }),
        ..Default::default()
    }
}

fn key_value((key, value): Attribute) -> KeyValue {
    let value = match value {
        Value::Text(text) => any_value::Value::StringValue(text.into_owned()),
        Value::Integer(number) => any_value::Value::IntValue(number),
        Value::Float(number) => any_value::Value::DoubleValue(number),
        Value::Flag(flag) => any_value::Value::BoolValue(flag),
    };
    KeyValue { key: key.into_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}
