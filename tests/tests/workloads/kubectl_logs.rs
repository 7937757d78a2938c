//! `kubectl logs` of wasm containers, with stock kubectl of two versions.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use naru_tests::{Cluster, Kubectl, Namespace, eventually};

fn pod(name: &str, restart: &str, args: &[&str]) -> String {
    format!(
        "\
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: {restart}
  containers:
  - name: worker
    image: worker:v1
    args: {args:?}
"
    )
}

fn finished(kubectl: &Kubectl, name: &str) {
    kubectl
        .run(&["wait", "--for=jsonpath={.status.phase}=Succeeded", &format!("pod/{name}"), "--timeout=60s"])
        .ok();
}

#[test]
fn kubectl_logs_supports_tail_since_and_timestamps() {
    let namespace = Namespace::create();
    namespace.import_samples(&["worker"]);
    for (kubectl, name) in namespace.kubectls().iter().zip(["old", "new"]) {
        kubectl.apply(&pod(name, "Never", &["primes", "100"]));
        finished(kubectl, name);
        let logs = |args: &[&str]| kubectl.run(&[&["logs", name], args].concat()).ok();
        assert_eq!(logs(&[]), "counting primes below 100\nthere are 25\n");
        assert_eq!(logs(&["--tail=1"]), "there are 25\n");
        assert_eq!(logs(&["--since=1h"]), "counting primes below 100\nthere are 25\n");
        assert_eq!(logs(&["--limit-bytes=8"]), "counting");
        let stamped = logs(&["--timestamps"]);
        for line in stamped.lines() {
            let (time, _) = line.split_once(' ').expect("a time and a text");
            time.parse::<jiff::Timestamp>().unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        assert_eq!(logs(&["-c", "worker", "--tail=1"]), "there are 25\n");
        let refused = kubectl.run(&["logs", name, "-c", "nope"]).refused();
        assert!(refused.contains("container nope is not valid for pod"), "{refused}");
        assert!(kubectl.run(&["logs", "nobody"]).refused().contains("pods \"nobody\" not found"));
    }
}

#[test]
fn logs_are_followed_until_the_container_exits() {
    let namespace = Namespace::create();
    namespace.import_samples(&["worker"]);
    for (kubectl, name) in namespace.kubectls().iter().zip(["old", "new"]) {
        kubectl.apply(&pod(name, "Never", &["tick", "4"]));
        kubectl
            .run(&["wait", "--for=jsonpath={.status.phase}=Running", &format!("pod/{name}"), "--timeout=60s"])
            .ok();
        let mut follow = kubectl.command(&["logs", "-f", name]).stdout(Stdio::piped()).spawn().unwrap();
        let lines: Vec<String> =
            BufReader::new(follow.stdout.take().unwrap()).lines().map(|line| line.unwrap()).collect();
        assert_eq!(lines, ["tick 1", "tick 2", "tick 3", "tick 4"]);
        assert!(follow.wait().unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_previous_container_can_still_be_read() {
    let namespace = Namespace::create();
    namespace.import_samples(&["worker"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(&pod("crash", "Always", &["exit", "7"]));
    eventually("the container was restarted", async || {
        let path = "jsonpath={.status.containerStatuses[0].restartCount}";
        let restarts = kubectl.run(&["get", "pod", "crash", "-o", path]).ok();
        if restarts.parse::<u32>().is_ok_and(|restarts| restarts >= 1) { Ok(()) } else { Err(restarts) }
    })
    .await;
    for kubectl in namespace.kubectls() {
        assert_eq!(kubectl.run(&["logs", "--previous", "crash"]).ok(), "leaving with exit code 7\n");
    }
    eventually("the pod is said to crash", async || {
        let pods = kubectl.run(&["get", "pods", "crash", "--no-headers"]).ok();
        if pods.contains("CrashLoopBackOff") { Ok(()) } else { Err(pods) }
    })
    .await;
    let code = "jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode} \
                {.status.containerStatuses[0].lastState.terminated.reason}";
    assert_eq!(kubectl.run(&["get", "pod", "crash", "-o", code]).ok(), "7 Error");
    let described = kubectl.run(&["describe", "pod", "crash"]).ok();
    assert!(described.contains("Back-off restarting failed container worker in pod crash"), "{described}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_from_before_a_restart_of_the_cluster_can_still_be_read() {
    let mut cluster = Cluster::start();
    cluster.import_samples(&["worker"]);
    let kubectl = cluster.kubectl();
    kubectl.apply(&pod("done", "Never", &["primes", "100"]));
    kubectl.apply(&pod("ticks", "Always", &["tick", "600"]));
    finished(&kubectl, "done");
    eventually("it ticks", async || {
        let log = kubectl.run(&["logs", "ticks"]).stdout;
        if log.starts_with("tick 1\n") { Ok(()) } else { Err(log) }
    })
    .await;
    cluster.stop();
    cluster.up();
    assert_eq!(kubectl.run(&["logs", "done"]).ok(), "counting primes below 100\nthere are 25\n");
    kubectl.eventually_field("ticks", ".status.containerStatuses[0].restartCount", "1").await;
    kubectl.run(&["wait", "--for=condition=Ready", "pod/ticks", "--timeout=60s"]).ok();
    assert!(kubectl.run(&["logs", "--previous", "ticks"]).ok().starts_with("tick 1\n"));
}

#[test]
fn a_pod_is_deleted_with_and_without_grace() {
    let namespace = Namespace::create();
    namespace.import_samples(&["worker"]);
    for (kubectl, name) in namespace.kubectls().iter().zip(["old", "new"]) {
        let running = |name: &str| {
            kubectl.apply(&pod(name, "Never", &["tick", "600"]));
            kubectl
                .run(&[
                    "wait",
                    "--for=jsonpath={.status.phase}=Running",
                    &format!("pod/{name}"),
                    "--timeout=60s",
                ])
                .ok();
        };
        running(name);
        kubectl.run(&["delete", "pod", name, "--grace-period=1", "--wait", "--timeout=60s"]).ok();
        assert!(kubectl.run(&["get", "pod", name]).refused().contains("NotFound"));
        running(name);
        let forced = kubectl.run(&["delete", "pod", name, "--grace-period=0", "--force"]);
        assert!(forced.clone().ok().contains("force deleted"), "{forced:?}");
        assert!(kubectl.run(&["get", "pod", name]).refused().contains("NotFound"));
    }
}
