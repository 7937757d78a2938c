//! The log of a Linux application on the node's disk.

use std::fs;

use naru_tests::{
    eventually,
    linux::{LinuxCluster, get, image},
};

#[tokio::test]
async fn lines_are_archived_once_across_runtimes_and_without_health_checks() {
    let linux = LinuxCluster::start().await;
    let (cluster, kubectl) = (&linux.cluster, linux.cluster.kubectl());
    cluster
        .naru(&["deploy", &image("nginx"), "--name", "web", "--port", "80", "--health-path", "/index.html"])
        .ok();
    let address = kubectl
        .run(&[
            "get",
            "endpointslices",
            "-l",
            "kubernetes.io/service-name=web",
            "-o",
            "jsonpath={..endpoints[?(@.conditions.ready==true)].addresses[0]}",
        ])
        .ok();
    let runtime = cluster.data_dir().join("nodes/naru/runtime");
    // Reads the files, since a query would itself make the node collect the lines.
    let visit = async |query: &str| {
        get(&format!("http://{address}/?{query}"));
        eventually("the line is on disk", async || {
            let files =
                fs::read_dir(runtime.join("log-archive/default/deployment.web")).into_iter().flatten();
            let records: String =
                files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
            if records.contains(query) { Ok(()) } else { Err(records) }
        })
        .await;
    };
    visit("first-visit").await;
    assert!(kubectl.run(&["logs", "deploy/web"]).ok().contains("GET /index.html"));
    let pid = fs::read_to_string(runtime.join("runtime.pid")).unwrap().trim().parse().unwrap();
    naru_tests::signal(pid, rustix::process::Signal::KILL);
    visit("second-visit").await;

    eventually("the log has each visit once, and no other request", async || {
        let log = cluster.naru(&["logs", "web", "--since", "1h"]).ok();
        let requests: Vec<_> =
            log.lines().filter(|line| line.starts_with("[v1] ") && line.contains("GET ")).collect();
        let is_expected =
            matches!(requests[..], [first, second] if first.contains("first-") && second.contains("second-"));
        if is_expected { Ok(()) } else { Err(log) }
    })
    .await;
}
