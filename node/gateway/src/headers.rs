//! The headers that a gateway adds to the messages that it forwards, and those that it removes.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc9110#section-7.6>

use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version, header, request::Parts};
use http_body::Body as _;
use naru_records::{CLIENT_HEADER, DELIVERY_TOKEN};

use super::{
    Body,
    changes::Seen,
    connection::Client,
    trusted_proxies::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO},
};

const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The protocol to which an HTTP/1.1 client wants to upgrade its connection.
pub fn upgrade_of(request: &Parts) -> Option<HeaderValue> {
    let protocol = request.headers.get(header::UPGRADE)?;
    let names = request.headers.get_all(header::CONNECTION).iter().filter_map(|names| names.to_str().ok());
    let is_requested =
        names.flat_map(|names| names.split(',')).any(|name| name.trim().eq_ignore_ascii_case("upgrade"));
    // A client that offers HTTP/2 this way can go on with HTTP/1.1.
    let is_http2 = protocol.to_str().ok()?.split(',').any(|name| name.trim().eq_ignore_ascii_case("h2c"));
    (is_requested && !is_http2 && request.version == Version::HTTP_11).then(|| protocol.clone())
}

/// Prepares the client's request for forwarding.
pub fn prepare(
    parts: &mut Parts,
    client: &Client,
    seen: Seen<'_>,
    forwarded_host: Option<&HeaderValue>,
    upgrade: Option<HeaderValue>,
) {
    let wants_trailers =
        parts.headers.get(header::TE).is_some_and(|te| te.as_bytes().eq_ignore_ascii_case(b"trailers"));
    remove_connection_headers(&mut parts.headers);
    let headers = &mut parts.headers;
    if parts.version == Version::HTTP_2 {
        join_cookies(headers);
    }
    if wants_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    if let Some(upgrade) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, upgrade);
    }
    let host = parts.uri.authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
    if let Some(host) = host {
        headers.insert(header::HOST, host);
    }
    // From here on, the header alone names the host: filters may change it.
    if parts.uri.authority().is_some()
        && let Some(path) = parts.uri.path_and_query().cloned()
    {
        parts.uri = path.into();
    }
    // Clients could forge these headers.
    headers.remove(CLIENT_HEADER);
    headers.remove(DELIVERY_TOKEN);
    let forged: Vec<HeaderName> = headers.keys().filter(|name| poses_as_forwarded(name)).cloned().collect();
    for name in forged {
        headers.remove(name);
    }
    headers.reserve(5);
    headers.insert(REAL_IP, client.address_header.clone());
    headers.insert(FORWARDED_FOR, client.address_header.clone());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(if seen.is_tls { "https" } else { "http" }));
    headers.insert(FORWARDED_PORT, seen.port.into());
    if let Some(host) = forwarded_host.or(headers.get(header::HOST)).cloned() {
        headers.insert(FORWARDED_HOST, host);
    }
}

/// Whether a server may read this header in place of one that the gateway sets. Some prefer `Forwarded`, and those with CGI's
/// variables cannot tell `_` from `-`.
fn poses_as_forwarded(name: &HeaderName) -> bool {
    let name = name.as_str();
    if !name.contains('_') {
        return name == "forwarded";
    }
    let name = name.replace('_', "-");
    [REAL_IP, FORWARDED_FOR, FORWARDED_PROTO, FORWARDED_PORT, FORWARDED_HOST]
        .iter()
        .any(|own| own.as_str() == name)
}

/// Clients with HTTP/2 may send each cookie in a header of its own. Applications expect one (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = headers.get_all(header::COOKIE);
    if cookies.iter().nth(1).is_none() {
        return;
    }
    let cookies: Vec<&[u8]> = cookies.iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::try_from(cookies.join(b"; ".as_slice())) {
        headers.insert(header::COOKIE, joined);
    }
}

/// Removes the hop-by-hop headers.
pub fn remove_connection_headers(headers: &mut HeaderMap) {
    let is_hop_by_hop = |name: &&HeaderName| {
        let name = name.as_str();
        matches!(
            name,
            "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade"
        )
    };
    let mut hop_by_hop: Vec<HeaderName> = headers.keys().filter(is_hop_by_hop).cloned().collect();
    if hop_by_hop.contains(&header::CONNECTION) {
        let lists = headers.get_all(header::CONNECTION).iter().filter_map(|names| names.to_str().ok());
        // The usual `keep-alive` is covered above, and parsing it would allocate.
        let listed = lists
            .filter(|names| *names != "keep-alive")
            .flat_map(|names| names.split(',').filter_map(|name| name.trim().parse().ok()));
        // These two headers are never hop-by-hop, and removing them would change the message's meaning.
        hop_by_hop.extend(listed.filter(|name| ![header::HOST, header::CONTENT_LENGTH].contains(name)));
    }
    // The chunks have decided where the body ends (RFC 9112, section 6.3).
    if hop_by_hop.contains(&header::TRANSFER_ENCODING) && headers.contains_key(header::TRANSFER_ENCODING) {
        hop_by_hop.push(header::CONTENT_LENGTH);
    }
    for name in hop_by_hop {
        headers.remove(name);
    }
}

/// Leaves one `Content-Length` (RFC 9110, section 8.6), and makes it agree with a body of a known length.
///
/// The HTTP server enforces the header only for other bodies. A guest could otherwise append a forged response to its own, or
/// take the next one as its body, on a connection that a proxy also uses for other tenants.
pub fn correct_length(response: &mut Response<Body>, is_head: bool) {
    // The header of these describes a body that is not sent.
    let is_sent = !is_head && response.status() != StatusCode::NOT_MODIFIED;
    let known = response.body().size_hint().exact().filter(|_| is_sent);
    if let header::Entry::Occupied(mut lengths) = response.headers_mut().entry(header::CONTENT_LENGTH) {
        let digits = lengths.get().to_str().ok().filter(|text| !text.starts_with(['+', '0']));
        let named = digits.and_then(|digits| digits.parse::<u64>().ok());
        let length = known
            .filter(|known| named != Some(*known))
            .map_or_else(|| lengths.get().clone(), HeaderValue::from);
        lengths.insert(length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::full;

    #[test]
    fn a_response_cannot_name_another_length_than_its_body_has() {
        for (is_head, status, named, expected) in [
            (false, 200, &["0"][..], &["4"][..]),
            (false, 200, &["100"], &["4"]),
            (false, 200, &["4", "+9"], &["4"]),
            (false, 200, &["+4"], &["4"]),
            (false, 200, &[], &[]),
            (true, 200, &["100", "100"], &["100"]),
            (false, 304, &["100"], &["100"]),
        ] {
            let head = Response::builder().status(status);
            let head = named.iter().fold(head, |head, length| head.header(header::CONTENT_LENGTH, *length));
            let mut response = head.body(full(&"body".into())).unwrap();
            correct_length(&mut response, is_head);
            let lengths: Vec<_> = response.headers().get_all(header::CONTENT_LENGTH).iter().collect();
            assert_eq!(lengths, expected, "{named:?}");
        }
    }

    #[test]
    fn other_spellings_of_the_headers_about_the_client_are_forged() {
        for (name, expected) in [
            ("forwarded", true),
            ("x_real_ip", true),
            ("x-forwarded_for", true),
            ("x_api_key", false),
            ("accept", false),
        ] {
            assert_eq!(poses_as_forwarded(&HeaderName::from_static(name)), expected, "{name}");
        }
    }
}
