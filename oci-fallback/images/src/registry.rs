//! The registry protocol: manifests, streamed blobs, uploads, and authentication when the registry requires it.
//!
//! Every response has a limit in size and time, because images name their registries, and anyone who may create a pod
//! names images. That is why this isn't a client library: those read manifests, tokens and errors of any length into
//! memory.
//!
//! Specification: <https://github.com/opencontainers/distribution-spec/blob/v1.1.1/spec.md>

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt as _, stream::BoxStream};
use jiff::Timestamp;
use naru_error_chain::{find_cause, with_sources};
use oci_spec::distribution::Reference;
use parking_lot::Mutex;
use reqwest::{
    Client, RequestBuilder, Response, StatusCode, Url,
    header::{
        ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderMap, LOCATION, RANGE,
        RETRY_AFTER, WWW_AUTHENTICATE,
    },
    redirect::Policy,
};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::{
    PullAuth, PullError,
    egress::{Egress, EgressError, Reach},
    hosts::Host,
    manifest::MANIFESTS,
};

/// The maximum size in bytes of manifests, configs, tokens and errors.
pub(crate) const MAX_DOCUMENT: u64 = 4 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A request fails if nothing arrives for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const DOCUMENT_TIMEOUT: Duration = Duration::from_mins(1);
/// The delays between the attempts of a request, unless the registry wants longer ones.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5)];

/// Why a request to a registry failed.
#[derive(Debug)]
pub(crate) enum RegistryError {
    NotFound,
    /// Connecting to the registry failed.
    Unreachable(String),
    /// A transient failure, which may be retried.
    Interrupted(String),
    Refused(String),
}

impl RegistryError {
    pub(crate) fn pulling(self, image: &str) -> PullError {
        let image = image.to_owned();
        match self {
            Self::NotFound => PullError::NotFound(image),
            Self::Unreachable(reason) => PullError::Unreachable { image, reason },
            Self::Interrupted(reason) | Self::Refused(reason) => PullError::Registry { image, reason },
        }
    }

    pub(crate) fn pushing(self, image: &str) -> PullError {
        let reason = match self {
            Self::NotFound => "the registry has no such repository".to_owned(),
            Self::Unreachable(reason) | Self::Interrupted(reason) | Self::Refused(reason) => reason,
        };
        PullError::Push { image: image.to_owned(), reason }
    }
}

impl From<EgressError> for RegistryError {
    fn from(error: EgressError) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<reqwest::Error> for RegistryError {
    fn from(error: reqwest::Error) -> Self {
        if let Some(denied) = find_cause::<EgressError>(&error) {
            return Self::Refused(denied.to_string());
        }
        let mut reason = with_sources(&error);
        // These are the names of rustls' and webpki's errors.
        if reason.contains("InvalidContentType") {
            reason += "; the registry seems to speak plain HTTP: write `server = \"http://…\"` into \
                       /etc/naru/certs.d/REGISTRY/hosts.toml";
        } else if reason.contains("UnknownIssuer") || reason.contains("CaUsedAsEndEntity") {
            reason += "; to trust its CA, put that certificate into /etc/naru/certs.d/REGISTRY/ca.crt";
        }
        if error.is_connect() { Self::Unreachable(reason) } else { Self::Interrupted(reason) }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Access {
    /// See [`crate::Settings::max_retry_delay`].
    Pull {
        max_retry_delay: Duration,
    },
    Push,
}

/// A repository in a registry or in its mirror.
pub(crate) struct Registry {
    http: Client,
    /// The client for refresh tokens only. It follows no redirects, which would forward the request's body.
    oauth: Option<Client>,
    egress: Egress,
    /// `https://registry/v2/repository/`
    base: Url,
    repository: String,
    access: Access,
    headers: HeaderMap,
    auth: PullAuth,
    /// The credentials that the registry accepted the last time.
    credentials: Mutex<Option<Credentials>>,
}

#[derive(Clone)]
enum Credentials {
    Basic { username: String, password: String },
    Bearer(String),
}

impl Registry {
    pub(crate) fn new(
        host: &Host,
        reference: &Reference,
        auth: PullAuth,
        access: Access,
        reach: Reach,
    ) -> Result<Self, RegistryError> {
        let refused =
            |error: &dyn std::fmt::Display| RegistryError::Refused(format!("{}: {error}", host.url));
        let mut base = Url::parse(&host.api()).map_err(|error| refused(&error))?;
        base = base.join(&format!("{}/", reference.repository())).map_err(|error| refused(&error))?;
        if host.is_mirror {
            // A mirror of several registries needs to know which one is meant.
            base.query_pairs_mut().append_pair("ns", reference.registry());
        }
        let egress = Egress::new(if host.is_configured { Reach::Anywhere } else { reach });
        egress.check(&base)?;
        let builder = || {
            egress
                .confine(naru_http_client::reqwest_builder(host.tls.clone()))
                .connect_timeout(CONNECT_TIMEOUT)
                .user_agent(concat!("naru/", env!("CARGO_PKG_VERSION")))
        };
        let oauth = || builder().redirect(Policy::none()).read_timeout(READ_TIMEOUT).build();
        let oauth = matches!(auth, PullAuth::Identity { .. }).then(oauth).transpose()?;
        let mut http = builder();
        if matches!(access, Access::Pull { .. }) {
            // While something is uploaded nothing arrives; uploads have limits of their own.
            http = http.read_timeout(READ_TIMEOUT);
        }
        let http = http.build()?;
        let credentials = match &auth {
            PullAuth::Bearer(token) => Some(Credentials::Bearer(token.clone())),
            _ => None,
        };
        let repository = reference.repository().to_owned();
        let headers = host.headers.clone();
        Ok(Self {
            http,
            oauth,
            egress,
            base,
            repository,
            access,
            headers,
            auth,
            credentials: Mutex::new(credentials),
        })
    }

    /// The scheme, host and port.
    pub(crate) fn origin(&self) -> String {
        self.base.origin().ascii_serialization()
    }

    /// Fetches a manifest or index by tag or digest. Returns its digest, too.
    pub(crate) async fn manifest(&self, reference: &str) -> Result<(Vec<u8>, String), RegistryError> {
        let url = self.url(&format!("manifests/{reference}"));
        let accept = MANIFESTS.join(", ");
        let response = self.send(|| self.http.get(url.clone()).header(ACCEPT, &accept)).await?;
        let announced = header(&response, "docker-content-digest");
        let bytes = document(succeeded(response).await?).await?;
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));
        let expected = [Some(reference.to_owned()), announced].into_iter().flatten();
        match expected.filter(|expected| expected.starts_with("sha256:")).find(|expected| *expected != digest)
        {
            Some(expected) => Err(RegistryError::Refused(format!(
                "its manifest has the digest {digest} instead of {expected}"
            ))),
            None => Ok((bytes, digest)),
        }
    }

    /// Streams a blob, starting at offset `from` if the registry supports range requests. Also returns the actual start
    /// offset. The content is not verified.
    pub(crate) async fn blob(
        &self,
        digest: &str,
        from: u64,
    ) -> Result<(u64, BoxStream<'static, Result<Bytes, RegistryError>>), RegistryError> {
        let url = self.url(&format!("blobs/{digest}"));
        let request = || match from {
            0 => self.http.get(url.clone()),
            from => self.http.get(url.clone()).header(RANGE, format!("bytes={from}-")),
        };
        let response = succeeded(self.send(request).await?).await?;
        let begins = match response.status() {
            StatusCode::PARTIAL_CONTENT => {
                let range = response.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
                let first =
                    range.and_then(|range| range.strip_prefix("bytes ")?.split('-').next()?.parse().ok());
                first.filter(|first| *first <= from).ok_or_else(|| {
                    RegistryError::Refused(format!(
                        "the registry sent the bytes {range:?} instead of those from {from}"
                    ))
                })?
            }
            _ => 0,
        };
        Ok((begins, response.bytes_stream().map_err(RegistryError::from).boxed()))
    }

    pub(crate) async fn has_blob(&self, digest: &str) -> Result<bool, RegistryError> {
        let url = self.url(&format!("blobs/{digest}"));
        match succeeded(self.send(|| self.http.head(url.clone())).await?).await {
            Ok(_) => Ok(true),
            Err(RegistryError::NotFound) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Uploads a blob monolithically.
    pub(crate) async fn upload(
        &self,
        digest: &str,
        size: u64,
        body: reqwest::Body,
    ) -> Result<(), RegistryError> {
        let url = self.url("blobs/uploads/");
        let begin = || self.http.post(url.clone()).header(CONTENT_LENGTH, 0);
        let begun = succeeded(self.send(begin).await?).await?;
        let location = begun.headers().get(LOCATION).and_then(|location| location.to_str().ok());
        let location = location.and_then(|location| begun.url().join(location).ok());
        let mut location = location.ok_or_else(|| {
            RegistryError::Refused("the registry doesn't say where to upload to".to_owned())
        })?;
        location.query_pairs_mut().append_pair("digest", digest);
        let is_registry = location.origin() == self.base.origin();
        let mut request = self.http.put(location).header(CONTENT_LENGTH, size);
        if is_registry {
            request = self.authorize(request);
        }
        let request = request.header(CONTENT_TYPE, "application/octet-stream").body(body);
        succeeded(request.send().await?).await.map(drop)
    }

    pub(crate) async fn put_manifest(
        &self,
        tag: &str,
        media_type: &str,
        bytes: Vec<u8>,
    ) -> Result<(), RegistryError> {
        let url = self.url(&format!("manifests/{tag}"));
        let put = || self.http.put(url.clone()).header(CONTENT_TYPE, media_type).body(bytes.clone());
        succeeded(self.send(put).await?).await.map(drop)
    }

    fn url(&self, path: &str) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!("{}{path}", self.base.path()));
        url
    }

    /// Sends a request. That of a pull is repeated after a transient failure.
    async fn send(&self, request: impl Fn() -> RequestBuilder) -> Result<Response, RegistryError> {
        let Access::Pull { max_retry_delay: mut remaining } = self.access else {
            return self.send_authenticated(&request).await;
        };
        for least in RETRY_DELAYS {
            let outcome = self.send_authenticated(&request).await;
            let delay = match &outcome {
                Ok(response) if is_transient(response.status()) => {
                    retry_after(response).unwrap_or_default().max(least)
                }
                Err(RegistryError::Interrupted(_)) => least,
                _ => return outcome,
            };
            let Some(rest) = remaining.checked_sub(delay) else { return outcome };
            remaining = rest;
            drop(outcome);
            tokio::time::sleep(delay).await;
        }
        self.send_authenticated(&request).await
    }

    /// Sends a request, and retries with credentials if the registry requires them.
    async fn send_authenticated(
        &self,
        request: &impl Fn() -> RequestBuilder,
    ) -> Result<Response, RegistryError> {
        let response = self.authorize(request()).send().await?;
        // A server to which the registry redirects must not choose who gets the password.
        if response.status() != StatusCode::UNAUTHORIZED || response.url().origin() != self.base.origin() {
            return Ok(response);
        }
        let challenges = response.headers().get_all(WWW_AUTHENTICATE).iter();
        let challenges: Vec<_> =
            challenges.filter_map(|value| Some(value.to_str().ok()?.to_owned())).collect();
        match self.sign_in(&challenges).await? {
            Some(credentials) => {
                *self.credentials.lock() = Some(credentials);
                Ok(self.authorize(request()).send().await?)
            }
            None => Ok(response),
        }
    }

    fn authorize(&self, request: RequestBuilder) -> RequestBuilder {
        let credentials = self.credentials.lock();
        let mut headers = self.headers.clone();
        if credentials.is_some() {
            headers.remove(AUTHORIZATION);
        }
        let request = request.headers(headers);
        match &*credentials {
            Some(Credentials::Basic { username, password }) => request.basic_auth(username, Some(password)),
            Some(Credentials::Bearer(token)) => request.bearer_auth(token),
            None => request,
        }
    }

    /// Gets the credentials that a registry's authentication challenge requires. `None` if none are available.
    async fn sign_in(&self, challenges: &[String]) -> Result<Option<Credentials>, RegistryError> {
        let challenges: Vec<_> =
            challenges.iter().filter_map(|value| http_auth::parse_challenges(value).ok()).flatten().collect();
        let find =
            |scheme: &str| challenges.iter().find(|challenge| challenge.scheme.eq_ignore_ascii_case(scheme));
        let basic = match &self.auth {
            PullAuth::Basic { username, password } => Some((username, password)),
            PullAuth::Bearer(_) => return Ok(None),
            PullAuth::Identity { username, password, .. } if !password.is_empty() => {
                Some((username, password))
            }
            PullAuth::Anonymous | PullAuth::Identity { .. } => None,
        };
        let Some(bearer) = find("bearer") else {
            let basic = basic.filter(|_| find("basic").is_some());
            return Ok(basic.map(|(username, password)| Credentials::Basic {
                username: username.clone(),
                password: password.clone(),
            }));
        };
        let parameter = |name: &str| {
            let found = bearer.params.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_unescaped())
        };
        let realm = parameter("realm").and_then(|realm| Url::parse(&realm).ok());
        let realm = realm
            .ok_or_else(|| RegistryError::Refused("the registry doesn't say where to sign in".to_owned()))?;
        if self.base.scheme() == "https" && realm.scheme() != "https" {
            return Err(RegistryError::Refused(format!(
                "the registry wants passwords sent in the clear to {realm}"
            )));
        }
        self.egress.check(&realm)?;
        let response = self.request_token(realm, parameter("service"), parameter("scope"), basic).await?;
        let token = document(succeeded(response).await?).await?;
        #[derive(Deserialize)]
        struct Token {
            token: Option<String>,
            access_token: Option<String>,
        }
        let token = serde_json::from_slice::<Token>(&token)
            .ok()
            .and_then(|token| token.token.filter(|token| !token.is_empty()).or(token.access_token));
        let token = token.ok_or_else(|| RegistryError::Refused("signing in gave no token".to_owned()))?;
        Ok(Some(Credentials::Bearer(token)))
    }

    /// Requests a token, following "Token Authentication Specification" and "OAuth2 Token Authentication" of CNCF
    /// Distribution.
    async fn request_token(
        &self,
        mut realm: Url,
        service: Option<String>,
        scope: Option<String>,
        login: Option<(&String, &String)>,
    ) -> reqwest::Result<Response> {
        let actions = match self.access {
            Access::Pull { .. } => "pull",
            Access::Push => "pull,push",
        };
        let own = format!("repository:{}:{actions}", self.repository);
        // The registry may know the repository by another name.
        let mut scopes: Vec<_> =
            scope.iter().flat_map(|scope| scope.split(' ')).filter(|scope| *scope != own).collect();
        scopes.push(&own);
        let service = service.as_deref().map(|service| ("service", service));
        if let (PullAuth::Identity { token, .. }, Some(oauth)) = (&self.auth, &self.oauth) {
            let scope = scopes.join(" ");
            let fields = [
                ("grant_type", "refresh_token"),
                ("client_id", "naru"),
                ("refresh_token", token),
                ("scope", &scope),
            ];
            // A form is encoded like a query.
            let mut form = realm.clone();
            form.query_pairs_mut().clear().extend_pairs(fields).extend_pairs(service);
            let request = oauth.post(realm.clone()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            let response = request.body(form.query().unwrap_or_default().to_owned()).send().await?;
            if response.status().is_success() || login.is_none() {
                return Ok(response);
            }
        }
        realm
            .query_pairs_mut()
            .extend_pairs(scopes.iter().map(|scope| ("scope", scope)))
            .extend_pairs(service);
        match login {
            Some((username, password)) => {
                self.http.get(realm).basic_auth(username, Some(password)).send().await
            }
            None => self.http.get(realm).send().await,
        }
    }
}

fn header(response: &Response, name: &str) -> Option<String> {
    response.headers().get(name)?.to_str().ok().map(str::to_owned)
}

fn is_transient(status: StatusCode) -> bool {
    matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT) || status.is_server_error()
}

/// Parses `Retry-After`: seconds, or a date (RFC 9110, section 10.2.3).
fn retry_after(response: &Response) -> Option<Duration> {
    let text = header(response, RETRY_AFTER.as_str())?;
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let time = jiff::fmt::rfc2822::parse(&text).ok()?.timestamp();
    time.duration_since(Timestamp::now()).try_into().ok()
}

/// Reads a short response body.
async fn document(response: Response) -> Result<Vec<u8>, RegistryError> {
    let read = async {
        let mut stream = response.bytes_stream();
        let mut bytes = Vec::new();
        while let Some(chunk) = stream.next().await {
            bytes.extend_from_slice(&chunk?);
            if bytes.len() as u64 > MAX_DOCUMENT {
                return Err(RegistryError::Refused(format!(
                    "the registry's response has more than {MAX_DOCUMENT} bytes"
                )));
            }
        }
        Ok(bytes)
    };
    let late = |_| {
        RegistryError::Interrupted(format!("the registry's response took longer than {DOCUMENT_TIMEOUT:?}"))
    };
    tokio::time::timeout(DOCUMENT_TIMEOUT, read).await.map_err(late)?
}

/// Turns an error response into a failure with the registry's own message.
pub(crate) async fn succeeded(response: Response) -> Result<Response, RegistryError> {
    #[derive(Deserialize)]
    struct Errors {
        errors: Vec<Error>,
    }
    #[derive(Deserialize)]
    struct Error {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = document(response).await.unwrap_or_default();
    let said = match serde_json::from_slice::<Errors>(&body) {
        Ok(Errors { errors }) if !errors.is_empty() => {
            let each = errors.iter().map(|error| format!("{}: {}", error.code.to_lowercase(), error.message));
            each.collect::<Vec<_>>().join("; ").chars().take(1000).collect()
        }
        _ => {
            let text: String = String::from_utf8_lossy(&body).trim().chars().take(300).collect();
            format!("the registry responded with {status}: {text}")
        }
    };
    Err(match status {
        StatusCode::NOT_FOUND => RegistryError::NotFound,
        StatusCode::UNAUTHORIZED if said.starts_with("unauthorized") => RegistryError::Refused(said),
        StatusCode::UNAUTHORIZED => RegistryError::Refused(format!("unauthorized: {said}")),
        _ if is_transient(status) => RegistryError::Interrupted(said),
        _ => RegistryError::Refused(said),
    })
}
