//! The gateway's end of a connection to an endpoint.

use std::{
    io,
    mem::MaybeUninit,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use naru_connections::real_address;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

use super::resend::BODY_TIMEOUT;

/// The silence after which the kernel probes a connection. A host that has rebooted before it counted as lost passes the checks
/// of endpoints, so only its reset ends a request that it had received.
pub const KEEPALIVE: Duration = Duration::from_secs(3);

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection whose closing can be detected outside of the HTTP client that uses it.
///
/// An endpoint may respond and close before it has read the whole request. So a failed write is not an error yet:
/// further data is dropped, and the response is read. Without a response, reading fails, too.
pub struct BackendStream {
    stream: Arc<TcpStream>,
    is_deaf: bool,
}

/// Observes a connection that the HTTP client uses.
pub struct Observer(Arc<TcpStream>);

/// # Errors
/// Why connecting to the endpoint failed.
pub async fn connect(endpoint: SocketAddr) -> Result<TcpStream, String> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(real_address(endpoint))).await;
    let stream =
        stream.map_err(|_| "it accepts no connection in time")?.map_err(|error| error.to_string())?;
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

impl BackendStream {
    /// # Errors
    /// Why connecting to the endpoint failed.
    pub async fn connect(endpoint: SocketAddr) -> Result<(Self, Observer), String> {
        let stream = connect(endpoint).await?;
        // The kernel closes the connection if the endpoint reads nothing for this long.
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(BODY_TIMEOUT));
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
        let stream = Arc::new(stream);
        Ok((Self { stream: Arc::clone(&stream), is_deaf: false }, Observer(stream)))
    }

    /// The number of bytes written. After a failed write, all `length` bytes count as written.
    fn written(&mut self, result: io::Result<usize>, length: usize) -> usize {
        result.unwrap_or_else(|error| {
            tracing::trace!(%error, "an endpoint reads no more of a request");
            self.is_deaf = true;
            length
        })
    }
}

impl Observer {
    /// Whether the connection is open and has no unread data.
    pub fn is_at_rest(&self) -> bool {
        self.peek().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// As [`Self::is_at_rest`], as of the last poll for events. It takes no system call for a silent connection.
    pub fn was_at_rest(&self) -> bool {
        let peeked = self.0.try_io(Interest::READABLE, || self.peek());
        peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    fn peek(&self) -> io::Result<usize> {
        SockRef::from(&*self.0).peek(&mut [MaybeUninit::uninit()])
    }
}

impl AsyncRead for BackendStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.stream.poll_read_ready(context))?;
            let mut result = Err(io::ErrorKind::WouldBlock.into());
            // A read that leaves space has emptied the socket. Reporting that as `WouldBlock` saves the next system call.
            let _ = self.stream.try_io(Interest::READABLE, || {
                result = self.stream.try_read_buf(buffer);
                let is_drained = matches!(result, Ok(1..)) && buffer.remaining() > 0;
                if is_drained { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            match result {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result.map(drop)),
            }
        }
    }
}

impl AsyncWrite for BackendStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        while !self.is_deaf {
            let result = match ready!(self.stream.poll_write_ready(context)) {
                Ok(()) => self.stream.try_write(bytes),
                Err(error) => Err(error),
            };
            if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                return Poll::Ready(Ok(self.written(result, bytes.len())));
            }
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = || slices.iter().map(|slice| slice.len()).sum();
        while !self.is_deaf {
            let result = match ready!(self.stream.poll_write_ready(context)) {
                Ok(()) => self.stream.try_write_vectored(slices),
                Err(error) => Err(error),
            };
            if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                return Poll::Ready(Ok(self.written(result, length())));
            }
        }
        Poll::Ready(Ok(length()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(())) // There is no user-space buffer to flush.
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _ = SockRef::from(&*self.stream).shutdown(std::net::Shutdown::Write);
        Poll::Ready(Ok(()))
    }
}
