//! One request: finds its route, changes it as the route says, and forwards it.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc9110#section-7.6>

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header, request::Parts};
use http_body::Body as _;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use naru_connections::BodyWith;
use naru_network::ActiveRequest;
use naru_records::{MAX_MESSAGE_HEADER, REQUEST_ID, TraceId, failure_response, is_grpc, is_reserved_path};
use naru_routing::{Retry, entrance};
use naru_shares::Permit;
use naru_tasks::event_loops;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    Body, BoxError, Gateways,
    access_log::{AccessLog, Record},
    backend::{BackendError, BackendSession},
    backend_tls::GatewayCertificate,
    changes::{Changes, Origin, Seen, empty, full, is_preflight},
    client_limits::ClientPermit,
    compression::Negotiation,
    connection::{Client, MAX_HEADERS},
    cookies,
    headers::{correct_length, prepare, remove_connection_headers, upgrade_of},
    login::{self, Denial, Identity, Visit},
    metering::metered,
    paths::{MatchBudget, MatchedPath},
    plain_path::{after_host, folded, has_dot_elements, plain},
    recording::Recording,
    relay::relay,
    resend::Resendable,
    router::Rule,
    shares::RequestPermit,
    stalled_streams,
    time_limits::TimeLimits,
    trace::RequestTrace,
    trusted_proxies::ForwardedUrl,
};

/// The maximum number of attempts at a request, whatever its route says.
const MAX_ATTEMPTS: u32 = 10;

/// An error response from the gateway itself. The client may see its text; details go to [`RequestTrace::set_reason`].
#[derive(Clone, Copy)]
struct RouteError(StatusCode, &'static str);

impl RouteError {
    fn response(self, id: TraceId) -> Response<Body> {
        let mut response = failure_response(self.0, self.1, id).map(|text| full(&text.into()));
        if self.0 == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

const LATE: RouteError = RouteError(StatusCode::GATEWAY_TIMEOUT, "the backend does not respond in time");
const DOTS: RouteError = RouteError(StatusCode::BAD_REQUEST, "the path has elements of dots");
const RESERVED: RouteError = RouteError(StatusCode::NOT_FOUND, "paths below /.naru are only for queues");
const INVALID_BODY: RouteError =
    RouteError(StatusCode::BAD_REQUEST, "the request's body is invalid or incomplete");
const NOT_LOCAL: RouteError = RouteError(
    StatusCode::NOT_FOUND,
    "names under .localhost are served only to clients on the cluster's own host",
);
const CLOSED: RouteError = RouteError(
    StatusCode::SERVICE_UNAVAILABLE,
    "the route has an access rule that this gateway cannot enforce, or its namespace has too many routes",
);
const NO_VERDICT: RouteError = RouteError(StatusCode::SERVICE_UNAVAILABLE, "the login service does not work");
const TOO_LARGE: RouteError = RouteError(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large");
const TOO_COSTLY: RouteError = RouteError(
    StatusCode::BAD_REQUEST,
    "the path, query or a header is too long for the matches of the routes",
);
const TOO_MANY_SOCKETS: RouteError = RouteError(
    StatusCode::SERVICE_UNAVAILABLE,
    "the route's namespace has its share of this node's WebSockets",
);
const OVER_SHARE: RouteError = RouteError(
    StatusCode::SERVICE_UNAVAILABLE,
    "the route's namespace has its share of this node's gateway connections or requests",
);

/// Counts a request for its route and its namespace.
pub struct InFlight {
    request: ActiveRequest,
    _client_permit: Option<ClientPermit>,
    /// `None` if the namespace has its share, and after an upgrade. Locked for single statements.
    permit: Mutex<Option<RequestPermit>>,
}

/// A request that has matched a rule.
struct Exchange<'a> {
    gateways: &'a Gateways,
    client: &'a Client,
    rule: &'a Rule,
    /// The rule for the [folded] path, if that is another one that does not admit everybody. Its logins apply, too.
    guard: Option<&'a Rule>,
    matched: &'a MatchedPath,
    seen: Seen<'a>,
    /// The host that a trusted proxy has named.
    forwarded_host: Option<&'a HeaderValue>,
    active: &'a Arc<InFlight>,
    trace: &'a RequestTrace<'a>,
    certificate: Option<GatewayCertificate>,
}

/// A response body that keeps the request counted as active for its route.
type Counted = BodyWith<Body, Option<Arc<InFlight>>>;

/// Handles a request: returns the response of its route's backend, or an error response.
pub async fn handle(gateways: &Gateways, client: &Client, request: Request<Incoming>) -> Response<Counted> {
    let shared = &gateways.shared;
    let (is_logged, named, forwarded) = shared
        .router
        .load()
        .port(client.node_port)
        .map(|port| {
            let named = port.proxies.named_client(client.address.ip(), request.headers());
            let named = named.map(|address| Box::new(client.proxied_for(address, gateways)));
            (port.options.logs_requests, named, port.proxies.named_url(client.address.ip(), &request))
        })
        .unwrap_or_default();
    let client = named.as_deref().unwrap_or(client);
    let mut record = is_logged.then(|| Record::new(client, &request));
    let response = route(gateways, client, &forwarded, request, record.as_mut())
        .await
        .unwrap_or_else(|error| error.response(TraceId::random()).map(|body| BodyWith::new(body, None)));
    match record {
        Some(record) => {
            let response = response.map(|body| body.boxed_unsync());
            let response = AccessLog::follow(&shared.access_log, record, response);
            response.map(|body| BodyWith::new(body, None))
        }
        None => response,
    }
}

/// Finds the request's route, and counts the request for it.
async fn route(
    gateways: &Gateways,
    client: &Client,
    forwarded: &ForwardedUrl,
    mut request: Request<Incoming>,
    record: Option<&mut Record>,
) -> Result<Response<Counted>, RouteError> {
    if is_reserved_path(request.uri().path()) {
        return Err(RESERVED);
    }
    let host = host_of(&request)?;
    if !client.is_local && entrance::is_local(&host) {
        return Err(NOT_LOCAL);
    }
    let uri = request.uri().clone();
    let (rule, guard, matched, seen, certificate) = {
        let router = gateways.shared.router.load();
        let not_found = || RouteError(StatusCode::NOT_FOUND, "no route for this host and path");
        let port = router.port(client.node_port).ok_or_else(not_found)?;
        let listener = port.listener(&host).ok_or_else(not_found)?;
        if !port.admits(client, listener) {
            return Err(RouteError(StatusCode::MISDIRECTED_REQUEST, "this request needs a new connection"));
        }
        let is_tls = forwarded.is_tls.unwrap_or(port.is_tls);
        let seen = Seen { host: &host, uri: &uri, port: forwarded.port.unwrap_or(port.number), is_tls };
        if let Some(response) =
            router.respond_for_https(port, listener, seen, &request, &gateways.shared.network)
        {
            return Ok(response.map(|body| BodyWith::new(body, None)));
        }
        let listener = if is_tls { router.listener_for_https(listener) } else { listener };
        let budget = MatchBudget::default();
        let find = |path: &str| listener.find(&host, path, &request, &budget);
        let found = find(request.uri().path());
        let other = plain(request.uri().path()).and_then(|path| find(&path));
        let guard = folded(request.uri().path()).and_then(|path| find(&path));
        let hidden = after_host(request.uri().path()).and_then(|path| find(&path));
        if budget.is_exceeded() {
            return Err(TOO_COSTLY);
        }
        let (rule, matched) = found.ok_or_else(not_found)?;
        let is_guard = |other: &&Arc<Rule>| {
            (other.is_closed || !other.logins.is_empty())
                && other.namespace == rule.namespace
                && !Arc::ptr_eq(other, rule)
        };
        if other.is_some_and(|(other, _)| !Arc::ptr_eq(other, rule))
            || hidden.is_some_and(|(other, _)| is_guard(&other))
        {
            return Err(RouteError(StatusCode::BAD_REQUEST, "the path has another route once it is decoded"));
        }
        let guard = guard.map(|(guard, _)| guard).filter(is_guard);
        (Arc::clone(rule), guard.cloned(), matched, seen, port.backend_certificate.clone())
    };
    let counters = gateways.shared.routes.of(&rule.route);
    let (tracer, name) = (gateways.shared.network.telemetry().gateway_tracer(), counters.name().cloned());
    let trace = RequestTrace::begin(tracer, name.unwrap_or_default(), request.headers_mut());
    let admitted = rule.limiter.admit(client.address.ip());
    let exceeded = admitted.as_ref().err().copied();
    let permit = admit(&rule, client);
    let has_share = permit.is_some();
    // A tenant does not pay for a flood that its limits keep out.
    let meter = rule.meter.as_ref().filter(|_| has_share && exceeded.is_none());
    if let Some(meter) = meter {
        meter.add_request();
    }
    let active = Arc::new(InFlight {
        request: ActiveRequest::begin([counters]),
        _client_permit: admitted.unwrap_or_default(),
        permit: Mutex::new(permit),
    });
    let exchange = Exchange {
        gateways,
        client,
        rule: &rule,
        guard: guard.as_deref(),
        matched: &matched,
        seen,
        forwarded_host: forwarded.host.as_ref(),
        active: &active,
        trace: &trace,
        certificate,
    };
    let (method, version) = (request.method().clone(), request.version());
    let is_grpc_call = rule.is_grpc && is_grpc(request.headers());
    let response = if let Some(limit) = exceeded {
        Err(RouteError(StatusCode::TOO_MANY_REQUESTS, limit.text()))
    } else if has_share {
        exchange.follow(request).await
    } else {
        Err(OVER_SHARE)
    };
    let status = response.as_ref().map_or_else(|rejection| rejection.0, Response::status);
    active.request.record_response(Some(status.as_u16()), None);
    trace.status.get_or_init(|| status.as_u16());
    let mut response = response.unwrap_or_else(|error| {
        if (exceeded.is_some() || status == TOO_LARGE.0) && rule.limiter.may_report() {
            trace.set_reason(format!(
                "{} exceeds a limit of {}",
                client.address.ip().to_canonical(),
                rule.route
            ));
            trace.report_failure(gateways.shared.network.telemetry(), &rule, &method, uri.path(), error.1);
        }
        if !status.is_server_error() {
            return error.response(trace.id());
        }
        trace.report_failure(gateways.shared.network.telemetry(), &rule, &method, uri.path(), error.1);
        if is_grpc_call { grpc_unavailable(error.1, trace.id()) } else { error.response(trace.id()) }
    });
    if exchange.drop_shared_cookies(response.headers_mut()) && rule.limiter.may_report() {
        trace.report_failure(
            gateways.shared.network.telemetry(),
            &rule,
            &method,
            uri.path(),
            cookies::DROPPED,
        );
    }
    if let Some(limit) = exceeded {
        response.headers_mut().insert(header::RETRY_AFTER, limit.retry_after_seconds().into());
    }
    if let Some(record) = record {
        record.set_route(&rule.route);
    }
    if let Some(meter) = meter {
        response = metered(response, meter);
    }
    if version == Version::HTTP_2 {
        response = response.map(|body| stalled_streams::watch(body, &rule.shares.stalled_streams));
    }
    Ok(response.map(|body| BodyWith::new(body, Some(active))))
}

/// `None` if the route's namespace has its share.
fn admit(rule: &Rule, client: &Client) -> Option<RequestPermit> {
    let admitted = rule.shares.admit(&client.permits);
    admitted.inspect_err(|error| tracing::debug!(route = rule.route, %error, "a client is refused")).ok()
}

/// A gRPC response that consists of its status. Clients would report the HTTP status 500 as `UNKNOWN`.
fn grpc_unavailable(message: &'static str, id: TraceId) -> Response<Body> {
    const UNAVAILABLE: &str = "14";
    let mut response = empty(StatusCode::OK);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert("grpc-status", HeaderValue::from_static(UNAVAILABLE));
    headers.insert("grpc-message", HeaderValue::from_static(message));
    headers.insert(REQUEST_ID, HeaderValue::try_from(id.to_string()).expect("digits"));
    response
}

impl Exchange<'_> {
    /// Handles the request as the rule says.
    async fn follow(&self, request: Request<Incoming>) -> Result<Response<Body>, RouteError> {
        let (rule, address) = (self.rule, self.address().ip());
        if rule.is_closed || self.guard.is_some_and(|guard| guard.is_closed) {
            return Err(CLOSED);
        }
        if rule
            .source_ranges
            .as_ref()
            .is_some_and(|ranges| !ranges.iter().any(|range| range.contains(&address)))
        {
            return Err(RouteError(StatusCode::FORBIDDEN, "this address may not use the route"));
        }
        let (mut parts, body) = request.into_parts();
        let origin = Origin::of(&parts.headers).filter(|_| !is_preflight(&parts));
        for rule in self.rules() {
            login::remove_forged(&mut parts.headers, &rule.identity_headers);
        }
        let mut identity = None;
        // A preflight request has no credentials. With CORS, it gets to no backend either.
        if self.rules().any(|rule| !rule.logins.is_empty())
            && !(rule.changes.has_cors() && is_preflight(&parts))
        {
            // Boxed, so that all other requests stay small.
            match Box::pin(self.log_in(&parts)).await {
                Ok(found) => identity = Some(found),
                Err(Denial::Unavailable(reason)) => {
                    self.trace.set_reason(reason);
                    return Err(NO_VERDICT);
                }
                Err(Denial::Response(mut response)) => {
                    remove_connection_headers(response.headers_mut());
                    correct_length(&mut response, parts.method == Method::HEAD);
                    rule.changes.change_response(origin.as_ref(), response.headers_mut());
                    *response.version_mut() = Version::HTTP_11;
                    return Ok(*response);
                }
            }
        }
        if let Some(mut response) = rule.changes.direct_response(&parts, self.matched, self.seen) {
            rule.changes.change_response(origin.as_ref(), response.headers_mut());
            return Ok(response);
        }
        let limits = TimeLimits::from_now(rule.timeout, None);
        let is_head = parts.method == Method::HEAD;
        let compression = rule.is_compressed.then(|| Negotiation::begin(&mut parts));
        let forwarding = self.forward(parts, body, identity.as_deref());
        let (mut response, target) = match limits {
            Some(limits) => {
                let (response, target) = limits.wait(forwarding).await.ok_or(LATE)??;
                (limits.limit_body(response), target)
            }
            None => forwarding.await?,
        };
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            remove_connection_headers(response.headers_mut());
            correct_length(&mut response, is_head);
        }
        rule.backends[target].changes.change_response(origin.as_ref(), response.headers_mut());
        rule.changes.change_response(origin.as_ref(), response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        for (name, cookie) in identity.iter().flat_map(|identity| &identity.cookies) {
            response.headers_mut().append(name, cookie.clone());
        }
        Ok(match compression {
            Some(compression) => compression.finish(response, &rule.shares.encoders),
            None => response,
        })
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.guard.into_iter().chain([self.rule])
    }

    async fn log_in(&self, parts: &Parts) -> Result<Box<Identity>, Denial> {
        let mut request = parts.clone();
        request.extensions.clear();
        if let Some(certificate) = &self.certificate {
            request.extensions.insert(certificate.clone());
        }
        prepare(&mut request, self.client, self.seen, self.forwarded_host, None);
        let (gateways, node_port) = (self.gateways, self.client.node_port);
        let visit = Visit { gateways, node_port, client: self.address(), host: self.seen.host, request };
        let mut identity = Box::default();
        for rule in self.rules() {
            visit.pass(rule, &mut identity).await?;
        }
        Ok(identity)
    }

    /// Returns whether a cookie was dropped. The listener is looked up again, so that no request keeps an old table in memory.
    fn drop_shared_cookies(&self, headers: &mut HeaderMap) -> bool {
        if !headers.contains_key(header::SET_COOKIE) {
            return false;
        }
        let router = self.gateways.shared.router.load();
        let listener = router.port(self.client.node_port).and_then(|port| port.listener(self.seen.host));
        let (domains, namespace) =
            (listener.map(|listener| &listener.host_rules.domains), &self.rule.namespace);
        domains.is_none_or(|domains| domains.is_tenant(namespace))
            && cookies::drop_shared(headers, domains, namespace)
    }

    /// Returns the response, and the index of the backend that sent it.
    async fn forward(
        &self,
        mut parts: Parts,
        body: Incoming,
        identity: Option<&Identity>,
    ) -> Result<(Response<Body>, usize), RouteError> {
        let rule = self.rule;
        if rule.backends.is_empty() {
            return Err(RouteError(StatusCode::INTERNAL_SERVER_ERROR, "the route has no backend"));
        }
        if rule.max_body_bytes.is_some_and(|max| body.size_hint().lower() > max) {
            return Err(TOO_LARGE);
        }
        let upgrade = upgrade_of(&parts);
        let client_upgrade = upgrade.as_ref().and_then(|_| parts.extensions.remove::<OnUpgrade>());
        let socket_permit = upgrade.as_ref().map(|_| rule.shares.sockets.try_take(1));
        let client_upgrade = client_upgrade.zip(socket_permit.transpose().map_err(|_| TOO_MANY_SOCKETS)?);
        parts.extensions.clear();
        if let Some(certificate) = &self.certificate {
            parts.extensions.insert(certificate.clone());
        }
        prepare(&mut parts, self.client, self.seen, self.forwarded_host, upgrade);
        // Only now, since the visitor's `Connection` could name them for removal.
        if let Some(identity) = identity {
            identity.add_to(&mut parts.headers);
        }
        if let Some(max) = rule.max_body_bytes.filter(|_| client_upgrade.is_some()) {
            parts.headers.insert(MAX_MESSAGE_HEADER, max.into());
        }
        let (body, fault) = watched(body, rule.max_body_bytes);
        let body = self.change(&rule.changes, &mut parts, body)?;
        let outcome = match &rule.retry {
            // Boxed, so that all other requests stay small.
            Some(retry) => Box::pin(self.attempts(retry, parts, body)).await,
            None => self.attempt(parts, body).await,
        };
        // A backend may respond to a body that was cut off, but it does not know why that happened.
        let (mut response, target) = fault.and_then(|fault| fault.get().copied()).map_or(outcome, Err)?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let unsolicited = RouteError(
                StatusCode::BAD_GATEWAY,
                "the backend changes the protocol without an upgrade request",
            );
            self.join_upgraded(client_upgrade.ok_or(unsolicited)?, &mut response);
        }
        Ok((response, target))
    }

    /// Sends the request, and retries after a failure as long as its body can be replayed.
    async fn attempts(
        &self,
        retry: &Retry,
        parts: Parts,
        body: Body,
    ) -> Result<(Response<Body>, usize), RouteError> {
        let (recording, mut body) = Recording::start(body, self.rule.shares.recorded_bytes.clone());
        let mut left = retry.attempts.min(MAX_ATTEMPTS);
        loop {
            let result = self.attempt(parts.clone(), body).await;
            let has_failed = match &result {
                Ok((response, _)) => retry.codes.contains(&response.status().as_u16()),
                // Connections that fail or time out are retried regardless of the configured codes. Errors in the route
                // are not.
                Err(RouteError(status, _)) => {
                    status.is_server_error() && *status != StatusCode::INTERNAL_SERVER_ERROR
                }
            };
            let Some(again) = (has_failed && left > 0).then(|| recording.rewind()).flatten() else {
                return result;
            };
            drop(result);
            (body, left) = (again, left - 1);
            tokio::time::sleep(Duration::from_millis(retry.backoff_millis)).await;
        }
    }

    /// Sends the request to the backend whose turn it is.
    async fn attempt(&self, mut parts: Parts, body: Body) -> Result<(Response<Body>, usize), RouteError> {
        let rule = self.rule;
        let (target, index) = rule
            .choose_with_fallback(|service| self.gateways.shared.backends.accepts(service))
            .ok_or(RouteError(StatusCode::INTERNAL_SERVER_ERROR, "all weights are zero"))?;
        let Some(service) = &target.service else {
            return Err(RouteError(StatusCode::INTERNAL_SERVER_ERROR, "the route's backend is invalid"));
        };
        self.trace.begin_attempt(index);
        if let Some(response) = target.changes.direct_response(&parts, self.matched, self.seen) {
            return Ok((response, index));
        }
        let mut body = self.change(&target.changes, &mut parts, body)?;
        let mut limits = TimeLimits::from_now(rule.backend_timeout, rule.read_timeout);
        if let Some(limits) = &mut limits {
            body = limits.watch_upload(body);
        }
        let sending = async {
            let (backends, mut request) = (&self.gateways.shared.backends, Resendable::new(parts, body));
            let sent = backends.send(service, self.address(), Some(self.trace), &mut request).await;
            // A canary can lose its last endpoint after it was chosen. Its filters have been applied by then, which is why
            // the choice above does not leave all cases to this second attempt.
            match (&sent, rule.fallback_of(index).and_then(|stable| stable.service.as_ref())) {
                (Err(BackendError::NoEndpoint(_)), Some(stable)) => {
                    self.trace.begin_attempt(0);
                    Box::pin(backends.send(stable, self.address(), Some(self.trace), &mut request)).await
                }
                _ => sent,
            }
        };
        let sent = match limits {
            Some(limits) => {
                limits.wait(sending).await.ok_or(LATE)?.map(|response| limits.limit_body(response))
            }
            None => sending.await,
        };
        match sent {
            Ok(response) => Ok((response, index)),
            Err(BackendError::NoEndpoint(reason)) => {
                self.trace.set_reason(reason);
                Err(RouteError(StatusCode::SERVICE_UNAVAILABLE, "no backend is ready"))
            }
            Err(BackendError::Failed(reason)) => {
                self.trace.set_reason(reason);
                Err(RouteError(StatusCode::BAD_GATEWAY, "the backend failed"))
            }
        }
    }

    /// Applies the filters of the rule or of a backend. Returns the body, from which their mirrors get copies.
    fn change(&self, changes: &Changes, parts: &mut Parts, body: Body) -> Result<Body, RouteError> {
        changes.change_request(parts, self.matched, self.seen);
        if changes.has_rewrite() && is_reserved_path(parts.uri.path()) {
            return Err(RESERVED);
        }
        // `/public/$1` rewrites `/static../secret` to `/public/../secret`.
        if changes.has_rewrite() && has_dot_elements(parts.uri.path()) {
            return Err(DOTS);
        }
        let (mirrors, share) = (changes.mirrors.iter(), &self.rule.shares.copies);
        Ok(mirrors.fold(body, |body, mirror| mirror.copy(self.gateways, share, self.address(), parts, body)))
    }

    /// Joins the connections of client and backend as soon as both are upgraded.
    fn join_upgraded(&self, (client_upgrade, permit): (OnUpgrade, Permit), response: &mut Response<Body>) {
        let backend_upgrade = hyper::upgrade::on(&mut *response);
        let Some(session) = response.extensions_mut().remove::<Arc<BackendSession>>() else { return };
        let protocol = response.headers().get(header::UPGRADE);
        let is_websocket = protocol.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let (connection, route_request) = (self.client.connection.request(), Arc::clone(self.active));
        let meter = self.rule.meter.clone();
        // The socket keeps counting for its event loop, or all would end up on the first. This cannot fail: the loops are running.
        let _ = self.gateways.shared.event_loops.spawn(event_loops::own(), async move {
            let upgraded = tokio::try_join!(client_upgrade, backend_upgrade);
            // From here on, the connection counts as a socket, and leaves its place to HTTP.
            let _permit = permit;
            drop(connection);
            *route_request.permit.lock() = None;
            match upgraded {
                Ok((client, backend)) => {
                    relay(
                        TokioIo::new(client),
                        TokioIo::new(backend),
                        &session,
                        is_websocket,
                        meter.as_deref(),
                    )
                    .await;
                }
                Err(error) => tracing::debug!(%error, "a connection did not change its protocol"),
            }
        });
    }

    fn address(&self) -> SocketAddr {
        SocketAddr::new(self.client.address.ip().to_canonical(), self.client.address.port())
    }
}

/// Returns the body, which fails after `max` bytes, and a cell that receives the client error if it fails. A body of a
/// known length has no chunks that could be invalid, and its length was checked before.
fn watched(body: Incoming, max: Option<u64>) -> (Body, Option<Arc<OnceLock<RouteError>>>) {
    if body.size_hint().exact().is_some() {
        return (body.map_err(Into::into).boxed_unsync(), None);
    }
    let max = max.and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);
    let fault = Arc::new(OnceLock::new());
    let recorded = Arc::clone(&fault);
    let record_fault = move |error: BoxError| {
        let _ = recorded.set(if error.is::<LengthLimitError>() { TOO_LARGE } else { INVALID_BODY });
        error
    };
    (Limited::new(body, max).map_err(record_fault).boxed_unsync(), Some(fault))
}

/// Proxies a non-HTTP connection to one of the route's backends.
pub async fn stream(
    gateways: &Gateways,
    client: &Client,
    rule: Option<Arc<Rule>>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
) {
    let Some(rule) = rule else { return };
    let Some(_permit) = admit(&rule, client) else { return };
    let Some(service) = rule.choose().and_then(|(target, _)| target.service.as_ref()) else { return };
    let _active =
        (client.connection.request(), ActiveRequest::begin([gateways.shared.routes.of(&rule.route)]));
    if let Some(meter) = &rule.meter {
        meter.add_request();
    }
    if let Some((backend, session)) = gateways.shared.backends.connect(service, client.address.ip()).await {
        relay(stream, backend, &session, false, rule.meter.as_deref()).await;
    }
}

/// The requested host, in lower case and without its port. Ambiguous and oversized requests are rejected.
fn host_of(request: &Request<Incoming>) -> Result<String, RouteError> {
    let bad = |text| RouteError(StatusCode::BAD_REQUEST, text);
    let headers = request.headers();
    // hyper checks its limit only while a head is incomplete, so a larger one passes if a single read completes it.
    if headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>() > MAX_HEADERS {
        return Err(RouteError(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the headers exceed 64 KiB"));
    }
    if !headers
        .get_all(header::TRANSFER_ENCODING)
        .iter()
        .all(|value| value.as_bytes().eq_ignore_ascii_case(b"chunked"))
    {
        return Err(RouteError(StatusCode::NOT_IMPLEMENTED, "the only transfer encoding is chunked"));
    }
    let mut named = headers.get_all(header::HOST).iter();
    let header = named.next();
    if named.next().is_some() {
        return Err(bad("the request names two hosts"));
    }
    if request.uri().path_and_query().is_none() {
        return Err(bad("the request names no path")); // `CONNECT`, or a target without a slash.
    }
    if has_dot_elements(request.uri().path()) {
        return Err(DOTS);
    }
    if request.uri().authority().is_none()
        && let Some(host) = header.and_then(|host| host.to_str().ok()).and_then(plain_name)
    {
        return Ok(host.trim_end_matches('.').to_owned());
    }
    let authority = match (request.uri().authority(), header) {
        (Some(authority), _) => authority.clone(),
        (None, Some(host)) => {
            let host = host.to_str().ok().and_then(|host| host.parse().ok());
            host.ok_or_else(|| bad("the host is no valid name"))?
        }
        (None, None) => return Err(bad("the request names no host")),
    };
    Ok(authority.host().trim_end_matches('.').to_ascii_lowercase())
}

/// The name in a `Host` header that needs no full parsing, as most do.
fn plain_name(host: &str) -> Option<&str> {
    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    (!name.is_empty() && name.bytes().all(is_plain) && port.bytes().all(|byte| byte.is_ascii_digit()))
        .then_some(name)
}
