//! The main job: kubectl applies a Deployment of a WASI service, and an HTTP client gets its response.

use naru_tests::{Clients, Cluster, Namespace, Options, eventually};

const HELLO: &str = include_str!("../../../samples/manifests/hello.yaml");
const WORKER: &str = include_str!("../../../samples/manifests/worker.yaml");

/// A front end that finds the name of its back end in a ConfigMap.
const SHOP: &str = "\
apiVersion: v1
kind: ConfigMap
metadata: {name: shop}
data: {FRONT_NAME: the shop, BACK_URL: back}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: back}
spec:
  replicas: 2
  selector: {matchLabels: {app: back}}
  template:
    metadata: {labels: {app: back}}
    spec:
      containers:
      - {name: back, image: 'hello:v1', ports: [{containerPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: back}
spec: {selector: {app: back}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: front}
spec:
  replicas: 2
  selector: {matchLabels: {app: front}}
  template:
    metadata: {labels: {app: front}}
    spec:
      containers:
      - {name: front, image: 'guest-front:v1', ports: [{containerPort: 8080}], envFrom: [{configMapRef: {name: shop}}]}
---
apiVersion: v1
kind: Service
metadata: {name: front}
spec: {selector: {app: front}, ports: [{port: 80, targetPort: 8080}]}
";

const PAIR: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: pair}
spec:
  containers:
  - {name: front, image: 'guest-front:v1', ports: [{containerPort: 8080}], env: [{name: BACK_URL, value: 'localhost:8081'}]}
  - {name: back, image: 'hello:v1', ports: [{containerPort: 8081}]}
";

async fn body(clients: &Clients, url: &str) -> Result<String, String> {
    let response = clients.http().get(url).send().await.map_err(|error| format!("{error:?}"))?;
    let status = response.status();
    let text = response.text().await.map_err(|error| format!("{error:?}"))?;
    if status.is_success() { Ok(text) } else { Err(format!("{status}: {text}")) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_of_a_wasi_service_responds_on_its_cluster_ip_and_node_port() {
    naru_test_needs::privileged_ports();
    // The test of the cold path: other clusters reuse compiled modules.
    let cluster = Cluster::start_with(Options { is_cold: true, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello", "hello-p3"]);
    kubectl.apply(HELLO);
    kubectl.run(&["rollout", "status", "deployment/hello", "--timeout=60s"]).ok();
    kubectl.run(&["rollout", "status", "deployment/hello-p3", "--timeout=60s"]).ok();

    let cluster_ip = kubectl.run(&["get", "svc", "hello", "-o", "jsonpath={.spec.clusterIP}"]).ok();
    let by_ip = format!("http://{cluster_ip}/");
    let text = eventually("the service responds", async || body(&cluster, &by_ip).await).await;
    assert!(text.starts_with("Hello from WebAssembly, served by hello-"), "{text}");

    // Each of the three pods takes its turn.
    let mut servers = std::collections::BTreeSet::new();
    for _ in 0..30 {
        servers.insert(body(&cluster, &by_ip).await.unwrap());
    }
    assert_eq!(servers.len(), 3, "{servers:?}");

    let node_ip =
        kubectl.run(&["get", "nodes", "-o", "jsonpath={.items[0].status.addresses[0].address}"]).ok();
    let node_port = kubectl.run(&["get", "svc", "hello", "-o", "jsonpath={.spec.ports[0].nodePort}"]).ok();
    let port: u16 = node_port.parse().unwrap();
    assert!((30000..=32767).contains(&port), "{port}");
    let by_node = format!("http://{node_ip}:{port}/");
    eventually("the node port responds", async || body(&cluster, &by_node).await).await;

    let p3 = kubectl.run(&["get", "svc", "hello-p3", "-o", "jsonpath={.spec.clusterIP}"]).ok();
    let text =
        eventually("the 0.3 service responds", async || body(&cluster, &format!("http://{p3}/")).await).await;
    assert_eq!(text, "Hello from WASI 0.3\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wasm_front_end_calls_its_back_end_by_service_name() {
    naru_test_needs::privileged_ports();
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["guest-front", "hello"]);
    kubectl.apply(SHOP);
    kubectl.run(&["rollout", "status", "deployment/front", "--timeout=60s"]).ok();
    kubectl.run(&["rollout", "status", "deployment/back", "--timeout=60s"]).ok();
    let ip = kubectl.run(&["get", "svc", "front", "-o", "jsonpath={.spec.clusterIP}"]).ok();

    let expected = "the shop received: Hello from WebAssembly";
    for name in ["back", &format!("back.{namespace}"), &format!("back.{namespace}.svc.cluster.local")] {
        let patch = format!("{{\"data\":{{\"BACK_URL\":\"{name}\"}}}}");
        kubectl.run(&["patch", "configmap", "shop", "--type=merge", "-p", &patch]).ok();
        // `rollout restart` works once a second only; this is what it does.
        let restart = format!(
            "{{\"spec\":{{\"template\":{{\"metadata\":{{\"annotations\":{{\"back\":\"{name}\"}}}}}}}}}}"
        );
        kubectl.run(&["patch", "deployment", "front", "-p", &restart]).ok();
        kubectl.run(&["rollout", "status", "deployment/front", "--timeout=60s"]).ok();
        let url = format!("http://{ip}/");
        eventually(&format!("the front reaches {name}"), async || {
            let text = body(&namespace, &url).await?;
            if text.starts_with(expected) { Ok(()) } else { Err(text) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_containers_of_a_pod_share_an_address() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["guest-front", "hello"]);
    kubectl.apply(PAIR);
    kubectl.run(&["wait", "--for=condition=Ready", "pod/pair", "--timeout=60s"]).ok();
    let ip = kubectl.run(&["get", "pod", "pair", "-o", "jsonpath={.status.podIP}"]).ok();
    let front =
        eventually("the front responds", async || body(&namespace, &format!("http://{ip}:8080/")).await)
            .await;
    assert!(front.starts_with("front received: Hello from WebAssembly"), "{front}");
    let back = body(&namespace, &format!("http://{ip}:8081/")).await.unwrap();
    assert_eq!(back, "Hello from WebAssembly\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_module_works_and_exits() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["worker"]);
    kubectl.apply(WORKER);
    kubectl.run(&["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/worker", "--timeout=60s"]).ok();
    let log = kubectl.run(&["logs", "worker"]).ok();
    assert_eq!(log, "counting primes below 1000000\nthere are 78498\n");
}
