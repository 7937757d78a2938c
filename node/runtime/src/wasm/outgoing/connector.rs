//! Opens the connections of a container's HTTP client: to an endpoint, or through a proxy's tunnel.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::{
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
use naru_wasi_shim::{ConnectionAccount, CountedConnection};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};
use tower::Service;

use super::{errors::ConnectError, proxy::Proxy, url::is_tls};
use crate::{localhost_tunnel::TunnelPort, wasm::source::Source};

/// The timeout for one attempt at a TCP connection, including a proxy's tunnel.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to one endpoint, regardless of the request's host name.
#[derive(Clone)]
pub struct Connector {
    pub endpoint: SocketAddr,
    pub source: Source,
    /// Tried before the endpoint, if that is the localhost of a pod with a tunnel.
    pub tunnel: Option<TunnelPort>,
    /// Set if the endpoint is a proxy.
    pub proxy: Option<Proxy>,
    pub account: ConnectionAccount,
    /// Tracks the connections.
    pub open: TaskTracker,
}

/// A connection to a server.
///
/// A server may respond and close before it has read the whole request. So a failed write is not an error yet: the data is
/// dropped, and the response is read. Without a response, reading fails, too.
pub struct ServerStream {
    stream: TcpStream,
    /// Whether the server is a proxy that needs the whole URL in each request.
    is_proxy: bool,
    _counted: CountedConnection,
    _open: TaskTrackerToken,
}

impl Connector {
    async fn connect(self, target: Uri) -> Result<ServerStream, ConnectError> {
        let (counted, open) = (self.account.open()?, self.open.token());
        let stream = self.connect_tcp().await?;
        let (stream, is_proxy) = match self.proxy {
            Some(proxy) if is_tls(&target) => (proxy.tunnel(stream, &target).await?, false),
            proxy => (stream, proxy.is_some()),
        };
        Ok(ServerStream { stream, is_proxy, _counted: counted, _open: open })
    }

    async fn connect_tcp(&self) -> io::Result<TcpStream> {
        if let Some(tunnel) = &self.tunnel
            && let Some(stream) = tunnel.connect().await?
        {
            return Ok(stream);
        }
        let create = |to: SocketAddr| if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let (socket, to) = match &self.source {
            Source::Namespace(namespace, to) => (namespace.within(|| create(*to))??, *to),
            Source::Node | Source::Pod(_) => (create(self.endpoint)?, self.endpoint),
        };
        if let Source::Pod(address) = self.source {
            socket.bind((address, 0).into())?;
        }
        socket.set_nodelay(true)?;
        // Otherwise a request would wait for ever for a host that has rebooted.
        naru_connections::enable_keepalive(&socket)?;
        socket.connect(to).await
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ServerStream>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.clone().connect(target));
        Box::pin(async { Ok(TokioIo::new(connected.await.map_err(io::Error::from)??)) })
    }
}

impl Connection for ServerStream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxy)
    }
}

impl AsyncRead for ServerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for ServerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes).map(|written| written.or(Ok(bytes.len())))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        written.map(|written| written.or_else(|_| Ok(slices.iter().map(|slice| slice.len()).sum())))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
