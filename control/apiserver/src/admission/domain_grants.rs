//! A domain is granted to one Namespace at most. A second grant would take the sites of the first one offline.
//!
//! **Invariant:** of two concurrent grants of a domain, one fails. Each rewrites the domain's lock entry in the transaction of its
//! Namespace, on condition that the entry is still that of the snapshot that was checked. The entries hold no grants, so they need
//! no clean-up, and cannot disagree with the Namespaces.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Namespace;
use naru_apimachinery::AnyObject;
use naru_model::{ApiError, Object as _};
use naru_routing::{entrance::DOMAINS, granted_domains};
use naru_store::{Change, Draft, Key, Op, Precondition, Snapshot, Store};
use serde_json::json;

use super::{ingress::all, refused};
use crate::registry::ApiCall;

/// The internal resource of the lock entries. Clients do not see it.
const LOCKS: &str = "~domainlocks";
/// Domains share this many lock entries, so that few grants of different domains have to be repeated.
const LOCK_COUNT: u32 = 64;

/// Checks the grants that a write adds. Returns the operations that must be part of its transaction.
///
/// Grants that the Namespace has already are not checked, so one that shares a domain stays writable.
pub fn admit(
    store: &Store,
    call: &ApiCall<'_>,
    new: &dyn AnyObject,
    old: Option<&dyn AnyObject>,
) -> Result<Vec<Op>, ApiError> {
    let Some(new) = new.get::<Namespace>() else { return Ok(Vec::new()) };
    let mut added: BTreeSet<String> = granted_domains(new).collect();
    for known in old.and_then(|old| old.get::<Namespace>()).into_iter().flat_map(granted_domains) {
        added.remove(&known);
    }
    if added.is_empty() {
        return Ok(Vec::new());
    }
    let view = store.snapshot();
    for other in all::<Namespace>(&view, "namespaces").iter().filter(|other| other.name() != new.name()) {
        if let Some(domain) = granted_domains(other).find(|domain| added.contains(domain)) {
            let message = format!(
                "the domain {domain} is granted to the namespace {}: to move it, first remove it from that namespace's \
                 annotation {DOMAINS}",
                other.name()
            );
            return Err(refused(call, new.name(), message));
        }
    }
    let locks: BTreeSet<u32> = added.iter().map(|domain| lock_number(domain)).collect();
    locks.into_iter().map(|number| rewrite_lock(&view, number)).collect()
}

/// The same on all members and in all releases, which the standard library's hashes are not.
fn lock_number(domain: &str) -> u32 {
    domain.bytes().fold(0, |hash, byte| (hash * 31 + u32::from(byte)) % LOCK_COUNT)
}

fn rewrite_lock(view: &Snapshot, number: u32) -> Result<Op, ApiError> {
    let key = Key::new(LOCKS, "", &number.to_string());
    let precondition = view.get(&key).map_or(Precondition::Absent, |entry| Precondition::At(entry.revision));
    let draft = Draft::from_value(&json!({ "checkedAt": view.revision().0 }))
        .map_err(|error| ApiError::Internal(error.to_string()))?;
    Ok(Op { key, precondition, change: Change::Put(draft) })
}
