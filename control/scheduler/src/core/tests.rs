use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod};
use naru_model::{Object as _, PodBrief, node_features::RESTART_ALL};
use naru_store::{Meta, Snapshot};
use serde_json::{Value, json};

use super::{BindResult, Core, Decision};
use crate::{
    PodInfo, VolumeRequest,
    plugins::{default_profile, testing::snapshot},
};

mod preemption;

/// A scheduler with a clock that the test controls.
struct Simulation {
    core: Core,
    now: Duration,
    objects: Snapshot,
}

fn node(name: &str, cpu: &str) -> Arc<Node> {
    let value = json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": cpu, "memory": "8Gi", "pods": "110"}}});
    Arc::new(serde_json::from_value(value).expect("a node"))
}

fn pod_value(name: &str, cpu: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "d", "uid": name}, "spec": {"schedulerName": "default-scheduler",
        "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}})
}

fn pod(value: Value) -> Arc<Pod> {
    Arc::new(serde_json::from_value(value).expect("a pod"))
}

impl Simulation {
    fn new(nodes: &[Arc<Node>]) -> Self {
        let mut simulation =
            Self { core: Core::new(default_profile(), 1), now: Duration::ZERO, objects: Snapshot::default() };
        for node in nodes {
            simulation.core.node_added_or_changed(node.clone());
        }
        simulation
    }

    fn put(&mut self, value: Value) {
        self.core.pod_added_or_changed(&pod(value), self.now);
    }

    fn put_bound(&mut self, name: &str, cpu: &str, node: &str) {
        let mut value = pod_value(name, cpu);
        value["spec"]["nodeName"] = node.into();
        self.put(value);
    }

    /// The next decision: `pod -> node`, `pod: reason`, or "" if there is none.
    fn step(&mut self) -> String {
        match self.core.next(self.now, &self.objects) {
            None => String::new(),
            Some(Decision::Prepare { pod, node, requests }) => {
                let requests = requests.iter().map(|request| match request {
                    VolumeRequest::Reserve { volume, claim } => {
                        format!("{} for {}", volume.name(), claim.name())
                    }
                    VolumeRequest::Provision { claim, .. } => format!("a new one for {}", claim.name()),
                });
                format!("{} on {node} needs {}", pod.name(), requests.collect::<Vec<_>>().join(", "))
            }
            Some(Decision::NotPrepared { pod, message }) => format!("{}: {message}", pod.name()),
            Some(Decision::Bind { pod, node }) => format!("{} -> {node}", pod.name()),
            Some(Decision::Unschedulable { pod, nominated: Some(node), victims, .. }) => {
                let mut victims: Vec<_> = victims.iter().map(|victim| victim.name()).collect();
                victims.sort_unstable();
                format!("{} preempts {victims:?} on {node}", pod.name())
            }
            Some(Decision::Unschedulable { pod, message, .. }) => format!("{}: {message}", pod.name()),
        }
    }

    fn ends(&mut self, name: &str, result: BindResult) {
        let info = PodInfo::new(pod(pod_value(name, "1")));
        self.core.bound(&info, result, self.now);
    }
}

#[test]
fn pods_are_placed_without_waiting_for_the_api() {
    let mut simulation = Simulation::new(&[node("n", "2")]);
    for name in ["a", "b", "c"] {
        simulation.put(pod_value(name, "1"));
    }
    assert_eq!(simulation.step(), "a -> n");
    assert_eq!(simulation.step(), "b -> n");
    assert_eq!(simulation.step(), "c: 0/1 nodes are available: 1 Insufficient cpu.");
    assert_eq!(simulation.step(), "");
}

#[test]
fn a_failed_bind_frees_its_resources_and_is_retried() {
    let mut simulation = Simulation::new(&[node("n", "1")]);
    simulation.put(pod_value("a", "1"));
    assert_eq!(simulation.step(), "a -> n");
    simulation.put(pod_value("b", "1"));
    assert_eq!(simulation.step(), "b: 0/1 nodes are available: 1 Insufficient cpu.");
    simulation.ends("a", BindResult::Failed);
    assert_eq!(simulation.step(), "b -> n");
    simulation.now += Duration::from_millis(999);
    assert_eq!(simulation.step(), "");
    simulation.now += Duration::from_millis(1);
    assert_eq!(simulation.step(), "a: 0/1 nodes are available: 1 Insufficient cpu.");
}

#[test]
fn a_bind_with_unknown_outcome_keeps_its_resources_until_the_retry() {
    let mut simulation = Simulation::new(&[node("n", "1")]);
    simulation.put(pod_value("a", "1"));
    assert_eq!(simulation.step(), "a -> n");
    simulation.ends("a", BindResult::Unknown);
    simulation.put(pod_value("b", "1"));
    assert_eq!(simulation.step(), "b: 0/1 nodes are available: 1 Insufficient cpu.");
    simulation.now += Duration::from_secs(1);
    assert_eq!(simulation.step(), "a -> n");
}

#[test]
fn the_watch_confirms_a_bind_before_or_after_its_response() {
    for watch_first in [true, false] {
        let mut simulation = Simulation::new(&[node("n", "1")]);
        simulation.put(pod_value("a", "1"));
        assert_eq!(simulation.step(), "a -> n");
        if watch_first {
            simulation.put_bound("a", "1", "n");
            simulation.ends("a", BindResult::Done);
        } else {
            simulation.ends("a", BindResult::Done);
            // Old events from before the bind may still arrive.
            simulation.put(pod_value("a", "1"));
            assert_eq!(simulation.step(), "");
            simulation.put_bound("a", "1", "n");
        }
        assert_eq!(simulation.core.waiting(), 0);
        simulation.put(pod_value("b", "1"));
        assert_eq!(simulation.step(), "b: 0/1 nodes are available: 1 Insufficient cpu.");
    }
}

#[test]
fn unschedulable_pods_wake_when_a_node_appears_that_fits() {
    let mut simulation = Simulation::new(&[]);
    simulation.put(pod_value("a", "2"));
    assert_eq!(simulation.step(), "a: no nodes available to schedule pods");
    simulation.core.node_added_or_changed(node("small", "1"));
    assert_eq!(simulation.step(), "", "a node that does not help is no reason");
    simulation.core.node_added_or_changed(node("big", "2"));
    assert_eq!(simulation.step(), "a -> big");
}

#[test]
fn freed_resources_wake_unschedulable_pods() {
    let mut simulation = Simulation::new(&[node("n", "2")]);
    simulation.put_bound("x", "1", "n");
    simulation.put_bound("y", "1", "n");
    simulation.put(pod_value("a", "1"));
    assert_eq!(simulation.step(), "a: 0/1 nodes are available: 1 Insufficient cpu.");
    // A heartbeat changes nothing.
    simulation.core.node_added_or_changed(node("n", "2"));
    assert_eq!(simulation.step(), "");
    let mut finished = pod_value("x", "1");
    finished["spec"]["nodeName"] = "n".into();
    finished["status"] = json!({"phase": "Succeeded"});
    simulation.put(finished);
    assert_eq!(simulation.step(), "a -> n");
    simulation.put(pod_value("b", "1"));
    assert_eq!(simulation.step(), "b: 0/1 nodes are available: 1 Insufficient cpu.");
    simulation.core.pod_removed("d/y");
    assert_eq!(simulation.step(), "b -> n");
}

#[test]
fn uncordoned_and_untainted_nodes_wake_unschedulable_pods() {
    let mut cordoned = (*node("n", "2")).clone();
    cordoned.spec = serde_json::from_value(json!({"unschedulable": true})).expect("a spec");
    let mut simulation = Simulation::new(&[Arc::new(cordoned)]);
    simulation.put(pod_value("a", "1"));
    assert_eq!(simulation.step(), "a: 0/1 nodes are available: 1 node(s) were unschedulable.");
    simulation.core.node_added_or_changed(node("n", "2"));
    assert_eq!(simulation.step(), "a -> n");
}

#[test]
fn a_new_declared_feature_wakes_unschedulable_pods() {
    let mut simulation = Simulation::new(&[node("n", "2")]);
    let mut picky = pod_value("a", "1");
    picky["spec"]["containers"][0]["restartPolicyRules"] = json!([{"action": "RestartAllContainers"}]);
    simulation.put(picky);
    assert_eq!(
        simulation.step(),
        "a: 0/1 nodes are available: 1 node(s) didn't match Pod's required features."
    );
    let mut upgraded = (*node("n", "2")).clone();
    upgraded.status.get_or_insert_default().declared_features = Some(vec![RESTART_ALL.into()]);
    simulation.core.node_added_or_changed(Arc::new(upgraded));
    assert_eq!(simulation.step(), "a -> n");
}

#[test]
fn only_unassigned_pods_of_this_scheduler_are_placed() {
    let mut simulation = Simulation::new(&[node("n", "8")]);
    let with = |name: &str, path: &str, value: Value| {
        let mut pod = pod_value(name, "1");
        *pod.pointer_mut(path).expect("the parent is there") = value;
        pod
    };
    simulation.put(with("other", "/spec/schedulerName", "mine".into()));
    simulation.put(with(
        "going",
        "/metadata",
        json!({"name": "going", "namespace": "d", "uid": "1", "deletionTimestamp": "2026-01-01T00:00:00Z"}),
    ));
    let mut gated = pod_value("gated", "1");
    gated["spec"]["schedulingGates"] = json!([{"name": "x"}]);
    simulation.put(gated);
    let mut failed = pod_value("failed", "1");
    failed["status"] = json!({"phase": "Failed"});
    simulation.put(failed);
    assert_eq!(simulation.step(), "");
    simulation.put(pod_value("gated", "1"));
    assert_eq!(simulation.step(), "gated -> n");
}

#[test]
fn a_pod_that_is_deleted_while_it_waits_is_dropped() {
    let mut simulation = Simulation::new(&[node("n", "1")]);
    simulation.put(pod_value("a", "1"));
    simulation.core.pod_removed("d/a");
    assert_eq!((simulation.step().as_str(), simulation.core.waiting()), ("", 0));
    simulation.put(pod_value("b", "1"));
    assert_eq!(simulation.step(), "b -> n");
    // The pod is deleted during its bind, which then fails.
    simulation.core.pod_removed("d/b");
    simulation.ends("b", BindResult::Failed);
    simulation.put(pod_value("c", "1"));
    assert_eq!(simulation.step(), "c -> n");
}

#[test]
fn a_relist_replaces_all_known_pods_and_nodes() {
    let mut simulation = Simulation::new(&[node("gone", "4"), node("n", "2")]);
    simulation.put_bound("x", "2", "n");
    simulation.put(pod_value("old", "1"));
    let (kept, listed) = (pod(pod_value("a", "2")), vec![node("n", "2")]);
    simulation.core.resync(listed, &[kept], Duration::ZERO);
    assert_eq!(simulation.step(), "a -> n");
    assert_eq!(simulation.step(), "");
}

#[test]
fn higher_priority_is_placed_first() {
    let mut simulation = Simulation::new(&[node("n", "1")]);
    simulation.put(pod_value("low", "1"));
    let mut high = pod_value("high", "1");
    high["spec"]["priority"] = 1000.into();
    simulation.put(high);
    assert_eq!(simulation.step(), "high -> n");
    assert_eq!(simulation.step(), "low: 0/1 nodes are available: 1 Insufficient cpu.");
}

#[test]
fn a_thousand_pods_never_overcommit_a_node() {
    let nodes: Vec<_> = (0..20).map(|number| node(&format!("n{number}"), "4")).collect();
    let mut simulation = Simulation::new(&nodes);
    for number in 0..1_000 {
        simulation.put(pod_value(&format!("p{number}"), ["100m", "250m", "500m"][number % 3]));
    }
    let mut placed = std::collections::BTreeMap::<String, i64>::new();
    while let Some(decision) = simulation.core.next(simulation.now, &simulation.objects) {
        if let Decision::Bind { pod, node } = decision {
            *placed.entry(node.to_string()).or_default() += pod.requests.milli_cpu;
        }
    }
    assert!(placed.len() == 20 && placed.values().all(|used| (3_700..=4_000).contains(used)), "{placed:?}");
}

#[test]
fn updates_of_bound_pods_only_matter_if_their_resources_may_change() {
    let mut simulation = Simulation::new(&[node("n", "2")]);
    let state = |generation: i64, node: &str, phase: &str| {
        let mut value = pod_value("x", "1");
        value["metadata"]["generation"] = generation.into();
        value["spec"]["nodeName"] = node.into();
        value["status"] = json!({ "phase": phase });
        value
    };
    let known = |simulation: &mut Simulation, value: &Value| {
        let metadata = &value["metadata"];
        let meta = Meta {
            name: "x".into(),
            namespace: "d".into(),
            uid: metadata["uid"].as_str().expect("a uid").into(),
            generation: metadata["generation"].as_i64(),
            ..Default::default()
        };
        let brief = PodBrief::from(&*pod(value.clone()));
        simulation.core.update_from_brief(&meta, &brief)
    };
    let mut waiting = pod_value("x", "1");
    waiting["metadata"]["generation"] = 1.into();
    assert!(!known(&mut simulation, &waiting), "nobody has heard of it");
    simulation.put(waiting.clone());
    assert_eq!(simulation.step(), "x -> n");
    assert!(!known(&mut simulation, &waiting), "it waits for a node");
    assert!(known(&mut simulation, &state(1, "n", "Pending")), "it was bound as decided");
    assert!(known(&mut simulation, &state(1, "n", "Running")));
    assert!(!known(&mut simulation, &state(2, "n", "Running")), "its spec changed");
    assert!(!known(&mut simulation, &state(1, "n", "Failed")), "it takes nothing any more");
    let mut other = state(1, "n", "Running");
    other["metadata"]["uid"] = "another".into();
    assert!(!known(&mut simulation, &other), "it is another pod of this name");
    // Pods updated from their briefs are counted like decoded ones.
    simulation.put(pod_value("y", "1"));
    assert_eq!(simulation.step(), "y -> n");
    simulation.put(pod_value("z", "1"));
    assert_eq!(simulation.step(), "z: 0/1 nodes are available: 1 Insufficient cpu.");
}

/// A pod with a claim of a `WaitForFirstConsumer` class.
fn pod_with_claim(name: &str) -> Value {
    let mut pod = pod_value(name, "1");
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}}]);
    pod
}

fn claim(name: &str, extra: Value) -> Value {
    let mut value = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "d", "uid": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "later", "resources": {"requests": {"storage": "1Gi"}}}});
    json_patch::merge(&mut value, &extra);
    value
}

fn class(provisioner: &str) -> Value {
    json!({"kind": "StorageClass", "metadata": {"name": "later"}, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"})
}

fn volume(name: &str) -> Value {
    json!({"kind": "PersistentVolume", "metadata": {"name": name, "uid": name}, "status": {"phase": "Available"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "later", "capacity": {"storage": "1Gi"}}})
}

#[test]
fn a_pod_is_bound_when_its_new_volume_is() {
    let mut simulation = Simulation::new(&[node("n", "2")]);
    simulation.objects = snapshot(&[class("example.com"), claim("a", json!({}))]);
    simulation.put(pod_with_claim("a"));
    simulation.put(pod_value("b", "1"));
    assert_eq!(simulation.step(), "a on n needs a new one for a");
    assert_eq!(simulation.step(), "b -> n", "others need not wait");
    simulation.core.requested(&PodInfo::new(pod(pod_with_claim("a"))));
    let selected = json!({"volume.kubernetes.io/selected-node": "n"});
    simulation.objects =
        snapshot(&[class("example.com"), claim("a", json!({"metadata": {"annotations": selected}}))]);
    assert_eq!(simulation.step(), "");
    let bound = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "x"}});
    simulation.objects = snapshot(&[claim("a", bound), volume("x")]);
    assert_eq!(simulation.step(), "", "nobody told it");
    simulation.core.claim_changed("d/a");
    assert_eq!(simulation.step(), "a -> n");
    assert_eq!(simulation.step(), "");
}

#[test]
fn a_pod_whose_volume_cannot_be_made_is_tried_again() {
    let mut simulation = Simulation::new(&[node("n", "1"), node("o", "1")]);
    simulation.objects = snapshot(&[class("example.com"), claim("a", json!({}))]);
    simulation.put(pod_with_claim("a"));
    let mut requested = Vec::new();
    for _ in 0..2 {
        requested.push(simulation.step());
        // The provisioner gives up and removes the node from the claim.
        simulation.core.requested(&PodInfo::new(pod(pod_with_claim("a"))));
        assert_eq!(simulation.step(), "a: binding volumes: provisioning failed for PVC \"a\"");
        simulation.now += Duration::from_secs(10);
    }
    requested.sort();
    assert_eq!(requested, ["a on n needs a new one for a", "a on o needs a new one for a"]);
    assert_eq!(simulation.step(), "a: 0/2 nodes are available: 2 node(s) did not have enough free storage.");
    simulation.put(pod_value("b", "1"));
    assert!(simulation.step().starts_with("b -> "), "the nodes are free again");

    simulation.core.pod_removed("d/b");

    // Later, there may be space. The back-off grows.
    let mut waited = Vec::new();
    for _ in 0..3 {
        let since = simulation.now;
        let mut output = String::new();
        while !output.ends_with("needs a new one for a") {
            simulation.now += Duration::from_secs(10);
            simulation.core.retry_old(simulation.now);
            output = simulation.step();
        }
        waited.push(simulation.now.saturating_sub(since).as_secs());
        simulation.core.requested(&PodInfo::new(pod(pod_with_claim("a"))));
        simulation.step();
    }
    assert_eq!(waited, [10, 10, 50]);
}

#[test]
fn two_pods_never_get_the_same_volume() {
    let mut simulation = Simulation::new(&[node("n", "4")]);
    let objects =
        [class("kubernetes.io/no-provisioner"), claim("a", json!({})), claim("b", json!({})), volume("x")];
    simulation.objects = snapshot(&objects);
    simulation.put(pod_with_claim("a"));
    simulation.put(pod_with_claim("b"));
    assert_eq!(simulation.step(), "a on n needs x for a");
    let refused = "b: 0/1 nodes are available: 1 node(s) didn't find available persistent volumes to bind.";
    assert_eq!(simulation.step(), refused);
    // Another volume wakes the pod, after its delay.
    simulation.objects = snapshot(&[&objects[..], &[volume("y")]].concat());
    simulation.core.volumes_changed();
    simulation.now += Duration::from_secs(1);
    assert_eq!(simulation.step(), "b on n needs y for b");
}

/// A pod with the label `app`.
fn labelled(name: &str, app: &str) -> Value {
    let mut pod = pod_value(name, "1");
    pod["kind"] = "Pod".into();
    pod["metadata"]["labels"] = json!({ "app": app });
    pod
}

/// A pod with the label `app` and zone anti-affinity to pods with the label `other`.
fn loner(name: &str, app: &str, other: &str) -> Value {
    let terms = json!([{"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": other}}}]);
    let mut pod = labelled(name, app);
    pod["spec"]["affinity"] =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
    pod
}

fn node_in_zone(name: &str) -> Arc<Node> {
    let mut node = (*node(name, "1")).clone();
    node.metadata.labels = Some(BTreeMap::from([("zone".into(), "a".into())]));
    Arc::new(node)
}

#[test]
fn a_pod_that_keeps_apart_is_tried_again_when_the_others_change() {
    let mut simulation = Simulation::new(&[node_in_zone("n"), node_in_zone("o")]);
    let (mut db, web) = (labelled("db", "db"), loner("web", "web", "db"));
    simulation.objects = snapshot(&[db.clone(), web.clone()]);
    simulation.put(db.clone());
    simulation.put(web.clone());
    assert!(simulation.step().starts_with("db -> "));
    // The first pod counts, though its bind is still in flight.
    let rejection =
        "web: 0/2 nodes are available: 1 Insufficient cpu, 1 node(s) didn't match pod anti-affinity rules.";
    assert_eq!(simulation.step(), rejection);
    simulation.now += Duration::from_secs(10);
    let labels = |app: &str| BTreeMap::from([("app".to_owned(), app.to_owned())]);
    simulation.core.neighbor_changed(Some(&labels("other")));
    assert_eq!(simulation.step(), "", "no rule is about that pod");
    db["metadata"]["labels"] = json!({"app": "other"});
    simulation.objects = snapshot(&[db, web]);
    simulation.core.neighbor_changed(Some(&labels("db")));
    assert!(simulation.step().starts_with("web -> "));
}

#[test]
fn a_pod_that_others_keep_away_is_tried_again_when_they_leave() {
    let mut simulation = Simulation::new(&[node_in_zone("n"), node_in_zone("o")]);
    simulation.put(loner("db", "db", "web"));
    simulation.put(labelled("web", "web"));
    let (taken, free) = if simulation.step() == "db -> n" { ("n", "o") } else { ("o", "n") };
    let rejection = "web: 0/2 nodes are available: 1 Insufficient cpu, 1 node(s) didn't satisfy existing pods \
                   anti-affinity rules.";
    assert_eq!(simulation.step(), rejection);
    simulation.now += Duration::from_secs(10);
    simulation.core.pod_removed("d/db");
    simulation.put_bound("x", "1", taken);
    assert_eq!(simulation.step(), "");
    simulation.core.neighbor_changed(Some(&BTreeMap::from([("app".into(), "db".into())])));
    assert_eq!(simulation.step(), format!("web -> {free}"));
}

#[test]
fn extreme_requests_of_bound_pods_neither_overflow_nor_leave_a_wrong_sum() {
    let mut simulation = Simulation::new(&[node("m", "2"), node("n", "2")]);
    for name in ["m", "n"] {
        simulation.put_bound(&format!("usual-{name}"), "1", name);
        simulation.put_bound(&format!("huge-{name}"), "1e30", name);
    }
    let mut modest = pod_value("modest", "0");
    modest["spec"]["containers"][0]["resources"]["requests"]["memory"] = "1Mi".into();
    simulation.put(modest);
    assert!(simulation.step().starts_with("modest -> "));
    for name in ["d/huge-m", "d/huge-n"] {
        simulation.core.pod_removed(name);
    }
    simulation.put(pod_value("large", "2"));
    assert_eq!(simulation.step(), "large: 0/2 nodes are available: 2 Insufficient cpu.");
}
