//! `nodeSelector` and `nodeAffinity`: excludes nodes that do not match, and prefers those that the pod
//! prefers.

use k8s_openapi::api::core::v1::NodeAffinity as Affinity;
use naru_model::node_affinity::{has_node_requirements, is_met, matches};

use crate::{
    PodInfo,
    framework::{ClusterView, Filter, FilterResult, NodeFilter, NodeScore, Scale, Score},
};

pub struct NodeAffinity;

const REFUSED: &str = "node(s) didn't match Pod's node affinity/selector";

impl Filter for NodeAffinity {
    fn prepare<'a>(&self, pod: &'a PodInfo, _cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        let spec = pod.pod.spec.as_ref().filter(|spec| has_node_requirements(spec))?;
        Some(Box::new(move |node| FilterResult::fits_if(is_met(spec, &node.name, node.labels()), REFUSED)))
    }
}

/// Score: the sum of the weights of the preferred terms that match the node.
impl Score for NodeAffinity {
    fn weight(&self) -> i64 {
        2
    }

    fn scale(&self) -> Scale {
        Scale::MoreIsBetter
    }

    fn prepare<'a>(&self, pod: &'a PodInfo, _cluster: ClusterView<'a>) -> Option<NodeScore<'a>> {
        let preferences = affinity(pod)?.preferred_during_scheduling_ignored_during_execution.as_ref()?;
        Some(Box::new(move |node| {
            let met = preferences
                .iter()
                .filter(|preference| matches(&preference.preference, &node.name, node.labels()));
            met.map(|preference| i64::from(preference.weight)).sum()
        }))
    }
}

fn affinity(pod: &PodInfo) -> Option<&Affinity> {
    pod.affinity()?.node_affinity.as_ref()
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod, points, rejection};
    use super::*;
    use crate::NodeInfo;
    use serde_json::{Value, json};

    fn labelled() -> NodeInfo {
        node(json!({"metadata": {"name": "n1", "labels": {"zone": "a", "cores": "8"}}}))
    }

    fn check(spec: Value, fits: bool) {
        let mut with_containers = spec.clone();
        with_containers["containers"] = json!([]);
        let found = rejection(&NodeAffinity, &pod(with_containers), &labelled());
        assert_eq!(found, if fits { "" } else { REFUSED }, "{spec}");
    }

    fn required(terms: Value) -> Value {
        json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}})
    }

    #[test]
    fn node_selectors_and_required_affinity_filter_nodes() {
        for (spec, fits) in [
            (json!({}), true),
            (json!({"nodeSelector": {"zone": "a"}}), true),
            (json!({"nodeSelector": {"zone": "a", "disk": "ssd"}}), false),
            (
                required(
                    json!([{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["b", "a"]}]}]),
                ),
                true,
            ),
            (
                required(
                    json!([{"matchExpressions": [{"key": "zone", "operator": "NotIn", "values": ["a"]}]}]),
                ),
                false,
            ),
            (
                required(
                    json!([{"matchExpressions": [{"key": "cores", "operator": "Gt", "values": ["4"]}]}]),
                ),
                true,
            ),
            (
                required(
                    json!([{"matchExpressions": [{"key": "cores", "operator": "Lt", "values": ["4"]}]}]),
                ),
                false,
            ),
            (
                required(
                    json!([{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}, {"matchExpressions": [{"key": "disk", "operator": "DoesNotExist"}]}]),
                ),
                true,
            ),
            (
                required(
                    json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]),
                ),
                true,
            ),
            (
                required(
                    json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]}]),
                ),
                false,
            ),
            (required(json!([{}])), false),
            (required(json!([])), false),
        ] {
            check(spec, fits);
        }
    }

    #[test]
    fn preferred_node_affinity_adds_its_weights() {
        let preference = |weight: i32, zone: &str| json!({"weight": weight, "preference": {"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]}});
        let pod = pod(
            json!({"containers": [], "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
            [preference(10, "a"), preference(5, "a"), preference(80, "b")]}}}),
        );
        assert_eq!(points(&NodeAffinity, &pod, &labelled()), 15);
    }
}
