//! The PersistentVolumeClaims of a StatefulSet's pods. They are created before the pod, and kept after it
//! unless the retention policy says otherwise.
//!
//! This module deletes nothing. Claims that must be deleted with the set or a pod get it as their owner, and
//! the garbage collector deletes them.

use std::sync::Arc;

use k8s_openapi::{
    Resource as _,
    api::{
        apps::v1::StatefulSet,
        core::v1::{PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use naru_model::{Object, owner::controller_reference};
use naru_store::Entry;
use serde_json::json;

use super::identity;
use crate::{
    common::reference,
    framework::{Cache, Event, Member, Report, Write, key_of},
};

/// The volume name and PersistentVolumeClaim name for each of a pod's claim templates.
pub fn of(set: &StatefulSet, ordinal: i32) -> impl Iterator<Item = (&str, String)> {
    templates(set).map(move |claim| (claim.name(), claim_name(set, claim, ordinal)))
}

/// Whether this is the name of one of the set's claims.
pub fn is_of(set: &StatefulSet, name: &str) -> bool {
    let ordinal = name.rsplit_once('-').and_then(|(_, ordinal)| ordinal.parse().ok());
    ordinal.is_some_and(|ordinal| of(set, ordinal).any(|(_, claim)| claim == name))
}

/// Creates the missing claims of a pod.
pub fn create_missing(set: &StatefulSet, ordinal: i32, cache: &Cache) -> Vec<Write> {
    let is_missing = |template: &&PersistentVolumeClaim| {
        let key = key_of::<PersistentVolumeClaim>(set.namespace(), &claim_name(set, template, ordinal));
        cache.entry(&key).is_none()
    };
    templates(set).filter(is_missing).map(|template| create(set, template, ordinal)).collect()
}

/// Whether one of a new pod's claims is still owned by an earlier pod of the same name, and so is about to be deleted.
pub fn are_left_over(set: &StatefulSet, ordinal: i32, cache: &Cache) -> bool {
    let pod = identity::name(set, ordinal);
    let is_former = |owner: &OwnerReference| owner.kind == Pod::KIND && owner.name == pod;
    entries(set, ordinal, cache).any(|claim| claim.meta.owner_references.iter().any(is_former))
}

/// One of the pod's claims that is terminating, if any.
pub fn deleted<'a>(set: &'a StatefulSet, ordinal: i32, cache: &'a Cache) -> Option<&'a Arc<Entry>> {
    entries(set, ordinal, cache).find(|claim| claim.meta.deletion_timestamp.is_some())
}

/// Sets the owners of a pod's claims according to the retention policy. `is_surplus` means that the set no
/// longer needs the pod.
pub fn set_owners(
    set: &StatefulSet,
    ordinal: i32,
    pod: &Member,
    is_surplus: bool,
    cache: &Cache,
) -> Vec<Write> {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    let is_deleted = |when: Option<&String>| when.is_some_and(|policy| policy == "Delete");
    let goes_with_pod = is_surplus && is_deleted(policy.and_then(|policy| policy.when_scaled.as_ref()));
    let goes_with_set = !goes_with_pod && is_deleted(policy.and_then(|policy| policy.when_deleted.as_ref()));
    let set_uid = set.uid();
    let pod_uid = pod.entry.meta.uid.as_str();
    let mut writes = Vec::new();
    for claim in entries(set, ordinal, cache) {
        let owners = &*claim.meta.owner_references;
        let is_ours = |owner: &&OwnerReference| owner.uid == set_uid || owner.uid == pod_uid;
        // The claim belongs to another controller, or to an earlier set or pod with the same name.
        let is_theirs = owners.iter().filter(|owner| !is_ours(owner)).any(|owner| {
            owner.controller == Some(true)
                || (owner.kind == StatefulSet::KIND && owner.name == set.name())
                || (owner.kind == Pod::KIND && owner.name == pod.name())
        });
        let wanted = match (is_theirs, goes_with_pod, goes_with_set) {
            (false, true, _) => pod.pod().map(|pod| controller_reference(&*pod)),
            (false, _, true) => Some(controller_reference(set)),
            _ => None,
        };
        let ours: Vec<_> = owners.iter().filter(is_ours).collect();
        let is_right = match &wanted {
            Some(wanted) => {
                matches!(ours[..], [only] if only.uid == wanted.uid && only.controller == Some(true))
            }
            None => ours.is_empty(),
        };
        if !is_right {
            writes.push(change_owner(claim, &ours, wanted));
        }
    }
    writes
}

fn change_owner(claim: &Entry, old: &[&OwnerReference], new: Option<OwnerReference>) -> Write {
    let is_replaced = |owner: &&&OwnerReference| new.as_ref().is_none_or(|new| new.uid != owner.uid);
    let gone = old.iter().filter(is_replaced).map(|owner| json!({"$patch": "delete", "uid": owner.uid}));
    let owners: Vec<_> = gone.chain(new.as_ref().map(|new| json!(new))).collect();
    let patch = json!({"metadata": {"uid": claim.meta.uid, "ownerReferences": owners}});
    Write::strategic_patch(claim.key.clone(), patch)
}

fn templates(set: &StatefulSet) -> impl Iterator<Item = &PersistentVolumeClaim> {
    set.spec.volume_claim_templates.iter().flatten()
}

fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    format!("{}-{}-{ordinal}", template.name(), set.name())
}

fn entries<'a>(set: &'a StatefulSet, ordinal: i32, cache: &'a Cache) -> impl Iterator<Item = &'a Arc<Entry>> {
    of(set, ordinal)
        .filter_map(|(_, claim)| cache.entry(&key_of::<PersistentVolumeClaim>(set.namespace(), &claim)))
}

fn create(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> Write {
    let (name, pod) = (claim_name(set, template, ordinal), identity::name(set, ordinal));
    let mut labels = template.metadata.labels.clone().unwrap_or_default();
    labels.extend(set.spec.selector.match_labels.clone().unwrap_or_default());
    let place = format!("Pod {pod} in StatefulSet {}", set.name());
    let report = Report {
        about: reference(set),
        success: Some(Event::normal("SuccessfulCreate", format!("create Claim {name} {place} success"))),
        failure: Some(Event::warning(
            "FailedCreate",
            format!("create Claim {name} for {place} failed error: {{error}}"),
        )),
    };
    let claim = PersistentVolumeClaim {
        // Keep the owners in the template, which operators use to delete claims with their own objects.
        metadata: ObjectMeta {
            name: Some(name),
            namespace: set.metadata.namespace.clone(),
            labels: Some(labels),
            ..template.metadata.clone()
        },
        spec: template.spec.clone(),
        status: None,
    };
    Write::create(claim).reported(report)
}
