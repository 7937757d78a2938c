//! The record that each request leaves, with its spans and its place in a trace.
//!
//! Triggers and capabilities fill a [`Recording`]. When it is dropped, a [`RecordSink`] gets the [`RequestRecord`], which
//! is plain data. Invariant: a record has a bounded size, whatever client and guest do.
//!
//! Not here: wasmtime, Kubernetes, and what becomes of records (`naru-telemetry`).

mod call_chain; // Finds loops of calls.
mod call_context;
mod client_header; // A request's client, behind a gateway.
mod delivery; // Keeps clients from forging deliveries.
mod encodings;
mod failure_response;
mod grpc;
mod record;
mod recording;
mod span;
mod time;
mod trace_context; // W3C Trace Context, and sampling.
mod websocket;

pub use call_chain::{CALL_CHAIN, CallChain};
pub use call_context::CallContext;
pub use client_header::{CLIENT_HEADER, set_client_header, take_client_header};
pub use delivery::{DELIVERY_TOKEN, is_reserved_path};
pub use encodings::{accepts_gzip, header_items};
pub use failure_response::{
    FIRST_REQUEST_AGENT, GUEST_FAILED, REQUEST_ID, SERVICE_FAILED, failure_line, failure_response,
};
pub use grpc::is_grpc;
pub use record::{
    Backend, CAUSES, GatewayHop, MessagingSystem, RecordSink, RequestFailure, RequestRecord,
    SubscriptionState, Trigger, method_name,
};
pub use recording::{Arrival, OpenSpan, Recording};
pub use span::{Attribute, Span, SpanEvent, SpanKind, Value, truncated};
pub use time::{Period, Timestamp};
pub use trace_context::{Sampler, SpanId, TraceContext, TraceId};
pub use websocket::{CloseCause, MAX_MESSAGE_HEADER, WebSocketEvent};
