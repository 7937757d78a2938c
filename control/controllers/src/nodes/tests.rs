use std::time::Duration;

use k8s_openapi::{
    api::{
        coordination::v1::Lease,
        core::v1::{Node, NodeCondition, NodeSpec, Pod, Taint, Toleration},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};

use super::{
    LostNodes, NOT_READY, NodeIpam, NodeLifecycle, PodGc, TaintEviction, UNREACHABLE, condition, ready_status,
};
use naru_store::Key;

use crate::{
    framework::{Typed, key_of, no_execute},
    testing::{SimulatedCluster, labels, pod},
};

fn lifecycle() -> Typed<NodeLifecycle> {
    Typed(NodeLifecycle { grace: Duration::from_secs(40) })
}

fn key(name: &str) -> Key {
    key_of::<Node>("", name)
}

/// Reconciles the node, and then all lost nodes.
fn settle(cluster: &mut SimulatedCluster, name: &str) {
    cluster.settle(&lifecycle(), &key(name));
    cluster.settle(&LostNodes, &key(""));
}

fn add_node(cluster: &mut SimulatedCluster, name: &str) {
    cluster.add(Node {
        metadata: ObjectMeta { name: Some(name.into()), ..Default::default() },
        ..Default::default()
    });
    beat(cluster, name, "True");
}

/// Simulates a kubelet that updates its node's status.
fn beat(cluster: &mut SimulatedCluster, name: &str, ready: &str) {
    let now = cluster.now;
    cluster.report::<Node>("", name, |node| {
        let condition = NodeCondition {
            type_: "Ready".into(),
            status: ready.into(),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: Some(Time(now)),
            ..Default::default()
        };
        node.status.get_or_insert_default().conditions = Some(vec![condition]);
    });
}

fn renew_lease(cluster: &mut SimulatedCluster, name: &str) {
    let metadata = ObjectMeta {
        name: Some(name.into()),
        namespace: Some("kube-node-lease".into()),
        ..Default::default()
    };
    cluster.add(Lease { metadata, spec: None });
}

fn taints(cluster: &SimulatedCluster, name: &str) -> Vec<(String, String)> {
    let node = cluster.get::<Node>("", name);
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints
        .map(|taint| (taint.key.trim_start_matches("node.kubernetes.io/").into(), taint.effect.clone()))
        .collect()
}

fn pair(key: &str, effect: &str) -> (String, String) {
    (key.into(), effect.into())
}

#[test]
fn a_silent_node_becomes_unknown_after_the_grace_period_and_not_before() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    add_node(&mut cluster, "birch");
    cluster.advance(39);
    let plan = cluster.reconcile(&lifecycle(), &key("amber"));
    assert!(plan.is_nothing());
    assert_eq!(plan.again, Some(Duration::from_secs(1)));
    cluster.advance(1);
    settle(&mut cluster, "amber");
    let node = cluster.get::<Node>("", "amber");
    let ready = condition(&node, "Ready").unwrap();
    assert_eq!((ready.status.as_str(), ready.reason.as_deref()), ("Unknown", Some("NodeStatusUnknown")));
    assert_eq!(ready.message.as_deref(), Some("Kubelet stopped posting node status."));
    assert_eq!(condition(&node, "DiskPressure").unwrap().reason.as_deref(), Some("NodeStatusNeverUpdated"));
    assert_eq!(
        taints(&cluster, "amber"),
        [pair("unreachable", "NoSchedule"), pair("unreachable", "NoExecute")]
    );
    let event = ("NodeNotReady".to_owned(), "Node amber status is now: NodeNotReady".to_owned());
    assert!(cluster.events.contains(&event));
}

#[test]
fn a_renewed_lease_keeps_a_node_alive() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    cluster.advance(39);
    renew_lease(&mut cluster, "amber");
    cluster.advance(39);
    settle(&mut cluster, "amber");
    assert_eq!(ready_status(&cluster.get::<Node>("", "amber")), "True");
}

#[test]
fn a_node_that_reports_again_loses_its_unreachable_taints() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    add_node(&mut cluster, "birch");
    cluster.advance(41);
    settle(&mut cluster, "amber");
    assert_eq!(taints(&cluster, "amber").len(), 2);
    beat(&mut cluster, "amber", "True");
    settle(&mut cluster, "amber");
    assert_eq!(taints(&cluster, "amber"), []);
}

#[test]
fn a_not_ready_node_gets_the_not_ready_taint() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    add_node(&mut cluster, "birch");
    beat(&mut cluster, "amber", "False");
    settle(&mut cluster, "amber");
    assert_eq!(taints(&cluster, "amber"), [pair("not-ready", "NoSchedule"), pair("not-ready", "NoExecute")]);
}

#[test]
fn no_pod_is_evicted_while_all_nodes_are_unreachable() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    cluster.advance(41);
    settle(&mut cluster, "amber");
    assert_eq!(taints(&cluster, "amber"), [pair("unreachable", "NoSchedule")]);
}

#[test]
fn evictions_stop_while_all_nodes_are_silent_and_resume_afterwards() {
    let mut cluster = SimulatedCluster::default();
    for name in ["amber", "birch"] {
        add_node(&mut cluster, name);
    }
    beat(&mut cluster, "amber", "Unknown");
    settle(&mut cluster, "amber");
    let unreachable = [pair("unreachable", "NoSchedule"), pair("unreachable", "NoExecute")];
    assert_eq!(taints(&cluster, "amber"), unreachable);
    beat(&mut cluster, "birch", "False");
    for name in ["amber", "birch"] {
        settle(&mut cluster, name);
    }
    assert_eq!(taints(&cluster, "amber"), unreachable[..1]);
    assert_eq!(taints(&cluster, "birch"), [pair("not-ready", "NoSchedule")]);
    beat(&mut cluster, "birch", "True");
    for name in ["amber", "birch"] {
        settle(&mut cluster, name);
    }
    assert_eq!((taints(&cluster, "amber"), taints(&cluster, "birch")), (unreachable.into(), vec![]));
}

#[test]
fn nodes_excluded_from_disruption_do_not_count_for_stopping_evictions() {
    let mut cluster = SimulatedCluster::default();
    for name in ["amber", "birch"] {
        add_node(&mut cluster, name);
    }
    cluster.edit::<Node>("", "birch", |node| {
        let label = ("node.kubernetes.io/exclude-disruption".to_owned(), String::new());
        node.metadata.labels = Some([label].into());
    });
    beat(&mut cluster, "amber", "Unknown");
    settle(&mut cluster, "amber");
    assert_eq!(taints(&cluster, "amber"), [pair("unreachable", "NoSchedule")], "birch does not save it");
}

/// Adds nodes to a zone, and makes the first `lost` of them unreachable at the same moment.
fn add_zone(cluster: &mut SimulatedCluster, zone: &str, size: usize, lost: usize) {
    for number in 0..size {
        let name = format!("{zone}-{number}");
        add_node(cluster, &name);
        renew_lease(cluster, &name);
        let labels = Some(labels("topology.kubernetes.io/zone", zone));
        cluster.edit::<Node>("", &name, |node| node.metadata.labels = labels);
        if number < lost {
            beat(cluster, &name, "Unknown");
            cluster.settle(&lifecycle(), &key(&name));
        }
    }
}

/// The number of nodes with a `NoExecute` taint after this many more seconds.
fn tainted_after(cluster: &mut SimulatedCluster, seconds: i64) -> usize {
    cluster.advance(seconds);
    cluster.settle(&LostNodes, &key(""));
    cluster.list::<Node>().iter().filter(|node| !no_execute(node).is_empty()).count()
}

#[test]
fn lost_nodes_are_tainted_at_the_rate_of_their_zone() {
    // The size and the lost nodes of each zone; the tainted nodes after 0, 9, 10, 20 and 120 seconds.
    for (zones, expected) in [
        (&[(3, 1)][..], [1, 1, 1, 1, 1]),
        (&[(3, 2)], [1, 1, 2, 2, 2]),
        (&[(6, 3)], [1, 1, 2, 3, 3]),
        (&[(5, 3)], [1, 1, 1, 1, 1]),
        (&[(5, 4)], [1, 1, 1, 1, 1]),
        (&[(5, 5)], [0, 0, 0, 0, 0]),
        (&[(50, 30)], [1, 1, 1, 1, 1]),
        (&[(51, 30)], [1, 1, 1, 1, 2]),
        (&[(4, 4), (1, 0)], [1, 1, 2, 3, 4]),
        (&[(5, 4), (5, 2)], [2, 2, 3, 3, 3]),
    ] {
        let mut cluster = SimulatedCluster::default();
        for (zone, (size, lost)) in ["a", "b"].into_iter().zip(zones) {
            add_zone(&mut cluster, zone, *size, *lost);
        }
        assert_eq!(
            [0, 9, 1, 10, 100].map(|seconds| tainted_after(&mut cluster, seconds)),
            expected,
            "{zones:?}"
        );
    }
}

#[test]
fn nodes_that_are_silent_since_a_restore_neither_count_nor_wait() {
    let mut cluster = SimulatedCluster::default();
    add_zone(&mut cluster, "a", 5, 5);
    cluster.revision += 1_000_000_000;
    cluster.add(pod("first-write", "web"));
    assert_eq!(tainted_after(&mut cluster, 0), 0, "their pods have nowhere to go yet");
    for name in ["amber", "birch"] {
        add_node(&mut cluster, name);
        renew_lease(&mut cluster, name);
        let labels = Some(labels("topology.kubernetes.io/zone", "a"));
        cluster.edit::<Node>("", name, |node| node.metadata.labels = labels);
    }
    assert_eq!(tainted_after(&mut cluster, 0), 5);
    beat(&mut cluster, "birch", "Unknown");
    settle(&mut cluster, "birch");
    assert_eq!(tainted_after(&mut cluster, 0), 6, "birch is the first lost node of two");
}

#[test]
fn a_restore_marks_nodes_as_unknown_until_they_report() {
    let mut cluster = SimulatedCluster::default();
    add_zone(&mut cluster, "a", 2, 0);
    cluster.revision += 1_000_000_000;
    cluster.cache.advance_to(naru_store::Revision(cluster.revision));
    let states = |cluster: &mut SimulatedCluster| {
        ["a-0", "a-1"].map(|name| {
            settle(cluster, name);
            ready_status(&cluster.get::<Node>("", name)).to_owned()
        })
    };
    assert_eq!(states(&mut cluster), ["Unknown", "Unknown"]);
    assert_eq!(tainted_after(&mut cluster, 1), 0);
    // The agent reports before it renews its Lease.
    beat(&mut cluster, "a-0", "True");
    assert_eq!(states(&mut cluster), ["True", "Unknown"]);
}

#[test]
fn a_lost_node_keeps_a_no_execute_taint_when_its_state_changes() {
    let mut cluster = SimulatedCluster::default();
    add_zone(&mut cluster, "a", 5, 4);
    assert_eq!(tainted_after(&mut cluster, 0), 1);
    beat(&mut cluster, "a-0", "False");
    settle(&mut cluster, "a-0");
    assert_eq!(taints(&cluster, "a-0"), [pair("not-ready", "NoSchedule"), pair("not-ready", "NoExecute")]);
}

#[test]
fn taints_of_others_are_kept_and_a_cordoned_node_gets_its_taint() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    let foreign = Taint { key: "team".into(), effect: "NoExecute".into(), ..Default::default() };
    cluster.edit::<Node>("", "amber", |node| {
        node.spec =
            Some(NodeSpec { unschedulable: Some(true), taints: Some(vec![foreign]), ..Default::default() });
    });
    settle(&mut cluster, "amber");
    assert_eq!(taints(&cluster, "amber"), [pair("team", "NoExecute"), pair("unschedulable", "NoSchedule")]);
    cluster.edit::<Node>("", "amber", |node| node.spec.as_mut().unwrap().unschedulable = None);
    settle(&mut cluster, "amber");
    assert_eq!(taints(&cluster, "amber"), [pair("team", "NoExecute")]);
}

fn add_pod_on(cluster: &mut SimulatedCluster, name: &str, node: &str, toleration_seconds: Option<i64>) {
    let mut pod = pod(name, "web");
    let spec = pod.spec.as_mut().unwrap();
    spec.node_name = Some(node.into());
    spec.tolerations = toleration_seconds.map(|seconds| {
        vec![Toleration {
            key: Some("node.kubernetes.io/unreachable".into()),
            operator: Some("Exists".into()),
            effect: Some("NoExecute".into()),
            toleration_seconds: (seconds >= 0).then_some(seconds),
            value: None,
        }]
    });
    cluster.add(pod);
}

#[test]
fn pods_of_a_silent_node_become_unready_and_are_evicted_after_their_toleration() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    add_node(&mut cluster, "birch");
    for (name, seconds) in [("patient", Some(300)), ("endless", Some(-1)), ("strict", None)] {
        add_pod_on(&mut cluster, name, "amber", seconds);
        cluster.set_ready("default", name, true);
    }
    cluster.advance(41);
    beat(&mut cluster, "birch", "True");
    settle(&mut cluster, "amber");
    assert!(!naru_model::pod::is_ready(&cluster.get::<Pod>("default", "patient")));
    for name in ["patient", "endless", "strict"] {
        cluster.reconcile(&TaintEviction, &key_of::<Pod>("default", name));
    }
    assert!(cluster.find::<Pod>("default", "strict").is_none());
    assert!(
        cluster
            .events
            .contains(&("TaintManagerEviction".into(), "Marking for deletion Pod default/strict".into()))
    );
    let plan = cluster.plan(&TaintEviction, &key_of::<Pod>("default", "patient"));
    assert_eq!((plan.is_nothing(), plan.again), (true, Some(Duration::from_mins(5))));
    cluster.advance(301);
    cluster.reconcile(&TaintEviction, &key_of::<Pod>("default", "patient"));
    cluster.reconcile(&TaintEviction, &key_of::<Pod>("default", "endless"));
    assert!(cluster.find::<Pod>("default", "patient").is_none());
    assert!(cluster.find::<Pod>("default", "endless").is_some());
}

#[test]
fn a_toleration_counts_from_when_the_pod_is_first_seen_under_the_taint() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    let set_taints = |cluster: &mut SimulatedCluster, keys: &[&str]| {
        let taint =
            |key: &&str| Taint { key: (*key).into(), effect: "NoExecute".into(), ..Default::default() };
        let taints = Some(keys.iter().map(taint).collect());
        cluster.edit::<Node>("", "amber", |node| node.spec.get_or_insert_default().taints = taints);
    };
    let add_pod = |cluster: &mut SimulatedCluster, name: &str, seconds: Option<i64>| {
        let mut pod = pod(name, "web");
        let spec = pod.spec.as_mut().unwrap();
        spec.node_name = Some("amber".into());
        let operator = Some("Exists".into());
        spec.tolerations =
            Some(vec![Toleration { operator, toleration_seconds: seconds, ..Default::default() }]);
        cluster.add(pod);
    };
    let remaining = |cluster: &SimulatedCluster, name: &str| {
        let plan = cluster.plan(&TaintEviction, &key_of::<Pod>("default", name));
        if plan.is_nothing() { plan.again.map(|again| again.as_secs()) } else { Some(0) }
    };
    add_pod(&mut cluster, "early", Some(900));
    add_pod(&mut cluster, "endless", None);
    add_pod(&mut cluster, "extreme", Some(i64::MAX));
    cluster.advance(3600);
    set_taints(&mut cluster, &[UNREACHABLE]);
    assert_eq!([remaining(&cluster, "early"), remaining(&cluster, "endless")], [Some(900), None]);
    assert!(remaining(&cluster, "extreme") > Some(1 << 32));

    cluster.advance(600);
    add_pod(&mut cluster, "late", Some(900));
    cluster.set_ready("default", "early", true);
    cluster.edit::<Pod>("default", "endless", |pod| {
        pod.spec.as_mut().unwrap().tolerations.as_mut().unwrap()[0].toleration_seconds = Some(60);
    });
    set_taints(&mut cluster, &[NOT_READY, "another"]);
    assert_eq!(["early", "late", "endless"].map(|name| remaining(&cluster, name)), [300, 900, 60].map(Some));
    cluster.advance(300);
    assert_eq!(["early", "late"].map(|name| remaining(&cluster, name)), [0, 600].map(Some));

    set_taints(&mut cluster, &[]);
    assert_eq!(remaining(&cluster, "late"), None);
    set_taints(&mut cluster, &["another"]);
    assert_eq!(remaining(&cluster, "late"), Some(900));
}

#[test]
fn pods_of_a_deleted_node_are_removed_after_a_quarantine() {
    let mut cluster = SimulatedCluster { pods_terminate_slowly: true, ..SimulatedCluster::default() };
    add_node(&mut cluster, "amber");
    add_pod_on(&mut cluster, "web", "amber", None);
    cluster.advance(100);
    cluster.delete(&key("amber"), &Default::default());
    let pod = key_of::<Pod>("default", "web");
    assert_eq!(cluster.reconcile(&PodGc, &pod).again, Some(Duration::from_secs(40)));
    cluster.advance(40);
    cluster.reconcile(&PodGc, &pod);
    assert!(cluster.find::<Pod>("default", "web").is_none());
}

#[test]
fn a_pod_may_exist_before_its_node_object() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    cluster.advance(100);
    let mut early = pod("early", "web");
    early.spec.as_mut().unwrap().node_name = Some("birch".into());
    early.metadata.creation_timestamp = Some(Time(cluster.now));
    cluster.add(early);
    let pod = key_of::<Pod>("default", "early");
    assert_eq!(cluster.reconcile(&PodGc, &pod).again, Some(Duration::from_secs(40)));
    cluster.advance(40);
    cluster.reconcile(&PodGc, &pod);
    assert!(cluster.find::<Pod>("default", "early").is_none());
}

#[test]
fn a_node_that_registers_again_keeps_its_pods() {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber");
    add_pod_on(&mut cluster, "web", "amber", None);
    cluster.delete(&key("amber"), &Default::default());
    cluster.advance(30);
    add_node(&mut cluster, "amber");
    cluster.advance(30);
    assert!(cluster.plan(&PodGc, &key_of::<Pod>("default", "web")).is_nothing());
}

#[test]
fn every_node_gets_its_own_pod_range_without_overlaps() {
    let ipam = NodeIpam { pool: vec!["127.5.0.0/16".parse().expect("a range")], node_prefix: 18 };
    let all = Key::new("nodes", "", "");
    let mut cluster = SimulatedCluster::default();
    let range = |cluster: &SimulatedCluster, name: &str| {
        cluster.get::<Node>("", name).spec.as_ref().and_then(|spec| spec.pod_cidr.clone())
    };
    add_node(&mut cluster, "taken");
    cluster.edit::<Node>("", "taken", |node| {
        node.spec = Some(NodeSpec { pod_cidr: Some("127.5.64.0/20".into()), ..Default::default() });
    });
    for name in ["amber", "birch", "cedar", "dune"] {
        add_node(&mut cluster, name);
    }
    cluster.reconcile(&ipam, &all);
    assert_eq!(range(&cluster, "amber").as_deref(), Some("127.5.0.0/18"));
    assert_eq!(range(&cluster, "birch").as_deref(), Some("127.5.128.0/18"));
    assert_eq!(range(&cluster, "cedar").as_deref(), Some("127.5.192.0/18"));
    assert_eq!(range(&cluster, "dune"), None);
    assert!(cluster.events.iter().any(|(reason, _)| reason == "CIDRNotAvailable"));
    cluster.delete(&key("taken"), &Default::default());
    cluster.reconcile(&ipam, &all);
    assert_eq!(range(&cluster, "dune").as_deref(), Some("127.5.64.0/18"));
}

#[test]
fn a_deleted_unscheduled_pod_with_finalizers_becomes_failed() {
    let mut cluster = SimulatedCluster::default();
    let mut held = pod("held", "web");
    held.metadata.finalizers = Some(vec!["example.com/count".into()]);
    held.metadata.deletion_grace_period_seconds = Some(0);
    cluster.add(held);
    let key = key_of::<Pod>("default", "held");
    cluster.delete(&key, &Default::default());
    cluster.reconcile(&PodGc, &key);
    assert_eq!(naru_model::pod::phase(&cluster.get::<Pod>("default", "held")), "Failed");
    assert!(cluster.plan(&PodGc, &key).is_nothing(), "the rest is up to them");
}
