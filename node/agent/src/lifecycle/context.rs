//! The dependencies that the workers of all pods share.

use std::sync::Arc;

use naru_shares::PerNamespace;
use tokio::sync::Semaphore;

use super::{probes::ProbeSlots, tenants::Tenants};
use crate::{
    cluster::Objects,
    images::ImagePuller,
    node::NodeContext,
    pod::resources::Allocatable,
    services::NetworkState,
    settings::AgentSettings,
    status::{StatusWriter, pod_status::NodeFacts},
    volumes::NodeStorage,
};

/// The limit on concurrent container starts: enough to keep the runtime busy, few enough that early ones finish early.
const CONCURRENT_STARTS: usize = 64;

/// The node-wide state and services that pod workers use.
pub struct WorkerContext {
    pub node: Arc<NodeContext>,
    pub network: Arc<NetworkState>,
    pub storage: Arc<NodeStorage>,
    pub puller: ImagePuller,
    pub objects: Arc<Objects>,
    pub statuses: Arc<StatusWriter>,
    pub(super) cluster_domain: String,
    pub(super) facts: NodeFacts,
    pub(super) allocatable: Allocatable,
    pub(super) start_permits: Semaphore,
    pub(super) probe_slots: PerNamespace<ProbeSlots>,
    pub(super) tenants: Tenants,
}

impl WorkerContext {
    pub fn new(
        settings: &AgentSettings,
        allocatable: Allocatable,
        node: Arc<NodeContext>,
        network: Arc<NetworkState>,
        storage: Arc<NodeStorage>,
    ) -> Self {
        let NodeContext { runtime, cluster, events, directories, .. } = &*node;
        let objects = Arc::new(Objects::new(cluster.clone()));
        let records = directories.pull_records();
        // A pod reports one host address; the others only serve node ports.
        let host_ips = settings.node_addresses.iter().take(1).cloned().collect();
        Self {
            puller: ImagePuller::new(
                runtime.clone(),
                cluster.clone(),
                objects.clone(),
                events.clone(),
                records,
            ),
            objects,
            statuses: Arc::new(StatusWriter::new(cluster.clone())),
            cluster_domain: settings.cluster_domain.clone(),
            facts: NodeFacts { host_ips, runtime_name: "naru".into() },
            allocatable,
            start_permits: Semaphore::new(CONCURRENT_STARTS),
            probe_slots: PerNamespace::new(),
            tenants: Tenants::default(),
            node,
            network,
            storage,
        }
    }
}
