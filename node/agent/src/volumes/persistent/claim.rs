//! Decides whether a pod may use a claim and its volume yet. The messages are the kubelet's.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PodSpec, Volume};

use naru_model::{pod::ephemeral_claim, storage};

use crate::identity::PodIdentity;

/// The claim that a volume of a pod names.
#[derive(Debug, PartialEq, Eq)]
pub struct NamedClaim {
    pub name: String,
    /// Whether the claim was created for this pod, and is deleted with it.
    pub is_ephemeral: bool,
    pub is_read_only: bool,
}

impl NamedClaim {
    pub fn of(pod: &PodIdentity, volume: &Volume) -> Option<Self> {
        if let Some(source) = &volume.persistent_volume_claim {
            let is_read_only = source.read_only.unwrap_or(false);
            return Some(Self { name: source.claim_name.clone(), is_ephemeral: false, is_read_only });
        }
        volume.ephemeral.as_ref()?;
        let name = ephemeral_claim(&pod.name, &volume.name);
        Some(Self { name, is_ephemeral: true, is_read_only: false })
    }

    /// The name of the PersistentVolume that the claim is bound to, or why the pod has to wait.
    pub fn volume_name<'a>(
        &self,
        pod: &PodIdentity,
        claim: &'a PersistentVolumeClaim,
    ) -> Result<&'a str, String> {
        let is_owner = claim.metadata.owner_references.iter().flatten().any(|owner| owner.uid == pod.uid);
        if self.is_ephemeral && !is_owner {
            return Err(format!(
                "PVC {}/{} was not created for pod {}/{} (pod is not owner)",
                pod.namespace, self.name, pod.namespace, pod.name
            ));
        }
        if claim.metadata.deletion_timestamp.is_some() {
            return Err("PVC is being deleted".into());
        }
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
        // The phase is written last, when the scheduler has sent the pod already.
        let is_bound = phase == Some("Bound") || (phase != Some("Lost") && storage::is_bound(claim));
        storage::volume_name(claim).filter(|_| is_bound).ok_or_else(|| "PVC is not bound".into())
    }
}

/// Checks that the volume belongs to the claim.
pub fn check_volume(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), String> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let Some(bound) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else {
        return Err(format!(
            "found PV object {name} but it has a nil pv.Spec.ClaimRef indicating it is not yet bound to the claim"
        ));
    };
    let (actual, expected) = (bound.uid.as_deref(), claim.metadata.uid.as_deref());
    if actual == expected {
        return Ok(());
    }
    let (actual, expected) = (actual.unwrap_or_default(), expected.unwrap_or_default());
    Err(format!(
        "found PV object {name} but its pv.Spec.ClaimRef.UID {actual} does not point to claim.UID {expected}"
    ))
}

/// Checks that containers use the volume according to its mode: as a directory or a device.
pub fn check_mode(spec: &PodSpec, volume: &str, is_device: bool) -> Result<(), String> {
    let containers = || spec.init_containers.iter().flatten().chain(&spec.containers);
    let mounts = containers().flat_map(|container| container.volume_mounts.iter().flatten());
    let devices = containers().flat_map(|container| container.volume_devices.iter().flatten());
    let (mode, field) = if is_device { ("Block", "volumeMounts") } else { ("Filesystem", "volumeDevices") };
    let mut names: Box<dyn Iterator<Item = &str>> = if is_device {
        Box::new(mounts.map(|mount| mount.name.as_str()))
    } else {
        Box::new(devices.map(|device| device.name.as_str()))
    };
    if names.any(|name| name == volume) {
        return Err(format!("volume {volume} has volumeMode {mode}, but is specified in {field}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod() -> PodIdentity {
        PodIdentity { namespace: "shop".into(), name: "web".into(), uid: "u".into() }
    }

    #[test]
    fn a_pod_waits_until_its_claim_is_bound_and_its_own() {
        let bound = json!({ "spec": { "volumeName": "pv" }, "status": { "phase": "Bound" } });
        let check = |volume: Value, change: Value, expected: Result<&str, &str>| {
            let volume: Volume = serde_json::from_value(volume).unwrap();
            let mut claim = bound.clone();
            naru_model::patch::apply_merge(&mut claim, &change);
            let claim: PersistentVolumeClaim = serde_json::from_value(claim).unwrap();
            let named = NamedClaim::of(&pod(), &volume).unwrap();
            assert_eq!(named.volume_name(&pod(), &claim), expected.map_err(str::to_owned), "{change}");
        };
        let named = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "data" } });
        check(named.clone(), json!({}), Ok("pv"));
        check(named.clone(), json!({ "status": { "phase": "Pending" } }), Err("PVC is not bound"));
        let almost = json!({ "metadata": { "annotations": { storage::BIND_COMPLETED: "yes" } }, "status": { "phase": "Pending" } });
        check(named.clone(), almost, Ok("pv"));
        check(named.clone(), json!({ "spec": { "volumeName": null } }), Err("PVC is not bound"));
        let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
        check(named, deleted, Err("PVC is being deleted"));

        let ephemeral = json!({ "name": "v", "ephemeral": {} });
        let not_owner = "PVC shop/web-v was not created for pod shop/web (pod is not owner)";
        check(ephemeral.clone(), json!({}), Err(not_owner));
        let owner = json!([{ "apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "u" }]);
        check(ephemeral, json!({ "metadata": { "ownerReferences": owner } }), Ok("pv"));
    }

    #[test]
    fn a_volume_must_name_the_claim_that_names_it() {
        let claim = serde_json::from_value(json!({ "metadata": { "uid": "1" } })).unwrap();
        let check = |reference: Value| {
            let volume = json!({ "metadata": { "name": "pv" }, "spec": { "claimRef": reference } });
            check_volume(&claim, &serde_json::from_value(volume).unwrap()).is_ok()
        };
        assert!(check(json!({ "uid": "1" })));
        assert!(!check(json!({ "uid": "2" })) && !check(json!(null)));
    }
}
