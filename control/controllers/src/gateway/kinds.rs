//! The CustomResourceDefinitions of the Gateway API, which every cluster has. Installing the upstream ones replaces
//! them.

use naru_store::Key;
use serde_json::{Value, json};

use super::DEFINITIONS;
use crate::framework::Cache;

const KINDS: &str = include_str!("kinds.yaml");
const NAMES: [&str; 8] = [
    "gatewayclasses",
    "gateways",
    "listenersets",
    "httproutes",
    "grpcroutes",
    "tlsroutes",
    "referencegrants",
    "backendtlspolicies",
];
/// The definitions' annotations, from which other software reads the version of the API.
const ANNOTATIONS: [(&str, &str); 3] = [
    ("gateway.networking.k8s.io/bundle-version", "v1.5.0"),
    ("gateway.networking.k8s.io/channel", "standard"),
    (
        "api-approved.kubernetes.io",
        "unapproved, a short form of the definition by the Kubernetes network group",
    ),
];

/// The Gateway API CRDs that are not installed.
pub fn missing(cache: &Cache) -> Vec<Value> {
    let is_missing = |plural: &str| {
        cache.entry(&Key::new(DEFINITIONS, "", &format!("{plural}.gateway.networking.k8s.io"))).is_none()
    };
    if !NAMES.iter().any(|plural| is_missing(plural)) {
        return Vec::new();
    }
    all().into_iter().filter(|kind| is_missing(text(&kind["spec"]["names"]["plural"]))).collect()
}

/// All Gateway API CRDs.
pub fn all() -> Vec<Value> {
    let parsed: Value = serde_yaml::from_str(KINDS).expect("a test reads the file");
    parsed["kinds"].as_array().into_iter().flatten().map(definition).collect()
}

fn definition(kind: &Value) -> Value {
    let (name, plural) = (text(&kind["names"]["kind"]), text(&kind["names"]["plural"]));
    let mut schema = json!({
        "type": "object",
        "properties": {
            "apiVersion": { "type": "string" }, "kind": { "type": "string" }, "metadata": { "type": "object" },
            "spec": kind["spec"],
        },
    });
    let mut subresources = json!({});
    if let Some(status) = kind.get("status") {
        schema["properties"]["status"] = status.clone();
        subresources = json!({ "status": {} });
    }
    if let Some(required) = kind.get("required") {
        schema["required"] = required.clone();
    }
    let mut columns = kind["columns"].as_array().cloned().unwrap_or_default();
    columns.push(json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" }));
    let version = |(index, version): (usize, &Value)| {
        json!({
            "name": version, "served": true, "storage": index == 0,
            "schema": { "openAPIV3Schema": schema },
            "subresources": subresources,
            "additionalPrinterColumns": columns,
        })
    };
    let versions: Vec<_> =
        kind["versions"].as_array().into_iter().flatten().enumerate().map(version).collect();
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{plural}.gateway.networking.k8s.io"),
            "annotations": ANNOTATIONS.into_iter().collect::<std::collections::BTreeMap<_, _>>(),
            "labels": kind.get("labels"),
        },
        "spec": {
            "group": "gateway.networking.k8s.io",
            "scope": kind.get("scope").cloned().unwrap_or(json!("Namespaced")),
            "names": {
                "kind": name, "listKind": format!("{name}List"), "plural": plural,
                "singular": name.to_lowercase(), "shortNames": kind["names"]["shortNames"],
                "categories": ["gateway-api"],
            },
            "versions": versions,
        },
    })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
