//! The node features (`status.declaredFeatures`) that a pod needs. An older node does not declare them and
//! must not get such a pod.
//!
//! Not here: features that are off by default in Kubernetes 1.37, since no pod can request them.

use k8s_openapi::api::core::v1::{Container, Node, PodSpec};

use crate::pod::{is_sidecar, may_restart_all};

/// Restart rules that restart all containers of a pod.
pub const RESTART_ALL: &str = "RestartAllContainersOnContainerExits";
/// Resizing the resources of the pod as a whole.
const RESIZE_POD: &str = "InPlacePodLevelResourcesVerticalScaling";
/// Resizing init containers that are not sidecars.
const RESIZE_INIT_CONTAINERS: &str = "InPlacePodVerticalScalingInitContainers";

/// The feature that a node must declare to run the pod.
pub fn needed_to_run(spec: &PodSpec) -> Option<&'static str> {
    may_restart_all(spec).then_some(RESTART_ALL)
}

/// The features that the pod's node must declare before its spec may change from `old` to `new`.
pub fn needed_to_change(old: &PodSpec, new: &PodSpec) -> Vec<&'static str> {
    let is_resized =
        |(old, new): (&Container, &Container)| !is_sidecar(old) && old.resources != new.resources;
    let mut init_containers = old.init_containers.iter().flatten().zip(new.init_containers.iter().flatten());
    let needs = [
        (RESIZE_POD, old.resources != new.resources),
        (RESIZE_INIT_CONTAINERS, init_containers.any(is_resized)),
    ];
    needs.into_iter().filter(|(_, is_needed)| *is_needed).map(|(feature, _)| feature).collect()
}

pub fn declares(node: &Node, feature: &str) -> bool {
    let declared = node.status.as_ref().and_then(|status| status.declared_features.as_ref());
    declared.into_iter().flatten().any(|declared| declared == feature)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(value: Value) -> PodSpec {
        serde_json::from_value(value).expect("a pod spec")
    }

    #[test]
    fn only_restart_all_containers_rules_need_a_node_feature() {
        for (action, expected) in [("Restart", None), ("RestartAllContainers", Some(RESTART_ALL))] {
            let container = json!({"name": "a", "restartPolicyRules": [{"action": action}]});
            assert_eq!(needed_to_run(&spec(json!({"containers": [container]}))), expected, "{action}");
        }
    }

    #[test]
    fn some_resizes_need_a_node_feature() {
        let sized = |pod: &str, once: &str, beside: &str, main: &str| {
            let requests = |cpu: &str| json!({"requests": {"cpu": cpu}});
            spec(json!({
                "resources": requests(pod),
                "initContainers": [
                    {"name": "once", "resources": requests(once)},
                    {"name": "beside", "restartPolicy": "Always", "resources": requests(beside)},
                ],
                "containers": [{"name": "main", "resources": requests(main)}],
            }))
        };
        let old = sized("9", "1", "1", "1");
        for (new, expected) in [
            (sized("9", "1", "2", "2"), vec![]),
            (sized("8", "1", "1", "1"), vec![RESIZE_POD]),
            (sized("9", "2", "1", "1"), vec![RESIZE_INIT_CONTAINERS]),
            (sized("8", "2", "1", "1"), vec![RESIZE_POD, RESIZE_INIT_CONTAINERS]),
        ] {
            assert_eq!(needed_to_change(&old, &new), expected);
        }
    }
}
