//! One task of a process panics, and the cluster keeps running: the task is named in the log, counted, and restarted.

use naru_tests::{Cluster, Options, eventually, web};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_survives_panics_in_its_parts() {
    let cluster = Cluster::start_with(Options { may_fail: true, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.apply(&web(1));
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let ip = kubectl.run(&["get", "svc", "web", "-o", "jsonpath={.spec.clusterIP}"]).ok();
    let answers = async || {
        let answer = cluster.http().get(format!("http://{ip}/")).send().await;
        answer.and_then(|answer| answer.error_for_status()).map(drop).map_err(|error| format!("{error:?}"))
    };
    let pods =
        || kubectl.run(&["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].metadata.uid}"]).ok();

    // Tasks of the control plane. Each of them must still do its work for a new pod.
    let parts = ["scheduler", "replicaset-controller", "watch hub"];
    for (part, replicas) in parts.into_iter().zip(["2", "3", "4"]) {
        cluster.fail(part).await;
        kubectl.run(&["scale", "deploy/web", "--replicas", replicas]).ok();
        kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    }
    // Tasks of the node: its pods keep running, the service responds, and a deleted pod is removed.
    let before = pods();
    for part in ["pod worker", "pod manager", "service proxy"] {
        cluster.fail(part).await;
        eventually("the service answers", answers).await;
    }
    assert_eq!(pods(), before, "the same pods");
    kubectl.run(&["delete", "pods", "-l", "app=web", "--timeout=60s"]).ok();
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    eventually("the service answers", answers).await;

    for (path, parts) in [
        ("/metrics", &parts[..]),
        ("/api/v1/nodes/naru/proxy/metrics", &["pod worker", "pod manager", "service proxy"][..]),
    ] {
        let page = kubectl.run(&["get", "--raw", path]).ok();
        for part in parts {
            let line = format!("naru_part_failures_total{{part=\"{part}\"");
            let line =
                page.lines().find(|of| of.starts_with(&line)).unwrap_or_else(|| panic!("{line} in {page}"));
            assert!(line.ends_with(" 1"), "{line}");
        }
    }
    kubectl.run(&["get", "--raw", "/livez"]).ok();
    for part in parts {
        assert!(cluster.log().contains(&format!("part=\"{part}\"")), "{part} in {}", cluster.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failure_of_the_store_ends_the_server_with_an_error() {
    let mut cluster = Cluster::start_with(Options { may_fail: true, ..Options::default() });
    cluster.fail("store").await;
    assert_eq!(cluster.ended().await, 1);
    assert!(
        cluster.log().contains("naru: the control plane cannot go on: store failed"),
        "{}",
        cluster.log()
    );
}
