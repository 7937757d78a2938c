//! Checks a write of an Ingress or a route: a namespace may claim a name only while no other one owns or routes it.
//!
//! Only the write shows which came first. Afterwards, the age of an object says nothing about that of its claims.

use std::{collections::BTreeSet, fmt, sync::Arc};

use k8s_openapi::api::networking::v1::IngressClass;
use naru_model::Object as _;

use super::{
    HostOwners, MAX_BYTES, SHARED_WITH,
    claimants::{ClaimSource, Claimant, rule_hosts},
    spelled_owner, wildcard_of,
};
use crate::{Objects, default_gateway, ingress};

/// The claims and the sharing that a write adds to an Ingress or a route.
pub struct ClaimChange<'a> {
    new: Claimant<'a>,
    /// The hosts that the stored object does not claim.
    added: BTreeSet<&'a str>,
}

/// Why a write of an Ingress or a route is refused.
#[derive(Debug, PartialEq, Eq)]
pub enum HostError {
    /// The host belongs to another namespace.
    Owned(String),
    /// The host belongs to another namespace, whose claim is in a newer object than the edited one.
    OwnedByNewer(String),
    /// Rules of another namespace would lose the host.
    Routed(String),
    OverBudget,
}

impl<'a> ClaimChange<'a> {
    /// `None` if the write adds nothing, and so needs no check.
    pub fn new(
        classes: &[Arc<IngressClass>],
        old: Option<ClaimSource<'_>>,
        new: ClaimSource<'a>,
    ) -> Option<Self> {
        let new = Claimant::new(classes, new)?;
        let old = old.and_then(|old| Claimant::new(classes, old));
        let known: BTreeSet<&str> = old.iter().flat_map(|old| old.hosts.iter().copied()).collect();
        let added: BTreeSet<&str> = new.hosts.iter().copied().filter(|host| !known.contains(*host)).collect();
        let shares_more =
            new.share_list.map(str::len) > old.as_ref().and_then(|old| old.share_list).map(str::len);
        (shares_more || !added.is_empty()).then_some(Self { new, added })
    }

    /// Checks the change against the stored Namespaces, IngressClasses, Ingresses, HTTPRoutes and GRPCRoutes.
    pub fn check(&self, stored: &Objects) -> Result<(), HostError> {
        let (namespace, claimants) = (self.new.namespace, Claimant::all(stored));
        let before = HostOwners::recorded(stored).with_claims(&claimants, true);
        if let Some(host) = self.added.iter().find(|host| !before.admit(host, namespace)) {
            return Err(HostError::Owned((*host).to_owned()));
        }
        let mut changed = claimants.clone();
        changed.retain(|claimant| claimant.key() != self.new.key());
        changed.push(self.new.clone());
        let after = HostOwners::recorded(stored).with_claims(&changed, true);
        if after.over_budget.iter().any(|(of, ..)| *of == namespace) {
            return Err(HostError::OverBudget);
        }
        if let Some(host) = self.routed_by_another(&before, stored) {
            return Err(HostError::Routed(host.to_owned()));
        }
        // A node may get this write before the record of the name's owner.
        let (old_by_age, new_by_age) = (HostOwners::by_age(&claimants), HostOwners::by_age(&changed));
        let taken = old_by_age.claims.iter().find(|(host, claim)| {
            claim.namespace != namespace
                && before.is_foreign(host, namespace)
                && new_by_age.owner(host) == Some(namespace)
        });
        taken.map_or(Ok(()), |(host, _)| Err(HostError::OwnedByNewer((*host).to_owned())))
    }

    /// A host that the change would gain, and for which rules of another namespace have an effect.
    fn routed_by_another<'b>(&self, before: &HostOwners<'_>, stored: &'b Objects) -> Option<&'b str> {
        let namespace = self.new.namespace;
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
                "the host {host} belongs to another namespace: claim the name that covers it in a new Ingress or route"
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
