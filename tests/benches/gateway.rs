//! Requests through a Gateway, to a WebAssembly service and to a native server, compared with `nginx` and `haproxy` as
//! reverse proxies for the same native server. Also measured with many routes, along with the time until a route change
//! takes effect.
//!
//! All servers are measured in turn, in one run on one host, as the host's speed drifts. The load comes from wrk.

use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube::{
    Api,
    api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams},
};
use naru_tests::{
    Cluster, DEADLINE,
    bench::{Peer, Samples, Table, Target, children, report},
    eventually, external_service, web,
};
use serde_json::{Value, json};

const ROUNDS: usize = 3;
const SECONDS: u64 = 4;
const MANY_ROUTES: usize = 10_000;
const CHANGES: usize = 20;
/// The controller defers the statuses of many routes by up to ten seconds, and then writes them.
const SETTLING_TIME: Duration = Duration::from_secs(20);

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
    let native = Peer::native();
    let (nginx, haproxy) = (Peer::nginx_proxy(native.address, None), Peer::haproxy(native.address));
    kubectl.apply(&web(1));
    kubectl.apply(&(external_service("native", 80, native.address) + GATEWAY));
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
        ("Gateway → native", Target::new(url.clone(), Some("native"), &[runtime])),
        ("nginx → native", Target::new(nginx.url(), None, &[nginx.pid()])),
        ("haproxy → native", Target::new(haproxy.url(), None, &[haproxy.pid()])),
        ("Gateway → WebAssembly", Target::new(url.clone(), Some("web"), &[runtime])),
    ];
    let mut table = Table::new(&["", "requests/s", "p50", "p99", "CPU per request"]);
    for _ in 0..ROUNDS {
        for (_, target) in &mut servers {
            target.run(SECONDS);
        }
    }
    for (name, target) in &servers {
        table.row(&row(name, target));
    }

    let one_more = async |index: usize| {
        routes.create(&PostParams::default(), &route(&format!("r{index}"), "native")).await.map(drop)
    };
    let made = stream::iter(0..MANY_ROUTES).map(one_more).buffer_unordered(64).try_collect::<()>().await;
    made.expect("all routes");
    let last = format!("r{}", MANY_ROUTES - 1);
    eventually("the last route is served", async || served_by(&last).await.ok_or("no response")).await;
    tokio::time::sleep(SETTLING_TIME).await;
    let mut many = Target::new(url.clone(), Some(&last), &[runtime]);
    for _ in 0..ROUNDS {
        many.run(SECONDS);
    }
    table.row(&row(&format!("Gateway → native, {MANY_ROUTES} routes"), &many));

    let mut changes = Samples::default();
    for index in 0..CHANGES {
        let (service, text) = if index % 2 == 0 { ("web", "WebAssembly") } else { ("native", "native") };
        let patch = Patch::Merge(json!({ "spec": route_spec("native", service) }));
        let began = Instant::now();
        routes.patch("native", &PatchParams::default(), &patch).await.expect("a change");
        while !served_by("native").await.is_some_and(|response| response.contains(text)) {
            assert!(began.elapsed() < DEADLINE, "the change has no effect within {DEADLINE:?}");
        }
        changes.push(began.elapsed().as_secs_f64() * 1000.0);
    }
    table.row(&[
        format!("a change acts, {MANY_ROUTES} routes (target: < 100 ms)"),
        String::new(),
        format!("{:.0} ms", changes.median()),
        format!("{:.0} ms", changes.quantile(0.99)),
        String::new(),
    ]);
    report("gateway", "make bench PARTS=gateway", &table);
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

fn row(name: &str, target: &Target) -> [String; 5] {
    let [rate, p50, p99] = target.figures.each_ref().map(Samples::median);
    [
        name.to_owned(),
        format!("{rate:.0}"),
        format!("{p50:.2} ms"),
        format!("{p99:.2} ms"),
        format!("{:.0} µs", target.cpu_micros.median()),
    ]
}
