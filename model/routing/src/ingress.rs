//! Ingresses, as routes of two listeners that all of them share: port 80, and port 443 with their certificates.
//!
//! Some annotations of ingress-nginx mean what they mean there, so that Ingresses can move here as they are. An Ingress with any other
//! annotation that restricts access is closed: it keeps its paths, and serves nobody.
//!
//! Specification: <https://kubernetes.io/docs/concepts/services-networking/ingress/>

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressClass, IngressServiceBackend,
};
use naru_model::Object as _;

use super::{
    COMPRESS, Cluster, GatewayPort, GatewayService, INVALID_LOGIN, Login, Objects, Routing,
    access_annotations::{is_host_wide, restricts_access},
    backends::check_type,
    budget::{self, BYTES_PER_MATCH, Budgets},
    client_limits::RouteLimits,
    entrance::CertificateSource,
    expressions,
    host_owners::{HostOwners, rule_hosts},
    ingress_login,
    listeners::{gateway_service, node_port},
    objects::ObjectKey,
    overflow::Overflow,
    service_ports::IndexedServices,
    status::Problem,
    table::{
        Attachment, Backend, BackendService, BackendTls, Certificate, Cors, Filter, HostRules, Listener,
        Match, Options, Part, PathChange, PathMatch, Protocol, Redirect, Route, Rule, source_range,
    },
};

/// The controller of the IngressClasses that Naru serves.
pub const INGRESS_CONTROLLER: &str = "naru.dev/ingress";
/// The Service that exposes all Ingresses.
pub const INGRESS_SERVICE: (&str, &str) = ("kube-system", "ingress-naru");
/// The TCP ports of that Service.
pub const INGRESS_PORTS: [u16; 2] = [80, 443];

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const PREFIX: &str = "nginx.ingress.kubernetes.io/";
pub(super) const HTTP: &str = "Ingress/http";
pub(super) const HTTPS: &str = "Ingress/https";
/// The total weight, of which a canary's weight is a fraction.
const WHOLE: u32 = 100;
/// The maximum number of reported problems with an Ingress's references and values. Each becomes an event.
const MAX_PROBLEMS: usize = 20;
/// The lists for CORS, with spaces, where no annotation has one.
const CORS_ORIGINS: &str = "*";
const CORS_METHODS: &str = "GET PUT POST DELETE PATCH OPTIONS";
const CORS_HEADERS: &str = "DNT Keep-Alive User-Agent X-Requested-With If-Modified-Since Cache-Control Content-Type Range Authorization";

/// The supported ingress-nginx annotations, without their prefix.
pub const ANNOTATIONS: [&str; 18] = [
    "allowlist-source-range",
    "backend-protocol",
    "canary",
    "canary-weight",
    "cors-allow-credentials",
    "cors-allow-headers",
    "cors-allow-methods",
    "cors-allow-origin",
    "cors-expose-headers",
    "cors-max-age",
    "enable-cors",
    "force-ssl-redirect",
    "proxy-body-size",
    "proxy-read-timeout",
    "rewrite-target",
    "ssl-redirect",
    "use-regex",
    "whitelist-source-range",
];

/// Whether Naru serves the Ingresses of this class.
pub fn is_own_class(class: &IngressClass) -> bool {
    class.spec.as_ref().is_some_and(|spec| spec.controller.as_deref() == Some(INGRESS_CONTROLLER))
}

/// The Ingress's unsupported ingress-nginx annotations.
pub fn unknown_annotations(ingress: &Ingress) -> Vec<&str> {
    let names = ingress.metadata.annotations.iter().flatten().map(|(name, _)| name.as_str());
    let is_known = |name: &str| ANNOTATIONS.contains(&name) || ingress_login::ANNOTATIONS.contains(&name);
    names.filter(|name| name.strip_prefix(PREFIX).is_some_and(|name| !is_known(name))).collect()
}

/// The Ingress's annotations that restrict access in a way that gateways cannot enforce.
pub fn unsupported_restrictions(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let is_supported = |name: &str, value: &str| {
        name.strip_prefix(PREFIX).is_some_and(|name| {
            ANNOTATIONS.contains(&name)
                || ingress_login::ANNOTATIONS.contains(&name)
                    && ingress_login::is_supported(ingress, name, value)
        })
    };
    let annotations = ingress.metadata.annotations.iter().flatten();
    let restrictions =
        annotations.filter(move |(name, value)| !is_supported(name, value) && restricts_access(name, value));
    restrictions.map(|(name, _)| name.as_str())
}

/// The value of an annotation of ingress-nginx, by its name without the prefix.
pub(super) fn annotation<'a>(ingress: &'a Ingress, name: &str) -> Option<&'a str> {
    ingress.metadata.annotations.as_ref()?.get(&format!("{PREFIX}{name}")).map(String::as_str)
}

/// The name of the entry with an Ingress's rules for a host.
pub(super) fn part_name(ingress: &ObjectKey, host: &str) -> String {
    format!("Ingress/{ingress}/{host}")
}

/// Adds the Ingresses that Naru serves to the routing table. If their listeners are shared with the default Gateway, those exist
/// without an Ingress, too.
pub(super) fn route(
    objects: &Objects,
    cluster: &dyn Cluster,
    owners: &HostOwners<'_>,
    is_shared: bool,
    overflow: &mut Overflow,
    routing: &mut Routing,
) {
    let services = &IndexedServices::new(cluster);
    let ingresses = oldest_first(objects);
    let hosts: BTreeSet<_> = ingresses
        .iter()
        .flat_map(|ingress| rule_hosts(ingress).map(|host| (ingress.namespace(), host)))
        .collect();
    let logins_of = |ingress: &&Ingress| {
        let namespace = ingress.namespace();
        ingress_login::logins(ingress, cluster, owners.is_tenant(namespace), |host| {
            hosts.contains(&(namespace, host))
        })
    };
    let logins: Vec<_> = ingresses.iter().map(logins_of).collect();
    let own = ingresses.into_iter().zip(&logins).map(|(ingress, logins)| {
        let is_closed = logins.is_err() || unsupported_restrictions(ingress).next().is_some();
        Annotated { ingress, cluster, services, logins, is_closed }
    });
    let own: Vec<_> = own.collect();
    if own.is_empty() && !is_shared {
        return;
    }
    let closed_hosts: ClosedHosts<'_> = own.iter().flat_map(Annotated::closed_hosts).collect();
    let (mut budgets, mut admitted) = (Budgets::default(), Vec::new());
    for ingress in own.iter().copied() {
        match ingress.charge(&mut budgets) {
            Some(excess) => {
                routing.statuses.ingresses.insert(ingress.key(), vec![excess]);
                ingress.add_closed_routes(owners, overflow, routing);
            }
            None => admitted.push(ingress),
        }
    }
    let (namespace, name) = INGRESS_SERVICE;
    let key = ObjectKey::new(namespace, name);
    let service = gateway_service(cluster, &key);
    if let Ok(Some(service)) = &service {
        let certificates = admitted.iter().flat_map(Annotated::certificates);
        let certificates = certificates
            .filter(|certificate| {
                !owners.is_foreign(&certificate.hostname, &certificate.secret.namespace)
                    && cluster.certificate_problem(&certificate.secret).is_none()
            })
            .collect();
        let options = options(objects);
        for (part, port, protocol, certificates) in
            [(HTTP, 80, Protocol::Http, Vec::new()), (HTTPS, 443, Protocol::Https, certificates)]
        {
            if let Some(node_port) = node_port(service, GatewayPort::tcp(port)) {
                let hostname = String::new();
                let listener = Listener {
                    port,
                    node_port,
                    protocol,
                    hostname,
                    certificates,
                    has_default_certificate: protocol == Protocol::Https,
                    host_owners: Vec::new(),
                    host_rules: HostRules::default(),
                    entrance: None,
                    client_validation: None,
                    backend_certificate: None,
                    options: options.clone(),
                };
                routing.table.parts.insert(part.to_owned(), Part::Listener(listener));
            }
        }
    }
    if service.is_ok() {
        routing.statuses.services.push(GatewayService {
            key,
            ports: INGRESS_PORTS.map(GatewayPort::tcp).into(),
            gateway: None,
        });
    }
    let unassigned = service.err();
    let canaries = admitted.iter().filter(|ingress| ingress.is("canary") && !ingress.is_restricted());
    let canaries = canaries.flat_map(Annotated::canaries).collect();
    for ingress in &admitted {
        let problems = unassigned.iter().cloned().chain(ingress.restrictions(&closed_hosts));
        let problems = problems.chain(ingress.problems()).chain(ingress.conflicts(owners)).collect();
        routing.statuses.ingresses.insert(ingress.key(), problems);
        if !ingress.is("canary") {
            ingress.add_routes(&canaries, &closed_hosts, owners, routing);
        }
    }
}

/// The Ingresses of our classes, in the order in which their claims count.
fn oldest_first(objects: &Objects) -> Vec<&Ingress> {
    let mut own: Vec<_> = own(objects).collect();
    own.sort_by_key(|ingress| {
        (&ingress.metadata.creation_timestamp, &ingress.metadata.namespace, &ingress.metadata.name)
    });
    own
}

/// The Ingresses of our classes.
pub(super) fn own(objects: &Objects) -> impl Iterator<Item = &Ingress> {
    let classes = objects.ingress_classes.iter().filter(|class| is_own_class(class));
    let classes: BTreeSet<&str> = classes.filter_map(|class| class.metadata.name.as_deref()).collect();
    let ingresses = objects.ingresses.iter().map(AsRef::as_ref);
    ingresses.filter(move |ingress| class_of(ingress).is_some_and(|class| classes.contains(class)))
}

/// The gateway options from the IngressClass's annotations, which apply to all its Ingresses.
fn options(objects: &Objects) -> Options {
    let class = objects.ingress_classes.iter().find(|class| is_own_class(class));
    let annotations = class.and_then(|class| class.metadata.annotations.clone());
    Options::from_annotations(&annotations.unwrap_or_default())
}

/// The name of an Ingress's class, from its field or from the older annotation.
pub fn class_of(ingress: &Ingress) -> Option<&str> {
    let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    field.or_else(|| Some(ingress.metadata.annotations.as_ref()?.get(CLASS_ANNOTATION)?.as_str()))
}

/// The canary backends, by the host and path of the rule whose traffic they share.
type Canaries = BTreeMap<(ObjectKey, String, String), Backend>;

/// The annotations that close a whole host, by the namespace of their Ingress and that host.
type ClosedHosts<'a> = BTreeMap<(&'a str, &'a str), &'a str>;

#[derive(Clone, Copy)]
struct Annotated<'a> {
    ingress: &'a Ingress,
    cluster: &'a dyn Cluster,
    services: &'a IndexedServices<'a>,
    logins: &'a Result<Vec<Login>, String>,
    /// Whether the Ingress has [`unsupported_restrictions`], or a login that cannot be set up.
    is_closed: bool,
}

impl Annotated<'_> {
    fn key(&self) -> ObjectKey {
        let metadata = &self.ingress.metadata;
        ObjectKey::new(self.namespace(), metadata.name.as_deref().unwrap_or_default())
    }

    fn namespace(&self) -> &str {
        self.ingress.metadata.namespace.as_deref().unwrap_or_default()
    }

    fn annotation(&self, name: &str) -> Option<&str> {
        annotation(self.ingress, name)
    }

    fn is(&self, annotation: &str) -> bool {
        self.annotation(annotation) == Some("true")
    }

    /// A canary has the rule of another Ingress, so it cannot have a login of its own.
    fn is_restricted(&self) -> bool {
        self.is_closed || self.logins().next().is_some()
    }

    fn logins(&self) -> impl Iterator<Item = &Login> {
        self.logins.iter().flatten()
    }

    fn list(&self, annotation: &str) -> Vec<String> {
        let items = self.annotation(annotation).into_iter().flat_map(|list| list.split(','));
        items.map(|item| item.trim().to_owned()).filter(|item| !item.is_empty()).collect()
    }

    fn certificates(&self) -> Vec<Certificate> {
        let tls = self.ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        tls.filter_map(|tls| {
            Some((
                tls,
                ObjectKey::new(self.namespace(), tls.secret_name.as_ref().filter(|name| !name.is_empty())?),
            ))
        })
        .flat_map(|(tls, secret)| {
            let hosts = tls.hosts.clone().filter(|hosts| !hosts.is_empty());
            let hosts = hosts.unwrap_or_else(|| vec![String::new()]);
            hosts.into_iter().map(move |hostname| Certificate { hostname, secret: secret.clone() })
        })
        .collect()
    }

    /// Charges the paths, the default backend and the certificates to the namespace. Returns the problem if they do not fit.
    fn charge(&self, budgets: &mut Budgets) -> Option<Problem> {
        // Each rule gets its own copy of the annotations' values.
        let values = ANNOTATIONS.iter().filter_map(|name| self.annotation(name));
        let mut copied_bytes = budget::list_bytes(values.flat_map(|value| value.split(',')));
        copied_bytes += self.logins().map(budget::login_bytes).sum::<usize>();
        if self.is("enable-cors") {
            let defaults = [CORS_ORIGINS, CORS_METHODS, CORS_HEADERS];
            copied_bytes += budget::list_bytes(defaults.into_iter().flat_map(|list| list.split(' ')));
        }
        let matches = self.matches();
        let weight = self.weight(&matches, copied_bytes) + self.certificates_weight();
        budgets.charge(self.namespace(), weight, &patterns(&matches))
    }

    /// The match of each path and of the default backend, with its host.
    fn matches(&self) -> Vec<(&str, Match)> {
        let default = self.ingress.spec.as_ref().and_then(|spec| spec.default_backend.as_ref());
        let paths = self.paths().map(|(host, path)| (host, by_path(self.path_match(path))));
        paths.chain(default.map(|_| ("", by_path(PathMatch::Prefix(String::new()))))).collect()
    }

    fn weight(&self, matches: &[(&str, Match)], copied_bytes: usize) -> usize {
        // Each host has an entry, with the names of host and Ingress both in its own name and in its content.
        let key = self.key();
        let names = |host: &str| 2 * (key.namespace.len() + key.name.len() + host.len());
        matches.iter().map(|(host, matcher)| budget::weight(matcher, copied_bytes + names(host))).sum()
    }

    /// Keeps the requests of an Ingress that is beyond the budget from other routes. A canary has no requests of its own.
    fn add_closed_routes(&self, owners: &HostOwners<'_>, overflow: &mut Overflow, routing: &mut Routing) {
        let (namespace, mut matches) = (self.namespace(), self.matches());
        matches.retain(|(host, _)| owners.admit(host, namespace));
        if matches.is_empty() || self.is("canary") {
            return;
        }
        if overflow.reserve.charge(namespace, self.weight(&matches, 0), &patterns(&matches)).is_some() {
            return overflow.add_hosts(namespace, matches.iter().map(|(host, _)| *host));
        }
        let mut by_host: BTreeMap<&str, Vec<Match>> = BTreeMap::new();
        for (host, mut matcher) in matches {
            expressions::widen_if_unusable(&mut matcher);
            by_host.entry(host).or_default().push(matcher);
        }
        for (host, matches) in by_host {
            let part = self.part(host, &[HTTP, HTTPS], vec![Rule::closed(matches)]);
            routing.table.parts.insert(part_name(&self.key(), host), part);
        }
    }

    /// Each host of a certificate counts like a match.
    fn certificates_weight(&self) -> usize {
        let mut weight = 0;
        for tls in self.ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
            let secret_bytes = tls.secret_name.as_ref().map_or(0, String::len);
            let hosts =
                tls.hosts.iter().flatten().map(|host| 1 + (host.len() + secret_bytes) / BYTES_PER_MATCH);
            weight += hosts.sum::<usize>().max(1);
        }
        weight
    }

    /// The hosts that this Ingress closes for the others of its namespace.
    fn closed_hosts(&self) -> Vec<((&str, &str), &str)> {
        let mut names = unsupported_restrictions(self.ingress);
        let annotations = self.ingress.metadata.annotations.as_ref();
        let Some(name) = names.find(|name| annotations.is_some_and(|all| is_host_wide(name, all))) else {
            return Vec::new();
        };
        // An Ingress that only sets up its host has no paths.
        let rules = self.ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.map(|rule| ((self.namespace(), rule.host.as_deref().unwrap_or_default()), name)).collect()
    }

    /// Names the annotations that close the Ingress, or some of its hosts.
    fn restrictions(&self, closed_hosts: &ClosedHosts<'_>) -> Vec<Problem> {
        let problem = |subject: String| {
            let effect = if self.is("canary") { "the canary gets no requests" } else { "requests get 503" };
            let message = format!(
                "{subject} restricts access in a way that Naru cannot enforce, so {effect}: protect the application in another \
                 way, and remove the annotation"
            );
            Problem::new("UnsupportedAccessRule", message)
        };
        let own = unsupported_restrictions(self.ingress).map(|name| format!("the annotation {name}"));
        let hosts: BTreeSet<&str> = self.paths().map(|(host, _)| host).filter(|_| !self.is_closed).collect();
        let of_others = hosts.into_iter().filter_map(|host| {
            let name = closed_hosts.get(&(self.namespace(), host))?;
            Some(format!("the annotation {name} of another Ingress for the host {host:?}"))
        });
        let login = match self.logins {
            Err(reason) => Some(format!("{reason}; so the login admits nobody")),
            Ok(logins) if self.is("canary") && !logins.is_empty() => Some(
                "a canary has the login of the other Ingress, and gets no requests while it names its own"
                    .into(),
            ),
            Ok(_) => None,
        };
        let login = login.map(|message| Problem::new(INVALID_LOGIN, message));
        own.chain(of_others).take(MAX_PROBLEMS).map(problem).chain(login).collect()
    }

    /// Why some requests cannot be served.
    fn problems(&self) -> Vec<Problem> {
        let tls = self.ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let secrets = tls.filter_map(|tls| tls.secret_name.as_ref()).filter(|name| !name.is_empty());
        let secrets = secrets.map(|name| ObjectKey::new(self.namespace(), name));
        let certificates = secrets.filter_map(|secret| self.cluster.certificate_problem(&secret));
        let default = self.ingress.spec.as_ref().and_then(|spec| spec.default_backend.as_ref());
        let backends = self.paths().map(|(_, path)| &path.backend).chain(default);
        let ports = backends.filter_map(|backend| self.port(backend.service.as_ref()?).err());
        certificates
            .map(|why| Problem::new("InvalidCertificateRef", why))
            .chain(
                CertificateSource::of_ingress(self.ingress)
                    .and_then(|source| source.problem(self.namespace(), self.cluster)),
            )
            .chain(ports)
            .chain(self.invalid_values())
            .take(MAX_PROBLEMS)
            .collect()
    }

    /// Reports the rules and certificates that have no effect, because their hosts belong to another namespace.
    fn conflicts(&self, owners: &HostOwners<'_>) -> Vec<Problem> {
        let namespace = self.namespace();
        let default = self.ingress.spec.as_ref().and_then(|spec| spec.default_backend.as_ref());
        let hosts: BTreeSet<_> = self.paths().map(|(host, _)| host).chain(default.map(|_| "")).collect();
        let rules = hosts.into_iter().filter_map(|host| owners.conflict(host, namespace));
        let certificates = self
            .certificates()
            .into_iter()
            .filter(|certificate| owners.is_foreign(&certificate.hostname, namespace));
        let certificates = certificates.map(|certificate| {
            let message = format!(
                "the certificate for {} has no effect: the host belongs to another namespace",
                certificate.hostname
            );
            Problem::new("HostnameConflict", message)
        });
        certificates.chain(rules).take(MAX_PROBLEMS).chain(owners.excess(self.ingress)).collect()
    }

    fn invalid_values(&self) -> impl Iterator<Item = Problem> {
        let paths =
            self.paths().filter_map(|(_, path)| expressions::problem(&by_path(self.path_match(path))));
        let ranges = self.source_ranges().filter(|range| source_range(range).is_none()).map(|range| {
            let message = format!("the source range {range:?} is invalid, and admits nobody");
            Problem::new("UnsupportedValue", message)
        });
        paths.chain(ranges)
    }

    /// The allowed source ranges. At least one if the annotation exists, so that an empty annotation does not admit
    /// everybody.
    fn source_ranges(&self) -> impl Iterator<Item = &str> {
        let list =
            self.annotation("allowlist-source-range").or_else(|| self.annotation("whitelist-source-range"));
        list.into_iter().flat_map(|list| list.split(',')).map(str::trim)
    }

    /// Every path with its host.
    fn paths(&self) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
        let rules = self.ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.flat_map(|rule| {
            let host = rule.host.as_deref().unwrap_or_default();
            rule.http.iter().flat_map(|http| &http.paths).map(move |path| (host, path))
        })
    }

    fn canaries(&self) -> Vec<((ObjectKey, String, String), Backend)> {
        let weight = self.annotation("canary-weight").and_then(|weight| weight.parse().ok()).unwrap_or(0);
        let canary = |(host, path): (&str, &HTTPIngressPath)| {
            let backend = Backend { weight: weight.min(WHOLE), ..self.backend(&path.backend) };
            let (host, path) = (host.to_owned(), path.path.clone().unwrap_or_default());
            ((ObjectKey::new(self.namespace(), ""), host, path), backend)
        };
        self.paths().map(canary).collect()
    }

    fn add_routes(
        &self,
        canaries: &Canaries,
        closed_hosts: &ClosedHosts<'_>,
        owners: &HostOwners<'_>,
        routing: &mut Routing,
    ) {
        let mut by_host: BTreeMap<&str, Vec<Rule>> = BTreeMap::new();
        for (host, path) in self.paths().filter(|(host, _)| owners.admit(host, self.namespace())) {
            if let Some(rule) = self.closed_rule(path, closed_hosts.contains_key(&(self.namespace(), host))) {
                by_host.entry(host).or_default().push(rule);
                continue;
            }
            let key = (
                ObjectKey::new(self.namespace(), ""),
                host.to_owned(),
                path.path.clone().unwrap_or_default(),
            );
            let mut backends = vec![self.backend(&path.backend)];
            if let Some(canary) = canaries.get(&key) {
                backends[0].weight = WHOLE - canary.weight;
                backends.push(canary.clone());
            }
            let mut rule = self.rule(self.path_match(path), backends);
            rule.filters.extend(self.rewrite());
            by_host.entry(host).or_default().push(rule);
        }
        if let Some(backend) = self.ingress.spec.as_ref().and_then(|spec| spec.default_backend.as_ref())
            && owners.admit("", self.namespace())
        {
            let rule = self.rule(PathMatch::Prefix(String::new()), vec![self.backend(backend)]);
            by_host.entry("").or_default().push(if self.is_closed {
                Rule::closed(rule.matches)
            } else {
                rule
            });
        }
        let has_tls = self.ingress.spec.as_ref().is_some_and(|spec| spec.tls.is_some());
        let redirects = self.is("force-ssl-redirect") || (has_tls && self.is("ssl-redirect"));
        for (host, rules) in by_host {
            let part = part_name(&self.key(), host);
            if redirects {
                let redirects = rules.iter().map(redirect_to_https).collect();
                let redirects = self.part(host, &[HTTP], redirects);
                routing.table.parts.insert(format!("{part}#redirect"), redirects);
            }
            let listeners: &[&str] = if redirects { &[HTTPS] } else { &[HTTP, HTTPS] };
            routing.table.parts.insert(part, self.part(host, listeners, rules));
        }
    }

    /// The rule for a path that must serve nobody. An expression that cannot be used would leave the requests for a restricted
    /// path to other rules, so all that it may match is closed.
    fn closed_rule(&self, path: &HTTPIngressPath, is_host_closed: bool) -> Option<Rule> {
        let is_closed = self.is_closed || is_host_closed;
        if !is_closed && !self.is_restricted() && self.source_ranges().next().is_none() {
            return None;
        }
        let mut matcher = by_path(self.path_match(path));
        let is_unusable = expressions::problem(&matcher).is_some();
        expressions::widen_if_unusable(&mut matcher);
        (is_closed || is_unusable).then(|| Rule::closed(vec![matcher]))
    }

    fn part(&self, host: &str, listeners: &[&str], rules: Vec<Rule>) -> Part {
        let attachment = |listener: &&str| Attachment {
            listener: (*listener).to_owned(),
            hostnames: vec![host.to_ascii_lowercase()],
        };
        let created = self.ingress.metadata.creation_timestamp.as_ref();
        Part::Route(Route {
            name: format!("Ingress {}", self.key()),
            namespace: self.namespace().to_owned(),
            created: created.map(|time| time.0.to_string()).unwrap_or_default(),
            attachments: listeners.iter().map(attachment).collect(),
            is_wildcard_narrow: true,
            limits: self
                .ingress
                .metadata
                .annotations
                .as_ref()
                .map(RouteLimits::from_annotations)
                .unwrap_or_default(),
            is_uncompressed: self
                .ingress
                .metadata
                .annotations
                .as_ref()
                .and_then(|all| all.get(COMPRESS))
                .is_some_and(|value| value == "false"),
            rules,
            ..Route::default()
        })
    }

    fn path_match(&self, path: &HTTPIngressPath) -> PathMatch {
        let value = path.path.clone().unwrap_or_else(|| "/".to_owned());
        match path.path_type.as_str() {
            "Exact" => PathMatch::Exact(value),
            _ if self.is("use-regex") || self.annotation("rewrite-target").is_some() => {
                PathMatch::Regex { pattern: format!("^(?i:{value})"), length: value.len() }
            }
            // Other controllers read such a path as the start of a string, or as a pattern.
            "ImplementationSpecific" if self.is_restricted() => {
                expressions::by_literal_start(&value, value.len())
            }
            _ => PathMatch::Prefix(value),
        }
    }

    fn rewrite(&self) -> Option<Filter> {
        let path = PathChange::Regex(self.annotation("rewrite-target")?.to_owned());
        Some(Filter::Rewrite { hostname: None, path: Some(path) })
    }

    fn rule(&self, path: PathMatch, backends: Vec<Backend>) -> Rule {
        let seconds = self.annotation("proxy-read-timeout").and_then(|seconds| seconds.parse::<u64>().ok());
        Rule {
            matches: vec![by_path(path)],
            filters: self.logins().cloned().map(Filter::Login).chain(self.cors()).collect(),
            backends,
            read_timeout_millis: seconds
                .map(|seconds| seconds.saturating_mul(1000))
                .filter(|millis| *millis > 0),
            source_ranges: self.source_ranges().map(str::to_owned).collect(),
            max_body_bytes: self.annotation("proxy-body-size").and_then(bytes).filter(|bytes| *bytes > 0),
            ..Rule::default()
        }
    }

    fn cors(&self) -> Option<Filter> {
        let or = |name: &str, default: &str| {
            let list = self.list(name);
            if list.is_empty() { default.split(' ').map(str::to_owned).collect() } else { list }
        };
        let max_age = self.annotation("cors-max-age").and_then(|seconds| seconds.parse().ok());
        self.is("enable-cors").then(|| {
            Filter::Cors(Cors {
                origins: or("cors-allow-origin", CORS_ORIGINS),
                methods: or("cors-allow-methods", CORS_METHODS),
                headers: or("cors-allow-headers", CORS_HEADERS),
                exposed_headers: self.list("cors-expose-headers"),
                allows_credentials: self.annotation("cors-allow-credentials") != Some("false"),
                max_age_seconds: max_age.unwrap_or(1_728_000),
            })
        })
    }

    /// A backend whose Service or port cannot be used has port 0, on which nothing listens.
    fn backend(&self, backend: &IngressBackend) -> Backend {
        let protocol = self.annotation("backend-protocol").unwrap_or_default().to_ascii_uppercase();
        let service = backend.service.as_ref().map(|reference| {
            let key = ObjectKey::new(self.namespace(), &reference.name);
            let tls = matches!(protocol.as_str(), "HTTPS" | "GRPCS")
                .then(|| BackendTls::unchecked(format!("{}.{}.svc", key.name, key.namespace)));
            let is_http2 = matches!(protocol.as_str(), "GRPC" | "GRPCS");
            BackendService { key, port: self.port(reference).unwrap_or(0), is_http2, tls }
        });
        Backend { weight: WHOLE, service, filters: Vec::new() }
    }

    /// The port of a Service, by its number or name.
    fn port(&self, reference: &IngressServiceBackend) -> Result<u16, Problem> {
        let key = ObjectKey::new(self.namespace(), &reference.name);
        let problem = |what: &str| Problem::new("BackendNotFound", format!("the Service {key} {what}"));
        let indexed = self.services.get(&key).ok_or_else(|| problem("does not exist"))?;
        check_type(&key, &indexed.service)?;
        if let Some(name) = &indexed.restriction {
            let message = format!(
                "the annotation {name} of the Service {key} restricts access in a way that Naru cannot enforce, so requests get 503"
            );
            return Err(Problem::new("UnsupportedAccessRule", message));
        }
        let wanted = reference.port.clone().unwrap_or_default();
        let found = match wanted.number {
            Some(number) => indexed.with_number(number).first().copied(),
            None => wanted.name.and_then(|name| indexed.with_name(&name)),
        };
        found.map(|known| known.port as u16).ok_or_else(|| problem("lacks the port that the Ingress names"))
    }
}

fn patterns<'a>(matches: &'a [(&str, Match)]) -> Vec<&'a str> {
    matches.iter().flat_map(|(_, matcher)| matcher.patterns()).collect()
}

fn by_path(path: PathMatch) -> Match {
    Match { path, method: None, headers: Vec::new(), query: Vec::new() }
}

fn redirect_to_https(rule: &Rule) -> Rule {
    let redirect = Redirect { scheme: Some("https".to_owned()), status: 308, ..Redirect::default() };
    Rule { matches: rule.matches.clone(), filters: vec![Filter::Redirect(redirect)], ..Rule::default() }
}

/// Parses a size in nginx notation, such as `8m`, into bytes.
fn bytes(size: &str) -> Option<u64> {
    let size = size.trim().to_ascii_lowercase();
    let (digits, factor) = match size.strip_suffix(['k', 'm', 'g']) {
        Some(digits) if size.ends_with('k') => (digits, 1 << 10),
        Some(digits) if size.ends_with('m') => (digits, 1 << 20),
        Some(digits) => (digits, 1 << 30),
        None => (size.as_str(), 1),
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}
