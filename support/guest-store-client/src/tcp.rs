//! TCP connections to the stores' servers that survive a wrong MTU.

use std::{io, net::SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream, lookup_host};

/// With their headers, such segments have 1,280 bytes at most: the MTU that IPv6 requires of every link and tunnel.
const SEGMENT_BYTES: u32 = 1220;

/// As [`TcpStream::connect`], but neither end sends large packets. A link that drops them silently would let pings and
/// heartbeats through, and no write.
pub async fn connect_with_small_packets(server: &str) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::new(io::ErrorKind::NotFound, "its name has no address"));
    for address in lookup_host(server).await? {
        connected = connect(address).await;
        if connected.is_ok() {
            break;
        }
    }
    connected
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if !address.ip().is_loopback() {
        SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES)?;
    }
    socket.connect(address).await
}
