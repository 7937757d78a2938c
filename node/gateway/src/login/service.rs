//! The request to a login service, and the meaning of its response.

use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header, request::Parts};
use naru_records::{header_items, is_reserved_path};
use naru_routing::{LoginProtocol, LoginService, SIGN_IN_VARIABLES};

use super::{Denial, Identity};
use crate::{
    Body,
    changes::empty,
    plain_path::has_dot_elements,
    trusted_proxies::{FORWARDED_HOST, FORWARDED_PROTO},
};

/// Makes the request for the service from the visitor's, which has the gateway's own headers. `None` if its path is invalid.
pub fn request(protocol: &LoginProtocol, visitor: &Parts) -> Option<Parts> {
    let mut request = visitor.clone();
    let (headers, uri) = (&mut request.headers, request_uri(visitor));
    match protocol {
        LoginProtocol::ExternalAuth { prefix, headers: allowed } => {
            request.uri = format!("{prefix}{uri}").parse().ok()?;
            let is_sent = |name: &HeaderName| {
                [header::HOST, header::AUTHORIZATION].contains(name)
                    || allowed.iter().any(|known| known == name.as_str())
            };
            let sent = visitor.headers.iter().filter(|(name, _)| is_sent(name));
            *headers = sent.map(|(name, value)| (name.clone(), value.clone())).collect();
        }
        LoginProtocol::Subrequest { host, path, method, .. } => {
            (request.uri, request.method) = (path.parse().ok()?, method.parse().ok()?);
            // Login services take the address from one of these, so none may be the visitor's own.
            for (name, value) in [
                ("x-original-url", &*expand("$scheme://$http_host$request_uri", visitor)),
                ("x-original-uri", uri),
                ("x-forwarded-uri", uri),
                ("x-auth-request-redirect", uri),
                ("x-original-method", visitor.method.as_str()),
                ("x-forwarded-method", visitor.method.as_str()),
            ] {
                headers.insert(name, value.parse().ok()?);
            }
            if let Some(host) = host {
                headers.insert(header::HOST, host.parse().ok()?);
            }
        }
    }
    headers.remove(header::EXPECT);
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    let path = request.uri.path();
    (!is_reserved_path(path) && !has_dot_elements(path)).then_some(request)
}

/// Adds to `identity` if the service admits the visitor.
pub fn verdict(
    service: &LoginService,
    visitor: &Parts,
    response: Response<Body>,
    identity: &mut Identity,
) -> Result<(), Denial> {
    let status = response.status();
    let failure = || Denial::Unavailable(format!("it has responded with {status}"));
    let denial = match &service.protocol {
        LoginProtocol::ExternalAuth { .. } => match status.as_u16() {
            200 => None,
            300..500 => return Err(Denial::Response(Box::new(response))),
            // The visitor would take this for the application's success.
            201..300 => Some(empty(StatusCode::FORBIDDEN)),
            _ => return Err(failure()),
        },
        LoginProtocol::Subrequest { sign_in, .. } => match (status.as_u16(), sign_in) {
            (200..300, _) => None,
            (401, Some(url)) => {
                let mut redirect = empty(StatusCode::FOUND);
                redirect
                    .headers_mut()
                    .insert(header::LOCATION, expand(url, visitor).parse().map_err(|_| failure())?);
                Some(redirect)
            }
            (401 | 403, _) => Some(empty(status)),
            _ => return Err(failure()),
        },
    };
    let headers = response.headers();
    if let Some(mut denial) = denial {
        copy(headers, [header::WWW_AUTHENTICATE, header::SET_COOKIE], denial.headers_mut());
        return Err(Denial::Response(Box::new(denial)));
    }
    let is_hop_by_hop =
        |name: &str| header_items(headers, header::CONNECTION).any(|item| item.eq_ignore_ascii_case(name));
    let names = service.response_headers.iter().filter(|name| !is_hop_by_hop(name));
    copy(headers, names.filter_map(|name| name.parse().ok()), &mut identity.headers);
    // A service renews its session this way.
    if matches!(service.protocol, LoginProtocol::Subrequest { .. }) {
        copy(headers, [header::SET_COOKIE], &mut identity.cookies);
    }
    Ok(())
}

fn copy(from: &HeaderMap, names: impl IntoIterator<Item = HeaderName>, to: &mut HeaderMap) {
    for name in names {
        for value in from.get_all(&name) {
            to.append(&name, value.clone());
        }
    }
}

fn request_uri(visitor: &Parts) -> &str {
    visitor.uri.path_and_query().map_or("/", |path| path.as_str())
}

/// Replaces the variables of nginx. Their values are not searched for further ones.
fn expand(template: &str, visitor: &Parts) -> String {
    let text = |name| {
        visitor.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default()
    };
    let (host, uri) = (text(FORWARDED_HOST), request_uri(visitor));
    let (mut expanded, mut rest) = (String::new(), template);
    while let Some((before, variable)) = rest.find('$').map(|dollar| rest.split_at(dollar))
        && let Some(name) = SIGN_IN_VARIABLES.iter().find(|name| variable.starts_with(**name))
    {
        expanded.push_str(before);
        match *name {
            "$escaped_request_uri" => expanded.extend(form_urlencoded::byte_serialize(uri.as_bytes())),
            "$request_uri" => expanded.push_str(uri),
            "$scheme" | "$pass_access_scheme" => expanded.push_str(text(FORWARDED_PROTO)),
            "$host" => expanded.push_str(host.rsplit_once(':').map_or(host, |(name, _)| name)),
            _ => expanded.push_str(host),
        }
        rest = &variable[name.len()..];
    }
    expanded + rest
}
