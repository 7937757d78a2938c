//! HTTP requests that guests send: their connections, CAs and proxies.

use std::sync::Arc;

use http::Response;
use naru_tests::{DEADLINE, Namespace, eventually, guest, https::HttpsServer};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

/// The credentials `jane:secret`.
const CREDENTIALS: &str = "proxy-authorization: Basic amFuZTpzZWNyZXQ=";

/// A pod of the guest that sends requests on demand.
struct Client<'a> {
    namespace: &'a Namespace,
    name: &'a str,
    address: String,
}

impl<'a> Client<'a> {
    /// Starts a pod that has the ConfigMap `ca` at `mount_path`.
    fn start(namespace: &'a Namespace, name: &'a str, mount_path: &str, env: &[(&str, &str)]) -> Self {
        let env: Vec<Value> = env.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        let mounts = json!([{"name": "ca", "mountPath": mount_path}]);
        let container = json!({"name": "web", "image": "client:v1", "env": env, "volumeMounts": mounts});
        let spec =
            json!({"containers": [container], "volumes": [{"name": "ca", "configMap": {"name": "ca"}}]});
        let annotations =
            json!({"wasm.naru.dev/allowed-outbound-hosts": "https://back, *://*.example.com:*"});
        let metadata = json!({"name": name, "annotations": annotations});
        let kubectl = namespace.kubectl();
        kubectl.apply(
            &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string(),
        );
        kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{name}"), "--timeout=60s"]).ok();
        Self { namespace, name, address: kubectl.pod_field(name, ".status.podIP") }
    }

    async fn get(&self, path: &str) -> String {
        let request =
            self.namespace.http().get(format!("http://{}:8080/{path}", self.address)).timeout(DEADLINE);
        request.send().await.expect("a response").text().await.expect("a text")
    }

    async fn eventually_logs(&self, parts: &[&str]) {
        eventually(&format!("{} logs {parts:?}", self.name), async || {
            let log = self.namespace.kubectl().run(&["logs", self.name]).ok();
            if log.lines().any(|line| parts.iter().all(|part| line.contains(part))) {
                Ok(())
            } else {
                Err(log)
            }
        })
        .await;
    }
}

/// Runs a proxy whose tunnels lead to `port`, and returns its request lines.
fn serve_proxy(listener: TcpListener, port: u16) -> Arc<Mutex<Vec<String>>> {
    let requests = Arc::<Mutex<Vec<String>>>::default();
    let recorded = requests.clone();
    let serve = move |stream: TcpStream| {
        let recorded = recorded.clone();
        async move {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await? > 2 {}
            recorded.lock().extend(head.lines().next().map(str::to_owned));
            let status = if head.contains(CREDENTIALS) && !head.contains("blocked") {
                "200 OK"
            } else {
                "403 Forbidden"
            };
            if !head.starts_with("CONNECT") {
                return stream.write_all(format!("HTTP/1.1 {status}\r\n\r\nfrom the proxy").as_bytes()).await;
            }
            stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await?;
            if status == "200 OK" {
                tokio::io::copy_bidirectional(
                    &mut stream,
                    &mut TcpStream::connect(("127.0.0.1", port)).await?,
                )
                .await?;
            }
            Ok(())
        }
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    requests
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_use_the_connections_cas_and_proxies_of_their_own_pod() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import(&guest("service02"), "client:v1");
    let identity =
        rcgen::generate_simple_self_signed(["back".into(), "api.example.com".into()]).expect("a certificate");
    let server = HttpsServer::start_as(&identity, None, |request| async move {
        Response::new(
            if request.headers().contains_key("proxy-authorization") { "leak" } else { "secure" }.into(),
        )
    })
    .await;
    server.behind_service(&kubectl, &namespace.name, "back", 443);
    kubectl
        .run(&["create", "configmap", "ca", &format!("--from-literal=ca.crt={}", server.certificate)])
        .ok();

    // A request may begin just before the previous one has returned its connection.
    let by_variable = Client::start(&namespace, "by-variable", "/ca", &[("SSL_CERT_FILE", "/ca/ca.crt")]);
    for _ in 0..50 {
        assert_eq!(by_variable.get("get-tls/back").await, "200 secure");
    }
    let connections = server.connections();
    assert!(connections < 10, "{connections}");
    let by_mount = Client::start(&namespace, "by-mount", "/etc/ssl/certs", &[]);
    assert_eq!(by_mount.get("get-tls/back").await, "200 secure");
    assert!(server.connections() > connections, "pods share a connection");
    let without = Client::start(&namespace, "without", "/unused", &[]);
    assert_eq!(without.get("get-tls/back").await, "ErrorCode::TlsCertificateError");
    without.eventually_logs(&["naru: a request to https://back failed", "SSL_CERT_FILE"]).await;

    // The proxy has the address of a pod, which policies can refer to.
    let listener = TcpListener::bind((&*without.address, 0)).await.expect("a port");
    let url = format!("http://jane:secret@{}", listener.local_addr().expect("an address"));
    let requests = serve_proxy(listener, server.port);
    let proxied = Client::start(
        &namespace,
        "proxied",
        "/etc/ssl/certs",
        &[("HTTPS_PROXY", &url), ("http_proxy", &url)],
    );
    for (path, expected) in [
        ("get-tls/api.example.com", "200 secure"),
        ("get/www.example.com:81", "200 from the proxy"),
        ("get-tls/blocked.example.com", "ErrorCode::ConnectionRefused"),
        ("get-tls/back", "200 secure"),
        ("get-tls/example.org", "ErrorCode::HttpRequestDenied"),
    ] {
        assert_eq!(proxied.get(path).await, expected, "{path}");
    }
    let expected = [
        "CONNECT api.example.com:443",
        "GET http://www.example.com:81/from-a-guest",
        "CONNECT blocked.example.com:443",
    ];
    assert_eq!(*requests.lock(), expected.map(|request| format!("{request} HTTP/1.1")));
    proxied
        .eventually_logs(&["https://blocked.example.com failed", "403 Forbidden", "through the proxy"])
        .await;

    kubectl.apply(
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: closed}\n\
         spec: {podSelector: {}, policyTypes: [Egress]}",
    );
    eventually("the policy closes the route to the proxy", async || {
        let response = proxied.get("get-tls/api.example.com").await;
        if response == "ErrorCode::DestinationIpProhibited" { Ok(()) } else { Err(response) }
    })
    .await;
}
