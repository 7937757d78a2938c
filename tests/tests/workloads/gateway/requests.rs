//! Request handling in a gateway: matches, streams, timeouts, retries, mirrors and bad clients, all on one cluster.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, channel::mpsc};
use naru_tests::{Echo, Kubectl, Namespace, eventually};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
};
use tonic::{client::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;

use super::{Entrance, GATEWAY, route};

const TO_ONE: &str = "backendRefs: [{name: one, port: 80}]";
const TO_TWO: &str = "backendRefs: [{name: two, port: 80}]";

struct Fixture {
    kubectl: Kubectl,
    entrance: Entrance,
    one: Echo,
    two: Echo,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_go_as_their_routes_say() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    let (one, two) = (Echo::start("one").await, Echo::start("two").await);
    kubectl.apply(&[&one.service("one"), &two.service("two"), GATEWAY].concat());
    let fixture = Fixture { entrance: Entrance::of(&namespace, &kubectl, 80), kubectl, one, two };
    methods_and_expressions_match(&fixture).await;
    the_oldest_of_equal_routes_wins(&fixture).await;
    other_namespaces_need_permission(&fixture).await;
    unusable_backends_and_expressions_are_reported(&fixture).await;
    backends_get_the_protocol_that_they_speak(&fixture).await;
    bodies_stream_both_ways(&fixture).await;
    grpc_calls_have_their_trailers_and_are_mirrored(&fixture).await;
    grpc_calls_without_a_backend_are_unavailable(&fixture).await;
    tokio::join!(
        timeouts_include_the_body(&fixture),
        silent_endpoints_are_ejected_until_they_are_back(&fixture)
    );
    only_safe_requests_go_elsewhere_after_a_broken_connection(&fixture).await;
    failed_requests_are_repeated_with_their_bodies(&fixture).await;
    mirrors_get_their_share_and_delay_nothing(&fixture).await;
    filters_of_a_backend_act(&fixture).await;
    a_request_with_two_lengths_smuggles_nothing(&fixture).await;
    filters_that_would_be_unsafe_are_refused(&fixture).await;
    requests_with_two_readings_are_refused(&fixture).await;
    the_chunks_of_a_response_count_and_not_its_length(&fixture).await;
    slow_clients_delay_nobody(&fixture).await;
}

impl Fixture {
    /// Adds a route for the host `name`, and waits until it takes effect and both backends respond.
    async fn add(&self, name: &str, rules: &str) {
        let probe =
            |path: &str, to: &str| format!("{{matches: [{{path: {{type: Exact, value: {path}}}}}], {to}}}");
        let rules = format!("[{rules}, {}, {}]", probe("/one", TO_ONE), probe("/two", TO_TWO));
        self.kubectl.apply(&route(name, name, &rules));
        self.until_status(name, "/one", 200).await;
        self.until_status(name, "/two", 200).await;
    }

    async fn until_status(&self, host: &str, path: &str, expected: u16) {
        eventually(&format!("{host}{path} returns {expected}"), async || {
            let response = self.entrance.get(host, path).await?;
            if response.0 == expected { Ok(()) } else { Err(format!("{response:?}")) }
        })
        .await;
    }

    /// Waits for a condition of a route, such as `Accepted=False UnsupportedValue`.
    async fn until_condition(&self, namespace: &str, name: &str, expected: &str) {
        let path = "jsonpath={range .status.parents[*].conditions[*]}{.type}={.status} {.reason}; {end}";
        eventually(&format!("the route {name} has {expected}"), async || {
            let found = self.kubectl.run(&["get", "httproute", name, "-n", namespace, "-o", path]).ok();
            if found.contains(expected) { Ok(()) } else { Err(found) }
        })
        .await;
    }

    async fn seen(&self, method: &str, host: &str, path: &str) -> Value {
        self.entrance.seen(self.entrance.request(method, host, path)).await
    }

    /// A request with HTTP/2.
    fn post_by_http2(&self, host: &str, path: &str) -> reqwest::RequestBuilder {
        let address: std::net::SocketAddr = self.entrance.address.parse().unwrap();
        let client = reqwest::Client::builder().http2_prior_knowledge().resolve(host, address);
        let client = client.timeout(naru_tests::REQUEST_TIMEOUT).build().unwrap();
        client.post(format!("http://{host}:{}{path}", address.port()))
    }

    async fn send_raw(&self, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.entrance.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    /// The whole response to a GET that is sent verbatim. Each of `headers` ends with a line break.
    async fn get_raw(&self, host: &str, path: &str, headers: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{headers}\r\n");
        let mut response = String::new();
        self.send_raw(&request).await.read_to_string(&mut response).await.unwrap();
        response
    }
}

fn mirror_to(service: &str, percent: u32) -> String {
    format!(
        "{{type: RequestMirror, requestMirror: {{backendRef: {{name: {service}, port: 80}}, percent: {percent}}}}}"
    )
}

/// A streamed body without `Content-Length`.
fn chunked(parts: &[&'static str]) -> reqwest::Body {
    let parts: Vec<_> = parts.iter().copied().map(Ok::<_, Infallible>).collect();
    reqwest::Body::wrap_stream(futures::stream::iter(parts))
}

async fn until_received(echo: &Echo, text: &str) {
    eventually(&format!("a body with {text:?} arrives"), async || {
        let body = echo.last_body();
        if body.contains(text) { Ok(()) } else { Err(body) }
    })
    .await;
}

async fn methods_and_expressions_match(fixture: &Fixture) {
    let rules = format!(
        "{{{TO_ONE}}}, \
         {{matches: [{{method: DELETE}}], {TO_TWO}}}, \
         {{matches: [{{path: {{type: RegularExpression, value: '/v[0-9]+/.*'}}}}], {TO_TWO}}}, \
         {{matches: [{{path: {{value: /v1/a-longer-prefix}}}}], {TO_ONE}}}, \
         {{matches: [{{queryParams: [{{type: RegularExpression, name: id, value: '[a-f]+'}}]}}], {TO_TWO}}}"
    );
    fixture.add("matches", &rules).await;
    for (method, path, expected) in [
        ("GET", "/", "one"),
        ("DELETE", "/", "two"),
        ("GET", "/v12/x", "two"),
        ("GET", "/x/v12/x", "one"),
        ("GET", "/v1/a-longer-prefix/x/y", "one"),
        ("GET", "/?id=abc", "two"),
        ("GET", "/?id=abcx", "one"),
    ] {
        assert_eq!(fixture.seen(method, "matches", path).await["server"], expected, "{method} {path}");
    }
}

async fn the_oldest_of_equal_routes_wins(fixture: &Fixture) {
    // By name, the newer route would win.
    fixture.add("rival", &format!("{{{TO_ONE}}}")).await;
    let created = jiff::Timestamp::now().as_second();
    eventually("times of creation differ", async || {
        if jiff::Timestamp::now().as_second() > created { Ok(()) } else { Err("the same second") }
    })
    .await;
    let rules = format!("[{{{TO_TWO}}}, {{matches: [{{path: {{value: /newer}}}}]}}]");
    fixture.kubectl.apply(&route("a-rival", "rival", &rules));
    fixture.until_status("rival", "/newer", 500).await;
    assert_eq!(fixture.seen("GET", "rival", "/").await["server"], "one");
    fixture.kubectl.run(&["delete", "httproute", "rival"]).ok();
    eventually("the newer route takes over", async || {
        let seen = fixture.seen("GET", "rival", "/").await;
        if seen["server"] == "two" { Ok(()) } else { Err(seen) }
    })
    .await;
}

async fn other_namespaces_need_permission(fixture: &Fixture) {
    let kubectl = &fixture.kubectl;
    let (namespace, bank) = (kubectl.namespace(), Namespace::create());
    let in_bank = |yaml: &str| bank.kubectl().run_with(&["apply", "-f", "-"], yaml).ok();
    in_bank(&fixture.two.service("safe"));
    fixture.add("across", &format!("{{backendRefs: [{{name: safe, namespace: {bank}, port: 80}}]}}")).await;
    fixture.until_condition(&namespace, "across", "ResolvedRefs=False RefNotPermitted").await;
    assert_eq!(fixture.entrance.get("across", "/").await.unwrap().0, 500);
    in_bank(&format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {{name: open}}, spec: {{\
         from: [{{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: {namespace}}}], to: [{{group: '', kind: Service}}]}}}}"
    ));
    fixture.until_status("across", "/", 200).await;
    fixture.until_condition(&namespace, "across", "ResolvedRefs=True").await;
    kubectl.run(&["delete", "referencegrant", "open", "-n", &bank.name]).ok();
    fixture.until_status("across", "/", 500).await;

    let guest = route("guest", "guest", "[{backendRefs: [{name: safe, port: 80}]}]");
    in_bank(&guest.replace("{name: edge}", &format!("{{name: edge, namespace: {namespace}}}")));
    fixture.until_condition(&bank.name, "guest", "Accepted=False NotAllowedByListeners").await;
    assert_eq!(fixture.entrance.get("guest", "/").await.unwrap().0, 404);
    let allowed = format!(
        "allowedRoutes: {{namespaces: {{from: Selector, selector: {{matchExpressions: [\
                   {{key: kubernetes.io/metadata.name, operator: In, values: [{namespace}, {bank}]}}]}}}}}}"
    );
    kubectl.apply(&GATEWAY.replace("protocol: HTTP", &format!("protocol: HTTP, {allowed}")));
    fixture.until_status("guest", "/", 200).await;
    fixture.until_condition(&bank.name, "guest", "Accepted=True").await;
}

async fn unusable_backends_and_expressions_are_reported(fixture: &Fixture) {
    fixture.kubectl.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: empty}, spec: {selector: {app: none}, ports: [{port: 80}]}}\n---\n\
         {apiVersion: v1, kind: Service, metadata: {name: outside}, \
          spec: {type: ExternalName, externalName: example.invalid, ports: [{port: 80}]}}",
    );
    let rules = "{backendRefs: [{name: empty, port: 80}]}, \
                 {matches: [{path: {value: /outside}}], backendRefs: [{name: outside, port: 80}]}";
    fixture.add("unusable", rules).await;
    fixture.until_status("unusable", "/", 503).await;
    let unavailable = fixture.entrance.request("GET", "unusable", "/").send().await.unwrap();
    assert_eq!(unavailable.headers()["retry-after"], "1");
    fixture.until_condition(&fixture.kubectl.namespace(), "unusable", "ResolvedRefs=False InvalidKind").await;
    assert_eq!(fixture.entrance.get("unusable", "/outside").await.unwrap().0, 500);

    let rules = format!("[{{matches: [{{path: {{type: RegularExpression, value: '/(a'}}}}], {TO_ONE}}}]");
    fixture.kubectl.apply(&route("invalid", "invalid", &rules));
    fixture.until_condition(&fixture.kubectl.namespace(), "invalid", "Accepted=False UnsupportedValue").await;
}

async fn backends_get_the_protocol_that_they_speak(fixture: &Fixture) {
    let service = fixture.two.service("h2c");
    fixture.kubectl.apply(&service.replacen("{port: 80}", "{port: 80, appProtocol: kubernetes.io/h2c}", 1));
    let rules = format!(
        "{{{TO_ONE}}}, {{matches: [{{path: {{value: /h2c}}}}], backendRefs: [{{name: h2c, port: 80}}]}}"
    );
    fixture.add("protocols", &rules).await;
    fixture.until_status("protocols", "/h2c", 200).await;
    assert_eq!(fixture.seen("GET", "protocols", "/h2c").await["version"], "HTTP/2.0");
    for (kind, version) in
        [("application/grpc+proto", "HTTP/2.0"), ("application/grpc-web+proto", "HTTP/1.1")]
    {
        let request = fixture.post_by_http2("protocols", "/").header("content-type", kind);
        assert_eq!(fixture.entrance.seen(request).await["version"], version, "{kind}");
    }
    let request = fixture.post_by_http2("protocols", "/").header("cookie", "a=1").header("cookie", "b=2");
    assert_eq!(fixture.entrance.seen(request).await["headers"]["cookie"], "a=1; b=2");
}

/// Each chunk is only sent when the previous one has come back. Retries and mirrors must not wait for the end.
async fn bodies_stream_both_ways(fixture: &Fixture) {
    let kept = format!("retry: {{attempts: 1}}, filters: [{}]", mirror_to("two", 100));
    fixture
        .add("streams", &format!("{{{TO_ONE}}}, {{matches: [{{path: {{value: /kept}}}}], {TO_ONE}, {kept}}}"))
        .await;
    for path in ["/back", "/kept/back"] {
        for request in
            [fixture.entrance.request("POST", "streams", path), fixture.post_by_http2("streams", path)]
        {
            let (sender, parts) = mpsc::unbounded::<&str>();
            sender.unbounded_send("0").unwrap();
            let body = reqwest::Body::wrap_stream(parts.map(Ok::<_, Infallible>));
            let mut response = request.body(body).send().await.unwrap();
            assert_eq!(response.chunk().await.unwrap().unwrap(), "0");
            for part in ["1", "2"] {
                sender.unbounded_send(part).unwrap();
                assert_eq!(response.chunk().await.unwrap().unwrap(), part);
            }
            drop(sender);
            assert_eq!(response.text().await.unwrap(), "");
        }
    }
}

async fn grpc_calls_have_their_trailers_and_are_mirrored(fixture: &Fixture) {
    fixture.kubectl.apply(&format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: GRPCRoute, metadata: {{name: carts}}, \
         spec: {{parentRefs: [{{name: edge}}], hostnames: [carts], rules: [\
         {{matches: [{{method: {{service: shop.Carts}}}}], {TO_ONE}, filters: [{}]}}, \
         {{matches: [{{method: {{method: back}}}}], {TO_TWO}}}]}}}}",
        mirror_to("two", 100),
    ));
    fixture.until_status("carts", "/shop.Carts/Any", 200).await;
    let endpoint = Endpoint::try_from(format!("http://{}", fixture.entrance.address)).unwrap();
    let mut client = Grpc::new(endpoint.origin("http://carts".parse().unwrap()).connect().await.unwrap());
    client.ready().await.unwrap();
    let (sender, messages) = mpsc::unbounded::<String>();
    let (path, codec) = ("/shop.Carts/back".parse().unwrap(), ProstCodec::<String, String>::default());
    let mut responses =
        client.streaming(tonic::Request::new(messages), path, codec).await.unwrap().into_inner();
    for message in ["apples", "pears"] {
        sender.unbounded_send(message.to_owned()).unwrap();
        assert_eq!(responses.message().await.unwrap().unwrap(), message);
    }
    drop(sender);
    let trailers = responses.trailers().await.unwrap().expect("the call has trailers");
    assert_eq!(trailers.get("x-server").unwrap(), "one", "a service counts more than a method");
    until_received(&fixture.two, "pears").await;
}

async fn grpc_calls_without_a_backend_are_unavailable(fixture: &Fixture) {
    fixture.kubectl.apply(
        "{apiVersion: gateway.networking.k8s.io/v1, kind: GRPCRoute, metadata: {name: void}, \
         spec: {parentRefs: [{name: edge}], hostnames: [void], rules: [{matches: [{method: {method: None}}]}, \
         {matches: [{method: {method: Gone}}], backendRefs: [{name: nowhere, port: 80}]}]}}",
    );
    fixture.until_status("void", "/shop.Carts/None", 500).await;
    let endpoint = Endpoint::try_from(format!("http://{}", fixture.entrance.address)).unwrap();
    let mut client = Grpc::new(endpoint.origin("http://void".parse().unwrap()).connect().await.unwrap());
    for path in ["/shop.Carts/None", "/shop.Carts/Gone"] {
        client.ready().await.unwrap();
        let (request, codec) = (tonic::Request::new(String::new()), ProstCodec::<String, String>::default());
        let status = client.unary(request, path.parse().unwrap(), codec).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::Unavailable, "{path}: {status}");
    }
}

async fn silent_endpoints_are_ejected_until_they_are_back(fixture: &Fixture) {
    // With a full accept queue, the kernel ignores further connections, as a lost host does.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let silent = socket.listen(0).unwrap();
    let filler = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
    let subset = |port: u16| format!("{{addresses: [{{ip: 127.0.0.1}}], ports: [{{port: {port}}}]}}");
    let subsets = [fixture.two.address.port(), silent.local_addr().unwrap().port()].map(subset).join(", ");
    fixture.kubectl.apply(&format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: half}}, spec: {{ports: [{{port: 80}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: half}}, subsets: [{subsets}]}}"
    ));
    // The timeout ends requests before their connection fails.
    fixture.add("half", "{backendRefs: [{name: half, port: 80}], timeouts: {request: 1s}}").await;
    fixture.until_status("half", "/", 504).await;
    eventually("no request waits for the silent endpoint", async || {
        for _ in 0..10 {
            let response = fixture.entrance.get("half", "/").await?;
            if response.0 != 200 {
                return Err(format!("{response:?}"));
            }
        }
        Ok(())
    })
    .await;

    drop(filler);
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = silent.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await;
        }
    });
    fixture.until_status("half", "/", 204).await;
    server.abort();
}

async fn only_safe_requests_go_elsewhere_after_a_broken_connection(fixture: &Fixture) {
    let dying = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let subset = |port: u16| format!("{{addresses: [{{ip: 127.0.0.1}}], ports: [{{port: {port}}}]}}");
    let subsets = [fixture.two.address.port(), dying.local_addr().unwrap().port()].map(subset).join(", ");
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = dying.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
        }
    });
    fixture.kubectl.apply(&format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: dying}}, spec: {{ports: [{{port: 80}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Endpoints, metadata: {{name: dying}}, subsets: [{subsets}]}}"
    ));
    fixture.add("dying", "{backendRefs: [{name: dying, port: 80}]}").await;
    let status = async |method| fixture.entrance.request(method, "dying", "/").send().await.unwrap().status();
    eventually("a POST fails, and the next one succeeds", async || {
        let mut statuses = [status("POST").await.as_u16(), status("POST").await.as_u16()];
        statuses.sort_unstable();
        if statuses == [200, 502] { Ok(()) } else { Err(format!("{statuses:?}")) }
    })
    .await;
    for _ in 0..4 {
        assert_eq!(status("GET").await, 200);
    }
    server.abort();
}

async fn timeouts_include_the_body(fixture: &Fixture) {
    let rule = |kind: &str| {
        format!("{{matches: [{{path: {{value: /{kind}}}}}], {TO_ONE}, timeouts: {{{kind}: 1s}}}}")
    };
    fixture.add("late", &[rule("request"), rule("backendRequest")].join(", ")).await;
    let check = async |kind: &str| {
        assert_eq!(fixture.entrance.get("late", &format!("/{kind}/slow")).await.unwrap().0, 504, "{kind}");
        for end in ["stall", "drip"] {
            let path = format!("/{kind}/{end}");
            let response = fixture.entrance.request("GET", "late", &path).send().await.unwrap();
            assert_eq!(response.status(), 200, "{path}");
            assert!(!response.text().await.expect_err(&path).is_timeout(), "the gateway ends {path}");
        }
    };
    tokio::join!(check("request"), check("backendRequest"));
}

async fn failed_requests_are_repeated_with_their_bodies(fixture: &Fixture) {
    let rules = format!(
        "{{{TO_ONE}, retry: {{codes: [500], attempts: 1, backoff: 1ms}}, timeouts: {{backendRequest: 2s}}}}"
    );
    fixture.add("again", &rules).await;
    let post = |path: &str| fixture.entrance.request("POST", "again", path);
    for failure in ["status", "close", "slow"] {
        for body in ["all of it".into(), chunked(&["all ", "of it"])] {
            let before = fixture.one.requests();
            fixture.one.fail_next();
            let seen = fixture.entrance.seen(post("/").header("x-failure", failure).body(body)).await;
            assert_eq!(
                (&seen["body"], fixture.one.requests() - before),
                (&"all of it".into(), 2),
                "{failure}"
            );
        }
    }
    fixture.one.fail_next();
    let long = post("/").header("x-failure", "status").body("a".repeat(100_000));
    assert_eq!(long.send().await.unwrap().status(), 500, "a long body is not kept");
    let before = fixture.one.requests();
    assert_eq!(post("/status/503").send().await.unwrap().status(), 503);
    assert_eq!(fixture.one.requests() - before, 1, "the route does not name this status");
}

async fn mirrors_get_their_share_and_delay_nothing(fixture: &Fixture) {
    let copies = Echo::start("copies").await;
    // The kernel accepts this listener's connections, and nobody reads from them.
    let deaf = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ports =
        [copies.address, deaf.local_addr().unwrap()].map(|address| format!("port: {}", address.port()));
    fixture
        .kubectl
        .apply(&[copies.service("deaf").replace(&ports[0], &ports[1]), copies.service("copies")].concat());
    let rules = format!(
        "{{{TO_ONE}, filters: [{}]}}, \
         {{matches: [{{path: {{value: /deaf}}}}], {TO_ONE}, filters: [{}]}}, \
         {{matches: [{{path: {{value: /direct}}}}], backendRefs: [{{name: copies, port: 80}}]}}",
        mirror_to("copies", 25),
        mirror_to("deaf", 100),
    );
    fixture.add("mirrors", &rules).await;
    fixture.until_status("mirrors", "/direct", 200).await;
    let post = |path: &str| fixture.entrance.request("POST", "mirrors", path);
    let upload = post("/deaf/back").body(vec![0; 16 << 20]).send().await.unwrap();
    assert_eq!(upload.bytes().await.unwrap().len(), 16 << 20);
    // More requests than the gateway queues for one mirror, or for all.
    for _ in 0..300 {
        assert_eq!(post("/deaf").send().await.unwrap().status(), 200);
    }
    let before = copies.requests();
    for _ in 0..40 {
        assert_eq!(
            fixture.entrance.seen(post("/").body(chunked(&["in ", "parts"]))).await["body"],
            "in parts"
        );
    }
    eventually("a quarter is mirrored", async || match copies.requests() - before {
        10 => Ok(()),
        other => Err(other),
    })
    .await;
    until_received(&copies, "in parts").await;
}

async fn filters_of_a_backend_act(fixture: &Fixture) {
    let rule = |path: &str, of_rule: &str, of_backend: &str| {
        format!(
            "{{matches: [{{path: {{value: {path}}}}}], filters: [{of_rule}], \
             backendRefs: [{{name: one, port: 80, filters: [{of_backend}]}}]}}"
        )
    };
    let rewrite = |to: &str| {
        format!(
            "{{type: URLRewrite, urlRewrite: {{path: {{type: ReplacePrefixMatch, replacePrefixMatch: {to}}}}}}}"
        )
    };
    let rules = [
        rule("/moved", "", "{type: RequestRedirect, requestRedirect: {hostname: elsewhere}}"),
        rule("/cors", "", "{type: CORS, cors: {allowOrigins: ['https://site.org'], allowMethods: [PUT]}}"),
        rule("/copied", "", &mirror_to("two", 100)),
        rule("/rewritten-twice", &rewrite("/"), &rewrite("/new")),
    ];
    fixture.add("filters", &rules.join(", ")).await;
    let mut moved = String::new();
    let request = "GET /moved?a HTTP/1.1\r\nhost: filters\r\nconnection: close\r\n\r\n";
    fixture.send_raw(request).await.read_to_string(&mut moved).await.unwrap();
    assert!(moved.starts_with("HTTP/1.1 302") && moved.contains("http://elsewhere/moved?a"), "{moved}");
    let preflight =
        fixture.entrance.request("OPTIONS", "filters", "/cors").header("origin", "https://site.org");
    let allowed = preflight.header("access-control-request-method", "PUT").send().await.unwrap();
    assert_eq!(allowed.headers()["access-control-allow-methods"], "PUT");
    fixture.entrance.seen(fixture.entrance.request("POST", "filters", "/copied").body("of a backend")).await;
    until_received(&fixture.two, "of a backend").await;
    assert_eq!(fixture.seen("GET", "filters", "/rewritten-twice/x").await["path"], "/new/x");
}

/// Transfer-Encoding takes precedence, the backend sees no length, and the connection is closed (RFC 9112, section
/// 6.1).
async fn a_request_with_two_lengths_smuggles_nothing(fixture: &Fixture) {
    fixture.add("lengths", &format!("{{{TO_ONE}}}")).await;
    let body = "2\r\nok\r\n0\r\n\r\nGET /smuggled HTTP/1.1\r\nhost: lengths\r\n\r\n";
    let (length, encoding) =
        (format!("content-length: {}\r\n", body.len()), "transfer-encoding: chunked\r\n");
    for headers in [format!("{length}{encoding}"), format!("{encoding}{length}")] {
        let before = fixture.one.requests();
        let mut stream =
            fixture.send_raw(&format!("POST / HTTP/1.1\r\nhost: lengths\r\n{headers}\r\n{body}")).await;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let seen: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).expect(&response);
        assert_eq!((&seen["body"], &seen["headers"]["content-length"]), (&"ok".into(), &Value::Null));
        assert_eq!(fixture.one.requests() - before, 1);
    }
}

async fn filters_that_would_be_unsafe_are_refused(fixture: &Fixture) {
    for (name, filter) in [
        (
            "smuggler",
            "RequestHeaderModifier, requestHeaderModifier: {set: [{name: Content-Length, value: '500'}]}",
        ),
        (
            "splitter",
            "ResponseHeaderModifier, responseHeaderModifier: {add: [{name: content-length, value: '3'}]}",
        ),
        (
            "line-break",
            r#"RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: "b\r\nc: d"}]}"#,
        ),
        ("space", "URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: '/a b'}}"),
    ] {
        fixture.kubectl.apply(&route(name, name, &format!("[{{filters: [{{type: {filter}}}], {TO_ONE}}}]")));
        fixture.until_condition(&fixture.kubectl.namespace(), name, "Accepted=False UnsupportedValue").await;
        assert_eq!(fixture.entrance.get(name, "/").await.unwrap().0, 404);
    }
    let login =
        "filters: [{type: ExtensionRef, extensionRef: {group: example.com, kind: Login, name: staff}}]";
    fixture
        .add(
            "guarded",
            &format!("{{{TO_ONE}}}, {{matches: [{{path: {{value: /admin}}}}], {login}, {TO_ONE}}}"),
        )
        .await;
    fixture.until_condition(&fixture.kubectl.namespace(), "guarded", "ResolvedRefs=False InvalidKind").await;
    assert_eq!(fixture.entrance.get("guarded", "/admin").await.unwrap().0, 503);
}

async fn requests_with_two_readings_are_refused(fixture: &Fixture) {
    fixture
        .add("readings", &format!("{{{TO_ONE}}}, {{matches: [{{path: {{value: /admin}}}}], {TO_TWO}}}"))
        .await;
    for (path, headers, status) in [
        ("/%61dmin", "", 400),
        ("//admin", "", 400),
        ("/admin%2fx", "", 400),
        ("/x/..%2fadmin", "", 400),
        ("/admin/a%2fb//c", "", 200),
        ("/", "transfer-encoding: gzip, chunked\r\n\r\n0\r\n", 501),
        ("/", "transfer-encoding: chunked\r\n\r\n2\r\nok\r\nzz\r\n", 400),
    ] {
        let response = fixture.get_raw("readings", path, headers).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {response}");
    }
}

async fn the_chunks_of_a_response_count_and_not_its_length(fixture: &Fixture) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let response = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n";
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    let own_port = format!("port: {}", fixture.one.address.port());
    fixture.kubectl.apply(&fixture.one.service("liar").replace(&own_port, &format!("port: {port}")));
    fixture.add("liar", "{backendRefs: [{name: liar, port: 80}]}").await;
    fixture.until_status("liar", "/", 200).await;
    assert_eq!(fixture.entrance.get("liar", "/").await.unwrap().1, "hello");
    server.abort();
}

async fn slow_clients_delay_nobody(fixture: &Fixture) {
    fixture.add("crowded", &format!("{{{TO_ONE}}}")).await;
    let head =
        |path: &str| format!("POST {path} HTTP/1.1\r\nhost: crowded\r\ncontent-length: 1000000000\r\n");
    let mut slow = Vec::new();
    for _ in 0..50 {
        slow.push(fixture.send_raw(&head("/")).await);
        slow.push(fixture.send_raw(&format!("{}\r\nthe beginning", head("/"))).await);
    }
    // This client reads nothing of its response. The gateway stops reading, too, instead of buffering it all.
    let mut deaf = fixture.send_raw(&format!("{}\r\n", head("/back"))).await;
    let (part, mut sent) = (vec![0; 1 << 20], 0);
    while let Ok(written) = tokio::time::timeout(Duration::from_secs(1), deaf.write_all(&part)).await {
        written.unwrap();
        sent += part.len();
        assert!(sent < 256 << 20, "the gateway keeps the response");
    }
    for _ in 0..50 {
        let started = Instant::now();
        assert_eq!(fixture.entrance.get("crowded", "/").await.unwrap().0, 200);
        assert!(started.elapsed() < Duration::from_secs(20), "it waited for the timeouts of the slow ones");
    }
}
