//! The API as clients see it: requests over a socket, and their JSON responses.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

mod bad_input;
mod corners;
mod deletions;
mod encodings;
mod evictions;
mod expansion;
mod expectations;
mod go_clients;
mod managers;
mod messages;
mod patched;
mod reads;
mod responses;
mod revocation;
mod tables;

use super::{Caller, ServerState, handle};
use crate::testing::TestClient;
use naru_access::auth::{
    Attributes, AuthenticationSettings, Authenticator, ClientCertificate, TokenIssuer, User, pki::Pki,
};

use crate::{
    fairness::{DEFAULT_SEATS, Fairness},
    images::ImageLibrary,
};

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";
const DEADLINE: Duration = Duration::from_mins(1);

/// A server with a store in memory, and a client for it.
struct Cluster {
    address: SocketAddr,
    client: TestClient,
    state: Arc<ServerState>,
    shutdown: CancellationToken,
    _dir: TestDir,
}

/// A temporary directory for certificates and images.
struct TestDir(std::path::PathBuf);

impl TestDir {
    fn new() -> Self {
        Self(std::env::temp_dir().join(format!("naru-api-{}", uuid::Uuid::new_v4())))
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// A complete response.
struct TestResponse {
    status: u16,
    headers: http::HeaderMap,
    body: Value,
}

impl TestResponse {
    fn message(&self) -> &str {
        self.body["message"].as_str().unwrap_or_default()
    }
    /// The body, after checking that the response has this status.
    fn expect(self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.body);
        self.body
    }
    fn names(&self) -> Vec<&str> {
        let items = self.body["items"].as_array().expect("a list");
        items.iter().filter_map(|item| item["metadata"]["name"].as_str()).collect()
    }
}

impl Cluster {
    /// Starts a server whose client is an administrator.
    async fn start() -> Self {
        Self::start_for(Some(User::new("admin", vec!["system:masters".into()]))).await
    }

    async fn start_for(user: Option<User>) -> Self {
        Self::start_within(user, super::deadline::DEFAULT).await
    }

    /// Starts a server with this request timeout.
    async fn start_within(user: Option<User>, request_timeout: Duration) -> Self {
        Self::start_believing(&AuthenticationSettings::default(), user, request_timeout).await
    }

    /// Starts a server with these settings for authentication.
    async fn start_believing(
        settings: &AuthenticationSettings,
        user: Option<User>,
        request_timeout: Duration,
    ) -> Self {
        let dir = TestDir::new();
        let pki = Pki::open(&dir.0, &["localhost".into()]).expect("certificates");
        let issuer = Arc::new(TokenIssuer::open(&dir.0, "cluster.local").expect("a key"));
        let authenticator = Authenticator::new(settings, issuer).expect("usable");
        let client = crate::testing::client();
        let images = ImageLibrary::open(&dir.0.join("images"), client.store().clone()).await;
        let shutdown = CancellationToken::new();
        let state = ServerState::new(
            client.registry().clone(),
            authenticator,
            Arc::new(Fairness::new(DEFAULT_SEATS, &client.store().snapshot())),
            Arc::new(images),
            Arc::new(super::aggregation::Aggregator::new(pki.proxy_client.clone())),
            &pki,
            naru_tasks::Supervisor::new(shutdown.clone()),
        );
        let state = Arc::new(state.expect("a state").with_request_timeout(request_timeout));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let certificate =
            user.map_or(ClientCertificate::Missing, |user| ClientCertificate::User(Arc::new(user)));
        let caller = Arc::new(Caller { certificate, ..Caller::default() });
        let (ends, served) = (shutdown.clone(), state.clone());
        tokio::spawn(async move {
            while let Some(Ok((stream, _))) = ends.run_until_cancelled(listener.accept()).await {
                let (state, caller) = (served.clone(), caller.clone());
                let service = service_fn(move |request| {
                    let (state, caller) = (state.clone(), caller.clone());
                    async move { Ok::<_, std::convert::Infallible>(handle(state, caller, request).await) }
                });
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service),
                );
            }
        });
        let cluster = Self { address, client, state, shutdown, _dir: dir };
        cluster.make_namespace("shop").await;
        cluster
    }

    async fn make_namespace(&self, name: &str) {
        let mut namespace = Namespace::default();
        namespace.metadata.name = Some(name.into());
        self.client.create(&namespace).await.expect("a namespace");
        let mut account = ServiceAccount::default();
        account.metadata.name = Some("default".into());
        account.metadata.namespace = Some(name.into());
        self.client.create(&account).await.expect("an account");
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        accept: &str,
        body: Bytes,
    ) -> http::Response<Incoming> {
        let stream = TcpStream::connect(self.address).await.expect("a connection");
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, "naru")
            .header(header::ACCEPT, accept)
            .header(header::CONTENT_TYPE, kind)
            .body(Full::new(body))
            .expect("a request");
        tokio::time::timeout(DEADLINE, sender.send_request(request))
            .await
            .expect("in time")
            .expect("a response")
    }

    async fn exchange(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        accept: &str,
        body: Bytes,
    ) -> TestResponse {
        let response = self.send(method, path, kind, accept, body).await;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let bytes = response.into_body().collect().await.expect("a body").to_bytes();
        let body = serde_json::from_slice(&bytes)
            .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&bytes).into_owned()));
        TestResponse { status, headers, body }
    }

    /// Sends `GET path` with one more header.
    async fn get_with(&self, path: &str, name: &str, value: &str) -> http::Response<Incoming> {
        let stream = TcpStream::connect(self.address).await.expect("a connection");
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        let request = Request::get(path).header(header::HOST, "naru").header(name, value);
        let request = request.body(Full::new(Bytes::new())).expect("a request");
        tokio::time::timeout(DEADLINE, sender.send_request(request))
            .await
            .expect("in time")
            .expect("a response")
    }

    async fn get(&self, path: &str) -> TestResponse {
        self.exchange("GET", path, JSON, JSON, Bytes::new()).await
    }
    async fn get_as(&self, path: &str, accept: &str) -> TestResponse {
        self.exchange("GET", path, JSON, accept, Bytes::new()).await
    }
    async fn post(&self, path: &str, object: &Value) -> TestResponse {
        self.exchange("POST", path, JSON, JSON, object.to_string().into()).await
    }
    async fn put(&self, path: &str, object: &Value) -> TestResponse {
        self.exchange("PUT", path, JSON, JSON, object.to_string().into()).await
    }
    async fn patch(&self, path: &str, kind: &str, patch: &Value) -> TestResponse {
        self.exchange("PATCH", path, kind, JSON, patch.to_string().into()).await
    }
    async fn delete(&self, path: &str, options: &Value) -> TestResponse {
        self.exchange("DELETE", path, JSON, JSON, options.to_string().into()).await
    }

    /// Starts a watch, whose events can then be read.
    async fn watch(&self, path: &str) -> Frames {
        let response = self.send("GET", path, JSON, JSON, Bytes::new()).await;
        assert_eq!(response.status(), StatusCode::OK);
        Frames { body: response.into_body(), text: String::new() }
    }
}

struct Frames {
    body: Incoming,
    text: String,
}

impl Frames {
    async fn next(&mut self) -> Value {
        loop {
            if let Some((line, rest)) = self.text.split_once('\n') {
                let value = serde_json::from_str(line).expect("a frame");
                self.text = rest.to_owned();
                return value;
            }
            let frame = tokio::time::timeout(DEADLINE, self.body.frame()).await.expect("in time");
            let data = frame.expect("not the end").expect("no error").into_data().expect("data");
            self.text.push_str(std::str::from_utf8(&data).expect("text"));
        }
    }

    /// Type and object name of the next event.
    async fn event(&mut self) -> (String, String) {
        let frame = self.next().await;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        (text(&frame["type"]), text(&frame["object"]["metadata"]["name"]))
    }
}

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";

fn config_map(name: &str, labels: Value) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "labels": labels }, "data": { "a": "1" } })
}

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": { "containers": [{ "name": "web", "image": "hello.wasm" }] },
    })
}

fn deployment(name: &str, replicas: Value) -> Value {
    let template = json!({
        "metadata": { "labels": { "app": name } },
        "spec": { "containers": [{ "name": "web", "image": "hello.wasm" }] },
    });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name },
        "spec": { "replicas": replicas, "selector": { "matchLabels": { "app": name } }, "template": template },
    })
}

fn event(kind: &str, name: &str) -> (String, String) {
    (kind.into(), name.into())
}

#[tokio::test]
async fn client_errors_return_a_status_object() {
    let cluster = Cluster::start().await;
    let check = |response: TestResponse, status: u16, reason: &str| {
        assert_eq!(
            (response.status, response.body["reason"].as_str()),
            (status, Some(reason)),
            "{}",
            response.body
        );
        assert_eq!(response.body["kind"], "Status");
    };
    check(cluster.get("/apis/apps/v1/things").await, 404, "NotFound");
    check(cluster.get("/api/v1/pods/web").await, 404, "NotFound");
    check(cluster.get("/api/v1/namespaces/shop/pods/web").await, 404, "NotFound");
    check(cluster.post("/api/v1/pods", &pod("web")).await, 405, "MethodNotAllowed");
    check(cluster.post("/version", &json!({})).await, 405, "MethodNotAllowed");
    check(cluster.get_as(MAPS, "application/xml").await, 406, "NotAcceptable");
    let csv = cluster.exchange("POST", MAPS, "text/csv", JSON, "a,b".into()).await;
    check(csv, 415, "UnsupportedMediaType");
    let large = Bytes::from(vec![b' '; (3 << 20) + 1]);
    check(cluster.exchange("POST", MAPS, JSON, JSON, large).await, 413, "RequestEntityTooLarge");
    check(cluster.patch(&format!("{MAPS}/a"), "text/plain", &json!({})).await, 415, "UnsupportedMediaType");
    check(cluster.post(MAPS, &pod("web")).await, 400, "BadRequest");
    check(cluster.exchange("POST", MAPS, JSON, JSON, "{\"kind\":".into()).await, 400, "BadRequest");
}

#[tokio::test]
async fn anonymous_requests_may_only_read_health_and_version() {
    let cluster = Cluster::start_for(None).await;
    let response = cluster.get(MAPS).await;
    assert_eq!(response.status, 403);
    assert!(response.message().contains("User \"system:anonymous\" cannot list"), "{}", response.message());
    assert_eq!(cluster.get("/api").await.status, 403);
    assert_eq!(cluster.get("/readyz").await.status, 200);
    assert_eq!(cluster.get("/version").await.body["minor"], "37");
}

#[tokio::test]
async fn a_forbidden_response_names_the_missing_right() {
    let cluster = Cluster::start_for(Some(User::new("jane", vec![]))).await;
    let response = cluster.get(MAPS).await;
    assert_eq!(
        (response.status, response.message()),
        (
            403,
            "configmaps is forbidden: User \"jane\" cannot list resource \"configmaps\" in API group \"\" in the namespace \"shop\""
        )
    );
}

#[tokio::test]
async fn field_validation_refuses_warns_of_or_ignores_unknown_fields() {
    let cluster = Cluster::start().await;
    let body = r#"{"metadata":{"name":"NAME"},"dat":{},"data":{"a":"1","a":"2"}}"#;
    let post = async |name: &str, validation: &str| {
        let path = format!("{MAPS}?fieldValidation={validation}");
        cluster.exchange("POST", &path, JSON, JSON, body.replace("NAME", name).into()).await
    };
    let strict = post("strict", "Strict").await;
    assert_eq!(
        strict.message(),
        "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: strict decoding error: unknown field \
         \"dat\", duplicate field \"data.a\""
    );
    let warned = post("warned", "Warn").await;
    let warnings: Vec<_> = warned.headers.get_all(header::WARNING).iter().collect();
    assert_eq!(warnings, ["299 - \"unknown field \\\"dat\\\"\"", "299 - \"duplicate field \\\"data.a\\\"\""]);
    assert_eq!(warned.status, 201);
    let ignored = post("ignored", "Ignore").await;
    assert_eq!((ignored.status, ignored.headers.get(header::WARNING)), (201, None));
}

#[tokio::test]
async fn field_validation_applies_to_patches() {
    let cluster = Cluster::start().await;
    cluster.post(MAPS, &config_map("web", json!({"a": "0"}))).await.expect(201);
    let patch = async |kind: &str, validation: &str, body: &str| {
        let path = format!("{MAPS}/web?fieldValidation={validation}&dryRun=All");
        let kind = format!("application/{kind}-patch+json");
        cluster.exchange("PATCH", &path, &kind, JSON, body.to_owned().into()).await
    };
    let twice = r#"{"data":{"a":"1","a":"2"},"dat":{}}"#;
    let add = r#"[{"op":"add","path":"/data/a","value":"2","value":"2","note":"?"}]"#;
    for (kind, body, problems) in [
        ("merge", twice, [r#"duplicate field "data.a""#, r#"unknown field "dat""#]),
        ("strategic-merge", twice, [r#"duplicate field "data.a""#, r#"unknown field "dat""#]),
        (
            "json",
            add,
            [r#"json patch duplicate field "[0].value""#, r#"json patch unknown field "[0].note""#],
        ),
    ] {
        let strict = patch(kind, "Strict", body).await;
        let ending = format!("strict decoding error: {}", problems.join(", "));
        assert!(
            strict.message().starts_with(" \"\" is invalid: patch: Invalid value: "),
            "{}",
            strict.message()
        );
        assert!(strict.message().ends_with(&ending), "{}", strict.message());
        assert_eq!(strict.status, 422);
        let warned = patch(kind, "Warn", body).await;
        let warnings: Vec<_> = warned.headers.get_all(header::WARNING).iter().collect();
        let expected = problems.map(|text| format!("299 - \"{}\"", text.replace('"', "\\\"")));
        assert!(warnings == expected.each_ref().map(String::as_str), "{kind}: {warnings:?}");
        assert_eq!(warned.expect(200)["data"]["a"], "2");
        let ignored = patch(kind, "Ignore", body).await;
        assert_eq!((ignored.status, ignored.headers.get(header::WARNING)), (200, None));
    }
    for (kind, why) in [
        ("merge", "json: cannot unmarshal number into Go struct field ConfigMap.data of type string"),
        ("strategic-merge", "\"map[data:map[n:7]]\": cannot convert int64 to string"),
    ] {
        let wrong = patch(kind, "Ignore", r#"{"data":{"n":7}}"#).await;
        assert_eq!((wrong.status, &wrong.body["reason"]), (422, &json!("Invalid")));
        assert!(wrong.message().ends_with(why), "{}", wrong.message());
    }
    for (kind, body, why) in [
        ("merge", "{", "unexpected end of JSON input"),
        ("json", "{}", "json: cannot unmarshal object into Go value of type jsonpatch.Patch"),
    ] {
        let wrong = patch(kind, "Warn", body).await;
        assert_eq!((wrong.status, wrong.message()), (400, format!("error decoding patch: {why}").as_str()));
    }
}

#[tokio::test]
async fn a_value_of_the_wrong_type_is_reported_with_its_path() {
    let cluster = Cluster::start().await;
    let path = "/apis/apps/v1/namespaces/shop/deployments";
    let response = cluster.post(path, &deployment("web", json!("three"))).await;
    assert_eq!(
        response.message(),
        "Deployment in version \"v1\" cannot be handled as a Deployment: json: cannot unmarshal string into Go struct \
         field DeploymentSpec.spec.replicas of type int32"
    );
    let response = cluster.post(MAPS, &config_map("a", json!({ "on": true }))).await;
    assert_eq!(
        response.message(),
        "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: json: cannot unmarshal bool into Go struct field \
         ObjectMeta.metadata.labels of type string"
    );
}

#[tokio::test]
async fn each_kind_of_patch_is_applied() {
    let cluster = Cluster::start().await;
    let (path, created) = ("/apis/apps/v1/namespaces/shop/deployments/web", deployment("web", json!(1)));
    cluster.post("/apis/apps/v1/namespaces/shop/deployments", &created).await.expect(201);
    let side =
        json!({ "spec": { "template": { "spec": { "containers": [{ "name": "side", "image": "b" }] } } } });
    let merged = cluster.patch(path, "application/strategic-merge-patch+json", &side).await.expect(200);
    assert_eq!(merged["spec"]["template"]["spec"]["containers"].as_array().map(Vec::len), Some(2));
    let scaled = cluster.patch(path, MERGE, &json!({ "spec": { "replicas": 4 } })).await.expect(200);
    assert_eq!((&scaled["spec"]["replicas"], &scaled["metadata"]["generation"]), (&json!(4), &json!(3)));
    let kind = "application/json-patch+json";
    let pass = json!([{ "op": "test", "path": "/spec/replicas", "value": 4 }, { "op": "replace", "path": "/spec/replicas", "value": 5 }]);
    assert_eq!(cluster.patch(path, kind, &pass).await.expect(200)["spec"]["replicas"], 5);
    assert_eq!(cluster.patch(path, kind, &pass).await.status, 422);
    assert_eq!(cluster.patch(path, kind, &json!({ "op": "none" })).await.status, 400);
    let stale = json!({ "metadata": { "resourceVersion": "1" } });
    assert_eq!(cluster.patch(path, MERGE, &stale).await.body["reason"], "Conflict");
}

#[tokio::test]
async fn a_scale_is_read_and_written() {
    let cluster = Cluster::start().await;
    let path = "/apis/apps/v1/namespaces/shop/deployments";
    cluster.post(path, &deployment("web", json!(2))).await.expect(201);
    let scale = cluster.get(&format!("{path}/web/scale")).await.expect(200);
    assert_eq!((&scale["kind"], &scale["spec"]["replicas"]), (&json!("Scale"), &json!(2)));
    assert_eq!(scale["status"]["selector"], "app=web");
    let mut wanted = scale.clone();
    wanted["spec"]["replicas"] = 7.into();
    cluster.put(&format!("{path}/web/scale"), &wanted).await.expect(200);
    assert_eq!(cluster.get(&format!("{path}/web")).await.body["spec"]["replicas"], 7);
    // The Scale still has the `resourceVersion` from before the update.
    assert_eq!(cluster.put(&format!("{path}/web/scale"), &wanted).await.status, 409);
    wanted["spec"]["replicas"] = (-1).into();
    assert_eq!(cluster.put(&format!("{path}/web/scale"), &wanted).await.status, 422);
    for (replicas, content_type) in [(3, MERGE), (4, "application/strategic-merge-patch+json")] {
        let mut patch =
            json!({ "apiVersion": "apps/v1", "kind": "Deployment", "spec": { "replicas": replicas } });
        let scale = cluster.patch(&format!("{path}/web/scale"), content_type, &patch).await.expect(200);
        assert_eq!((&scale["kind"], &scale["spec"]["replicas"]), (&json!("Scale"), &json!(replicas)));
        patch["kind"] = "Pod".into();
        assert_eq!(cluster.patch(&format!("{path}/web/scale"), content_type, &patch).await.status, 400);
    }
    let gone = cluster.get(&format!("{path}/gone/scale")).await.expect(404);
    assert_eq!(gone["message"], "deployments/scale.apps \"gone\" not found");
}

#[tokio::test]
async fn a_dry_run_changes_nothing() {
    let cluster = Cluster::start().await;
    let response =
        cluster.post(&format!("{MAPS}?dryRun=All"), &config_map("tea", json!({}))).await.expect(201);
    assert!(response["metadata"]["uid"].is_string());
    assert_eq!(cluster.get(&format!("{MAPS}/tea")).await.status, 404);
    cluster.post(MAPS, &config_map("tea", json!({}))).await.expect(201);
    let patch = json!({ "data": { "a": "2" } });
    let patched = cluster.patch(&format!("{MAPS}/tea?dryRun=All"), MERGE, &patch).await.expect(200);
    assert_eq!(patched["data"]["a"], "2");
    cluster.delete(&format!("{MAPS}/tea"), &json!({ "dryRun": ["All"] })).await.expect(200);
    assert_eq!(cluster.get(&format!("{MAPS}/tea")).await.expect(200)["data"]["a"], "1");
    assert_eq!(cluster.post(&format!("{MAPS}?dryRun=Some"), &config_map("x", json!({}))).await.status, 422);
}

#[tokio::test]
async fn core_events_and_events_k8s_io_are_the_same_objects() {
    let cluster = Cluster::start().await;
    let core = json!({
        "metadata": { "name": "e1", "namespace": "shop" }, "reason": "Pulled", "message": "it is here", "type": "Normal",
        "involvedObject": { "kind": "Pod", "name": "web", "namespace": "shop" }, "source": { "component": "kubelet" },
    });
    cluster.post("/api/v1/namespaces/shop/events", &core).await.expect(201);
    let path = "/apis/events.k8s.io/v1/namespaces/shop/events";
    let view = cluster.get(&format!("{path}/e1")).await.expect(200);
    assert_eq!((&view["note"], &view["regarding"]["name"]), (&json!("it is here"), &json!("web")));
    assert_eq!(view["apiVersion"], "events.k8s.io/v1");
    let series = json!({ "series": { "count": 2, "lastObservedTime": "2026-11-22T00:00:01.000000Z" } });
    let patched = cluster.patch(&format!("{path}/e1"), MERGE, &series).await.expect(200);
    assert_eq!(patched["series"]["count"], 2);
    let stored = cluster.get("/api/v1/namespaces/shop/events/e1").await.expect(200);
    assert_eq!((&stored["series"], &stored["message"]), (&series["series"], &json!("it is here")));
}

#[tokio::test]
async fn too_many_requests_are_429_with_retry_after() {
    let cluster = Cluster::start_for(Some(User::new("jane", vec![]))).await;
    // Without other FlowSchemas, users end up at the level `catch-all`, which has no queues.
    let jane = User::new("jane", vec![]);
    let list =
        Attributes { verb: "list", resource: "configmaps", namespace: "shop", ..Attributes::default() };
    let schema = cluster.state.fairness.classify(&jane, &list);
    let crowd: Vec<_> = std::iter::from_fn(|| schema.level.try_acquire(1)).collect();
    let refused = cluster.get(MAPS).await;
    assert_eq!((refused.status, refused.body["reason"].as_str()), (429, Some("TooManyRequests")));
    assert_eq!(refused.headers[header::RETRY_AFTER], "1");
    assert!(refused.headers.contains_key("x-kubernetes-pf-flowschema-uid"));
    drop(crowd);
    let served = cluster.get(MAPS).await;
    assert_eq!(served.status, 403, "jane has no role");
    assert!(served.headers.contains_key("x-kubernetes-pf-prioritylevel-uid"));
    assert_eq!(schema.level.load().seats_in_use, 0);
}

#[tokio::test]
async fn bodies_may_be_yaml() {
    let cluster = Cluster::start().await;
    let text = "metadata:\n  name: tea\ndata:\n  a: \"1\"\n";
    cluster.exchange("POST", MAPS, "application/yaml", JSON, text.into()).await.expect(201);
    assert_eq!(cluster.get(&format!("{MAPS}/tea")).await.expect(200)["data"]["a"], "1");
    let broken = cluster.exchange("POST", MAPS, "application/yaml", JSON, "a: [".into()).await;
    assert_eq!(broken.status, 400);
}

#[tokio::test]
async fn discovery_is_served_aggregated_and_as_api_group_list() {
    let cluster = Cluster::start().await;
    let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
    let response = cluster.get_as("/apis", accept).await;
    assert_eq!(
        response.headers[header::CONTENT_TYPE],
        "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    );
    assert_eq!(response.body["kind"], "APIGroupDiscoveryList");
    assert_eq!(cluster.get("/apis").await.body["kind"], "APIGroupList");
    let yaml = cluster.send("GET", "/apis/apps", JSON, "application/yaml", Bytes::new()).await;
    assert_eq!(yaml.headers()[header::CONTENT_TYPE], "application/yaml");
    let text = yaml.into_body().collect().await.expect("a body").to_bytes();
    assert_eq!(serde_yaml::from_slice::<Value>(&text).expect("it is YAML")["kind"], "APIGroup");
    assert_eq!(cluster.get("/api/v1").await.body["groupVersion"], "v1");
    assert_eq!(cluster.get("/apis/apps").await.body["preferredVersion"]["version"], "v1");
    let index = cluster.get("/openapi/v3").await.expect(200);
    let path = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().expect("a path").to_owned();
    let document = cluster.get(&path).await;
    assert_eq!(document.headers[header::CACHE_CONTROL], "public, immutable");
    assert!(document.headers[header::EXPIRES].to_str().is_ok_and(|date| date.ends_with(" GMT")));
    assert!(document.expect(200)["components"]["schemas"].is_object());

    // An old hash, from an earlier index, redirects to the current one.
    let (plain, _) = path.split_once('?').expect("a hash");
    let moved = cluster.get(&format!("{plain}?hash=BEFORE")).await;
    assert_eq!((moved.status, moved.headers[header::LOCATION].as_bytes()), (301, path.as_bytes()));
    let unhashed = cluster.get(plain).await;
    assert_eq!(
        (unhashed.status, &unhashed.headers[header::CACHE_CONTROL]),
        (200, &"no-cache, private".parse().unwrap())
    );
}

#[tokio::test]
async fn images_are_uploaded_and_downloaded_by_name() {
    let cluster = Cluster::start().await;
    let module = Bytes::from_static(b"\0asm\x01\0\0\0");
    let put =
        cluster.exchange("PUT", "/naru/v1/images?name=hello", "application/wasm", JSON, module.clone()).await;
    let digest = put.expect(200)["digest"].as_str().expect("a digest").to_owned();
    let listing = cluster.get("/naru/v1/images").await.expect(200);
    assert_eq!(listing["items"][0]["digest"], digest.as_str());
    // A client that names the newest revision gets no items.
    let since = format!("/naru/v1/images?since={}", listing["revision"]);
    assert_eq!(cluster.get(&since).await.expect(200).get("items"), None);
    let blob = cluster.send("GET", &format!("/naru/v1/blobs/{digest}"), JSON, "*/*", Bytes::new()).await;
    assert_eq!(blob.into_body().collect().await.expect("a body").to_bytes(), module);
    let text =
        cluster.exchange("PUT", "/naru/v1/images?name=text", "application/wasm", JSON, "text".into()).await;
    assert_eq!(text.status, 400);
}
