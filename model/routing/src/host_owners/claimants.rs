//! The objects that claim host names, and the names that each one claims.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::{
    api::networking::v1::{Ingress, IngressClass},
    jiff::Timestamp,
};
use naru_model::Object as _;

use super::{Domains, EXCLUSIVE_HOSTS, SHARED_WITH};
use crate::{
    GrpcRoute, HttpRoute, Meta, ObjectKey, Objects, ParentReference, default_gateway,
    entrance::CertificateSource, ingress, is_wildcard,
};

/// The label of the objects of `naru deploy`. Anybody may set it: it gives no more than naming a certificate does.
const APPLICATION_LABEL: (&str, &str) = ("app.kubernetes.io/managed-by", "naru-deploy");

/// An object of a kind that can claim host names.
#[derive(Clone, Copy)]
pub enum ClaimSource<'a> {
    Ingress(&'a Ingress),
    HttpRoute(&'a HttpRoute),
    GrpcRoute(&'a GrpcRoute),
}

/// The namespace, kind and name of a [`Claimant`].
pub(super) type ClaimantKey<'a> = (&'a str, &'static str, &'a str);

/// The claims of one object.
#[derive(Clone)]
pub(super) struct Claimant<'a> {
    pub namespace: &'a str,
    kind: &'static str,
    name: &'a str,
    created: Option<Timestamp>,
    pub hosts: Vec<&'a str>,
    pub share_list: Option<&'a str>,
}

impl<'a> ClaimSource<'a> {
    pub(super) fn namespace(self) -> &'a str {
        match self {
            Self::Ingress(ingress) => ingress.namespace(),
            Self::HttpRoute(route) => &route.metadata.namespace,
            Self::GrpcRoute(route) => &route.metadata.namespace,
        }
    }

    /// The hosts for which the object has rules or certificates, whichever controller serves it. "" stands for all hosts.
    pub(super) fn used_hosts(self) -> BTreeSet<&'a str> {
        let (parents, hostnames) = match self {
            Self::Ingress(ingress) => return used_by_ingress(ingress),
            Self::HttpRoute(route) => (&route.spec.parent_refs, &route.spec.hostnames),
            Self::GrpcRoute(route) => (&route.spec.parent_refs, &route.spec.hostnames),
        };
        if parents.is_empty() {
            return BTreeSet::new();
        }
        hostnames.iter().map(String::as_str).chain(hostnames.is_empty().then_some("")).collect()
    }
}

impl<'a> Claimant<'a> {
    /// `None` for an Ingress of another controller, and for a route that claims nothing.
    pub fn new(classes: &[Arc<IngressClass>], domains: &Domains, source: ClaimSource<'a>) -> Option<Self> {
        let rules_claim = do_rules_claim(classes);
        match source {
            ClaimSource::Ingress(ingress) => {
                is_served(ingress, classes).then(|| Self::of_ingress(ingress, rules_claim))
            }
            ClaimSource::HttpRoute(route) => Self::of_route(
                "HTTPRoute",
                &route.metadata,
                &route.spec.parent_refs,
                &route.spec.hostnames,
                rules_claim,
                domains,
            ),
            ClaimSource::GrpcRoute(route) => Self::of_route(
                "GRPCRoute",
                &route.metadata,
                &route.spec.parent_refs,
                &route.spec.hostnames,
                rules_claim,
                domains,
            ),
        }
    }

    /// The claims of all objects, in no particular order.
    pub fn all(objects: &'a Objects, domains: &Domains) -> Vec<Self> {
        let ingresses = objects.ingresses.iter().map(|ingress| ClaimSource::Ingress(ingress));
        let http = objects.http_routes.iter().map(|route| ClaimSource::HttpRoute(route));
        let grpc = objects.grpc_routes.iter().map(|route| ClaimSource::GrpcRoute(route));
        let sources = ingresses.chain(http).chain(grpc);
        sources.filter_map(|source| Self::new(&objects.ingress_classes, domains, source)).collect()
    }

    pub fn key(&self) -> ClaimantKey<'a> {
        (self.namespace, self.kind, self.name)
    }

    /// Sorts the oldest object first.
    pub fn order(&self) -> (Option<Timestamp>, ClaimantKey<'a>) {
        (self.created, self.key())
    }

    /// An Ingress claims the hosts of its certificates. One without hosts, or by annotation, is for those of the rules.
    fn of_ingress(ingress: &'a Ingress, rules_claim: bool) -> Self {
        let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let tls = tls.filter(|tls| tls.secret_name.as_ref().is_some_and(|name| !name.is_empty()));
        let rules_claim = rules_claim
            || CertificateSource::of_ingress(ingress).is_some()
            || tls.clone().any(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty));
        let certificate_hosts = tls.flat_map(|tls| tls.hosts.iter().flatten()).map(String::as_str);
        let hosts = certificate_hosts.chain(rule_hosts(ingress).filter(|_| rules_claim));
        let share_list = ingress.metadata.annotations.as_ref().and_then(|all| all.get(SHARED_WITH));
        Self {
            namespace: ingress.namespace(),
            kind: "Ingress",
            name: ingress.name(),
            created: ingress.metadata.creation_timestamp.as_ref().map(|time| time.0),
            hosts: hosts.filter(|host| !host.is_empty()).collect(),
            share_list: share_list.map(String::as_str).filter(|list| !list.is_empty()),
        }
    }

    /// A route on the default Gateway claims its hostnames if it is an application's, if it requests HTTPS, or if all rules claim theirs.
    fn of_route(
        kind: &'static str,
        route: &'a Meta,
        parents: &[ParentReference],
        hostnames: &'a [String],
        rules_claim: bool,
        domains: &Domains,
    ) -> Option<Self> {
        let (label, manager) = APPLICATION_LABEL;
        let is_of_application = route.labels.get(label).is_some_and(|value| value == manager);
        let has_https = CertificateSource::new(&route.annotations).is_some();
        if !(rules_claim || is_of_application || has_https)
            || !default_gateway::is_parent(parents, &route.namespace)
        {
            return None;
        }
        let share_list =
            route.annotations.get(SHARED_WITH).map(String::as_str).filter(|list| !list.is_empty());
        // Most applications have only a name that spells its owner. That needs a claim only to be shared.
        let needs_claim = |host: &&str| share_list.is_some() || !domains.is_given(host, &route.namespace);
        let hosts: Vec<&str> = hostnames.iter().map(String::as_str).filter(needs_claim).collect();
        (!hosts.is_empty()).then(|| Self {
            namespace: &route.namespace,
            kind,
            name: &route.name,
            created: route.creation_timestamp.parse().ok(),
            hosts,
            share_list,
        })
    }
}

/// The HTTPRoutes that claim host names, or have a certificate of their own. Listeners and Ingresses depend on these, and on no other HTTPRoute.
pub fn claiming_http_routes(objects: &Objects) -> BTreeSet<ObjectKey> {
    let domains = Domains::new(objects);
    let has_claims = |route: &HttpRoute| {
        matches!(CertificateSource::new(&route.metadata.annotations), Some(CertificateSource::Secret(_)))
            || Claimant::new(&objects.ingress_classes, &domains, ClaimSource::HttpRoute(route)).is_some()
    };
    objects.http_routes.iter().filter(|route| has_claims(route)).map(|route| route.key()).collect()
}

/// Whether all HTTPRoutes claim nothing, and name only hosts that belong to their namespaces without a claim. Apart from the
/// budgets, their statuses then depend on no other route or Ingress, and the other way round.
pub fn have_given_hosts(objects: &Objects) -> bool {
    let domains = Domains::new(objects);
    let has_given_hosts = |route: &Arc<HttpRoute>| {
        let (hosts, namespace) = (&route.spec.hostnames, &route.metadata.namespace);
        !hosts.is_empty() && hosts.iter().all(|host| !is_wildcard(host) && domains.is_given(host, namespace))
    };
    objects.http_routes.iter().all(has_given_hosts) && claiming_http_routes(objects).is_empty()
}

pub fn rule_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.filter_map(|rule| rule.host.as_deref())
}

fn is_served(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> bool {
    classes
        .iter()
        .any(|class| ingress::is_own_class(class) && ingress::class_of(ingress) == Some(class.name()))
}

fn used_by_ingress(ingress: &Ingress) -> BTreeSet<&str> {
    let Some(spec) = &ingress.spec else { return BTreeSet::new() };
    let mut hosts: BTreeSet<&str> =
        spec.rules.iter().flatten().map(|rule| rule.host.as_deref().unwrap_or_default()).collect();
    hosts.extend(spec.default_backend.is_some().then_some(""));
    for tls in spec.tls.iter().flatten().filter(|tls| tls.secret_name.is_some()) {
        let named = tls.hosts.as_deref().unwrap_or_default();
        hosts.extend(named.iter().map(String::as_str).chain(named.is_empty().then_some("")));
    }
    hosts
}

fn do_rules_claim(classes: &[Arc<IngressClass>]) -> bool {
    let own = classes.iter().filter(|class| ingress::is_own_class(class));
    own.filter_map(|class| class.metadata.annotations.as_ref()?.get(EXCLUSIVE_HOSTS)).any(|is| is == "true")
}
