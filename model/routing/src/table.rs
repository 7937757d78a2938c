//! The table of listeners and their routes that nodes get.
//!
//! A table consists of named entries, so that a change is sent as a delta.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::objects::ObjectKey;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Table {
    pub parts: BTreeMap<String, Part>,
}

/// The name of a route's entry, which depends on no other route.
pub fn part_name(kind: &str, route: &ObjectKey) -> String {
    format!("{kind}/{route}")
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Part {
    Listener(Listener),
    Route(Route),
}

impl Table {
    /// The Secrets with certificates that nodes need.
    pub fn secrets(&self) -> BTreeSet<&ObjectKey> {
        let listeners = self.parts.values().filter_map(|part| match part {
            Part::Listener(listener) => Some(listener),
            Part::Route(_) => None,
        });
        listeners
            .flat_map(|of| of.certificates.iter().map(|of| &of.secret).chain(&of.backend_certificate))
            .collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Http,
    Https,
    /// TLS whose content is not HTTP: terminated here, or passed through.
    Tls {
        is_ended_here: bool,
    },
}

/// A port of a gateway, with the hostnames that it serves there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    /// The port that clients know.
    pub port: u16,
    /// The port of every node on which the gateway is reached. It is reserved for the gateway's Service in the whole
    /// cluster.
    pub node_port: u16,
    pub protocol: Protocol,
    /// "" for all, `*.example.com` for all below a domain.
    pub hostname: String,
    /// If a hostname has several certificates, clients get the first that matches their server name (SNI).
    pub certificates: Vec<Certificate>,
    /// Whether names without a certificate get a self-signed one.
    #[serde(default)]
    pub has_default_certificate: bool,
    /// How client certificates are validated. Identical for all HTTPS listeners of a port.
    pub client_validation: Option<ClientValidation>,
    /// The Secret with the client certificate for backends. Identical for all listeners of a gateway.
    pub backend_certificate: Option<ObjectKey>,
    pub options: Options,
}

/// The validation of client certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientValidation {
    /// The CA certificates, in PEM.
    #[serde(rename = "authorities")]
    pub ca_certs: String,
    /// Whether clients without a valid certificate are served too.
    pub is_optional: bool,
}

/// Options of a gateway, from its annotations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    pub logs_requests: bool,
    /// Whether connections come through a balancer that speaks the PROXY protocol.
    pub has_balancer: bool,
}

impl Options {
    pub(super) fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        let is_set = |name| annotations.get(name).is_some_and(|value| value == "true");
        Self {
            logs_requests: is_set("gateway.naru.dev/access-log"),
            has_balancer: is_set("gateway.naru.dev/proxy-protocol"),
        }
    }
}

/// A certificate for connections to a hostname.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub hostname: String,
    pub secret: ObjectKey,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// The route's name in logs: `HTTPRoute shop/api`.
    pub name: String,
    /// The time of creation. Of routes that match equally well, the oldest one counts.
    pub created: String,
    pub attachments: Vec<Attachment>,
    /// Whether `*` in hostnames stands for one label, as in Ingresses, and not for many.
    pub is_wildcard_narrow: bool,
    pub rules: Vec<Rule>,
}

/// A listener that serves a route, and the hostnames for which it does.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    /// The name of the listener's entry in the table.
    pub listener: String,
    pub hostnames: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rule {
    /// The rule applies to requests that satisfy any of these matches.
    pub matches: Vec<Match>,
    pub filters: Vec<Filter>,
    pub backends: Vec<Backend>,
    /// The timeout for the whole request; `None` for no limit.
    pub timeout_millis: Option<u64>,
    /// The timeout for one attempt at a backend.
    pub backend_timeout_millis: Option<u64>,
    /// The timeout for each read from a backend, before and within its response.
    pub read_timeout_millis: Option<u64>,
    pub retry: Option<Retry>,
    /// The allowed ranges of client addresses. Empty allows all. An invalid range admits nobody.
    pub source_ranges: Vec<String>,
    pub max_body_bytes: Option<u64>,
}

/// Reads one of [`Rule::source_ranges`]: a range, or a single address.
pub fn source_range(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Match {
    pub path: PathMatch,
    pub method: Option<String>,
    pub headers: Vec<ValueMatch>,
    pub query: Vec<ValueMatch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathMatch {
    Exact(String),
    /// Whole elements of the path: `/a` covers `/a` and `/a/b`, not `/ab`. The empty prefix comes after `/`.
    Prefix(String),
    Regex {
        /// A regular expression that includes its own anchors.
        pattern: String,
        /// The length of the path as its author wrote it. Of the expressions and prefixes that match, the longest counts.
        length: usize,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueMatch {
    pub name: String,
    pub value: String,
    pub is_regex: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Filter {
    RequestHeaders(HeaderChanges),
    ResponseHeaders(HeaderChanges),
    Redirect(Redirect),
    Rewrite {
        hostname: Option<String>,
        path: Option<PathChange>,
    },
    /// Sends a copy of `numerator` in `denominator` requests.
    Mirror {
        backend: Backend,
        numerator: u32,
        denominator: u32,
    },
    Cors(Cors),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderChanges {
    pub set: Vec<(String, String)>,
    pub add: Vec<(String, String)>,
    pub remove: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub path: Option<PathChange>,
    pub port: Option<u16>,
    pub status: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathChange {
    Full(String),
    /// Replaces the prefix that matched.
    Prefix(String),
    /// May name groups of the regular expression that matched: `/$2`.
    Regex(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    pub origins: Vec<String>,
    pub methods: Vec<String>,
    pub headers: Vec<String>,
    pub exposed_headers: Vec<String>,
    pub allows_credentials: bool,
    pub max_age_seconds: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    pub codes: Vec<u16>,
    pub attempts: u32,
    pub backoff_millis: u64,
}

/// Gets requests in proportion to its weight.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    pub weight: u32,
    /// `None` if the reference is invalid: its share of the requests gets an error response.
    pub service: Option<BackendService>,
    pub filters: Vec<Filter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendService {
    pub key: ObjectKey,
    pub port: u16,
    /// HTTP/2 without TLS, by prior knowledge.
    pub is_http2: bool,
    pub tls: Option<BackendTls>,
}

/// How a backend's certificate is checked.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackendTls {
    /// The server name to request (SNI).
    pub hostname: String,
    /// The certificate must have one of these names or one of `uris`. If both are empty, it must have `hostname`.
    pub alternative_names: Vec<String>,
    pub uris: Vec<String>,
    /// The CA certificates, in PEM. `None` for the host's trusted CAs.
    #[serde(rename = "authorities")]
    pub ca_certs: Option<String>,
    /// Whether any certificate will do.
    pub is_unchecked: bool,
}
