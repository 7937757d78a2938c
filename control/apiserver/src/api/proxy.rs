//! `pods/proxy`, `services/proxy` and `nodes/proxy`: HTTP to servers in the cluster, as used by `kubectl
//! proxy`.
//!
//! The name in the path selects the server: `NAME`, `NAME:PORT` or `SCHEME:NAME:PORT`. The path after `proxy`, method,
//! query, body and response are forwarded. Credentials are removed, and the `Location` of a response and the links in
//! HTML are changed so that they work from outside. Upgraded connections become a tunnel.

use std::sync::Arc;

use http::{HeaderValue, Method, Response, StatusCode, Uri, header};
use http_body::Body as _;
use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints, Pod, Service};
use naru_model::{ApiError, Object, pod::is_terminal};
use naru_store::{Key, Store};
use rand::seq::IndexedRandom as _;

use super::{
    body::Body,
    exchange::Exchange,
    forwarding,
    html_links::{HtmlPage, RewriteLink},
};
use crate::{registry::ApiCall, upstream::Upstream};

const HTML: &str = "text/html";

/// Handles `…/NAME/proxy` and all paths below it. `requested` is the path after `proxy` in the URL, and `path` the one that
/// the server gets, which admission may have changed.
pub async fn handle(
    exchange: Exchange<'_>,
    call: &ApiCall<'_>,
    requested: &str,
    path: &str,
) -> Result<Response<Body>, ApiError> {
    if call.served.info.plural == "nodes" && forwarding::is_upgrade(&exchange.parts.headers) {
        // A node's upgraded connections are exec, attach and port-forward. They may begin with GET, and the node cannot
        // tell who sent them.
        exchange.authorize_also(&call.attributes("create", "proxy")).await?;
    }
    let target = Target::parse(call.name)?;
    let server = target.server(&exchange, call)?;
    let parts = exchange.parts;
    if requested.is_empty() && matches!(parts.method, Method::GET | Method::HEAD) {
        return redirect_to_root(&parts.uri);
    }

    let host = exchange.host().to_owned();
    let path_and_query = match (path, parts.uri.query()) {
        ("", None) => "/".to_owned(),
        ("", Some(query)) => format!("/?{query}"),
        (path, None) => path.to_owned(),
        (path, Some(query)) => format!("{path}?{query}"),
    };
    let mut headers = forwarding::passed_on(&parts.headers);
    if let Ok(host) = HeaderValue::from_str(&host) {
        headers.insert(header::HOST, host);
    }
    if let Ok(uri) = HeaderValue::from_str(parts.uri.path()) {
        headers.insert("x-forwarded-uri", uri);
    }
    // The links in a compressed page could not be rewritten.
    if headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|types| types.contains(HTML))
    {
        headers.remove(header::ACCEPT_ENCODING);
    }
    let mut response = forwarding::forward(&server, exchange, &path_and_query, headers).await?;
    let prefix = parts.uri.path().strip_suffix(requested).unwrap_or_default().to_owned();
    let address = server.address();
    let rewrite = move |link: &str| seen_from_outside(link, &prefix, &address, &host);
    let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
    if let Some(Ok(location)) = location.and_then(&rewrite).map(HeaderValue::try_from) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(rewrite_links(response, Box::new(rewrite)))
}

/// Rewrites the links of a response that is a whole, uncompressed HTML page.
fn rewrite_links(mut response: Response<Body>, rewrite: RewriteLink) -> Response<Body> {
    let headers = response.headers();
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|text| text.split(';').next()).unwrap_or_default();
    if !media_type.trim().eq_ignore_ascii_case(HTML)
        || headers.contains_key(header::CONTENT_ENCODING)
        || response.status() == StatusCode::PARTIAL_CONTENT
    {
        return response;
    }
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.map(|body| match body {
        Body::Passed(body) if !body.is_end_stream() => Body::Page(Box::new(HtmlPage::new(body, rewrite))),
        other => other,
    })
}

/// Redirects to the path with a slash at its end, so that relative links on the page work.
fn redirect_to_root(uri: &Uri) -> Result<Response<Body>, ApiError> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location = HeaderValue::try_from(format!("{}/{query}", uri.path()));
    let location = location.map_err(|error| ApiError::BadRequest(error.to_string()))?;
    let mut response = Response::new(Body::Full(None));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// Rewrites a link or a `Location` header for a client outside the cluster; `None` if it needs no change.
fn seen_from_outside(location: &str, prefix: &str, server: &str, host: &str) -> Option<String> {
    let (authority, path) =
        match location.strip_prefix("http://").or_else(|| location.strip_prefix("https://")) {
            Some(rest) => rest.find(['/', '?']).map_or((rest, ""), |slash| rest.split_at(slash)),
            None => ("", location),
        };
    let is_external = !authority.is_empty() && authority != server && authority != host;
    let is_relative = authority.is_empty() && !path.starts_with('/') || path.starts_with("//");
    if is_external || is_relative || path.starts_with(prefix) {
        return None;
    }
    Some(format!("{prefix}{path}"))
}

/// The proxy's target, parsed from the name in the URL.
#[derive(Debug, PartialEq, Eq)]
struct Target<'a> {
    is_tls: bool,
    name: &'a str,
    /// A port number or name; "" for the first or only port.
    port: &'a str,
}

impl<'a> Target<'a> {
    fn parse(text: &'a str) -> Result<Self, ApiError> {
        let invalid = || ApiError::BadRequest(format!("invalid proxy request {text:?}"));
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme @ ("" | "http" | "https"), name, port] => (*scheme, *name, *port),
            _ => return Err(invalid()),
        };
        if name.is_empty() {
            return Err(invalid());
        }
        Ok(Self { is_tls: scheme == "https", name, port })
    }

    fn server(&self, exchange: &Exchange<'_>, call: &ApiCall<'_>) -> Result<Upstream, ApiError> {
        let (nodes, store) = (&exchange.state.nodes, exchange.state.registry.store());
        match call.served.info.plural {
            "nodes" => {
                let agent = nodes.agent(store, self.name)?;
                match self.port {
                    "" => Ok(agent),
                    port if port.parse() == Ok(agent.port) => Ok(agent),
                    port => Ok(nodes.other(&agent.host, number(port)?, self.is_tls)),
                }
            }
            "pods" => {
                let (address, port) = self.of_pod(store, call)?;
                Ok(nodes.other(&address, port, self.is_tls))
            }
            _ => {
                let (address, port) = self.of_service(store, call)?;
                Ok(nodes.other(&address, port, self.is_tls))
            }
        }
    }

    fn of_pod(&self, store: &Store, call: &ApiCall<'_>) -> Result<(String, u16), ApiError> {
        let pod: Arc<Pod> = get(store, "pods", call.namespace, self.name)?;
        if is_terminal(&pod) {
            // Its status keeps the address, which a pod of another namespace may have by now.
            return Err(ApiError::BadRequest(format!("pod {} has ended", self.name)));
        }
        let status = pod.status.clone().unwrap_or_default();
        let address = status.pod_ip.filter(|address| !address.is_empty());
        let address = address.ok_or_else(|| {
            ApiError::BadRequest(format!("pod {} has no address yet: it was not started", self.name))
        })?;
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        let first = containers.flat_map(|container| container.ports.iter().flatten()).next();
        let port = match (self.port, first) {
            ("", Some(port)) => u16::try_from(port.container_port).unwrap_or_default(),
            ("", None) => default_port(self.is_tls),
            (port, _) => number(port)?,
        };
        Ok((address, port))
    }

    /// Picks one of the service's ready pods, by its Endpoints.
    fn of_service(&self, store: &Store, call: &ApiCall<'_>) -> Result<(String, u16), ApiError> {
        let none = || ApiError::Unavailable(format!("no endpoints available for service {:?}", self.name));
        let service: Arc<Service> = get(store, "services", call.namespace, self.name)?;
        let named;
        let port = match self.port.parse::<i32>() {
            Err(_) => self.port,
            Ok(number) => {
                let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
                let found = ports.into_iter().find(|port| port.port == number).ok_or_else(|| {
                    ApiError::Unavailable(format!(
                        "no service port {number} found for service {:?}",
                        self.name
                    ))
                })?;
                named = found.name.clone().unwrap_or_default();
                &named
            }
        };
        let endpoints: Arc<Endpoints> =
            get(store, "endpoints", call.namespace, self.name).map_err(|_| none())?;
        let mut candidates = Vec::new();
        for subset in endpoints.subsets.iter().flatten() {
            let ports = subset.ports.iter().flatten();
            let Some(port) =
                ports.into_iter().find(|offered| offered.name.as_deref().unwrap_or_default() == port)
            else {
                continue;
            };
            let port = u16::try_from(port.port).unwrap_or_default();
            let addresses = subset.addresses.iter().flatten();
            candidates.extend(
                addresses
                    .filter(|address| is_of_pod(store, call.namespace, address))
                    .map(|address| (address.ip.clone(), port)),
            );
        }
        candidates.choose(&mut rand::rng()).cloned().ok_or_else(none)
    }
}

/// Whether the address belongs to a pod. Other addresses are rejected; otherwise anyone who can write Endpoints could
/// reach whatever the API server can.
fn is_of_pod(store: &Store, namespace: &str, address: &EndpointAddress) -> bool {
    let Some(target) = address.target_ref.as_ref().filter(|target| target.kind.as_deref() == Some("Pod"))
    else {
        return false;
    };
    let name = target.name.as_deref().unwrap_or_default();
    if target.namespace.as_deref() != Some(namespace) {
        return false;
    }
    let pod: Result<Arc<Pod>, _> = get(store, "pods", namespace, name);
    pod.is_ok_and(|pod| {
        !is_terminal(&pod)
            && pod.status.as_ref().and_then(|status| status.pod_ip.as_ref()) == Some(&address.ip)
    })
}

fn get<T: Object>(store: &Store, resource: &str, namespace: &str, name: &str) -> Result<Arc<T>, ApiError> {
    let entry = store.snapshot().get(&Key::new(resource, namespace, name));
    let entry = entry.ok_or_else(|| ApiError::NotFound { resource: resource.into(), name: name.into() })?;
    entry.typed().map_err(|error| ApiError::Internal(error.to_string()))
}

fn number(port: &str) -> Result<u16, ApiError> {
    let number = port.parse().ok().filter(|port| *port != 0);
    number.ok_or_else(|| {
        ApiError::BadRequest(format!("invalid port {port:?}: a number from 1 to 65535 is wanted"))
    })
}

fn default_port(is_tls: bool) -> u16 {
    if is_tls { 443 } else { 80 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_target_may_contain_scheme_and_port() {
        let parse = |text| Target::parse(text).ok().map(|target| (target.is_tls, target.name, target.port));
        assert_eq!(parse("web"), Some((false, "web", "")));
        assert_eq!(parse("web:80"), Some((false, "web", "80")));
        assert_eq!(parse("https:web:main"), Some((true, "web", "main")));
        assert_eq!(parse("http:web:"), Some((false, "web", "")));
        assert_eq!(parse(":web:80"), Some((false, "web", "80")));
        for wrong in ["ftp:web:21", "a:b:c:d", ":80", ""] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn redirects_are_rewritten_to_go_through_the_proxy() {
        let check = |location, expected: Option<&str>| {
            let seen = seen_from_outside(location, "/proxy", "10.0.0.1:80", "api:6443");
            assert_eq!(seen.as_deref(), expected, "{location}");
        };
        check("/login?next=%2F", Some("/proxy/login?next=%2F"));
        check("http://10.0.0.1:80/login", Some("/proxy/login"));
        check("https://api:6443/login", Some("/proxy/login"));
        check("/proxy/login", None);
        check("/login?next=https://example.org/", Some("/proxy/login?next=https://example.org/"));
        check("login", None);
        check("mailto:jane@example.org", None);
        check("https://example.org/login", None);
        check("//example.org/login", None);
    }
}
