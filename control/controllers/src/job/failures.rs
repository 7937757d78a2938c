//! `podFailurePolicy`: decides how a failed pod affects its job.

use k8s_openapi::api::{
    batch::v1::{PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule},
    core::v1::{ContainerStatus, Pod, PodStatus},
};
use naru_model::Object;

/// The effect of a failed pod on its job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureEffect {
    /// It counts as a failure.
    Counts,
    /// It does not count, and is replaced.
    Ignored,
    /// Its index has failed, regardless of the number of tries.
    FailsIndex,
    /// The whole job has failed, for this reason.
    FailsJob(String),
}

/// Applies the first rule of the pod failure policy that matches the pod.
pub fn effect_of(policy: Option<&PodFailurePolicy>, pod: &Pod) -> FailureEffect {
    let empty = PodStatus::default();
    let status = pod.status.as_ref().unwrap_or(&empty);
    let rules = policy.into_iter().flat_map(|policy| policy.rules.iter().enumerate());
    let mut matches = rules.filter_map(|(at, rule)| Some((at, rule, cause(rule, status, pod)?)));
    let Some((at, rule, cause)) = matches.next() else { return FailureEffect::Counts };
    match rule.action.as_str() {
        "Ignore" => FailureEffect::Ignored,
        "FailIndex" => FailureEffect::FailsIndex,
        "FailJob" => FailureEffect::FailsJob(format!("{cause} matching FailJob rule at index {at}")),
        _ => FailureEffect::Counts,
    }
}

/// Why the rule matches; `None` if it does not.
fn cause(rule: &PodFailurePolicyRule, status: &PodStatus, pod: &Pod) -> Option<String> {
    let name = format!("{}/{}", pod.namespace(), pod.name());
    if let Some(wanted) = &rule.on_exit_codes {
        let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        let (container, code) = containers
            .filter_map(|container| Some((container, exit_code(container)?)))
            .find(|(container, code)| is_meant(wanted, container, *code))?;
        return Some(format!("Container {} for pod {name} failed with exit code {code}", container.name));
    }
    let patterns = rule.on_pod_conditions.as_ref()?;
    let condition = status.conditions.iter().flatten().find(|condition| {
        patterns.iter().any(|pattern| {
            pattern.type_ == condition.type_
                && pattern.status.as_deref().unwrap_or("True") == condition.status
        })
    })?;
    Some(format!("Pod {name} has condition {}", condition.type_))
}

fn exit_code(container: &ContainerStatus) -> Option<i32> {
    let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
    (code != 0).then_some(code)
}

fn is_meant(wanted: &PodFailurePolicyOnExitCodesRequirement, container: &ContainerStatus, code: i32) -> bool {
    let is_listed = wanted.values.contains(&code);
    wanted.container_name.as_ref().is_none_or(|name| *name == container.name)
        && match wanted.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            _ => false,
        }
}
