//! Reserved ports: those that belong to programs of the host, also while these restart.
//!
//! Pods without a network namespace and Services listen in the host's namespace, where a socket on any address keeps a program from
//! binding all addresses. And nftables forwards a load balancer's port before any program sees it. So ports on which programs
//! listen are remembered, also on disk: after a reboot, pods may start before these programs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use naru_files::durable::{self, Flush};

use crate::{Listen, Network, Protocol};

/// The interval between scans grows with the sockets: each pod listens, and the kernel takes over 10 µs to list one.
const INTERVAL_PER_SOCKET: Duration = Duration::from_millis(5);
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_mins(1);
/// How long a port stays reserved after a program was last seen on it.
const LIFETIME: Duration = Duration::from_hours(1);
/// UDP sockets from this port on are mostly those of clients.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// The states in the kernel's socket tables of a listening TCP socket, and of a UDP socket that is not connected.
const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";
/// Stands for all addresses of both families.
const ANY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReservedPorts {
    /// The ports that the administrator has named, for TCP and UDP on all addresses.
    pub named: BTreeSet<u16>,
    seen: BTreeSet<Listen>,
}

impl ReservedPorts {
    /// Whether a socket at `listen` would be in the way of the port's owner.
    pub fn contains(&self, listen: Listen) -> bool {
        self.seen.contains(&listen) || self.is_on_all_addresses(listen.protocol, listen.address.port())
    }

    fn is_on_all_addresses(&self, protocol: Protocol, port: u16) -> bool {
        self.named.contains(&port) || self.seen.contains(&Listen { address: (ANY, port).into(), protocol })
    }
}

/// Follows the sockets of the host's programs.
pub struct PortScanner {
    network: Network,
    file: PathBuf,
    last_seen: BTreeMap<Listen, Instant>,
    /// The sockets on single addresses in the last scan. One counts from its second scan on, because a socket of this process may
    /// close between the scan and the check whose it is.
    candidates: BTreeSet<Listen>,
    /// The time until the next scan.
    interval: Duration,
}

impl PortScanner {
    /// Reserves the ports in `file`, and those in use now.
    pub async fn start(network: Network, file: PathBuf) -> Self {
        let saved = fs::read_to_string(&file).unwrap_or_default();
        let last_seen =
            saved.lines().filter_map(parse_saved).map(|listen| (listen, Instant::now())).collect();
        let mut scanner =
            Self { network, file, last_seen, candidates: BTreeSet::new(), interval: MIN_INTERVAL };
        scanner.scan().await;
        scanner
    }

    pub async fn run(mut self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(self.interval).await;
            self.scan().await;
        }
    }

    async fn scan(&mut self) {
        let (sockets, now) =
            (tokio::task::spawn_blocking(listening_sockets).await.unwrap_or_default(), Instant::now());
        self.interval = interval_for(sockets.len());
        let addresses = self.network.table().settings.node_addresses.clone();
        let (everywhere, mut single): (BTreeSet<_>, BTreeSet<_>) =
            sockets.into_iter().partition(|listen| listen.address.ip() == ANY);
        single.retain(|listen| {
            addresses.contains(&listen.address.ip()) && !self.network.listeners().is_open(*listen)
        });
        let found = everywhere.iter().chain(single.intersection(&self.candidates));
        self.last_seen.extend(found.map(|listen| (*listen, now)));
        self.last_seen.retain(|_, seen| now.duration_since(*seen) < LIFETIME);
        self.candidates = single;

        let current = self.network.table().settings.reserved.clone();
        let reserved =
            ReservedPorts { named: current.named.clone(), seen: self.last_seen.keys().copied().collect() };
        if reserved == *current {
            return;
        }
        if let Err(error) = save(&self.file, &reserved.seen) {
            tracing::warn!(file = %self.file.display(), %error, "the reserved ports are not saved");
        }
        self.network.shared.table.write().set_reserved(Arc::new(reserved));
        if self.network.table().has_pending_changes() {
            self.network.listen();
            self.network.update_nftables().await;
        }
    }
}

impl Network {
    /// Reserves these ports for good. To be called before the agent sends any Service.
    pub fn reserve_ports(&self, ports: impl IntoIterator<Item = u16>) {
        let reserved = ReservedPorts { named: ports.into_iter().collect(), seen: BTreeSet::new() };
        self.shared.table.write().set_reserved(Arc::new(reserved));
    }

    /// Whether pods may not listen on this port in the host's network namespace.
    pub fn is_reserved(&self, protocol: Protocol, port: u16) -> bool {
        let settings = &self.table().settings;
        settings.reserved.is_on_all_addresses(protocol, port)
            || protocol == Protocol::Tcp && settings.api_address.is_some_and(|api| api.port() == port)
    }
}

fn interval_for(sockets: usize) -> Duration {
    (INTERVAL_PER_SOCKET * sockets as u32).clamp(MIN_INTERVAL, MAX_INTERVAL)
}

fn save(file: &Path, ports: &BTreeSet<Listen>) -> io::Result<()> {
    let lines: Vec<_> =
        ports.iter().map(|listen| format!("{} {}\n", listen.protocol.name(), listen.address)).collect();
    durable::replace(file, lines.concat(), 0o644, Flush::ToDisk)
}

fn parse_saved(line: &str) -> Option<Listen> {
    let (protocol, address) = line.split_once(' ')?;
    let protocol = Protocol::ALL.into_iter().find(|known| known.name() == protocol)?;
    Some(Listen { address: address.parse().ok()?, protocol })
}

/// The sockets of servers in this thread's network namespace. Blocks.
fn listening_sockets() -> Vec<Listen> {
    let tables =
        [("tcp", Protocol::Tcp), ("tcp6", Protocol::Tcp), ("udp", Protocol::Udp), ("udp6", Protocol::Udp)];
    // A host without IPv6 lacks two of the tables.
    let read = |(name, protocol)| {
        Some(servers_in(BufReader::new(File::open(format!("/proc/thread-self/net/{name}")).ok()?), protocol))
    };
    tables.into_iter().filter_map(read).flatten().collect()
}

/// Parses a socket table: see `proc_net(5)`.
fn servers_in(table: impl BufRead, protocol: Protocol) -> Vec<Listen> {
    let mut servers = Vec::new();
    for line in table.lines().map_while(Result::ok).skip(1) {
        let mut columns = line.split_whitespace();
        let (Some(address), Some(state)) = (columns.nth(1).and_then(parse_address), columns.nth(1)) else {
            continue;
        };
        match protocol {
            // The kernel lists listeners first. There may be a million connections.
            Protocol::Tcp if state != TCP_LISTEN => break,
            Protocol::Udp if state != UDP_UNCONNECTED || address.port() >= FIRST_EPHEMERAL_PORT => {}
            _ => servers.push(Listen { address, protocol }),
        }
    }
    servers
}

/// The address is written as 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..address.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ipv4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = ipv4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?.to_canonical();
    Some(SocketAddr::new(if ip.is_unspecified() { ANY } else { ip }, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_port_stays_reserved_while_its_program_and_the_runtime_restart() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let programs = ["0.0.0.0:0", "127.0.0.1:0"].map(|address| TcpListener::bind(address).unwrap());
        let ports = programs.each_ref().map(|program| program.local_addr().unwrap().port());
        let reserved =
            |scanner: &PortScanner| ports.map(|port| scanner.network.is_reserved(Protocol::Tcp, port));

        let mut scanner = PortScanner::start(Network::default(), file.path().into()).await;
        drop(programs);
        scanner.scan().await;
        assert_eq!(reserved(&scanner), [true, false]);
        assert_eq!(
            reserved(&PortScanner::start(Network::default(), file.path().into()).await),
            [true, false]
        );
    }

    #[test]
    fn thousands_of_sockets_are_scanned_less_often() {
        assert_eq!([10, 1000, 4000, 50_000].map(|sockets| interval_for(sockets).as_secs()), [5, 5, 20, 60]);
    }

    #[test]
    fn sockets_of_clients_do_not_count() {
        let any = "0".repeat(32);
        let table = format!(
            "header\n 0: {any}:0035 {any}:0000 07\n 1: {any}:9000 {any}:0000 07\n 2: {any}:007B {any}:007B 01\n"
        );
        let dns = Listen { address: (ANY, 53).into(), protocol: Protocol::Udp };
        assert_eq!(servers_in(table.as_bytes(), Protocol::Udp), [dns]);
    }
}
