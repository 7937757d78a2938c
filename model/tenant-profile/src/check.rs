//! Checks pods, Services and claims against the table.

use k8s_openapi::api::core::v1::{PersistentVolumeClaimSpec, PodSpec, ServiceSpec};
use serde_json::{Map, Value, json};

use crate::{
    rule::{ObjectRules, Rule},
    table::{PERSISTENT_VOLUME_CLAIM_SPEC, POD_SPEC, SERVICE_SPEC},
};

/// The first field that is outside the profile.
#[derive(Debug, thiserror::Error)]
#[error("in a tenant's namespace, spec{path} {rule}")]
pub struct Violation {
    /// The path below the spec, such as `.volumes[0].hostPath`.
    path: String,
    rule: Rule,
}

impl Violation {
    fn below(self, parent: &str) -> Self {
        Self { path: format!("{parent}{}", self.path), ..self }
    }
}

/// Checks a new pod or a pod template.
pub fn check_pod(spec: &PodSpec, namespace: &str) -> Result<(), Violation> {
    check(&json!(spec), Rule::Object(&POD_SPEC), namespace)
}

/// Checks a pod whose `nodeName` the scheduler may have set.
pub fn check_bound_pod(spec: &PodSpec, namespace: &str) -> Result<(), Violation> {
    check_pod(&PodSpec { node_name: None, ..spec.clone() }, namespace)
}

/// Checks a Service before its addresses are allocated. It may keep those of `old`, which it replaces.
pub fn check_service(
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
    namespace: &str,
) -> Result<(), Violation> {
    let allocated = old.and_then(|old| old.cluster_ips.as_deref()).unwrap_or_default();
    let mut spec = spec.clone();
    spec.cluster_ip.take_if(|address| allocated.contains(address));
    spec.cluster_ips.get_or_insert_default().retain(|address| !allocated.contains(address));
    check(&json!(spec), Rule::Object(&SERVICE_SPEC), namespace)
}

/// Checks a claim or a claim template. It may keep the fields of `old`, which it replaces, such as the volume's name.
pub fn check_claim(
    spec: &PersistentVolumeClaimSpec,
    old: Option<&PersistentVolumeClaimSpec>,
    namespace: &str,
) -> Result<(), Violation> {
    let (mut changed, old) = (json!(spec), json!(old));
    if let Some(fields) = changed.as_object_mut() {
        fields.retain(|name, value| old.get(name) != Some(&*value));
    }
    check(&changed, Rule::Object(&PERSISTENT_VOLUME_CLAIM_SPEC), namespace)
}

fn check(value: &Value, rule: Rule, namespace: &str) -> Result<(), Violation> {
    let is_allowed = match (rule, value) {
        (Rule::Required(values), _) => values.iter().any(|allowed| value == allowed),
        (Rule::Any, _) | (_, Value::Null) => true,
        (_, Value::Array(items)) => {
            return items.iter().enumerate().try_for_each(|(index, item)| {
                check(item, rule, namespace).map_err(|violation| violation.below(&format!("[{index}]")))
            });
        }
        (Rule::Object(rules), Value::Object(fields)) => return check_fields(fields, rules, namespace),
        (Rule::Refused, _) => [json!(false), json!(0), json!("")].contains(value),
        (Rule::OneOf(values), Value::String(text)) => text.is_empty() || values.contains(&text.as_str()),
        (Rule::OneOf(values), Value::Bool(flag)) => values.contains(&if *flag { "true" } else { "false" }),
        (Rule::Except(refused), _) => value != refused,
        (Rule::Range(low, high), _) => value.as_i64().is_some_and(|number| (low..=high).contains(&number)),
        (Rule::Keys(keys), Value::Object(map)) => map.keys().all(|key| keys.contains(&key.as_str())),
        (Rule::OwnNamespace, _) => value == namespace,
        (Rule::Object(_) | Rule::OneOf(_) | Rule::Keys(_), _) => false,
    };
    if is_allowed { Ok(()) } else { Err(Violation { path: String::new(), rule }) }
}

fn check_fields(fields: &Map<String, Value>, rules: &ObjectRules, namespace: &str) -> Result<(), Violation> {
    let check_field = |name: &str, rule| {
        check(fields.get(name).unwrap_or(&Value::Null), rule, namespace)
            .map_err(|violation| violation.below(&format!(".{name}")))
    };
    rules.rules().try_for_each(|(name, rule)| check_field(name, rule))?;
    let mut unlisted = fields.keys().filter(|name| rules.rules().all(|(listed, _)| listed != name.as_str()));
    unlisted.try_for_each(|name| check_field(name, Rule::Refused))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The path of the refused field, or an empty string.
    fn refused(outcome: Result<(), Violation>) -> String {
        outcome.err().map(|violation| violation.path).unwrap_or_default()
    }

    #[test]
    fn a_pod_may_set_only_the_listed_fields_within_their_ranges() {
        let container = |fields: Value| json!({ "initContainers": [{}, fields] });
        let avoiding = |term: Value| {
            let terms = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
            json!({ "affinity": { "podAntiAffinity": terms } })
        };
        for (spec, expected) in [
            // Helm charts spell out defaults.
            (
                json!({ "hostNetwork": false, "nodeName": "", "securityContext": { "seLinuxOptions": {} } }),
                "",
            ),
            (json!({ "hostNetwork": true }), ".hostNetwork"),
            (json!({ "hostUsers": true }), ""),
            (json!({ "hostUsers": false }), ".hostUsers"),
            (json!({ "os": { "name": "windows" } }), ".os.name"),
            (json!({ "runtimeClassName": "naru-isolated" }), ".runtimeClassName"),
            (json!({ "terminationGracePeriodSeconds": 300 }), ""),
            (json!({ "terminationGracePeriodSeconds": 301 }), ".terminationGracePeriodSeconds"),
            (json!({ "securityContext": { "runAsUser": 0 } }), ".runAsUser"),
            (json!({ "tolerations": [{ "operator": "Exists" }] }), ".tolerations[0].key"),
            (json!({ "tolerations": [{ "key": "", "operator": "Exists" }] }), ".tolerations[0].key"),
            (json!({ "tolerations": [{ "key": "node.kubernetes.io/unreachable" }] }), ""),
            (json!({ "volumes": [{ "csi": { "driver": "x" } }] }), ".volumes[0].csi"),
            (container(json!({ "ports": [{ "hostPort": 22 }] })), ".initContainers[1].ports[0].hostPort"),
            (container(json!({ "resources": { "limits": { "example.com/gpu": "1" } } })), ".limits"),
            (container(json!({ "lifecycle": { "preStop": { "httpGet": { "host": "x" } } } })), ".host"),
            (avoiding(json!({ "namespaces": ["shop"] })), ""),
            (avoiding(json!({ "namespaces": ["shop", "blog"] })), ".namespaces[1]"),
            (avoiding(json!({ "namespaceSelector": {} })), ".namespaceSelector"),
        ] {
            let path = refused(check_pod(&serde_json::from_value(spec.clone()).unwrap(), "shop"));
            assert!(path.ends_with(expected) && path.is_empty() == expected.is_empty(), "{spec}: {path}");
        }
    }

    #[test]
    fn a_field_without_a_decision_is_refused() {
        assert_eq!(refused(check(&json!({ "novelty": {} }), Rule::Object(&POD_SPEC), "shop")), ".novelty");
    }

    #[test]
    fn a_claim_keeps_its_volume_and_chooses_none() {
        let unbound = PersistentVolumeClaimSpec::default();
        let bound = PersistentVolumeClaimSpec { volume_name: Some("disk".into()), ..unbound.clone() };
        assert_eq!(refused(check_claim(&bound, Some(&unbound), "shop")), ".volumeName");
        assert_eq!(refused(check_claim(&bound, Some(&bound), "shop")), "");
    }

    #[test]
    fn a_service_keeps_its_addresses_and_chooses_none() {
        let with = |addresses: &[&str]| -> ServiceSpec {
            serde_json::from_value(json!({ "clusterIP": addresses[0], "clusterIPs": addresses })).unwrap()
        };
        let old = with(&["10.0.0.1"]);
        assert_eq!(refused(check_service(&with(&["None"]), None, "shop")), "");
        assert_eq!(refused(check_service(&old, None, "shop")), ".clusterIP");
        assert_eq!(refused(check_service(&old, Some(&old), "shop")), "");
        assert!(check_service(&with(&["10.0.0.1", "fd00::1"]), Some(&old), "shop").is_err());
    }
}
