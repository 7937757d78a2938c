//! Chooses the DNS servers for names outside the cluster: those of a stub domain, or else the host's.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use ahash::AHashMap;
use naru_protocol::dataplane::StubDomains;
use parking_lot::{Mutex, RwLock};

/// How long the servers from `/etc/resolv.conf` are used before it is read again. It changes with DHCP leases and VPNs.
const RESOLV_CONF_TTL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct UpstreamDns {
    /// The servers by domain. The root domain is empty.
    stub_domains: RwLock<AHashMap<String, Arc<[SocketAddr]>>>,
    /// The host's servers, and when they were read. Locked while they are read.
    host_servers: Mutex<Option<(Instant, Arc<[SocketAddr]>)>>,
}

impl UpstreamDns {
    pub(super) fn set_stub_domains(&self, stub_domains: StubDomains) {
        let domains = stub_domains.domains.into_iter();
        *self.stub_domains.write() = domains
            .map(|domain| {
                (domain.name, domain.servers.iter().filter_map(|server| server.parse().ok()).collect())
            })
            .collect();
    }

    /// The servers of the longest stub domain that contains `name`, which is in lower case.
    pub(super) fn stub_servers(&self, name: &str) -> Option<Arc<[SocketAddr]>> {
        let domains = self.stub_domains.read();
        let parents =
            std::iter::successors(Some(name.trim_end_matches('.')), |name| Some(name.split_once('.')?.1));
        parents.chain([""]).find_map(|domain| domains.get(domain).cloned())
    }

    pub(super) fn host_servers(&self) -> Arc<[SocketAddr]> {
        let mut cached = self.host_servers.lock();
        cached.take_if(|(read, _)| read.elapsed() >= RESOLV_CONF_TTL);
        let read = || parse(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
        Arc::clone(&cached.get_or_insert_with(|| (Instant::now(), read())).1)
    }
}

/// The servers of a resolv.conf. Without any, resolver libraries query localhost.
fn parse(resolv_conf: &str) -> Arc<[SocketAddr]> {
    let server = |line: &str| line.trim().strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    let mut servers: Vec<IpAddr> = resolv_conf.lines().filter_map(server).collect();
    if servers.is_empty() {
        servers.push(Ipv4Addr::LOCALHOST.into());
    }
    servers.into_iter().map(|server| SocketAddr::new(server, 53)).collect()
}

#[cfg(test)]
mod tests {
    use naru_protocol::dataplane::StubDomain;

    use super::*;

    #[test]
    fn the_longest_stub_domain_wins() {
        let upstream = UpstreamDns::default();
        let set = |names: &[&str]| {
            let domain = |(name, port): (&&str, u16)| StubDomain {
                name: (*name).into(),
                servers: vec![format!("10.0.0.1:{port}")],
            };
            upstream.set_stub_domains(StubDomains { domains: names.iter().zip(1..).map(domain).collect() });
        };
        let port = |name| upstream.stub_servers(name).map(|servers| servers[0].port());
        set(&["corp", "lab.corp"]);
        assert_eq!(
            ["a.corp.", "a.lab.corp", "lab.corp", "slab.corp", "acorp"].map(port),
            [Some(1), Some(2), Some(2), Some(1), None]
        );
        set(&["corp", ""]);
        assert_eq!(["lab.corp", "acorp"].map(port), [Some(1), Some(2)]);
    }

    #[test]
    fn a_resolv_conf_may_have_comments_or_no_server() {
        let servers = |text| parse(text).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(servers("#nameserver 10.0.0.1\nnameserver 10.0.0.2 # VPN\n"), ["10.0.0.2:53"]);
        assert_eq!(servers("search corp\n"), ["127.0.0.1:53"]);
    }
}
