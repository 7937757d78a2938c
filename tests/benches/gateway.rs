//! Requests through a Gateway, to a WebAssembly service and to a native server, compared with `nginx` and `haproxy` as
//! reverse proxies for the same native server. Also measured with many routes, along with the time until a route change
//! takes effect.
//!
//! All servers are measured in turn, in one run on one host, as the host's speed drifts. The load comes from wrk.

use std::{
    fs,
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube::{
    Api,
    api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams},
};
use naru_tests::{
    Cluster,
    bench::{Samples, Table, children, cpu_seconds, report, wrk},
    eventually, web,
};
use serde_json::{Value, json};

const ROUNDS: usize = 3;
const SECONDS: u64 = 4;
const CONNECTIONS: usize = 64;
const MANY_ROUTES: usize = 10_000;
const CHANGES: usize = 20;

const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: naru, listeners: [{name: http, port: 80, protocol: HTTP}]}
---
";

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    let (kubectl, client) = (cluster.kubectl(), cluster.client().await);
    let dir = cluster.temp_dir();
    let native = Server::native(dir);
    let (nginx, haproxy) = (Server::nginx(dir, native.address), Server::haproxy(dir, native.address));
    kubectl.apply(&web(1));
    kubectl.apply(&format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: native}}, spec: {{ports: [{{port: 80}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: native}}, \
         subsets: [{{addresses: [{{ip: {}}}], ports: [{{port: {}}}]}}]}}\n---\n{GATEWAY}",
        native.address.ip(),
        native.address.port(),
    ));
    let kind = GroupVersionKind::gvk("gateway.networking.k8s.io", "v1", "HTTPRoute");
    let routes: Api<DynamicObject> = Api::default_namespaced_with(client, &ApiResource::from_gvk(&kind));
    for service in ["web", "native"] {
        routes.create(&PostParams::default(), &route(service, service)).await.expect("a route");
    }
    let path = "jsonpath={.status.addresses[0].value}";
    let address = eventually("the Gateway has an address", async || {
        Some(kubectl.run(&["get", "gateway", "edge", "-o", path]).ok())
            .filter(|ip| !ip.is_empty())
            .ok_or("none")
    })
    .await;
    let url = format!("http://{address}/");
    let http = cluster.http();
    let served_by = async |host: &str| {
        let response = http.get(&url).header("host", host).send().await.ok()?.error_for_status().ok()?;
        response.text().await.ok()
    };
    for host in ["web", "native"] {
        eventually("the route is served", async || served_by(host).await.ok_or("no response")).await;
    }

    let runtime = children(cluster.pid())[0];
    let mut servers = [
        Measured::new("Gateway → native", url.clone(), Some("native"), runtime),
        Measured::new("nginx → native", nginx.url(), None, nginx.process.id()),
        Measured::new("haproxy → native", haproxy.url(), None, haproxy.process.id()),
        Measured::new("Gateway → WebAssembly", url.clone(), Some("web"), runtime),
    ];
    let mut table = Table::new(&["", "requests/s", "p50", "p99", "CPU per request"]);
    (0..ROUNDS).for_each(|_| servers.iter_mut().for_each(Measured::run));
    for server in &servers {
        server.report(&mut table);
    }

    let one_more = async |index: usize| {
        routes.create(&PostParams::default(), &route(&format!("r{index}"), "native")).await.map(drop)
    };
    let made = stream::iter(0..MANY_ROUTES).map(one_more).buffer_unordered(64).try_collect::<()>().await;
    made.expect("all routes");
    let last = format!("r{}", MANY_ROUTES - 1);
    eventually("the last route is served", async || served_by(&last).await.ok_or("no response")).await;
    let name = format!("Gateway → native, {MANY_ROUTES} routes");
    let mut many = Measured::new(&name, url.clone(), Some(&last), runtime);
    (0..ROUNDS).for_each(|_| many.run());
    many.report(&mut table);

    let mut changes = Samples::default();
    for index in 0..CHANGES {
        let (service, text) = if index % 2 == 0 { ("web", "WebAssembly") } else { ("native", "native") };
        let patch = Patch::Merge(json!({ "spec": route_spec("native", service) }));
        let began = Instant::now();
        routes.patch("native", &PatchParams::default(), &patch).await.expect("a change");
        while !served_by("native").await.is_some_and(|response| response.contains(text)) {}
        changes.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    table.row(&[
        format!("a change acts, {MANY_ROUTES} routes (target: < 100 ms)"),
        String::new(),
        format!("{:.0} ms", changes.median()),
        format!("{:.0} ms", changes.quantile(0.99)),
        String::new(),
    ]);
    report("gateway", "cargo bench -p naru-tests --bench gateway", &table);
}

/// A route for the host `name` to a Service.
fn route(name: &str, service: &str) -> DynamicObject {
    let route = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": { "name": name },
        "spec": route_spec(name, service),
    });
    serde_json::from_value(route).expect("an object")
}

fn route_spec(host: &str, service: &str) -> Value {
    let backend = json!({ "name": service, "port": 80 });
    json!({ "parentRefs": [{ "name": "edge" }], "hostnames": [host], "rules": [{ "backendRefs": [backend] }] })
}

/// A benchmark target and its results.
struct Measured {
    name: String,
    url: String,
    host: Option<String>,
    /// The process whose CPU time is measured, including its children.
    pid: u32,
    figures: [Samples; 3],
    cpu_micros: Samples,
}

impl Measured {
    fn new(name: &str, url: String, host: Option<&str>, pid: u32) -> Self {
        let (name, host) = (name.to_owned(), host.map(str::to_owned));
        Self { name, url, host, pid, figures: Default::default(), cpu_micros: Samples::default() }
    }

    fn run(&mut self) {
        let before = cpu_seconds(self.pid);
        let figures = wrk(&self.url, self.host.as_deref(), CONNECTIONS, SECONDS);
        let cpu = cpu_seconds(self.pid) - before;
        self.cpu_micros.push(cpu * 1e6 / (figures[0] * SECONDS as f64));
        for (samples, figure) in self.figures.iter_mut().zip(figures) {
            samples.push(figure);
        }
    }

    fn report(&self, table: &mut Table) {
        let [rate, p50, p99] = self.figures.each_ref().map(Samples::median);
        table.row(&[
            self.name.clone(),
            format!("{rate:.0}"),
            format!("{p50:.2} ms"),
            format!("{p99:.2} ms"),
            format!("{:.0} µs", self.cpu_micros.median()),
        ]);
    }
}

/// A third-party server on its own port.
struct Server {
    address: SocketAddr,
    process: Child,
}

impl Server {
    /// The backend of all proxies.
    fn native(dir: &Path) -> Self {
        Self::start_nginx(dir, "native", "location / { return 200 'Hello from a native server'; }", "")
    }

    fn nginx(dir: &Path, backend: SocketAddr) -> Self {
        let upstream = format!("upstream native {{ server {backend}; keepalive 256; }}");
        let location = "location / { proxy_pass http://native; proxy_http_version 1.1; proxy_set_header Connection ''; }";
        Self::start_nginx(dir, "proxy", location, &upstream)
    }

    fn start_nginx(dir: &Path, name: &str, location: &str, upstream: &str) -> Self {
        let (address, config) = (free_address(), dir.join(format!("{name}.conf")));
        let nginx_dir = dir.join(name);
        fs::create_dir(&nginx_dir).expect("a directory");
        let text = format!(
            "daemon off; worker_processes 2; pid {nginx_dir}/pid; error_log {nginx_dir}/error.log;\n\
             events {{ worker_connections 4096; }}\n\
             http {{ access_log off; keepalive_requests 1000000000; {upstream}\n\
             client_body_temp_path {nginx_dir}/a; proxy_temp_path {nginx_dir}/b; fastcgi_temp_path {nginx_dir}/c;\n\
             uwsgi_temp_path {nginx_dir}/d; scgi_temp_path {nginx_dir}/e;\n\
             server {{ listen {address}; {location} }} }}\n",
            nginx_dir = nginx_dir.display(),
        );
        fs::write(&config, text).expect("its settings");
        Self::start(Command::new("nginx").arg("-c").arg(config), address)
    }

    fn haproxy(dir: &Path, backend: SocketAddr) -> Self {
        let (address, config) = (free_address(), dir.join("haproxy.cfg"));
        let text = format!(
            "global\n  nbthread 2\ndefaults\n  mode http\n  http-reuse always\n  timeout connect 5s\n  timeout client 30s\n  \
             timeout server 30s\nfrontend f\n  bind {address}\n  default_backend b\nbackend b\n  server s {backend}\n"
        );
        fs::write(&config, text).expect("its settings");
        Self::start(Command::new("haproxy").arg("-f").arg(config), address)
    }

    fn start(command: &mut Command, address: SocketAddr) -> Self {
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = process.expect("`tools/setup.sh bench` installs it");
        let began = Instant::now();
        while TcpStream::connect(address).is_err() {
            assert!(began.elapsed() < Duration::from_secs(30), "nobody listens on {address}");
            std::thread::sleep(Duration::from_millis(20)); // Another process can only be polled.
        }
        Self { address, process }
    }

    fn url(&self) -> String {
        format!("http://{}/", self.address)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // With SIGTERM, unlike SIGKILL, the server's workers exit, too.
        naru_tests::signal(self.process.id(), rustix::process::Signal::TERM);
        let _ = self.process.wait();
    }
}

fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port")
}
