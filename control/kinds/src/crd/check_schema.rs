//! Checks that a schema is structural: the type of each value is clear without trying alternatives.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use naru_model::validation::{FieldErrors, Path};
use serde_json::Value;

use super::schema::{Pattern, Schema};
use crate::podspec::OrEmpty as _;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

/// The position of a schema, for the error about a missing type.
#[derive(Clone, Copy, PartialEq)]
enum SchemaPosition {
    Root,
    Field,
    Item,
}

/// Checks the schema of one version. `has_status` says whether it has the subresource `status`.
pub fn root(schema: &JSONSchemaProps, has_status: bool, path: &Path, errors: &mut FieldErrors) {
    let before = errors.0.len();
    // Built first, so that the checks of single fields find their patterns compiled.
    let built = Schema::build(schema);
    root_keywords(schema, has_status, path, errors);
    node(schema, SchemaPosition::Root, path, errors);
    if let Some(metadata) = schema.properties.as_ref().and_then(|properties| properties.get("metadata")) {
        metadata_of(metadata, &path.child("properties").key("metadata"), errors);
    }
    if errors.0.len() == before {
        match built {
            Ok(compiled) => {
                defaults(schema, &compiled, path, errors);
                super::check_rules::check(&compiled, path, errors);
            }
            Err(problem) => errors.invalid(path, "", &format!("error building validator: {problem}")),
        }
    }
}

fn root_keywords(schema: &JSONSchemaProps, has_status: bool, path: &Path, errors: &mut FieldErrors) {
    if schema.nullable == Some(true) {
        errors.forbidden(&path.child("nullable"), "nullable cannot be true at the root");
    }
    if schema.additional_properties.is_some() {
        errors.forbidden(&path.child("additionalProperties"), "must not be used at the root");
    }
    if !has_status {
        return;
    }
    // Kubernetes validates a write of the status by the schema of `status` alone, which would miss these keywords.
    for (field, is_set) in [
        ("default", schema.default.is_some()),
        ("enum", schema.enum_.is_some()),
        ("maxProperties", schema.max_properties.is_some()),
        ("minProperties", schema.min_properties.is_some()),
        ("allOf", schema.all_of.is_some()),
        ("anyOf", schema.any_of.is_some()),
        ("oneOf", schema.one_of.is_some()),
        ("not", schema.not.is_some()),
        ("x-kubernetes-embedded-resource", schema.x_kubernetes_embedded_resource == Some(true)),
        ("x-kubernetes-int-or-string", schema.x_kubernetes_int_or_string == Some(true)),
        ("x-kubernetes-map-type", schema.x_kubernetes_map_type.is_some()),
    ] {
        if is_set {
            errors.invalid(
                path,
                field,
                "not allowed at the root of the schema if the status subresource is enabled",
            );
        }
    }
}

fn metadata_of(metadata: &JSONSchemaProps, path: &Path, errors: &mut FieldErrors) {
    let names = metadata.properties.iter().flatten().map(|(name, _)| name.as_str());
    let others = names.filter(|name| !matches!(*name, "name" | "generateName"));
    if others.count() > 0 || metadata.required.is_some() || metadata.additional_properties.is_some() {
        errors.forbidden(
            path,
            "must not specify anything other than name and generateName, but metadata is implicitly specified",
        );
    }
}

fn node(schema: &JSONSchemaProps, place: SchemaPosition, path: &Path, errors: &mut FieldErrors) {
    let is = |flag: Option<bool>| flag == Some(true);
    let kind = schema.type_.or_empty();
    let is_int_or_string = is(schema.x_kubernetes_int_or_string);
    let preserves = is(schema.x_kubernetes_preserve_unknown_fields);
    let type_path = path.child("type");
    match (kind, place) {
        ("", SchemaPosition::Root) => errors.required(&type_path, "must not be empty at the root"),
        ("", _) if is_int_or_string || preserves => (),
        ("", SchemaPosition::Field) => {
            errors.required(&type_path, "must not be empty for specified object fields");
        }
        ("", SchemaPosition::Item) => {
            errors.required(&type_path, "must not be empty for specified array items");
        }
        (kind, SchemaPosition::Root) if kind != "object" => {
            errors.invalid(&type_path, kind, "must be object at the root");
        }
        (kind, _) if !TYPES.contains(&kind) => errors.not_supported(&type_path, kind, &TYPES),
        _ => (),
    }
    // With `x-kubernetes-int-or-string`, a type is allowed but has no effect.
    if is_int_or_string {
        for (field, is_set) in [
            ("x-kubernetes-preserve-unknown-fields", preserves),
            ("x-kubernetes-embedded-resource", is(schema.x_kubernetes_embedded_resource)),
        ] {
            if is_set {
                let detail = "must be false if x-kubernetes-int-or-string is true";
                errors.invalid(&path.child(field), true, detail);
            }
        }
    }
    if schema.x_kubernetes_preserve_unknown_fields == Some(false) {
        let detail = "must be true or undefined";
        errors.invalid(&path.child("x-kubernetes-preserve-unknown-fields"), false, detail);
    }
    if is(schema.x_kubernetes_embedded_resource) {
        if kind != "object" {
            errors.invalid(&type_path, kind, "must be object if x-kubernetes-embedded-resource is true");
        }
        if !preserves && schema.properties.as_ref().is_none_or(std::collections::BTreeMap::is_empty) {
            let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
            errors.required(&path.child("properties"), detail);
        }
    }
    unsupported(schema, path, errors);
    lists(schema, kind, path, errors);
    pattern(schema, path, errors);
    let in_fields = schema.properties.iter().flatten();
    let has_fields = in_fields.clone().count() > 0;
    match &schema.additional_properties {
        Some(JSONSchemaPropsOrBool::Bool(true)) | None => (),
        Some(_) if has_fields => {
            let detail = "additionalProperties and properties are mutual exclusive";
            errors.forbidden(&path.child("additionalProperties"), detail);
        }
        Some(JSONSchemaPropsOrBool::Bool(false)) => (),
        Some(JSONSchemaPropsOrBool::Schema(additional)) => {
            node(additional, SchemaPosition::Field, &path.child("additionalProperties"), errors);
        }
    }
    for (name, field) in in_fields {
        node(field, SchemaPosition::Field, &path.child("properties").key(name), errors);
    }
    match &schema.items {
        None if kind == "array" => errors.required(&path.child("items"), "must be specified"),
        None => (),
        Some(JSONSchemaPropsOrArray::Schema(items)) => {
            node(items, SchemaPosition::Item, &path.child("items"), errors);
        }
        Some(JSONSchemaPropsOrArray::Schemas(_)) => {
            errors.forbidden(&path.child("items"), "items must be a schema object and not an array");
        }
    }
    for (name, list) in [("allOf", &schema.all_of), ("anyOf", &schema.any_of), ("oneOf", &schema.one_of)] {
        for (index, nested) in list.iter().flatten().enumerate() {
            alternative(nested, is_int_or_string, Some(schema), &path.child(name).index(index), errors);
        }
    }
    if let Some(not) = &schema.not {
        alternative(not, false, Some(schema), &path.child("not"), errors);
    }
}

fn unsupported(schema: &JSONSchemaProps, path: &Path, errors: &mut FieldErrors) {
    for (field, is_set) in [
        ("$ref", schema.ref_path.is_some()),
        ("$schema", !schema.schema.or_empty().is_empty()),
        ("definitions", schema.definitions.is_some()),
        ("dependencies", schema.dependencies.is_some()),
        ("patternProperties", schema.pattern_properties.is_some()),
        ("additionalItems", schema.additional_items.is_some()),
        ("id", schema.id.is_some()),
    ] {
        if is_set {
            errors.forbidden(&path.child(field), &format!("{field} is not supported"));
        }
    }
    if schema.unique_items == Some(true) {
        let detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(&path.child("uniqueItems"), detail);
    }
}

fn lists(schema: &JSONSchemaProps, kind: &str, path: &Path, errors: &mut FieldErrors) {
    let items = match &schema.items {
        Some(JSONSchemaPropsOrArray::Schema(items)) => Some(&**items),
        _ => None,
    };
    let keys = schema.x_kubernetes_list_map_keys.as_deref().unwrap_or_default();
    let (list_path, keys_path) =
        (path.child("x-kubernetes-list-type"), path.child("x-kubernetes-list-map-keys"));
    let list_type = schema.x_kubernetes_list_type.as_deref();
    if let Some(list_type) = list_type {
        if kind != "array" {
            errors.invalid(&path.child("type"), kind, "must be array if x-kubernetes-list-type is specified");
        }
        if !matches!(list_type, "atomic" | "set" | "map") {
            errors.not_supported(&list_path, list_type, &["atomic", "map", "set"]);
        }
    }
    if !keys.is_empty() && list_type != Some("map") {
        let detail = "must be map if x-kubernetes-list-map-keys is non-empty";
        errors.invalid(&list_path, list_type.unwrap_or_default(), detail);
    }
    if let Some(map_type) = schema.x_kubernetes_map_type.as_deref() {
        if kind != "object" {
            errors.invalid(&path.child("type"), kind, "must be object if x-kubernetes-map-type is specified");
        }
        if !matches!(map_type, "atomic" | "granular") {
            errors.not_supported(&path.child("x-kubernetes-map-type"), map_type, &["atomic", "granular"]);
        }
    }
    if let Some(list_type @ ("set" | "map")) = list_type
        && items.is_some_and(|items| items.nullable == Some(true))
    {
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.forbidden(&path.child("items").child("nullable"), &detail);
    }
    match (list_type, items) {
        (Some("set"), Some(items)) => {
            let is_whole = match items.type_.or_empty() {
                "object" => items.x_kubernetes_map_type.as_deref() == Some("atomic"),
                "array" => matches!(items.x_kubernetes_list_type.as_deref(), None | Some("atomic")),
                _ => true,
            };
            if !is_whole {
                let place = path.child("items").child("x-kubernetes-map-type");
                errors.invalid(
                    &place,
                    items.x_kubernetes_map_type.or_empty(),
                    "must be atomic as item of a list with x-kubernetes-list-type=set",
                );
            }
        }
        (Some("map"), Some(items)) => {
            if keys.is_empty() {
                errors.required(&keys_path, "must not be empty if x-kubernetes-list-type is map");
            }
            if items.type_.or_empty() != "object" {
                let place = path.child("items").child("type");
                errors.invalid(
                    &place,
                    items.type_.or_empty(),
                    "must be object if parent array's x-kubernetes-list-type is map",
                );
            }
            for (index, key) in keys.iter().enumerate() {
                let property = items.properties.as_ref().and_then(|properties| properties.get(key));
                let Some(property) = property else {
                    let detail = "entries must all be names of item properties";
                    errors.invalid(&keys_path.index(index), key.as_str(), detail);
                    continue;
                };
                if matches!(property.type_.or_empty(), "array" | "object") {
                    let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                    let place = path.child("items").child("properties").key(key).child("type");
                    errors.invalid(&place, property.type_.or_empty(), detail);
                }
                if property.default.is_none()
                    && !items.required.iter().flatten().any(|required| required == key)
                {
                    let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
                    errors
                        .required(&path.child("items").child("properties").key(key).child("default"), detail);
                }
                if property.nullable == Some(true) {
                    let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
                    errors.forbidden(
                        &path.child("items").child("properties").key(key).child("nullable"),
                        detail,
                    );
                }
                if keys[..index].contains(key) {
                    errors.duplicate(&keys_path.index(index), key.as_str());
                }
            }
        }
        _ => (),
    }
}

fn pattern(schema: &JSONSchemaProps, path: &Path, errors: &mut FieldErrors) {
    if let Some(text) = schema.pattern.as_deref()
        && let Err(problem) = Pattern::shared(text)
    {
        let detail = format!("must be a valid regular expression, but isn't: {problem}");
        errors.invalid(&path.child("pattern"), text, &detail);
    }
}

/// Checks a schema inside `allOf`, `anyOf`, `oneOf` or `not`. It may only restrict values that the schema
/// around it already describes.
fn alternative(
    schema: &JSONSchemaProps,
    is_int_or_string: bool,
    around: Option<&JSONSchemaProps>,
    path: &Path,
    errors: &mut FieldErrors,
) {
    const STRUCTURAL: &str = "must be empty to be structural";
    let has_type = schema.type_.is_some();
    for (field, is_set) in [
        ("type", has_type && !is_int_or_string),
        ("default", schema.default.is_some()),
        ("nullable", schema.nullable == Some(true)),
        ("description", schema.description.is_some()),
        ("title", schema.title.is_some()),
        ("additionalProperties", schema.additional_properties.is_some()),
        ("x-kubernetes-preserve-unknown-fields", schema.x_kubernetes_preserve_unknown_fields.is_some()),
        ("x-kubernetes-embedded-resource", schema.x_kubernetes_embedded_resource.is_some()),
        ("x-kubernetes-int-or-string", schema.x_kubernetes_int_or_string.is_some()),
        ("x-kubernetes-list-type", schema.x_kubernetes_list_type.is_some()),
        ("x-kubernetes-validations", schema.x_kubernetes_validations.is_some()),
    ] {
        if is_set {
            errors.forbidden(&path.child(field), STRUCTURAL);
        }
    }
    unsupported(schema, path, errors);
    pattern(schema, path, errors);
    for (name, field) in schema.properties.iter().flatten() {
        let place = path.child("properties").key(name);
        let outer = around.and_then(|around| around.properties.as_ref()?.get(name));
        let is_free = around.is_some_and(|around| around.additional_properties.is_some());
        if outer.is_none() && !is_free {
            let whole = place.as_str();
            errors.required(&Path::new(&outside(path, name)), &format!("because it is defined in {whole}"));
        }
        let outer_is_either = outer.is_some_and(|outer| outer.x_kubernetes_int_or_string == Some(true));
        alternative(field, outer_is_either, outer, &place, errors);
    }
    if let Some(JSONSchemaPropsOrArray::Schema(items)) = &schema.items {
        let outer = around.and_then(|around| match &around.items {
            Some(JSONSchemaPropsOrArray::Schema(items)) => Some(&**items),
            _ => None,
        });
        alternative(items, false, outer, &path.child("items"), errors);
    }
    for (name, list) in [("allOf", &schema.all_of), ("anyOf", &schema.any_of), ("oneOf", &schema.one_of)] {
        for (index, nested) in list.iter().flatten().enumerate() {
            alternative(nested, is_int_or_string, around, &path.child(name).index(index), errors);
        }
    }
    if let Some(not) = &schema.not {
        alternative(not, is_int_or_string, around, &path.child("not"), errors);
    }
}

/// The path at which the field `name` must be declared, outside any `allOf`, `anyOf`, `oneOf` or `not`.
fn outside(path: &Path, name: &str) -> String {
    let text = path.as_str();
    let cut = [".allOf[", ".anyOf[", ".oneOf[", ".not"].iter().filter_map(|mark| text.find(mark)).min();
    format!("{}.properties[{name}]", &text[..cut.unwrap_or(text.len())])
}

/// Checks that each default is valid and has no unknown fields.
fn defaults(schema: &JSONSchemaProps, compiled: &Schema, path: &Path, errors: &mut FieldErrors) {
    if let Some(default) = &schema.default {
        let path = path.child("default");
        let mut unknown = Vec::new();
        let mut pruned: Value = default.0.clone();
        compiled.prune_value(&mut pruned, "", &mut |field| unknown.push(field));
        if unknown.is_empty() {
            let mut filled = default.0.clone();
            compiled.fill_value(&mut filled);
            let mut found = FieldErrors::default();
            compiled.check(&filled, path.as_str(), &mut found);
            errors.0.append(&mut found.0);
        } else {
            errors.invalid(&path, default.0.clone(), "must not have unknown fields");
        }
    }
    for (name, field) in schema.properties.iter().flatten() {
        if let Some(compiled) = compiled.properties.get(name) {
            defaults(field, compiled, &path.child("properties").key(name), errors);
        }
    }
    if let (Some(JSONSchemaPropsOrArray::Schema(items)), Some(compiled)) = (&schema.items, &compiled.items) {
        defaults(items, compiled, &path.child("items"), errors);
    }
    if let (Some(JSONSchemaPropsOrBool::Schema(additional)), super::schema::Additional::Schema(compiled)) =
        (&schema.additional_properties, &compiled.additional)
    {
        defaults(additional, compiled, &path.child("additionalProperties"), errors);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(field: Value, expected: &[&str]) {
        let schema = json!({ "type": "object", "properties": { "size": field } });
        let mut errors = FieldErrors::default();
        root(&serde_json::from_value(schema).expect("a schema"), false, &Path::new("schema"), &mut errors);
        let found: Vec<_> = errors.0.iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn int_or_string_schemas_cannot_have_properties() {
        check(json!({ "x-kubernetes-int-or-string": true }), &[]);
        let either = json!([{ "type": "integer" }, { "type": "string" }]);
        check(json!({ "type": "integer", "x-kubernetes-int-or-string": true, "anyOf": either }), &[]);
        check(
            json!({ "x-kubernetes-int-or-string": true, "x-kubernetes-preserve-unknown-fields": true }),
            &[
                "schema.properties[size].x-kubernetes-preserve-unknown-fields: Invalid value: true: must be false if x-kubernetes-int-or-string is true",
            ],
        );
    }
}
