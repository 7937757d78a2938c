//! Kubernetes' own kubelet as a client of `naru runtime`.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Stdio};

use naru_tests::{
    CommandOutput, Kubectl, eventually,
    kubelet::{Kubelet, NODE, checkpoint_tool},
    linux::{LinuxCluster, get, image, leftovers, own_mounts, run},
};
use nix::mount::MsFlags;
use serde_json::{Value, json};

use crate::{create_pod, in_pod, ready};

#[tokio::test]
async fn a_stock_kubelet_runs_both_kinds_of_containers() {
    naru_tests::needs_tools(&["kubelet", "checkpoints/checkpointctl"]);
    naru_test_needs::file("/usr/lib/cni/bridge");
    own_mounts(MsFlags::MS_SHARED);
    // The cluster chooses its addresses at random, and must not take those of the kubelet's host.
    let route = |verb| drop(run("ip", &["route", verb, "10.4.0.0/14", "dev", "lo"]));
    let linux = LinuxCluster::start_with(&["--node-api-port=10260"], |_| route("add")).await;
    route("delete");
    let (cluster, kubectl) = (&linux.cluster, linux.cluster.kubectl());
    cluster.import_samples(&["hello", "guest-front", "worker"]);
    for name in ["guest-front", "worker"] {
        cluster.naru(&["image", "push", &format!("{name}:v1"), &image(name)]).ok();
    }
    let name_server = kubectl.field("node/naru", ".status.addresses[0].address");
    let mut kubelet = Kubelet::join(cluster, &name_server).await;
    create_pods(&kubectl);

    ready(&kubectl, "mixed");
    the_guest_reaches_a_service_by_name(&kubectl).await;
    streams_work(&kubectl).await;
    kubectl.eventually_field("job", ".status.phase", "Succeeded").await;
    assert!(kubectl.run(&["logs", "job"]).ok().contains("168"));
    a_container_is_resized(&kubectl, &kubelet).await;
    usage_is_reported(&kubectl).await;
    a_linux_container_has_checkpoints(&kubectl).await;
    let routes = run("ip", &["route", "show", "table", "all"]);
    assert!(!routes.contains("10.4.0.0/"), "the runtime has claimed the host's network: {routes}");
    kubectl.eventually_field("greedy", ".status.reason", "Evicted").await;

    // As if the runtime was killed during a checkpoint.
    let id = kubectl.pod_field("saved", ".status.containerStatuses[0].containerID").replace("naru://", "");
    let work = kubelet.dir.join(format!("runtime/linux/containers/containers/{id}/checkpoint-work-1-1"));
    fs::create_dir(&work).expect("a directory");
    kubelet.restart_runtime();
    let restarts = |name| format!(".status.containerStatuses[?(@.name=='{name}')].restartCount");
    kubectl.eventually_field("mixed", &restarts("front"), "1").await;
    assert_eq!(kubectl.pod_field("mixed", &restarts("main")), "0");
    assert!(!work.exists());
    the_guest_reaches_a_service_by_name(&kubectl).await;

    kubectl.run(&["delete", "pods", "--all"]).ok();
    eventually("nothing is left of the pods", async || {
        let mut left = leftovers(&kubelet.dir.join("runtime"));
        left.retain(|line| !line.starts_with("machine ") && !line.starts_with("pods "));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:#?}")) }
    })
    .await;
}

/// Creates `back` on Naru's own node, and all other pods on the kubelet's node.
fn create_pods(kubectl: &Kubectl) {
    let on_naru = r#"--overrides={"spec": {"nodeName": "naru"}}"#;
    kubectl.run(&["run", "back", "--image=hello:v1", "--port=8080", "--expose", on_naru]).ok();
    let main = json!({
        "name": "main",
        "image": image("busybox"),
        "command": ["sh", "-c", "echo started; exec sleep 1000"],
        "resources": {"limits": {"cpu": "200m", "memory": "64Mi"}},
    });
    let front = json!({
        "name": "front",
        "image": image("guest-front"),
        "env": [{"name": "BACK_URL", "value": "back:8080"}],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
    });
    create_pod(kubectl, "mixed", &json!({"nodeName": NODE, "containers": [main, front]}), &json!({}));
    let job = json!({"image": image("worker"), "command": null, "args": ["primes", "1000"]});
    create_pod(kubectl, "job", &json!({"nodeName": NODE, "restartPolicy": "Never"}), &job);
    let greedy = json!({
        "command": ["sh", "-c", "head -c 4000000 /dev/zero > /file; exec sleep 1000"],
        "resources": {"limits": {"ephemeral-storage": "1Mi"}},
    });
    create_pod(kubectl, "greedy", &json!({"nodeName": NODE}), &greedy);
    // On Linux 7, criu saves sockets and other network namespaces than its own only from version 4.2 on.
    let saved = json!({
        "command": ["sh", "-c", "echo news > /tmp/new; rm /bin/vi; sleep 1234 & exec sleep 1000"],
        "env": [{"name": "SECRET", "value": "only-in-memory"}],
        "startupProbe": {"exec": {"command": ["test", "!", "-e", "/bin/vi"]}, "periodSeconds": 1, "failureThreshold": 60},
    });
    create_pod(kubectl, "saved", &json!({"nodeName": NODE, "hostNetwork": true}), &saved);
}

async fn the_guest_reaches_a_service_by_name(kubectl: &Kubectl) {
    eventually("the front has a response of the back", async || {
        let response = kubectl.run(&["exec", "mixed", "-c", "main", "--", "wget", "-qO-", "127.0.0.1:8080"]);
        if response.stdout.contains("Hello from WebAssembly") { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
}

async fn streams_work(kubectl: &Kubectl) {
    assert_eq!(kubectl.run(&["logs", "mixed", "-c", "main"]).ok(), "started\n");
    assert_eq!(kubectl.run_with(&["exec", "-i", "mixed", "-c", "main", "--", "cat"], "echo").ok(), "echo");
    let mut forward = kubectl
        .command(&["port-forward", "mixed", "8071:8080"])
        .stdout(Stdio::null())
        .spawn()
        .expect("kubectl starts");
    let connect = async || std::net::TcpStream::connect("127.0.0.1:8071");
    eventually("the port is forwarded", connect).await;
    let response = std::panic::catch_unwind(|| get("127.0.0.1:8071"));
    forward.kill().and_then(|()| forward.wait()).expect("kubectl exits");
    assert!(response.expect("a response").contains("Hello from WebAssembly"));
}

/// The limits of `main` do not become pod-level limits, because `front` has none.
async fn a_container_is_resized(kubectl: &Kubectl, kubelet: &Kubelet) {
    let patch = json!({"spec": {"containers": [{"name": "main", "resources": {"limits": {"cpu": "400m"}}}]}});
    kubectl.run(&["patch", "pod", "mixed", "--subresource=resize", "-p", &patch.to_string()]).ok();
    let limit = ".status.containerStatuses[?(@.name=='main')].resources.limits.cpu";
    kubectl.eventually_field("mixed", limit, "400m").await;
    assert!(in_pod(kubectl, "mixed", "cat /proc/self/cgroup").contains(&kubelet.cgroup));
}

async fn usage_is_reported(kubectl: &Kubectl) {
    let node_metrics =
        |path: &str| kubectl.run(&["get", "--raw", &format!("/api/v1/nodes/{NODE}/proxy/{path}")]).ok();
    let value = |metrics: &str, name: &str, label: &str| {
        let pod_lines = metrics.lines().filter(|line| line.contains("pod=\"mixed\"") && line.contains(label));
        let mut values =
            pod_lines.filter_map(|line| line.strip_prefix(name)?.split_once("} ")?.1.split(' ').next());
        values.next()?.parse::<f64>().ok().map(|value| value as u64)
    };
    let main = "container=\"main\"";
    let metrics = eventually("the container's files are measured", async || {
        let metrics = node_metrics("metrics/cadvisor");
        if value(&metrics, "container_fs_usage_bytes", main).is_some() { Ok(metrics) } else { Err(metrics) }
    })
    .await;
    assert_eq!(value(&metrics, "container_spec_memory_limit_bytes", main), Some(64 << 20), "{metrics}");
    assert_eq!(value(&metrics, "container_spec_cpu_quota", main), Some(40_000), "{metrics}");
    for (name, label) in [
        ("container_memory_working_set_bytes", main),
        ("container_threads", main),
        ("container_start_time_seconds", "container=\"front\""),
        ("container_network_receive_bytes_total", "interface=\"eth0\""),
    ] {
        assert!(value(&metrics, name, label) > Some(0), "{name}: {metrics}");
    }
    let summary: Value = serde_json::from_str(&node_metrics("stats/summary")).expect("JSON");
    let mut pods = summary["pods"].as_array().expect("pods").iter();
    let pod = pods.find(|pod| pod["podRef"]["name"] == "mixed").expect("the pod");
    for path in ["/memory/workingSetBytes", "/network/rxBytes", "/process_stats/process_count"] {
        assert!(pod.pointer(path).and_then(Value::as_u64) > Some(0), "{path}: {pod}");
    }
}

fn checkpoint(kubectl: &Kubectl, container: &str) -> CommandOutput {
    let path = format!("/api/v1/nodes/{NODE}/proxy/checkpoint/default/{container}");
    kubectl.run_with(&["create", "--raw", &path, "-f", "-"], "")
}

async fn a_linux_container_has_checkpoints(kubectl: &Kubectl) {
    let error = checkpoint(kubectl, "mixed/front").refused();
    assert!(error.contains("only Linux containers have checkpoints"), "{error}");

    kubectl.eventually_field("saved", ".status.containerStatuses[0].ready", "true").await;
    let response: Value = serde_json::from_str(&checkpoint(kubectl, "saved/main").ok()).expect("JSON");
    let archive = response["items"][0].as_str().expect("a path");
    assert_eq!(fs::metadata(archive).expect("an archive").permissions().mode() & 0o777, 0o600);
    let reader = checkpoint_tool("checkpointctl");
    let report = run(&reader.to_string_lossy(), &["inspect", "--ps-tree-env", archive]);
    for expected in [&*image("busybox"), "sleep", "SECRET=only-in-memory"] {
        assert!(report.contains(expected), "{expected}: {report}");
    }
    let changes = run("sh", &["-c", "tar -xOf \"$0\" rootfs-diff.tar | tar -t", archive]);
    assert!(changes.contains("tmp/new\n") && changes.contains("bin/.wh.vi\n"), "{changes}");
    assert!(in_pod(kubectl, "saved", "ps").contains("sleep 1234"), "the container goes on");

    fs::remove_file(archive).expect("the archive");
    in_pod(kubectl, "saved", "truncate -s 8000G /sparse");
    let error = checkpoint(kubectl, "saved/main").refused();
    assert!(error.contains("more than half of the free space"), "{error}");
    assert!(fs::read_dir("/var/lib/kubelet/checkpoints").expect("a directory").next().is_none());
}
