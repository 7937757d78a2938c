//! HTTP requests that guests send: a function call where the endpoint is a container of this process, else TCP.

use std::{
    collections::HashMap,
    error::Error,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::{TryFutureExt as _, future::BoxFuture};
use http::{
    HeaderValue, Request, Response, Uri, Version, header,
    uri::{Authority, Scheme},
};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioIo,
};
use naru_connections::{BodyWith, real_address};
use naru_host_network::Namespace;
use naru_model::loopback;
use naru_network::{ActiveRequest, Traffic};
use naru_wasi_shim::{Caller, HttpBody, NetworkError, PodNetwork as _};
use parking_lot::Mutex;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::{TcpSocket, TcpStream};
use tower::Service;

use super::{
    local_containers::{LocalContainers, count_for},
    pod_network::PodNet,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A pooled connection is closed after this idle time, so that endpoints can shut down.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long connections from a pod's own address accept new requests. NetworkPolicies are checked only when a
/// connection opens, and a guest cannot close a pooled one: without this limit, another node's new policy would never
/// stop a busy client.
const MAX_REUSE: Duration = Duration::from_secs(5);
const MAX_IDLE: usize = 32;
/// The number of per-endpoint clients whose connections are kept for the next request.
const MAX_CLIENTS: usize = 256;
/// The number of other endpoints that are tried after a connection is refused.
const MAX_RETRIES: usize = 4;

/// The connection pools that all pods of the node share. They are keyed by endpoint address, plus the server name for
/// TLS. Which endpoint a pod may use is decided beforehand, for each request.
pub struct Outgoing {
    local_containers: Arc<LocalContainers>,
    plain: Client<HttpConnector, HttpBody>,
    /// One client per endpoint, for HTTP/2 with prior knowledge and for connections from a pod's own address. These
    /// requests keep their URI authority, so a shared pool would confuse endpoints that have the same name.
    clients: Mutex<HashMap<Kind, UsedClient>>,
    public_tls: OnceLock<Result<ClientConfig, String>>,
    /// TLS settings for the cluster's API, with the trusted CAs.
    api_tls: Mutex<Option<Trust>>,
}

/// A pool key: requests with equal keys can share connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Kind {
    endpoint: SocketAddr,
    /// The pod's address, if it is the connection's source.
    source: Option<IpAddr>,
    is_http2: bool,
}

/// A client of one endpoint.
struct UsedClient {
    client: Client<To, HttpBody>,
    created: Instant,
    last_used: Instant,
}

/// CA certificates in DER, and the TLS settings that trust them.
type Trust = (Arc<Vec<Vec<u8>>>, ClientConfig);

impl Outgoing {
    pub fn new(local_containers: Arc<LocalContainers>) -> Self {
        Self {
            local_containers,
            plain: naru_http_client::proxy_builder(IDLE_TIMEOUT, MAX_IDLE)
                .build(naru_http_client::tcp_connector(Some(CONNECT_TIMEOUT))),
            clients: Mutex::default(),
            public_tls: OnceLock::new(),
            api_tls: Mutex::default(),
        }
    }

    pub async fn send(
        &self,
        pod: &PodNet,
        mut request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let is_tls = request.uri().scheme() == Some(&Scheme::HTTPS);
        let authority = authority(&request)?;
        if !request.headers().contains_key(header::HOST)
            && let Ok(host) = HeaderValue::from_str(authority.as_str())
        {
            request.headers_mut().insert(header::HOST, host);
        }
        *request.version_mut() = if needs_http2(&request) { Version::HTTP_2 } else { Version::HTTP_11 };
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let (mut failed, mut last_error) = (Vec::new(), None);
        loop {
            let destination = match self.destination(pod, authority.host(), port, &failed).await {
                Ok(destination) => destination,
                Err(error) => return Err(last_error.unwrap_or(error)),
            };
            let endpoint = destination.endpoint;
            // A request without a body can be retried on another endpoint if it was not accepted.
            let again =
                (request.body().is_end_stream() && failed.len() < MAX_RETRIES).then(|| copy_of(&request));
            match (self.send_to(pod, destination, &authority, request).await, again) {
                (Err(error @ (NetworkError::Refused(_) | NetworkError::TimedOut(_))), Some(again)) => {
                    tracing::debug!(%endpoint, %error, "an endpoint refuses a request");
                    failed.push(endpoint);
                    (request, last_error) = (again, Some(error));
                }
                (response, _) => return response,
            }
        }
    }

    /// Sends a request to one endpoint, and counts it if it was routed through a Service.
    async fn send_to(
        &self,
        pod: &PodNet,
        to: Destination,
        authority: &Authority,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let Destination { endpoint, service, source, api_ca_certs } = to;
        let is_tls = request.uri().scheme() == Some(&Scheme::HTTPS);
        if let Some(container) = self.local_containers.get(endpoint).filter(|_| !is_tls) {
            // The container counts its pod's requests itself.
            let address = Some(SocketAddr::new(pod.address, 0));
            let caller = Caller {
                address,
                observer: service.as_ref().map(count_for),
                is_guest: true,
                is_nested: false,
            };
            return container.handle_from(caller, request).await;
        }
        let active = service.map(|service| ActiveRequest::begin(pod.network.counters(&service, endpoint)));
        let endpoint = real_address(endpoint);
        let response = if is_tls {
            let settings = self.tls_settings(api_ca_certs).map_err(NetworkError::Other)?;
            send_tls(settings, authority, endpoint, source, request).await?
        } else {
            self.send_plain(authority, endpoint, source, request).await?
        };
        let Some(active) = active else { return Ok(response) };
        active.record_response(response.status().is_server_error());
        Ok(response.map(|body| BodyWith::new(body, active).boxed_unsync()))
    }

    async fn send_plain(
        &self,
        authority: &Authority,
        endpoint: SocketAddr,
        source: Source,
        mut request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let is_http2 = request.version() == Version::HTTP_2;
        if matches!(source, Source::Node) && !is_http2 {
            *request.uri_mut() = rebase(request.uri(), Scheme::HTTP, &endpoint.to_string())?;
            return finish(endpoint, self.plain.request(request).await);
        }
        *request.uri_mut() = rebase(request.uri(), Scheme::HTTP, authority.as_str())?;
        let client = match source {
            Source::Node => self.client(Kind { endpoint, source: None, is_http2 })?,
            Source::Pod(address) => self.client(Kind { endpoint, source: Some(address), is_http2 })?,
            Source::Namespace(..) => {
                let mut client = naru_http_client::proxy_builder(IDLE_TIMEOUT, MAX_IDLE);
                client.pool_max_idle_per_host(0).http2_only(is_http2);
                client.build(To::new(endpoint, source)?)
            }
        };
        finish(endpoint, client.request(request).await)
    }

    /// The client of an endpoint. A new client evicts the least recently used one.
    fn client(&self, kind: Kind) -> Result<Client<To, HttpBody>, NetworkError> {
        let mut clients = self.clients.lock();
        let now = Instant::now();
        if let Some(known) = clients.get_mut(&kind) {
            if kind.source.is_none() || now - known.created < MAX_REUSE {
                known.last_used = now;
                return Ok(known.client.clone());
            }
            // Requests in flight keep their connections.
            clients.remove(&kind);
        }
        if clients.len() >= MAX_CLIENTS
            && let Some((&oldest, _)) = clients.iter().min_by_key(|(_, known)| known.last_used)
        {
            clients.remove(&oldest);
        }
        let source = kind.source.map_or(Source::Node, Source::Pod);
        let client = naru_http_client::proxy_builder(IDLE_TIMEOUT, MAX_IDLE)
            .http2_only(kind.is_http2)
            .build(To::new(kind.endpoint, source)?);
        clients.insert(kind, UsedClient { client: client.clone(), created: now, last_used: now });
        Ok(client)
    }

    /// Resolves a request's destination, using the first routable address of its host name.
    async fn destination(
        &self,
        pod: &PodNet,
        host: &str,
        port: u16,
        failed: &[SocketAddr],
    ) -> Result<Destination, NetworkError> {
        if let Some(namespace) = pod.namespace.get().filter(|_| is_localhost(host)) {
            let endpoint = SocketAddr::new(pod.address, port);
            if failed.contains(&endpoint) {
                return Err(NetworkError::Refused(endpoint.to_string()));
            }
            let source = Source::Namespace(namespace.clone(), (Ipv4Addr::LOCALHOST, port).into());
            return Ok(Destination { endpoint, service: None, source, api_ca_certs: None });
        }
        let mut last_error = None;
        for address in pod.resolve(host).await? {
            match pod.route(SocketAddr::new(address, port), failed).await {
                Ok((endpoint, _)) if failed.contains(&endpoint) => {}
                Ok((endpoint, service)) => {
                    return Ok(Destination {
                        endpoint,
                        service,
                        source: Source::of(pod, endpoint),
                        api_ca_certs: pod.network.api_ca_certs(address),
                    });
                }
                Err(error) => _ = last_error.get_or_insert(error),
            }
        }
        Err(last_error.unwrap_or_else(|| NetworkError::NoSuchName(host.to_owned())))
    }

    fn tls_settings(&self, api_ca_certs: Option<Arc<Vec<Vec<u8>>>>) -> Result<ClientConfig, String> {
        let Some(ca_certs) = api_ca_certs else {
            return self.public_tls.get_or_init(public_tls).clone();
        };
        let mut known = self.api_tls.lock();
        if let Some((_, settings)) = known.as_ref().filter(|(trusted, _)| *trusted == ca_certs) {
            return Ok(settings.clone());
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(ca_certs.iter().map(|der| der.as_slice().into()));
        let settings = naru_trust::tls_builder().with_root_certificates(roots).with_no_client_auth();
        *known = Some((ca_certs, settings.clone()));
        Ok(settings)
    }
}

/// The destination of a request.
struct Destination {
    endpoint: SocketAddr,
    /// The counter of the Service that the request is for.
    service: Option<Arc<Traffic>>,
    source: Source,
    /// The CAs for the certificate of the cluster's API. `None` for other destinations, which use the host's trusted
    /// CAs.
    api_ca_certs: Option<Arc<Vec<Vec<u8>>>>,
}

/// The source of a connection.
pub(super) enum Source {
    /// The node, so that pods can share connections.
    Node,
    /// The pod's own address.
    Pod(IpAddr),
    /// The pod's network namespace, with the address to connect to inside it.
    Namespace(Namespace, SocketAddr),
}

impl Source {
    /// With NetworkPolicies or network plugins, the kernel and other nodes must see which pod is the source. In mode
    /// `loopback`, nothing checks the source. A pod's IPv6 address is not routable outside the cluster.
    pub(super) fn of(pod: &PodNet, endpoint: SocketAddr) -> Self {
        let is_watched = pod.has_plugins || pod.network.has_policies();
        let is_reachable = endpoint.is_ipv4() || loopback::ipv4(endpoint.ip()).is_some();
        if !is_watched || !is_reachable || pod.address.is_loopback() || endpoint.ip().is_loopback() {
            return Self::Node;
        }
        if let Some(namespace) = pod.namespace.get() {
            return Self::Namespace(namespace.clone(), endpoint);
        }
        let address = if endpoint.is_ipv4() { Some(pod.address) } else { pod.ipv6().map(IpAddr::V6) };
        address.map_or(Self::Node, Self::Pod)
    }
}

/// Connects to one endpoint, regardless of the request's host name.
#[derive(Clone)]
struct To {
    endpoint: Uri,
    /// If set, connects to this address inside a pod's namespace instead.
    inside: Option<(Namespace, SocketAddr)>,
    connector: HttpConnector,
}

impl To {
    fn new(endpoint: SocketAddr, source: Source) -> Result<Self, NetworkError> {
        let endpoint = rebase(&Uri::default(), Scheme::HTTP, &endpoint.to_string())?;
        let (mut connector, mut inside) = (naru_http_client::tcp_connector(Some(CONNECT_TIMEOUT)), None);
        match source {
            Source::Node => {}
            Source::Pod(address) => connector.set_local_address(Some(address)),
            Source::Namespace(namespace, address) => inside = Some((namespace, address)),
        }
        Ok(Self { endpoint, inside, connector })
    }
}

type Connected = TokioIo<TcpStream>;
type ConnectError = Box<dyn Error + Send + Sync>;

async fn connect_inside(namespace: Namespace, to: SocketAddr) -> Result<Connected, ConnectError> {
    let create = || if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = namespace.within(create)??;
    let connected = socket.connect(to);
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connected).await.map_err(io::Error::from)??;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(stream))
}

fn is_localhost(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || matches!(host, "127.0.0.1" | "[::1]")
}

impl Service<Uri> for To {
    type Response = Connected;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Connected, ConnectError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.connector.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        match &self.inside {
            Some((namespace, to)) => Box::pin(connect_inside(namespace.clone(), *to)),
            None => Box::pin(self.connector.call(self.endpoint.clone()).map_err(Into::into)),
        }
    }
}

/// Sends a request on a new, unpooled TLS connection, because the same name refers to different Services in different
/// namespaces.
async fn send_tls(
    settings: ClientConfig,
    authority: &Authority,
    endpoint: SocketAddr,
    source: Source,
    mut request: Request<HttpBody>,
) -> Result<Response<HttpBody>, NetworkError> {
    let connector: HttpsConnector<To> = HttpsConnectorBuilder::new()
        .with_tls_config(settings)
        .https_only()
        .enable_all_versions()
        .wrap_connector(To::new(endpoint, source)?);
    *request.uri_mut() = rebase(request.uri(), Scheme::HTTPS, authority.as_str())?;
    let client: Client<_, HttpBody> = naru_http_client::proxy_builder(IDLE_TIMEOUT, 0).build(connector);
    finish(endpoint, client.request(request).await)
}

/// Whether the request needs HTTP/2: gRPC has no other version, and guests need it for trailers. A guest has no other
/// way to choose.
fn needs_http2(request: &Request<HttpBody>) -> bool {
    let starts_with = |name, start: &[u8]| {
        let value = request.headers().get(name).map(HeaderValue::as_bytes);
        let value = value.and_then(|value| value.get(..start.len()));
        value.is_some_and(|value| value.eq_ignore_ascii_case(start))
    };
    starts_with(header::CONTENT_TYPE, b"application/grpc") || starts_with(header::TE, b"trailers")
}

/// A copy of a request without a body.
fn copy_of(request: &Request<HttpBody>) -> Request<HttpBody> {
    let body = http_body_util::Empty::new().map_err(|never| match never {}).boxed_unsync();
    let mut copy = Request::new(body);
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    copy.headers_mut().clone_from(request.headers());
    *copy.version_mut() = request.version();
    copy
}

fn authority(request: &Request<HttpBody>) -> Result<Authority, NetworkError> {
    if let Some(authority) = request.uri().authority() {
        return Ok(authority.clone());
    }
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    host.and_then(|host| host.parse().ok())
        .ok_or_else(|| NetworkError::Other("the request names no authority to send it to".to_owned()))
}

fn rebase(uri: &Uri, scheme: Scheme, authority: &str) -> Result<Uri, NetworkError> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    Uri::builder()
        .scheme(scheme)
        .authority(authority)
        .path_and_query(path)
        .build()
        .map_err(|error| NetworkError::Other(error.to_string()))
}

fn finish(
    endpoint: SocketAddr,
    result: Result<Response<hyper::body::Incoming>, hyper_util::client::legacy::Error>,
) -> Result<Response<HttpBody>, NetworkError> {
    match result {
        Ok(response) => Ok(response.map(|body| {
            body.map_err(|error| NetworkError::Other(format!("the response was cut off: {error}")))
                .boxed_unsync()
        })),
        Err(error) => Err(failure(endpoint, &error)),
    }
}

fn failure(endpoint: SocketAddr, error: &hyper_util::client::legacy::Error) -> NetworkError {
    let text = format!("{endpoint}: {}", reason(error));
    match tls_error(error) {
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => {
            NetworkError::Certificate(text)
        }
        Some(_) => NetworkError::Tls(text),
        None if !error.is_connect() => NetworkError::Other(text),
        None if is_timeout(error) => NetworkError::TimedOut(text),
        None => NetworkError::Refused(text),
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| <dyn Error>::source(*error))
}

/// Finds the TLS error in a chain. An I/O error hides the error that it wraps, and reports that error's source as its
/// own.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    causes(error).find_map(|cause| {
        let mut inner = Some(cause);
        while let Some(error) = inner.and_then(|inner| inner.downcast_ref::<io::Error>()) {
            inner = error.get_ref().map(|inner| inner as &(dyn Error + 'static));
        }
        inner?.downcast_ref()
    })
}

fn is_timeout(error: &(dyn Error + 'static)) -> bool {
    let io = |cause: &(dyn Error + 'static)| cause.downcast_ref::<io::Error>().map(io::Error::kind);
    causes(error).filter_map(io).any(|kind| kind == io::ErrorKind::TimedOut)
}

/// The innermost cause: the outer ones only repeat that a request failed.
fn reason(error: &(dyn Error + 'static)) -> String {
    causes(error).last().map(ToString::to_string).unwrap_or_default()
}

/// TLS settings with the host's trusted CAs, which are read once.
fn public_tls() -> Result<ClientConfig, String> {
    use hyper_rustls::ConfigBuilderExt;
    let builder =
        naru_trust::tls_builder().with_native_roots().map_err(|error| format!("no trusted CAs: {error}"))?;
    Ok(builder.with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(headers: &[(&str, &str)], expected: bool) {
        let mut request = Request::post("http://back/");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = http_body_util::Empty::new().map_err(|never| match never {}).boxed_unsync();
        assert_eq!(needs_http2(&request.body(body).unwrap()), expected, "{headers:?}");
    }

    #[test]
    fn clients_of_many_endpoints_make_room_for_new_ones() {
        let outgoing = Outgoing::new(Arc::new(LocalContainers::new(naru_network::Network::new())));
        let kind =
            |port: u16| Kind { endpoint: (Ipv4Addr::LOCALHOST, port).into(), source: None, is_http2: true };
        for port in 1..=300 {
            outgoing.client(kind(port)).unwrap();
            outgoing.client(kind(1)).unwrap();
        }
        let clients = outgoing.clients.lock();
        assert_eq!(clients.len(), MAX_CLIENTS);
        assert!([1, 300].into_iter().all(|port| clients.contains_key(&kind(port))));
    }

    #[test]
    fn grpc_and_trailers_need_http_2() {
        check(&[("content-type", "application/grpc")], true);
        check(&[("content-type", "application/grpc+proto")], true);
        check(&[("te", "trailers")], true);
        check(&[("te", "gzip"), ("content-type", "application/json")], false);
        check(&[], false);
    }
}
