//! The reasons why pods do not reach those of another host, and what to do about each.

use std::net::Ipv4Addr;

use crate::{WIREGUARD_PORT, netlink::VXLAN_PORT};

/// The way in which the path to another node fails pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathFault {
    /// This host's kernel has no WireGuard.
    NoWireGuard,
    /// This host's WireGuard interface could not be set up.
    WireGuardDown,
    NoKey,
    SharedKey,
    NoHandshake,
    /// WireGuard has a session, but probes are lost.
    NoResponseInSession,
    NoResponse,
    LargePacketsLost,
}

impl PathFault {
    /// Whether this node refuses the packets itself, because it cannot encrypt them.
    pub fn prevents_encryption(self) -> bool {
        matches!(self, Self::NoWireGuard | Self::WireGuardDown | Self::NoKey | Self::SharedKey)
    }

    /// Says what is wrong with the paths to the nodes at these addresses.
    pub fn describe(self, nodes: &[Ipv4Addr]) -> String {
        let nodes = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let blocked = |why| {
            format!("pods' packets to and from {nodes} are blocked, because they must be encrypted and {why}")
        };
        match self {
            Self::NoWireGuard => blocked("this host's kernel lacks WireGuard"),
            Self::WireGuardDown => blocked("this host's WireGuard interface cannot be set up"),
            Self::NoKey => blocked("the other node has published no WireGuard key"),
            Self::SharedKey => blocked("two nodes have the same WireGuard key"),
            Self::NoHandshake => format!("WireGuard gets no handshake from {nodes}"),
            Self::NoResponseInSession => {
                format!("WireGuard does not carry pods' packets to and from {nodes}")
            }
            Self::NoResponse => format!("the network does not carry pods' packets to and from {nodes}"),
            Self::LargePacketsLost => format!("the network loses pods' large packets to or from {nodes}"),
        }
    }

    /// The administrator's next step.
    pub fn advice(self) -> String {
        let open = |port: u16| {
            format!(
                "let UDP port {port} through between the hosts, and the pods' addresses through each host's own firewall"
            )
        };
        match self {
            Self::NoWireGuard => {
                "install the kernel's module wireguard, which is part of Linux since 5.6".into()
            }
            Self::WireGuardDown => {
                format!(
                    "read the node's log for the cause, and stop any program that has UDP port {WIREGUARD_PORT}"
                )
            }
            Self::NoKey => "upgrade Naru there, and check that its node runs".into(),
            Self::SharedKey => {
                "delete wireguard.key in the directory of one of them, and restart its node".into()
            }
            Self::NoHandshake | Self::NoResponseInSession => open(WIREGUARD_PORT),
            Self::NoResponse => open(VXLAN_PORT),
            Self::LargePacketsLost => {
                "lower the MTU of the hosts' interfaces to that of the network between them".into()
            }
        }
    }
}
