//! Accepts connections, and serves each on a task of its own.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use http::Request;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use naru_connections::{BodyWith, Connection, Connections};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;

use crate::Console;

/// A tab has about 15 connections. Each may have one to the cluster, and processes often have 1,024 file descriptors.
const MAX_CONNECTIONS: usize = 480;
/// The limit of a request's head, in bytes. Tokens of identity providers can have several KiB.
const MAX_HEAD_BYTES: usize = 64 << 10;
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
/// The delay after `accept` has failed, as it does without free file descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// Serves `console` until the future is dropped, which closes all connections.
pub fn serve(
    console: Console,
    listener: TcpListener,
    tls: Option<rustls::ServerConfig>,
) -> BoxFuture<'static, Infallible> {
    // Boxed, because an `async fn` is compiled again in each crate that awaits it.
    Box::pin(accept_connections(console, listener, tls))
}

async fn accept_connections(
    console: Console,
    listener: TcpListener,
    tls: Option<rustls::ServerConfig>,
) -> Infallible {
    let console = Arc::new(console);
    let tls = tls.map(|config| TlsAcceptor::from(Arc::new(config)));
    let connections = Connections::with_limit(MAX_CONNECTIONS);
    let mut tasks = JoinSet::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_DELAY).await;
                continue;
            }
        };
        while tasks.try_join_next().is_some() {}
        let (Some(connection), _) = connections.open() else { continue };
        let (console, tls) = (console.clone(), tls.clone());
        tasks.spawn(async move {
            tokio::select! {
                () = serve_tcp(&console, stream, tls, &connection) => {}
                () = connection.idle(FIRST_REQUEST_TIMEOUT, IDLE_TIMEOUT) => {}
            }
        });
    }
}

async fn serve_tcp(
    console: &Console,
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    connection: &Arc<Connection>,
) {
    let _ = stream.set_nodelay(true);
    let _ = naru_connections::close_if_silent(&stream);
    match tls {
        None => serve_http(console, stream, connection).await,
        Some(tls) => match tls.accept(stream).await {
            Ok(stream) => serve_http(console, stream, connection).await,
            Err(error) => tracing::debug!(%error, "a TLS handshake failed"),
        },
    }
}

async fn serve_http(
    console: &Console,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    connection: &Arc<Connection>,
) {
    let pending_watch = &Mutex::new(None);
    let service = service_fn(move |request: Request<Incoming>| async move {
        let active = connection.request();
        let (response, watch) = console.handle(request.map(drop)).await;
        *pending_watch.lock() = watch;
        Ok::<_, Infallible>(response.map(|body| BodyWith::new(body, active)))
    });
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_HEAD_BYTES);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await {
        tracing::debug!(%error, "a connection failed");
    }
    let watch = pending_watch.lock().take();
    if let Some(watch) = watch {
        let _active = connection.request();
        watch.relay().await;
    }
}
