//! The routes to the pods of one other node. They are the only record of the chosen [`Way`], which so outlasts the runtime.
//!
//! No pod gets the first or the last address of a range. On a segment, the last one always has a direct route, and the
//! first one takes the tunnel unless the way is [`Way::Direct`]. So probes can try both without moving any traffic.
//!
//! Each range also has an "unreachable" fallback route. When an interface goes down, the kernel removes its routes, and this
//! host would otherwise respond in place of the other one, since the cluster's whole range is local.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::{
    NodeRange,
    netlink::{Hop, HostRoute},
};

/// The way of unencrypted IPv4 packets to the pods of a host on the same segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Tunnel,
    Direct,
    /// The direct route, which has lost a probe.
    InDoubt,
}

/// The interfaces that may carry packets to a node, by their indexes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Interfaces {
    /// The one that reaches the node without a router.
    pub segment: Option<u32>,
    pub tunnel: Option<u32>,
}

/// The interface of the route to exactly this range.
pub fn interface_to(range: IpNet, routes: &[HostRoute]) -> Option<u32> {
    routes.iter().filter(|route| route.range == range).find_map(|route| Some(route.hop?.interface))
}

/// The way that these routes take to a node on the interface `segment`. Without a route, that is the tunnel.
pub fn way_to(node: NodeRange, segment: u32, routes: &[HostRoute]) -> Way {
    if interface_to(node.pods.into(), routes) != Some(segment) {
        Way::Tunnel
    } else if interface_to(single(node.pods.network()), routes).is_some() {
        Way::InDoubt
    } else {
        Way::Direct
    }
}

/// As [`way_to`]. `None` if there is no choice: the node is behind a router, or there is no tunnel.
pub fn chosen_way(node: NodeRange, routes: &[HostRoute]) -> Option<Way> {
    interface_to(single(node.pods.broadcast()), routes).map(|segment| way_to(node, segment, routes))
}

/// The routes to a node, for each range the fallback route first. `way` counts only if there are both interfaces.
pub fn routes_to(node: NodeRange, interfaces: Interfaces, way: Way, has_ipv6: bool) -> Vec<HostRoute> {
    let Interfaces { segment, tunnel } = interfaces;
    let through = |range: IpNet, interface: u32| {
        let gateway: IpAddr = match range {
            IpNet::V4(_) => node.address.into(),
            IpNet::V6(_) => next_hop_v6(node.address).into(),
        };
        HostRoute { range, hop: Some(Hop { gateway, interface }) }
    };
    let ipv4 = if way == Way::Tunnel { tunnel.or(segment) } else { segment.or(tunnel) };
    let mut routes = Vec::new();
    for (range, interface) in node.pod_ranges().zip([ipv4, tunnel]).take(1 + usize::from(has_ipv6)) {
        routes.push(HostRoute { range, hop: None });
        routes.extend(interface.map(|interface| through(range, interface)));
    }
    if let Some((segment, tunnel)) = segment.zip(tunnel) {
        routes.push(through(single(node.pods.broadcast()), segment));
        routes.extend((way == Way::InDoubt).then(|| through(single(node.pods.network()), tunnel)));
    }
    routes
}

/// The IPv6 next hop in a tunnel. No interface has this address: for VXLAN, a neighbour entry maps it to the node's MAC
/// address.
pub fn next_hop_v6(node: Ipv4Addr) -> Ipv6Addr {
    let [high, low] = [0, 2].map(|at| u16::from_be_bytes([node.octets()[at], node.octets()[at + 1]]));
    Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, high, low)
}

/// The range of one address.
pub fn single(address: Ipv4Addr) -> IpNet {
    IpAddr::V4(address).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::tests::node;

    const SEGMENT: u32 = 2;
    const BOTH: Interfaces = Interfaces { segment: Some(SEGMENT), tunnel: Some(9) };

    fn other() -> NodeRange {
        node("10.0.0.2", "10.5.64.0/18")
    }

    /// Fallback routes are left out.
    fn routed(interfaces: Interfaces, way: Way, has_ipv6: bool) -> Vec<String> {
        let routes = routes_to(other(), interfaces, way, has_ipv6).into_iter();
        let with_hop = routes.filter_map(|route| route.hop.map(|hop| (route.range, hop)));
        with_hop.map(|(range, hop)| format!("{range} via {} dev {}", hop.gateway, hop.interface)).collect()
    }

    #[test]
    fn probes_have_routes_of_their_own_and_ipv6_always_takes_the_tunnel() {
        let (direct, tunnel) = ("10.5.64.0/18 via 10.0.0.2 dev 2", "10.5.64.0/18 via 10.0.0.2 dev 9");
        let (first, last) = ("10.5.64.0/32 via 10.0.0.2 dev 9", "10.5.127.255/32 via 10.0.0.2 dev 2");
        let ipv6 = "fd6e:6172:7500::a05:4000/114 via fe80::a00:2 dev 9";
        assert_eq!(routed(BOTH, Way::Tunnel, false), [tunnel, last]);
        assert_eq!(routed(BOTH, Way::Direct, true), [direct, ipv6, last]);
        assert_eq!(routed(BOTH, Way::InDoubt, false), [direct, last, first]);
        assert_eq!(routed(Interfaces { segment: None, ..BOTH }, Way::Direct, true), [tunnel, ipv6]);
        assert_eq!(routed(Interfaces { tunnel: None, ..BOTH }, Way::Tunnel, true), [direct]);
    }

    #[test]
    fn the_routes_record_the_way_to_a_node() {
        for way in [Way::Tunnel, Way::Direct, Way::InDoubt] {
            assert_eq!(chosen_way(other(), &routes_to(other(), BOTH, way, true)), Some(way));
        }
        assert_eq!(way_to(other(), SEGMENT, &[]), Way::Tunnel);
        // An older release has left a direct route, and none for probes.
        let old = routes_to(other(), Interfaces { tunnel: None, ..BOTH }, Way::Direct, false);
        assert_eq!((way_to(other(), SEGMENT, &old), chosen_way(other(), &old)), (Way::Direct, None));
    }

    #[test]
    fn this_host_never_responds_for_another() {
        let ranges = ["10.5.64.0/18", "fd6e:6172:7500::a05:4000/114"];
        let unreachable = ranges.map(|range| HostRoute { range: range.parse().unwrap(), hop: None });
        assert_eq!(routes_to(other(), Interfaces::default(), Way::Tunnel, true), unreachable);
        assert!(unreachable.iter().all(|route| routes_to(other(), BOTH, Way::Tunnel, true).contains(route)));
    }
}
