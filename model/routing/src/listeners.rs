//! The listeners of Gateways, and those that ListenerSets add to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use naru_model::{selector::matches_api, validation::names::is_dns1123_label};

use super::{
    Cluster, GatewayPort, GatewayService, MANAGED_BY, Objects, Routing,
    backends::port_of,
    gateway_tls,
    grants::Grants,
    hostnames::covers,
    objects::{
        AllowedNamespaces, GATEWAY_GROUP, Gateway, GatewayStatus, ListenerSet, ListenerSpec, ListenerStatus,
        ObjectKey, RouteKind, StatusAddress,
    },
    references::{Referrer, find_certificate, own_gateways, parent},
    status::{Condition, OVERLAPPING_TLS, Problem, unless},
    table::{Certificate, ClientValidation, HostRules, Listener, Options, Part, Protocol},
};

/// The listeners of all our Gateways.
pub(super) struct Listeners<'a> {
    gateways: Vec<(&'a Arc<Gateway>, ObjectKey)>,
    /// The ListenerSets that refer to our Gateways, each with the reason if it is not accepted.
    sets: Vec<(&'a Arc<ListenerSet>, ObjectKey, Option<Problem>)>,
    pub all: Vec<CheckedListener<'a>>,
    /// The listeners' indexes by parent: the kind and key of the object that lists them.
    by_parent: BTreeMap<(&'static str, ObjectKey), Vec<usize>>,
}

/// A listener with its validation results.
pub(super) struct CheckedListener<'a> {
    /// The name of the listener's entry in the table.
    pub part: String,
    pub spec: &'a ListenerSpec,
    pub gateway: ObjectKey,
    pub namespace: &'a str,
    pub hostname: String,
    /// The route kinds that the listener accepts.
    pub kinds: Vec<&'static str>,
    pub attached_routes: u32,
    pub protocol: Option<Protocol>,
    certificates: Vec<Certificate>,
    client_validation: Option<ClientValidation>,
    /// Whether its Gateway has settings that are not supported.
    is_gateway_refused: bool,
    conflict: Option<Problem>,
    unaccepted: Option<Problem>,
    unresolved: Option<Problem>,
}

impl<'a> Listeners<'a> {
    pub(super) fn new(objects: &'a Objects, grants: &Grants<'_>, cluster: &dyn Cluster) -> Self {
        let mut listeners = Self { gateways: vec![], sets: vec![], all: vec![], by_parent: BTreeMap::new() };
        for gateway in own_gateways(objects).filter(|gateway| gateway.metadata.deletion_timestamp.is_none()) {
            let (key, namespace) = (gateway.key(), gateway.metadata.namespace.as_str());
            let entries = gateway.spec.listeners.iter();
            let entries = entries
                .map(|spec| check_listener("Gateway", &key, gateway, namespace, spec, grants, cluster));
            listeners.add("Gateway", &key, entries.collect());
            listeners.gateways.push((gateway, key));
        }
        let mut sets: Vec<_> = objects.listener_sets.iter().collect();
        sets.sort_by_cached_key(|set| (set.metadata.creation_timestamp.clone(), set.key()));
        for set in sets {
            let Some(("Gateway", gateway_key)) = parent(&set.spec.parent_ref, &set.metadata.namespace) else {
                continue;
            };
            let Some(&(gateway, _)) = listeners.gateways.iter().find(|(_, key)| *key == gateway_key) else {
                continue;
            };
            let allowed =
                gateway.spec.allowed_listeners.as_ref().and_then(|allowed| allowed.namespaces.as_ref());
            let is_allowed =
                selects(allowed, "None", &gateway_key.namespace, &set.metadata.namespace, cluster);
            let problem = if is_allowed {
                let message = format!("the Gateway {gateway_key} is not accepted");
                unsupported(gateway).map(|_| Problem::new("ParentNotAccepted", message))
            } else {
                Some(Problem::new(
                    "NotAllowed",
                    format!("the Gateway {gateway_key} does not allow this ListenerSet"),
                ))
            };
            let (key, namespace) = (set.key(), set.metadata.namespace.as_str());
            if problem.is_none() {
                let entries = set.spec.listeners.iter();
                let entries = entries.map(|spec| {
                    check_listener("ListenerSet", &key, gateway, namespace, spec, grants, cluster)
                });
                listeners.add("ListenerSet", &key, entries.collect());
            }
            listeners.sets.push((set, gateway_key, problem));
        }
        listeners
    }

    /// Adds the listeners of one object. A Gateway's conflicting listeners are all rejected. If a ListenerSet's
    /// listener conflicts with an earlier one, only the later one is rejected.
    fn add(&mut self, kind: &'static str, key: &ObjectKey, mut new: Vec<CheckedListener<'a>>) {
        let is_gateway = kind == "Gateway";
        for index in 0..new.len() {
            let (before, rest) = new.split_at(index);
            let (own, after) = rest.split_first().expect("the index is below the length");
            let rivals = before.iter().chain(after.iter().filter(|_| is_gateway));
            let earlier = self.all.iter().filter(|other| other.gateway == own.gateway);
            let mut rivals = earlier.chain(rivals).filter(|rival| is_gateway || rival.conflict.is_none());
            let found = rivals.find_map(|rival| conflict(own, rival));
            new[index].conflict = found;
        }
        let first = self.all.len();
        self.by_parent.insert((kind, key.clone()), (first..first + new.len()).collect());
        self.all.extend(new);
    }

    /// The listeners of a route's parent. `None` if the parent isn't ours.
    pub(super) fn of_parent(&self, parent: &(&'static str, ObjectKey)) -> Option<&[usize]> {
        self.by_parent.get(parent).map(Vec::as_slice)
    }

    /// Records the statuses of Gateways and ListenerSets, and adds their listeners to the routing table.
    pub(super) fn report(&self, grants: &Grants<'_>, cluster: &dyn Cluster, routing: &mut Routing) {
        for (gateway, key) in &self.gateways {
            let options = Options::from_annotations(&gateway.metadata.annotations);
            let service_key = service_of(gateway);
            let found = gateway_service(cluster, &service_key);
            let service = found.as_ref().ok().and_then(Option::as_deref);
            let gateway_listeners = || self.all.iter().filter(|listener| listener.gateway == *key);
            // Listeners that cannot be used now keep their ports. Otherwise the Service would be deleted while the only
            // certificate is replaced, and come back with another address.
            let ports: BTreeSet<_> = gateway_listeners().filter_map(CheckedListener::port).collect();
            let certificate = gateway_tls::backend_certificate(gateway, grants, cluster);
            for listener in gateway_listeners().filter(|listener| listener.is_usable()) {
                let node_port = service.and_then(|service| node_port(service, listener.port()?));
                if let Some(node_port) = node_port {
                    let part =
                        listener.to_part(node_port, options.clone(), certificate.clone().ok().flatten());
                    routing.table.parts.insert(listener.part.clone(), part);
                }
            }
            let unassigned =
                found.as_ref().err().cloned().or_else(|| address_problem(gateway, &service_key, service));
            let mut status = self.gateway_status(gateway, unassigned.as_ref(), certificate.err());
            status.addresses = Some(service.map(addresses).unwrap_or_default());
            routing.statuses.gateways.insert(key.clone(), status);
            if found.is_ok() && !ports.is_empty() {
                let gateway = Some(Arc::clone(gateway));
                routing.statuses.services.push(GatewayService { key: service_key, ports, gateway });
            }
        }
        for (set, _, problem) in &self.sets {
            let generation = set.metadata.generation;
            let status = match problem {
                Some(problem) => refused_set_status(problem, generation),
                None => self.status(&("ListenerSet", set.key()), generation, None),
            };
            routing.statuses.listener_sets.insert(set.key(), status);
        }
    }

    /// The listeners of a Gateway or a ListenerSet.
    fn listed_by(&self, parent: &(&'static str, ObjectKey)) -> Vec<&CheckedListener<'a>> {
        self.of_parent(parent).unwrap_or_default().iter().map(|index| &self.all[*index]).collect()
    }

    /// The status without the addresses. `unresolved` is about references outside of the listeners.
    fn gateway_status(
        &self,
        gateway: &Gateway,
        unassigned: Option<&Problem>,
        unresolved: Option<Problem>,
    ) -> GatewayStatus {
        let (parent, generation) = (("Gateway", gateway.key()), gateway.metadata.generation);
        let mut status = self.status(&parent, generation, unassigned);
        if let Some(problem) = unsupported(gateway) {
            let refused = Problem::new("Invalid", "the Gateway is not accepted");
            status.conditions = vec![
                unless("Accepted", Some(&problem), generation),
                unless("Programmed", Some(&refused), generation),
            ];
        }
        let unresolved = unresolved.or_else(|| {
            let listener =
                self.listed_by(&parent).into_iter().find(|listener| listener.unresolved.is_some())?;
            let message = format!("the listener {} has an invalid reference", listener.spec.name);
            Some(Problem::new("ListenersNotResolved", message))
        });
        status.conditions.push(unless("ResolvedRefs", unresolved.as_ref(), generation));
        status.conditions.extend(gateway_tls::insecure_condition(gateway));
        let sets = self.sets.iter().filter(|(_, gateway_key, _)| *gateway_key == parent.1);
        let attached = sets.filter(|(set, ..)| {
            self.listed_by(&("ListenerSet", set.key())).iter().any(|listener| listener.is_usable())
        });
        status.attached_listener_sets = Some(attached.count() as u32);
        status
    }

    fn status(
        &self,
        parent: &(&'static str, ObjectKey),
        generation: i64,
        unassigned: Option<&Problem>,
    ) -> GatewayStatus {
        let own = self.listed_by(parent);
        let invalid: Vec<_> = own
            .iter()
            .filter(|listener| !listener.is_usable())
            .map(|listener| listener.spec.name.as_str())
            .collect();
        let problem = (!invalid.is_empty()).then(|| {
            Problem::new(
                "ListenersNotValid",
                format!("listeners that cannot be used: {}", invalid.join(", ")),
            )
        });
        let is_accepted = own.is_empty() || invalid.len() < own.len();
        let mut accepted = unless("Accepted", problem.as_ref(), generation);
        if is_accepted {
            "True".clone_into(&mut accepted.status);
        }
        let is_set = parent.0 == "ListenerSet";
        let invalid =
            Problem::new(if is_set { "ListenersNotValid" } else { "Invalid" }, "no listener can be used");
        let programmed =
            unless("Programmed", if is_accepted { unassigned } else { Some(&invalid) }, generation);
        GatewayStatus {
            conditions: vec![accepted, programmed],
            listeners: own.iter().map(|listener| listener.status(generation, is_set, &self.all)).collect(),
            ..GatewayStatus::default()
        }
    }
}

/// The status of a ListenerSet that is not accepted.
fn refused_set_status(problem: &Problem, generation: i64) -> GatewayStatus {
    let reason = if problem.reason == "ParentNotAccepted" { "ParentNotProgrammed" } else { problem.reason };
    let conditions = vec![
        unless("Accepted", Some(problem), generation),
        unless("Programmed", Some(&Problem::new(reason, &problem.message)), generation),
    ];
    GatewayStatus { conditions, ..GatewayStatus::default() }
}

impl CheckedListener<'_> {
    /// `None` if the protocol is not supported.
    fn port(&self) -> Option<GatewayPort> {
        Some(GatewayPort { number: self.spec.port, transport: self.protocol?.transport() })
    }

    pub(super) fn is_usable(&self) -> bool {
        self.protocol.is_some()
            && !self.is_gateway_refused
            && self.conflict.is_none()
            && self.unaccepted.is_none()
            && (self.unresolved.is_none() || !self.certificates.is_empty() || !self.needs_certificate())
    }

    /// Whether routes from this namespace may attach to the listener.
    pub(super) fn allows(&self, namespace: &str, cluster: &dyn Cluster) -> bool {
        let allowed = self.spec.allowed_routes.as_ref().and_then(|allowed| allowed.namespaces.as_ref());
        selects(allowed, "Same", self.namespace, namespace, cluster)
    }

    fn needs_certificate(&self) -> bool {
        matches!(self.protocol, Some(Protocol::Https | Protocol::Tls { is_ended_here: true }))
    }

    fn to_part(&self, node_port: u16, options: Options, backend_certificate: Option<ObjectKey>) -> Part {
        Part::Listener(Listener {
            host_owners: Vec::new(),
            host_rules: HostRules::default(),
            entrance: None,
            port: self.spec.port,
            node_port,
            protocol: self.protocol.expect("a usable listener has a protocol"),
            hostname: self.hostname.clone(),
            certificates: self.certificates.clone(),
            has_default_certificate: false,
            client_validation: self.client_validation.clone(),
            backend_certificate,
            options,
        })
    }

    /// The warning condition if another TLS listener on the same port has overlapping hostnames.
    fn overlap(&self, generation: i64, all: &[Self]) -> Option<Condition> {
        let has_tls =
            |other: &Self| other.conflict.is_none() && other.protocol.is_some_and(Protocol::has_tls);
        if !has_tls(self) {
            return None;
        }
        let other = all.iter().find(|other| {
            (other.spec.port == self.spec.port
                && other.gateway == self.gateway
                && other.part != self.part
                && has_tls(other))
                && (covers(&other.hostname, &self.hostname) || covers(&self.hostname, &other.hostname))
        })?;
        let message =
            format!("the listener {} has the same port, and some of the hostnames", other.spec.name);
        Some(Condition::new(OVERLAPPING_TLS, true, "OverlappingHostnames", &message, generation))
    }

    fn status(&self, generation: i64, is_of_set: bool, all: &[Self]) -> ListenerStatus {
        let conflicted = match &self.conflict {
            Some(problem) => Condition::new("Conflicted", true, problem.reason, &problem.message, generation),
            None => Condition::new("Conflicted", false, "NoConflicts", "", generation),
        };
        let unaccepted = self.unaccepted.as_ref().or(self.conflict.as_ref());
        let invalid = (!self.is_usable()).then(|| Problem::new("Invalid", "the listener cannot be used"));
        let unprogrammed = self.conflict.as_ref().filter(|_| is_of_set).or(invalid.as_ref());
        let kind =
            |kind: &&str| RouteKind { kind: (*kind).to_owned(), group: Some(GATEWAY_GROUP.to_owned()) };
        let conditions = [
            unless("Accepted", unaccepted, generation),
            conflicted,
            unless("ResolvedRefs", self.unresolved.as_ref(), generation),
            unless("Programmed", unprogrammed, generation),
        ];
        ListenerStatus {
            name: self.spec.name.clone(),
            supported_kinds: self.kinds.iter().map(kind).collect(),
            attached_routes: self.attached_routes,
            conditions: conditions.into_iter().chain(self.overlap(generation, all)).collect(),
        }
    }
}

fn check_listener<'a>(
    parent_kind: &'static str,
    parent: &ObjectKey,
    gateway: &Gateway,
    namespace: &'a str,
    spec: &'a ListenerSpec,
    grants: &Grants<'_>,
    cluster: &dyn Cluster,
) -> CheckedListener<'a> {
    let passes_through = spec.tls.as_ref().is_some_and(|tls| tls.mode.as_deref() == Some("Passthrough"));
    let (protocol, supported): (_, &[&'static str]) = match spec.protocol.to_ascii_uppercase().as_str() {
        "HTTP" => (Some(Protocol::Http), &["HTTPRoute", "GRPCRoute"]),
        "HTTPS" if !passes_through => (Some(Protocol::Https), &["HTTPRoute", "GRPCRoute"]),
        "TLS" => (Some(Protocol::Tls { is_ended_here: !passes_through }), &["TLSRoute"]),
        "TCP" => (Some(Protocol::Tcp), &["TCPRoute"]),
        "UDP" => (Some(Protocol::Udp), &["UDPRoute"]),
        _ => (None, &[]),
    };
    let unaccepted = protocol.is_none().then(|| {
        Problem::new("UnsupportedProtocol", format!("the protocol {} is not supported here", spec.protocol))
    });
    let mut listener = CheckedListener {
        part: format!("{parent_kind}/{parent}/{}", spec.name),
        spec,
        gateway: gateway.key(),
        namespace,
        hostname: spec.hostname.as_deref().unwrap_or_default().to_ascii_lowercase(),
        kinds: supported.to_vec(),
        attached_routes: 0,
        protocol,
        certificates: Vec::new(),
        client_validation: None,
        is_gateway_refused: unsupported(gateway).is_some(),
        conflict: None,
        unaccepted,
        unresolved: None,
    };
    let wanted = spec.allowed_routes.as_ref().map(|allowed| allowed.kinds.as_slice()).unwrap_or_default();
    if !wanted.is_empty() {
        let is = |route_kind: &RouteKind, kind: &str| {
            route_kind.kind == kind && route_kind.group.as_deref().is_none_or(|group| group == GATEWAY_GROUP)
        };
        listener.kinds.retain(|kind| wanted.iter().any(|route_kind| is(route_kind, kind)));
        let unknown = wanted.iter().find(|route_kind| !supported.iter().any(|kind| is(route_kind, kind)));
        listener.unresolved = unknown.map(|route_kind| {
            Problem::new(
                "InvalidRouteKinds",
                format!("routes of kind {} do not fit this listener", route_kind.kind),
            )
        });
    }
    if listener.needs_certificate() {
        let from = Referrer { kind: parent_kind, namespace };
        let problem = listener.find_certificates(from, grants, cluster);
        listener.unresolved = listener.unresolved.take().or(problem);
    }
    if protocol == Some(Protocol::Https) {
        listener.find_client_validation(gateway, grants, cluster);
    }
    listener
}

impl CheckedListener<'_> {
    fn find_certificates(
        &mut self,
        from: Referrer<'_>,
        grants: &Grants<'_>,
        cluster: &dyn Cluster,
    ) -> Option<Problem> {
        let references =
            self.spec.tls.as_ref().map(|tls| tls.certificate_refs.as_slice()).unwrap_or_default();
        let mut problem = references
            .is_empty()
            .then(|| Problem::new("InvalidCertificateRef", "the listener names no certificate"));
        for reference in references {
            match find_certificate(from, reference, "InvalidCertificateRef", grants, cluster) {
                Ok(secret) => self.certificates.push(Certificate { hostname: self.hostname.clone(), secret }),
                Err(found) => problem = Some(found),
            }
        }
        problem
    }

    /// A listener that must verify client certificates but has no CA serves no clients.
    fn find_client_validation(&mut self, gateway: &Gateway, grants: &Grants<'_>, cluster: &dyn Cluster) {
        let Some(spec) = gateway.validation(self.spec.port) else { return };
        let (validation, problem) = gateway_tls::client_validation(gateway, spec, grants, cluster);
        if validation.is_none() {
            let message = "there is no valid CA for the certificates of clients";
            self.unaccepted = Some(Problem::new("NoValidCACertificate", message));
        }
        self.client_validation = validation;
        self.unresolved = self.unresolved.take().or(problem);
    }
}

fn conflict(own: &CheckedListener<'_>, rival: &CheckedListener<'_>) -> Option<Problem> {
    let (Some(protocol), Some(other)) = (own.protocol, rival.protocol) else { return None };
    if own.port() != rival.port() {
        return None;
    }
    let name = &rival.spec.name;
    // TLS connections are distinguished by their server name (SNI).
    if protocol != other && !(protocol.has_tls() && other.has_tls()) {
        let message = format!("the listener {name} has another protocol on the same port");
        return Some(Problem::new("ProtocolConflict", message));
    }
    let is_same = covers(&own.hostname, &rival.hostname) && covers(&rival.hostname, &own.hostname);
    is_same.then(|| {
        Problem::new("HostnameConflict", format!("the listener {name} has the same port and hostname"))
    })
}

/// Whether `allowed`, set on an object in the namespace `own`, admits objects from `namespace`.
fn selects(
    allowed: Option<&AllowedNamespaces>,
    default: &str,
    own: &str,
    namespace: &str,
    cluster: &dyn Cluster,
) -> bool {
    match allowed.and_then(|allowed| allowed.from.as_deref()).unwrap_or(default) {
        "All" => true,
        "Same" => own == namespace,
        "Selector" => {
            let selector = allowed.and_then(|allowed| allowed.selector.as_ref());
            selector.is_some_and(|selector| matches_api(selector, &cluster.namespace_labels(namespace)))
        }
        _ => false,
    }
}

/// Why the Gateway has no address, or lacks one that it requests.
fn address_problem(gateway: &Gateway, key: &ObjectKey, service: Option<&Service>) -> Option<Problem> {
    let assigned = service.map(addresses).unwrap_or_default();
    let is_assigned = |wanted: &str| {
        wanted
            .parse::<IpAddr>()
            .is_ok_and(|wanted| assigned.iter().any(|address| address.value.parse() == Ok(wanted)))
    };
    if service.is_some()
        && let Some(missing) = gateway.wanted_addresses().find(|wanted| !is_assigned(wanted))
    {
        let message = format!(
            "the Service {key} does not get the address {missing}: request one free address of the range for load balancers"
        );
        return Some(Problem::new("AddressNotUsable", message));
    }
    let message = format!("the Service {key} has no address yet");
    assigned.is_empty().then(|| Problem::new("AddressNotAssigned", message))
}

/// Settings of a Gateway that are not supported. Such a Gateway serves nothing.
fn unsupported(gateway: &Gateway) -> Option<Problem> {
    let infrastructure = gateway.spec.infrastructure.as_ref();
    if let Some(parameters) = infrastructure.and_then(|infrastructure| infrastructure.parameters_ref.as_ref())
    {
        let message = format!("parameters of kind {} are not supported", parameters.kind);
        return Some(Problem::new("InvalidParameters", message));
    }
    let mut kinds = gateway.spec.addresses.iter().filter_map(|address| address.r#type.as_deref());
    let unknown = kinds.find(|kind| *kind != "IPAddress")?;
    Some(Problem::new("UnsupportedAddress", format!("addresses of type {unknown} are not supported")))
}

/// The Service that exposes a Gateway. Its name is the one that the Gateway API proposes, if that is valid for a
/// Service.
fn service_of(gateway: &Gateway) -> ObjectKey {
    let mut name = format!("{}-{}", gateway.metadata.name, gateway.spec.gateway_class_name);
    if !is_dns1123_label(&name) {
        // With the hash (FNV-1a), the Gateways `a.b` and `a-b` have different Services.
        let hash = name
            .bytes()
            .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        let start: String = name.replace('.', "-").chars().take(54).collect();
        name = format!("{start}-{hash:08x}"); // At most 63 characters.
    }
    ObjectKey::new(&gateway.metadata.namespace, &name)
}

/// The Service that exposes a gateway, if it exists.
///
/// # Errors
/// An unrelated Service has its name.
pub(super) fn gateway_service(
    cluster: &dyn Cluster,
    key: &ObjectKey,
) -> Result<Option<Arc<Service>>, Problem> {
    match cluster.service(&key.namespace, &key.name) {
        Some(service) if !leads_to_gateway(&service) => {
            let message =
                format!("the gateway needs the name of the Service {key}, which belongs to somebody else");
            Err(Problem::new("AddressNotAssigned", message))
        }
        found => Ok(found),
    }
}

/// Whether the Service was made for a gateway.
pub fn leads_to_gateway(service: &Service) -> bool {
    let (label, manager) = MANAGED_BY;
    let labels = service.metadata.labels.as_ref();
    labels.and_then(|labels| labels.get(label)).is_some_and(|value| value == manager)
}

/// The node port for a port of the Service.
pub(super) fn node_port(service: &Service, port: GatewayPort) -> Option<u16> {
    let port = port_of(service, port)?;
    u16::try_from(port.node_port?).ok().filter(|port| *port > 0)
}

fn addresses(service: &Service) -> Vec<StatusAddress> {
    /// The maximum number of addresses in a Gateway's status. A Service may have the addresses of more nodes.
    const MAX_ADDRESSES: usize = 16;
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    let address =
        |kind: &str, value: &str| StatusAddress { value: value.to_owned(), r#type: Some(kind.to_owned()) };
    points
        .filter_map(|point| match (&point.ip, &point.hostname) {
            (Some(ip), _) => Some(address("IPAddress", ip)),
            (None, Some(hostname)) => Some(address("Hostname", hostname)),
            (None, None) => None,
        })
        .take(MAX_ADDRESSES)
        .collect()
}
