//! Attaches volumes to nodes and detaches them, as `external-attacher` does. Another controller decides which, with
//! VolumeAttachments.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::{PersistentVolume, PersistentVolumeSpec, SecretReference},
        storage::v1::{CSINode, VolumeAttachment},
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use naru_csi::{
    CallError, Code, ControllerRpc,
    v1::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest},
};
use naru_model::{Object, csi::Duty, storage::annotation};
use naru_store::Key;
use serde_json::{Value, json};

use super::{
    CONCURRENCY, Calls,
    calls::Progress,
    concerns_services, requests,
    service::{Service, Sidecar, sidecar},
    set_finalizer, try_again,
};
use crate::{
    common::is_deleting,
    framework::{Cache, Change, ClusterView, Plan, Reconciler, Write, key_of},
};

/// Annotations on a VolumeAttachment: the driver's ids for the node and the volume, for detaching after their objects
/// were deleted.
const NODE_ID: &str = "csi.alpha.kubernetes.io/node-id";
const VOLUME_HANDLE: &str = "naru.dev/csi-volume-handle";

pub struct Attacher {
    pub calls: Arc<Calls>,
}

impl Reconciler for Attacher {
    type Object = VolumeAttachment;

    fn name(&self) -> &'static str {
        "csi-attacher"
    }

    fn concurrency(&self) -> usize {
        CONCURRENCY
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if concerns_services(change) {
            let attachments = cache.list::<VolumeAttachment>(None);
            attachments.for_each(|attachment| enqueue(key_of::<VolumeAttachment>("", attachment.name())));
        }
    }

    fn reconcile(&self, attachment: &VolumeAttachment, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let finalizer = finalizer(&attachment.spec.attacher);
        let is_begun = super::has_finalizer(&attachment.metadata, &finalizer);
        let is_attached = attachment.status.as_ref().is_some_and(|status| status.attached);
        let is_done = if is_deleting(attachment) { !is_begun } else { is_attached };
        if is_done {
            return plan;
        }
        let service = match sidecar(view.cache, &attachment.spec.attacher, Duty::Attacher) {
            Sidecar::Naru(service) => service,
            Sidecar::Unavailable(reason) => {
                let field = if is_deleting(attachment) { "detachError" } else { "attachError" };
                report(attachment, field, &CallError::new(Code::Unavailable, &reason), view, &mut plan);
                return plan;
            }
            Sidecar::External => return plan,
        };
        if is_deleting(attachment) {
            match self.detach(attachment, &service, view, &mut plan) {
                Ok(true) => plan.then([set_finalizer(attachment, &finalizer, false)]),
                Ok(false) => (),
                Err(error) => report(attachment, "detachError", &error, view, &mut plan),
            }
        } else if !service.can(ControllerRpc::PublishUnpublishVolume) {
            plan.then([status(attachment, json!({ "attached": true }))]);
        } else {
            match self.attach(attachment, &service, is_begun, view, &mut plan) {
                Ok(Some(context)) => {
                    let now = json!({ "attached": true, "attachmentMetadata": context, "attachError": null });
                    plan.then([status(attachment, now)]);
                }
                Ok(None) => (),
                Err(error) => report(attachment, "attachError", &error, view, &mut plan),
            }
        }
        plan
    }
}

impl Attacher {
    /// The driver's response about the attached volume; `None` while the call is pending.
    fn attach(
        &self,
        attachment: &VolumeAttachment,
        service: &Service,
        is_begun: bool,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) -> Result<Option<BTreeMap<String, String>>, CallError> {
        let missing = |reason: String| CallError::new(Code::NotFound, &reason);
        let volume =
            volume(view.cache, attachment).ok_or_else(|| missing("the volume does not exist".into()))?;
        let csi = volume.csi.as_ref().ok_or_else(|| missing("it is no volume of a CSI driver".into()))?;
        let node = &attachment.spec.node_name;
        let node_id = node_id(view.cache, node, &service.driver);
        let node_id =
            node_id.ok_or_else(|| missing(format!("node {node:?} has no CSI driver {}", service.driver)))?;
        if !is_begun {
            let mut write = attachment.metadata.finalizers.clone().unwrap_or_default();
            write.push(finalizer(&service.driver));
            let patch = json!({ "metadata": {
                "uid": attachment.uid(), "resourceVersion": attachment.metadata.resource_version,
                "finalizers": write,
                "annotations": { NODE_ID: node_id, VOLUME_HANDLE: csi.volume_handle },
            } });
            plan.then([Write::merge_patch(key_of::<VolumeAttachment>("", attachment.name()), "", patch)]);
            return Ok(None);
        }
        let modes = volume.access_modes.clone().unwrap_or_default();
        let capabilities = requests::capabilities(
            &modes,
            volume.volume_mode.as_deref(),
            csi.fs_type.as_deref(),
            volume.mount_options.as_deref().unwrap_or_default(),
            service.can(ControllerRpc::SingleNodeMultiWriter),
        );
        let request = ControllerPublishVolumeRequest {
            volume_id: csi.volume_handle.clone(),
            node_id,
            volume_capability: capabilities.into_iter().next(),
            readonly: csi.read_only == Some(true) && service.can(ControllerRpc::PublishReadonly),
            secrets: read(view.cache, csi.controller_publish_secret_ref.as_ref(), service)?,
            volume_context: csi.volume_attributes.clone().unwrap_or_default(),
        };
        match self.calls.call(attachment.uid(), service, &request, view.now, plan) {
            Progress::Waiting => Ok(None),
            Progress::Done(response) => Ok(Some(response.publish_context)),
            Progress::Failed(error) => Err(error),
        }
    }

    /// Calls ControllerUnpublishVolume. Returns whether the volume is now detached.
    fn detach(
        &self,
        attachment: &VolumeAttachment,
        service: &Service,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) -> Result<bool, CallError> {
        let volume = volume(view.cache, attachment);
        let secret = volume.and_then(|volume| volume.csi?.controller_publish_secret_ref);
        let text = |key| annotation(&attachment.metadata, key).unwrap_or_default().to_owned();
        let request = ControllerUnpublishVolumeRequest {
            volume_id: text(VOLUME_HANDLE),
            node_id: text(NODE_ID),
            secrets: read(view.cache, secret.as_ref(), service)?,
        };
        match self.calls.call(attachment.uid(), service, &request, view.now, plan) {
            Progress::Waiting => Ok(false),
            Progress::Done(_) | Progress::Failed(CallError { code: Code::NotFound, .. }) => Ok(true),
            Progress::Failed(error) => Err(error),
        }
    }
}

fn read(
    cache: &Cache,
    secret: Option<&SecretReference>,
    service: &Service,
) -> Result<BTreeMap<String, String>, CallError> {
    requests::read_secret(cache, secret, service).map_err(|reason| CallError::new(Code::NotFound, &reason))
}

/// The finalizer that `external-attacher` uses.
fn finalizer(driver: &str) -> String {
    let letter = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '-' };
    format!("external-attacher/{}", driver.chars().map(letter).collect::<String>())
}

fn volume(cache: &Cache, attachment: &VolumeAttachment) -> Option<PersistentVolumeSpec> {
    let source = &attachment.spec.source;
    let named = || cache.get::<PersistentVolume>("", source.persistent_volume_name.as_deref()?)?.spec.clone();
    source.inline_volume_spec.clone().or_else(named)
}

fn node_id(cache: &Cache, node: &str, driver: &str) -> Option<String> {
    let node = cache.get::<CSINode>("", node)?;
    node.spec.drivers.iter().find(|entry| entry.name == driver).map(|entry| entry.node_id.clone())
}

/// Writes the error to the status, unless it is there already: each change triggers another reconcile.
fn report(
    attachment: &VolumeAttachment,
    field: &str,
    error: &CallError,
    view: &ClusterView<'_>,
    plan: &mut Plan,
) {
    try_again(plan);
    let message = error.to_string();
    let known = attachment.status.clone().unwrap_or_default();
    let errors = [known.attach_error, known.detach_error].into_iter().flatten();
    if errors.filter_map(|error| error.message).any(|reported| reported == message) {
        return;
    }
    let error = json!({ "message": message, "time": Time(view.now) });
    plan.then([status(attachment, json!({ "attached": known.attached, field: error }))]);
}

fn status(attachment: &VolumeAttachment, status: Value) -> Write {
    let key = key_of::<VolumeAttachment>("", attachment.name());
    Write::merge_patch(key, "status", json!({ "metadata": { "uid": attachment.uid() }, "status": status }))
}
