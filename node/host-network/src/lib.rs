//! Addresses, routes and network namespaces of pods in network mode `host`.
//!
//! All ranges of the cluster are local to the host by one route each ([`HostNetwork::claim`]): WebAssembly-only pods
//! need nothing more, since the runtime listens on their addresses itself. A pod with a Linux container has a network
//! namespace. [`HostNetwork::add_pod`] gives it one interface, `eth0`. Its peer is in the namespace of the runtime,
//! which reaches the pod by a route for this one address. If the host has IPv6, every address has an IPv6 counterpart
//! ([`ipv6`]), which is treated alike. Pods on other hosts of the cluster have routes of their own
//! ([`HostNetwork::connect_nodes`]). If CNI plugins connect the pods, only the addresses of services and nodes are
//! claimed ([`HostNetwork::claim_without_pods`]). Not here: creating namespaces, services and DNS (the data plane), and
//! allocating pod addresses.

mod announcer; // Gratuitous ARP and neighbour advertisements.
mod api_address; // Where pods reach an API server of their own host.
mod blocking_netlink; // Requests about XFRM and WireGuard.
mod cluster_tables; // Restores the tables for masquerading and against spoofing.
mod firewall; // Detects host firewalls that block pods.
mod floating; // Addresses that move between hosts.
mod forwarding; // Rules in the FORWARD chain of iptables.
mod hosts; // Connects the pods of other hosts.
mod interlock; // Blocks pods while their nftables rules are missing.
mod ipv6; // IPv6 addresses of pods, services and nodes.
mod link_local; // Keeps pods from a cloud's metadata service.
mod masquerade; // Source NAT for connections from pods to other hosts.
mod namespace; // Network namespaces as files.
mod netlink; // Requests to the kernel.
mod nft; // Runs nftables commands.
mod node_routes; // The routes to one other node.
mod path_fault; // Why pods do not reach another host.
mod paths; // Chooses between the tunnel and direct routes.
mod peers; // Which nodes need encryption.
mod probe; // Tests the network between two hosts.
mod queue_address; // Where Linux containers send messages.
mod ruleset; // Observes the nftables ruleset.
mod spoofing; // Drops packets with spoofed source addresses.
mod table_watch; // Notices changes of nftables tables by other programs.
mod tcp_sockets; // Lists and resets the connections of an address.
mod wireguard; // The encrypted tunnel.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, Ipv6Addr},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use naru_model::loopback::{self, Block};

pub use api_address::{is_local_api_address, local_api_address};
pub use cluster_tables::ClusterTables;
pub use firewall::Firewall;
pub use floating::{FloatingAddress, remove_abandoned_floating_rules};
pub use hosts::is_tunnel_address;
pub use interlock::{Interlock, PacketEnd};
pub use ipv6::ipv6;
pub use link_local::{deny_link_local, is_link_local};
pub use masquerade::{policy_table_name, table_name};
pub use namespace::Namespace;
use netlink::Netlink;
pub use netlink::list_addresses;
pub use nft::{nft, remove_table};
pub use node_routes::Way;
pub use path_fault::PathFault;
pub use paths::{ENCRYPTION_UNAVAILABLE, PathProblem, Paths, RoutedNode, probe_routed_nodes};
pub use peers::{NodeRange, Peers, PublishedKey};
pub use queue_address::{QUEUE_ADDRESS, listen_for_messages};
pub use ruleset::{TableDeletions, Tables};
pub use table_watch::{TableChange, TableWatch};
pub use tcp_sockets::TcpSockets;
pub use wireguard::{PrivateKey, PublicKey, WIREGUARD_PORT};

/// The default gateway of every pod. No interface has this address: a neighbour entry maps it to the host end of the
/// pod's veth pair.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
const GATEWAY_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Why a pod's network could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("{action}: {source}")]
    Kernel { action: String, source: rtnetlink::Error },
    #[error("{action}: {source}")]
    Io { action: String, source: io::Error },
    /// An interface that Naru did not create, and so will not change, has the tunnel's name.
    #[error(
        "there is a network interface {0} that is not Naru's, which needs this name for its tunnel to other hosts; \
         rename or remove it"
    )]
    Foreign(String),
    #[error(
        "pods' packets to other hosts must be encrypted, but the kernel lacks WireGuard; install its module wireguard"
    )]
    NoWireGuard,
}

impl NetworkError {
    fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let action = action.into();
        move |source| Self::Io { action, source }
    }
}

/// The part of the host's network that belongs to one node.
pub struct HostNetwork {
    netlink: Netlink,
    /// The node's address in the cluster's range. It is the source address of connections from the node to its own
    /// pods.
    node_address: Ipv4Addr,
}

impl HostNetwork {
    /// The node's address in the cluster's range. It is the source address of connections from the node to its own
    /// pods.
    pub fn node_address(&self) -> Ipv4Addr {
        self.node_address
    }

    /// Whether this process may make network namespaces and routes.
    pub async fn is_possible() -> bool {
        // A throwaway namespace, which disappears with its thread.
        let may_make = || nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).is_ok();
        let may_make = std::thread::spawn(may_make).join().unwrap_or_default();
        may_make && matches!(Netlink::open(), Ok(netlink) if netlink.set_up("lo").await.is_ok())
    }

    /// Prepares the network namespace of this process. `node_address` must be in a range that is claimed.
    ///
    /// # Errors
    /// The process may not change the network: it needs `CAP_NET_ADMIN` and `CAP_SYS_ADMIN`.
    pub async fn open(node_address: Ipv4Addr) -> Result<Self, NetworkError> {
        let netlink = Netlink::open()?;
        netlink.set_up("lo").await?;
        // Packets of pods are forwarded to other hosts, and replies may arrive on an interface other than the kernel's
        // reverse path.
        namespace::set_sysctl("net/ipv4/ip_forward", "1")?;
        namespace::set_sysctl("net/ipv4/conf/all/rp_filter", "0")?;
        if let Some(address) = ipv6(node_address) {
            ipv6::enable()?;
            // The source of connections to pods: for IPv6, that must be the address of an interface.
            netlink.add_address(netlink.set_up("lo").await?.index, address.into()).await?;
        }
        Ok(Self { netlink, node_address })
    }

    /// Makes all addresses of `range` local to this host.
    pub async fn claim(&self, range: Ipv4Net) -> Result<(), NetworkError> {
        self.route_locally(range).await?;
        if let Err(error) = masquerade::start(range).await {
            tracing::warn!(%error, "Linux containers cannot reach other hosts");
        } else if let Err(error) = spoofing::prevent(range).await {
            tracing::warn!(%error, "Linux containers can send packets with the addresses of other pods");
        }
        Ok(())
    }

    /// The part of [`HostNetwork::claim`] without nftables. It can be repeated, to restore what is missing.
    pub async fn route_locally(&self, range: Ipv4Net) -> Result<(), NetworkError> {
        for range in [Some(range.into()), ipv6_range(range).map(IpNet::from)].into_iter().flatten() {
            self.netlink.add_local_range(range).await?;
            forwarding::allow(range).await;
        }
        Ok(())
    }

    /// Makes the cluster's addresses local to this host, except for those of pods, which CNI plugins connect. Undoes
    /// what [`HostNetwork::claim`] and [`HostNetwork::connect_nodes`] did for pods.
    pub async fn claim_without_pods(&self, cluster: Block) -> Result<(), NetworkError> {
        let (all, rest) = (cluster.range(), cluster.without_pods());
        let twins = ipv6_range(all).map(IpNet::from).zip(ipv6_range(rest).map(IpNet::from));
        for (all, rest) in [(all.into(), rest.into())].into_iter().chain(twins) {
            // In this order, so that services stay reachable throughout.
            self.netlink.add_local_range(rest).await?;
            self.netlink.remove_local_range(all).await?;
            forwarding::remove(all).await;
        }
        remove_table("ip", &table_name(all.network())).await;
        self.disconnect_nodes(cluster).await
    }

    /// Makes further addresses local to this host, so that it responds for them in its networks. Its existing addresses
    /// stay as they are.
    pub async fn claim_addresses(&self, range: Ipv4Net) -> Result<(), NetworkError> {
        self.netlink.add_local_range(range.into()).await
    }

    /// Undoes [`HostNetwork::claim_addresses`].
    pub async fn release_addresses(range: Ipv4Net) -> Result<(), NetworkError> {
        Netlink::open()?.remove_local_range(range.into()).await
    }

    /// Undoes [`HostNetwork::claim`].
    pub async fn release(&self, range: Ipv4Net) -> Result<(), NetworkError> {
        forwarding::remove(range.into()).await;
        masquerade::stop(range).await;
        if let Some(twin) = ipv6_range(range) {
            forwarding::remove(twin.into()).await;
            self.netlink.remove_local_range(twin.into()).await?;
            let loopback = self.netlink.set_up("lo").await?.index;
            self.netlink.remove_addresses(loopback, twin.into(), None).await?;
        }
        self.netlink.remove_local_range(range.into()).await
    }

    /// Connects the network namespace of the pod `id`, and assigns it `address`. Does nothing if the pod is already
    /// connected.
    pub async fn add_pod(
        &self,
        id: &str,
        namespace: &Namespace,
        address: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        let outside = interface_name(id);
        if self.netlink.find(&outside).await?.is_some() {
            return Ok(());
        }
        let inside = Netlink::inside(namespace)?;
        let connected = self.connect(&outside, namespace, &inside, address).await;
        if connected.is_err() {
            self.remove_pod(id).await?;
        }
        connected
    }

    async fn connect(
        &self,
        outside: &str,
        namespace: &Namespace,
        inside: &Netlink,
        address: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        // Packets must fit into the tunnels to other hosts, if there are any.
        let cluster = Block::of(address);
        let tunnels = match cluster {
            Some(cluster) => [
                self.netlink.find(&hosts::tunnel_name(cluster)).await?,
                wireguard::find(&self.netlink, cluster).await?,
            ],
            None => [None, None],
        };
        let mtu = tunnels.into_iter().flatten().map(|tunnel| tunnel.mtu).min();
        self.netlink.add_veth(outside, "eth0", namespace, mtu).await?;
        let outer = self.netlink.set_up(outside).await?;
        inside.set_up("lo").await?;
        let inner = inside.set_up("eth0").await?;
        inside.add_address(inner.index, address.into()).await?;
        inside.add_neighbour(inner.index, GATEWAY.into(), &outer.hardware_address).await?;
        inside.add_default_route(inner.index, GATEWAY).await?;
        // The host needs no ARP request for the pod's address either.
        self.netlink.add_neighbour(outer.index, address.into(), &inner.hardware_address).await?;
        self.netlink.add_pod_route(outer.index, address, self.node_address).await?;
        let cluster = cluster.map(Block::range).and_then(ipv6_range);
        let (Some(address), Some(node_address), Some(cluster)) =
            (ipv6(address), ipv6(self.node_address), cluster)
        else {
            return Ok(());
        };
        inside.add_address(inner.index, address.into()).await?;
        inside.add_neighbour(inner.index, GATEWAY_V6.into(), &outer.hardware_address).await?;
        inside.add_cluster_route(inner.index, cluster, GATEWAY_V6).await?;
        self.netlink.add_neighbour(outer.index, address.into(), &inner.hardware_address).await?;
        self.netlink.add_pod_route_v6(outer.index, address, node_address).await
    }

    /// The addresses of the pods that are connected. A pod loses its route when its interface is deleted or set down.
    pub async fn connected_pods(&self) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        self.netlink.routed_pods().await
    }

    /// Brings up the loopback interface in a namespace that CNI plugins connect.
    pub async fn start_localhost(namespace: &Namespace) -> Result<(), NetworkError> {
        Netlink::inside(namespace)?.set_up("lo").await.map(drop)
    }

    /// Disconnects the pod, even if processes remain in its namespace.
    pub async fn remove_pod(&self, id: &str) -> Result<(), NetworkError> {
        match self.netlink.find(&interface_name(id)).await? {
            Some(interface) => self.netlink.remove(interface.index).await,
            None => Ok(()),
        }
    }
}

/// The IPv4 addresses at which other hosts may reach this one. Those of the cluster of `node_address` are left out.
pub async fn host_addresses(node_address: Ipv4Addr) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
    let cluster = Block::of(node_address);
    let is_outside = |address: &Ipv4Addr| !address.is_loopback() && Block::of(*address) != cluster;
    let addresses = Netlink::open()?.addresses().await?.into_iter();
    Ok(addresses.filter_map(loopback::ipv4).filter(is_outside).collect())
}

/// The IPv6 range derived from a range of the cluster, if the host has IPv6.
fn ipv6_range(range: Ipv4Net) -> Option<Ipv6Net> {
    ipv6(range.network()).and_then(|_| loopback::ipv6_range(range))
}

/// The name of the host end of a pod's veth pair. Interface names are limited to 15 characters.
fn interface_name(id: &str) -> String {
    let digits: String = id.chars().filter(char::is_ascii_alphanumeric).take(11).collect();
    format!("naru{digits}")
}
