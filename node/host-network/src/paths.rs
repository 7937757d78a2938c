//! Keeps probing the paths to other nodes' pods, and chooses between the tunnel and the direct route.
//!
//! Clouds put hosts on one segment, but drop packets with addresses that they have not given out. So packets take the tunnel
//! until a probe has passed the direct route. Other networks carry those addresses, but their firewalls were never opened for
//! the tunnel. So a direct route that loses probes gives way only to a tunnel that passes one, and not when a host is down.
//!
//! Nodes need not agree: a probe's response takes the other node's route, so each node notices when its own choice does not
//! work with that of the other, whichever release that runs. Packets that must be encrypted have only one way.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use futures::future::{join_all, try_join};
use ipnet::IpNet;
use naru_model::loopback::Block;

use crate::{
    NetworkError, NodeRange, PathFault, Peers,
    hosts::tunnel_name,
    netlink::{HostRoute, Netlink},
    node_routes::{Way, chosen_way, interface_to, single},
    peers::{Protection, is_public},
    probe::probe,
    wireguard,
};

/// The reason of a [`PathProblem`] that the node has found in itself or in the Nodes, and not by lost probes.
pub const ENCRYPTION_UNAVAILABLE: &str = "EncryptionUnavailable";
/// A path that works is probed in one of this many rounds, and any other in each.
const ROUNDS_PER_CHECK: u64 = 5;
/// The number of failed probes in a row from which a fault is reported.
const REPORT_AFTER: u32 = 5;

/// The results of a node's probes of the other nodes.
#[derive(Debug, Default)]
pub struct Paths {
    round: u64,
    /// The fault of each failing path and the number of its failures in a row, by the address of the other node.
    faults: BTreeMap<Ipv4Addr, (PathFault, u32)>,
}

/// The reason and the message of a node's condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathProblem {
    pub reason: &'static str,
    pub message: String,
}

/// The result of one probe of a node to whose pods this host has a route.
#[derive(Debug, Clone, Copy)]
pub struct RoutedNode {
    pub address: Ipv4Addr,
    pub fault: Option<PathFault>,
    pub is_encrypted: bool,
    /// Whether that node or this one has a public address.
    pub is_public: bool,
}

impl Paths {
    /// Makes the next round probe all nodes.
    pub fn recheck_all(&mut self) {
        self.round = 0;
    }

    /// Runs one round of probes, which takes some seconds at most. Returns the changes for
    /// [`HostNetwork::reroute_nodes`](crate::HostNetwork::reroute_nodes).
    pub async fn probe(&mut self, peers: &Peers) -> Result<Vec<(NodeRange, Way)>, NetworkError> {
        self.faults.retain(|address, _| peers.nodes().any(|node| node.address == *address));
        let mut due = peers.others.clone();
        if !self.round.is_multiple_of(ROUNDS_PER_CHECK) {
            due.retain(|(node, _)| self.faults.contains_key(&node.address));
        }
        self.round += 1;
        if due.is_empty() {
            return Ok(Vec::new());
        }
        let routes = Netlink::open()?.host_routes().await?;
        let probes: Vec<_> =
            due.iter().map(|&(node, protection)| observe(peers.own, node, protection, &routes)).collect();
        let mut changes = Vec::new();
        for ((node, _), (way, fault)) in due.into_iter().zip(join_all(probes).await) {
            self.record(node.address, fault);
            changes.extend(way.map(|way| (node, way)));
        }
        Ok(changes)
    }

    /// Names the addresses of the nodes whose pods have been out of reach for a while, and says what to do.
    pub fn problem(&self) -> Option<PathProblem> {
        let mut lasting = BTreeMap::<_, Vec<_>>::new();
        for (address, (fault, _)) in self.faults.iter().filter(|(_, (_, count))| *count >= REPORT_AFTER) {
            lasting.entry(*fault).or_default().push(*address);
        }
        let sentences: Vec<_> = lasting
            .iter()
            .map(|(fault, nodes)| format!("{}: {}", fault.describe(nodes), fault.advice()))
            .collect();
        let is_blocking = lasting.keys().any(|fault| fault.prevents_encryption());
        let reason = if is_blocking { ENCRYPTION_UNAVAILABLE } else { "ProbesLost" };
        (!sentences.is_empty()).then(|| PathProblem { reason, message: sentences.join("; ") })
    }

    fn record(&mut self, node: Ipv4Addr, fault: Option<PathFault>) {
        let failures = self.faults.remove(&node).map_or(0, |(_, failures)| failures);
        self.faults.extend(fault.map(|fault| (node, (fault, failures.saturating_add(1)))));
    }
}

/// Probes one node. Returns the way that its packets should take from now on, if that changes, and the fault.
async fn observe(
    own: NodeRange,
    node: NodeRange,
    protection: Protection,
    routes: &[HostRoute],
) -> (Option<Way>, Option<PathFault>) {
    let first = async || probe(own.pods.network(), node.pods.network()).await.err();
    let last = async || probe(own.pods.broadcast(), node.pods.broadcast()).await.err();
    let fault = match (protection, interface_to(node.pods.into(), routes), chosen_way(node, routes)) {
        (Protection::Blocked(fault), ..) => Some(fault),
        (Protection::Encrypted(_), None, _) if wireguard::is_missing() => Some(PathFault::NoWireGuard),
        (Protection::Encrypted(_), None, _) => Some(PathFault::WireGuardDown),
        (Protection::Encrypted(_), Some(interface), _) => {
            first().await.map(|fault| in_wireguard(fault, interface, node.pods.into()))
        }
        (Protection::Cleartext, _, None) => first().await,
        (Protection::Cleartext, _, Some(way)) => {
            let (next, fault) = choose(way, last, first).await;
            return ((next != way).then_some(next), fault);
        }
    };
    (None, fault)
}

/// The next way to a node on the same segment, and its fault. `direct` and `tunnel` send a probe each.
async fn choose<Direct, Tunnel>(
    way: Way,
    direct: impl Fn() -> Direct,
    tunnel: impl Fn() -> Tunnel,
) -> (Way, Option<PathFault>)
where
    Direct: Future<Output = Option<PathFault>>,
    Tunnel: Future<Output = Option<PathFault>>,
{
    if way == Way::Direct {
        let fault = direct().await;
        return (if fault.is_some() { Way::InDoubt } else { Way::Direct }, fault);
    }
    // A direct route that works must not wait for the timeout of a tunnel that does not.
    let faults = try_join(async { direct().await.ok_or(()) }, async { Ok(tunnel().await) }).await;
    match (way, faults) {
        (_, Err(())) => (Way::Direct, None),
        (Way::Tunnel, Ok((_, in_tunnel))) => (way, in_tunnel),
        // The second attempt tells a network that drops the packets from a host that has only just come up.
        (_, Ok((_, None))) => (if direct().await.is_some() { Way::Tunnel } else { Way::Direct }, None),
        (_, Ok((fault, Some(_)))) => (way, Some(fault)),
    }
}

/// Explains the fault of a probe through the WireGuard interface with this index.
fn in_wireguard(fault: PathFault, interface: u32, pods: IpNet) -> PathFault {
    match fault {
        PathFault::NoResponse if wireguard::ranges_without_session(interface).contains(&pods) => {
            PathFault::NoHandshake
        }
        PathFault::NoResponse => PathFault::NoResponseInSession,
        other => other,
    }
}

/// Probes each node to whose pods this host has a route, once.
pub async fn probe_routed_nodes() -> Result<Vec<RoutedNode>, NetworkError> {
    let netlink = Netlink::open()?;
    let own: BTreeSet<_> = netlink.addresses().await?.into_iter().collect();
    let mut probes = Vec::new();
    let routes = netlink.host_routes().await?;
    for &route in &routes {
        let (IpNet::V4(pods), Some(hop)) = (route.range, route.hop) else { continue };
        let (IpAddr::V4(address), Some(cluster)) = (hop.gateway, Block::of(pods.network())) else { continue };
        // The tunnel has the first address of this node's range.
        let from = own.iter().find_map(|address| match address {
            IpAddr::V4(address) if cluster.pod_pool().iter().any(|pool| pool.contains(address)) => {
                Some(*address)
            }
            _ => None,
        });
        // A route to a single address only serves probes.
        let Some(from) = from.filter(|_| pods.prefix_len() < 32) else { continue };
        // While the direct route is in doubt, only the last address takes the way of pods' packets.
        let is_in_doubt = interface_to(single(pods.network()), &routes).is_some();
        let (from, to) =
            if is_in_doubt { (Ipv4Addr::UNSPECIFIED, pods.broadcast()) } else { (from, pods.network()) };
        let is_encrypted =
            wireguard::find(&netlink, cluster).await?.is_some_and(|found| found.index == hop.interface);
        let tunnel = netlink.find(&tunnel_name(cluster)).await?.and_then(|found| found.tunnel);
        let is_public = is_public(address) || tunnel.is_some_and(|tunnel| is_public(tunnel.address));
        probes.push(async move {
            let explain =
                |fault| if is_encrypted { in_wireguard(fault, hop.interface, route.range) } else { fault };
            let fault = probe(from, to).await.err().map(explain);
            RoutedNode { address, fault, is_encrypted, is_public }
        });
    }
    Ok(join_all(probes).await)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const LOST: Option<PathFault> = Some(PathFault::NoResponse);

    #[tokio::test]
    async fn packets_move_only_to_a_way_that_a_probe_has_passed() {
        let too_large = Some(PathFault::LargePacketsLost);
        for (way, direct, tunnel, expected) in [
            (Way::Tunnel, None, None, (Way::Direct, None)),
            (Way::Tunnel, LOST, None, (Way::Tunnel, None)),
            (Way::Tunnel, too_large, None, (Way::Tunnel, None)),
            (Way::Tunnel, too_large, LOST, (Way::Tunnel, LOST)),
            (Way::Direct, None, LOST, (Way::Direct, None)),
            (Way::Direct, LOST, None, (Way::InDoubt, LOST)),
            (Way::InDoubt, None, None, (Way::Direct, None)),
            (Way::InDoubt, LOST, None, (Way::Tunnel, None)),
            (Way::InDoubt, too_large, LOST, (Way::InDoubt, too_large)),
        ] {
            let chosen = choose(way, || ready(direct), || ready(tunnel)).await;
            assert_eq!(chosen, expected, "{way:?}, {direct:?}, {tunnel:?}");
        }
        assert_eq!(choose(Way::Tunnel, || ready(None), pending).await, (Way::Direct, None));
    }

    #[test]
    fn a_fault_is_reported_while_it_lasts() {
        let (mut paths, node) = (Paths::default(), Ipv4Addr::new(10, 0, 0, 2));
        for _ in 0..REPORT_AFTER {
            assert_eq!(paths.problem(), None);
            paths.record(node, LOST);
        }
        let problem = paths.problem().unwrap();
        assert!(problem.message.contains("to and from 10.0.0.2: let UDP port 4789"));
        assert_eq!(problem.reason, "ProbesLost");
        paths.record(node, Some(PathFault::NoKey));
        assert_eq!(paths.problem().unwrap().reason, ENCRYPTION_UNAVAILABLE);
        paths.record(node, None);
        assert_eq!(paths.problem(), None);
    }
}
