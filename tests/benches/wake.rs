//! The first request to a WebAssembly Deployment that sleeps at zero replicas, where its time goes, and what a thousand sleeping
//! services cost. Then the same for applications that idle in place.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::StreamExt as _;
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::Pod,
    discovery::v1::EndpointSlice,
};
use kube::{
    Api,
    api::{WatchEvent, WatchParams},
};
use naru_tests::{
    Cluster,
    bench::{Samples, Table, cpu_seconds, descendants, private_mib, report},
    eventually, guest, sample, web,
};
use parking_lot::Mutex;

const RUNS: usize = 40;
const SLEEPING: usize = 1000;
/// The number of different applications that idle in place, with a small component and with a larger one.
const IDLE: (usize, usize) = (2000, 200);
/// A namespace may have 1,000 images, and each application has its own.
const APPLICATIONS_PER_NAMESPACE: usize = 500;
/// The time over which their CPU time is measured. The agent's periodic work repeats within it.
const CPU_WINDOW: Duration = Duration::from_mins(2);

/// The first time at which each step of a Deployment was seen.
type Steps = Arc<Mutex<BTreeMap<(String, &'static str), Instant>>>;

fn manifest(name: &str) -> String {
    let annotated = "metadata: {name: web, annotations: {autoscaling.naru.dev/idle-timeout: 1h}}";
    let yaml = web(0).replacen("metadata: {name: web}", annotated, 1);
    yaml.replace("name: web,", &format!("name: {name},"))
        .replace("{name: web}", &format!("{{name: {name}}}"))
        .replace("app: web", &format!("app: {name}"))
}

/// Records the time of the first object for which `step` names a Deployment and a step.
fn watch<K>(
    client: &kube::Client,
    steps: &Steps,
    step: impl Fn(&K) -> Vec<(String, &'static str)> + Send + 'static,
) where
    K: kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>
        + Clone
        + std::fmt::Debug
        + serde::de::DeserializeOwned
        + Send
        + 'static,
{
    let (api, steps) = (Api::<K>::default_namespaced(client.clone()), steps.clone());
    tokio::spawn(async move {
        let events = api.watch(&WatchParams::default(), "0").await.expect("a watch");
        let mut events = std::pin::pin!(events);
        while let Some(Ok(event)) = events.next().await {
            if let WatchEvent::Added(object) | WatchEvent::Modified(object) = event {
                let now = Instant::now();
                for key in step(&object) {
                    steps.lock().entry(key).or_insert(now);
                }
            }
        }
    });
}

fn app(labels: Option<&BTreeMap<String, String>>) -> String {
    labels.and_then(|labels| labels.get("app")).cloned().unwrap_or_default()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut table = Table::new(&["what", "p50", "p99", "target"]);
    at_zero_replicas(&mut table).await;
    in_place(&mut table).await;
    report("wake", "make bench PARTS=wake", &table);
}

async fn at_zero_replicas(table: &mut Table) {
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    let (kubectl, client) = (cluster.kubectl(), cluster.client().await);
    let names: Vec<_> = (0..RUNS).map(|index| format!("w{index}")).collect();
    kubectl.apply(&names.iter().map(|name| manifest(name) + "---\n").collect::<String>());
    let addresses = sleeping(&kubectl, RUNS).await;
    let steps = Steps::default();
    watch::<Deployment>(&client, &steps, |deployment| {
        let is_scaled = deployment.spec.replicas == Some(1);
        let name = deployment.metadata.name.clone().unwrap_or_default();
        is_scaled.then_some((name, "1 scaled")).into_iter().collect()
    });
    watch::<ReplicaSet>(&client, &steps, |replica_set| {
        let is_scaled = replica_set.spec.replicas == Some(1);
        is_scaled
            .then(|| (app(replica_set.metadata.labels.as_ref()), "2 ReplicaSet scaled"))
            .into_iter()
            .collect()
    });
    watch::<Pod>(&client, &steps, |pod| {
        let name = app(pod.metadata.labels.as_ref());
        let is_bound = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
        let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
        let is_ready = conditions.is_some_and(|all| {
            all.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True")
        });
        let seen = [(true, "3 pod made"), (is_bound, "4 pod scheduled"), (is_ready, "5 pod ready")];
        seen.into_iter().filter(|(is_so, _)| *is_so).map(|(_, step)| (name.clone(), step)).collect()
    });
    watch::<EndpointSlice>(&client, &steps, |slice| {
        let service =
            slice.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/service-name"));
        let is_ready = slice.endpoints.iter().flatten().any(|endpoint| {
            endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(true))
        });
        service
            .filter(|_| is_ready)
            .map(|service| (service.clone(), "6 endpoint known"))
            .into_iter()
            .collect()
    });
    tokio::time::sleep(Duration::from_secs(1)).await; // Wait for the watches and the image's first compilation.

    let http = cluster.http();
    let mut total = Samples::default();
    let mut by_step = BTreeMap::<&str, Samples>::new();
    for name in &names {
        let began = Instant::now();
        let response = http.get(format!("http://{}/", addresses[name])).send().await.expect("a response");
        assert!(response.status().is_success());
        let took = began.elapsed();
        total.push(took.as_secs_f64() * 1000.0);
        tokio::time::sleep(Duration::from_millis(100)).await; // Wait for the last events.
        for ((_, step), at) in steps.lock().iter().filter(|((application, _), _)| application == name) {
            by_step.entry(step).or_default().push(at.saturating_duration_since(began).as_secs_f64() * 1000.0);
        }
    }

    table.row(&[
        "first request to a Deployment at zero".into(),
        ms(total.median()),
        ms(total.quantile(0.99)),
        "< 20 ms; < 50 ms".into(),
    ]);
    for (step, samples) in &by_step {
        let name = step.split_once(' ').map_or(*step, |(_, name)| name);
        table.row(&[
            format!("… until a client sees: {name}"),
            ms(samples.median()),
            ms(samples.quantile(0.99)),
            String::new(),
        ]);
    }
    let runtime = descendants(cluster.pid());
    let memory = || [cluster.pid()].iter().chain(&runtime).copied().map(private_mib).sum::<f64>();
    let before = memory();
    for chunk in (0..SLEEPING).collect::<Vec<_>>().chunks(100) {
        kubectl
            .apply(&chunk.iter().map(|index| manifest(&format!("s{index}")) + "---\n").collect::<String>());
    }
    sleeping(&kubectl, RUNS + SLEEPING).await;
    tokio::time::sleep(Duration::from_secs(5)).await; // Let memory use settle after the creation.
    let kib = (memory() - before) * 1024.0 / SLEEPING as f64;
    table.row(&[
        "a sleeping Deployment with its Service, in all processes".into(),
        format!("{kib:.1} KiB"),
        String::new(),
        String::new(),
    ]);
}

/// Deploys idle applications to a new cluster, and adds the rows of their costs. Also returns their URLs.
///
/// In a cluster that has had others, they would reuse freed memory, and seem to take none.
async fn idle_applications(table: &mut Table, file: &Path, number: usize) -> (Cluster, Vec<String>) {
    let cluster = Cluster::start();
    let kubectl = cluster.kubectl();
    let memory =
        || descendants(cluster.pid()).into_iter().chain([cluster.pid()]).map(private_mib).sum::<f64>();
    // The first application starts the gateway and the engines.
    deploy_and_call(&cluster, file, "default", "first").await;
    wait_until_idle(&kubectl, 1).await;
    let (before, mut urls) = (memory(), Vec::new());
    for index in 0..number {
        let namespace = format!("idle-{}", index / APPLICATIONS_PER_NAMESPACE);
        if index.is_multiple_of(APPLICATIONS_PER_NAMESPACE) {
            kubectl.run(&["create", "namespace", &namespace]).ok();
        }
        urls.push(deploy_and_call(&cluster, file, &namespace, &format!("idle{index}")).await);
    }
    wait_until_idle(&kubectl, 1 + number).await;
    let cpu = cpu_seconds(cluster.pid());
    tokio::time::sleep(CPU_WINDOW).await; // The span of the measurement: there is no event to wait for.
    let percent = (cpu_seconds(cluster.pid()) - cpu) * 100.0 / CPU_WINDOW.as_secs_f64();
    let kib = (memory() - before) * 1024.0 / number as f64;
    let size = std::fs::metadata(file).expect("it is built").len() / 1000;
    let what = format!("each of {number} idle applications of {size} kB, in all processes");
    table.row(&[what, format!("{kib:.0} KiB"), String::new(), "≤ 200 KiB".into()]);
    let what = "… CPU time of all processes".into();
    table.row(&[what, format!("{percent:.1} % of a core"), String::new(), "≤ 2 %".into()]);
    (cluster, urls)
}

async fn in_place(table: &mut Table) {
    let (small, larger) = IDLE;
    idle_applications(table, &guest("spin7"), larger).await;
    let (cluster, mut urls) = idle_applications(table, &sample("hello"), small).await;
    let (kubectl, http) = (cluster.kubectl(), cluster.http());

    let isolated = (0..RUNS).map(|index| {
        format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: solo{index}, annotations: {{wasm.naru.dev/idle-timeout: 1s}}}}, \
             spec: {{runtimeClassName: naru-isolated, containers: [{{name: web, image: 'hello:v1'}}]}}}}\n---\n"
        )
    });
    cluster.import_samples(&["hello"]);
    kubectl.apply(&isolated.collect::<String>());
    wait_until_idle(&kubectl, 1 + small + RUNS).await;
    let own = |index| format!("http://{}:8080/", kubectl.pod_field(&format!("solo{index}"), ".status.podIP"));
    urls.truncate(RUNS);
    for (what, urls, target) in [
        ("first request to an idle application", urls, "≤ 5 ms"),
        ("… to an idle pod whose worker has exited", (0..RUNS).map(own).collect(), "≤ 50 ms"),
    ] {
        let mut times = Samples::default();
        for url in urls {
            let began = Instant::now();
            let response = request(&http, &url).send().await.expect("a response");
            times.push(began.elapsed().as_secs_f64() * 1000.0);
            assert!(response.status().is_success());
            tokio::time::sleep(Duration::from_millis(100)).await; // Let the agent handle the wake-up.
        }
        table.row(&[what.into(), ms(times.median()), ms(times.quantile(0.99)), target.into()]);
    }
}

/// Deploys a component that differs from `file` by a custom section, and sends it a request. Returns its URL.
async fn deploy_and_call(cluster: &Cluster, file: &Path, namespace: &str, name: &str) -> String {
    let length = u8::try_from(name.len()).expect("a short name");
    let section = [&[0, length + 1, length][..], name.as_bytes()].concat();
    let copy = cluster.temp_dir().join("application.wasm");
    std::fs::write(&copy, [std::fs::read(file).expect("it is built"), section].concat()).expect("a file");
    let copy = copy.to_string_lossy();
    let output = cluster.naru(&["deploy", &copy, "-n", namespace, "--name", name, "--idle-timeout=5s"]).ok();
    let url = output.lines().last().expect("a URL").to_owned();
    request(&cluster.http(), &url).send().await.expect("a response");
    url
}

/// A GET that does not query the host's resolver for a name under `.localhost`.
fn request(http: &reqwest::Client, url: &str) -> reqwest::RequestBuilder {
    let mut url = reqwest::Url::parse(url).expect("a URL");
    let host = url.host_str().expect("a host").to_owned();
    if host.ends_with(".localhost") {
        url.set_host(Some("127.0.0.1")).expect("an address");
    }
    http.get(url).header("host", host)
}

async fn wait_until_idle(kubectl: &naru_tests::Kubectl, count: usize) {
    eventually("all pods are idle", async || {
        let list = kubectl.run(&["get", "--raw", "/apis/telemetry.naru.dev/v1alpha1/workloads"]).ok();
        let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
        let items = list["items"].as_array().expect("a list").iter();
        let idle: u64 = items.filter_map(|item| item["idlePods"].as_u64()).sum();
        if idle == count as u64 { Ok(()) } else { Err(idle) }
    })
    .await;
}

fn ms(value: f64) -> String {
    format!("{value:.1} ms")
}

/// The addresses of all Services, once the given number of them are known to sleep.
async fn sleeping(kubectl: &naru_tests::Kubectl, count: usize) -> BTreeMap<String, String> {
    eventually("all Services sleep", async || {
        let slices =
            kubectl.run(&["get", "endpointslices", "-l", "autoscaling.naru.dev/wakes-up", "-o", "name"]).ok();
        let known = slices.lines().count();
        if known == count { Ok(()) } else { Err(known) }
    })
    .await;
    let path = "jsonpath={range .items[*]}{.metadata.name} {.spec.clusterIP}{\"\\n\"}{end}";
    let list = kubectl.run(&["get", "services", "-o", path]).ok();
    list.lines().filter_map(|line| line.split_once(' ')).map(|(name, ip)| (name.into(), ip.into())).collect()
}
