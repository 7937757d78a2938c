//! HTTP requests that guests send: passed on where the endpoint is a wasi:http container of this node and both pods
//! have shortcuts, else TCP.
//!
//! **Invariant:** containers share no connections, and NetworkPolicies are checked for every request. Not here: the lists of
//! allowed hosts, which the shim has checked against the request's own URL, whether or not it goes through a proxy.

mod connector; // Opens connections, also tunnels through a proxy.
mod errors; // Turns the client's errors into the guest's.
mod pool; // One client per destination.
mod proxy; // `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
mod trust; // The container's CAs.
mod url;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::pin,
    sync::Arc,
};

use http::{Request, Response, Uri, Version, uri::Authority};
use http_body_util::BodyExt as _;
use naru_connections::{BodyWith, real_address};
use naru_gateway::{Delivery, Resendable};
use naru_network::{ActiveRequest, Choice, EndpointWatch, Progress, Traffic};
use naru_records::{Arrival, Period};
use naru_wasi_shim::{ConnectDeadline, ConnectionAccount, HttpBody, NetworkError};
use naru_worker_protocol::{authority, complete_request};
use tokio::time::Instant;

use super::{
    local_containers::{LocalContainer, LocalContainers},
    pod_network::{PodNet, RoutedRequest},
    resolver,
    source::{Source, SourceKind},
};
use connector::{CONNECT_TIMEOUT, Connector};
use pool::{Pool, PoolKey};
use proxy::Proxy;
use url::{is_tls, port, with_authority};

pub(super) use proxy::Proxies;
pub(super) use trust::Trust;

/// The number of other endpoints that a request is sent to after the first.
const MAX_RETRIES: usize = 4;

/// The HTTP client of one container.
pub struct Outgoing {
    pub pod: PodNet,
    local_containers: Arc<LocalContainers>,
    proxies: Proxies,
    trust: Trust,
    pool: Pool,
    account: ConnectionAccount,
}

/// The server that a request is sent to.
struct Destination {
    endpoint: SocketAddr,
    /// The counter of the Service that the request is for.
    service: Option<Arc<Traffic>>,
    /// See [`RoutedRequest::has_canary`].
    has_canary: bool,
    watch: Option<EndpointWatch>,
    wake_up: Option<Period>,
    source: Source,
    /// The CAs for the certificate of the cluster's API. `None` for other destinations.
    api_ca_certs: Option<Arc<Vec<Vec<u8>>>>,
}

impl Outgoing {
    pub(super) fn new(
        pod: PodNet,
        namespace: &str,
        local_containers: Arc<LocalContainers>,
        proxies: Proxies,
        trust: Trust,
    ) -> Self {
        let account = ConnectionAccount::of_worker(namespace);
        Self { pod, local_containers, proxies, trust, pool: Pool::default(), account }
    }

    /// Sends a guest's request, and counts it among the pod's calls.
    pub async fn send(&self, request: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
        let (authority, is_tls, mut service) = (authority(&request)?, is_tls(request.uri()), None);
        let response = self.send_routed(request, &mut service).await;
        let host = || format!("{}:{}", authority.host(), port(&authority, is_tls));
        let is_success = response.as_ref().is_ok_and(|response| response.status().as_u16() < 500);
        self.pod.record_call(service.as_deref(), host, !is_success);
        response
    }

    /// Sends a request that the runtime makes on the pod's behalf.
    pub async fn send_uncounted(
        &self,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        self.send_routed(request, &mut None).await
    }

    /// Sends a probe to one pod of an application's Service. It goes to the pod's own address, where it is not counted.
    pub(super) async fn send_probe(
        &self,
        service: &str,
        mut request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let authority = complete_request(&mut request)?;
        let routed = destination(&self.pod, service, 80, &[]).await?;
        let to = Destination { service: None, watch: None, wake_up: None, ..routed };
        self.send_to(to, &authority, None, request, &Delivery::default()).await
    }

    /// Routes `count` imagined requests for a plain `http` URL. Returns their containers, and the Service that they count
    /// for, unless any of them would leave this node's wasi:http containers, or fail. A Service with a canary has none:
    /// so few requests cannot stand for its shares.
    pub(super) async fn local_destinations(
        &self,
        uri: &Uri,
        count: usize,
    ) -> Option<(Vec<Arc<dyn LocalContainer>>, Option<Arc<Traffic>>)> {
        let is_direct = self.pod.has_shortcuts() && matches!(self.proxies.choose(&self.pod, uri), Ok(None));
        let authority = uri.authority().filter(|_| is_direct)?;
        let (mut containers, mut service) = (Vec::new(), None);
        for _ in 0..count {
            let to = destination(&self.pod, authority.host(), port(authority, false), &[]).await.ok()?;
            containers.push(self.local_containers.get(to.endpoint).filter(|_| !to.has_canary)?);
            service = to.service;
        }
        Some((containers, service))
    }

    pub(super) fn close_idle_connections(&self) {
        self.pool.clear();
    }

    /// Closes the idle connections, and waits for the requests in flight on the others.
    pub(super) async fn drain(&self) {
        self.pool.drain().await;
    }

    /// Sets `service` to the Service that the request went to.
    async fn send_routed(
        &self,
        mut request: Request<HttpBody>,
        service: &mut Option<Arc<Traffic>>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let authority = complete_request(&mut request)?;
        let Some(proxy) = self.proxies.choose(&self.pod, request.uri())? else {
            return self.send_with_retries(&authority, None, request, service).await;
        };
        let authority = proxy.prepare(&mut request)?;
        // Boxed, so that all other requests stay small.
        let mut proxy_service = None;
        let sent =
            Box::pin(self.send_with_retries(&authority, Some(&proxy), request, &mut proxy_service)).await;
        sent.map_err(|error| proxy.explain(error))
    }

    async fn send_with_retries(
        &self,
        authority: &Authority,
        proxy: Option<&Proxy>,
        request: Request<HttpBody>,
        service: &mut Option<Arc<Traffic>>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let (host, port) = match proxy {
            Some(proxy) => proxy.address(),
            None => (authority.host(), port(authority, is_tls(request.uri()))),
        };
        let request = Resendable::with_errors(request, |text| NetworkError::Other(text.into()));
        loop {
            let (began, mut is_unsent) = (Instant::now(), true);
            let sent =
                self.try_endpoints((host, port), authority, proxy, &request, service, &mut is_unsent).await;
            // Each attempt has a fixed timeout, so that the next address gets its turn. A guest may allow more time.
            let deadline = request.parts.extensions.get::<ConnectDeadline>();
            let has_time = deadline.is_some_and(|deadline| !deadline.remaining().is_zero());
            let is_timeout =
                matches!(sent, Err(NetworkError::TimedOut(_))) && began.elapsed() >= CONNECT_TIMEOUT;
            if !(is_timeout && is_unsent && has_time) {
                return sent;
            }
        }
    }

    /// Tries each endpoint of the host once at most. Clears `is_unsent` if a failed attempt had a connection.
    async fn try_endpoints(
        &self,
        (host, port): (&str, u16),
        authority: &Authority,
        proxy: Option<&Proxy>,
        request: &Resendable<NetworkError>,
        service: &mut Option<Arc<Traffic>>,
        is_unsent: &mut bool,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let deadline = request.parts.extensions.get().copied();
        let (mut failed, mut last_error) = (Vec::new(), None);
        loop {
            let found =
                ConnectDeadline::limit(deadline, || false, pin!(destination(&self.pod, host, port, &failed)))
                    .await?;
            let destination = match found {
                Ok(destination) => destination,
                Err(error) => return Err(last_error.unwrap_or(error)),
            };
            let (endpoint, watch, delivery) =
                (destination.endpoint, destination.watch.clone(), Delivery::default());
            service.clone_from(&destination.service);
            let progress = || request.progress(&delivery);
            let is_connected = || !matches!(progress(), Progress::Unsent);
            let attempt = async {
                let sending = pin!(self.send_to(destination, authority, proxy, request.copy(), &delivery));
                match &watch {
                    Some(watch) => watch.wait(self.pod.address, &failed, progress, sending).await,
                    None => Some(sending.await),
                }
            };
            // The guest chooses this deadline, so missing it must not count against the endpoint.
            let outcome = ConnectDeadline::limit(deadline, is_connected, pin!(attempt)).await?;
            *is_unsent &= !is_connected();
            let (may_resend, error) = match outcome {
                Some(Err(error @ (NetworkError::Refused(_) | NetworkError::TimedOut(_)))) => {
                    if let Some(watch) = watch {
                        watch.report_refusal();
                    }
                    (request.is_whole(), error)
                }
                Some(Err(error @ NetworkError::Other(_))) => (
                    watch.is_some_and(|watch| watch.may_repeat(self.pod.address, &failed, progress())),
                    error,
                ),
                Some(response) => return response,
                None => {
                    self.pool.close(real_address(endpoint));
                    let text = format!("{endpoint}: {}", EndpointWatch::NO_RESPONSE);
                    // Guests take a timeout for one of connecting, and may then repeat any request.
                    match progress() {
                        Progress::Committed => (false, NetworkError::Other(text)),
                        Progress::Unsent | Progress::Repeatable => (true, NetworkError::TimedOut(text)),
                    }
                }
            };
            if !may_resend || failed.len() >= MAX_RETRIES {
                return Err(error);
            }
            tracing::debug!(%endpoint, %error, "a request leaves an endpoint");
            failed.push(endpoint);
            last_error = Some(error);
        }
    }

    /// Sends a request to one endpoint, and counts it if it was routed through a Service.
    async fn send_to(
        &self,
        to: Destination,
        authority: &Authority,
        proxy: Option<&Proxy>,
        mut request: Request<HttpBody>,
        delivery: &Delivery,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let Destination { endpoint, service, watch, wake_up, source, api_ca_certs, .. } = to;
        let is_tls = is_tls(request.uri());
        let has_shortcuts = self.pod.has_shortcuts();
        if let Some(container) = self.local_containers.get(endpoint).filter(|_| has_shortcuts && !is_tls) {
            // The container counts its pod's requests itself.
            let address = Some(SocketAddr::new(self.pod.address, 0));
            let arrival = Arrival { wake_up, ..Arrival::default() };
            delivery.set_sent(true);
            return container.handle_request(service.as_ref(), address, arrival, request).await;
        }
        let is_own = service.is_none() && endpoint.ip() == self.pod.address;
        let port_of_pod = is_own.then_some(endpoint.port());
        let active = service.map(|service| ActiveRequest::begin(self.pod.counters(service, endpoint)));
        let endpoint = real_address(endpoint);
        let key = PoolKey {
            endpoint,
            source: source.kind(),
            is_short_lived: !has_shortcuts
                || source.kind() != SourceKind::Node && self.pod.network.has_policies(),
            authority: authority.clone(),
            is_tls,
            is_http2_only: !is_tls && request.version() == Version::HTTP_2,
            api_ca_certs: api_ca_certs.filter(|_| is_tls && proxy.is_none()),
        };
        let client = match self.pool.get(&key) {
            Some(client) => client,
            None => {
                let tls = match &key.api_ca_certs {
                    Some(ca_certs) => trust::only(ca_certs),
                    None if is_tls => self.trust.settings().await.map_err(NetworkError::Certificate)?,
                    None => trust::only(&[]),
                };
                let (proxy, account, open) = (proxy.cloned(), self.account.clone(), self.pool.open());
                let tunnel = port_of_pod.and_then(|port| self.pod.tunnel_port(port));
                self.pool.insert(key, Connector { endpoint, source, tunnel, proxy, account, open }, tls)
            }
        };
        *request.uri_mut() = with_authority(request.uri(), authority.clone())?;
        delivery.follow(&mut request);
        let response = client.request(request).await.map_err(|error| errors::classify(endpoint, &error));
        if matches!(response, Err(NetworkError::LimitReached(_))) {
            // Idle connections to other endpoints must not keep the next request out, too.
            self.pool.clear();
        }
        let response = response?;
        if let Some(active) = &active {
            active.record_response(Some(response.status().as_u16()), None);
        }
        Ok(response.map(|body| match watch {
            Some(watch) => BodyWith::new(watch.body(body), active).map_err(cut_off).boxed_unsync(),
            None => BodyWith::new(body, active).map_err(cut_off).boxed_unsync(),
        }))
    }
}

fn cut_off(error: impl std::fmt::Display) -> NetworkError {
    NetworkError::Other(format!("the response was cut off: {error}"))
}

/// Resolves a request's destination, using the first routable address of its host name.
async fn destination(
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
        return Ok(Destination {
            endpoint,
            service: None,
            has_canary: false,
            watch: None,
            wake_up: None,
            source,
            api_ca_certs: None,
        });
    }
    let mut last_error = None;
    let mut addresses = resolver::resolve(pod, host).await?;
    if !pod.has_shortcuts() {
        // The host's resolver may prefer IPv6, for which the pod's network namespace may have no route.
        addresses.sort_by_key(IpAddr::is_ipv6);
    }
    for address in addresses {
        match pod.route(SocketAddr::new(address, port), failed).await {
            Ok(RoutedRequest { choice, .. }) if failed.contains(&choice.endpoint) => {}
            Ok(RoutedRequest { choice: Choice { endpoint, wake_up }, service, watch, has_canary }) => {
                return Ok(Destination {
                    endpoint,
                    service,
                    has_canary,
                    watch,
                    wake_up,
                    source: Source::of(pod, endpoint),
                    api_ca_certs: pod.network.api_ca_certs(address),
                });
            }
            Err(error) => _ = last_error.get_or_insert(error),
        }
    }
    Err(last_error.unwrap_or_else(|| NetworkError::NoSuchName(host.to_owned())))
}

fn is_localhost(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || matches!(host, "127.0.0.1" | "[::1]")
}
