//! Pods of a higher priority take the place of others, on a node whose extended resource is used up.

use naru_tests::Cluster;
use serde_json::json;

const DONGLES: &str = ".status.allocatable['example.com/dongle']";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_preempts_the_one_that_no_disruption_budget_protects() {
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    let kubectl = cluster.kubectl();
    let set_dongles = |count: Option<&str>| {
        let patch = json!({"status": {"capacity": {"example.com/dongle": count}}}).to_string();
        kubectl.run(&["patch", "node/naru", "--subresource=status", "-p", &patch]).ok();
    };
    set_dongles(Some("2"));
    kubectl.eventually_is("node/naru", DONGLES, "2").await;
    let create = |name: &str, class: &str| {
        let container =
            json!({"name": "web", "image": "hello:v1", "resources": {"limits": {"example.com/dongle": 1}}});
        // The finalizer keeps a victim visible.
        let metadata = json!({"name": name, "labels": {"app": name}, "finalizers": ["example.com/test"]});
        let spec = json!({"priorityClassName": class, "containers": [container]});
        kubectl.apply(
            &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string(),
        );
    };
    for (name, value) in [("protected", "--value=1"), ("ordinary", "--value=2")] {
        kubectl.run(&["create", "priorityclass", name, value]).ok();
        create(name, name);
        kubectl.eventually_field(name, ".status.phase", "Running").await;
    }
    kubectl.run(&["create", "pdb", "protected", "--selector=app=protected", "--min-available=1"]).ok();
    kubectl.run(&["create", "priorityclass", "urgent", "--value=100"]).ok();

    create("urgent", "urgent");
    kubectl.eventually_field("urgent", ".status.phase", "Running").await;
    assert_eq!(kubectl.pod_field("urgent", ".status.nominatedNodeName"), "");
    let reason = ".status.conditions[?(@.type==\"DisruptionTarget\")].reason";
    assert_eq!(kubectl.pod_field("ordinary", reason), "PreemptionByScheduler");
    kubectl.eventually_event("ordinary", "Preempted: Preempted by pod").await;
    assert_eq!(kubectl.pod_field("protected", ".metadata.deletionTimestamp"), "");

    set_dongles(None);
    kubectl.eventually_is("node/naru", DONGLES, "").await;
}
