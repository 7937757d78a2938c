//! Stops tenants that are suspended or being deleted, whatever their objects say.
//!
//! Their unfinished pods are deleted with the shortest grace period that a node confirms. The objects of a tenant that is being
//! deleted lose their finalizers. Not here: refusing new pods (admission), and routes (the nodes).

use k8s_openapi::api::core::v1::{Namespace, Pod};
use naru_model::{Delete, pod::is_terminal, storage::CLAIM_FINALIZER};
use naru_store::{Entry, Key};
use serde_json::json;

use crate::framework::{
    Action, Cache, Change, ClusterView, Controller, Plan, Write, decoded, stopped_tenant,
};

/// With zero, a pod would leave the API before its node has stopped it.
const GRACE_SECONDS: i64 = 1;

pub struct StoppedTenants;

impl Controller for StoppedTenants {
    fn name(&self) -> &'static str {
        "tenant-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let key = &change.entry.key;
        if change.is::<Namespace>() && stopped_tenant(cache, key.name()).is_some() {
            let resources = cache.resources().filter(|(_, info)| info.namespaced);
            let entries = resources.flat_map(|(resource, _)| cache.entries(resource, Some(key.name())));
            entries.filter(|entry| is_relevant(entry)).for_each(|entry| enqueue(entry.key.clone()));
        } else if is_relevant(change.entry) && stopped_tenant(cache, key.namespace()).is_some() {
            enqueue(key.clone());
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some((tenant, entry)) = stopped_tenant(view.cache, key.namespace()).zip(view.cache.entry(key))
        else {
            return plan;
        };
        if key.resource() == "pods"
            && let Some(pod) = decoded::<Pod>(entry)
            && !is_terminal(&pod)
            && (entry.meta.deletion_timestamp.is_none()
                || pod.metadata.deletion_grace_period_seconds > Some(GRACE_SECONDS))
        {
            // If this write fails, the next plan deletes the pod without it.
            let excuse = crate::job::excuse(entry, view.cache).filter(|_| view.last_failure.is_none());
            plan.then(excuse.map(|write| Write { is_remembered: true, ..write }));
            let uid = Some(entry.meta.uid.clone());
            let options = Delete { uid, grace_period_seconds: Some(GRACE_SECONDS), ..Delete::default() };
            plan.then([Write::from(Action::Delete { key: key.clone(), options })]);
        }
        if tenant.meta.deletion_timestamp.is_some() && entry.meta.deletion_timestamp.is_some() {
            plan.then(remove_finalizers(entry));
        }
        plan
    }

    fn concurrency(&self) -> usize {
        32
    }
}

fn is_relevant(entry: &Entry) -> bool {
    entry.key.resource() == "pods" || entry.meta.deletion_timestamp.is_some()
}

/// A claim stays protected until its pods are gone.
fn remove_finalizers(entry: &Entry) -> Option<Write> {
    let is_claim = entry.key.resource() == "persistentvolumeclaims";
    let kept: Vec<_> =
        entry.meta.finalizers.iter().filter(|name| is_claim && *name == CLAIM_FINALIZER).collect();
    let patch = json!({ "metadata": { "uid": entry.meta.uid, "finalizers": kept } });
    (kept.len() < entry.meta.finalizers.len()).then(|| Write::merge_patch(entry.key.clone(), "", patch))
}
