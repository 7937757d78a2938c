//! Settings that all members of a cluster share.

use std::{fmt, net::Ipv4Addr, ops::RangeInclusive, str::FromStr};

use ipnet::{IpNet, Ipv4Net};

use crate::validation::network::parse_cidr;

/// An IPv4 range for Services, such as `127.4.0.0/16`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cidr(Ipv4Net);

/// The text is no valid [`Cidr`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an IPv4 range such as 10.96.0.0/16")]
pub struct ParseCidrError(String);

impl Cidr {
    /// The address at `offset` from the start of the range.
    pub fn nth(&self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.0.addr()).wrapping_add(offset))
    }
    /// Number of addresses in the range.
    pub fn size(&self) -> u64 {
        1 << (32 - u32::from(self.0.prefix_len()))
    }
    /// Whether a Service can have the address; the first and the last one of the range are reserved.
    pub fn is_assignable(&self, address: Ipv4Addr) -> bool {
        self.0.contains(&address) && address != self.0.network() && address != self.0.broadcast()
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl FromStr for Cidr {
    type Err = ParseCidrError;
    fn from_str(text: &str) -> Result<Self, ParseCidrError> {
        match parse_cidr(text) {
            Some(IpNet::V4(range)) if (8..=30).contains(&range.prefix_len()) => Ok(Self(range.trunc())),
            _ => Err(ParseCidrError(text.to_owned())),
        }
    }
}

/// The address ranges and names that are the same on all members.
#[derive(Debug, Clone)]
pub struct ClusterSettings {
    /// The Service CIDR. Its first address belongs to the Service `kubernetes`.
    pub service_cidr: Cidr,
    /// Whether Services can have an IPv6 address, too (see [`crate::loopback::ipv6`]).
    pub has_ipv6: bool,
    pub node_ports: RangeInclusive<i32>,
    /// The DNS domain, such as `cluster.local`.
    pub domain: String,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            service_cidr: Cidr(Ipv4Net::new_assert(Ipv4Addr::new(127, 4, 0, 0), 16)),
            has_ipv6: false,
            node_ports: 30_000..=32_767,
            domain: "cluster.local".into(),
        }
    }
}

impl ClusterSettings {
    /// The ranges of Service addresses, by family.
    pub fn service_cidrs(&self) -> Vec<String> {
        let second = crate::loopback::ipv6_range(self.service_cidr.0).filter(|_| self.has_ipv6);
        let second = second.map(|second| second.to_string());
        std::iter::once(self.service_cidr.to_string()).chain(second).collect()
    }

    /// The address of the Service `kubernetes`.
    pub fn kubernetes_service(&self) -> Ipv4Addr {
        self.service_cidr.nth(1)
    }
}
