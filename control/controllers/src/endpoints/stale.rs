//! Removes a tenant's endpoints whose pods no longer have their addresses.
//!
//! A node gives such an address to another pod, and gateways would then send the tenant's requests to a neighbour. A tenant
//! can keep the other controllers from removing it: it drops the Service's selector, or fills its quota so that their writes
//! fail. The writes here only remove endpoints, and are exempt from that quota.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{Endpoints, Namespace, ObjectReference, Pod},
    discovery::v1::EndpointSlice,
};
use naru_model::{pod::is_terminal, tenant};
use naru_store::{Entry, Key};
use serde_json::{Value, json};

use crate::framework::{Cache, Change, ClusterView, Controller, Plan, Write, decoded, key_of, resource_of};

pub struct StaleEndpoints;

impl Controller for StaleEndpoints {
    fn name(&self) -> &'static str {
        "stale-endpoint-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let key = &change.entry.key;
        if change.is::<Pod>() && is_in_tenant(key, cache) {
            for resource in [resource_of::<Endpoints>(), resource_of::<EndpointSlice>()] {
                cache.entries(&resource, Some(key.namespace())).for_each(|entry| enqueue(entry.key.clone()));
            }
        } else if (change.is::<Endpoints>() || change.is::<EndpointSlice>()) && is_in_tenant(key, cache) {
            enqueue(key.clone());
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        if let Some(entry) = view.cache.entry(key)
            && let Some(mut patch) = without_stale(entry, view.cache)
        {
            patch["metadata"] = json!({ "resourceVersion": entry.revision.0.to_string() });
            plan.then([Write::merge_patch(key.clone(), "", patch)]);
        }
        plan
    }
}

fn is_in_tenant(key: &Key, cache: &Cache) -> bool {
    let namespace = cache.entry(&key_of::<Namespace>("", key.namespace()));
    namespace.is_some_and(|namespace| tenant::is_tenant(&*namespace.meta.labels))
}

/// A merge patch for an Endpoints object or an EndpointSlice. `None` if it has no stale endpoint.
fn without_stale(entry: &Arc<Entry>, cache: &Cache) -> Option<Value> {
    if entry.key.resource() == "endpoints" {
        let old = decoded::<Endpoints>(entry)?;
        let mut subsets = old.subsets.clone()?;
        subsets.retain_mut(|subset| {
            let mut left = 0;
            for addresses in subset.addresses.iter_mut().chain(&mut subset.not_ready_addresses) {
                addresses.retain(|address| is_current(&address.ip, address.target_ref.as_ref(), cache));
                left += addresses.len();
            }
            left > 0
        });
        (Some(&subsets) != old.subsets.as_ref()).then(|| json!({ "subsets": subsets }))
    } else {
        let old = decoded::<EndpointSlice>(entry)?;
        let (current, stale): (Vec<_>, Vec<_>) = old.endpoints.iter().flatten().partition(|endpoint| {
            endpoint.addresses.iter().all(|address| is_current(address, endpoint.target_ref.as_ref(), cache))
        });
        (!stale.is_empty()).then(|| json!({ "endpoints": current }))
    }
}

/// An endpoint without a pod is an administrator's, and stays.
fn is_current(address: &str, target: Option<&ObjectReference>, cache: &Cache) -> bool {
    let Some(target) = target.filter(|target| target.kind.as_deref() == Some("Pod")) else { return true };
    let [namespace, name] = [&target.namespace, &target.name].map(|text| text.as_deref().unwrap_or_default());
    cache.get::<Pod>(namespace, name).is_some_and(|pod| {
        let mut own = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
        !is_terminal(&pod) && own.any(|own| own.ip == address)
    })
}
