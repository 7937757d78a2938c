//! The ports of nodes that tenants' pods may reach: those of DNS, the API and the gateways. No NetworkPolicy opens others.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::atomic::{AtomicU16, Ordering::Relaxed},
};

use naru_model::{
    loopback::{self, Block},
    network_policy::{AddressSet, is_public},
};
use socket2::{Domain, Socket, Type};

use super::table::{Listen, Protocol, Table, parsed};

/// The namespaces and names of the Services that every pod needs.
const API: (&str, &str) = ("default", "kubernetes");
const DNS: (&str, &str) = ("kube-system", "kube-dns");

/// The limits of all tenants' connections, which come before their pods' egress rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TenantAccess {
    /// The known addresses of the cluster's hosts. Only their `open` ports can be reached.
    pub hosts: BTreeSet<IpAddr>,
    pub open: BTreeSet<Listen>,
}

impl TenantAccess {
    /// `nodes` are the addresses of all nodes. `is_served` tells whether this process listens at an address.
    pub(super) fn new(table: &Table, nodes: Option<&AddressSet>, is_served: impl Fn(Listen) -> bool) -> Self {
        let settings = &table.settings;
        let mut own: BTreeSet<_> =
            settings.node_addresses.iter().chain(&settings.optional_addresses).copied().collect();
        own.extend(table.services().flat_map(|service| parsed::<IpAddr>(&service.host_addresses)));
        let (mut open, gateways) = (endpoints(table, API), gateway_ports(table));
        let mut hosts: BTreeSet<_> = nodes.into_iter().flat_map(AddressSet::addresses).collect();
        hosts.extend(&own);
        hosts.extend(open.iter().map(|api| api.address.ip()));
        hosts.extend(gateways.iter().flat_map(|gateway| &gateway.addresses));
        open.extend(endpoints(table, DNS));
        if let Some(server) = settings.dns_server {
            // The nodes of one host handle each other's Services.
            let siblings = hosts.iter().copied().filter(|host| is_sibling(*host, server.ip()));
            for host in siblings.chain([server.ip()]) {
                open.extend([Protocol::Tcp, Protocol::Udp].map(|protocol| at(host, server.port(), protocol)));
            }
        }
        for &host in &hosts {
            // Another host sees this node's address instead of the pod's. It must not be a private one, which it may trust.
            let is_remote = is_public(host) && !own.contains(&host);
            let is_here = settings.dns_server.is_some_and(|server| is_sibling(host, server.ip()));
            for gateway in &gateways {
                let [port, node_port] =
                    [gateway.port, gateway.node_port].map(|port| at(host, port, gateway.protocol));
                let has_port = gateway.is_published || gateway.addresses.contains(&host);
                open.extend((has_port && (is_remote || is_served(port))).then_some(port));
                open.extend((is_remote || is_here || is_served(node_port)).then_some(node_port));
            }
        }
        Self { hosts, open }
    }
}

struct GatewayPort {
    protocol: Protocol,
    port: u16,
    node_port: u16,
    /// Whether `port` is served on the addresses of all hosts.
    is_published: bool,
    /// The addresses of its load balancer, such as floating ones, and the further ones of this host.
    addresses: Vec<IpAddr>,
}

/// The ports of Services whose endpoint is their own node port.
fn gateway_ports(table: &Table) -> Vec<GatewayPort> {
    let mut found = Vec::new();
    for service in table.services() {
        for port in service.ports.iter().filter(|port| port.node_port != 0) {
            let Some(protocol) = Protocol::parse(&port.protocol) else { continue };
            let (port, node_port) = (port.port as u16, port.node_port as u16);
            let mut own = table.settings.node_addresses.iter().map(|node| at(*node, node_port, protocol));
            if own.any(|own| table.frontend(own).is_some_and(|frontend| frontend.has_endpoint(own.address))) {
                let addresses =
                    parsed(&service.load_balancer_ips).chain(parsed(&service.host_addresses)).collect();
                found.push(GatewayPort {
                    protocol,
                    port,
                    node_port,
                    is_published: service.is_published,
                    addresses,
                });
            }
        }
    }
    found
}

/// The endpoints of a Service's ports for HTTPS and DNS.
fn endpoints(table: &Table, (namespace, name): (&str, &str)) -> BTreeSet<Listen> {
    let service = table.service(namespace, name).and_then(|entry| entry.service.as_ref());
    let mut found = BTreeSet::new();
    for port in service.into_iter().flat_map(|service| &service.ports) {
        // A DNS server may also have a port for metrics.
        let is_needed = (namespace, name) != DNS || port.port == 53;
        if let Some(protocol) = Protocol::parse(&port.protocol).filter(|_| is_needed)
            && let Some(frontend) = table.service_port(namespace, name, port.port as u16, protocol)
        {
            found.extend(frontend.targets().endpoints.iter().map(|&address| Listen { address, protocol }));
        }
    }
    found
}

fn at(host: IpAddr, port: u16, protocol: Protocol) -> Listen {
    Listen { address: SocketAddr::new(host, port), protocol }
}

/// Whether `host` is a node's address within the cluster's range, like `node`. Such addresses never leave their host.
fn is_sibling(host: IpAddr, node: IpAddr) -> bool {
    loopback::ipv4(node).and_then(Block::of).zip(loopback::ipv4(host)).is_some_and(|(cluster, host)| {
        cluster.without_pods().contains(&host) && !cluster.load_balancer_range().contains(&host)
    })
}

/// Whether the kernel delivers packets for the address to this host; true if that is unknown. Lists of addresses lag behind, and
/// lack IPv6 and local routes. Connecting a UDP socket sends nothing.
pub(super) fn is_on_this_host(address: IpAddr) -> bool {
    // Only a local IPv4 address can be the source of a route. For IPv6, the kernel prefers the destination as the source.
    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let chosen = UdpSocket::bind((source, 0)).and_then(|socket| {
        socket.connect((address, 9))?;
        socket.local_addr()
    });
    match chosen {
        Ok(source) => source.ip() == address,
        Err(error) => !matches!(
            error.kind(),
            io::ErrorKind::AddrNotAvailable
                | io::ErrorKind::NetworkUnreachable
                | io::ErrorKind::HostUnreachable
        ),
    }
}

/// Whether a program of the host listens on this port on all addresses, and so on those of pods without a network namespace;
/// true if that is unknown.
pub(super) fn has_wildcard_listener(listen: Listen) -> bool {
    // Only such a program is in the way on an unused address. Each call takes another, so that calls do not conflict.
    static CALLS: AtomicU16 = AtomicU16::new(0);
    let number = CALLS.fetch_add(1, Relaxed);
    let [high, low] = number.to_be_bytes();
    let unused: IpAddr = match listen.address {
        SocketAddr::V4(_) => Ipv4Addr::new(127, 3, high, low).into(),
        SocketAddr::V6(_) => Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, number).into(), // Discard-only (RFC 6666).
    };
    let unused = SocketAddr::new(unused, listen.address.port());
    let kind = if listen.protocol == Protocol::Udp { Type::DGRAM } else { Type::STREAM };
    let bound = Socket::new(Domain::for_address(unused), kind, None).and_then(|socket| {
        // With this, a TCP socket that does not listen keeps no program from starting.
        socket.set_reuse_address(kind == Type::STREAM)?;
        socket.bind(&unused.into())
    });
    bound.is_err()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::table::{
        Settings,
        tests::{endpoint, service, slice},
    };

    #[test]
    fn the_gateways_of_other_hosts_are_open_only_at_public_addresses() {
        let gateway = service("gateway", "10.4.0.9", |service| {
            (service.ports[0].node_port, service.is_published) = (30_080, true);
        });
        let other = service("other", "10.4.0.10", |service| service.ports[0].node_port = 30_081);
        let endpoints = slice("gateway", "nodes", 30_080, vec![endpoint("203.0.113.1", "ready")]);
        let nodes = ["203.0.113.1", "203.0.113.2", "10.0.0.3"].map(|node| node.parse::<IpAddr>().unwrap());
        let mut table = Table::default();
        table.replace(
            Settings { node_addresses: vec![nodes[0]], ..Settings::default() },
            vec![gateway, other, endpoints],
        );
        // Another program has port 80 of this host.
        let is_served = |listen: Listen| listen.address.ip() == nodes[0] && listen.address.port() != 80;
        let access = TenantAccess::new(&table, Some(&nodes.into_iter().zip(nodes).collect()), is_served);
        let open: Vec<_> = access.open.iter().map(|open| open.address.to_string()).collect();
        assert_eq!(open, ["203.0.113.1:30080", "203.0.113.2:80", "203.0.113.2:30080"]);
        assert_eq!(access.hosts, BTreeSet::from(nodes));
    }

    #[test]
    fn only_a_listener_on_all_addresses_is_also_on_those_of_pods() {
        for (address, expected) in [("0.0.0.0:0", true), ("127.0.0.1:0", false)] {
            let (tcp, udp) = (TcpListener::bind(address).unwrap(), UdpSocket::bind(address).unwrap());
            for (bound, protocol) in [(tcp.local_addr(), Protocol::Tcp), (udp.local_addr(), Protocol::Udp)] {
                let listen = at([127, 5, 0, 1].into(), bound.unwrap().port(), protocol);
                assert_eq!(has_wildcard_listener(listen), expected, "{address} {protocol:?}");
            }
        }
    }
}
