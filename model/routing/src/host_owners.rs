//! Decides which namespace a host name belongs to, for Ingresses and the default Gateway.
//!
//! In this order:
//! 1. A name under `.localhost` or the cluster's domain belongs to the namespace that it spells, and one in a granted domain to that
//!    domain's (`domains`). A tenant can use no other name, on any Gateway.
//! 2. A name belongs to the namespace whose record lists it (`records`). Tenants cannot write these.
//! 3. An Ingress claims the hosts for which it names a certificate, even while the Secret is missing, and a route of an application or
//!    with HTTPS claims its hostnames (`claimants`). The oldest claim wins, and is then recorded. A wildcard covers one label, as in
//!    certificates, and takes no name from its owner.
//!
//! The third step protects a name on a node that has the object but not yet the record, and it gives a cluster without records
//! its owners. Old objects can be edited, so `changes` refuses every edit that would gain a name by age.
//!
//! **Invariant:** a namespace's names and share lists are charged before they are stored, and no list is copied for each host.

mod changes; // The writes that the API server refuses.
mod claimants; // The names that each object claims.
mod domains; // The names that need no claim.
mod records; // The stored owners.
#[cfg(test)]
mod tests;

pub use changes::{ClaimChange, HostError};
pub(crate) use claimants::rule_hosts;
pub use claimants::{ClaimSource, claiming_http_routes, have_given_hosts};
pub use domains::{Domains, granted_domains};
pub use records::{OWNED_HOSTS, RecordChanges, record_changes};

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::Ingress;
use naru_model::Object as _;

use self::claimants::{Claimant, ClaimantKey};
use super::{
    Objects,
    status::Problem,
    table::{HostOwner, HostRules, Listener},
};

/// The annotation of an IngressClass that lets all Ingresses, and all routes on the default Gateway, claim their hosts, if it is `true`.
pub const EXCLUSIVE_HOSTS: &str = "gateway.naru.dev/exclusive-hosts";
/// The annotation of an Ingress or a route with the namespaces that may use its hosts: a list with commas, or `*`.
const SHARED_WITH: &str = "gateway.naru.dev/share-hosts-with";
const EVERYBODY: &str = "*";

/// The budget for the names and share lists of a namespace: half of the size of a Namespace's annotations.
const MAX_BYTES: usize = 128 << 10;
/// Bytes charged for a name in addition to its text: its expiry and separators in the record.
const NAME_OVERHEAD: usize = 22;
/// Bytes charged for each item of a share list in addition to its text, and for each host that refers to a list.
const SHARE_OVERHEAD: usize = 8;

/// The owners of all host names.
#[derive(Default)]
pub(super) struct HostOwners<'a> {
    domains: Domains,
    /// The claims that have won, by host name.
    claims: BTreeMap<&'a str, Claim<'a>>,
    share_lists: Vec<BTreeSet<&'a str>>,
    /// The index in `share_lists`, by namespace and text of the annotation.
    list_indexes: BTreeMap<(&'a str, &'a str), usize>,
    /// The used part of [`MAX_BYTES`], by namespace.
    used_bytes: BTreeMap<&'a str, usize>,
    /// The objects whose names or share list did not fit.
    over_budget: BTreeSet<ClaimantKey<'a>>,
}

#[derive(Default)]
struct Claim<'a> {
    namespace: &'a str,
    /// Whether an object makes the claim now. If not, it comes from a record.
    is_in_use: bool,
    record: Option<records::Entry<'a>>,
    /// Indexes in [`HostOwners::share_lists`].
    share_lists: BTreeSet<usize>,
}

impl<'a> HostOwners<'a> {
    pub fn new(objects: &'a Objects) -> Self {
        let domains = Domains::new(objects);
        let claimants = Claimant::all(objects, &domains);
        Self::recorded(objects, domains).with_claims(&claimants, true)
    }

    /// The owners according to the records alone.
    fn recorded(objects: &'a Objects, domains: Domains) -> Self {
        let mut owners = Self { domains, ..Self::default() };
        for (namespace, entry) in records::entries(objects) {
            let is_free = owners.domains.allow_claim(entry.host, namespace)
                && !owners.domains.is_given(entry.host, namespace)
                && !owners.claims.contains_key(entry.host);
            if is_free && owners.charge(namespace, entry.host.len() + NAME_OVERHEAD) {
                owners
                    .claims
                    .insert(entry.host, Claim { namespace, record: Some(entry), ..Claim::default() });
            }
        }
        owners
    }

    /// The owners as a node computes them that lacks the records, once all sharing has ended.
    fn by_age(claimants: &[Claimant<'a>], domains: Domains) -> Self {
        Self { domains, ..Self::default() }.with_claims(claimants, false)
    }

    fn with_claims(mut self, claimants: &[Claimant<'a>], has_sharing: bool) -> Self {
        let mut oldest_first: Vec<_> = claimants.iter().collect();
        oldest_first.sort_by_key(|claimant| claimant.order());
        for claimant in oldest_first {
            let mut fits = true;
            for &host in &claimant.hosts {
                fits &= self.add_claim(host, claimant.namespace);
            }
            if let Some(list) = claimant.share_list.filter(|_| has_sharing) {
                fits &= self.share(claimant.hosts.iter().copied(), claimant.namespace, list);
            }
            if !fits {
                self.over_budget.insert(claimant.key());
            }
        }
        self
    }

    /// Gives `host` to `namespace`, unless it belongs to another. Returns false if the budget is too small.
    fn add_claim(&mut self, host: &'a str, namespace: &'a str) -> bool {
        let known = self.claims.get(host).map(|claim| (claim.namespace, claim.is_in_use));
        if known.is_some_and(|(owner, is_in_use)| owner != namespace || is_in_use)
            || !self.domains.allow_claim(host, namespace)
            || !self.admit(host, namespace)
        {
            return true;
        }
        if known.is_none() && !self.charge(namespace, host.len() + NAME_OVERHEAD) {
            return false;
        }
        // A claim below the namespace's own wildcard does not end the sharing of that.
        let wildcard = self.wildcard_claim(host).filter(|claim| claim.namespace == namespace);
        let count = wildcard.map_or(0, |claim| claim.share_lists.len());
        let fits = self.charge(namespace, count * SHARE_OVERHEAD);
        let wildcard = self.wildcard_claim(host).filter(|_| fits && count > 0);
        let share_lists = wildcard.map(|claim| claim.share_lists.clone()).unwrap_or_default();
        let claim = self.claims.entry(host).or_insert_with(|| Claim { namespace, ..Claim::default() });
        (claim.is_in_use, claim.share_lists) = (true, share_lists);
        fits
    }

    /// Shares those of `hosts` that belong to `namespace`. Returns false if the budget is too small.
    fn share(&mut self, hosts: impl Iterator<Item = &'a str>, namespace: &'a str, list: &'a str) -> bool {
        let Some(index) = self.add_list(namespace, list) else { return false };
        for host in hosts {
            let is_new =
                |claim: &Claim<'_>| claim.namespace == namespace && !claim.share_lists.contains(&index);
            if !self.claims.get(host).is_some_and(is_new) {
                continue;
            }
            if !self.charge(namespace, SHARE_OVERHEAD) {
                return false;
            }
            self.claims.entry(host).or_default().share_lists.insert(index);
        }
        true
    }

    /// The index of a share list. `None` if the budget is too small.
    fn add_list(&mut self, namespace: &'a str, list: &'a str) -> Option<usize> {
        if let Some(index) = self.list_indexes.get(&(namespace, list)) {
            return Some(*index);
        }
        if !self.charge(namespace, list.len() + list.split(',').count() * SHARE_OVERHEAD) {
            return None;
        }
        let index = self.share_lists.len();
        self.share_lists.push(list.split(',').map(str::trim).collect());
        self.list_indexes.insert((namespace, list), index);
        Some(index)
    }

    /// Returns false, and charges nothing, if the bytes do not fit.
    fn charge(&mut self, namespace: &'a str, bytes: usize) -> bool {
        let used = self.used_bytes.entry(namespace).or_default();
        let fits = *used + bytes <= MAX_BYTES;
        if fits {
            *used += bytes;
        }
        fits
    }

    fn claim(&self, host: &str) -> Option<&Claim<'a>> {
        self.claims.get(host).or_else(|| self.wildcard_claim(host))
    }

    fn wildcard_claim(&self, host: &str) -> Option<&Claim<'a>> {
        let claim = self.claims.get(wildcard_of(host)?.as_str())?;
        self.domains.owner(host).is_none_or(|owner| owner == claim.namespace).then_some(claim)
    }

    pub fn owner<'b>(&'b self, host: &'b str) -> Option<&'b str> {
        self.domains.owner(host).or_else(|| Some(self.claim(host)?.namespace))
    }

    fn is_shared(&self, claim: &Claim<'_>, namespace: &str) -> bool {
        claim.share_lists.iter().any(|index| self.share_lists[*index].contains(namespace))
    }

    /// Whether rules of `namespace` for `host` have an effect.
    pub fn admit(&self, host: &str, namespace: &str) -> bool {
        let is_shared =
            |claim: &Claim<'_>| self.is_shared(claim, namespace) || self.is_shared(claim, EVERYBODY);
        !self.is_foreign(host, namespace)
            || !self.domains.is_forbidden(host, namespace) && self.claim(host).is_some_and(is_shared)
    }

    /// Whether `host` belongs to another namespace, which may share it, or is outside the domains of a tenant.
    pub fn is_foreign(&self, host: &str, namespace: &str) -> bool {
        self.domains.is_forbidden(host, namespace) || self.owner(host).is_some_and(|owner| owner != namespace)
    }

    /// Why the rules of `namespace` for `host` have no effect, if so.
    pub fn conflict(&self, host: &str, namespace: &str) -> Option<Problem> {
        if self.admit(host, namespace) {
            return None;
        }
        let example = self.domains.example(host, namespace);
        let reason = match self.domains.owner(host) {
            Some(owner) => format!("the namespace {owner}; use a name such as {example}"),
            None if self.domains.is_forbidden(host, namespace) => {
                let error = HostError::Forbidden { host: host.to_owned(), example };
                return Some(Problem::new("HostnameConflict", format!("some rules have no effect: {error}")));
            }
            None => format!("another namespace, which can share it with the annotation {SHARED_WITH}"),
        };
        let message = format!("the rules for {host} have no effect: it belongs to {reason}");
        Some(Problem::new("HostnameConflict", message))
    }

    /// Why some hosts of the Ingress are not claimed or not shared, if so.
    pub fn excess(&self, ingress: &Ingress) -> Option<Problem> {
        self.over_budget.contains(&(ingress.namespace(), "Ingress", ingress.name())).then(|| {
            let message = format!("some hosts are not claimed or not shared: {}", HostError::OverBudget);
            Problem::new("BudgetExceeded", message)
        })
    }

    pub fn is_tenant(&self, namespace: &str) -> bool {
        self.domains.is_tenant(namespace)
    }

    /// Makes the listener keep tenants to their domains. Other namespaces may use any name on it.
    pub fn confine_tenants(&self, listener: &mut Listener) {
        if self.domains.has_tenants() && listener.protocol.has_hostnames() {
            listener.host_rules.domains = self.domains.clone();
        }
    }

    /// Makes the listener enforce these owners.
    pub fn protect(&self, listener: &mut Listener) {
        let owner = |(hostname, claim): (&&str, &Claim<'_>)| HostOwner {
            hostname: (*hostname).to_owned(),
            namespaces: (!self.is_shared(claim, EVERYBODY)).then(|| vec![claim.namespace.to_owned()]),
            share_lists: claim.share_lists.iter().copied().collect(),
            sharing_owner: self.is_shared(claim, EVERYBODY).then(|| claim.namespace.to_owned()),
        };
        // A granted domain needs an entry, because another namespace's wildcard may cover it.
        let granted = self.domains.granted().filter(|(domain, _)| self.claim(domain).is_none());
        let granted = granted.map(|(domain, namespace)| HostOwner {
            hostname: domain.clone(),
            namespaces: Some(vec![namespace.clone()]),
            ..HostOwner::default()
        });
        listener.host_owners = self.claims.iter().map(owner).chain(granted).collect();
        let list = |names: &BTreeSet<&str>| names.iter().map(|name| (*name).to_owned()).collect();
        let share_lists = self.share_lists.iter().map(list).collect();
        listener.host_rules =
            HostRules { has_spelled_owners: true, share_lists, domains: self.domains.clone() };
    }
}

/// The wildcard that covers `host`, or is equal to it.
fn wildcard_of(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.')?.1))
}
