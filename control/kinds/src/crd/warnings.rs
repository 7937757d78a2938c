//! Warnings about parts of a definition that have no effect.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use std::collections::{BTreeMap, BTreeSet};

use super::jsonpath::JsonPath;
use crate::podspec::OrEmpty as _;

/// Known string formats, without dashes.
const FORMATS: &[&str] = &[
    "bsonobjectid",
    "byte",
    "cidr",
    "creditcard",
    "date",
    "datetime",
    "duration",
    "email",
    "hexcolor",
    "hostname",
    "ipv4",
    "ipv6",
    "isbn",
    "isbn10",
    "isbn13",
    "k8slongname",
    "k8sshortname",
    "mac",
    "password",
    "rgbcolor",
    "ssn",
    "uri",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
];

pub fn warnings(definition: &CustomResourceDefinition) -> BTreeSet<String> {
    let mut texts = BTreeSet::new();
    for version in &definition.spec.versions {
        let schema = version.schema.as_ref().and_then(|schema| schema.open_api_v3_schema.as_ref());
        if let Some(schema) = schema {
            add(schema, &mut texts);
        }
        for column in version.additional_printer_columns.iter().flatten() {
            if let Err(problem) = JsonPath::parse(&column.json_path) {
                texts.insert(format!(
                    "printer column {:?} stays empty until its jsonPath is fixed: {problem}",
                    column.name
                ));
            }
        }
    }
    texts
}

fn add(schema: &JSONSchemaProps, texts: &mut BTreeSet<String>) {
    let format = schema.format.or_empty();
    if !format.is_empty() && !is_known(format, schema.type_.or_empty()) {
        texts.insert(format!("unrecognized format {format:?}"));
    }
    let items = match &schema.items {
        Some(JSONSchemaPropsOrArray::Schema(items)) => Some(&**items),
        _ => None,
    };
    let kind = items.map(|items| items.type_.or_empty()).unwrap_or_default();
    if schema.x_kubernetes_list_type.as_deref() == Some("set") && matches!(kind, "object" | "array") {
        texts.insert(format!(
            "x-kubernetes-list-type: set for items of type {kind:?} is not supported by server-side apply or CEL \
             validation rules"
        ));
    }
    let additional = match &schema.additional_properties {
        Some(JSONSchemaPropsOrBool::Schema(additional)) => Some(&**additional),
        _ => None,
    };
    let fields = schema.properties.iter().flat_map(BTreeMap::values);
    let alternatives = [&schema.all_of, &schema.any_of, &schema.one_of].into_iter().flatten().flatten();
    let one_each = items.into_iter().chain(additional).chain(schema.not.as_deref());
    for nested in one_each.chain(fields).chain(alternatives) {
        add(nested, texts);
    }
}

fn is_known(format: &str, kind: &str) -> bool {
    match kind {
        "" | "string" => FORMATS.contains(&format.replace('-', "").as_str()),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{Kind as _, crd::Definitions};

    fn definition(properties: Value) -> CustomResourceDefinition {
        let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": properties } });
        serde_json::from_value(json!({ "spec": {
            "group": "example.com",
            "versions": [{ "name": "v1", "schema": schema }, { "name": "v2", "schema": schema }],
        } }))
        .expect("a definition")
    }

    #[test]
    fn a_printer_column_with_an_invalid_path_is_warned_of() {
        let mut definition = definition(json!({}));
        let columns = json!([
            { "name": "Good", "type": "string", "jsonPath": ".l[-1:].a" },
            { "name": "Bad", "type": "string", "jsonPath": ".l[?(@.a==b)].c" },
        ]);
        definition.spec.versions[0].additional_printer_columns =
            serde_json::from_value(columns).expect("columns");
        assert_eq!(
            Definitions.warnings(&definition, None),
            ["printer column \"Bad\" stays empty until its jsonPath is fixed: unrecognized literal b"]
        );
    }

    #[test]
    fn unsupported_string_formats_are_warned_of_once() {
        let known = json!({
            "a": { "type": "string", "format": "date-time" },
            "b": { "type": "integer", "format": "int32" },
            "c": { "type": "array", "x-kubernetes-list-type": "set", "items": { "type": "string" } },
        });
        assert_eq!(Definitions.warnings(&definition(known), None), [] as [&str; 0]);
        let old = definition(json!({
            "a": { "type": "string", "format": "zip" },
            "b": { "type": "integer", "format": "float" },
            "c": { "type": "array", "x-kubernetes-list-type": "set", "items": { "type": "object" } },
        }));
        assert_eq!(
            Definitions.warnings(&old, None),
            [
                "unrecognized format \"float\"",
                "unrecognized format \"zip\"",
                "x-kubernetes-list-type: set for items of type \"object\" is not supported by server-side apply or CEL \
                 validation rules",
            ]
        );
        let new = definition(json!({
            "a": { "type": "string", "format": "zip" },
            "b": { "anyOf": [{ "format": "phone" }] },
        }));
        assert_eq!(Definitions.warnings(&new, Some(&old)), ["unrecognized format \"phone\""]);
    }
}
