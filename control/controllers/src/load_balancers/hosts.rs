//! Uses floating addresses or node addresses as load balancer addresses, if the nodes are hosts that are reachable from outside.
//!
//! A port of these addresses belongs to one Service, also on nodes that its status does not name at the moment. So a node that fails
//! or comes back moves no port from one Service to another.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr},
    ops::RangeInclusive,
    sync::Arc,
};

use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use naru_model::{
    Object as _,
    load_balancer::EXCLUDED,
    loopback::{self, Block},
    pod::is_node_ready,
};
use naru_routing::{MANAGED_BY, floating_address};

use super::{addresses, entrances::Entrances, ports, requested_address, wants_balancer};
use crate::framework::{Cache, Change, decoded};

const SERVICE_NAME: &str = "kubernetes.io/service-name";
const SLICES: &str = "endpointslices.discovery.k8s.io";
const NODE_PORTS: RangeInclusive<i32> = 30_000..=32_767;

/// A node with an address outside the cluster's address block.
#[derive(PartialEq, Eq)]
struct Host {
    name: String,
    address: Ipv4Addr,
    /// The port on which the agent serves logs and exec.
    agent_port: Option<i32>,
    is_ready: bool,
    /// Whether the node is cordoned, as for a drain.
    is_unschedulable: bool,
}

/// The addresses that a Service gets.
pub struct Share {
    pub addresses: Vec<IpAddr>,
    /// Whether nodes also serve it while `addresses` leaves them out.
    pub is_on_all_nodes: bool,
}

/// The Service (`NAMESPACE/NAME`) that holds each combination of address, protocol and port.
type Owners = HashMap<(IpAddr, (String, i32)), String>;

impl Host {
    fn of(node: &Node, cluster: Block) -> Option<Self> {
        if node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED)) {
            return None;
        }
        let all = node.status.as_ref()?.addresses.iter().flatten();
        let address: Ipv4Addr = all
            .filter(|address| address.type_ == "InternalIP")
            .find_map(|address| address.address.parse().ok())?;
        let is_outside = !address.is_loopback() && !cluster.range().contains(&address);
        let agent =
            node.status.as_ref()?.daemon_endpoints.as_ref().and_then(|all| all.kubelet_endpoint.as_ref());
        let agent_port = agent.map(|agent| agent.port);
        is_outside.then(|| Self {
            name: node.name().to_owned(),
            address,
            agent_port,
            is_ready: is_node_ready(node),
            is_unschedulable: node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)),
        })
    }
}

/// Whether a change of a Node, a Lease or an EndpointSlice may change the addresses of a Service.
pub fn are_changed(change: &Change<'_>, cluster: Block, cache: &Cache) -> bool {
    if change.is::<Node>() {
        let mut states =
            change.states().map(|entry| decoded::<Node>(entry).and_then(|node| Host::of(&node, cluster)));
        let (new, old) = (states.next().flatten(), states.next().flatten());
        return new != old || change.is_deleted;
    }
    if change.is::<Lease>() {
        let is_renewal = change.previous.is_some() && !change.is_deleted;
        return !is_renewal && change.entry.key.namespace() == floating_address::NAMESPACE;
    }
    if !change.is::<EndpointSlice>() {
        return false;
    }
    let name = change.entry.meta.labels.get(SERVICE_NAME);
    let service = name.and_then(|name| cache.get::<Service>(change.entry.key.namespace(), name));
    service.is_some_and(|service| is_local(&service) && has_address(&service, cluster))
}

/// Whether the Service's status has an address outside the cluster's address block.
pub fn has_address(service: &Service, cluster: Block) -> bool {
    let is_outside =
        |address| loopback::ipv4(address).is_none_or(|address| !cluster.range().contains(&address));
    addresses(service).into_iter().any(is_outside)
}

/// Assigns floating addresses or else node addresses to each Service, keyed by uid, or gives the reason why it gets none. Services that need the
/// cluster's load balancer range are omitted.
///
/// On a port conflict, a Service that already holds the port there keeps it; otherwise the oldest wins.
pub fn share(
    services: &[Arc<Service>],
    cluster: Block,
    entrances: &Entrances,
    cache: &Cache,
) -> HashMap<String, Result<Share, String>> {
    let hosts: Vec<_> = cache.list::<Node>(None).filter_map(|node| Host::of(&node, cluster)).collect();
    let api = cache.get::<EndpointSlice>("default", "kubernetes");
    let api_ports: Vec<_> =
        api.iter().flat_map(|api| api.ports.iter().flatten()).filter_map(|port| port.port).collect();
    let leases = cache.entries(floating_address::LEASES, Some(floating_address::NAMESPACE));
    let floating: Vec<_> = leases.filter_map(|lease| floating_address::of_lease(lease.key.name())).collect();
    let mut wanting: Vec<_> = services.iter().filter(|service| wants_balancer(service)).collect();
    wanting.sort_by_cached_key(|service| {
        let is_floating = addresses(service).iter().any(|address| floating.contains(address));
        (!is_floating, !has_address(service, cluster), service.metadata.creation_timestamp.clone())
    });
    let holders =
        wanting.iter().map(|service| &***service).filter(|service| entrances.conflict(service).is_none());
    let (mut owners, mut shares) = (held_ports(holders, &hosts), HashMap::new());
    for service in wanting {
        if let Some((port, owner)) = entrances.conflict(service) {
            let is_outside = |requested: &str| {
                requested.parse::<Ipv4Addr>().ok().is_none_or(|address| !cluster.range().contains(&address))
            };
            if !(hosts.is_empty() && floating.is_empty()) && requested_address(service).is_none_or(is_outside)
            {
                let why =
                    format!("port {port}/TCP of the nodes and of floating addresses is reserved for {owner}");
                shares.insert(service.uid().to_owned(), Err(why));
            }
            continue;
        }
        if let Some(claimed) = claim_floating(service, &floating, &api_ports, &mut owners) {
            let share = |addresses| Share { addresses, is_on_all_nodes: false };
            shares.insert(service.uid().to_owned(), claimed.map(share));
            continue;
        }
        let is_wanted = |host: &&Host| {
            has_family(service, host.address.into())
                && requested_address(service).is_none_or(|requested| requested.parse() == Ok(host.address))
        };
        let wanted: Vec<_> = hosts.iter().filter(is_wanted).collect();
        if !wanted.is_empty() {
            let claimed = claim(service, &wanted, &api_ports, &mut owners);
            // With the policy `Local`, a pod in the node's network may be about to listen on the port itself.
            let is_on_all_nodes =
                requested_address(service).is_none() && (!is_local(service) || is_of_gateway(service));
            let share = |()| Share { addresses: serving(service, wanted, cache), is_on_all_nodes };
            shares.insert(service.uid().to_owned(), claimed.map(share));
        }
    }
    shares
}

/// The ports that Services have now: first on the addresses in their status, then on the other nodes that go with those. A Service
/// that requests other addresses therefore takes them from nobody. Admission keeps it from adding another's port to its own.
fn held_ports<'a>(services: impl Iterator<Item = &'a Service> + Clone, hosts: &[Host]) -> Owners {
    let node_addresses: Vec<IpAddr> = hosts.iter().map(|host| host.address.into()).collect();
    let on_all_nodes = services.clone().filter(|service| {
        requested_address(service).is_none()
            && addresses(service).iter().any(|address| node_addresses.contains(address))
    });
    let named = services.map(|service| (service, addresses(service)));
    let mut owners = Owners::new();
    for (service, addresses) in named.chain(on_all_nodes.map(|service| (service, node_addresses.clone()))) {
        for port in ports(service) {
            for address in &addresses {
                owners.entry((*address, port.clone())).or_insert_with(|| full_name(service));
            }
        }
    }
    owners
}

fn full_name(service: &Service) -> String {
    format!("{}/{}", service.namespace(), service.name())
}

/// Gives the Service its ports on a floating address of each of its IP families, preferably the ones that it has. `None`
/// if the Service needs the nodes' addresses instead.
fn claim_floating(
    service: &Service,
    floating: &[IpAddr],
    api_ports: &[i32],
    owners: &mut Owners,
) -> Option<Result<Vec<IpAddr>, String>> {
    let name = full_name(service);
    let conflict = |address: IpAddr| {
        ports(service).into_iter().find_map(|(protocol, port)| {
            let owner = match owners.get(&(address, (protocol.clone(), port))).filter(|owner| **owner != name)
            {
                Some(owner) => format!("the Service {owner}"),
                None if protocol == "TCP" && api_ports.contains(&port) => "the API server".into(),
                None => return None,
            };
            Some(format!("port {port}/{protocol} of the floating address {address} belongs to {owner}"))
        })
    };
    let is_usable = |address: &IpAddr| floating.contains(address) && has_family(service, *address);
    let chosen = if let Some(requested) = requested_address(service) {
        let requested = requested.parse().ok().filter(is_usable)?;
        if let Some(conflict) = conflict(requested) {
            return Some(Err(conflict));
        }
        vec![requested]
    } else {
        // The node with the address may have no endpoint. Every node is an endpoint of a gateway.
        if is_local(service) && !is_of_gateway(service) {
            return None;
        }
        let free = |is_ipv4: bool| {
            let all = addresses(service).into_iter().chain(floating.iter().copied()).filter(is_usable);
            all.filter(|address| address.is_ipv4() == is_ipv4).find(|address| conflict(*address).is_none())
        };
        let (ipv4, ipv6) = (free(true), free(false));
        // A Service with both families must not lose its IPv4 clients.
        if has_family(service, Ipv4Addr::UNSPECIFIED.into()) { ipv4 } else { ipv6 }?;
        ipv4.into_iter().chain(ipv6).collect()
    };
    for address in &chosen {
        owners.extend(ports(service).into_iter().map(|port| ((*address, port), name.clone())));
    }
    Some(Ok(chosen))
}

/// Gives the Service all of its ports on these nodes, or none.
fn claim(service: &Service, hosts: &[&Host], api_ports: &[i32], owners: &mut Owners) -> Result<(), String> {
    let (name, mut claims) = (full_name(service), Vec::new());
    for (protocol, port) in ports(service) {
        let rejection = |owner: &str| format!("port {port}/{protocol} of the nodes belongs to {owner}");
        // A Service must not lock administrators out, or partition the cluster.
        match (protocol.as_str(), port) {
            ("TCP", 22) => return Err(rejection("SSH")),
            ("TCP", _) if api_ports.contains(&port) => return Err(rejection("the API server")),
            ("TCP", _) if hosts.iter().any(|node| node.agent_port == Some(port)) => {
                return Err(rejection("a node agent"));
            }
            ("UDP", 4789 | 10272) => return Err(rejection("the tunnel between them")),
            _ if NODE_PORTS.contains(&port) => return Err(rejection("the range of node ports")),
            _ => {}
        }
        for host in hosts {
            let claim = (host.address.into(), (protocol.clone(), port));
            if let Some(owner) = owners.get(&claim).filter(|owner| **owner != name) {
                return Err(rejection(&format!("the Service {owner}")));
            }
            claims.push(claim);
        }
    }
    owners.extend(claims.into_iter().map(|claim| (claim, name.clone())));
    Ok(())
}

/// The addresses of the nodes that can serve clients now. If none can, all are kept: the Service may just be asleep.
fn serving(service: &Service, mut hosts: Vec<&Host>, cache: &Cache) -> Vec<IpAddr> {
    let mut prefer = |is_better: &dyn Fn(&Host) -> bool| {
        if hosts.iter().any(|host| is_better(host)) {
            hosts.retain(|host| is_better(host));
        }
    };
    prefer(&|host| host.is_ready);
    if is_local(service) {
        let nodes = nodes_with_endpoints(service, cache);
        prefer(&|host| nodes.contains(&host.name));
    }
    prefer(&|host| !host.is_unschedulable);
    let addresses: BTreeSet<_> = hosts.iter().map(|host| IpAddr::from(host.address)).collect();
    addresses.into_iter().collect()
}

fn nodes_with_endpoints(service: &Service, cache: &Cache) -> BTreeSet<String> {
    let slices = cache.entries(SLICES, Some(service.namespace()));
    let own =
        slices.filter(|entry| entry.meta.labels.get(SERVICE_NAME).is_some_and(|name| name == service.name()));
    let mut nodes = BTreeSet::new();
    for slice in own.filter_map(decoded::<EndpointSlice>) {
        let endpoints = slice.endpoints.iter().flatten();
        let ready =
            endpoints.filter(|endpoint| endpoint.conditions.as_ref().and_then(|is| is.ready) != Some(false));
        nodes.extend(ready.filter_map(|endpoint| endpoint.node_name.clone()));
    }
    nodes
}

/// Whether nodes route external traffic to local endpoints only.
fn is_local(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

fn is_of_gateway(service: &Service) -> bool {
    let manager = service.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY.0));
    manager.is_some_and(|manager| manager == MANAGED_BY.1)
}

/// Whether the Service has the IP family of `address`.
fn has_family(service: &Service, address: IpAddr) -> bool {
    let wanted = if address.is_ipv4() { "IPv4" } else { "IPv6" };
    service.spec.iter().flat_map(|spec| spec.ip_families.iter().flatten()).any(|family| family == wanted)
}
