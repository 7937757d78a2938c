//! Floating addresses: IP addresses of the nodes' network that one node has at a time.
//!
//! Each is a Lease in [`NAMESPACE`]. The Lease's name says the address, because nodes may change all other fields: so no node
//! can make the others claim an address of its choice.

use std::net::{IpAddr, Ipv4Addr};

pub const NAMESPACE: &str = "naru-floating-addresses";
/// The resource of Leases in the store.
pub const LEASES: &str = "leases.coordination.k8s.io";

/// Whether a host can have this address in a network that it shares with others.
pub fn is_usable(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address == Ipv4Addr::BROADCAST,
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

/// The name of an address's Lease: `10.0.0.100`, or `fd00-0-0-0-0-0-0-100`.
pub fn lease_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join("-"),
    }
}

/// The address of the Lease `name`. An address has only one name.
pub fn of_lease(name: &str) -> Option<IpAddr> {
    name.replace('-', ":").parse().ok().filter(|address| is_usable(*address) && lease_name(*address) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_exactly_one_lease() {
        for (address, name) in [("10.0.0.100", "10.0.0.100"), ("fd00::100", "fd00-0-0-0-0-0-0-100")] {
            let address = address.parse().unwrap();
            assert_eq!((lease_name(address).as_str(), of_lease(name)), (name, Some(address)));
        }
        for name in ["fd00--100", "127.0.0.1", "224.0.0.1", "fe80-0-0-0-0-0-0-1", "amber"] {
            assert_eq!(of_lease(name), None, "{name}");
        }
    }
}
