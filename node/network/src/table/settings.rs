//! The data plane's settings for its node and the cluster.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use naru_host_network::is_local_api_address;
use naru_protocol::dataplane::Reset;

use super::parsed;
use crate::reserved_ports::ReservedPorts;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub cluster_domain: String,
    pub node_name: String,
    pub node_addresses: Vec<IpAddr>,
    /// Node addresses on which binding is best-effort, because the port may be in use.
    pub optional_addresses: Vec<IpAddr>,
    /// The CAs that sign the API server's certificate, in DER.
    pub api_ca_certs: Arc<Vec<Vec<u8>>>,
    /// Where this node reaches the API server.
    pub api_address: Option<SocketAddr>,
    /// The node's DNS server, if it has one. The runtime sets it, not the agent.
    pub dns_server: Option<SocketAddr>,
    /// The runtime sets these, too.
    pub reserved: Arc<ReservedPorts>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cluster_domain: "cluster.local".to_owned(),
            node_name: String::new(),
            node_addresses: Vec::new(),
            optional_addresses: Vec::new(),
            api_ca_certs: Arc::default(),
            api_address: None,
            dns_server: None,
            reserved: Arc::default(),
        }
    }
}

impl Settings {
    pub(crate) fn from_reset(reset: &Reset) -> Self {
        let domain = reset.cluster_domain.trim_matches('.').to_ascii_lowercase();
        Self {
            cluster_domain: if domain.is_empty() { Self::default().cluster_domain } else { domain },
            node_name: reset.node_name.clone(),
            node_addresses: parsed(&reset.node_addresses).collect(),
            optional_addresses: parsed(&reset.optional_addresses).collect(),
            api_ca_certs: Arc::new(reset.api_ca_certs.clone()),
            api_address: reset.api_address.parse().ok(),
            dns_server: None,
            reserved: Arc::default(),
        }
    }

    /// Whether a Service may forward to this endpoint. Users write endpoints, and this node connects to them with its
    /// own privileges: they must not expose servers that trust clients on the same host or link. Pods have loopback
    /// addresses only in network mode `loopback`; in mode `host`, only the API server may have one.
    pub(super) fn allows(&self, endpoint: SocketAddr) -> bool {
        let is_never_allowed = match endpoint.ip() {
            IpAddr::V4(address) => {
                address.is_unspecified() || address.is_link_local() || address.is_multicast()
            }
            IpAddr::V6(address) => {
                address.is_unspecified() || address.is_unicast_link_local() || address.is_multicast()
            }
        };
        !is_never_allowed
            && (!endpoint.ip().is_loopback() || self.is_on_loopback() || self.api_address == Some(endpoint))
    }

    /// Whether pods and nodes have loopback addresses.
    pub(super) fn is_on_loopback(&self) -> bool {
        self.node_addresses.first().is_some_and(IpAddr::is_loopback)
    }

    /// The endpoint's address as seen from this node. An API server without an advertised address names one that only
    /// its own host has, so the address that the agent uses replaces it. A server that cannot bind that address
    /// names `127.0.0.1`.
    pub(super) fn locate(&self, endpoint: SocketAddr) -> SocketAddr {
        let is_replaced = |api: &SocketAddr| {
            is_local_api_address(endpoint.ip())
                || endpoint.ip().is_loopback() && !api.ip().is_loopback() && !self.is_on_loopback()
        };
        self.api_address.filter(|api| api.port() == endpoint.port() && is_replaced(api)).unwrap_or(endpoint)
    }
}
