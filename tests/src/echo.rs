//! An HTTP server inside the test, as a backend that echoes its requests.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpStream},
    task::AbortHandle,
};

/// Responds to each request with its method, path, headers and body, as JSON. Stops when dropped.
///
/// A protocol upgrade is accepted, and the data that follows is echoed. Some path suffixes have other responses:
/// - `/status/503`: that status.
/// - `/slow`: after five seconds.
/// - `/stall`: a body that begins and never continues.
/// - `/drip`: a body of thirty dots in three seconds.
/// - `/back`: each chunk of the request's body as it arrives, then the trailers of a successful gRPC call.
pub struct Echo {
    pub address: SocketAddr,
    state: Arc<EchoState>,
    task: AbortHandle,
}

#[derive(Default)]
struct EchoState {
    name: &'static str,
    requests: AtomicU32,
    last_body: Mutex<Bytes>,
    fails_next: AtomicBool,
}

type Body = UnsyncBoxBody<Bytes, io::Error>;

impl Echo {
    /// Starts a server that calls itself `name`.
    pub async fn start(name: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let state = Arc::new(EchoState { name, ..EchoState::default() });
        let shared = state.clone();
        let task = tokio::spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                tokio::spawn(serve(shared.clone(), stream));
            }
        });
        Self { address, state, task: task.abort_handle() }
    }

    /// The number of requests until now.
    pub fn requests(&self) -> u32 {
        self.state.requests.load(Relaxed)
    }

    /// The body of the last request that had one. For `/back`, its last chunk.
    pub fn last_body(&self) -> String {
        String::from_utf8_lossy(&self.state.last_body.lock()).into_owned()
    }

    /// Makes the next request fail after its body is read, as its header `x-failure` says: `close`, `slow`, or `status` for 500.
    pub fn fail_next(&self) {
        self.state.fails_next.store(true, Relaxed);
    }

    /// A Service `name` whose port 80 routes to this server.
    pub fn service(&self, name: &str) -> String {
        service(name, 80, self.address)
    }
}

/// A Service whose `port` routes to a server of the test.
pub fn service(name: &str, port: u16, server: SocketAddr) -> String {
    let (ip, target) = (server.ip(), server.port());
    format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{ports: [{{port: {port}}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: {name}}}, \
         subsets: [{{addresses: [{{ip: {ip}}}], ports: [{{port: {target}}}]}}]}}\n---\n"
    )
}

impl Drop for Echo {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl EchoState {
    fn record(&self, body: &Bytes) {
        if !body.is_empty() {
            self.last_body.lock().clone_from(body);
        }
    }
}

async fn serve(state: Arc<EchoState>, stream: TcpStream) {
    let service = service_fn(move |request| handle(state.clone(), request));
    let server = auto::Builder::new(TokioExecutor::new());
    let _ = server.serve_connection_with_upgrades(TokioIo::new(stream), service).await;
}

async fn handle(state: Arc<EchoState>, request: Request<Incoming>) -> io::Result<Response<Body>> {
    state.requests.fetch_add(1, Relaxed);
    let whole = |response: Response<Full<Bytes>>| {
        response.map(|body| body.map_err(|never| match never {}).boxed_unsync())
    };
    if state.fails_next.swap(false, Relaxed) {
        return fail(request).await.map(whole);
    }
    let dot = || Ok(Frame::data(Bytes::from_static(b".")));
    let late_dot = move |_| async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        dot()
    };
    Ok(match request.uri().path().rsplit('/').next() {
        Some("stall") => streamed(stream::iter([dot()]).chain(stream::pending())),
        Some("drip") => streamed(stream::iter(0..30).then(late_dot)),
        Some("back") => send_back(state, request.into_body()),
        _ => whole(describe(&state, request).await),
    })
}

fn streamed(frames: impl Stream<Item = io::Result<Frame<Bytes>>> + Send + 'static) -> Response<Body> {
    Response::new(StreamBody::new(frames).boxed_unsync())
}

fn send_back(state: Arc<EchoState>, body: Incoming) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    trailers.insert("x-server", HeaderValue::from_static(state.name));
    let parts = body.into_data_stream().inspect_ok(move |part| state.record(part));
    let parts = parts.map(|part| part.map(Frame::data).map_err(io::Error::other));
    streamed(parts.chain(stream::iter([Ok(Frame::trailers(trailers))])))
}

async fn fail(request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
    let (parts, body) = request.into_parts();
    body.collect().await.map_err(io::Error::other)?;
    match parts.headers.get("x-failure").map(HeaderValue::as_bytes) {
        Some(b"close") => Err(io::Error::other("asked to close the connection")),
        Some(b"slow") => std::future::pending().await,
        _ => Response::builder().status(500).body(Full::default()).map_err(io::Error::other),
    }
}

async fn describe(state: &EchoState, mut request: Request<Incoming>) -> Response<Full<Bytes>> {
    if let Some(protocol) = request.headers().get(header::UPGRADE).cloned() {
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let Ok(stream) = upgrade.await else { return };
            let (mut read, mut write) = tokio::io::split(TokioIo::new(stream));
            let _ = tokio::io::copy(&mut read, &mut write).await;
        });
        let mut response = Response::new(Full::default());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(header::UPGRADE, protocol);
        return response;
    }
    let path = request.uri().path().to_owned();
    if path.ends_with("/slow") {
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let headers: serde_json::Map<String, Value> = request
        .headers()
        .iter()
        .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into()))
        .collect();
    let mut seen = json!({
        "server": state.name,
        "method": request.method().as_str(),
        "path": request.uri().path_and_query().map(|path| path.as_str()),
        "version": format!("{:?}", request.version()),
        "headers": headers,
    });
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    state.record(&body);
    seen["body"] = String::from_utf8_lossy(&body).into();
    let mut response = Response::new(Full::new(Bytes::from(seen.to_string())));
    if let Some(status) = path.split("/status/").nth(1).and_then(|status| status.parse().ok()) {
        *response.status_mut() = status;
    }
    response
}
