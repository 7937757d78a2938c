//! Checks a write of an Ingress or a route: a namespace may claim a name only while no other one owns or routes it.
//!
//! Only the write shows which came first. Afterwards, the age of an object says nothing about that of its claims.

use std::{collections::BTreeSet, fmt};

use naru_model::Object as _;

use super::{
    Domains, HostOwners, MAX_BYTES, SHARED_WITH,
    claimants::{ClaimSource, Claimant, rule_hosts},
    wildcard_of,
};
use crate::{Objects, default_gateway, entrance::DOMAINS, ingress};

/// The claims and the sharing that a write adds to an Ingress or a route.
pub struct ClaimChange<'a> {
    new: Claimant<'a>,
    /// The hosts that the stored object does not claim.
    added: BTreeSet<&'a str>,
    domains: Domains,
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
    /// The host is in a domain of the namespace `owner`. `example` is a name that the writer could use.
    InDomain {
        host: String,
        owner: String,
        example: String,
    },
    /// The host is outside the domains of a tenant. It is empty for rules and certificates that name none.
    Forbidden {
        host: String,
        example: String,
    },
    OverBudget,
}

impl<'a> ClaimChange<'a> {
    /// `None` if the write adds no claim, and so needs no further check. `stored` needs only the Namespaces and IngressClasses.
    ///
    /// # Errors
    /// The write adds a host outside the domains of a tenant.
    pub fn new(
        stored: &Objects,
        old: Option<ClaimSource<'_>>,
        new: ClaimSource<'a>,
    ) -> Result<Option<Self>, HostError> {
        let (classes, domains, namespace) = (&stored.ingress_classes, Domains::new(stored), new.namespace());
        let used = old.map(ClaimSource::used_hosts).unwrap_or_default();
        let mut hosts = new.used_hosts().into_iter();
        if let Some(host) = hosts.find(|host| !used.contains(*host) && domains.is_forbidden(host, namespace))
        {
            return Err(HostError::Forbidden {
                host: host.to_owned(),
                example: domains.example(host, namespace),
            });
        }
        let Some(new) = Claimant::new(classes, &domains, new) else { return Ok(None) };
        let old = old.and_then(|old| Claimant::new(classes, &domains, old));
        let known: BTreeSet<&str> = old.iter().flat_map(|old| old.hosts.iter().copied()).collect();
        let added: BTreeSet<&str> = new.hosts.iter().copied().filter(|host| !known.contains(*host)).collect();
        let shares_more =
            new.share_list.map(str::len) > old.as_ref().and_then(|old| old.share_list).map(str::len);
        Ok((shares_more || !added.is_empty()).then_some(Self { new, added, domains }))
    }

    /// Checks the change against the stored Namespaces, IngressClasses, Ingresses, HTTPRoutes and GRPCRoutes.
    pub fn check(&self, stored: &Objects) -> Result<(), HostError> {
        let (namespace, claimants) = (self.new.namespace, Claimant::all(stored, &self.domains));
        let before = HostOwners::recorded(stored, self.domains.clone()).with_claims(&claimants, true);
        if let Some(host) = self.added.iter().find(|host| !before.admit(host, namespace)) {
            return Err(match self.domains.owner(host) {
                Some(owner) => HostError::InDomain {
                    host: (*host).to_owned(),
                    owner: owner.to_owned(),
                    example: self.domains.example(host, namespace),
                },
                None => HostError::Owned((*host).to_owned()),
            });
        }
        let mut changed = claimants.clone();
        changed.retain(|claimant| claimant.key() != self.new.key());
        changed.push(self.new.clone());
        let after = HostOwners::recorded(stored, self.domains.clone()).with_claims(&changed, true);
        if after.over_budget.iter().any(|(exceeding, ..)| *exceeding == namespace) {
            return Err(HostError::OverBudget);
        }
        if let Some(host) = self.routed_by_another(&before, stored) {
            return Err(HostError::Routed(host.to_owned()));
        }
        // A node may get this write before the record of the name's owner.
        let old_by_age = HostOwners::by_age(&claimants, self.domains.clone());
        let new_by_age = HostOwners::by_age(&changed, self.domains.clone());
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
                && self.domains.owner(host).is_none()
                && !before.claims.contains_key(host)
                && before.owner(host) != Some(namespace)
        };
        let ingress_hosts = ingress::own(stored)
            .flat_map(|ingress| rule_hosts(ingress).map(move |host| (ingress.namespace(), host)));
        let mut routed = ingress_hosts.chain(default_gateway::hostnames(stored));
        let found = routed.find(|&(other, host)| {
            other != namespace
                && self.domains.owner(host).is_none()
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
            Self::InDomain { host, owner, example } => write!(
                formatter,
                "the host {host} belongs to the namespace {owner}; use a name such as {example}"
            ),
            Self::Forbidden { host, example } if host.is_empty() => write!(
                formatter,
                "a tenant cannot have a default backend, or a rule or certificate without a host: name a host such as {example}"
            ),
            Self::Forbidden { host, example } => write!(
                formatter,
                "the host {host} is outside this namespace's domains: use a name such as {example}, or have an administrator add \
                 the domain to the namespace's annotation {DOMAINS}"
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
