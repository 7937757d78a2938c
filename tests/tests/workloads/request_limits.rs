//! Services under more load than their limits allow, and on hosts with little address space.

use naru_tests::{Clients, Cluster, DEADLINE, Namespace, guest};
use rustix::process::{Resource, Rlimit, setrlimit};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

/// Starts a pod of a test guest with 128 MiB of memory, and returns its `address:port`.
fn start(clients: &Clients, name: &str, annotations: &Value) -> String {
    let (kubectl, image) = (clients.kubectl(), format!("{name}:v1"));
    clients.import(&guest(name), &image);
    let container = json!({"name": "web", "image": image, "resources": {"limits": {"memory": "128Mi"}}});
    let metadata = json!({"name": name, "annotations": annotations});
    let pod =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container]}});
    kubectl.apply(&pod.to_string());
    kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=60s"]).ok();
    format!("{}:8080", kubectl.pod_field(name, ".status.podIP"))
}

/// Sends the first chunk of a body. The guest keeps its instance until the connection is closed.
async fn begin_upload(address: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    let request = b"POST /echo HTTP/1.1\r\nhost: web\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n";
    stream.write_all(request).await.expect("the request is sent");
    BufReader::new(stream)
}

async fn status_of(upload: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    tokio::time::timeout(DEADLINE, upload.read_line(&mut line)).await.expect("in time").expect("a response");
    line.split(' ').nth(1).unwrap_or_default().to_owned()
}

async fn get(clients: &Clients, url: String, user_agent: &str) -> reqwest::Response {
    let request = clients.http().get(url).header("user-agent", user_agent).timeout(DEADLINE);
    request.send().await.expect("a response")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_uploads_leave_memory_for_other_requests() {
    let namespace = Namespace::create();
    let address = start(&namespace, "service02", &json!({}));
    let mut uploads = Vec::new();
    for _ in 0..200 {
        uploads.push(begin_upload(&address).await);
    }
    let mut statuses = futures::future::join_all(uploads.iter_mut().map(status_of)).await;
    statuses.sort();
    statuses.dedup();
    assert_eq!(statuses, ["200", "429"]);
    assert_eq!(get(&namespace, format!("http://{address}/"), "client").await.status(), 200);
    assert_eq!(namespace.kubectl().pod_field("service02", ".status.containerStatuses[0].restartCount"), "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn annotations_limit_the_concurrency_and_the_memory_of_requests() {
    let namespace = Namespace::create();
    let limits =
        json!({"wasm.naru.dev/max-concurrent-requests": "1", "wasm.naru.dev/request-memory-limit": "8Mi"});
    let address = start(&namespace, "service02", &limits);
    let get = async |path: &str| get(&namespace, format!("http://{address}{path}"), "client").await;
    assert_eq!(get("/fill/4000000").await.status(), 200);
    assert_eq!(get("/fill/9000000").await.status(), 500);
    assert!(namespace.kubectl().run(&["logs", "service02"]).ok().contains("a request may use 8388608 bytes"));

    let mut upload = begin_upload(&address).await;
    assert_eq!(status_of(&mut upload).await, "200");
    let refused = get("/").await;
    assert_eq!((refused.status().as_u16(), refused.headers()["retry-after"].as_bytes()), (503, &b"1"[..]));
    assert_eq!(self::get(&namespace, format!("http://{address}/"), "kube-probe/1.37").await.status(), 200);
    drop(upload);
    assert_eq!(get("/").await.status(), 200);
    // The guest responds without reading the body.
    assert_eq!(naru_tests::raw_client::upload_then_read(&address, "web", "/").await, "HTTP/1.1 200 OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_run_with_little_address_space() {
    for (bytes, warning) in
        [(16 << 40, "the pools of wasm instances are smaller"), (256 << 30, "allocated on demand")]
    {
        // Each test has a process of its own, from which the cluster inherits the limit.
        setrlimit(Resource::As, Rlimit { current: Some(bytes), maximum: Some(bytes) })
            .expect("a lower limit");
        let cluster = Cluster::start();
        // Each of them needs an engine of its own. The memory of the first has to move as it grows.
        for (name, path) in [("service02", "/fill/50000000"), ("service03", "/")] {
            let address = start(&cluster, name, &json!({}));
            assert_eq!(get(&cluster, format!("http://{address}{path}"), "client").await.status(), 200);
        }
        let log = std::fs::read_to_string(cluster.data_dir().join("nodes/naru/runtime.log")).expect("a log");
        assert_eq!(log.matches("WARN").count(), 1, "{log}");
        assert!(log.contains(warning), "{log}");
    }
}
