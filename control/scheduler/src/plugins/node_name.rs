//! Excludes all nodes but the one in the pod's `spec.nodeName`.
//!
//! Pods with `spec.nodeName` are already bound and never queued. The rule is for other callers, which check whether a
//! pod may run on a given node.

use crate::{
    PodInfo,
    framework::{ClusterView, Filter, FilterResult, NodeFilter},
};

pub struct NodeName;

impl Filter for NodeName {
    fn prepare<'a>(&self, pod: &'a PodInfo, _cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        let wanted = naru_model::pod::node_name(&pod.pod)?;
        Some(Box::new(move |node| {
            FilterResult::fits_if(&*node.name == wanted, "node(s) didn't match the requested node name")
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod, rejection};
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_named_node_fits() {
        let named = pod(json!({"containers": [], "nodeName": "a"}));
        assert_eq!(rejection(&NodeName, &named, &node(json!({"metadata": {"name": "a"}}))), "");
        let other = node(json!({"metadata": {"name": "b"}}));
        assert_eq!(rejection(&NodeName, &named, &other), "node(s) didn't match the requested node name");
        assert_eq!(rejection(&NodeName, &pod(json!({"containers": []})), &other), "");
    }
}
