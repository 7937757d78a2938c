//! The one check that all outgoing connections pass: those of guests, and those that backends make for them.
//!
//! The lists of allowed hosts are checked first, with the name that is then resolved. After that, the pod's network applies
//! NetworkPolicies to the address.

use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response, Uri, uri::Scheme};
use naru_wasm_settings::AllowedHosts;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream},
};

use super::{
    network::{HttpBody, PodHost, PodNetwork, Protocol, create_socket, source_address},
    network_error::NetworkError,
};
use crate::limits::{FileReservation, OpenFiles};

/// The timeout for connecting to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of recent look-up results that sockets may connect to.
const MAX_RESOLVED: usize = 256;

/// Access to the network, within the pod's list of allowed hosts and possibly a component's.
pub struct Egress {
    network: Arc<dyn PodNetwork>,
    host: Arc<dyn PodHost>,
    open_files: Arc<OpenFiles>,
    pod_hosts: Option<AllowedHosts>,
    component_hosts: Option<AllowedHosts>,
    /// Addresses with the names that guests looked up to get them, the latest first. Sockets connect by address.
    resolved: Mutex<VecDeque<(IpAddr, String)>>,
}

/// A backend's TCP connection. It counts towards the container's open sockets.
pub struct Connection {
    stream: TcpStream,
    _counted: FileReservation,
}

impl Egress {
    pub(crate) fn new(
        network: Arc<dyn PodNetwork>,
        host: Arc<dyn PodHost>,
        open_files: Arc<OpenFiles>,
        pod_hosts: Option<AllowedHosts>,
    ) -> Self {
        Self { network, host, open_files, pod_hosts, component_hosts: None, resolved: Mutex::default() }
    }

    /// The same access, also limited by a component's list.
    pub(crate) fn narrowed(&self, component_hosts: AllowedHosts) -> Self {
        let pod_egress = Self::new(
            self.network.clone(),
            self.host.clone(),
            self.open_files.clone(),
            self.pod_hosts.clone(),
        );
        Self { component_hosts: Some(component_hosts), ..pod_egress }
    }

    /// Checks a destination against the lists. Call it before each use of a pooled connection.
    ///
    /// # Errors
    /// [`NetworkError::NotAllowed`]. The pod gets an event.
    pub fn check(&self, scheme: &str, host: &str, port: u16) -> Result<(), NetworkError> {
        self.require(|list| list.allows(scheme, host, port), || format!("{scheme}://{host}:{port}"))
    }

    /// As [`Egress::check`], for an HTTP request.
    pub fn check_uri(&self, uri: &Uri) -> Result<(), NetworkError> {
        let (scheme, host, port) = destination(uri);
        if host.is_empty() {
            return Err(NetworkError::Other("the request names no host to send it to".into()));
        }
        self.check(scheme, host, port)
    }

    /// As [`Egress::check`], for a guest's socket. The address is allowed by itself, or by the name that it was resolved from.
    pub fn check_socket(&self, protocol: Protocol, address: SocketAddr) -> Result<(), NetworkError> {
        let scheme = if protocol == Protocol::Tcp { "tcp" } else { "udp" };
        let is_allowed = |list: &AllowedHosts| {
            let allows = |host: &str| list.allows(scheme, host, address.port());
            allows(&address.ip().to_string())
                || self.resolved.lock().iter().any(|(ip, name)| *ip == address.ip() && allows(name))
        };
        self.require(is_allowed, || format!("{scheme}://{address}"))
    }

    /// As [`Egress::check`], for a request to a sibling's `NAME.spin.internal`, or with `None` to the application's own
    /// routes. It stays in the container, so the pod's list does not apply.
    pub fn check_local(&self, sibling: Option<&Uri>) -> Result<(), NetworkError> {
        let (scheme, host, port) = sibling.map_or(("http", "self", 80), destination);
        let is_allowed = |list: &AllowedHosts| {
            if sibling.is_some() { list.allows(scheme, host, port) } else { list.allows_self() }
        };
        if self.component_hosts.as_ref().is_none_or(is_allowed) {
            return Ok(());
        }
        Err(self.deny(format!("{scheme}://{host}"), COMPONENT_LIST))
    }

    /// Resolves a name for a guest's sockets.
    pub async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError> {
        if parse_address(name).is_some() || self.pod_hosts.is_none() && self.component_hosts.is_none() {
            return self.addresses(name).await;
        }
        self.require(|list| list.allows_lookup(name), || name.to_owned())?;
        let addresses = self.addresses(name).await?;
        let mut resolved = self.resolved.lock();
        resolved.retain(|(address, known)| known != name || !addresses.contains(address));
        for address in &addresses {
            resolved.push_front((*address, name.to_owned()));
        }
        resolved.truncate(MAX_RESOLVED);
        Ok(addresses)
    }

    /// Sends an HTTP request to the host in its URI. Redirects are not followed.
    pub async fn send(&self, request: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
        self.check_uri(request.uri())?;
        self.network.send(request).await
    }

    /// Connects to the host in the URI of an HTTP request that needs a connection of its own.
    pub async fn connect_for(&self, uri: &Uri) -> Result<Connection, NetworkError> {
        let (scheme, host, port) = destination(uri);
        self.connect(scheme, host, port).await
    }

    /// Connects a backend as the pod would connect: with its DNS, Services, NetworkPolicies and source address.
    pub async fn connect(&self, scheme: &str, host: &str, port: u16) -> Result<Connection, NetworkError> {
        self.check(scheme, host, port)?;
        let too_many = || NetworkError::Other("the container has too many files and sockets open".into());
        let counted = self.open_files.reserve().ok_or_else(too_many)?;
        let mut first_error = None;
        for address in self.addresses(host).await? {
            match self.connect_to(SocketAddr::new(address, port)).await {
                Ok(stream) => return Ok(Connection { stream, _counted: counted }),
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        Err(first_error.unwrap_or_else(|| NetworkError::NoSuchName(host.to_owned())))
    }

    async fn connect_to(&self, mut address: SocketAddr) -> Result<TcpStream, NetworkError> {
        let ip = address.ip().to_canonical();
        let is_localhost =
            ip == Ipv4Addr::LOCALHOST || ip.is_unspecified() || ip.is_ipv6() && ip.is_loopback();
        address.set_ip(if is_localhost { self.localhost() } else { ip });
        let network = &*self.network;
        let tunnel =
            if address.ip() == self.localhost() { network.tunnel(address.port()).await } else { None };
        let remote = match (tunnel, network.namespace()) {
            (Some(tunnel), _) => tunnel,
            (None, Some(_)) if is_localhost => address,
            _ => network.connect(Protocol::Tcp, address).await?,
        };
        let connected = async {
            let create = || if remote.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
            let socket = create_socket(network, create)??;
            socket.set_nodelay(true)?;
            socket.set_keepalive(true)?;
            source_address(network, remote).map_or(Ok(()), |source| socket.bind(source))?;
            socket.connect(remote).await
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connected).await;
        connected.map_err(|_| NetworkError::TimedOut(address.to_string()))?.map_err(|error| {
            match error.kind() {
                io::ErrorKind::ConnectionRefused if is_localhost => {
                    NetworkError::Refused(format!("{address} (localhost is the pod, not its node)"))
                }
                io::ErrorKind::ConnectionRefused => NetworkError::Refused(address.to_string()),
                _ => NetworkError::Other(format!("cannot connect to {address}: {error}")),
            }
        })
    }

    /// IP addresses and `localhost` need no look-up.
    async fn addresses(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError> {
        match parse_address(name) {
            Some(address) => Ok(vec![address]),
            None if name.eq_ignore_ascii_case("localhost") => Ok(vec![self.localhost()]),
            None => self.network.resolve(name).await,
        }
    }

    /// The localhost of a pod without a network namespace is its own address.
    fn localhost(&self) -> IpAddr {
        match self.network.address() {
            address if self.network.namespace().is_none() => address,
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
        }
    }

    fn require(
        &self,
        is_allowed: impl Fn(&AllowedHosts) -> bool,
        destination: impl FnOnce() -> String,
    ) -> Result<(), NetworkError> {
        let lists = [(&self.component_hosts, COMPONENT_LIST), (&self.pod_hosts, POD_LIST)];
        let denying = lists.into_iter().find(|(list, _)| !list.as_ref().is_none_or(&is_allowed));
        denying.map_or(Ok(()), |(_, name)| Err(self.deny(destination(), name)))
    }

    fn deny(&self, destination: String, list: &str) -> NetworkError {
        self.host.warn("EgressDenied", format!("a connection to {destination} was denied: add it to {list}"));
        NetworkError::NotAllowed(destination)
    }
}

const COMPONENT_LIST: &str = "the component's allowed_outbound_hosts (for wasmCloud, allowedHosts)";
const POD_LIST: &str = "the pod's annotation wasm.naru.dev/allowed-outbound-hosts";

/// Scheme, host and port.
fn destination(uri: &Uri) -> (&str, &str, u16) {
    let (scheme, port) = if uri.scheme() == Some(&Scheme::HTTPS) { ("https", 443) } else { ("http", 80) };
    (scheme, uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(port))
}

fn parse_address(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
