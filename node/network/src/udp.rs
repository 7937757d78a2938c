//! Forwards datagrams to services. A client keeps its endpoint until it is idle.
//!
//! Where the endpoint is a gateway of this node, its route chooses a second Service, and the session leads straight to
//! an endpoint of that one.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use naru_shares::{Permit, Pool};
use tokio::{net::UdpSocket, task::JoinHandle};

use super::{Frontend, Listen, Network, Protocol, Traffic};

/// A session without a datagram in either direction expires after one to two of these periods.
const IDLE: Duration = Duration::from_secs(30);
/// The maximum number of clients per port for one namespace. Datagrams of further ones are dropped until a session expires.
const MAX_SESSIONS: usize = 4096;
/// Further sessions per port, for the clients of other namespaces.
const RESERVED_SESSIONS: u64 = 512;
const MAX_DATAGRAM: usize = 65_535;

/// Where a client's datagrams go.
struct Destination {
    endpoint: SocketAddr,
    /// The gateway that is the frontend's endpoint, and the Service port that its route chose.
    via: Option<(SocketAddr, Arc<Frontend>)>,
}

impl Destination {
    /// Wakes a Service that is scaled to zero. Only the datagram is lost then: the client sends it again.
    fn choose(network: &Network, frontend: &Arc<Frontend>, listen: Listen, client: IpAddr) -> Option<Self> {
        let endpoint_of = |frontend: &Arc<Frontend>| {
            let endpoint = frontend.choose(client, &[]);
            if endpoint.is_none() {
                network.wake_for_datagram(frontend, client);
            }
            endpoint
        };
        let endpoint = endpoint_of(frontend)?;
        if let Some(gateway) = network.udp_gateway(endpoint) {
            let backend = gateway.choose()?;
            return Some(Self { endpoint: endpoint_of(&backend)?, via: Some((endpoint, backend)) });
        }
        // The node port of a gateway without a usable listener is its own endpoint.
        let is_allowed = endpoint != listen.address && network.may_connect(client, Protocol::Udp, endpoint);
        is_allowed.then_some(Self { endpoint, via: None })
    }

    /// Whether Services and routes still lead here.
    fn is_valid(&self, network: &Network, frontend: &Frontend) -> bool {
        let Some((gateway, backend)) = &self.via else { return frontend.has_endpoint(self.endpoint) };
        frontend.has_endpoint(*gateway)
            && backend.has_endpoint(self.endpoint)
            && network.udp_gateway(*gateway).is_some_and(|gateway| gateway.has_backend(backend))
    }
}

struct Session {
    /// Owned by the task `responses`, so that it is closed when the session expires.
    upstream: Weak<UdpSocket>,
    destination: Destination,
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
    let slots =
        Pool::with_reserve("UDP flows of a port", MAX_SESSIONS as u64 + RESERVED_SESSIONS, RESERVED_SESSIONS);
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
        let is_alive = |session: &Session| {
            !session.responses.is_finished() && session.destination.is_valid(&network, &frontend)
        };
        if !sessions.get(&client).is_some_and(is_alive) {
            sessions.remove(&client);
            if sessions.len() >= MAX_SESSIONS {
                // Routes are not looked up here: a flood of new clients repeats this for each datagram.
                sessions.retain(|_, Session { destination, responses, .. }| {
                    !responses.is_finished()
                        && (destination.via.is_some() || destination.is_valid(&network, &frontend))
                });
            }
            if network.is_short_of_descriptors() {
                continue;
            }
            let Ok(slot) = network.share_of(&slots, client.ip(), Some(&*frontend)).try_take(1) else {
                continue;
            };
            let Ok(descriptor) = network.socket_share(client.ip(), &frontend).try_take(1) else { continue };
            let Some(destination) = Destination::choose(&network, &frontend, listen, client.ip()) else {
                continue;
            };
            let endpoint = destination.endpoint;
            match open(&network, &socket, client, destination, [slot, descriptor]).await {
                Ok(session) => _ = sessions.insert(client, session),
                Err(error) => {
                    tracing::debug!(%endpoint, %error, "cannot open a session");
                    continue;
                }
            }
        }
        if let Some(session) = sessions.get(&client)
            && let Some(upstream) = session.upstream.upgrade()
        {
            session.was_used.store(true, Ordering::Relaxed);
            session.traffic.touch();
            let _ = upstream.send(&datagram[..length]).await;
        }
    }
}

async fn open(
    network: &Network,
    socket: &Arc<UdpSocket>,
    client: SocketAddr,
    destination: Destination,
    permits: [Permit; 2],
) -> io::Result<Session> {
    let endpoint = destination.endpoint;
    // For NetworkPolicies, a gateway's traffic comes from the node, as with TCP.
    let sender = if destination.via.is_some() { Ipv4Addr::UNSPECIFIED.into() } else { client.ip() };
    let create = |source: IpAddr| std::net::UdpSocket::bind((source, 0));
    let upstream = network.socket_for(sender, endpoint.ip(), create)?;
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
        permits,
    );
    Ok(Session {
        upstream: Arc::downgrade(&upstream),
        destination,
        was_used,
        traffic,
        responses: tokio::spawn(responding),
    })
}

async fn relay_responses(
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    upstream: Arc<UdpSocket>,
    was_used: Arc<AtomicBool>,
    traffic: Arc<Traffic>,
    _permits: [Permit; 2],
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
