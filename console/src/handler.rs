//! Handles one request: for a file of the page, for `/session`, or for an API path below `/cluster`.

use std::{net::IpAddr, time::Duration};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{AUTHORIZATION, HOST},
    uri::Authority,
};
use kube::{client::Body, config::AuthInfo};
use naru_error_chain::root_cause;
use serde_json::json;

use crate::{
    allow_list, assets, response,
    session::Session,
    watch::{self, Handshake, Watch},
};

/// The timeout for the head of the cluster's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How a browser gets access to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignIn {
    /// With a one-time link. The console uses the kubeconfig's credentials, and must listen on loopback.
    Link,
    /// With a bearer token that the user enters. The console keeps no credentials.
    Token,
}

/// The console of one cluster.
pub struct Console {
    client: kube::Client,
    server: String,
    /// The namespace for users who may not list pods in all of them.
    namespace: String,
    /// `None` with [`SignIn::Token`].
    session: Option<Session>,
}

impl Console {
    /// `connect` makes the client, from settings that have only the credentials that the console may use.
    pub fn new(
        mut config: kube::Config,
        sign_in: SignIn,
        connect: impl FnOnce(&kube::Config) -> Result<kube::Client, kube::Error>,
    ) -> Result<Self, kube::Error> {
        if sign_in == SignIn::Token {
            config.auth_info = AuthInfo::default();
            config.headers.clear();
        }
        // The page shows failures and retries by itself, and its watches may be silent for long.
        (config.default_retry, config.read_timeout) = (false, None);
        Ok(Self {
            server: config.cluster_url.authority().map(Authority::to_string).unwrap_or_default(),
            namespace: config.default_namespace.clone(),
            session: (sign_in == SignIn::Link).then(Session::new),
            client: connect(&config)?,
        })
    }

    /// The URL to open, for a console at `origin`. The secret is in the fragment, which browsers do not send.
    pub fn url(&self, origin: &str) -> String {
        match self.session.as_ref().and_then(Session::link) {
            Some(link) => format!("{origin}/#link={link}"),
            None => format!("{origin}/"),
        }
    }

    /// Returns the response, and the watch that follows it if it opens a WebSocket.
    pub(crate) async fn handle(&self, mut request: Request<()>) -> (Response<Body>, Option<Watch>) {
        let handshake = Handshake::of(&mut request);
        let is_api = request.uri().path().starts_with("/cluster/");
        let response = self.respond(&request).await;
        let (mut response, watch) = match handshake {
            Some(handshake) if is_api && response.status().is_success() => {
                let (response, watch) = handshake.accept(response.into_body());
                (response, Some(watch))
            }
            _ => (response, None),
        };
        response::add_security_headers(response.headers_mut());
        (response, watch)
    }

    async fn respond(&self, request: &Request<()>) -> Response<Body> {
        // With DNS rebinding, another site's page reaches this port under that site's name.
        if self.session.is_some() && !is_for_loopback(request.headers()) {
            return response::error(StatusCode::MISDIRECTED_REQUEST, "this console serves only localhost");
        }
        let token = bearer_token(request.headers());
        match (request.method(), request.uri().path()) {
            (&Method::GET, "/session") => self.describe_session(token.as_deref()),
            (&Method::POST, "/session") => self.open_session(token.as_deref()),
            (&Method::GET, path) if path.starts_with("/cluster/") => self.forward(request.uri(), token).await,
            (&Method::GET, path) => match assets::find(path) {
                Some((kind, content)) => response::new(StatusCode::OK, kind, Bytes::from_static(content)),
                None => response::error(StatusCode::NOT_FOUND, "the console has no such file"),
            },
            _ => response::error(StatusCode::METHOD_NOT_ALLOWED, "the console is read-only"),
        }
    }

    fn describe_session(&self, token: Option<&str>) -> Response<Body> {
        let description = match &self.session {
            Some(session) if token.is_some_and(|token| session.has_secret(token)) => {
                json!({ "signIn": "link", "server": self.server, "namespace": self.namespace })
            }
            Some(_) => json!({ "signIn": "link" }),
            None => json!({ "signIn": "token" }),
        };
        response::json(StatusCode::OK, &description)
    }

    fn open_session(&self, link: Option<&str>) -> Response<Body> {
        match self.session.as_ref().zip(link).and_then(|(session, link)| session.exchange(link)) {
            Some(secret) => response::json(StatusCode::OK, &json!({ "token": secret })),
            None => response::error(StatusCode::UNAUTHORIZED, "this link is not valid, or was used already"),
        }
    }

    async fn forward(&self, uri: &Uri, token: Option<String>) -> Response<Body> {
        let authorization = match (&self.session, token) {
            (Some(session), Some(token)) if session.has_secret(&token) => None,
            (None, Some(token)) if let Ok(mut value) = HeaderValue::try_from(format!("Bearer {token}")) => {
                value.set_sensitive(true);
                Some(value)
            }
            _ => return response::error(StatusCode::UNAUTHORIZED, "the session has ended"),
        };
        let path = uri.path().strip_prefix("/cluster").unwrap_or_default();
        if !allow_list::is_allowed(path) {
            return response::error(StatusCode::FORBIDDEN, "the console does not read this path");
        }
        let target = uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        let mut request =
            Request::get(target).body(Body::empty()).expect("the target is part of a valid URI");
        if let Some(authorization) = authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization);
        }
        let cause = match tokio::time::timeout(RESPONSE_TIMEOUT, self.client.send(request)).await {
            Ok(Ok(response)) => return response::forwarded(response),
            Ok(Err(error)) => root_cause(&error),
            Err(_) => format!("no response within {RESPONSE_TIMEOUT:?}"),
        };
        response::error(StatusCode::BAD_GATEWAY, &format!("cannot reach the cluster: {cause}"))
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<String> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    header.map(str::to_owned).or_else(|| watch::token(headers)).filter(|token| !token.is_empty())
}

/// Whether `Host` names loopback. Any port will do, because an SSH tunnel may have another one.
fn is_for_loopback(headers: &HeaderMap) -> bool {
    let authority = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    authority.is_some_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_no_other_site_can_have_count_as_loopback() {
        let check = |host| is_for_loopback(&HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]));
        for host in ["localhost", "localhost:8001", "127.0.0.1:8001", "[::1]:8001"] {
            assert!(check(host), "{host}");
        }
        for host in ["", "example.com", "localhost.example.com", "127.0.0.1.example.com:80", "192.0.2.1"] {
            assert!(!check(host), "{host}");
        }
        assert!(!is_for_loopback(&HeaderMap::new()));
    }
}
