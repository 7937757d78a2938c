//! Nodes that run out of memory. A cgroup with a limit stands for a small host.

use std::fs;

use naru_tests::{Cluster, DEADLINE, Kubectl, Options, guest, memory_cgroup::MemoryCgroup};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

const HOST_MIB: u64 = 1024;

/// A cgroup with a memory limit of [`HOST_MIB`]. It must be dropped after its cluster.
struct SmallHost(MemoryCgroup);

impl SmallHost {
    fn new() -> Self {
        Self(MemoryCgroup::new(HOST_MIB))
    }

    /// Waits until processes use less than this. The memory of a killed guest is freed after its container has exited.
    async fn uses_less_than(&self, mebibytes: u64) {
        naru_tests::eventually("memory is freed", async || {
            let stat = fs::read_to_string(self.0.path().join("memory.stat")).expect("the cgroup exists");
            let bytes =
                stat.lines().find_map(|line| line.strip_prefix("rss ").or(line.strip_prefix("anon ")));
            let used = bytes.and_then(|bytes| bytes.parse::<u64>().ok()).expect("a number") >> 20;
            if used < mebibytes { Ok(()) } else { Err(format!("{used} MiB are in use")) }
        })
        .await;
    }

    /// Starts a cluster on this host, with a Guaranteed pod `till`.
    fn cluster(&self, args: &[&str]) -> Cluster {
        let enter = format!(r#"echo $$ >{}/cgroup.procs && exec "$@""#, self.0.path().display());
        let wrapper = ["sh", "-c", &enter, "sh"].map(String::from).into();
        let args = args.iter().map(ToString::to_string).collect();
        let cluster = Cluster::start_with(Options { wrapper, args, ..Options::default() });
        cluster.import(&guest("service02"), "service:v1");
        let resources = json!({"limits": {"cpu": "500m", "memory": "32Mi"}});
        start(&cluster.kubectl(), "till", &json!({}), &json!({"resources": resources}));
        cluster
    }
}

/// Starts a pod with these further fields of its spec and of its container.
fn start(kubectl: &Kubectl, name: &str, spec: &Value, container: &Value) {
    let (mut spec, mut container) = (spec.clone(), container.clone());
    (container["name"], container["image"]) = ("web".into(), "service:v1".into());
    spec["containers"] = json!([container]);
    kubectl.apply(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string(),
    );
    kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=120s"]).ok();
}

/// A request whose body lacks its last chunk, so that the guest keeps its memory.
struct Request {
    stream: BufReader<TcpStream>,
    status_line: String,
}

impl Request {
    async fn begin(kubectl: &Kubectl, pod: &str, path: &str, mebibytes: u64) -> Self {
        Self::send(kubectl, pod, path, mebibytes, "1\r\nx\r\n").await
    }

    async fn send(kubectl: &Kubectl, pod: &str, path: &str, mebibytes: u64, chunks: &str) -> Self {
        let address = format!("{}:8080", kubectl.pod_field(pod, ".status.podIP"));
        let mut stream = BufReader::new(TcpStream::connect(address).await.expect("a connection"));
        let head = format!(
            "POST /{path}/{} HTTP/1.1\r\nhost: web\r\ntransfer-encoding: chunked\r\n\r\n{chunks}",
            mebibytes << 20
        );
        stream.write_all(head.as_bytes()).await.expect("the request is sent");
        let mut status_line = String::new();
        let _ = tokio::time::timeout(DEADLINE, stream.read_line(&mut status_line)).await.expect("in time");
        Self { stream, status_line }
    }

    async fn accepted(kubectl: &Kubectl, pod: &str, path: &str, mebibytes: u64) -> Self {
        let request = Self::begin(kubectl, pod, path, mebibytes).await;
        assert!(request.status_line.contains("200"), "{pod}: {}", request.status_line);
        request
    }

    async fn end(&mut self) {
        self.stream.write_all(b"0\r\n\r\n").await.expect("the request is sent");
    }
}

async fn check_unharmed(kubectl: &Kubectl, pod: &str) {
    let complete = Request::send(kubectl, pod, "hold", 1, "0\r\n\r\n").await;
    assert!(complete.status_line.contains("200"), "{pod}: {}", complete.status_line);
    assert_eq!(kubectl.pod_field(pod, ".status.containerStatuses[0].restartCount"), "0", "{pod}");
}

#[tokio::test]
async fn pods_that_take_the_nodes_memory_are_killed_alone() {
    let host = SmallHost::new();
    let cluster = host.cluster(&["--eviction-hard", "memory.available<0%,nodefs.available<0%"]);
    let kubectl = cluster.kubectl();
    assert_eq!(kubectl.field("node/naru", ".status.capacity.memory"), "1Gi");
    for name in ["modest", "bomb", "greedy", "sly"] {
        start(&kubectl, name, &json!({}), &json!({}));
    }
    let is_killed = async |pod| {
        let reason = ".status.containerStatuses[0].lastState.terminated.reason";
        kubectl.eventually_field(pod, reason, "OOMKilled").await;
    };

    Request::begin(&kubectl, "bomb", "bomb", 0).await;
    is_killed("bomb").await;
    host.uses_less_than(250).await;

    // The kernel does not see this memory yet, so the next guest gets it, too.
    let mut sly = Request::accepted(&kubectl, "sly", "touch-later", 650).await;
    let _held = naru_tests::eventually("the untouched memory is given out again", async || {
        let request = Request::begin(&kubectl, "modest", "hold", 400).await;
        if request.status_line.contains("200") { Ok(request) } else { Err(request.status_line) }
    })
    .await;
    Request::begin(&kubectl, "greedy", "hold", 650).await;
    is_killed("greedy").await;
    sly.end().await;
    is_killed("sly").await;
    host.uses_less_than(800).await;

    check_unharmed(&kubectl, "till").await;
    check_unharmed(&kubectl, "modest").await;
}

#[tokio::test]
async fn under_memory_pressure_the_pod_of_the_lowest_priority_above_its_request_is_evicted() {
    let host = SmallHost::new();
    let cluster = host.cluster(&["--system-reserved", "cpu=100m,memory=500Mi"]);
    let kubectl = cluster.kubectl();
    assert_eq!(kubectl.field("node/naru", ".status.allocatable.memory"), format!("{}Mi", HOST_MIB - 600));
    kubectl.run(&["create", "priorityclass", "high", "--value=1000"]).ok();
    start(&kubectl, "important", &json!({"priorityClassName": "high"}), &json!({}));
    start(&kubectl, "batch", &json!({}), &json!({}));

    let _held = (
        Request::accepted(&kubectl, "batch", "hold", 150).await,
        Request::accepted(&kubectl, "important", "hold", 300).await,
    );
    kubectl.eventually_field("batch", ".status.reason", "Evicted").await;
    let message = kubectl.pod_field("batch", ".status.message");
    assert!(message.starts_with("The node was low on resource: memory"), "{message}");
    let disruption = ".status.conditions[?(@.type==\"DisruptionTarget\")].reason";
    kubectl.eventually_field("batch", disruption, "TerminationByKubelet").await;
    kubectl.run(&["wait", "--for=condition=MemoryPressure", "node/naru", "--timeout=60s"]).ok();
    check_unharmed(&kubectl, "till").await;
    check_unharmed(&kubectl, "important").await;

    kubectl.run(&["run", "late", "--image=service:v1", r#"--overrides={"spec":{"nodeName":"naru"}}"#]).ok();
    kubectl.eventually_field("late", ".status.reason", "Evicted").await;
}

#[tokio::test]
async fn an_empty_dir_in_memory_counts_towards_its_pods_limit() {
    naru_test_needs::root();
    let cluster = Cluster::start();
    cluster.import(&guest("service02"), "service:v1");
    let kubectl = cluster.kubectl();
    let volumes = json!({"volumes": [{"name": "cache", "emptyDir": {"medium": "Memory"}}]});
    let mounts = json!([{"name": "cache", "mountPath": "/cache"}]);
    start(
        &kubectl,
        "web",
        &volumes,
        &json!({"resources": {"limits": {"memory": "32Mi"}}, "volumeMounts": mounts}),
    );
    let pod = cluster.data_dir().join("nodes/naru/pods").join(kubectl.pod_field("web", ".metadata.uid"));
    let file = pod.join("volumes/kubernetes.io~empty-dir/cache/file");

    let error = fs::write(&file, vec![1; 33 << 20]).expect_err("the volume is no larger than the limit");
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    let _held = Request::accepted(&kubectl, "web", "hold", 8).await;
    kubectl.eventually_field("web", ".status.reason", "Evicted").await;
    assert!(kubectl.pod_field("web", ".status.message").contains("its limit is 32Mi"));
}
