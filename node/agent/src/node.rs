//! The handles that nearly every task of an agent needs.

use std::{collections::BTreeSet, sync::Arc};

use naru_tasks::Supervisor;
use tokio::sync::{Notify, watch};

use crate::{
    cluster::Cluster,
    identity::Directories,
    log_dirs::LogDirs,
    metrics::AgentMetrics,
    pod::{Admission, Workers},
    runtime::Runtime,
    runtime_upgrade::PendingUpgrade,
    services::StaleFeeds,
    status::Events,
};

/// A node's name, its connections to the API and the runtime, and its pods.
pub struct NodeContext {
    pub node_name: String,
    pub directories: Directories,
    pub logs: LogDirs,
    pub metrics: Arc<AgentMetrics>,
    pub supervisor: Supervisor,
    pub runtime: Arc<dyn Runtime>,
    /// Notified on each new connection to the runtime, which may be a new process without any state.
    pub runtime_connected: Notify,
    pub cluster: Arc<dyn Cluster>,
    pub events: Events,
    pub admission: Admission,
    /// Whether the node is short of memory, or was a few minutes ago.
    pub memory_pressure: watch::Sender<bool>,
    /// `Some` while the runtime is of another build than the agent.
    pub pending_upgrade: watch::Sender<Option<PendingUpgrade>>,
    pub stale_feeds: StaleFeeds,
    /// The suspended tenants whose routes the runtime's last table leaves out. `None` if that table has no gateways.
    pub unrouted_tenants: watch::Sender<Option<BTreeSet<String>>>,
    /// The workers of all pods on this node.
    pub workers: Workers,
}

impl NodeContext {
    /// Also starts the task that writes events.
    pub fn new(
        node_name: &str,
        directories: Directories,
        runtime: Arc<dyn Runtime>,
        cluster: Arc<dyn Cluster>,
        supervisor: &Supervisor,
    ) -> Self {
        Self {
            node_name: node_name.to_owned(),
            logs: LogDirs::new(&directories, None),
            metrics: Arc::default(),
            directories,
            supervisor: supervisor.clone(),
            runtime,
            runtime_connected: Notify::new(),
            events: Events::start(cluster.clone(), node_name, supervisor),
            cluster,
            admission: Admission::default(),
            memory_pressure: watch::Sender::default(),
            pending_upgrade: watch::Sender::default(),
            stale_feeds: StaleFeeds::default(),
            unrouted_tenants: watch::Sender::new(Some(BTreeSet::new())),
            workers: Workers::default(),
        }
    }
}
