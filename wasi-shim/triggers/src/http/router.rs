//! The routes of a Spin application, and the `spin-*` headers that tell a component how its request matched.
//!
//! Specification: <https://spinframework.dev/v3/http-trigger>

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use naru_wasm_engine::{CallLoop, ModuleKind};
use naru_wasm_settings::{HttpTarget, StaticResponse, Triggers};
use routefinder::{RouteSpec, Segment};

use super::{assets::Resolution, client::Caller, exchange::authority};

/// The prefix of the paths that the host serves itself.
const WELL_KNOWN: &str = "/.well-known/spin/";

pub struct Router {
    /// Each route with its pattern as written.
    routes: routefinder::Router<(String, Target)>,
    /// The sources of cron triggers, by their paths.
    crons: BTreeMap<String, usize>,
    info: Bytes,
}

/// The handler of a request.
#[derive(Debug, Clone)]
pub enum Target {
    /// An index into the container's sources.
    Component(usize),
    Asset(Resolution),
    Response(Box<Response<Bytes>>),
    Refused(StatusCode, &'static str),
    Loop(CallLoop),
}

/// The client of a request, and how it has connected.
#[derive(Debug, Clone, Copy, Default)]
pub struct Origin {
    address: Option<SocketAddr>,
    is_tls: bool,
}

impl Origin {
    /// `named` is the client that a gateway has named with a valid token. `X-Forwarded-Proto` counts only from a gateway.
    pub fn new(caller: &Caller, named: Option<SocketAddr>, headers: &HeaderMap) -> Self {
        let is_from_gateway = named.is_some() || caller.arrival.gateway.is_some();
        let is_tls =
            is_from_gateway && headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
        Self { address: named.or(caller.address), is_tls }
    }
}

impl Router {
    /// `source_of` returns the index for a component's id and a type of trigger.
    ///
    /// # Errors
    /// A user-facing message about an invalid route or static response.
    pub fn new(
        triggers: &Triggers,
        source_of: impl Fn(&str, fn(ModuleKind) -> bool) -> usize,
    ) -> Result<Self, String> {
        let mut routes = routefinder::Router::new();
        // Of equal routes, `routefinder` prefers the first, and Spin the last.
        for trigger in triggers.http.iter().rev() {
            let Some(route) = &trigger.route else { continue };
            let invalid = |error: String| format!("the route \"{route}\" is invalid: {error}");
            let target = match &trigger.target {
                HttpTarget::Component(id) => Target::Component(source_of(id, ModuleKind::is_http)),
                HttpTarget::Static(response) => {
                    static_response(response).map_err(|error| invalid(error.to_string()))?
                }
            };
            let pattern =
                route.strip_suffix("/...").map_or_else(|| route.clone(), |prefix| format!("{prefix}/*"));
            let pattern: RouteSpec = pattern.parse().map_err(invalid)?;
            if !is_matchable(&pattern) {
                return Err(invalid("a wildcard must come last, and a name must end at / or .".into()));
            }
            let Ok(()) = routes.add(pattern, (route.clone(), target));
        }
        let crons =
            triggers.crons.iter().map(|cron| (cron.path(), source_of(&cron.component, ModuleKind::is_cron)));
        Ok(Self { routes, crons: crons.collect(), info: triggers.info.clone().into() })
    }

    /// Finds the most specific route of a request, and sets its headers.
    pub fn route<B>(&self, request: &mut Request<B>, origin: Origin) -> Target {
        if let Some(source) = self.crons.get(request.uri().path()) {
            return Target::Component(*source);
        }
        let uri = request.uri().clone();
        let found = match uri.path().strip_prefix(WELL_KNOWN) {
            Some("health") => return response("text/plain", "OK".into()),
            Some("info") => return response("application/json", self.info.clone()),
            Some(_) => None,
            None => {
                self.routes.match_iter(uri.path()).find(|found| has_literals(uri.path(), &found.handler().0))
            }
        };
        let Some(found) = found else {
            return Target::Refused(StatusCode::NOT_FOUND, "the application has no route for this path");
        };
        let (route, target) = found.handler();
        set_headers(request, route, origin);
        for (name, value) in found.captures().iter() {
            if let Ok(name) = HeaderName::try_from(format!("spin-path-match-{}", name.replace('_', "-"))) {
                insert(request.headers_mut(), name, value);
            }
        }
        target.clone()
    }
}

/// `routefinder` parses some patterns on which it panics when it matches a path.
fn is_matchable(pattern: &RouteSpec) -> bool {
    pattern.segments().windows(2).all(|pair| match pair[0] {
        Segment::Wildcard => false,
        Segment::Param(_) => matches!(pair[1], Segment::Slash | Segment::Dot),
        _ => true,
    })
}

/// Whether the literal segments of `route` are whole segments of `path`. `routefinder` treats slashes as optional, so that
/// `/shop/...` would match `/shopping`.
fn has_literals(path: &str, route: &str) -> bool {
    let [mut path, mut route] = [path, route.trim_end_matches("/...")]
        .map(|text| text.split('/').filter(|segment| !segment.is_empty()));
    route.all(|segment| path.next() == Some(segment) || segment.contains([':', '*']))
}

/// Replaces a request's `spin-*` headers with those for `route`.
pub fn set_headers<B>(request: &mut Request<B>, route: &str, origin: Origin) {
    let (uri, authority) = (request.uri().clone(), authority(request));
    let headers = request.headers_mut();
    let forged: Vec<_> = headers.keys().filter(|name| name.as_str().starts_with("spin-")).cloned().collect();
    for name in forged {
        headers.remove(name);
    }
    let prefix = route.strip_suffix("/...").or_else(|| route.strip_suffix("/*"));
    let host = authority.as_ref().map_or("", |authority| authority.as_str());
    let scheme = if origin.is_tls { "https" } else { "http" };
    let url = format!("{scheme}://{host}{}", uri.path_and_query().map_or("/", |path| path.as_str()));
    let client = origin.address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into()).to_string();
    for (name, value) in [
        ("spin-full-url", url.as_str()),
        ("spin-path-info", prefix.map_or("", |prefix| tail(uri.path(), prefix))),
        ("spin-matched-route", route),
        ("spin-raw-component-route", route),
        ("spin-component-route", prefix.unwrap_or(route)),
        ("spin-base-path", "/"),
        ("spin-client-addr", &client),
    ] {
        insert(headers, HeaderName::from_static(name), value);
    }
}

/// The rest of `path` after as many segments as `prefix` has.
fn tail<'a>(path: &'a str, prefix: &str) -> &'a str {
    prefix
        .split('/')
        .filter(|segment| !segment.is_empty())
        .fold(path, |rest, _| rest.trim_start_matches('/').trim_start_matches(|character| character != '/'))
}

/// Leaves out a header whose value is invalid, or for which the map has no capacity.
fn insert(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        let _ = headers.try_insert(name, value);
    }
}

fn response(content_type: &'static str, body: Bytes) -> Target {
    let response = Response::builder().header(header::CONTENT_TYPE, content_type).body(body);
    Target::Response(Box::new(response.expect("the header is a constant")))
}

fn static_response(response: &StaticResponse) -> http::Result<Target> {
    let head = Response::builder().status(response.status_code.unwrap_or(200));
    let head = response.headers.iter().fold(head, |head, (name, value)| head.header(name, value));
    Ok(Target::Response(Box::new(head.body(response.body.clone().unwrap_or_default().into())?)))
}

#[cfg(test)]
mod tests {
    use naru_wasm_settings::HttpTrigger;

    use super::*;

    #[test]
    fn only_a_gateway_names_the_client_and_the_scheme() {
        let caller = Caller { address: "10.0.0.1:1".parse().ok(), ..Caller::default() };
        for (named, scheme, client, url) in [
            (None, "https", "10.0.0.1:1", "http://shop/a"),
            ("192.0.2.7:2".parse().ok(), "http", "192.0.2.7:2", "http://shop/a"),
            ("192.0.2.7:2".parse().ok(), "https", "192.0.2.7:2", "https://shop/a"),
        ] {
            let request = Request::get("/a").header("host", "shop").header("x-forwarded-proto", scheme);
            let mut request = request.header("x-real-ip", "198.51.100.1").body(()).unwrap();
            let origin = Origin::new(&caller, named, request.headers());
            set_headers(&mut request, "/...", origin);
            assert_eq!(request.headers()["spin-client-addr"], client);
            assert_eq!(request.headers()["spin-full-url"], url);
        }
    }

    #[test]
    fn the_most_specific_route_serves_and_of_equal_ones_the_later() {
        let routes = ["/...", "/a", "/a", "/a/...", "/users/:user_id/...", "/users/me"].iter().zip(0..);
        let http = routes.map(|(route, id)| HttpTrigger {
            route: Some((*route).into()),
            target: HttpTarget::Component(format!("{id}")),
        });
        let triggers = Triggers { http: http.collect(), ..Triggers::default() };
        let router = Router::new(&triggers, |id, _| id.parse().unwrap()).unwrap();
        for (path, component, path_info) in [
            ("/", 0, "/"),
            ("/ab", 0, "/ab"),
            ("/.naru/queues/shop.mail", 0, "/.naru/queues/shop.mail"),
            ("/a", 2, ""),
            ("/a/b/?c", 3, "/b/"),
            ("/a/../users/me", 3, "/../users/me"),
            ("/users/7", 4, ""),
            ("/users/7/x.y", 4, "/x.y"),
            ("/users/me", 5, ""),
        ] {
            let mut request =
                Request::get(path).header("spin-path-match-user-id", "forged").body(()).unwrap();
            let target = router.route(&mut request, Origin::default());
            assert!(matches!(target, Target::Component(found) if found == component), "{path}: {target:?}");
            assert_eq!(request.headers()["spin-path-info"], path_info);
            let id = request.headers().get("spin-path-match-user-id").map(|id| id.to_str().unwrap());
            assert_eq!(id, (component == 4).then_some("7"));
        }
    }
}
