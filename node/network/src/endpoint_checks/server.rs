//! Reports to other nodes whether the worker of an endpoint on this node responds.
//!
//! A probe is a TCP connection, so that the kernel's part of it tells a frozen runtime from a lost host. The client sends
//! the endpoint's address and a newline. It gets a line back, or nothing for as long as the worker is frozen. The pod
//! notices none of this. Both lines are padded to fill a packet, so a link that loses large packets loses probes, too.

use std::{io, net::SocketAddr, time::Duration};

use ipnet::Ipv4Net;
use naru_shares::{Permit, Pool};
use socket2::SockRef;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::witness::Witness;
use crate::Network;

const PORT: u16 = 10271;
/// The response for a WebAssembly container whose worker responds.
const SERVED: &str = "+";
/// The response for all other addresses, such as those of Linux containers.
const NOT_SERVED: &str = "-";
/// Fills a jumbo frame.
const MAX_LINE_BYTES: u32 = 9000;
/// The maximum number of probes in flight; one source gets half. Further ones are closed, which clients take for a sign of life.
const MAX_CONNECTIONS: u64 = 2048;
/// The longest life of a connection. Clients give up much earlier.
const TIMEOUT: Duration = Duration::from_secs(10);
const BACKLOG: u32 = 4096;
const BIND_BACKOFF: Duration = Duration::from_secs(5);
/// The delay before the next connection is accepted when file descriptors or memory have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(20);

/// The address at which the node with this pod range responds to probes.
pub(super) fn address(range: Ipv4Net) -> SocketAddr {
    (range.network(), PORT).into()
}

/// Queries a node whether it serves the endpoint. Does not return while the node or the endpoint's worker is frozen.
pub(super) async fn query(mut stream: TcpStream, endpoint: SocketAddr) -> bool {
    // A reset leaves no socket in `TIME_WAIT`.
    let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
    write_padded(&mut stream, &endpoint.to_string()).await.is_ok()
        && read_padded(&mut stream).await.is_ok_and(|response| response == SERVED)
}

async fn write_padded(stream: &mut TcpStream, text: &str) -> io::Result<()> {
    let width = SockRef::from(&*stream).tcp_mss()?.clamp(1, MAX_LINE_BYTES) as usize - 1;
    let line = format!("{text}{}\n", " ".repeat(width.saturating_sub(text.len())));
    stream.write_all(line.as_bytes()).await
}

async fn read_padded(stream: &mut TcpStream) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(stream.take(MAX_LINE_BYTES.into())).read_line(&mut line).await?;
    line.truncate(line.find([' ', '\n']).unwrap_or(line.len()));
    Ok(line)
}

/// Serves probes for the node with this pod range, until the future is dropped. Those of direct routes come to the range's
/// last address, and would test only small packets if the kernel refused them.
pub(super) async fn run(network: Network, range: Ipv4Net) {
    let (last, slots) = ((range.broadcast(), PORT).into(), connection_slots());
    tokio::join!(serve(&network, address(range), &slots), serve(&network, last, &slots));
}

async fn serve(network: &Network, address: SocketAddr, slots: &Pool) {
    let listener = listen(address).await;
    let mut probes = JoinSet::new();
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let Some(slot) = take_slot(network, slots, client) else { continue };
        if !network.is_short_of_descriptors() {
            let network = network.clone();
            while probes.try_join_next().is_some() {}
            probes.spawn(async move {
                let _slot = slot;
                let _ = timeout(TIMEOUT, respond(&network, stream)).await;
            });
        }
    }
}

pub(super) fn connection_slots() -> Pool {
    Pool::with_reserve("probes of other nodes", MAX_CONNECTIONS, MAX_CONNECTIONS / 2)
}

/// `None` if the client's address has its share. All pods count as one source, because a tenant can have many addresses.
pub(super) fn take_slot(network: &Network, slots: &Pool, client: SocketAddr) -> Option<Permit> {
    let is_pod = network.witness(client) != Witness::Unknown;
    let source = if is_pod { String::new() } else { client.ip().to_string() };
    slots.share(&source).try_take(1).ok()
}

async fn listen(address: SocketAddr) -> TcpListener {
    let bind = || -> io::Result<TcpListener> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        SockRef::from(&socket).set_freebind_v4(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    let mut is_reported = false;
    loop {
        match bind() {
            Ok(listener) => return listener,
            Err(error) if !is_reported => {
                tracing::warn!(%address, %error, "cannot listen, so other nodes do not notice frozen workers here");
                is_reported = true;
            }
            Err(_) => {}
        }
        sleep(BIND_BACKOFF).await;
    }
}

async fn respond(network: &Network, mut stream: TcpStream) -> io::Result<()> {
    let endpoint: SocketAddr = read_padded(&mut stream).await?.parse().map_err(io::Error::other)?;
    let is_served = tokio::select! {
        is_served = network.serves(endpoint) => is_served,
        _ = stream.read_u8() => return Ok(()), // The client has given up.
    };
    write_padded(&mut stream, if is_served { SERVED } else { NOT_SERVED }).await
}

impl Network {
    /// Whether a container of this process has the address. Does not return while its worker is frozen.
    pub(super) async fn serves(&self, endpoint: SocketAddr) -> bool {
        match self.local(endpoint) {
            Some(container) => container.ping().await,
            None => false,
        }
    }
}
