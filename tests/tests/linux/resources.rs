//! The cgroups of pods and of their QoS classes, and what changes them.

use std::{fs, path::Path};

use naru_tests::{
    Kubectl, eventually,
    linux::{LinuxCluster, image, leaves_nothing},
};
use serde_json::{Value, json};

use crate::{in_pod, start_pod};

#[tokio::test]
async fn cgroups_follow_the_requests_and_limits_of_pods() {
    let linux = LinuxCluster::start().await;
    let kubectl = linux.cluster.kubectl();
    resizes_reach_the_pod(&kubectl).await;
    limits_of_the_pod_hold_for_its_containers(&kubectl);
    classes_have_weights_and_oom_scores(&kubectl).await;
    processes_and_files_are_limited(&kubectl);
    kubectl.run(&["delete", "pods", "--all"]).ok();
    leaves_nothing(&kubectl, linux.cluster.temp_dir()).await;
}

/// A Burstable container that requests half of its CPU limit.
fn sized(millis: u32, mebibytes: u32) -> Value {
    let memory = format!("{mebibytes}Mi");
    json!({
        "requests": {"cpu": format!("{}m", millis / 2), "memory": memory},
        "limits": {"cpu": format!("{millis}m"), "memory": memory},
    })
}

async fn resizes_reach_the_pod(kubectl: &Kubectl) {
    let sidecar = json!({
        "name": "side", "image": image("busybox"), "command": ["sleep", "1000"], "restartPolicy": "Always",
        "resources": sized(250, 20),
        "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}],
    });
    start_pod(
        kubectl,
        "resized",
        &json!({"initContainers": [sidecar]}),
        &json!({"resources": sized(250, 20)}),
    );
    let pod = format!("naru/burstable/pod{}", kubectl.pod_field("resized", ".metadata.uid"));
    let has = async |millis: u64, mebibytes: u64| {
        let expected = [weight(millis / 2 * 1024 / 1000), millis * 100, mebibytes << 20].map(Some);
        eventually(&format!("the pod's cgroup has {expected:?}"), async || {
            let quota = number("cpu", &pod, ["cpu.cfs_quota_us", "cpu.max"]);
            let found =
                [weight_of(&pod), quota, number("memory", &pod, ["memory.limit_in_bytes", "memory.max"])];
            if found == expected { Ok(()) } else { Err(format!("{found:?}: {}", kubectl.events("resized"))) }
        })
        .await;
    };
    let resize = |side: Value, main: Value| {
        let spec = json!({
            "initContainers": [{"name": "side", "resources": side}],
            "containers": [{"name": "main", "resources": main}],
        });
        kubectl
            .run(&[
                "patch",
                "pod",
                "resized",
                "--subresource=resize",
                "-p",
                &json!({"spec": spec}).to_string(),
            ])
            .ok();
    };
    has(500, 40).await;
    resize(sized(750, 20), sized(750, 200));
    has(1500, 220).await;
    kubectl.eventually_event("resized", "ResizeCompleted").await;
    in_pod(kubectl, "resized", "dd if=/dev/zero of=/dev/null bs=100M count=1");
    // The new quota of the pod is below the old one of each container.
    resize(sized(250, 20), sized(250, 30));
    has(500, 50).await;
    // The sidecar is restarted to resize its memory.
    resize(sized(1000, 100), sized(250, 30));
    has(1250, 130).await;
    kubectl.eventually_field("resized", ".status.initContainerStatuses[0].restartCount", "1").await;
    assert_eq!(kubectl.pod_field("resized", ".status.containerStatuses[0].restartCount"), "0");
}

fn limits_of_the_pod_hold_for_its_containers(kubectl: &Kubectl) {
    let limit = json!({"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}});
    let main = json!({"env": [{"name": "LIMIT", "valueFrom": limit}]});
    start_pod(kubectl, "whole", &json!({"resources": sized(250, 30)}), &main);
    let pod = format!("naru/burstable/pod{}", kubectl.pod_field("whole", ".metadata.uid"));
    assert_eq!(number("memory", &pod, ["memory.limit_in_bytes", "memory.max"]), Some(30 << 20));
    let script = "echo $LIMIT; cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes";
    assert_eq!(in_pod(kubectl, "whole", script), format!("30\n{}\n", 30 << 20));
}

async fn classes_have_weights_and_oom_scores(kubectl: &Kubectl) {
    start_pod(kubectl, "modest", &json!({}), &json!({}));
    let limits = json!({"limits": {"cpu": "200m", "memory": "20Mi"}});
    start_pod(kubectl, "guaranteed", &json!({}), &json!({"resources": limits}));
    let score =
        |pod| in_pod(kubectl, pod, "cat /proc/1/oom_score_adj").trim().parse::<i32>().expect("a number");
    assert_eq!(score("modest"), 1000);
    assert!((900..1000).contains(&score("resized")), "{}", score("resized"));
    // Without the privilege to lower the OOM score, the container gets this process's score.
    let own =
        fs::read_to_string("/proc/self/oom_score_adj").expect("a score").trim().parse().expect("a number");
    assert!([-997, own].contains(&score("guaranteed")), "{}", score("guaranteed"));

    assert_eq!(weight_of("naru/besteffort"), Some(weight(2)));
    // The pods of other tests count, too.
    eventually("Burstable pods together weigh as much as they request", async || {
        let pods = fs::read_dir(dir("cpu", "naru/burstable")).expect("the class").flatten();
        let sum =
            pods.filter_map(|pod| weight_of(&format!("naru/burstable/{}", pod.file_name().display()))).sum();
        let found = weight_of("naru/burstable");
        if found == Some(sum) { Ok(()) } else { Err(format!("{found:?}, not {sum}")) }
    })
    .await;
}

fn processes_and_files_are_limited(kubectl: &Kubectl) {
    let host_limit = fs::read_to_string("/proc/sys/kernel/pid_max").expect("a limit");
    let pods_limit = number("pids", "naru", ["pids.max"; 2]).expect("all pods have a limit");
    assert!(pods_limit < host_limit.trim().parse().expect("a number"), "{pods_limit}");
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    let files = own.unwrap_or(u64::MAX).min(1 << 20);
    assert_eq!(in_pod(kubectl, "modest", "ulimit -Sn; ulimit -Hn"), format!("{files}\n{files}\n"));
}

fn is_v2() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

fn dir(controller: &str, cgroup: &str) -> String {
    format!("/sys/fs/cgroup/{}/{cgroup}", if is_v2() { "." } else { controller })
}

/// The number in a cgroup file, whose name differs between versions 1 and 2.
fn number(controller: &str, cgroup: &str, names: [&str; 2]) -> Option<u64> {
    let text = fs::read_to_string(format!("{}/{}", dir(controller, cgroup), names[usize::from(is_v2())]));
    text.ok()?.split_whitespace().next()?.parse().ok()
}

fn weight_of(cgroup: &str) -> Option<u64> {
    number("cpu", cgroup, ["cpu.shares", "cpu.weight"])
}

/// CPU shares as this host's cgroups show them.
fn weight(shares: u64) -> u64 {
    if is_v2() { 1 + (shares - 2) * 9999 / 262_142 } else { shares }
}
