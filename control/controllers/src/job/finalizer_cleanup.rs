//! Removes the job finalizer from pods whose job was deleted or has finished, and so no longer counts them.

use std::sync::Arc;

use k8s_openapi::{
    Resource as _,
    api::{batch::v1::Job, core::v1::Pod},
};

use super::{
    finished_condition,
    pods::{TRACKING, untrack},
    reconcile::{is_managed_elsewhere, would_adopt},
};
use naru_store::{Entry, Key};

use crate::framework::{Cache, Change, ClusterView, Controller, Plan, controller_of, decoded, key_of};

/// Removes job-tracking finalizers that no Job will remove. The key is a pod.
pub struct FinalizerCleanup;

impl Controller for FinalizerCleanup {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<Pod>() {
            if !change.is_deleted && has_stale_finalizer(change.entry, cache) {
                enqueue(change.entry.key.clone());
            }
        } else if change.is::<Job>() && (change.is_deleted || is_over(change.entry)) {
            let pods = cache.owned_by(&change.entry.meta.uid).filter(|pod| is_tracked(pod));
            pods.for_each(|pod| enqueue(pod.key.clone()));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let pod = view.cache.entry(key).filter(|pod| has_stale_finalizer(pod, view.cache));
        plan.then(pod.map(|pod| untrack(key, &pod.meta.uid)));
        plan
    }
}

fn is_tracked(pod: &Entry) -> bool {
    pod.key.resource() == "pods" && pod.meta.finalizers.iter().any(|finalizer| finalizer == TRACKING)
}

/// Whether the pod's tracking finalizer is stale, because no Job will count the pod.
fn has_stale_finalizer(pod: &Entry, cache: &Cache) -> bool {
    if !is_tracked(pod) {
        return false;
    }
    let namespace = &pod.meta.namespace;
    let Some(owner) = controller_of(&pod.meta) else {
        return !cache.list::<Job>(Some(namespace)).any(|job| would_adopt(&job, &pod.meta));
    };
    if (owner.kind.as_str(), owner.api_version.as_str()) != (Job::KIND, Job::API_VERSION) {
        return false; // Another controller may use the same finalizer.
    }
    let job = cache.entry(&key_of::<Job>(namespace, &owner.name)).filter(|job| job.meta.uid == owner.uid);
    job.is_none_or(is_over)
}

fn is_over(job: &Arc<Entry>) -> bool {
    decoded::<Job>(job).is_some_and(|job| {
        let is_elsewhere = job.spec.as_ref().is_some_and(is_managed_elsewhere);
        finished_condition(&job).is_some() && !is_elsewhere
    })
}
