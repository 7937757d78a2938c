//! Tests that no kind loses fields: an object with all fields of its schema is decoded and encoded again.

use serde_json::{Map, Value};

use super::Served;
use crate::api::openapi;

/// Fields that clients can write but not read.
const WRITE_ONLY: &[&str] = &["Secret.stringData"];
const TIME: &str = "2026-01-02T03:04:05";

/// A value for `schema` with all fields set; `None` where the schema is recursive.
fn fill(schema: &Value, definitions: &Value, within: &mut Vec<String>) -> Option<Value> {
    let reference = schema.get("$ref").or_else(|| schema.pointer("/allOf/0/$ref")).and_then(Value::as_str);
    if let Some(name) = reference.and_then(|reference| reference.rsplit('/').next()) {
        if within.iter().any(|outer| outer == name) {
            return None;
        }
        if let Some(choice) = definitions[name]["enum"].get(0) {
            return Some(choice.clone());
        }
        within.push(name.to_owned());
        let filled = fill(&definitions[name], definitions, within);
        within.pop();
        return filled;
    }
    let text = |name: &str| schema.get(name).and_then(Value::as_str).unwrap_or_default();
    Some(match (text("type"), text("format")) {
        ("boolean", _) => true.into(),
        ("integer" | "number", _) | (_, "int-or-string") => 1.into(),
        ("string", "date-time") => format!("{TIME}Z").into(),
        // The same value as `stringData` stores under this key.
        ("string", "byte") => "MQ==".into(),
        ("string", _) => "1".into(),
        ("array", _) => fill(&schema["items"], definitions, within).into_iter().collect(),
        _ => object(schema, definitions, within).into(),
    })
}

fn object(schema: &Value, definitions: &Value, within: &mut Vec<String>) -> Map<String, Value> {
    let properties = schema.get("properties").and_then(Value::as_object);
    let has = |name: &str| properties.is_some_and(|properties| properties.contains_key(name));
    // For embedded objects, leave type information out.
    let is_object = has("apiVersion") && has("kind") && has("metadata");
    let mut filled = Map::new();
    for (name, property) in properties.into_iter().flatten() {
        if is_object && (name == "apiVersion" || name == "kind") {
            continue;
        }
        if let Some(value) = fill(property, definitions, within) {
            filled.insert(name.clone(), value);
        }
    }
    if let Some(values) = schema.get("additionalProperties").filter(|values| values.is_object())
        && let Some(value) = fill(values, definitions, within)
    {
        filled.insert("1".into(), value);
    }
    filled
}

/// Records the fields of `before` that are different in `after`.
fn lost(before: &Value, after: &Value, path: &str, places: &mut Vec<String>) {
    match (before, after) {
        (Value::Object(map), Value::Object(_)) => {
            for (name, value) in map {
                lost(value, &after[name.as_str()], &format!("{path}.{name}"), places);
            }
        }
        (Value::Array(items), Value::Array(others)) if items.len() <= others.len() => {
            items.iter().zip(others).for_each(|(item, other)| lost(item, other, path, places));
        }
        (Value::String(text), Value::String(other)) if text.starts_with(TIME) && other.starts_with(TIME) => {}
        _ if before == after || WRITE_ONLY.contains(&path) => {}
        _ => places.push(format!("{path}: {before} became {after}")),
    }
}

/// Returns the fields that an object of this kind loses in a round trip.
fn check(served: &Served, definitions: &Value) -> Vec<String> {
    let schema = &definitions[&served.type_name];
    assert!(schema["properties"].is_object(), "{} has no schema", served.type_name);
    let before = fill(schema, definitions, &mut vec![served.type_name.clone()]).expect("an object");
    let mut unknown = Vec::new();
    let mut record = |path: String| unknown.push(path);
    let stored = match served.conversion {
        None => Ok(before.clone()),
        Some(conversion) => (conversion.to_stored)(before.clone(), &mut record),
    };
    let mut object = stored
        .and_then(|stored| served.kind.decode_value(stored, &mut record))
        .unwrap_or_else(|error| panic!("{}: {error} in {before}", served.qualified));
    assert_eq!(unknown, [] as [String; 0], "{}", served.qualified);
    served.kind.default(&mut *object);
    let after: Value = serde_json::from_slice(&object.to_json().expect("JSON")).expect("JSON");
    let after = served.conversion.map_or(after.clone(), |conversion| (conversion.to_served)(after));
    let mut places = Vec::new();
    lost(&before, &after, served.info.kind, &mut places);
    places.iter().map(|place| format!("{}: {place}", served.api_version)).collect()
}

#[test]
fn every_kind_round_trips_all_schema_fields() {
    let kinds = crate::testing::client().registry().kinds();
    let document = openapi::v2_document(kinds.all());
    let lost: Vec<String> =
        kinds.all().iter().flat_map(|served| check(served, &document["definitions"])).collect();
    assert_eq!(lost, [] as [String; 0]);
}

#[test]
fn every_kind_with_a_status_keeps_an_empty_one() {
    let kinds = crate::testing::client().registry().kinds();
    let view = naru_store::Snapshot::default();
    let context = super::Context { now: k8s_openapi::jiff::Timestamp::UNIX_EPOCH, view: &view };
    for served in kinds.all() {
        if served.kind.is_custom() || !served.info.subresources.contains(&"status") {
            continue;
        }
        let old = served.kind.decode(b"{}", &mut |_| ()).expect("an object");
        let mut new = old.boxed();
        served.kind.prepare_status_update(&mut *new, &*old, &context);
        assert!(new.to_value().expect("JSON")["status"].is_object(), "{}", served.qualified);
    }
}

#[test]
fn every_kind_of_kubernetes_is_known_in_protobuf() {
    let kinds = crate::testing::client().registry().kinds();
    for served in kinds.all().iter().filter(|served| served.info.group != "naru.dev") {
        let known = naru_apimachinery::protobuf::go_field(
            &served.api_version,
            served.info.kind,
            &["metadata", "name"],
        );
        let holder = known.map(|(holder, _)| holder);
        assert_eq!(holder, Some("ObjectMeta"), "{} in {}", served.info.kind, served.api_version);
    }
}
