//! The addresses that guests see in place of the pod's address.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// The maximum number of sockets per instance with a translated address. Further sockets show the pod's address.
const MAX_NAMES: usize = 1024;

/// The socket or stream that an address translation applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Key {
    /// The handle of a socket.
    Tcp(u32),
    /// The port of a WASI 0.3 listener, as the key for its accepted connections. They are created without our knowledge
    /// and may outlive the listener, so the entry stays until the port is bound again.
    Listener(u16),
    /// The handle of a socket.
    Udp(u32),
    /// The handle of a WASI 0.2 stream of received datagrams.
    Datagrams(u32),
}

/// How a socket's local address is translated for the guest. By default, the guest sees the real address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Name {
    /// Show `127.0.0.1` or `::1`.
    pub is_localhost: bool,
    /// Show IPv6 addresses, although the real socket is IPv4.
    pub is_ipv6: bool,
}

impl Name {
    /// Translates `real`, the socket's local or remote address, for the guest.
    pub fn guest_address(self, pod: IpAddr, real: SocketAddr) -> SocketAddr {
        let is_localhost = real.ip() == Ipv4Addr::LOCALHOST || self.is_localhost && real.ip() == pod;
        let ip = match real.ip() {
            _ if is_localhost && self.is_ipv6 => Ipv6Addr::LOCALHOST.into(),
            _ if is_localhost => Ipv4Addr::LOCALHOST.into(),
            ip if ip.is_unspecified() && self.is_ipv6 => Ipv6Addr::UNSPECIFIED.into(),
            IpAddr::V4(ip) if self.is_ipv6 => ip.to_ipv6_mapped().into(),
            ip => ip,
        };
        SocketAddr::new(ip, real.port())
    }
}

/// The address translations of an instance's sockets.
#[derive(Default)]
pub struct Names(HashMap<Key, Name>);

impl Names {
    pub fn set(&mut self, key: Key, name: Name) {
        if name == Name::default() {
            self.0.remove(&key);
        } else if self.0.len() < MAX_NAMES || self.0.contains_key(&key) {
            self.0.insert(key, name);
        }
    }

    pub fn of(&self, key: Key) -> Name {
        self.0.get(&key).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(name: Name, real: &str, expected: &str) {
        let pod = IpAddr::from([127, 5, 0, 9]);
        assert_eq!(name.guest_address(pod, real.parse().unwrap()).to_string(), expected);
    }

    #[test]
    fn peer_addresses_are_shown_in_the_form_that_the_guest_resolved() {
        let localhost = Name { is_localhost: true, is_ipv6: false };
        check(localhost, "127.5.0.9:80", "127.0.0.1:80");
        check(localhost, "127.5.0.8:80", "127.5.0.8:80");
        check(Name { is_ipv6: true, ..localhost }, "127.5.0.9:80", "[::1]:80");
        check(Name { is_ipv6: true, is_localhost: false }, "127.5.0.9:80", "[::ffff:127.5.0.9]:80");
        check(Name { is_ipv6: true, is_localhost: false }, "127.0.0.1:80", "[::1]:80");
        check(Name::default(), "127.5.0.9:80", "127.5.0.9:80");
    }
}
