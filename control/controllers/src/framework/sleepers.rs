//! The cache's view of workloads that sleep while idle, and of the Services that select workloads.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::{api::core::v1::Service, jiff::Timestamp};
use naru_apimachinery::Served;
use naru_model::{
    selector::{Operator, Requirement, Selector},
    sleep::{AWAKE_UNTIL, IDLE_TIMEOUT, idle_timeout},
};
use naru_store::{Entry, Key};
use serde::Deserialize;

use super::controller_of;

/// A workload annotated to scale to zero when idle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sleeper {
    pub key: Key,
    /// The time without requests after which the workload is scaled to zero.
    pub idle_timeout: Duration,
    /// The time until which a client keeps the workload awake.
    pub awake_until: Option<Timestamp>,
    /// The labels of its pods, known even while it is scaled to zero.
    pub pod_labels: BTreeMap<String, String>,
}

/// The fields that most kinds of workloads have in common.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Workload {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    template: Template,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Template {
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

impl Sleeper {
    /// `None` for workloads that do not scale to zero, and for a Deployment's ReplicaSets, which inherit its
    /// annotations.
    pub fn of(entry: &Entry, served: &Served) -> Option<Self> {
        let text = std::str::from_utf8(&entry.json).ok()?;
        let is_part = entry.key.resource() == "replicasets.apps" && controller_of(&entry.meta).is_some();
        if !text.contains(IDLE_TIMEOUT) || is_part {
            return None;
        }
        let workload: Workload = serde_json::from_str(text).ok()?;
        let idle_timeout = idle_timeout(&workload.metadata.annotations)?;
        let awake_until = workload.metadata.annotations.get(AWAKE_UNTIL).and_then(|time| time.parse().ok());
        let mut pod_labels = workload.spec.template.metadata.labels;
        if pod_labels.is_empty() {
            pod_labels = selected_labels(entry, served).unwrap_or_default();
        }
        Some(Self { key: entry.key.clone(), idle_timeout, awake_until, pod_labels })
    }

    /// Whether the Service selects the workload's pods.
    pub fn is_behind(&self, service: &Service) -> bool {
        selects(service, &self.pod_labels)
    }
}

/// Whether the Service selects the pods of this workload. The workload need not be one that sleeps, and may have no
/// pods now.
pub fn leads_to_pods_of(service: &Service, workload: &Entry, served: &Served) -> bool {
    let Ok(known) = workload.brief::<Workload>() else { return false };
    let pod_labels = &known.spec.template.metadata.labels;
    if pod_labels.is_empty() {
        selected_labels(workload, served).is_some_and(|labels| selects(service, &labels))
    } else {
        selects(service, pod_labels)
    }
}

/// Whether the Service selects pods with these labels. One without a selector selects none.
pub fn selects(service: &Service, pod_labels: &BTreeMap<String, String>) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|selector| {
        !selector.is_empty() && selector.iter().all(|(label, value)| pod_labels.get(label) == Some(value))
    })
}

/// The pod labels in the selector of the workload's scale subresource.
fn selected_labels(entry: &Entry, served: &Served) -> Option<BTreeMap<String, String>> {
    let scale = served.kind.scale(&*served.kind.load(entry).ok()?)?;
    let selector = Selector::parse(&scale.selector).ok()?;
    let label = |requirement: &Requirement| match (requirement.operator(), requirement.values()) {
        (Operator::Equals | Operator::DoubleEquals | Operator::In, [value]) => {
            Some((requirement.key().to_owned(), value.clone()))
        }
        _ => None,
    };
    Some(selector.requirements().iter().filter_map(label).collect())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{
        apps::v1::{Deployment, ReplicaSet},
        core::v1::ReplicationController,
    };
    use naru_model::Object;
    use serde_json::{Value, json};

    use super::*;
    use crate::{framework::key_of, testing::SimulatedCluster};

    /// Checks the pod labels of an annotated workload that another object controls; `None` if it does not scale to
    /// zero.
    #[track_caller]
    fn check<T: Object>(spec: Value, expected: Option<&str>) {
        let owner =
            json!({ "apiVersion": "a/v1", "kind": "App", "name": "a", "uid": "1", "controller": true });
        let metadata = json!({
            "name": "web", "namespace": "default", "annotations": { IDLE_TIMEOUT: "30s" }, "ownerReferences": [owner],
        });
        let mut cluster = SimulatedCluster::default();
        let workload = json!({ "metadata": metadata, "spec": spec });
        cluster.add::<T>(serde_json::from_value(workload).unwrap());
        let sleeper = cluster.cache.sleeper(&key_of::<T>("default", "web"));
        assert_eq!(sleeper.map(|sleeper| sleeper.pod_labels["app"].as_str()), expected);
    }

    #[test]
    fn all_workloads_sleep_except_replica_sets_of_others() {
        let template = json!({ "metadata": { "labels": { "app": "web" } } });
        let spec = json!({ "selector": { "matchLabels": { "app": "web" } }, "template": template });
        check::<Deployment>(spec.clone(), Some("web"));
        check::<ReplicaSet>(spec, None);
        // Without a template, the labels are those of the scale.
        check::<ReplicationController>(json!({ "selector": { "app": "scaled" } }), Some("scaled"));
    }
}
