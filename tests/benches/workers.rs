//! The cost of worker processes, and the latency of a hostile tenant's neighbour.

use std::{
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use naru_tests::{
    Cluster, DEADLINE, Options,
    attack::{self, Attack},
    bench::{Samples, Table, children, private_mib, report, wrk},
    eventually, guest, linux, signal, web,
};
use rustix::process::Signal;

const ROUNDS: usize = 5;
const SECONDS: u64 = 3;
const IDLE_WORKERS: usize = 200;
const WAKE_UPS: usize = 20;

const ROUTE: &str = "
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {gatewayClassName: naru, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}";

/// [`web`] under another name, with more fields of its pods' spec.
fn workload(name: &str, image: &str, replicas: usize, fields: &str) -> String {
    let yaml = web(u32::try_from(replicas).expect("a small number"));
    let yaml = yaml.replace("      containers:", &format!("      {fields}\n      containers:"));
    yaml.replace("web", name).replace("hello:v1", image)
}

async fn responding(cluster: &Cluster, object: &str, field: &str) -> String {
    eventually(object, async || {
        let url = format!("http://{}/", cluster.kubectl().try_field(object, field)?);
        let response = cluster.http().get(&url).send().await.and_then(reqwest::Response::error_for_status);
        response.map(|_| url).map_err(|error| error.to_string())
    })
    .await
}

/// A node, with the URLs of a Service, of a gateway, and of a guest that calls the Service.
async fn node(options: Options) -> (Cluster, [String; 3]) {
    let cluster = Cluster::start_with(options);
    cluster.import_samples(&["hello"]);
    cluster.import(&guest("service02"), "service02:v1");
    cluster.kubectl().established("httproutes.gateway.networking.k8s.io");
    cluster.kubectl().apply(&[web(1), workload("caller", "service02:v1", 1, ""), ROUTE.into()].join("---\n"));
    let urls = [
        responding(&cluster, "service/web", ".spec.clusterIP").await,
        responding(&cluster, "gateway/edge", ".status.addresses[0].value").await,
        responding(&cluster, "service/caller", ".spec.clusterIP").await + "get/web",
    ];
    (cluster, urls)
}

fn workers(cluster: &Cluster) -> Vec<u32> {
    children(children(cluster.pid())[0])
}

/// The worker of the default trust group. A dedicated one outlives its last container by 30 seconds.
fn shared_worker(cluster: &Cluster) -> u32 {
    let is_shared = |pid: &u32| {
        let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        arguments.contains(r#""group":"shared""#)
    };
    workers(cluster).into_iter().find(is_shared).expect("the shared worker runs")
}

/// Four pods of another namespace, whose clients keep them computing, allocating, and opening sockets and requests.
async fn start_attack(cluster: &Cluster, labels: &str) -> Vec<Child> {
    let kubectl = cluster.kubectl();
    kubectl.apply(&format!(
        "{{apiVersion: v1, kind: Namespace, metadata: {{name: hostile, labels: {labels}}}}}"
    ));
    kubectl
        .run_with(&["-n", "hostile", "apply", "-f", "-"], &workload("hostile", "service02:v1", 4, ""))
        .ok();
    kubectl.run(&["-n", "hostile", "rollout", "status", "deployment/hostile"]).ok();
    let address =
        kubectl.run(&["-n", "hostile", "get", "service/hostile", "-o=jsonpath={.spec.clusterIP}"]).ok();
    let attack = |path| {
        let mut wrk = Command::new("wrk");
        // If this benchmark fails, the load must not disturb the next one for long.
        wrk.args(["-t1", "-c32", "-d20s", &format!("http://{address}/{path}")]).stdout(Stdio::null());
        wrk.spawn().expect("wrk is installed")
    };
    let attacks = ["spin", "fill/4000000", "sockets", "get/nobody.invalid"].map(attack).into();
    tokio::time::sleep(Duration::from_secs(3)).await; // Let the load build up.
    attacks
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // The hostile tenant's look-ups would flood the host's name server.
    linux::leave_network();
    let mut table = Table::new(&["what", "result", "ratio", "target"]);
    let first = node(Options::default()).await;
    let (cluster, urls) = &first;
    let mut rates = [(); 3].map(|()| Samples::default());
    for _ in 0..ROUNDS {
        for (rate, url) in rates.iter_mut().zip(urls) {
            rate.push(wrk(url, None, 64, SECONDS)[0]);
        }
    }
    let rates = rates.map(|rate| rate.median());
    for (name, rate) in ["Service", "gateway", "guest that calls another"].into_iter().zip(rates) {
        table.row(&[
            &format!("requests/s through a {name}"),
            &format!("{rate:.0}"),
            &format!("{:.2}", rate / rates[0]),
            "",
        ]);
    }

    let [url, ..] = urls;
    // The usual load fills the cores, as the attack will.
    let usual = wrk(url, None, 64, 2 * SECONDS)[2];
    for (place, labels) in [("the same worker", "{}"), ("its own worker", "{naru.dev/isolation: process}")] {
        let attacks = start_attack(cluster, labels).await;
        let p99 = wrk(url, None, 64, 2 * SECONDS)[2];
        for mut attack in attacks {
            attack.kill().and_then(|()| attack.wait()).expect("it is our child");
        }
        cluster
            .kubectl()
            .run(&["delete", "deployments,pods", "--all", "-n", "hostile", "--grace-period=1"])
            .ok();
        cluster.kubectl().run(&["delete", "namespace", "hostile"]).ok();
        let cells = [format!("{p99:.1} ms; usually {usual:.1} ms"), format!("{:.1}", p99 / usual)];
        table.row(&[&format!("p99 beside a hostile tenant in {place}"), &cells[0], &cells[1], "≤ 2"]);
    }

    let (kubectl, http, worker) = (cluster.kubectl(), cluster.http(), shared_worker(cluster));
    let began = Instant::now();
    signal(worker, Signal::KILL);
    while !http.get(url).send().await.is_ok_and(|response| response.status().is_success()) {
        assert!(began.elapsed() < DEADLINE, "no worker responds within {DEADLINE:?}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    table.row(&["from the kill of a worker to a response", &format!("{:.0?}", began.elapsed()), "", "< 1 s"]);

    let isolated = "runtimeClassName: naru-isolated";
    let mut wake_ups = Samples::default();
    for index in 0..=WAKE_UPS {
        let name = format!("sleeps{index}");
        kubectl.apply(&workload(&name, "hello:v1", 0, isolated));
        kubectl.run(&["annotate", "deployment", &name, "autoscaling.naru.dev/idle-timeout=1h"]).ok();
        let url = format!("http://{}/", kubectl.field(&format!("service/{name}"), ".spec.clusterIP"));
        tokio::time::sleep(Duration::from_millis(300)).await; // No event says that the node knows the Service.
        let began = Instant::now();
        http.get(url).send().await.and_then(reqwest::Response::error_for_status).expect("a response");
        // The first one compiles.
        if index > 0 {
            wake_ups.push(began.elapsed().as_secs_f64() * 1000.0);
        }
    }
    table.row(&[
        "first request to a sleeping pod without a worker",
        &format!("{:.0} ms", wake_ups.median()),
        "",
        "< 50 ms",
    ]);

    kubectl.apply(&workload("idle", "hello:v1", IDLE_WORKERS - WAKE_UPS - 1, isolated));
    kubectl.run(&["rollout", "status", "deployment/idle"]).ok();
    for address in kubectl.run(&["get", "pods", "-o=jsonpath={.items[*].status.podIP}"]).ok().split(' ') {
        http.get(format!("http://{address}:8080/")).send().await.expect("a response");
    }
    let all = workers(cluster);
    let each = all.iter().copied().map(private_mib).sum::<f64>() / all.len() as f64;
    table.row(&[
        &format!("private memory of each of {} idle workers", all.len()),
        &format!("{each:.1} MiB"),
        "",
        "< 10 MiB",
    ]);
    drop(first);

    let (cluster, [url, ..]) = node(attack::prepare_node()).await;
    let usual = wrk(&url, None, 64, 2 * SECONDS)[2];
    let _attack = Attack::start(&cluster, "{}").await;
    let p99 = wrk(&url, None, 64, 2 * SECONDS)[2];
    let cells = [format!("{p99:.1} ms; usually {usual:.1} ms"), format!("{:.1}", p99 / usual)];
    table.row(&[
        "p99 beside a tenant that exhausts all pools of the same worker",
        &cells[0],
        &cells[1],
        "≤ 2",
    ]);
    report("workers", "make bench PARTS=workers", &table);
}
