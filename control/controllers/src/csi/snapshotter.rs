//! Makes and deletes snapshots of volumes, as `snapshot-controller` and `external-snapshotter` do.
//!
//! A VolumeSnapshot is a user's request; its VolumeSnapshotContent represents the driver's snapshot. The content is
//! written first, with a finalizer, so that every snapshot of a driver is on record.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::{
        core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim},
        storage::v1::CSINode,
    },
    apimachinery::pkg::{api::resource::Quantity as ApiQuantity, apis::meta::v1::Time},
    jiff::Timestamp,
};
use naru_csi::{
    CallError, Code, ControllerRpc,
    v1::{CreateSnapshotRequest, DeleteSnapshotRequest, Snapshot},
};
use naru_model::{Delete, Object as _, csi::Duty, quantity::Quantity, storage::volume_name};
use naru_store::Key;
use serde_json::{Value, json};

use super::{
    CONCURRENCY, Calls,
    calls::Progress,
    concerns_services, nonsense, requests,
    service::{Service, Sidecar, sidecar},
    snapshot_kinds::KINDS,
    sources::{CONTENTS, SNAPSHOTS, custom},
    try_again,
};
use crate::framework::{Action, Cache, Change, ClusterView, Controller, Event, Plan, Report, Write, key_of};

const CLASSES: &str = "volumesnapshotclasses.snapshot.storage.k8s.io";
const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
/// The JSON pointer to the name of a snapshot's pre-provisioned content.
const GIVEN_CONTENT: &str = "/spec/source/volumeSnapshotContentName";
const IS_DEFAULT: &str = "/metadata/annotations/snapshot.storage.kubernetes.io~1is-default-class";
/// The finalizer that `external-snapshotter` uses.
const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// The interval for polling a driver until a snapshot is ready.
const UNREADY_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub struct Snapshotter {
    pub calls: Arc<Calls>,
}

impl Controller for Snapshotter {
    fn name(&self) -> &'static str {
        "csi-snapshotter"
    }

    fn concurrency(&self) -> usize {
        CONCURRENCY
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let key = &change.entry.key;
        if concerns_services(change) {
            cache.entries(CONTENTS, None).for_each(|entry| enqueue(entry.key.clone()));
            cache.entries(SNAPSHOTS, None).for_each(|entry| enqueue(entry.key.clone()));
            cache.list::<CSINode>(None).for_each(|node| enqueue(key_of::<CSINode>("", node.name())));
        } else if key.resource() == SNAPSHOTS {
            enqueue(key.clone());
            enqueue(Key::new(CONTENTS, "", &content_name(&change.entry.meta.uid)));
            let snapshot: Value = serde_json::from_slice(&change.entry.json).unwrap_or_default();
            if let Some(given) = text(&snapshot, GIVEN_CONTENT) {
                enqueue(Key::new(CONTENTS, "", &given));
            }
        } else if key.resource() == CONTENTS {
            enqueue(key.clone());
            if let Some(content) = custom(cache, CONTENTS, "", key.name()) {
                let part =
                    |name| text(&content, &format!("/spec/volumeSnapshotRef/{name}")).unwrap_or_default();
                enqueue(Key::new(SNAPSHOTS, &part("namespace"), &part("name")));
            }
        } else if change.is::<PersistentVolumeClaim>() {
            cache.entries(SNAPSHOTS, Some(key.namespace())).for_each(|entry| enqueue(entry.key.clone()));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        match key.resource() {
            SNAPSHOTS => snapshot(key, view),
            CONTENTS => self.content(key, view),
            _ => define_kinds(view),
        }
    }
}

/// Creates the missing volume snapshot CRDs, if a driver needs them.
fn define_kinds(view: &ClusterView<'_>) -> Plan {
    let mut plan = Plan::nothing();
    let nodes = view.cache.list::<CSINode>(None);
    let drivers = nodes.flat_map(|node| node.spec.drivers.clone());
    let is_needed = drivers.into_iter().any(|driver| {
        let sidecar = sidecar(view.cache, &driver.name, Duty::Snapshotter);
        matches!(sidecar, Sidecar::Naru(service) if service.can(ControllerRpc::CreateDeleteSnapshot))
    });
    if is_needed {
        let missing = KINDS.iter().map(|definition| definition()).filter(|definition| {
            let name = text(definition, "/metadata/name").unwrap_or_default();
            view.cache.entry(&Key::new(DEFINITIONS, "", &name)).is_none()
        });
        plan.then(missing.map(|object| create(DEFINITIONS, object)).collect::<Vec<_>>());
    }
    plan
}

/// Writes the VolumeSnapshotContent for a VolumeSnapshot, then updates the snapshot's status from it.
fn snapshot(key: &Key, view: &ClusterView<'_>) -> Plan {
    let mut plan = Plan::nothing();
    let Some(snapshot) = custom(view.cache, SNAPSHOTS, key.namespace(), key.name()) else { return plan };
    if snapshot.pointer("/metadata/deletionTimestamp").is_some() {
        return plan;
    }
    let uid = text(&snapshot, "/metadata/uid").unwrap_or_default();
    let given = text(&snapshot, GIVEN_CONTENT);
    let name = given.clone().unwrap_or_else(|| content_name(&uid));
    let Some(content) = custom(view.cache, CONTENTS, "", &name) else {
        let content = match given {
            Some(name) => Err(format!("the content {name:?} does not exist")),
            None => new_content(&snapshot, &name, view.cache),
        };
        match content {
            Ok(Some(content)) => plan.then([create(CONTENTS, content)]),
            Ok(None) => (),
            Err(reason) => report(key, &snapshot, &reason, view, &mut plan),
        }
        return plan;
    };
    let part = |path: &str| text(&content, &format!("/spec/volumeSnapshotRef/{path}"));
    if part("name").as_deref() != Some(key.name()) || part("namespace").as_deref() != Some(key.namespace()) {
        let reason = format!("the content {name:?} is for another snapshot");
        report(key, &snapshot, &reason, view, &mut plan);
        return plan;
    }
    if part("uid").is_none_or(|uid| uid.is_empty()) {
        let patch = json!({ "spec": { "volumeSnapshotRef": { "uid": uid } } });
        plan.then([Write::merge_patch(Key::new(CONTENTS, "", &name), "", patch)]);
    }
    let created = content.pointer("/status/creationTime").and_then(Value::as_i64);
    let created = created.and_then(|at| Timestamp::from_nanosecond(i128::from(at)).ok());
    let size = content.pointer("/status/restoreSize").and_then(Value::as_i64);
    let wanted = json!({
        "boundVolumeSnapshotContentName": name,
        "readyToUse": content.pointer("/status/readyToUse").cloned().unwrap_or(json!(false)),
        "creationTime": created.map(Time),
        "restoreSize": size.map(|bytes| ApiQuantity::from(Quantity::from_bytes(bytes))),
        "error": content.pointer("/status/error").cloned(),
    });
    let is_same = |(field, value): (&String, &Value)| {
        snapshot.pointer(&format!("/status/{field}")).unwrap_or(&Value::Null) == value
    };
    if !wanted.as_object().expect("it is an object").iter().all(is_same) {
        plan.then([Write::merge_patch(key.clone(), "status", json!({ "status": wanted }))]);
    }
    plan
}

/// The content for a snapshot of a claim. `None` if another controller creates it.
fn new_content(snapshot: &Value, name: &str, cache: &Cache) -> Result<Option<Value>, String> {
    let snapshot_field = |path: &str| text(snapshot, path).unwrap_or_default();
    let namespace = snapshot_field("/metadata/namespace");
    let claim_name = snapshot_field("/spec/source/persistentVolumeClaimName");
    let claim = cache.get::<PersistentVolumeClaim>(&namespace, &claim_name);
    let claim = claim.ok_or_else(|| format!("the claim {claim_name:?} does not exist"))?;
    let volume = volume_name(&claim).and_then(|volume| cache.get::<PersistentVolume>("", volume));
    let volume = volume.ok_or_else(|| format!("the claim {claim_name:?} has no volume yet"))?;
    let spec = volume.spec.clone().unwrap_or_default();
    let csi = spec.csi.ok_or_else(|| format!("the volume of the claim {claim_name:?} has no CSI driver"))?;
    if sidecar(cache, &csi.driver, Duty::Snapshotter) == Sidecar::External {
        return Ok(None);
    }
    let class = class(cache, text(snapshot, "/spec/volumeSnapshotClassName").as_deref(), &csi.driver)?;
    Ok(Some(json!({
        "apiVersion": "snapshot.storage.k8s.io/v1",
        "kind": "VolumeSnapshotContent",
        "metadata": { "name": name, "finalizers": [FINALIZER] },
        "spec": {
            "driver": csi.driver,
            "deletionPolicy": class["deletionPolicy"],
            "volumeSnapshotClassName": class["metadata"]["name"],
            "source": { "volumeHandle": csi.volume_handle },
            "sourceVolumeMode": spec.volume_mode.unwrap_or_else(|| "Filesystem".into()),
            "volumeSnapshotRef": {
                "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
                "namespace": namespace, "name": snapshot_field("/metadata/name"), "uid": snapshot_field("/metadata/uid"),
            },
        },
    })))
}

/// The VolumeSnapshotClass with this name, or the driver's default class.
fn class(cache: &Cache, name: Option<&str>, driver: &str) -> Result<Value, String> {
    if let Some(name) = name {
        let class =
            custom(cache, CLASSES, "", name).ok_or_else(|| format!("the class {name:?} does not exist"))?;
        return if class["driver"] == driver {
            Ok(class)
        } else {
            Err(format!("the class {name:?} is for driver {}, not {driver}", class["driver"]))
        };
    }
    let classes =
        cache.entries(CLASSES, None).filter_map(|entry| serde_json::from_slice::<Value>(&entry.json).ok());
    let is_default = |class: &Value| {
        class["driver"] == driver && class.pointer(IS_DEFAULT).and_then(Value::as_str) == Some("true")
    };
    classes
        .into_iter()
        .find(is_default)
        .ok_or_else(|| format!("driver {driver} has no default VolumeSnapshotClass"))
}

impl Snapshotter {
    /// Calls the driver to create or delete the snapshot of a VolumeSnapshotContent.
    fn content(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(content) = custom(view.cache, CONTENTS, "", key.name()) else { return plan };
        let driver = text(&content, "/spec/driver").unwrap_or_default();
        let Sidecar::Naru(service) = sidecar(view.cache, &driver, Duty::Snapshotter) else { return plan };
        let is_deleting = content.pointer("/metadata/deletionTimestamp").is_some();
        let is_released = is_released(&content, view.cache);
        let is_kept = text(&content, "/spec/deletionPolicy").as_deref() == Some("Retain");
        let result = if (is_released && !is_kept) || is_deleting {
            if is_kept { Ok(true) } else { self.delete(&content, &service, view, &mut plan) }.map(|is_gone| {
                if is_gone {
                    plan_removal(key, &content, is_deleting, &mut plan);
                }
            })
        } else if content.pointer("/status/readyToUse") == Some(&Value::Bool(true)) {
            Ok(())
        } else {
            self.make(key, &content, &service, view, &mut plan)
        };
        if let Err(error) = result {
            report(key, &content, &error.to_string(), view, &mut plan);
        }
        plan
    }

    /// Requests the snapshot from the driver, and records its handle and state.
    fn make(
        &self,
        key: &Key,
        content: &Value,
        service: &Service,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) -> Result<(), CallError> {
        let status = if let Some(handle) = text(content, "/spec/source/snapshotHandle") {
            json!({ "snapshotHandle": handle, "readyToUse": true })
        } else {
            let invalid = |reason: String| CallError::new(Code::InvalidArgument, &reason);
            let (parameters, secrets) = parameters(content, service, view.cache).map_err(invalid)?;
            let request = CreateSnapshotRequest {
                source_volume_id: text(content, "/spec/source/volumeHandle").unwrap_or_default(),
                name: format!(
                    "snapshot-{}",
                    text(content, "/spec/volumeSnapshotRef/uid").unwrap_or_default()
                ),
                secrets,
                parameters,
            };
            let uid = text(content, "/metadata/uid").unwrap_or_default();
            match self.calls.call(&uid, service, &request, view.now, plan) {
                Progress::Waiting => return Ok(()),
                Progress::Failed(error) => return Err(error),
                Progress::Done(response) => {
                    let snapshot = response.snapshot.filter(|snapshot| !snapshot.snapshot_id.is_empty());
                    let snapshot =
                        snapshot.ok_or_else(|| nonsense("the driver made a snapshot without an id"))?;
                    if !snapshot.ready_to_use {
                        plan.requeue_after(UNREADY_POLL_INTERVAL);
                    }
                    status_of(&snapshot)
                }
            }
        };
        let is_known = status.as_object().expect("it is an object").iter().all(|(field, value)| {
            content.pointer(&format!("/status/{field}")).unwrap_or(&Value::Null) == value
        });
        if !is_known {
            plan.then([Write::merge_patch(key.clone(), "status", json!({ "status": status }))]);
        }
        Ok(())
    }

    /// Returns whether the driver's snapshot is deleted.
    fn delete(
        &self,
        content: &Value,
        service: &Service,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) -> Result<bool, CallError> {
        let handle = text(content, "/status/snapshotHandle").or(text(content, "/spec/source/snapshotHandle"));
        let Some(snapshot_id) = handle else {
            // The driver may have created the snapshot without responding. Repeating the call returns its handle.
            let key = Key::new(CONTENTS, "", &text(content, "/metadata/name").unwrap_or_default());
            return match self.make(&key, content, service, view, plan) {
                Err(error) if !error.may_go_on() => Ok(true),
                result => result.map(|()| false),
            };
        };
        let invalid = |reason: String| CallError::new(Code::InvalidArgument, &reason);
        let (_, secrets) = parameters(content, service, view.cache).map_err(invalid)?;
        let request = DeleteSnapshotRequest { snapshot_id, secrets };
        let uid = text(content, "/metadata/uid").unwrap_or_default();
        match self.calls.call(&uid, service, &request, view.now, plan) {
            Progress::Waiting => Ok(false),
            Progress::Done(_) | Progress::Failed(CallError { code: Code::NotFound, .. }) => Ok(true),
            Progress::Failed(error) => Err(error),
        }
    }
}

type Texts = std::collections::BTreeMap<String, String>;

/// The parameters and secrets of the content's class, which may have been deleted.
fn parameters(content: &Value, service: &Service, cache: &Cache) -> Result<(Texts, Texts), String> {
    let class =
        text(content, "/spec/volumeSnapshotClassName").and_then(|name| custom(cache, CLASSES, "", &name));
    let parameters =
        class.and_then(|class| serde_json::from_value::<Texts>(class["parameters"].clone()).ok());
    let parameters = parameters.unwrap_or_default();
    let secret = requests::secret(&parameters, "snapshotter", &PersistentVolumeClaim::default(), "")?;
    Ok((requests::parameters(&parameters), requests::read_secret(cache, secret.as_ref(), service)?))
}

fn status_of(snapshot: &Snapshot) -> Value {
    let created = snapshot
        .creation_time
        .map(|time| time.seconds.saturating_mul(1_000_000_000).saturating_add(time.nanos.into()));
    json!({
        "snapshotHandle": snapshot.snapshot_id,
        "readyToUse": snapshot.ready_to_use,
        "creationTime": created,
        "restoreSize": snapshot.size_bytes,
        "error": null,
    })
}

/// Whether the snapshot that the content was created for was deleted.
fn is_released(content: &Value, cache: &Cache) -> bool {
    let part = |name: &str| text(content, &format!("/spec/volumeSnapshotRef/{name}")).unwrap_or_default();
    let (namespace, name, uid) = (part("namespace"), part("name"), part("uid"));
    // A content without a snapshot uid was pre-provisioned, and waits for its snapshot.
    !uid.is_empty()
        && cache.entry(&Key::new(SNAPSHOTS, &namespace, &name)).is_none_or(|entry| entry.meta.uid != uid)
}

fn plan_removal(key: &Key, content: &Value, is_deleting: bool, plan: &mut Plan) {
    let finalizers =
        content.pointer("/metadata/finalizers").and_then(Value::as_array).cloned().unwrap_or_default();
    let others: Vec<_> = finalizers.iter().filter(|finalizer| *finalizer != FINALIZER).collect();
    if others.len() < finalizers.len() {
        let patch = json!({ "metadata": {
            "uid": content["metadata"]["uid"], "resourceVersion": content["metadata"]["resourceVersion"], "finalizers": others,
        } });
        plan.then([Write::merge_patch(key.clone(), "", patch)]);
    }
    if !is_deleting {
        let options = Delete { uid: text(content, "/metadata/uid"), ..Delete::default() };
        plan.then([Action::Delete { key: key.clone(), options }.into()]);
    }
}

/// Writes an event, and the error to the status, unless it is there already: each change triggers another reconcile.
fn report(key: &Key, object: &Value, reason: &str, view: &ClusterView<'_>, plan: &mut Plan) {
    try_again(plan);
    if text(object, "/status/error/message").as_deref() == Some(reason) {
        return;
    }
    let error = json!({ "message": reason, "time": Time(view.now) });
    let status = json!({ "status": { "readyToUse": false, "error": error } });
    let about = ObjectReference {
        api_version: text(object, "/apiVersion"),
        kind: text(object, "/kind"),
        namespace: text(object, "/metadata/namespace"),
        name: text(object, "/metadata/name"),
        uid: text(object, "/metadata/uid"),
        ..ObjectReference::default()
    };
    let warning =
        Event::warning("SnapshotCreationFailed", format!("the snapshot cannot be made yet: {reason}"));
    let event =
        Write::from(Action::EmitEvent).reported(Report { about, success: Some(warning), failure: None });
    plan.then([Write::merge_patch(key.clone(), "status", status), event]);
}

fn create(resource: &'static str, object: Value) -> Write {
    Action::CreateResource { resource, object }.into()
}

fn content_name(snapshot_uid: &str) -> String {
    format!("snapcontent-{snapshot_uid}")
}

fn text(value: &Value, path: &str) -> Option<String> {
    value.pointer(path).and_then(Value::as_str).map(str::to_owned)
}
