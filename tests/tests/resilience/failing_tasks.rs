//! One task of a process panics, and the cluster keeps running: the task is named in the log, counted, and restarted.

use naru_tests::{Cluster, Options, eventually, web};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_survives_panics_in_its_tasks() {
    naru_test_needs::privileged_ports();
    let cluster = Cluster::start_with(Options { may_fail: true, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.apply(&web(1));
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let ip = kubectl.field("svc/web", ".spec.clusterIP");
    let responds = async || {
        let response = cluster.http().get(format!("http://{ip}/")).send().await;
        response
            .and_then(|response| response.error_for_status())
            .map(drop)
            .map_err(|error| format!("{error:?}"))
    };
    let pods =
        || kubectl.run(&["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].metadata.uid}"]).ok();

    // Tasks of the control plane. Each of them must still do its work for a new pod.
    let tasks = ["scheduler", "replicaset-controller", "watch hub"];
    for (task, replicas) in tasks.into_iter().zip(["2", "3", "4"]) {
        cluster.fail(task).await;
        kubectl.run(&["scale", "deploy/web", "--replicas", replicas]).ok();
        kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    }
    // Tasks of the node: its pods keep running, the service responds, and a deleted pod is removed.
    let before = pods();
    for task in ["pod worker", "pod manager", "service proxy"] {
        cluster.fail(task).await;
        eventually("the service responds", responds).await;
    }
    assert_eq!(pods(), before, "the same pods");
    kubectl.run(&["delete", "pods", "-l", "app=web", "--timeout=60s"]).ok();
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    eventually("the service responds", responds).await;

    for (path, tasks) in [
        ("/metrics", &tasks[..]),
        ("/api/v1/nodes/naru/proxy/metrics", &["pod worker", "pod manager", "service proxy"][..]),
    ] {
        let page = kubectl.run(&["get", "--raw", path]).ok();
        for task in tasks {
            let line = format!("naru_task_failures_total{{task=\"{task}\"");
            let line = page
                .lines()
                .find(|candidate| candidate.starts_with(&line))
                .unwrap_or_else(|| panic!("{line} in {page}"));
            assert!(line.ends_with(" 1"), "{line}");
        }
    }
    kubectl.run(&["get", "--raw", "/livez"]).ok();
    for task in tasks {
        assert!(cluster.log().contains(&format!("task=\"{task}\"")), "{task} in {}", cluster.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failure_of_the_store_stops_the_server_with_an_error() {
    let mut cluster = Cluster::start_with(Options { may_fail: true, ..Options::default() });
    cluster.fail("store").await;
    assert_eq!(cluster.exited().await, 1);
    assert!(
        cluster.log().contains("naru: the control plane cannot go on: store failed"),
        "{}",
        cluster.log()
    );
}
