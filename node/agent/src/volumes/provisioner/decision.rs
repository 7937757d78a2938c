//! Decides what a volume needs next, from its claim, its PersistentVolume and its directory. Pure.

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use naru_model::{
    node_volumes::DELETION_FINALIZER,
    quantity::Quantity,
    storage::{DIRECTORY_PROVISIONER, capacity, claim_ref, requested, volume_name},
};

/// The next provisioning step for a volume. All steps are idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Create the directory and the PersistentVolume.
    Provision,
    /// The PersistentVolume exists, so stop marking the directory as new.
    Settle,
    /// Remove a directory that never got a PersistentVolume, as its claim was deleted.
    Discard,
    /// Add or remove the finalizer that keeps the object until the directory is removed.
    SetFinalizer(bool),
    /// Remove the directory, then the PersistentVolume.
    Delete,
    /// Give the volume the size that its claim requests.
    Expand,
}

/// The name that a claim's volume gets.
pub fn name_of(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default())
}

/// [`name_of`] for the volume's claim. A volume that was imported or moved has another name itself.
pub fn first_name(volume: &PersistentVolume) -> Option<String> {
    Some(format!("pvc-{}", claim_ref(volume)?.uid.as_ref()?))
}

/// `is_new` says that there is a directory whose PersistentVolume may not exist yet. `None` if there is nothing to do.
pub fn next(
    claim: Option<&PersistentVolumeClaim>,
    volume: Option<&PersistentVolume>,
    is_new: bool,
) -> Option<Step> {
    let Some(volume) = volume else {
        let is_wanted = |claim: &PersistentVolumeClaim| {
            claim.metadata.deletion_timestamp.is_none() && volume_name(claim).is_none()
        };
        return match claim {
            Some(claim) if is_wanted(claim) => Some(Step::Provision),
            _ => is_new.then_some(Step::Discard),
        };
    };
    if is_new {
        return Some(Step::Settle);
    }
    let is_deleted_with_claim = is_deleted_with_claim(volume);
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    if is_deleted_with_claim && matches!(phase, Some("Released" | "Failed")) {
        return Some(Step::Delete);
    }
    let finalizers = volume.metadata.finalizers.as_deref().unwrap_or_default();
    let has_finalizer = finalizers.iter().any(|finalizer| finalizer == DELETION_FINALIZER);
    let is_being_deleted = volume.metadata.deletion_timestamp.is_some();
    if has_finalizer != is_deleted_with_claim && (has_finalizer || !is_being_deleted) {
        return Some(Step::SetFinalizer(is_deleted_with_claim));
    }
    let claim = claim.filter(|claim| volume_name(claim) == volume.metadata.name.as_deref())?;
    let wants_more = requested(claim) > capacity(volume).min(granted(claim)?);
    (wants_more && !is_being_deleted).then_some(Step::Expand)
}

pub fn is_deleted_with_claim(volume: &PersistentVolume) -> bool {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy == Some("Delete")
}

/// The size that the claim's status reports; `None` until it is bound.
fn granted(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let status = claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"))?;
    Quantity::try_from(status.capacity.as_ref()?.get("storage")?).ok()
}

/// Checks that a directory can satisfy the claim and its class.
pub fn check(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), String> {
    if class.provisioner != DIRECTORY_PROVISIONER {
        return Err(format!("volumes of this class come from {}", class.provisioner));
    }
    let spec = claim.spec.clone().unwrap_or_default();
    if spec.selector.is_some() {
        return Err("claim Selector is not supported".into());
    }
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err(format!(
            "{DIRECTORY_PROVISIONER} makes directories, and no volumes with volumeMode Block"
        ));
    }
    if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        return Err(format!("{DIRECTORY_PROVISIONER} makes empty volumes only, and none from a dataSource"));
    }
    match class.parameters.iter().flatten().next() {
        Some((name, _)) => Err(format!("{DIRECTORY_PROVISIONER} has no parameter {name:?}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check_next(claim: Value, volume: Value, is_new: bool, expected: Option<Step>) {
        let mut whole_claim = json!({
            "spec": { "volumeName": "v", "resources": { "requests": { "storage": "1Gi" } } },
            "status": { "phase": "Bound", "capacity": { "storage": "1Gi" } },
        });
        let mut whole_volume = json!({
            "metadata": { "name": "v", "finalizers": [DELETION_FINALIZER] },
            "spec": { "persistentVolumeReclaimPolicy": "Delete", "capacity": { "storage": "1Gi" } },
            "status": { "phase": "Bound" },
        });
        naru_model::patch::apply_merge(&mut whole_claim, &claim);
        naru_model::patch::apply_merge(&mut whole_volume, &volume);
        let parsed = (
            serde_json::from_value::<Option<PersistentVolumeClaim>>(whole_claim).unwrap(),
            serde_json::from_value::<Option<PersistentVolume>>(whole_volume).unwrap(),
        );
        let found = next(parsed.0.as_ref(), parsed.1.as_ref(), is_new);
        assert_eq!(found, expected, "{claim} {volume}");
    }

    #[test]
    fn a_volume_is_made_while_its_claim_wants_it() {
        let waiting = json!({ "spec": { "volumeName": null }, "status": null });
        check_next(waiting.clone(), json!(null), false, Some(Step::Provision));
        check_next(waiting, json!(null), true, Some(Step::Provision));
        let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" }, "spec": { "volumeName": null } });
        check_next(deleted, json!(null), true, Some(Step::Discard));
        check_next(json!(null), json!(null), true, Some(Step::Discard));
        // The directory may hold data that was retained.
        check_next(json!(null), json!(null), false, None);
        check_next(json!({}), json!({}), true, Some(Step::Settle));
    }

    #[test]
    fn only_a_released_volume_is_deleted_and_only_if_its_policy_says_so() {
        let released = json!({ "status": { "phase": "Released" } });
        check_next(json!({}), json!({}), false, None);
        check_next(json!(null), released.clone(), false, Some(Step::Delete));
        let mut retained = released;
        retained["spec"] = json!({ "persistentVolumeReclaimPolicy": "Retain" });
        check_next(json!(null), retained.clone(), false, Some(Step::SetFinalizer(false)));
        retained["metadata"] = json!({ "finalizers": null });
        check_next(json!(null), retained, false, None);
        check_next(
            json!({}),
            json!({ "metadata": { "finalizers": [] } }),
            false,
            Some(Step::SetFinalizer(true)),
        );
    }

    #[test]
    fn a_volume_grows_until_volume_and_claim_say_so() {
        let two = json!({ "storage": "2Gi" });
        let larger_request = json!({ "spec": { "resources": { "requests": two } } });
        check_next(larger_request.clone(), json!({}), false, Some(Step::Expand));
        // Interrupted after the volume was changed.
        let grown = json!({ "spec": { "capacity": two } });
        check_next(larger_request.clone(), grown.clone(), false, Some(Step::Expand));
        let mut reported = larger_request;
        reported["status"] = json!({ "capacity": two });
        check_next(reported, grown, false, None);
    }
}
