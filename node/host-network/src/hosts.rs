//! Connects the pods of other hosts.
//!
//! Each node has a range of pod addresses ([`NodeRange`]). The ranges of other nodes are routed through those nodes'
//! addresses. These routes are more specific than the cluster's own range on this host, and go:
//!
//! - through WireGuard if the packets must be encrypted ([`Peers`]), and nowhere if that is impossible
//! - directly for IPv4, if the other host is on the same segment, and a probe has passed that way ([`crate::Paths`])
//! - through a VXLAN tunnel otherwise, so that the network needs to know neither the addresses of pods nor IPv6
//!
//! VXLAN has a single interface, and no MAC learning: hardware addresses are derived from node addresses. The first address
//! of the node's own range, which no pod gets, is the source of packets that the host itself sends through either tunnel.
//!
//! The kernel keeps routes and tunnels when Naru's processes exit. [`HostNetwork::connect_nodes`] reconciles them with
//! the desired state.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use naru_model::loopback::Block;

use crate::{
    HostNetwork, NetworkError, NodeRange, Peers, Tables, ipv6, ipv6_range,
    netlink::{HostRoute, Netlink, Tunnel, VXLAN_PORT},
    nft::{nft, remove_table},
    node_routes::{Interfaces, Way, next_hop_v6, routes_to, way_to},
    peers::Protection,
    wireguard,
};

/// The bytes that VXLAN adds to a packet: Ethernet, IPv4, UDP and its own header.
const TUNNEL_HEADERS: u32 = 14 + 20 + 8 + 8;
/// The smallest MTU that IPv6 allows.
pub(crate) const MIN_MTU: u32 = 1280;

/// Whether this is the address of a cluster's tunnel. `interface` is the name of the interface that has it.
pub fn is_tunnel_address(address: Ipv4Addr, interface: &str) -> bool {
    Block::of(address).is_some_and(|cluster| {
        interface == tunnel_name(cluster) || interface == wireguard::interface_name(cluster)
    })
}

/// The name of the cluster's tunnel, such as `vxlan-10-4`. Interfaces of pods have other names.
pub(crate) fn tunnel_name(cluster: Block) -> String {
    let [first, second, ..] = cluster.range().network().octets();
    format!("vxlan-{first}-{second}")
}

/// The cluster's tunnel, seen from the node with this address. Its VNI is derived from the cluster's range.
fn tunnel_of(cluster: Block, address: Ipv4Addr) -> Tunnel {
    let [first, second, ..] = cluster.range().network().octets();
    Tunnel { number: u32::from(u16::from_be_bytes([first, second])), address }
}

/// The MAC address of a node's tunnel interface.
fn hardware_address(node: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = node.octets();
    // The first byte marks the address as locally administered.
    [0x02, 0x6e, a, b, c, d]
}

/// The nftables rules that keep outsiders out of the tunnel, in a table named after it. Its VNI and hardware addresses
/// are not secret, and the kernel accepts packets from any sender. Pods must not send tunnel packets either: the other
/// node would see this node's address.
fn guard(cluster: Block, nodes: &[NodeRange]) -> String {
    let (table, range) = (tunnel_name(cluster), cluster.range());
    let number = tunnel_of(cluster, Ipv4Addr::UNSPECIFIED).number;
    // The VNI is 12 bytes after the start of the UDP header.
    let is_in_tunnel = format!("udp dport {VXLAN_PORT} @th,96,24 {number}");
    let addresses: Vec<_> = nodes.iter().map(|node| node.address.to_string()).collect();
    let elements = if addresses.is_empty() {
        String::new()
    } else {
        format!("add element ip {table} nodes {{ {} }}\n", addresses.join(", "))
    };
    format!(
        "table ip {table}
delete table ip {table}
table ip {table} {{
  set nodes {{ type ipv4_addr; }}
  chain input {{
    type filter hook input priority filter
    {is_in_tunnel} ip saddr != @nodes drop
  }}
  chain postrouting {{
    type filter hook postrouting priority filter
    {is_in_tunnel} ip saddr {range} drop
    {is_in_tunnel} ct status dnat drop
  }}
}}
{elements}"
    )
}

impl HostNetwork {
    /// Checks that the cluster's tunnel can be made here. Changes nothing.
    ///
    /// # Errors
    /// [`NetworkError::Foreign`] if an interface that is not Naru's has the tunnel's name.
    pub async fn check_tunnel_name(cluster: Block) -> Result<(), NetworkError> {
        let (name, number) = (tunnel_name(cluster), tunnel_of(cluster, Ipv4Addr::UNSPECIFIED).number);
        match Netlink::open()?.find(&name).await? {
            Some(found) if found.tunnel.is_none_or(|tunnel| tunnel.number != number) => {
                Err(NetworkError::Foreign(name))
            }
            _ => Ok(()),
        }
    }

    /// Creates the cluster's tunnel for the node with this address, or reuses the existing one. Returns the index of
    /// its interface. Pods that are connected from now on have its MTU.
    ///
    /// # Errors
    /// [`NetworkError::Foreign`] if an interface that is not Naru's has the tunnel's name. That interface is left
    /// unchanged.
    pub async fn open_tunnel(&self, cluster: Block, address: Ipv4Addr) -> Result<u32, NetworkError> {
        let (name, wanted) = (tunnel_name(cluster), tunnel_of(cluster, address));
        let uplink = self.netlink.find_by_address(address).await?;
        if let Some(old) = self.netlink.find(&name).await? {
            match old.tunnel {
                Some(tunnel) if tunnel == wanted => {}
                // The host's address has changed.
                Some(tunnel) if tunnel.number == wanted.number => self.netlink.remove(old.index).await?,
                _ => return Err(NetworkError::Foreign(name)),
            }
        }
        if self.netlink.find(&name).await?.is_none() {
            self.netlink.add_tunnel(&name, wanted, &hardware_address(address)).await?;
        }
        let tunnel = self.netlink.set_up(&name).await?;
        let mtu = uplink.mtu.saturating_sub(TUNNEL_HEADERS).max(MIN_MTU);
        if tunnel.mtu != mtu {
            self.netlink.set_mtu(tunnel.index, mtu).await?;
        }
        Ok(tunnel.index)
    }

    /// Adds routes to the pods of all `peers`, and removes the routes to unlisted nodes. Returns whether a route was added
    /// or replaced.
    ///
    /// # Errors
    /// Even if VXLAN fails, nodes on the same segment are reachable over IPv4, and the routes of an earlier tunnel are
    /// kept. If WireGuard fails, the nodes that need it are unreachable.
    pub async fn connect_nodes(&self, peers: &Peers) -> Result<bool, NetworkError> {
        self.reroute_nodes(peers, &[]).await
    }

    /// As [`Self::connect_nodes`], with another way to some nodes. The others keep theirs.
    pub async fn reroute_nodes(
        &self,
        peers: &Peers,
        changes: &[(NodeRange, Way)],
    ) -> Result<bool, NetworkError> {
        let cluster = peers.cluster;
        let in_cleartext = peers.others.iter().filter(|(_, protection)| *protection == Protection::Cleartext);
        let in_cleartext: Vec<_> = in_cleartext.map(|(node, _)| *node).collect();
        let guarded = nft(&(guard(cluster, &in_cleartext) + &wireguard::rules(peers))).await;
        let vxlan = self.prepare_tunnel(peers, &in_cleartext).await;
        let encrypted = self.open_wireguard(peers).await;

        let present = self.netlink.host_routes().await?;
        let (has_ipv6, mut wanted) = (ipv6(peers.own.pods.network()).is_some(), Vec::new());
        for &(node, protection) in &peers.others {
            let interfaces = match protection {
                Protection::Cleartext => Interfaces {
                    segment: self.netlink.segment_of(node.address).await,
                    tunnel: vxlan.as_ref().ok().copied(),
                },
                Protection::Encrypted(_) => {
                    Interfaces { segment: None, tunnel: encrypted.as_ref().ok().copied().flatten() }
                }
                Protection::Blocked(_) => Interfaces::default(),
            };
            let changed = changes.iter().find(|(changed, _)| *changed == node).map(|(_, way)| *way);
            let way = changed.or(interfaces.segment.map(|segment| way_to(node, segment, &present)));
            wanted.extend(routes_to(node, interfaces, way.unwrap_or(Way::Tunnel), has_ipv6));
            if protection != Protection::Cleartext && interfaces.tunnel.is_none() {
                self.cut_off(node, &present).await?;
            }
        }
        self.set_host_routes(cluster, &present, &wanted).await?;
        if encrypted?.is_none() {
            self.close_wireguard(cluster).await?;
        }
        vxlan?;
        guarded.map_err(NetworkError::io("cannot keep others out of the tunnel with nft"))?;
        Ok(wanted.iter().any(|route| !present.contains(route)))
    }

    /// Whether the rules that [`HostNetwork::connect_nodes`] writes to keep outsiders and cleartext out exist.
    pub fn is_tunnel_guarded(peers: &Peers, tables: &Tables) -> bool {
        tables.has("ip", &tunnel_name(peers.cluster))
            && (peers.protected().next().is_none()
                || tables.has("inet", &wireguard::interface_name(peers.cluster)))
    }

    /// Opens the VXLAN tunnel, with this node's addresses and entries for `nodes`, and returns its index. Stale entries of
    /// other nodes do no harm, since no route uses them.
    async fn prepare_tunnel(&self, peers: &Peers, nodes: &[NodeRange]) -> Result<u32, NetworkError> {
        let tunnel = self.open_tunnel(peers.cluster, peers.own.address).await?;
        self.set_tunnel_addresses(tunnel, peers).await?;
        for node in nodes {
            let hardware = hardware_address(node.address);
            self.netlink.add_tunnel_end(tunnel, &hardware, node.address).await?;
            self.netlink.add_neighbour(tunnel, node.address.into(), &hardware).await?;
            if ipv6(peers.own.pods.network()).is_some() {
                self.netlink.add_neighbour(tunnel, next_hop_v6(node.address).into(), &hardware).await?;
            }
        }
        Ok(tunnel)
    }

    /// Gives the interface of a tunnel the first addresses of this node's ranges.
    pub(crate) async fn set_tunnel_addresses(&self, tunnel: u32, peers: &Peers) -> Result<(), NetworkError> {
        let (first, cluster) = (peers.own.pods.network(), peers.cluster.range());
        let twin = ipv6(first).map(IpAddr::from).zip(ipv6_range(cluster).map(IpNet::from));
        for (address, range) in [(first.into(), cluster.into())].into_iter().chain(twin) {
            // The node may have had another range.
            self.netlink.remove_addresses(tunnel, range, Some(address)).await?;
            self.netlink.add_address(tunnel, address).await?;
        }
        Ok(())
    }

    /// Leaves only the fallback routes to a node's pods.
    async fn cut_off(&self, node: NodeRange, present: &[HostRoute]) -> Result<(), NetworkError> {
        let leads_there =
            |route: &&HostRoute| route.hop.is_some() && node.pod_ranges().any(|pods| pods == route.range);
        for route in present.iter().filter(leads_there) {
            self.netlink.remove_host_route(route).await?;
        }
        Ok(())
    }

    /// Removes the cluster's routes to other hosts, and its tunnels: the whole cluster is on this host from now on.
    pub async fn disconnect_nodes(&self, cluster: Block) -> Result<(), NetworkError> {
        self.set_host_routes(cluster, &self.netlink.host_routes().await?, &[]).await?;
        self.remove_wireguard(cluster).await?;
        let name = tunnel_name(cluster);
        let Some(found) = self.netlink.find(&name).await? else { return Ok(()) };
        let number = tunnel_of(cluster, Ipv4Addr::UNSPECIFIED).number;
        if found.tunnel.is_none_or(|tunnel| tunnel.number != number) {
            return Ok(());
        }
        remove_table("ip", &name).await;
        self.netlink.remove(found.index).await
    }

    async fn set_host_routes(
        &self,
        cluster: Block,
        present: &[HostRoute],
        wanted: &[HostRoute],
    ) -> Result<(), NetworkError> {
        let ranges = [Some(cluster.range().into()), ipv6_range(cluster.range()).map(IpNet::from)];
        let is_in_cluster = |route: &HostRoute| ranges.iter().flatten().any(|all| all.contains(&route.range));
        let there: Vec<_> = present.iter().copied().filter(is_in_cluster).collect();
        for route in wanted.iter().filter(|route| !there.contains(route)) {
            self.netlink.set_host_route(route).await?;
        }
        let is_wanted = |range: IpNet| wanted.iter().any(|route| route.range == range);
        for route in there.iter().filter(|route| !is_wanted(route.range)) {
            self.netlink.remove_host_route(route).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> Block {
        Block::of(Ipv4Addr::new(10, 4, 0, 1)).unwrap()
    }

    #[test]
    fn every_cluster_and_node_has_its_own_tunnel_names() {
        let last = Block::new(63).unwrap().on_host();
        assert_eq!((tunnel_name(cluster()), tunnel_name(last)), ("vxlan-10-4".into(), "vxlan-10-252".into()));
        let address = Ipv4Addr::new(10, 0, 0, 1);
        assert_ne!(tunnel_of(cluster(), address).number, tunnel_of(last, address).number);
        // Unicast, and locally administered.
        assert_eq!(hardware_address(address)[0] & 0b11, 0b10);
    }
}
