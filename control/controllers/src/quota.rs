//! Counts the usage of each ResourceQuota from the existing objects.
//!
//! Requests that create objects increase `status.used` themselves. This controller finds what was freed.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use naru_apimachinery::quota;
use naru_model::{
    Object,
    pod::{Resources, charged},
};
use naru_store::{Entry, Key};
use serde_json::{Map, Value, json};

use super::framework::{Cache, Change, ClusterView, Plan, Reconciler, Write, brief, decoded, key_of};

/// The shortest time between two counts. Each count reads all pods of the namespace, and a thousand of them may
/// terminate at once.
const PACE: Duration = Duration::from_millis(100);
/// The interval for counting without any change, because pods that should have terminated by now no longer count.
const RECOUNT: Duration = Duration::from_mins(5);

pub struct ResourceQuotas;

impl Reconciler for ResourceQuotas {
    type Object = ResourceQuota;

    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let namespace = change.entry.key.namespace();
        let mut quotas = cache.entries("resourcequotas", Some(namespace)).peekable();
        if quotas.peek().is_some() && may_change_usage(change) {
            quotas.for_each(|quota| enqueue(quota.key.clone()));
        }
    }

    fn reconcile(&self, quota: &ResourceQuota, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        plan.requeue_after(RECOUNT);
        let namespace = quota.namespace();
        let used = quota::recount(quota, view.now, |resource| {
            view.cache.entries(resource, Some(namespace)).cloned().collect()
        });
        let status = quota::status(quota, &used);
        let is_known = quota.status.as_ref().is_some_and(|old| old.hard == status.hard);
        if is_known && quota::used(quota) == used {
            return plan;
        }
        // A merge patch keeps missing fields, so resources that are no longer limited must be set to null.
        let mut patch = json!({ "status": status });
        for part in ["hard", "used"] {
            let old = quota.status.as_ref().and_then(|status| match part {
                "hard" => status.hard.as_ref(),
                _ => status.used.as_ref(),
            });
            let amounts =
                patch["status"].as_object_mut().map(|status| status.entry(part).or_insert(json!({})));
            if let Some(amounts) = amounts.and_then(Value::as_object_mut) {
                forget(amounts, old.into_iter().flat_map(|old| old.keys()));
            }
        }
        // Fails if a request was counted in the meantime. The next reconcile then counts again.
        patch["metadata"] = json!({ "resourceVersion": quota.metadata.resource_version });
        plan.then([Write::merge_patch(key_of::<ResourceQuota>(namespace, quota.name()), "status", patch)]);
        plan
    }

    fn pace(&self) -> Duration {
        PACE
    }
}

fn forget<'a>(amounts: &mut Map<String, Value>, old: impl Iterator<Item = &'a String>) {
    for name in old {
        amounts.entry(name.clone()).or_insert(Value::Null);
    }
}

/// Whether the change may free some usage, or move it to a quota with other scopes.
fn may_change_usage(change: &Change<'_>) -> bool {
    if change.is_deleted {
        return true;
    }
    let Some(previous) = change.previous else { return false };
    if change.is::<Pod>() {
        let has_finished = |entry| brief(entry).is_some_and(|pod| pod.is_terminal);
        // After a resize, it is the status that frees resources.
        let may_be_resized = change.entry.meta.generation != Some(1);
        return (has_finished(change.entry) && !has_finished(previous))
            || (may_be_resized && counted_fields(change.entry) != counted_fields(previous));
    }
    matches!(change.entry.key.resource(), quota::usage::SERVICES | quota::usage::CLAIMS)
}

/// The fields of a pod that can change, and on which its usage or its scopes depend.
fn counted_fields(pod: &Arc<Entry>) -> Option<(Resources, Resources, bool)> {
    let pod = decoded::<Pod>(pod)?;
    let spec = pod.spec.as_ref()?;
    let (requests, limits) = charged(&pod);
    Some((requests, limits, spec.active_deadline_seconds.is_some()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::ContainerStatus;

    use super::*;
    use crate::{
        framework::Typed,
        testing::{SimulatedCluster, named, pod},
    };

    fn quota(hard: Value) -> ResourceQuota {
        let spec = serde_json::from_value(json!({ "hard": hard })).expect("a spec");
        ResourceQuota { metadata: named("all"), spec: Some(spec), status: None }
    }

    fn used(cluster: &SimulatedCluster) -> BTreeMap<String, String> {
        let quota = cluster.get::<ResourceQuota>("default", "all");
        let used = quota.status.as_ref().and_then(|status| status.used.clone()).unwrap_or_default();
        used.into_iter().map(|(name, amount)| (name, amount.0)).collect()
    }

    fn expected(amounts: &[(&str, &str)]) -> BTreeMap<String, String> {
        amounts.iter().map(|(name, amount)| ((*name).to_owned(), (*amount).to_owned())).collect()
    }

    #[test]
    fn quota_usage_counts_existing_objects_and_drops_deleted_ones() {
        let mut cluster = SimulatedCluster::default();
        let controller = Typed(ResourceQuotas);
        let key = key_of::<ResourceQuota>("default", "all");
        cluster
            .add(quota(json!({ "pods": "3", "count/pods": "3", "count/leases.coordination.k8s.io": "1" })));
        for name in ["a", "b"] {
            cluster.add(pod(name, "web"));
        }
        cluster.reconcile(&controller, &key);
        let leases = "count/leases.coordination.k8s.io";
        assert_eq!(used(&cluster), expected(&[("pods", "2"), ("count/pods", "2"), (leases, "0")]));
        cluster.report::<Pod>("default", "a", |pod| {
            pod.status.get_or_insert_default().phase = Some("Succeeded".into());
        });
        cluster.reconcile(&controller, &key);
        assert_eq!(used(&cluster), expected(&[("pods", "1"), ("count/pods", "2"), (leases, "0")]));
        cluster.edit::<ResourceQuota>("default", "all", |all| {
            *all = ResourceQuota {
                status: all.status.clone(),
                metadata: all.metadata.clone(),
                ..quota(json!({ "pods": "3" }))
            }
        });
        cluster.delete(&key_of::<Pod>("default", "b"), &Default::default());
        cluster.reconcile(&controller, &key);
        assert_eq!(used(&cluster), expected(&[("pods", "0")]));
        assert!(
            cluster.plan(&controller, &key).writes().next().is_none(),
            "nothing changes without a reason"
        );
    }

    #[test]
    fn a_pod_that_shrinks_counts_in_full_until_its_node_reports_it() {
        let size = |cpu: &str| {
            serde_json::from_value(json!({ "requests": { "cpu": cpu }, "limits": { "cpu": cpu } })).ok()
        };
        let report = |cluster: &mut SimulatedCluster, cpu: &str| {
            cluster.report::<Pod>("default", "a", |pod| {
                let name = pod.spec.as_ref().unwrap().containers[0].name.clone();
                let status = ContainerStatus { name, resources: size(cpu), ..Default::default() };
                pod.status.get_or_insert_default().container_statuses = Some(vec![status]);
            });
        };
        let mut cluster = SimulatedCluster::default();
        cluster.add(quota(json!({ "cpu": "2", "limits.cpu": "2" })));
        cluster.add(pod("a", "web"));
        cluster.edit::<Pod>("default", "a", |pod| {
            pod.spec.as_mut().unwrap().containers[0].resources = size("200m");
        });
        let key = key_of::<Pod>("default", "a");
        for cpu in ["1500m", "200m"] {
            let previous = cluster.cache.entry(&key).cloned();
            report(&mut cluster, cpu);
            let entry = cluster.cache.entry(&key).unwrap();
            assert!(may_change_usage(&Change { entry, previous: previous.as_ref(), is_deleted: false }));
            cluster.reconcile(&Typed(ResourceQuotas), &key_of::<ResourceQuota>("default", "all"));
            assert_eq!(used(&cluster), expected(&[("cpu", cpu), ("limits.cpu", cpu)]));
        }
    }

    #[test]
    fn a_resize_or_a_new_scope_of_a_pod_triggers_a_count() {
        let resized = json!([{"name": "main", "image": "hello", "resources": {"requests": {"cpu": "200m"}}}]);
        for (spec, is_counted) in [
            (json!({"containers": resized}), true),
            (json!({"activeDeadlineSeconds": 60}), true),
            (json!({"nodeName": "amber"}), false),
        ] {
            let mut cluster = SimulatedCluster::default();
            cluster.add(quota(json!({ "cpu": "2" })));
            let mut changed = json!(*cluster.add(pod("a", "web")));
            json_patch::merge(&mut changed["spec"], &spec);
            let key = key_of::<Pod>("default", "a");
            let previous = cluster.cache.entry(&key).cloned();
            cluster.edit::<Pod>("default", "a", |pod| *pod = serde_json::from_value(changed).expect("a pod"));
            let entry = cluster.cache.entry(&key).expect("the pod");
            let change = Change { entry, previous: previous.as_ref(), is_deleted: false };
            let mut keys = Vec::new();
            ResourceQuotas.concerns(&change, &cluster.cache, &mut |key| keys.push(key));
            assert_eq!(keys.len(), usize::from(is_counted), "{spec}");
        }
    }
}
