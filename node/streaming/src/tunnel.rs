//! The protocol by which a port-forward carries a connection the other way: from a guest to its client's localhost.
//!
//! A client forwards [`PORT`] of a pod that has the annotation [`ANNOTATION`], and leaves the stream idle. When a guest
//! connects to localhost, the runtime sends the port in two bytes. The client responds with one: 1 if it has connected, or
//! 0. After a 1, both sides call [`relay`], and the runtime closes the stream. So each stream carries one connection, and
//! the client alone decides about its ports.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// A pod's annotation: `true` if its guests' TCP connections to localhost are offered to a client first.
pub const ANNOTATION: &str = "naru.dev/localhost-tunnel";
/// The port that stands for the tunnel in such a pod.
pub const PORT: u16 = 1;
/// The most bytes of a frame.
const MAX_FRAME: usize = 16 << 10;

/// Copies between a tunnel's stream and a connection, until both directions have ended.
///
/// A WebSocket cannot end one direction alone. So data travels in frames with a length of two bytes, and an empty one is EOF.
pub async fn relay(
    stream: impl AsyncRead + AsyncWrite,
    connection: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let (mut from_stream, mut to_stream) = tokio::io::split(stream);
    let (mut from_connection, mut to_connection) = tokio::io::split(connection);
    let send = async {
        let mut frame = vec![0; 2 + MAX_FRAME];
        loop {
            let length = from_connection.read(&mut frame[2..]).await?;
            frame[..2].copy_from_slice(&(length as u16).to_be_bytes());
            to_stream.write_all(&frame[..2 + length]).await?;
            if length == 0 {
                return io::Result::Ok(());
            }
        }
    };
    let receive = async {
        loop {
            let length = from_stream.read_u16().await?;
            if length == 0 {
                // The other side may have closed already.
                let _ = to_connection.shutdown().await;
                return io::Result::Ok(());
            }
            tokio::io::copy(&mut (&mut from_stream).take(length.into()), &mut to_connection).await?;
        }
    };
    tokio::try_join!(send, receive).map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn a_response_arrives_whole_after_the_request_has_ended() {
        let ((mut guest, near), (one, other), (far, mut server)) = (duplex(64), duplex(64), duplex(64));
        let request = vec![7; 3 * MAX_FRAME];
        let call = async {
            guest.write_all(&request).await?;
            guest.shutdown().await?;
            let mut response = Vec::new();
            guest.read_to_end(&mut response).await.map(|_| response)
        };
        let echo = async move {
            let mut received = Vec::new();
            server.read_to_end(&mut received).await?;
            server.write_all(&received).await
        };
        let (response, ..) = tokio::try_join!(call, echo, relay(one, near), relay(other, far)).unwrap();
        assert_eq!(response, request);
    }
}
