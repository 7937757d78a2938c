//! The API server under 1, 16 and 64 clients: create, get, update, patch, apply, list and watch, with pods of 2 KiB and
//! of about 5 kB and ConfigMaps of 1 kB. Compared with etcd, which makes raw puts of 1 kB durable on the same disk, and
//! with a server that only replays the response to a GET of a pod.
//!
//! `NARU_BENCH_KUBECONFIG` names another Kubernetes-compatible server to drive (client certificates in its kubeconfig);
//! then memory and CPU are not reported.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use naru_tests::{
    Cluster,
    bench::{Samples, Table, report, resident_mib},
    etcd::Etcd,
    https::HttpsServer,
    load_client::{LoadConnection, RawResponse},
    raw_client::Target,
};

const RUN: Duration = Duration::from_secs(3);
/// Long enough for the server to drop unused decoded objects, and for the allocator to return free pages.
const REST: Duration = Duration::from_secs(35);
/// Bytes of padding for pods of about 5 kB with the server's defaults, or 6.5 kB with `managedFields`.
const PADDING: usize = 4400;
/// Bytes of padding for pods of 2 KiB in the request.
const SMALL_PADDING: usize = 1840;
/// Bytes of padding for pods of 5 kB in the response.
const LISTED_PADDING: usize = 2950;
const CONFIG_MAP_BYTES: usize = 1000;
const PODS: &str = "/api/v1/namespaces/default/pods";
/// Small pods have their own namespace, so that lists of the other pods do not grow.
const SMALL_PODS: &str = "/api/v1/namespaces/kube-system/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::main]
async fn main() {
    let server = Server::from_env();
    let mut table = Table::new(&["what", "clients", "per second", "p50", "p99", "CPU per request", "target"]);
    // `-- TEXT …` measures only what has one of the texts in its name, and leaves the report as it is.
    let texts: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let is_requested = |name: &str| texts.is_empty() || texts.iter().any(|text| name.contains(text));
    requests(&server, is_requested, &mut table).await;
    if is_requested("list 10,000 Pods") {
        list(&server, &mut table).await;
    }
    if is_requested("watch") {
        for watchers in WATCHERS {
            watch_cost(&server, watchers, &mut table).await;
        }
        for watchers in WATCHERS {
            watch_latency(&server, watchers, &mut table).await;
        }
    }
    if texts.is_empty() {
        report("api", "make bench PARTS=api", &table);
    } else {
        println!("{table}");
    }
}

/// Measures each kind of request with few and with many clients, and also etcd for the comparable requests.
async fn requests(server: &Server, is_requested: impl Fn(&str) -> bool, table: &mut Table) {
    let etcd = if is_requested(Request::CreateConfigMap.name()) { Etcd::start().await } else { None };
    for clients in [1, 16, 64] {
        for request in Request::ALL.into_iter().filter(|request| is_requested(request.name())) {
            let load = load(server, clients, request).await;
            let target = if clients == 64 { request.target() } else { "" };
            table.row(&load.row(request.name(), clients, target));
            let (name, peer) = match (request, &etcd) {
                (Request::CreateConfigMap, Some(etcd)) => {
                    ("peer: etcd, raw put of 1 kB", etcd_puts(etcd, clients).await)
                }
                (Request::Get, _) => {
                    let bare = Server::that_responds(&server.target, clients).await;
                    (
                        "peer: hyper and rustls alone, the same response",
                        self::load(&bare, clients, request).await,
                    )
                }
                _ => continue,
            };
            let ratio = format!("{:.2} × of it above", load.rate() / peer.rate());
            table.row(&peer.row(name, clients, &ratio));
        }
    }
}

/// The server that is measured.
struct Server {
    target: Target,
    /// The cluster, if the server was started here.
    cluster: Option<Cluster>,
}

impl Server {
    fn from_env() -> Self {
        match std::env::var_os("NARU_BENCH_KUBECONFIG").map(PathBuf::from) {
            Some(kubeconfig) => Self { target: Target::from_kubeconfig(&kubeconfig), cluster: None },
            None => {
                let cluster = Cluster::start();
                Self { target: Target::from_kubeconfig(&cluster.kubeconfig()), cluster: Some(cluster) }
            }
        }
    }

    /// A server that replays the response of `target` to a GET of a pod for every request, on threads of its own.
    async fn that_responds(target: &Target, clients: usize) -> Self {
        let (method, path, content_type, body) = Request::Get.parts(clients, 0);
        let (_, response) = target.connect().await.read(method, &path, content_type, body).await;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            runtime.block_on(async move {
                let response = move |_| {
                    let response = Full::new(response.clone());
                    async move { http::Response::new(response) }
                };
                let _ = sender.send(HttpsServer::start("127.0.0.1", None, response).await);
                std::future::pending::<()>().await;
            });
        });
        let server = receiver.await.expect("a server");
        Self { target: Target::of_server(&server), cluster: None }
    }

    /// Resident memory in MiB some time after the last request. `NAN` for an external server.
    async fn resident_at_rest(&self) -> f64 {
        let Some(cluster) = &self.cluster else { return f64::NAN };
        tokio::time::sleep(REST).await;
        resident_mib(cluster.pid())
    }

    /// The server's CPU time so far; zero for an external server.
    fn cpu(&self) -> Duration {
        self.cluster.as_ref().map(|cluster| cpu(cluster.pid())).unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Request {
    CreateConfigMap,
    CreateSmall,
    Create,
    Get,
    List,
    Update,
    Patch,
    Apply,
}

impl Request {
    const ALL: [Self; 8] = [
        Self::CreateConfigMap,
        Self::CreateSmall,
        Self::Create,
        Self::Get,
        Self::List,
        Self::Update,
        Self::Patch,
        Self::Apply,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::CreateConfigMap => "create ConfigMap of 1 kB",
            Self::CreateSmall => "create Pod of 2 KiB",
            Self::Create => "create Pod of 5 kB",
            Self::Get => "get Pod",
            Self::List => "list of 100 Pods",
            Self::Update => "update ConfigMap",
            Self::Patch => "strategic patch Pod",
            Self::Apply => "server-side apply ConfigMap",
        }
    }

    fn target(self) -> &'static str {
        match self {
            Self::CreateConfigMap => "≥ 1.0 × etcd's puts",
            Self::CreateSmall | Self::Create => "≥ 5,000",
            Self::Get => "≥ 20,000",
            Self::Patch => "≥ 4,000",
            Self::List | Self::Update | Self::Apply => "",
        }
    }

    /// Method, path, content type and body of the request with this number.
    fn parts(self, clients: usize, number: usize) -> (&'static str, String, &'static str, Bytes) {
        const JSON: &str = "application/json";
        let known = format!("p-{clients}-{}", number % 100);
        match self {
            Self::CreateConfigMap => {
                let object = config_map(&format!("p-{clients}-{number}"), "new", &number.to_string());
                ("POST", CONFIG_MAPS.into(), JSON, object)
            }
            Self::CreateSmall => {
                let pod = pod(&format!("s-{clients}-{number}"), SMALL_PADDING);
                ("POST", SMALL_PODS.into(), JSON, pod)
            }
            Self::Create => ("POST", PODS.into(), JSON, pod(&format!("p-{clients}-{number}"), PADDING)),
            Self::Get => ("GET", format!("{PODS}/p-{clients}-0"), JSON, Bytes::new()),
            Self::List => ("GET", format!("{PODS}?limit=100"), JSON, Bytes::new()),
            Self::Update => (
                "PUT",
                format!("{CONFIG_MAPS}/{known}"),
                JSON,
                config_map(&known, "new", &number.to_string()),
            ),
            Self::Patch => {
                let patch = format!("{{\"metadata\":{{\"labels\":{{\"n\":\"{number}\"}}}}}}");
                let path = format!("{PODS}/{known}");
                ("PATCH", path, "application/strategic-merge-patch+json", patch.into())
            }
            Self::Apply => {
                let name = format!("a-{clients}-{}", number % 100);
                let path = format!("{CONFIG_MAPS}/{name}?fieldManager=bench&force=true");
                ("PATCH", path, "application/apply-patch+yaml", config_map(&name, "new", &number.to_string()))
            }
        }
    }
}

struct Load {
    elapsed: Duration,
    latencies: Vec<Duration>,
    cpu: Duration,
}

impl Load {
    fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }

    fn row(&self, what: &str, clients: usize, target: &str) -> [String; 7] {
        let samples = Samples::of_millis(self.latencies.iter().copied());
        let millis = |value: f64| format!("{value:.2} ms");
        let each = self.cpu.as_secs_f64() * 1e6 / self.latencies.len().max(1) as f64;
        [
            what.into(),
            clients.to_string(),
            format!("{:.0}", self.rate()),
            millis(samples.median()),
            millis(samples.quantile(0.99)),
            if self.cpu.is_zero() { String::new() } else { format!("{each:.0} µs") },
            target.into(),
        ]
    }
}

/// A pod that no node accepts, with `padding` additional bytes. It is formatted as text, because the load
/// generator shares the CPUs with the server.
fn pod(name: &str, padding: usize) -> Bytes {
    let padding = "x".repeat(padding);
    let metadata = format!(r#"{{"name":"{name}","annotations":{{"padding":"{padding}"}}}}"#);
    let container = r#"{"name":"c","image":"hello:v1","ports":[{"containerPort":8080}]}"#;
    let spec = format!(r#"{{"nodeName":"","schedulerName":"nobody","containers":[{container}]}}"#);
    format!(r#"{{"apiVersion":"v1","kind":"Pod","metadata":{metadata},"spec":{spec}}}"#).into()
}

fn config_map(name: &str, round: &str, value: &str) -> Bytes {
    let padding = "x".repeat(CONFIG_MAP_BYTES);
    let metadata = format!(r#"{{"name":"{name}","labels":{{"round":"{round}"}}}}"#);
    let data = format!(r#"{{"value":"{value}","padding":"{padding}"}}"#);
    format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{metadata},"data":{data}}}"#).into()
}

/// `clients` connections send one request after the other for `RUN`.
async fn load(server: &Server, clients: usize, request: Request) -> Load {
    let next = Arc::new(AtomicUsize::new(0));
    let mut connections = Vec::new();
    for _ in 0..clients {
        connections.push(server.target.connect_for_load().await);
    }
    let (started, cpu) = (Instant::now(), server.cpu());
    let tasks: Vec<_> = connections
        .into_iter()
        .map(|connection| tokio::spawn(one_client(connection, clients, request, next.clone(), started)))
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("a client"));
    }
    Load { elapsed: started.elapsed(), latencies, cpu: server.cpu().saturating_sub(cpu) }
}

async fn one_client(
    mut connection: LoadConnection,
    clients: usize,
    request: Request,
    next: Arc<AtomicUsize>,
    started: Instant,
) -> Vec<Duration> {
    let mut latencies = Vec::new();
    while started.elapsed() < RUN {
        let (method, path, content_type, body) = request.parts(clients, next.fetch_add(1, Relaxed));
        let sent = Instant::now();
        let RawResponse { status, body } = connection.send_request(method, &path, content_type, &body).await;
        assert!(status < 300, "{method} {path}: {status} {}", String::from_utf8_lossy(body));
        latencies.push(sent.elapsed());
    }
    latencies
}

/// Measures etcd puts for comparison. Every client has its own connection.
async fn etcd_puts(etcd: &Etcd, clients: usize) -> Load {
    let next = Arc::new(AtomicUsize::new(0));
    let mut connections = Vec::new();
    for _ in 0..clients {
        connections.push(etcd.connect().await.expect("etcd listens"));
    }
    let (started, before) = (Instant::now(), cpu(etcd.pid()));
    let tasks = connections.into_iter().map(|mut connection| {
        let next = next.clone();
        tokio::spawn(async move {
            let mut latencies = Vec::new();
            while started.elapsed() < RUN {
                let key = format!("/registry/configmaps/default/p-{clients}-{}", next.fetch_add(1, Relaxed));
                let sent = Instant::now();
                connection.put(key.into_bytes(), vec![b'x'; CONFIG_MAP_BYTES]).await.expect("a put");
                latencies.push(sent.elapsed());
            }
            latencies
        })
    });
    let tasks: Vec<_> = tasks.collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("a client"));
    }
    Load { elapsed: started.elapsed(), latencies, cpu: cpu(etcd.pid()).saturating_sub(before) }
}

/// Measures the memory usage and list latency of 10,000 pods.
async fn list(server: &Server, table: &mut Table) {
    const PATH: &str = "/api/v1/namespaces/kube-public/pods";
    const JSON: &str = "application/json";
    let before = server.resident_at_rest().await;
    let mut connection = server.target.connect().await;
    for number in 0..10_000 {
        let created = connection.read("POST", PATH, JSON, pod(&format!("l-{number}"), LISTED_PADDING)).await;
        assert_eq!(created.0, 201);
    }
    let memory = server.resident_at_rest().await - before;
    let mut connection = server.target.connect_for_load().await;
    let mut whole = Samples::default();
    let mut pages = Samples::default();
    let mut bytes = 0;
    for _ in 0..11 {
        let sent = Instant::now();
        let list = take(&mut connection, PATH).await;
        bytes = list.bytes;
        whole.push(sent.elapsed().as_secs_f64() * 1000.0);
        let sent = Instant::now();
        let mut next = Some(String::new());
        while let Some(token) = next {
            next = take(&mut connection, &format!("{PATH}?limit=500&continue={token}")).await.token;
        }
        pages.push(sent.elapsed().as_secs_f64() * 1000.0);
    }
    let size = format!("{} MB", bytes / 1_000_000);
    let mut row = |what: String, samples: &Samples, target: &str| {
        let cell = |value: f64| format!("{value:.0} ms");
        let rate = format!("{:.0} MB/s", bytes as f64 / 1000.0 / samples.median());
        table.row(&[
            what,
            "1".into(),
            rate,
            cell(samples.median()),
            cell(samples.max()),
            String::new(),
            target.into(),
        ]);
    };
    row(format!("list 10,000 Pods ({size})"), &whole, "≤ 80 ms");
    row("the same in pages of 500".into(), &pages, "");
    let ratio = memory * 1024.0 * 1024.0 / bytes as f64;
    let memory = format!("{memory:.0} MiB, {ratio:.1} × their JSON");
    table.row(&["memory that they take, at rest", "", "", &memory, "", "", "≤ 2 ×"]);
}

/// The size and continue token of a list response.
struct Taken {
    bytes: usize,
    token: Option<String>,
}

async fn take(connection: &mut LoadConnection, path: &str) -> Taken {
    let (bytes, head) = connection.take(path).await;
    // The metadata is in front of the items.
    let head = String::from_utf8_lossy(&head);
    let token = head.split_once("\"continue\":\"").and_then(|(_, after)| after.split_once('"'));
    Taken { bytes, token: token.map(|(token, _)| token.to_owned()) }
}

/// Numbers of concurrent watchers.
const WATCHERS: [usize; 4] = [1, 16, 64, 100];
const WATCHED: &str = "/api/v1/namespaces/kube-node-lease/configmaps";

/// Opens `count` watches on one round's ConfigMaps, and passes each line to `see` until every watch has received
/// `events` events.
async fn watch(
    server: &Server,
    round: &str,
    (count, events): (usize, usize),
    see: impl Fn(&[u8]) + Clone + Send + 'static,
) -> Vec<tokio::task::JoinHandle<()>> {
    let mut tasks = Vec::new();
    for _ in 0..count {
        let mut connection = server.target.connect().await;
        let path = format!("{WATCHED}?watch=true&labelSelector=round%3D{round}");
        let response = connection.send("GET", &path, "application/json", Bytes::new()).await;
        let see = see.clone();
        tasks.push(tokio::spawn(async move {
            let mut body = response.into_body();
            let _connection = connection;
            let (mut seen, mut rest) = (0, Vec::new());
            while seen < events {
                let Some(Ok(frame)) = body.frame().await else { break };
                rest.extend_from_slice(&frame.into_data().unwrap_or_default());
                let complete = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
                for line in rest[..complete].split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                    see(line);
                    seen += 1;
                }
                rest.drain(..complete);
            }
        }));
    }
    tasks
}

/// Measures the server's CPU time per event and watcher, while 1,000 objects are created.
async fn watch_cost(server: &Server, watchers: usize, table: &mut Table) {
    const EVENTS: usize = 1000;
    let mut writer = server.target.connect_for_load().await;
    let before = server.cpu();
    write_config_maps(&mut writer, &format!("alone-{watchers}"), EVENTS).await;
    let without = server.cpu().saturating_sub(before);
    let delivered = Arc::new(AtomicUsize::new(0));
    let count = delivered.clone();
    let see = move |_: &[u8]| {
        count.fetch_add(1, Relaxed);
    };
    let round = format!("watched-{watchers}");
    let tasks = watch(server, &round, (watchers, EVENTS), see).await;
    let (started, before) = (Instant::now(), server.cpu());
    write_config_maps(&mut writer, &round, EVENTS).await;
    for task in tasks {
        task.await.expect("a watcher");
    }
    let spent = server.cpu().saturating_sub(before).saturating_sub(without);
    let count = delivered.load(Relaxed);
    let rate = format!("{:.0}", count as f64 / started.elapsed().as_secs_f64());
    let each = format!("{:.1} µs", spent.as_secs_f64() * 1e6 / count.max(1) as f64);
    let target = if watchers == 100 { "≤ 5 µs" } else { "" };
    table.row(&["watch: events to all watchers", &watchers.to_string(), &rate, "", "", &each, target]);
}

async fn write_config_maps(writer: &mut LoadConnection, round: &str, count: usize) {
    for number in 0..count {
        let object = config_map(&format!("{round}-{number}"), round, "");
        assert_eq!(writer.send_request("POST", WATCHED, "application/json", &object).await.status, 201);
    }
}

/// The time from sending a write until each of the watchers has its event, at 200 writes a second.
async fn watch_latency(server: &Server, watchers: usize, table: &mut Table) {
    const EVENTS: usize = 1000;
    let started = Instant::now();
    let seen: Arc<parking_lot::Mutex<Vec<Duration>>> = Arc::default();
    let sink = seen.clone();
    let see = move |line: &[u8]| {
        let text = String::from_utf8_lossy(line);
        let sent = text.split_once("\"value\":\"").and_then(|(_, after)| after.split_once('"'));
        let sent: u64 = sent.and_then(|(nanos, _)| nanos.parse().ok()).expect("when it was sent");
        let late = started.elapsed().saturating_sub(Duration::from_nanos(sent));
        sink.lock().push(late);
    };
    let round = format!("timed-{watchers}");
    let tasks = watch(server, &round, (watchers, EVENTS), see).await;
    let mut writer = server.target.connect_for_load().await;
    let mut pace = tokio::time::interval(Duration::from_millis(5));
    for number in 0..EVENTS {
        pace.tick().await;
        let object =
            config_map(&format!("{round}-{number}"), &round, &started.elapsed().as_nanos().to_string());
        assert_eq!(writer.send_request("POST", WATCHED, "application/json", &object).await.status, 201);
    }
    for task in tasks {
        task.await.expect("a watcher");
    }
    let latencies = Samples::of_millis(seen.lock().iter().copied());
    let cell = |value: f64| format!("{value:.2} ms");
    let (p50, p99) = (cell(latencies.median()), cell(latencies.quantile(0.99)));
    let target = if watchers == 100 { "p99 < 20 ms" } else { "" };
    table.row(&["watch: event at 200 writes/s", &watchers.to_string(), "", &p50, &p99, "", target]);
}

/// CPU time that a process has used.
fn cpu(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let fields: Vec<u64> =
        after_name.split_whitespace().skip(11).take(2).filter_map(|text| text.parse().ok()).collect();
    let ticks_per_second = 100; // USER_HZ on every Linux that Rust runs on.
    Duration::from_millis(fields.iter().sum::<u64>() * 1000 / ticks_per_second)
}
