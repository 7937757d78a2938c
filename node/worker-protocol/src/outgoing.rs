//! The form of a guest's outgoing request. It is the same whether the runtime sends it, or the worker takes a shortcut.

use http::{HeaderValue, Request, Version, header, uri::Authority};
use naru_records::is_grpc;
use naru_wasi_shim::{HttpBody, NetworkError};

/// Gives a guest's request its `Host` and its version. Returns its authority.
pub fn complete_request(request: &mut Request<HttpBody>) -> Result<Authority, NetworkError> {
    let authority = authority(request)?;
    if !request.headers().contains_key(header::HOST)
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        request.headers_mut().insert(header::HOST, host);
    }
    *request.version_mut() = if needs_http2(request) { Version::HTTP_2 } else { Version::HTTP_11 };
    Ok(authority)
}

/// The authority that a request is for: that of its URL, or else its `Host`.
pub fn authority(request: &Request<HttpBody>) -> Result<Authority, NetworkError> {
    if let Some(authority) = request.uri().authority() {
        return Ok(authority.clone());
    }
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    host.and_then(|host| host.parse().ok())
        .ok_or_else(|| NetworkError::Other("the request names no authority to send it to".to_owned()))
}

/// Whether the request needs HTTP/2: gRPC has no other version, and guests need it for trailers. A guest has no other
/// way to choose.
fn needs_http2(request: &Request<HttpBody>) -> bool {
    let te = request.headers().get(header::TE).and_then(|value| value.as_bytes().get(..b"trailers".len()));
    is_grpc(request.headers()) || te.is_some_and(|te| te.eq_ignore_ascii_case(b"trailers"))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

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
    fn grpc_and_trailers_need_http_2() {
        check(&[("content-type", "application/grpc")], true);
        check(&[("content-type", "application/grpc+proto")], true);
        check(&[("content-type", "Application/GRPC; charset=utf-8")], true);
        for other in ["application/grpc-web", "application/grpc-web-text+proto", "application/grpcx"] {
            check(&[("content-type", other)], false);
        }
        check(&[("te", "trailers")], true);
        check(&[("te", "gzip"), ("content-type", "application/json")], false);
        check(&[], false);
    }
}
