//! The encrypted tunnel: one interface of the kernel's WireGuard, with a peer for each node that needs it.
//!
//! The interface exists only while there is such a node. Like the routes, it outlives Naru's processes, with its key.
//! Not here: which nodes need it (`peers`), the routes into it (`hosts`), and the key's file (`naru node`).

mod device; // Keys and peers in the kernel.
mod keys;
mod rules; // Keeps cleartext out.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use ipnet::IpNet;
use naru_model::loopback::Block;

use crate::{
    HostNetwork, NetworkError, Peers,
    hosts::MIN_MTU,
    netlink::{Interface, Netlink},
    nft::remove_table,
    peers::Protection,
};
use device::{Control, WantedPeer};
pub use keys::{PrivateKey, PublicKey};
pub(crate) use rules::rules;

/// The UDP port of all nodes. It is not WireGuard's usual one, which a VPN of the administrator may have.
pub const WIREGUARD_PORT: u16 = 10272;
/// The bytes that WireGuard adds to a packet: IPv4, UDP, its own header, and the authentication tag.
const HEADERS: u32 = 20 + 8 + 16 + 16;

/// The name of the cluster's interface, such as `wg-10-4`.
pub(crate) fn interface_name(cluster: Block) -> String {
    let [first, second, ..] = cluster.range().network().octets();
    format!("wg-{first}-{second}")
}

/// Whether the kernel is known to have no WireGuard.
pub(crate) fn is_missing() -> bool {
    matches!(Control::open(), Ok(None))
}

/// The pod ranges of the peers that have had no recent handshake. Empty if the interface cannot be read.
pub(crate) fn ranges_without_session(interface: u32) -> BTreeSet<IpNet> {
    let device = Control::open().ok().flatten().and_then(|control| control.read(interface).ok());
    let peers = device.unwrap_or_default().peers.into_values();
    peers.filter(|peer| !peer.has_session).flat_map(|peer| peer.ranges).collect()
}

/// The cluster's interface, if it exists.
pub(crate) async fn find(netlink: &Netlink, cluster: Block) -> Result<Option<Interface>, NetworkError> {
    Ok(netlink.find(&interface_name(cluster)).await?.filter(|found| found.is_wireguard))
}

impl HostNetwork {
    /// Creates or updates the interface, and returns its index. `None` if no node needs it.
    pub(crate) async fn open_wireguard(&self, peers: &Peers) -> Result<Option<u32>, NetworkError> {
        let mut wanted = BTreeMap::new();
        for (node, protection) in &peers.others {
            if let Protection::Encrypted(key) = protection {
                wanted
                    .insert(*key, WantedPeer { address: node.address, ranges: node.pod_ranges().collect() });
            }
        }
        let Some(key) = peers.private_key.clone().filter(|_| !wanted.is_empty()) else { return Ok(None) };
        let name = interface_name(peers.cluster);
        let failed = || NetworkError::io(format!("cannot configure the WireGuard interface {name}"));
        let control = Control::open().map_err(failed())?.ok_or(NetworkError::NoWireGuard)?;
        if self.netlink.find(&name).await?.is_none() {
            self.netlink.add_wireguard(&name).await?;
        }
        let interface = find(&self.netlink, peers.cluster).await?;
        let Interface { index, mtu, .. } = interface.ok_or_else(|| NetworkError::Foreign(name.clone()))?;
        let written = tokio::task::spawn_blocking(move || control.reconcile(index, &key, &wanted)).await;
        written.map_err(io::Error::from).flatten().map_err(failed())?;
        let uplink = self.netlink.find_by_address(peers.own.address).await?;
        let wanted_mtu = uplink.mtu.saturating_sub(HEADERS).max(MIN_MTU);
        if mtu != wanted_mtu {
            self.netlink.set_mtu(index, wanted_mtu).await?;
        }
        self.netlink.set_up(&name).await?;
        self.set_tunnel_addresses(index, peers).await?;
        Ok(Some(index))
    }

    /// Removes the interface, if it exists.
    pub(crate) async fn close_wireguard(&self, cluster: Block) -> Result<(), NetworkError> {
        match find(&self.netlink, cluster).await? {
            Some(interface) => self.netlink.remove(interface.index).await,
            None => Ok(()),
        }
    }

    /// Removes the interface and its rules.
    pub(crate) async fn remove_wireguard(&self, cluster: Block) -> Result<(), NetworkError> {
        remove_table("inet", &interface_name(cluster)).await;
        self.close_wireguard(cluster).await
    }
}
