//! Forwards requests to other servers: node agents, pods and extension API servers.
//!
//! Each request gets its own connection, so that clients cannot affect each other and an upgraded connection can become
//! a tunnel. **Invariant:** bodies are forwarded without being read.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, header, request::Parts};
use http_body_util::Empty;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use naru_model::ApiError;

use super::{body::Body, exchange::Exchange};
use crate::upstream::Upstream;

/// Size of the buffer for each direction of a tunnel, in bytes.
const TUNNEL_BUFFER: usize = 32 << 10;

/// Forwards the client's request to `server`, with another path and other headers. An upgraded connection becomes a
/// tunnel.
pub async fn forward(
    server: &Upstream,
    exchange: Exchange<'_>,
    path_and_query: &str,
    headers: HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let (parts, shutdown) = (exchange.parts, &exchange.state.shutdown);
    let request = Request::builder().method(&parts.method).uri(path_and_query).body(());
    let (mut head, ()) = request.map_err(|error| ApiError::BadRequest(error.to_string()))?.into_parts();
    head.headers = headers;
    let unreachable = |error| ApiError::Unavailable(format!("error trying to reach service: {error}"));
    let Some(client) = upgrade_of(parts) else {
        let request = Request::from_parts(head, exchange.body);
        return server.send(request, shutdown).await.map(pass_back).map_err(unreachable);
    };
    let request = Request::from_parts(head, Empty::<Bytes>::new());
    let response = server.send(request, shutdown).await.map_err(unreachable)?;
    Ok(match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => tunnel(client, response, &exchange),
        _ => pass_back(response),
    })
}

/// The client's side of the connection, if it requests an upgrade to another protocol.
pub fn upgrade_of(parts: &Parts) -> Option<OnUpgrade> {
    if !is_upgrade(&parts.headers) {
        return None;
    }
    parts.extensions.get::<OnUpgrade>().cloned()
}

pub fn is_upgrade(headers: &HeaderMap) -> bool {
    let connection = headers.get_all(header::CONNECTION).into_iter().filter_map(|value| value.to_str().ok());
    let wants_upgrade = connection
        .flat_map(|value| value.split(','))
        .any(|option| option.trim().eq_ignore_ascii_case("upgrade"));
    wants_upgrade && headers.contains_key(header::UPGRADE)
}

/// Joins two upgraded connections until one of them closes. Returns the response for the client.
pub fn tunnel(
    client: OnUpgrade,
    mut upstream_response: Response<Incoming>,
    exchange: &Exchange<'_>,
) -> Response<Body> {
    let mut response = Response::new(Body::Full(None));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = upstream_response.headers().clone();
    exchange.spawn_upgraded(async move {
        let joined = async {
            let (client, server) = tokio::try_join!(client, hyper::upgrade::on(&mut upstream_response))?;
            let (mut client, mut server) = (TokioIo::new(client), TokioIo::new(server));
            // Errors are normal here: many clients end by resetting the connection.
            let copied = tokio::io::copy_bidirectional_with_sizes(
                &mut client,
                &mut server,
                TUNNEL_BUFFER,
                TUNNEL_BUFFER,
            );
            if let Err(error) = copied.await {
                tracing::debug!(%error, "a tunnel broke off");
            }
            Ok::<_, hyper::Error>(())
        };
        if let Err(error) = joined.await {
            tracing::debug!(%error, "a connection was not upgraded");
        }
    });
    response
}

/// Hop-by-hop headers, which are never forwarded.
const HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// The client's headers for the other server, without credentials and hop-by-hop headers.
pub fn passed_on(headers: &HeaderMap) -> HeaderMap {
    let mut passed = headers.clone();
    let connection = headers.get_all(header::CONNECTION).into_iter().filter_map(|value| value.to_str().ok());
    for option in connection.flat_map(|value| value.split(',')) {
        passed.remove(option.trim());
    }
    for name in HOP_BY_HOP {
        passed.remove(name);
    }
    passed.remove(header::AUTHORIZATION);
    passed.remove(header::EXPECT); // This server handles the Expect header itself.
    let acting: Vec<_> =
        passed.keys().filter(|name| name.as_str().starts_with("impersonate-")).cloned().collect();
    for name in acting {
        passed.remove(name);
    }
    if is_upgrade(headers) {
        passed.insert(header::CONNECTION, http::HeaderValue::from_static("Upgrade"));
        if let Some(protocol) = headers.get(header::UPGRADE) {
            passed.insert(header::UPGRADE, protocol.clone());
        }
        without_bearer(&mut passed);
    }
    passed
}

/// Removes the bearer token that browsers send as one of the WebSocket protocols, since they cannot set
/// headers.
fn without_bearer(headers: &mut HeaderMap) {
    const BEARER: &str = "base64url.bearer.authorization.k8s.io.";
    let offered = offered_protocols(headers);
    if !offered.iter().any(|protocol| protocol.starts_with(BEARER)) {
        return;
    }
    let kept: Vec<&str> = offered.into_iter().filter(|protocol| !protocol.starts_with(BEARER)).collect();
    match http::HeaderValue::from_str(&kept.join(", ")) {
        Ok(value) if !kept.is_empty() => headers.insert(header::SEC_WEBSOCKET_PROTOCOL, value),
        _ => headers.remove(header::SEC_WEBSOCKET_PROTOCOL),
    };
}

/// The server's response for the client, without hop-by-hop headers.
pub fn pass_back(response: Response<Incoming>) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    for name in HOP_BY_HOP {
        parts.headers.remove(name);
    }
    parts.extensions.clear();
    parts.version = http::Version::HTTP_11;
    Response::from_parts(parts, Body::Passed(body))
}

/// Converts a server's error response, keeping its message.
pub async fn rejection(response: Response<Incoming>) -> ApiError {
    const MAX_BYTES: usize = 64 << 10;
    let status = response.status();
    let body = http_body_util::Limited::new(response.into_body(), MAX_BYTES);
    let body = http_body_util::BodyExt::collect(body).await.map(http_body_util::Collected::to_bytes);
    let text = String::from_utf8_lossy(&body.unwrap_or_default()).trim().to_owned();
    match status.as_u16() {
        400 => ApiError::BadRequest(text),
        403 => ApiError::Forbidden(text),
        404 => {
            ApiError::BadRequest(if text.is_empty() { "the node knows no such thing".into() } else { text })
        }
        _ => ApiError::Internal(text),
    }
}

/// The WebSocket protocols that the client offers.
pub fn offered_protocols(headers: &HeaderMap) -> Vec<&str> {
    let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
    offered
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), http::HeaderValue::from_static(value)));
        pairs.collect()
    }

    #[test]
    fn credentials_and_hop_by_hop_headers_are_not_forwarded() {
        let passed = passed_on(&headers(&[
            ("authorization", "Bearer secret"),
            ("impersonate-user", "jane"),
            ("impersonate-extra-scopes", "x"),
            ("connection", "keep-alive, x-private"),
            ("x-private", "1"),
            ("transfer-encoding", "chunked"),
            ("accept", "text/html"),
        ]));
        assert_eq!(passed, headers(&[("accept", "text/html")]));
    }

    #[test]
    fn an_upgrade_is_forwarded_without_the_bearer_token_protocol() {
        let passed = passed_on(&headers(&[
            ("connection", "Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-protocol", "base64url.bearer.authorization.k8s.io.c2VjcmV0, v5.channel.k8s.io"),
        ]));
        assert_eq!(
            passed,
            headers(&[
                ("connection", "Upgrade"),
                ("upgrade", "websocket"),
                ("sec-websocket-protocol", "v5.channel.k8s.io"),
            ])
        );
    }
}
