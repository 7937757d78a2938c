//! An OpenTelemetry collector inside the test, for OTLP over HTTP and gRPC.

use std::{collections::BTreeMap, convert::Infallible, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt as _, Full, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use opentelemetry_proto::tonic::{
    common::v1::{KeyValue, any_value::Value},
    trace::v1::TracesData,
};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::{net::TcpListener, task::AbortHandle};

use crate::eventually;

/// The bytes before a message of gRPC.
const GRPC_PREFIX: usize = 5;

/// Keeps all spans that it gets, except for those at two paths: `/discard` ignores them, and `/hang` never responds.
pub struct Collector {
    pub address: SocketAddr,
    spans: Arc<Mutex<Vec<CollectedSpan>>>,
    task: AbortHandle,
}

/// IDs are hexadecimal.
#[derive(Debug, Clone)]
pub struct CollectedSpan {
    pub trace_id: String,
    pub id: String,
    pub parent_id: String,
    pub name: String,
    /// Those of the span and of its resource.
    pub attributes: BTreeMap<String, String>,
    /// Those of the request that brought the span.
    pub headers: HeaderMap,
}

impl Collector {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let (address, spans) = (listener.local_addr().expect("it listens"), Arc::<Mutex<_>>::default());
        let shared = spans.clone();
        let task = tokio::spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                let spans = shared.clone();
                tokio::spawn(async move {
                    let service = service_fn(move |request| handle(spans.clone(), request));
                    auto::Builder::new(TokioExecutor::new())
                        .serve_connection(TokioIo::new(stream), service)
                        .await
                });
            }
        });
        Self { address, spans, task: task.abort_handle() }
    }

    /// Waits until a trace has `count` spans, and returns them.
    pub async fn trace(&self, trace_id: &str, count: usize) -> Vec<CollectedSpan> {
        eventually(&format!("the trace {trace_id} has {count} spans"), async || {
            let spans: Vec<_> =
                self.spans.lock().iter().filter(|span| span.trace_id == trace_id).cloned().collect();
            let names: Vec<_> = spans.iter().map(|span| span.name.clone()).collect();
            if spans.len() >= count { Ok(spans) } else { Err(names.join(", ")) }
        })
        .await
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn handle(
    spans: Arc<Mutex<Vec<CollectedSpan>>>,
    request: Request<Incoming>,
) -> hyper::Result<Response<BoxBody<Bytes, Infallible>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let response = Response::builder().header(header::CONTENT_TYPE, &head.headers[header::CONTENT_TYPE]);
    let body = match head.uri.path() {
        "/discard" => Full::default().boxed(),
        "/hang" => std::future::pending().await,
        "/v1/traces" => {
            spans.lock().extend(decode(&body, &head.headers));
            Full::default().boxed()
        }
        "/opentelemetry.proto.collector.trace.v1.TraceService/Export" => {
            spans.lock().extend(decode(&body[GRPC_PREFIX..], &head.headers));
            let success =
                HeaderMap::from_iter([("grpc-status".parse().expect("a name"), HeaderValue::from(0))]);
            Full::new(Bytes::from_static(&[0; GRPC_PREFIX]))
                .with_trailers(async { Some(Ok(success)) })
                .boxed()
        }
        other => panic!("OTLP has no path {other}"),
    };
    Ok(response.body(body).expect("a response"))
}

fn decode(message: &[u8], headers: &HeaderMap) -> Vec<CollectedSpan> {
    let mut spans = Vec::new();
    for source in TracesData::decode(message).expect("a message of OTLP").resource_spans {
        let resource_attributes = source.resource.unwrap_or_default().attributes;
        spans.extend(source.scope_spans.into_iter().flat_map(|scope| scope.spans).map(|span| {
            CollectedSpan {
                trace_id: hex::encode(span.trace_id),
                id: hex::encode(span.span_id),
                parent_id: hex::encode(span.parent_span_id),
                name: span.name,
                attributes: span
                    .attributes
                    .into_iter()
                    .chain(resource_attributes.clone())
                    .map(attribute)
                    .collect(),
                headers: headers.clone(),
            }
        }));
    }
    spans
}

fn attribute(pair: KeyValue) -> (String, String) {
    match pair.value.and_then(|value| value.value) {
        Some(Value::StringValue(text)) => (pair.key, text),
        other => (pair.key, format!("{:?}", other.expect("a value"))),
    }
}
