//! Expands volumes when their claims request more, as `external-resizer` does. If the file system has to grow, too, the
//! claim gets the condition `FileSystemResizePending`, and the node's agent does the rest.

use std::sync::Arc;

use k8s_openapi::{
    api::core::v1::{PersistentVolume, PersistentVolumeClaim},
    apimachinery::pkg::{api::resource::Quantity as ApiQuantity, apis::meta::v1::Time},
};
use naru_csi::{
    CallError, Code, ControllerRpc,
    v1::{CapacityRange, ControllerExpandVolumeRequest},
};
use naru_model::{
    Object,
    csi::Duty,
    quantity::Quantity,
    storage::{capacity, requested, volume_name},
};
use naru_store::Key;
use serde_json::json;

use super::{
    CONCURRENCY, Calls,
    calls::Progress,
    concerns_services, emit_event, nonsense, requests,
    service::{Service, Sidecar, sidecar},
    try_again,
};
use crate::{
    common::is_deleting,
    framework::{Cache, Change, ClusterView, Event, Plan, Reconciler, Write, key_of},
};

const PENDING: &str = "FileSystemResizePending";

pub struct Resizer {
    pub calls: Arc<Calls>,
}

impl Reconciler for Resizer {
    type Object = PersistentVolumeClaim;

    fn name(&self) -> &'static str {
        "csi-resizer"
    }

    fn concurrency(&self) -> usize {
        CONCURRENCY
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if concerns_services(change) {
            let growing = cache.list::<PersistentVolumeClaim>(None).filter(|claim| is_growing(claim));
            growing
                .for_each(|claim| enqueue(key_of::<PersistentVolumeClaim>(claim.namespace(), claim.name())));
        }
    }

    fn reconcile(&self, claim: &PersistentVolumeClaim, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let volume = volume_name(claim).and_then(|name| view.cache.get::<PersistentVolume>("", name));
        let Some(volume) = volume.filter(|_| is_growing(claim) && !is_deleting(claim)) else { return plan };
        let Some(csi) = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()) else { return plan };
        let Sidecar::Naru(service) = sidecar(view.cache, &csi.driver, Duty::Resizer) else { return plan };
        let is_grown = capacity(&volume) >= requested(claim);
        if is_grown && is_pending(claim) {
            return plan; // The node's agent does the rest.
        }
        match self.grow(claim, &volume, &service, view, &mut plan) {
            Ok(Some((size, needs_node))) => {
                let size = ApiQuantity::from(size);
                if !is_grown {
                    let patch = json!({ "metadata": { "uid": volume.uid() }, "spec": { "capacity": { "storage": size } } });
                    plan.then([Write::merge_patch(key_of::<PersistentVolume>("", volume.name()), "", patch)]);
                }
                plan.then([status(claim, &size, needs_node, view)]);
                let event = if needs_node {
                    Event::normal("FileSystemResizeRequired", "Require file system resize of volume on node")
                } else {
                    Event::normal("VolumeResizeSuccessful", "Resize volume succeeded")
                };
                plan.then([emit_event(claim, event)]);
            }
            Ok(None) => (),
            Err(error) => {
                let message = format!("resize volume {:?} failed: {error}", volume.name());
                plan.then([emit_event(claim, Event::warning("VolumeResizeFailed", message))]);
                try_again(&mut plan);
            }
        }
        plan
    }
}

impl Resizer {
    /// The volume's new size, and whether its file system has to grow, too. `None` while the call is pending.
    fn grow(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        service: &Service,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) -> Result<Option<(Quantity, bool)>, CallError> {
        let wanted = requested(claim);
        if !service.can(ControllerRpc::ExpandVolume) {
            return Ok(Some((wanted, true))); // Only nodes can expand the volume.
        }
        let spec = volume.spec.clone().unwrap_or_default();
        let csi = spec.csi.unwrap_or_default();
        let secrets = requests::read_secret(view.cache, csi.controller_expand_secret_ref.as_ref(), service);
        let capabilities = requests::capabilities(
            spec.access_modes.as_deref().unwrap_or_default(),
            spec.volume_mode.as_deref(),
            csi.fs_type.as_deref(),
            spec.mount_options.as_deref().unwrap_or_default(),
            service.can(ControllerRpc::SingleNodeMultiWriter),
        );
        let request = ControllerExpandVolumeRequest {
            volume_id: csi.volume_handle,
            capacity_range: Some(CapacityRange { required_bytes: wanted.value(), limit_bytes: 0 }),
            secrets: secrets.map_err(|reason| CallError::new(Code::NotFound, &reason))?,
            volume_capability: capabilities.into_iter().next(),
        };
        match self.calls.call(claim.uid(), service, &request, view.now, plan) {
            Progress::Waiting => Ok(None),
            Progress::Failed(error) => Err(error),
            Progress::Done(response) if response.capacity_bytes < wanted.value() => Err(nonsense(&format!(
                "the driver made it {} bytes large, not {}",
                response.capacity_bytes,
                wanted.value()
            ))),
            Progress::Done(response) => {
                Ok(Some((Quantity::from_bytes(response.capacity_bytes), response.node_expansion_required)))
            }
        }
    }
}

fn is_growing(claim: &PersistentVolumeClaim) -> bool {
    let status = claim.status.as_ref();
    let has = status.and_then(|status| status.capacity.as_ref()?.get("storage"));
    has.and_then(|has| Quantity::try_from(has).ok()).is_some_and(|has| has < requested(claim))
}

fn is_pending(claim: &PersistentVolumeClaim) -> bool {
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().any(|condition| condition.type_ == PENDING)
}

fn status(
    claim: &PersistentVolumeClaim,
    size: &ApiQuantity,
    needs_node: bool,
    view: &ClusterView<'_>,
) -> Write {
    let status = if needs_node {
        json!({ "conditions": [{
            "type": PENDING, "status": "True", "lastTransitionTime": Time(view.now),
            "message": "Waiting for user to (re-)start a pod to finish file system resize of volume on node.",
        }] })
    } else {
        json!({ "capacity": { "storage": size }, "conditions": [{ "$patch": "delete", "type": PENDING }] })
    };
    let patch = json!({ "metadata": { "uid": claim.uid() }, "status": status });
    Write::strategic_status_patch(key_of::<PersistentVolumeClaim>(claim.namespace(), claim.name()), patch)
}
