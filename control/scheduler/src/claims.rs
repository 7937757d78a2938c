//! The claims of a waiting pod: whether it can have its volumes on a node, and what must be requested for that.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim},
    storage::v1::{CSIDriver, CSIStorageCapacity, StorageClass},
};
use naru_model::{
    Object, pod,
    quantity::Quantity,
    selector,
    storage::{
        NO_PROVISIONER, SELECTED_NODE, annotation, best_match, class_of, is_allowed_in, is_bound, is_for,
        is_reachable, mismatch, requested, reservation, volume_name, waits_for_consumer,
    },
};
use naru_store::{Key, Scope, Snapshot};
use serde_json::{Value, json};

use super::{
    NodeInfo, PodInfo,
    framework::{ClusterView, Reason},
};

const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
const OUT_OF_REACH: &str = "node(s) didn't match PersistentVolume's node affinity";
const NO_SPACE: &str = "node(s) did not have enough free storage";
const LOST: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";

/// A write that a pod's volumes need before the pod can be bound.
#[derive(Debug, Clone)]
pub enum VolumeRequest {
    /// Reserves an existing volume for the claim.
    Reserve { volume: Arc<PersistentVolume>, claim: Arc<PersistentVolumeClaim> },
    /// Requests a new volume that this node can reach.
    Provision { claim: Arc<PersistentVolumeClaim>, node: Arc<str> },
}

impl VolumeRequest {
    /// The merge patch for the volume or the claim.
    pub fn patch(&self) -> Value {
        match self {
            Self::Reserve { volume, claim } => reservation(volume, claim).unwrap_or_else(|| json!({})),
            Self::Provision { claim, node } => {
                json!({ "metadata": { "uid": claim.uid(), "annotations": { SELECTED_NODE: &**node } } })
            }
        }
    }
}

/// A pod's claims, as they are before it is scheduled.
pub struct PodClaims {
    /// The volumes of bound claims; `None` if one does not exist.
    pub volumes: Vec<Option<Arc<PersistentVolume>>>,
    /// The unbound `WaitForFirstConsumer` claims. The smallest comes first, so that large volumes are left for large
    /// claims.
    pub unbound: Vec<UnboundClaim>,
}

pub struct UnboundClaim {
    pub claim: Arc<PersistentVolumeClaim>,
    pub class: Arc<StorageClass>,
    /// The node that an earlier scheduling attempt selected for the claim.
    node: Option<String>,
    /// The volumes that match the claim, before their node affinity is checked.
    candidates: Vec<Arc<PersistentVolume>>,
    /// The free space of the class's driver by topology. `None` if the driver does not report it.
    capacities: Option<Vec<Arc<CSIStorageCapacity>>>,
}

impl PodClaims {
    /// Fails with the reason if the pod cannot be scheduled anywhere now.
    pub fn of(pod: &PodInfo, cluster: ClusterView<'_>) -> Result<Self, String> {
        let (mut volumes, mut unbound) = (Vec::new(), Vec::new());
        for (wanted, key) in pod::claims(&pod.pod).zip(&pod.claims) {
            let name = &wanted.name;
            let Some(claim) = claim(cluster.objects, key) else {
                return Err(match wanted.template {
                    None => format!("persistentvolumeclaim {name:?} not found"),
                    Some(_) => format!(
                        "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                    ),
                });
            };
            if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
                let volume = volume_name(&claim).unwrap_or_default();
                return Err(format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
                ));
            }
            if claim.metadata.deletion_timestamp.is_some() {
                return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
            }
            if wanted.template.is_some() && !naru_model::owner::is_controlled_by(&claim.metadata, &*pod.pod) {
                return Err(format!("PVC {key} was not created for pod {} (pod is not owner)", pod.key));
            }
            if is_bound(&claim) {
                volumes.push(volume_name(&claim).and_then(|name| volume(cluster.objects, name)));
            } else {
                unbound.push(UnboundClaim::of(claim, key, cluster)?);
            }
        }
        unbound.sort_by_key(|unbound| requested(&unbound.claim));
        Ok(Self { volumes, unbound })
    }

    /// The writes needed to provide the pod's volumes on this node, or the reasons why the node is unsuitable.
    pub fn on(&self, node: &NodeInfo, cluster: ClusterView<'_>) -> Result<Vec<VolumeRequest>, Vec<Reason>> {
        if self.volumes.iter().any(Option::is_none) {
            return Err(vec![LOST.into()]);
        }
        if !self.volumes.iter().flatten().all(|volume| is_reachable(volume, &node.name, node.labels())) {
            return Err(vec![OUT_OF_REACH.into()]);
        }
        let mut requests: Vec<VolumeRequest> = Vec::new();
        for unbound in &self.unbound {
            let is_taken = |volume: &PersistentVolume| {
                requests.iter().any(|request| {
                    matches!(request, VolumeRequest::Reserve { volume: taken, .. } if taken.name() == volume.name())
                })
            };
            let request = unbound.on(node, is_taken, cluster).map_err(|reason| vec![reason.into()])?;
            requests.push(request);
        }
        Ok(requests)
    }
}

impl UnboundClaim {
    fn of(claim: Arc<PersistentVolumeClaim>, key: &str, cluster: ClusterView<'_>) -> Result<Self, String> {
        let class: Option<Arc<StorageClass>> = class_of(&claim)
            .and_then(|name| object(cluster.objects, "storageclasses.storage.k8s.io", "", name))
            .filter(|class| waits_for_consumer(class));
        let (Some(class), None) = (class, volume_name(&claim)) else {
            return Err("pod has unbound immediate PersistentVolumeClaims".into());
        };
        let node = cluster.preparations.node_of(key).or(annotation(&claim.metadata, SELECTED_NODE));
        let node = node.map(Into::into);
        // As in the volume controller, a tenant gets no volume that is not reserved for it.
        let namespace: Option<Arc<Namespace>> = object(cluster.objects, "namespaces", "", claim.namespace());
        let is_tenant =
            namespace.is_some_and(|namespace| naru_model::tenant::is_tenant(&namespace.metadata.labels));
        let suits = |volume: &Arc<PersistentVolume>| {
            (!is_tenant || is_for(volume, &claim))
                && mismatch(volume, &claim).is_none()
                && !cluster.preparations.is_taken(volume.name())
        };
        let candidates = volumes(cluster.objects).filter(suits).collect();
        let capacities = capacities(&class, cluster.objects);
        Ok(Self { claim, class, node, candidates, capacities })
    }

    /// The write that gets the claim a volume accessible from the node. An already selected node is kept, because
    /// provisioning may have begun.
    fn on(
        &self,
        node: &NodeInfo,
        is_taken: impl Fn(&PersistentVolume) -> bool,
        cluster: ClusterView<'_>,
    ) -> Result<VolumeRequest, &'static str> {
        let claim = &self.claim;
        match &self.node {
            Some(selected) if **selected != *node.name => return Err(NO_VOLUME),
            Some(_) => (),
            None => {
                let near = |volume: &&Arc<PersistentVolume>| is_reachable(volume, &node.name, node.labels());
                let candidates = self.candidates.iter().filter(near).cloned();
                if let Some(volume) = best_match(claim, candidates, |volume| !is_taken(volume)) {
                    return Ok(VolumeRequest::Reserve { volume, claim: claim.clone() });
                }
            }
        }
        let provisioner = self.class.provisioner.as_str();
        if matches!(provisioner, "" | NO_PROVISIONER) || !is_allowed_in(&self.class, node.labels()) {
            return Err(NO_VOLUME);
        }
        if !self.has_space(node.labels()) || cluster.preparations.has_refused(claim.uid(), &node.name) {
            return Err(NO_SPACE);
        }
        Ok(VolumeRequest::Provision { claim: claim.clone(), node: node.name.clone() })
    }

    /// Whether the CSI driver reports enough capacity in the node's topology.
    fn has_space(&self, labels: Option<&BTreeMap<String, String>>) -> bool {
        let Some(capacities) = &self.capacities else { return true };
        capacities.iter().any(|capacity| {
            let limit = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref());
            let limit = limit.and_then(|limit| Quantity::try_from(limit).ok());
            limit.is_some_and(|limit| limit >= requested(&self.claim))
                && capacity.node_topology.as_ref().is_some_and(|nodes| selector::matches_api(nodes, labels))
        })
    }
}

/// The writes needed to provide the pod's volumes on the node; `None` if the pod can be bound now.
pub fn requests(pod: &PodInfo, node: &NodeInfo, cluster: ClusterView<'_>) -> Option<Vec<VolumeRequest>> {
    if pod.claims.is_empty() {
        return None;
    }
    let claims = PodClaims::of(pod, cluster).ok().filter(|claims| !claims.unbound.is_empty())?;
    claims.on(node, cluster).ok()
}

/// The free space that the class's driver reports. Only drivers with `storageCapacity` in their CSIDriver report it.
fn capacities(class: &StorageClass, objects: &Snapshot) -> Option<Vec<Arc<CSIStorageCapacity>>> {
    object::<CSIDriver>(objects, "csidrivers.storage.k8s.io", "", &class.provisioner)
        .filter(|driver| driver.spec.storage_capacity == Some(true))?;
    let all = objects.list::<CSIStorageCapacity>(&Scope::all("csistoragecapacities.storage.k8s.io"));
    Some(all.into_iter().filter(|capacity| capacity.storage_class_name == class.name()).collect())
}

/// The claim with this key (`namespace/name`).
pub fn claim(objects: &Snapshot, key: &str) -> Option<Arc<PersistentVolumeClaim>> {
    let (namespace, name) = key.split_once('/')?;
    object(objects, "persistentvolumeclaims", namespace, name)
}

pub fn volume(objects: &Snapshot, name: &str) -> Option<Arc<PersistentVolume>> {
    object(objects, "persistentvolumes", "", name)
}

pub fn volumes(objects: &Snapshot) -> impl Iterator<Item = Arc<PersistentVolume>> {
    objects.list(&Scope::all("persistentvolumes")).into_iter()
}

pub fn object<T: Object>(objects: &Snapshot, resource: &str, namespace: &str, name: &str) -> Option<Arc<T>> {
    objects.get(&Key::new(resource, namespace, name))?.typed().ok()
}
