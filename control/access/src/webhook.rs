//! HTTPS calls from the API server to webhooks. Requests and responses are JSON.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use k8s_openapi::{
    api::core::v1::{Service, ServiceSpec},
    jiff::SignedDuration,
};
use naru_store::{Key, Store};
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use serde_json::Value;
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::{dialing, trust::client_tls};

/// Largest response of a webhook, in bytes.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Characters of an error response that are quoted.
const MAX_SHOWN_CHARS: usize = 2048;
/// Maximum number of idle connections that are kept for reuse.
const MAX_IDLE: usize = 16;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of attempts on transient errors, and the back-off after the first; each later back-off is 1.5 times as long.
const ATTEMPTS: u32 = 5;
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);

/// A webhook: its address, how to verify its certificate, and its idle connections.
pub struct Webhook {
    uri: Uri,
    /// Namespace and name of a Service of this cluster, and the store in which its address is looked up.
    service: Option<(String, String, Store)>,
    /// The name that the server's certificate must have, if it differs from the host.
    server_name: Option<String>,
    tls: TlsConnector,
    /// The `Authorization` header of every call.
    authorization: Option<HeaderValue>,
    timeout: Duration,
    /// Idle connections, the most recently used last. Locked to push or pop one.
    idle: Mutex<Vec<(Instant, Connection)>>,
}

struct Connection {
    /// The host that was dialled. A Service may get another address later.
    host: String,
    sender: SendRequest<Full<Bytes>>,
    /// Reads and writes the socket.
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

/// Why a [`WebhookAddress`] is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WebhookAddressError(String);

/// Why a call failed: `Post "https://…": …`, as Kubernetes words it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WebhookCallError(String);

/// An error from one HTTP request to the webhook.
struct ExchangeError {
    problem: String,
    /// Whether the server hung up. It may have closed an idle connection just before it was reused.
    is_hangup: bool,
    /// The server responded with a transient error.
    is_busy: bool,
}

impl<T: std::fmt::Display> From<T> for ExchangeError {
    fn from(problem: T) -> Self {
        Self { problem: problem.to_string(), is_hangup: false, is_busy: false }
    }
}

/// The `clientConfig` of an object's spec: a URL or a Service, and how to verify its certificate.
#[derive(Debug, Clone, Default)]
pub struct WebhookAddress<'a> {
    pub url: Option<&'a str>,
    pub service: Option<ServiceAddress<'a>>,
    /// CA certificates as PEM; if empty, this host's CAs are trusted.
    pub ca: &'a [u8],
}

#[derive(Debug, Clone, Default)]
pub struct ServiceAddress<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub path: &'a str,
    pub port: u16,
}

/// A server outside the cluster, and the credentials for it.
pub struct ExternalServer {
    pub uri: Uri,
    /// The name that the server's certificate must have, if it differs from the host.
    pub server_name: Option<String>,
    pub tls: ClientConfig,
    pub authorization: Option<HeaderValue>,
}

impl Webhook {
    /// # Errors
    /// If `address` is invalid.
    pub fn new(
        address: &WebhookAddress<'_>,
        timeout: Duration,
        store: Store,
    ) -> Result<Self, WebhookAddressError> {
        let text = match (&address.url, &address.service) {
            (Some(url), _) => (*url).to_owned(),
            (None, Some(service)) => {
                let (name, namespace, port) = (service.name, service.namespace, service.port);
                format!("https://{name}.{namespace}.svc:{port}/{}", service.path.trim_start_matches('/'))
            }
            (None, None) => return Err(WebhookAddressError("neither a URL nor a service is given".into())),
        };
        let uri: Uri =
            text.parse().map_err(|error| WebhookAddressError(format!("{text:?} is no URL: {error}")))?;
        let config = client_tls(address.ca)
            .map_err(|problem| WebhookAddressError(format!("unable to load root certificates: {problem}")))?
            .with_no_client_auth();
        Ok(Self {
            uri,
            service: address
                .service
                .as_ref()
                .map(|service| (service.namespace.into(), service.name.into(), store)),
            server_name: None,
            tls: TlsConnector::from(Arc::new(config)),
            authorization: None,
            timeout,
            idle: Mutex::default(),
        })
    }

    pub fn external(server: ExternalServer, timeout: Duration) -> Self {
        Self {
            uri: server.uri,
            service: None,
            server_name: server.server_name,
            tls: TlsConnector::from(Arc::new(server.tls)),
            authorization: server.authorization,
            timeout,
            idle: Mutex::default(),
        }
    }

    /// Sends `review` and returns the response.
    pub async fn call(&self, review: &Value) -> Result<Value, WebhookCallError> {
        self.attempt(review).await.map_err(|failure| WebhookCallError(failure.problem))
    }

    /// Like [`Webhook::call`], but retries on transient errors.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn call_with_retries(&self, review: &Value) -> Result<Value, WebhookCallError> {
        let mut backoff = INITIAL_BACKOFF;
        for _ in 1..ATTEMPTS {
            match self.attempt(review).await {
                Err(failure) if failure.is_busy || failure.is_hangup => (),
                outcome => return outcome.map_err(|failure| WebhookCallError(failure.problem)),
            }
            tokio::time::sleep(backoff).await;
            backoff = backoff * 3 / 2;
        }
        self.call(review).await
    }

    async fn attempt(&self, review: &Value) -> Result<Value, ExchangeError> {
        let called = tokio::time::timeout(self.timeout, self.exchange(review)).await;
        let result = called.unwrap_or_else(|_| Err("context deadline exceeded".into()));
        result.map_err(|failure| {
            let problem = format!("Post \"{}?{}\": {}", self.uri, self.query(), failure.problem);
            ExchangeError { problem, ..failure }
        })
    }

    /// The query of the URL, which tells the webhook our timeout.
    fn query(&self) -> String {
        let timeout = SignedDuration::try_from(self.timeout).unwrap_or_default();
        format!("timeout={}", naru_model::duration::go(timeout))
    }

    async fn exchange(&self, review: &Value) -> Result<Value, ExchangeError> {
        let body = Bytes::from(review.to_string());
        let host = self.address()?;
        if let Some(connection) = self.take_idle(&host) {
            match self.send(connection, body.clone()).await {
                Err(failure) if failure.is_hangup => (),
                outcome => return outcome,
            }
        }
        let connection = self.connect(host).await?;
        self.send(connection, body).await
    }

    fn take_idle(&self, host: &str) -> Option<Connection> {
        let mut idle = self.idle.lock();
        while let Some((since, connection)) = idle.pop() {
            if since.elapsed() < IDLE_TIMEOUT && !connection.sender.is_closed() && connection.host == host {
                return Some(connection);
            }
        }
        None
    }

    fn keep_idle(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE && !connection.sender.is_closed() {
            idle.push((Instant::now(), connection));
        }
    }

    fn host(&self) -> Result<&str, String> {
        Ok(self.uri.host().ok_or("no Host in request URL")?)
    }

    fn port(&self) -> u16 {
        self.uri.port_u16().unwrap_or(443)
    }

    async fn connect(&self, host: String) -> Result<Connection, ExchangeError> {
        let stream = dial(&host, self.port()).await?;
        let name = self.server_name.as_deref().unwrap_or(without_brackets(self.host()?));
        let name = ServerName::try_from(name.to_owned())?;
        let stream = self.tls.connect(name, stream).await.map_err(|error| dialing::tls_error(&error))?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Connection { host, sender, _task: AbortOnDropHandle::new(tokio::spawn(connection)) })
    }

    async fn send(&self, mut connection: Connection, body: Bytes) -> Result<Value, ExchangeError> {
        let mut request = Request::builder()
            .method(Method::POST)
            .uri(format!("{}?{}", self.uri.path(), self.query()))
            .header(header::HOST, format!("{}:{}", self.host()?, self.port()))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Full::new(body))?;
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(header::AUTHORIZATION, authorization.clone());
        }
        let hangup = |error: hyper::Error| ExchangeError {
            is_hangup: error.is_canceled() || error.is_closed() || error.is_incomplete_message(),
            ..error.into()
        };
        connection.sender.ready().await.map_err(hangup)?;
        let response = connection.sender.send_request(request).await.map_err(hangup)?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?.to_bytes();
        self.keep_idle(connection);
        if !status.is_success() {
            let is_busy = matches!(status.as_u16(), 429 | 500 | 504);
            return Err(ExchangeError { is_busy, ..status_error(status, &body).into() });
        }
        Ok(serde_json::from_slice(&body)?)
    }

    /// The host to dial now: a Service's cluster IP or external name, or the host of the URL.
    fn address(&self) -> Result<String, String> {
        let Some((namespace, name, store)) = &self.service else {
            return Ok(without_brackets(self.host()?).into());
        };
        let entry = store.snapshot().get(&Key::new("services", namespace, name));
        let service = entry.and_then(|entry| entry.typed::<Service>().ok());
        let service = service.ok_or_else(|| format!("service \"{name}\" not found"))?;
        let nothing = ServiceSpec::default();
        service_address(name, service.spec.as_ref().unwrap_or(&nothing), self.port())
    }
}

/// An IP address without the brackets that it has in a URL.
fn without_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

/// Connects to the first reachable address of `host`. If none is reachable, the error is that of the first,
/// as in Go.
async fn dial(host: &str, port: u16) -> Result<TcpStream, String> {
    let addresses = lookup_host((host, port)).await;
    let mut problem = format!("dial tcp: lookup {host}: no such host");
    for (index, address) in addresses.into_iter().flatten().enumerate() {
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) if index == 0 => problem = dialing::tcp_error(&address.to_string(), &error),
            Err(_) => (),
        }
    }
    Err(problem)
}

/// The error for an unsuccessful response, in the words of Kubernetes' clients.
fn status_error(status: StatusCode, body: &[u8]) -> String {
    match status {
        StatusCode::NOT_FOUND => "the server could not find the requested resource".into(),
        StatusCode::UNAUTHORIZED => "the server has asked for the client to provide credentials".into(),
        status if status.is_server_error() => {
            let text: String = String::from_utf8_lossy(body).trim().chars().take(MAX_SHOWN_CHARS).collect();
            format!("an error on the server ({text:?}) has prevented the request from succeeding")
        }
        status => {
            let code = status.as_u16();
            format!("the server responded with the status code {code} but did not return more information")
        }
    }
}

fn service_address(name: &str, spec: &ServiceSpec, port: u16) -> Result<String, String> {
    if spec.type_.as_deref() == Some("ExternalName") {
        return Ok(spec.external_name.clone().unwrap_or_default());
    }
    let address = spec.cluster_ip.as_deref().unwrap_or_default();
    if matches!(address, "" | "None") {
        return Err("cannot route to service with ClusterIP \"None\"".into());
    }
    if !spec.ports.iter().flatten().any(|offered| offered.port == i32::from(port)) {
        return Err(format!("no service port {port} found for service {name:?}"));
    }
    Ok(address.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn connection_errors_of_webhooks_are_worded_as_go_words_them() {
        // Bound but not listening: connections are refused, and nobody else can take the port.
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
        let port = socket.local_addr().expect("an address").port();
        let refused = dial("127.0.0.1", port).await.expect_err("nobody is there");
        assert_eq!(refused, format!("dial tcp 127.0.0.1:{port}: connect: connection refused"));
        // Too long for a DNS label, so no DNS server is queried.
        let name = "x".repeat(64);
        let unknown = dial(&name, 443).await.expect_err("no such name");
        assert_eq!(unknown, format!("dial tcp: lookup {name}: no such host"));
    }

    #[test]
    fn an_error_status_of_a_webhook_quotes_its_body() {
        let rejection =
            |code, body: &str| status_error(StatusCode::from_u16(code).expect("a code"), body.as_bytes());
        assert_eq!(
            rejection(500, "oops \"x\"\n"),
            r#"an error on the server ("oops \"x\"") has prevented the request from succeeding"#
        );
        assert_eq!(rejection(404, ""), "the server could not find the requested resource");
        let message = "the server responded with the status code 418 but did not return more information";
        assert_eq!(rejection(418, "teapot"), message);
    }

    #[test]
    fn a_webhook_service_is_reached_by_cluster_ip_or_external_name() {
        let address = |spec: Value| {
            let spec = serde_json::from_value(spec).expect("a spec");
            service_address("hooks", &spec, 8443)
        };
        let ports = json!([{ "port": 443 }, { "port": 8443, "targetPort": 1 }]);
        assert_eq!(address(json!({ "clusterIP": "10.0.0.1", "ports": ports })), Ok("10.0.0.1".into()));
        assert_eq!(
            address(json!({ "type": "ExternalName", "externalName": "example.com" })),
            Ok("example.com".into())
        );
        assert_eq!(
            address(json!({ "clusterIP": "None", "ports": ports })),
            Err("cannot route to service with ClusterIP \"None\"".into())
        );
        assert_eq!(
            address(json!({ "clusterIP": "10.0.0.1", "ports": [{ "port": 443 }] })),
            Err("no service port 8443 found for service \"hooks\"".into())
        );
    }
}
