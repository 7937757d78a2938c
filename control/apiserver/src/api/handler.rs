//! Handles an HTTP request: authenticates it, finds its handler, and turns every outcome into a response.

use std::{net::IpAddr, panic::AssertUnwindSafe, pin::pin, sync::Arc};

use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use http_body::Body as _;
use hyper::body::Incoming;
use naru_access::{
    audit::{self, Record, Target},
    auth::{ClientCertificate, User},
    notes::Notes,
};
use naru_model::ApiError;
use serde_json::Value;

use super::{
    aggregated,
    body::{Body, Payload},
    data,
    deadline::Deadline,
    deployments, documents,
    encoding::{Encoding, compress},
    exchange::Exchange,
    form, health, images, impersonation, key_value, members,
    metrics::{self, CertificateExpiry, RequestEnd, RequestKind},
    not_found, probes,
    query::Query,
    recording, resources,
    responses::{failure, json_response, text_response},
    revocation::Revocation,
    seats::RequestSeats,
    snapshot,
    state::ServerState,
    status::{self, StatusPath},
    telemetry, traffic_metrics, volume_backups, volumes,
};

/// The client at the other end of a connection.
#[derive(Debug, Default)]
pub struct Caller {
    pub certificate: ClientCertificate,
    /// `None` without a valid client certificate.
    pub certificate_expiry: Option<CertificateExpiry>,
    pub address: Option<IpAddr>,
}

/// Handles one request of `caller`, also if its handler fails or panics.
pub async fn handle(
    state: Arc<ServerState>,
    caller: Arc<Caller>,
    request: Request<Incoming>,
) -> Response<Body> {
    let in_flight = state.metrics.requests.begin(request.method());
    let began = in_flight.began;
    if let Some(expiry) = &caller.certificate_expiry {
        state.metrics.client_certificates.observe(expiry, began);
    }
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
    let mut revocation = Revocation::default();
    let handled = {
        // Pinned here, because passing a future by value copies it, and this one is large.
        let handled = pin!(async {
            let (deadline, record) = (deadline?, record.as_ref());
            let handled = pin!(async {
                let rbac_version = state.registry.authorizer().rbac.version();
                // Authentication may call webhooks, so the deadline includes it.
                let (sender, user) = identify(&state, &caller.certificate, &parts, record, &notes).await?;
                seats.slot = state.open_requests.admit(state.registry.store(), &user, &parts)?;
                revocation = Revocation::new(
                    &state.registry,
                    rbac_version,
                    sender,
                    &user,
                    &parts,
                    query.flag("watch"),
                );
                let (label, encoding, seats) = (&mut label, &mut encoding, &mut seats);
                let (state, parts, notes, revocation) = (&state, &parts, &notes, &revocation);
                let exchange = Exchange {
                    state,
                    user,
                    parts,
                    query,
                    body,
                    label,
                    encoding,
                    seats,
                    record,
                    notes,
                    revocation,
                };
                let handled = pin!(route(exchange));
                revocation.guard(handled).await?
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
    let is_terminated =
        seats.is_refused || matches!(handled, Ok(Err(ApiError::OutOfTime | ApiError::WriteOutOfTime)));
    let waited = seats.waited + notes.webhook_time();
    let response = match handled {
        Ok(Ok(handled)) => handled,
        Ok(Err(ApiError::NoSuchPath)) => not_found::handle(&state, parts.uri.path()),
        Ok(Err(error)) => failure(&error),
        Err(_) => {
            failure(&ApiError::Internal(format!("a handler of {} {} failed", parts.method, parts.uri.path())))
        }
    };
    let is_read = matches!(label.verb, "GET" | "LIST") || parts.uri.path().starts_with("/openapi/");
    let slot = seats.slot.clone();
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
    let end = RequestEnd { code: response.status().as_u16(), waited, is_terminated };
    state.metrics.requests.end(in_flight, label, &parts.method, end);
    let response = encoding.write(response);
    let response = if is_pretty { prettify(response) } else { response };
    let response = response.map(|body| slot.charge_complete(body));
    let accepted = parts.headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    let response = match accepted {
        Some(accepted) if is_read => compress(accepted, response),
        _ => response,
    };
    if parts.method == Method::HEAD {
        without_body(response)
    } else {
        response.map(|body| slot.charge_stream(revocation.guard_body(body)))
    }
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

/// Authenticates the request, and applies impersonation. Returns the sender, and the user as whom it acts.
async fn identify(
    state: &ServerState,
    certificate: &ClientCertificate,
    parts: &Parts,
    record: Option<&Record>,
    notes: &Notes,
) -> Result<(Arc<User>, Arc<User>), ApiError> {
    let store = state.registry.store();
    let user = state.authenticator.authenticate(certificate, parts.uri.path(), &parts.headers, store).await;
    state.authenticator.add_notes(user.as_deref().ok(), certificate, &parts.headers, store, notes);
    let user = user.map_err(|_| ApiError::Unauthorized)?;
    if let Some(record) = record {
        record.authenticated(&user).await;
    }
    if let Some((node, key)) = user.node().zip(user.node_key()) {
        crate::removed_nodes::check(store, node, key)?;
    }
    let target = || Target::of(parts, Query::parse(parts.uri.query()).flag("watch"));
    let authorizer = state.registry.authorizer();
    let Some(impersonated) = impersonation::impersonated(&user, &parts.headers, target, authorizer).await?
    else {
        return Ok((user.clone(), user));
    };
    if let Some(record) = record {
        record.impersonated(&impersonated.user, impersonated.constraint);
    }
    Ok((user, impersonated.user))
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
        ("apis", Some(naru_keyvalue::API_GROUP), Some(rest)) => {
            return key_value::handle(exchange, rest).boxed().await;
        }
        ("apis", Some(naru_data_client::API_GROUP), Some(rest)) => {
            if let Some(path) = volumes::VolumePath::parse(rest) {
                return volumes::handle(exchange, path).boxed().await;
            }
            return data::handle(exchange, rest).boxed().await;
        }
        ("apis", Some(naru_model::telemetry::GROUP), Some(rest)) => {
            return telemetry::handle(exchange, rest).boxed().await;
        }
        ("apis", Some(group), Some(rest)) => {
            let version = rest.split('/').next().unwrap_or_default();
            if let Some(remote) = exchange.state.aggregator.find(group, version) {
                return aggregated::handle(exchange, &remote).boxed().await;
            }
            if matches!(group, traffic_metrics::CUSTOM | traffic_metrics::EXTERNAL)
                && !exchange.state.aggregator.has_group(group)
            {
                return aggregated::handle_traffic_metrics(exchange).boxed().await;
            }
            if rest.contains('/') {
                return resources::handle(exchange).await;
            }
        }
        ("naru", Some("v1"), Some(rest)) => {
            if let Some(path) = StatusPath::parse(rest) {
                return status::handle(exchange, path).boxed().await;
            }
            if let Some(path) = rest.strip_prefix("namespaces/") {
                if let Some((namespace, name)) = path.split_once("/applications/") {
                    return deployments::handle(exchange, namespace, name).boxed().await;
                }
                return images::handle_namespaced(exchange, path).boxed().await;
            }
        }
        _ => (),
    }
    exchange.enter_path().await?;
    match head {
        ("" | "index.html" | "api" | "apis" | "openapi", _, _) => documents::handle(exchange).boxed().await,
        ("metrics", None, None) => {
            exchange.get_only()?;
            let format = metrics::Format::of(exchange.accept());
            let text = metrics::render(exchange.state, format);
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
        ("naru", Some("v1"), Some("volume-backups")) => volume_backups::handle(&exchange).boxed().await,
        ("naru", Some("v1"), Some("members")) => members::handle(exchange, None).boxed().await,
        ("naru", Some("v1"), Some(rest)) if rest.starts_with("members/") => {
            members::handle(exchange, rest.strip_prefix("members/")).boxed().await
        }
        ("naru", Some("v1"), Some(_)) => images::handle(exchange).boxed().await,
        _ => Err(ApiError::NoSuchPath),
    }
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
