//! Tests whether packets with the addresses of pods reach another host, and come back.
//!
//! A probe is a TCP connection to the port for checks of endpoints, because firewalls let that through already, while many
//! drop ICMP. If nothing listens, as during an upgrade of the other runtime, the kernel's refusal is proof enough. The
//! messages are those of `naru_network`'s `endpoint_checks/server.rs`: a line that fills a packet, in each direction.

use std::{io, net::Ipv4Addr, time::Duration};

use socket2::SockRef;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

use crate::PathFault;

const PORT: u16 = 10271;
/// The longest line that the other node reads.
const MAX_LINE_BYTES: u32 = 9000;
/// No container has this address, so the other node responds without waiting for one.
const NO_ENDPOINT: &str = "0.0.0.0:0";
/// Long enough for a second SYN, which the kernel sends after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends a full-sized packet from a local address to an address of another node that no pod has, and waits for one in
/// return.
pub async fn probe(from: Ipv4Addr, to: Ipv4Addr) -> Result<(), PathFault> {
    let Some(stream) = connect(from, to).await? else { return Ok(()) };
    // A node that is too busy closes the connection, which says nothing against the network.
    timeout(EXCHANGE_TIMEOUT, exchange(stream)).await.map(drop).map_err(|_| PathFault::LargePacketsLost)
}

/// `None` if the other host has refused the connection.
async fn connect(from: Ipv4Addr, to: Ipv4Addr) -> Result<Option<TcpStream>, PathFault> {
    match timeout(CONNECT_TIMEOUT, open(from, to)).await {
        Ok(Ok(stream)) => Ok(Some(stream)),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(None),
        _ => Err(PathFault::NoResponse),
    }
}

async fn open(from: Ipv4Addr, to: Ipv4Addr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // A reset leaves no socket in `TIME_WAIT`.
    socket.set_zero_linger()?;
    socket.bind((from, 0).into())?;
    socket.connect((to, PORT).into()).await
}

async fn exchange(mut stream: TcpStream) -> io::Result<()> {
    let width = SockRef::from(&stream).tcp_mss()?.clamp(1, MAX_LINE_BYTES) as usize - 1;
    let line = format!("{NO_ENDPOINT:<width$}\n");
    stream.write_all(line.as_bytes()).await?;
    let mut response = String::new();
    BufReader::new(stream.take(MAX_LINE_BYTES.into())).read_line(&mut response).await?;
    Ok(())
}
