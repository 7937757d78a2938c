//! Keeps a Deployment with the label `scheduling.naru.dev/spread` serving through the loss or the drain of a node.
//!
//! - It raises the default of one replica to two when a second node is available. It never scales down, and never
//!   changes a number that a user or an autoscaler has chosen.
//! - If all replicas are on one node, it moves one to another ([`moves`]).
//! - It keeps a PodDisruptionBudget while a drain has another node to move pods to ([`budget`]).
//!
//! Not here: placing new pods apart, which the scheduler does for all ReplicaSets.

mod budget;
mod moves;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        autoscaling::v2::HorizontalPodAutoscaler,
        core::v1::{Namespace, Node, Pod, PodSpec, Taint},
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_application::names::ApplicationName;
use naru_model::{
    Object as _, Patch, node_affinity,
    pod::is_node_ready,
    spread::{DEFAULT_REPLICAS, LABEL},
    taint::tolerates,
    tenant,
};
use naru_store::{Entry, Key};
use serde_json::json;

use crate::{
    common::{is_deleting, reference},
    framework::{
        Action, Cache, Change, ClusterView, Event, Plan, Reconciler, Report, Write, controller_of, decoded,
        key_of, resource_of,
    },
};

/// The prefix of the taints that stand for a node's current state, such as being cordoned or lost.
const STATE_TAINTS: &str = "node.kubernetes.io/";

/// Keeps the pods of labelled Deployments on several nodes.
pub struct Spread;

/// The nodes that suit a Deployment's pods.
#[derive(Default)]
struct SuitableNodes {
    /// Also counts those that are cordoned, lost or under pressure.
    count: usize,
    /// The names of those that take new pods now.
    available: Vec<String>,
}

impl Reconciler for Spread {
    type Object = Deployment;

    fn name(&self) -> &'static str {
        "spread-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let owner = |entry: &Entry| cache.by_uid(&controller_of(&entry.meta)?.uid);
        let is_budget = change.is::<PodDisruptionBudget>();
        let affects_all = if change.is::<Pod>() || (is_budget && budget::is_of_deployment(change.entry)) {
            // The Deployment is the owner itself, or owns the pod's ReplicaSet.
            let owners = std::iter::successors(owner(change.entry), |entry| owner(entry)).take(2);
            owners.filter(|entry| is_labelled_deployment(entry)).for_each(|entry| enqueue(entry.key.clone()));
            false
        } else if change.is::<Node>() {
            change.is_deleted
                || change.previous.is_none_or(|previous| affects_scheduling(previous, change.entry))
        } else if is_budget || change.is::<HorizontalPodAutoscaler>() {
            let generation = |entry: &Entry| entry.meta.generation;
            change.is_deleted || change.previous.is_none_or(|old| generation(old) != generation(change.entry))
        } else {
            false
        };
        if affects_all {
            let namespace = Some(change.entry.key.namespace()).filter(|namespace| !namespace.is_empty());
            let deployments = cache.entries(&resource_of::<Deployment>(), namespace);
            deployments
                .filter(|entry| is_labelled_deployment(entry))
                .for_each(|entry| enqueue(entry.key.clone()));
        }
    }

    fn reconcile(&self, deployment: &Deployment, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        if is_deleting(deployment) {
            return plan;
        }
        let label = deployment.metadata.labels.as_ref().and_then(|labels| labels.get(LABEL));
        // Without the label no node counts, which removes what was made for the Deployment.
        let pod =
            deployment.spec.template.spec.as_ref().filter(|_| label.is_some_and(|label| label == "true"));
        let nodes =
            pod.map(|pod| SuitableNodes::of(pod, deployment.namespace(), view.cache)).unwrap_or_default();
        // One stage, so that a write which a quota refuses does not hold up the others.
        let mut writes = moves::writes(deployment, &nodes, view, &mut plan);
        writes.extend(second_replica(deployment, &nodes, view.cache));
        writes.extend(budget::write(deployment, &nodes, view.cache));
        plan.then(writes);
        plan
    }
}

impl SuitableNodes {
    fn of(pod: &PodSpec, namespace: &str, cache: &Cache) -> Self {
        let namespace = cache.entry(&key_of::<Namespace>("", namespace)).and_then(decoded::<Namespace>);
        let mut suitable = Self::default();
        for node in cache.list::<Node>(None) {
            let spec = node.spec.as_ref();
            let repels = |taint: &&Taint| {
                taint.effect != "PreferNoSchedule"
                    && !pod.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint))
            };
            let taints: Vec<_> =
                spec.iter().flat_map(|spec| spec.taints.iter().flatten()).filter(repels).collect();
            if !node_affinity::is_met(pod, node.name(), node.metadata.labels.as_ref())
                || namespace.as_ref().is_some_and(|namespace| !tenant::may_use_node(namespace, &node))
                || taints.iter().any(|taint| !taint.key.starts_with(STATE_TAINTS))
            {
                continue;
            }
            suitable.count += 1;
            if taints.is_empty()
                && is_node_ready(&node)
                && spec.is_none_or(|spec| spec.unschedulable != Some(true))
            {
                suitable.available.push(node.name().to_owned());
            }
            // No decision needs more.
            if suitable.available.len() == 2 {
                break;
            }
        }
        suitable
    }
}

/// Scales a Deployment that still has its default of one replica to two.
fn second_replica(deployment: &Deployment, nodes: &SuitableNodes, cache: &Cache) -> Option<Write> {
    let default = deployment.metadata.annotations.as_ref()?.get(DEFAULT_REPLICAS)?;
    let scales_it = |autoscaler: Arc<HorizontalPodAutoscaler>| {
        let target = &autoscaler.spec.scale_target_ref;
        // An application's own autoscaler takes the default as its minimum.
        let follows_default =
            ApplicationName::of(&autoscaler.metadata).is_some() && autoscaler.spec.max_replicas > 1;
        target.kind == "Deployment" && target.name == deployment.name() && !follows_default
    };
    if default != "1"
        || deployment.spec.replicas != Some(1)
        || nodes.available.len() < 2
        || cache.list::<HorizontalPodAutoscaler>(Some(deployment.namespace())).any(scales_it)
    {
        return None;
    }
    // Unlike a resource version, these tests do not conflict with the status that a rollout writes at the same time.
    let annotation = format!("/metadata/annotations/{}", DEFAULT_REPLICAS.replace('/', "~1"));
    let patch = json!([
        { "op": "test", "path": format!("/metadata/labels/{}", LABEL.replace('/', "~1")), "value": "true" },
        { "op": "test", "path": annotation, "value": "1" },
        { "op": "test", "path": "/spec/replicas", "value": 1 },
        { "op": "replace", "path": annotation, "value": "2" },
        { "op": "replace", "path": "/spec/replicas", "value": 2 },
    ]);
    let key = key_of::<Deployment>(deployment.namespace(), deployment.name());
    let success = Some(Event::normal("SecondReplica", "Scaled to 2 replicas, since there are several nodes"));
    let report = Report { about: reference(deployment), success, failure: None };
    Some(Write::from(Action::Patch { key, subresource: "", patch: Patch::Json(patch) }).reported(report))
}

/// Labels an object as made by this controller. Its owner is no proof: operators give their objects to Deployments, too.
fn mark(metadata: &mut ObjectMeta) {
    metadata.labels.get_or_insert_default().insert(LABEL.into(), "true".into());
}

fn is_marked(metadata: &ObjectMeta) -> bool {
    metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL))
}

fn is_labelled_deployment(entry: &Entry) -> bool {
    entry.meta.labels.contains_key(LABEL) && entry.key.resource() == "deployments.apps"
}

/// Whether a change of a Node is more than a heartbeat.
fn affects_scheduling(old: &Arc<Entry>, new: &Arc<Entry>) -> bool {
    let (Some(old), Some(new)) = (decoded::<Node>(old), decoded::<Node>(new)) else { return false };
    old.spec != new.spec
        || old.metadata.labels != new.metadata.labels
        || is_node_ready(&old) != is_node_ready(&new)
}
