//! Converts a custom resource's schema for the OpenAPI documents.

use serde_json::{Map, Value, json};

/// Keywords that OpenAPI v2 does not have.
const NOT_IN_V2: [&str; 5] = ["anyOf", "allOf", "oneOf", "not", "nullable"];

/// The schema for the objects of one version.
pub fn document(mut schema: Value, is_v2: bool) -> Value {
    if is_v2 {
        if is(&schema, PRESERVES_UNKNOWN) {
            // If there are properties, kubectl refuses all other fields.
            return json!({ "type": "object" });
        }
        simplify(&mut schema);
    }
    let metadata = metadata(is_v2);
    describe_embedded(&mut schema, &metadata, is_v2);
    add_properties(&mut schema, &metadata);
    schema
}

/// Adds the list of selectable fields, such as `spec.color`.
pub fn add_selectable(document: &mut Value, fields: &[&str]) {
    if !fields.is_empty() {
        let fields: Vec<Value> = fields.iter().map(|field| json!({ "fieldPath": field })).collect();
        document["x-kubernetes-selectable-fields"] = fields.into();
    }
}

const PRESERVES_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
const IS_EMBEDDED: &str = "x-kubernetes-embedded-resource";

const API_VERSION: &str = "APIVersion defines the versioned schema of this representation of an object. Servers should convert recognized schemas to the latest internal value, and may reject unrecognized values. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources";
const KIND: &str = "Kind is a string value representing the REST resource this object represents. Servers may infer this from the endpoint the client submits requests to. Cannot be updated. In CamelCase. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds";
const METADATA: &str = "Standard object's metadata. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

fn metadata(is_v2: bool) -> Value {
    let root = if is_v2 { "#/definitions" } else { "#/components/schemas" };
    let metadata = format!("{root}/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta");
    json!({ "$ref": metadata, "description": METADATA })
}

/// Adds `apiVersion`, `kind` and `metadata`.
fn add_properties(schema: &mut Value, metadata: &Value) {
    let mut properties = match schema["properties"].take() {
        Value::Object(properties) => properties,
        _ => Map::new(),
    };
    properties.insert("apiVersion".into(), json!({ "type": "string", "description": API_VERSION }));
    properties.insert("kind".into(), json!({ "type": "string", "description": KIND }));
    properties.insert("metadata".into(), metadata.clone());
    schema["properties"] = Value::Object(properties);
}

/// Adds `apiVersion`, `kind` and `metadata` to embedded objects.
fn describe_embedded(schema: &mut Value, metadata: &Value, is_v2: bool) {
    for_each_child(schema, |child| describe_embedded(child, metadata, is_v2));
    if !is(schema, IS_EMBEDDED) || (is_v2 && is(schema, PRESERVES_UNKNOWN)) {
        return;
    }
    add_properties(schema, metadata);
    let mut required = match schema["required"].take() {
        Value::Array(required) => required,
        _ => Vec::new(),
    };
    for name in ["kind", "apiVersion"] {
        if !required.iter().any(|known| known == name) {
            required.push(name.into());
        }
    }
    schema["required"] = required.into();
}

/// Removes keywords that OpenAPI v2 does not have, and parts that its clients would apply too strictly.
fn simplify(schema: &mut Value) {
    let (is_nullable, preserves) = (is(schema, "nullable"), is(schema, PRESERVES_UNKNOWN));
    let nullable: Vec<String> = match &schema["properties"] {
        Value::Object(properties) => properties
            .iter()
            .filter(|(_, property)| is(property, "nullable"))
            .map(|(name, _)| name.clone())
            .collect(),
        _ => Vec::new(),
    };
    let Value::Object(map) = schema else { return };
    for key in NOT_IN_V2 {
        map.remove(key);
    }
    if is_nullable || preserves {
        map.remove("items");
        map.remove("properties");
    }
    let is_vague = match map.get("type").and_then(Value::as_str) {
        Some("array") => !map.contains_key("items"),
        Some("object") => preserves,
        _ => false,
    };
    if is_nullable || is_vague {
        map.remove("type");
    }
    if let Some(Value::Array(required)) = map.get_mut("required") {
        required.retain(|name| !nullable.iter().any(|nullable| name == nullable.as_str()));
        if required.is_empty() {
            map.remove("required");
        }
    }
    for_each_child(schema, simplify);
}

fn for_each_child(schema: &mut Value, mut act: impl FnMut(&mut Value)) {
    let Value::Object(map) = schema else { return };
    if let Some(Value::Object(properties)) = map.get_mut("properties") {
        properties.values_mut().for_each(&mut act);
    }
    for key in ["items", "additionalProperties"] {
        if let Some(schema) = map.get_mut(key) {
            act(schema);
        }
    }
}

fn is(schema: &Value, flag: &str) -> bool {
    schema.get(flag) == Some(&Value::Bool(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the schema for v2, without descriptions of the common fields.
    #[track_caller]
    fn check(props: Value, expected: &Value) {
        let mut document = document(props, true);
        if let Value::Object(properties) = &mut document["properties"] {
            for name in ["apiVersion", "kind", "metadata"] {
                assert!(properties.remove(name).is_some(), "{name}");
            }
        }
        assert_eq!(document, *expected);
    }

    #[test]
    fn schemas_that_preserve_unknown_fields_publish_no_restrictions() {
        let props = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        assert_eq!(document(props.clone(), true), json!({ "type": "object" }));
        assert!(document(props, false)["properties"]["metadata"].is_object());

        let open = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        let mut with_field = open.clone();
        with_field["properties"] = json!({ "size": { "type": "integer" } });
        check(
            json!({ "type": "object", "properties": { "spec": with_field } }),
            &json!({
                "type": "object",
                "properties": { "spec": { "x-kubernetes-preserve-unknown-fields": true } },
            }),
        );
    }

    #[test]
    fn nullable_fields_are_not_required_in_openapi_v2() {
        check(
            json!({
                "type": "object",
                "required": ["name", "sizes"],
                "properties": {
                    "name": { "type": "string" },
                    "sizes": { "type": "array", "nullable": true, "items": { "type": "integer" } },
                },
            }),
            &json!({
                "type": "object",
                "required": ["name"],
                "properties": { "name": { "type": "string" }, "sizes": {} },
            }),
        );
    }

    #[test]
    fn selectable_fields_are_published_in_openapi() {
        let mut document = json!({ "type": "object" });
        add_selectable(&mut document, &[]);
        assert_eq!(document, json!({ "type": "object" }));
        add_selectable(&mut document, &["spec.color"]);
        assert_eq!(document["x-kubernetes-selectable-fields"], json!([{ "fieldPath": "spec.color" }]));
    }

    #[test]
    fn embedded_resources_have_api_version_kind_and_metadata_in_openapi() {
        let props = json!({ "type": "object", "properties": { "template": {
            "type": "object",
            "x-kubernetes-embedded-resource": true,
            "required": ["spec"],
            "properties": { "spec": { "type": "string" } },
        } } });
        for (is_v2, root) in [(true, "#/definitions/"), (false, "#/components/schemas/")] {
            let template = document(props.clone(), is_v2)["properties"]["template"].take();
            assert_eq!(template["required"], json!(["spec", "kind", "apiVersion"]));
            assert_eq!(template["properties"]["apiVersion"]["type"], "string");
            let metadata = template["properties"]["metadata"]["$ref"].as_str().expect("a reference");
            assert!(metadata.starts_with(root) && metadata.ends_with(".ObjectMeta"), "{metadata}");
        }
    }
}
