//! A node that loses power, and is back before the control plane counts it as lost.

use naru_tests::{eventually, hosts::Network, linux::run, web};

use super::nodes_are_ready;

#[tokio::test]
async fn a_node_wakes_workloads_at_new_addresses_after_a_quick_reboot() {
    let mut network = Network::start();
    let (mut server, mut node) = (network.host("amber"), network.host("birch"));
    // If the node counted as lost, the control plane would reconnect for that reason.
    server.serve(&["--node-monitor-grace-period", "600"]).await;
    server.import_samples(&["hello"]);
    node.join_as_node(&server.url(), &server.token("node"));
    let kubectl = server.kubectl();
    nodes_are_ready(&kubectl, 1).await;
    kubectl.apply(&web(0));
    kubectl.run(&["annotate", "deployment/web", "autoscaling.naru.dev/idle-timeout=1h"]).ok();
    let service = kubectl.field("service/web", ".spec.clusterIP");
    // As on a node that has run for a while, only the pod's own start is still to be written.
    run("sync", &["--file-system", &node.dir().display().to_string()]);
    eventually("a request wakes the workload", async || node.get(&service)).await;
    let address = || {
        kubectl.run(&["rollout", "status", "deployment/web"]).ok();
        kubectl.field("pods", ".items[0].status.podIP")
    };
    let earlier_address = address();
    kubectl.run(&["scale", "deployment/web", "--replicas=0"]).ok();
    kubectl.run(&["wait", "--for=delete", "pods", "--selector=app=web", "--timeout=60s"]).ok();

    // With the cable in place, the kernel would close the connections of the killed processes.
    node.unplug();
    node.crash();
    assert_eq!(kubectl.field("deployment/web", ".spec.replicas"), "0");
    node.boot();
    node.start_again("node");
    eventually("a request wakes the workload after the reboot", async || node.get(&service)).await;
    assert_ne!(address(), earlier_address, "other nodes may still send the old pod's requests there");
}
