//! Drops packets of pods that have another source address than the pod: NetworkPolicies and servers know pods by their addresses.

use ipnet::Ipv4Net;

use crate::{NetworkError, masquerade::table_name, nft::nft};

/// The filter for the network namespace of a pod without capabilities, where it survives a reload of the host's firewall.
/// `IP_FREEBIND` lets any process choose its IPv6 source address.
pub const WITHIN_POD: &str = "table ip6 naru-source {
  chain output {
    type filter hook output priority filter
    oifname \"eth0\" meta l4proto != ipv6-icmp fib saddr type != local drop
  }
}
";

/// Installs the filter for all current and future pods: a source address must be routed to the interface that it comes
/// from. Pods do not need link-local addresses, since both ends know each other's hardware address.
///
/// # Errors
/// `nft` is not installed, or the kernel rejects the rules.
pub async fn prevent(range: Ipv4Net) -> Result<(), NetworkError> {
    let table = table_name(range.network());
    // The table is deleted first, as it may be left over. `masquerade::stop` removes it with the others.
    let rules = format!(
        "table inet {table}
delete table inet {table}
table inet {table} {{
  chain prerouting {{
    type filter hook prerouting priority raw
    iifname \"naru*\" ip6 saddr fe80::/10 drop
    iifname \"naru*\" fib saddr . iif oif missing drop
  }}
}}
"
    );
    nft(&rules).await.map(drop).map_err(NetworkError::io("cannot check the addresses of pods with nft"))
}
