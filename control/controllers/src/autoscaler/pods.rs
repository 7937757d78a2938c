//! The pods of a target: their requests, and whether their metric values can be used.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::core::v1::{Pod, ResourceRequirements},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::{SignedDuration, Timestamp},
};
use naru_model::{
    quantity::Quantity,
    selector::{Operator, Selector},
};
use naru_store::Entry;
use serde::Deserialize;

use crate::framework::{Cache, Member};

/// The period after a pod starts during which its CPU usage may be due to start-up rather than load.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_mins(5);
/// A pod that became unready within this time of starting counts as never having been ready.
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);

pub const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// The pod fields that autoscaling needs. They are decoded on each use, not cached: all pods of all targets are read
/// every 15 seconds, and would otherwise stay in memory.
pub struct Worker {
    entry: Arc<Entry>,
    facts: Facts,
}

#[derive(Deserialize, Default)]
struct Facts {
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct Spec {
    containers: Vec<Container>,
    init_containers: Option<Vec<Container>>,
    resources: Option<ResourceRequirements>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    name: String,
    restart_policy: Option<String>,
    resources: Option<ResourceRequirements>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    phase: Option<String>,
    start_time: Option<Time>,
    conditions: Option<Vec<Condition>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
    last_transition_time: Option<Time>,
}

/// A pod's measured usage in milli-units, with the end and length of the measurement window.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub milli: i64,
    pub end: Timestamp,
    pub length: SignedDuration,
}

/// Pods grouped into ready, unready and missing metrics. Failed and terminating pods are in no group.
pub struct Groups<'a> {
    /// Pods with a usable metric, each with its value.
    pub ready: Vec<(&'a str, i64)>,
    /// Pods that are still starting.
    pub unready: Vec<&'a str>,
    /// Pods with missing metrics.
    pub missing: Vec<&'a str>,
}

/// The pods in a namespace that match the selector.
pub fn selected(selector: &Selector, namespace: &str, cache: &Cache) -> Vec<Member> {
    let labels: BTreeMap<String, String> = selector
        .requirements()
        .iter()
        .filter(|requirement| matches!(requirement.operator(), Operator::Equals | Operator::DoubleEquals))
        .filter_map(|requirement| Some((requirement.key().to_owned(), requirement.values().first()?.clone())))
        .collect();
    let matches = |pod: &Member| selector.matches(pod.labels());
    if labels.is_empty() {
        return cache.pods_in(namespace).filter(matches).collect();
    }
    cache.pods_with_labels(namespace, &labels).filter(matches).collect()
}

impl Worker {
    pub fn of(pod: &Member) -> Option<Self> {
        let facts = serde_json::from_slice(&pod.entry.json).inspect_err(
            |error| tracing::error!(key = pod.entry.key.as_str(), %error, "a pod does not decode"),
        );
        Some(Self { entry: pod.entry.clone(), facts: facts.ok()? })
    }

    pub fn name(&self) -> &str {
        &self.entry.meta.name
    }

    /// Whether the pod is running and ready.
    pub fn serves(&self) -> bool {
        self.phase() == "Running" && self.readiness().is_some_and(|ready| ready.status == "True")
    }

    fn phase(&self) -> &str {
        self.facts.status.phase.as_deref().unwrap_or_default()
    }

    fn readiness(&self) -> Option<&Condition> {
        self.facts.status.conditions.iter().flatten().find(|condition| condition.kind == "Ready")
    }

    /// Whether the pod's cpu usage probably comes from starting.
    fn is_starting(&self, sample: Sample, now: Timestamp) -> bool {
        let (Some(ready), Some(Time(started))) = (self.readiness(), &self.facts.status.start_time) else {
            return true;
        };
        let changed = ready.last_transition_time.as_ref().map_or(Timestamp::MIN, |time| time.0);
        let is_unready = ready.status == "False";
        if now.duration_since(*started) < CPU_INITIALIZATION {
            is_unready || sample.end.duration_since(changed) < sample.length
        } else {
            is_unready && changed.duration_since(*started) < INITIAL_READINESS_DELAY
        }
    }

    /// The resource request of the whole pod or of one container, in milli-units.
    ///
    /// # Errors
    /// If a request is missing. The text is for the autoscaler's condition.
    fn request(&self, resource: &str, container: Option<&str>) -> Result<i64, String> {
        let spec = &self.facts.spec;
        if container.is_none() && spec.resources.as_ref().is_some_and(requests_anything) {
            let pod: Pod =
                naru_model::json::from_slice(&self.entry.json).map_err(|error| error.to_string())?;
            let requests = naru_model::pod::requests(&pod.spec.unwrap_or_default());
            let request = requests.get(resource).map(|request| request.milli_value());
            return request
                .ok_or_else(|| format!("missing pod-level request for {resource} in Pod {}", self.name()));
        }
        let sidecars = spec.init_containers.iter().flatten();
        let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
        let mut containers = spec
            .containers
            .iter()
            .chain(sidecars)
            .filter(|candidate| container.is_none_or(|name| name == candidate.name))
            .peekable();
        if let Some(container) = container
            && containers.peek().is_none()
        {
            return Err(format!("container {container} not found in Pod {}", self.name()));
        }
        let request = |container: &Container| {
            let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
            let request = requests.and_then(|requests| requests.get(resource));
            let request = request.and_then(|request| Quantity::try_from(request).ok()).ok_or_else(|| {
                format!(
                    "missing request for {resource} in container {} of Pod {}",
                    container.name,
                    self.name()
                )
            });
            request.map(Quantity::milli_value)
        };
        containers.map(request).try_fold(0_i64, |sum, request| Ok(sum.saturating_add(request?)))
    }
}

/// Whether any resource that supports pod-level requests is requested.
fn requests_anything(resources: &ResourceRequirements) -> bool {
    let mut names = resources.requests.iter().flat_map(BTreeMap::keys);
    names.any(|name| matches!(name.as_str(), "cpu" | "memory") || name.starts_with("hugepages-"))
}

/// The requests of all pods, by pod name.
///
/// # Errors
/// As [`Worker::request`].
pub fn requests(
    pods: &[Worker],
    resource: &str,
    container: Option<&str>,
) -> Result<BTreeMap<String, i64>, String> {
    pods.iter().map(|pod| Ok((pod.name().to_owned(), pod.request(resource, container)?))).collect()
}

/// Groups pods into ready, unready and missing metrics. Start-up is taken into account for CPU only.
///
/// # Errors
/// If no pod has a usable value. The text is for the autoscaler's condition.
pub fn grouped<'a>(
    pods: &'a [Worker],
    samples: &BTreeMap<String, Sample>,
    is_cpu: bool,
    now: Timestamp,
) -> Result<Groups<'a>, String> {
    if pods.is_empty() {
        return Err(NO_PODS.into());
    }
    let mut groups = Groups { ready: Vec::new(), unready: Vec::new(), missing: Vec::new() };
    for pod in pods {
        if pod.entry.meta.deletion_timestamp.is_some() || pod.phase() == "Failed" {
            continue;
        }
        match samples.get(pod.name()) {
            _ if pod.phase() == "Pending" => groups.unready.push(pod.name()),
            None => groups.missing.push(pod.name()),
            Some(sample) if is_cpu && pod.is_starting(*sample, now) => groups.unready.push(pod.name()),
            Some(sample) => groups.ready.push((pod.name(), sample.milli)),
        }
    }
    if groups.ready.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".into());
    }
    Ok(groups)
}
