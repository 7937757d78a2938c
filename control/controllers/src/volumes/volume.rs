//! The phase of a volume, and what happens to it when its claim is deleted.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use naru_application::volume::VolumeLock;
use naru_model::{
    Object,
    storage::{PROVISIONED_BY, annotation, claim_ref, volume_name},
};

use super::{
    binding::{set_volume_phase, unbind},
    claim_key, emit_event,
    recycling::{ImageStore, recycle},
};
use crate::framework::{ClusterView, Event, Plan, decoded};

pub fn reconcile(
    volume: &PersistentVolume,
    view: &ClusterView<'_>,
    images: Option<&Arc<dyn ImageStore>>,
) -> Plan {
    let release = |volume| release(volume, view, images);
    let uid = claim_ref(volume).and_then(|reference| reference.uid.as_deref()).filter(|uid| !uid.is_empty());
    let Some(uid) = uid else { return set_phase(volume, "Available") };
    let entry = claim_key(volume).and_then(|key| view.cache.entry(&key));
    let claim: Option<Arc<PersistentVolumeClaim>> =
        entry.filter(|entry| entry.meta.uid == uid).and_then(decoded);
    let Some(claim) = claim else { return release(volume) };
    match volume_name(&claim) {
        // The claim's side of the binding is missing. The claim's own reconcile writes it.
        None => Plan::nothing(),
        Some(name) if name == volume.name() => set_phase(volume, "Bound"),
        // An import or a move is filling the volume.
        Some(_) if VolumeLock::of(&claim).is_some_and(|lock| lock.id == volume.name()) => Plan::nothing(),
        // The volume was provisioned for the claim, but the claim is bound to another volume.
        Some(_) if annotation(&volume.metadata, PROVISIONED_BY).is_some() && policy(volume) == "Delete" => {
            release(volume)
        }
        Some(_) => unbind(volume),
    }
}

fn set_phase(volume: &PersistentVolume, phase: &str) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(set_volume_phase(volume, phase, ""));
    plan
}

/// Marks a volume as released after its claim is deleted. If its reclaim policy says so, its provisioner then deletes
/// it, retrying on failure.
fn release(volume: &PersistentVolume, view: &ClusterView<'_>, images: Option<&Arc<dyn ImageStore>>) -> Plan {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
    if !matches!(phase, "Released" | "Failed") {
        return set_phase(volume, "Released");
    }
    let has_deleter = annotation(&volume.metadata, PROVISIONED_BY).is_some()
        || volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some());
    let mut plan = Plan::nothing();
    match policy(volume) {
        "Delete" if !has_deleter && phase != "Failed" => {
            let why = "error getting deleter volume plugin for volume";
            let why = format!("{why} {:?}: no deletable volume plugin matched", volume.name());
            plan.then(set_volume_phase(volume, "Failed", &why));
            plan.then([emit_event(volume, Event::warning("VolumeFailedDelete", why))]);
        }
        "Recycle" => return recycle(volume, view, images),
        _ => (),
    }
    plan
}

fn policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or("Retain")
}
