//! The schemas of the served types and of all types within them.

use std::sync::Arc;

use naru_apimachinery::{
    Served,
    protobuf::{Kind, Shape, fields_of_type},
};
use naru_model::{
    apply::{self, Extension},
    patch::merge_keys,
    schemas,
};
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use super::{Dialect, operations::PATCH, roots};

/// All schemas by type name, as in `components.schemas` (v3) or `definitions` (v2).
pub(super) fn of(served: &[Arc<Served>], dialect: Dialect) -> Map<String, Value> {
    let mut generator = generator(dialect);
    let mut schemas = Map::new();
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions", &mut generator);
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.Status", &mut generator);
    roots::add_group_version_types(&mut generator);
    for resource in served {
        add_types(resource, &mut generator);
        if resource.info.verbs.contains(&"list") {
            add_list(resource, dialect, &mut schemas);
        }
    }
    schemas::add("io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta", &mut generator);
    finish(generator, &mut schemas, dialect);
    for resource in served {
        if let Some(schema) = schemas.get_mut(&resource.type_name) {
            let info = resource.info;
            schema["x-kubernetes-group-version-kind"] =
                json!([{ "group": info.group, "version": info.version, "kind": info.kind }]);
        }
    }
    if served.iter().any(|resource| resource.info.verbs.contains(&"patch")) {
        // Generated clients have a type for the body of a patch.
        let description = "The body of a PATCH request, whose content type says how it is to be read.";
        schemas.insert(PATCH.into(), json!({ "description": description, "type": "object" }));
    }
    schemas
}

/// The response schemas of the discovery paths above the group versions.
pub(super) fn of_roots(dialect: Dialect) -> Map<String, Value> {
    let mut generator = generator(dialect);
    let mut schemas = Map::new();
    roots::add_types(&mut generator);
    finish(generator, &mut schemas, dialect);
    schemas
}

fn generator(dialect: Dialect) -> SchemaGenerator {
    let mut settings = SchemaSettings::openapi3();
    settings.definitions_path = match dialect {
        Dialect::V2 => "/definitions".into(),
        Dialect::V3 => "/components/schemas".into(),
    };
    settings.into_generator()
}

/// Takes the generator's schemas and adds what the Rust types do not express.
fn finish(mut generator: SchemaGenerator, schemas: &mut Map<String, Value>, dialect: Dialect) {
    schemas.append(&mut generator.take_definitions(true));
    for (type_name, schema) in schemas {
        add_merge_facts(type_name, schema);
        correct_required(type_name, schema);
        open_any_value(type_name, schema);
        say_scalar(type_name, schema, dialect);
        say_values(type_name, schema, dialect);
        match dialect {
            Dialect::V2 => unwrap_references(schema),
            Dialect::V3 => wrap_references(schema),
        }
    }
}

/// Adds the types of a resource and its subresources.
fn add_types(resource: &Served, generator: &mut SchemaGenerator) {
    match resource.conversion {
        None => resource.kind.add_schema(generator),
        Some(_) => schemas::add(&resource.type_name, generator),
    }
    for subresource in resource.info.subresources {
        match *subresource {
            "scale" => schemas::add("io.k8s.api.autoscaling.v1.Scale", generator),
            "eviction" => schemas::add("io.k8s.api.policy.v1.Eviction", generator),
            "binding" => schemas::add("io.k8s.api.core.v1.Binding", generator),
            "token" => schemas::add("io.k8s.api.authentication.v1.TokenRequest", generator),
            _ => {}
        }
    }
}

/// Adds the schema of a list such as `DeploymentList`, for which there is no Rust type.
fn add_list(resource: &Served, dialect: Dialect, schemas: &mut Map<String, Value>) {
    let info = resource.info;
    let reference = |type_name: &str| json!({ "$ref": dialect.reference(type_name) });
    let schema = json!({
        "description": format!("{} is a list of {}.", resource.list_kind, info.plural),
        "type": "object",
        "properties": {
            "apiVersion": { "type": "string", "description": "The versioned schema of this representation." },
            "kind": { "type": "string", "description": "The REST resource that this object represents." },
            "metadata": reference("io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta"),
            "items": { "type": "array", "description": "The objects.", "items": reference(&resource.type_name) },
        },
        "required": ["items"],
        "x-kubernetes-group-version-kind":
            [{ "group": info.group, "version": info.version, "kind": resource.list_kind }],
    });
    schemas.insert(list_type(resource), schema);
}

/// The type name of a resource's list.
pub(super) fn list_type(resource: &Served) -> String {
    format!("{}List", resource.type_name)
}

/// Adds each field's merge strategy for strategic merge patch and server-side apply.
fn add_merge_facts(type_name: &str, schema: &mut Value) {
    for Extension { field, name, value } in apply::extensions(type_name) {
        let place = match field {
            "" => Some(&mut *schema),
            field => schema.get_mut("properties").and_then(|properties| properties.get_mut(field)),
        };
        if let Some(place) = place {
            place[name] = value;
        }
    }
    let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) else { return };
    for (field, property) in properties {
        let Some(facts) = merge_keys::of(type_name, field) else { continue };
        property["x-kubernetes-patch-strategy"] = facts.strategy.as_str().into();
        if let Some(key) = facts.key {
            property["x-kubernetes-patch-merge-key"] = key.into();
        }
    }
}

/// Types of `core/v1` that refer to an object by name, and whose name may be empty.
const MAY_BE_UNNAMED: &[&str] = &[
    "ConfigMapEnvSource",
    "ConfigMapKeySelector",
    "ConfigMapProjection",
    "ConfigMapVolumeSource",
    "LocalObjectReference",
    "SecretEnvSource",
    "SecretKeySelector",
    "SecretProjection",
];

/// Corrects which fields are required. The Rust types always have metadata and names, but Kubernetes rarely
/// requires them, and generated clients check that.
fn correct_required(type_name: &str, schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else { return };
    let mut required = match schema.remove("required") {
        Some(Value::Array(required)) => required,
        _ => Vec::new(),
    };
    match type_name.strip_prefix("io.k8s.api.core.v1.") {
        Some("Event") => (),
        Some(name) if MAY_BE_UNNAMED.contains(&name) => required.retain(|field| field != "name"),
        _ => required.retain(|field| field != "metadata"),
    }
    if type_name == "io.k8s.api.events.v1.Event" {
        required.push("eventTime".into());
    }
    if !required.is_empty() {
        schema.insert("required".into(), required.into());
    }
}

/// CustomResourceDefinition types whose values can have several JSON types. As in Kubernetes, their schemas have only a
/// description, because kubectl would enforce any further constraint.
const ANY_VALUE: &[&str] =
    &["JSON", "JSONSchemaPropsOrArray", "JSONSchemaPropsOrBool", "JSONSchemaPropsOrStringArray"];

fn open_any_value(type_name: &str, schema: &mut Value) {
    let name = type_name.strip_prefix("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.");
    if let (Some(schema), true) = (schema.as_object_mut(), name.is_some_and(|name| ANY_VALUE.contains(&name)))
    {
        schema.retain(|key, _| key == "description");
    }
}

/// Adds the allowed values and defaults of fields. As in Kubernetes, defaults are only in version 3.
fn say_values(type_name: &str, schema: &mut Value, dialect: Dialect) {
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    let (Some(fields), Some(properties)) = (fields_of_type(type_name), properties) else { return };
    for (name, property) in properties {
        let Some(field) = fields.get(name.as_str()) else { continue };
        let choices: Vec<String> = field.choices().collect();
        if !choices.is_empty()
            && let Some(Value::String(description)) = property.get_mut("description")
        {
            let choices: Vec<_> = choices.iter().map(|choice| format!(" - `{choice:?}`")).collect();
            description.extend(["\n\nPossible enum values:\n", &choices.join("\n")]);
        }
        let is_struct = matches!(field.kind, Kind::Message(_));
        let zero = match field.kind {
            Kind::Message(_) => Some(json!({})),
            Kind::Text => Some("".into()),
            Kind::Integer | Kind::Double => Some(0.into()),
            Kind::Boolean => Some(false.into()),
            _ => None,
        };
        let default = match field.shape {
            Shape::One if is_struct => zero.clone().filter(|_| field.drops_zero),
            Shape::One => field.default().or_else(|| zero.clone().filter(|_| field.is_always_there)),
            Shape::List | Shape::Map => None,
        };
        if dialect == Dialect::V3
            && let Some(default) = default
        {
            property["default"] = default;
        }
        let value = match field.shape {
            Shape::One => Some(property),
            Shape::List => property.get_mut("items"),
            Shape::Map => property.get_mut("additionalProperties"),
        };
        let Some(value) = value else { continue };
        if !choices.is_empty() {
            value["enum"] = choices.into();
        }
        if dialect == Dialect::V3
            && field.shape != Shape::One
            && let Some(zero) = zero
        {
            value["default"] = zero;
        }
    }
}

/// Corrects the schema of types that are written as a number or a string. Version 2 cannot express that, so
/// they are strings there, as generated clients and `kubectl explain` expect.
fn say_scalar(type_name: &str, schema: &mut Value, dialect: Dialect) {
    let (format, types) = match type_name {
        "io.k8s.apimachinery.pkg.util.intstr.IntOrString" => (Some("int-or-string"), ["integer", "string"]),
        "io.k8s.apimachinery.pkg.api.resource.Quantity" => (None, ["string", "number"]),
        _ => return,
    };
    let Some(schema) = schema.as_object_mut() else { return };
    schema.retain(|key, _| key == "description");
    match dialect {
        Dialect::V2 => schema.insert("type".into(), "string".into()),
        Dialect::V3 => schema.insert("oneOf".into(), types.map(|name| json!({ "type": name })).into()),
    };
    if let Some(format) = format {
        schema.insert("format".into(), format.into());
    }
}

/// Removes `allOf` around references for v2, where a reference can have a description and kubectl does not
/// know `allOf`.
fn unwrap_references(value: &mut Value) {
    match value {
        Value::Object(map) => {
            if let Some(parts) = map.get("allOf").and_then(Value::as_array)
                && let [part] = &parts[..]
                && let Some(reference) = part.get("$ref").cloned()
            {
                map.remove("allOf");
                map.insert("$ref".into(), reference);
            }
            map.values_mut().for_each(unwrap_references);
        }
        Value::Array(items) => items.iter_mut().for_each(unwrap_references),
        _ => {}
    }
}

/// Puts references with a description into an `allOf`: in OpenAPI 3.0 a reference cannot have other fields.
pub(super) fn wrap_references(value: &mut Value) {
    match value {
        Value::Object(map) => {
            // The schema of schemas has a field called `$ref`, whose value is an object.
            if map.len() > 1
                && map.get("$ref").is_some_and(Value::is_string)
                && let Some(reference) = map.remove("$ref")
            {
                map.insert("allOf".into(), json!([{ "$ref": reference }]));
            }
            map.values_mut().for_each(wrap_references);
        }
        Value::Array(items) => items.iter_mut().for_each(wrap_references),
        _ => {}
    }
}
