//! `fermyon:spin/http`: the outgoing requests of Spin's first ABI. Bodies are not streamed.
//!
//! Specification: <https://github.com/spinframework/spin/tree/main/wit>

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use naru_wasm_capabilities::send_request;
use naru_wasm_engine::{
    Capability, ContainerContext, Environment, HeldMemory, HttpBody, Linkers, NetworkError, RequestScope,
    SettingsError,
};
use wasmtime_wasi_http::DEFAULT_FORBIDDEN_HEADERS;

use self::bindings::fermyon::spin::http_types::{HttpError, Method, Request, Response};

mod bindings {
    wasmtime::component::bindgen!({ path: "wit", interfaces: "import fermyon:spin/http-types;" });
}

/// The time for a request and its whole response. The interface has no timeouts.
const TIMEOUT: Duration = Duration::from_mins(10);
/// The most bytes of a response body.
const MAX_BODY: usize = 128 << 20;
/// Bytes that are counted for a header, beside its name and value.
const HEADER_BYTES: usize = 64;

/// Outgoing HTTP for modules of Spin's first ABI.
pub struct SpinHttp;

impl Capability for SpinHttp {
    type Container = ();
    type Instance = ();

    const IMPORTS: &'static [&'static str] = &["fermyon:spin/http"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        linkers.components.instance("fermyon:spin/http")?.func_wrap_async(
            "send-request",
            |mut store, (request,)| {
                let scope = RequestScope::of(&mut store);
                let environment = store.data().environment().clone();
                Box::new(async move {
                    let response = tokio::time::timeout(TIMEOUT, send(&environment, scope, request)).await;
                    Ok((response.unwrap_or(Err(HttpError::RequestError)),))
                })
            },
        )
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

async fn send(
    environment: &Arc<Environment>,
    scope: RequestScope,
    request: Request,
) -> Result<Response, HttpError> {
    let headers: usize =
        request.headers.iter().map(|(name, value)| HEADER_BYTES + name.len() + value.len()).sum();
    let _request_memory = hold(environment, headers + request.body.as_ref().map_or(0, Vec::len))?;
    let (head, body) = send_request(environment, scope, to_http(request)?).await?.into_parts();
    let body = read(environment, body).await?;
    let headers = head.headers.iter();
    let headers =
        headers.map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()));
    Ok(Response { status: head.status.as_u16(), headers: Some(headers.collect()), body: Some(body) })
}

/// Ignores `params`, since the query is in the URL. Drops the headers that guests of `wasi:http` may not set.
fn to_http(request: Request) -> Result<http::Request<HttpBody>, HttpError> {
    let uri: http::Uri = request.uri.parse().map_err(|_| HttpError::InvalidUrl)?;
    let mut builder = http::Request::builder().method(match request.method {
        Method::Get => http::Method::GET,
        Method::Post => http::Method::POST,
        Method::Put => http::Method::PUT,
        Method::Delete => http::Method::DELETE,
        Method::Patch => http::Method::PATCH,
        Method::Head => http::Method::HEAD,
        Method::Options => http::Method::OPTIONS,
    });
    match (uri.scheme_str(), uri.authority()) {
        (Some("http" | "https"), Some(authority)) => {
            builder = builder.header(http::header::HOST, authority.as_str());
        }
        (None, None) => {}
        _ => return Err(HttpError::InvalidUrl),
    }
    for (name, value) in request.headers {
        let name: http::HeaderName = name.parse().map_err(|_| HttpError::RequestError)?;
        if name != http::header::CONTENT_LENGTH && !DEFAULT_FORBIDDEN_HEADERS.contains(&name) {
            builder = builder.header(name, value);
        }
    }
    let body = Full::new(Bytes::from(request.body.unwrap_or_default())).map_err(|never| match never {});
    builder.uri(uri).body(body.boxed_unsync()).map_err(|_| HttpError::RequestError)
}

/// Reads a whole body. Meanwhile, its buffer counts as memory of the container.
async fn read(environment: &Environment, mut body: HttpBody) -> Result<Vec<u8>, HttpError> {
    let (mut bytes, mut memory) = (Vec::new(), Vec::new());
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let length = bytes.len() + data.len();
        if length > MAX_BODY {
            return Err(HttpError::RuntimeError);
        }
        if length > bytes.capacity() {
            let capacity = length.next_power_of_two();
            memory.push(hold(environment, capacity - bytes.capacity())?);
            bytes.reserve_exact(capacity - bytes.len());
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

fn hold(environment: &Environment, bytes: usize) -> Result<HeldMemory, HttpError> {
    environment.memory.hold(bytes as u64).ok_or(HttpError::RuntimeError)
}

impl From<NetworkError> for HttpError {
    fn from(error: NetworkError) -> Self {
        match error {
            NetworkError::Denied(_) | NetworkError::NotAllowed(_) => Self::DestinationNotAllowed,
            NetworkError::LimitReached(_) | NetworkError::TooManyRequests { .. } => Self::TooManyRequests,
            _ => Self::RequestError,
        }
    }
}
