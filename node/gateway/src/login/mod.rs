//! Logins in front of a rule's backends.
//!
//! **Invariant:** a request passes only after each login of its rule has admitted it. The headers that say who the visitor is
//! come from a login or are absent, in all rules of the route.

mod passwords;
mod service;

use std::{net::SocketAddr, time::Duration};

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header, request::Parts};
use naru_routing::{BackendService, Filter, LoginService, LoginTarget, Route, USER_HEADER};
use passwords::PasswordCheck;

use super::{
    Body, Gateways,
    backend::BackendError,
    changes::{empty, full},
    paths::MatchBudget,
    resend::Resendable,
    router::Rule,
};

/// The time in which a login service must respond. It may have to wake first.
const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub enum Login {
    Passwords { challenge: HeaderValue, check: PasswordCheck },
    Service(Box<LoginService>),
}

/// A visitor's identity, as the logins have established it.
#[derive(Default)]
pub struct Identity {
    /// For the backend.
    headers: HeaderMap,
    /// Whether `Authorization` has a password, which the backend does not need.
    has_password: bool,
    /// For the visitor.
    pub cookies: HeaderMap,
}

pub enum Denial {
    /// The response for the visitor.
    Response(Box<Response<Body>>),
    /// The login service has given no verdict, for this reason.
    Unavailable(String),
}

/// A request that has to pass logins.
pub struct Visit<'a> {
    pub gateways: &'a Gateways,
    pub node_port: u16,
    pub client: SocketAddr,
    pub host: &'a str,
    /// It has the gateway's own headers.
    pub request: Parts,
}

impl Login {
    pub fn all_in(filters: &[Filter]) -> Vec<Self> {
        let ready = |login: &naru_routing::Login| match login.clone() {
            naru_routing::Login::Passwords { realm, passwords } => {
                let challenge = HeaderValue::try_from(format!("Basic realm=\"{realm}\", charset=\"UTF-8\""));
                let challenge = challenge.unwrap_or(HeaderValue::from_static("Basic"));
                Self::Passwords { challenge, check: PasswordCheck::new(passwords) }
            }
            naru_routing::Login::Service(service) => Self::Service(service),
        };
        filters.iter().filter_map(Filter::login).map(ready).collect()
    }
}

/// The headers that any login of the route sets, with `-` for `_`: servers with CGI's variables cannot tell these apart.
///
/// `Authorization` is not among them. It proves nothing by itself, and visitors of the other rules need it.
pub fn identity_headers(route: &Route) -> Vec<String> {
    let logins = route.rules.iter().flat_map(|rule| &rule.filters).filter_map(Filter::login);
    let names = logins
        .flat_map(|login| login.identity_headers().into_iter().chain([USER_HEADER]))
        .filter(|name| *name != "authorization");
    let mut names: Vec<_> = names.map(|name| name.replace('_', "-")).collect();
    names.sort();
    names.dedup();
    names
}

/// Removes the visitor's headers that are among the route's [`identity_headers`].
pub fn remove_forged(headers: &mut HeaderMap, identity_headers: &[String]) {
    if identity_headers.is_empty() {
        return;
    }
    let is_forged = |name: &&header::HeaderName| identity_headers.contains(&name.as_str().replace('_', "-"));
    for name in headers.keys().filter(is_forged).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

impl Identity {
    pub fn add_to(&self, headers: &mut HeaderMap) {
        if self.has_password {
            headers.remove(header::AUTHORIZATION);
        }
        headers.extend(self.headers.clone());
    }
}

impl Visit<'_> {
    /// Has each login of `rule` check the visitor.
    pub async fn pass(&self, rule: &Rule, identity: &mut Identity) -> Result<(), Denial> {
        for login in &rule.logins {
            match login {
                Login::Passwords { challenge, check } => {
                    let user = check.user(&self.request.headers).await.and_then(|user| user.try_into().ok());
                    identity.headers.insert(USER_HEADER, user.ok_or_else(|| ask_for_password(challenge))?);
                    identity.has_password = true;
                }
                Login::Service(service) => {
                    let response = tokio::time::timeout(TIMEOUT, self.call(service, &rule.namespace)).await;
                    let response =
                        response.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")));
                    service::verdict(
                        service,
                        &self.request,
                        response.map_err(Denial::Unavailable)?,
                        identity,
                    )?;
                }
            }
        }
        Ok(())
    }

    async fn call(&self, login: &LoginService, namespace: &str) -> Result<Response<Body>, String> {
        let request = service::request(&login.protocol, &self.request).ok_or("its path is invalid")?;
        let service = match &login.target {
            LoginTarget::Service(service) => service.clone(),
            LoginTarget::Route(host) => {
                let (host, path) = (host.as_deref().unwrap_or(self.host), request.uri.path());
                let routed = self.routed_service(host, path, namespace);
                routed.ok_or_else(|| format!("no open route of the namespace has {host}{path}"))?
            }
        };
        let mut request = Resendable::new(request, Body::default());
        let sent = self.gateways.shared.backends.send(&service, self.client, None, &mut request).await;
        sent.map_err(|(BackendError::NoEndpoint(reason) | BackendError::Failed(reason))| {
            format!("{}: {reason}", service.key)
        })
    }

    /// Only a route for this very host counts. Any other could admit everybody by responding with its own page.
    fn routed_service(&self, host: &str, path: &str, namespace: &str) -> Option<BackendService> {
        let router = self.gateways.shared.router.load();
        let listener = router.port(self.node_port)?.listener(host)?;
        let rule = listener.find_exact(host, path, &Request::new(()), &MatchBudget::default())?.0;
        let is_open = rule.namespace == namespace && rule.logins.is_empty() && !rule.changes.has_rewrite();
        rule.choose().filter(|_| is_open)?.0.service.clone()
    }
}

fn ask_for_password(challenge: &HeaderValue) -> Denial {
    let mut response = empty(StatusCode::UNAUTHORIZED).map(|_| full(&"a password is required\n".into()));
    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge.clone());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Denial::Response(Box::new(response))
}
