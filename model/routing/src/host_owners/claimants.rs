//! The objects that claim host names, and the names that each one claims.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::{
    api::networking::v1::{Ingress, IngressClass},
    jiff::Timestamp,
};
use naru_model::Object as _;

use super::{EXCLUSIVE_HOSTS, SHARED_WITH, spelled_owner};
use crate::{GrpcRoute, HttpRoute, Meta, ObjectKey, Objects, ParentReference, default_gateway, ingress};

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

impl<'a> Claimant<'a> {
    /// `None` for an Ingress of another controller, and for a route that claims nothing.
    pub fn new(classes: &[Arc<IngressClass>], source: ClaimSource<'a>) -> Option<Self> {
        let rules_claim = do_rules_claim(classes);
        match source {
            ClaimSource::Ingress(of) => {
                let is_its_class = |class: &Arc<IngressClass>| {
                    ingress::is_own_class(class) && ingress::class_of(of) == Some(class.name())
                };
                classes.iter().any(is_its_class).then(|| Self::of_ingress(of, rules_claim))
            }
            ClaimSource::HttpRoute(of) => Self::of_route(
                "HTTPRoute",
                &of.metadata,
                &of.spec.parent_refs,
                &of.spec.hostnames,
                rules_claim,
            ),
            ClaimSource::GrpcRoute(of) => Self::of_route(
                "GRPCRoute",
                &of.metadata,
                &of.spec.parent_refs,
                &of.spec.hostnames,
                rules_claim,
            ),
        }
    }

    /// The claims of all objects, in no particular order.
    pub fn all(objects: &'a Objects) -> Vec<Self> {
        let ingresses = objects.ingresses.iter().map(|of| ClaimSource::Ingress(of));
        let http = objects.http_routes.iter().map(|of| ClaimSource::HttpRoute(of));
        let grpc = objects.grpc_routes.iter().map(|of| ClaimSource::GrpcRoute(of));
        let sources = ingresses.chain(http).chain(grpc);
        sources.filter_map(|source| Self::new(&objects.ingress_classes, source)).collect()
    }

    pub fn key(&self) -> ClaimantKey<'a> {
        (self.namespace, self.kind, self.name)
    }

    /// Sorts the oldest object first.
    pub fn order(&self) -> (Option<Timestamp>, ClaimantKey<'a>) {
        (self.created, self.key())
    }

    /// An Ingress claims the hosts of its certificates. A certificate without hosts is for those of the rules.
    fn of_ingress(ingress: &'a Ingress, rules_claim: bool) -> Self {
        let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let tls = tls.filter(|tls| tls.secret_name.as_ref().is_some_and(|name| !name.is_empty()));
        let rules_claim = rules_claim || tls.clone().any(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty));
        let of_certificates = tls.flat_map(|tls| tls.hosts.iter().flatten()).map(String::as_str);
        let hosts = of_certificates.chain(rule_hosts(ingress).filter(|_| rules_claim));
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

    /// A route on the default Gateway claims its hostnames if it is an application's, or if all rules claim theirs.
    fn of_route(
        kind: &'static str,
        route: &'a Meta,
        parents: &[ParentReference],
        hostnames: &'a [String],
        rules_claim: bool,
    ) -> Option<Self> {
        let (label, manager) = APPLICATION_LABEL;
        let is_of_application = route.labels.get(label).is_some_and(|value| value == manager);
        if !(rules_claim || is_of_application) || !default_gateway::is_parent(parents, &route.namespace) {
            return None;
        }
        let share_list =
            route.annotations.get(SHARED_WITH).map(String::as_str).filter(|list| !list.is_empty());
        // Most applications have only a name that spells its owner. That needs a claim only to be shared.
        let needs_claim = |host: &&str| share_list.is_some() || spelled_owner(host).is_none();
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

/// The HTTPRoutes that claim host names. Listeners and Ingresses depend on these, and on no other HTTPRoute.
pub fn claiming_http_routes(objects: &Objects) -> BTreeSet<ObjectKey> {
    let has_claims =
        |route: &HttpRoute| Claimant::new(&objects.ingress_classes, ClaimSource::HttpRoute(route)).is_some();
    objects.http_routes.iter().filter(|route| has_claims(route)).map(|route| route.key()).collect()
}

pub(super) fn rule_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.filter_map(|rule| rule.host.as_deref())
}

fn do_rules_claim(classes: &[Arc<IngressClass>]) -> bool {
    let own = classes.iter().filter(|class| ingress::is_own_class(class));
    own.filter_map(|class| class.metadata.annotations.as_ref()?.get(EXCLUSIVE_HOSTS)).any(|is| is == "true")
}
