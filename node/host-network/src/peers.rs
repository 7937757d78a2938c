//! The nodes on other hosts, and whether pods' packets to each of them must be encrypted.
//!
//! The decision depends only on what two nodes have published, so both reach the same one, and switch together.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use naru_model::loopback::{self, Block};

use crate::{PathFault, PrivateKey, PublicKey};

/// A node's address in the network of its host, the range of its pods, and its settings for WireGuard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeRange {
    pub address: Ipv4Addr,
    pub pods: Ipv4Net,
    pub key: PublishedKey,
    /// Whether the node has `--wireguard`.
    pub requires_encryption: bool,
}

/// The WireGuard key on a Node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishedKey {
    /// The node runs a release from before WireGuard.
    Unsupported,
    Missing,
    Present(PublicKey),
}

/// A node, and the nodes on other hosts.
#[derive(Clone)]
pub struct Peers {
    pub(crate) cluster: Block,
    pub(crate) own: NodeRange,
    pub(crate) private_key: Option<PrivateKey>,
    pub(crate) others: Vec<(NodeRange, Protection)>,
}

/// The treatment of pods' packets between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    Cleartext,
    /// With the other node's key.
    Encrypted(PublicKey),
    /// Encryption is due, but impossible, so no packets pass.
    Blocked(PathFault),
}

impl NodeRange {
    /// The ranges of the node's pods, in both families.
    pub(crate) fn pod_ranges(self) -> impl Iterator<Item = IpNet> {
        std::iter::once(self.pods.into()).chain(loopback::ipv6_range(self.pods).map(IpNet::from))
    }
}

impl Peers {
    /// `None` if the pods of `own` are not in the range of a cluster.
    ///
    /// Skips nodes with an address inside the cluster's range, whose control plane is not connected to other hosts. Also
    /// skips ranges outside the pod pool, which would take addresses away from this host.
    pub fn new(own: NodeRange, private_key: Option<PrivateKey>, all: &[NodeRange]) -> Option<Self> {
        let cluster = Block::of(own.pods.network())?;
        let is_other = |node: &&NodeRange| {
            node.address != own.address
                && node.pods != own.pods
                && !cluster.range().contains(&node.address)
                && cluster.pod_pool().iter().any(|pool| pool.contains(&node.pods))
        };
        let others = all.iter().filter(is_other).map(|node| (*node, protection(own, *node, all))).collect();
        Some(Self { cluster, own, private_key, others })
    }

    /// The nodes on other hosts.
    pub fn nodes(&self) -> impl Iterator<Item = NodeRange> {
        self.others.iter().map(|(node, _)| *node)
    }

    /// The nodes with which no packets of pods may be exchanged in the clear.
    pub(crate) fn protected(&self) -> impl Iterator<Item = NodeRange> {
        self.others
            .iter()
            .filter(|(_, protection)| *protection != Protection::Cleartext)
            .map(|(node, _)| *node)
    }
}

/// Whether the address is routed on the Internet, which those for documentation are not.
pub(crate) fn is_public(address: Ipv4Addr) -> bool {
    naru_model::network_policy::is_public(address.into()) && !address.is_documentation()
}

fn protection(own: NodeRange, node: NodeRange, all: &[NodeRange]) -> Protection {
    let pair = [own, node];
    // Without this exception, a rolling upgrade would cut the upgraded nodes off from the others.
    let is_upgraded = pair.iter().all(|node| node.key != PublishedKey::Unsupported);
    let is_due = pair.iter().any(|node| node.requires_encryption || is_upgraded && is_public(node.address));
    match node.key {
        _ if !is_due => Protection::Cleartext,
        PublishedKey::Unsupported | PublishedKey::Missing => Protection::Blocked(PathFault::NoKey),
        // WireGuard tells its peers apart by their keys alone.
        key if all.iter().any(|other| other.key == key && other.pods != node.pods) => {
            Protection::Blocked(PathFault::SharedKey)
        }
        PublishedKey::Present(key) => Protection::Encrypted(key),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn node(address: &str, pods: &str) -> NodeRange {
        NodeRange {
            address: address.parse().unwrap(),
            pods: pods.parse().unwrap(),
            key: PublishedKey::Present(PrivateKey::generate().public_key()),
            requires_encryption: false,
        }
    }

    #[test]
    fn other_nodes_take_no_addresses_of_this_host() {
        let own = node("10.0.0.1", "10.5.0.0/18");
        let other = node("10.0.0.2", "10.5.64.0/18");
        let all = [
            own,
            other,
            node("10.0.0.1", "10.5.128.0/18"),   // Another node on this host.
            node("10.0.0.3", "10.5.0.0/18"),     // A node that claims our pods,
            node("10.0.0.4", "10.4.0.0/17"),     // the services,
            node("10.0.0.5", "10.4.0.0/14"),     // everything,
            node("10.0.0.6", "192.168.0.0/24"),  // or somebody else's network.
            node("10.4.255.7", "10.5.192.0/18"), // Its host cannot be reached.
        ];
        assert_eq!(Peers::new(own, None, &all).unwrap().nodes().collect::<Vec<_>>(), [other]);
    }

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        let private = "10.0.0.1 172.31.0.1 192.168.1.1 100.64.0.1 169.254.1.1 127.0.0.1 198.18.0.1";
        for address in private.split(' ').chain(["192.0.2.1", "198.51.100.1", "203.0.113.1"]) {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
        for address in ["11.0.0.1", "172.32.0.1", "100.128.0.1"] {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn two_nodes_agree_on_whether_they_may_use_cleartext() {
        let (own, private) = (node("10.0.0.1", "10.5.0.0/18"), node("10.0.0.2", "10.5.64.0/18"));
        let public = NodeRange { address: Ipv4Addr::new(11, 0, 0, 2), ..private };
        let with_flag = NodeRange { requires_encryption: true, ..own };
        let old = |node| NodeRange { key: PublishedKey::Unsupported, ..node };
        let PublishedKey::Present(key) = private.key else { panic!("it has a key") };
        let no_key = Protection::Blocked(PathFault::NoKey);
        for (own, other, expected) in [
            (own, private, Protection::Cleartext),
            (own, public, Protection::Encrypted(key)),
            (with_flag, private, Protection::Encrypted(key)),
            (own, NodeRange { key: PublishedKey::Missing, ..public }, no_key),
            (own, old(public), Protection::Cleartext),
            (with_flag, old(private), no_key),
            (own, NodeRange { key: own.key, ..public }, Protection::Blocked(PathFault::SharedKey)),
        ] {
            assert_eq!(protection(own, other, &[own, other]), expected, "{other:?}");
            let in_reverse = protection(other, own, &[own, other]);
            assert_eq!(in_reverse == Protection::Cleartext, expected == Protection::Cleartext, "{other:?}");
        }
    }
}
