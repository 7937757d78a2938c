//! Requests to endpoints of Services: a function call where the endpoint is a container of this process, else a connection,
//! which is kept for the next requests.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header, uri::Scheme};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioIo,
};
use naru_connections::{BodyWith, real_address};
use naru_error_chain::root_cause;
use naru_network::{ActiveRequest, Choice, EndpointWatch, Frontend, Network, Progress, Protocol, Traffic};
use naru_records::{CLIENT_HEADER, is_grpc, set_client_header};
use naru_routing::{BackendService, BackendTls};
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tower::Service;

use super::{
    Body, BoxError, LocalServices, NoResponse, ResponseFuture,
    backend_stream::{self, CONNECT_TIMEOUT, KEEPALIVE},
    backend_tls::{self, GatewayCertificate},
    pool::{IDLE_TIMEOUT, MAX_IDLE, Pool},
    resend::{BODY_TIMEOUT, Delivery, Resendable},
    trace::RequestTrace,
};

/// The maximum number of HTTP/2 or TLS endpoints with pooled connections.
const MAX_CLIENTS: usize = 1024;
/// The maximum number of endpoints to try per request.
const MAX_TRIES: usize = 5;

#[derive(Debug)]
pub enum BackendError {
    /// The Service has no endpoint that takes the request, which may be sent again.
    NoEndpoint(String),
    /// An endpoint accepted the request, but did not respond.
    Failed(String),
}

pub struct Backends {
    network: Network,
    local: Arc<dyn LocalServices>,
    pool: Arc<Pool>,
    /// The client for requests that upgrade their connection.
    plain: Client<HttpConnector, Body>,
    /// Locked for a look-up, never over `.await`.
    clients: Mutex<HashMap<Kind, UsedClient>>,
}

/// A connection to an endpoint that has left HTTP, or never spoke it. It counts as one request.
pub struct BackendSession {
    pub watch: EndpointWatch,
    _active: ActiveRequest,
}

/// A client, and when it was used last.
type UsedClient = (Client<HttpsConnector<To>, Body>, Instant);

/// The key of requests that can share connections.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Kind {
    endpoint: SocketAddr,
    is_http2: bool,
    tls: Option<BackendTls>,
    certificate: Option<GatewayCertificate>,
}

impl Backends {
    pub fn new(network: Network, local: Arc<dyn LocalServices>) -> Self {
        let plain = naru_http_client::proxy_builder(IDLE_TIMEOUT, MAX_IDLE).build(connector());
        let pool = Arc::new(Pool::new(network.clone()));
        Self { network, local, pool, plain, clients: Mutex::default() }
    }

    fn port(&self, service: &BackendService) -> Option<Arc<Frontend>> {
        self.network.service_port(&service.key.namespace, &service.key.name, service.port, Protocol::Tcp)
    }

    /// Whether the Service has an endpoint, or wakes up for a request.
    pub fn accepts(&self, service: &BackendService) -> bool {
        self.port(service).is_some_and(|port| port.accepts())
    }

    /// Connects to one endpoint after the other, until one accepts. If the Service is scaled to zero, waits until it wakes.
    pub async fn connect(
        &self,
        service: &BackendService,
        client: IpAddr,
    ) -> Option<(TcpStream, BackendSession)> {
        let port = self.port(service)?;
        let mut failed = Vec::new();
        while failed.len() < MAX_TRIES {
            let endpoint = self.network.choose_checked(&port, client, &failed).await?.endpoint;
            let watch = self.network.watch(&port, endpoint);
            let connected = {
                let connecting = pin!(backend_stream::connect(endpoint));
                watch.wait(client, &failed, || Progress::Unsent, connecting).await
            };
            match connected.unwrap_or_else(|| Err(EndpointWatch::NO_RESPONSE.into())) {
                Ok(stream) => {
                    return Some((
                        stream,
                        BackendSession { watch, _active: self.begin(endpoint, port.traffic()) },
                    ));
                }
                Err(reason) => tracing::debug!(%endpoint, reason, "an endpoint refuses a connection"),
            }
            watch.report_refusal();
            failed.push(endpoint);
        }
        None
    }

    /// Sends a request to one endpoint after the other, until one responds or the request must not be sent again. If the
    /// Service is scaled to zero, waits until it wakes. A mirrored request has no `trace`.
    pub async fn send(
        &self,
        service: &BackendService,
        client_address: SocketAddr,
        trace: Option<&RequestTrace<'_>>,
        request: &mut Resendable,
    ) -> Result<Response<Body>, BackendError> {
        let client = client_address.ip();
        let no_port =
            || BackendError::NoEndpoint(format!("the Service or its port {} does not exist", service.port));
        let port = self.port(service).ok_or_else(no_port)?;
        let needs_connection = service.tls.is_some() || request.parts.headers.contains_key(header::UPGRADE);
        let is_callable = |endpoint: SocketAddr| !needs_connection && self.local.serves(endpoint);
        let (mut failed, mut last_error) = (Vec::new(), None);
        while failed.len() < MAX_TRIES
            && let Some(Choice { endpoint, wake_up }) =
                self.network.choose_nearby(&port, client, &failed, is_callable).await
        {
            if let (Some(trace), Some(wake_up)) = (trace, wake_up) {
                trace.wake_up.get_or_init(|| wake_up);
            }
            let (watch, delivery) = (self.network.watch(&port, endpoint), Delivery::default());
            let local = if is_callable(endpoint) {
                self.call_locally(endpoint, port.traffic(), client_address, trace, request)
            } else {
                None
            };
            let pending = port.count_request(endpoint, local.is_some());
            // Workers do not speak TLS.
            if local.is_none()
                && service.tls.is_none()
                && let Some(token) =
                    self.network.endpoint_token(&service.key.namespace, &service.key.name, &port, endpoint)
            {
                set_client_header(&mut request.parts.headers, &token, client_address);
            }
            let progress = || request.progress(&delivery);
            let outcome = {
                let sending = pin!(async {
                    match local {
                        Some(response) => {
                            delivery.set_sent(true);
                            response.await
                        }
                        None => {
                            self.send_to(&watch, service, port.traffic(), trace, request, &delivery).await
                        }
                    }
                });
                watch.wait(client, &failed, progress, sending).await
            };
            let (may_resend, reason) = match outcome {
                // A replica that knows the length has done its work. One that streams is still busy.
                Some(Ok(response)) if response.body().size_hint().exact().is_some() => return Ok(response),
                Some(Ok(response)) => {
                    return Ok(response.map(|body| BodyWith::new(body, pending).boxed_unsync()));
                }
                Some(Err(NoResponse { is_refused: true, reason })) => {
                    watch.report_refusal();
                    (request.is_whole(), reason)
                }
                Some(Err(NoResponse { reason, .. })) => {
                    (watch.may_repeat(client, &failed, progress()), reason)
                }
                None => {
                    self.close_connections(endpoint);
                    (progress() != Progress::Committed, EndpointWatch::NO_RESPONSE.to_owned())
                }
            };
            if !may_resend {
                return Err(BackendError::Failed(format!("{endpoint}: {reason}")));
            }
            tracing::debug!(%endpoint, reason, "a request leaves an endpoint");
            last_error = Some(format!("{endpoint}: {reason}"));
            request.parts.headers.remove(CLIENT_HEADER); // The next endpoint must not learn this one's token.
            failed.push(endpoint);
        }
        Err(BackendError::NoEndpoint(last_error.unwrap_or_else(|| match port.asleep() {
            Some(_) => {
                "no pod became ready in time after the wake-up, or too many requests wait for one".into()
            }
            None => "the Service has no ready pod".into(),
        })))
    }

    /// Passes a request to a container of this process. `None` if that has just stopped.
    fn call_locally(
        &self,
        endpoint: SocketAddr,
        traffic: &Arc<Traffic>,
        client: SocketAddr,
        trace: Option<&RequestTrace<'_>>,
        request: &Resendable,
    ) -> Option<ResponseFuture> {
        // The local server may stop at this moment, which counts as a refused connection, as for any other endpoint.
        let arrival = trace.map(RequestTrace::arrival).unwrap_or_default();
        self.local.call(endpoint, traffic, client, arrival, request.copy()).ok()
    }

    /// Sends a request to one endpoint: over a pooled connection, or with a client for TLS, HTTP/2 and upgrades.
    async fn send_to(
        &self,
        watch: &EndpointWatch,
        service: &BackendService,
        traffic: &Arc<Traffic>,
        trace: Option<&RequestTrace<'_>>,
        request: &Resendable,
        delivery: &Delivery,
    ) -> Result<Response<Body>, NoResponse> {
        let endpoint = watch.endpoint();
        let is_upgrade = request.parts.headers.contains_key(header::UPGRADE);
        let is_http2 = (service.is_http2 || is_grpc(&request.parts.headers)) && !is_upgrade;
        let (active, route) = (self.begin(endpoint, traffic), trace.map(RequestTrace::route));
        active.expect_response();
        if !is_upgrade && !is_http2 && service.tls.is_none() {
            let response = self.pool.send(endpoint, request, delivery).await?;
            active.record_response(Some(response.status().as_u16()), route);
            return Ok(response.map(|body| BodyWith::new(watch.body(body), active).boxed_unsync()));
        }
        let mut request = request.copy();
        delivery.follow(&mut request);
        // Boxed, so that all other requests stay small.
        let mut response =
            Box::pin(self.send_by_client(real_address(endpoint), service, is_http2, request)).await?;
        active.record_response(Some(response.status().as_u16()), route);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // The request lasts until the connection closes.
            response
                .extensions_mut()
                .insert(Arc::new(BackendSession { watch: watch.clone(), _active: active }));
            return Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()));
        }
        Ok(response.map(|body| BodyWith::new(watch.body(body), active).boxed_unsync()))
    }

    /// Closes the pooled connections to an endpoint. Requests in flight keep theirs.
    fn close_connections(&self, endpoint: SocketAddr) {
        self.pool.close(endpoint);
        self.clients.lock().retain(|kind, _| kind.endpoint != real_address(endpoint));
    }

    async fn send_by_client(
        &self,
        endpoint: SocketAddr,
        service: &BackendService,
        is_http2: bool,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, NoResponse> {
        let response = if is_http2 || service.tls.is_some() {
            let certificate = request.extensions_mut().remove().filter(|_| service.tls.is_some());
            let client = self.client(Kind { endpoint, is_http2, tls: service.tls.clone(), certificate });
            let client = client.map_err(NoResponse::failed)?;
            let scheme = if service.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
            let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
            let authority = host.map_or_else(|| endpoint.to_string(), str::to_owned);
            *request.uri_mut() = rebase(request.uri(), scheme, &authority).map_err(NoResponse::failed)?;
            *request.version_mut() = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
            if !is_http2 {
                name_encoding(&mut request);
            }
            client.request(request).await
        } else {
            *request.uri_mut() =
                rebase(request.uri(), Scheme::HTTP, &endpoint.to_string()).map_err(NoResponse::failed)?;
            *request.version_mut() = Version::HTTP_11;
            name_encoding(&mut request);
            self.plain.request(request).await
        };
        response.map_err(|error| NoResponse { is_refused: error.is_connect(), reason: root_cause(&error) })
    }

    /// Counts a request or connection to an endpoint of another process, for its autoscaler and for its Service.
    fn begin(&self, endpoint: SocketAddr, service: &Arc<Traffic>) -> ActiveRequest {
        ActiveRequest::begin(self.network.counters(service, endpoint))
    }

    /// The client for this kind of request. A new client evicts the least recently used one.
    fn client(&self, kind: Kind) -> Result<Client<HttpsConnector<To>, Body>, String> {
        let mut clients = self.clients.lock();
        let now = Instant::now();
        if let Some((client, used)) = clients.get_mut(&kind) {
            *used = now;
            return Ok(client.clone());
        }
        if clients.len() >= MAX_CLIENTS
            && let Some(oldest) =
                clients.iter().min_by_key(|(_, (_, used))| *used).map(|(kind, _)| kind.clone())
        {
            clients.remove(&oldest);
        }
        let config = backend_tls::config(kind.tls.as_ref(), kind.certificate.as_ref())?;
        let builder = HttpsConnectorBuilder::new().with_tls_config(config).https_or_http();
        let name = kind.tls.as_ref().map_or("localhost", |tls| &tls.hostname).to_owned();
        let name = ServerName::try_from(name).map_err(|error| error.to_string())?;
        let builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
        let to = To {
            endpoint: rebase(&Uri::default(), Scheme::HTTP, &kind.endpoint.to_string())?,
            connector: connector(),
        };
        let connector = if kind.is_http2 {
            builder.enable_http2().wrap_connector(to)
        } else {
            builder.enable_http1().wrap_connector(to)
        };
        let client: Client<_, Body> = naru_http_client::proxy_builder(IDLE_TIMEOUT, MAX_IDLE)
            .http2_only(kind.is_http2)
            .build(connector);
        clients.insert(kind, (client.clone(), now));
        Ok(client)
    }
}

/// Connects to one endpoint, whatever host the request names.
#[derive(Clone)]
struct To {
    endpoint: Uri,
    connector: HttpConnector,
}

impl Service<Uri> for To {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.connector.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        self.connector.call(self.endpoint.clone()).map_err(Into::into).boxed()
    }
}

/// Makes `Content-Length` and `Transfer-Encoding` match the body. Otherwise the HTTP client would omit the body of a
/// `GET` that is not chunked, and a backend would read the next request as a declared but missing body.
pub fn name_encoding(request: &mut Request<Body>) {
    if request.body().is_end_stream() {
        if let Some(length) = request.headers_mut().get_mut(header::CONTENT_LENGTH) {
            *length = HeaderValue::from_static("0");
        }
    } else if request.body().size_hint().exact().is_none() {
        request.headers_mut().insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
}

fn rebase(uri: &Uri, scheme: Scheme, authority: &str) -> Result<Uri, String> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let built = Uri::builder().scheme(scheme).authority(authority).path_and_query(path).build();
    built.map_err(|error| error.to_string())
}

fn connector() -> HttpConnector {
    let mut connector = naru_http_client::tcp_connector(Some(CONNECT_TIMEOUT));
    // The kernel closes the connection if the endpoint reads nothing for this long.
    connector.set_tcp_user_timeout(Some(BODY_TIMEOUT));
    connector.set_keepalive(Some(KEEPALIVE));
    connector.set_keepalive_interval(Some(KEEPALIVE));

    connector
}
