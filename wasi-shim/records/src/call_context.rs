//! The trace and the chain of calls that a request passes on to its outgoing requests.

use http::{HeaderMap, HeaderName, HeaderValue, Request};

use crate::{CallChain, SpanId, TraceContext};

const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// The longest `tracestate` that is forwarded, in bytes. The standard requires this much.
const MAX_TRACE_STATE: usize = 512;

/// Outlives the request's record, because a guest can send requests after its response.
pub struct CallContext {
    pub chain: CallChain,
    /// The request's own span.
    pub(crate) trace: TraceContext,
    /// The request's `traceparent`.
    incoming: Option<TraceContext>,
    trace_state: Option<HeaderValue>,
    has_exporter: bool,
}

impl CallContext {
    pub(crate) fn new(trace: TraceContext, headers: &HeaderMap, has_exporter: bool) -> Self {
        let incoming = TraceContext::from_headers(headers);
        let trace_state = incoming.and_then(|_| headers.get(TRACESTATE));
        let trace_state = trace_state.filter(|state| state.len() <= MAX_TRACE_STATE);
        // A clone would keep the buffer of the whole request alive.
        let trace_state = trace_state.and_then(|state| HeaderValue::from_bytes(state.as_bytes()).ok());
        let chain = CallChain::from_headers(headers).unwrap_or_else(CallChain::begin);
        Self { chain, trace, incoming, trace_state, has_exporter }
    }

    /// Continues the trace in an outgoing request, below the span of the `call` if it has one. A `traceparent` that the guest
    /// has set stays, unless it is a copy of the incoming one.
    pub fn propagate_trace<B>(&self, call: Option<SpanId>, request: &mut Request<B>) {
        let Self { trace, incoming, trace_state, has_exporter, .. } = self;
        if TraceContext::from_headers(request.headers()).is_some_and(|set| Some(set) != *incoming) {
            return;
        }
        // A span that is not exported would be a gap in the caller's trace.
        let skipped = incoming.filter(|_| !has_exporter);
        let onward = skipped.unwrap_or(TraceContext { span_id: call.unwrap_or(trace.span_id), ..*trace });
        onward.write_to(request.headers_mut());
        if onward.is_sampled.is_none() {
            request.extensions_mut().insert(onward); // It reaches containers of this node only.
        }
        if let Some(state) = trace_state.as_ref().filter(|_| !request.headers().contains_key(TRACESTATE)) {
            let _ = request.headers_mut().try_insert(TRACESTATE, state.clone()); // A full map stays as it is.
        }
    }
}
