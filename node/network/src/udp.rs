//! Forwards datagrams to services. A client keeps its endpoint until it is idle.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{net::UdpSocket, task::JoinHandle};

use super::{Listen, Network, Protocol, Traffic};

/// A session without a datagram in either direction expires after one to two of these periods.
const IDLE: Duration = Duration::from_secs(30);
/// The maximum number of clients per port. Datagrams of further clients are dropped until a session expires.
const MAX_SESSIONS: usize = 4096;
const MAX_DATAGRAM: usize = 65_535;

struct Session {
    upstream: Arc<UdpSocket>,
    endpoint: SocketAddr,
    was_used: Arc<AtomicBool>,
    /// The pod's request counters. Each datagram counts as activity.
    traffic: Arc<Traffic>,
    responses: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.responses.abort();
    }
}

pub(super) async fn serve(network: Network, socket: Arc<UdpSocket>, listen: Listen) {
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    let mut datagram = vec![0; MAX_DATAGRAM];
    loop {
        let (length, client) = match socket.recv_from(&mut datagram).await {
            Ok(received) => received,
            Err(error) => {
                // This error belongs to an earlier response, which could not be delivered.
                tracing::trace!(%error, "a datagram was lost");
                continue;
            }
        };
        let Some(frontend) = network.frontend(listen) else { continue };
        let is_alive =
            |session: &Session| !session.responses.is_finished() && frontend.has_endpoint(session.endpoint);
        if !sessions.get(&client).is_some_and(is_alive) {
            sessions.remove(&client);
            if sessions.len() >= MAX_SESSIONS {
                sessions.retain(|_, session| is_alive(session));
            }
            if sessions.len() >= MAX_SESSIONS || network.is_short_of_descriptors() {
                continue;
            }
            let Some(endpoint) = frontend.choose(client.ip(), &[]) else {
                // Only the datagram is lost: the client sends it again.
                network.wake_for_datagram(&frontend, client.ip());
                continue;
            };
            if !network.may_connect(client.ip(), Protocol::Udp, endpoint) {
                continue;
            }
            match open(&network, &socket, client, endpoint).await {
                Ok(session) => _ = sessions.insert(client, session),
                Err(error) => {
                    tracing::debug!(%endpoint, %error, "cannot open a session");
                    continue;
                }
            }
        }
        if let Some(session) = sessions.get(&client) {
            session.was_used.store(true, Ordering::Relaxed);
            session.traffic.touch();
            let _ = session.upstream.send(&datagram[..length]).await;
        }
    }
}

async fn open(
    network: &Network,
    socket: &Arc<UdpSocket>,
    client: SocketAddr,
    endpoint: SocketAddr,
) -> io::Result<Session> {
    let create = |source: IpAddr| std::net::UdpSocket::bind((source, 0));
    let upstream = network.socket_for(client.ip(), endpoint.ip(), create)?;
    upstream.set_nonblocking(true)?;
    let upstream = Arc::new(UdpSocket::from_std(upstream)?);
    upstream.connect(endpoint).await?;
    let traffic = network.traffic(endpoint.ip());
    let was_used = Arc::new(AtomicBool::new(true));
    let responding = relay_responses(
        Arc::clone(socket),
        client,
        Arc::clone(&upstream),
        Arc::clone(&was_used),
        Arc::clone(&traffic),
    );
    Ok(Session { upstream, endpoint, was_used, traffic, responses: tokio::spawn(responding) })
}

async fn relay_responses(
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    upstream: Arc<UdpSocket>,
    was_used: Arc<AtomicBool>,
    traffic: Arc<Traffic>,
) {
    let mut datagram = vec![0; MAX_DATAGRAM];
    loop {
        match tokio::time::timeout(IDLE, upstream.recv(&mut datagram)).await {
            Ok(Ok(length)) => {
                was_used.store(true, Ordering::Relaxed);
                traffic.touch();
                let _ = socket.send_to(&datagram[..length], client).await;
            }
            // Nobody listens at the endpoint; the next datagram may find another.
            Ok(Err(_)) => return,
            Err(_) if was_used.swap(false, Ordering::Relaxed) => {}
            Err(_) => return,
        }
    }
}
