//! Deletes volumes whose claim was deleted, if their policy is `Delete`.
//!
//! A finalizer keeps the PersistentVolume until the driver has deleted the backing volume.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, SecretReference},
    storage::v1::VolumeAttachment,
};
use naru_csi::{CallError, Code, v1::DeleteVolumeRequest};
use naru_model::{
    Object,
    csi::Duty,
    node_volumes::DELETION_FINALIZER,
    storage::{PROVISIONED_BY, annotation, claim_ref, volume_name},
};
use naru_store::Key;

use super::{
    CONCURRENCY, Calls,
    calls::Progress,
    concerns_services, emit_event, has_finalizer, requests,
    service::{Sidecar, sidecar},
    set_finalizer, try_again,
};
use crate::{
    common::is_deleting,
    framework::{Cache, Change, ClusterView, Event, Plan, Reconciler, Write, key_of},
};

pub const DELETION_SECRET_NAME: &str = "volume.kubernetes.io/provisioner-deletion-secret-name";
pub const DELETION_SECRET_NAMESPACE: &str = "volume.kubernetes.io/provisioner-deletion-secret-namespace";

pub struct Reclaimer {
    pub calls: Arc<Calls>,
}

impl Reconciler for Reclaimer {
    type Object = PersistentVolume;

    fn name(&self) -> &'static str {
        "csi-reclaimer"
    }

    fn concurrency(&self) -> usize {
        CONCURRENCY
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let volume = |name: &str| key_of::<PersistentVolume>("", name);
        if concerns_services(change) {
            let volumes = cache.list::<PersistentVolume>(None).filter(|volume| is_released(cache, volume));
            volumes.for_each(|found| enqueue(volume(found.name())));
        }
        if change.is::<VolumeAttachment>() {
            let attachments = change.states().filter_map(|entry| entry.typed::<VolumeAttachment>().ok());
            attachments
                .filter_map(|attachment| attachment.spec.source.persistent_volume_name.clone())
                .for_each(|name| enqueue(volume(&name)));
        }
        if change.is::<PersistentVolumeClaim>() {
            let claims = change.states().filter_map(|entry| entry.typed::<PersistentVolumeClaim>().ok());
            claims
                .filter_map(|claim| claim.spec.as_ref()?.volume_name.clone())
                .for_each(|name| enqueue(volume(&name)));
        }
    }

    fn reconcile(&self, volume: &PersistentVolume, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let spec = volume.spec.as_ref();
        let Some(csi) = spec.and_then(|spec| spec.csi.as_ref()) else { return plan };
        if annotation(&volume.metadata, PROVISIONED_BY) != Some(&csi.driver) {
            return plan; // The volume was provisioned statically.
        }
        let served = sidecar(view.cache, &csi.driver, Duty::Provisioner);
        if served == Sidecar::External || !is_released(view.cache, volume) {
            return plan;
        }
        let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        if policy != Some("Delete") {
            if is_deleting(volume) && has_finalizer(&volume.metadata, DELETION_FINALIZER) {
                plan.then([set_finalizer(volume, DELETION_FINALIZER, false)]);
            }
            return plan;
        }
        let fail = |plan: &mut Plan, reason: String| {
            plan.then([emit_event(volume, Event::warning("VolumeFailedDelete", reason))]);
            try_again(plan);
        };
        let mut attachments = view.cache.list::<VolumeAttachment>(None);
        if attachments
            .any(|attachment| attachment.spec.source.persistent_volume_name.as_deref() == Some(volume.name()))
        {
            return plan; // Deleting the attachment requeues the volume.
        }
        let service = match served {
            Sidecar::Naru(service) => service,
            Sidecar::Unavailable(reason) => {
                fail(&mut plan, reason);
                return plan;
            }
            Sidecar::External => return plan,
        };
        let text = |key| annotation(&volume.metadata, key).map(str::to_owned);
        let reference =
            SecretReference { name: text(DELETION_SECRET_NAME), namespace: text(DELETION_SECRET_NAMESPACE) };
        let secrets = match requests::read_secret(view.cache, Some(&reference), &service) {
            Ok(secrets) => secrets,
            Err(reason) => {
                fail(&mut plan, reason);
                return plan;
            }
        };
        let request = DeleteVolumeRequest { volume_id: csi.volume_handle.clone(), secrets };
        match self.calls.call(volume.uid(), &service, &request, view.now, &mut plan) {
            Progress::Waiting => (),
            Progress::Done(_) => plan_removal(volume, &mut plan),
            Progress::Failed(CallError { code: Code::NotFound, .. }) => plan_removal(volume, &mut plan),
            Progress::Failed(error) => fail(&mut plan, error.to_string()),
        }
        plan
    }
}

/// If only the first write happens, the driver is called again, and has nothing left to delete.
fn plan_removal(volume: &PersistentVolume, plan: &mut Plan) {
    if has_finalizer(&volume.metadata, DELETION_FINALIZER) {
        plan.then([set_finalizer(volume, DELETION_FINALIZER, false)]);
    }
    if !is_deleting(volume) {
        plan.then([Write::delete(volume)]);
    }
}

/// Whether the claim that the volume was provisioned for was deleted, or is bound to another volume. A volume that
/// never had a claim is available to others.
fn is_released(cache: &Cache, volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let claim = claim_ref(volume).and_then(|reference| {
        let (namespace, name) = (reference.namespace.as_deref()?, reference.name.as_deref()?);
        let claim = cache.get::<PersistentVolumeClaim>(namespace, name)?;
        reference.uid.as_deref().is_none_or(|uid| uid == claim.uid()).then_some(claim)
    });
    let is_in_use = claim.is_some_and(|claim| volume_name(&claim).is_none_or(|name| name == volume.name()));
    !is_in_use && (is_deleting(volume) || matches!(phase, Some("Released" | "Failed")))
}
