//! Divides `127.0.0.0/8` (network mode `loopback`) or `10.0.0.0/8` (mode `host`) among the clusters of one host.
//!
//! Each cluster owns one block, a /14. Its first /16 holds service addresses, load balancer addresses and, at the top,
//! node addresses. The other three /16 hold pod addresses, divided into one range per node. Linux treats every address
//! in `127.0.0.0/8` as local without any set-up, so this needs no privileges; a block of the other network needs a
//! route.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};

/// The IPv4 address block of one cluster. Block 0 is left to the system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    /// The first octet of the block's addresses.
    network: u8,
    number: u8,
}

const LOOPBACK: u8 = 127;
const HOST: u8 = 10;

/// The highest block number. Clusters use 1 to 63.
pub const BLOCKS: u8 = 63;

impl Block {
    /// The block with this number; `None` if it is out of range.
    pub fn new(number: u8) -> Option<Self> {
        (1..=BLOCKS).contains(&number).then_some(Self { network: LOOPBACK, number })
    }

    /// The block with the same number in network mode `host`.
    #[must_use]
    pub fn on_host(self) -> Self {
        Self { network: HOST, ..self }
    }

    pub fn is_on_host(self) -> bool {
        self.network == HOST
    }

    /// All addresses of the block.
    pub fn range(self) -> Ipv4Net {
        Ipv4Net::new_assert(Ipv4Addr::new(self.network, self.number * 4, 0, 0), 14)
    }

    /// The block that contains an address.
    pub fn of(address: Ipv4Addr) -> Option<Self> {
        let [first, second, ..] = address.octets();
        match first {
            LOOPBACK => Self::new(second / 4),
            HOST => Self::new(second / 4).map(Self::on_host),
            _ => None,
        }
    }

    pub fn number(self) -> u8 {
        self.number
    }

    /// The range of service addresses: `127.4k.0.0/17` for block k.
    pub fn service_range(self) -> Ipv4Net {
        Ipv4Net::new_assert(Ipv4Addr::new(self.network, self.number * 4, 0, 0), 17)
    }

    /// The range from which Services of the type `LoadBalancer` get a second address: `127.4k.128.0/18` for block k.
    pub fn load_balancer_range(self) -> Ipv4Net {
        Ipv4Net::new_assert(Ipv4Addr::new(self.network, self.number * 4, 128, 0), 18)
    }

    /// The block's first /16, which holds all its non-pod addresses.
    pub fn without_pods(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.range().network(), 16)
    }

    /// The address of node `index`, counted from 0; `None` beyond 253 × 64 nodes.
    pub fn node_address(self, index: u32) -> Option<Ipv4Addr> {
        let (high, low) = (u8::try_from(index / 253).ok()?, u8::try_from(index % 253).ok()?);
        (high < 64).then(|| Ipv4Addr::new(self.network, self.number * 4, 255 - high, low + 1))
    }

    /// The three /16 networks from which each node's pod CIDR is allocated.
    pub fn pod_pool(self) -> [Ipv4Net; 3] {
        [1, 2, 3]
            .map(|part| Ipv4Net::new_assert(Ipv4Addr::new(self.network, self.number * 4 + part, 0, 0), 16))
    }

    /// The prefix length of each node's pod range in a cluster of `nodes` nodes: /18 (16,382 pods) for up to
    /// twelve.
    pub fn node_cidr_prefix(nodes: u32) -> u8 {
        // Three /16 make twelve /18. Each further bit doubles the number of ranges.
        18 + (0..=10).find(|bits| 12u32 << bits >= nodes).unwrap_or(10)
    }

    /// The pod range of each of `nodes` nodes.
    pub fn pod_cidrs(self, nodes: u32) -> Vec<Ipv4Net> {
        let prefix = Self::node_cidr_prefix(nodes);
        let ranges = self.pod_pool().into_iter().flat_map(|pool| pool.subnets(prefix).into_iter().flatten());
        ranges.take(nodes as usize).collect()
    }
}

/// The IPv6 address derived from an IPv4 address in network mode `host`. Both have the same owner, so it needs no
/// allocation. `None` in mode `loopback`.
pub fn ipv6(address: Ipv4Addr) -> Option<Ipv6Addr> {
    Block::of(address).filter(|block| block.is_on_host())?;
    let [high, low] = [0, 2].map(|at| u16::from_be_bytes([address.octets()[at], address.octets()[at + 1]]));
    // A unique local address (RFC 4193); its number spells "naru".
    Some(Ipv6Addr::new(0xfd6e, 0x6172, 0x7500, 0, 0, 0, high, low))
}

/// The inverse of [`ipv6`]. An IPv4 address is returned unchanged.
pub fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    let address = match address {
        IpAddr::V4(address) => return Some(address),
        IpAddr::V6(address) => address,
    };
    let [.., a, b, c, d] = address.octets();
    Some(Ipv4Addr::new(a, b, c, d)).filter(|twin| ipv6(*twin) == Some(address))
}

/// The IPv6 range derived from an IPv4 range.
pub fn ipv6_range(range: Ipv4Net) -> Option<Ipv6Net> {
    Some(Ipv6Net::new_assert(ipv6(range.network())?, 96 + range.prefix_len()))
}

/// A node's pod CIDRs, one for each IP family that it has.
pub fn pod_cidrs(range: &str) -> Vec<String> {
    let second = range.parse().ok().and_then(ipv6_range);
    std::iter::once(range.to_owned()).chain(second.map(|second| second.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_services_nodes_and_pods_apart() {
        let block = Block::new(3).expect("block 3 exists");
        assert_eq!(block.service_range().to_string(), "127.12.0.0/17");
        assert_eq!(block.load_balancer_range().to_string(), "127.12.128.0/18");
        assert_eq!(block.node_address(0), Some(Ipv4Addr::new(127, 12, 255, 1)));
        assert_eq!(block.without_pods().to_string(), "127.12.0.0/16");
        assert_eq!(
            block.pod_cidrs(2).iter().map(Ipv4Net::to_string).collect::<Vec<_>>(),
            ["127.13.0.0/18", "127.13.64.0/18"]
        );
    }

    #[test]
    fn the_last_pod_range_ends_inside_the_block() {
        let block = Block::new(63).expect("block 63 exists");
        for nodes in [1, 12, 13, 100, 1000] {
            let ranges = block.pod_cidrs(nodes);
            assert_eq!(ranges.len(), nodes as usize);
            let end = ranges.last().expect("a range").broadcast();
            assert!(end <= Ipv4Addr::new(127, 255, 255, 255), "{nodes}: {ranges:?}");
        }
    }

    #[test]
    fn addresses_of_the_mode_host_have_a_twin() {
        let twin = |address: &str| ipv6(address.parse().unwrap()).map(|twin| twin.to_string());
        assert_eq!(twin("10.13.0.7").as_deref(), Some("fd6e:6172:7500::a0d:7"));
        assert_eq!((twin("127.13.0.7"), twin("192.168.0.7")), (None, None));
        let back = |address: &str| ipv4(address.parse().unwrap()).map(|twin| twin.to_string());
        assert_eq!(back("fd6e:6172:7500::a0d:7").as_deref(), Some("10.13.0.7"));
        assert_eq!((back("fd6e:6172:7501::a0d:7"), back("::127.13.0.7")), (None, None));
        assert_eq!(pod_cidrs("10.13.0.0/18"), ["10.13.0.0/18", "fd6e:6172:7500::a0d:0/114"]);
        assert_eq!(pod_cidrs("127.13.0.0/18"), ["127.13.0.0/18"]);
    }

    #[test]
    fn there_is_no_block_for_the_system() {
        assert_eq!(Block::new(0), None);
        assert_eq!(Block::new(64), None);
    }
}
