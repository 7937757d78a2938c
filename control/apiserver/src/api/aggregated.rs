//! Handles requests for aggregated APIs: authorizes them without knowing their resources, and forwards them.

use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body::Body as _;
use naru_access::auth::Attributes;
use naru_model::ApiError;
use percent_encoding::percent_decode_str;

use super::{
    aggregation::{Remote, identify},
    body::{Body, MAX_BODY_BYTES},
    exchange::Exchange,
    form, forwarding,
    responses::json_response,
    traffic_metrics,
};

/// Handles a request below `/apis/GROUP/VERSION` of another server.
///
/// The request takes a seat until the other server responds, except if it becomes a stream. A body that is long, or of
/// unknown length, is forwarded as it arrives, and holds no seat during that time.
pub async fn handle(mut exchange: Exchange<'_>, remote: &Remote) -> Result<Response<Body>, ApiError> {
    enter(&mut exchange).await?;
    let (method, resource) = (&exchange.parts.method, resource_of(exchange.parts.uri.path()));
    exchange.label.verb = match *method {
        _ if exchange.query.flag("watch") || forwarding::is_upgrade(&exchange.parts.headers) => "CONNECT",
        Method::GET if resource.name.is_empty() => "LIST",
        Method::GET => "GET",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::PATCH => "PATCH",
        _ => "DELETE",
    };
    pass_on(exchange, remote).await
}

/// Forwards a request that is already authorized.
pub async fn pass_on(exchange: Exchange<'_>, remote: &Remote) -> Result<Response<Body>, ApiError> {
    let unavailable = |message: &str| ApiError::Unavailable(format!("service unavailable: {message}"));
    if let Err(why) = &remote.resources {
        return Err(unavailable(&why.message));
    }
    let server = remote.server(exchange.state.registry.store());
    let (server, authority) = server.map_err(|why| unavailable(&why.message))?;
    let parts = exchange.parts;
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
    let mut headers = forwarding::passed_on(&parts.headers);
    identify(&mut headers, &exchange.user).map_err(ApiError::Unavailable)?;
    if let Ok(authority) = HeaderValue::try_from(authority) {
        headers.insert(header::HOST, authority);
    }
    forwarding::forward(&server, exchange, target, headers).await
}

/// The parts of a path below `/apis/GROUP/VERSION`, parsed without knowing its resources.
#[derive(Debug, Default, PartialEq, Eq)]
struct RemoteObject {
    group: String,
    namespace: String,
    resource: String,
    name: String,
    subresource: String,
}

fn resource_of(path: &str) -> RemoteObject {
    let decoded = |segment: &str| percent_decode_str(segment).decode_utf8_lossy().into_owned();
    let segments: Vec<String> = path.trim_matches('/').split('/').map(decoded).collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let (group, rest) = match segments.as_slice() {
        ["apis", group, _, rest @ ..] => (*group, rest),
        _ => ("", &[][..]),
    };
    let (namespace, rest) = match rest {
        ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
        rest => ("", rest),
    };
    let part = |index: usize| rest.get(index).copied().unwrap_or_default().to_owned();
    RemoteObject {
        group: group.into(),
        namespace: namespace.into(),
        resource: part(0),
        name: part(1),
        subresource: part(2),
    }
}

/// Authorizes the request, and acquires its API Priority and Fairness seat.
pub async fn enter(exchange: &mut Exchange<'_>) -> Result<(), ApiError> {
    let named = resource_of(exchange.parts.uri.path());
    if named.resource.is_empty() {
        return exchange.enter_path().await;
    }
    let is_one = !named.name.is_empty();
    let verb = match exchange.parts.method {
        Method::GET | Method::HEAD if exchange.query.flag("watch") => "watch",
        Method::GET | Method::HEAD if is_one => "get",
        Method::GET | Method::HEAD => "list",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE if is_one => "delete",
        Method::DELETE => "deletecollection",
        _ => "",
    };
    let attributes = Attributes {
        verb,
        group: &named.group,
        resource: &named.resource,
        subresource: &named.subresource,
        namespace: &named.namespace,
        name: &named.name,
        ..Attributes::default()
    };
    let user = exchange.user.clone();
    if forwarding::is_upgrade(&exchange.parts.headers) {
        return exchange.authorize(&user, &attributes).await;
    }
    let is_short = exchange.body.size_hint().upper().is_some_and(|len| len <= MAX_BODY_BYTES as u64);
    if is_short {
        return exchange.enter(&user, &attributes, 1).await;
    }
    let path = exchange.parts.uri.path();
    exchange.seats.take(exchange.state, &user, &attributes, (1, path)).await?;
    exchange.seats.release();
    exchange.authorize(&user, &attributes).await
}

/// Handles a request below `/apis/custom.metrics.k8s.io/` or `/apis/external.metrics.k8s.io/`.
pub async fn handle_traffic_metrics(mut exchange: Exchange<'_>) -> Result<Response<Body>, ApiError> {
    enter(&mut exchange).await?;
    exchange.get_only()?;
    let (state, uri) = (exchange.state, &exchange.parts.uri);
    let response = traffic_metrics::find(&state.registry, &state.traffic, uri.path(), uri.query()).await?;
    Ok(json_response(StatusCode::OK, form::to_bytes(&response)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resource_of_an_aggregated_path_is_found_without_its_schema() {
        let named = |path| {
            let RemoteObject { group, namespace, resource, name, subresource } = resource_of(path);
            [group, namespace, resource, name, subresource].join("|")
        };
        assert_eq!(named("/apis/g.io/v1"), "g.io||||");
        assert_eq!(named("/apis/g.io/v1/things"), "g.io||things||");
        assert_eq!(named("/apis/g.io/v1/namespaces/a/things/b/status"), "g.io|a|things|b|status");
        assert_eq!(named("/apis/g.io/v1/things/b%2Fc"), "g.io||things|b/c|");
    }
}
