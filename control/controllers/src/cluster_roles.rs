//! Fills aggregated ClusterRoles with the rules of the roles that their selectors match.

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use naru_model::Object;
use naru_store::Key;

use super::{
    common::selects,
    framework::{Cache, Change, ClusterView, Controller, Plan, Write},
};

pub struct ClusterRoleAggregation;

impl Controller for ClusterRoleAggregation {
    fn name(&self) -> &'static str {
        "clusterrole-aggregation-controller"
    }

    /// Every change of a ClusterRole enqueues all aggregated ones, since there are few.
    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if !change.is::<ClusterRole>() {
            return;
        }
        for role in cache.list::<ClusterRole>(None).filter(|role| role.aggregation_rule.is_some()) {
            enqueue(super::framework::key_of::<ClusterRole>("", role.name()));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let Some(role) = view.cache.get::<ClusterRole>("", key.name()) else { return plan };
        let rules = aggregated_rules(&role, view.cache);
        if role.aggregation_rule.is_some() && role.rules.as_deref().unwrap_or_default() != rules {
            plan.then([Write::update(ClusterRole { rules: Some(rules), ..(*role).clone() })]);
        }
        plan
    }
}

/// The rules of all other matching roles, in the order of the roles' names and without duplicates.
fn aggregated_rules(role: &ClusterRole, cache: &Cache) -> Vec<PolicyRule> {
    let selectors = role.aggregation_rule.as_ref().and_then(|rule| rule.cluster_role_selectors.as_ref());
    let mut rules: Vec<PolicyRule> = Vec::new();
    for selector in selectors.into_iter().flatten() {
        let mut found: Vec<_> = cache
            .list::<ClusterRole>(None)
            .filter(|other| other.name() != role.name() && selects(selector, &**other))
            .collect();
        found.sort_by(|a, b| a.name().cmp(b.name()));
        for rule in found.iter().flat_map(|other| other.rules.iter().flatten()) {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{framework::key_of, testing::SimulatedCluster};

    fn role(name: &str, labels: Value, resources: Value) -> ClusterRole {
        let rules = json!([{ "verbs": ["get"], "apiGroups": [""], "resources": resources }]);
        let metadata = json!({ "name": name, "labels": labels });
        serde_json::from_value(json!({ "metadata": metadata, "rules": rules })).expect("a role")
    }

    #[test]
    fn an_aggregated_role_has_the_rules_of_matching_roles_without_duplicates() {
        let mut cluster = SimulatedCluster::default();
        let mut view = role("view", json!({}), json!(["nonsense"]));
        let selector = json!({ "clusterRoleSelectors": [{ "matchLabels": { "to-view": "true" } }] });
        view.aggregation_rule = serde_json::from_value(selector).expect("a rule");
        cluster.add(view);
        cluster.add(role("b", json!({ "to-view": "true" }), json!(["pods"])));
        cluster.add(role("a", json!({ "to-view": "true" }), json!(["nodes"])));
        cluster.add(role("c", json!({ "to-view": "true" }), json!(["pods"])));
        cluster.add(role("d", json!({}), json!(["secrets"])));
        let key = key_of::<ClusterRole>("", "view");
        let resources = |cluster: &SimulatedCluster| -> Vec<String> {
            let role = cluster.get::<ClusterRole>("", "view");
            role.rules.iter().flatten().flat_map(|rule| rule.resources.clone().unwrap_or_default()).collect()
        };
        cluster.settle(&ClusterRoleAggregation, &key);
        assert_eq!(resources(&cluster), ["nodes", "pods"]);
        cluster.delete(&key_of::<ClusterRole>("", "a"), &Default::default());
        cluster.settle(&ClusterRoleAggregation, &key);
        assert_eq!(resources(&cluster), ["pods"]);
    }
}
