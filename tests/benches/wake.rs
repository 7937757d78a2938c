//! The first request to a WebAssembly Deployment that sleeps at zero replicas, where its time goes, and what a thousand sleeping
//! services cost.

use std::{
    collections::BTreeMap,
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
    bench::{Samples, Table, descendants, private_mib, report},
    eventually, web,
};
use parking_lot::Mutex;

const RUNS: usize = 40;
const SLEEPING: usize = 1000;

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
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    let (kubectl, client) = (cluster.kubectl(), cluster.client().await);
    let names: Vec<_> = (0..RUNS).map(|index| format!("w{index}")).collect();
    kubectl.apply(&names.iter().map(|name| manifest(name) + "---\n").collect::<String>());
    let addresses = sleeping(&kubectl, RUNS).await;
    let steps = Steps::default();
    watch::<Deployment>(&client, &steps, |of| {
        let is_scaled = of.spec.replicas == Some(1);
        let name = of.metadata.name.clone().unwrap_or_default();
        is_scaled.then_some((name, "1 scaled")).into_iter().collect()
    });
    watch::<ReplicaSet>(&client, &steps, |of| {
        let is_scaled = of.spec.replicas == Some(1);
        is_scaled.then(|| (app(of.metadata.labels.as_ref()), "2 ReplicaSet scaled")).into_iter().collect()
    });
    watch::<Pod>(&client, &steps, |pod| {
        let name = app(pod.metadata.labels.as_ref());
        let is_bound = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
        let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
        let is_ready =
            conditions.is_some_and(|all| all.iter().any(|of| of.type_ == "Ready" && of.status == "True"));
        let seen = [(true, "3 pod made"), (is_bound, "4 pod scheduled"), (is_ready, "5 pod ready")];
        seen.into_iter().filter(|(is_so, _)| *is_so).map(|(_, step)| (name.clone(), step)).collect()
    });
    watch::<EndpointSlice>(&client, &steps, |slice| {
        let service =
            slice.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/service-name"));
        let is_ready = slice
            .endpoints
            .iter()
            .flatten()
            .any(|of| of.conditions.as_ref().is_some_and(|of| of.ready == Some(true)));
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
        for ((_, step), at) in steps.lock().iter().filter(|((of, _), _)| of == name) {
            by_step.entry(step).or_default().push(at.saturating_duration_since(began).as_secs_f64() * 1000.0);
        }
    }

    let mut table = Table::new(&["what", "p50", "p99", "target"]);
    let ms = |value: f64| format!("{value:.1} ms");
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
    report("wake", "cargo bench -p naru-tests --bench wake", &table);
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
