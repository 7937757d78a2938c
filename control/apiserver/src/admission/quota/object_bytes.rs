//! The quota `naru.dev/object-bytes`: one budget for a namespace's objects of all kinds.
//!
//! Nearly every write changes this usage, so it is not kept in the ResourceQuota, where writers would conflict. It is the sum
//! of the stored objects and of this member's writes in flight. Writes in flight on other members can exceed the limit.

use std::sync::Arc;

use naru_apimachinery::quota::{OBJECT_BYTES, ObjectBytes, namespace_quota};
use naru_model::{ApiError, quantity::Quantity, tenant};
use naru_shares::PerNamespace;
use naru_store::{Draft, Entry, Key, Store};
use parking_lot::Mutex;

use crate::registry::ApiCall;

/// The growth that the writes in flight will cause, for each namespace.
#[derive(Default)]
pub struct ObjectBudgets(PerNamespace<Mutex<ObjectBytes>>);

/// The growth of one write, which counts until this is dropped.
pub struct ReservedBytes {
    in_flight: Arc<Mutex<ObjectBytes>>,
    growth: ObjectBytes,
}

impl ObjectBudgets {
    /// Reserves the bytes by which `draft` exceeds the `stored` object. Keep the result until the write has been applied.
    pub fn reserve(
        &self,
        store: &Store,
        call: &ApiCall<'_>,
        (key, draft): (&Key, &Draft),
        stored: Option<&Entry>,
    ) -> Result<Option<ReservedBytes>, ApiError> {
        let namespace = key.namespace();
        let Some(limit) = limit(store, namespace) else { return Ok(None) };
        let revision = stored.map_or_else(|| store.snapshot().revision(), |stored| stored.revision);
        let new = Entry::new(key.clone(), revision, draft);
        let growth = ObjectBytes::of(&new) - stored.map(ObjectBytes::of).unwrap_or_default();
        let is_finalized = call.user.is_own
            && stored.is_some_and(|stored| new.meta.finalizers.len() < stored.meta.finalizers.len());
        // A pod whose end cannot be recorded would keep its address in the API, and hold up a suspension.
        let is_pod_report = key.resource() == "pods" && stored.is_some() && is_system(call);
        // Its entry in `managedFields` can outweigh the endpoint that it removes.
        let is_pruned = call.user.is_own && call.user.name.ends_with(":stale-endpoint-controller");
        if growth.total == 0 || is_finalized || is_pod_report || is_pruned {
            return Ok(None);
        }
        let in_flight = self.0.get_or_insert_with(namespace, Mutex::default);
        // The snapshot is taken under the lock, so that it has each write that is no longer in flight.
        let (others, view) = {
            let mut bytes = in_flight.lock();
            let others = *bytes;
            *bytes = others + growth;
            (others, store.snapshot())
        };
        let reserved = ReservedBytes { in_flight, growth };
        let used = ObjectBytes::in_namespace(&view, namespace) + others;
        let bounds = [
            ("", growth.total, used.total, with_headroom(limit, call, stored.is_some())),
            // The events of a failing application must not keep its fix from being deployed.
            (" for events", growth.events, used.events, limit / 4),
        ];
        for (part, requested, used, limit) in bounds {
            if requested > 0 && used + requested > limit {
                let [requested, used, limit] =
                    [requested, used, limit].map(|bytes| Quantity::from_bytes(bytes as i64));
                return Err(ApiError::Refused {
                    resource: call.served.qualified.clone(),
                    name: key.name().into(),
                    message: format!(
                        "exceeded quota: {OBJECT_BYTES}{part}, requested: {requested}, used: {used}, limited: {limit}"
                    ),
                    causes: Vec::new(),
                });
            }
        }
        Ok(Some(reserved))
    }
}

impl Drop for ReservedBytes {
    fn drop(&mut self) {
        let mut bytes = self.in_flight.lock();
        *bytes = *bytes - self.growth;
    }
}

fn limit(store: &Store, namespace: &str) -> Option<u64> {
    let view = store.snapshot();
    let entry = view.get(&Key::new("namespaces", "", namespace))?;
    let default = tenant::is_tenant(&*entry.meta.labels).then_some(tenant::DEFAULT_OBJECT_BYTES);
    namespace_quota(&view, namespace, OBJECT_BYTES).or(default)
}

/// At a full quota, lost pods must still be replaced, and statuses reported. Users decide how large those objects are, so
/// controllers and nodes have a limit, too. It is highest for updates, so that new pods cannot block the status of others.
fn with_headroom(limit: u64, call: &ApiCall<'_>, is_update: bool) -> u64 {
    if !is_system(call) {
        return limit;
    }
    limit.saturating_add(if is_update { limit } else { limit / 2 })
}

fn is_system(call: &ApiCall<'_>) -> bool {
    call.user.is_own || call.user.node().is_some()
}
