//! One request to a collector. OTLP's gRPC has a single unary call, so both protocols share an HTTP client.

use std::{fmt::Display, io};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body_util::{BodyExt as _, Limited, combinators::UnsyncBoxBody};

use super::settings::Collector;

/// The most bytes of a response that are read.
const MAX_RESPONSE: usize = 64 << 10;
/// The gRPC codes after which OTLP allows a retry.
const RETRYABLE_CODES: [&str; 6] = ["1", "4", "10", "11", "14", "15"];

pub type ResponseBody = UnsyncBoxBody<Bytes, io::Error>;

/// The route to a collector: the host's network, or a pod's.
#[async_trait::async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Sends a request with an absolute URL, in its version of HTTP.
    async fn send(&self, request: Request<Bytes>) -> Result<Response<ResponseBody>, TransportError>;

    /// Notifies whoever configured the collector that spans are being dropped.
    fn warn(&self, message: String);
}

/// A request has got no response from its collector. The exporter retries it, whatever the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TransportError(String);

impl TransportError {
    /// An error with the message of `cause`.
    pub fn new(cause: impl Display) -> Self {
        Self(cause.to_string())
    }
}

pub struct ExportError {
    pub message: String,
    pub is_retryable: bool,
}

/// The body of a request with this protobuf message.
pub fn frame(collector: &Collector, message: Vec<u8>) -> Bytes {
    if !collector.is_grpc {
        return message.into();
    }
    let (is_compressed, length) = ([0], (message.len() as u32).to_be_bytes());
    [&is_compressed[..], &length, &message].concat().into()
}

pub async fn export(
    transport: &dyn Transport,
    collector: &Collector,
    body: Bytes,
) -> Result<(), ExportError> {
    let retryable = |TransportError(message)| ExportError { message, is_retryable: true };
    let exchange = async {
        let (head, body) = transport.send(request(collector, body)).await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE).collect().await.map_err(TransportError::new)?;
        Ok((head.status, body.trailers().cloned().unwrap_or(head.headers)))
    };
    let timed_out = |_| Err(TransportError(format!("no response within {:?}", collector.timeout)));
    let response = tokio::time::timeout(collector.timeout, exchange).await.unwrap_or_else(timed_out);
    let (status, fields) = response.map_err(retryable)?;
    check_status(status)?;
    if collector.is_grpc { check_grpc_status(&fields) } else { Ok(()) }
}

fn request(collector: &Collector, body: Bytes) -> Request<Bytes> {
    let mut request = Request::new(body);
    (*request.method_mut(), *request.uri_mut()) = (Method::POST, collector.url.clone());
    *request.version_mut() = if collector.is_grpc { Version::HTTP_2 } else { Version::HTTP_11 };
    let headers = request.headers_mut();
    headers.insert(header::USER_AGENT, HeaderValue::from_static(concat!("naru/", env!("CARGO_PKG_VERSION"))));
    headers.extend(collector.headers.clone());
    let content_type = if collector.is_grpc { "application/grpc" } else { "application/x-protobuf" };
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    if collector.is_grpc {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    request
}

fn check_status(status: StatusCode) -> Result<(), ExportError> {
    if status.is_success() {
        return Ok(());
    }
    Err(ExportError {
        message: format!("status {status}"),
        is_retryable: matches!(status.as_u16(), 429 | 502..=504),
    })
}

/// `fields` are the trailers, or the headers of a response without any.
fn check_grpc_status(fields: &HeaderMap) -> Result<(), ExportError> {
    let field = |name: &str| fields.get(name).and_then(|value| value.to_str().ok());
    let (code, message) =
        (field("grpc-status").unwrap_or("missing"), field("grpc-message").unwrap_or_default());
    if code == "0" {
        return Ok(());
    }
    let message = format!("gRPC status {code:.16} {message:.200}");
    Err(ExportError { message, is_retryable: RETRYABLE_CODES.contains(&code) })
}
