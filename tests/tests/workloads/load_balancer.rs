//! Services of the type `LoadBalancer`: their address works for the permitted clients.

use std::net::{TcpListener, TcpStream};

use naru_tests::{Cluster, Kubectl, Options, eventually, hosts::Network, web};

/// The address of the Service `web`; "" without one.
fn address(kubectl: &Kubectl) -> String {
    kubectl.field("service/web", ".status.loadBalancer.ingress[*].ip")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_balancer_has_an_address_that_responds_until_its_type_changes() {
    naru_test_needs::privileged_ports();
    let cluster = Cluster::start_with(Options { nodes: 2, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.apply(
        &web(1).replace(
            "spec:\n  selector: {app: web}\n",
            "spec:\n  type: LoadBalancer\n  selector: {app: web}\n",
        ),
    );
    kubectl
        .run(&["wait", "--for=jsonpath={.status.loadBalancer.ingress[0].ip}", "service/web", "--timeout=30s"])
        .ok();
    let url = format!("http://{}/", address(&kubectl));
    let http = cluster.http();
    let get = async || http.get(&url).send().await?.error_for_status()?.text().await;
    eventually("the load balancer's address responds", get).await;
    let events = kubectl.events("web");
    assert!(events.contains("EnsuredLoadBalancer: Ensured load balancer"), "{events}");
    assert!(kubectl.run(&["get", "service", "web"]).ok().contains(&address(&kubectl)));

    // Restrict the source ranges to other clients, then allow this one again.
    let set = |patch: &str| kubectl.run(&["patch", "service", "web", "-p", patch]).ok();
    set(r#"{"spec": {"loadBalancerSourceRanges": ["10.1.2.0/24"]}}"#);
    eventually("others are refused", async || if get().await.is_err() { Ok(()) } else { Err("it responds") })
        .await;
    set(r#"{"spec": {"loadBalancerSourceRanges": ["127.0.0.0/8"]}}"#);
    eventually("the address responds again", get).await;

    // Other load balancers learn which node has the pod. Clients on the host reach the pod through both nodes.
    set(r#"{"spec": {"externalTrafficPolicy": "Local"}}"#);
    let field = |args: &[&str], path: &str| {
        kubectl.run(&[&["get"][..], args, &["-o", &format!("jsonpath={{{path}}}")]].concat()).ok()
    };
    let health_port = field(&["service", "web"], ".spec.healthCheckNodePort");
    let node_port = field(&["service", "web"], ".spec.ports[0].nodePort");
    let with_pod = field(&["pods"], ".items[0].status.hostIP");
    let nodes = field(&["nodes"], ".items[*].status.addresses[0].address");
    assert_eq!(nodes.split(' ').count(), 2, "{nodes}");
    for node in nodes.split(' ') {
        let health = format!("http://{node}:{health_port}/");
        let response = eventually(&format!("{node} responds to health checks"), async || {
            http.get(&health).send().await?.text().await
        })
        .await;
        let expected = format!(r#""localEndpoints":{}"#, u8::from(node == with_pod));
        assert!(response.contains(&expected), "{node}: {response}");
        let web = format!("http://{node}:{node_port}/");
        eventually(&format!("{node} leads to the pod"), async || {
            http.get(&web).send().await?.error_for_status()?.text().await
        })
        .await;
    }

    set(r#"{"spec": {"type": "ClusterIP", "loadBalancerSourceRanges": null}}"#);
    eventually("the address is gone", async || {
        let left = address(&kubectl);
        if left.is_empty() && get().await.is_err() { Ok(()) } else { Err(left) }
    })
    .await;
}

#[tokio::test]
async fn other_hosts_reach_the_addresses_of_a_chosen_range() {
    let mut network = Network::start();
    let neighbour = network.host("amber");
    let args = ["--load-balancer-range", "10.0.0.240/29"].map(str::to_owned).into();
    let cluster = Cluster::start_with(Options { is_on_host: true, args, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.apply(&web(1));
    for (name, class) in [("foreign", "example.com/other"), ("own", "naru.dev/load-balancer")] {
        kubectl.apply(&format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{type: LoadBalancer, \
             loadBalancerClass: {class}, selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}}}"
        ));
    }
    let path = "jsonpath={.status.loadBalancer.ingress[0].ip}";
    kubectl.run(&["wait", &format!("--for={path}=10.0.0.241"), "service/own", "--timeout=60s"]).ok();
    // The controller saw the older Service in the same reconcile, or before.
    assert_eq!(kubectl.run(&["get", "service", "foreign", "-o", path]).ok(), "");
    let greeting = eventually("the neighbour reaches the pod", async || neighbour.get("10.0.0.241")).await;
    assert!(greeting.contains("Hello"), "{greeting}");
}

/// A host port, a node port and an Ingress. Another program has the second host port on one of the host's addresses.
const ENTRY_POINTS: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: naru-1
  containers:
  - name: web
    image: 'hello:v1'
    ports: [{containerPort: 8080, hostPort: 8088}, {containerPort: 8081, hostPort: 8089}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
";

#[tokio::test]
async fn the_host_s_own_address_has_the_ports_of_the_cluster_and_keeps_all_others() {
    let mut network = Network::start();
    let neighbour = network.host("amber");
    let _servers =
        ["0.0.0.0:22", "10.0.1.254:8089"].map(|address| TcpListener::bind(address).expect("a port"));
    let args = ["--load-balancer-range", "10.0.0.254/32"].map(str::to_owned).into();
    let cluster = Cluster::start_with(Options { nodes: 2, is_on_host: true, args, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.apply(ENTRY_POINTS);
    let ingress_port = eventually("the Ingresses have a node port", async || {
        let path = "jsonpath={.spec.ports[?(@.port==80)].nodePort}";
        kubectl.run(&["get", "service/ingress-naru", "-n", "kube-system", "-o", path]).stdout.parse::<u16>()
    })
    .await;
    for port in [8088, 30_080, ingress_port, 80] {
        let authority = format!("10.0.0.254:{port}");
        eventually(&format!("the neighbour reaches {authority}"), async || {
            let response = neighbour.get(&authority)?;
            if response.contains("Hello") { Ok(()) } else { Err(response) }
        })
        .await;
        assert!(naru_tests::linux::get(&format!("http://{authority}/")).contains("Hello"), "{authority}");
    }
    neighbour.inside(|| TcpStream::connect("10.0.0.254:22")).expect("other servers of the host are reached");
}
