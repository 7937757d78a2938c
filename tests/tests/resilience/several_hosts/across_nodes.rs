//! Options of Services, UDP, IPv6 and NetworkPolicies between two nodes, which have the pods of `check_pod_network`.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::UdpSocket,
    time::Duration,
};

use naru_tests::{Kubectl, eventually, hosts::Host};
use nix::sched::{CloneFlags, setns};

use super::{pods_are_ready, targets};

/// A Linux server that responds with the name of its node. Its last argument is the name of the pod.
const NAMING_SERVER: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: naming-NODE, labels: {app: naming, node: NODE}}
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: 'nginx:v1'
    command: [sh, -c, 'echo NODE > /tmp/index.html && exec httpd -f -h /tmp -r naming-NODE']
---
apiVersion: v1
kind: Service
metadata: {name: udp-NODE}
spec: {selector: {node: NODE}, ports: [{port: 5353, targetPort: 9000, protocol: UDP}]}
---
";

const NAMING_SERVICE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: naming}
spec: {selector: {app: naming}, ports: [{port: 80}]}
";

/// Policies, and whether the clients reach the servers. Each result differs from the one before. Only the naming
/// servers are `NAMING`.
const POLICIES: [(&str, bool); 4] = [
    ("{podSelector: CLIENTS, policyTypes: [Egress], egress: [DNS, {to: [{podSelector: NAMING}]}]}", false),
    ("{podSelector: CLIENTS, policyTypes: [Egress], egress: [DNS, {to: [{podSelector: SERVERS}]}]}", true),
    // Only the servers' node knows of this denial, and the clients' node has open connections from the step before.
    ("{podSelector: SERVERS, ingress: [{from: [{podSelector: NAMING}]}]}", false),
    ("{podSelector: SERVERS, ingress: [{from: [{podSelector: CLIENTS}]}]}", true),
];

pub async fn check(kubectl: &Kubectl, one: &Host, other: &Host) {
    let servers = [one, other].map(|node| NAMING_SERVER.replace("NODE", &node.name));
    kubectl.apply(&(servers.concat() + NAMING_SERVICE));
    pods_are_ready(kubectl);
    let ipv6 = kubectl.pod_field(&format!("naming-{}", other.name), ".status.podIPs[1].ip");
    responses_are("by IPv6", kubectl, one, &format!("[{ipv6}]"), |nodes| nodes == [other.name.as_str()])
        .await;
    check_choice_of_endpoints(kubectl, one, other).await;
    check_udp(kubectl, one, other).await;
    check_policies(kubectl, one, other).await;
}

/// Waits until the expected nodes respond to twenty requests of a Linux container on `from`.
async fn responses_are(
    how: &str,
    kubectl: &Kubectl,
    from: &Host,
    target: &str,
    are_right: impl Fn(&[&str]) -> bool,
) {
    let client = format!("linux-{}", from.name);
    let script = format!("for _ in $(seq 20); do timeout 5 wget -qO- http://{target}/ || exit; done");
    eventually(&format!("{client} gets the right responses from {target} {how}"), async || {
        let response = kubectl.run(&["exec", &client, "--", "sh", "-c", &script]);
        let nodes = Vec::from_iter(response.stdout.lines().collect::<BTreeSet<_>>());
        if response.code == 0 && are_right(&nodes) { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
}

async fn check_choice_of_endpoints(kubectl: &Kubectl, one: &Host, other: &Host) {
    let set =
        |spec: &str| kubectl.run(&["patch", "service/naming", "-p", &format!("{{\"spec\": {spec}}}")]).ok();
    responses_are("at first", kubectl, one, "naming", |nodes| nodes.len() == 2).await;
    set(r#"{"sessionAffinity": "ClientIP"}"#);
    responses_are("with affinity", kubectl, one, "naming", |nodes| nodes.len() == 1).await;
    set(r#"{"sessionAffinity": "None"}"#);
    for node in [one, other] {
        responses_are("without affinity", kubectl, node, "naming", |nodes| nodes.len() == 2).await;
    }
    set(r#"{"internalTrafficPolicy": "Local"}"#);
    for node in [one, other] {
        responses_are("from its own node", kubectl, node, "naming", |nodes| nodes == [node.name.as_str()])
            .await;
    }
}

/// A UDP socket in the network namespace of the node's `naming-NODE` server. Busybox has no UDP tool.
fn socket_in_pod(node: &Host, port: u16) -> UdpSocket {
    let last_argument = format!("\0naming-{}\0", node.name);
    let socket = node.inside(|| {
        let mut processes = fs::read_dir("/proc").expect("processes").flatten().map(|process| process.path());
        let server = processes.find(|process| {
            fs::read_to_string(process.join("cmdline")).is_ok_and(|line| line.ends_with(&last_argument))
        });
        let network = File::open(server.expect("the server runs").join("ns/net")).expect("its network");
        setns(network, CloneFlags::CLONE_NEWNET).expect("the pod can be entered");
        UdpSocket::bind(("0.0.0.0", port)).expect("a port")
    });
    socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a time");
    socket
}

/// Checks that a fragmented datagram makes the round trip through a Service, and that the server sees the client's own
/// address.
async fn check_udp(kubectl: &Kubectl, from: &Host, to: &Host) {
    let service = format!("service/udp-{}", to.name);
    let address = kubectl.run(&["get", &service, "-o", "jsonpath={.spec.clusterIP}"]).ok();
    let server = socket_in_pod(to, 9000);
    let (seen, size) = eventually(&format!("{service} responds"), async || {
        let (client, mut datagram) = (socket_in_pod(from, 0), [0; 4000]);
        client.connect((address.as_str(), 5353))?;
        client.send(&datagram)?;
        let (size, sender) = server.recv_from(&mut datagram)?;
        server.send_to(&datagram[..size], sender)?;
        io::Result::Ok((sender.ip().to_string(), client.recv(&mut datagram)?))
    })
    .await;
    assert_eq!((seen, size), (kubectl.pod_field(&format!("naming-{}", from.name), ".status.podIP"), 4000));
}

/// Policies apply to wasm and Linux clients and servers, by address and through Services.
async fn check_policies(kubectl: &Kubectl, from: &Host, to: &Host) {
    let targets = targets(kubectl, to);
    let linux = format!("linux-{}", from.name);
    let wasm: Vec<_> = (0..targets.len()).map(|number| format!("client-{}-{number}", from.name)).collect();
    for client in wasm.iter().chain([&linux]) {
        kubectl.run(&["label", "pod", client, "role=client"]).ok();
    }
    let wasm: Vec<_> = wasm.iter().map(|pod| kubectl.pod_field(pod, ".status.podIP") + ":8080").collect();
    let reaches = |client: &str, number: usize| {
        let (target, expected) = &targets[number];
        let response = if client == linux {
            kubectl
                .run(&["exec", client, "--", "timeout", "2", "wget", "-qO-", &format!("http://{target}/")])
                .stdout
        } else {
            from.get(&wasm[number]).unwrap_or_default()
        };
        response.contains(expected)
    };
    let pairs: Vec<_> =
        (0..targets.len()).flat_map(|number| [(linux.as_str(), number), ("wasm", number)]).collect();
    let servers =
        format!("{{matchExpressions: [{{key: app, operator: In, values: [linux-{0}, wasm-{0}]}}]}}", to.name);
    for (spec, expected) in POLICIES {
        let spec = spec
            .replace("SERVERS", &servers)
            .replace("CLIENTS", "{matchLabels: {role: client}}")
            .replace("NAMING", "{matchLabels: {app: naming}}")
            .replace("DNS", "{ports: [{port: 53, protocol: UDP}]}");
        let head = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: tested}";
        kubectl.apply(&format!("{head}\nspec: {spec}\n"));
        eventually(&format!("clients reach servers ({expected}) with {spec}"), async || {
            // All requests run concurrently, since a denied one may last until its timeout.
            let wrong: Vec<_> = std::thread::scope(|scope| {
                let is_wrong = |&(client, number): &(&str, usize)| {
                    (reaches(client, number) != expected)
                        .then(|| format!("{client} to {}", targets[number].0))
                };
                let querying: Vec<_> = pairs.iter().map(|pair| scope.spawn(move || is_wrong(pair))).collect();
                querying.into_iter().filter_map(|thread| thread.join().expect("no panic")).collect()
            });
            if wrong.is_empty() { Ok(()) } else { Err(wrong.join(", ")) }
        })
        .await;
    }
}
