//! Sets of IP addresses, which may be as large as the whole Internet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::IPBlock;
use serde::{Deserialize, Serialize};

/// The first and the last address of a range, of the same family.
pub type AddressRange = (IpAddr, IpAddr);

/// A set of IP addresses, as sorted ranges that are neither overlapping nor adjacent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressSet(Vec<AddressRange>);

impl AddressSet {
    pub fn ranges(&self) -> &[AddressRange] {
        &self.0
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
    let mut exceptions: Vec<_> = exceptions.filter(|except| cidr.contains(&except.network())).collect();
    exceptions.sort_by_key(IpNet::network);
    let mut ranges = Vec::new();
    let mut rest = Some(cidr.network());
    for except in exceptions {
        let Some(first) = rest else { break };
        if except.broadcast() < first {
            continue; // A larger exception already covers this range.
        }
        let last = previous(except.network()).filter(|last| *last >= first);
        ranges.extend(last.map(|last| (first, last)));
        rest = next(except.broadcast());
    }
    let last = cidr.broadcast();
    ranges.extend(rest.filter(|first| *first <= last).map(|first| (first, last)));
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
