//! Excludes nodes that do not declare a feature that the pod needs.

use naru_model::node_features::{declares, needed_to_run};

use crate::{
    PodInfo,
    framework::{ClusterView, Filter, FilterResult, NodeFilter},
};

pub struct NodeDeclaredFeatures;

const REFUSED: &str = "node(s) didn't match Pod's required features";

impl Filter for NodeDeclaredFeatures {
    fn prepare<'a>(&self, pod: &'a PodInfo, _cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        let feature = needed_to_run(pod.pod.spec.as_ref()?)?;
        Some(Box::new(move |node| {
            let is_declared = node.node.as_ref().is_some_and(|node| declares(node, feature));
            FilterResult::fits_if(is_declared, REFUSED)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod, rejection};
    use super::*;
    use naru_model::node_features::RESTART_ALL;
    use serde_json::{Value, json};

    #[test]
    fn a_pod_that_needs_a_feature_keeps_off_nodes_that_do_not_declare_it() {
        let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
        let picky = pod(json!({"containers": [{"name": "a", "restartPolicyRules": [rule]}]}));
        let plain = pod(json!({"containers": [{"name": "a"}]}));
        let declaring = |features: Value| {
            node(json!({"metadata": {"name": "n"}, "status": {"declaredFeatures": features}}))
        };
        for (features, expected) in
            [(json!(null), REFUSED), (json!(["Other"]), REFUSED), (json!(["Other", RESTART_ALL]), "")]
        {
            let node = declaring(features);
            assert_eq!(rejection(&NodeDeclaredFeatures, &picky, &node), expected);
            assert_eq!(rejection(&NodeDeclaredFeatures, &plain, &node), "");
        }
    }
}
