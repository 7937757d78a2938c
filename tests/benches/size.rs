//! How the costs of a cluster with three members grow with its size: up to 10,000 Applications on two real nodes, and up
//! to 50,000 pods on 500 simulated ones.
//!
//! `-- applications` or `-- nodes` runs one part. A further number, as in `-- applications 1000`, leaves out the rows with
//! more Applications or nodes, and the report stays as it is.
//!
//! Some costs grow with the cluster. The leader and the nodes compute all routes again when an Ingress, a Gateway or a Namespace
//! changes, or an Application with a foreign host name or its own certificate is created or deleted. Most lists with a selector read
//! all objects of their kind in the namespace, and a new leader's controllers read all objects before they act.
//!
//! After a deletion, events stay in memory for an hour, and changes for watches for five minutes. So a cluster that deploys and
//! deletes at a steady rate should level off only after about 70 minutes.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt as _, future::join_all, stream};
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Service};
use kube::{Api, Client, config::Kubeconfig};
use naru_application::{Application, ApplicationSpec, ProgramKind, Version, conditions::READY};
use naru_tests::{
    api::JSON,
    bench::{
        Samples, SimulatedNodes, Table, cpu_seconds, create_with_retries, descendants, proportional_mib,
        report_on,
    },
    eventually_within,
    hosts::{Host, Network},
    members::{CONFIG_MAPS, NAMES, leader_among},
    raw_client::Target,
    sample,
};
use serde_json::{Value, json};
use tokio::time::sleep;

const PAGE: &str = "docs/reference/limits.md";
const APPLICATIONS: [usize; 4] = [0, 100, 1000, 10_000];
const NODES: [usize; 3] = [5, 50, 500];
/// There are as many Deployments as nodes.
const PODS_PER_DEPLOYMENT: usize = 100;
/// The number of Applications, or of Deployments, that start at the same time.
const STARTING_APPLICATIONS: usize = 64;
const STARTING_DEPLOYMENTS: usize = 8;
/// The number of deployments of each kind in a row.
const ROUNDS: usize = 9;
const CLIENTS: usize = 4;
const REQUESTS_PER_CLIENT: usize = 100;
/// Longer than the default idle timeout.
const SETTLING_TIME: Duration = Duration::from_secs(70);
const CPU_WINDOW: Duration = Duration::from_mins(1);
const DEADLINE: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS_OF_SHOP: &str = "/api/v1/namespaces/default/pods?labelSelector=app.kubernetes.io/instance%3Dshop";

fn main() {
    let arguments: Vec<String> =
        std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let (numbers, parts): (Vec<_>, Vec<_>) =
        arguments.iter().map(String::as_str).partition(|argument| argument.parse::<usize>().is_ok());
    let max_size: Option<usize> = numbers.first().and_then(|number| number.parse().ok());
    let parts = if parts.is_empty() { vec!["applications", "nodes"] } else { parts };
    // The async runtime's threads start later, so that they are in the same network namespace.
    let mut network = Network::start();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for part in parts {
        let table = match part {
            "applications" => runtime.block_on(applications(&mut network, max_size.unwrap_or(usize::MAX))),
            "nodes" => runtime.block_on(nodes(&mut network, max_size.unwrap_or(usize::MAX))),
            other => panic!("there is no part {other:?}: choose applications or nodes"),
        };
        if max_size.is_none() {
            let command = format!("make bench PARTS=size-{part}");
            report_on(PAGE, &format!("size-{part}"), &command, &table);
        } else {
            println!("{table}");
        }
    }
}

async fn applications(network: &mut Network, max_size: usize) -> Table {
    let mut hosts = three_members(network, "18").await;
    let token = hosts[0].token("node");
    for host in &mut hosts[1..] {
        host.join_as_node(&host.url(), &token);
    }
    hosts[0].import_samples(&["hello"]);
    let (mut columns, mut count) = (Vec::new(), 0);
    for size in APPLICATIONS.into_iter().filter(|size| *size <= max_size) {
        let api = Api::<Application>::namespaced(client(&hosts[0].kubeconfig()).await, "default");
        stream::iter(count..size)
            .for_each_concurrent(STARTING_APPLICATIONS, |index| start_application(&api, index))
            .await;
        count = size;
        columns.push((format!("{size} Applications"), measure(&mut hosts, size, "public").await));
    }
    table(&columns)
}

async fn nodes(network: &mut Network, max_size: usize) -> Table {
    let mut hosts = three_members(network, "24").await;
    let client = client(&hosts[2].kubeconfig()).await;
    let mut nodes = SimulatedNodes::new(client.clone());
    let (mut columns, mut count) = (Vec::new(), 0);
    for size in NODES.into_iter().filter(|size| *size <= max_size) {
        nodes.grow_to(size).await;
        stream::iter(count..size)
            .for_each_concurrent(STARTING_DEPLOYMENTS, |index| start_deployment(&client, index))
            .await;
        count = size;
        // Simulated nodes have no gateways that could confirm a route.
        let figures = measure(&mut hosts, size, "private").await;
        columns.push((format!("{size} nodes, {} pods", size * PODS_PER_DEPLOYMENT), figures));
    }
    table(&columns)
}

async fn three_members(network: &mut Network, mask_size: &str) -> [Host; 3] {
    let mut hosts = NAMES.map(|name| network.host_on_real_disk(name));
    hosts[0].serve(&["--node-cidr-mask-size", mask_size]).await;
    let (url, token) = (hosts[0].url(), hosts[0].token("member"));
    for host in &mut hosts[1..] {
        host.join_as_member(&url, &token).await;
    }
    leader_among(&hosts).await;
    hosts
}

async fn client(kubeconfig: &Path) -> Client {
    let kubeconfig = Kubeconfig::read_from(kubeconfig).expect("a kubeconfig");
    let config =
        kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await.expect("a config");
    Client::try_from(config).expect("a client")
}

/// Creates a public Application with one pod, and waits until it is ready.
async fn start_application(api: &Api<Application>, index: usize) {
    let name = format!("app{index}");
    let version =
        Version { image: "hello:v1".into(), program: Some(ProgramKind::Stateless), ..Version::default() };
    let spec = ApplicationSpec {
        version,
        replicas: Some(1),
        idle_timeout: Some("1m".into()),
        ..ApplicationSpec::default()
    };
    create_with_retries(api, &Application::new("default", &name, spec)).await;
    eventually_within(DEADLINE, &format!("{name} is ready"), async || {
        let live = api.get(&name).await.map_err(|error| error.to_string())?;
        match live.status.as_ref().and_then(|status| status.condition(READY)) {
            Some(ready) if ready.status == "True" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Creates a Deployment with a Service, and waits until its pods are ready.
async fn start_deployment(client: &Client, index: usize) {
    let name = format!("web{index}");
    let service = json!({ "metadata": { "name": name }, "spec": { "selector": { "app": name }, "ports": [{ "port": 80 }] } });
    let service: Service = serde_json::from_value(service).expect("a Service");
    create_with_retries(&Api::<Service>::namespaced(client.clone(), "default"), &service).await;
    let api = Api::<Deployment>::namespaced(client.clone(), "default");
    let object: Deployment =
        serde_json::from_value(deployment(&name, PODS_PER_DEPLOYMENT)).expect("a Deployment");
    create_with_retries(&api, &object).await;
    eventually_within(DEADLINE, &format!("{name} is ready"), async || {
        let live = api.get(&name).await.map_err(|error| error.to_string())?;
        let ready = live.status.and_then(|status| status.ready_replicas).unwrap_or(0) as usize;
        if ready == PODS_PER_DEPLOYMENT { Ok(()) } else { Err(format!("{ready} pods are")) }
    })
    .await;
}

fn deployment(name: &str, replicas: usize) -> Value {
    let labels = json!({ "app": name });
    let pod = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "web", "image": "hello:v1" }] } });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name },
        "spec": { "replicas": replicas, "selector": { "matchLabels": labels }, "template": pod },
    })
}

/// The figures of one size, each after the label of its row.
type Figures = Vec<(&'static str, String)>;

fn table(columns: &[(String, Figures)]) -> Table {
    let titles: Vec<&str> =
        ["what"].into_iter().chain(columns.iter().map(|(title, _)| title.as_str())).collect();
    let mut table = Table::new(&titles);
    for (row, (label, _)) in columns.iter().take(1).flat_map(|(_, figures)| figures).enumerate() {
        let cells = columns.iter().map(|(_, figures)| figures[row].1.as_str());
        table.row(&[*label].into_iter().chain(cells).collect::<Vec<_>>());
    }
    table
}

/// Measures the cluster at its current `size`. `exposure` is the value of `--expose` for the timed deployments.
async fn measure(hosts: &mut [Host], size: usize, exposure: &str) -> Figures {
    sleep(SETTLING_TIME).await;
    let leader = leader_among(hosts).await;
    let mut figures = at_rest(hosts, leader).await;
    figures.extend(deployments(&hosts[leader], size, exposure));
    figures.extend(latencies(&hosts[leader]).await);
    figures.extend(takeover(hosts, size).await);
    // A later size may fail.
    eprintln!("{size}: {figures:#?}");
    figures
}

/// The memory and CPU time of the leader, and of the nodes with their runtimes and workers.
async fn at_rest(hosts: &[Host], leader: usize) -> Figures {
    let pids = |hosts: &[Host], program: &str| -> Vec<u32> {
        let processes = hosts.iter().flat_map(Host::processes);
        processes
            .filter(|(_, words)| words.get(1).is_some_and(|word| word == program))
            .map(|(pid, _)| pid)
            .collect()
    };
    let groups = [pids(&hosts[leader..=leader], "server"), pids(hosts, "node")];
    let cpu = || groups.each_ref().map(|pids| pids.iter().copied().map(cpu_seconds).sum::<f64>());
    let before = cpu();
    sleep(CPU_WINDOW).await;
    let after = cpu();
    let percent =
        |group: usize| format!("{:.1} %", (after[group] - before[group]) * 100.0 / CPU_WINDOW.as_secs_f64());
    let memory = |group: usize| {
        let all = groups[group].iter().flat_map(|pid| descendants(*pid).into_iter().chain([*pid]));
        format!("{:.0} MiB", all.map(proportional_mib).sum::<f64>())
    };
    let mut figures =
        vec![("leader at rest: memory", memory(0)), ("leader at rest: CPU, of one core", percent(0))];
    if !groups[1].is_empty() {
        figures.extend([
            ("both nodes at rest: memory", memory(1)),
            ("both nodes at rest: CPU, of one core", percent(1)),
        ]);
    }
    figures
}

/// The median times of `naru deploy`.
fn deployments(host: &Host, size: usize, exposure: &str) -> Figures {
    let file = sample("hello").display().to_string();
    let deploy = |name: &str, round: usize| {
        let (variable, started) = (format!("VERSION={size}.{round}"), Instant::now());
        host.naru(&["deploy", &file, "--name", name, "--expose", exposure, "--env", &variable]).ok();
        started.elapsed()
    };
    deploy("shop", 0);
    let updates = Samples::of_millis((1..=ROUNDS).map(|round| deploy("shop", round)));
    let new = Samples::of_millis((1..=ROUNDS).map(|round| deploy(&format!("new-{size}-{round}"), round)));
    vec![
        ("`naru deploy` of a new version", format!("{:.0} ms", updates.median())),
        ("`naru deploy` of a new application", format!("{:.0} ms", new.median())),
    ]
}

async fn latencies(host: &Host) -> Figures {
    let target = Target::from_kubeconfig(&host.kubeconfig());
    let config_map =
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "generateName": "load-" } });
    vec![
        ("p99: get a Deployment", p99(&target, "GET", &format!("{DEPLOYMENTS}/shop"), "").await),
        ("p99: list an application's pods", p99(&target, "GET", PODS_OF_SHOP, "").await),
        ("p99: create a ConfigMap", p99(&target, "POST", CONFIG_MAPS, &config_map.to_string()).await),
    ]
}

async fn p99(target: &Target, method: &str, path: &str, body: &str) -> String {
    let latencies = join_all((0..CLIENTS).map(|_| send_requests(target, method, path, body))).await;
    format!("{:.1} ms", Samples::of_millis(latencies.concat()).quantile(0.99))
}

/// Repeats a request on one connection, and returns the latencies.
async fn send_requests(target: &Target, method: &str, path: &str, body: &str) -> Vec<Duration> {
    let (mut connection, mut latencies) = (target.connect().await, Vec::new());
    for _ in 0..REQUESTS_PER_CLIENT {
        let sent = Instant::now();
        let (status, response) = connection.read(method, path, JSON, Bytes::from(body.to_owned())).await;
        latencies.push(sent.elapsed());
        assert!(status < 300, "{method} {path}: {}", String::from_utf8_lossy(&response));
    }
    latencies
}

/// Kills the leader once, and starts it again after its successor's controllers have seen a new Deployment.
async fn takeover(hosts: &mut [Host], size: usize) -> Figures {
    let leader = leader_among(hosts).await;
    let api = naru_tests::api::Api::with(&hosts[(leader + 1) % hosts.len()].kubeconfig()).await;
    let name = format!("takeover-{size}");
    let (object, path) = (deployment(&name, 0).to_string(), format!("{DEPLOYMENTS}/{name}"));
    api.get(&path).await; // Opens the connection.
    let killed = Instant::now();
    hosts[leader].kill("server");
    let retry_delay = async || {
        assert!(killed.elapsed() < DEADLINE, "no member has taken over");
        sleep(POLL_INTERVAL).await;
    };
    let timeout = Duration::from_secs(5);
    // An earlier attempt without a response may have created the Deployment.
    while !api
        .try_send("POST", DEPLOYMENTS, object.clone(), timeout)
        .await
        .is_some_and(|reply| matches!(reply.status, 201 | 409))
    {
        retry_delay().await;
    }
    let written = killed.elapsed();
    while !api
        .try_send("GET", &path, "", timeout)
        .await
        .is_some_and(|reply| reply.json()["status"]["observedGeneration"] == 1)
    {
        retry_delay().await;
    }
    let reconciled = killed.elapsed();
    hosts[leader].start_again("server");
    hosts[leader].server_is_ready().await;
    vec![
        ("leader killed: until a write succeeds", format!("{:.2} s", written.as_secs_f64())),
        ("leader killed: until a controller has acted on it", format!("{:.2} s", reconciled.as_secs_f64())),
    ]
}
