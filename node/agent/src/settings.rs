//! The settings of an agent.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use naru_model::EvictionThresholds;
use rustls::client::ResolvesClientCert;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::ApiServers, pod_encryption::PodEncryption, runtime_upgrade::UpgradableRuntime,
    shutdown::PodShutdown,
};

/// The settings of one agent. Several agents may run in one process, each with its own data directory and runtime
/// socket.
pub struct AgentSettings {
    pub api: kube::Config,
    /// The API servers that the agent may choose from. If `None`, it uses only the server in `api`.
    pub api_servers: Option<ApiServers>,
    /// A client certificate that is rotated while the agent runs. Overrides the one in `api`.
    pub client_certificate: Option<Arc<dyn ResolvesClientCert>>,
    /// The failed attempts to renew `client_certificate`, for the metrics.
    pub client_renewal_errors: Arc<AtomicU64>,
    pub node_name: String,
    /// Reported as `InternalIP`, in this order; node ports are served here.
    pub node_addresses: Vec<String>,
    /// Extra addresses for node ports and host ports, not listed in the Node object. Ports already in use on them are
    /// skipped.
    pub more_node_port_addresses: watch::Receiver<Vec<String>>,
    /// The gateways whose ports are also served on the host's other addresses, where they are free.
    pub published: PublishedGateways,
    /// The directory for pods' volumes and the agent's own state.
    pub data_dir: PathBuf,
    /// The directory in which log collectors expect `pods` and `containers`, such as `/var/log`. Other nodes may use it,
    /// too. Without it, logs are in `data_dir`.
    pub log_dir: Option<PathBuf>,
    /// The directory in which storage drivers expect the kubelet: they register and mount volumes there.
    pub kubelet_dir: PathBuf,
    /// The runtime's CRI socket. It need not exist yet.
    pub runtime_socket: PathBuf,
    /// The runtime's process, if the agent is to replace one of another build.
    pub own_runtime: Option<Arc<dyn UpgradableRuntime>>,
    /// The address of the node API (logs, exec, metrics).
    pub api_address: IpAddr,
    /// The port of the node API. The Node object names it.
    pub api_port: NodeApiPort,
    /// Extra labels of the Node.
    pub labels: BTreeMap<String, String>,
    /// Annotations of the Node. Others that it has are kept.
    pub annotations: BTreeMap<String, String>,
    /// The `spec.podCIDR` to request when the agent creates the Node; without it the control plane assigns one.
    pub pod_cidr: Option<String>,
    pub max_pods: u32,
    pub cluster_domain: String,
    /// Capacity to report instead of the host's, for nodes that share a host.
    pub cpu_millis: Option<u64>,
    pub memory_bytes: Option<u64>,
    /// Whether other nodes run on this host. If so, this node reports the usage of its own pods, not of the whole host.
    pub is_host_shared: bool,
    /// Whether other hosts reach the node at its first address, so that its pods and theirs form one network. Requires
    /// a runtime in network mode `host`.
    pub has_other_hosts: bool,
    /// Set if the node has other hosts.
    pub pod_encryption: Option<PodEncryption>,
    /// Pods are evicted when the node has less free memory than this, or the disk of `data_dir` less free space.
    pub eviction: EvictionThresholds,
    pub reserved: Reserved,
    /// The time between renewals of the node's Lease, which lasts four times as long.
    pub heartbeat: Duration,
    /// Keep a clone to stop the node's pods. Otherwise they outlive the agent.
    pub pod_shutdown: PodShutdown,
    /// The agent cancels this when it learns that its host was removed from the cluster.
    pub removed: CancellationToken,
}

/// The gateways that a node serves on its host's own addresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PublishedGateways {
    pub default_gateway: bool,
    /// On the ports 80 and 443.
    pub ingresses: bool,
    /// Where a node with a loopback address serves them, besides localhost. Other nodes serve all addresses of their hosts.
    pub address: Option<IpAddr>,
}

/// The choice of the node API's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeApiPort {
    /// The kubelet's, 10250. Once that was found to be in use, the same as `Free`.
    Usual,
    /// The port of the last start, or another free one.
    Free,
    Exactly(u16),
}

/// The part of a node's capacity that is not allocatable to pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reserved {
    pub cpu_millis: u64,
    pub memory_bytes: u64,
}

impl AgentSettings {
    /// Settings with Kubernetes' defaults. The arguments are the settings without a default.
    pub fn new(
        api: kube::Config,
        node_name: impl Into<String>,
        data_dir: PathBuf,
        runtime_socket: PathBuf,
    ) -> Self {
        Self {
            api,
            api_servers: None,
            client_certificate: None,
            client_renewal_errors: Arc::default(),
            node_name: node_name.into(),
            node_addresses: vec!["127.0.0.1".into()],
            more_node_port_addresses: watch::channel(Vec::new()).1,
            published: PublishedGateways::default(),
            kubelet_dir: data_dir.join("kubelet"),
            data_dir,
            runtime_socket,
            own_runtime: None,
            log_dir: None,
            api_address: IpAddr::from([127, 0, 0, 1]),
            api_port: NodeApiPort::Free,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            pod_cidr: None,
            max_pods: 10_000,
            cluster_domain: "cluster.local".into(),
            cpu_millis: None,
            memory_bytes: None,
            is_host_shared: false,
            has_other_hosts: false,
            pod_encryption: None,
            eviction: EvictionThresholds::default(),
            reserved: Reserved::default(),
            heartbeat: Duration::from_secs(10),
            pod_shutdown: PodShutdown::default(),
            removed: CancellationToken::new(),
        }
    }
}

/// Why an agent cannot run at all.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("the API server's address or credentials cannot be used")]
    ApiAccess(#[source] kube::Error),
    #[error("data directory {path} is not writable")]
    DataDir { path: PathBuf, source: std::io::Error },
    #[error("the node API cannot listen on {address}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("runtime socket {path} cannot be used")]
    RuntimeSocket { path: PathBuf, source: tonic::transport::Error },
    #[error("the node API's TLS identity cannot be made: {0}")]
    Tls(String),
}
