//! The Gateway API: routing of external requests.

mod client_limits;
mod definitions;
mod ports;
mod requests;

use std::collections::HashMap;

use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use naru_tests::{Clients, Cluster, Echo, Kubectl, Namespace, eventually, https::HttpsServer, web};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const GATEWAY: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: naru
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
";

/// A route of the Gateway `edge` with the rules in YAML.
fn route(name: &str, host: &str, rules: &str) -> String {
    format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: {name}}}, \
         spec: {{parentRefs: [{{name: edge}}], hostnames: [{host}], rules: {rules}}}}}\n---\n"
    )
}

/// A gateway's port, as clients without root reach it.
struct Entrance {
    address: String,
    client: reqwest::Client,
}

impl Entrance {
    fn of(clients: &Clients, kubectl: &Kubectl, port: u16) -> Self {
        kubectl.run(&["wait", "--for=create", "service/edge-naru", "--timeout=60s"]).ok();
        let path = format!("jsonpath={{.spec.ports[?(@.port=={port})].nodePort}}");
        let port = kubectl.run(&["get", "service", "edge-naru", "-o", &path]).ok();
        Self { address: format!("127.0.0.1:{port}"), client: clients.http() }
    }

    fn request(&self, method: &str, host: &str, path: &str) -> reqwest::RequestBuilder {
        let url = format!("http://{}{path}", self.address);
        self.client.request(method.parse().unwrap(), url).header("host", host)
    }

    async fn get(&self, host: &str, path: &str) -> Result<(u16, String), String> {
        let response = self.request("GET", host, path).send().await.map_err(|error| format!("{error:?}"))?;
        Ok((response.status().as_u16(), response.text().await.map_err(|error| format!("{error:?}"))?))
    }

    /// A request as its backend saw it.
    async fn seen(&self, request: reqwest::RequestBuilder) -> Value {
        let text = request.send().await.unwrap().text().await.unwrap();
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("no echo: {text}"))
    }

    async fn until_served(&self, host: &str) {
        eventually(&format!("{host} is served"), async || match self.get(host, "/").await? {
            (200, _) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_leads_requests_for_its_host_to_a_service() {
    let cluster = Cluster::start();
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello"]);
    kubectl.apply(&web(2));
    kubectl.apply(GATEWAY);
    kubectl.apply(&route("web", "web.example.com", "[{backendRefs: [{name: web, port: 80}]}]"));
    let entrance = Entrance::of(&cluster, &kubectl, 80);
    entrance.until_served("web.example.com").await;
    assert_eq!(entrance.get("other.example.com", "/").await.unwrap().0, 404);
    let condition = "jsonpath={.status.parents[0].conditions[?(@.type==\"Accepted\")].status}";
    assert_eq!(kubectl.run(&["get", "httproute", "web", "-o", condition]).ok(), "True");
    let listener = "jsonpath={.status.listeners[0].attachedRoutes}";
    assert_eq!(kubectl.run(&["get", "gateway", "edge", "-o", listener]).ok(), "1");

    definitions::check(&kubectl).await;
    entrance.until_served("web.example.com").await;

    // The gateway stops when its object is deleted.
    kubectl.run(&["delete", "gateway", "edge"]).ok();
    eventually("the gateway is gone", async || match entrance.get("web.example.com", "/").await {
        Err(_) => Ok(()),
        Ok(response) => Err(format!("{response:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_most_specific_rule_counts_and_its_filters_apply() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    let (one, two) = (Echo::start("one").await, Echo::start("two").await);
    kubectl.apply(&[one.service("one"), two.service("two")].concat());
    kubectl.apply(GATEWAY);
    let to = |name: &str| format!("backendRefs: [{{name: {name}, port: 80}}]");
    let (one, two) = (to("one"), to("two"));
    kubectl.apply(&route(
        "many",
        "a.example.com",
        &format!(
            "[{{{one}}}, \
             {{matches: [{{path: {{value: /api}}}}], {two}}}, \
             {{matches: [{{path: {{value: /api}}, headers: [{{name: x-beta, value: 'yes'}}]}}], {one}}}, \
             {{matches: [{{path: {{type: Exact, value: /api/exact}}}}], {one}}}, \
             {{matches: [{{path: {{value: /api}}, queryParams: [{{name: v, value: '1'}}]}}], {one}}}, \
             {{matches: [{{path: {{value: /old}}}}], {two}, filters: [\
               {{type: URLRewrite, urlRewrite: {{hostname: inside.example, path: {{type: ReplacePrefixMatch, replacePrefixMatch: /new}}}}}}, \
               {{type: RequestHeaderModifier, requestHeaderModifier: {{set: [{{name: x-set, value: s}}], remove: [x-gone]}}}}, \
               {{type: ResponseHeaderModifier, responseHeaderModifier: {{add: [{{name: x-added, value: r}}]}}}}]}}, \
             {{matches: [{{path: {{value: /moved}}}}], filters: [\
               {{type: RequestRedirect, requestRedirect: {{scheme: https, hostname: b.example.com, statusCode: 301}}}}]}}, \
             {{matches: [{{path: {{value: /broken}}}}], backendRefs: [{{name: nowhere, port: 80}}]}}, \
             {{matches: [{{path: {{value: /late}}}}], {one}, timeouts: {{request: 100ms}}}}, \
             {{matches: [{{path: {{value: /cors}}}}], {one}, filters: [{{type: CORS, cors: {{allowOrigins: ['https://*.site.org'], allowMethods: [PUT], exposeHeaders: [x-total]}}}}]}}, \
             {{matches: [{{path: {{value: /open}}}}], {one}, filters: [{{type: CORS, cors: {{allowOrigins: ['*']}}}}]}}]"
        ),
    ));
    let entrance = Entrance::of(&namespace, &kubectl, 80);
    entrance.until_served("a.example.com").await;
    let host = "a.example.com";
    for (path, expected) in [
        ("/", "one"),
        ("/apis", "one"),
        ("/api", "two"),
        ("/api/x", "two"),
        ("/api/exact", "one"),
        ("/api?v=1", "one"),
    ] {
        let seen = entrance.seen(entrance.request("GET", host, path)).await;
        assert_eq!(seen["server"], expected, "{path}");
    }
    let beta = entrance.seen(entrance.request("GET", host, "/api").header("x-beta", "yes")).await;
    assert_eq!(beta["server"], "one");

    let rewritten = entrance.request("POST", host, "/old/page?q=1").header("x-gone", "1").body("text");
    let response = rewritten.send().await.unwrap();
    assert_eq!(response.headers()["x-added"], "r");
    let seen: Value = serde_json::from_str(&response.text().await.unwrap()).unwrap();
    let headers = &seen["headers"];
    assert_eq!((&seen["path"], &seen["body"]), (&"/new/page?q=1".into(), &"text".into()), "{seen}");
    assert_eq!((&headers["host"], &headers["x-set"]), (&"inside.example".into(), &"s".into()), "{seen}");
    assert_eq!(
        (&headers["x-forwarded-for"], &headers["x-gone"]),
        (&"127.0.0.1".into(), &Value::Null),
        "{seen}"
    );
    assert_eq!((&headers["x-forwarded-host"], &headers["x-forwarded-proto"]), (&host.into(), &"http".into()));

    let without_redirects =
        reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let moved = without_redirects.get(format!("http://{}/moved/on", entrance.address)).header("host", host);
    let moved = moved.send().await.unwrap();
    assert_eq!(
        (moved.status().as_u16(), &moved.headers()["location"]),
        (301, &"https://b.example.com/moved/on".parse().unwrap())
    );
    assert_eq!(entrance.get(host, "/broken").await.unwrap().0, 500);
    assert_eq!(entrance.get(host, "/late/slow").await.unwrap().0, 504);

    let preflight = |origin: &str| {
        let request = entrance.request("OPTIONS", host, "/cors").header("origin", origin.to_owned());
        request.header("access-control-request-method", "PUT").send()
    };
    let allowed = preflight("https://a.site.org").await.unwrap();
    assert_eq!(allowed.headers()["access-control-allow-origin"], "https://a.site.org");
    assert_eq!(allowed.headers()["access-control-allow-methods"], "PUT");
    assert_eq!(allowed.headers()["access-control-expose-headers"], "x-total");
    for (header, expected) in [("x-other", "*"), ("cookie", "https://a.org")] {
        let request = entrance.request("GET", host, "/open").header("origin", "https://a.org");
        let response = request.header(header, "a=1").send().await.unwrap();
        assert_eq!(response.headers()["access-control-allow-origin"], expected);
    }
    assert!(
        !preflight("https://evil.org").await.unwrap().headers().contains_key("access-control-allow-origin")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn weights_hold_while_they_change_and_no_request_fails() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    namespace.import_samples(&["hello"]);
    kubectl.apply(
        &std::fs::read_to_string(naru_tests::checkout("samples/manifests/canary.yaml"))
            .unwrap()
            .replace("name: canary\nspec:\n  gatewayClassName", "name: edge\nspec:\n  gatewayClassName")
            .replace("- name: canary\n  rules", "- name: edge\n  rules"),
    );
    kubectl.run(&["wait", "--for=condition=Available", "deploy/blue", "deploy/green", "--timeout=60s"]).ok();
    let entrance = Entrance::of(&namespace, &kubectl, 80);
    entrance.until_served("any.example.com").await;
    // Twenty concurrent clients, each of which sends the given number of requests on its connection.
    let entrance = Entrance { client: reqwest::Client::new(), ..entrance };
    let count = async |requests: u32| {
        let client = async |_| {
            let mut responses = Vec::new();
            for _ in 0..requests {
                responses.push(entrance.get("any.example.com", "/").await.unwrap());
            }
            responses
        };
        let mut counts = HashMap::new();
        for (status, text) in futures::future::join_all((0..20).map(client)).await.concat() {
            assert_eq!(status, 200, "{text}");
            *counts.entry(text.trim().to_owned()).or_insert(0_i32) += 1;
        }
        counts
    };
    eventually("both versions respond", async || {
        for _ in 0..20 {
            if entrance.get("any.example.com", "/").await?.0 != 200 {
                return Err("one has no endpoint yet".to_owned());
            }
        }
        Ok(())
    })
    .await;
    let each: u16 = if naru_tests::is_soak() { 500 } else { 100 };
    let counts = count(each.into()).await;
    assert!((counts["blue"] - 18 * i32::from(each)).abs() <= 10, "{counts:?}");
    for (blue, green, only) in [(0, 10, "green"), (90, 0, "blue"), (0, 1, "green")] {
        let weight = |index: u32, weight: u32| {
            format!(
                r#"{{"op": "replace", "path": "/spec/rules/0/backendRefs/{index}/weight", "value": {weight}}}"#
            )
        };
        let (kubectl, patch) = (kubectl.clone(), format!("[{}, {}]", weight(0, blue), weight(1, green)));
        // Requests continue while kubectl runs.
        let patched = tokio::task::spawn_blocking(move || {
            kubectl.run(&["patch", "httproute", "canary", "--type=json", "-p", &patch]).ok()
        });
        eventually(&format!("all requests go to {only}"), async || match count(25).await {
            counts if counts.keys().eq([only]) => Ok(()),
            counts => Err(format!("{counts:?}")),
        })
        .await;
        patched.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_websocket_goes_through() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    let echo = Echo::start("echo").await;
    kubectl.apply(&echo.service("echo"));
    kubectl.apply(GATEWAY);
    kubectl.apply(&route("echo", "ws.example.com", "[{backendRefs: [{name: echo, port: 80}]}]"));
    let entrance = Entrance::of(&namespace, &kubectl, 80);
    entrance.until_served("ws.example.com").await;
    let mut stream = TcpStream::connect(&entrance.address).await.unwrap();
    let request =
        "GET /ws HTTP/1.1\r\nhost: ws.example.com\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.unwrap());
    }
    let response = String::from_utf8(response).unwrap();
    assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
    stream.write_all(b"there and back").await.unwrap();
    let mut back = [0; 14];
    stream.read_exact(&mut back).await.unwrap();
    assert_eq!(&back, b"there and back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ambiguous_requests_are_refused() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    let echo = Echo::start("echo").await;
    kubectl.apply(&echo.service("echo"));
    kubectl.apply(GATEWAY);
    kubectl.apply(&route("echo", "a.example.com", "[{backendRefs: [{name: echo, port: 80}]}]"));
    let entrance = Entrance::of(&namespace, &kubectl, 80);
    entrance.until_served("a.example.com").await;
    let long = format!("GET / HTTP/1.1\r\nhost: a.example.com\r\nx-long: {}\r\n\r\n", "a".repeat(80 << 10));
    let requests = [
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a.example.com\r\nhost: b.example.com\r\n\r\n",
        "GET a.example.com HTTP/1.1\r\nhost: a.example.com\r\n\r\n",
        "CONNECT a.example.com:80 HTTP/1.1\r\nhost: a.example.com\r\n\r\n",
        "GET /public/../private HTTP/1.1\r\nhost: a.example.com\r\n\r\n",
        "GET /public/%2e%2E/private HTTP/1.1\r\nhost: a.example.com\r\n\r\n",
        "POST / HTTP/1.1\r\nhost: a.example.com\r\ncontent-length: 3\r\ncontent-length: 4\r\n\r\nabcd",
        "POST / HTTP/1.1\r\nhost: a.example.com\r\ntransfer-encoding: chunked, identity\r\n\r\n0\r\n\r\n",
        &long,
    ];
    for request in requests {
        let mut stream = TcpStream::connect(&entrance.address).await.unwrap();
        let _ = stream.write_all(request.as_bytes()).await;
        let mut response = [0; 12];
        let read = stream.read_exact(&mut response).await;
        let start = &request[..request.len().min(80)];
        assert!(
            read.is_err() || response.starts_with(b"HTTP/1.1 4"),
            "{start}: {:?}",
            String::from_utf8_lossy(&response)
        );
    }
    entrance.until_served("a.example.com").await;
}

/// A server that responds with a text over TLS.
async fn secure(name: &str) -> HttpsServer {
    HttpsServer::start(name, None, |_| async { Response::new(Full::new(Bytes::from("over TLS"))) }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_tls_and_added_listeners_have_their_routes() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    let (echo, server) = (Echo::start("echo").await, secure("pass.example.com").await);
    kubectl.apply(&echo.service("echo"));
    server.behind_service(&kubectl, &namespace.name, "secure", 443);
    let ca = server.certificate.trim().replace('\n', "\n    ");
    kubectl.apply(&format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: authority}}\ndata:\n  ca.crt: |\n    {ca}\n"
    ));
    kubectl.apply(
        "\
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: naru
  allowedListeners: {namespaces: {from: Same}}
  listeners:
  - {name: http, port: 80, protocol: HTTP}
  - {name: tls, port: 443, protocol: TLS, hostname: pass.example.com, tls: {mode: Passthrough}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: more}
spec:
  parentRef: {name: edge}
  listeners: [{name: added, port: 81, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: carts}
spec:
  parentRefs: [{name: edge}]
  rules: [{matches: [{method: {service: shop.Carts}}], backendRefs: [{name: echo, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: pass}
spec:
  parentRefs: [{name: edge}]
  hostnames: [pass.example.com]
  rules: [{backendRefs: [{name: secure, port: 443}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: added}
spec:
  parentRefs: [{kind: ListenerSet, name: more}]
  rules: [{backendRefs: [{name: secure, port: 443}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: secure}
spec:
  targetRefs: [{group: '', kind: Service, name: secure}]
  validation: {hostname: pass.example.com, caCertificateRefs: [{group: '', kind: ConfigMap, name: authority}]}
",
    );
    let added = Entrance::of(&namespace, &kubectl, 81);
    eventually("the gateway speaks TLS to the backend", async || match added.get("any", "/").await? {
        (200, text) if text == "over TLS" => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;

    let grpc = Entrance::of(&namespace, &kubectl, 80);
    let client = reqwest::Client::builder().http2_prior_knowledge().build().unwrap();
    let call = client.post(format!("http://{}/shop.Carts/Add", grpc.address));
    let seen = grpc.seen(call.header("content-type", "application/grpc").body("cart")).await;
    assert_eq!((&seen["version"], &seen["body"]), (&"HTTP/2.0".into(), &"cart".into()), "{seen}");
    assert_eq!(grpc.get("any", "/shop.Orders/Add").await.unwrap().0, 404);

    let port = Entrance::of(&namespace, &kubectl, 443).address.rsplit(':').next().unwrap().parse().unwrap();
    let ca = reqwest::Certificate::from_pem(server.certificate.as_bytes()).unwrap();
    let client = reqwest::Client::builder()
        .tls_certs_only([ca])
        .resolve("pass.example.com", ([127, 0, 0, 1], port).into())
        .build()
        .unwrap();
    let response = client.get(format!("https://pass.example.com:{port}/")).send().await.unwrap();
    assert_eq!(response.text().await.unwrap(), "over TLS");
    for (kind, name) in [("grpcroute", "carts"), ("tlsroute", "pass"), ("httproute", "added")] {
        let path = "jsonpath={.status.parents[0].conditions[*].status}";
        assert_eq!(kubectl.run(&["get", kind, name, "-o", path]).ok(), "True True", "{kind}");
    }
    let path = "jsonpath={.status.ancestors[0].conditions[*].status}";
    assert_eq!(kubectl.run(&["get", "backendtlspolicy", "secure", "-o", path]).ok(), "True True");
    ports::check(&kubectl).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_mirrored_repeated_and_logged() {
    let cluster = Cluster::start();
    let kubectl = cluster.kubectl();
    let (one, two) = (Echo::start("one").await, Echo::start("two").await);
    kubectl.apply(&[one.service("one"), two.service("two")].concat());
    let annotations = "{gateway.naru.dev/access-log: 'true', gateway.naru.dev/proxy-protocol: 'true'}";
    kubectl.apply(&GATEWAY.replace("{name: edge}", &format!("{{name: edge, annotations: {annotations}}}")));
    kubectl.apply(&route(
        "copied",
        "a.example.com",
        "[{backendRefs: [{name: one, port: 80}], retry: {codes: [503], attempts: 2, backoff: 1ms}, \
         filters: [{type: RequestMirror, requestMirror: {backendRef: {name: two, port: 80}}}]}]",
    ));
    let entrance = Entrance::of(&cluster, &kubectl, 80);
    // Sends a request with a PROXY protocol header, as a load balancer in front would.
    let send_request = async |path: &str| -> Result<String, std::io::Error> {
        let mut stream = TcpStream::connect(&entrance.address).await?;
        let request = format!(
            "PROXY TCP4 10.9.8.7 10.0.0.1 4711 80\r\nGET {path} HTTP/1.1\r\nhost: a.example.com\r\nconnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    };
    eventually("the route responds", async || {
        match send_request("/").await.map_err(|error| error.to_string())? {
            response if response.starts_with("HTTP/1.1 200") => Ok(()),
            response => Err(response),
        }
    })
    .await;
    assert!(send_request("/").await.unwrap().contains(r#""x-forwarded-for":"10.9.8.7""#));
    // PROXY protocol version 2: its signature, TCP over IPv4, both addresses and both ports.
    let header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\x01\x02\x03\x0a\0\0\x01\x12\x67\0\x50";
    let request = b"GET / HTTP/1.1\r\nhost: a.example.com\r\nconnection: close\r\n\r\n";
    let (mut stream, mut response) = (TcpStream::connect(&entrance.address).await.unwrap(), String::new());
    stream.write_all(&[header.as_slice(), request].concat()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains(r#""x-forwarded-for":"10.1.2.3""#), "{response}");
    eventually(
        "the other backend gets copies",
        async || if two.requests() >= 2 { Ok(()) } else { Err("none") },
    )
    .await;
    let before = one.requests();
    assert!(send_request("/status/503").await.unwrap().starts_with("HTTP/1.1 503"));
    assert_eq!(one.requests() - before, 3);
    eventually("the request is in the log", async || {
        let files =
            std::process::Command::new("find").arg(cluster.data_dir()).args(["-name", "access.log"]).output();
        let path = String::from_utf8(files.unwrap().stdout).unwrap();
        let log = std::fs::read_to_string(path.trim()).map_err(|error| error.to_string())?;
        let last: Value = serde_json::from_str(log.lines().last().unwrap_or_default())
            .map_err(|error| error.to_string())?;
        let expected = ("10.9.8.7:4711", "/status/503", 503, "HTTPRoute default/copied");
        let found =
            (last["client"].as_str(), last["path"].as_str(), last["status"].as_i64(), last["route"].as_str());
        if found == (Some(expected.0), Some(expected.1), Some(expected.2), Some(expected.3)) {
            Ok(())
        } else {
            Err(log)
        }
    })
    .await;
}

/// A frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_only_cancels_requests_is_cut_off_and_disturbs_nobody() {
    const REQUESTS: u32 = 100_000;
    let cluster = Cluster::start();
    let kubectl = cluster.kubectl();
    let echo = Echo::start("one").await;
    kubectl.apply(&[&echo.service("one"), GATEWAY].concat());
    kubectl.apply(&route("one", "a.example.com", "[{backendRefs: [{name: one, port: 80}]}]"));
    let entrance = Entrance::of(&cluster, &kubectl, 80);
    entrance.until_served("a.example.com").await;

    let mut stream = TcpStream::connect(&entrance.address).await.unwrap();
    let settings = frame(4, 0, 0, &[]);
    stream.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &settings].concat()).await.unwrap();
    // `GET /` by HTTP, from the static table, and the host.
    let headers = [&[0x82, 0x86, 0x84, 0x41, 13], b"a.example.com".as_slice()].concat();
    let flood = async {
        for number in 0..REQUESTS {
            let id = 2 * number + 1;
            let request = [frame(1, 0x5, id, &headers), frame(3, 0, id, &8_u32.to_be_bytes())].concat();
            if stream.write_all(&request).await.is_err() {
                return number;
            }
        }
        REQUESTS
    };
    let others = async {
        for _ in 0..100 {
            assert_eq!(entrance.get("a.example.com", "/").await.unwrap().0, 200);
        }
    };
    let (sent, ()) = tokio::join!(flood, others);
    assert!(sent < REQUESTS, "the gateway took all requests");
}
