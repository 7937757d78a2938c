//! Changes that a route's filters make to requests and responses.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri, header, request::Parts};
use http_body_util::BodyExt as _;
use naru_routing::{Cors, Filter, HeaderChanges, PathChange, Redirect};

use super::{Body, mirror::Mirror, paths::MatchedPath};

/// The filters of a rule or backend.
#[derive(Debug, Default)]
pub struct Changes {
    request: Headers,
    response: Headers,
    redirect: Option<Redirect>,
    hostname: Option<String>,
    path: Option<PathChange>,
    cors: Option<Cors>,
    pub mirrors: Vec<Mirror>,
}

#[derive(Debug, Default)]
struct Headers {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    remove: Vec<HeaderName>,
}

/// The address that a client requested, before any filter.
#[derive(Debug, Clone, Copy)]
pub struct Seen<'a> {
    pub host: &'a str,
    pub uri: &'a Uri,
    pub port: u16,
    pub is_tls: bool,
}

/// The `Origin` of a request.
pub struct Origin {
    value: HeaderValue,
    has_credentials: bool,
}

impl Origin {
    pub fn of(request: &HeaderMap) -> Option<Self> {
        let value = request.get(header::ORIGIN)?.clone();
        let has_credentials =
            request.contains_key(header::COOKIE) || request.contains_key(header::AUTHORIZATION);
        Some(Self { value, has_credentials })
    }
}

impl Changes {
    pub fn new(filters: &[Filter]) -> Self {
        let mut changes = Self::default();
        for filter in filters {
            match filter {
                Filter::RequestHeaders(headers) => changes.request = Headers::new(headers),
                Filter::ResponseHeaders(headers) => changes.response = Headers::new(headers),
                Filter::Redirect(redirect) => changes.redirect = Some(redirect.clone()),
                Filter::Rewrite { hostname, path } => {
                    (changes.hostname, changes.path) = (hostname.clone(), path.clone());
                }
                Filter::Mirror { backend, numerator, denominator } => {
                    let mirror = |service| Mirror::new(service, *numerator, *denominator);
                    changes.mirrors.extend(backend.service.clone().map(mirror));
                }
                Filter::Cors(cors) => changes.cors = Some(cors.clone()),
                Filter::Login(_) => {}
            }
        }
        changes
    }

    /// A response that needs no backend: to a CORS preflight request, or a redirect.
    pub fn direct_response(
        &self,
        request: &Parts,
        matched: &MatchedPath,
        seen: Seen<'_>,
    ) -> Option<Response<Body>> {
        if let Some(cors) = self.cors.as_ref().filter(|_| is_preflight(request)) {
            let mut response = empty(StatusCode::NO_CONTENT);
            allow_preflight(cors, &request.headers, response.headers_mut());
            return Some(response);
        }
        let redirect = self.redirect.as_ref()?;
        let mut response = empty(StatusCode::from_u16(redirect.status).unwrap_or(StatusCode::FOUND));
        let location = location(redirect, matched, seen);
        response.headers_mut().insert(header::LOCATION, HeaderValue::try_from(location).ok()?);
        Some(response)
    }

    pub fn has_cors(&self) -> bool {
        self.cors.is_some()
    }

    pub fn has_rewrite(&self) -> bool {
        self.path.is_some()
    }

    pub fn change_request(&self, parts: &mut Parts, matched: &MatchedPath, seen: Seen<'_>) {
        self.request.apply(&mut parts.headers);
        if let Some(path) = &self.path
            && let Some(uri) = with_path(&parts.uri, &changed_path(path, seen.uri.path(), matched))
        {
            parts.uri = uri;
        }
        if let Some(hostname) =
            self.hostname.as_ref().and_then(|hostname| HeaderValue::from_str(hostname).ok())
        {
            parts.headers.insert(header::HOST, hostname);
        }
    }

    pub fn change_response(&self, origin: Option<&Origin>, headers: &mut HeaderMap) {
        if let (Some(cors), Some(origin)) = (&self.cors, origin) {
            allow_origin(cors, origin, headers);
        }
        self.response.apply(headers);
    }
}

impl Headers {
    fn new(changes: &HeaderChanges) -> Self {
        let pairs = |pairs: &[(String, String)]| {
            pairs.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect()
        };
        let remove = changes.remove.iter().filter_map(|name| name.parse().ok()).collect();
        Self { set: pairs(&changes.set), add: pairs(&changes.add), remove }
    }

    fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
        for name in &self.remove {
            headers.remove(name);
        }
    }
}

/// Whether this is a CORS preflight request.
pub fn is_preflight(request: &Parts) -> bool {
    request.method == Method::OPTIONS && request.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

pub fn empty(status: StatusCode) -> Response<Body> {
    let mut response =
        Response::new(http_body_util::Empty::new().map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response
}

pub fn full(bytes: &Bytes) -> Body {
    http_body_util::Full::new(bytes.clone()).map_err(|never| match never {}).boxed_unsync()
}

fn location(redirect: &Redirect, matched: &MatchedPath, seen: Seen<'_>) -> String {
    let uri = seen.uri;
    let own_scheme = if seen.is_tls { "https" } else { "http" };
    let scheme = redirect.scheme.as_deref().unwrap_or(own_scheme);
    let default = if scheme == "https" { 443 } else { 80 };
    let port = redirect.port.unwrap_or(if redirect.scheme.is_some() { default } else { seen.port });
    let port = if port == default { String::new() } else { format!(":{port}") };
    let hostname = redirect.hostname.as_deref().unwrap_or(seen.host);
    let path = match &redirect.path {
        Some(path) => changed_path(path, uri.path(), matched),
        None => uri.path().to_owned(),
    };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{scheme}://{hostname}{port}{path}{query}")
}

fn changed_path(change: &PathChange, path: &str, matched: &MatchedPath) -> String {
    let changed = match (change, matched) {
        (PathChange::Prefix(new), MatchedPath::Prefix(length)) => {
            format!("{}{}", new.trim_end_matches('/'), &path[*length..])
        }
        (PathChange::Regex(new), MatchedPath::Regex(regex)) => regex.expand(path, &with_braces(new)),
        (PathChange::Regex(new), _) => without_groups(new),
        (PathChange::Full(new) | PathChange::Prefix(new), _) => new.clone(),
    };
    if changed.starts_with('/') { changed } else { format!("/{changed}") }
}

/// Puts braces around group references: `$1` ends after its digits in nginx, but the regex library includes the letters
/// that follow.
fn with_braces(template: &str) -> String {
    let mut parts = template.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part.bytes().take_while(u8::is_ascii_digit).count();
        let (number, rest) = part.split_at(digits);
        let group = if digits > 0 { format!("${{{number}}}") } else { "$$".to_owned() };
        text.push_str(&group);
        text.push_str(rest);
    }
    text
}

/// Removes references such as `$1` from a template, because an exact path has no capture groups.
fn without_groups(template: &str) -> String {
    let mut parts = template.split('$');
    let first = parts.next();
    first
        .into_iter()
        .chain(parts.map(|part| part.trim_start_matches(|character: char| character.is_ascii_digit())))
        .collect()
}

fn with_path(uri: &Uri, path: &str) -> Option<Uri> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{path}{query}").parse().ok()
}

/// Whether the origin may read the response. If so, adds the CORS headers.
fn allow_origin(cors: &Cors, origin: &Origin, headers: &mut HeaderMap) -> bool {
    let text = origin.value.to_str().unwrap_or_default();
    let covers = |pattern: &String| match pattern.split_once('*') {
        None => pattern.eq_ignore_ascii_case(text),
        Some((before, after)) => {
            text.len() >= before.len() + after.len() && text.starts_with(before) && text.ends_with(after)
        }
    };
    if !cors.origins.iter().any(covers) {
        return false;
    }
    // `*` is not valid in the response to a request with credentials.
    let is_for_all = cors.origins.iter().any(|pattern| pattern == "*")
        && !cors.allows_credentials
        && !origin.has_credentials;
    let allowed = if is_for_all { HeaderValue::from_static("*") } else { origin.value.clone() };
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
    if !is_for_all {
        headers.append(header::VARY, HeaderValue::from_static("origin"));
    }
    if cors.allows_credentials {
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
    insert_list(headers, header::ACCESS_CONTROL_EXPOSE_HEADERS, &cors.exposed_headers);
    true
}

fn allow_preflight(cors: &Cors, requested: &HeaderMap, headers: &mut HeaderMap) {
    if !Origin::of(requested).is_some_and(|origin| allow_origin(cors, &origin, headers)) {
        return;
    }
    // With credentials, browsers take `*` literally.
    let mut allow = |name, list: &[String], requested: Option<&HeaderValue>| {
        if cors.allows_credentials && list.iter().any(|item| item == "*") {
            headers.extend(requested.map(|requested| (name, requested.clone())));
        } else {
            insert_list(headers, name, list);
        }
    };
    let method = requested.get(header::ACCESS_CONTROL_REQUEST_METHOD);
    allow(header::ACCESS_CONTROL_ALLOW_METHODS, &cors.methods, method);
    let names = requested.get(header::ACCESS_CONTROL_REQUEST_HEADERS);
    allow(header::ACCESS_CONTROL_ALLOW_HEADERS, &cors.headers, names);
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, cors.max_age_seconds.into());
}

fn insert_list(headers: &mut HeaderMap, name: HeaderName, list: &[String]) {
    if let Some(list) = HeaderValue::try_from(list.join(", ")).ok().filter(|list| !list.is_empty()) {
        headers.insert(name, list);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(change: PathChange, path: &str, matched: &MatchedPath, expected: &str) {
        assert_eq!(changed_path(&change, path, matched), expected);
    }

    #[test]
    fn paths_are_replaced_whole_by_prefix_or_by_groups() {
        let prefix = |new: &str| PathChange::Prefix(new.to_owned());
        check(prefix("/new"), "/old/page", &MatchedPath::Prefix(4), "/new/page");
        check(prefix("/"), "/old/page", &MatchedPath::Prefix(4), "/page");
        check(prefix("/"), "/old", &MatchedPath::Prefix(4), "/");
        check(prefix("/new/"), "/old/", &MatchedPath::Prefix(4), "/new/");
        check(PathChange::Full("/one".to_owned()), "/old/page", &MatchedPath::Prefix(4), "/one");
        let regex = MatchedPath::Regex(naru_routing::Expression::new("^(?i:/api(/|$)(.*))").unwrap().into());
        check(PathChange::Regex("/$2".to_owned()), "/api/a/b", &regex, "/a/b");
        check(PathChange::Regex("/v1$1x".to_owned()), "/api/a", &regex, "/v1/x");
        check(PathChange::Regex("/v1/$2".to_owned()), "/api", &MatchedPath::Whole, "/v1/");
    }

    #[test]
    fn a_redirect_names_a_port_only_if_it_is_no_usual_one() {
        let seen = Seen { host: "a.org", uri: &Uri::from_static("/x?y=1"), port: 8080, is_tls: false };
        let to = |redirect: Redirect| location(&redirect, &MatchedPath::Whole, seen);
        let https = Redirect { scheme: Some("https".to_owned()), ..Redirect::default() };
        assert_eq!(to(https), "https://a.org/x?y=1");
        let elsewhere = Redirect { hostname: Some("b.org".to_owned()), ..Redirect::default() };
        assert_eq!(to(elsewhere), "http://b.org:8080/x?y=1");
    }
}
