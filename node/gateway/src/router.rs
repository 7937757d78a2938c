//! The table of routes, ready for look-ups.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use ahash::AHashMap;
use http::{Request, Response};
use ipnet::IpNet;
use naru_network::{Network, SplitSequence};
use naru_routing::{
    Backend, BackendService, EntranceRules, Expression, HostOwner, HostRules, INGRESS_SERVICE, Match,
    ObjectKey, Options, Part, Protocol, Retry, Route, default_gateway, is_wildcard, source_range,
};
use naru_telemetry::{Meter, TenantMeter};

use super::{
    Body,
    backend_tls::GatewayCertificate,
    changes::{Changes, Seen},
    client_certificates::Validator,
    client_limits::ClientLimiter,
    connection::Client,
    hosts::Hosts,
    https::{self, CHALLENGE_PATH, HttpsHosts},
    login::{self, Login},
    paths::{MatchBudget, MatchedPath, Paths},
    shares::{GatewayPools, NamespaceShares},
    tls::Identity,
    trusted_proxies::TrustedProxies,
};

#[derive(Debug, Default)]
pub struct Router {
    /// Gateway ports for TCP, by node port.
    ports: AHashMap<u16, Port>,
    /// The rules of the UDP listeners that have a route, by node port.
    pub udp_rules: AHashMap<u16, Arc<Rule>>,
    /// The listeners for TCP, by the names of their entries.
    pub listeners: HashMap<String, Arc<Listener>>,
    /// `None` until a route requests a certificate.
    https: Option<HttpsHosts>,
    /// The Ingresses' listeners for HTTP and for HTTPS.
    ingress_listeners: Option<(Arc<Listener>, Arc<Listener>)>,
}

/// A port of a gateway, which several listeners may share.
#[derive(Debug)]
pub struct Port {
    /// The port number as clients see it.
    pub number: u16,
    pub is_tls: bool,
    pub has_https_listener: bool,
    pub options: Options,
    pub proxies: TrustedProxies,
    pub backend_certificate: Option<GatewayCertificate>,
    listeners: Hosts<Option<Arc<Listener>>>,
}

/// The routes of a listener.
#[derive(Debug)]
pub struct Listener {
    pub protocol: Protocol,
    /// The port number as clients see it.
    pub port: u16,
    entrance: Option<EntranceRules>,
    pub validator: Option<Arc<Validator>>,
    identities: Hosts<Vec<Arc<Identity>>>,
    has_default_certificate: bool,
    hosts: Hosts<Paths>,
    owners: Hosts<Option<HostOwner>>,
    pub host_rules: HostRules,
    /// The routes of non-HTTP traffic. Those of TCP and UDP have the empty hostname.
    streams: Hosts<Option<StreamRoute>>,
}

#[derive(Debug, Clone)]
struct StreamRoute {
    /// The route's creation time and name. The lowest wins.
    order: (String, String),
    rule: Arc<Rule>,
}

/// A rule of a route: its filters, backends and limits.
#[derive(Debug)]
pub struct Rule {
    /// The route's name, for logs.
    pub route: String,
    pub namespace: String,
    pub shares: Arc<NamespaceShares>,
    /// `None` unless the route is a tenant's.
    pub meter: Option<Arc<TenantMeter>>,
    /// The valid regular expressions of the rule's matches, by pattern.
    pub expressions: BTreeMap<String, Arc<Expression>>,
    pub logins: Vec<Login>,
    /// Those of all the route's logins. Visitors cannot send them.
    pub identity_headers: Arc<[String]>,
    pub is_compressed: bool,
    pub changes: Changes,
    pub backends: Vec<Target>,
    pub timeout: Option<Duration>,
    pub backend_timeout: Option<Duration>,
    pub read_timeout: Option<Duration>,
    pub retry: Option<Retry>,
    /// The allowed client address ranges. `None` allows all clients.
    pub source_ranges: Option<Vec<IpNet>>,
    pub max_body_bytes: Option<u64>,
    /// Shared by the rules of the route.
    pub limiter: Arc<ClientLimiter>,
    pub is_grpc: bool,
    pub is_closed: bool,
    has_canary: bool,
    split: SplitSequence,
}

#[derive(Debug)]
pub struct Target {
    pub weight: u32,
    pub service: Option<BackendService>,
    pub changes: Changes,
}

/// A table entry, prepared once. The rules of a route keep their counts and compiled expressions while other entries change.
#[derive(Clone)]
pub struct ReadyPart {
    part: Arc<Part>,
    rules: Vec<Arc<Rule>>,
    /// The client certificate validator, if this is a listener that has one.
    validator: Result<Option<Arc<Validator>>, String>,
}

impl ReadyPart {
    pub fn new(part: Part, pools: &GatewayPools, meter: &Meter) -> Self {
        let rules = match &part {
            Part::Route(route) => {
                let shares = pools.shares(&route.namespace);
                let limiter = Arc::new(ClientLimiter::new(&pools.clients, &route.name, route.limits));
                let identity_headers = login::identity_headers(route).into();
                route
                    .rules
                    .iter()
                    .map(|rule| Arc::new(Rule::new(route, rule, &shares, meter, &limiter, &identity_headers)))
                    .collect()
            }
            Part::Listener(_) => Vec::new(),
        };
        let validation = match &part {
            Part::Listener(listener) => listener.client_validation.as_ref(),
            Part::Route(_) => None,
        };
        let validator = validation.map(|validation| Validator::new(validation).map(Arc::new)).transpose();
        if let Err(error) = &validator {
            tracing::warn!(error, "a listener cannot check its clients, and serves nobody");
        }
        Self { part: Arc::new(part), rules, validator }
    }

    pub fn part(&self) -> &Part {
        &self.part
    }

    /// The route's name, if this is a route with rules.
    pub fn route(&self) -> Option<&str> {
        self.rules.first().map(|rule| rule.route.as_str())
    }
}

impl Router {
    pub fn new(parts: &BTreeMap<String, ReadyPart>, identities: &HashMap<ObjectKey, Arc<Identity>>) -> Self {
        Self::build(parts, identities, None)
    }

    /// The router after a change of routes alone, which had or have the `changed` exact hosts.
    ///
    /// `parts` needs only the listeners, and the routes for these hosts, for wildcards and for all hosts. The listeners and
    /// `identities` must be those of `self`.
    pub fn updated(
        &self,
        changed: &BTreeSet<String>,
        parts: &BTreeMap<String, ReadyPart>,
        identities: &HashMap<ObjectKey, Arc<Identity>>,
    ) -> Self {
        Self::build(parts, identities, Some((self, changed)))
    }

    fn build(
        parts: &BTreeMap<String, ReadyPart>,
        identities: &HashMap<ObjectKey, Arc<Identity>>,
        previous: Option<(&Self, &BTreeSet<String>)>,
    ) -> Self {
        let mut listeners: HashMap<&str, (&naru_routing::Listener, Listener)> = HashMap::new();
        for (name, part) in parts {
            let (Part::Listener(spec), Ok(validator)) = (&*part.part, &part.validator) else { continue };
            let mut listener = Listener {
                protocol: spec.protocol,
                port: spec.port,
                entrance: spec.entrance.clone(),
                validator: validator.clone(),
                identities: Hosts::default(),
                has_default_certificate: spec.has_default_certificate,
                hosts: Hosts::default(),
                owners: Hosts::default(),
                host_rules: spec.host_rules.clone(),
                streams: Hosts::default(),
            };
            for certificate in &spec.certificates {
                let identity = identities.get(&certificate.secret).cloned();
                listener.identities.entry(&certificate.hostname, false).extend(identity);
            }
            for owner in &spec.host_owners {
                *listener.owners.entry(&owner.hostname, true) = Some(owner.clone());
            }
            listeners.insert(name, (spec, listener));
        }
        let is_shared =
            |name: &&str| *name != default_gateway::LISTENER_PART && listeners[*name].1.has_default_routes();
        let shared: Vec<&str> = listeners.keys().copied().filter(is_shared).collect();
        for ReadyPart { part, rules, .. } in parts.values() {
            let Part::Route(route) = &**part else { continue };
            for attachment in &route.attachments {
                let own = attachment.listener.as_str();
                let others = shared.iter().copied().filter(|_| own == default_gateway::LISTENER_PART);
                for name in others.chain([own]) {
                    if let Some((_, listener)) = listeners.get_mut(name) {
                        listener.add(route, rules, &attachment.hostnames);
                    }
                }
            }
        }
        let secure = listeners
            .values_mut()
            .find(|(spec, _)| spec.entrance.is_some() && spec.protocol == Protocol::Https);
        let mut https =
            secure.and_then(|(spec, listener)| listener.add_certificates(spec.node_port, parts, identities));
        if let Some((Self { https: Some(old), .. }, changed)) = previous {
            https.get_or_insert_with(|| HttpsHosts::new(old.node_port)).inherit(old, changed);
        }
        let (mut ports, mut udp_rules, mut by_name) = (AHashMap::new(), AHashMap::new(), HashMap::new());
        let (mut ingress_http, mut ingress_https) = (None, None);
        for (name, (spec, mut listener)) in listeners {
            if spec.protocol == Protocol::Udp {
                udp_rules.extend(listener.stream("").map(|rule| (spec.node_port, Arc::clone(rule))));
                continue;
            }
            listener.hosts.values_mut().for_each(Paths::sort);
            if let Some((router, changed)) = previous
                && let Some(old) = router.listeners.get(name)
            {
                listener.hosts.inherit(&old.hosts, changed);
                listener.streams.inherit(&old.streams, changed);
                listener.identities.inherit(&old.identities, changed);
            }
            let own = spec.backend_certificate.as_ref().and_then(|secret| identities.get(secret));
            let port = ports.entry(spec.node_port).or_insert_with(|| Port {
                number: spec.port,
                is_tls: spec.protocol.has_tls(),
                has_https_listener: false,
                options: spec.options.clone(),
                proxies: TrustedProxies::new(&spec.options.trusted_proxies),
                backend_certificate: own.map(|own| GatewayCertificate(Arc::clone(&own.certificate))),
                listeners: Hosts::default(),
            });
            port.has_https_listener |= spec.protocol == Protocol::Https;
            let listener = Arc::new(listener);
            *port.listeners.entry(&spec.hostname, false) = Some(Arc::clone(&listener));
            if spec.entrance.is_some() && name != default_gateway::LISTENER_PART {
                let slot =
                    if spec.protocol == Protocol::Https { &mut ingress_https } else { &mut ingress_http };
                *slot = Some(Arc::clone(&listener));
            }
            by_name.insert(name.to_owned(), listener);
        }
        Self {
            ports,
            udp_rules,
            listeners: by_name,
            https,
            ingress_listeners: ingress_http.zip(ingress_https),
        }
    }

    /// The listener with the routes for a client that has used HTTPS, even if only as far as a proxy. An Ingress with `ssl-redirect`
    /// has nothing but that redirect on the listener for HTTP.
    pub fn listener_for_https<'a>(&'a self, listener: &'a Arc<Listener>) -> &'a Arc<Listener> {
        match &self.ingress_listeners {
            Some((http, https)) if Arc::ptr_eq(http, listener) => https,
            _ => listener,
        }
    }

    /// The response to a plain request at the entrance that comes before all routes: to a challenge, or a redirect to HTTPS.
    ///
    /// Challenges for other hosts are not redirected, so that routes such as cert-manager's get them.
    pub fn respond_for_https<B>(
        &self,
        port: &Port,
        listener: &Listener,
        seen: Seen<'_>,
        request: &Request<B>,
        network: &Network,
    ) -> Option<Response<Body>> {
        let host = seen.host;
        let hosts = self.https.as_ref().filter(|_| !port.is_tls)?;
        let entrance = listener.entrance.as_ref()?;
        if let Some(token) = request.uri().path().strip_prefix(CHALLENGE_PATH) {
            return hosts.challenge(host, token, entrance.acme_thumbprint.as_deref());
        }
        if seen.is_tls || !hosts.has_certificate(host, |namespace| !listener.is_foreign(host, namespace)) {
            return None;
        }
        // A node without root cannot have port 443. Clients of its port 80 come through a forwarder, which has 443, too.
        let lacks_port =
            seen.port != 80 && network.node_address().is_some_and(|address| address.is_loopback());
        // If another program has port 443, it may be a proxy for this gateway. A client that names a port has bypassed it.
        let bypasses_proxy = || {
            https::named_port(request).is_some_and(|named| !matches!(named, 80 | 443))
                && network.closed_ports(INGRESS_SERVICE).contains(&(443, hosts.node_port))
        };
        https::redirect(host, (lacks_port || bypasses_proxy()).then_some(hosts.node_port), request.uri())
    }

    pub fn port(&self, node_port: u16) -> Option<&Port> {
        self.ports.get(&node_port)
    }

    pub fn node_ports(&self) -> impl Iterator<Item = u16> {
        self.ports.keys().copied()
    }
}

impl Port {
    /// The listener for a hostname, which is in lower case.
    pub fn listener(&self, host: &str) -> Option<&Arc<Listener>> {
        self.listeners.covering(host).flatten().next()
    }

    /// Whether the client's connection may carry a request for this listener. One connection may carry requests for
    /// several names, but only for the listener of its handshake. A connection that no listener would accept now is
    /// told to close.
    pub fn admits(&self, client: &Client, listener: &Arc<Listener>) -> bool {
        if !self.is_tls {
            return true;
        }
        let own = client.handshake.as_ref().and_then(|handshake| {
            let own = self.listener(&handshake.server_name)?;
            own.validator
                .as_ref()
                .is_none_or(|validator| handshake.chain.is_accepted_by(validator))
                .then_some(own)
        });
        if own.is_none() {
            client.outdated.notify_one();
        }
        own.is_some_and(|own| Arc::ptr_eq(own, listener))
    }
}

impl Listener {
    /// Whether this is one of the listeners that share the routes of the default Gateway.
    pub fn has_default_routes(&self) -> bool {
        self.entrance.as_ref().is_some_and(|entrance| entrance.has_default_routes)
    }

    /// Makes this listener serve the certificates of all routes. `None` if there are none.
    fn add_certificates(
        &mut self,
        node_port: u16,
        parts: &BTreeMap<String, ReadyPart>,
        identities: &HashMap<ObjectKey, Arc<Identity>>,
    ) -> Option<HttpsHosts> {
        let mut hosts = None;
        for ready in parts.values() {
            let Part::Route(route) = ready.part() else { continue };
            for certificate in &route.certificates {
                let identity = identities.get(&certificate.secret);
                self.identities.entry(&certificate.hostname, false).extend(identity.cloned());
                hosts.get_or_insert_with(|| HttpsHosts::new(node_port)).add(
                    &route.namespace,
                    certificate,
                    identity,
                );
            }
        }
        hosts
    }

    fn add(&mut self, route: &Route, rules: &[Arc<Rule>], hostnames: &[String]) {
        for hostname in hostnames {
            // A rule that may not get the host's requests must not hide the owner's either.
            if !self.admits(hostname, &route.namespace) {
                continue;
            }
            let is_narrow = route.is_wildcard_narrow && is_wildcard(hostname);
            if matches!(self.protocol, Protocol::Tls { .. } | Protocol::Tcp | Protocol::Udp) {
                let order = (route.created.clone(), route.name.clone());
                let stream = self.streams.entry(hostname, is_narrow);
                if let Some(rule) = rules.first()
                    && stream.as_ref().is_none_or(|known| order < known.order)
                {
                    *stream = Some(StreamRoute { order, rule: Arc::clone(rule) });
                }
                continue;
            }
            let paths = self.hosts.entry(hostname, is_narrow);
            for (index, (spec, rule)) in route.rules.iter().zip(rules).enumerate() {
                let order = (route.created.clone(), route.name.clone(), index);
                spec.matches.iter().for_each(|matcher| paths.add(matcher, rule, order.clone()));
            }
        }
    }

    pub fn find<B>(
        &self,
        host: &str,
        path: &str,
        request: &Request<B>,
        budget: &MatchBudget,
    ) -> Option<(&Arc<Rule>, MatchedPath)> {
        let found = self.find_exact(host, path, request, budget).or_else(|| {
            let mut matches =
                self.hosts.wildcards(host).filter_map(|paths| paths.find(path, request, budget));
            matches.find(|(rule, _)| self.admits(host, &rule.namespace))
        });
        // A namespace with which the host is shared could otherwise get a certificate for it.
        found.filter(|(rule, _)| !path.starts_with(CHALLENGE_PATH) || !self.is_foreign(host, &rule.namespace))
    }

    /// Searches only the rules for the host itself, which were admitted when they were added.
    pub fn find_exact<B>(
        &self,
        host: &str,
        path: &str,
        request: &Request<B>,
        budget: &MatchBudget,
    ) -> Option<(&Arc<Rule>, MatchedPath)> {
        self.hosts.exact(host)?.find(path, request, budget)
    }

    pub fn stream(&self, host: &str) -> Option<&Arc<Rule>> {
        let mut rules = self.streams.covering(host).flatten().map(|route| &route.rule);
        rules.find(|rule| self.admits(host, &rule.namespace))
    }

    /// Whether routes of `namespace` may get the traffic for `host`.
    fn admits(&self, host: &str, namespace: &str) -> bool {
        self.host_rules.admit(host, self.owners.covering(host).flatten().next(), namespace)
    }

    /// Whether `host` belongs to another namespace.
    fn is_foreign(&self, host: &str, namespace: &str) -> bool {
        self.host_rules.is_foreign(host, self.owners.covering(host).flatten().next(), namespace)
    }

    /// Selects a certificate among those of the most specific matching hostname: the first that is valid for the name,
    /// otherwise the first.
    pub fn identity(&self, name: &str) -> Option<&Arc<Identity>> {
        let Some(candidates) = self.identities.covering(name).find(|identities| !identities.is_empty())
        else {
            return self.has_default_certificate.then(Identity::self_signed).flatten();
        };
        let fitting = candidates.iter().find(|identity| candidates.len() == 1 || identity.has_name(name));
        fitting.or(candidates.first())
    }
}

impl Rule {
    fn new(
        route: &Route,
        spec: &naru_routing::Rule,
        shares: &Arc<NamespaceShares>,
        meter: &Meter,
        limiter: &Arc<ClientLimiter>,
        identity_headers: &Arc<[String]>,
    ) -> Self {
        let compile = |pattern: &str| {
            let compiled = Expression::new(pattern)
                .inspect_err(|error| tracing::warn!(pattern, %error, "a route's expression matches nothing"));
            Some((pattern.to_owned(), Arc::new(compiled.ok()?)))
        };
        Self {
            route: route.name.clone(),
            namespace: route.namespace.clone(),
            shares: Arc::clone(shares),
            meter: route.tenant_uid.as_deref().map(|uid| meter.tenant(uid)),
            expressions: spec.matches.iter().flat_map(Match::patterns).filter_map(compile).collect(),
            logins: Login::all_in(&spec.filters),
            identity_headers: Arc::clone(identity_headers),
            is_compressed: !route.is_uncompressed,
            changes: Changes::new(&spec.filters),
            backends: spec.backends.iter().map(Target::new).collect(),
            timeout: spec.timeout_millis.map(Duration::from_millis),
            backend_timeout: spec.backend_timeout_millis.map(Duration::from_millis),
            read_timeout: spec.read_timeout_millis.map(Duration::from_millis),
            retry: spec.retry.clone(),
            source_ranges: (!spec.source_ranges.is_empty())
                .then(|| spec.source_ranges.iter().filter_map(|range| source_range(range)).collect()),
            max_body_bytes: spec.max_body_bytes.into_iter().chain(route.limits.body_bytes).min(),
            limiter: Arc::clone(limiter),
            is_grpc: spec.is_grpc,
            is_closed: spec.is_closed,
            has_canary: spec.has_canary,
            split: SplitSequence::default(),
        }
    }

    /// Like [`Self::choose`], but the stable version replaces an Application's canary that `accepts` no request.
    pub fn choose_with_fallback(
        &self,
        accepts: impl Fn(&BackendService) -> bool,
    ) -> Option<(&Target, usize)> {
        let (target, index) = self.choose()?;
        let fallback = self.fallback_of(index).filter(|_| !target.service.as_ref().is_some_and(accepts));
        Some(fallback.map_or((target, index), |stable| (stable, 0)))
    }

    /// The stable version, if the backend at `index` is an Application's canary. Its own index is 0.
    pub fn fallback_of(&self, index: usize) -> Option<&Target> {
        self.backends.first().filter(|_| self.has_canary && index > 0)
    }

    /// Picks the backend for the next request, and returns it with its index.
    pub fn choose(&self) -> Option<(&Target, usize)> {
        // All threads write to the counter, which a single backend does not need.
        if let [only] = &self.backends[..] {
            return (only.weight > 0).then_some((only, 0));
        }
        let total: u64 = self.backends.iter().map(|target| u64::from(target.weight)).sum();
        let mut place = self.split.next_below(total);
        let index = self.backends.iter().position(|target| {
            let weight = u64::from(target.weight);
            let is_hit = place < weight;
            place = place.saturating_sub(weight);
            is_hit
        })?;
        Some((&self.backends[index], index))
    }
}

impl Target {
    pub fn new(backend: &Backend) -> Self {
        Self {
            weight: backend.weight,
            service: backend.service.clone(),
            changes: Changes::new(&backend.filters),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(part: Part) -> ReadyPart {
        ReadyPart::new(part, &GatewayPools::default(), &Meter::default())
    }

    fn route(rule: naru_routing::Rule) -> Route {
        let attachment =
            naru_routing::Attachment { listener: "http".to_owned(), hostnames: vec![String::new()] };
        Route { name: "r".to_owned(), attachments: vec![attachment], rules: vec![rule], ..Route::default() }
    }

    fn listener(protocol: Protocol) -> ReadyPart {
        let listener = naru_routing::Listener {
            host_owners: Vec::new(),
            host_rules: HostRules::default(),
            entrance: None,
            port: 443,
            node_port: 30443,
            protocol,
            hostname: String::new(),
            certificates: Vec::new(),
            has_default_certificate: false,
            client_validation: None,
            backend_certificate: None,
            options: Options::default(),
        };
        ready(Part::Listener(listener))
    }

    fn rule(weights: &[u32]) -> Arc<Rule> {
        let backends =
            weights.iter().map(|weight| Backend { weight: *weight, service: None, filters: vec![] });
        let route = route(naru_routing::Rule { backends: backends.collect(), ..Default::default() });
        ready(Part::Route(route)).rules.remove(0)
    }

    #[test]
    fn the_oldest_tls_route_has_the_hostname() {
        let mut parts =
            BTreeMap::from([("tls".to_owned(), listener(Protocol::Tls { is_ended_here: false }))]);
        for (name, created) in [("a", "2026"), ("b", "2024"), ("c", "2024"), ("d", "2025")] {
            let hostnames = vec!["db.example.com".to_owned()];
            let route = Route {
                name: name.to_owned(),
                created: created.to_owned(),
                attachments: vec![naru_routing::Attachment { listener: "tls".to_owned(), hostnames }],
                rules: vec![naru_routing::Rule::default()],
                ..Route::default()
            };
            parts.insert(name.to_owned(), ready(Part::Route(route)));
        }
        let router = Router::new(&parts, &HashMap::new());
        let listener = router.port(30443).unwrap().listener("db.example.com").unwrap();
        assert_eq!(listener.stream("db.example.com").unwrap().route, "b");
    }

    #[test]
    fn the_requests_for_an_owned_name_reach_no_other_namespace() {
        let Part::Listener(mut http) = Part::clone(&listener(Protocol::Http).part) else {
            panic!("a listener")
        };
        http.host_rules.has_spelled_owners = true;
        let namespaces = Some(vec!["a".to_owned()]);
        http.host_owners.push(HostOwner {
            hostname: "a.test".to_owned(),
            namespaces,
            ..HostOwner::default()
        });
        let mut parts = BTreeMap::from([("http".to_owned(), ready(Part::Listener(http)))]);
        for (namespace, prefix, hostnames) in [
            ("a", "/shop", &["a.test", "web.a.localhost"][..]),
            ("b", "/shop/login", &["a.test", "web.a.localhost"]),
            ("b", "/", &["", "*.test", "*.localhost", "*.a.localhost"]),
        ] {
            let path = naru_routing::PathMatch::Prefix(prefix.to_owned());
            let matches = vec![Match { path, method: None, headers: Vec::new(), query: Vec::new() }];
            let mut route = route(naru_routing::Rule { matches, ..Default::default() });
            namespace.clone_into(&mut route.namespace);
            route.attachments[0].hostnames = hostnames.iter().map(|host| (*host).to_owned()).collect();
            parts.insert(prefix.to_owned(), ready(Part::Route(route)));
        }
        let router = Router::new(&parts, &HashMap::new());
        let receiver = |host: &str, path: &str| {
            let listener = router.port(30443).unwrap().listener(host).unwrap();
            let found = listener.find(host, path, &Request::new(()), &MatchBudget::default());
            found.map_or(String::new(), |(rule, _)| rule.namespace.clone())
        };
        for host in ["a.test", "web.a.localhost"] {
            assert_eq!([receiver(host, "/shop/login"), receiver(host, "/other")], ["a", ""], "{host}");
        }
        let hosts = ["web.localhost", "web.b.localhost", "free.test"];
        assert_eq!(hosts.map(|host| receiver(host, "/")), ["", "b", "b"]);
    }

    #[test]
    fn shares_follow_weights_closely() {
        let rule = rule(&[90, 9, 1, 0]);
        let mut counts = HashMap::new();
        for _ in 0..10_000 {
            *counts.entry(rule.choose().unwrap().0.weight).or_insert(0_i32) += 1;
        }
        for (weight, share) in [(90, 9000), (9, 900), (1, 100)] {
            assert!((counts[&weight] - share).abs() <= 10, "{counts:?}");
        }
        assert!(!counts.contains_key(&0));
    }

    #[test]
    fn the_stable_version_takes_the_share_of_a_canary_without_endpoints() {
        for (has_canary, is_ready, expected) in [(true, false, 0), (true, true, 1), (false, false, 1)] {
            let backends = [("web", 0), ("web-canary", 100)].map(|(name, weight)| {
                let key = naru_routing::ObjectKey::new("shop", name);
                let service = BackendService { key, port: 80, is_http2: false, tls: None };
                Backend { weight, service: Some(service), filters: vec![] }
            });
            let spec = naru_routing::Rule { backends: backends.into(), has_canary, ..Default::default() };
            let rule = ready(Part::Route(route(spec))).rules.remove(0);
            let chosen = rule.choose_with_fallback(|service| service.key.name == "web" || is_ready);
            let (_, index) = chosen.expect("one backend has a weight");
            assert_eq!(index, expected, "has_canary: {has_canary}, is_ready: {is_ready}");
        }
    }

    #[test]
    fn expressions_are_kept_between_tables_and_their_work_per_request_is_limited() {
        let path = naru_routing::PathMatch::Regex { pattern: "^/[ab]*a[ab]{500}$".to_owned(), length: 1 };
        let matches = vec![Match { path, method: None, headers: Vec::new(), query: Vec::new() }];
        let route = Part::Route(route(naru_routing::Rule { matches, ..Default::default() }));
        let parts =
            BTreeMap::from([("http".to_owned(), listener(Protocol::Http)), ("r".to_owned(), ready(route))]);
        let find = |length: usize| {
            let (router, budget) = (Router::new(&parts, &HashMap::new()), MatchBudget::default());
            let listener = router.port(30443).unwrap().listener("a").unwrap();
            let found = listener.find("a", &format!("/{}", "a".repeat(length)), &Request::new(()), &budget);
            (found.map(|(_, matched)| matched), budget.is_exceeded())
        };
        let ((Some(MatchedPath::Regex(first)), false), (Some(MatchedPath::Regex(second)), false)) =
            (find(501), find(502))
        else {
            panic!("both paths match")
        };
        assert!(Arc::ptr_eq(&first, &second));
        assert!(matches!(find(60_000), (None, true)));
    }
}
