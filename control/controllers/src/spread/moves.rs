//! Moves one replica away from a node that has them all.
//!
//! The move begins with an extra pod that may run on any node but that one. The Deployment owns it at first, so its
//! ReplicaSet does not count it. Once it is ready, it goes to the ReplicaSet, which then has a pod too many, and deletes one
//! of the node that has most.
//!
//! An eviction would leave one replica for a while, and repeat for ever if the other node is full. A restart would make a new
//! revision, and raising `spec.replicas` would fight autoscalers. A hard spread constraint would leave a pod pending on a single node.
//!
//! **Invariant:** no pod is deleted before its successor is ready elsewhere. If the extra pod fits nowhere, it stays
//! pending, and nothing else happens.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{NodeSelectorRequirement, NodeSelectorTerm, Pod},
};
use naru_model::{
    Object as _,
    owner::controller_reference,
    pod::{deletion_cost, is_ready, is_terminal},
};
use serde_json::json;

use super::{SuitableNodes, is_marked, mark};
use crate::{
    common::{is_deleting, later, reference, selects, until},
    framework::{Cache, ClusterView, Event, Member, Plan, Report, Write, key_of},
    replica_set::new_pod,
};

/// The least time between two extra pods, if the first one fails.
const RETRY_DELAY: Duration = Duration::from_mins(5);

/// The next step of the Deployment's move, if it needs one. Only schedules reconciles in `plan`.
pub fn writes(
    deployment: &Deployment,
    nodes: &SuitableNodes,
    view: &ClusterView<'_>,
    plan: &mut Plan,
) -> Vec<Write> {
    let set = if nodes.count > 1 { settled_set(deployment, view.cache) } else { None };
    let pods = set.iter().flat_map(|set| view.cache.pods_controlled_by(set.uid()));
    let pods: Vec<_> = pods.filter(Member::is_active).collect();
    let crowded =
        crowded_node(deployment, &pods).filter(|node| nodes.available.iter().any(|other| other != node));

    // An owner reference may name any uid, also one of another namespace.
    let is_extra = |pod: &Arc<Pod>| {
        pod.namespace() == deployment.namespace() && is_marked(&pod.metadata) && !is_deleting(&**pod)
    };
    let extra_pods: Vec<_> = view.cache.controlled_by::<Pod>(deployment.uid()).filter(is_extra).collect();
    if extra_pods.is_empty() {
        // The ReplicaSet would rather delete the extra pod than one with a higher deletion cost.
        let is_cheap = |pod: &Member| pod.pod().is_some_and(|pod| deletion_cost(&pod) <= 0);
        let may_begin = || pods.iter().all(|pod| pod.brief.is_ready) && pods.iter().any(is_cheap);
        let wanted = set.as_deref().zip(crowded).filter(|_| may_begin());
        return wanted.map(|(set, node)| create(deployment, set, node)).into_iter().collect();
    }
    let mut writes = Vec::new();
    for pod in extra_pods {
        let retry_at =
            later(pod.metadata.creation_timestamp.as_ref().map_or(view.now, |time| time.0), RETRY_DELAY);
        match set.as_deref().filter(|set| selects(&set.spec.selector, &*pod)) {
            Some(set) if is_ready(&pod) => writes.push(hand_over(&pod, set)),
            Some(_) if crowded.is_some() && !is_terminal(&pod) => {}
            Some(_) if crowded.is_some() && view.now < retry_at => {
                plan.requeue_after(until(retry_at, view.now));
            }
            _ => writes.push(Write::delete(&*pod)),
        }
    }
    writes
}

/// The Deployment's only ReplicaSet with replicas. `None` during a rollout, and if the Deployment allows no extra pod.
fn settled_set(deployment: &Deployment, cache: &Cache) -> Option<Arc<ReplicaSet>> {
    let strategy = deployment.spec.strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    let mut sets = cache.controlled_by::<ReplicaSet>(deployment.uid());
    let is_active =
        |set: &Arc<ReplicaSet>| set.spec.replicas != Some(0) && set.namespace() == deployment.namespace();
    let set = sets.find(is_active)?;
    let is_only_one = !sets.any(|other| is_active(&other));
    (is_only_one && set.spec.replicas == deployment.spec.replicas && strategy != Some("Recreate"))
        .then_some(set)
}

/// The node that has all of the Deployment's replicas, if there are several.
fn crowded_node<'a>(deployment: &Deployment, pods: &'a [Member]) -> Option<&'a str> {
    let node = pods.first()?.brief.node_name.as_deref()?;
    let is_complete = pods.len() > 1 && i32::try_from(pods.len()).ok() == deployment.spec.replicas;
    (is_complete && pods.iter().all(|pod| pod.brief.node_name.as_deref() == Some(node))).then_some(node)
}

fn create(deployment: &Deployment, set: &ReplicaSet, crowded: &str) -> Write {
    let mut pod = new_pod(set, &set.spec);
    pod.metadata.owner_references = Some(vec![controller_reference(deployment)]);
    mark(&mut pod.metadata);
    let affinity = pod.spec.get_or_insert_default().affinity.get_or_insert_default();
    let required = &mut affinity
        .node_affinity
        .get_or_insert_default()
        .required_during_scheduling_ignored_during_execution;
    let terms = &mut required.get_or_insert_default().node_selector_terms;
    if terms.is_empty() {
        terms.push(NodeSelectorTerm::default());
    }
    for term in terms {
        term.match_fields.get_or_insert_default().push(NodeSelectorRequirement {
            key: "metadata.name".into(),
            operator: "NotIn".into(),
            values: Some(vec![crowded.into()]),
        });
    }
    let message = format!("Created pod {{name}} to replace one on {crowded}, which has all replicas");
    Write::create(pod).reported(Report {
        about: reference(deployment),
        success: Some(Event::normal("MovingApart", message)),
        failure: Some(Event::warning("FailedCreate", "Error creating a pod on another node: {error}")),
    })
}

fn hand_over(pod: &Pod, set: &ReplicaSet) -> Write {
    let patch = json!({ "metadata": { "uid": pod.uid(), "ownerReferences": [controller_reference(set)] } });
    Write::merge_patch(key_of::<Pod>(pod.namespace(), pod.name()), "", patch)
}
