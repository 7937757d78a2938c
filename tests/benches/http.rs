//! wasi:http requests per second: through the ClusterIP and directly, compared with `wasmtime serve` and plain hyper.
//!
//! Once with a service of WASI 0.2, and once with one of 0.3. A third table has the cost of tracing.
//!
//! All servers are measured in turn, in one run on one host, as the host's speed drifts. The load comes from wrk.

use std::{convert::Infallible, net::SocketAddr};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use naru_tests::{
    Cluster, Kubectl,
    bench::{Peer, Samples, Table, report, wrk},
    collector::Collector,
    external_service, sample,
};

const ROUNDS: usize = 3;
const SECONDS: u64 = 4;
const COLUMNS: [&str; 7] =
    ["server", "connections", "requests/s", "p50", "p99", "× `wasmtime serve`", "× hyper"];
const REUSE: &str = "wasm.naru.dev/max-requests-per-instance";
const COMMAND: &str = "make bench PARTS=http";

fn main() {
    let cluster = Cluster::start();
    cluster.import_samples(&["hello", "hello-p3"]);
    let (kubectl, hyper) = (cluster.kubectl(), plain_hyper());
    report("http", COMMAND, &wasi02(&kubectl, hyper));
    report("http03", COMMAND, &wasi03(&kubectl, hyper));
    report("tracing", COMMAND, &tracing(&kubectl));
}

fn wasi02(kubectl: &Kubectl, hyper: SocketAddr) -> Table {
    deploy(kubectl, "fresh", "hello", None);
    deploy(kubectl, "reused", "hello", Some(1_000_000));
    let peer = Peer::wasmtime_serve(&sample("hello"), &[]);
    let servers = [
        ("hyper alone, no wasm", hyper.to_string()),
        ("`wasmtime serve`, default flags", peer.address.to_string()),
        ("a pod, fresh instance per request", address(kubectl, "fresh", false)),
        ("the same through its ClusterIP", address(kubectl, "fresh", true)),
        ("a pod, instances reused", address(kubectl, "reused", false)),
        ("the same through its ClusterIP", address(kubectl, "reused", true)),
    ];
    let mut table = Table::new(&COLUMNS);
    for connections in [1, 16, 64] {
        measure(&servers, connections, &mut table);
    }
    table
}

/// `wasmtime serve` reuses instances of WASI 0.3 unless it is told not to.
fn wasi03(kubectl: &Kubectl, hyper: SocketAddr) -> Table {
    deploy(kubectl, "fresh03", "hello-p3", Some(1));
    deploy(kubectl, "reused03", "hello-p3", None);
    let peer = Peer::wasmtime_serve(&sample("hello-p3"), &[]);
    let fresh_peer = Peer::wasmtime_serve(&sample("hello-p3"), &["--max-instance-reuse-count=1"]);
    let servers = [
        ("hyper alone, no wasm", hyper.to_string()),
        ("`wasmtime serve`, default flags: instances reused", peer.address.to_string()),
        ("`wasmtime serve`, fresh instance per request", fresh_peer.address.to_string()),
        ("a Service, fresh instance per request", address(kubectl, "fresh03", true)),
        ("a Service, defaults: instances reused", address(kubectl, "reused03", true)),
    ];
    let mut table = Table::new(&COLUMNS);
    measure(&servers, 64, &mut table);
    table
}

/// The collector runs on the same host, and discards the spans.
fn tracing(kubectl: &Kubectl) -> Table {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let collector = runtime.block_on(Collector::start());
    kubectl.apply(&external_service("collector", 4318, collector.address));
    let mut table = Table::new(&["instances", "traced", "requests/s", "× metrics alone"]);
    for (instances, max_requests) in [("fresh", None), ("reused", Some(1_000_000))] {
        let samplers = [("none", None), ("one in ten", Some("0.1")), ("all", Some("1"))];
        let mut rows = samplers.map(|(traced, ratio)| {
            let name = format!("{instances}-{}", traced.replace(' ', "-"));
            let env = ratio.map_or_else(String::new, |ratio| {
                format!(
                    "{{name: OTEL_EXPORTER_OTLP_TRACES_ENDPOINT, value: 'http://collector:4318/discard'}}, \
                     {{name: OTEL_TRACES_SAMPLER, value: traceidratio}}, {{name: OTEL_TRACES_SAMPLER_ARG, value: '{ratio}'}}"
                )
            });
            deploy_with(kubectl, &name, "hello", max_requests, &env);
            (traced, format!("http://{}/", address(kubectl, &name, true)), Samples::default())
        });
        for _ in 0..ROUNDS {
            for (_, url, rates) in &mut rows {
                rates.push(wrk(url, None, 64, SECONDS)[0]);
            }
        }
        for (traced, _, rates) in &rows {
            let (rate, ratio) = (rates.median(), rates.median() / rows[0].2.median());
            table.row(&[instances.into(), (*traced).into(), format!("{rate:.0}"), format!("{ratio:.2}")]);
        }
    }
    table
}

fn deploy(kubectl: &Kubectl, name: &str, image: &str, max_requests: Option<u32>) {
    deploy_with(kubectl, name, image, max_requests, "");
}

/// `env` is the items of a list in YAML.
fn deploy_with(kubectl: &Kubectl, name: &str, image: &str, max_requests: Option<u32>, env: &str) {
    let annotations = max_requests.map_or_else(|| "{}".into(), |max| format!("{{{REUSE}: \"{max}\"}}"));
    kubectl.apply(&format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}}}
spec:
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}, annotations: {annotations}}}
    spec:
      containers:
      - {{name: c, image: '{image}:v1', env: [{env}], ports: [{{containerPort: 8080}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec:
  selector: {{app: {name}}}
  ports: [{{port: 80, targetPort: 8080}}]
"
    ));
    kubectl.run(&["rollout", "status", &format!("deployment/{name}"), "--timeout=60s"]).ok();
}

fn address(kubectl: &Kubectl, name: &str, service: bool) -> String {
    if service {
        let ip = kubectl.run(&["get", "svc", name, "-o", "jsonpath={.spec.clusterIP}"]).ok();
        format!("{ip}:80")
    } else {
        let selector = format!("app={name}");
        let ip =
            kubectl.run(&["get", "pods", "-l", &selector, "-o", "jsonpath={.items[0].status.podIP}"]).ok();
        format!("{ip}:8080")
    }
}

/// Runs all servers in turn, `ROUNDS` times, and adds a row of medians for each.
fn measure(servers: &[(&str, String)], connections: usize, table: &mut Table) {
    let mut results: Vec<[Samples; 3]> = servers.iter().map(|_| Default::default()).collect();
    for _ in 0..ROUNDS {
        for ((_, address), samples) in servers.iter().zip(&mut results) {
            let figures = wrk(&format!("http://{address}/"), None, connections, SECONDS);
            for (sample, figure) in samples.iter_mut().zip(figures) {
                sample.push(figure);
            }
        }
    }
    let rate = |index: usize| results[index][0].median();
    for (index, ((name, _), samples)) in servers.iter().zip(&results).enumerate() {
        let ratio = |peer: usize| format!("{:.2}", rate(index) / rate(peer));
        table.row(&[
            (*name).to_owned(),
            connections.to_string(),
            format!("{:.0}", samples[0].median()),
            format!("{:.2} ms", samples[1].median()),
            format!("{:.2} ms", samples[2].median()),
            ratio(1),
            ratio(0),
        ]);
    }
}

/// The upper bound: hyper with the same response and no wasm, on threads of its own.
fn plain_hyper() -> SocketAddr {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async move {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
            sender.send(listener.local_addr().expect("an address")).expect("somebody asked");
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                let _ = stream.set_nodelay(true);
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service_fn(hello)),
                );
            }
        });
    });
    receiver.recv().expect("the server starts")
}

async fn hello(_request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let response = Response::builder().header("content-type", "text/plain; charset=utf-8");
    Ok(response.body(Full::new(Bytes::from_static(b"Hello from WebAssembly\n"))).expect("a response"))
}
