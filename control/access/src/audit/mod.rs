//! The audit log: one `audit.k8s.io/v1` event a line, as JSON, for each request that the policy selects.
//!
//! `policy` decides what is recorded, `target` extracts verb and object from the URL, `log` writes the file.
//! One [`Record`] accompanies each request. **Invariant:** without a policy there is no [`Audit`], and a
//! request costs one comparison.
//!
//! Specification: <https://kubernetes.io/docs/reference/config-api/apiserver-audit.v1/>

mod log;
mod policy;
mod target;

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::ObjectMeta, jiff::Timestamp};
use log::Log;
use parking_lot::{Mutex, MutexGuard};
use policy::{AuditDecision, Policy};
use serde_json::{Value, json};
use tokio_util::task::TaskTracker;

use crate::{
    auth::{self, Attributes, Authorizer, User},
    notes::Annotations,
};

pub use crate::notes::Level;
pub use log::LogSettings;
pub use policy::Stage;
pub use target::Target;

/// The header that carries a request's audit id, in requests and in responses.
pub const ID: HeaderName = HeaderName::from_static("audit-id");
/// Maximum length of a client's audit id, in bytes; a longer one is replaced.
const MAX_ID: usize = 64;
const MAX_USER_AGENT: usize = 1024;

/// The policy's file, and the log's path and rotation.
#[derive(Debug, Clone)]
pub struct AuditSettings {
    pub policy: PathBuf,
    pub log: LogSettings,
}

/// Why the audit policy or the log cannot be used. The text names the file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenAuditError(String);

/// Records requests as the policy says.
pub struct Audit {
    policy: Policy,
    log: Log,
    /// The tasks of dropped [`EndRecorder`]s.
    end_records: TaskTracker,
}

impl Audit {
    /// Reads the policy and opens the log.
    pub fn open(settings: &AuditSettings) -> Result<Self, OpenAuditError> {
        let policy = Policy::read(&settings.policy).map_err(OpenAuditError)?;
        let log = Log::open(settings.log.clone()).map_err(OpenAuditError)?;
        Ok(Self { policy, log, end_records: TaskTracker::new() })
    }

    /// Begins the record of a request that came over HTTP from `address`.
    pub fn begin(self: &Arc<Self>, parts: &Parts, is_watch: bool, address: Option<IpAddr>) -> Record {
        let text = |name: HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let user_agent = text(header::USER_AGENT).map(|agent| agent.chars().take(MAX_USER_AGENT).collect());
        let uri = parts.uri.path_and_query().map_or_else(|| parts.uri.path().to_owned(), ToString::to_string);
        let id = text(ID).filter(|id| !id.is_empty() && id.len() <= MAX_ID).map(str::to_owned);
        let facts = RequestFacts {
            id: id.unwrap_or_else(new_id),
            uri,
            target: Target::of(parts, is_watch),
            source_ips: source_ips(&parts.headers, address),
            user_agent,
            received: Timestamp::now(),
        };
        Record { audit: self.clone(), facts: Arc::new(facts), state: Mutex::default() }
    }

    /// Begins the record of a request from within the control plane.
    pub fn begin_internal(self: &Arc<Self>, target: Target) -> Record {
        let facts = RequestFacts {
            id: new_id(),
            uri: target.path.clone(),
            target,
            source_ips: Vec::new(),
            user_agent: None,
            received: Timestamp::now(),
        };
        Record { audit: self.clone(), facts: Arc::new(facts), state: Mutex::default() }
    }

    /// Waits until everything recorded so far is in the file.
    pub async fn flush(&self) {
        // A closed tracker still takes tasks.
        self.end_records.close();
        self.end_records.wait().await;
        self.log.flush().await;
    }
}

fn new_id() -> String {
    random_id().to_string()
}

/// A new audit id as a header value.
pub fn new_id_header() -> HeaderValue {
    let mut text = uuid::Uuid::encode_buffer();
    HeaderValue::from_str(random_id().as_hyphenated().encode_lower(&mut text)).expect("hex and hyphens")
}

/// A random audit id from the thread-local generator: every request needs one, and ids are not secret.
fn random_id() -> uuid::Uuid {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid()
}

/// The facts about a request that do not change while it is handled.
struct RequestFacts {
    id: String,
    uri: String,
    target: Target,
    source_ips: Vec<String>,
    user_agent: Option<String>,
    received: Timestamp,
}

/// The record of one request, from its arrival to the end of its response.
pub struct Record {
    audit: Arc<Audit>,
    facts: Arc<RequestFacts>,
    /// The lock is held only briefly, never across an await.
    state: Mutex<RecordState>,
}

/// The facts about a request that become known while it is handled.
#[derive(Default, Clone)]
struct RecordState {
    /// `None` until authentication has succeeded or failed.
    decision: Option<AuditDecision>,
    user: Option<Value>,
    impersonated: Option<Value>,
    constraint: Option<&'static str>,
    annotations: Annotations,
    /// The object that the request is about, or its body, as JSON.
    request: Option<Bytes>,
}

/// The response to a request.
pub struct AuditedResponse<'a> {
    pub code: u16,
    /// The body, if it is a single JSON document.
    pub body: Option<&'a Bytes>,
}

impl Record {
    fn state(&self) -> MutexGuard<'_, RecordState> {
        self.state.lock()
    }

    /// The request's id, for the `Audit-Id` header of the response.
    pub fn id(&self) -> HeaderValue {
        HeaderValue::from_str(&self.facts.id).unwrap_or_else(|_| HeaderValue::from_static(""))
    }

    /// Records that the caller is `user`, and decides the audit level accordingly.
    pub async fn authenticated(&self, user: &User) {
        let decision = self.audit.policy.decide(Some(user), &self.facts.target.attributes());
        {
            let mut state = self.state();
            state.decision = Some(decision);
            state.user = Some(describe(user));
        }
        self.write(Stage::RequestReceived, None).await;
    }

    /// Records that the request impersonates `user`. With constrained impersonation, `constraint` is the verb that
    /// allowed it.
    pub fn impersonated(&self, user: &User, constraint: Option<&'static str>) {
        let mut state = self.state();
        state.impersonated = Some(describe(user));
        state.constraint = constraint;
    }

    /// Records the authorizer's decision and its reason.
    pub fn authorized(&self, authorizer: &Authorizer, user: &User, attributes: &Attributes<'_>) {
        if self.is_recorded() {
            self.decided(&authorizer.explain(user, attributes));
        }
    }

    /// Records a decision that has already been made.
    pub fn decided(&self, authorization: &auth::AuthorizationDecision) {
        let (decision, reason) = match (authorization.is_allowed(), authorization.error.is_empty()) {
            (true, _) => (Some("allow"), authorization.reason.as_str()),
            (false, true) => (Some("forbid"), authorization.reason.as_str()),
            (false, false) => (None, "internal error"),
        };
        let annotations = &mut self.state().annotations;
        for (name, value) in [("decision", decision), ("reason", Some(reason))] {
            if let Some(value) = value {
                let name = format!("authorization.k8s.io/{name}");
                annotations.insert(name, (Level::Metadata, value.to_owned()));
            }
        }
    }

    /// Adds annotations to the event; a key that it already has keeps its value.
    pub fn annotate(&self, more: Annotations) {
        if !more.is_empty() {
            let annotations = &mut self.state().annotations;
            let before = std::mem::replace(annotations, more);
            annotations.extend(before);
        }
    }

    /// Keeps the request's body if the policy records bodies; `show` makes the JSON.
    pub fn request_body(&self, show: impl FnOnce() -> Bytes) {
        let is_wanted = self.state().decision.is_some_and(|decision| decision.level >= Level::Request);
        if is_wanted {
            let shown = show();
            self.state().request = Some(shown);
        }
    }

    /// Keeps as much of the request's object as the policy requires: the whole object, serialized by `show`, or only
    /// the fields of `metadata` that identify it.
    pub fn request_object(&self, metadata: &ObjectMeta, show: impl FnOnce() -> Option<Bytes>) {
        let level = self.state().decision.map_or(Level::None, |decision| decision.level);
        let shown = match level {
            Level::None => return,
            Level::Metadata => {
                let ObjectMeta { name, namespace, uid, resource_version, .. } = metadata;
                let identity = json!({ "name": name, "namespace": namespace, "uid": uid, "resourceVersion": resource_version });
                Some(json!({ "metadata": identity }).to_string().into())
            }
            Level::Request | Level::RequestResponse => show(),
        };
        self.state().request = shown;
    }

    pub fn is_recorded(&self) -> bool {
        self.state().decision.is_some_and(|decision| decision.level > Level::None)
    }

    /// Records the response; `has_failed` is set if the handler panicked.
    pub async fn record_response(&self, response: AuditedResponse<'_>, has_failed: bool) {
        let is_known = self.state().decision.is_some();
        if !is_known {
            // Authentication failed, so the policy is evaluated for an unknown user.
            let decision = self.audit.policy.decide(None, &self.facts.target.attributes());
            self.state().decision = Some(decision);
            return self.write(Stage::ResponseStarted, Some(response)).await;
        }
        let stage = if has_failed { Stage::Panic } else { Stage::ResponseComplete };
        self.write(stage, Some(response)).await;
    }

    /// Records that a long-running response has begun. Dropping the returned value records its end.
    pub async fn begun(self, code: u16) -> EndRecorder {
        self.write(Stage::ResponseStarted, Some(AuditedResponse { code, body: None })).await;
        EndRecorder { record: Some(self), code }
    }

    async fn write(&self, stage: Stage, response: Option<AuditedResponse<'_>>) {
        let line = self.line(stage, response.as_ref());
        if let Some(line) = line {
            self.audit.log.write(line).await;
        }
    }

    /// The event as a line of JSON, or `None` if the policy does not record it.
    fn line(&self, stage: Stage, response: Option<&AuditedResponse<'_>>) -> Option<Vec<u8>> {
        let state = self.state().clone();
        let decision = state.decision.filter(|decision| decision.records(stage))?;
        let facts = &*self.facts;
        let mut event = json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": decision.level.name(),
            "auditID": facts.id,
            "stage": stage.name(),
            "requestURI": facts.uri,
            "verb": facts.target.verb,
            "user": state.user.unwrap_or_else(|| json!({})),
            "sourceIPs": facts.source_ips,
            "requestReceivedTimestamp": micros(facts.received),
            "stageTimestamp": micros(Timestamp::now()),
        });
        let optional = |event: &mut Value, key: &str, value: Option<Value>| {
            if let Some(value) = value {
                event[key] = value;
            }
        };
        optional(&mut event, "impersonatedUser", state.impersonated);
        let constraint = state.constraint.map(|verb| json!({ "impersonationConstraint": verb }));
        optional(&mut event, "authenticationMetadata", constraint);
        optional(&mut event, "userAgent", facts.user_agent.as_deref().map(Into::into));
        let request: Option<Value> = state.request.and_then(|json| serde_json::from_slice(&json).ok());
        let mut reference = facts.target.object_ref();
        if let (Some(reference), Some(request)) = (&mut reference, &request) {
            complete(reference, &request["metadata"]);
        }
        optional(&mut event, "objectRef", reference);
        let shown = state.annotations.into_iter().filter(|(_, (level, _))| *level <= decision.level);
        let annotations: BTreeMap<String, String> = shown.map(|(key, (_, value))| (key, value)).collect();
        if !annotations.is_empty() {
            event["annotations"] = json!(annotations);
        }
        let shown = |mut value: Value| {
            if decision.omits_managed_fields {
                omit_managed_fields(&mut value);
            }
            value
        };
        if decision.level >= Level::Request && stage != Stage::RequestReceived {
            optional(&mut event, "requestObject", request.map(shown));
        }
        if let Some(response) = response {
            let body =
                response.body.filter(|_| response.code >= 400 || decision.level >= Level::RequestResponse);
            let body: Option<Value> = body.and_then(|json| serde_json::from_slice(json).ok());
            event["responseStatus"] = status(response.code, body.as_ref());
            if decision.level >= Level::RequestResponse && stage != Stage::ResponseStarted {
                optional(&mut event, "responseObject", body.map(shown));
            }
        }
        serde_json::to_vec(&event).ok()
    }
}

/// Records the end of a long-running response when it is dropped.
pub struct EndRecorder {
    record: Option<Record>,
    code: u16,
}

impl Drop for EndRecorder {
    fn drop(&mut self) {
        let Some(record) = self.record.take() else { return };
        let code = self.code;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let tasks = record.audit.end_records.clone();
            let write = async move {
                record.record_response(AuditedResponse { code, body: None }, false).await;
            };
            tasks.spawn_on(write, &runtime);
        }
    }
}

fn describe(user: &User) -> Value {
    let mut value = json!({ "username": *user.name, "groups": *user.groups });
    if !user.uid.is_empty() {
        value["uid"] = Value::from(&*user.uid);
    }
    if !user.extra.is_empty() {
        value["extra"] = json!(*user.extra);
    }
    value
}

/// Fills in the fields of `reference` that the URL did not provide, from the object's metadata.
fn complete(reference: &mut Value, metadata: &Value) {
    for key in ["name", "namespace", "uid", "resourceVersion"] {
        if let Some(text) = metadata[key].as_str()
            && reference.get(key).is_none()
        {
            reference[key] = text.into();
        }
    }
}

/// The event's `responseStatus`: the code, and for a failure the `Status` that the client got.
fn status(code: u16, body: Option<&Value>) -> Value {
    let mut status = json!({ "metadata": {}, "code": code });
    if let Some(body) = body.filter(|body| body["kind"] == "Status") {
        for key in ["status", "message", "reason", "details"] {
            if let Some(value) = body.get(key) {
                status[key] = value.clone();
            }
        }
    }
    status
}

fn omit_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    if let Some(items) = object.get_mut("items").and_then(Value::as_array_mut) {
        items.iter_mut().for_each(omit_managed_fields);
    }
}

fn micros(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

/// The addresses in `X-Forwarded-For` and `X-Real-Ip`, then the connection's peer address.
fn source_ips(headers: &HeaderMap, address: Option<IpAddr>) -> Vec<String> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let forwarded = text("x-forwarded-for").split(',').chain([text("x-real-ip")]);
    let mut ips: Vec<IpAddr> = Vec::new();
    for ip in forwarded.filter_map(|ip| ip.trim().parse().ok()).take(16).chain(address) {
        if !ips.contains(&ip) {
            ips.push(ip);
        }
    }
    ips.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests;
