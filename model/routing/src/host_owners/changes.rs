//! Checks a write of an Ingress: a namespace may claim a name only while no other one owns or routes it.
//!
//! Only the write shows which came first. Afterwards, the age of an Ingress says nothing about that of its claims.

use std::{collections::BTreeSet, fmt, sync::Arc};

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use naru_model::Object as _;

use super::{
    HostOwners, MAX_BYTES, SHARED_WITH, claimed_hosts, do_rules_claim, rule_hosts, shared_with,
    spelled_owner, wildcard_of,
};
use crate::{Objects, class_of, default_gateway, ingress, is_own_class};

/// The claims and the sharing that a write adds to an Ingress.
pub struct IngressChange<'a> {
    new: &'a Ingress,
    /// The hosts that the stored Ingress does not claim.
    added: BTreeSet<&'a str>,
}

/// Why a write of an Ingress is refused.
#[derive(Debug, PartialEq, Eq)]
pub enum HostError {
    /// The host belongs to another namespace.
    Owned(String),
    /// The host belongs to another namespace, whose Ingress is newer than the edited one.
    OwnedByNewer(String),
    /// Rules of another namespace would lose the host.
    Routed(String),
    OverBudget,
}

impl<'a> IngressChange<'a> {
    /// `None` if the write adds nothing, and so needs no check.
    pub fn new(classes: &[Arc<IngressClass>], old: Option<&Ingress>, new: &'a Ingress) -> Option<Self> {
        let is_served = |ingress: &Ingress| {
            classes.iter().any(|class| is_own_class(class) && class_of(ingress) == Some(class.name()))
        };
        if !is_served(new) {
            return None;
        }
        let (old, rules_claim) = (old.filter(|old| is_served(old)), do_rules_claim(classes));
        let known: BTreeSet<&str> = old.into_iter().flat_map(|old| claimed_hosts(old, rules_claim)).collect();
        let added: BTreeSet<&str> =
            claimed_hosts(new, rules_claim).filter(|host| !known.contains(host)).collect();
        let shares_more = shared_with(new).map(str::len) > old.and_then(shared_with).map(str::len);
        (shares_more || !added.is_empty()).then_some(Self { new, added })
    }

    /// Checks the change against the stored Namespaces, IngressClasses, Ingresses, HTTPRoutes and GRPCRoutes.
    pub fn check(&self, stored: &Objects) -> Result<(), HostError> {
        let (namespace, before) = (self.new.namespace(), HostOwners::new(stored));
        if let Some(host) = self.added.iter().find(|host| !before.admit(host, namespace)) {
            return Err(HostError::Owned((*host).to_owned()));
        }
        let mut changed = stored.clone();
        changed.ingresses.retain(|of| (of.namespace(), of.name()) != (namespace, self.new.name()));
        changed.ingresses.push(Arc::new(self.new.clone()));
        if HostOwners::new(&changed).over_budget.iter().any(|(of, _)| *of == namespace) {
            return Err(HostError::OverBudget);
        }
        if let Some(host) = self.routed_by_another(&before, stored) {
            return Err(HostError::Routed(host.to_owned()));
        }
        // A node may get this write before the record of the name's owner.
        let (old_by_age, new_by_age) = (HostOwners::by_age(stored), HostOwners::by_age(&changed));
        let taken = old_by_age.claims.iter().find(|(host, claim)| {
            claim.namespace != namespace
                && before.is_foreign(host, namespace)
                && new_by_age.owner(host) == Some(namespace)
        });
        taken.map_or(Ok(()), |(host, _)| Err(HostError::OwnedByNewer((*host).to_owned())))
    }

    /// A host that the change would gain, and for which rules of another namespace have an effect.
    fn routed_by_another<'b>(&self, before: &HostOwners<'_>, stored: &'b Objects) -> Option<&'b str> {
        let namespace = self.new.namespace();
        let is_gained = |host: &str| {
            self.added.contains(host)
                && spelled_owner(host).is_none()
                && !before.claims.contains_key(host)
                && before.owner(host) != Some(namespace)
        };
        let of_ingresses =
            ingress::own(stored).flat_map(|of| rule_hosts(of).map(move |host| (of.namespace(), host)));
        let mut routed = of_ingresses.chain(default_gateway::hostnames(stored));
        let found = routed.find(|&(other, host)| {
            other != namespace
                && !before.claims.contains_key(host)
                && (is_gained(host) || wildcard_of(host).is_some_and(|wildcard| is_gained(&wildcard)))
                && before.admit(host, other)
        });
        found.map(|(_, host)| host)
    }
}

impl fmt::Display for HostError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Owned(host) => write!(
                formatter,
                "the host {host} belongs to another namespace, which can share it with the annotation {SHARED_WITH}"
            ),
            Self::OwnedByNewer(host) => write!(
                formatter,
                "the host {host} belongs to another namespace: name the certificate that covers it in a new Ingress"
            ),
            Self::Routed(host) => write!(
                formatter,
                "another namespace has rules for the host {host}, so this one cannot claim it: have those rules removed, or have \
                 an administrator give the name to this namespace"
            ),
            Self::OverBudget => write!(
                formatter,
                "the namespace's host names and lists in {SHARED_WITH} exceed {} KiB; names count for an hour after their last use",
                MAX_BYTES >> 10
            ),
        }
    }
}

impl std::error::Error for HostError {}
