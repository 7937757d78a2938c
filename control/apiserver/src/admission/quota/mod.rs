//! ResourceQuota: limits what a namespace uses in total.
//!
//! **Invariant:** a write that uses a quota updates the quota's `status.used` in the same transaction. The
//! transaction only succeeds if the quota is still as it was read, or as the write before it leaves it. So
//! concurrent writers cannot exceed a quota, and a failed write uses nothing. Deletions are accounted for by
//! the quota controller, with [`recount`]. `turns` lets writers of one namespace share a flush to disk
//! nevertheless.

mod object_bytes; // The budget for objects of all kinds.
mod turns; // Lets writers share a flush.

use std::sync::Arc;

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota, Service},
    jiff::Timestamp,
};
use naru_apimachinery::{
    AnyObject,
    quota::{QUOTAS, hard, recount, status, usage, used as in_use},
};
use naru_model::{ApiError, pod::Resources};
use naru_store::{Change, Draft, Entry, Key, Op, Precondition, Scope, Snapshot};

pub use object_bytes::ObjectBudgets;
use turns::PendingQuota;
pub use turns::{QuotaQueues, QuotaTurn};

use crate::registry::ApiCall;

fn is_rationed(view: &Snapshot, call: &ApiCall<'_>) -> bool {
    call.served.info.namespaced
        && view.holds(QUOTAS)
        && view.range(&Scope::namespace(QUOTAS, call.namespace), None).next().is_some()
}

/// The ResourceQuota updates that are written in the same transaction as an object.
#[derive(Default)]
pub struct Charges<'a> {
    pub ops: Vec<Op>,
    /// The quotas' state after these updates, for the next writer to build on.
    pub leaves: Vec<(Key, PendingQuota)>,
    /// The namespace's write lock, held until the updates are proposed.
    pub turn: Option<QuotaTurn<'a>>,
}

impl<'a> Charges<'a> {
    /// Keeps the namespace's write lock only if a quota changes; otherwise other writers need not wait.
    pub fn in_turn(self, turn: Option<QuotaTurn<'a>>) -> Self {
        Self { turn: turn.filter(|_| !self.leaves.is_empty()), ..self }
    }
}

/// The updates of the namespace's quotas that must be written together with `new`, which replaces `old` in an update.
/// With `turn`, they build on writes that are still in flight.
pub fn charge(
    view: &Snapshot,
    turn: Option<&QuotaTurn<'_>>,
    call: &ApiCall<'_>,
    new: &dyn AnyObject,
    old: Option<&dyn AnyObject>,
    now: Timestamp,
) -> Result<Charges<'static>, ApiError> {
    let mut charges = Charges::default();
    if !is_rationed(view, call) || old.is_some_and(|old| !may_grow(new) || has_same_pod_spec(new, old)) {
        return Ok(charges);
    }
    let resource = &*call.served.storage;
    let mut requested = usage::measure(resource, new, now);
    if let Some(old) = old {
        let before = usage::measure(resource, old, now);
        for (name, quantity) in &mut requested {
            *quantity -= before.get(name).copied().unwrap_or_default();
        }
    }
    requested.retain(|_, quantity| !quantity.is_zero() && !quantity.is_negative());
    if requested.is_empty() {
        return Ok(charges);
    }
    for entry in view.range(&Scope::namespace(QUOTAS, call.namespace), None) {
        let pending = turn.and_then(|turn| turn.pending_quota(&entry.key));
        let stored;
        let (quota, precondition) = match pending {
            Some(pending) => (&pending.quota, Precondition::Like(pending.draft)),
            None => {
                let Ok(typed) = entry.typed::<ResourceQuota>() else { continue };
                stored = typed;
                (&*stored, Precondition::At(entry.revision))
            }
        };
        let charged = charged(view, resource, quota, new, &requested, old.is_none(), now);
        let charged = charged.map_err(|message| ApiError::Refused {
            resource: call.served.qualified.clone(),
            name: new.name().into(),
            message,
            causes: Vec::new(),
        })?;
        if let Some(charged) = charged {
            let mut draft = Draft::new(&charged).map_err(|error| ApiError::Internal(error.to_string()))?;
            // The server's own update must not change who owns the quota's fields.
            if let Some(managers) = entry.managed_fields() {
                draft = draft.with_managed_fields(managers);
            }
            charges.leaves.push((entry.key.clone(), PendingQuota::new(charged, &draft)));
            charges.ops.push(Op { key: entry.key.clone(), precondition, change: Change::Put(draft) });
        }
    }
    Ok(charges)
}

/// Whether an update of this kind of object can increase its usage.
pub fn may_grow(object: &dyn AnyObject) -> bool {
    object.get::<Pod>().is_some()
        || object.get::<Service>().is_some()
        || object.get::<PersistentVolumeClaim>().is_some()
}

/// A node's report of a pod's resources is never refused. The quota controller counts it.
fn has_same_pod_spec(new: &dyn AnyObject, old: &dyn AnyObject) -> bool {
    new.get::<Pod>().zip(old.get::<Pod>()).is_some_and(|(new, old)| new.spec == old.spec)
}

/// The quota with `requested` added to its usage; `None` if that does not change it.
fn charged(
    view: &Snapshot,
    resource: &str,
    quota: &ResourceQuota,
    object: &dyn AnyObject,
    requested: &Resources,
    is_new: bool,
    now: Timestamp,
) -> Result<Option<ResourceQuota>, String> {
    let hard = hard(quota);
    let is_about = hard.keys().any(|name| usage::uses(resource, name)) && usage::is_in_scope(quota, object);
    if !is_about {
        return Ok(None);
    }
    let name = quota.metadata.name.as_deref().unwrap_or_default();
    let missing =
        object.get::<Pod>().filter(|_| is_new).and_then(|pod| usage::missing_resources(hard.keys(), pod));
    if let Some(missing) = missing {
        return Err(format!("failed quota: {name}: must specify {missing}"));
    }
    let mut used = in_use(quota);
    if hard.keys().any(|name| !used.contains_key(name)) {
        // The quota is new or limits more than before, and its controller has not counted yet.
        used = recount(quota, now, |resource| entries(view, quota, resource));
    }
    let mut exceeded = Vec::new();
    let before = used.clone();
    for (name, amount) in requested.iter().filter(|(name, _)| hard.contains_key(*name)) {
        let total = used.entry(name.clone()).or_default();
        *total += *amount;
        if *total > hard[name] {
            exceeded.push(name);
        }
    }
    if !exceeded.is_empty() {
        let describe = |amounts: &Resources| {
            let amount = |name: &str| amounts.get(name).copied().unwrap_or_default();
            let texts = exceeded.iter().map(|name| format!("{name}={}", amount(name)));
            texts.collect::<Vec<_>>().join(",")
        };
        return Err(format!(
            "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
            describe(requested),
            describe(&before),
            describe(&hard)
        ));
    }
    if used == in_use(quota) {
        return Ok(None);
    }
    Ok(Some(ResourceQuota { status: Some(status(quota, &used)), ..quota.clone() }))
}

fn entries(view: &Snapshot, quota: &ResourceQuota, resource: &str) -> Vec<Arc<Entry>> {
    let namespace = quota.metadata.namespace.as_deref().unwrap_or_default();
    view.range(&Scope::namespace(resource, namespace), None).collect()
}
