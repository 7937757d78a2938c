//! Published ports: the ports of a Service, served on the host's own addresses. Also says which ports cannot be served.
//!
//! They are real sockets and no nftables rules, so that they take nothing away from a program of the host.

use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use naru_protocol::dataplane::{Service, ServiceKey, UnavailablePort};
use naru_routing::default_gateway;

use super::{Entry, FrontendKey, LOCALHOST, Listen, Protocol, Settings, Table, parsed, sort_key};

/// The addresses on which the Service's ports are published.
pub(super) fn addresses(service: &Service, settings: &Settings) -> Vec<IpAddr> {
    let further = parsed::<IpAddr>(&service.host_addresses);
    if !service.is_published {
        return further.collect();
    }
    let host_addresses = settings.optional_addresses.iter().copied().filter(|address| *address != LOCALHOST);
    host_addresses.chain([LOCALHOST, Ipv6Addr::LOCALHOST.into()]).chain(further).collect()
}

impl Table {
    /// The report for a socket that could not be opened, if it is a published port or the port of a load balancer.
    pub(crate) fn unavailable(&self, listen: Listen, error: io::ErrorKind) -> Option<UnavailablePort> {
        let frontend = self.frontend(listen)?;
        let (namespace, name) = frontend.traffic().name()?.split_once('/')?;
        let entry = self.service(namespace, name)?;
        let service = entry.service.as_ref()?;
        let is_published = entry.frontend_keys.contains(&FrontendKey::Published(listen));
        let is_balanced = parsed::<IpAddr>(&service.load_balancer_ips).any(|ip| ip == listen.address.ip());
        let why = match error {
            io::ErrorKind::AddrInUse => "another program of the host listens there",
            io::ErrorKind::PermissionDenied => "ports below 1024 need root",
            _ => return None, // The host does not have the address.
        };
        (is_published || is_balanced).then(|| report(service, listen, why))
    }

    /// The ports of load balancers and external addresses that are reserved.
    pub(crate) fn reserved(&self) -> impl Iterator<Item = UnavailablePort> {
        let why = "it is reserved for a program of the host, until an hour after that has last listened";
        let entries =
            self.services.values().filter_map(|entry| Some((entry.service.as_ref()?, &entry.reserved)));
        entries.flat_map(move |(service, reserved)| {
            reserved.iter().map(move |listen| report(service, *listen, why))
        })
    }

    /// The published ports that a pod's host port or another Service has.
    pub(crate) fn shadowed(&self) -> Vec<UnavailablePort> {
        let mut reports = Vec::new();
        for (namespace, name) in &self.published {
            let Some(entry) = self.service(namespace, name) else { continue };
            let Some(service) = &entry.service else { continue };
            for address in addresses(service, &self.settings) {
                for port in
                    service.ports.iter().filter(|port| Protocol::parse(&port.protocol) == Some(Protocol::Tcp))
                {
                    let listen = Listen {
                        address: SocketAddr::new(address, port.port as u16),
                        protocol: Protocol::Tcp,
                    };
                    if self.is_shadowed(entry, listen) {
                        reports.push(report(service, listen, "a pod or another Service has it"));
                    }
                }
            }
        }
        reports
    }

    /// The Service's TCP ports that are not served on the host's IPv4 addresses, each with its node port. `is_taken` says
    /// whether another program has a socket's address.
    pub(crate) fn closed_ports(
        &self,
        (namespace, name): (&str, &str),
        is_taken: impl Fn(Listen) -> bool,
    ) -> Vec<(u16, u16)> {
        let Some(entry) = self.service(namespace, name) else { return Vec::new() };
        let Some(service) = &entry.service else { return Vec::new() };
        // Only the node of a single host has optional addresses. Other nodes serve the port as a load balancer.
        let is_left_to_host = !service.is_published && !self.settings.optional_addresses.is_empty();
        let mut ips = addresses(service, &self.settings);
        ips.extend(parsed::<IpAddr>(&service.load_balancer_ips));
        ips.retain(IpAddr::is_ipv4);
        let is_closed = |ip: IpAddr, port: u16| {
            let listen = Listen { address: SocketAddr::new(ip, port), protocol: Protocol::Tcp };
            is_taken(listen) || entry.reserved.contains(&listen) || self.is_shadowed(entry, listen)
        };
        // With `--gateway-port 80`, the default Gateway serves its routes there without the Ingresses' Service.
        let http = Listen { address: SocketAddr::new(LOCALHOST, 80), protocol: Protocol::Tcp };
        let gateway = self.service(default_gateway::NAMESPACE, default_gateway::SERVICE);
        let has_gateway =
            gateway.is_some_and(|gateway| gateway.frontend_keys.contains(&FrontendKey::Published(http)));
        let is_left = |port: u16| is_left_to_host && (port != 80 || !has_gateway || is_taken(http));
        let ports = service.ports.iter().map(|port| (port.port as u16, port.node_port as u16));
        ports.filter(|(port, _)| is_left(*port) || ips.iter().any(|ip| is_closed(*ip, *port))).collect()
    }

    /// The published ports on IPv6 addresses that other hosts reach.
    pub(crate) fn published_on_ipv6(&self) -> Vec<Listen> {
        let entries = self.published.iter().filter_map(|(namespace, name)| self.service(namespace, name));
        let listens = entries.flat_map(|entry| &entry.frontend_keys).filter_map(|key| match key {
            FrontendKey::Published(listen) if is_remote_ipv6(*listen) => Some(*listen),
            _ => None,
        });
        listens.collect()
    }

    /// Whether this is one of [`Self::published_on_ipv6`], and among the [`Self::closed_ports`]. It must then stay closed, too:
    /// the port's owner may be a proxy that guards the gateway, and visitors with IPv6 would bypass it.
    pub(crate) fn is_closed_for_ipv4(&self, listen: Listen, is_taken: impl Fn(Listen) -> bool) -> bool {
        let frontend = self.frontends.get(&FrontendKey::Published(listen)).filter(|_| is_remote_ipv6(listen));
        let service = frontend.and_then(|frontend| frontend.traffic().name()?.split_once('/'));
        service.is_some_and(|service| {
            self.closed_ports(service, is_taken).iter().any(|(port, _)| *port == listen.address.port())
        })
    }

    fn is_shadowed(&self, entry: &Entry, listen: Listen) -> bool {
        let winner = self.keys_at(listen).find(|key| self.frontends.contains_key(key));
        winner.is_some_and(|key| !entry.frontend_keys.contains(&key))
    }

    /// Records whether the Service has published ports.
    pub(super) fn set_published(&mut self, key: &ServiceKey, is_published: bool) {
        if is_published {
            self.published.insert(sort_key(key));
        } else {
            self.published.remove(&sort_key(key));
        }
    }
}

fn is_remote_ipv6(listen: Listen) -> bool {
    listen.address.is_ipv6() && !listen.address.ip().is_loopback()
}

/// The message names no address, so that all addresses of a port make one report.
fn report(service: &Service, listen: Listen, why: &str) -> UnavailablePort {
    let number = listen.address.port();
    let is_meant = |port: u32, protocol: &str| {
        port == u32::from(number) && Protocol::parse(protocol) == Some(listen.protocol)
    };
    let port = service.ports.iter().find(|port| is_meant(port.port, &port.protocol));
    let instead = port.map(|port| port.node_port).filter(|node_port| *node_port != 0);
    let instead = instead.map(|node_port| format!("; use the node port {node_port}")).unwrap_or_default();
    UnavailablePort {
        service: service.key.clone(),
        message: format!("port {number} is not available: {why}{instead}"),
    }
}
