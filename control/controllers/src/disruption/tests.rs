use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::{
    api::{
        apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet},
        core::v1::{Pod, ReplicationController},
        policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus},
    },
    apimachinery::pkg::apis::meta::v1::{OwnerReference, Time},
};
use naru_model::{Object, condition, owner::controller_reference};
use naru_store::Key;
use serde_json::{Value, json};

use super::{Budgets, StaleTargets};
use crate::{
    framework::{Change, Controller, Typed, key_of},
    testing::{SimulatedCluster, labels, pod},
};

fn controller() -> Typed<Budgets> {
    Typed(Budgets { catalog: naru_testing::client().catalog().clone() })
}

fn key() -> Key {
    key_of::<PodDisruptionBudget>("default", "web")
}

fn from<T: Object>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

/// A budget for `app: web` with one limit, such as `"minAvailable": "50%"`.
fn budget(bound: &str, value: Value) -> PodDisruptionBudget {
    from(json!({
        "metadata": { "name": "web", "namespace": "default" },
        "spec": { bound: value, "selector": { "matchLabels": { "app": "web" } } },
    }))
}

fn workload<T: Object>(
    cluster: &mut SimulatedCluster,
    name: &str,
    replicas: i32,
    owner: Option<OwnerReference>,
) -> OwnerReference {
    let labels = labels("app", "web");
    let spec = json!({
        "replicas": replicas,
        "selector": if T::KIND == "ReplicationController" { json!(labels) } else { json!({ "matchLabels": labels }) },
        "template": { "metadata": { "labels": labels }, "spec": { "containers": [] } },
    });
    let metadata = json!({ "name": name, "namespace": "default", "ownerReferences": owner.as_slice() });
    controller_reference(&*cluster.add::<T>(from(json!({ "metadata": metadata, "spec": spec }))))
}

/// The ReplicaSet of a new Deployment, as an owner reference.
fn set_of_deployment(cluster: &mut SimulatedCluster, replicas: i32) -> OwnerReference {
    let deployment = workload::<Deployment>(cluster, "web", replicas, None);
    workload::<ReplicaSet>(cluster, "web-1", replicas, Some(deployment))
}

fn ready_pods(cluster: &mut SimulatedCluster, owner: Option<&OwnerReference>, names: &[&str]) {
    for name in names {
        let mut pod = pod(name, "web");
        pod.metadata.owner_references = owner.map(|owner| vec![owner.clone()]);
        cluster.add(pod);
        cluster.set_ready("default", name, true);
    }
}

fn status(cluster: &SimulatedCluster) -> PodDisruptionBudgetStatus {
    cluster.get::<PodDisruptionBudget>("default", "web").status.clone().unwrap_or_default()
}

/// The expected, desired, healthy and allowed pods in the status.
fn counts(cluster: &SimulatedCluster) -> [i32; 4] {
    let status = status(cluster);
    [status.expected_pods, status.desired_healthy, status.current_healthy, status.disruptions_allowed]
        .map(|count| count.expect("every count is written"))
}

/// Status, reason and message of the condition.
fn condition_of(cluster: &SimulatedCluster) -> [String; 3] {
    let status = status(cluster);
    let found = condition::find(status.conditions.as_ref(), "DisruptionAllowed").expect("the condition");
    [found.status.clone(), found.reason.clone(), found.message.clone()]
}

/// Checks the status of a budget for a Deployment with `replicas`, of which `healthy` pods are ready.
fn check(bound: &str, value: Value, replicas: i32, healthy: usize, expected: [i32; 4]) {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget(bound, value.clone()));
    let owner = set_of_deployment(&mut cluster, replicas);
    let names: Vec<String> = (0..healthy).map(|index| format!("web-{index:02}")).collect();
    ready_pods(&mut cluster, Some(&owner), &names.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), expected, "{bound}: {value} of {healthy}/{replicas}");
    let reason =
        if expected[3] > 0 { ["True", "SufficientPods", ""] } else { ["False", "InsufficientPods", ""] };
    assert_eq!(condition_of(&cluster), reason);
    assert_eq!(status(&cluster).observed_generation, Some(1));
}

#[test]
fn allowed_disruptions_follow_from_min_available_or_max_unavailable() {
    check("minAvailable", json!(2), 3, 3, [3, 2, 3, 1]);
    check("minAvailable", json!(3), 3, 3, [3, 3, 3, 0]);
    check("minAvailable", json!(0), 3, 3, [3, 0, 3, 3]);
    // An absolute number refers to the existing pods, not to the desired ones.
    check("minAvailable", json!(1), 5, 2, [2, 1, 2, 1]);
    check("maxUnavailable", json!(1), 3, 3, [3, 2, 3, 1]);
    check("maxUnavailable", json!(1), 3, 2, [3, 2, 2, 0]);
    check("maxUnavailable", json!(9), 3, 3, [3, 0, 3, 3]);
    // Percentages refer to the scale and are rounded up, for both limits.
    check("minAvailable", json!("50%"), 5, 5, [5, 3, 5, 2]);
    check("maxUnavailable", json!("30%"), 5, 5, [5, 3, 5, 2]);
    check("minAvailable", json!("100%"), 3, 3, [3, 3, 3, 0]);
}

#[test]
fn unready_and_deleted_pods_are_not_healthy() {
    let mut cluster = SimulatedCluster { pods_terminate_slowly: true, ..SimulatedCluster::default() };
    cluster.add(budget("minAvailable", json!(1)));
    let owner = set_of_deployment(&mut cluster, 3);
    ready_pods(&mut cluster, Some(&owner), &["one", "two", "three"]);
    cluster.set_ready("default", "two", false);
    cluster.delete(&key_of::<Pod>("default", "three"), &Default::default());
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [3, 1, 1, 0]);
    cluster.finish_pods();
    cluster.set_ready("default", "two", true);
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [2, 1, 2, 1]);
    assert_eq!(condition_of(&cluster), ["True", "SufficientPods", ""]);
}

#[test]
fn a_budget_without_pods_allows_no_disruption_and_writes_one_event() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("minAvailable", json!(0)));
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [0, 0, 0, 0]);
    assert_eq!(cluster.events, [("NoPods".into(), "No matching pods found".into())]);
}

#[test]
fn an_empty_budget_selector_selects_the_whole_namespace() {
    let mut cluster = SimulatedCluster::default();
    let mut all = budget("minAvailable", json!(1));
    all.spec.get_or_insert_default().selector = Some(Default::default());
    cluster.add(all);
    ready_pods(&mut cluster, None, &["one", "two"]);
    let mut elsewhere = pod("three", "web");
    elsewhere.metadata.namespace = Some("other".into());
    cluster.add(elsewhere);
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [2, 1, 2, 1]);
    let expression = json!([{ "key": "tier", "operator": "DoesNotExist" }]);
    cluster.edit::<PodDisruptionBudget>("default", "web", |budget| {
        let selector = json!({ "matchLabels": { "app": "web" }, "matchExpressions": expression });
        budget.spec.get_or_insert_default().selector = Some(serde_json::from_value(selector).expect("one"));
    });
    cluster.edit::<Pod>("default", "two", |pod| {
        pod.metadata.labels.get_or_insert_default().insert("tier".into(), "front".into());
    });
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [1, 1, 1, 0]);
    assert_eq!(status(&cluster).observed_generation, Some(2));
}

#[test]
fn each_workload_of_a_budget_counts_once() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("maxUnavailable", json!(1)));
    // A rollout: two ReplicaSets, but the Deployment has the total number of pods.
    let deployment = workload::<Deployment>(&mut cluster, "web", 4, None);
    let old = workload::<ReplicaSet>(&mut cluster, "web-1", 3, Some(deployment.clone()));
    let new = workload::<ReplicaSet>(&mut cluster, "web-2", 2, Some(deployment));
    let lone = workload::<ReplicaSet>(&mut cluster, "lone", 10, None);
    let stateful = workload::<StatefulSet>(&mut cluster, "db", 20, None);
    let replication = workload::<ReplicationController>(&mut cluster, "old", 40, None);
    for (index, owner) in [old, new, lone, stateful, replication].iter().enumerate() {
        ready_pods(&mut cluster, Some(owner), &[&format!("a-{index}"), &format!("b-{index}")]);
    }
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [74, 73, 10, 0]);
}

#[test]
fn the_scale_of_a_replica_set_counts_if_its_deployment_is_gone() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("maxUnavailable", json!(1)));
    let owner = set_of_deployment(&mut cluster, 2);
    cluster.delete(&key_of::<Deployment>("default", "web"), &Default::default());
    ready_pods(&mut cluster, Some(&owner), &["one", "two"]);
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [2, 1, 2, 1]);
}

#[test]
fn pods_without_a_controller_do_not_count_as_expected_and_write_an_event() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("maxUnavailable", json!(1)));
    ready_pods(&mut cluster, None, &["one", "two"]);
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [0, 0, 2, 0]);
    assert_eq!(condition_of(&cluster), ["False", "InsufficientPods", ""]);
    let [(reason, message)] = &cluster.events[..] else { panic!("{:?}", cluster.events) };
    assert_eq!(reason, "UnmanagedPods");
    assert!(message.contains("(selector: app=web)") && message.contains(".spec.minAvailable"), "{message}");
    // With an absolute number, unmanaged pods are counted.
    cluster.edit::<PodDisruptionBudget>("default", "web", |web| {
        web.spec = budget("minAvailable", json!(1)).spec;
    });
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [2, 1, 2, 1]);
}

#[test]
fn a_budget_over_pods_without_scale_allows_no_disruption_and_says_why() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("minAvailable", json!("50%")));
    let owner = set_of_deployment(&mut cluster, 2);
    ready_pods(&mut cluster, Some(&owner), &["one", "two"]);
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [2, 1, 2, 1]);

    // One more pod, whose controller has no scale.
    let daemons = workload::<DaemonSet>(&mut cluster, "all", 1, None);
    ready_pods(&mut cluster, Some(&daemons), &["web-daemon"]);
    cluster.events.clear();
    cluster.settle(&controller(), &key());
    let problem = "daemonsets.apps does not implement the scale subresource";
    assert_eq!(condition_of(&cluster), ["False", "SyncFailed", problem]);
    assert_eq!(counts(&cluster), [2, 1, 2, 0]);
    let message = format!("Failed to calculate the number of expected pods: {problem}");
    assert_eq!(cluster.events, [("CalculateExpectedPodCountFailed".into(), message)]);

    let other =
        |kind: &str, uid: &str| OwnerReference { kind: kind.into(), uid: uid.into(), ..daemons.clone() };
    for (owner, problem) in [
        (other("Rollout", "x"), "no matches for kind \"Rollout\" in version \"apps/v1\""),
        (other("StatefulSet", "gone"), "found no controllers for pod \"web-daemon\""),
    ] {
        cluster.edit::<Pod>("default", "web-daemon", |pod| pod.metadata.owner_references = Some(vec![owner]));
        cluster.settle(&controller(), &key());
        assert_eq!(condition_of(&cluster), ["False", "SyncFailed", problem]);
    }

    // Once that pod is gone, the budget works again, and the condition is reset.
    cluster.delete(&key_of::<Pod>("default", "web-daemon"), &Default::default());
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [2, 1, 2, 1]);
    assert_eq!(condition_of(&cluster), ["True", "SufficientPods", ""]);
}

#[test]
fn an_evicted_pod_counts_as_lost_until_it_goes_or_two_minutes_have_passed() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("minAvailable", json!(1)));
    let owner = set_of_deployment(&mut cluster, 3);
    ready_pods(&mut cluster, Some(&owner), &["one", "two", "three"]);
    let now = cluster.now;
    cluster.report::<PodDisruptionBudget>("default", "web", |budget| {
        let evicted = ["one", "two", "long-gone"].map(|name| (name.to_owned(), Time(now)));
        budget.status.get_or_insert_default().disrupted_pods = Some(BTreeMap::from(evicted));
    });
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [3, 1, 1, 0]);
    let waiting = |cluster: &SimulatedCluster| {
        status(cluster).disrupted_pods.unwrap_or_default().into_keys().collect::<Vec<_>>()
    };
    assert_eq!(waiting(&cluster), ["one", "two"]);

    // The pod `one` is deleted, as expected.
    cluster.advance(20);
    cluster.delete(&key_of::<Pod>("default", "one"), &Default::default());
    cluster.settle(&controller(), &key());
    assert_eq!((waiting(&cluster), counts(&cluster)), (vec!["two".to_owned()], [2, 1, 1, 0]));
    assert_eq!(cluster.plan(&controller(), &key()).again, Some(Duration::from_secs(100)));

    // The pod `two` is not deleted in time.
    cluster.advance(100);
    cluster.events.clear();
    cluster.settle(&controller(), &key());
    assert_eq!((waiting(&cluster), counts(&cluster)), (Vec::new(), [2, 1, 2, 1]));
    let message = "Pod was expected by PDB default/web to be deleted but it wasn't";
    assert_eq!(cluster.events, [("NotDeleted".into(), message.into())]);
    assert_eq!(cluster.plan(&controller(), &key()).again, None);
}

#[test]
fn the_successor_of_an_evicted_pod_is_healthy_even_within_the_same_second() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("maxUnavailable", json!(1)));
    let owner = workload::<StatefulSet>(&mut cluster, "web", 3, None);
    ready_pods(&mut cluster, Some(&owner), &["web-0", "web-1", "web-2"]);
    let evicted = BTreeMap::from([("web-0".to_owned(), Time(cluster.now))]);
    cluster.report::<PodDisruptionBudget>("default", "web", |budget| {
        budget.status.get_or_insert_default().disrupted_pods = Some(evicted);
    });
    cluster.settle(&controller(), &key());
    assert_eq!(counts(&cluster), [3, 2, 2, 0]);
    cluster.delete(&key_of::<Pod>("default", "web-0"), &Default::default());
    ready_pods(&mut cluster, Some(&owner), &["web-0"]);
    cluster.settle(&controller(), &key());
    assert_eq!((counts(&cluster), status(&cluster).disrupted_pods), ([3, 2, 3, 1], None));
}

#[test]
fn only_relevant_changes_of_matching_pods_wake_a_budget() {
    let mut cluster = SimulatedCluster::default();
    cluster.add(budget("minAvailable", json!(1)));
    let enqueued = |cluster: &SimulatedCluster, before: &SimulatedCluster, is_deleted: bool| {
        let pod = key_of::<Pod>("default", "one");
        let entry = cluster.cache.entry(&pod).or_else(|| before.cache.entry(&pod)).expect("the pod");
        let change = Change { entry, previous: before.cache.entry(&pod), is_deleted };
        let mut keys = Vec::new();
        controller().concerns(&change, &cluster.cache, &mut |key| keys.push(key));
        keys
    };
    let copy = |cluster: &SimulatedCluster| {
        let mut copy = SimulatedCluster::default();
        for key in cluster.cache.keys() {
            copy.cache.put(cluster.cache.entry(key).expect("it is there").clone(), cluster.now);
        }
        copy
    };
    let mut step = |change: &dyn Fn(&mut SimulatedCluster)| {
        let before = copy(&cluster);
        change(&mut cluster);
        let is_deleted = cluster.find::<Pod>("default", "one").is_none();
        enqueued(&cluster, &before, is_deleted)
    };
    let none: Vec<Key> = Vec::new();
    assert_eq!(step(&|cluster| ready_pods(cluster, None, &["one"])), [key()], "a new pod");
    assert_eq!(step(&|cluster| cluster.set_ready("default", "one", false)), [key()], "it is ready no longer");
    let touched = |cluster: &mut SimulatedCluster| {
        cluster.report::<Pod>("default", "one", |pod| {
            pod.status.get_or_insert_default().message = Some("still pulling".into());
        });
    };
    assert_eq!(step(&touched), none, "a status that says nothing of health");
    let relabel = |app: &'static str| {
        move |cluster: &mut SimulatedCluster| {
            cluster.edit::<Pod>("default", "one", |pod| pod.metadata.labels = Some(labels("app", app)));
        }
    };
    assert_eq!(step(&relabel("other")), [key()], "it was one of ours");
    assert_eq!(step(&|cluster| cluster.set_ready("default", "one", true)), none, "it is nobody's");
    assert_eq!(step(&relabel("web")), [key()], "it is ours again");
    let delete = |cluster: &mut SimulatedCluster| {
        cluster.delete(&key_of::<Pod>("default", "one"), &Default::default());
    };
    assert_eq!(step(&delete), [key()], "it is gone");
}

#[test]
fn an_outdated_disruption_target_condition_is_reset() {
    let mut cluster = SimulatedCluster::default();
    ready_pods(&mut cluster, None, &["one", "two"]);
    let now = cluster.now;
    for (name, reason) in [("one", "EvictionByEvictionAPI"), ("two", "TerminationByKubelet")] {
        cluster.report::<Pod>("default", name, |pod| {
            let conditions = &mut pod.status.get_or_insert_default().conditions;
            condition::set(
                conditions,
                condition::pod("DisruptionTarget", true, Some(reason), Some("why")),
                now,
            );
        });
    }
    let is_target = |cluster: &SimulatedCluster, name: &str| {
        let pod = cluster.get::<Pod>("default", name);
        condition::is_true(
            pod.status.as_ref().and_then(|status| status.conditions.as_ref()),
            "DisruptionTarget",
        )
    };
    let one = key_of::<Pod>("default", "one");
    cluster.advance(30);
    let plan = cluster.reconcile(&StaleTargets, &one);
    assert_eq!((plan.is_nothing(), plan.again), (true, Some(Duration::from_secs(90))));
    cluster.advance(90);
    for name in ["one", "two"] {
        cluster.settle(&StaleTargets, &key_of::<Pod>("default", name));
    }
    assert!(!is_target(&cluster, "one"));
    assert!(is_target(&cluster, "two"), "its kubelet takes its time");
    assert!(naru_model::pod::is_ready(&cluster.get::<Pod>("default", "one")), "the other conditions stay");
}
