//! Passes a request's trace and its chain of calls on to the guest's outgoing requests.
//!
//! `naru:net/propagation` gives the same headers to HTTP clients that use sockets.

use http::{HeaderName, HeaderValue, Request};
use naru_records::{CALL_CHAIN, CallChain, CallContext, SpanId};
use naru_wasm_engine::{CallLoop, Environment, Guest, NetworkError, RequestScope};
use wasmtime::component::{Linker, WasmStr};

/// Maximum length of a guest's own `traceparent`, in bytes.
const MAX_TRACEPARENT: usize = 256;

/// Sets the headers of a request to `host`. `span` is that of the call.
///
/// # Errors
/// The chain has become too deep, or the request has no space for another header.
pub fn propagate<B>(
    environment: &Environment,
    context: Option<&CallContext>,
    span: Option<SpanId>,
    host: &str,
    request: &mut Request<B>,
) -> Result<(), NetworkError> {
    let chain = context.map_or_else(CallChain::begin, |context| context.chain.clone()).with_call(host);
    let header = chain.header_value(environment.context.settings.call_chain_key.expose());
    let inserted = request.headers_mut().try_insert(CALL_CHAIN, header);
    inserted.map_err(|_| NetworkError::Other("the request has too many headers".into()))?;
    if let Some(context) = context {
        context.propagate_trace(span, request);
    }
    if chain.is_too_deep() { Err(CallLoop::TooDeep(chain).into()) } else { Ok(()) }
}

pub fn link(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    linker.instance("naru:net/propagation@0.1.0")?.func_wrap(
        "headers",
        |mut store, (host, traceparent): (WasmStr, WasmStr)| {
            let scope = RequestScope::of(&mut store);
            let (host, traceparent) = (host.to_str(&store)?, traceparent.to_str(&store)?);
            Ok((headers(store.data().environment(), scope.call_context(), &host, &traceparent),))
        },
    )
}

fn headers(
    environment: &Environment,
    context: Option<&CallContext>,
    host: &str,
    traceparent: &str,
) -> Vec<(String, Vec<u8>)> {
    let mut request = Request::new(());
    if (1..=MAX_TRACEPARENT).contains(&traceparent.len())
        && let Ok(value) = HeaderValue::from_str(traceparent)
    {
        request.headers_mut().insert(HeaderName::from_static("traceparent"), value);
    }
    // The header of a chain that is too deep is set nevertheless, so its receiver refuses the request.
    let _ = propagate(environment, context, None, host, &mut request);
    request.headers().iter().map(|(name, value)| (name.to_string(), value.as_bytes().to_vec())).collect()
}
