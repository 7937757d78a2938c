//! The proxies in front of a gateway that may name a request's client.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderName};
use ipnet::IpNet;
use naru_routing::source_range;

pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// `None` if the gateway has no list. An invalid entry of a list matches nobody.
#[derive(Debug)]
pub struct TrustedProxies(Option<Vec<IpNet>>);

impl TrustedProxies {
    pub fn new(ranges: &[String]) -> Self {
        Self((!ranges.is_empty()).then(|| ranges.iter().filter_map(|range| source_range(range)).collect()))
    }

    /// Whether `peer` may send a PROXY header to a listener that expects one. Without a list, every peer may.
    pub fn admits_balancer(&self, peer: IpAddr) -> bool {
        self.0.is_none() || self.contains(peer)
    }

    /// The client that a trusted `peer` names in `X-Forwarded-For`.
    ///
    /// Each proxy appends the address of its own peer. So the client is the last entry that is no trusted proxy, and all
    /// before that may be forged.
    pub fn named_client(&self, peer: IpAddr, headers: &HeaderMap) -> Option<SocketAddr> {
        if !self.contains(peer) {
            return None;
        }
        // Lines are split as bytes, so that a client cannot hide its proxy's entry by making the line invalid text.
        let lines = headers.get_all(FORWARDED_FOR).into_iter().rev();
        let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = None;
        for address in entries.map_while(parse_entry) {
            client = Some(address);
            if !self.contains(address.ip()) {
                break;
            }
        }
        client
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.0
            .as_ref()
            .is_some_and(|ranges| ranges.iter().any(|range| range.contains(&address.to_canonical())))
    }
}

/// Some proxies add the client's port. Otherwise it is 0.
fn parse_entry(entry: &[u8]) -> Option<SocketAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    text.parse().map(|address| SocketAddr::new(address, 0)).or_else(|_| text.parse()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_address_that_a_trusted_proxy_has_added() {
        let proxies = TrustedProxies::new(&["10.0.0.0/8".to_owned()]);
        for (peer, lines, expected) in [
            ("192.0.2.1", &["192.0.2.2"][..], None),
            ("10.0.0.1", &[], None),
            ("::ffff:10.0.0.1", &["192.0.2.9, 192.0.2.2, 10.0.0.2"], Some("192.0.2.2:0")),
            ("10.0.0.1", &["192.0.2.9", "[2001:db8::1]:7"], Some("[2001:db8::1]:7")),
            ("10.0.0.1", &["ü, 192.0.2.2"], Some("192.0.2.2:0")),
            ("10.0.0.1", &["192.0.2.9, unknown"], None),
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], Some("10.0.0.3:0")),
        ] {
            let headers: HeaderMap =
                lines.iter().map(|line| (FORWARDED_FOR, line.as_bytes().try_into().unwrap())).collect();
            let client = proxies.named_client(peer.parse().unwrap(), &headers);
            assert_eq!(client.map(|client| client.to_string()).as_deref(), expected, "{lines:?}");
        }
    }
}
