//! Automatic HTTPS, with Pebble as the CA.

use std::{net::Ipv4Addr, time::Duration};

use naru_tests::{Cluster, Options, eventually, hosts::Network, linux::run, pebble::Pebble, web};

/// The test's own address in its [`Network`].
const HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);
const SHOP: &str = "shop.example.test";

/// Starts a CA that finds [`SHOP`] here, and a cluster with a route for that host to the Service `web`.
async fn start(lifetime: Duration) -> (Pebble, Cluster) {
    let _network = Network::start();
    let pebble = Pebble::start(HERE, lifetime).await;
    pebble.point(SHOP, HERE);
    let directory = pebble.directory();
    let args =
        ["--domain", "example.test", "--acme-email", "ada@example.test", "--acme-directory", &directory];
    let args = args.map(str::to_owned).into();
    let cluster = Cluster::start_with(Options {
        args,
        is_on_host: true,
        env: pebble.server_env(),
        ..Options::default()
    });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.established("httproutes.gateway.networking.k8s.io");
    kubectl.apply(&web(1));
    kubectl.apply(&route("shop"));
    (pebble, cluster)
}

fn route(name: &str) -> String {
    format!(
        "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}, annotations: {{gateway.naru.dev/tls: acme}}}}
spec:
  parentRefs: [{{name: default, namespace: kube-system}}]
  hostnames: [{name}.example.test]
  rules: [{{backendRefs: [{{name: web, port: 80}}]}}]
"
    )
}

/// Waits until the shop is served with a valid chain other than `earlier`, and returns curl's description of that chain.
async fn served_chain(pebble: &Pebble, earlier: &str) -> String {
    eventually("the shop has a new certificate", async || {
        let chain = pebble.get(SHOP, HERE, &["--output", "/dev/null", "--write-out", "%{certs}"])?;
        if chain == earlier { Err(chain) } else { Ok(chain) }
    })
    .await
}

#[tokio::test]
async fn a_route_gets_https_and_keeps_it_beside_a_name_that_points_elsewhere() {
    let (pebble, mut cluster) = start(Duration::from_hours(24)).await;
    let chain = served_chain(&pebble, "").await;
    assert!(pebble.get(SHOP, HERE, &[]).unwrap().contains("Hello"));
    let (host, url) = (format!("Host: {SHOP}"), format!("http://{HERE}/cart?item=1"));
    let options = ["-sS", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{redirect_url}"];
    let location = run("curl", &[&options[..], &["--header", &host, &url]].concat());
    assert_eq!(location, format!("https://{SHOP}/cart?item=1"));

    // The restarted controller has handled its ledger by the time it reports the other name.
    cluster.stop();
    cluster.up();
    let kubectl = cluster.kubectl();
    pebble.point("lost.example.test", Ipv4Addr::new(192, 0, 2, 1));
    kubectl.apply(&route("lost"));
    kubectl.eventually_event("lost", "ValidationFailed: no new certificate for lost.example.test").await;
    let events = kubectl.events("lost");
    assert!(events.contains("192.0.2.1:80") && events.contains("A and AAAA records"), "{events}");
    assert_eq!(served_chain(&pebble, "").await, chain);
    assert_eq!(pebble.issued(), 1);
}

#[tokio::test]
async fn a_certificate_is_renewed_and_gateways_serve_the_new_one() {
    let (pebble, _cluster) = start(Duration::from_secs(12)).await;
    let first = served_chain(&pebble, "").await;
    served_chain(&pebble, &first).await;
}
