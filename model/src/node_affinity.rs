//! Evaluates a pod's `nodeSelector` and required node affinity.
//!
//! Specification: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/>

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PodSpec};

use crate::selector::Operator;

/// Whether the pod may run on a node with this name and these labels.
pub fn is_met(spec: &PodSpec, name: &str, labels: Option<&BTreeMap<String, String>>) -> bool {
    let has = |(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value);
    spec.node_selector.iter().flatten().all(has)
        && required(spec).is_none_or(|terms| terms.iter().any(|term| matches(term, name, labels)))
}

/// Whether the pod has a node selector or a required node affinity.
pub fn has_node_requirements(spec: &PodSpec) -> bool {
    spec.node_selector.as_ref().is_some_and(|selector| !selector.is_empty()) || required(spec).is_some()
}

/// The terms of the required node affinity. A node must match at least one.
pub fn required(spec: &PodSpec) -> Option<&[NodeSelectorTerm]> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let selector = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    Some(&selector.node_selector_terms)
}

/// Whether a node matches the term. All requirements must hold; a term without any matches no node.
pub fn matches(term: &NodeSelectorTerm, name: &str, labels: Option<&BTreeMap<String, String>>) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    let label = |key: &str| labels.and_then(|labels| labels.get(key)).map(String::as_str);
    let field = |key: &str| (key == "metadata.name").then_some(name);
    (!expressions.is_empty() || !fields.is_empty())
        && expressions.iter().all(|requirement| holds(requirement, label(&requirement.key)))
        && fields.iter().all(|requirement| holds(requirement, field(&requirement.key)))
}

fn holds(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let operator = match requirement.operator.as_str() {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        "Gt" => Operator::GreaterThan,
        "Lt" => Operator::LessThan,
        _ => return false,
    };
    operator.holds(value, requirement.values.as_deref().unwrap_or_default())
}
