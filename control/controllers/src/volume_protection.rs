//! Keeps deleted PersistentVolumeClaims, PersistentVolumes and VolumeAttributesClasses, by a finalizer, until nothing
//! uses them.
//!
//! Admission adds the finalizer to new objects. It is restored here if somebody removes it by replacing the
//! object.

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::VolumeAttributesClass,
};
use naru_model::{
    Object,
    owner::is_controlled_by,
    storage::{ATTRIBUTES_CLASS_FINALIZER, CLAIM_FINALIZER, VOLUME_FINALIZER},
};
use naru_store::Key;
use serde_json::json;

use super::{
    common::is_deleting,
    framework::{Cache, Change, ClusterView, Member, Plan, Reconciler, Write, brief, key_of, resource_of},
};

/// Protects claims that are used by pods.
pub struct Claims;

impl Reconciler for Claims {
    type Object = PersistentVolumeClaim;

    fn name(&self) -> &'static str {
        "pvc-protection-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if !change.is::<Pod>() {
            return;
        }
        for pod in change.states() {
            let Some(brief) = brief(pod) else { continue };
            for name in &brief.claims {
                let key = key_of::<PersistentVolumeClaim>(&pod.meta.namespace, name);
                if cache.entry(&key).is_some_and(|claim| claim.meta.deletion_timestamp.is_some()) {
                    enqueue(key);
                }
            }
        }
    }

    fn reconcile(&self, claim: &PersistentVolumeClaim, view: &ClusterView<'_>) -> Plan {
        let mut pods = view.cache.pods_in(claim.namespace());
        protect(claim, CLAIM_FINALIZER, || pods.any(|pod| uses(&pod, claim)))
    }
}

/// Whether the pod uses the claim, even if the pod has finished. A pod without a node does not use it yet,
/// and may be waiting for a new claim of that name.
fn uses(pod: &Member, claim: &PersistentVolumeClaim) -> bool {
    pod.brief.node_name.is_some() && pod.brief.uses_claim(claim.name()) && !is_done_with_own(pod, claim)
}

/// Whether the pod owns the claim and has been terminated by its node. The pod may be waiting for the claim's deletion,
/// so the claim must not wait for the pod's.
fn is_done_with_own(pod: &Member, claim: &PersistentVolumeClaim) -> bool {
    pod.is_deleting()
        && pod.pod().is_some_and(|pod| {
            is_controlled_by(&claim.metadata, &*pod) && pod.metadata.deletion_grace_period_seconds == Some(0)
        })
}

/// Protects volumes that are bound.
pub struct Volumes;

impl Reconciler for Volumes {
    type Object = PersistentVolume;

    fn name(&self) -> &'static str {
        "pv-protection-controller"
    }

    fn reconcile(&self, volume: &PersistentVolume, _view: &ClusterView<'_>) -> Plan {
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        protect(volume, VOLUME_FINALIZER, || phase == Some("Bound"))
    }
}

/// Protects VolumeAttributesClasses that a claim or a volume refers to.
pub struct AttributesClasses;

impl Reconciler for AttributesClasses {
    type Object = VolumeAttributesClass;

    fn name(&self) -> &'static str {
        "volumeattributesclass-protection-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if !change.is::<PersistentVolumeClaim>() && !change.is::<PersistentVolume>() {
            return;
        }
        let classes = cache.entries(&resource_of::<VolumeAttributesClass>(), None);
        for class in classes.filter(|class| class.meta.deletion_timestamp.is_some()) {
            enqueue(class.key.clone());
        }
    }

    fn reconcile(&self, class: &VolumeAttributesClass, view: &ClusterView<'_>) -> Plan {
        protect(class, ATTRIBUTES_CLASS_FINALIZER, || is_class_used(class.name(), view.cache))
    }
}

/// Whether a volume or a claim has the VolumeAttributesClass, or is changing to or from it.
fn is_class_used(name: &str, cache: &Cache) -> bool {
    let by_volume = cache.list::<PersistentVolume>(None).any(|volume| {
        volume.spec.as_ref().is_some_and(|spec| spec.volume_attributes_class_name.as_deref() == Some(name))
    });
    by_volume
        || cache.list::<PersistentVolumeClaim>(None).any(|claim| {
            let status = claim.status.as_ref();
            let change = status.and_then(|status| status.modify_volume_status.as_ref());
            [
                claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref()),
                status.and_then(|status| status.current_volume_attributes_class_name.as_deref()),
                change.and_then(|change| change.target_volume_attributes_class_name.as_deref()),
            ]
            .contains(&Some(name))
        })
}

/// Adds the finalizer, and removes it when the object is being deleted and not in use.
pub(super) fn protect<T: Object>(object: &T, finalizer: &str, is_used: impl FnOnce() -> bool) -> Plan {
    let metadata = object.metadata();
    let mut finalizers = metadata.finalizers.clone().unwrap_or_default();
    match (is_deleting(object), finalizers.iter().any(|other| other == finalizer)) {
        (false, false) => finalizers.push(finalizer.into()),
        (true, true) if !is_used() => finalizers.retain(|other| other != finalizer),
        _ => return Plan::nothing(),
    }
    let (uid, version) = (&metadata.uid, &metadata.resource_version);
    let metadata = json!({ "uid": uid, "resourceVersion": version, "finalizers": finalizers });
    let mut plan = Plan::nothing();
    let key = key_of::<T>(object.namespace(), object.name());
    plan.then([Write::merge_patch(key, "", json!({ "metadata": metadata }))]);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        framework::Typed,
        testing::{SimulatedCluster, named, pod},
    };

    fn key() -> Key {
        key_of::<PersistentVolumeClaim>("default", "data")
    }

    /// A cluster with a claim that was deleted while a pod refers to it.
    fn cluster_with_deleted_claim(node: Option<&str>) -> SimulatedCluster {
        let mut cluster = SimulatedCluster::default();
        let mut metadata = named("data");
        metadata.finalizers = Some(vec![CLAIM_FINALIZER.into()]);
        cluster.add(PersistentVolumeClaim { metadata, ..Default::default() });
        let mut user = pod("web", "web");
        let spec = user.spec.get_or_insert_default();
        let volume = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } });
        spec.volumes = Some(vec![serde_json::from_value(volume).expect("a volume")]);
        spec.node_name = node.map(Into::into);
        cluster.add(user);
        cluster.delete(&key(), &Default::default());
        cluster
    }

    fn is_there(cluster: &mut SimulatedCluster) -> bool {
        cluster.settle(&Typed(Claims), &key());
        cluster.find::<PersistentVolumeClaim>("default", "data").is_some()
    }

    #[test]
    fn a_deleted_claim_stays_while_a_pod_uses_it() {
        let mut cluster = cluster_with_deleted_claim(Some("amber"));
        assert!(is_there(&mut cluster), "a pod uses it");
        cluster.report::<Pod>("default", "web", |pod| {
            pod.status.get_or_insert_default().phase = Some("Succeeded".into());
        });
        assert!(is_there(&mut cluster), "it has ended, and is there");
        let pod = key_of::<Pod>("default", "web");
        let entry = cluster.cache.entry(&pod).cloned().expect("it is there");
        cluster.delete(&pod, &Default::default());
        let mut keys = Vec::new();
        let change = Change { entry: &entry, previous: None, is_deleted: true };
        Claims.concerns(&change, &cluster.cache, &mut |key| keys.push(key));
        assert_eq!(keys, [key()]);
        assert!(!is_there(&mut cluster));
    }

    #[test]
    fn an_unscheduled_pod_does_not_protect_a_deleted_claim() {
        let mut cluster = cluster_with_deleted_claim(None);
        assert!(!is_there(&mut cluster), "a StatefulSet makes another one for the same pod");
    }

    #[test]
    fn a_removed_protection_finalizer_is_restored() {
        let mut cluster = SimulatedCluster::default();
        cluster.add(PersistentVolumeClaim { metadata: named("data"), ..Default::default() });
        assert!(is_there(&mut cluster));
        let claim = cluster.get::<PersistentVolumeClaim>("default", "data");
        assert_eq!(claim.metadata.finalizers, Some(vec![CLAIM_FINALIZER.into()]));
    }

    #[test]
    fn a_deleted_attributes_class_stays_while_a_claim_refers_to_it() {
        let mut cluster = SimulatedCluster::default();
        let mut metadata = named("gold");
        metadata.namespace = None;
        metadata.finalizers = Some(vec![ATTRIBUTES_CLASS_FINALIZER.into()]);
        cluster.add(VolumeAttributesClass { metadata, ..Default::default() });
        let mut claim = PersistentVolumeClaim { metadata: named("data"), ..Default::default() };
        claim.spec.get_or_insert_default().volume_attributes_class_name = Some("gold".into());
        cluster.add(claim);
        let class = key_of::<VolumeAttributesClass>("", "gold");
        cluster.delete(&class, &Default::default());
        cluster.settle(&Typed(AttributesClasses), &class);
        assert!(cluster.cache.entry(&class).is_some(), "a claim refers to it");
        cluster.delete(&key(), &Default::default());
        cluster.settle(&Typed(AttributesClasses), &class);
        assert!(cluster.cache.entry(&class).is_none());
    }
}
