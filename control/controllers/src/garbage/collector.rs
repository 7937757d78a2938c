//! Decides for each object whether its owners still exist, and whether it must wait for its dependents.

use std::sync::Arc;

use k8s_openapi::{
    api::core::v1::{Namespace, ObjectReference},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use naru_model::{Delete, ResourceInfo, owner::group_version, tenant};
use naru_store::{Entry, Key, Meta};
use serde_json::json;

use crate::framework::{Action, Cache, Change, ClusterView, Controller, Event, Plan, Report, Write, key_of};

pub const FOREGROUND: &str = "foregroundDeletion";
pub const ORPHAN: &str = "orphan";

/// Deletes objects whose owners are gone. The key is an object of any kind.
pub struct GarbageCollector;

/// The state of the owner in an owner reference.
enum Owner<'a> {
    /// The owner exists.
    Solid,
    /// The owner is in foreground deletion, waiting for its dependents.
    Waiting(&'a Arc<Entry>),
    /// No object of that kind, name and uid exists where the owner must be.
    Absent,
    /// As `Absent`, but there is an object with this uid in another namespace.
    Misplaced,
    /// Unknown, because the owner's kind or version is not served now. It may be served again later.
    Unresolvable,
    /// The owner can never be resolved: it is namespaced, but the dependent is cluster-scoped.
    OutOfReach,
}

impl GarbageCollector {
    /// Finds out the state of an owner of `entry`.
    fn owner<'a>(entry: &Entry, reference: &OwnerReference, cache: &'a Cache) -> Owner<'a> {
        let (group, version) = group_version(reference);
        let served = cache.resource_of_kind(group, &reference.kind);
        let Some((resource, info)) = served.filter(|_| cache.serves(group, version, &reference.kind)) else {
            return Owner::Unresolvable;
        };
        let own_namespace = entry.meta.namespace.as_str();
        if info.namespaced && own_namespace.is_empty() {
            return Owner::OutOfReach;
        }
        let namespace = if info.namespaced { own_namespace } else { "" };
        let key = Key::new(resource, namespace, &reference.name);
        match cache.entry(&key).filter(|owner| owner.meta.uid == reference.uid) {
            Some(owner) if is_waiting(&owner.meta) => Owner::Waiting(owner),
            Some(_) => Owner::Solid,
            None => match cache.by_uid(&reference.uid).map(|other| other.meta.namespace.as_str()) {
                Some(namespace) if !namespace.is_empty() && namespace != own_namespace => Owner::Misplaced,
                _ => Owner::Absent,
            },
        }
    }

    /// Decides whether to collect an object that has owners and is not being deleted.
    fn check_owners(entry: &Arc<Entry>, cache: &Cache, plan: &mut Plan) {
        let (mut solid, mut waiting, mut dangling) = (Vec::new(), Vec::new(), Vec::new());
        let mut is_certain = true;
        for reference in entry.meta.owner_references.iter() {
            match Self::owner(entry, reference, cache) {
                Owner::Solid => solid.push(reference.clone()),
                Owner::Waiting(owner) => waiting.push((reference.clone(), owner)),
                Owner::Absent => dangling.push(reference.clone()),
                Owner::Misplaced => {
                    dangling.push(reference.clone());
                    plan.then([complain(entry, reference, cache)]);
                }
                Owner::Unresolvable => is_certain = false,
                Owner::OutOfReach => {
                    is_certain = false;
                    plan.then([complain(entry, reference, cache)]);
                }
            }
        }
        if !is_certain {
            return; // The object can only be changed if the state of all owners is known.
        }
        if !solid.is_empty() {
            // An owner still exists, so only remove the references to the others.
            if !dangling.is_empty() || !waiting.is_empty() {
                plan.then([set_owners(entry, &solid)]);
            }
            return;
        }
        let has_dependents = cache.owned_by(&entry.meta.uid).next().is_some();
        let policy = if !waiting.is_empty() && has_dependents {
            // Two objects that wait for each other would never be deleted.
            let is_circle = |dependent: &&Arc<Entry>| is_waiting(&dependent.meta);
            if cache.owned_by(&entry.meta.uid).any(|dependent| is_circle(&dependent)) {
                plan.then([unblock(entry)]);
            }
            "Foreground"
        } else if has_finalizer(&entry.meta, ORPHAN) {
            "Orphan"
        } else if has_finalizer(&entry.meta, FOREGROUND) {
            "Foreground"
        } else {
            "Background"
        };
        // The delete requires that the owners have not changed, so an object that was just adopted is kept.
        let has_changed_owners = plan
            .stages
            .iter()
            .any(|stage| stage.writes.iter().any(|write| matches!(write.action, Action::Patch { .. })));
        let options = Delete {
            uid: Some(entry.meta.uid.clone()),
            resource_version: (!has_changed_owners).then(|| entry.revision.0.to_string()),
            propagation_policy: Some(policy.into()),
            ..Delete::default()
        };
        plan.then([Action::Delete { key: entry.key.clone(), options }.into()]);
    }
}

impl Controller for GarbageCollector {
    fn name(&self) -> &'static str {
        "generic-garbage-collector"
    }

    /// Workers mostly wait for a deletion to be written and to appear in the cache. With many of them, the
    /// pods of a large Deployment are deleted as fast as they were created.
    fn concurrency(&self) -> usize {
        256
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let meta = &change.entry.meta;
        if change.is::<Namespace>()
            && change.previous.is_some_and(|old| is_suspended(&old.meta))
            && !is_suspended(meta)
        {
            let entries =
                cache.resources().flat_map(|(resource, _)| cache.entries(resource, Some(&meta.name)));
            entries.for_each(|entry| enqueue(entry.key.clone()));
        }
        let is_newly_deleting = meta.deletion_timestamp.is_some()
            && change.previous.is_none_or(|old| old.meta.deletion_timestamp.is_none());
        let has_changed = change.previous.is_none_or(|old| {
            old.meta.owner_references != meta.owner_references || old.meta.finalizers != meta.finalizers
        });
        if change.is_deleted || is_newly_deleting || (has_changed && meta.deletion_timestamp.is_some()) {
            cache.owned_by(&meta.uid).for_each(|dependent| enqueue(dependent.key.clone()));
        }
        let is_collectable = !meta.owner_references.is_empty() || meta.deletion_timestamp.is_some();
        if !change.is_deleted && is_collectable && (has_changed || is_newly_deleting) {
            enqueue(change.entry.key.clone());
        }
        // Owners that are being deleted may be waiting for this change.
        if change.is_deleted || has_changed {
            let owners = change.states().flat_map(|state| state.meta.owner_references.iter());
            let owners = owners.filter_map(|owner| cache.by_uid(&owner.uid));
            owners
                .filter(|owner| owner.meta.deletion_timestamp.is_some())
                .for_each(|owner| enqueue(owner.key.clone()));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(entry) = view.cache.entry(key) else { return plan };
        let meta = &entry.meta;
        if meta.deletion_timestamp.is_none() {
            if !meta.owner_references.is_empty() && !waits_for_resumption(meta, view.cache) {
                Self::check_owners(entry, view.cache, &mut plan);
            }
        } else if has_finalizer(meta, FOREGROUND) {
            // Cluster-scoped objects are never deleted with a namespaced owner, which would wait for them for
            // ever.
            let may_follow = |dependent: &Meta| meta.namespace.is_empty() || !dependent.namespace.is_empty();
            let mut dependents = view.cache.owned_by(&meta.uid).map(|dependent| &dependent.meta);
            let is_blocked =
                dependents.any(|dependent| may_follow(dependent) && blocks(dependent, &meta.uid));
            if !is_blocked {
                plan.then([remove_finalizer(entry, FOREGROUND)]);
            }
        } else if has_finalizer(meta, ORPHAN) {
            plan.then(view.cache.owned_by(&meta.uid).map(|dependent| {
                let others = dependent.meta.owner_references.iter().filter(|owner| owner.uid != meta.uid);
                set_owners(dependent, &others.cloned().collect::<Vec<_>>())
            }));
            plan.then([remove_finalizer(entry, ORPHAN)]);
        }
        plan
    }
}

/// A suspension deletes pods, and a tenant could make them the owners of its data. Only the dependents of kinds that no
/// suspension deletes are collected meanwhile, so that an administrator can still delete an application.
fn waits_for_resumption(meta: &Meta, cache: &Cache) -> bool {
    let mut kinds = meta.owner_references.iter().map(|owner| owner.kind.as_str());
    cache
        .entry(&key_of::<Namespace>("", &meta.namespace))
        .is_some_and(|namespace| is_suspended(&namespace.meta))
        && kinds.any(|kind| !matches!(kind, "Application" | "Deployment" | "Service"))
}

fn is_suspended(namespace: &Meta) -> bool {
    namespace.deletion_timestamp.is_none() && tenant::is_stopped(&*namespace.labels, false)
}

/// Writes an event about an owner reference that points to the wrong namespace.
fn complain(entry: &Entry, reference: &OwnerReference, cache: &Cache) -> Write {
    let info = cache.resource(entry.key.resource());
    let about = ObjectReference {
        api_version: info.map(ResourceInfo::api_version),
        kind: info.map(|info| info.kind.into()),
        namespace: Some(entry.meta.namespace.clone()),
        name: Some(entry.meta.name.clone()),
        uid: Some(entry.meta.uid.clone()),
        ..Default::default()
    };
    let message = format!(
        "ownerRef [{}/{}, namespace: {}, name: {}, uid: {}] does not exist in namespace \"{}\"",
        reference.api_version,
        reference.kind,
        entry.meta.namespace,
        reference.name,
        reference.uid,
        entry.meta.namespace
    );
    let success = Some(Event::warning("OwnerRefInvalidNamespace", message));
    Write::from(Action::EmitEvent).reported(Report { about, success, failure: None })
}

/// Whether the object is in foreground deletion, waiting for its dependents.
fn is_waiting(meta: &Meta) -> bool {
    meta.deletion_timestamp.is_some() && has_finalizer(meta, FOREGROUND)
}

fn has_finalizer(meta: &Meta, finalizer: &str) -> bool {
    meta.finalizers.iter().any(|other| other == finalizer)
}

fn blocks(dependent: &Meta, owner_uid: &str) -> bool {
    let mut owners = dependent.owner_references.iter();
    owners.any(|owner| owner.uid == owner_uid && owner.block_owner_deletion == Some(true))
}

/// Replaces the list of owners. Fails if the object has changed in the meantime.
fn set_owners(entry: &Entry, owners: &[OwnerReference]) -> Write {
    let owners = (!owners.is_empty()).then_some(owners);
    let version = entry.revision.0.to_string();
    let metadata = json!({"uid": entry.meta.uid, "resourceVersion": version, "ownerReferences": owners});
    Write::merge_patch(entry.key.clone(), "", json!({"metadata": metadata}))
}

/// Clears blockOwnerDeletion in the object's owner references, so that no owner waits for it.
fn unblock(entry: &Entry) -> Write {
    let mut owners = Vec::clone(&entry.meta.owner_references);
    for owner in &mut owners {
        owner.block_owner_deletion = Some(false);
    }
    set_owners(entry, &owners)
}

fn remove_finalizer(entry: &Entry, finalizer: &str) -> Write {
    let others = entry.meta.finalizers.iter().filter(|other| *other != finalizer).collect::<Vec<_>>();
    let others = (!others.is_empty()).then_some(others);
    let version = entry.revision.0.to_string();
    let metadata = json!({"uid": entry.meta.uid, "resourceVersion": version, "finalizers": others});
    Write::merge_patch(entry.key.clone(), "", json!({"metadata": metadata}))
}
