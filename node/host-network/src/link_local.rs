//! Link-local addresses, at which clouds hand out the credentials of the host.
//!
//! The rules that keep a pod from them are in the pod's own network namespace. So they hold with every CNI plugin, survive a
//! reload of the host's firewall, and need no removal. A pod could delete them with `CAP_NET_ADMIN`, which Pod Security forbids.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};

use crate::{Namespace, NetworkError, nft::nft_within, spoofing::WITHIN_POD};

const IPV4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16);
const IPV6: [Ipv6Net; 3] = [
    Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10),
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0), 48),
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0), 48),
];

/// Includes the IPv6 addresses of the metadata services of AWS and Google Cloud, which are not link-local.
pub fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => IPV4.contains(&address),
        IpAddr::V6(address) => IPV6.iter().any(|range| range.contains(&address)),
    }
}

/// Keeps the pod in `namespace`, which has its interface, from connecting to addresses that are [`is_link_local`].
/// DNS, ICMP, a link-local gateway, and TCP connections from such addresses keep working. Where the kernel can, it also keeps the pod
/// to its own source addresses.
///
/// # Errors
/// `nft` is not installed, or the kernel rejects the rules.
pub async fn deny_link_local(namespace: &Namespace) -> Result<(), NetworkError> {
    let socket_table = table("inet", "output", "meta l4proto tcp reject with tcp reset");
    // gVisor writes whole frames to the interface. Only the hook `egress` sees those, which is new in Linux 5.16.
    let frame_table = table("netdev", "egress device \"eth0\"", "");
    if nft_within(namespace, &format!("{socket_table}{frame_table}{WITHIN_POD}")).await.is_ok() {
        return Ok(());
    }
    let denied = nft_within(namespace, &socket_table).await;
    denied.map(drop).map_err(NetworkError::io("cannot deny link-local addresses with nft"))
}

/// The rules are stateless, because connection tracking would cost every packet of the pod.
fn table(family: &str, hook: &str, rejection: &str) -> String {
    let ipv6 = IPV6.map(|range| range.to_string()).join(", ");
    format!(
        "table {family} naru-link-local {{
  chain outgoing {{
    type filter hook {hook} priority filter
    ip daddr {IPV4} jump link-local
    ip6 daddr {{ {ipv6} }} jump link-local
  }}
  chain link-local {{
    meta l4proto {{ icmp, ipv6-icmp }} accept
    meta l4proto {{ tcp, udp }} th dport 53 accept
    tcp flags & (syn | ack) != syn accept
    {rejection}
    drop
  }}
}}
"
    )
}
