//! Facts about claims and volumes: the annotations through which the binder, the scheduler and provisioners
//! talk, and which volume suits which claim.

mod matching;

use std::collections::BTreeMap;

use k8s_openapi::{
    api::{
        core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim},
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde_json::{Value, json};

use crate::{Object, quantity::Quantity};

pub use matching::{best_match, is_reachable, mismatch};

pub const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";
pub const VOLUME_FINALIZER: &str = "kubernetes.io/pv-protection";
pub const ATTRIBUTES_CLASS_FINALIZER: &str = "kubernetes.io/vac-protection";
/// The claim annotation that marks its binding to `spec.volumeName` as complete.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The annotation on a claim or volume that the binder bound, rather than the user. The binder may undo such a binding.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The volume annotation that names the provisioner that created it and will delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The claim annotation that names the provisioner that must create its volume.
pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
pub const BETA_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// The claim annotation that names the node selected for its pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The provisioner of directories on nodes, which is part of the node agent.
pub const DIRECTORY_PROVISIONER: &str = "naru.dev/directory";
/// The provisioner name of StorageClasses without dynamic provisioning.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The annotations that make a StorageClass the default one.
pub const IS_DEFAULT_CLASS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
/// The annotation that named a class before there was a field for it.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// The class that a claim names, in its field or the old annotation.
pub fn class_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    let field = || claim.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&claim.metadata, CLASS_ANNOTATION).or_else(field)
}

/// The class of a volume; empty if it has none.
pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    let field = || volume.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&volume.metadata, CLASS_ANNOTATION).or_else(field).unwrap_or_default()
}

/// Whether the class's binding mode is `WaitForFirstConsumer`.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Whether the class's `allowedTopologies` admit a node with these labels.
pub fn is_allowed_in(class: &StorageClass, labels: Option<&BTreeMap<String, String>>) -> bool {
    let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
    topologies.is_empty()
        || topologies.iter().any(|topology| {
            topology.match_label_expressions.iter().flatten().all(|wanted| {
                labels
                    .and_then(|labels| labels.get(&wanted.key))
                    .is_some_and(|value| wanted.values.contains(value))
            })
        })
}

/// The size that the claim requests.
pub fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    let requests = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    let storage = requests.and_then(|requests| requests.get("storage"));
    storage.and_then(|storage| Quantity::try_from(storage).ok()).unwrap_or_default()
}

/// The volume's size.
pub fn capacity(volume: &PersistentVolume) -> Quantity {
    let storage = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    storage.and_then(|storage| Quantity::try_from(storage).ok()).unwrap_or_default()
}

/// The volume that the claim names.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

/// Whether the binding between the claim and its volume is complete.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_some() && annotation(&claim.metadata, BIND_COMPLETED).is_some()
}

/// The claim to which the volume is bound, or for which it is reserved.
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Whether the volume is bound to this claim or reserved for it.
pub fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim_ref(volume).is_some_and(|reference| {
        reference.name.as_deref() == Some(claim.name())
            && reference.namespace.as_deref() == Some(claim.namespace())
            && reference.uid.as_deref().is_none_or(|uid| uid.is_empty() || uid == claim.uid())
    })
}

/// The merge patch that binds a volume to a claim; `None` if it is already. It fails if the volume was changed
/// in the meantime, so that no volume gets two claims.
pub fn reservation(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Value> {
    let is_known = claim_ref(volume).is_some_and(|known| known.uid.as_deref() == Some(claim.uid()));
    if is_known && is_for(volume, claim) {
        return None;
    }
    let mut metadata = json!({ "uid": volume.uid(), "resourceVersion": volume.metadata.resource_version });
    if !is_for(volume, claim) {
        metadata["annotations"] = json!({ BOUND_BY_CONTROLLER: "yes" });
    }
    let reference = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "namespace": claim.namespace(), "name": claim.name(), "uid": claim.uid(),
        "resourceVersion": claim.metadata.resource_version,
    });
    Some(json!({ "metadata": metadata, "spec": { "claimRef": reference } }))
}

/// The value of an annotation.
pub fn annotation<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(name).map(String::as_str)
}
