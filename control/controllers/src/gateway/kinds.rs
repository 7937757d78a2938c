//! The CustomResourceDefinitions of the Gateway API, which every cluster has.
//!
//! They are upgraded with the binary. Users may apply the upstream ones over them, which are then left alone.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{FieldsV1, ManagedFieldsEntry};
use naru_routing::GATEWAY_GROUP;
use naru_store::{Entry, Key};
use serde::Deserialize;
use serde_json::{Value, json};

use super::DEFINITIONS;
use crate::framework::{Cache, Write};

const KINDS: &str = include_str!("kinds.yaml");
/// The revision of these definitions. Stored ones with a lower revision are replaced. Those with a higher one stay,
/// because an older schema would drop fields of users' objects.
pub(super) const REVISION: u32 = 2;
const NAMES: [&str; 10] = [
    "gatewayclasses",
    "gateways",
    "listenersets",
    "httproutes",
    "grpcroutes",
    "tlsroutes",
    "tcproutes",
    "udproutes",
    "referencegrants",
    "backendtlspolicies",
];
/// Our value of the approval annotation. Every upstream definition overwrites it, so it identifies ours.
const UNAPPROVED: &str = "unapproved, a short form of the definition by the Kubernetes network group";
/// The field manager of the controllers' writes.
const FIELD_MANAGER: &str = "kube-controller-manager";

/// The metadata of a stored definition.
#[derive(Deserialize)]
struct StoredDefinition {
    metadata: StoredMetadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StoredMetadata {
    annotations: StoredAnnotations,
    managed_fields: Vec<ManagedFieldsEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredAnnotations {
    #[serde(rename = "api-approved.kubernetes.io")]
    approval: String,
    #[serde(rename = "gateway.naru.dev/revision")]
    revision: String,
}

fn key(plural: &str) -> Key {
    Key::new(DEFINITIONS, "", &format!("{plural}.{GATEWAY_GROUP}"))
}

/// The Gateway API CRDs that are not installed.
pub fn missing(cache: &Cache) -> Vec<Value> {
    let is_missing = |plural: &str| cache.entry(&key(plural)).is_none();
    if !NAMES.iter().any(|plural| is_missing(plural)) {
        return Vec::new();
    }
    all().into_iter().filter(|kind| is_missing(plural(kind))).collect()
}

/// Upgrades our outdated definitions, and gives up the field ownership of the current ones.
pub fn updates(cache: &Cache) -> Vec<Write> {
    // The file is parsed only if a definition is outdated.
    let wanted = std::cell::LazyCell::new(all);
    let update = |name: &str| {
        let entry = cache.entry(&key(name))?;
        let stored = entry.brief::<StoredDefinition>().ok()?;
        let StoredMetadata { annotations, managed_fields } = &stored.metadata;
        if annotations.approval != UNAPPROVED || entry.meta.deletion_timestamp.is_some() {
            return None;
        }
        let patch = if annotations.revision.parse::<u32>().unwrap_or(0) < REVISION {
            let wanted = wanted.iter().find(|kind| plural(kind) == name)?;
            json!({ "metadata": { "annotations": wanted["metadata"]["annotations"] }, "spec": wanted["spec"] })
        } else {
            json!({ "metadata": { "managedFields": released(managed_fields)? } })
        };
        Some(patch_unless_changed(entry, patch))
    };
    NAMES.into_iter().filter_map(update).collect()
}

/// The managed fields without our ownership of the spec, so that a server-side apply of the upstream definition has no
/// conflicts. `None` if we do not own it.
///
/// We keep the revision annotation: if an object has no managers at all, an apply conflicts with every field.
fn released(managers: &[ManagedFieldsEntry]) -> Option<Vec<ManagedFieldsEntry>> {
    let owns_spec = |entry: &ManagedFieldsEntry| {
        entry.manager.as_deref() == Some(FIELD_MANAGER)
            && entry.fields_v1.as_ref().is_some_and(|fields| fields.0.get("f:spec").is_some())
    };
    let index = managers.iter().position(owns_spec)?;
    let mut managers = managers.to_vec();
    let kept = json!({ "f:metadata": { "f:annotations": { "f:gateway.naru.dev/revision": {} } } });
    managers[index].fields_v1 = Some(FieldsV1(kept));
    Some(managers)
}

/// A patch that fails if the definition has changed, for example because a user has just replaced it.
fn patch_unless_changed(entry: &Entry, mut patch: Value) -> Write {
    patch["metadata"]["resourceVersion"] = entry.revision.0.to_string().into();
    Write::merge_patch(entry.key.clone(), "", patch)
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
            "name": format!("{plural}.{GATEWAY_GROUP}"),
            "annotations": {
                // Other software reads the version of the API from these two.
                "gateway.networking.k8s.io/bundle-version": "v1.6.0",
                "gateway.networking.k8s.io/channel": "standard",
                "api-approved.kubernetes.io": UNAPPROVED,
                "gateway.naru.dev/revision": REVISION.to_string(),
            },
            "labels": kind.get("labels"),
        },
        "spec": {
            "group": GATEWAY_GROUP,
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

fn plural(definition: &Value) -> &str {
    text(&definition["spec"]["names"]["plural"])
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
