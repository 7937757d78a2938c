//! The storage state that the pods of one node share.

use std::sync::Arc;

use super::{NodeDisk, PersistentVolumes, PodCertificates, TextMemory, storage_limits::StorageLimits};
use crate::{
    csi::{Drivers, KubeletDir},
    node::NodeContext,
    settings::AgentSettings,
};

/// A node's disk, CSI drivers and volumes.
pub struct NodeStorage {
    pub drivers: Arc<Drivers>,
    pub volumes: Arc<PersistentVolumes>,
    pub certificates: PodCertificates,
    pub texts: TextMemory,
    pub disk: NodeDisk,
    pub limits: StorageLimits,
}

impl NodeStorage {
    pub fn new(settings: &AgentSettings, node: &NodeContext) -> Self {
        let drivers = Arc::new(Drivers::new(&node.node_name, KubeletDir::new(settings.kubelet_dir.clone())));
        let volumes = PersistentVolumes::new(node.cluster.clone(), node.directories.clone(), drivers.clone());
        Self {
            drivers,
            volumes: Arc::new(volumes.with_metrics(node.metrics.clone())),
            certificates: PodCertificates::new(node.cluster.clone()),
            texts: TextMemory::for_dir(node.directories.texts()),
            disk: NodeDisk::new(settings.data_dir.clone(), settings.eviction.disk),
            limits: StorageLimits::default(),
        }
    }
}
