//! Uses node addresses as load balancer addresses, if the nodes are hosts that are reachable from outside.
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
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use naru_model::{
    Object as _,
    loopback::{self, Block},
    pod::is_node_ready,
};

use super::{addresses, ports, requested_address, wants_balancer};
use crate::framework::{Cache, Change, decoded};

/// Kubernetes' label for nodes that load balancers leave out.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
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
}

/// The Service (`NAMESPACE/NAME`) that holds each combination of address, protocol and port.
type Owners = HashMap<(Ipv4Addr, (String, i32)), String>;

impl Host {
    fn of(node: &Node, cluster: Block) -> Option<Self> {
        if node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED)) {
            return None;
        }
        let all = node.status.as_ref()?.addresses.iter().flatten();
        let address: Ipv4Addr =
            all.filter(|of| of.type_ == "InternalIP").find_map(|of| of.address.parse().ok())?;
        let is_outside = !address.is_loopback() && !cluster.range().contains(&address);
        let agent =
            node.status.as_ref()?.daemon_endpoints.as_ref().and_then(|all| all.kubelet_endpoint.as_ref());
        let agent_port = agent.map(|agent| agent.port);
        is_outside.then(|| Self {
            name: node.name().to_owned(),
            address,
            agent_port,
            is_ready: is_node_ready(node),
        })
    }
}

/// Whether a change of a Node or an EndpointSlice may change the addresses of a Service.
pub fn are_changed(change: &Change<'_>, cluster: Block, cache: &Cache) -> bool {
    if change.is::<Node>() {
        let mut states =
            change.states().map(|entry| decoded::<Node>(entry).and_then(|node| Host::of(&node, cluster)));
        let (new, old) = (states.next().flatten(), states.next().flatten());
        return new != old || change.is_deleted;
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
    addresses(service)
        .into_iter()
        .filter_map(loopback::ipv4)
        .any(|address| !cluster.range().contains(&address))
}

/// Assigns node addresses to each Service, keyed by uid, or gives the reason why it gets none. Services that need the
/// cluster's load balancer range are omitted.
///
/// On a port conflict, a Service that already holds its ports keeps them; otherwise the oldest wins.
pub fn share(
    services: &[Arc<Service>],
    cluster: Block,
    cache: &Cache,
) -> HashMap<String, Result<Vec<IpAddr>, String>> {
    let hosts: Vec<_> = cache.list::<Node>(None).filter_map(|node| Host::of(&node, cluster)).collect();
    let api = cache.get::<EndpointSlice>("default", "kubernetes");
    let api_ports: Vec<_> =
        api.iter().flat_map(|api| api.ports.iter().flatten()).filter_map(|of| of.port).collect();
    let mut wanting: Vec<_> =
        services.iter().filter(|service| wants_balancer(service) && has_ipv4(service)).collect();
    wanting.sort_by_cached_key(|service| {
        (!has_address(service, cluster), service.metadata.creation_timestamp.clone())
    });
    let (mut owners, mut shares) = (Owners::new(), HashMap::new());
    for service in wanting {
        let is_wanted = |host: &&Host| {
            requested_address(service).is_none_or(|requested| requested.parse() == Ok(host.address))
        };
        let wanted: Vec<_> = hosts.iter().filter(is_wanted).collect();
        if !wanted.is_empty() {
            let claimed = claim(service, &wanted, &api_ports, &mut owners);
            shares.insert(service.uid().to_owned(), claimed.map(|()| serving(service, wanted, cache)));
        }
    }
    shares
}

/// Gives the Service all of its ports on these nodes, or none.
fn claim(service: &Service, hosts: &[&Host], api_ports: &[i32], owners: &mut Owners) -> Result<(), String> {
    let mut claims = Vec::new();
    for (protocol, port) in ports(service) {
        let rejection = |owner: &str| format!("port {port}/{protocol} of the nodes belongs to {owner}");
        // A Service must not lock administrators out, or partition the cluster.
        match (protocol.as_str(), port) {
            ("TCP", 22) => return Err(rejection("SSH")),
            ("TCP", _) if api_ports.contains(&port) => return Err(rejection("the API server")),
            ("TCP", _) if hosts.iter().any(|node| node.agent_port == Some(port)) => {
                return Err(rejection("a node agent"));
            }
            ("UDP", 4789) => return Err(rejection("the tunnel between them")),
            _ if NODE_PORTS.contains(&port) => return Err(rejection("the range of node ports")),
            _ => {}
        }
        for host in hosts {
            let claim = (host.address, (protocol.clone(), port));
            if let Some(owner) = owners.get(&claim) {
                return Err(rejection(&format!("the Service {owner}")));
            }
            claims.push(claim);
        }
    }
    let name = format!("{}/{}", service.namespace(), service.name());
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
        let ready = endpoints.filter(|of| of.conditions.as_ref().and_then(|is| is.ready) != Some(false));
        nodes.extend(ready.filter_map(|endpoint| endpoint.node_name.clone()));
    }
    nodes
}

/// Whether nodes route external traffic to local endpoints only.
fn is_local(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

fn has_ipv4(service: &Service) -> bool {
    service.spec.iter().flat_map(|spec| spec.ip_families.iter().flatten()).any(|family| family == "IPv4")
}
