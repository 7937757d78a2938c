//! Finds the objects that belong to a workload, such as its pods.
//!
//! They belong to it by owner reference. Matching objects without a controller are adopted, and owned ones
//! that no longer match are released.

use naru_model::Object;
use naru_store::{Key, Meta};

use super::{
    common::{adopt, is_deleting, release},
    framework::{Cache, Change, Member, Plan, controller_of, key_of},
};

/// Enqueues the workloads of kind `T` that a changed object concerns: its controller or, without one, all that would
/// adopt it.
pub fn concerned<T: Object>(
    change: &Change<'_>,
    cache: &Cache,
    selects: impl Fn(&T, &Meta) -> bool,
    enqueue: &mut dyn FnMut(Key),
) {
    // Only a change of labels or controller can lead to an adoption. Checking all workloads takes long, so
    // skip other changes.
    let was_free = change.previous.is_some_and(|previous| {
        controller_of(&previous.meta).is_none() && previous.meta.labels == change.entry.meta.labels
    });
    for object in change.states() {
        let namespace = &object.meta.namespace;
        match controller_of(&object.meta) {
            Some(owner) if owner.kind == T::KIND => enqueue(key_of::<T>(namespace, &owner.name)),
            Some(_) => (),
            None if change.is_deleted || was_free => (),
            None => cache
                .list::<T>(Some(namespace))
                .filter(|workload| selects(workload, &object.meta))
                .for_each(|workload| enqueue(key_of::<T>(namespace, workload.name()))),
        }
    }
}

/// The pods of the workload. Matching ones without a controller are adopted if they `may_join`, and those
/// that no longer match are released.
pub fn claim<T: Object>(
    workload: &T,
    selects: impl Fn(&Meta) -> bool,
    may_join: impl Fn(&Member) -> bool,
    cache: &Cache,
    plan: &mut Plan,
) -> Vec<Member> {
    let is_selected = |pod: &Member| selects(&pod.entry.meta);
    let (mut pods, strangers): (Vec<_>, Vec<_>) =
        cache.pods_controlled_by(workload.uid()).partition(is_selected);
    if is_deleting(workload) {
        return pods;
    }
    let staying = strangers.iter().filter(|pod| !pod.is_deleting());
    let mut claims: Vec<_> = staying.filter_map(Member::pod).map(|pod| release(workload, &*pod)).collect();
    for orphan in cache.uncontrolled_pods(workload.namespace()) {
        if may_join(&orphan)
            && is_selected(&orphan)
            && let Some(pod) = orphan.pod()
        {
            claims.push(adopt(workload, &*pod));
            pods.push(orphan);
        }
    }
    plan.then(claims);
    pods
}
