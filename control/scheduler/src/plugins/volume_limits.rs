//! Excludes nodes that cannot attach any more volumes of a CSI driver, by the limits in their CSINode. Volumes of
//! terminated pods count until they are detached.

use std::collections::{BTreeSet, HashMap};

use k8s_openapi::api::storage::v1::{CSINode, VolumeAttachment};
use naru_model::storage::{class_of, is_bound, volume_name};
use naru_store::{Scope, Snapshot};

use crate::{
    NodeInfo, PodInfo,
    claims::{claim, object, volume},
    framework::{ClusterView, Filter, FilterResult, NodeFilter},
};

pub struct NodeVolumeLimits;

/// A volume that a driver attaches: the driver's name and the volume's handle.
type Attachable = (String, String);

impl Filter for NodeVolumeLimits {
    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        if pod.claims.is_empty() {
            return None;
        }
        let objects = cluster.objects;
        let wanted: BTreeSet<_> = pod.claims.iter().filter_map(|key| attachable(key, objects)).collect();
        if wanted.is_empty() {
            return None;
        }
        let attached = attached(objects);
        Some(Box::new(move |node| {
            let fits = limits(node, objects).iter().all(|(driver, limit)| {
                let is_its = |volume: &&Attachable| volume.0 == *driver;
                let new: BTreeSet<_> = wanted.iter().filter(is_its).cloned().collect();
                if new.is_empty() {
                    return true;
                }
                let needed = node.claims.keys().filter_map(|key| attachable(key, objects));
                let attached = attached.get(&*node.name).into_iter().flatten();
                let present = needed.chain(attached.cloned());
                let mut all: BTreeSet<_> = present.filter(|volume| is_its(&volume)).collect();
                let before = all.len();
                all.extend(new);
                all.len() == before || all.len() <= *limit
            });
            FilterResult::fits_if(fits, "node(s) exceed max volume count")
        }))
    }
}

/// The attach limit of each CSI driver on the node that has a limit.
fn limits(node: &NodeInfo, objects: &Snapshot) -> Vec<(String, usize)> {
    let Some(csi_node) = object::<CSINode>(objects, "csinodes.storage.k8s.io", "", &node.name) else {
        return Vec::new();
    };
    let drivers = csi_node.spec.drivers.iter();
    let limit = drivers.filter_map(|driver| {
        let count = driver.allocatable.as_ref()?.count?;
        Some((driver.name.clone(), usize::try_from(count).unwrap_or_default()))
    });
    limit.collect()
}

/// The attached volumes of each node.
fn attached(objects: &Snapshot) -> HashMap<String, Vec<Attachable>> {
    let mut by_node: HashMap<_, Vec<_>> = HashMap::new();
    for attachment in objects.list::<VolumeAttachment>(&Scope::all("volumeattachments.storage.k8s.io")) {
        let name = attachment.spec.source.persistent_volume_name.as_deref();
        if let Some(volume) = name.and_then(|name| handle(name, objects)) {
            by_node.entry(attachment.spec.node_name.clone()).or_default().push(volume);
        }
    }
    by_node
}

fn handle(volume_name: &str, objects: &Snapshot) -> Option<Attachable> {
    let volume = volume(objects, volume_name)?;
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    Some((source.driver.clone(), source.volume_handle.clone()))
}

/// The volume of a claim, or for an unbound claim the one that its provisioner will make.
fn attachable(key: &str, objects: &Snapshot) -> Option<Attachable> {
    let claim = claim(objects, key)?;
    if is_bound(&claim) {
        return handle(volume_name(&claim)?, objects);
    }
    let class: std::sync::Arc<k8s_openapi::api::storage::v1::StorageClass> =
        object(objects, "storageclasses.storage.k8s.io", "", class_of(&claim)?)?;
    Some((class.provisioner.clone(), key.into()))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod_with_claim, rejection_among};
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_takes_as_many_volumes_as_its_driver_can_attach() {
        let claim = |name: &str| json!({"kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "default"}, "spec": {"storageClassName": "fast"}});
        let limit = |node: &str| {
            let driver = json!({"name": "example.com", "nodeID": "1", "allocatable": {"count": 1}});
            json!({"kind": "CSINode", "metadata": {"name": node}, "spec": {"drivers": [driver]}})
        };
        let objects = [
            claim("a"),
            claim("b"),
            json!({"kind": "StorageClass", "metadata": {"name": "fast"}, "provisioner": "example.com"}),
            limit("amber"),
            limit("birch"),
        ];
        let mut amber = node(json!({"metadata": {"name": "amber"}}));
        let is_refused = |objects: &[serde_json::Value], claim: &str, node: &NodeInfo| {
            !rejection_among(objects, &NodeVolumeLimits, &pod_with_claim(claim), node).is_empty()
        };
        assert!(!is_refused(&objects, "a", &amber));
        amber.add_pod(pod_with_claim("a").footprint.clone());
        assert!(is_refused(&objects, "b", &amber));
        assert!(!is_refused(&objects, "a", &amber), "pods may share a volume");

        // The pod was deleted, but its volume is still attached.
        amber.remove_pod("default/p");
        let attached = [
            json!({"kind": "PersistentVolume", "metadata": {"name": "disk"}, "spec": {"csi": {"driver": "example.com", "volumeHandle": "1"}}}),
            json!({"kind": "VolumeAttachment", "metadata": {"name": "va"}, "spec": {"attacher": "example.com", "nodeName": "amber",
                "source": {"persistentVolumeName": "disk"}}}),
        ];
        let objects = [&objects[..], &attached].concat();
        assert!(is_refused(&objects, "b", &amber));
        let birch = node(json!({"metadata": {"name": "birch"}}));
        assert!(!is_refused(&objects, "b", &birch), "nothing is attached there");
    }
}
