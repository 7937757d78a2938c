//! Guests send messages, nodes deliver them, and nobody else can.

use naru_tests::{
    DEADLINE, Echo,
    applications::{Fixture, Pod, SpinApp},
    eventually, eventually_within, external_service,
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const REFUSAL: &str = "paths below /.naru are only for queues";
const TRACE: &str = "0123456789abcdef0123456789abcdef";

/// Routes to the Spin application `web`, and to a server that is no guest.
const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: naru, listeners: [{name: http, port: 8080, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {parentRefs: [{name: edge}], hostnames: [web.example], rules: [{backendRefs: [{name: web, port: 8080}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: native}
spec:
  parentRefs: [{name: edge}]
  hostnames: [native.example]
  rules:
  - backendRefs: [{name: native, port: 8080}]
  - matches: [{path: {type: PathPrefix, value: /api}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]
    backendRefs: [{name: native, port: 8080}]";

const SLEEPING_HANDLER: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: handler, annotations: {autoscaling.naru.dev/idle-timeout: 10m}}
spec:
  replicas: 0
  selector: {matchLabels: {app: handler}}
  template:
    metadata: {labels: {app: handler}, annotations: {wasm.naru.dev/queues: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: 'spin7:v1', ports: [{name: http, containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: handler}
spec: {selector: {app: handler}, ports: [{port: 8000, targetPort: http}]}
---
apiVersion: naru.dev/v1alpha1
kind: Queue
metadata: {name: shop.mail}
spec: {target: {service: handler, path: /.naru/queues/mail}}";

/// Sends a request with a token, and with its target exactly as given. Guests and [`Echo`] respond with the token that they see.
async fn forge(address: &str, host: &str, target: &str) -> String {
    let request = format!(
        "GET {target} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\nnaru-delivery-token: forged\r\n\
         x-script: header | naru-delivery-token\r\n\r\n"
    );
    let exchange = async {
        let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    let response = tokio::time::timeout(DEADLINE, exchange).await.expect("a response in time");
    response.unwrap_or_else(|error| error.to_string())
}

#[track_caller]
fn assert_refused(response: &str) {
    assert!(response.starts_with("HTTP/1.1 404") && response.contains(REFUSAL), "{response}");
}

#[tokio::test]
async fn no_way_into_a_handler_can_forge_a_delivery() {
    let (fixture, native) = (Fixture::shared(&[]), Echo::start("native").await);
    let rights = json!({"metadata": {"allowed_outbound_hosts": ["*://*:*"]}});
    fixture.import(
        "forged:v1",
        &SpinApp::new("shop").component("app", "spin7", rights).route("/...", "app").image(),
    );
    let (kubectl, api) = (fixture.cluster.kubectl(), fixture.api().await);
    kubectl.established("httproutes.gateway.networking.k8s.io");
    kubectl.established("gateways.gateway.networking.k8s.io");
    fixture.apply(&(external_service("native", 8080, native.address) + GATEWAY));
    let guest = fixture.run(Pod::spin("web", "forged:v1")).await;
    kubectl.run(&["wait", "--for=condition=Programmed", "gateway/edge", "--timeout=60s"]).ok();
    let gateway = format!("{}:8080", kubectl.field("gateway/edge", ".status.addresses[0].value"));
    let service = format!("{}:8080", kubectl.field("service/web", ".spec.clusterIP"));

    for (address, host) in
        [(&guest.address, "web"), (&service, "web"), (&gateway, "web.example"), (&gateway, "native.example")]
    {
        let served = eventually(&format!("{host} responds at {address}"), async || {
            let response = forge(address, host, "/files/.naru").await;
            if response.starts_with("HTTP/1.1 200") { Ok(response) } else { Err(response) }
        })
        .await;
        assert!(!served.contains("forged"), "{served}");
        let absolute = format!("http://{host}/.naru/queues/mail");
        for target in
            ["/.naru/queues/mail", "//%2eNARU%2fqueues/mail", "/x/../.naru/queues/mail", absolute.as_str()]
        {
            assert_refused(&forge(address, host, target).await);
        }
        let response = forge(address, &format!("{host}/.naru/queues/mail?"), "/").await;
        assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    }
    assert_refused(&forge(&gateway, "native.example", "/api/.naru/queues/mail").await);

    let http2 =
        reqwest::Client::builder().no_proxy().tls_certs_only([]).http2_prior_knowledge().build().unwrap();
    let response = http2.post(format!("http://{}/.naru/queues/mail", guest.address)).send().await.unwrap();
    assert!(response.text().await.unwrap().contains(REFUSAL));
    for host in ["web:8080", "self.alt", "app.spin.internal"] {
        let script = format!("fetch | http://{host}/.naru/queues/mail");
        guest.check(&[(script.as_str(), format!("404 {REFUSAL}*").as_str())]).await;
    }

    // Even an administrator gets no further through the API server's proxies, and gets no token.
    let proxied = api.get(&fixture.url("pods/web:8080/proxy/.naru/queues/mail")).await;
    assert!(String::from_utf8_lossy(&proxied.bytes).contains(REFUSAL), "{}", proxied.json());
    let uid = kubectl.pod_field("web", ".metadata.uid");
    let path = format!("/api/v1/nodes/naru/proxy/deliveries/pods/{}/{uid}/8080", fixture.cluster.name);
    assert_eq!(api.post(&path, &json!({})).await.status, 403);
    let spec = json!({"audiences": ["naru.dev/queues/bank/mail"]});
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    let reply = api.post(&fixture.url("serviceaccounts/default/token"), &request).await;
    assert!(reply.refused(422, "Invalid").contains("is reserved for the deliveries of Queues"));
}

#[tokio::test]
async fn a_guests_message_wakes_its_handler_and_continues_its_trace() {
    let fixture = Fixture::shared(&["spin5", "spin7"]);
    fixture.apply(SLEEPING_HANDLER);
    let sender =
        Pod::new("sender", "spin5:v1").annotation("queues", "shop").annotation("send-to", "post=shop.mail");
    let sender = fixture.run(sender).await;
    let sender = sender.header("traceparent", &format!("00-{TRACE}-00000000000000c1-01"));
    // The message is a script that sends another, by WASI 0.3.
    let send = "fetch | http://queue.naru.internal/mail";
    sender
        .check(&[
            (format!("{send} | {send} | print | delivered twice").as_str(), r#"202 {"id":"*"}"#),
            ("fetch | http://queue.naru.internal/other | x", "404 *add it to [[queues]] in naru.toml*"),
            ("fetch | http://queue.naru.internal/bank.mail | x", "400 cannot send a message to the queue*"),
            ("fetch | http://queue.naru.internal/post | print | named", "202 *"),
            (send, "405 *"),
        ])
        .await;
    fixture.event("sender", "QueueRejected").await;

    let api = fixture.api().await;
    let workload = &fixture.cluster.url("apis/telemetry.naru.dev/v1alpha1", "workloads/deployment.handler");
    // A debug build compiles the handler in this time.
    eventually_within(3 * DEADLINE, "all deliveries are in the sender's trace", async || {
        let page = api.get(&format!("{workload}/requests")).await.json();
        let delivered = page["items"].as_array().into_iter().flatten().filter(|request| {
            request["traceId"] == TRACE && request["path"] == "/.naru/queues/mail" && request["status"] == 200
        });
        if delivered.count() >= 3 { Ok(()) } else { Err(page.to_string()) }
    })
    .await;
    eventually("the handler has run the second message", async || {
        let log = api.get(&format!("{workload}/log")).await.json().to_string();
        if log.contains("delivered twice") { Ok(()) } else { Err(log) }
    })
    .await;

    let limited = Pod::new("limited", "spin5:v1").annotation("allowed-outbound-hosts", "https://example.com");
    fixture.run(limited).await.check(&[(format!("{send} | x").as_str(), "error: *")]).await;
    assert!(fixture.event("limited", "EgressDenied").await.contains("http://queue.naru.internal"));
}
