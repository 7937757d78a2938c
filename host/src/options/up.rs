//! The options of `naru up`.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use ipnet::Ipv4Net;

use super::{api::ApiOptions, network_mode::NetworkMode, node::AgentOptions};

/// The options of a whole cluster on this host.
pub struct UpOptions {
    pub data_dir: Option<PathBuf>,
    pub listen: Option<SocketAddr>,
    /// The number of nodes, at least one.
    pub nodes: u32,
    pub network: Option<NetworkMode>,
    pub load_balancer_range: Option<Ipv4Net>,
    pub gateway_port: Option<u16>,
    /// Where the default Gateway listens besides localhost, in network mode `loopback`.
    pub gateway_address: Option<IpAddr>,
    /// The options of each node.
    pub agent: AgentOptions,
    pub api: ApiOptions,
}
