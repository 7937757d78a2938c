//! Excludes cordoned nodes, unless the pod tolerates them.

use k8s_openapi::api::core::v1::Taint;

use super::taint_toleration::tolerates;
use crate::{
    PodInfo,
    framework::{ClusterView, Filter, FilterResult, NodeFilter},
};

pub struct NodeUnschedulable;

impl Filter for NodeUnschedulable {
    fn prepare<'a>(&self, pod: &'a PodInfo, _cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        let cordoned = Taint {
            key: "node.kubernetes.io/unschedulable".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        if tolerates(pod.tolerations(), &cordoned) {
            return None;
        }
        Some(Box::new(|node| FilterResult::fits_if(!node.is_unschedulable, "node(s) were unschedulable")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod, rejection};
    use super::*;
    use serde_json::json;

    #[test]
    fn only_pods_with_a_toleration_fit_a_cordoned_node() {
        let cordoned = node(json!({"metadata": {"name": "a"}, "spec": {"unschedulable": true}}));
        let plain = pod(json!({"containers": []}));
        assert_eq!(rejection(&NodeUnschedulable, &plain, &cordoned), "node(s) were unschedulable");
        assert_eq!(rejection(&NodeUnschedulable, &plain, &node(json!({"metadata": {"name": "a"}}))), "");
        let tolerant = pod(json!({"containers": [], "tolerations": [
            {"key": "node.kubernetes.io/unschedulable", "operator": "Exists", "effect": "NoSchedule"}]}));
        assert_eq!(rejection(&NodeUnschedulable, &tolerant, &cordoned), "");
    }
}
