//! The options of `naru node` and `naru runtime`. `naru up` shares some of them.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    time::Duration,
};

use ipnet::Ipv4Net;
use naru_agent::{AgentSettings, NodeApiPort, Reserved};
use naru_model::{EvictionThresholds, version::Build};

use crate::kubelet_dir;

/// The default configuration directory of network plugins (CNI).
pub const CNI_CONF_DIR: &str = "/etc/cni/net.d";

/// The options of a node that runs without a control plane.
#[derive(Clone)]
pub struct NodeOptions {
    pub credentials: CredentialOptions,
    pub name: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub runtime_socket: Option<PathBuf>,
    pub address: Option<IpAddr>,
    /// Whether pods' traffic is also encrypted between private addresses.
    pub requires_wireguard: bool,
    pub heartbeat_interval: Option<Duration>,
    pub cni_conf_dir: PathBuf,
    pub cni_bin_dirs: Vec<PathBuf>,
    pub agent: AgentOptions,
}

/// The cluster that a node joins. The first of `join`, `kubeconfig` and `bootstrap_kubeconfig` that is set counts.
#[derive(Clone, Default)]
pub struct CredentialOptions {
    /// The URL of a server.
    pub join: Option<String>,
    /// The token for `join`, which is only needed until the node has joined.
    pub token: Option<String>,
    /// A kubeconfig with the node's credentials.
    pub kubeconfig: Option<PathBuf>,
    /// A kubeconfig with which the node requests credentials of its own.
    pub bootstrap_kubeconfig: Option<PathBuf>,
}

/// The options of a node's agent, and of the runtime that it starts.
#[derive(Clone)]
pub struct AgentOptions {
    /// The directory in which storage drivers register. It is ignored if a cluster has several nodes on this host.
    pub kubelet_dir: Option<PathBuf>,
    /// Zero chooses a free port.
    pub node_api_port: Option<u16>,
    pub log_dir: Option<PathBuf>,
    /// Whether Ingresses may have the host's ports 80 and 443.
    pub has_host_ingress: bool,
    pub guests: GuestOptions,
    pub oci_runtime: Option<PathBuf>,
    pub eviction: EvictionThresholds,
    pub reserved: Reserved,
    /// The most time that pods get to stop.
    pub shutdown_grace_period: Duration,
}

/// The options that confine workloads.
#[derive(Debug, Clone, Default)]
pub struct GuestOptions {
    pub harden_guests: bool,
    pub allow_unconfined_worker: bool,
    pub max_instances: Option<u32>,
    pub allow_link_local: bool,
    pub reserved_ports: Vec<u16>,
}

/// The options of a container runtime's own process.
pub struct RuntimeOptions {
    pub socket: Option<PathBuf>,
    pub data_dir: Option<PathBuf>,
    pub log_file: Option<PathBuf>,
    pub eviction: EvictionThresholds,
    pub image_pull_progress_timeout: Duration,
    /// The address of the node, if the runtime serves a Kubernetes kubelet.
    pub node_ip: Option<Ipv4Addr>,
    pub cni_conf_dir: Option<PathBuf>,
    pub cni_bin_dirs: Vec<PathBuf>,
    pub guests: GuestOptions,
    pub oci_runtime: Option<PathBuf>,
    /// The id of the parent process, if the runtime exits with it.
    pub exit_with_parent: Option<i32>,
    /// The node's address in network mode `host`.
    pub host_address: Option<Ipv4Addr>,
    pub load_balancer_range: Option<Ipv4Net>,
    /// The data directory of the agent that uses this runtime.
    pub agent_dir: Option<PathBuf>,
    /// The build whose commit becomes a part of the runtime's version.
    pub build: Build,
}

impl AgentOptions {
    /// Sets the port of the node API, the directory of logs, and the limits for eviction.
    pub(crate) fn apply_to(&self, settings: &mut AgentSettings) -> std::io::Result<()> {
        // A kubelet needs its port, also after a restart, and removes the logs of pods that it does not know.
        let has_kubelet = kubelet_dir::has_kubelet();
        settings.api_port = match self.node_api_port {
            Some(0) => NodeApiPort::Free,
            Some(port) => NodeApiPort::Exactly(port),
            None if has_kubelet => NodeApiPort::Free,
            None => NodeApiPort::Usual,
        };
        let usual = (rustix::process::geteuid().is_root() && !has_kubelet).then(|| "/var/log".into());
        settings.log_dir = self.log_dir.as_ref().map(std::path::absolute).transpose()?.or(usual);
        (settings.eviction, settings.reserved) = (self.eviction, self.reserved);
        Ok(())
    }
}
