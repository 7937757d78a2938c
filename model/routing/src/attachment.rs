//! Attaches routes to listeners.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Cluster, GATEWAY_CONTROLLER, Objects, Routing,
    backends::{Backends, TlsTarget, UsedTargets, targets},
    budget::{self, Budgets},
    canary::has_canary,
    client_limits::RouteLimits,
    default_gateway,
    entrance::CertificateSource,
    expressions, filters,
    grants::Grants,
    host_owners::HostOwners,
    hostnames::common,
    listeners::Listeners,
    objects::{
        GATEWAY_GROUP, HttpRoute, Meta, ObjectKey, ParentReference, PolicyAncestorStatus, RouteParentStatus,
        StreamRule, TlsRouteSpec,
    },
    overflow::Overflow,
    references::parent,
    route_check,
    status::{Condition, Problem, unless},
    table::{Attachment, Match, Part, Route, Rule, part_name},
};

/// A route of any kind, with its requested configuration.
struct AnyRoute<'a> {
    kind: &'static str,
    resource: &'static str,
    metadata: &'a Meta,
    parents: &'a [ParentReference],
    hostnames: &'a [String],
    rules: Vec<Rule>,
    /// Why no listener accepts the route.
    unsupported: Option<Problem>,
    unresolved: Option<Problem>,
    tls_targets: UsedTargets,
}

/// Attaches all Gateway API routes to their listeners.
pub(super) fn attach(
    objects: &Objects,
    grants: &Grants<'_>,
    cluster: &dyn Cluster,
    owners: &HostOwners<'_>,
    listeners: &mut Listeners<'_>,
    overflow: &mut Overflow,
    routing: &mut Routing,
) {
    let backends = Backends::new(objects, grants, cluster);
    let mut ancestors: BTreeMap<TlsTarget, BTreeSet<ObjectKey>> = BTreeMap::new();
    let http = objects.http_routes.iter().map(|route| http_route(route, &backends));
    let grpc = objects.grpc_routes.iter().map(|route| {
        let mut builder = filters::RuleBuilder::new(&backends, "GRPCRoute", &route.metadata);
        let rules = route.spec.rules.iter().map(|rule| builder.grpc_rule(rule)).collect();
        builder.into_route(
            ("GRPCRoute", "grpcroutes"),
            &route.metadata,
            &route.spec.parent_refs,
            &route.spec.hostnames,
            rules,
        )
    });
    let tls = objects.tls_routes.iter().map(|route| {
        let TlsRouteSpec { parent_refs, hostnames, rules } = &route.spec;
        stream_route(("TLSRoute", "tlsroutes"), &route.metadata, parent_refs, hostnames, rules, &backends)
    });
    let tcp = objects.tcp_routes.iter().map(|route| (("TCPRoute", "tcproutes"), route));
    let udp = objects.udp_routes.iter().map(|route| (("UDPRoute", "udproutes"), route));
    let by_port = tcp.chain(udp).map(|(names, route)| {
        stream_route(names, &route.metadata, &route.spec.parent_refs, &[], &route.spec.rules, &backends)
    });
    let mut routes: Vec<_> = http.chain(grpc).chain(tls).chain(by_port).collect();
    // The oldest routes get the budget of their namespace.
    routes.sort_by_key(|route| {
        let metadata = route.metadata;
        (&metadata.creation_timestamp, &metadata.name, route.kind)
    });
    for route in routes {
        let gateways = attach_one(route, cluster, owners, listeners, overflow, routing);
        for (target, gateways) in gateways {
            ancestors.entry(target).or_default().extend(gateways);
        }
    }
    report_policies(&backends, &ancestors, routing);
}

fn http_route<'a>(route: &'a HttpRoute, backends: &Backends<'_>) -> AnyRoute<'a> {
    let mut builder = filters::RuleBuilder::new(backends, "HTTPRoute", &route.metadata);
    let rules = route.spec.rules.iter().map(|rule| builder.http_rule(rule));
    let rules = rules.map(|rule| Rule { has_canary: has_canary(&route.metadata, &rule), ..rule }).collect();
    builder.into_route(
        ("HTTPRoute", "httproutes"),
        &route.metadata,
        &route.spec.parent_refs,
        &route.spec.hostnames,
        rules,
    )
}

/// A TLSRoute, TCPRoute or UDPRoute.
fn stream_route<'a>(
    (kind, resource): (&'static str, &'static str),
    metadata: &'a Meta,
    parents: &'a [ParentReference],
    hostnames: &'a [String],
    rules: &[StreamRule],
    backends: &Backends<'_>,
) -> AnyRoute<'a> {
    let mut builder = filters::RuleBuilder::new(backends, kind, metadata);
    let rules = rules.iter().map(|rule| builder.stream_rule(rule)).collect();
    builder.into_route((kind, resource), metadata, parents, hostnames, rules)
}

impl filters::RuleBuilder<'_> {
    fn into_route<'r>(
        self,
        (kind, resource): (&'static str, &'static str),
        metadata: &'r Meta,
        parents: &'r [ParentReference],
        hostnames: &'r [String],
        rules: Vec<Rule>,
    ) -> AnyRoute<'r> {
        let (unsupported, unresolved, tls_targets) = self.into_problems();
        AnyRoute { kind, resource, metadata, parents, hostnames, rules, unsupported, unresolved, tls_targets }
    }
}

/// Adds the route to the routing table and records its status. Returns its Gateways, for each target of policies that it uses.
fn attach_one(
    mut route: AnyRoute<'_>,
    cluster: &dyn Cluster,
    owners: &HostOwners<'_>,
    listeners: &mut Listeners<'_>,
    overflow: &mut Overflow,
    routing: &mut Routing,
) -> Vec<(TlsTarget, BTreeSet<ObjectKey>)> {
    let key = ObjectKey::new(&route.metadata.namespace, &route.metadata.name);
    let (mut attachments, mut statuses, mut gateways) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut parents = Vec::new();
    for reference in route.parents {
        let Some(parent) = parent(reference, &key.namespace) else { continue };
        let Some(own) = listeners.of_parent(&parent) else { continue };
        parents.push((reference, find(&route, reference, own, listeners, cluster)));
    }
    let selected = parents.iter().filter_map(|(_, found)| found.as_ref().ok()).flatten();
    let hosts: Vec<&str> = selected.flat_map(|(_, hostnames)| hostnames).map(String::as_str).collect();
    let refusal =
        if parents.is_empty() { None } else { admit(&mut route, &hosts, &mut routing.budgets, overflow) };
    let certificate = CertificateSource::new(&route.metadata.annotations);
    let unresolved = route.unresolved.clone().or_else(|| certificate?.problem(&key.namespace, cluster));
    for (reference, found) in parents {
        let accepted = match (&refusal, &found) {
            (Some(problem), _) | (None, Err(problem)) => {
                unless("Accepted", Some(problem), route.metadata.generation)
            }
            (None, Ok(selected)) => accepted(route.metadata, selected, listeners, owners),
        };
        statuses.push(RouteParentStatus {
            parent_ref: reference.clone(),
            controller_name: GATEWAY_CONTROLLER.to_owned(),
            conditions: vec![
                accepted,
                unless("ResolvedRefs", unresolved.as_ref(), route.metadata.generation),
            ],
        });
        for (index, hostnames) in found.unwrap_or_default() {
            let listener = &mut listeners.all[index];
            if refusal.is_none() {
                listener.attached_routes += 1;
                gateways.insert(listener.gateway.clone());
            } else if route.rules.is_empty() {
                continue;
            }
            attachments.push(Attachment { listener: listener.part.clone(), hostnames });
        }
    }
    if !attachments.is_empty() {
        let name = format!("{} {key}", route.kind);
        let part = Route {
            name,
            namespace: key.namespace.clone(),
            tenant_uid: None,
            created: route.metadata.creation_timestamp.clone(),
            attachments,
            is_wildcard_narrow: false,
            rules: route.rules,
            limits: RouteLimits::from_annotations(&route.metadata.annotations),
            is_uncompressed: route
                .metadata
                .annotations
                .get(crate::COMPRESS)
                .is_some_and(|value| value == "false"),
            certificates: Vec::new(),
            version: route_check::version(route.metadata),
        };
        routing.table.parts.insert(part_name(route.kind, &key), Part::Route(part));
    }
    if !statuses.is_empty() {
        routing.statuses.routes.insert((route.resource, key), statuses);
    }
    route.tls_targets.into_iter().map(|target| (target, gateways.clone())).collect()
}

/// The condition of a route that has these hostnames on these listeners. It is false if other namespaces own all of them.
///
/// The table keeps such hostnames, and the listener ignores them. So a route's entry depends on no Ingress, and agents can compute
/// it on its own.
fn accepted(
    route: &Meta,
    selected: &[(usize, Vec<String>)],
    listeners: &Listeners<'_>,
    owners: &HostOwners<'_>,
) -> Condition {
    let protected = selected.iter().filter(|(index, _)| {
        let listener = &listeners.all[*index];
        default_gateway::is_key(&listener.gateway)
            || owners.is_tenant(&route.namespace)
                && listener.protocol.is_some_and(crate::Protocol::has_hostnames)
    });
    let mut hosts = protected.flat_map(|(_, hostnames)| hostnames);
    let Some(problem) = hosts.clone().find_map(|host| owners.conflict(host, &route.namespace)) else {
        return unless("Accepted", None, route.generation);
    };
    if hosts.any(|host| owners.admit(host, &route.namespace)) {
        Condition::new("Accepted", true, "Accepted", &problem.message, route.generation)
    } else {
        unless("Accepted", Some(&problem), route.generation)
    }
}

/// Charges a route that has these hostnames over all listeners. Returns the problem if no listener may accept it. Only closed
/// rules stay then, so that no other route gets their requests.
fn admit(
    route: &mut AnyRoute<'_>,
    hosts: &[&str],
    budgets: &mut Budgets,
    overflow: &mut Overflow,
) -> Option<Problem> {
    let unsupported = route.unsupported.clone();
    if unsupported.is_some() {
        route.rules.retain(|rule| rule.is_closed);
        if route.rules.is_empty() {
            return unsupported;
        }
    }
    let excess = charge(route, hosts.len(), budgets);
    if excess.is_some() {
        let rules = std::mem::take(&mut route.rules).into_iter();
        route.rules = rules.filter(|rule| !rule.matches.is_empty()).map(Rule::into_closed).collect();
        if !route.rules.is_empty() && charge(route, hosts.len(), &mut overflow.reserve).is_some() {
            route.rules.clear();
            overflow.add_hosts(&route.metadata.namespace, hosts.iter().copied());
        }
    }
    let mut matches = route.rules.iter().flat_map(|rule| &rule.matches);
    let problem = unsupported.or(excess).or_else(|| matches.find_map(expressions::problem))?;
    route.rules.retain(|rule| rule.is_closed);
    route.rules.iter_mut().flat_map(|rule| &mut rule.matches).for_each(expressions::widen_if_unusable);
    Some(problem)
}

/// Returns the problem if the route's rules do not fit into the budget of its namespace.
fn charge(route: &AnyRoute<'_>, hosts: usize, budgets: &mut Budgets) -> Option<Problem> {
    let matches: Vec<&Match> = route.rules.iter().flat_map(|rule| &rule.matches).collect();
    let weight: usize = matches.iter().copied().map(|matcher| budget::weight(matcher, 0)).sum();
    let patterns: Vec<&str> = matches.iter().copied().flat_map(Match::patterns).collect();
    let bytes: usize = if hosts == 0 { 0 } else { route.rules.iter().map(budget::rule_bytes).sum() };
    // The rules for streams have no matches.
    let weight = weight.max(1) * hosts + bytes / budget::BYTES_PER_MATCH;
    budgets.charge(&route.metadata.namespace, weight, &patterns)
}

/// The listeners that the reference selects, with the route's hostnames on each.
fn find(
    route: &AnyRoute<'_>,
    reference: &ParentReference,
    parent_listeners: &[usize],
    listeners: &Listeners<'_>,
    cluster: &dyn Cluster,
) -> Result<Vec<(usize, Vec<String>)>, Problem> {
    let is_named = |index: &usize| {
        let spec = listeners.all[*index].spec;
        reference.section_name.as_ref().is_none_or(|name| *name == spec.name)
            && reference.port.is_none_or(|port| port == spec.port)
    };
    let named: Vec<usize> = parent_listeners.iter().copied().filter(is_named).collect();
    if named.is_empty() {
        return Err(Problem::new("NoMatchingParent", "the parent has no listener of this name and port"));
    }
    let is_allowed = |index: &usize| {
        let listener = &listeners.all[*index];
        listener.kinds.contains(&route.kind) && listener.allows(&route.metadata.namespace, cluster)
    };
    let allowed: Vec<usize> = named.into_iter().filter(is_allowed).collect();
    if allowed.is_empty() {
        let message = format!("no listener allows a {} of this namespace", route.kind);
        return Err(Problem::new("NotAllowedByListeners", message));
    }
    let with_hostnames = |index: usize| (index, common(route.hostnames, &listeners.all[index].hostname));
    let found: Vec<_> =
        allowed.into_iter().map(with_hostnames).filter(|(_, hostnames)| !hostnames.is_empty()).collect();
    if found.is_empty() {
        let message = "no listener has one of the route's hostnames";
        return Err(Problem::new("NoMatchingListenerHostname", message));
    }
    Ok(found)
}

fn report_policies(
    backends: &Backends<'_>,
    ancestors: &BTreeMap<TlsTarget, BTreeSet<ObjectKey>>,
    routing: &mut Routing,
) {
    for (policy, (unaccepted, unresolved)) in backends.policies() {
        let generation = policy.metadata.generation;
        let gateways: BTreeSet<&ObjectKey> =
            targets(policy).filter_map(|target| ancestors.get(&target)).flatten().collect();
        let status = |gateway: &ObjectKey| PolicyAncestorStatus {
            ancestor_ref: ParentReference {
                name: gateway.name.clone(),
                namespace: Some(gateway.namespace.clone()),
                group: Some(GATEWAY_GROUP.to_owned()),
                kind: Some("Gateway".to_owned()),
                ..ParentReference::default()
            },
            controller_name: GATEWAY_CONTROLLER.to_owned(),
            conditions: vec![
                unless("Accepted", unaccepted.as_ref(), generation),
                unless("ResolvedRefs", unresolved.as_ref(), generation),
            ],
        };
        routing
            .statuses
            .backend_tls_policies
            .insert(policy.key(), gateways.into_iter().map(status).collect());
    }
}
