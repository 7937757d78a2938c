//! The state of the data plane: services, their endpoints, and the frontends of their ports.
//!
//! Nothing here opens a socket. Invariant: look-ups see all updates of a batch or none, because a batch is applied under
//! one lock.

mod budget; // The limits of a namespace.
mod entry; // One Service, and the frontends that it needs.
mod published; // Ports of Services on the host's own addresses.
mod settings; // The node and the cluster.
#[cfg(test)]
pub(super) mod tests;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use ahash::AHashMap;
use budget::{Budgets, Cost};
use naru_protocol::dataplane::{EndpointSlice, Service, ServiceKey, SliceKey, UnavailablePort};
use naru_telemetry::TrafficSample;

use super::{
    frontend::{Frontend, Targets},
    nftables::Update,
    traffic::counted_address,
};

pub(super) use entry::Entry;
pub(super) use settings::Settings;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    /// Supported only between Linux containers, and only with nftables forwarding.
    Sctp,
}

impl Protocol {
    pub(super) const ALL: [Self; 3] = [Self::Tcp, Self::Udp, Self::Sctp];

    /// The protocol, as `nft` names it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }
}

/// An address and a protocol to listen on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Listen {
    pub address: SocketAddr,
    pub protocol: Protocol,
}

/// A change that the agent has sent.
#[derive(Debug, Clone)]
pub(super) enum Change {
    Service(Service),
    NoService(ServiceKey),
    Slice(EndpointSlice),
    NoSlice(SliceKey),
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) settings: Settings,
    services: AHashMap<ServiceKey, Entry>,
    /// The service of each slice, as deletions name only the slice.
    slices: HashMap<SliceKey, ServiceKey>,
    frontends: AHashMap<FrontendKey, Arc<Frontend>>,
    /// Services that lack a frontend because another one has its address and port. Users choose external addresses freely.
    displaced: BTreeSet<(String, String)>,
    budgets: Budgets,
    /// The addresses of terminating endpoints, each with the number of times that slices list it.
    terminating: AHashMap<IpAddr, usize>,
    /// Services with published ports.
    published: BTreeSet<(String, String)>,
    /// Changes not yet applied to nftables.
    for_nftables: PendingChanges,
    /// Changes not yet applied to the listeners.
    for_listeners: PendingChanges,
}

/// The maximum number of ports applied in one batch. More would delay other changes: the kernel needs 50 ms for this
/// many.
const PIECE: usize = 1000;

/// Frontend changes that are not applied yet.
#[derive(Debug, Default)]
struct PendingChanges {
    /// The changed frontends by Service. The key for host ports is `None`.
    changed: HashMap<Option<ServiceKey>, HashSet<FrontendKey>>,
    /// Whether everything must be applied again.
    is_whole: bool,
}

impl PendingChanges {
    /// Takes all frontends (and returns true), or the next [`PIECE`] of the changed ones. The smallest services come
    /// first, and only those larger than a batch are split, so that none waits for a service with thousands of ports.
    fn take(&mut self, all: &AHashMap<FrontendKey, Arc<Frontend>>) -> (bool, Vec<FrontendKey>) {
        if self.is_whole {
            *self = Self::default();
            return (true, all.keys().copied().collect());
        }
        let mut services: Vec<_> = std::mem::take(&mut self.changed).into_iter().collect();
        services.sort_by_key(|(service, changed)| (service.is_some(), changed.len()));
        let mut taken = Vec::new();
        for (service, changed) in services {
            if taken.len() + changed.len() <= PIECE {
                taken.extend(changed);
                continue;
            }
            let mut rest = changed.into_iter();
            if taken.is_empty() {
                taken.extend(rest.by_ref().take(PIECE));
            }
            self.changed.insert(service, rest.collect());
        }
        (false, taken)
    }
}

/// The address or port of a frontend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum FrontendKey {
    Service(Listen),
    NodePort(u16, Protocol),
    HostPort(HostPort),
    Published(Listen),
}

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// How to bind a listening socket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SocketRules {
    /// Whether other nodes of this host listen on the same address.
    pub is_shared: bool,
    /// Whether to tolerate that the address is already in use.
    pub is_best_effort: bool,
    /// Whether programs of the host come first, also while they restart.
    pub is_published: bool,
}

/// Addresses whose sockets may have to change.
#[derive(Debug)]
pub(super) struct Listens {
    /// Whether the list is complete, so that all other sockets must be closed.
    pub is_whole: bool,
    pub listens: HashSet<Listen>,
}

/// A host port that is forwarded to one pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// `None` means all of the node's addresses.
    pub ip: Option<IpAddr>,
    pub port: u16,
    pub protocol: Protocol,
}

/// The pods with one address, as EndpointSlices name them.
#[derive(Debug, Default)]
pub(super) struct PodsAtAddress {
    /// Namespaces and names. There are several if pods share the node's address (`hostNetwork`), or if a user's slice
    /// claims the address; that must not take the request counts away from the real pod.
    pub names: BTreeSet<(String, String)>,
    /// Whether all connections to their Services pass a node's proxy, which counts them.
    pub are_counted: bool,
}

impl Table {
    /// Replaces the whole table. Anything not in `changes` is dropped.
    pub(super) fn replace(&mut self, settings: Settings, changes: Vec<Change>) {
        let (mut services, mut slices) = (HashSet::new(), HashSet::new());
        for change in &changes {
            match change {
                Change::Service(service) => _ = services.insert(key_of(service)),
                Change::Slice(slice) => _ = slices.insert(slice_key(slice)),
                Change::NoService(_) | Change::NoSlice(_) => {}
            }
        }
        let gone_slices =
            self.slices.keys().filter(|key| !slices.contains(key)).cloned().map(Change::NoSlice);
        let gone_services = self
            .services
            .iter()
            .filter(|(key, entry)| entry.service.is_some() && !services.contains(key))
            .map(|(key, _)| Change::NoService(key.clone()));
        let mut all: Vec<_> = gone_slices.chain(gone_services).collect();
        all.extend(changes);
        self.settings = Settings {
            dns_server: self.settings.dns_server,
            reserved: self.settings.reserved.clone(),
            ..settings
        };
        self.apply(all);
        // Local traffic policies depend on the node's name.
        let keys: BTreeSet<_> = self.services.keys().map(sort_key).collect();
        self.derive_all(keys);
        self.mark_all_pending();
    }

    pub(super) fn set_reserved(&mut self, reserved: Arc<crate::reserved_ports::ReservedPorts>) {
        self.settings.reserved = reserved;
        let is_external =
            |service: &&Service| !service.external_ips.is_empty() || !service.load_balancer_ips.is_empty();
        let external =
            self.services().filter(is_external).map(|service| sort_key(&key_of(service))).collect();
        self.derive_all(external);
    }

    /// Marks everything as pending for nftables and the listeners.
    pub(super) fn mark_all_pending(&mut self) {
        self.for_nftables.is_whole = true;
        self.for_listeners.is_whole = true;
    }

    pub(super) fn apply(&mut self, changes: Vec<Change>) {
        let mut dirty = BTreeSet::new();
        for change in changes {
            let key = match change {
                Change::Service(service) => {
                    let key = key_of(&service);
                    self.set_published(&key, service.is_published || !service.host_addresses.is_empty());
                    let entry = self.services.entry(key.clone()).or_default();
                    entry.traffic.set_name(format!("{}/{}", key.namespace, key.name));
                    entry.service = Some(service);
                    key
                }
                Change::NoService(key) => {
                    self.set_published(&key, false);
                    self.services.entry(key.clone()).or_default().service = None;
                    key
                }
                Change::Slice(slice) => {
                    let (slice_key, key) = (slice_key(&slice), slice.service.clone().unwrap_or_default());
                    self.detach_slice(&slice_key, &mut dirty);
                    self.slices.insert(slice_key.clone(), key.clone());
                    for address in terminating_addresses(&slice) {
                        *self.terminating.entry(address).or_default() += 1;
                    }
                    self.services.entry(key.clone()).or_default().slices.insert(slice_key, slice);
                    key
                }
                Change::NoSlice(slice_key) => {
                    self.detach_slice(&slice_key, &mut dirty);
                    continue;
                }
            };
            dirty.insert(sort_key(&key));
        }
        self.derive_all(dirty);
    }

    pub(super) fn service(&self, namespace: &str, name: &str) -> Option<&Entry> {
        let key = ServiceKey { namespace: namespace.to_owned(), name: name.to_owned() };
        self.services.get(&key).filter(|entry| entry.service.is_some())
    }

    /// The frontend of a Service's port.
    pub(super) fn service_port(
        &self,
        namespace: &str,
        name: &str,
        port: u16,
        protocol: Protocol,
    ) -> Option<Arc<Frontend>> {
        let entry = self.service(namespace, name)?;
        let Some(address) = entry.service.as_ref()?.cluster_ips.first() else {
            return entry.headless.get(&(port, protocol)).cloned();
        };
        let address = SocketAddr::new(address.parse().ok()?, port);
        self.frontend(Listen { address, protocol })
    }

    pub(super) fn services(&self) -> impl Iterator<Item = &Service> {
        self.services.values().filter_map(|entry| entry.service.as_ref())
    }

    pub(super) fn frontend(&self, listen: Listen) -> Option<Arc<Frontend>> {
        self.keys_at(listen).find_map(|frontend_key| self.frontends.get(&frontend_key).cloned())
    }

    /// The keys of the frontends that an address may belong to. The first that exists wins.
    fn keys_at(&self, listen: Listen) -> impl Iterator<Item = FrontendKey> {
        let ip = listen.address.ip();
        let is_node = self.settings.node_addresses.contains(&ip) || ip == LOCALHOST;
        let (port, protocol) = (listen.address.port(), listen.protocol);
        let host = FrontendKey::HostPort(HostPort { ip: Some(ip), port, protocol });
        let node_listens = [
            FrontendKey::HostPort(HostPort { ip: None, port, protocol }),
            FrontendKey::NodePort(port, protocol),
        ];
        let node_listens = node_listens.into_iter().filter(move |_| is_node);
        [FrontendKey::Service(listen), host]
            .into_iter()
            .chain(node_listens)
            .chain([FrontendKey::Published(listen)])
    }

    /// The Service with this address and port, as `NAMESPACE/NAME`.
    pub(super) fn service_at(&self, listen: Listen) -> Option<String> {
        let frontend_key = FrontendKey::Service(listen);
        let (key, _) = self.services.iter().find(|(_, entry)| entry.frontend_keys.contains(&frontend_key))?;
        Some(format!("{}/{}", key.namespace, key.name))
    }

    /// The reports for Services that have no frontends, because they exceed the budget of their namespace.
    pub(super) fn over_budget(&self) -> Vec<UnavailablePort> {
        self.budgets.reports()
    }

    /// Sets a host port's target. Returns the addresses at which the port is served.
    pub(super) fn set_host_port(&mut self, host: HostPort, target: SocketAddr) -> Vec<Listen> {
        let frontend = Frontend::default();
        frontend.set(Targets { endpoints: [target].into(), ..Targets::default() });
        self.frontends.insert(FrontendKey::HostPort(host), Arc::new(frontend));
        self.record(None, FrontendKey::HostPort(host));
        self.listens(FrontendKey::HostPort(host))
    }

    /// Removes the host port, only if it still forwards to `target`.
    pub(super) fn remove_host_port(&mut self, host: HostPort, target: SocketAddr) {
        let frontend_key = FrontendKey::HostPort(host);
        if self.frontends.get(&frontend_key).is_some_and(|frontend| frontend.has_endpoint(target)) {
            self.frontends.remove(&frontend_key);
            self.record(None, frontend_key);
        }
    }

    pub(super) fn has_host_port(&self, host: HostPort) -> bool {
        self.frontends.contains_key(&FrontendKey::HostPort(host))
    }

    /// Sockets that may have to be opened or closed since the last call.
    pub(super) fn take_listens(&mut self) -> Listens {
        let (is_whole, changed) = self.for_listeners.take(&self.frontends);
        Listens { is_whole, listens: changed.into_iter().flat_map(|changed| self.listens(changed)).collect() }
    }

    /// Whether [`Self::take_listens`] or [`Self::take_changes`] has more to return.
    pub(super) fn has_pending_changes(&self) -> bool {
        let pending = [&self.for_listeners, &self.for_nftables];
        pending.iter().any(|changes| changes.is_whole || !changes.changed.is_empty())
    }

    /// The socket that `listen` needs. A frontend without endpoints gets none, so that connections are refused, unless
    /// its Service is scaled to zero. With `has_nftables`, nftables forwards instead where possible.
    pub(super) fn wanted(&self, listen: Listen, has_nftables: bool) -> Option<SocketRules> {
        let accepts = |frontend_key: &FrontendKey| {
            self.frontends.get(frontend_key).is_some_and(|frontend| frontend.accepts())
        };
        let frontend_key = self.keys_at(listen).find(accepts)?;
        let ip = listen.address.ip();
        let is_host_port = matches!(frontend_key, FrontendKey::HostPort(_) | FrontendKey::Published(_));
        if listen.protocol == Protocol::Sctp || has_nftables && !is_host_port && self.is_for_nftables(listen)
        {
            return None;
        }
        Some(match frontend_key {
            // Pods need no listener, and a host without a route to the address can have none.
            FrontendKey::Service(_) => {
                SocketRules { is_shared: true, is_best_effort: !ip.is_loopback(), is_published: false }
            }
            // Other clusters and host programs share the host's localhost and its own addresses.
            FrontendKey::NodePort(..) | FrontendKey::HostPort(HostPort { ip: None, .. }) => {
                let is_best_effort = ip == LOCALHOST || self.settings.optional_addresses.contains(&ip);
                SocketRules { is_best_effort, ..SocketRules::default() }
            }
            FrontendKey::HostPort(_) => SocketRules::default(),
            FrontendKey::Published(_) => {
                SocketRules { is_shared: false, is_best_effort: true, is_published: true }
            }
        })
    }

    /// The socket addresses at which a frontend is served.
    fn listens(&self, frontend_key: FrontendKey) -> Vec<Listen> {
        let (port, protocol) = match frontend_key {
            FrontendKey::Service(listen) | FrontendKey::Published(listen) => return vec![listen],
            FrontendKey::HostPort(HostPort { ip: Some(ip), port, protocol }) => {
                return vec![Listen { address: SocketAddr::new(ip, port), protocol }];
            }
            FrontendKey::HostPort(HostPort { ip: None, port, protocol })
            | FrontendKey::NodePort(port, protocol) => (port, protocol),
        };
        let others = self.settings.node_addresses.iter().copied().filter(|address| *address != LOCALHOST);
        let addresses = others.chain([LOCALHOST]);
        addresses.map(|address| Listen { address: SocketAddr::new(address, port), protocol }).collect()
    }

    /// Takes the pending changes for nftables.
    pub(super) fn take_changes(&mut self) -> Update {
        let (is_whole, changed) = self.for_nftables.take(&self.frontends);
        Update {
            is_whole,
            ports: changed.into_iter().flat_map(|changed| self.nftables_ports(changed)).collect(),
        }
    }

    fn record(&mut self, service: Option<ServiceKey>, frontend_key: FrontendKey) {
        self.for_nftables.changed.entry(service.clone()).or_default().insert(frontend_key);
        self.for_listeners.changed.entry(service).or_default().insert(frontend_key);
    }

    /// Whether nftables can forward connections to `listen` without a listener. An endpoint at that same address is a
    /// gateway, which does need a listener.
    pub(super) fn is_for_nftables(&self, listen: Listen) -> bool {
        !listen.address.ip().is_loopback()
            && self.frontend(listen).is_none_or(|frontend| {
                frontend.targets().are_for_nftables() && !frontend.has_endpoint(listen.address)
            })
    }

    /// A frontend's ports with their endpoints, for nftables. Ports that nftables cannot forward get no endpoints.
    fn nftables_ports(&self, frontend_key: FrontendKey) -> Vec<(Listen, Targets)> {
        let is_for_listener = matches!(
            frontend_key,
            FrontendKey::HostPort(HostPort { protocol: Protocol::Tcp | Protocol::Udp, .. })
                | FrontendKey::Published(_)
        );
        let listens = if is_for_listener { Vec::new() } else { self.listens(frontend_key) };
        let targets =
            self.frontends.get(&frontend_key).map(|frontend| frontend.targets()).unwrap_or_default();
        let is_for_nftables = targets.are_for_nftables();
        let listens = listens.into_iter().filter(|listen| !listen.address.ip().is_loopback());
        let with_targets = listens.map(|listen| {
            let is_own = targets.has(listen.address);
            let is_for_nftables = is_for_nftables && !is_own;
            let targets =
                if is_for_nftables { targets.in_family(listen.address) } else { Targets::default() };
            (listen, targets)
        });
        with_targets.collect()
    }

    /// The pods behind Services, by the address under which their requests are counted. Users write slices, too, so each can
    /// only name pods of its own namespace.
    pub(super) fn pods_by_address(&self) -> HashMap<IpAddr, PodsAtAddress> {
        let mut pods = HashMap::<_, PodsAtAddress>::new();
        for (key, slice) in self.services.values().flat_map(|entry| &entry.slices) {
            let named = slice
                .endpoints
                .iter()
                .filter(|endpoint| !endpoint.pod_name.is_empty() && endpoint.pod_namespace == key.namespace);
            for endpoint in named {
                for address in parsed::<IpAddr>(&endpoint.addresses) {
                    let at_address = pods.entry(counted_address(address.to_canonical())).or_default();
                    at_address.names.insert((key.namespace.clone(), endpoint.pod_name.clone()));
                    at_address.are_counted |= is_counted(slice);
                }
            }
        }
        pods
    }

    pub(super) fn traffic_of_services(&self) -> Vec<TrafficSample> {
        let used = self.services.iter().filter(|(_, entry)| entry.traffic.counts().requests > 0);
        let labels =
            |key: &ServiceKey| vec![("namespace", key.namespace.clone()), ("service", key.name.clone())];
        used.map(|(key, entry)| entry.traffic.sample(labels(key))).collect()
    }

    pub(super) fn is_terminating(&self, address: IpAddr) -> bool {
        self.terminating.contains_key(&address)
    }

    fn detach_slice(&mut self, slice: &SliceKey, dirty: &mut BTreeSet<(String, String)>) {
        let Some(key) = self.slices.remove(slice) else { return };
        let removed = self.services.get_mut(&key).and_then(|entry| entry.slices.remove(slice));
        for address in removed.iter().flat_map(terminating_addresses) {
            if let Some(count @ 2..) = self.terminating.remove(&address) {
                self.terminating.insert(address, count - 1);
            }
        }
        dirty.insert(sort_key(&key));
    }

    fn derive_all(&mut self, keys: BTreeSet<(String, String)>) {
        // Services that were displaced come last, so that they take nothing away from the others.
        let (mut displaced, others): (BTreeSet<_>, _) =
            keys.into_iter().partition(|key| self.displaced.contains(key));
        if self.derive(others) {
            displaced.append(&mut self.displaced);
        }
        if self.derive(displaced) {
            let waiting = std::mem::take(&mut self.displaced);
            self.derive(waiting);
        }
        let fitting = self.budgets.fitting();
        self.derive(fitting);
    }

    /// Rebuilds the frontends of these Services. Returns whether any frontend was removed.
    fn derive(&mut self, keys: BTreeSet<(String, String)>) -> bool {
        // Remove all old frontends before adding new ones, so that an address may move from one service to another.
        let (mut kept, mut changed) = (HashMap::new(), Vec::<(ServiceKey, FrontendKey)>::new());
        self.displaced.retain(|key| !keys.contains(key));
        for (namespace, name) in &keys {
            let key = ServiceKey { namespace: namespace.clone(), name: name.clone() };
            let Some(entry) = self.services.get_mut(&key) else { continue };
            for frontend_key in entry.frontend_keys.drain(..) {
                changed.push((key.clone(), frontend_key));
                kept.extend(
                    self.frontends
                        .remove(&frontend_key)
                        .map(|frontend| ((key.clone(), frontend_key), frontend)),
                );
            }
            if entry.service.is_none() && entry.slices.is_empty() {
                self.services.remove(&key);
            }
        }
        for names in keys {
            let key = ServiceKey { namespace: names.0.clone(), name: names.1.clone() };
            let Some(entry) = self.services.get_mut(&key) else {
                self.budgets.release(&names);
                continue;
            };
            if !self.budgets.admit(&names, Cost::new(entry)) {
                entry.headless.clear();
                entry.reserved.clear();
                continue;
            }
            for (frontend_key, targets) in entry.derive(&self.settings) {
                if self.frontends.contains_key(&frontend_key) {
                    self.displaced.insert(sort_key(&key));
                    continue;
                }
                // Keep the round-robin position and session affinity.
                let frontend = kept.remove(&(key.clone(), frontend_key));
                let frontend = frontend.unwrap_or_else(|| Arc::new(Frontend::new(&entry.traffic)));
                frontend.set(targets);
                entry.frontend_keys.push(frontend_key);
                changed.push((key.clone(), frontend_key));
                self.frontends.insert(frontend_key, frontend);
            }
        }
        for (service, frontend_key) in changed {
            self.record(Some(service), frontend_key);
        }
        for gone in kept.values() {
            gone.set(Targets::default()); // Nobody waits for its endpoints any more.
        }
        !kept.is_empty()
    }
}

pub(super) fn parsed<T: std::str::FromStr>(texts: &[String]) -> impl Iterator<Item = T> {
    texts.iter().filter_map(|text| text.trim().parse().ok())
}

fn key_of(service: &Service) -> ServiceKey {
    service.key.clone().unwrap_or_default()
}

fn slice_key(slice: &EndpointSlice) -> SliceKey {
    slice.key.clone().unwrap_or_default()
}

/// Whether the requests to the slice's Service have to be counted.
fn is_counted(slice: &EndpointSlice) -> bool {
    slice.wakes_up || slice.counts_requests
}

fn terminating_addresses(slice: &EndpointSlice) -> impl Iterator<Item = IpAddr> {
    let terminating = slice.endpoints.iter().filter(|endpoint| endpoint.terminating);
    terminating.filter_map(|endpoint| endpoint.addresses.first()?.parse::<IpAddr>().ok())
}

fn sort_key(key: &ServiceKey) -> (String, String) {
    (key.namespace.clone(), key.name.clone())
}
