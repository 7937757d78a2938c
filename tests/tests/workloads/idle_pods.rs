//! WebAssembly services that idle in place.

use naru_tests::{Cluster, Kubectl, bench::descendants, eventually, guest, signal, write_guest};
use rustix::process::Signal;
use serde_json::Value;

/// `web` idles, has probes and a volume, and is behind a Service and a gateway. `solo` idles in a worker of its own. `caller`
/// has no idle timeout, and `command` cannot idle.
const OBJECTS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}, annotations: {wasm.naru.dev/idle-timeout: 1s}}
spec:
  volumes: [{name: data, emptyDir: {}}]
  containers:
  - name: web
    image: service:v1
    volumeMounts: [{name: data, mountPath: /data}]
    readinessProbe: &probe {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 60}
    livenessProbe: *probe
---
apiVersion: v1
kind: Pod
metadata: {name: solo, annotations: {wasm.naru.dev/idle-timeout: 1s}}
spec: {runtimeClassName: naru-isolated, containers: [{name: web, image: 'hello:v1'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: caller}
spec:
  containers:
  - {name: web, image: 'service:v1', readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 60}}
---
apiVersion: v1
kind: Pod
metadata: {name: command, annotations: {wasm.naru.dev/idle-timeout: 1s}}
spec: {containers: [{name: command, image: 'copies:v1'}]}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {gatewayClassName: naru, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 8080}]}]}}";

async fn get(cluster: &Cluster, url: &str) -> Result<String, String> {
    let response = cluster.http().get(url).send().await.and_then(reqwest::Response::error_for_status);
    response.map_err(|error| format!("{error:?}"))?.text().await.map_err(|error| format!("{error:?}"))
}

async fn wait_until_idle(kubectl: &Kubectl, pod: &str) {
    eventually(&format!("{pod} is idle"), async || {
        let list = kubectl.run(&["get", "--raw", "/apis/telemetry.naru.dev/v1alpha1/workloads"]).ok();
        let list: Value = serde_json::from_str(&list).unwrap();
        let is_idle =
            |item: &Value| item["metadata"]["name"] == format!("pod.{pod}") && item["idlePods"] == 1;
        if list["items"].as_array().unwrap().iter().any(is_idle) { Ok(()) } else { Err(list) }
    })
    .await;
}

/// Waits until `web` has had no probe for as long as `caller` has had three.
async fn wait_until_probes_pause(kubectl: &Kubectl) {
    let mut at_last_probe = (0, 0);
    eventually("the probes of the idle pod pause", async || {
        let metrics = kubectl.run(&["get", "--raw", "/api/v1/nodes/naru/proxy/metrics/probes"]).ok();
        let [web_probes, caller_probes] = ["pod=\"web\"", "pod=\"caller\""].map(|label| {
            let lines =
                metrics.lines().filter(|line| line.starts_with("prober_probe_total") && line.contains(label));
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>()
        });
        if web_probes != at_last_probe.0 {
            at_last_probe = (web_probes, caller_probes);
        }
        if web_probes > 0 && caller_probes >= at_last_probe.1 + 3 { Ok(()) } else { Err(metrics) }
    })
    .await;
}

async fn wait_until_no_dedicated_worker_runs(cluster: &Cluster) {
    eventually("the dedicated worker has exited", async || {
        let line = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut lines = descendants(cluster.pid()).into_iter().map(line);
        lines.find(|line| line.contains("sandbox/")).map_or(Ok(()), Err)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_pod_stays_ready_and_wakes_by_every_way_without_its_agent() {
    let cluster = Cluster::start();
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    cluster.import(&guest("service02"), "service:v1");
    let copies = wat::parse_str(include_str!("../../guests/copies.wat")).unwrap();
    cluster.import(&write_guest(cluster.temp_dir(), "copies.wasm", &copies), "copies:v1");
    kubectl.established("httproutes.gateway.networking.k8s.io");
    kubectl.apply(OBJECTS);
    kubectl.run(&["wait", "--for=condition=Ready", "pods", "--all", "--timeout=300s"]).ok();
    kubectl.run(&["wait", "--for=create", "service/edge-naru", "--timeout=60s"]).ok();

    let own = |pod: &str| format!("http://{}:8080", kubectl.pod_field(pod, ".status.podIP"));
    let service = format!("http://{}:8080", kubectl.field("service/web", ".spec.clusterIP"));
    let gateway =
        format!("http://127.0.0.1:{}", kubectl.field("service/edge-naru", ".spec.ports[0].nodePort"));
    let ways = [
        (format!("{}/read-file/data/note", own("web")), "written"),
        (format!("{service}/read-file/data/note"), "written"),
        (format!("{gateway}/read-file/data/note"), "written"),
        (format!("{}/get/web:8080", own("caller")), "hello"),
    ];
    get(&cluster, &format!("{}/write-file/data/note", own("web"))).await.unwrap();
    let check = async |(url, expected): &(String, &str)| match get(&cluster, url).await? {
        text if text.contains(expected) => Ok(()),
        text => Err(format!("{url}: {text}")),
    };
    for way in &ways {
        eventually("the way is set up", async || check(way).await).await;
    }
    let version = kubectl.pod_field("web", ".metadata.resourceVersion");

    wait_until_probes_pause(&kubectl).await;
    for way in &ways {
        wait_until_idle(&kubectl, "web").await;
        // This process is the control plane and the agent.
        signal(cluster.pid(), Signal::STOP);
        let checked = check(way).await;
        signal(cluster.pid(), Signal::CONT);
        checked.unwrap();
    }
    assert_eq!(kubectl.pod_field("web", ".metadata.resourceVersion"), version, "{}", kubectl.events("web"));

    for _ in 0..2 {
        wait_until_idle(&kubectl, "solo").await;
        wait_until_no_dedicated_worker_runs(&cluster).await;
        get(&cluster, &own("solo")).await.unwrap();
    }
    assert_eq!(kubectl.pod_field("solo", ".status.containerStatuses[0].restartCount"), "0");
    kubectl
        .eventually_event("command", "idle-timeout has no effect on this container: it is a command")
        .await;
}
