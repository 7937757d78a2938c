//! The main figures in five minutes: requests per second beside a peer, idle memory, and the start of 1,000 pods.
//!
//! A host's speed drifts. So Naru and its peer take turns in short rounds, and a ratio is the median of the rounds' ratios.
//! This program is not optimised, and must do little itself while it measures.
//!
//! A gateway makes about as many system calls as nginx, but takes more CPU time outside the kernel. A large body is copied more
//! often at an application's URL than through a Service.

use std::{
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use naru_tests::{
    Cluster, DEADLINE, REQUEST_TIMEOUT,
    bench::{Peer, Rollout, Samples, Table, Target, cpu_seconds, idle_mib, report, update_chart},
    eventually, external_service, guest,
    https::tls_secret,
    sample,
};

const ROUNDS: usize = 5;
const ROUND_SECONDS: u64 = 2;
const WARM_UP_SECONDS: u64 = 1;
const BODY_BYTES: usize = 100_000;
const PAGE_BYTES: usize = 4000;
const CLUSTERS: usize = 3;
const PODS: usize = 1000;

/// The HTTPS listener has no hostname, because `wrk` sends the URL's IP address as the server name.
const ROUTES: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: native}
spec:
  parentRefs: [{name: default, namespace: kube-system}]
  hostnames: [native.localhost]
  rules: [{backendRefs: [{name: native, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: secure}
spec:
  gatewayClassName: naru
  listeners: [{name: https, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: secure}]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: secure-p2}
spec:
  parentRefs: [{name: secure}]
  hostnames: [p2.localhost]
  rules: [{backendRefs: [{name: p2, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: secure-echo}
spec:
  parentRefs: [{name: secure}]
  hostnames: [echo.localhost]
  rules: [{backendRefs: [{name: echo, port: 80}]}]
";

/// A component that `naru deploy` has deployed, and that `wasmtime serve` runs behind nginx.
struct Application {
    /// The hostname in the URL that `naru deploy` has printed.
    host: String,
    /// The address to which that URL leads.
    gateway: SocketAddr,
    service_url: String,
    wasmtime: Peer,
    nginx: Peer,
}

impl Application {
    fn deploy(cluster: &Cluster, name: &str, component: &Path) -> Self {
        let wasmtime =
            Peer::wasmtime_serve(component, if name == "cart" { &["-S", "keyvalue"] } else { &[] });
        let nginx = Peer::nginx_proxy(wasmtime.address, None);
        let printed = cluster.naru(&["deploy", &component.to_string_lossy(), "--name", name]).ok();
        let url = reqwest::Url::parse(printed.trim()).expect("a URL");
        // The application's own Service has port 80, which programs of the host reach only if Naru runs as root.
        let kubectl = cluster.kubectl();
        let field =
            |path: &str| kubectl.run(&["get", "service", name, "-o", &format!("jsonpath={{{path}}}")]).ok();
        let (selector, port) = (field(".spec.selector"), field(".spec.ports[0].targetPort"));
        kubectl.apply(&format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}-8080}}, \
             spec: {{selector: {selector}, ports: [{{port: 8080, targetPort: {port}}}]}}}}"
        ));
        let ip = kubectl.field(&format!("service/{name}-8080"), ".spec.clusterIP");
        Self {
            host: url.host_str().expect("a host").to_owned(),
            // Not every resolver knows the names under `.localhost`.
            gateway: SocketAddr::from(([127, 0, 0, 1], url.port_or_known_default().expect("a port"))),
            service_url: format!("http://{ip}:8080/"),
            wasmtime,
            nginx,
        }
    }
}

/// Deploys a directory whose `index.html` is `page`. Returns its hostname.
fn deploy_site(cluster: &Cluster, page: &str) -> String {
    let dir = cluster.temp_dir().join("site");
    std::fs::create_dir(&dir).and_then(|()| std::fs::write(dir.join("index.html"), page)).expect("a site");
    let printed = cluster.naru(&["deploy", &dir.to_string_lossy(), "--name", "site"]).ok();
    reqwest::Url::parse(printed.trim()).expect("a URL").host_str().expect("a host").to_owned()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let started = Instant::now();
    let mut table = Table::new(&["what", "Naru", "peer", "ratio", "goal", "CPU time", "peer's CPU time"]);
    requests(&mut table).await;
    footprint(&mut table).await;
    report("quick", "make bench-quick", &table);
    update_chart();
    eprintln!("measured in {} s", started.elapsed().as_secs());
}

async fn requests(table: &mut Table) {
    let native = Peer::native();
    let native_proxy = Peer::nginx_proxy(native.address, None);
    let cluster = Cluster::start();
    let p2 = Application::deploy(&cluster, "p2", &sample("hello"));
    let p3 = Application::deploy(&cluster, "p3", &sample("hello-p3"));
    let cart = Application::deploy(&cluster, "cart", &guest("cart"));
    let echo = Application::deploy(&cluster, "echo", &guest("service02"));

    let page = format!("{:PAGE_BYTES$}", "Hello from a file");
    let (site, files) = (deploy_site(&cluster, &page), Peer::nginx_site(&page));
    let files_proxy = Peer::nginx_proxy(files.address, None);

    let names = vec![p2.host.clone(), echo.host.clone()];
    // The kind of key that automatic certificates have.
    let signing_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let cert = rcgen::CertificateParams::new(names).and_then(|params| params.self_signed(&signing_key));
    let identity = rcgen::CertifiedKey { cert: cert.expect("a certificate"), signing_key };
    let [p2_tls, echo_tls] = [&p2, &echo].map(|app| Peer::nginx_proxy(app.wasmtime.address, Some(&identity)));
    let kubectl = cluster.kubectl();
    kubectl.apply(&tls_secret("secure", &identity));
    kubectl.apply(&(external_service("native", 80, native.address) + ROUTES));
    let secure = eventually("the Gateway has an address", async || {
        let ip =
            kubectl.run(&["get", "gateway", "secure", "-o", "jsonpath={.status.addresses[0].value}"]).stdout;
        format!("{ip}:8443").parse::<SocketAddr>()
    })
    .await;

    let naru = [cluster.pid()];
    let through_service = |app: &Application| {
        [
            Target::new(app.service_url.clone(), None, &naru),
            Target::new(app.wasmtime.url(), None, &[app.wasmtime.pid()]),
        ]
    };
    let through_proxy = |app: &Application, scheme: &str, gateway: SocketAddr, nginx: &Peer| {
        [
            Target::new(format!("{scheme}://{gateway}/"), Some(&app.host), &naru),
            Target::new(format!("{scheme}://{}/", nginx.address), None, &[nginx.pid(), app.wasmtime.pid()]),
        ]
    };
    let at_url = |app: &Application| through_proxy(app, "http", app.gateway, &app.nginx);
    let with_body = |targets: [Target; 2]| {
        targets.map(|target| Target {
            url: format!("{}echo", target.url),
            body_bytes: Some(BODY_BYTES),
            ..target
        })
    };
    let to_native = [
        Target::new(format!("http://{}/", p2.gateway), Some("native.localhost"), &naru),
        Target::new(native_proxy.url(), None, &[native_proxy.pid()]),
    ];
    let to_file = [
        Target::new(format!("http://{}/", p2.gateway), Some(&site), &naru),
        Target::new(files_proxy.url(), None, &[files_proxy.pid(), files.pid()]),
    ];
    for (what, goal, targets) in [
        ("WASI 0.2 through a Service, beside `wasmtime serve`", "≥ 3.5 ×", through_service(&p2)),
        ("WASI 0.3 through a Service, beside `wasmtime serve`", "≥ 1.6 ×", through_service(&p3)),
        ("WASI 0.2 at the URL of `naru deploy`, beside nginx and `wasmtime serve`", "≥ 2.5 ×", at_url(&p2)),
        ("WASI 0.3 at the URL of `naru deploy`, beside nginx and `wasmtime serve`", "≥ 2 ×", at_url(&p3)),
        (
            "JSON, a key and 256 KiB with Spin's SDK, beside nginx and `wasmtime serve`",
            "≥ 3 ×",
            at_url(&cart),
        ),
        (
            "WASI 0.2 over HTTPS, beside nginx and `wasmtime serve`",
            "",
            through_proxy(&p2, "https", secure, &p2_tls),
        ),
        ("WASI 0.2 echoes 100 kB, beside nginx and `wasmtime serve`", "≥ 2 ×", with_body(at_url(&echo))),
        (
            "WASI 0.2 echoes 100 kB over HTTPS, beside nginx and `wasmtime serve`",
            "",
            with_body(through_proxy(&echo, "https", secure, &echo_tls)),
        ),
        ("a Gateway to a native server, beside nginx", "≥ 0.9 ×", to_native),
        ("a static file of 4 kB, beside nginx behind nginx", "≥ 0.8 ×", to_file),
    ] {
        table.row(&compare(&cluster, what, goal, targets).await);
    }
}

/// Measures Naru's target and then its peer's in each round, or the other way round. Returns their row.
async fn compare(cluster: &Cluster, what: &str, goal: &str, mut targets: [Target; 2]) -> [String; 7] {
    for target in &targets {
        wait_until_served(target).await;
        target.warm_up(WARM_UP_SECONDS);
    }
    wait_until_quiet(cluster).await;
    let mut ratios = Samples::default();
    for round in 0..ROUNDS {
        let mut rates = [0.0; 2];
        // The order changes, so that a steady drift favours neither.
        for index in [round % 2, 1 - round % 2] {
            rates[index] = targets[index].run(ROUND_SECONDS);
        }
        ratios.push(rates[0] / rates[1]);
    }
    let ratio = format!("{:.2} × ({:.2} to {:.2})", ratios.median(), ratios.min(), ratios.max());
    eprintln!("{what}: {ratio}");
    let [rate, peer_rate] = targets.each_ref().map(|target| format!("{:.0}/s", target.figures[0].median()));
    let [cpu, peer_cpu] = targets.map(|target| format!("{:.0} µs a request", target.cpu_micros.median()));
    [what.into(), rate, peer_rate, ratio, goal.into(), cpu, peer_cpu]
}

/// Waits for the expected response, since `wrk` accepts a redirect, and any body.
async fn wait_until_served(target: &Target) {
    let client = reqwest::Client::builder().timeout(REQUEST_TIMEOUT).no_proxy().http1_only();
    let client = client.tls_danger_accept_invalid_certs(true).build().expect("an HTTP client");
    eventually(&format!("{} is served", target.url), async || {
        let mut request = match target.body_bytes {
            Some(bytes) => client.post(&target.url).body(vec![b'x'; bytes]),
            None => client.get(&target.url),
        };
        if let Some(host) = &target.host {
            request = request.header("host", host);
        }
        let response = request.send().await.map_err(|error| format!("{error:?}"))?;
        let status = response.status();
        let text = response.text().await.map_err(|error| format!("{error:?}"))?;
        let is_expected = target.body_bytes.map_or(text.starts_with("Hello"), |bytes| text.len() == bytes);
        if status.is_success() && is_expected { Ok(()) } else { Err(format!("{status}: {text:.200}")) }
    })
    .await;
}

/// Waits until the cluster uses less than a fifth of a core. With a large guest, it is
/// quiet only when the optimized code serves.
async fn wait_until_quiet(cluster: &Cluster) {
    const INTERVAL: Duration = Duration::from_millis(400);
    eventually("the cluster is quiet", async || {
        let before = cpu_seconds(cluster.pid());
        tokio::time::sleep(INTERVAL).await;
        let cores = (cpu_seconds(cluster.pid()) - before) / INTERVAL.as_secs_f64();
        // The time of a compiler that has exited meanwhile is missing from the second sum.
        if (0.0..0.2).contains(&cores) { Ok(()) } else { Err(format!("{cores:.2} cores")) }
    })
    .await;
}

/// Measures new clusters, one at a time: processes of the same binary would share its pages.
async fn footprint(table: &mut Table) {
    let [mut memory, mut seconds, mut cpu_millis]: [Samples; 3] = Default::default();
    for _ in 0..CLUSTERS {
        let cluster = Cluster::start();
        memory.push(idle_mib(&cluster));
        cluster.import_samples(&["hello"]);
        Rollout::warm_up(&cluster);
        let rollout = Rollout::create(&cluster).await;
        wait_until_quiet(&cluster).await;
        let (started, before) = (Instant::now(), cpu_seconds(cluster.pid()));
        rollout.scale(PODS).await;
        // To decode a watch of the pods, this program would take much of the cluster's CPU time.
        while rollout.ready_pods().await < PODS {
            assert!(started.elapsed() < DEADLINE, "{PODS} pods are not Ready within {DEADLINE:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        seconds.push(started.elapsed().as_secs_f64());
        cpu_millis.push((cpu_seconds(cluster.pid()) - before) * 1000.0 / PODS as f64);
    }
    let memory = format!("{:.0} MiB", memory.median());
    table.row(&["an idle cluster's memory: Pss of all processes", &memory, "", "", "≤ 80 MiB", "", ""]);
    let (time, cpu) = (format!("{:.2} s", seconds.median()), format!("{:.2} ms a pod", cpu_millis.median()));
    table.row(&["1,000 pods are Ready", &time, "", "", "", &cpu, ""]);
}
