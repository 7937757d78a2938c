//! Sets of IP addresses, which may be as large as the whole Internet.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::LazyLock,
};

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::IPBlock;
use serde::{Deserialize, Serialize};

/// Private, shared, loopback, link-local, multicast and reserved ranges (RFC 6890), and the address of Azure's host agent. Teredo
/// and 6to4 addresses may contain private IPv4 addresses.
const NOT_PUBLIC: [&str; 13] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "168.63.129.16/32",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "224.0.0.0/3",
    "2001::/32",
    "2002::/16",
];

/// The first and the last address of a range, of the same family.
pub type AddressRange = (IpAddr, IpAddr);

/// A set of IP addresses, as sorted ranges that are neither overlapping nor adjacent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressSet(Vec<AddressRange>);

impl AddressSet {
    pub fn ranges(&self) -> &[AddressRange] {
        &self.0
    }

    /// Each address of the set, which must be a small one.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.0.iter().flat_map(|&(first, last)| {
            std::iter::successors(Some(first), move |address| next(*address).filter(|next| *next <= last))
        })
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let after = self.0.partition_point(|(first, _)| *first <= address);
        after > 0 && address <= self.0[after - 1].1
    }
}

impl FromIterator<AddressRange> for AddressSet {
    fn from_iter<I: IntoIterator<Item = AddressRange>>(ranges: I) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().collect();
        ranges.sort_unstable();
        let mut merged = Vec::<AddressRange>::new();
        for (first, last) in ranges {
            match merged.last_mut() {
                Some((_, end)) if first <= *end || next(*end) == Some(first) => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        Self(merged)
    }
}

/// The address ranges of an `ipBlock`, minus its `except` list. Empty if the block is invalid, which the API server
/// prevents.
pub(super) fn ranges_of(block: &IPBlock) -> Vec<AddressRange> {
    let Ok(cidr) = block.cidr.parse::<IpNet>() else { return Vec::new() };
    let exceptions = block.except.iter().flatten().filter_map(|except| except.parse::<IpNet>().ok());
    subtract(range(cidr), &exceptions.map(range).collect())
}

/// Whether the address is routed on the Internet.
pub fn is_public(address: IpAddr) -> bool {
    static PUBLIC: LazyLock<AddressSet> = LazyLock::new(|| public_except([]));
    PUBLIC.contains(address)
}

/// All public addresses that are not among `exceptions`.
pub(super) fn public_except(exceptions: impl IntoIterator<Item = AddressRange>) -> AddressSet {
    let parse = |cidr: &str| range(cidr.parse().expect("the constants are valid"));
    let exceptions = NOT_PUBLIC.into_iter().map(parse).chain(exceptions).collect();
    ["0.0.0.0/0", "2000::/3"].into_iter().flat_map(|all| subtract(parse(all), &exceptions)).collect()
}

fn range(cidr: IpNet) -> AddressRange {
    (cidr.network(), cidr.broadcast())
}

fn subtract((first, last): AddressRange, exceptions: &AddressSet) -> Vec<AddressRange> {
    let (mut ranges, mut rest) = (Vec::new(), Some(first));
    for &(from, to) in exceptions.0.iter().filter(|(from, to)| *from <= last && *to >= first) {
        ranges.extend(rest.zip(previous(from)));
        rest = next(to);
    }
    ranges.extend(rest.map(|rest| (rest, last)));
    ranges.retain(|(from, to)| from <= to);
    ranges
}

fn next(address: IpAddr) -> Option<IpAddr> {
    match address {
        IpAddr::V4(address) => u32::from(address).checked_add(1).map(|next| Ipv4Addr::from(next).into()),
        IpAddr::V6(address) => u128::from(address).checked_add(1).map(|next| Ipv6Addr::from(next).into()),
    }
}

fn previous(address: IpAddr) -> Option<IpAddr> {
    match address {
        IpAddr::V4(address) => u32::from(address).checked_sub(1).map(|last| Ipv4Addr::from(last).into()),
        IpAddr::V6(address) => u128::from(address).checked_sub(1).map(|last| Ipv6Addr::from(last).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(cidr: &str, except: &[&str], expected: &[&str]) {
        let except = except.iter().map(ToString::to_string).collect();
        let ranges = ranges_of(&IPBlock { cidr: cidr.to_owned(), except: Some(except) });
        let ranges: Vec<_> = ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        assert_eq!(ranges, expected, "{cidr}");
    }

    #[test]
    fn a_block_lacks_its_exceptions() {
        check("10.0.0.0/24", &[], &["10.0.0.0-10.0.0.255"]);
        check("10.0.0.0/24", &["10.0.0.0/25"], &["10.0.0.128-10.0.0.255"]);
        let two = ["10.0.0.255/32", "10.0.0.64/26", "10.0.0.65/32"];
        check("10.0.0.0/24", &two, &["10.0.0.0-10.0.0.63", "10.0.0.128-10.0.0.254"]);
        check("0.0.0.0/0", &["128.0.0.0/1"], &["0.0.0.0-127.255.255.255"]);
        check("fd00::/126", &["fd00::2/128"], &["fd00::-fd00::1", "fd00::3-fd00::3"]);
        check("nonsense", &[], &[]);
    }

    #[test]
    fn ranges_that_touch_become_one() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let one = |text: &str| (address(text), address(text));
        let set: AddressSet = [
            one("fd00::1"),
            one("10.0.0.2"),
            one("10.0.0.1"),
            (address("10.0.0.2"), address("10.0.0.9")),
            one("10.0.0.11"),
        ]
        .into_iter()
        .collect();
        assert_eq!(set.ranges().len(), 3);
        for (text, expected) in
            [("10.0.0.0", false), ("10.0.0.7", true), ("10.0.0.10", false), ("10.0.0.12", false)]
        {
            assert_eq!(set.contains(address(text)), expected, "{text}");
        }
        assert!(set.contains(address("fd00::1")) && !set.contains(address("fd00::2")));
    }
}
