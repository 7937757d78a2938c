//! The routes of a WebAssembly container's traffic, in pods with and without Linux containers.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{TcpListener, TcpStream},
};

use naru_tests::{
    DEADLINE, Kubectl, Namespace, eventually, guest,
    linux::{LinuxCluster, get, image, run},
    signal,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{create_pod, ready};

/// Stands in for a service mesh. It refuses one of the pod's ports, one port of other pods, and one port of Services.
const MESH: &str = "table inet mesh {
  chain input { type filter hook input priority 0; tcp dport 8080 reject with tcp reset; }
  chain output { type filter hook output priority 0; tcp dport { 80, 8082 } reject with tcp reset; }
}";

/// Creates a pod whose guest serves on `ports`, with a Service whose ports are lower by 8000.
fn create_guest(kubectl: &Kubectl, name: &str, ports: &[u16], spec: &Value) {
    let pod_ports: Vec<_> = ports.iter().map(|port| json!({"containerPort": port})).collect();
    create_pod(kubectl, name, spec, &json!({"image": "service:v1", "command": null, "ports": pod_ports}));
    kubectl.run(&["label", "pod", name, &format!("app={name}")]).ok();
    let service_ports =
        |port: &u16| json!({"name": format!("p{port}"), "port": port - 8000, "targetPort": port});
    let spec =
        json!({"selector": {"app": name}, "ports": ports.iter().map(service_ports).collect::<Vec<_>>()});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&service.to_string());
}

/// Waits for the only process with these arguments, and gives its network namespace the rules of [`MESH`].
async fn install_mesh(arguments: &str) -> u32 {
    let pid: u32 = eventually("the Linux container runs", async || {
        run("sh", &["-c", &format!("pgrep -fx '{arguments}' || true")]).trim().parse::<u32>()
    })
    .await;
    run("nsenter", &[&format!("--net=/proc/{pid}/ns/net"), "nft", MESH]);
    pid
}

fn debug(kubectl: &Kubectl, pod: &str, seconds: &str) {
    let busybox = format!("--image={}", image("busybox"));
    kubectl.run(&["debug", pod, &busybox, "-c", "debug", "--attach=false", "--", "sleep", seconds]).ok();
}

/// The result of a request that the guest at `from` sends to `to`.
fn call(from: &str, to: &str) -> String {
    run(
        "sh",
        &["-c", &format!("curl -sS --max-time {} http://{from}/get/{to} 2>&1 || true", DEADLINE.as_secs())],
    )
}

async fn reaches(from: &str, to: &str) {
    eventually(&format!("{from} reaches {to}"), async || {
        let response = call(from, to);
        if response.starts_with("200 ") { Ok(()) } else { Err(response) }
    })
    .await;
}

/// Checks each route into and out of `pod`, which has the rules of [`MESH`].
async fn check_mesh(kubectl: &Kubectl, pod: &str) {
    let [address, plain_address] = [pod, "plain"].map(|name| kubectl.pod_field(name, ".status.podIP"));
    let (meshed, plain) = (format!("{address}:8081"), format!("{plain_address}:8080"));
    for (from, open, closed) in [
        (&plain, meshed.clone(), format!("{address}:8080")),
        (&plain, format!("{pod}:81"), format!("{pod}:80")),
        (&meshed, plain.clone(), format!("{plain_address}:8082")),
        // The rules see the Service's port, not its endpoint's.
        (&meshed, "plain:82".to_owned(), "plain:80".to_owned()),
        (&meshed, "localhost:8081".to_owned(), "localhost:8080".to_owned()),
    ] {
        reaches(from, &open).await;
        let response = call(from, &closed);
        assert!(response.contains("ConnectionRefused"), "{pod}: from {from} to {closed}: {response}");
    }
    let gateway = kubectl.field("ingress/all", ".status.loadBalancer.ingress[0].ip");
    let status = |port: u16| {
        let curl = "curl -so /dev/null -w '%{http_code}'";
        run("sh", &["-c", &format!("{curl} -H 'Host: {pod}-{port}.example' http://{gateway}/ || true")])
    };
    eventually("the Ingress leads to the pod", async || match status(81) {
        status if status == "200" => Ok(()),
        status => Err(status),
    })
    .await;
    let closed = status(80);
    assert!(closed.starts_with('5'), "{pod}: by Ingress: {closed}");
}

#[tokio::test]
async fn only_pods_without_linux_containers_bypass_their_network_namespace() {
    let linux = LinuxCluster::start().await;
    linux.cluster.import(&guest("service02"), "service:v1");
    let kubectl = linux.cluster.kubectl();
    let _taken = TcpListener::bind("0.0.0.0:8090").expect("a port of this test's own");
    let init =
        json!({"name": "mesh", "image": image("busybox"), "command": ["sh", "-c", "env sleep 100301; true"]});
    create_guest(&kubectl, "injected", &[8080, 8081], &json!({"initContainers": [init]}));
    create_guest(&kubectl, "debugged", &[8080, 8081], &json!({}));
    create_guest(&kubectl, "plain", &[8080, 8082], &json!({}));
    create_guest(&kubectl, "displaced", &[8090], &json!({}));
    let serve = "echo > /tmp/from-a-guest; exec httpd -fv -p 0.0.0.0:8080 -h /tmp";
    create_pod(&kubectl, "server", &json!({}), &json!({"command": ["sh", "-c", serve]}));
    let rules = ["injected:80", "injected:81", "debugged:80", "debugged:81"]
        .map(|backend| format!("--rule={}.example/*={backend}", backend.replace(':', "-")));
    kubectl.run(&[&["create", "ingress", "all"][..], &rules.each_ref().map(String::as_str)].concat()).ok();

    signal(install_mesh("sleep 100301").await, Signal::KILL);
    for pod in ["injected", "debugged", "plain", "displaced", "server"] {
        ready(&kubectl, pod);
    }
    debug(&kubectl, "debugged", "100302");
    install_mesh("sleep 100302").await;
    let has_address = "--for=jsonpath={.status.loadBalancer.ingress[0].ip}";
    kubectl.run(&["wait", has_address, "ingress/all", "--timeout=60s"]).ok();
    check_mesh(&kubectl, "injected").await;
    check_mesh(&kubectl, "debugged").await;

    let address = |pod: &str| kubectl.pod_field(pod, ".status.podIP");
    for (pod, port) in [("plain", 8080), ("displaced", 8090), ("injected", 8081)] {
        let client = address(pod);
        reaches(&format!("{client}:{port}"), &format!("{}:8080", address("server"))).await;
        eventually(&format!("the server has seen {pod} at {client}"), async || {
            let log = kubectl.run(&["logs", "server"]).ok();
            if log.contains(&format!("{client}:")) { Ok(()) } else { Err(log) }
        })
        .await;
    }

    // The host cannot open a connection to this pod any more, but a shortcut needs none.
    let block = "chain output { type filter hook output priority 0; tcp dport 8090 reject with tcp reset; }";
    run("nft", &[&format!("table inet blocked {{\n{block}\n}}")]);
    reaches(&format!("{}:8080", address("plain")), "displaced:90").await;

    let pid = linux.cluster.data_dir().join("nodes/naru/runtime/runtime.pid");
    let pid = std::fs::read_to_string(pid).expect("the runtime's id").trim().parse().expect("a number");
    signal(pid, Signal::KILL);
    for pod in ["injected", "debugged"] {
        kubectl.eventually_field(pod, ".status.containerStatuses[0].restartCount", "1").await;
    }
    eventually("the pod without a namespace serves on its new address", async || {
        let response = call(&format!("{}:8080", address("plain")), "localhost:8080");
        if response.starts_with("200 ") { Ok(()) } else { Err(response) }
    })
    .await;
    check_mesh(&kubectl, "injected").await;
    check_mesh(&kubectl, "debugged").await;
    reaches(&format!("{}:8080", address("plain")), "displaced:90").await;
}

/// Sends `request` on a new connection, and reads the response up to `expected`.
fn begin(address: &str, request: &str, expected: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    stream.write_all(request.as_bytes()).expect("a request");
    let mut response = Vec::new();
    while !response.ends_with(expected.as_bytes()) {
        let mut byte = [0];
        stream
            .read_exact(&mut byte)
            .unwrap_or_else(|error| panic!("{error} after {}", response.escape_ascii()));
        response.extend(byte);
    }
    stream
}

/// The rest of a connection's bytes, up to its orderly end.
fn rest(mut stream: TcpStream) -> Result<String, ErrorKind> {
    let mut text = String::new();
    stream.read_to_string(&mut text).map(|_| text).map_err(|error| error.kind())
}

#[tokio::test]
async fn a_debugger_waits_for_requests_in_flight_and_resets_those_that_outlast_the_grace_period() {
    const UPLOAD: &str =
        "POST /echo HTTP/1.1\r\nhost: test\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n";
    let namespace = Namespace::create_with_linux();
    namespace.import(&guest("service02"), "service:v1");
    let kubectl = namespace.kubectl();
    let spec = |grace: u32| json!({"terminationGracePeriodSeconds": grace});
    create_guest(&kubectl, "patient", &[8080], &spec(300));
    create_guest(&kubectl, "hasty", &[8080], &spec(1));
    let [patient, hasty] = ["patient", "hasty"].map(|pod| {
        ready(&kubectl, pod);
        format!("{}:8080", kubectl.pod_field(pod, ".status.podIP"))
    });
    let service = format!("{}:80", kubectl.field("service/hasty", ".spec.clusterIP"));
    reaches(&service, &patient).await;

    let idle = begin(&patient, "GET / HTTP/1.1\r\nhost: test\r\n\r\n", "hello");
    let mut in_flight = begin(&patient, UPLOAD, "first");
    let endless = [&hasty, &service].map(|address| begin(address, UPLOAD, "first"));
    debug(&kubectl, "patient", "1000");
    debug(&kubectl, "hasty", "1000");

    assert_eq!(rest(idle).map(drop), Ok(()));
    assert!(get(&format!("http://{patient}/")).contains("hello"), "the pod serves while the debugger waits");
    in_flight.write_all(b"4\r\nlast\r\n0\r\n\r\n").expect("the rest of the request");
    let response = rest(in_flight);
    assert!(response.as_ref().is_ok_and(|text| text.ends_with("last\r\n0\r\n\r\n")), "{response:?}");
    assert_eq!(endless.map(rest), [const { Err(ErrorKind::ConnectionReset) }; 2]);

    for (pod, address) in [("patient", &patient), ("hasty", &hasty)] {
        let started = "--for=jsonpath={.status.ephemeralContainerStatuses[0].state.running.startedAt}";
        kubectl.run(&["wait", started, &format!("pod/{pod}"), "--timeout=60s"]).ok();
        assert!(get(&format!("http://{address}/")).contains("hello"));
    }
}
