//! Excludes nodes on which the pod cannot have its volumes: those that a bound volume cannot be used on, and
//! those for which there is no suitable volume and none can be made.

use crate::{
    PodInfo,
    claims::PodClaims,
    framework::{ClusterView, Filter, FilterResult, NodeFilter},
};

pub struct VolumeBinding;

impl Filter for VolumeBinding {
    fn refuse(&self, pod: &PodInfo, cluster: ClusterView<'_>) -> Option<String> {
        if pod.claims.is_empty() { None } else { PodClaims::of(pod, cluster).err() }
    }

    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        if pod.claims.is_empty() {
            return None;
        }
        let claims = PodClaims::of(pod, cluster).ok()?;
        Some(Box::new(move |node| {
            claims.on(node, cluster).map_or_else(FilterResult::Refused, |_| FilterResult::Fits)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod_with_claim, rejection_among};
    use super::*;
    use serde_json::{Value, json};

    fn class(name: &str, mode: &str, provisioner: &str) -> Value {
        json!({"kind": "StorageClass", "metadata": {"name": name}, "volumeBindingMode": mode, "provisioner": provisioner})
    }

    fn claim(class: &str, extra: Value) -> Value {
        let mut value = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "default", "uid": "1"},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}});
        json_patch::merge(&mut value, &extra);
        value
    }

    fn volume(host: &str, extra: Value) -> Value {
        let terms = json!([{"matchExpressions": [{"key": "host", "operator": "In", "values": [host]}]}]);
        let mut value = json!({"kind": "PersistentVolume", "metadata": {"name": "disk"}, "status": {"phase": "Available"},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "static", "capacity": {"storage": "1Gi"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
        json_patch::merge(&mut value, &extra);
        value
    }

    fn check(objects: &[Value], expected: &str) {
        let amber = node(json!({"metadata": {"name": "amber", "labels": {"host": "amber"}}}));
        let rejection = rejection_among(objects, &VolumeBinding, &pod_with_claim("data"), &amber);
        assert_eq!(rejection, expected, "{objects:?}");
    }

    #[test]
    fn a_pod_waits_for_claims_that_are_bound_without_it() {
        check(&[], "persistentvolumeclaim \"data\" not found");
        let immediate = "pod has unbound immediate PersistentVolumeClaims";
        check(&[claim("", json!({}))], immediate);
        check(&[claim("fast", json!({})), class("fast", "Immediate", "example.com/x")], immediate);
        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        check(&[claim("", deleted)], "persistentvolumeclaim \"data\" is being deleted");
    }

    #[test]
    fn a_node_must_reach_the_volume_of_a_bound_claim() {
        let bound = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "disk"}});
        let bound = claim("static", bound);
        check(&[bound.clone(), volume("amber", json!({}))], "");
        check(
            &[bound.clone(), volume("birch", json!({}))],
            "node(s) didn't match PersistentVolume's node affinity",
        );
        check(&[bound], "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
    }

    #[test]
    fn an_unbound_claim_takes_a_volume_of_the_node_or_a_new_one() {
        let no_volume = "node(s) didn't find available persistent volumes to bind";
        let class_without = class("static", "WaitForFirstConsumer", "kubernetes.io/no-provisioner");
        let wanted = claim("static", json!({}));
        check(&[wanted.clone(), class_without.clone(), volume("amber", json!({}))], "");
        check(&[wanted.clone(), class_without.clone(), volume("birch", json!({}))], no_volume);
        let small = json!({"spec": {"capacity": {"storage": "1Mi"}}});
        check(&[wanted, class_without, volume("amber", small)], no_volume);
        let fast = class("fast", "WaitForFirstConsumer", "example.com/x");
        check(&[claim("fast", json!({})), fast.clone()], "");
        let elsewhere = json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "birch"}}});
        check(&[claim("fast", elsewhere), fast], no_volume);
    }

    #[test]
    fn a_driver_that_reports_its_capacity_must_have_enough() {
        let capacity = |size: &str| {
            json!({"kind": "CSIStorageCapacity", "metadata": {"name": "a", "namespace": "default"}, "storageClassName": "fast",
                "capacity": size, "nodeTopology": {"matchLabels": {"host": "amber"}}})
        };
        let driver = json!({"kind": "CSIDriver", "metadata": {"name": "example.com"}, "spec": {"storageCapacity": true}});
        let objects =
            [claim("fast", json!({})), class("fast", "WaitForFirstConsumer", "example.com"), driver];
        let with = |size: &str| [&objects[..], &[capacity(size)]].concat();
        check(&with("1Gi"), "");
        check(&with("1Mi"), "node(s) did not have enough free storage");
        check(&objects, "node(s) did not have enough free storage");
    }
}
