//! Connections to pods and to the API server, with two versions of kubectl and with `kube`: port-forward,
//! proxy, exec and attach.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    process::{Child, ChildStdout, Command, Stdio},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::api::core::v1::Pod;
use kube::api::AttachParams;
use naru_tests::{Kubectl, Namespace, eventually, raw_client::Target, write_guest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_tungstenite::tungstenite::{Message, client::IntoClientRequest as _};

const WEB: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - {name: web, image: 'hello:v1', ports: [{name: http, containerPort: 8080}], env: [{name: POD_NAME, value: web}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: main, port: 80, targetPort: http}]
";

const GREETING: &str = "Hello from WebAssembly, served by web\n";

/// A namespace in which the pod and Service `web` are serving.
async fn with_web() -> Namespace {
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(WEB);
    kubectl.run(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]).ok();
    eventually("the Service has an endpoint", async || {
        let path = "jsonpath={.subsets[*].addresses[*].ip}";
        let response = kubectl.run(&["get", "endpoints", "web", "-o", path]);
        if response.stdout.is_empty() { Err(response.stderr) } else { Ok(()) }
    })
    .await;
    namespace
}

/// A running kubectl, which is stopped when this is dropped.
struct Running {
    process: Child,
    /// Kept open, because kubectl exits when its output is closed.
    output: BufReader<ChildStdout>,
}

impl Running {
    fn start(mut command: Command) -> Self {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut process = child.expect("kubectl starts");
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        Self { process, output }
    }

    fn forward(kubectl: &Kubectl, what: &str, port: &str, websockets: bool) -> (Self, String) {
        let mut command = kubectl.command(&["port-forward", what, port]);
        command.env("KUBECTL_PORT_FORWARD_WEBSOCKETS", websockets.to_string());
        let mut running = Self::start(command);
        let line = running.line();
        let address = line.strip_prefix("Forwarding from ").and_then(|rest| rest.split(' ').next());
        let url = format!("http://{}/", address.unwrap_or_else(|| panic!("kubectl said {line:?}")));
        (running, url)
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("kubectl says something");
        line
    }

    /// The standard error until kubectl exits.
    fn complaints(&mut self) -> String {
        let mut text = String::new();
        self.process.stderr.take().expect("it is piped").read_to_string(&mut text).expect("a text");
        text
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubectl_forwards_ports_in_each_protocol_that_it_knows() {
    let namespace = with_web().await;
    let http = namespace.http();
    for kubectl in namespace.kubectls() {
        for websockets in [true, false] {
            for (what, ports) in [("service/web", ":80"), ("pod/web", ":http")] {
                let (_running, url) = Running::forward(&kubectl, what, ports, websockets);
                // Several connections, one after the other and at the same time.
                for _ in 0..2 {
                    let responses = futures::future::join_all((0..4).map(|_| async {
                        http.get(&url).send().await.expect("a response").text().await.expect("a text")
                    }));
                    assert_eq!(responses.await, [GREETING; 4], "{what}, WebSockets: {websockets}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_forward_to_a_closed_port_reports_the_error() {
    let namespace = with_web().await;
    for websockets in [true, false] {
        let kubectl = namespace.kubectl();
        let (mut running, url) = Running::forward(&kubectl, "pod/web", ":9999", websockets);
        assert!(namespace.http().get(url).send().await.is_err());
        // kubectl exits, because the pod refuses connections.
        let said = running.complaints();
        assert!(said.contains(&format!("error forwarding port 9999 to pod web_{namespace}")), "{said}");
        assert!(said.contains("connection refused"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_client_forwards_ports_over_channels() {
    let namespace = with_web().await;
    let pods: kube::Api<Pod> = kube::Api::default_namespaced(namespace.client().await);
    let mut forwarder = pods.portforward("web", &[8080]).await.expect("a connection");
    let mut stream = forwarder.take_stream(8080).expect("a stream");
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").await.expect("a request");
    let mut response = String::new();
    let read = tokio::time::timeout(naru_tests::DEADLINE, stream.read_to_string(&mut response)).await;
    read.expect("in time").expect("a response");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n") && response.contains(GREETING), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_services_and_nodes_are_reached_through_the_api_proxy() {
    let namespace = with_web().await;
    let (node, core) = ("/api/v1/nodes", &format!("/api/v1/namespaces/{namespace}"));
    for kubectl in namespace.kubectls() {
        let get = |path: &str| kubectl.run(&["get", "--raw", path]);
        for name in ["web", "web:8080", "http:web:8080"] {
            assert_eq!(get(&format!("{core}/pods/{name}/proxy/")).ok(), GREETING, "{name}");
        }
        for name in ["web:main", "web:80", "http:web:main"] {
            assert_eq!(get(&format!("{core}/services/{name}/proxy/?x=%2F")).ok(), GREETING, "{name}");
        }
        // The redirect to the same path with a trailing slash is followed.
        assert_eq!(get(&format!("{core}/services/web:80/proxy")).ok(), GREETING);
        assert_eq!(get(&format!("{core}/services/web:80/proxy/healthz")).ok(), "ok\n");
        let name = kubectl.run(&["get", "nodes", "-o", "jsonpath={.items[0].metadata.name}"]).ok();
        assert_eq!(get(&format!("{node}/{name}/proxy/healthz")).ok(), "ok");
        assert!(get(&format!("{node}/{name}/proxy/stats/summary")).ok().contains("\"nodeName\""));

        // Without a port, the proxy needs a service port without a name.
        let refused = get(&format!("{core}/services/web/proxy/")).refused();
        assert!(refused.contains("no endpoints available for service \"web\""), "{refused}");
        let refused = get(&format!("{core}/services/web:81/proxy/")).refused();
        assert!(refused.contains("no service port 81 found for service \"web\""), "{refused}");
        let refused = get(&format!("{core}/pods/web:9999/proxy/")).refused();
        assert!(refused.contains("error trying to reach service: dial tcp"), "{refused}");
        assert!(get(&format!("{core}/pods/nobody/proxy/")).refused().contains("pods \"nobody\" not found"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_are_reached_through_kubectl_proxy() {
    let namespace = with_web().await;
    let mut running = Running::start(namespace.kubectl().command(&["proxy", "--port=0"]));
    let line = running.line();
    let address = line.trim().rsplit(' ').next().expect("an address").to_owned();
    let url = format!("http://{address}/api/v1/namespaces/{namespace}/services/web:main/proxy/nothing?a=b");
    let response = namespace.http().post(url).body("x").send().await.expect("a response");
    let (status, text) = (response.status(), response.text().await.expect("a text"));
    assert_eq!((status.as_u16(), text.as_str()), (404, "nothing at /nothing\n"));

    // A server on the pod's address.
    let pod = namespace.kubectl().pod_field("web", ".status.podIP");
    let listener = tokio::net::TcpListener::bind((pod, 0)).await.expect("a port");
    let prefix =
        format!("/api/v1/namespaces/{namespace}/pods/web:{}/proxy", listener.local_addr().unwrap().port());
    let page = |prefix: &str| format!(r#"<a href="{prefix}/next">next</a>"#).repeat(5000);
    let served = page("");
    tokio::spawn(async move {
        let service = hyper::service::service_fn(move |_| {
            let response = http::Response::builder().header("content-type", "text/html; charset=utf-8");
            std::future::ready(response.body(served.clone()))
        });
        let stream = TokioIo::new(listener.accept().await.expect("a connection").0);
        let _ = hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await;
    });
    let response =
        namespace.http().get(format!("http://{address}{prefix}/")).send().await.expect("a response");
    let text = response.text().await.expect("a text");
    assert!(text == page(&prefix), "{text:.200}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connecting_to_a_pod_needs_the_right_to_create_the_subresource() {
    let namespace = with_web().await;
    let kubectl = namespace.kubectl();
    kubectl.run(&["create", "rolebinding", "jane", "--clusterrole=view", "--user=jane"]).ok();
    // The role `view` does not include subresources that connect to pods.
    kubectl.run(&["create", "role", "reader", "--verb=get", "--resource=pods/portforward"]).ok();
    kubectl.run(&["create", "rolebinding", "reader", "--role=reader", "--user=jane"]).ok();
    eventually("jane may see pods", async || {
        let response = kubectl.run(&["get", "pods", "--as=jane"]);
        if response.code == 0 { Ok(()) } else { Err(response.stderr) }
    })
    .await;
    let refused = kubectl.run(&["port-forward", "pod/web", ":8080", "--as=jane"]).refused();
    assert!(refused.contains("cannot create resource \"pods/portforward\""), "{refused}");
    let path = &format!("/api/v1/namespaces/{namespace}/pods/web/proxy/");
    let refused = kubectl.run(&["get", "--raw", path, "--as=jane"]).refused();
    assert!(refused.contains("cannot get resource \"pods/proxy\""), "{refused}");
}

/// Sleeps for an hour; with arguments, copies its input to its output and exits with the number of arguments, including
/// its name.
const COPIES: &str = include_str!("../../guests/copies.wat");

/// A namespace with the pods `worker`, which ticks, and `copies`, which sleeps.
fn with_commands() -> Namespace {
    let namespace = Namespace::create();
    namespace.import_samples(&["worker"]);
    let copies = wat::parse_str(COPIES).expect("a valid module");
    namespace.import(&write_guest(namespace.temp_dir(), "copies.wasm", &copies), "copies:v1");
    let kubectl = namespace.kubectl();
    for (name, args) in [("worker", "args: [tick, '600']"), ("copies", "")] {
        kubectl.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{containers: [{{name: main, image: \
             '{name}:v1', {args}}}]}}}}"
        ));
        kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=60s"]).ok();
    }
    namespace
}

#[test]
fn kubectl_exec_returns_output_and_exit_code() {
    let namespace = with_commands();
    for kubectl in namespace.kubectls() {
        let primes = kubectl.run(&["exec", "worker", "--", "worker", "primes", "100"]);
        assert_eq!(primes.ok(), "counting primes below 100\nthere are 25\n");
        let failed = kubectl.run(&["exec", "worker", "-c", "main", "--", "worker", "exit", "7"]);
        assert_eq!(failed.code, 7, "{failed:?}");
        assert!(failed.stderr.starts_with("leaving with exit code 7\n"), "{}", failed.stderr);
        let copied =
            kubectl.run_with(&["exec", "-i", "copies", "--", "copy", "it"], &"some text\n".repeat(10_000));
        assert_eq!((copied.code, copied.stdout.len()), (2, 100_000), "{}", copied.stderr);
        // SPDY, the other protocol of Go clients.
        let mut command = kubectl.command(&["exec", "worker", "--", "worker", "exit", "5"]);
        let output = command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false").output().expect("it starts");
        assert_eq!(output.status.code(), Some(5), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).lines().next(), Some("leaving with exit code 5"));

        let refused = kubectl.run(&["exec", "worker", "-c", "nope", "--", "x"]).refused();
        assert!(refused.contains("container nope is not valid for pod worker"), "{refused}");
    }
}

#[test]
fn exec_works_with_the_python_and_javascript_clients() {
    naru_tests::needs_tools(&["javascript/.version"]);
    let namespace = with_commands();
    namespace.import_samples(&["hello"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(WEB);
    kubectl.run(&["wait", "--for=condition=Ready", "pod/web", "--timeout=60s"]).ok();
    for program in ["python_streams.py", "javascript_streams.mjs"] {
        let said = namespace.client_program(program).ok();
        assert!(said.ends_with("ok\n"), "{program}: {said}");
    }
}

/// `kubectl cp` runs `tar` in the container. A wasm container runs its own module whatever the program is called, so a
/// multi-call module can act as `tar`, too; other modules treat the arguments as their own and exit accordingly.
#[test]
fn kubectl_cp_runs_tar_in_the_module_of_the_container() {
    let namespace = with_commands();
    for kubectl in namespace.kubectls() {
        let refused = kubectl.run(&["cp", "worker:/etc/hosts", "/dev/null"]).refused();
        assert!(refused.contains("command terminated with exit code 2"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_in_a_wasi_http_container_is_refused() {
    let namespace = with_web().await;
    for kubectl in namespace.kubectls() {
        let refused = kubectl.run(&["exec", "web", "--", "sh"]).refused();
        assert!(refused.contains("serves wasi:http and has no program to run"), "{refused}");
    }
}

#[test]
fn kubectl_attach_shows_the_output_of_a_running_container() {
    let namespace = with_commands();
    for kubectl in namespace.kubectls() {
        let mut running = Running::start(kubectl.command(&["attach", "worker"]));
        let tick = running.line();
        assert!(tick.starts_with("tick "), "{tick}");
        let refused = kubectl.run_with(&["attach", "-i", "worker"], "x").refused();
        assert!(refused.contains("stdin"), "{refused}");
    }
}

#[test]
fn kubectl_attach_sends_input_to_a_container_with_stdin() {
    let namespace = with_commands();
    for (kubectl, name) in namespace.kubectls().iter().zip(["old", "new"]) {
        kubectl.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{restartPolicy: Never, containers: [{{name: \
             main, image: 'copies:v1', args: [copy], stdin: true, stdinOnce: true}}]}}}}"
        ));
        kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=60s"]).ok();
        let attached = kubectl.run_with(&["attach", "-i", name], "hello\n");
        assert_eq!(attached.stdout, "hello\n", "{}", attached.stderr);
        let code = ".status.containerStatuses[0].state.terminated.exitCode";
        kubectl
            .run(&["wait", &format!("--for=jsonpath={{{code}}}=2"), &format!("pod/{name}"), "--timeout=60s"])
            .ok();
    }
}

#[test]
fn kubectl_attach_shows_an_unfinished_line() {
    const PROMPT: &str = "name? ";
    let namespace = with_commands();
    let kubectl = namespace.kubectl();
    kubectl.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: asks}, spec: {containers: [{name: main, image: 'copies:v1', args: \
         [copy], stdin: true}]}}",
    );
    kubectl.run(&["wait", "--for=condition=Ready", "pod/asks", "--timeout=60s"]).ok();
    // The program echoes its input at once. Clients that attach later see the unfinished line, too.
    for said in [PROMPT, ""] {
        let mut command = kubectl.command(&["attach", "-i", "asks"]);
        command.stdin(Stdio::piped());
        let mut attached = Running::start(command);
        let stdin = attached.process.stdin.as_mut().expect("it is piped");
        stdin.write_all(said.as_bytes()).expect("kubectl takes it");
        let mut shown = [0; PROMPT.len()];
        attached.output.read_exact(&mut shown).expect("a prompt");
        assert_eq!(String::from_utf8_lossy(&shown), PROMPT);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_client_runs_programs() {
    let namespace = with_commands();
    let pods: kube::Api<Pod> = kube::Api::default_namespaced(namespace.client().await);
    let options = AttachParams::default().stdin(true).stdout(true).stderr(true);
    let mut process = pods.exec("copies", ["copy", "a", "b"], &options).await.expect("it runs");
    let status = process.take_status().expect("a status");
    let mut stdin = process.stdin().expect("an input");
    stdin.write_all(b"hello").await.expect("it is taken");
    stdin.shutdown().await.expect("it ends");
    drop(stdin);
    let mut output = String::new();
    process.stdout().expect("an output").read_to_string(&mut output).await.expect("a text");
    assert_eq!(output, "hello");
    let status =
        tokio::time::timeout(naru_tests::DEADLINE, status).await.expect("in time").expect("a status");
    assert_eq!(status.reason.as_deref(), Some("NonZeroExitCode"));
    let cause = &status.details.expect("details").causes.expect("causes")[0];
    assert_eq!((cause.reason.as_deref(), cause.message.as_deref()), (Some("ExitCode"), Some("3")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_and_hooks_run_programs() {
    let namespace = with_commands();
    let kubectl = namespace.kubectl();
    kubectl.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: probed}, spec: {containers: [{name: main, image: 'worker:v1', \
         args: [tick, '600'], readinessProbe: {periodSeconds: 1, exec: {command: [worker, primes, '10']}}, \
         lifecycle: {postStart: {exec: {command: [worker, primes, '10']}}}}]}}",
    );
    kubectl.run(&["wait", "--for=condition=Ready", "pod/probed", "--timeout=60s"]).ok();
    kubectl.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: unready}, spec: {containers: [{name: main, image: 'worker:v1', \
         args: [tick, '600'], readinessProbe: {periodSeconds: 1, exec: {command: [worker, exit, '4']}}}]}}",
    );
    kubectl.eventually_event("unready", "Unhealthy: Readiness probe failed: leaving with exit code 4").await;
    kubectl.eventually_field("unready", ".status.containerStatuses[0].ready", "false").await;
}

/// The messages to a client with a plain WebSocket, such as a browser, until the server closes it.
async fn messages_of(namespace: &Namespace, path: &str, protocol: &str) -> Vec<Message> {
    let target = Target::from_kubeconfig(&namespace.kubeconfig());
    let mut request = format!("wss://{}{path}", target.authority()).into_client_request().expect("a request");
    let protocol = HeaderValue::from_str(protocol).expect("a header");
    request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    let stream = target.tls(&[b"http/1.1"]).await;
    let (socket, _) = tokio_tungstenite::client_async(request, stream).await.expect("a WebSocket");
    let messages = socket.map(|message| message.expect("a message"));
    let messages = messages.take_while(|message| std::future::ready(!message.is_close())).collect();
    tokio::time::timeout(naru_tests::DEADLINE, messages).await.expect("in time")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_watches_and_logs_work_over_plain_websockets() {
    let namespace = with_commands();
    let log = messages_of(
        &namespace,
        &format!("/api/v1/namespaces/{namespace}/pods/worker/log?limitBytes=7"),
        "binary.k8s.io",
    )
    .await;
    assert_eq!(log, ["", "tick 1\n"].map(Message::binary));

    let watch = &format!("/api/v1/namespaces/{namespace}/configmaps?watch=1&timeoutSeconds=1");
    let events = messages_of(&namespace, watch, "base64.binary.k8s.io").await;
    let events: Vec<serde_json::Value> = events
        .iter()
        .map(|event| serde_json::from_str(event.to_text().expect("text")).expect("JSON"))
        .collect();
    assert_eq!(events[0]["object"]["metadata"]["name"], "kube-root-ca.crt", "{events:?}");

    let exec = &format!(
        "/api/v1/namespaces/{namespace}/pods/worker/exec?stdout=1&command=worker&command=primes&command=10"
    );
    let said = messages_of(&namespace, exec, "base64.channel.k8s.io").await;
    let said = said.iter().map(|message| message.to_text().expect("text").strip_prefix('1').expect("stdout"));
    let said: Vec<u8> = said.flat_map(|text| BASE64_STANDARD.decode(text).expect("base64")).collect();
    assert_eq!(String::from_utf8_lossy(&said), "counting primes below 10\nthere are 4\n");
}

#[tokio::test]
async fn a_response_to_head_has_no_body_in_http2() {
    let namespace = Namespace::create();
    let target = Target::from_kubeconfig(&namespace.kubeconfig());
    let stream = TokioIo::new(target.tls(&[b"h2"]).await);
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), stream).await.expect("a connection");
    tokio::spawn(connection);
    let rejection = concat!(
        r#"{"apiVersion":"v1","code":405,"details":{},"kind":"Status","message":"the server does not allow this "#,
        r#"method on the requested resource","metadata":{},"reason":"MethodNotAllowed","status":"Failure"}"#,
    );
    for (path, code, length) in [("/healthz", 200, "ok".len()), ("/api/v1/nodes", 405, rejection.len())] {
        let request = Request::head(format!("https://{}{path}", target.authority()));
        let request = request.body(Empty::<Bytes>::new()).expect("a request");
        let response = sender.send_request(request).await.expect("a response");
        assert_eq!(response.status(), code, "{path}");
        assert_eq!(response.headers()[header::CONTENT_LENGTH], length.to_string(), "{path}");
        let body = response.into_body().collect().await.expect("nothing follows");
        assert!(body.to_bytes().is_empty(), "{path}");
    }
}

#[tokio::test]
async fn plain_http_to_the_api_server_is_a_400_with_an_explanation() {
    let namespace = Namespace::create();
    let target = Target::from_kubeconfig(&namespace.kubeconfig());
    let url = format!("http://{}/version", target.authority());
    let response = namespace.http().get(url).send().await.expect("a response");
    assert_eq!(response.status(), 400);
    assert_eq!(response.text().await.expect("text"), "Client sent an HTTP request to an HTTPS server.\n");
}
