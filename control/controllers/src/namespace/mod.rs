//! Deletes the contents of namespaces that are being deleted, and then removes their finalizer.
//!
//! Pods are deleted first, because they may need their configuration to shut down. Then all other objects
//! follow, including those in aggregated API servers. The namespace's conditions list objects that are kept
//! by finalizers, and servers that do not respond: until they do, it is unknown whether the namespace is
//! empty.

mod aggregated_contents; // Objects in aggregated API servers.
mod conditions;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::Namespace, jiff::Timestamp, kube_aggregator::pkg::apis::apiregistration::v1::APIService,
};
use naru_apimachinery::other_servers::{OtherServers, RemainingContent};
use naru_model::{Delete, Object};
use naru_store::{Entry, Key};
use serde_json::json;

use super::{
    common::is_deleting,
    framework::{Action, Cache, Change, ClusterView, Plan, Reconciler, Write, key_of, resource_of},
};
use aggregated_contents::{AggregatedContents, DeleteAggregatedContents};

const FINALIZER: &str = "kubernetes";

/// Deletes the contents of namespaces.
pub struct Namespaces {
    /// `None` if there is no access to aggregated API servers.
    aggregated: Option<Arc<AggregatedContents>>,
}

/// The remaining objects of one resource.
struct Remains<'a> {
    resource: &'a str,
    entries: Vec<&'a Arc<Entry>>,
}

impl Namespaces {
    pub fn new(servers: Option<Arc<dyn OtherServers>>) -> Self {
        Self { aggregated: servers.map(|servers| AggregatedContents::new(servers, Timestamp::now)) }
    }

    /// The namespace's remaining objects on aggregated API servers; `None` if unknown. In that case the plan requests
    /// them if `is_due`, that is, once nothing else must be deleted first.
    fn find_aggregated(
        &self,
        namespace: &Namespace,
        view: &ClusterView<'_>,
        is_due: bool,
        plan: &mut Plan,
    ) -> Option<RemainingContent> {
        let (Some(aggregated), versions) = (&self.aggregated, aggregated_contents::versions(view.cache))
        else {
            return Some(RemainingContent::default());
        };
        let undiscovered = versions.iter().filter(|(_, is_available)| !**is_available);
        let mut found = RemainingContent {
            undiscovered: undiscovered.map(|(name, _)| name.clone()).collect(),
            ..RemainingContent::default()
        };
        if versions.is_empty() || !is_due {
            return Some(found);
        }
        let Some(remote) = aggregated.known(namespace.uid(), &versions, view.now) else {
            plan.then([Write::effect(DeleteAggregatedContents {
                aggregated: aggregated.clone(),
                namespace: namespace.name().into(),
                uid: namespace.uid().into(),
                versions,
            })]);
            plan.requeue_after(Duration::ZERO);
            return None;
        };
        found.undiscovered.extend(remote.undiscovered);
        if !(found.undiscovered.is_empty() && remote.failures.is_empty() && remote.remaining.is_empty()) {
            // Other servers do not announce changes, so check again.
            plan.requeue_after(aggregated_contents::FRESH.unsigned_abs());
        }
        Some(RemainingContent { undiscovered: found.undiscovered, ..remote })
    }
}

impl Reconciler for Namespaces {
    type Object = Namespace;

    fn name(&self) -> &'static str {
        "namespace-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<APIService>() && self.aggregated.is_some() {
            let namespaces = cache.entries(&resource_of::<Namespace>(), None);
            let ending = namespaces.filter(|entry| entry.meta.deletion_timestamp.is_some());
            return ending.for_each(|entry| enqueue(entry.key.clone()));
        }
        if change.is::<Namespace>() && change.is_deleted {
            if let Some(aggregated) = &self.aggregated {
                aggregated.forget(&change.entry.meta.uid);
            }
            return;
        }
        let namespace = change.entry.key.namespace();
        if namespace.is_empty() {
            return;
        }
        let key = key_of::<Namespace>("", namespace);
        if cache.entry(&key).is_some_and(|entry| entry.meta.deletion_timestamp.is_some()) {
            enqueue(key);
        }
    }

    fn reconcile(&self, namespace: &Namespace, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let finalizers = namespace.spec.as_ref().and_then(|spec| spec.finalizers.clone()).unwrap_or_default();
        if !is_deleting(namespace) || !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
            return plan;
        }
        let remains = remains(namespace.name(), view.cache);
        let has_pods = remains.iter().any(|remains| remains.resource == "pods");
        let mut later = Plan::nothing();
        let found = self.find_aggregated(namespace, view, !has_pods, &mut later);
        let is_known = found.is_some();
        let mut found = found.unwrap_or_default();
        if !remains.is_empty() {
            found.failures.extend(view.last_failure.map(ToString::to_string));
        }
        if is_known {
            plan.then(conditions::report(namespace, &remains, &found, view.now));
        }
        if remains.is_empty() && is_known && found.is_nothing() {
            let others = finalizers.iter().filter(|finalizer| *finalizer != FINALIZER).collect::<Vec<_>>();
            let patch = json!({"metadata": {"uid": namespace.uid()}, "spec": {"finalizers": others}});
            plan.then([Write::merge_patch(key_of::<Namespace>("", namespace.name()), "finalize", patch)]);
            return plan;
        }
        let due = remains.iter().filter(|remains| !has_pods || remains.resource == "pods");
        let entries = due.flat_map(|remains| &remains.entries);
        plan.then(entries.filter(|entry| entry.meta.deletion_timestamp.is_none()).map(|entry| delete(entry)));
        plan.stages.extend(later.stages);
        if let Some(again) = later.again {
            plan.requeue_after(again);
        }
        plan
    }

    fn pace(&self) -> Duration {
        Duration::from_millis(20)
    }
}

fn remains<'a>(namespace: &str, cache: &'a Cache) -> Vec<Remains<'a>> {
    let namespaced = cache.resources().filter(|(_, info)| info.namespaced);
    let remains = namespaced.map(|(resource, _)| Remains {
        resource,
        entries: cache.entries(resource, Some(namespace)).collect(),
    });
    remains.filter(|remains| !remains.entries.is_empty()).collect()
}

fn delete(entry: &Entry) -> Write {
    let options = Delete {
        uid: Some(entry.meta.uid.clone()),
        propagation_policy: Some("Background".into()),
        ..Delete::default()
    };
    let delete = Action::Delete { key: entry.key.clone(), options };
    Write { is_remembered: true, ..delete.into() }
}
