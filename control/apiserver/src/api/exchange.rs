//! One authenticated request as its handler sees it: headers, body, authorization and seats.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, header, request::Parts};
use naru_access::{
    audit::{Record, Target},
    auth::{Attributes, User},
    notes::Notes,
};
use naru_apimachinery::{Served, decode::Text, protobuf};
use naru_model::{ApiError, json_memory};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    body::Payload,
    encoding::Encoding,
    form::{self, Form},
    metrics::RequestKind,
    query::Query,
    revocation::Revocation,
    seats::RequestSeats,
    state::ServerState,
};

/// One request, with its body still unread.
pub struct Exchange<'a> {
    pub state: &'a Arc<ServerState>,
    pub user: Arc<User>,
    pub parts: &'a Parts,
    pub query: Query<'a>,
    pub body: Payload,
    /// The request's labels in the metrics.
    pub label: &'a mut RequestKind,
    /// The encoding that the client wants.
    pub encoding: &'a mut Encoding,
    /// The API Priority and Fairness seats that the request holds.
    pub seats: &'a mut RequestSeats,
    /// The request's audit record; `None` if it is not recorded.
    pub record: Option<&'a Record>,
    /// Warnings and annotations that the request has produced.
    pub notes: &'a Notes,
    /// Must guard any task that outlives the response, such as a tunnel.
    pub revocation: &'a Revocation,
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

    /// Decodes the body as a `kind` that is not stored. The audit log gets the decoded value after `default` has set
    /// its defaults.
    pub async fn read_message<T: Serialize + DeserializeOwned>(
        self,
        kind: &str,
        default: impl FnOnce(&mut T),
    ) -> Result<T, ApiError> {
        let record = self.record;
        let text = self.read_object(true).await?;
        let mut message = decode_as(kind, &text.json)?;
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

    /// Serves an upgraded connection, until the shutdown or until the user loses access.
    pub fn spawn_upgraded(&self, serve: impl Future<Output = ()> + Send + 'static) {
        let (revocation, slot) = (self.revocation.clone(), self.seats.slot.clone());
        self.state.supervisor.spawn_until_shutdown(async move {
            if let Err(error) = revocation.guard(std::pin::pin!(serve)).await {
                tracing::debug!(%error, "closed a connection whose user has lost access");
            }
            drop(slot);
        });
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
        self.gather(attributes).await?;
        self.seats.take(self.state, user, attributes, seats).await
    }

    /// Like [`Self::enter`], for a write to an object that has `stored_bytes` now. A tenant's write holds no seat while it
    /// waits for its turn.
    pub async fn enter_write(
        &mut self,
        user: &User,
        attributes: &Attributes<'_>,
        stored_bytes: usize,
    ) -> Result<(), ApiError> {
        self.seats.classify(self.state, user, attributes);
        self.authorize(user, attributes).await?;
        self.gather(attributes).await?;
        if let Some(charge) = &mut self.seats.charge {
            charge.take_turn(self.body.len().max(stored_bytes)).await;
        }
        self.seats.take(self.state, user, attributes, (1, self.parts.uri.path())).await
    }

    /// Reads the body of an authorized request, within its share of the memory for requests.
    async fn gather(&mut self, attributes: &Attributes<'_>) -> Result<(), ApiError> {
        let (state, user) = (self.state, &self.user);
        let charge = self
            .seats
            .charge
            .get_or_insert_with(|| state.request_memory.open(state.registry.store(), user, attributes));
        self.body.gather(charge).await
    }

    /// Reads the body of an authorized request to one of the guests' stores. It is still unread if its length is unknown.
    pub async fn gather_for_store(&mut self) -> Result<(), ApiError> {
        let target = Target::of(self.parts, false);
        self.gather(&target.attributes()).await
    }

    /// Negotiates the response's form (object, table or metadata) and encoding from the `Accept` header.
    pub fn negotiate(&self, served: &Served) -> Result<(Form, Encoding), ApiError> {
        let accept = self.accept();
        let has_message =
            accept.contains("protobuf") && protobuf::has_message(&served.api_version, served.info.kind);
        Form::negotiate(accept, self.query.text("includeObject"), has_message)
    }

    /// Authorizes the request, and records the decision.
    pub async fn authorize(&self, user: &User, attributes: &Attributes<'_>) -> Result<(), ApiError> {
        let authorizer = self.state.registry.authorizer();
        if let Some(record) = self.record.filter(|record| record.is_recorded()) {
            let decision = authorizer.decide(user, attributes).await;
            record.decided(&decision);
            decision.enforce(user, attributes)?;
        } else {
            authorizer.authorize(user, attributes).await?;
        }
        self.revocation.require(attributes);
        Ok(())
    }

    /// Requires a further permission, for as long as the request lasts. The audit log keeps the first decision.
    pub async fn authorize_also(&self, attributes: &Attributes<'_>) -> Result<(), ApiError> {
        self.state.registry.authorize(&self.user, attributes).await?;
        self.revocation.require(attributes);
        Ok(())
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
            Self::Json => check_memory(&body).map(|()| Text::of_json(body)),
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

/// Refuses a JSON body that would take too much memory once parsed.
pub(super) fn check_memory(json: &[u8]) -> Result<(), ApiError> {
    json_memory::check(json).map_err(|error| ApiError::BadRequest(error.to_string()))
}

/// Decodes a request body. `kind` names its type in the error.
pub(super) fn decode_as<T: serde::de::DeserializeOwned>(kind: &str, json: &[u8]) -> Result<T, ApiError> {
    naru_model::json::from_slice_reporting(json, &mut |_| ()).map_err(|error| {
        ApiError::BadRequest(format!("{kind} in version \"v1\" cannot be handled as a {kind}: {error}"))
    })
}
