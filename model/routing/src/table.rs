//! The table of listeners and their routes that nodes get.
//!
//! A table consists of named entries, so that a change is sent as a delta.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{client_limits::RouteLimits, host_owners::Domains, login::Login, objects::ObjectKey};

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
        let certificates = self.parts.values().map(|part| match part {
            Part::Listener(listener) => (&listener.certificates, listener.backend_certificate.as_ref()),
            Part::Route(route) => (&route.certificates, None),
        });
        certificates
            .flat_map(|(served, for_backends)| {
                served.iter().map(|certificate| &certificate.secret).chain(for_backends)
            })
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
    Tcp,
    Udp,
}

impl Protocol {
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Tls { .. })
    }

    pub(super) fn has_hostnames(self) -> bool {
        !matches!(self, Self::Tcp | Self::Udp)
    }

    pub fn transport(self) -> Transport {
        if self == Self::Udp { Transport::Udp } else { Transport::Tcp }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    Tcp,
    Udp,
}

impl Transport {
    /// The name in a Service's port.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }
}

/// A port of a gateway, with the hostnames that it serves there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Listener {
    /// The port that clients connect to.
    pub port: u16,
    /// The node port of the gateway's Service, on which every node serves this listener. It is reserved cluster-wide.
    pub node_port: u16,
    pub protocol: Protocol,
    /// "" matches all hosts, `*.example.com` all subdomains.
    pub hostname: String,
    /// If a hostname has several certificates, clients get the first that matches their server name (SNI).
    pub certificates: Vec<Certificate>,
    /// Whether names without a certificate get a self-signed one.
    pub has_default_certificate: bool,
    /// The hosts that belong to a namespace. Their requests must not reach another's routes for a wildcard or for all hosts.
    pub host_owners: Vec<HostOwner>,
    pub host_rules: HostRules,
    /// Set for the listeners of the Ingresses, and for the default Gateway's while those have its routes.
    pub entrance: Option<EntranceRules>,
    /// How client certificates are validated. Identical for all HTTPS listeners of a port.
    pub client_validation: Option<ClientValidation>,
    /// The Secret with the client certificate for backends. Identical for all listeners of a gateway.
    pub backend_certificate: Option<ObjectKey>,
    pub options: Options,
}

/// The behaviour of the listeners that serve the [certificates of routes](Route::certificates), or redirect to them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntranceRules {
    /// Whether the listener has the routes of the default Gateway's HTTP listener.
    pub has_default_routes: bool,
    /// The thumbprint of the ACME account's key, for responses to challenges.
    pub acme_thumbprint: Option<String>,
}

/// The namespaces that may route the requests for a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostOwner {
    /// A `*` matches one label. The most specific entry counts.
    pub hostname: String,
    /// `None` for all.
    pub namespaces: Option<Vec<String>>,
    /// Further namespaces, as indexes in [`HostRules::share_lists`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub share_lists: Vec<usize>,
    /// The owner, if `namespaces` is `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sharing_owner: Option<String>,
}

/// The part of the ownership of names that is the same for all hosts of a listener.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRules {
    /// Whether a name under `.localhost` belongs to the namespace that it spells, and `domains` count for others than tenants.
    pub has_spelled_owners: bool,
    /// Lists of namespaces with which owners share hosts.
    pub share_lists: Vec<BTreeSet<String>>,
    pub domains: Domains,
}

impl HostRules {
    /// Whether routes of `namespace` may get requests for `host`, whose most specific entry is `owner`.
    pub fn admit(&self, host: &str, owner: Option<&HostOwner>, namespace: &str) -> bool {
        if self.domains.is_forbidden(host, namespace) {
            return false;
        }
        let Some(owner) = owner else { return !self.is_foreign(host, None, namespace) };
        let mut lists = owner.share_lists.iter().filter_map(|index| self.share_lists.get(*index));
        owner.namespaces.as_ref().is_none_or(|all| all.iter().any(|allowed| allowed == namespace))
            || lists.any(|list| list.contains(namespace))
    }

    /// Whether `host`, whose most specific entry is `owner`, belongs to another namespace. That may share it.
    pub fn is_foreign(&self, host: &str, owner: Option<&HostOwner>, namespace: &str) -> bool {
        match owner {
            Some(owner) => {
                owner.namespaces.iter().flatten().chain(&owner.sharing_owner).any(|other| other != namespace)
            }
            None => {
                self.has_spelled_owners && self.domains.owner(host).is_some_and(|owner| owner != namespace)
            }
        }
    }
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    pub logs_requests: bool,
    /// Whether connections come through a balancer that speaks the PROXY protocol.
    pub has_balancer: bool,
    /// The address ranges of the proxies that may name a client. An invalid range is empty, and matches nobody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<String>,
}

impl Options {
    /// Each request is compared with all trusted ranges.
    pub const MAX_TRUSTED_PROXIES: usize = 64;

    pub(super) fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        let is_set = |name| annotations.get(name).is_some_and(|value| value == "true");
        let proxies =
            annotations.get("gateway.naru.dev/trusted-proxies").into_iter().flat_map(|list| list.split(','));
        let range = |text: &str| source_range(text.trim()).map(|range| range.to_string()).unwrap_or_default();
        Self {
            logs_requests: is_set("gateway.naru.dev/access-log"),
            has_balancer: is_set("gateway.naru.dev/proxy-protocol"),
            trusted_proxies: proxies.take(Self::MAX_TRUSTED_PROXIES).map(range).collect(),
        }
    }
}

/// A certificate for connections to a hostname.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub hostname: String,
    pub secret: ObjectKey,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// The route's name in logs: `HTTPRoute shop/api`.
    pub name: String,
    pub namespace: String,
    /// The uid of the namespace, if that is a tenant's. Gateways count the route's usage for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_uid: Option<String>,
    /// The creation timestamp. Among routes that match equally well, the oldest wins.
    pub created: String,
    pub attachments: Vec<Attachment>,
    /// Whether `*` in hostnames matches exactly one DNS label, as in Ingresses, rather than several.
    pub is_wildcard_narrow: bool,
    pub rules: Vec<Rule>,
    #[serde(default, skip_serializing_if = "RouteLimits::is_empty")]
    pub limits: RouteLimits,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_uncompressed: bool,
    /// The certificates with which the entrance serves the route's hosts. Plain HTTP is redirected while they are valid.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<Certificate>,
    /// The [version](crate::route_check::version) of the object. Empty for Ingresses.
    pub version: String,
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
    /// Whether this is a rule of a GRPCRoute, whose errors are gRPC statuses.
    pub is_grpc: bool,
    /// Whether the second backend is an Application's canary. While it has no endpoint, the first one takes its share.
    pub has_canary: bool,
    /// Whether the rule stands for one that gateways cannot follow. Its requests get 503, and reach no other rule.
    pub is_closed: bool,
}

impl Rule {
    pub(super) fn closed(matches: Vec<Match>) -> Self {
        Self { matches, is_closed: true, ..Self::default() }
    }

    pub(super) fn into_closed(self) -> Self {
        Self { is_grpc: self.is_grpc, ..Self::closed(self.matches) }
    }
}

/// Parses an entry of [`Rule::source_ranges`]: a CIDR or a single address.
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
    /// Matches whole path segments: `/a` covers `/a` and `/a/b`, not `/ab`. The empty prefix has lower precedence than
    /// `/`.
    Prefix(String),
    Regex {
        /// A regular expression that includes its own anchors.
        pattern: String,
        /// The length of the path as the user wrote it. Among matching regular expressions and prefixes, the longest
        /// wins.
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
    /// Mirrors the fraction `numerator` / `denominator` of requests to a backend.
    Mirror {
        backend: Backend,
        numerator: u32,
        denominator: u32,
    },
    Cors(Cors),
    /// Only in the filters of a rule. It comes before all others.
    Login(Login),
}

impl Filter {
    pub fn login(&self) -> Option<&Login> {
        if let Self::Login(login) = self { Some(login) } else { None }
    }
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
    /// A replacement that may refer to capture groups of the matched regular expression: `/$2`.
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
    /// The certificate's subject alternative names must include one of these or one of `uris`. If both lists are empty,
    /// they must include `hostname`.
    pub alternative_names: Vec<String>,
    pub uris: Vec<String>,
    /// The CA certificates. `None` for the host's trusted CAs.
    #[serde(rename = "authorities")]
    pub ca_certs: Option<CaBundle>,
    /// Whether certificate verification is skipped.
    pub is_unchecked: bool,
}

impl BackendTls {
    /// Encrypts, and accepts any certificate, as ingress-nginx does.
    pub(super) fn unchecked(hostname: String) -> Self {
        Self { hostname, alternative_names: Vec::new(), uris: Vec::new(), ca_certs: None, is_unchecked: true }
    }
}

/// The CA certificates of several ConfigMaps, serialized as one text in PEM.
///
/// Backends share the texts, so that a route takes little memory before it is charged for them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct CaBundle(pub(super) Vec<Arc<str>>);

impl CaBundle {
    pub fn to_pem(&self) -> String {
        self.0.concat()
    }
}

impl From<String> for CaBundle {
    fn from(pem: String) -> Self {
        Self(vec![pem.into()])
    }
}

impl From<CaBundle> for String {
    fn from(bundle: CaBundle) -> Self {
        bundle.to_pem()
    }
}
