//! The API servers of a cluster that has several. A node uses whichever responds.
//!
//! The cluster names them in the endpoints of its Service `kubernetes`. The node keeps the list in a file, so that it can start
//! without the server with which it has joined.

use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, Shutdown, SocketAddr},
    os::fd::AsFd as _,
    path::PathBuf,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture};
use http::Uri;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use naru_files::durable::{self, Flush};
use naru_model::StoreOutage;
use naru_tasks::{first_success, timeout_in_ticks};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use tower::{BoxError, Service};

use super::KubeClient;

/// The TLS server name in every API server's certificate.
const SERVER_NAME: &str = "kubernetes";
/// The timeout for a TCP connection, and the time after which the next server is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a connection with its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of connections that are tracked so that they can be closed. A node keeps one or two, but at its
/// start each concurrent request opens one, until the first has negotiated HTTP/2.
const MAX_CONNECTIONS: usize = 64;
/// The number of addresses beyond which a new one replaces the last. A control plane has nine members at most.
const MAX_SERVERS: usize = 16;
/// The delay before a watch that has ended is restarted.
const RETRY: Duration = Duration::from_secs(5);
/// The time after leaving a server in which further errors are taken to be from that server.
const LATE_ERRORS: Duration = Duration::from_secs(1);

/// The servers' addresses. Clones share them.
#[derive(Debug, Clone)]
pub struct ApiServers(Arc<ApiServersInner>);

#[derive(Debug)]
struct ApiServersInner {
    /// The server that responded last comes first.
    addresses: Mutex<Vec<SocketAddr>>,
    /// The server that the user specified, which may be a load balancer.
    first: Mutex<Option<SocketAddr>>,
    file: PathBuf,
    /// The most recent connections, kept so that they can be closed from here.
    connections: Mutex<VecDeque<std::net::TcpStream>>,
    /// When a server was last left for its full disk.
    left_at: Mutex<Option<Instant>>,
}

impl ApiServers {
    /// Loads the server addresses from `file`, and puts `first` at the front.
    pub fn open(first: Option<SocketAddr>, file: PathBuf) -> Self {
        let known = std::fs::read_to_string(&file).unwrap_or_default();
        let mut addresses: Vec<SocketAddr> = first.into_iter().collect();
        addresses
            .extend(known.lines().filter_map(|line| line.parse().ok()).filter(|known| Some(*known) != first));
        Self(Arc::new(ApiServersInner {
            addresses: Mutex::new(addresses),
            first: Mutex::new(first),
            file,
            connections: Mutex::default(),
            left_at: Mutex::default(),
        }))
    }

    /// A list of one server, for requests that must go to that server.
    pub(crate) fn only(server: SocketAddr) -> Self {
        Self::open(Some(server), PathBuf::new())
    }

    /// The addresses. The server that responded last comes first.
    pub(crate) fn known(&self) -> Vec<SocketAddr> {
        self.addresses().clone()
    }

    /// Replaces the server that the user specified, as when its name resolves to another address. The previous one
    /// stays until the cluster's list changes.
    pub fn set_first(&self, first: SocketAddr) {
        let mut addresses = self.addresses();
        *self.0.first.lock() = Some(first);
        if !addresses.contains(&first) {
            addresses.truncate(MAX_SERVERS - 1);
            addresses.push(first);
        }
    }

    fn addresses(&self) -> parking_lot::MutexGuard<'_, Vec<SocketAddr>> {
        self.0.addresses.lock()
    }

    /// The addresses as `host:port`. A server at the node's `own` address comes first, and then the one that responded last.
    pub fn list(&self, own: IpAddr) -> Vec<String> {
        let mut addresses = self.known();
        addresses.sort_by_key(|address| address.ip() != own);
        addresses.iter().map(SocketAddr::to_string).collect()
    }

    /// Connects to the first server that responds.
    pub async fn connect(&self) -> io::Result<TcpStream> {
        let addresses = self.addresses().clone();
        let mut last = io::Error::other("no API server is known");
        for address in addresses {
            match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => {
                    self.prefer(address);
                    // Otherwise the kernel holds back the second half of a request for up to 40 ms.
                    stream.set_nodelay(true)?;
                    return Ok(stream);
                }
                Ok(Err(error)) => last = error,
                Err(_) => last = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(last)
    }

    /// Registers a connection of the node's API client. [`ApiServers::leave`] closes it.
    fn track(&self, stream: &TcpStream) -> io::Result<()> {
        naru_connections::close_if_host_is_lost(stream)?;
        let mut connections = self.connections();
        connections.retain(|connection| connection.peer_addr().is_ok());
        connections.push_back(stream.as_fd().try_clone_to_owned()?.into());
        if connections.len() > MAX_CONNECTIONS
            && let Some(oldest) = connections.pop_front()
        {
            // It may be the one in use, and could not be closed later.
            let _ = oldest.shutdown(Shutdown::Both);
        }
        Ok(())
    }

    /// Fails over to the next server. Used when the current one responds but cannot write, because the other servers
    /// cannot reach it.
    pub fn leave(&self) {
        let mut addresses = self.addresses();
        let current = addresses.len().min(1);
        addresses.rotate_left(current);
        drop(addresses);
        self.reconnect();
    }

    /// Fails over at once if the current server's `status` says that its disk is full: its watches are stale, too.
    pub(super) fn leave_if_full(&self, status: &kube::core::Status) {
        let mut causes = status.details.iter().flat_map(|details| &details.causes);
        let is_full = causes.any(|cause| cause.reason == StoreOutage::MemberDiskFull.reason());
        let mut left_at = self.0.left_at.lock();
        if is_full && left_at.is_none_or(|at| at.elapsed() >= LATE_ERRORS) {
            *left_at = Some(Instant::now());
            self.leave();
        }
    }

    /// Closes the connections of the node's API clients, which then open new ones.
    pub fn reconnect(&self) {
        for connection in self.connections().drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn connections(&self) -> parking_lot::MutexGuard<'_, VecDeque<std::net::TcpStream>> {
        self.0.connections.lock()
    }

    /// The server that currently responds.
    pub async fn responding(&self) -> Option<SocketAddr> {
        self.connect().await.ok()?.peer_addr().ok()
    }

    fn prefer(&self, address: SocketAddr) {
        let mut addresses = self.addresses();
        if let Some(at) = addresses.iter().position(|known| *known == address) {
            addresses[..=at].rotate_right(1);
        }
    }

    /// Stores the servers that the cluster lists. If it lists none, the known ones stay.
    fn set(&self, named: Vec<SocketAddr>) {
        let mut addresses = self.addresses();
        // These addresses are only valid on the server's own host.
        let is_local = |ip: std::net::IpAddr| ip.is_loopback() || naru_host_network::is_local_api_address(ip);
        let mut named: Vec<_> = named.into_iter().filter(|address| !is_local(address.ip())).collect();
        if named.is_empty() {
            return;
        }
        named.extend(self.0.first.lock().filter(|first| !named.contains(first)));
        let mut new: Vec<_> = addresses.iter().filter(|known| named.contains(known)).copied().collect();
        new.extend(named.iter().filter(|named| !addresses.contains(named)));
        if *addresses == new {
            return;
        }
        let lines: Vec<_> = new.iter().map(SocketAddr::to_string).collect();
        *addresses = new;
        drop(addresses);
        if let Err(error) = durable::replace(&self.0.file, lines.join("\n"), 0o644, Flush::ToDisk) {
            tracing::warn!(path = %self.0.file.display(), %error, "cannot store the addresses of the API servers");
        }
    }

    /// Watches the cluster's list of API servers. Never returns.
    pub async fn follow(self, client: KubeClient) {
        loop {
            let mut events = client.watch_one::<EndpointSlice>("default", "kubernetes");
            while let Some(event) = events.next().await {
                use kube::runtime::watcher::Event;
                if let Ok(Event::Apply(slice) | Event::InitApply(slice)) = event {
                    self.set(servers_of(&slice));
                }
            }
            sleep(RETRY).await;
        }
    }
}

fn servers_of(slice: &EndpointSlice) -> Vec<SocketAddr> {
    let ports = slice.ports.iter().flatten().filter_map(|port| u16::try_from(port.port?).ok());
    let Some(port) = ports.min() else { return Vec::new() };
    let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
    addresses.filter_map(|address| Some(SocketAddr::new(address.parse().ok()?, port))).collect()
}

/// Connects to any of the servers or, without a list, to the one in the request's URL.
///
/// A server counts as responding once it has completed the TLS handshake: the kernel also accepts connections for a frozen one.
#[derive(Clone)]
pub struct Connector {
    servers: Option<ApiServers>,
    https: HttpsConnector<Dialer>,
}

type ServerStream = MaybeHttpsStream<TokioIo<TcpStream>>;

impl Connector {
    pub fn new(tls: rustls::ClientConfig, servers: Option<&ApiServers>) -> Self {
        let builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
        let builder = match servers {
            // The URL names only one of the API servers.
            Some(_) => builder.with_server_name_resolver(FixedServerNameResolver::new(
                SERVER_NAME.try_into().expect("it is a host name"),
            )),
            None => builder,
        };
        let tcp = naru_http_client::tcp_connector(servers.map(|_| CONNECT_TIMEOUT));
        let https = builder.enable_all_versions().wrap_connector(Dialer { servers: servers.cloned(), tcp });
        Self { servers: servers.cloned(), https }
    }

    fn attempt(
        &self,
        address: SocketAddr,
    ) -> BoxFuture<'static, Result<(SocketAddr, ServerStream), BoxError>> {
        let mut https = self.https.clone();
        Box::pin(async move {
            let uri: Uri = format!("https://{address}").parse()?;
            let connected = timeout_in_ticks(HANDSHAKE_TIMEOUT, https.call(uri)).await;
            Ok((address, connected.ok_or_else(|| io::Error::from(io::ErrorKind::TimedOut))??))
        })
    }
}

impl Service<Uri> for Connector {
    type Response = ServerStream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.https.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Some(servers) = self.servers.clone() else { return self.https.call(uri) };
        let attempts = servers.known().into_iter().map(|address| self.attempt(address)).collect();
        let connected = first_success(attempts, CONNECT_TIMEOUT).map(move |connected| {
            let (address, stream) = connected.map_err(|mut errors: Vec<BoxError>| {
                errors.pop().unwrap_or_else(|| "no API server is known".into())
            })?;
            servers.prefer(address);
            Ok(stream)
        });
        Box::pin(connected)
    }
}

/// Opens TCP connections, and registers them with the list of servers.
#[derive(Clone)]
struct Dialer {
    servers: Option<ApiServers>,
    tcp: HttpConnector,
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (servers, connecting) = (self.servers.clone(), self.tcp.call(uri));
        Box::pin(async move {
            let stream = connecting.await?;
            if let Some(servers) = servers {
                servers.track(stream.inner())?;
            }
            Ok(stream)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{io::AsyncReadExt as _, net::TcpListener};

    use super::*;

    #[test]
    fn a_node_leaves_a_server_whose_disk_is_full() {
        let [first, second] =
            ["10.0.0.1:6443", "10.0.0.2:6443"].map(|text| text.parse::<SocketAddr>().unwrap());
        let servers = ApiServers::only(first);
        servers.set_first(second);
        let status = |outage| -> kube::core::Status {
            let error = naru_model::ApiError::StoreUnavailable { message: "any text".into(), outage };
            serde_json::from_value(json!(error.to_status())).unwrap()
        };
        servers.leave_if_full(&status(StoreOutage::NoLeader));
        assert_eq!(servers.known(), [first, second]);
        servers.leave_if_full(&status(StoreOutage::MemberDiskFull));
        assert_eq!(servers.known(), [second, first]);
        assert_eq!(servers.list(first.ip()), [first.to_string(), second.to_string()]);
    }

    #[tokio::test]
    async fn a_server_that_accepts_connections_but_completes_no_handshake_is_left() {
        let identity = rcgen::generate_simple_self_signed([SERVER_NAME.into()]).unwrap();
        let key = identity.signing_key.serialize_der().try_into().unwrap();
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(naru_trust::crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key);
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let mut roots = rustls::RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        let tls = naru_trust::tls_builder().with_root_certificates(roots).with_no_client_auth();

        let (frozen, alive) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        );
        let servers = ApiServers::only(frozen.local_addr().unwrap());
        servers.set_first(alive.local_addr().unwrap());
        let mut connector = Connector::new(tls, Some(&servers));
        let accept = async { acceptor.accept(alive.accept().await.unwrap().0).await };
        let (connected, _accepted) = tokio::join!(connector.call(Uri::from_static("https://unused")), accept);
        connected.unwrap();
        assert_eq!(servers.known()[0], alive.local_addr().unwrap());
    }

    #[tokio::test]
    async fn a_node_goes_to_another_server_and_remembers_all() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("servers");
        let (first, second) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        );
        let addresses = [first.local_addr().unwrap(), second.local_addr().unwrap()];
        std::fs::write(&file, format!("{}\n{}\n", addresses[1], addresses[0])).unwrap();
        let servers = ApiServers::open(Some(addresses[0]), file.clone());
        assert_eq!(servers.responding().await, Some(addresses[0]));
        let mut client = servers.connect().await.unwrap();
        servers.track(&client).unwrap();
        servers.leave();
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "the connection has ended");
        assert_eq!(servers.responding().await, Some(addresses[1]));
        servers.leave();
        assert_eq!(servers.responding().await, Some(addresses[0]));
        drop(first);
        assert_eq!(servers.responding().await, Some(addresses[1]));
        assert_eq!(*servers.addresses(), [addresses[1], addresses[0]], "the one that responds comes first");

        let slice = json!({
            "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.0.0.1"] }, { "addresses": ["10.0.0.2"] }],
            "ports": [{ "name": "https", "port": 6443 }],
        });
        let named = servers_of(&serde_json::from_value(slice).unwrap());
        servers.set(named.clone());
        servers.set(vec!["127.0.0.1:6443".parse().unwrap()]);
        assert_eq!(*ApiServers::open(None, file).addresses(), [addresses[0], named[0], named[1]]);
    }
}
