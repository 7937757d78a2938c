//! In-place resizes: which sizes a pod's containers are granted, and the progress of applying them.
//!
//! As in Kubernetes, there are three sizes: desired (in the spec), allocated (accepted by this node; the pod runs as if
//! its spec said that), and actual (reported by the runtime). A size that does not fit leaves the allocation unchanged
//! and is reported as `PodResizePending`; a difference between allocated and actual is `PodResizeInProgress`. Pure.
//!
//! Specification: <https://kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources/>

use std::collections::BTreeMap;

use k8s_cri::v1 as cri;
use k8s_openapi::{
    api::core::v1::{Container, PodCondition, PodStatus, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity as ApiQuantity,
};
use naru_model::{amounts::Amounts, pod::requests, quantity::Quantity};
use serde::Serialize;

use super::{
    container_statuses,
    pod_view::PodView,
    resources::{Allocatable, PERIOD_MICROS, SHARES_PER_CPU, cri_resources},
};

/// The condition types for a resize that is pending or in progress. They are removed when it completes.
pub const CONDITIONS: [&str; 2] = [PENDING, IN_PROGRESS];
const PENDING: &str = "PodResizePending";
const IN_PROGRESS: &str = "PodResizeInProgress";

/// Why a pod's requested sizes are not granted now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    pub reason: ResizeError,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResizeError {
    /// The sizes can never fit on this node.
    Infeasible,
    /// The sizes do not fit beside the node's current pods.
    Deferred,
}

impl ResizeError {
    /// The reason of the condition.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Infeasible => "Infeasible",
            Self::Deferred => "Deferred",
        }
    }

    /// The reason of the event.
    pub fn event(self) -> &'static str {
        match self {
            Self::Infeasible => "ResizeInfeasible",
            Self::Deferred => "ResizeDeferred",
        }
    }
}

/// The resizes that a pod's status and events have reported, so that none is reported twice.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reported {
    /// Why a resize was rejected, and the pod generation that requested it.
    pub pending: Option<(ResizeError, i64)>,
    /// The generation whose sizes are being applied.
    pub in_progress: Option<i64>,
}

impl Reported {
    /// Reads the reported resizes from a pod's status, after a restart of the agent.
    pub fn from_status(status: Option<&PodStatus>) -> Self {
        let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        let find_condition = |kind: &str| conditions.iter().find(|condition| condition.type_ == kind);
        let generation = |condition: &PodCondition| condition.observed_generation.unwrap_or_default();
        let rejection = |condition: &PodCondition| {
            let reason = condition.reason.as_deref();
            [ResizeError::Infeasible, ResizeError::Deferred]
                .into_iter()
                .find(|error| reason == Some(error.as_str()))
        };
        Self {
            pending: find_condition(PENDING)
                .and_then(|condition| Some((rejection(condition)?, generation(condition)))),
            in_progress: find_condition(IN_PROGRESS).map(generation),
        }
    }
}

/// The message of an event about a resize, as the kubelet's: `Pod resize started: {"containers":[…],"generation":2}`.
pub fn event_message(what: &str, pod: &PodView, error: Option<&str>) -> String {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Summary<'a> {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        init_containers: Vec<Sizes<'a>>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        containers: Vec<Sizes<'a>>,
        generation: i64,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<&'a str>,
    }
    #[derive(Serialize)]
    struct Sizes<'a> {
        name: &'a str,
        resources: ResourceRequirements,
    }
    fn sizes(containers: &[Container]) -> Vec<Sizes<'_>> {
        let resources_of = |container: &Container| container.resources.clone().unwrap_or_default();
        containers
            .iter()
            .map(|container| Sizes { name: &container.name, resources: resources_of(container) })
            .collect()
    }
    let summary = Summary {
        init_containers: sizes(pod.init_containers()),
        containers: sizes(pod.containers()),
        generation: pod.generation().unwrap_or_default(),
        error,
    };
    let summary = serde_json::to_string(&summary).expect("plain data");
    format!("Pod resize {what}: {summary}")
}

/// CPU and memory limits of a container in the runtime's terms. 0 is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    cpu_shares: i64,
    cpu_quota: i64,
    memory_limit: i64,
}

impl Size {
    /// The limits in the container's spec.
    pub fn of(container: &Container) -> Self {
        Self::from_cri(&cri_resources(container.resources.as_ref()))
    }

    pub fn from_cri(resources: &cri::LinuxContainerResources) -> Self {
        Self {
            cpu_shares: resources.cpu_shares,
            cpu_quota: resources.cpu_quota,
            memory_limit: resources.memory_limit_in_bytes,
        }
    }

    pub fn to_cri(self) -> cri::LinuxContainerResources {
        cri::LinuxContainerResources {
            cpu_period: PERIOD_MICROS,
            cpu_quota: self.cpu_quota,
            cpu_shares: self.cpu_shares,
            memory_limit_in_bytes: self.memory_limit,
            ..cri::LinuxContainerResources::default()
        }
    }

    /// Whether these limits satisfy `desired`. Limits that `desired` does not set may have any value.
    pub fn gives(self, desired: Self) -> bool {
        let gives = |has: i64, desired: i64| desired == 0 || has == desired;
        gives(self.cpu_shares, desired.cpu_shares)
            && gives(self.cpu_quota, desired.cpu_quota)
            && gives(self.memory_limit, desired.memory_limit)
    }

    /// Whether resizing from these limits to `wanted` requires a container restart.
    pub fn needs_restart(self, wanted: Self, container: &Container) -> bool {
        let is_cpu_other = !self.gives(Self { memory_limit: 0, ..wanted });
        let is_memory_other = !self.gives(Self { cpu_shares: 0, cpu_quota: 0, ..wanted });
        container.resize_policy.iter().flatten().any(|policy| {
            policy.restart_policy == "RestartContainer"
                && ((policy.resource_name == "cpu" && is_cpu_other)
                    || (policy.resource_name == "memory" && is_memory_other))
        })
    }

    /// The resources for the container's status: `desired`, overwritten with the actual amounts.
    pub fn describe(self, desired: &ResourceRequirements) -> ResourceRequirements {
        let mut actual = desired.clone();
        let mut set = |is_limit: bool, name: &str, amount: Quantity| {
            let list = if is_limit { &mut actual.limits } else { &mut actual.requests };
            if !amount.is_zero() {
                list.get_or_insert_default().insert(name.into(), ApiQuantity::from(amount));
            }
        };
        set(true, "cpu", Quantity::from_milli(self.cpu_quota / (PERIOD_MICROS / 1000)));
        set(true, "memory", Quantity::from_bytes(self.memory_limit));
        set(
            false,
            "cpu",
            Quantity::from_milli((self.cpu_shares * 1000 + SHARES_PER_CPU - 1) / SHARES_PER_CPU),
        );
        actual
    }
}

/// Returns the pod as it is to run, and the reason if it does not get all sizes of `desired`. `allocated` is the pod as
/// it runs now. `used` returns the requests of the node's other pods, and is only called if they matter.
pub fn admit(
    desired: PodView,
    allocated: &PodView,
    node: Allocatable,
    used: impl FnOnce() -> Amounts,
) -> (PodView, Option<Pending>) {
    if has_same_sizes(&desired, allocated) {
        return (desired, None);
    }
    match rejection(&Amounts::new(&requests(desired.spec())), node, used) {
        None => (desired, None),
        Some(pending) => {
            let sizes = |name: &str| Some(allocated.container(name)?.0.resources.clone());
            (desired.with_sizes(sizes), Some(pending))
        }
    }
}

/// Whether two versions of a pod specify the same resources, ignoring the notation of quantities.
pub fn has_same_sizes(one: &PodView, other: &PodView) -> bool {
    let amount = |list: Option<&BTreeMap<String, ApiQuantity>>, name: &str| {
        list.and_then(|list| list.get(name)).and_then(|amount| Quantity::try_from(amount).ok())
    };
    let sizes = |container: &Container| {
        let resources = container.resources.as_ref();
        let requests = resources.and_then(|resources| resources.requests.as_ref());
        let limits = resources.and_then(|resources| resources.limits.as_ref());
        [amount(requests, "cpu"), amount(requests, "memory"), amount(limits, "cpu"), amount(limits, "memory")]
    };
    let is_same = |one: &[Container], other: &[Container]| {
        one.len() == other.len()
            && one.iter().zip(other).all(|(one, other)| {
                // The resources of most pods never change.
                one.resources == other.resources || sizes(one) == sizes(other)
            })
    };
    is_same(one.init_containers(), other.init_containers()) && is_same(one.containers(), other.containers())
}

/// `pod` with the sizes that its status reports, for an agent that has restarted.
pub fn as_reported(pod: &PodView) -> PodView {
    let reported = pod.status().map(container_statuses::by_name).unwrap_or_default();
    if reported.values().all(|status| status.resources.is_none()) {
        return pod.clone();
    }
    let size = |name: &str| {
        let status = reported.get(name)?;
        let resources = status.resources.clone()?;
        let requests = status.allocated_resources.clone().or(resources.requests);
        let is_none = resources.limits.is_none() && requests.is_none() && resources.claims.is_none();
        Some((!is_none).then_some(ResourceRequirements { requests, ..resources }))
    };
    pod.with_sizes(|name| size(name).or_else(|| Some(pod.container(name)?.0.resources.clone())))
}

fn rejection(desired: &Amounts, node: Allocatable, used: impl FnOnce() -> Amounts) -> Option<Pending> {
    let amounts = |amounts: &Amounts| [amounts.milli_cpu, amounts.memory];
    let (desired, capacity) = (amounts(desired), [node.cpu_millis, node.memory_bytes]);
    let names = ["cpu", "memory"];
    if let Some(which) = (0..2).rev().find(|which| desired[*which] > capacity[*which]) {
        let message = format!(
            "Node didn't have enough capacity: {}, requested: {}, capacity: {}",
            names[which], desired[which], capacity[which]
        );
        return Some(Pending { reason: ResizeError::Infeasible, message });
    }
    let used = amounts(&used());
    let which = (0..2).find(|which| desired[*which] > capacity[*which].saturating_sub(used[*which]))?;
    let message = format!(
        "Node didn't have enough resource: {}, requested: {}, used: {}, capacity: {}",
        names[which], desired[which], used[which], capacity[which]
    );
    Some(Pending { reason: ResizeError::Deferred, message })
}

/// Whether a status has a condition about a resize.
pub fn has_condition(status: &PodStatus) -> bool {
    status.conditions.iter().flatten().any(|condition| CONDITIONS.contains(&condition.type_.as_str()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    fn pod(cpu: &str, status: Value) -> PodView {
        let resources = json!({ "requests": { "cpu": cpu, "memory": "1Gi" }, "limits": { "memory": "1Gi" } });
        let pod = json!({
            "metadata": { "name": "p", "namespace": "ns", "uid": "u" },
            "spec": { "containers": [{ "name": "web", "image": "x", "resources": resources }] },
            "status": status,
        });
        PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap()
    }

    fn cpu(pod: &PodView) -> String {
        pod.containers()[0].resources.clone().unwrap().requests.unwrap()["cpu"].0.clone()
    }

    #[test]
    fn a_resize_is_accepted_deferred_or_infeasible_with_the_reason() {
        let node = Allocatable { cpu_millis: 4000, memory_bytes: 2 << 30, ephemeral_storage_bytes: 0 };
        let used = || Amounts { milli_cpu: 2000, ..Amounts::default() };
        let allocated = pod("1", json!({}));
        for (desired, expected, why) in [
            ("2", "2", None),
            (
                "3",
                "1",
                Some(
                    "Deferred: Node didn't have enough resource: cpu, requested: 3000, used: 2000, capacity: 4000",
                ),
            ),
            (
                "5",
                "1",
                Some("Infeasible: Node didn't have enough capacity: cpu, requested: 5000, capacity: 4000"),
            ),
        ] {
            let (run, pending) = admit(pod(desired, json!({})), &allocated, node, used);
            let said = pending.map(|pending| format!("{}: {}", pending.reason.as_str(), pending.message));
            assert_eq!((cpu(&run).as_str(), said.as_deref()), (expected, why));
        }
        // Without a change, the node's other pods are not checked.
        for same in ["1", "1000m"] {
            let (_, pending) = admit(pod(same, json!({})), &allocated, node, || unreachable!("not asked"));
            assert_eq!(pending, None);
        }
    }

    #[test]
    fn a_restarted_agent_reads_allocated_resources_from_the_pod_status() {
        let status = json!({ "containerStatuses": [{
            "name": "web", "image": "x", "imageID": "", "ready": true, "restartCount": 0,
            "allocatedResources": { "cpu": "1", "memory": "1Gi" },
            "resources": { "requests": { "cpu": "500m" }, "limits": { "memory": "1Gi" } },
        }] });
        assert_eq!(cpu(&as_reported(&pod("8", status))), "1");
        assert_eq!(cpu(&as_reported(&pod("8", json!({})))), "8");
    }

    #[test]
    fn a_restarted_agent_reads_resize_conditions_from_the_pod_status() {
        let status = json!({ "conditions": [
            { "type": "PodResizePending", "status": "True", "reason": "Deferred", "observedGeneration": 3 },
            { "type": "PodResizeInProgress", "status": "True", "observedGeneration": 2 },
        ] });
        let reported = Reported::from_status(pod("1", status).status());
        assert_eq!(reported, Reported { pending: Some((ResizeError::Deferred, 3)), in_progress: Some(2) });
        assert_eq!(Reported::from_status(pod("1", json!({})).status()), Reported::default());
    }

    #[test]
    fn the_resize_policy_decides_whether_a_container_restarts() {
        let container = |cpu: &str, memory: &str| -> Container {
            serde_json::from_value(json!({
                "name": "c", "resources": { "limits": { "cpu": cpu, "memory": memory } },
                "resizePolicy": [
                    { "resourceName": "cpu", "restartPolicy": "NotRequired" },
                    { "resourceName": "memory", "restartPolicy": "RestartContainer" },
                ],
            }))
            .unwrap()
        };
        let old = Size::of(&container("100m", "16Mi"));
        let needs = |cpu, memory| {
            let container = container(cpu, memory);
            old.needs_restart(Size::of(&container), &container)
        };
        assert!(!needs("200m", "16Mi") && needs("100m", "32Mi"));
        let desired = container("200m", "32Mi").resources.unwrap();
        let actual = serde_json::to_value(old.describe(&desired)).unwrap();
        assert_eq!(
            actual,
            json!({ "limits": { "cpu": "100m", "memory": "16Mi" }, "requests": { "cpu": "100m" } })
        );
    }
}
