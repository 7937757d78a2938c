//! The source of a new volume's data: another claim, or a snapshot.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use naru_csi::v1::{
    VolumeContentSource,
    volume_content_source::{SnapshotSource, Type, VolumeSource},
};
use naru_model::{
    Object,
    storage::{requested, volume_name},
};
use naru_store::Key;
use serde_json::Value;

use super::service::Service;
use crate::framework::Cache;

pub const SNAPSHOTS: &str = "volumesnapshots.snapshot.storage.k8s.io";
pub const CONTENTS: &str = "volumesnapshotcontents.snapshot.storage.k8s.io";

/// The claim's data source as a CSI volume content source, if it has one.
///
/// # Errors
/// The source does not exist (yet), or cannot be used.
pub fn content(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    service: &Service,
) -> Result<Option<VolumeContentSource>, String> {
    let Some(spec) = &claim.spec else { return Ok(None) };
    let reference =
        spec.data_source_ref.as_ref().map(|source| (&source.kind, &source.name, source.namespace.as_deref()));
    let reference = reference.or(spec.data_source.as_ref().map(|source| (&source.kind, &source.name, None)));
    let Some((kind, name, namespace)) = reference else { return Ok(None) };
    if namespace.is_some_and(|namespace| namespace != claim.namespace()) {
        return Err("a data source in another namespace is not supported".into());
    }
    let source = match kind.as_str() {
        "PersistentVolumeClaim" => {
            Type::Volume(VolumeSource { volume_id: claimed_volume(cache, claim, name, service)? })
        }
        "VolumeSnapshot" => {
            Type::Snapshot(SnapshotSource { snapshot_id: snapshot(cache, claim, name, service)? })
        }
        kind => return Err(format!("a data source of kind {kind} is not supported")),
    };
    Ok(Some(VolumeContentSource { r#type: Some(source) }))
}

fn claimed_volume(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    name: &str,
    service: &Service,
) -> Result<String, String> {
    let source = cache.get::<PersistentVolumeClaim>(claim.namespace(), name);
    let source = source.ok_or_else(|| format!("the claim {name:?} to clone does not exist"))?;
    if requested(claim) < requested(&source) {
        return Err(format!("the new volume must not be smaller than that of the claim {name:?}"));
    }
    let volume = volume_name(&source).and_then(|volume| cache.get::<PersistentVolume>("", volume));
    let volume = volume.ok_or_else(|| format!("the claim {name:?} to clone has no volume yet"))?;
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    let csi = csi.filter(|csi| csi.driver == service.driver);
    csi.map(|csi| csi.volume_handle.clone())
        .ok_or_else(|| format!("the volume of the claim {name:?} has another driver"))
}

fn snapshot(
    cache: &Cache,
    claim: &PersistentVolumeClaim,
    name: &str,
    service: &Service,
) -> Result<String, String> {
    let text = |value: &Value, path: &str| value.pointer(path).and_then(Value::as_str).map(str::to_owned);
    let snapshot = custom(cache, SNAPSHOTS, claim.namespace(), name);
    let snapshot = snapshot.ok_or_else(|| format!("snapshot {name:?} does not exist"))?;
    let is_ready = snapshot.pointer("/status/readyToUse") == Some(&Value::Bool(true));
    let bound = text(&snapshot, "/status/boundVolumeSnapshotContentName").filter(|_| is_ready);
    let bound = bound.ok_or_else(|| format!("snapshot {name:?} is not ready"))?;
    let content = custom(cache, CONTENTS, "", &bound);
    let content = content.ok_or_else(|| format!("snapshot content {bound:?} does not exist"))?;
    // Anybody may create a snapshot that names another's content.
    if text(&content, "/spec/volumeSnapshotRef/uid") != text(&snapshot, "/metadata/uid") {
        return Err(format!("snapshot content {bound:?} belongs to another snapshot"));
    }
    if text(&content, "/spec/driver").as_deref() != Some(&service.driver) {
        return Err(format!("snapshot {name:?} has another driver"));
    }
    let size = content.pointer("/status/restoreSize").and_then(Value::as_i64).unwrap_or_default();
    if requested(claim).value() < size {
        return Err(format!("the new volume must have at least {size} bytes, as snapshot {name:?} needs"));
    }
    text(&content, "/status/snapshotHandle")
        .ok_or_else(|| format!("snapshot content {bound:?} has no handle"))
}

/// Looks up a custom resource as JSON.
pub fn custom(cache: &Cache, resource: &str, namespace: &str, name: &str) -> Option<Value> {
    let entry = cache.entry(&Key::new(resource, namespace, name))?;
    serde_json::from_slice(&entry.json).ok()
}
