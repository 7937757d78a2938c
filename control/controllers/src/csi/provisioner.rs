//! Creates volumes for claims, as `external-provisioner` does.
//!
//! A claim gets a finalizer before the driver is called, and keeps it until the PersistentVolume exists. So a claim
//! that is deleted in the meantime still gets its volume, which is then reclaimed like any other.

use std::sync::Arc;

use k8s_openapi::{
    api::{
        core::v1::{
            CSIPersistentVolumeSource, ObjectReference, PersistentVolume, PersistentVolumeClaim,
            PersistentVolumeSpec, SecretReference, VolumeNodeAffinity,
        },
        storage::v1::StorageClass,
    },
    apimachinery::pkg::{api::resource::Quantity as ApiQuantity, apis::meta::v1::ObjectMeta},
};
use naru_csi::{
    CallError, Code, ControllerRpc,
    v1::{CapacityRange, CreateVolumeRequest, Volume},
};
use naru_model::{
    Object,
    csi::Duty,
    node_volumes::DELETION_FINALIZER,
    quantity::Quantity,
    storage::{
        BETA_PROVISIONER, PROVISIONED_BY, PROVISIONER, SELECTED_NODE, annotation, class_of, requested,
        volume_name, waits_for_consumer,
    },
};
use serde_json::json;

use super::{
    CONCURRENCY, Calls,
    calls::Progress,
    concerns_services, emit_event, has_finalizer, nonsense,
    reclaimer::{DELETION_SECRET_NAME, DELETION_SECRET_NAMESPACE},
    requests,
    service::{Service, Sidecar, sidecar},
    set_finalizer, sources, try_again,
};
use crate::{
    common::is_deleting,
    framework::{Cache, Change, ClusterView, Event, Plan, Reconciler, Write, key_of},
};
use naru_store::Key;

const FINALIZER: &str = "naru.dev/csi-provisioning";
const FAILED: &str = "ProvisioningFailed";

pub struct Provisioner {
    pub calls: Arc<Calls>,
}

/// The inputs for provisioning one volume.
struct Order<'a> {
    claim: &'a PersistentVolumeClaim,
    class: &'a StorageClass,
    service: &'a Service,
    /// The PersistentVolume's name, also sent to the driver as the volume name.
    name: String,
}

impl Reconciler for Provisioner {
    type Object = PersistentVolumeClaim;

    fn name(&self) -> &'static str {
        "csi-provisioner"
    }

    fn concurrency(&self) -> usize {
        CONCURRENCY
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if concerns_services(change) || change.is::<StorageClass>() {
            let waiting =
                cache.list::<PersistentVolumeClaim>(None).filter(|claim| driver_of(claim).is_some());
            waiting
                .filter(|claim| volume_name(claim).is_none())
                .for_each(|claim| enqueue(key_of::<PersistentVolumeClaim>(claim.namespace(), claim.name())));
        }
        if change.is::<PersistentVolume>() {
            let volumes = change.states().filter_map(|entry| entry.typed::<PersistentVolume>().ok());
            for reference in volumes.filter_map(|volume| volume.spec.as_ref()?.claim_ref.clone()) {
                let text = |value: Option<String>| value.unwrap_or_default();
                enqueue(key_of::<PersistentVolumeClaim>(&text(reference.namespace), &text(reference.name)));
            }
        }
    }

    fn reconcile(&self, claim: &PersistentVolumeClaim, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(driver) = driver_of(claim) else { return plan };
        let is_begun = has_finalizer(&claim.metadata, FINALIZER);
        let name = format!("pvc-{}", claim.uid());
        let is_there =
            volume_name(claim).is_some() || view.cache.get::<PersistentVolume>("", &name).is_some();
        let served = sidecar(view.cache, driver, Duty::Provisioner);
        if is_there || served == Sidecar::External {
            if is_begun {
                plan.then([set_finalizer(claim, FINALIZER, false)]);
            }
            return plan;
        }
        if is_deleting(claim) && !is_begun {
            return plan; // The driver was never called.
        }
        // The request cannot be built without the class.
        let Some(class) = class_of(claim).and_then(|class| view.cache.get::<StorageClass>("", class)) else {
            return plan;
        };
        let selected = annotation(&claim.metadata, SELECTED_NODE);
        if class.provisioner != driver || (waits_for_consumer(&class) && selected.is_none() && !is_begun) {
            return plan;
        }
        let service = match &served {
            Sidecar::Naru(service) => service,
            Sidecar::Unavailable(message) => {
                plan.then([emit_event(claim, Event::warning(FAILED, message))]);
                return plan;
            }
            Sidecar::External => return plan,
        };
        let order = Order { claim, class: &class, service, name };
        match order.volume(self, view, &mut plan) {
            Ok(Some(volume)) => {
                let message = format!("Successfully provisioned volume {}", volume.name());
                let about = crate::common::reference(claim);
                let report = crate::framework::Report {
                    about,
                    success: Some(Event::normal("ProvisioningSucceeded", message)),
                    failure: Some(Event::warning(FAILED, "the PersistentVolume cannot be saved: {error}")),
                };
                plan.then([Write::create(volume).reported(report)]);
            }
            Ok(None) if !is_begun => {
                let message = format!(
                    "External provisioner is provisioning volume for claim \"{}/{}\"",
                    claim.namespace(),
                    claim.name()
                );
                let event = emit_event(claim, Event::normal("Provisioning", message));
                // The driver is called in the next reconcile, once the finalizer is stored.
                plan = Plan::nothing();
                plan.then([set_finalizer(claim, FINALIZER, true), event]);
            }
            Ok(None) => (),
            Err(error) => {
                let message =
                    format!("failed to provision volume with StorageClass {:?}: {error}", class.name());
                plan.then([emit_event(claim, Event::warning(FAILED, message))]);
                try_again(&mut plan);
                if error.may_go_on() && error.code != Code::ResourceExhausted {
                    return plan;
                }
                if is_deleting(claim) {
                    plan.then([set_finalizer(claim, FINALIZER, false)]);
                } else if error.code == Code::ResourceExhausted && selected.is_some() {
                    // The scheduler may choose another node.
                    let patch = json!({ "metadata": { "annotations": { SELECTED_NODE: null } } });
                    let key = key_of::<PersistentVolumeClaim>(claim.namespace(), claim.name());
                    plan.then([Write::merge_patch(key, "", patch)]);
                }
            }
        }
        plan
    }
}

fn driver_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    annotation(&claim.metadata, PROVISIONER).or_else(|| annotation(&claim.metadata, BETA_PROVISIONER))
}

impl Order<'_> {
    /// The PersistentVolume of a volume that the driver has created; `None` while the call is pending.
    fn volume(
        &self,
        provisioner: &Provisioner,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) -> Result<Option<PersistentVolume>, CallError> {
        let invalid = |reason: String| CallError::new(Code::InvalidArgument, &reason);
        let request = self.request(view.cache).map_err(invalid)?;
        let uid = self.claim.uid();
        match provisioner.calls.call(uid, self.service, &request, view.now, plan) {
            Progress::Waiting => Ok(None),
            Progress::Failed(error) => Err(error),
            Progress::Done(response) => {
                let volume = response.volume.filter(|volume| !volume.volume_id.is_empty());
                let volume = volume.ok_or_else(|| nonsense("the driver created a volume without an id"))?;
                let wanted = requested(self.claim).value();
                if volume.capacity_bytes != 0 && volume.capacity_bytes < wanted {
                    let created_bytes = volume.capacity_bytes;
                    return Err(nonsense(&format!(
                        "created volume capacity {created_bytes} less than requested capacity {wanted}"
                    )));
                }
                self.object(volume).map(Some).map_err(invalid)
            }
        }
    }

    fn secret(&self, purpose: &str) -> Result<Option<SecretReference>, String> {
        let parameters = self.class.parameters.clone().unwrap_or_default();
        requests::secret(&parameters, purpose, self.claim, &self.name)
    }

    fn request(&self, cache: &Cache) -> Result<CreateVolumeRequest, String> {
        // Without these there can be no PersistentVolume, and the driver's volume would be lost.
        for purpose in
            ["controller-publish", "controller-expand", "node-stage", "node-publish", "node-expand"]
        {
            self.secret(purpose)?;
        }
        let spec = self.claim.spec.clone().unwrap_or_default();
        let parameters = self.class.parameters.clone().unwrap_or_default();
        let limit = spec.resources.and_then(|resources| resources.limits?.remove("storage"));
        let limit = limit.and_then(|limit| Quantity::try_from(&limit).ok()).map_or(0, Quantity::value);
        let selected = annotation(&self.claim.metadata, SELECTED_NODE);
        Ok(CreateVolumeRequest {
            name: self.name.clone(),
            capacity_range: Some(CapacityRange {
                required_bytes: requested(self.claim).value(),
                limit_bytes: limit,
            }),
            volume_capabilities: requests::capabilities(
                spec.access_modes.as_deref().unwrap_or_default(),
                spec.volume_mode.as_deref(),
                requests::fs_type(&parameters).as_deref(),
                self.class.mount_options.as_deref().unwrap_or_default(),
                self.service.can(ControllerRpc::SingleNodeMultiWriter),
            ),
            secrets: requests::read_secret(cache, self.secret("provisioner")?.as_ref(), self.service)?,
            parameters: requests::parameters(&parameters),
            volume_content_source: sources::content(cache, self.claim, self.service)?,
            accessibility_requirements: requests::topology(
                cache,
                &self.service.driver,
                self.class,
                self.claim.name(),
                selected,
            ),
        })
    }

    fn object(&self, volume: Volume) -> Result<PersistentVolume, String> {
        let claim = self.claim;
        let spec = claim.spec.clone().unwrap_or_default();
        let parameters = self.class.parameters.clone().unwrap_or_default();
        let policy = self.class.reclaim_policy.clone().unwrap_or_else(|| "Delete".into());
        let mut annotations = vec![(PROVISIONED_BY.to_owned(), self.service.driver.clone())];
        if let Some(secret) = self.secret("provisioner")? {
            annotations.push((DELETION_SECRET_NAME.into(), secret.name.unwrap_or_default()));
            annotations.push((DELETION_SECRET_NAMESPACE.into(), secret.namespace.unwrap_or_default()));
        }
        let size = match volume.capacity_bytes {
            0 => requested(claim),
            bytes => Quantity::from_bytes(bytes),
        };
        let modes = spec.access_modes.clone().unwrap_or_default();
        let source = CSIPersistentVolumeSource {
            driver: self.service.driver.clone(),
            volume_handle: volume.volume_id,
            fs_type: requests::fs_type(&parameters).filter(|_| spec.volume_mode.as_deref() != Some("Block")),
            volume_attributes: (!volume.volume_context.is_empty()).then_some(volume.volume_context),
            read_only: (!modes.is_empty() && modes.iter().all(|mode| mode == "ReadOnlyMany")).then_some(true),
            controller_publish_secret_ref: self.secret("controller-publish")?,
            controller_expand_secret_ref: self.secret("controller-expand")?,
            node_stage_secret_ref: self.secret("node-stage")?,
            node_publish_secret_ref: self.secret("node-publish")?,
            node_expand_secret_ref: self.secret("node-expand")?,
        };
        let reference = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("PersistentVolumeClaim".into()),
            namespace: claim.metadata.namespace.clone(),
            name: claim.metadata.name.clone(),
            uid: claim.metadata.uid.clone(),
            ..ObjectReference::default()
        };
        Ok(PersistentVolume {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                annotations: Some(annotations.into_iter().collect()),
                finalizers: (policy == "Delete").then(|| vec![DELETION_FINALIZER.into()]),
                ..ObjectMeta::default()
            },
            spec: Some(PersistentVolumeSpec {
                capacity: Some([("storage".to_owned(), ApiQuantity::from(size))].into()),
                access_modes: spec.access_modes,
                volume_mode: spec.volume_mode,
                csi: Some(source),
                claim_ref: Some(reference),
                mount_options: self.class.mount_options.clone(),
                node_affinity: requests::affinity(&volume.accessible_topology)
                    .map(|required| VolumeNodeAffinity { required: Some(required) }),
                persistent_volume_reclaim_policy: Some(policy),
                storage_class_name: class_of(claim).map(str::to_owned),
                ..PersistentVolumeSpec::default()
            }),
            status: None,
        })
    }
}
