//! The host's further addresses on which the default Gateway and the Ingresses are served: those of all its interfaces.
//!
//! Visitors come to a server's public address, which need not be the one with which it has joined the cluster. A node with a
//! loopback address serves only on the one that the user has chosen.

use std::{collections::BTreeSet, net::IpAddr};

use naru_host_network::{is_tunnel_address, list_addresses};
use naru_model::loopback;
use naru_protocol::dataplane::Reset;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope};

pub struct EntranceAddresses {
    /// The addresses that the data plane has anyway.
    node_addresses: Vec<IpAddr>,
    /// Whether all of the host's IPv4 addresses are among them, as on a single host.
    has_all_ipv4: bool,
    addresses: BTreeSet<IpAddr>,
}

impl EntranceAddresses {
    /// Before the first [`Self::refresh`], it has only the `chosen` address. A node with a loopback address keeps that.
    pub fn new(reset: &Reset, chosen: Option<IpAddr>) -> Self {
        Self {
            node_addresses: reset.node_addresses.iter().filter_map(|address| address.parse().ok()).collect(),
            has_all_ipv4: !reset.optional_addresses.is_empty(),
            addresses: BTreeSet::from_iter(chosen),
        }
    }

    pub fn addresses(&self) -> Vec<String> {
        self.addresses.iter().map(ToString::to_string).collect()
    }

    /// Returns whether the addresses have changed. If the kernel does not list them, the known ones stay.
    pub async fn refresh(&mut self) -> bool {
        if self.node_addresses.first().is_none_or(IpAddr::is_loopback) {
            return false;
        }
        match list_addresses().await {
            Ok(all) => {
                let new = all.iter().filter_map(|message| self.served(message)).collect();
                std::mem::replace(&mut self.addresses, new) != self.addresses
            }
            Err(error) => {
                tracing::warn!(%error, "cannot list the host's addresses; gateways may not serve them all");
                false
            }
        }
    }

    fn served(&self, message: &AddressMessage) -> Option<IpAddr> {
        let address = own_address(message)?;
        let is_left_out = match address {
            IpAddr::V4(ipv4) => {
                let is_tunnel = |attribute: &AddressAttribute| matches!(attribute, AddressAttribute::Label(interface) if is_tunnel_address(ipv4, interface));
                self.has_all_ipv4
                    || self.node_addresses.contains(&address)
                    || message.attributes.iter().any(is_tunnel)
            }
            IpAddr::V6(_) => {
                // Here, `Secondary` marks the temporary addresses of RFC 8981, which are meant for outgoing connections.
                let unusable = AddressHeaderFlags::Secondary
                    | AddressHeaderFlags::Tentative
                    | AddressHeaderFlags::DadFailed;
                let is_of_cluster = loopback::ipv4(address).is_some();
                is_of_cluster || message.header.flags.intersects(unusable)
            }
        };
        (message.header.scope == AddressScope::Universe && !is_left_out).then_some(address)
    }
}

/// On a point-to-point link, `Address` is the peer's. On other links, IPv6 has no `Local`.
fn own_address(message: &AddressMessage) -> Option<IpAddr> {
    let mut found = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(address) => return Some(*address),
            AddressAttribute::Address(address) => found = Some(*address),
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(interface: u32, address: &str, edit: impl FnOnce(&mut AddressMessage)) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header.index = interface;
        message.attributes.push(AddressAttribute::Address(address.parse().unwrap()));
        edit(&mut message);
        message
    }

    #[test]
    fn a_node_serves_the_lasting_addresses_of_its_host_that_are_not_the_cluster_s() {
        let local = AddressAttribute::Local("2001:db8:4::1".parse().unwrap());
        let all = [
            address(1, "::1", |message| message.header.scope = AddressScope::Host),
            address(1, "fd6e:6172:7500::a04:ff01", |_| {}),
            address(2, "192.0.2.1", |_| {}),
            address(2, "2001:db8::1", |_| {}),
            address(2, "2001:db8::2", |message| message.header.flags = AddressHeaderFlags::Secondary),
            address(2, "2001:db8::3", |message| message.header.flags = AddressHeaderFlags::Tentative),
            address(2, "fe80::1", |message| message.header.scope = AddressScope::Link),
            address(3, "10.0.0.1", |_| {}),
            address(3, "fd00::1", |_| {}),
            address(4, "2001:db8:4::2", |message| message.attributes.push(local)),
            address(3, "10.0.0.9", |message| message.header.flags = AddressHeaderFlags::Secondary),
            address(5, "10.5.0.0", |message| {
                message.attributes.push(AddressAttribute::Label("wg-10-4".into()));
            }),
        ];
        for (node, is_single_host, expected) in [
            ("10.4.255.1", true, "2001:db8::1 2001:db8:4::1 fd00::1"),
            ("10.0.0.1", false, "10.0.0.9 192.0.2.1 2001:db8::1 2001:db8:4::1 fd00::1"),
        ] {
            let reset = Reset {
                node_addresses: vec![node.to_owned()],
                optional_addresses: is_single_host.then(|| "127.0.0.1".to_owned()).into_iter().collect(),
                ..Reset::default()
            };
            let mut entrance = EntranceAddresses::new(&reset, None);
            entrance.addresses = all.iter().filter_map(|message| entrance.served(message)).collect();
            assert_eq!(entrance.addresses().join(" "), expected, "{node}");
        }
    }
}
