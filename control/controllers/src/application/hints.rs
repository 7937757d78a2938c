//! Advice for pods that do not start. It follows from the cluster's objects, never from the text of an error.

use k8s_openapi::api::core::v1::{Node, Pod, PodTemplateSpec, ResourceQuota};
use naru_apimachinery::quota::{self, usage};

use super::inputs::Inputs;

/// Advice if a quota admits only pods with limits that the template lacks. Waiting does not help then.
pub fn for_refused(inputs: &Inputs<'_>, template: &PodTemplateSpec) -> Option<&'static str> {
    let mut pod = Pod { spec: template.spec.clone(), ..Pod::default() };
    let spec = pod.spec.as_mut()?;
    // The API adds these defaults before it checks quotas.
    let ranges = &inputs.context.limit_ranges;
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        let resources = container.resources.get_or_insert_default();
        let (limits, requests) =
            (resources.limits.get_or_insert_default(), resources.requests.get_or_insert_default());
        limits.extend(ranges.iter().filter_map(|range| range.default.clone()).flatten());
        requests.extend(ranges.iter().filter_map(|range| range.default_request.clone()).flatten());
        requests.extend(limits.clone());
    }
    let lacks_limits =
        inputs.cache.list::<ResourceQuota>(Some(inputs.name.namespace.as_str())).any(|quota| {
            usage::is_in_scope(&quota, &pod)
                && usage::missing_resources(quota::hard(&quota).keys(), &pod).is_some()
        });
    lacks_limits.then_some("set the limits with --cpu and --memory")
}

/// Advice for a pod without a node, if the cluster has no nodes or one that is out of service.
pub fn for_unscheduled(inputs: &Inputs<'_>) -> Option<&'static str> {
    let nodes: Vec<_> = inputs.cache.list::<Node>(None).collect();
    let mut taints = nodes.iter().filter_map(|node| node.spec.as_ref()?.taints.as_ref()).flatten();
    let is_impaired = nodes.is_empty() || taints.any(|taint| taint.key.starts_with("node.kubernetes.io/"));
    is_impaired
        .then_some("the cause may be in the cluster: its administrator can run `naru doctor` on the hosts")
}

/// Advice if the node refuses a container that must not run as root, and names no other user.
pub fn for_failed(pod: &Pod) -> Option<&'static str> {
    let spec = pod.spec.as_ref()?;
    let refused = pod.status.as_ref()?.container_statuses.iter().flatten().find(|status| {
        let reason = status.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.as_deref());
        reason == Some("CreateContainerConfigError")
    })?;
    let container = spec.containers.iter().find(|container| container.name == refused.name)?;
    let own = container.security_context.clone().unwrap_or_default();
    let shared = spec.security_context.clone().unwrap_or_default();
    let lacks_user =
        own.run_as_non_root.or(shared.run_as_non_root)? && own.run_as_user.or(shared.run_as_user).is_none();
    lacks_user.then_some("it must not run as root: pod-template-patch.spec.securityContext.runAsUser in naru.toml sets its user")
}

/// The message, followed by the hint if there is one.
pub fn append(message: String, hint: Option<&str>) -> String {
    match hint {
        Some(hint) => format!("{} ({hint})", message.trim_end_matches('.')),
        None => message,
    }
}
