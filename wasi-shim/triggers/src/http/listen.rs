//! Accepts connections for wasi:http containers, and serves HTTP/1.1 and HTTP/2 without TLS.
//!
//! A container that stops loses no requests. It continues to accept connections until no more arrive, because other
//! nodes may learn late that it is stopping. Clients are told to close their connections (`Connection: close`, GOAWAY),
//! because a client cannot know whether a connection was closed before its request arrived.

use std::{
    convert::Infallible,
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use http::{HeaderValue, Request, Version, header};
use http_body_util::BodyExt;
use hyper::{
    body::{Body as _, Incoming},
    rt::Executor,
    service::service_fn,
};
use hyper_util::{rt::TokioIo, server::conn::auto};
use naru_connections::{Linger, LingeringStream};
use naru_wasm_engine::{HttpBody, NetworkError};
use parking_lot::Mutex;
use socket2::{SockFilter, SockRef};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
    time::Instant,
};
use tokio_util::{
    io::{InspectReader, InspectWriter},
    sync::CancellationToken,
};

use super::{
    client::{Caller, Client},
    server::HttpServer,
    websocket::{Handshake, Socket},
};

/// The back-off after `accept` failed, for example because there are no free file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The maximum number of drain delays that a listener waits while connections keep arriving. Some probes never stop.
const MAX_DRAIN_ROUNDS: u32 = 5;

const NO_DESCRIPTORS: &str =
    "the namespace has its share of the node's file descriptors; new connections are refused";

/// Accepts connections on a non-blocking `listener` in the background.
///
/// # Errors
/// A user-facing message.
pub fn start(server: &Arc<HttpServer>, listener: std::net::TcpListener) -> Result<(), String> {
    let container = &server.container;
    let failed = |reason: &dyn std::fmt::Display| format!("cannot listen for connections: {reason}");
    let counted = container.context.open_files.count_incoming().ok_or_else(|| failed(&NO_DESCRIPTORS))?;
    let listener = Arc::new(TcpListener::from_std(listener).map_err(|error| failed(&error))?);
    server.connections.add_listener(&listener);
    let server = server.clone();
    container.tasks.spawn(async move {
        let _counted = counted;
        server
            .container
            .engine
            .supervisor()
            .finish("container listener", || accept(&server, &listener))
            .await;
    });
    Ok(())
}

/// Accepts connections until the container exits, or until it stops and no more arrive.
async fn accept(server: &Arc<HttpServer>, listener: &TcpListener) {
    loop {
        // The client keeps an unused container from exiting between `accept` and `serve`.
        let next = poll_fn(|context| match server.client(Caller::default()) {
            Ok(client) => listener.poll_accept(context).map(|accepted| Some((client, accepted))),
            Err(_) => Poll::Ready(None),
        });
        let next = tokio::select! {
            next = next => next,
            () = server.container.stopping.cancelled() => break,
        };
        let Some((_client, accepted)) = next else { return };
        take(server, accepted).await;
    }
    // After an exit, the socket and its queue may go to the container's successor.
    if server.container.exited.borrow().is_some() {
        return;
    }
    let drain_idle_time = server.connections.idle_time();
    let end = Instant::now() + drain_idle_time * MAX_DRAIN_ROUNDS;
    // A container that never had a request is not known to any client.
    while server.requests.load(Relaxed) > 0 {
        tokio::select! {
            accepted = listener.accept() => take(server, accepted).await,
            () = tokio::time::sleep_until(end.min(Instant::now() + drain_idle_time)) => break,
            () = server.container.killed.cancelled() => return,
        }
    }
    close(server, listener);
}

async fn take(server: &Arc<HttpServer>, accepted: io::Result<(TcpStream, SocketAddr)>) {
    match accepted {
        Ok((stream, _)) => {
            let _ = stream.set_nodelay(true);
            // This cannot fail: the container does not exit before its listeners.
            let _ = serve(server, stream, Caller::default());
        }
        Err(error) => {
            tracing::warn!(container = server.container.context.name, %error, "cannot accept a connection");
            tokio::time::sleep(ACCEPT_BACKOFF).await;
        }
    }
}

/// Closes a listener without losing connections. Connections in the accept queue are served, because the kernel would
/// reset them. New attempts are ignored from now on: their clients retry, and are refused.
fn close(server: &Arc<HttpServer>, listener: &TcpListener) {
    const RETURN: u16 = 0x06;
    let listener = SockRef::from(listener);
    if let Err(error) = listener.attach_filter(&[SockFilter::new(RETURN, 0, 0, 0)]) {
        tracing::debug!(container = server.container.context.name, %error, "connections that come just now may be lost");
    }
    while let Ok((stream, _)) = listener.accept() {
        let stream = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream.into()));
        if let Ok(stream) = stream {
            let _ = serve(server, stream, Caller::default());
        }
    }
}

/// Serves a connection until it is closed. If the container stops, it is closed after the current requests. It is
/// closed at once if the namespace has its share of file descriptors.
///
/// # Errors
/// Returns the connection if the container has exited.
pub fn serve(server: &Arc<HttpServer>, stream: TcpStream, caller: Caller) -> Result<(), TcpStream> {
    // A connection with an observer was accepted on the address of a Service.
    let tracked = caller.observer.is_none().then(|| server.connections.track());
    let caller = Caller { address: stream.peer_addr().ok(), ..caller };
    let Ok(client) = server.client(caller) else { return Err(stream) };
    let context = &server.container.context;
    let Some(counted) = context.open_files.count_incoming() else {
        context.log_once(NO_DESCRIPTORS);
        return Ok(());
    };
    let (streams, own, closing) = (Streams(Handle::current()), server.clone(), server.connections.closing());
    let served = server.container.engine.event_loops().serve(stream, move |stream| async move {
        let _held = (counted, tracked);
        serve_connection(own, client, closing, streams, stream).await;
    });
    if let Err(error) = served {
        tracing::warn!(container = server.container.context.name, %error, "cannot serve a connection");
    }
    Ok(())
}

/// Runs the streams of an HTTP/2 connection on several threads, because they are concurrent requests.
#[derive(Clone)]
struct Streams(Handle);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        self.0.spawn(stream);
    }
}

/// The state of a connection.
struct Connection {
    server: Arc<HttpServer>,
    client: Arc<Client>,
    /// A token per connection. All requests check it, and a shared one would be slower.
    closing: CancellationToken,
    is_http2: AtomicBool,
    /// The number of reads and writes.
    moves: AtomicU64,
    linger: Linger,
    /// The WebSocket that the connection becomes after a 101. Locked for single statements.
    socket: Mutex<Option<Box<Socket>>>,
}

impl Connection {
    async fn handle(&self, mut request: Request<Incoming>) -> http::Response<HttpBody> {
        let is_http2 = request.version() == Version::HTTP_2;
        if is_http2 {
            self.is_http2.store(true, Relaxed);
        } else {
            self.linger.set(!request.body().is_end_stream());
        }
        let handshake = Handshake::begin(&mut request, &self.server.sockets);
        let mut response = self.server.serve(&self.client, request.map(received)).await;
        if let Some(socket) = handshake.and_then(|handshake| handshake.finish(&mut response)) {
            *self.socket.lock() = Some(socket);
        } else if !is_http2 && self.closing.is_cancelled() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    fn record_move(&self) {
        self.moves.fetch_add(1, Relaxed);
    }

    /// Waits until the connection can be closed without losing a request. HTTP/2 tells the client which requests were
    /// accepted. With HTTP/1, we wait until nothing arrives for a while.
    async fn may_end(&self) {
        let mut seen = None;
        while !self.is_http2.load(Relaxed) {
            let moves = self.moves.load(Relaxed);
            if seen.replace(moves) == Some(moves) {
                return;
            }
            tokio::time::sleep(self.server.connections.idle_time()).await;
        }
    }
}

async fn serve_connection(
    server: Arc<HttpServer>,
    client: Arc<Client>,
    closing: CancellationToken,
    streams: Streams,
    stream: TcpStream,
) {
    let known = Arc::new(Connection {
        server,
        client,
        closing,
        is_http2: AtomicBool::new(false),
        moves: AtomicU64::new(0),
        linger: Linger::default(),
        socket: Mutex::default(),
    });
    // Both are boxed, so that neither protocol pays for the state of the other.
    Box::pin(serve_http(known.clone(), streams, stream)).await;
    let socket = known.socket.lock().take();
    if let Some(socket) = socket {
        Box::pin(known.server.sockets.serve(*socket, &known.server.connections, &known.closing)).await;
    }
}

async fn serve_http(known: Arc<Connection>, streams: Streams, stream: TcpStream) {
    let killed = known.client.container.killed.child_token();
    let service = service_fn(|request: Request<Incoming>| {
        let known = known.clone();
        async move { Ok::<_, Infallible>(known.handle(request).await) }
    });
    let (on_read, on_write) = (known.clone(), known.clone());
    let stream = InspectWriter::new(stream, move |_: &[u8]| on_write.record_move());
    let stream = InspectReader::new(stream, move |_: &[u8]| on_read.record_move());
    let stream = LingeringStream::new(stream, known.linger.clone());
    let builder = auto::Builder::new(streams);
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    tokio::select! {
        biased;
        result = connection.as_mut() => return report(&known.server, result),
        () = known.closing.cancelled() => {}
    }
    tokio::select! {
        biased;
        result = connection.as_mut() => return report(&known.server, result),
        () = known.may_end() => {
            // The client is silent, and need not notice that an idle connection is closed.
            known.linger.set(false);
            connection.as_mut().graceful_shutdown();
        }
        () = killed.cancelled() => return,
    }
    tokio::select! {
        biased;
        result = connection.as_mut() => report(&known.server, result),
        () = killed.cancelled() => {}
    }
}

fn report(server: &HttpServer, result: Result<(), Box<dyn std::error::Error + Send + Sync>>) {
    if let Err(error) = result {
        // The client closed the connection, or did not speak HTTP.
        tracing::debug!(container = server.container.context.name, %error, "a connection failed");
    }
}

fn received(body: Incoming) -> HttpBody {
    body.map_err(|error| NetworkError::Other(error.to_string())).boxed_unsync()
}
