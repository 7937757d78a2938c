//! The nftables rules that leave WireGuard as the only way between this node's pods and those of protected nodes.
//!
//! They also exist where WireGuard cannot be set up. Routes keep outgoing packets out of the clear even without them.

use std::fmt::Write as _;

use super::interface_name;
use crate::Peers;

/// Commands that replace the table, which has the name of the interface. Without protected nodes, they delete it.
pub fn rules(peers: &Peers) -> String {
    let name = interface_name(peers.cluster);
    let mut commands = format!("table inet {name}\ndelete table inet {name}\n");
    if peers.protected().next().is_none() {
        return commands;
    }
    let (cluster, own_address, own_pods) = (peers.cluster.range(), peers.own.address, peers.own.pods);
    let _ = write!(
        commands,
        "table inet {name} {{
  set nodes {{ type ipv4_addr; }}
  set pods {{ type ipv4_addr; flags interval; auto-merge; }}
  set pods6 {{ type ipv6_addr; flags interval; auto-merge; }}
  chain prerouting {{
    type filter hook prerouting priority -300
    iifname {{ \"lo\", \"{name}\" }} accept
    ip saddr @pods drop
    ip6 saddr @pods6 drop
    ip saddr @nodes ip daddr {cluster} drop
  }}
  chain forward {{
    type filter hook forward priority -150
    # Pods that are older than the interface have a larger MTU.
    oifname \"{name}\" tcp flags & syn == syn tcp option maxseg size set rt mtu
  }}
  chain output {{
    type filter hook output priority 0
    # A connection that began on a direct route has the host's address, and would hang.
    oifname \"{name}\" ip saddr {own_address} ct status & (confirmed | snat) == confirmed meta l4proto tcp reject with tcp reset
  }}
  chain source {{
    type nat hook postrouting priority 100
    # The other node accepts only the addresses of this node's pods, and would send replies to others in the clear.
    oifname \"{name}\" ip saddr != {own_pods} masquerade
  }}
  chain postrouting {{
    type filter hook postrouting priority 110
    ip saddr {cluster} ip daddr @nodes drop
  }}
}}
"
    );
    for node in peers.protected() {
        let _ = writeln!(commands, "add element inet {name} nodes {{ {} }}", node.address);
        for (set, range) in ["pods", "pods6"].into_iter().zip(node.pod_ranges()) {
            let _ = writeln!(commands, "add element inet {name} {set} {{ {range} }}");
        }
    }
    commands
}
