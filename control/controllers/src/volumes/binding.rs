//! The writes that bind a claim to a volume, or undo it.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use naru_model::{
    Object,
    storage::{BIND_COMPLETED, BOUND_BY_CONTROLLER, annotation, reservation, volume_name},
};
use serde_json::{Value, json};

use crate::framework::{Plan, Write, key_of};

/// The annotation with a volume's size before expansion, present until its file system is resized too.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// Binds the claim and the volume to each other, skipping the steps that are already done.
pub fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(reservation(volume, claim).map(|patch| patch_volume(volume, "", patch)));
    plan.then(set_volume_phase(volume, "Bound", "").into_iter().chain(complete(claim, volume)));
    plan.then(set_bound(claim, volume));
    plan
}

/// Unbinds a volume whose claim is bound to a different volume. If the user pre-bound the volume, it stays reserved.
pub fn unbind(volume: &PersistentVolume) -> Plan {
    let is_ours = annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_some();
    let claim = if is_ours { Value::Null } else { json!({ "uid": null, "resourceVersion": null }) };
    let metadata = json!({
        "uid": volume.uid(), "resourceVersion": volume.metadata.resource_version,
        "annotations": { BOUND_BY_CONTROLLER: null },
    });
    let mut plan = Plan::nothing();
    plan.then([patch_volume(volume, "", json!({ "metadata": metadata, "spec": { "claimRef": claim } }))]);
    plan.then(set_volume_phase(volume, "Available", ""));
    plan
}

pub fn set_volume_phase(volume: &PersistentVolume, phase: &str, message: &str) -> Option<Write> {
    let status = volume.status.as_ref();
    if status.and_then(|status| status.phase.as_deref()) == Some(phase) {
        return None;
    }
    let message = (!message.is_empty()).then_some(message);
    let status = json!({ "phase": phase, "message": message });
    Some(patch_volume(volume, "status", json!({ "metadata": { "uid": volume.uid() }, "status": status })))
}

/// Sets the phase of a claim without a volume, and clears the volume's capacity, access modes and attributes class from
/// its status.
pub fn set_unbound(claim: &PersistentVolumeClaim, phase: &str) -> Option<Write> {
    let status = claim.status.clone().unwrap_or_default();
    if status.phase.as_deref() == Some(phase) && status.capacity.is_none() && status.access_modes.is_none() {
        return None;
    }
    let status = json!({
        "phase": phase, "accessModes": null, "capacity": null, "currentVolumeAttributesClassName": null,
    });
    Some(patch_claim(claim, "status", json!({ "metadata": { "uid": claim.uid() }, "status": status })))
}

pub fn patch_claim(claim: &PersistentVolumeClaim, subresource: &'static str, patch: Value) -> Write {
    let key = key_of::<PersistentVolumeClaim>(claim.namespace(), claim.name());
    Write::merge_patch(key, subresource, patch)
}

pub fn patch_volume(volume: &PersistentVolume, subresource: &'static str, patch: Value) -> Write {
    Write::merge_patch(key_of::<PersistentVolume>("", volume.name()), subresource, patch)
}

/// Writes the claim's side of the binding. Fails if the claim was changed in the meantime.
fn complete(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Write> {
    let is_named = volume_name(claim) == Some(volume.name());
    if is_named && annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        return None;
    }
    let mut annotations = json!({ BIND_COMPLETED: "yes" });
    if !is_named {
        annotations[BOUND_BY_CONTROLLER] = "yes".into();
    }
    let metadata = json!({
        "uid": claim.uid(), "resourceVersion": claim.metadata.resource_version, "annotations": annotations,
    });
    Some(patch_claim(claim, "", json!({ "metadata": metadata, "spec": { "volumeName": volume.name() } })))
}

/// Copies the volume's size and access modes to the claim's status. A claim that is bound already keeps its
/// size, because its file system may be smaller than the volume.
fn set_bound(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Write> {
    let (known, spec) = (claim.status.clone().unwrap_or_default(), volume.spec.clone().unwrap_or_default());
    let is_new = known.phase.as_deref() != Some("Bound");
    if !is_new && known.access_modes == spec.access_modes {
        return None;
    }
    let mut status = json!({ "phase": "Bound", "accessModes": spec.access_modes });
    if is_new {
        let earlier =
            annotation(&volume.metadata, PRE_RESIZE_CAPACITY).map(|size| json!({ "storage": size }));
        status["capacity"] = earlier.unwrap_or_else(|| json!(spec.capacity));
        status["currentVolumeAttributesClassName"] = json!(spec.volume_attributes_class_name);
    }
    Some(patch_claim(claim, "status", json!({ "metadata": { "uid": claim.uid() }, "status": status })))
}
