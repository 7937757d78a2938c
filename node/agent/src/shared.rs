//! The state that all tasks of one agent share.

use std::sync::Arc;

use naru_tasks::Supervisor;
use tokio::sync::{Notify, Semaphore};

use crate::{
    cluster::{Cluster, Objects},
    container_config::resources::Allocatable,
    csi::{Drivers, KubeletDir},
    identity::Directories,
    images::ImagePuller,
    node_api::NodeUsage,
    pod::{Admission, Workers},
    runtime::Runtime,
    services::{Draining, PolicyGate, Services},
    status::{Events, StatusWriter, pod_status::NodeFacts},
    volumes::{NodeDisk, PersistentVolumes, storage_limits::StorageLimits},
};

/// The maximum number of starts that call the runtime concurrently: enough to keep it busy, few enough that early ones
/// finish early.
const CONCURRENT_STARTS: usize = 64;

pub struct Shared {
    pub supervisor: Supervisor,
    pub node_name: String,
    pub cluster_domain: String,
    pub runtime: Arc<dyn Runtime>,
    /// Notified on each new connection to the runtime, which may be a new process without any state.
    pub runtime_connected: Notify,
    pub cluster: Arc<dyn Cluster>,
    pub events: Events,
    pub puller: ImagePuller,
    pub objects: Arc<Objects>,
    pub services: Arc<Services>,
    pub draining: Draining,
    /// Pods start only after the data plane knows their NetworkPolicies.
    pub policies: PolicyGate,
    /// The storage drivers of this node.
    pub drivers: Arc<Drivers>,
    pub volumes: Arc<PersistentVolumes>,
    pub statuses: Arc<StatusWriter>,
    pub directories: Directories,
    pub facts: NodeFacts,
    pub allocatable: Allocatable,
    pub usage: NodeUsage,
    pub disk: NodeDisk,
    pub storage_limits: StorageLimits,
    pub admission: Admission,
    pub start_permits: Semaphore,
    /// The workers of all pods on this node.
    pub workers: Workers,
}

/// The node's name, addresses and resources, as its workers need them.
pub struct NodeIdentity {
    pub node_name: String,
    pub node_addresses: Vec<String>,
    pub cluster_domain: String,
    pub directories: Directories,
    pub kubelet_dir: KubeletDir,
    pub allocatable: Allocatable,
    pub disk: NodeDisk,
    pub is_host_shared: bool,
}

impl Shared {
    pub fn new(
        node: NodeIdentity,
        runtime: Arc<dyn Runtime>,
        cluster: Arc<dyn Cluster>,
        supervisor: &Supervisor,
    ) -> Self {
        let events = Events::start(cluster.clone(), &node.node_name, supervisor);
        let objects = Arc::new(Objects::new(cluster.clone()));
        let records = node.directories.pull_records();
        let puller =
            ImagePuller::new(runtime.clone(), cluster.clone(), objects.clone(), events.clone(), records);
        let drivers = Arc::new(Drivers::new(&node.node_name, node.kubelet_dir));
        let volumes = PersistentVolumes::new(cluster.clone(), node.directories.clone(), drivers.clone());
        Self {
            supervisor: supervisor.clone(),
            volumes: Arc::new(volumes),
            node_name: node.node_name,
            cluster_domain: node.cluster_domain,
            runtime,
            runtime_connected: Notify::new(),
            statuses: Arc::new(StatusWriter::new(cluster.clone())),
            drivers,
            cluster,
            events,
            puller,
            objects,
            services: Arc::new(Services::default()),
            draining: Draining::default(),
            policies: PolicyGate::default(),
            directories: node.directories,
            // A pod reports one host address per family; the others are where node ports are served.
            facts: NodeFacts {
                host_ips: node.node_addresses.into_iter().take(1).collect(),
                runtime_name: "naru".into(),
            },
            allocatable: node.allocatable,
            usage: NodeUsage::new(node.is_host_shared),
            disk: node.disk,
            storage_limits: StorageLimits::default(),
            admission: Admission::default(),
            start_permits: Semaphore::new(CONCURRENT_STARTS),
            workers: Workers::default(),
        }
    }
}
