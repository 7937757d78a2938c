//! Counts the usage of a namespace's ResourceQuotas, for admission and for the quota controller.

mod object_bytes;
pub mod usage;

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota, ResourceQuotaStatus, Service},
    apimachinery::pkg::api::resource::Quantity as ApiQuantity,
    jiff::Timestamp,
};
use naru_model::{pod::Resources, quantity::Quantity};
use naru_store::{Entry, Scope, Snapshot};

pub use self::object_bytes::ObjectBytes;
use crate::AnyObject;

/// The resource under which quotas are stored.
pub const QUOTAS: &str = "resourcequotas";
/// The quota entry for the key-value store, which enforces it and reports its usage.
pub const KEY_VALUE_BYTES: &str = "naru.dev/key-value-bytes";
/// The quota entry for the data store, which enforces it and reports its usage.
pub const DATA_BYTES: &str = "naru.dev/data-bytes";
/// The quota entry for objects of all kinds. Admission enforces it, and the leader reports its usage.
pub const OBJECT_BYTES: &str = "naru.dev/object-bytes";

/// The smallest limit in bytes that a ResourceQuota of the namespace has for `resource`.
pub fn namespace_quota(objects: &Snapshot, namespace: &str, resource: &str) -> Option<u64> {
    let quotas = objects.list::<ResourceQuota>(&Scope::namespace(QUOTAS, namespace));
    let limits = quotas.iter().filter_map(|limits| hard(limits).remove(resource));
    limits.map(|limit| limit.value().max(0) as u64).min()
}

/// The status of a ResourceQuota whose current usage is `used`.
pub fn status(quota: &ResourceQuota, used: &Resources) -> ResourceQuotaStatus {
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.clone());
    let known = |name: &String| hard.as_ref().is_some_and(|hard| hard.contains_key(name));
    let used = used.iter().filter(|(name, _)| known(name));
    let used = used.map(|(name, amount)| (name.clone(), ApiQuantity::from(*amount))).collect();
    ResourceQuotaStatus { hard, used: Some(used) }
}

pub fn hard(quota: &ResourceQuota) -> Resources {
    parsed(quota.spec.as_ref().and_then(|spec| spec.hard.as_ref()))
}

pub fn used(quota: &ResourceQuota) -> Resources {
    parsed(quota.status.as_ref().and_then(|status| status.used.as_ref()))
}

fn parsed(amounts: Option<&BTreeMap<String, ApiQuantity>>) -> Resources {
    let amounts = amounts.into_iter().flatten();
    amounts.filter_map(|(name, amount)| Some((name.clone(), Quantity::try_from(amount).ok()?))).collect()
}

/// Recomputes the usage of every resource that the quota limits. `entries` returns the objects of a resource in the
/// quota's namespace.
pub fn recount(
    quota: &ResourceQuota,
    now: Timestamp,
    mut entries: impl FnMut(&str) -> Vec<Arc<Entry>>,
) -> Resources {
    let mut used: Resources = hard(quota).into_keys().map(|name| (name, Quantity::ZERO)).collect();
    for name in [KEY_VALUE_BYTES, DATA_BYTES, OBJECT_BYTES] {
        if let Some(bytes) = used.get_mut(name) {
            *bytes = self::used(quota).remove(name).unwrap_or_default();
        }
    }
    let mut by_resource: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for name in used.keys() {
        if let Some(resource) = usage::resource_using(name) {
            by_resource.entry(resource.to_owned()).or_default().push(name.clone());
        }
    }
    let is_scoped =
        quota.spec.as_ref().is_some_and(|spec| spec.scopes.is_some() || spec.scope_selector.is_some());
    for (resource, names) in by_resource {
        let entries = entries(&resource);
        if !matches!(resource.as_str(), usage::PODS | usage::SERVICES | usage::CLAIMS) {
            let count = if is_scoped { 0 } else { entries.len() as i64 };
            for name in names {
                used.insert(name, Quantity::from_units(count, naru_model::quantity::Format::DecimalSi));
            }
            continue;
        }
        for entry in entries {
            let Some(object) = decoded(&resource, &entry) else { continue };
            if !usage::is_in_scope(quota, &*object) {
                continue;
            }
            let mut amounts = usage::measure(&resource, &*object, now);
            for name in &names {
                *used.entry(name.clone()).or_default() += amounts.remove(name).unwrap_or_default();
            }
        }
    }
    used
}

fn decoded(resource: &str, entry: &Entry) -> Option<Arc<dyn AnyObject>> {
    match resource {
        usage::PODS => entry.typed::<Pod>().ok().map(|object| object as Arc<dyn AnyObject>),
        usage::SERVICES => entry.typed::<Service>().ok().map(|object| object as Arc<dyn AnyObject>),
        _ => entry.typed::<PersistentVolumeClaim>().ok().map(|object| object as Arc<dyn AnyObject>),
    }
}
