//! Naru beside another Kubernetes: `naru up` in one of its pods, and `naru node`, which refuses to join it.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    path::Path,
    process::Command,
    sync::mpsc,
};

use naru_tests::{
    ANY_DISK, Cluster, CommandOutput, Echo, Foreground, Options, checkout, eventually, finish,
    hosts::Network,
    linux::{LinuxCluster, leave_network},
    naru_binary, naru_command, sample,
};
use serde_json::json;

const ROUTE: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: default, namespace: kube-system}]
  hostnames: [web.localhost, web.example.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
";
const CURL: [&str; 6] = ["-sS", "--fail", "--noproxy", "*", "--max-time", "30"];

fn naru(home: &Path, args: &[&str]) -> CommandOutput {
    finish(naru_command().args(args).env("HOME", home).env_remove("KUBECONFIG"))
}

fn body(output: CommandOutput) -> Result<String, String> {
    if output.code == 0 { Ok(output.stdout) } else { Err(output.stderr) }
}

/// Writes the kubeconfig of a server that responds to every request with the version of k3s. Returns its request lines.
fn serve_k3s_version(kubeconfig: &Path) -> mpsc::Receiver<String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = json!({
        "current-context": "a",
        "clusters": [{"name": "a", "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())}}],
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "users": [{"name": "a", "user": {}}],
    });
    fs::write(kubeconfig, config.to_string()).unwrap();
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            sender.send(head[0].clone()).unwrap();
            let body = json!({"major": "1", "minor": "30", "gitVersion": "v1.30.1+k3s1"}).to_string();
            let response = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
            write!(stream, "{response}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        }
    });
    requests
}

#[test]
fn a_node_refuses_another_kubernetes_before_it_writes_there() {
    for flag in ["--kubeconfig", "--bootstrap-kubeconfig"] {
        let home = tempfile::tempdir().unwrap();
        let kubeconfig = home.path().join("config");
        let requests = serve_k3s_version(&kubeconfig);
        let error =
            naru(home.path(), &["node", "--name=guest", flag, kubeconfig.to_str().unwrap()]).refused();
        assert!(error.contains("is not Naru but Kubernetes v1.30.1+k3s1"), "{error}");
        assert!(error.contains("`naru runtime`"), "{error}");
        assert_eq!(Vec::from_iter(requests.try_iter()), ["GET /version HTTP/1.1"], "{flag}");
    }
}

/// The backend needs a thread that does not wait for curl.
#[tokio::test(flavor = "multi_thread")]
async fn other_hosts_reach_the_gateway_address_but_no_name_under_localhost() {
    let mut network = Network::start();
    let neighbour = network.host("amber");
    let _other_program = TcpListener::bind("10.0.0.254:8800").unwrap();
    let home = tempfile::tempdir().unwrap();
    for (mode, flags, expected) in [
        ("loopback", &["--gateway-address=10.0.0.253"][..], "10.0.0.253 cannot be used"),
        (
            "loopback",
            &["--gateway-address=10.0.0.254", "--gateway-port=8800"],
            "the port 8800 cannot be used",
        ),
        ("host", &["--gateway-address=10.0.0.254"], "has no effect in the network mode `host`"),
    ] {
        let dir = home.path().join(mode);
        let up = ["up", "--network", mode, "--data-dir", dir.to_str().unwrap()];
        let error = naru(home.path(), &[&up, flags].concat()).refused();
        assert!(error.contains(expected), "{error}");
    }

    let args = vec!["--gateway-address=10.0.0.254".to_owned()];
    let cluster = Cluster::start_with(Options { args, ..Options::default() });
    let (kubectl, echo) = (cluster.kubectl(), Echo::start("echo").await);
    kubectl.established("httproutes.gateway.networking.k8s.io");
    kubectl.apply(&echo.service("web"));
    kubectl.apply(ROUTE);
    let path = "jsonpath={.spec.listeners[0].port}";
    let get = ["get", "gateway", "default", "-n", "kube-system", "-o", path];
    let port = eventually("the Gateway has a port", async || kubectl.run(&get).stdout.parse::<u16>()).await;
    assert_ne!(port, 8800);

    let from_outside = |host: &str| {
        let (header, url) = (format!("Host: {host}"), format!("http://10.0.0.254:{port}/"));
        neighbour.run("curl", &[&CURL[..], &["-H", &header, &url]].concat())
    };
    let request = eventually("the route serves", async || body(from_outside("web.example.test"))).await;
    assert!(request.contains("\"10.0.0.1\""), "the backend sees the client's address: {request}");
    let refused = from_outside("web.localhost").refused();
    assert!(refused.contains("404"), "{refused}");
}

#[test]
fn a_url_has_no_port_if_the_gateway_has_port_80() {
    leave_network();
    let args = ["--gateway-port=80", "--domain=example.test"].map(str::to_owned).into();
    let cluster = Cluster::start_with(Options { args, ..Options::default() });
    let url = cluster.naru(&["deploy", sample("hello").to_str().unwrap()]).ok();
    assert_eq!(url.trim(), "http://hello.example.test");
    let resolve = ["--resolve", "hello.example.test:80:127.0.0.1", url.trim()];
    assert!(finish(Command::new("curl").args(CURL).args(resolve)).ok().contains("Hello"));
}

#[test]
fn the_chart_needs_an_image_and_fits_the_restricted_profile() {
    leave_network();
    let cluster = Cluster::start();
    let (kubectl, chart) = (cluster.kubectl(), checkout("packaging/chart"));
    let render = |values: &str| cluster.helm(&["template", "naru", chart.to_str().unwrap(), "--set", values]);
    for (values, expected) in [
        ("domain=example.test", "set image to"),
        ("image=naru,replicas=3", "replicas"),
        ("image=naru,service.port=7443", "choose another service.port"),
    ] {
        let error = render(values).refused();
        assert!(error.contains(expected), "{error}");
    }
    kubectl.run(&["label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted"]).ok();
    for values in ["image=naru", "image=naru,service.port=80"] {
        let apply = ["apply", "--dry-run=server", "--warnings-as-errors", "-f", "-"];
        kubectl.run_with(&apply, &render(values).ok()).ok();
    }
}

/// The cluster around the pod is Naru, too.
#[tokio::test]
async fn an_application_in_the_chart_s_pod_serves_through_the_service_and_keeps_its_data_in_soak() {
    naru_test_needs::file("/etc/debian_version");
    let outer = LinuxCluster::start().await;
    let (kubectl, home) = (outer.kubectl(), outer.temp_dir());
    let mut dist = Command::new(checkout("packaging/dist.sh"));
    dist.arg(sample("hello")).arg(home.join("dist")).arg(naru_binary());
    let archive = finish(dist.env("FORMATS", "image").env("COMPRESS", "no")).ok();
    outer.import(Path::new(archive.trim()), "naru:test");
    kubectl.run(&["label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted"]).ok();
    let (chart, values) =
        (checkout("packaging/chart"), "image=naru:test,domain=example.test,service.port=80");
    outer.helm(&["install", "naru", chart.to_str().unwrap(), "--set", values]).ok();
    let wait_for_pod =
        async || kubectl.eventually_field("naru-0", ".status.containerStatuses[0].ready", "true").await;
    wait_for_pod().await;

    // The volume is on the test's disk, which may be nearly full.
    let args = json!([{"op": "add", "path": "/spec/template/spec/containers/0/args/-", "value": ANY_DISK.join("=")}]);
    kubectl.run(&["patch", "statefulset/naru", "--type=json", "--patch", &args.to_string()]).ok();
    kubectl.run(&["rollout", "status", "statefulset/naru", "--timeout=60s"]).ok();

    let kubeconfig = home.join("naru.kubeconfig");
    fs::write(&kubeconfig, kubectl.run(&["exec", "naru-0", "--", "naru", "kubeconfig"]).ok()).unwrap();
    let mut forward = Foreground::start(&mut kubectl.command(&["port-forward", "naru-0", "7443"]));
    forward.prints("Forwarding from").await;
    let counter = sample("counter");
    let deploy = ["deploy", counter.to_str().unwrap(), "--kubeconfig", kubeconfig.to_str().unwrap()];
    let url = naru(home, &deploy).ok();
    assert_eq!(url.trim(), "http://counter.example.test");

    let resolve = format!("counter.example.test:80:{}", kubectl.field("service/naru", ".spec.clusterIP"));
    let visit = async || {
        let curl =
            async || body(finish(Command::new("curl").args(CURL).args(["--resolve", &resolve, url.trim()])));
        let text = eventually("the application responds", curl).await;
        text.trim_start_matches("Visit number ").split(',').next().unwrap().parse::<u32>().expect(&text)
    };
    let mut visits = 0;
    for _ in 0..10 {
        visits = visit().await;
    }
    kubectl.run(&["delete", "pod", "naru-0"]).ok();
    wait_for_pod().await;
    assert!(visit().await > visits);
}
