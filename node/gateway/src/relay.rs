//! Copies between a client and a backend after an upgrade, and for routes of TCP and TLS.
//!
//! Most of these connections are idle, so a buffer exists only while its bytes are being written.

use std::{
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Poll, ready},
    time::Duration,
};

use naru_telemetry::TenantMeter;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use super::backend::BackendSession;

/// The most bytes of one read, as in a TLS record.
const READ_BYTES: usize = 16 << 10;
/// The time in which the client of a WebSocket must disconnect after its server has.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns when both directions have ended, or the backend's host is lost. Unlike other protocols, a WebSocket has no use
/// for a half-closed connection. `meter` gets the bytes that go to the client.
pub async fn relay(
    client: impl AsyncRead + AsyncWrite,
    backend: impl AsyncRead + AsyncWrite,
    session: &BackendSession,
    is_websocket: bool,
    meter: Option<&TenantMeter>,
) {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_backend, to_backend) = tokio::io::split(backend);
    let backend_closed = tokio::sync::Notify::new();
    let download = async {
        let result = copy(from_backend, to_client, meter).await;
        backend_closed.notify_one();
        result
    };
    let both = async { tokio::try_join!(download, copy(from_client, to_backend, None)) };
    let half_closed = async {
        backend_closed.notified().await;
        tokio::time::sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        copied = both => {
            if let Err(error) = copied {
                tracing::trace!(%error, "a connection was cut");
            }
        }
        () = half_closed, if is_websocket => {}
        () = session.watch.lost() => tracing::debug!("a connection has lost its backend's host"),
    }
}

async fn copy(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    meter: Option<&TenantMeter>,
) -> io::Result<()> {
    loop {
        let read = poll_fn(|context| {
            let mut buffer = [MaybeUninit::uninit(); READ_BYTES];
            let mut buffer = ReadBuf::uninit(&mut buffer);
            let result = ready!(Pin::new(&mut reader).poll_read(context, &mut buffer));
            Poll::Ready(result.map(|()| buffer.filled().to_vec()))
        });
        let bytes = read.await?;
        if bytes.is_empty() {
            return writer.shutdown().await;
        }
        writer.write_all(&bytes).await?;
        writer.flush().await?;
        if let Some(meter) = meter {
            meter.add_bytes_sent(bytes.len());
        }
    }
}
