//! Load balancers, Ingresses and `externalIPs` on the nodes' own addresses. The client is a member of the control plane that is no
//! node, and so has no routes or rules of the cluster. The Deployment `web` has a pod on each of two nodes.

use naru_tests::{Kubectl, eventually, hosts::Host};

use super::OF_WASM;

const INGRESS: &str = "\
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
";

/// The default Gateway exists only once a route names it.
const DEFAULT_ROUTE: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: default, namespace: kube-system}]
  hostnames: [web.example.com]
  rules: [{backendRefs: [{name: web, port: 80}]}]
";

pub async fn check(client: &Host, one: &Host, other: &Host) {
    let kubectl = client.kubectl();
    for (host, address) in [(client, "2001:db8::1/64"), (one, "2001:db8::2/64")] {
        host.run("ip", &["address", "add", address, "dev", "eth0", "nodad"]).ok();
    }
    kubectl.apply(INGRESS);
    ingress_responds_at(client, &[one, other]).await;
    check_taken_ports(client, one, other).await;
    responds(client, "[2001:db8::2]:80").await;
    check_public_interface(client, one).await;
    kubectl.run(&["cordon", &other.name]).ok();
    ingress_responds_at(client, &[one]).await;
    // Once the cordoned node serves a later Service, it has seen its address leave the status.
    balance(&kubectl, "later", 84, "");
    responds(client, &format!("{}:84", other.address)).await;
    client.get(&format!("{}:80", other.address)).expect("the cordoned node's gateway serves");
    kubectl.run(&["uncordon", &other.name]).ok();

    // Only one node has an endpoint, and the other one forwards to it unless the policy forbids that.
    let on_one = format!("--field-selector=spec.nodeName={}", one.name);
    kubectl.run(&["label", "pods", &on_one, "chosen=one"]).ok();
    let only_one = "selector: {chosen: one}, ports: [{port: 82, targetPort: 8080}]";
    apply_service(&kubectl, "single", &format!("type: LoadBalancer, {only_one}"));
    responds_at(client, "service/single", 82, &[one, other]).await;
    apply_service(
        &kubectl,
        "single",
        &format!("type: LoadBalancer, externalTrafficPolicy: Local, {only_one}"),
    );
    responds_at(client, "service/single", 82, &[one]).await;

    balance(&kubectl, "pinned", 83, &format!("loadBalancerIP: {}", other.address));
    responds_at(client, "service/pinned", 83, &[other]).await;

    // No host has this address: the client routes it to a node.
    apply_service(&kubectl, "external", &format!("externalIPs: [192.0.2.1], {only_one}"));
    client.run("ip", &["route", "add", "192.0.2.1", "via", &other.address.to_string()]).ok();
    responds(client, "192.0.2.1:82").await;
}

/// Waits until the Ingress has the addresses of exactly these nodes, and each of them responds.
pub async fn ingress_responds_at(client: &Host, nodes: &[&Host]) {
    responds_at(client, "ingress/web", 80, nodes).await;
}

/// The usual rented server has joined by a private address, and has its public ones on another interface.
async fn check_public_interface(client: &Host, node: &Host) {
    let set_up = "ip link add public type veth peer name provider && ip link set public up && ip link set provider up && \
                  ip address add 198.51.100.2/24 dev public && ip address add 2001:db8:1::2/64 dev public nodad";
    node.run("sh", &["-c", set_up]).ok();
    client.run("ip", &["route", "add", "198.51.100.2", "via", &node.address.to_string()]).ok();
    client.run("ip", &["route", "add", "2001:db8:1::2", "via", "2001:db8::2"]).ok();
    responds(client, "198.51.100.2:80").await;
    responds(client, "[2001:db8:1::2]:80").await;
    client.kubectl().apply(DEFAULT_ROUTE);
    eventually("the default Gateway serves", async || client.get("198.51.100.2:8800")).await;
    responds(client, &format!("{}:81", node.address)).await;
    client.get("198.51.100.2:81").expect_err("other load balancers stay on the node's address");
}

async fn check_taken_ports(client: &Host, one: &Host, other: &Host) {
    let kubectl = client.kubectl();
    balance(&kubectl, "first", 81, "");
    responds_at(client, "service/first", 81, &[one, other]).await;
    for (name, port, owner) in [("api", 6443, "the API server"), ("again", 81, "the Service default/first")] {
        balance(&kubectl, name, port, "");
        let address =
            eventually(&format!("{name} is told why it has an address of the cluster"), async || {
                let (events, address) =
                    (kubectl.events(name), addresses(&kubectl, &format!("service/{name}")));
                let is_reported =
                    events.contains(&format!("port {port}/TCP of the nodes belongs to {owner}"));
                if is_reported && address.contains(".128.") { Ok(address) } else { Err(events + &address) }
            })
            .await;
        responds(one, &format!("{address}:{port}")).await;
    }
    kubectl.run(&["delete", "service/first"]).ok();
    responds_at(client, "service/again", 81, &[one, other]).await;
}

fn balance(kubectl: &Kubectl, name: &str, port: u16, more: &str) {
    let ports = format!("[{{port: {port}, targetPort: 8080}}]");
    apply_service(
        kubectl,
        name,
        &format!("type: LoadBalancer, selector: {{app: web}}, ports: {ports}, {more}"),
    );
}

fn apply_service(kubectl: &Kubectl, name: &str, spec: &str) {
    kubectl.apply(&format!("apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n"));
}

fn addresses(kubectl: &Kubectl, object: &str) -> String {
    kubectl.run(&["get", object, "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}"]).ok()
}

async fn responds_at(client: &Host, object: &str, port: u16, nodes: &[&Host]) {
    let kubectl = client.kubectl();
    let expected: Vec<_> = nodes.iter().map(|node| node.address.to_string()).collect();
    eventually(&format!("{object} has the addresses {expected:?}"), async || {
        let found = addresses(&kubectl, object);
        if found == expected.join(" ") { Ok(()) } else { Err(found) }
    })
    .await;
    for address in expected {
        responds(client, &format!("{address}:{port}")).await;
    }
}

async fn responds(client: &Host, authority: &str) {
    eventually(&format!("{} reaches {authority}", client.name), async || {
        let response = client.get(authority)?;
        if response.contains(OF_WASM) { Ok(()) } else { Err(response) }
    })
    .await;
}

#[tokio::test]
async fn no_gateway_or_service_takes_the_port_of_a_node_agent_or_of_another_program() {
    let mut network = naru_tests::hosts::Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host(name));
    let database = birch.inside(|| std::net::TcpListener::bind("0.0.0.0:5432").unwrap());
    amber.serve(&["--exclusive-hosts"]).await;
    let (url, token) = (amber.url(), amber.token("node"));
    // The API server's requests to birch pass the rules of both nodes.
    amber.join_as_node(&url, &token);
    birch.join_as_node(&url, &token);
    let kubectl = amber.kubectl();
    super::nodes_are_ready(&kubectl, 2).await;
    amber.import_samples(&["hello"]);
    kubectl.apply(&naru_tests::web(1));
    let path = "jsonpath={.status.daemonEndpoints.kubeletEndpoint.Port}";
    let port = kubectl.run(&["get", "node/birch", "-o", path]).ok();

    kubectl.apply(&format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {{name: thief}}\n\
         spec: {{gatewayClassName: naru, listeners: [{{name: agent, port: {port}, protocol: HTTP}}]}}\n"
    ));
    let reason = format!("port {port}/TCP of the nodes belongs to a node agent");
    eventually("an event says why the Gateway does not get the port", async || {
        let events = kubectl.run(&["get", "events", "--all-namespaces"]).ok();
        if events.contains(&reason) { Ok(()) } else { Err(events) }
    })
    .await;

    let on_api_port = "selector: {app: web}, ports: [{port: 6443, targetPort: 8080}]";
    apply_service(&kubectl, "api", &format!("externalIPs: [{}], {on_api_port}", amber.address));
    let ports = format!("selector: {{app: web}}, ports: [{{port: {port}, targetPort: 8080}}]");
    apply_service(&kubectl, "external", &format!("externalIPs: [{}], {ports}", birch.address));
    let address = kubectl.field("service/external", ".spec.clusterIP");
    for node in [&amber, &birch] {
        responds(node, &format!("{address}:{port}")).await;
    }
    assert_eq!(kubectl.run(&["get", "--raw", "/api/v1/nodes/birch/proxy/healthz"]).ok().trim(), "ok");
    birch.run("curl", &["-sSk", "--max-time", "10", &format!("{url}/healthz")]).ok();
    assert!(kubectl.field("ingressclass/naru", ".metadata.annotations").contains("exclusive-hosts"));

    // A program of one host restarts. Its clients on other nodes must not reach the Service either.
    drop(database);
    balance(&kubectl, "database", 5432, "");
    kubectl.eventually_event("database", "port 5432 is not available: it is reserved").await;
    responds(&birch, &format!("{}:5432", amber.address)).await;
    for client in [&amber, &birch] {
        client.get(&format!("{}:5432", birch.address)).unwrap_err();
    }
    birch.inside(|| std::net::TcpListener::bind("0.0.0.0:5432").expect("the program can start again"));
}
