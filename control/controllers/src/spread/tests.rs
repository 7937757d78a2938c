use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    core::v1::{Node, Pod},
    policy::v1::PodDisruptionBudget,
};
use naru_model::{
    Object, node_affinity,
    pod::{is_ready, node_name},
    spread::{DEFAULT_REPLICAS, LABEL},
};
use serde_json::{Value, json};

use super::Spread;
use crate::{
    deployment::Deployments,
    framework::{Typed, key_of},
    replica_set::ReplicaSets,
    testing::{SimulatedCluster, named, selector, template},
};

fn add<T: Object>(cluster: &mut SimulatedCluster, object: Value) {
    cluster.add::<T>(serde_json::from_value(object).unwrap());
}

fn add_node(cluster: &mut SimulatedCluster, name: &str, spec: Value) {
    let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
    add::<Node>(cluster, json!({ "metadata": { "name": name }, "spec": spec, "status": status }));
}

/// A cluster with the node `amber`, on which the Deployment `web` runs.
fn cluster_with_web(replicas: i32) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::default();
    add_node(&mut cluster, "amber", json!({}));
    let metadata = json!({
        "name": "web", "namespace": "default", "labels": { LABEL: "true" }, "annotations": { DEFAULT_REPLICAS: "1" },
    });
    let strategy =
        json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } });
    let spec = json!({
        "replicas": replicas, "selector": selector("web"), "template": template("web", "hello:1"), "strategy": strategy,
    });
    add::<Deployment>(&mut cluster, json!({ "metadata": metadata, "spec": spec }));
    settle(&mut cluster);
    start_pending(&mut cluster, "amber");
    cluster
}

/// Runs the controllers, and returns the node of each pod; `-` if it has none.
fn settle(cluster: &mut SimulatedCluster) -> String {
    let key = key_of::<Deployment>("default", "web");
    for _ in 0..4 {
        cluster.settle(&Typed(Deployments), &key);
        for set in cluster.list::<ReplicaSet>() {
            cluster.settle(&Typed(ReplicaSets::new()), &key_of::<ReplicaSet>("default", set.name()));
        }
        cluster.settle(&Typed(Spread), &key);
    }
    let pods = cluster.list::<Pod>();
    let mut nodes: Vec<_> = pods.iter().map(|pod| node_name(pod).unwrap_or("-")).collect();
    nodes.sort_unstable();
    nodes.join(" ")
}

/// Makes the pods that are not ready run on `node`, if they may.
fn start_pending(cluster: &mut SimulatedCluster, node: &str) -> String {
    for pod in cluster.list::<Pod>() {
        if !is_ready(&pod) && node_affinity::is_met(pod.spec.as_ref().unwrap(), node, None) {
            cluster.edit::<Pod>("default", pod.name(), |pod| {
                pod.spec.as_mut().unwrap().node_name = Some(node.into());
            });
            cluster.set_ready("default", pod.name(), true);
        }
    }
    settle(cluster)
}

fn scale(cluster: &mut SimulatedCluster, replicas: i32) -> String {
    cluster.edit::<Deployment>("default", "web", |web| web.spec.replicas = Some(replicas));
    settle(cluster)
}

fn budgets(cluster: &SimulatedCluster) -> Vec<String> {
    cluster.list::<PodDisruptionBudget>().iter().map(|budget| budget.name().to_owned()).collect()
}

#[test]
fn a_second_node_brings_a_second_replica_once() {
    let mut cluster = cluster_with_web(1);
    add_node(&mut cluster, "tainted", json!({ "taints": [{ "key": "gpu", "effect": "NoSchedule" }] }));
    add_node(&mut cluster, "birch", json!({ "unschedulable": true }));
    assert_eq!(settle(&mut cluster), "amber");
    cluster.edit::<Node>("", "birch", |node| node.spec = None);
    assert_eq!(settle(&mut cluster), "- amber");
    assert_eq!(start_pending(&mut cluster, "birch"), "amber birch");
    assert_eq!(scale(&mut cluster, 1).split(' ').count(), 1);
}

#[test]
fn replicas_of_an_autoscaler_stay_unless_it_is_the_applications() {
    let mut cluster = cluster_with_web(1);
    let spec = json!({ "maxReplicas": 5, "scaleTargetRef": { "kind": "Deployment", "name": "web" } });
    add::<HorizontalPodAutoscaler>(&mut cluster, json!({ "metadata": named("web"), "spec": spec }));
    add_node(&mut cluster, "birch", json!({}));
    assert_eq!(settle(&mut cluster), "amber");
    let labels = naru_application::names::ApplicationName::new("default", "web").unwrap().labels();
    cluster.edit::<HorizontalPodAutoscaler>("default", "web", |own| own.metadata.labels = Some(labels));
    assert_eq!(settle(&mut cluster), "- amber");
}

#[test]
fn a_replica_leaves_only_after_its_successor_is_ready_on_another_node() {
    let mut cluster = cluster_with_web(2);
    assert_eq!(settle(&mut cluster), "amber amber");
    add_node(&mut cluster, "birch", json!({}));
    assert_eq!(settle(&mut cluster), "- amber amber");
    let pods = cluster.list::<Pod>();
    cluster.advance(3600);
    start_pending(&mut cluster, "amber");
    assert_eq!(cluster.list::<Pod>(), pods, "nothing changes while the other node is full");
    assert_eq!(cluster.get::<Deployment>("default", "web").status.as_ref().unwrap().replicas, Some(2));
    assert_eq!(start_pending(&mut cluster, "birch"), "amber birch");
}

#[test]
fn an_extra_pod_that_fails_is_tried_again_much_later_and_a_rollout_removes_it() {
    let mut cluster = cluster_with_web(2);
    add_node(&mut cluster, "birch", json!({}));
    settle(&mut cluster);
    let extra = |cluster: &SimulatedCluster| {
        let pod = cluster.list::<Pod>().into_iter().find(|pod| !is_ready(pod));
        pod.unwrap().name().to_owned()
    };
    let first = extra(&cluster);
    cluster.report::<Pod>("default", &first, |pod| {
        pod.status.get_or_insert_default().phase = Some("Failed".into());
    });
    settle(&mut cluster);
    assert_eq!(extra(&cluster), first);
    cluster.advance(300);
    assert_eq!(settle(&mut cluster), "- amber amber");
    let second = extra(&cluster);
    assert_ne!(second, first);

    cluster.edit::<Deployment>("default", "web", |web| web.spec.template = template("web", "hello:2"));
    assert_eq!(settle(&mut cluster), "- amber amber");
    assert!(cluster.find::<Pod>("default", &second).is_none());
}

#[test]
fn there_is_a_budget_only_where_a_drain_can_end() {
    let mut cluster = cluster_with_web(2);
    assert_eq!(budgets(&cluster), [""; 0], "one node");
    add_node(&mut cluster, "birch", json!({ "unschedulable": true }));
    settle(&mut cluster);
    assert_eq!(budgets(&cluster), ["web"]);
    scale(&mut cluster, 1);
    assert_eq!(budgets(&cluster), [""; 0], "one replica");
    scale(&mut cluster, 2);
    assert_eq!(budgets(&cluster), ["web"]);
    let spec = json!({ "selector": selector("web"), "maxUnavailable": 1 });
    add::<PodDisruptionBudget>(&mut cluster, json!({ "metadata": named("mine"), "spec": spec }));
    settle(&mut cluster);
    assert_eq!(budgets(&cluster), ["mine"]);
}

#[test]
fn a_budget_that_an_operator_has_given_to_the_deployment_stays() {
    let mut cluster = cluster_with_web(2);
    let owner = naru_model::owner::controller_reference(&*cluster.get::<Deployment>("default", "web"));
    let metadata = json!({ "name": "web", "namespace": "default", "ownerReferences": [owner] });
    let spec = json!({ "selector": selector("web"), "maxUnavailable": 1 });
    add::<PodDisruptionBudget>(&mut cluster, json!({ "metadata": metadata, "spec": spec }));
    settle(&mut cluster);
    assert_eq!(budgets(&cluster), ["web"]);
}
