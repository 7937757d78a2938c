//! Detects silent nodes, and updates the conditions and taints of nodes.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{Node, NodeCondition, Pod, Taint},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use naru_model::{Object, pod::is_ready};
use serde_json::json;

use super::{NAME, condition, ready_status};
use crate::{
    common::{is_deleting, later, reference, until},
    framework::{Cache, ClusterView, Event, Plan, Reconciler, Report, Write, decoded, key_of},
};

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// Conditions that keep new pods away from a node, with their taints.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];
const MONITOR_PERIOD: Duration = Duration::from_secs(5);
const WATCHED: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
/// The time that a new node has for its first heartbeat.
const STARTUP_GRACE: Duration = Duration::from_mins(1);

/// Marks nodes without heartbeats as lost, and all nodes after a restore. A renewed Lease does not trigger a reconcile. It only moves the deadline,
/// for which a reconcile is already scheduled.
pub struct NodeLifecycle {
    /// The time without a heartbeat after which a node counts as lost.
    pub grace: Duration,
}

impl Reconciler for NodeLifecycle {
    type Object = Node;

    fn name(&self) -> &'static str {
        NAME
    }

    fn reconcile(&self, node: &Node, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        if is_deleting(node) {
            return plan;
        }
        let grace =
            if condition(node, "Ready").is_some() { self.grace } else { STARTUP_GRACE.max(self.grace) };
        let heard = view.cache.heartbeat(node.name()).unwrap_or(view.now);
        let deadline = later(heard, grace);
        // A snapshot says nothing about the present: the node's host may be gone for good.
        let is_of_snapshot = view.cache.is_silent_since_restore(node.name())
            && view.cache.is_unchanged_since_restore(&key_of::<Node>("", node.name()));
        if view.now < deadline && !is_of_snapshot {
            plan.requeue_after(until(deadline, view.now));
        } else if let Some(write) = mark_unknown(node, view.now) {
            // The taints depend on the conditions, so they follow in the next reconcile.
            plan.then([write]);
            return plan;
        }
        if ready_status(node) == "Unknown" {
            plan.requeue_after(MONITOR_PERIOD); // Changes of its pods trigger no reconcile.
            plan.then(
                pods(node, view.cache).filter(|pod| is_ready(pod)).map(|pod| mark_not_ready(&pod, view.now)),
            );
        }
        plan.then(taint(node, view.now));
        plan
    }
}

/// Sets the conditions of a node that stopped sending heartbeats to `Unknown`.
fn mark_unknown(node: &Node, now: Timestamp) -> Option<Write> {
    let mut node = node.clone();
    let created = node.metadata.creation_timestamp.clone();
    let was_ready = ready_status(&node) == "True";
    let conditions = node.status.get_or_insert_default().conditions.get_or_insert_default();
    let mut is_changed = false;
    for kind in WATCHED {
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            Some(condition) if condition.status == "Unknown" => continue,
            Some(condition) => {
                condition.status = "Unknown".into();
                condition.reason = Some("NodeStatusUnknown".into());
                condition.message = Some("Kubelet stopped posting node status.".into());
                condition.last_transition_time = Some(Time(now));
            }
            None => conditions.push(NodeCondition {
                type_: kind.into(),
                status: "Unknown".into(),
                reason: Some("NodeStatusNeverUpdated".into()),
                message: Some("Kubelet never posted node status.".into()),
                last_heartbeat_time: created.clone(),
                last_transition_time: Some(Time(now)),
            }),
        }
        is_changed = true;
    }
    let event = Event::normal("NodeNotReady", format!("Node {} status is now: NodeNotReady", node.name()));
    let report = Report { about: reference(&node), success: was_ready.then_some(event), failure: None };
    is_changed.then(|| Write::update_status(node).reported(report))
}

fn taint(node: &Node, now: Timestamp) -> Option<Write> {
    let (ours, mut taints): (Vec<_>, Vec<_>) = taints_of(node).iter().cloned().partition(is_ours);
    for (key, effect) in wanted_taints(node) {
        let known = ours.iter().find(|taint| taint.key == key && taint.effect == effect).cloned();
        // If one `NoExecute` taint replaces the other, it keeps the time, on which the turns of other nodes depend.
        let replaced = ours.iter().find(|taint| taint.effect == effect && is_eviction_taint(taint));
        taints.push(known.unwrap_or_else(|| Taint {
            key: key.into(),
            effect: effect.into(),
            value: None,
            time_added: replaced.map_or(Some(Time(now)), |taint| taint.time_added.clone()),
        }));
    }
    set_taints(node, taints)
}

/// Replaces the node's taints, if they differ in more than their order.
pub(super) fn set_taints(node: &Node, taints: Vec<Taint>) -> Option<Write> {
    let existing = taints_of(node);
    let is_same = taints.len() == existing.len() && taints.iter().all(|taint| existing.contains(taint));
    if is_same {
        return None;
    }
    // The list is replaced as a whole, so it must not have changed in the meantime.
    let metadata = json!({"uid": node.uid(), "resourceVersion": node.metadata.resource_version});
    let patch = json!({"metadata": metadata, "spec": {"taints": taints}});
    Some(Write::merge_patch(key_of::<Node>("", node.name()), "", patch))
}

pub(super) fn taints_of(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

/// The key of the taints for the node's Ready condition; `None` if the node is ready.
pub(super) fn state_taint_key(node: &Node) -> Option<&'static str> {
    match ready_status(node) {
        "True" => None,
        "Unknown" => Some(UNREACHABLE),
        _ => Some(NOT_READY),
    }
}

/// Whether this is one of the two taints that evict the pods of a lost node.
pub(super) fn is_eviction_taint(taint: &Taint) -> bool {
    (taint.key == NOT_READY || taint.key == UNREACHABLE) && taint.effect == "NoExecute"
}

fn wanted_taints(node: &Node) -> Vec<(&'static str, &'static str)> {
    let mut taints = Vec::new();
    if let Some(key) = state_taint_key(node) {
        taints.push((key, "NoSchedule"));
        // `LostNodes` decides when evictions begin. From then on, the taint follows the node's state.
        if !ready_status(node).is_empty() && taints_of(node).iter().any(is_eviction_taint) {
            taints.push((key, "NoExecute"));
        }
    }
    for (kind, key) in PRESSURES {
        if condition(node, kind).is_some_and(|condition| condition.status == "True") {
            taints.push((key, "NoSchedule"));
        }
    }
    if node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)) {
        taints.push((UNSCHEDULABLE, "NoSchedule"));
    }
    taints
}

fn is_ours(taint: &Taint) -> bool {
    let key = taint.key.as_str();
    let is_state = key == NOT_READY || key == UNREACHABLE;
    let is_other = key == UNSCHEDULABLE || PRESSURES.iter().any(|(_, pressure)| *pressure == key);
    is_state || (is_other && taint.effect == "NoSchedule")
}

fn pods<'a>(node: &'a Node, cache: &'a Cache) -> impl Iterator<Item = Arc<Pod>> + 'a {
    cache.pods_on_node(node.name()).filter_map(decoded::<Pod>)
}

/// Marks a pod on an unresponsive node as not ready. On other nodes, the kubelet updates its pods itself.
fn mark_not_ready(pod: &Pod, now: Timestamp) -> Write {
    let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": Time(now)});
    let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [condition]}});
    let key = key_of::<Pod>(pod.namespace(), pod.name());
    Write::strategic_status_patch(key, patch).reported(Report {
        about: reference(pod),
        success: Some(Event::warning("NodeNotReady", "Node is not ready")),
        failure: None,
    })
}
