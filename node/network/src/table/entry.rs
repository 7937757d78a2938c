//! One Service with its endpoints, and the frontends that it needs.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ipnet::{IpNet, Ipv4Net};
use naru_model::loopback::{self, Block};
use naru_protocol::dataplane::{Endpoint, EndpointSlice, Service, SliceKey};

use super::{FrontendKey, Listen, Protocol, Settings, is_counted, key_of, parsed, published};
use crate::{
    frontend::{CanaryShare, Frontend, Inside, Targets},
    health::LocalEndpoints,
    traffic::{Traffic, counted_address},
};

#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub service: Option<Service>,
    pub(super) slices: HashMap<SliceKey, EndpointSlice>,
    pub(super) frontend_keys: Vec<FrontendKey>,
    /// The frontends of a headless Service, by port. It has no cluster IP to look them up by.
    pub(super) headless: HashMap<(u16, Protocol), Arc<Frontend>>,
    /// The addresses of the host at which the Service is not served, because the port is reserved.
    pub(super) reserved: Vec<Listen>,
    /// The Service's request counters.
    pub(super) traffic: Arc<Traffic>,
}

impl Entry {
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.slices.values().flat_map(|slice| &slice.endpoints)
    }

    pub(crate) fn slices(&self) -> impl Iterator<Item = &EndpointSlice> {
        self.slices.values()
    }

    pub(super) fn derive(&mut self, settings: &Settings) -> Vec<(FrontendKey, Targets)> {
        let mut derived = Vec::new();
        let mut headless = std::mem::take(&mut self.headless);
        self.reserved.clear();
        self.traffic.set_records_remote_pods(self.slices.values().any(|slice| slice.records_requests));
        let Some(service) = &self.service else { return derived };
        if service.r#type == "ExternalName" {
            return derived;
        }
        let wakes_up = self.slices.values().any(|slice| slice.wakes_up);
        let sleeper = wakes_up.then(|| Arc::new(key_of(service)));
        let is_counted = self.slices.values().any(is_counted);
        let canary = (service.canary_percent > 0).then(|| {
            let (namespace, name) = (key_of(service).namespace, service.canary.clone());
            Arc::new(CanaryShare { namespace, name, percent: service.canary_percent })
        });
        let affinity = (service.session_affinity == "ClientIP").then(|| {
            let seconds = u64::try_from(service.session_affinity_seconds).ok().filter(|seconds| *seconds > 0);
            Duration::from_secs(seconds.unwrap_or(10_800))
        });
        let clients_inside =
            (service.external_traffic_policy == "Local").then(|| clients_inside(service, settings));
        let outside_addresses = outside_addresses(service, settings);
        let published = published::addresses(service, settings);
        let backends = Backends::new(self.slices.values(), settings);
        // The node serves `kube-dns` itself, unless users run a DNS server behind it.
        let is_dns =
            service.key.as_ref().is_some_and(|key| key.name == "kube-dns" && key.namespace == "kube-system");
        let dns_server = settings.dns_server.filter(|_| is_dns && self.endpoints().next().is_none());
        for port in &service.ports {
            let Some(protocol) = Protocol::parse(&port.protocol) else { continue };
            let targets = |policy: &str| Targets {
                endpoints: match dns_server.filter(|server| u32::from(server.port()) == port.port) {
                    Some(server) => [server].into(),
                    None => backends.usable(&port.name, protocol, policy == "Local").into(),
                },
                affinity,
                sleeper: sleeper.clone(),
                is_counted: is_counted && protocol != Protocol::Sctp, // Only the kernel forwards SCTP.
                ..Targets::default()
            };
            if service.cluster_ips.is_empty() {
                let key = (port.port as u16, protocol);
                let frontend = headless.remove(&key);
                let frontend = frontend.unwrap_or_else(|| Arc::new(Frontend::new(&self.traffic)));
                // Only gateways use this frontend; traffic policy and sleeping have no effect for headless Services.
                frontend.set(Targets { sleeper: None, ..targets("Cluster") });
                self.headless.insert(key, frontend);
            }
            let mut internal = targets(&service.internal_traffic_policy);
            internal.canary = canary.clone().filter(|_| protocol == Protocol::Tcp);
            let local = backends.usable(&port.name, protocol, true).into_iter();
            // A terminating pod is no endpoint while another node has a ready one.
            internal.local =
                local.filter(|endpoint| internal.endpoints.binary_search(endpoint).is_ok()).collect();
            for address in parsed::<IpAddr>(&service.cluster_ips) {
                let address = SocketAddr::new(address, port.port as u16);
                let targets = internal.in_family(address);
                derived.push((FrontendKey::Service(Listen { address, protocol }), targets));
            }
            let external = || {
                let outside = targets(&service.external_traffic_policy);
                // Each node has the gateway. The first one keeps the connection, and sees the client's address.
                let is_gateway = outside.endpoints.iter().any(|endpoint| {
                    u32::from(endpoint.port()) == port.node_port
                        && settings.node_addresses.contains(&endpoint.ip())
                });
                let clients = clients_inside.clone().filter(|_| !is_gateway);
                let inside =
                    clients.map(|clients| Inside { clients, endpoints: targets("Cluster").endpoints });
                Targets { inside, ..outside }.refuse_strangers()
            };
            if port.node_port != 0 {
                derived.push((FrontendKey::NodePort(port.node_port as u16, protocol), external()));
            }
            for (address, sources) in &outside_addresses {
                let (address, sources) = (SocketAddr::new(*address, port.port as u16), Arc::clone(sources));
                let targets = Targets { sources, ..external().in_family(address) }.refuse_strangers();
                // A pod with `hostNetwork` serves at its node's address itself. A listener there would connect to itself.
                if targets.has(address) {
                    continue;
                }
                let listen = Listen { address, protocol };
                if settings.node_addresses.contains(&address.ip()) && settings.reserved.contains(listen) {
                    self.reserved.push(listen);
                } else {
                    derived.push((FrontendKey::Service(listen), targets));
                }
            }
            for address in published.iter().filter(|_| protocol == Protocol::Tcp) {
                let targets = Targets { sources: sources(service, *address, settings), ..external() };
                let address = SocketAddr::new(*address, port.port as u16);
                derived.push((FrontendKey::Published(Listen { address, protocol }), targets));
            }
        }
        if service.health_check_node_port != 0 {
            let port = service.health_check_node_port as u16;
            let is_here = |endpoint: &&Endpoint| endpoint.ready && endpoint.node_name == settings.node_name;
            // A pod with two addresses is in two slices.
            let pods: BTreeSet<_> = self
                .endpoints()
                .filter(is_here)
                .filter_map(|endpoint| endpoint.addresses.first()?.parse().ok())
                .map(counted_address)
                .collect();
            let health = LocalEndpoints { service: key_of(service), count: pods.len() };
            let node = settings.node_addresses.first().into_iter();
            let targets = Targets {
                endpoints: node.map(|node| SocketAddr::new(*node, port)).collect(),
                health: Some(Arc::new(health)),
                ..Targets::default()
            };
            derived.push((FrontendKey::NodePort(port, Protocol::Tcp), targets));
        }
        derived
    }
}

/// The endpoints of a service by port. They are read once for all of its ports, since there may be thousands.
struct Backends<'a> {
    settings: &'a Settings,
    /// EndpointSlice ports by name and protocol.
    by_port: HashMap<(&'a str, Protocol), Vec<SlicePort>>,
}

/// A port of a slice, with the endpoints that the slice's ports share.
struct SlicePort {
    backends: Arc<[Backend]>,
    number: u16,
}

/// An endpoint that may take connections.
struct Backend {
    address: IpAddr,
    is_ready: bool,
    /// Whether the endpoint is on this node.
    is_local: bool,
}

impl<'a> Backends<'a> {
    fn new(slices: impl Iterator<Item = &'a EndpointSlice> + Clone, settings: &'a Settings) -> Self {
        // Connections that can wait for a new pod need not risk a terminating one.
        let can_wait = slices.clone().any(|slice| slice.wakes_up);
        let mut by_port: HashMap<_, Vec<_>> = HashMap::new();
        for slice in slices {
            let backends = slice.endpoints.iter().filter_map(|endpoint| {
                let is_last_resort = endpoint.serving && !can_wait;
                (endpoint.ready || is_last_resort).then_some(())?;
                Some(Backend {
                    // Only the first address of an endpoint counts, as for kube-proxy.
                    address: endpoint.addresses.first()?.parse::<IpAddr>().ok()?.to_canonical(),
                    is_ready: endpoint.ready,
                    is_local: endpoint.node_name == settings.node_name,
                })
            });
            let backends: Arc<[Backend]> = backends.collect();
            for port in &slice.ports {
                let Some(protocol) = Protocol::parse(&port.protocol) else { continue };
                let port_endpoints = by_port.entry((port.name.as_str(), protocol)).or_default();
                port_endpoints.push(SlicePort { backends: Arc::clone(&backends), number: port.port as u16 });
            }
        }
        Self { settings, by_port }
    }

    /// The endpoints for new connections: the ready ones or, if there are none, those that still serve although they are
    /// terminating or their node counts as lost. So a rollout of a single pod drops nothing.
    fn usable(&self, port: &str, protocol: Protocol, only_local: bool) -> Vec<SocketAddr> {
        let port_endpoints = self.by_port.get(&(port, protocol)).into_iter().flatten();
        let all = port_endpoints.flat_map(|port| port.backends.iter().map(|backend| (backend, port.number)));
        let (mut ready, mut ending) = (BTreeSet::new(), BTreeSet::new());
        for (backend, number) in all.filter(|(backend, _)| !only_local || backend.is_local) {
            let endpoint = self.settings.locate(SocketAddr::new(backend.address, number));
            if self.settings.allows(endpoint) {
                if backend.is_ready { &mut ready } else { &mut ending }.insert(endpoint);
            }
        }
        Vec::from_iter(if ready.is_empty() { ending } else { ready })
    }
}

/// The address range of the Service's cluster. `None` for a headless Service.
fn cluster_range(service: &Service) -> Option<Ipv4Net> {
    parsed::<IpAddr>(&service.cluster_ips).filter_map(loopback::ipv4).find_map(Block::of).map(Block::range)
}

/// The Service's load balancer addresses and `externalIPs`, each with its allowed source ranges.
///
/// Users choose `externalIPs`, so addresses in the cluster's range are ignored: they belong to other Services and to
/// pods.
fn outside_addresses(service: &Service, settings: &Settings) -> BTreeMap<IpAddr, Arc<[IpNet]>> {
    let cluster = cluster_range(service).filter(|_| !settings.is_on_loopback());
    let is_outside = |address: &IpAddr| {
        cluster.is_some_and(|cluster| loopback::ipv4(*address).is_none_or(|own| !cluster.contains(&own)))
    };
    let external = parsed(&service.external_ips).filter(is_outside).map(|address| (address, Arc::default()));
    let balanced =
        parsed(&service.load_balancer_ips).map(|address| (address, sources(service, address, settings)));
    let mut addresses: BTreeMap<_, _> = external.collect();
    addresses.extend(balanced);
    addresses
}

/// The clients to which `externalTrafficPolicy` does not apply: pods of the cluster, and programs on this host. The
/// latter have one of the host's addresses, or the one to which they connect.
fn clients_inside(service: &Service, settings: &Settings) -> Arc<[IpNet]> {
    let cluster = cluster_range(service);
    let twin = cluster.and_then(loopback::ipv6_range).map(IpNet::from);
    let localhost = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
    let ranges = [cluster.map(IpNet::from), twin, Some(localhost.into())].into_iter().flatten();
    let own = settings.node_addresses.iter().copied().chain(parsed(&service.load_balancer_ips));
    ranges.chain(own.map(IpNet::from)).collect()
}

/// The allowed source ranges for the load balancer at `address`.
fn sources(service: &Service, address: IpAddr, settings: &Settings) -> Arc<[IpNet]> {
    let mut sources: Vec<IpNet> = parsed(&service.load_balancer_source_ranges).collect();
    // A host program that connects to a local address also has it as its source address.
    if settings.node_addresses.iter().any(|node| sources.iter().any(|source| source.contains(node))) {
        sources.push(address.into());
    }
    sources.into()
}
