//! Handles an HTTP request: authenticates it, finds its handler, and turns every outcome into a response.

use std::{collections::BTreeMap, net::IpAddr, panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use http_body::Body as _;
use hyper::body::Incoming;
use naru_access::{
    audit::{self, Record, Target},
    auth::{Attributes, Authenticator, ClientCertificate, User, pki::RenewedIdentity},
    notes::Notes,
};
use naru_apimachinery::{decode::Text, protobuf};
use naru_model::{ApiError, version::Build};
use naru_tasks::Supervisor;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{
    aggregation::{self, Aggregator},
    body::{Body, BodyMemory, Payload},
    deadline::{self, Deadline},
    documents::{self, Documents},
    encoding::{Encoding, compress},
    form, health, images, impersonation, members,
    metrics::{self, Metrics, RequestKind},
    not_found, probes,
    query::Query,
    recording, resources,
    seats::RequestSeats,
    slis::Indicators,
    snapshot,
    storage_drivers::NodeStorageDrivers,
    traffic_metrics,
    zpages::ProcessInfo,
};
use crate::node_client::NodeClient;
use crate::{
    backup::BackupSources, fairness::Fairness, images::ImageLibrary, pod_traffic::NodeTraffic,
    registry::Registry, resource_metrics::ResourceMetrics,
};

/// Everything that the handlers of all requests share.
pub struct State {
    pub(super) registry: Registry,
    pub(super) authenticator: Authenticator,
    pub(super) images: Arc<ImageLibrary>,
    /// The files that are saved with the objects.
    pub(super) backup: BackupSources,
    pub(super) nodes: NodeClient,
    pub(super) resource_metrics: Arc<ResourceMetrics>,
    pub(super) traffic: NodeTraffic,
    pub(super) aggregator: Arc<Aggregator>,
    pub(super) documents: Documents,
    pub(super) metrics: Metrics,
    pub(super) indicators: Indicators,
    pub(super) fairness: Arc<Fairness>,
    pub(super) body_memory: BodyMemory,
    process: ProcessInfo,
    build: Build,
    /// Longest duration of a request.
    request_timeout: Duration,
    /// Cancelled when the server shuts down; ends watches and other long-running responses.
    pub(super) shutdown: CancellationToken,
    /// The supervised tasks of the process, for their health and metrics.
    pub(super) supervisor: Supervisor,
}

impl State {
    /// `fairness` gives requests their seats. `kubelet_client` is the client certificate for node agents. The shutdown
    /// of `parts` ends long-running responses.
    ///
    /// # Errors
    /// The certificate cannot be used for TLS.
    pub fn new(
        registry: Registry,
        authenticator: Authenticator,
        fairness: Arc<Fairness>,
        images: Arc<ImageLibrary>,
        aggregator: Arc<Aggregator>,
        kubelet_client: &Arc<RenewedIdentity>,
        supervisor: Supervisor,
    ) -> Result<Self, String> {
        let nodes = NodeClient::new(kubelet_client)?;
        let resource_metrics = ResourceMetrics::new(registry.store().clone(), nodes.clone());
        let shutdown = supervisor.shutdown().clone();
        let traffic = NodeTraffic::new(registry.store().clone(), nodes.clone(), shutdown.clone());
        Ok(Self {
            registry,
            authenticator,
            images,
            backup: BackupSources::default(),
            nodes,
            resource_metrics: Arc::new(resource_metrics),
            traffic,
            aggregator,
            documents: Documents::default(),
            metrics: Metrics::default(),
            indicators: Indicators::default(),
            fairness,
            body_memory: BodyMemory::default(),
            process: ProcessInfo::new(BTreeMap::new()),
            build: Build::default(),
            request_timeout: deadline::DEFAULT,
            shutdown,
            supervisor,
        })
    }

    /// Replaces the longest duration of a request.
    #[must_use]
    pub fn with_request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout, ..self }
    }

    /// Sets the files that a snapshot of the cluster has.
    #[must_use]
    pub fn with_backup(self, backup: BackupSources) -> Self {
        Self { backup, ..self }
    }

    /// Sets the process's flags and their values, for `/flagz`.
    #[must_use]
    pub fn with_flags(self, flags: BTreeMap<String, String>) -> Self {
        Self { process: ProcessInfo::new(flags), ..self }
    }

    /// Sets the version and origin of the binary, for `/version`.
    #[must_use]
    pub fn with_build(self, build: Build) -> Self {
        Self { build, ..self }
    }

    /// The storage drivers of all nodes, for controllers.
    pub fn storage_drivers(&self) -> NodeStorageDrivers {
        let (nodes, store) = (self.nodes.clone(), self.registry.store().clone());
        NodeStorageDrivers { nodes, store, shutdown: self.shutdown.clone() }
    }

    /// Requests to pods and Services, as nodes have counted them.
    pub fn traffic(&self) -> &NodeTraffic {
        &self.traffic
    }

    /// CPU and memory use of nodes and pods. It needs to be run to have any figures.
    pub fn resource_metrics(&self) -> &Arc<ResourceMetrics> {
        &self.resource_metrics
    }
}

/// The client at the other end of a connection.
#[derive(Debug, Default)]
pub struct Caller {
    pub certificate: ClientCertificate,
    pub address: Option<IpAddr>,
}

/// One request, with its body still unread.
pub struct Exchange<'a> {
    pub state: &'a Arc<State>,
    pub user: Arc<User>,
    pub parts: &'a Parts,
    pub query: Query<'a>,
    pub body: Payload,
    /// The request's labels in the metrics.
    pub label: &'a mut RequestKind,
    /// The encoding that the client wants.
    pub encoding: &'a mut Encoding,
    /// The seats that the request holds.
    pub seats: &'a mut RequestSeats,
    /// The request's audit record; `None` if it is not recorded.
    pub record: Option<&'a Record>,
    /// Warnings and annotations that the request has produced.
    pub notes: &'a Notes,
}

/// The encodings of request bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentType {
    Json,
    Yaml,
    Protobuf,
}

impl ContentType {
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        match text {
            "" | "application/json" => Ok(Self::Json),
            "application/yaml" | "text/yaml" => Ok(Self::Yaml),
            "application/vnd.kubernetes.protobuf" => Ok(Self::Protobuf),
            _ => Err(Self::unsupported(", application/vnd.kubernetes.protobuf")),
        }
    }

    /// The error for an unsupported encoding. `more` lists the encodings that are accepted beside JSON and YAML.
    fn unsupported(more: &str) -> ApiError {
        ApiError::UnsupportedMediaType(format!(
            "the body of the request was in an unknown format - accepted media types include: application/json, \
             application/yaml{more}"
        ))
    }

    /// Converts `body` to JSON; an empty one stays empty.
    pub fn to_json(self, body: Bytes) -> Result<Text, ApiError> {
        if body.is_empty() {
            return Ok(Text::of_json(body));
        }
        match self {
            Self::Json => Ok(Text::of_json(body)),
            Self::Yaml => Text::of_yaml(&body).map_err(|error| {
                ApiError::BadRequest(format!("error converting YAML to JSON: yaml: {error}"))
            }),
            Self::Protobuf => {
                let value =
                    protobuf::to_json(&body).map_err(|error| ApiError::BadRequest(error.to_string()))?;
                Ok(Text::of_json(form::to_bytes(&value)))
            }
        }
    }
}

/// Handles one request of `caller`, also if its handler fails or panics.
pub async fn handle(state: Arc<State>, caller: Arc<Caller>, request: Request<Incoming>) -> Response<Body> {
    let began = state.metrics.begin();
    let (parts, body) = request.into_parts();
    let body = Payload::Unread(body.into());
    let (mut label, mut encoding, mut seats) =
        (RequestKind::default(), Encoding::default(), RequestSeats::default());
    let query = Query::parse(parts.uri.query());
    let is_passed_on = || state.aggregator.is_for(parts.uri.path());
    let deadline = Deadline::of(&query, &parts, state.request_timeout, is_passed_on);
    let is_pretty = is_pretty(&query, &parts);
    let audit = state.registry.audit();
    let record = audit.map(|audit| audit.begin(&parts, query.flag("watch"), caller.address));
    let notes = Notes::new(record.is_some());
    let handled = {
        // Pinned here, because passing a future by value copies it, and this one is large.
        let handled = pin!(async {
            let (deadline, record) = (deadline?, record.as_ref());
            let handled = pin!(async {
                // Authentication may call webhooks, so the deadline includes it.
                let user = identify(&state, &caller.certificate, &parts, record, &notes).await?;
                let (label, encoding, seats) = (&mut label, &mut encoding, &mut seats);
                let (state, parts, notes) = (&state, &parts, &notes);
                let exchange =
                    Exchange { state, user, parts, query, body, label, encoding, seats, record, notes };
                let handled = pin!(route(exchange));
                handled.await
            });
            match deadline {
                None => handled.await,
                Some(deadline) => deadline.keep(began, handled).await,
            }
        });
        // A panic in one request must not end the connection's other requests.
        AssertUnwindSafe(handled).catch_unwind().await
    };
    let has_failed = handled.is_err();
    let response = match handled {
        Ok(Ok(handled)) => handled,
        Ok(Err(ApiError::NoSuchPath)) => not_found::handle(&state, parts.uri.path()),
        Ok(Err(error)) => failure(&error),
        Err(_) => {
            failure(&ApiError::Internal(format!("a handler of {} {} failed", parts.method, parts.uri.path())))
        }
    };
    let is_read = matches!(label.verb, "GET" | "LIST") || parts.uri.path().starts_with("/openapi/");
    let mut response = seats.end(response, label.verb == "LIST");
    add_warnings(&mut response, &notes.take_warnings());
    let mut response = match record {
        Some(record) => {
            record.annotate(notes.take_annotations());
            recording::record_response(record, response, &label, has_failed).boxed().await
        }
        None => response,
    };
    identify_response(&parts, &mut response);
    state.metrics.end(label, &parts.method, response.status().as_u16(), began);
    let response = encoding.write(response);
    let response = if is_pretty { prettify(response) } else { response };
    let accepted = parts.headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    let response = match accepted {
        Some(accepted) if is_read => compress(accepted, response),
        _ => response,
    };
    if parts.method == Method::HEAD { without_body(response) } else { response }
}

/// The response to a HEAD request: only the headers, with the length of the body. In HTTP/2, hyper would also send the
/// body, which clients treat as an error of the connection.
fn without_body(mut response: Response<Body>) -> Response<Body> {
    let length = response.body().size_hint().exact().filter(|length| *length > 0);
    if let (Some(length), header::Entry::Vacant(place)) =
        (length, response.headers_mut().entry(header::CONTENT_LENGTH))
    {
        place.insert(length.into());
    }
    response.map(|_| Body::Full(None))
}

/// Whether a person reads the response: `?pretty=` says so, or the client is curl, Wget or a browser.
fn is_pretty(query: &Query<'_>, parts: &Parts) -> bool {
    if query.has("pretty") {
        return query.flag("pretty");
    }
    let agent = parts.headers.get(header::USER_AGENT).map_or(&b""[..], HeaderValue::as_bytes);
    [&b"curl"[..], b"Wget", b"Mozilla/5.0"].into_iter().any(|reader| agent.starts_with(reader))
}

/// Adds an `Audit-Id` header if the audit log or another server has not set one: the request's own id, or a
/// new one.
fn identify_response(parts: &Parts, response: &mut Response<Body>) {
    if let header::Entry::Vacant(place) = response.headers_mut().entry(audit::ID) {
        let given = parts.headers.get(audit::ID).filter(|id| !id.is_empty());
        place.insert(given.cloned().unwrap_or_else(audit::new_id_header));
    }
}

/// Authenticates the request, and applies impersonation.
async fn identify(
    state: &State,
    certificate: &ClientCertificate,
    parts: &Parts,
    record: Option<&Record>,
    notes: &Notes,
) -> Result<Arc<User>, ApiError> {
    let store = state.registry.store();
    let user = state.authenticator.authenticate(certificate, parts.uri.path(), &parts.headers, store).await;
    state.authenticator.add_notes(user.as_deref().ok(), certificate, &parts.headers, store, notes);
    let user = user.map_err(|_| ApiError::Unauthorized)?;
    if let Some(record) = record {
        record.authenticated(&user).await;
    }
    let target = || Target::of(parts, Query::parse(parts.uri.query()).flag("watch"));
    let authorizer = state.registry.authorizer();
    let Some(of) = impersonation::impersonated(&user, &parts.headers, target, authorizer).await? else {
        return Ok(user);
    };
    if let Some(record) = record {
        record.impersonated(&of.user, of.constraint);
    }
    Ok(of.user)
}

async fn route(mut exchange: Exchange<'_>) -> Result<Response<Body>, ApiError> {
    let path = exchange.parts.uri.path();
    let mut segments = path.trim_matches('/').splitn(3, '/');
    let head = (segments.next().unwrap_or_default(), segments.next(), segments.next());
    match head {
        ("healthz" | "livez" | "readyz", _, _) => {
            // Check names may have slashes: `poststarthook/rbac/bootstrap-roles` is one check.
            let check = path.trim_matches('/').split_once('/').map(|(_, check)| check);
            // Load balancers send HEAD requests.
            if exchange.parts.method != Method::HEAD {
                exchange.get_only()?;
            }
            exchange.enter_path().await?;
            return probes::handle(exchange.state, head.0, check, &exchange.query).boxed().await;
        }
        ("version", None, None) => {
            exchange.get_only()?;
            exchange.enter_path().await?;
            return Ok(json_response(
                StatusCode::OK,
                form::to_bytes(&health::version(&exchange.state.build)),
            ));
        }
        ("api", Some(_), Some(_)) => return resources::handle(exchange).await,
        ("apis", Some(group), Some(rest)) => {
            let version = rest.split('/').next().unwrap_or_default();
            if let Some(remote) = exchange.state.aggregator.find(group, version) {
                return aggregation::handle(exchange, &remote).boxed().await;
            }
            if matches!(group, traffic_metrics::CUSTOM | traffic_metrics::EXTERNAL)
                && !exchange.state.aggregator.has_group(group)
            {
                return traffic_metrics::handle(exchange).boxed().await;
            }
            if rest.contains('/') {
                return resources::handle(exchange).await;
            }
        }
        _ => (),
    }
    exchange.enter_path().await?;
    match head {
        ("" | "index.html" | "api" | "apis" | "openapi", _, _) => documents::handle(exchange).boxed().await,
        ("metrics", None, None) => {
            exchange.get_only()?;
            let registry = &exchange.state.registry;
            let kinds = registry.kinds();
            let stored = kinds.stored().map(|served| served.qualified.as_str());
            let levels = exchange.state.fairness.loads();
            let format = metrics::Format::of(exchange.accept());
            let failures = exchange.state.supervisor.failures();
            let text = exchange.state.metrics.render(registry.store(), stored, &levels, failures, format);
            Ok(text_response(StatusCode::OK, format.content_type(), text))
        }
        ("statusz" | "flagz", None, None) => {
            exchange.get_only()?;
            let process = &exchange.state.process;
            if head.0 == "statusz" {
                process.statusz(exchange.accept())
            } else {
                process.flagz(exchange.accept())
            }
        }
        ("metrics", Some("slis"), None) => {
            exchange.get_only()?;
            probes::observe(exchange.state).boxed().await;
            let format = metrics::Format::of(exchange.accept());
            let text = exchange.state.indicators.render(format);
            Ok(text_response(StatusCode::OK, format.content_type(), text))
        }
        (".well-known", Some("openid-configuration"), None) => {
            exchange.get_only()?;
            let url = format!("https://{}", exchange.host());
            let about = exchange.state.authenticator.issuer().discovery(&url);
            Ok(json_response(StatusCode::OK, form::to_bytes(&about)))
        }
        ("openid", Some("v1"), Some("jwks")) => {
            exchange.get_only()?;
            let keys = exchange.state.authenticator.issuer().key_set();
            let mut response = json_response(StatusCode::OK, form::to_bytes(&keys));
            let content_type = HeaderValue::from_static("application/jwk-set+json");
            response.headers_mut().insert(header::CONTENT_TYPE, content_type);
            Ok(response)
        }
        ("debug", Some("api_priority_and_fairness"), Some(name)) => {
            let with_details = !exchange.query.text("includeRequestDetails").is_empty();
            let table = exchange.state.fairness.dump(name, with_details).ok_or(ApiError::NoSuchPath)?;
            Ok(text_response(StatusCode::OK, "text/plain; charset=utf-8", table))
        }
        ("naru", Some("v1"), Some("snapshot")) => snapshot::handle(&exchange).boxed().await,
        ("naru", Some("v1"), Some("members")) => members::handle(exchange, None).boxed().await,
        ("naru", Some("v1"), Some(rest)) if rest.starts_with("members/") => {
            members::handle(exchange, rest.strip_prefix("members/")).boxed().await
        }
        ("naru", Some("v1"), Some(_)) => images::handle(exchange).boxed().await,
        _ => Err(ApiError::NoSuchPath),
    }
}

impl<'a> Exchange<'a> {
    pub fn header(&self, name: header::HeaderName) -> &str {
        self.parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
    pub fn accept(&self) -> &str {
        self.header(header::ACCEPT)
    }
    pub fn content_type(&self) -> &str {
        self.header(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim()
    }

    /// Reads the body as the JSON of an object. `has_message` tells whether protobuf is accepted. The audit
    /// log gets the decoded object, not this body.
    pub async fn read_object(self, has_message: bool) -> Result<Text, ApiError> {
        let content_type = ContentType::parse(self.content_type())?;
        if content_type == ContentType::Protobuf && !has_message {
            return Err(ContentType::unsupported(""));
        }
        content_type.to_json(self.body.read().await?)
    }

    /// Reads the body as a message of `kind`, which is not a stored object. The audit log gets the decoded
    /// message, completed by `default`.
    pub async fn read_message<T: Serialize + DeserializeOwned>(
        self,
        kind: &str,
        default: impl FnOnce(&mut T),
    ) -> Result<T, ApiError> {
        let record = self.record;
        let text = self.read_object(true).await?;
        let mut message = resources::decode_as(kind, &text.json)?;
        default(&mut message);
        if let Some(record) = record {
            record.request_body(|| form::to_bytes(&message));
        }
        Ok(message)
    }

    /// The server's address as the client knows it, such as `127.0.0.1:6443`.
    pub fn host(&self) -> &str {
        match self.parts.uri.authority() {
            Some(authority) => authority.as_str(),
            None => self.header(header::HOST),
        }
    }

    pub fn get_only(&self) -> Result<(), ApiError> {
        if self.parts.method == Method::GET { Ok(()) } else { Err(ApiError::MethodNotAllowed) }
    }

    /// Takes a seat and authorizes the request, for a non-resource URL.
    pub async fn enter_path(&mut self) -> Result<(), ApiError> {
        let (attributes, user) = (self.path_attributes(), self.user.clone());
        self.seats.take(self.state, &user, &attributes, (1, self.parts.uri.path())).await?;
        self.authorize_path().await
    }

    /// Takes `width` seats and authorizes a request of `user`. If the body is still arriving, the order is reversed:
    /// the request is authorized, reads its body, and only then takes seats, so that slow uploads hold none.
    pub async fn enter(
        &mut self,
        user: &User,
        attributes: &Attributes<'_>,
        width: u32,
    ) -> Result<(), ApiError> {
        let seats = (width, self.parts.uri.path());
        if self.body.is_complete() {
            self.seats.take(self.state, user, attributes, seats).await?;
            return self.authorize(user, attributes).await;
        }
        self.seats.classify(self.state, user, attributes);
        self.authorize(user, attributes).await?;
        self.body.gather(&self.state.body_memory).await?;
        self.seats.take(self.state, user, attributes, seats).await
    }

    /// Authorizes the request, for a non-resource URL.
    pub async fn authorize_path(&self) -> Result<(), ApiError> {
        self.authorize(&self.user, &self.path_attributes()).await
    }

    fn path_attributes(&self) -> Attributes<'a> {
        let verb = match self.parts.method {
            Method::GET => "get",
            Method::HEAD => "head",
            Method::POST => "post",
            Method::PUT => "put",
            Method::PATCH => "patch",
            Method::DELETE => "delete",
            _ => "other",
        };
        Attributes { verb, path: self.parts.uri.path(), ..Attributes::default() }
    }
}

pub fn json_response(status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

pub fn text_response(status: StatusCode, content_type: &'static str, text: String) -> Response<Body> {
    let mut response = json_response(status, Bytes::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// The response for an error: its `Status`.
pub fn failure(error: &ApiError) -> Response<Body> {
    if let ApiError::Internal(why) = error {
        tracing::error!(%why, "a request failed");
    }
    let status = error.to_status();
    let code = StatusCode::from_u16(error.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = json_response(code, form::to_bytes(&status));
    let retry_after = status.details.and_then(|details| details.retry_after_seconds);
    if let Some(seconds) = retry_after {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds.max(1)));
    }
    response
}

/// A `Status` for a success without an object to return.
pub fn success(details: Value) -> Bytes {
    form::to_bytes(&json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Success",
        "details": details,
    }))
}

/// A response with a body that is already encoded.
pub fn encoded_response(content_type: HeaderValue, body: Body) -> Response<Body> {
    let mut response = json_response(StatusCode::OK, body);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Adds a header `Warning: 299 - "text"` for each warning.
fn add_warnings(response: &mut Response<Body>, warnings: &[String]) {
    for warning in warnings {
        let text: String = warning
            .chars()
            .filter(|character| !character.is_control())
            .flat_map(|character| match character {
                '"' | '\\' => vec!['\\', character],
                other => vec![other],
            })
            .collect();
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}

fn prettify(response: Response<Body>) -> Response<Body> {
    if response.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != "application/json") {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let Body::Full(Some(bytes)) = body else { return Response::from_parts(parts, body) };
    let value: Option<Value> = serde_json::from_slice(&bytes).ok();
    let text = value.and_then(|value| serde_json::to_vec_pretty(&value).ok());
    let body = text.map_or(Body::Full(Some(bytes)), |text| Bytes::from(text).into());
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, body)
}
