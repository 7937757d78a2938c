//! The data plane: addresses, names and connections of the pods of a node.
//!
//! A [`Network`] receives services and endpoints from the agent ([`Network::follow`]) and keeps the last state that it
//! was given. It listens on service addresses and node ports and hands each connection to an endpoint: by a function
//! call when the endpoint is a container of this process ([`Network::serve_locally`]), else over TCP or UDP. In network
//! mode `host`, the kernel does that instead ([`Network::forward_by_nftables`]).
//!
//! It also allocates pod addresses, resolves names as cluster DNS would, and decides what a pod may reach. Invariant: a
//! batch of updates is applied atomically, and open connections survive all updates. Only sockets and nftables rules
//! are updated in chunks, for a service with thousands of ports. Not here: Kubernetes credentials, network namespaces,
//! and what NetworkPolicies mean (`naru_model::network_policy`).
//!
//! The DNS server needs only the messages of `hickory-proto`, not the zones of `hickory-server`: records come from the table of
//! Services, and other queries are forwarded unchanged. The default Gateway and Ingresses are published on the host's own addresses
//! by sockets, not by nftables rules, so that no program of the host loses a port.

mod addresses; // Pod addresses.
mod canary; // A canary's share of guests' calls.
pub mod dns; // DNS on a socket, for Linux containers.
mod endpoint_checks; // Ejects dead and frozen endpoints.
mod feed; // Updates from the agent.
mod frontend; // One service port and its endpoints.
mod gateway_tokens; // Proofs that a request comes from a gateway.
mod hand_over; // Listening sockets that outlive this process.
mod health; // Health checks of load balancers.
mod listeners; // Listening sockets.
mod locality; // The preference for replicas on this node.
mod nftables; // Services that nftables forwards.
mod policies; // Enforces NetworkPolicies.
mod policy_rules; // nftables rules for NetworkPolicies.
mod reserved_ports; // The ports of the host's programs.
mod resolver; // Cluster names.
mod rules; // nftables rules for Services.
mod shares; // Which namespace pays.
mod sleepers; // Services that get endpoints when somebody connects.
mod split; // Divides requests by weight.
mod stale_tables; // Updates that could not be applied.
mod table; // Services, endpoints and frontends.
mod tcp; // Connections.
mod tenant_access; // The ports of nodes that tenants reach.
mod traffic; // Counts the requests of pods and Services.
mod udp; // Datagrams.
mod upstream_dns; // The DNS servers for names outside the cluster.
mod zone; // The names that one client sees.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    sync::{
        Arc, LazyLock, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use addresses::AddressPool;
use ahash::AHashMap;
use endpoint_checks::EndpointChecks;
use futures::future::BoxFuture;
use hand_over::HandOver;
use listeners::Listeners;
use naru_host_network::Namespace;
use naru_records::Period;
use naru_tasks::Supervisor;
use naru_telemetry::Telemetry;
use nftables::Nftables;
use parking_lot::{Mutex, RwLock};
use policies::Policies;
use resolver::Resolution;
use shares::{ListeningSockets, ProxySockets};
use sleepers::Sleepers;
use stale_tables::{StaleCause, StaleTables};
use table::{Change, Settings, Table};
use tokio::net::TcpStream;
use upstream_dns::UpstreamDns;

pub use addresses::AddressError;
pub use endpoint_checks::{EndpointWatch, Progress, WatchedBody};
pub use frontend::Frontend;
pub use gateway_tokens::gateway_token;
pub use hand_over::ListenerKeeper;
pub use locality::PendingRequest;
pub use nftables::RulesCheck;
pub use policies::PolicyError;
pub use reserved_ports::PortScanner;
pub use resolver::DnsView;
pub use rules::Family;
pub use sleepers::Choice;
pub use split::SplitSequence;
pub use table::{HostPort, Listen, Protocol};
pub use traffic::{ActiveRequest, Traffic};

/// A container of this process that takes connections without a TCP hop.
pub trait ServesConnections: Send + Sync + 'static {
    /// Serves the connection in the background. Returns it if the container has exited.
    fn serve(&self, stream: TcpStream) -> Result<(), TcpStream>;

    /// As [`ServesConnections::serve`], for a connection to a Service. Its requests also count for the Service, if the
    /// container can detect them. `wake_up` is what the connection has waited for.
    fn serve_for(
        &self,
        _service: &Arc<Traffic>,
        _wake_up: Option<Period>,
        stream: TcpStream,
    ) -> Result<(), TcpStream> {
        self.serve(stream)
    }

    /// Completes when the process that runs the container has shown that it is not frozen. Returns false if the container
    /// has exited. It must neither wait for a guest nor wake one.
    fn ping(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }
}

/// A UDP listener of a gateway. It only chooses Services: the proxy forwards the datagrams.
pub trait RoutesDatagrams: Send + Sync + 'static {
    /// The Service port for a new flow. `None` drops the datagram.
    fn choose(&self) -> Option<Arc<Frontend>>;

    /// Whether flows may stay with a Service port that was chosen earlier.
    fn has_backend(&self, backend: &Arc<Frontend>) -> bool;
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error("no such name: {0}")]
    NoSuchName(String),
    #[error("{name}: {reason}")]
    Failed { name: String, reason: String },
}

/// Why a host port cannot be forwarded to a pod.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostPortError {
    #[error("host port {0} is for SCTP, which needs nftables and the network mode `host`")]
    SctpUnsupported(u16),
    #[error("host port {0} is taken by another pod")]
    TakenByPod(u16),
    /// No socket can listen on the port, usually because another program has it.
    #[error("{0}")]
    Listen(String),
}

/// The destination of a pod's connection.
#[derive(Debug, Clone)]
pub enum Route {
    To(SocketAddr),
    /// An endpoint of a Service or of a host port: see [`Network::choose`].
    ToService(Arc<Frontend>),
    /// Pods may not connect to this address.
    Denied,
}

/// The data plane of one node. Clones share it.
#[derive(Clone, Default)]
pub struct Network {
    shared: Arc<NetworkInner>,
}

#[derive(Default)]
struct NetworkInner {
    table: RwLock<Table>,
    /// Containers of this process by the address they serve on.
    local: RwLock<AHashMap<SocketAddr, Arc<dyn ServesConnections>>>,
    /// Servers of this process that are reached on a port of the node, such as gateways.
    on_node: RwLock<AHashMap<u16, Arc<dyn ServesConnections>>>,
    /// The UDP listeners of gateways, by node port.
    udp_on_node: RwLock<AHashMap<u16, Arc<dyn RoutesDatagrams>>>,
    /// Locked while sockets are opened and closed, never over `.await`.
    listeners: Mutex<Listeners>,
    hand_over: HandOver,
    /// In network mode `host`: the node's address, and the cluster's address ranges per IP family.
    host: OnceLock<(Ipv4Addr, Vec<Family>)>,
    /// Not set while nftables cannot be used.
    nftables: OnceLock<Nftables>,
    /// Whether the last update of the nftables rules failed.
    is_nftables_outdated: AtomicBool,
    /// Whether guests may connect to link-local addresses.
    is_link_local_allowed: AtomicBool,
    pods: Mutex<AddressPool>,
    supervisor: Supervisor,
    /// Reports whether too few file descriptors are left for more connections. `None` if they are not tracked.
    is_short: Option<fn() -> bool>,
    /// The number of the newest stream of updates; older ones are ignored.
    feed: AtomicU64,
    sleepers: Sleepers,
    stale_tables: StaleTables,
    checks: EndpointChecks,
    sockets: ProxySockets,
    listening_sockets: ListeningSockets,
    upstream_dns: UpstreamDns,
    /// Locked for a look-up or a change, never over `.await`.
    policies: RwLock<Policies>,
    /// Network namespaces by pod address, for pods that have one.
    namespaces: Mutex<HashMap<Ipv4Addr, Namespace>>,
    /// The pods in whose network namespace the runtime listens for messages.
    queue_senders: Mutex<HashSet<IpAddr>>,
    /// Request counters by pod address.
    traffic: RwLock<AHashMap<IpAddr, Arc<Traffic>>>,
    telemetry: Telemetry,
}

impl Network {
    pub fn new() -> Self {
        Self::default()
    }

    /// A network whose listeners are run by `supervisor`. They refuse connections, and no more are opened, while `is_short` says
    /// that the process has too few file descriptors left.
    pub fn with(supervisor: Supervisor, is_short: fn() -> bool) -> Self {
        LazyLock::force(&traffic::START); // A pod that gets no request is idle from now on.
        let pods = Mutex::new(AddressPool::anywhere());
        Self {
            shared: Arc::new(NetworkInner {
                supervisor,
                is_short: Some(is_short),
                pods,
                ..NetworkInner::default()
            }),
        }
    }

    /// Makes the kernel of `node` forward connections to services and enforce NetworkPolicies from now on. To be called
    /// before the agent sends any. If it fails, it is retried as soon as there are policies.
    ///
    /// # Errors
    /// `nft` is missing, or this process may not use it.
    pub async fn forward_by_nftables(&self, node: Ipv4Addr, families: Vec<Family>) -> io::Result<()> {
        let _ = self.shared.host.set((node, families.clone()));
        if self.shared.nftables.set(Nftables::open(node, families).await?).is_err() {
            return Ok(());
        }
        let network = self.clone();
        self.supervisor().keep_endless("UDP flows", move || {
            let network = network.clone();
            async move {
                if let Some(nftables) = network.shared.nftables.get() {
                    nftables.end_flows().await;
                }
            }
        });
        Ok(())
    }

    /// Writes changed Services to nftables; returns the error, if any.
    async fn update_nftables(&self) -> Option<String> {
        let take = || self.shared.table.write().take_changes();
        let Some(nftables) = self.shared.nftables.get() else {
            take();
            return None;
        };
        let result = nftables.update(take).await;
        self.shared.is_nftables_outdated.store(result.is_err(), Relaxed);
        let message =
            result.err().map(|error| format!("services are out of date, because nftables refuses: {error}"));
        self.shared.stale_tables.set(StaleCause::ServiceRules, message.as_deref());
        let message = message?;
        tracing::warn!("{message}");
        Some(message)
    }

    /// Waits until there is a reason to call [`Self::repair_nftables`].
    pub async fn nftables_changed(&self) {
        match self.shared.nftables.get() {
            Some(nftables) => nftables.changed().await,
            None => std::future::pending().await,
        }
    }

    /// Writes the rules of NetworkPolicies and Services again if another program has changed or deleted them. `None` if
    /// this process has no rules yet.
    ///
    /// # Errors
    /// nftables cannot list its tables, or refuses the rules. The next call tries again.
    pub async fn repair_nftables(&self) -> io::Result<Option<RulesCheck>> {
        let Some(nftables) = self.shared.nftables.get() else { return Ok(None) };
        let Some(check) = nftables.check().await? else { return Ok(None) };
        // Policies come first, so that no Service leads to an unprotected pod.
        let errors = [self.enforce_policies().await, self.update_nftables().await];
        errors.into_iter().flatten().next().map_or(Ok(Some(check)), |error| Err(io::Error::other(error)))
    }

    /// Whether the Service proxy is forwarding connections correctly.
    fn is_proxy_healthy(&self) -> bool {
        !self.shared.is_nftables_outdated.load(Relaxed)
    }

    /// Removes the nftables rules for services.
    pub async fn close_nftables(&self) {
        if let Some(nftables) = self.shared.nftables.get() {
            nftables.close().await;
        }
    }

    pub fn supervisor(&self) -> &Supervisor {
        &self.shared.supervisor
    }

    /// What the node records of the requests that pass through it.
    pub fn telemetry(&self) -> &Telemetry {
        &self.shared.telemetry
    }

    /// Records the pod addresses in this file, and gives those of the last process to pods as late as possible. To be called
    /// before [`Network::set_pod_cidr`].
    ///
    /// # Errors
    /// If the file cannot be created or opened for writing. Only its creation needs disk space.
    pub fn record_addresses(&self, path: &Path) -> std::io::Result<()> {
        self.pods().open_record(path)
    }

    /// Allocates pod addresses from this range from now on.
    pub fn set_pod_cidr(&self, cidr: &str) -> Result<(), AddressError> {
        self.pods().set_range(cidr)
    }

    pub fn has_pod_cidr(&self) -> bool {
        self.pods().has_range()
    }

    /// Allocates a pod address, which stays in use until released.
    pub fn allocate(&self) -> Result<Ipv4Addr, AddressError> {
        self.pods().allocate()
    }

    /// Waits until the record of allocated addresses is on disk. To be called before a pod's address is reported: otherwise, another
    /// pod would get it after a loss of power, and with it the requests that other nodes still send there.
    pub async fn flush_addresses(&self) -> Result<(), AddressError> {
        let Some(file) = self.pods().record_file() else { return Ok(()) };
        let flushed = tokio::task::spawn_blocking(move || file.sync_data()).await;
        flushed.unwrap_or_else(|error| Err(error.into())).map_err(AddressError::Unrecorded)
    }

    /// Reserves the address of a pod that predates this process, until it is released.
    pub fn keep(&self, address: Ipv4Addr) {
        self.pods().keep(address);
    }

    pub fn release(&self, address: Ipv4Addr) {
        self.shared.traffic.write().remove(&address.into());
        self.shared.queue_senders.lock().remove(&address.into());
        self.end_policies(address);
        self.pods().release(address);
    }

    /// Makes DNS resolve `queue.naru.internal` for this pod, until its address is released.
    pub fn add_queue_sender(&self, address: IpAddr) {
        self.shared.queue_senders.lock().insert(address);
    }

    /// The node's primary address, which `hostNetwork` pods share.
    pub fn node_address(&self) -> Option<IpAddr> {
        self.table().settings.node_addresses.first().copied()
    }

    /// Whether a client with this address is on this host, or has an address of the cluster's own range, as pods do.
    pub fn is_local_client(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let mut families = self.shared.host.get().into_iter().flat_map(|(_, families)| families);
        if address.is_loopback() || families.any(|family| family.cluster.contains(&address)) {
            return true;
        }
        let table = self.table();
        table.settings.node_addresses.contains(&address)
            || table.settings.optional_addresses.contains(&address)
    }

    pub fn cluster_domain(&self) -> String {
        self.table().settings.cluster_domain.clone()
    }

    /// The CAs for the API server's certificate, in DER, if the API is served at `address`. `None` for all other
    /// addresses, and if the host's trusted CAs apply.
    pub fn api_ca_certs(&self, address: IpAddr) -> Option<Arc<Vec<Vec<u8>>>> {
        let table = self.table();
        let api = table.service("default", "kubernetes")?.service.as_ref()?;
        let is_api = api.cluster_ips.iter().any(|own| own.parse() == Ok(address));
        Some(table.settings.api_ca_certs.clone()).filter(|known| is_api && !known.is_empty())
    }

    /// Registers an in-process container, so that connections to `address` are handed to it by a function call.
    pub fn serve_locally(&self, address: SocketAddr, container: Arc<dyn ServesConnections>) {
        self.shared.local.write().insert(address, container);
    }

    /// Unregisters the in-process container. New connections to `address` use TCP again, and may be refused.
    pub fn stop_serving_locally(&self, address: SocketAddr) {
        self.shared.local.write().remove(&address);
    }

    /// Hands connections whose endpoint is this port of the node to `server` by a function call. `None` unregisters it.
    pub fn serve_node_port(&self, port: u16, server: Option<Arc<dyn ServesConnections>>) {
        let mut servers = self.shared.on_node.write();
        match server {
            Some(server) => _ = servers.insert(port, server),
            None => _ = servers.remove(&port),
        }
    }

    /// Replaces the UDP listeners of gateways. Each routes the datagrams whose endpoint is its port of the node.
    pub fn route_udp_node_ports(&self, listeners: AHashMap<u16, Arc<dyn RoutesDatagrams>>) {
        *self.shared.udp_on_node.write() = listeners;
    }

    /// The gateway's UDP listener at this endpoint.
    fn udp_gateway(&self, endpoint: SocketAddr) -> Option<Arc<dyn RoutesDatagrams>> {
        let listener = self.shared.udp_on_node.read().get(&endpoint.port()).cloned()?;
        self.table().settings.node_addresses.contains(&endpoint.ip()).then_some(listener)
    }

    pub fn local(&self, address: SocketAddr) -> Option<Arc<dyn ServesConnections>> {
        let local = self.shared.local.read().get(&address).cloned();
        local.or_else(|| {
            let on_node = self.shared.on_node.read();
            let server = on_node.get(&address.port())?;
            self.table().settings.node_addresses.contains(&address.ip()).then(|| Arc::clone(server))
        })
    }

    /// The endpoints of a Service's port, by name.
    pub fn service_port(
        &self,
        namespace: &str,
        name: &str,
        port: u16,
        protocol: Protocol,
    ) -> Option<Arc<Frontend>> {
        self.table().service_port(namespace, name, port, protocol)
    }

    /// The ports of a gateway's Service that this node does not serve on its host's addresses, each with its node port.
    pub fn closed_ports(&self, service: (&str, &str)) -> Vec<(u16, u16)> {
        let listeners = self.listeners();
        self.table().closed_ports(service, |listen| listeners.is_taken(listen))
    }

    pub fn frontend(&self, listen: Listen) -> Option<Arc<Frontend>> {
        self.table().frontend(listen)
    }

    /// Makes the node's DNS server the endpoint of the Service `kube-dns`. To be called before the agent sends it.
    pub fn set_dns_server(&self, address: SocketAddr) {
        self.shared.table.write().settings.dns_server = Some(address);
    }

    /// Whether `name` belongs to the cluster's DNS, with one of the pod's search domains or without.
    pub fn is_cluster_name(&self, view: &DnsView, name: &str) -> bool {
        self.with_zone(view.address, |zone| resolver::is_cluster_name(zone, view, name))
    }

    /// Resolves a name for a pod: in the cluster's DNS first, then with the servers of its stub domain or the host's resolver.
    pub async fn resolve(&self, view: &DnsView, name: &str) -> Result<Vec<IpAddr>, ResolveError> {
        let response = self.with_zone(view.address, |zone| resolver::resolve(zone, view, name));
        let outside = match response {
            Resolution::Addresses(addresses) => return Ok(addresses),
            Resolution::NoSuchName => Vec::new(),
            Resolution::Forward(outside) => outside,
        };
        for candidate in outside {
            let addresses = match self.shared.upstream_dns.stub_servers(&candidate) {
                // Boxed, so that all other look-ups stay small.
                Some(servers) => Box::pin(dns::query_addresses(&servers, &candidate)).await,
                None => query_host(&candidate).await,
            };
            if !addresses.is_empty() {
                return Ok(addresses);
            }
        }
        Err(ResolveError::NoSuchName(name.to_owned()))
    }

    /// Whether the node has addresses of the network mode `host`, each of which has an IPv6 counterpart.
    pub fn is_on_host(&self) -> bool {
        self.shared.host.get().is_some()
    }

    /// The destination of a connection from the pod at `own` to `address`.
    pub fn route(&self, own: IpAddr, protocol: Protocol, address: SocketAddr) -> Route {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let frontend = self.frontend(Listen { address, protocol });
        // A node port on 127.0.0.1 is for the host's users; for a pod that is its own address.
        if let Some(frontend) = frontend.filter(|_| !is_localhost(address.ip())) {
            return Route::ToService(frontend);
        }
        if address.ip() == own || is_localhost(address.ip()) || address.ip().is_unspecified() {
            return Route::To(SocketAddr::new(own, address.port()));
        }
        if self.may_reach(address.ip()) { Route::To(address) } else { Route::Denied }
    }

    /// Lets guests connect to link-local addresses, where clouds hand out the credentials of the host.
    pub fn allow_link_local(&self) {
        self.shared.is_link_local_allowed.store(true, Relaxed);
    }

    /// Whether a pod must connect to the Service's address instead of an endpoint, so that this process can count its
    /// requests for scale-to-zero or an autoscaler. Without root, this process cannot listen on ports below 1024, and
    /// counts nothing there.
    pub fn must_count(&self, frontend: &Frontend, listen: Listen) -> bool {
        frontend.is_counted() && self.listeners().has(listen)
    }

    /// Forwards a host port to a pod.
    ///
    /// # Errors
    /// The port is taken, by another pod or another program, or nothing here forwards its protocol.
    pub fn open_host_port(&self, host: HostPort, target: SocketAddr) -> Result<(), HostPortError> {
        if host.protocol == Protocol::Sctp && self.shared.nftables.get().is_none() {
            return Err(HostPortError::SctpUnsupported(host.port));
        }
        let listens = {
            let mut table = self.shared.table.write();
            if table.has_host_port(host) {
                return Err(HostPortError::TakenByPod(host.port));
            }
            table.set_host_port(host, target)
        };
        let failed = self.listen().into_iter().find(|(listen, _)| listens.contains(listen));
        let Some((_, message)) = failed else { return Ok(()) };
        self.close_host_port(host, target);
        Err(HostPortError::Listen(message))
    }

    pub fn close_host_port(&self, host: HostPort, target: SocketAddr) {
        self.shared.table.write().remove_host_port(host, target);
        self.listen();
    }

    /// Updates nftables for opened or closed host ports that the kernel forwards itself: those of SCTP.
    pub async fn forward_host_ports(&self) {
        self.update_nftables().await;
    }

    /// Closes all listeners, unless they are handed over. Established connections stay open.
    pub fn close(&self) {
        if !self.is_handed_over() {
            self.listeners().close(self);
        }
        self.stop_serving_probes();
    }

    /// Pods may reach each other, services, nodes, and addresses outside the host. Of the loopback addresses, which the
    /// host's own services trust, they may reach only the cluster's block.
    fn may_reach(&self, address: IpAddr) -> bool {
        match address {
            _ if naru_host_network::is_link_local(address) => self.shared.is_link_local_allowed.load(Relaxed),
            IpAddr::V4(address) if address.is_loopback() => {
                let block = |address: Ipv4Addr| u32::from(address) >> 18;
                let own = self
                    .pods()
                    .sample()
                    .filter(|own| own.is_loopback() && block(*own) != block(Ipv4Addr::LOCALHOST));
                own.is_some_and(|own| block(own) == block(address))
            }
            IpAddr::V6(address) => !address.is_loopback(),
            IpAddr::V4(_) => true,
        }
    }

    /// Applies a batch of changes and reconciles the listeners. Returns the errors for ports that could not be bound.
    fn commit(&self, settings: Option<Settings>, changes: Vec<Change>) -> Vec<String> {
        {
            let mut table = self.shared.table.write();
            match settings {
                Some(settings) => table.replace(settings, changes),
                None => table.apply(changes),
            }
        }
        self.listen().into_iter().map(|(_, message)| message).collect()
    }

    fn listen(&self) -> Vec<(Listen, String)> {
        // Under the listeners' lock, so that of two reconciliations the later one sees the later table.
        let mut listeners = self.listeners();
        let changed = self.shared.table.write().take_listens();
        listeners.reconcile(self, changed, self.shared.nftables.get().is_some())
    }

    fn is_short_of_descriptors(&self) -> bool {
        self.shared.is_short.is_some_and(|is_short| is_short())
    }

    fn table(&self) -> parking_lot::RwLockReadGuard<'_, Table> {
        self.shared.table.read()
    }

    fn pods(&self) -> parking_lot::MutexGuard<'_, AddressPool> {
        self.shared.pods.lock()
    }

    fn listeners(&self) -> parking_lot::MutexGuard<'_, Listeners> {
        self.shared.listeners.lock()
    }
}

/// The addresses that the host's resolver library finds for a name.
async fn query_host(name: &str) -> Vec<IpAddr> {
    let found = tokio::net::lookup_host((name, 0)).await;
    // The resolver has no error kind for "no such name"; other errors are rare and self-explanatory.
    let found = found.inspect_err(|error| tracing::debug!(name, %error, "the host does not resolve a name"));
    let mut addresses: Vec<_> = found.into_iter().flatten().map(|address| address.ip()).collect();
    addresses.dedup();
    addresses
}

fn is_localhost(address: IpAddr) -> bool {
    address == IpAddr::V4(Ipv4Addr::LOCALHOST) || address == IpAddr::V6(std::net::Ipv6Addr::LOCALHOST)
}

#[cfg(test)]
mod tests;
