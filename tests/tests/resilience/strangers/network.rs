//! The closed network of a tenant, seen from a guest and from a Linux container.

use std::{
    fs::File,
    net::{TcpListener, TcpStream},
    time::Duration,
};

use naru_tests::{eventually, hosts::Host, linux::run, prepared, signal};
use nix::sched::{CloneFlags, setns};
use rustix::process::Signal;

use super::fixture::{Fixture, Tenant};

/// Public addresses, of the tenant's node and of the test's own host.
const PUBLIC_NODE: &str = "203.0.113.2";
const INTERNET: &str = "203.0.113.254";

const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: NAME, labels: {app: NAME}}
spec:
  nodeSelector: {kubernetes.io/hostname: NODE}
  hostAliases: [{ip: 10.0.0.2, hostnames: [all.closed.apps.test, office.closed.apps.test]}]
  terminationGracePeriodSeconds: 0
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
  - {name: main, IMAGE, ports: [{containerPort: 8080}], securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}
---
{apiVersion: v1, kind: Service, metadata: {name: NAME}, spec: {selector: {app: NAME}, ports: [{port: 80, targetPort: 8080}]}}
---
";

const INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: NAME, annotations: {nginx.ingress.kubernetes.io/allowlist-source-range: RANGE}}
spec:
  rules:
  - host: NAME.closed.DOMAIN
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: far, port: {number: 80}}}}]}
---
";

pub async fn a_tenant_reaches_only_its_namespace_and_the_internet(fixture: &mut Fixture) {
    let tenant = start_tenant(fixture);
    let [server, node, other] = &fixture.hosts;
    let change_addresses = |verb: &str| {
        node.run("ip", &["address", verb, &format!("{PUBLIC_NODE}/32"), "dev", "lo"]).ok();
        run("ip", &["address", verb, &format!("{INTERNET}/32"), "dev", "lo"]);
        node.run("ip", &["route", verb, INTERNET, "via", "10.0.0.254"]).ok();
    };
    change_addresses("add");
    let listen = || TcpListener::bind("[::]:9200").unwrap();
    let programs = [listen(), node.inside(listen), other.inside(listen)];
    let address = |pod: &str| tenant.kubectl.pod_field(pod, ".status.podIP");
    let (near, far) = (address("near"), address("far"));
    let neighbours = ["get", "pods", "-o", "jsonpath={.items[*].status.podIP}"];
    let neighbours = fixture.neighbour.kubectl.run(&neighbours).ok();
    let hosts = [
        node.address.to_string(),
        other.address.to_string(),
        PUBLIC_NODE.into(),
        "10.0.0.254".into(),
        near.clone(),
    ];
    let mut closed = hosts.map(|host| format!("{host}:9200")).to_vec();
    closed.extend(neighbours.split(' ').map(|pod| format!("{pod}:8080")));
    closed.push(format!("{}:8800", other.address));

    let fetch = |to: &str| {
        let script = format!("fetch | http://{to} | path");
        node.run(
            "curl",
            &["-sS", "--max-time", "20", "--data-binary", &script, &format!("http://{near}:8080")],
        )
        .stdout
    };
    eventually("the guest reaches its namespace", async || expect(fetch("far"), "200 /")).await;
    for to in closed.iter().map(String::as_str).chain(["localhost:9200"]) {
        expect(fetch(to), "Prohibited").unwrap_or_else(|response| panic!("{to}: {response}"));
    }
    expect(fetch(&format!("{INTERNET}:9201")), "Refused").unwrap();

    let linux = process(node, "closed-network");
    let service = |name: &str, namespace: &str| {
        fixture
            .kubectl
            .run(&["get", "service", name, "-n", namespace, "-o", "jsonpath={.spec.clusterIP}"])
            .ok()
    };
    let open = [
        format!("{near}:8080"),
        format!("{far}:8080"),
        format!("{}:80", service("far", "closed")),
        format!("{}:53", service("kube-dns", "kube-system")),
        format!("{}:443", service("kubernetes", "default")),
        format!("{}:6443", server.address),
        format!("{}:8800", node.address),
        format!("{INTERNET}:9200"),
    ];
    closed.push(format!("[{}]:9200", tenant.kubectl.pod_field("near", ".status.podIPs[1].ip")));
    let rules_hold = async || {
        eventually("the open ports are reached", async || {
            let found = reached(linux, &open);
            if found == open { Ok(()) } else { Err(format!("only {found:?}")) }
        })
        .await;
        assert_eq!(reached(linux, &closed), [""; 0]);
    };
    rules_hold().await;
    gateways_see_an_outside_client(&tenant, node, fetch).await;

    // The runtime cannot restore the rules while it is stopped.
    let runtime = process(node, "runtime");
    signal(runtime, Signal::STOP);
    node.run("nft", &["flush", "ruleset"]).ok();
    let without_rules = reached(linux, &closed);
    signal(runtime, Signal::CONT);
    assert_eq!(without_rules, [""; 0]);
    rules_hold().await;

    for program in &programs[1..] {
        program.set_nonblocking(true).unwrap();
        program.accept().expect_err("nobody has connected to a host");
    }
    change_addresses("delete");
    tenant.kubectl.run(&["delete", "pods,ingresses", "--all", "--wait=false"]).ok();
    for host in &fixture.hosts {
        eventually("the neighbour is served", async || fixture.neighbour.run(host.address, "path")).await;
    }
}

/// The guest `near` and the container `linux` run on the second host, and the guest `far` on the third.
fn start_tenant(fixture: &Fixture) -> Tenant {
    let tenant = fixture.tenant("closed", "--allow-linux");
    fixture.hosts[0].import(&prepared::linux_image("busybox"), "closed-busybox:v1");
    let httpd = "image: 'closed-busybox:v1', command: [httpd, -f, -p, '8080', -r, closed-network]";
    let pods = [("near", 1, "image: 'guest:v1'"), ("far", 2, "image: 'guest:v1'"), ("linux", 1, httpd)].map(
        |(name, host, image)| {
            POD.replace("NAME", name).replace("NODE", &fixture.hosts[host].name).replace("IMAGE", image)
        },
    );
    let ingresses = [
        ("all", "apps.test", "0.0.0.0/0"),
        ("office", "apps.test", "10.0.0.0/8"),
        ("admin", "localhost", "0.0.0.0/0"),
    ]
    .map(|(name, domain, range)| {
        INGRESS.replace("NAME", name).replace("DOMAIN", domain).replace("RANGE", range)
    });
    tenant.kubectl.apply(&(pods.concat() + &ingresses.concat()));
    tenant.kubectl.run(&["wait", "pods", "--all", "--for=condition=Ready", "--timeout=120s"]).ok();
    tenant
}

async fn gateways_see_an_outside_client(tenant: &Tenant, node: &Host, fetch: impl Fn(&str) -> String) {
    let url = format!("http://{}/", node.address);
    for (name, status) in [
        ("all.closed.apps.test", " 200 "),
        ("office.closed.apps.test", " 403 "),
        ("admin.closed.localhost", " 404 "),
    ] {
        let header = format!("Host: {name}");
        let from_node = async || {
            expect(node.run("curl", &["-si", "--max-time", "20", "-H", &header, &url]).stdout, " 200 ")
        };
        eventually("the node itself is admitted", from_node).await;
        let wget = ["exec", "linux", "--", "timeout", "20", "wget", "-S", "-O-", "--header", &header, &url];
        eventually(name, async || expect(tenant.kubectl.run(&wget).stderr, status)).await;
        // A guest resolves names under `.localhost` to its own pod.
        if !name.contains("localhost") {
            eventually("the guest is treated alike", async || expect(format!(" {:.4}", fetch(name)), status))
                .await;
        }
    }
}

fn expect(text: String, part: &str) -> Result<(), String> {
    if text.contains(part) { Ok(()) } else { Err(text) }
}

/// The process of a host that has this argument.
fn process(host: &Host, argument: &str) -> u32 {
    let mut all = host.processes().into_iter();
    all.find(|(_, arguments)| arguments.iter().any(|found| found == argument)).expect(argument).0
}

/// The addresses that accept a connection from the network namespace of a process.
fn reached(pid: u32, addresses: &[String]) -> Vec<String> {
    let namespace = &File::open(format!("/proc/{pid}/ns/net")).unwrap();
    std::thread::scope(|scope| {
        let attempts = addresses.iter().map(|address| {
            scope.spawn(move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
                let connected =
                    TcpStream::connect_timeout(&address.parse().unwrap(), Duration::from_millis(300));
                connected.is_ok().then(|| address.clone())
            })
        });
        attempts.collect::<Vec<_>>().into_iter().filter_map(|attempt| attempt.join().unwrap()).collect()
    })
}
