//! Plain requests for the hosts that have HTTPS at the entrance: redirects, and ACME's challenges.
//!
//! Not here: which hosts those are (`naru_routing::entrance`), and the handshake (`connection`).
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc8555#section-8.3>

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::{SystemTime, UNIX_EPOCH},
};

use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use naru_routing::{Certificate, entrance::is_acme_secret};

use super::{
    Body,
    changes::{empty, full},
    hosts::Hosts,
    tls::Identity,
};

/// The path of HTTP-01 challenges, before their token (RFC 8555 §8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// The maximum length of a token. Those of Let's Encrypt have 43 characters.
const MAX_TOKEN: usize = 256;

/// The hosts for which routes have requested certificates.
#[derive(Debug)]
pub struct HttpsHosts {
    certificates: Hosts<Vec<HostCertificate>>,
    acme_hosts: Hosts<bool>,
    /// The node port on which they are served.
    pub node_port: u16,
}

#[derive(Debug, Clone)]
struct HostCertificate {
    namespace: String,
    hostname: String,
    identity: Arc<Identity>,
    /// In seconds since 1970; `None` if the certificate is not for the hostname. Parsed at the first request, as tables change often.
    expiry: OnceLock<Option<i64>>,
}

impl HttpsHosts {
    pub fn new(node_port: u16) -> Self {
        Self { certificates: Hosts::default(), acme_hosts: Hosts::default(), node_port }
    }

    /// Adds a certificate of a route of `namespace`. It has no `identity` while its Secret is missing or invalid.
    pub fn add(&mut self, namespace: &str, certificate: &Certificate, identity: Option<&Arc<Identity>>) {
        if is_acme_secret(&certificate.secret) {
            *self.acme_hosts.entry(&certificate.hostname, true) = true;
        }
        if let Some(identity) = identity {
            self.certificates.entry(&certificate.hostname, true).push(HostCertificate {
                namespace: namespace.to_owned(),
                hostname: certificate.hostname.clone(),
                identity: Arc::clone(identity),
                expiry: OnceLock::new(),
            });
        }
    }

    /// See [`Hosts::inherit`].
    pub fn inherit(&mut self, old: &Self, changed: &BTreeSet<String>) {
        self.certificates.inherit(&old.certificates, changed);
        self.acme_hosts.inherit(&old.acme_hosts, changed);
    }

    /// The response to a challenge. `None` if the cluster orders no certificate for the host, so that a route may respond.
    pub fn challenge(&self, host: &str, token: &str, thumbprint: Option<&str>) -> Option<Response<Body>> {
        if self.acme_hosts.exact(host) != Some(&true) {
            return None;
        }
        let is_token = (1..=MAX_TOKEN).contains(&token.len())
            && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
        let Some(thumbprint) = thumbprint.filter(|_| is_token) else {
            return Some(empty(StatusCode::NOT_FOUND));
        };
        let mut response = Response::new(full(&format!("{token}.{thumbprint}").into()));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        Some(response)
    }

    /// Whether the host has a valid certificate. `is_owner` keeps a namespace's wildcard from counting for another's host.
    pub fn has_certificate(&self, host: &str, is_owner: impl Fn(&str) -> bool) -> bool {
        self.certificates
            .covering(host)
            .flatten()
            .any(|certificate| certificate.is_valid() && is_owner(&certificate.namespace))
    }
}

impl HostCertificate {
    fn is_valid(&self) -> bool {
        let expiry = *self.expiry.get_or_init(|| {
            self.identity.expiry().filter(|_| self.identity.has_name(&self.hostname.replace('*', "any")))
        });
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        expiry.is_some_and(|expiry| expiry > now.as_secs() as i64)
    }
}

/// The port in the URL that the client has requested.
pub fn named_port<B>(request: &Request<B>) -> Option<u16> {
    match request.uri().authority() {
        Some(authority) => authority.port_u16(),
        None => request.headers().get(header::HOST)?.to_str().ok()?.rsplit_once(':')?.1.parse().ok(),
    }
}

/// A redirect to HTTPS that keeps method and body. Without a `port`, it leads to 443.
pub fn redirect(host: &str, port: Option<u16>, uri: &Uri) -> Option<Response<Body>> {
    let port = port.map(|port| format!(":{port}")).unwrap_or_default();
    let path = uri.path_and_query()?.as_str();
    let location = HeaderValue::try_from(format!("https://{host}{port}{path}")).ok()?;
    let mut response = empty(StatusCode::PERMANENT_REDIRECT);
    response.headers_mut().insert(header::LOCATION, location);
    path.starts_with('/').then_some(response)
}
