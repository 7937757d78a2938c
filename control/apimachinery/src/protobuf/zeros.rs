//! Removes values that Go clients do not write back: zero values of non-pointer fields, the zero time, and line
//! breaks and spare bits in base64.
//!
//! If the server kept them, a client that reads an object and writes it back would change it: an update
//! without changes would replace pods, and immutable fields would seem to differ.

use std::{collections::HashSet, sync::OnceLock};

use naru_model::rfc3339;
use serde_json::{Map, Value};

use super::types::{Field, Kind, Message, SCHEMA, Shape, fields_of, holder, message, types};

/// Removes zero values of non-pointer fields, zero times, and line breaks and spare bits in base64, from an object of a
/// built-in kind. Returns whether there were any.
pub fn drop_redundant(api_version: &str, kind: &str, object: &mut Value) -> bool {
    let (Some((name, _)), Value::Object(fields)) = (message(api_version, kind), object) else { return false };
    clean(name, fields)
}

/// Whether [`drop_redundant`] would remove a zero value from a field of this name in any type. Empty structs
/// do not count: they are always written in the end.
pub fn is_droppable(name: &[u8]) -> bool {
    static NAMES: OnceLock<HashSet<&'static [u8]>> = OnceLock::new();
    let names = NAMES.get_or_init(|| {
        let fields = types().values().flat_map(Message::values);
        let may_go = |field: &&Field| {
            field.drops_zero && !(field.shape == Shape::One && matches!(field.kind, Kind::Message(_)))
        };
        fields.filter(may_go).filter_map(|field| field.name.map(str::as_bytes)).collect()
    });
    names.contains(name)
}

/// Whether [`drop_redundant`] would remove the value `zero` from the field at `path`, a list of field names.
/// Always false inside maps, whose keys make the path ambiguous.
pub fn drops_zero(api_version: &str, kind: &str, path: &[&str], zero: &Value) -> bool {
    let Some((name, fields)) = holder(api_version, kind, path) else { return false };
    let field = fields_of(name).zip(fields.last()).and_then(|(known, field)| known.get(field));
    // The holder's path has no keys of maps, so it is shorter where `path` goes through one.
    fields.len() == path.len() && field.is_some_and(|field| is_redundant(field, zero))
}

fn clean(message: &'static str, object: &mut Map<String, Value>) -> bool {
    let Some(fields) = fields_of(message) else { return false };
    let mut is_changed = false;
    object.retain(|name, value| {
        let Some(field) = fields.get(name.as_str()) else { return true };
        is_changed |= match (field.shape, &mut *value) {
            (Shape::One, value) => clean_value(field.kind, value),
            (Shape::List, Value::Array(items)) => clean_all(field.kind, items.iter_mut()),
            (Shape::Map, Value::Object(items)) => clean_all(field.kind, items.values_mut()),
            _ => false,
        };
        let stays = !is_redundant(field, value);
        is_changed |= !stays;
        stays
    });
    is_changed
}

fn clean_all<'a>(kind: Kind, items: impl Iterator<Item = &'a mut Value>) -> bool {
    items.filter_map(|item| clean_value(kind, item).then_some(())).count() > 0
}

fn clean_value(kind: Kind, value: &mut Value) -> bool {
    match (kind, value) {
        (Kind::Message(inner), Value::Object(object)) => clean(inner, object),
        (Kind::SchemaOrBool | Kind::SchemaOrList | Kind::SchemaOrTexts, Value::Object(schema)) => {
            clean(SCHEMA, schema)
        }
        (Kind::SchemaOrList, Value::Array(schemas)) => clean_all(Kind::Message(SCHEMA), schemas.iter_mut()),
        (Kind::Base64, Value::String(text)) => {
            let length = text.len();
            text.retain(|character| !matches!(character, '\r' | '\n'));
            clear_spare_bits(text) || text.len() < length
        }
        _ => false,
    }
}

/// Clears the bits of the last base64 symbol that belong to no byte, which Go ignores. Returns whether any were set.
fn clear_spare_bits(text: &mut String) -> bool {
    const SYMBOLS: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let symbols = text.trim_end_matches('=');
    let end = symbols.len();
    let Some(last) = symbols.chars().next_back().and_then(|last| SYMBOLS.find(last)) else { return false };
    let cleared = match text.len() - end {
        1 => last & !0b11,
        2 => last & !0b1111,
        _ => last,
    };
    text.replace_range(end - 1..end, &SYMBOLS[cleared..=cleared]);
    cleared != last
}

fn is_redundant(field: &Field, value: &Value) -> bool {
    match (field.shape, field.kind) {
        // Go writes the zero time as null, also behind a pointer.
        (Shape::One, Kind::Time) => value.as_str() == Some(rfc3339::ZERO),
        _ => field.drops_zero && is_zero_of(field, value),
    }
}

/// Whether `value` is the zero value of the field's own type. A zero of another type is kept, so that it is
/// reported as a mistake.
fn is_zero_of(field: &Field, value: &Value) -> bool {
    let fits = match (field.shape, field.kind) {
        (Shape::List, _) | (_, Kind::Texts) => value.is_array(),
        (Shape::Map, _) | (_, Kind::Message(_)) => value.is_object(),
        (_, Kind::Text | Kind::Base64) => value.is_string(),
        (_, Kind::Integer | Kind::Double) => value.is_number(),
        (_, Kind::Boolean) => value.is_boolean(),
        // The other types are structs, which Go always writes.
        _ => false,
    };
    fits && is_zero(value)
}

pub fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn zero_values_are_dropped_where_go_omits_them() {
        let mut deployment = json!({ "metadata": { "name": "web", "labels": {} }, "spec": {
            "replicas": 0, "minReadySeconds": 0, "paused": false, "unheard": "",
            "template": { "spec": {
                "nodeSelector": {}, "tolerations": [], "hostname": "", "hostNetwork": "",
                "securityContext": {}, "automountServiceAccountToken": false,
                "volumes": [{ "name": "a", "emptyDir": { "medium": "" } }],
                "containers": [{
                    "name": "c", "args": [], "env": [{ "name": "PROXY", "value": "" }], "resources": { "limits": {} },
                    "args2": null,
                }],
            } },
        } });
        assert!(drop_redundant("apps/v1", "Deployment", &mut deployment));
        let expected = json!({ "metadata": { "name": "web" }, "spec": {
            "replicas": 0, "unheard": "",
            "template": { "spec": {
                "hostNetwork": "", "securityContext": {}, "automountServiceAccountToken": false,
                "volumes": [{ "name": "a", "emptyDir": {} }],
                "containers": [{ "name": "c", "env": [{ "name": "PROXY" }], "args2": null }],
            } },
        } });
        assert_eq!(deployment, expected);
        assert!(!drop_redundant("apps/v1", "Deployment", &mut deployment));
        assert!(!drop_redundant("example.com/v1", "Shop", &mut json!({ "spec": { "args": [] } })));
    }

    #[test]
    fn empty_values_in_maps_and_free_form_fields_are_kept() {
        let map = json!({ "data": { "a": "" }, "metadata": { "annotations": { "b": "" } } });
        assert!(!drop_redundant("v1", "ConfigMap", &mut map.clone()));
        let schema = json!({ "properties": { "a": {
            "type": "string", "default": "", "nullable": false, "items": { "required": [] },
        } } });
        let definition =
            |schema: Value| json!({ "spec": { "versions": [{ "schema": { "openAPIV3Schema": schema } }] } });
        let mut found = definition(schema);
        assert!(drop_redundant("apiextensions.k8s.io/v1", "CustomResourceDefinition", &mut found));
        let kept = json!({ "properties": { "a": { "type": "string", "default": "", "items": {} } } });
        assert_eq!(found, definition(kept));
    }

    #[test]
    fn zero_times_are_dropped() {
        let zero = json!(rfc3339::ZERO);
        let mut event = json!({ "firstTimestamp": zero, "message": zero });
        assert!(drop_redundant("v1", "Event", &mut event));
        assert_eq!(event, json!({ "message": zero }));
        assert!(drops_zero("v1", "Pod", &["status", "startTime"], &zero));
    }

    #[test]
    fn line_breaks_in_base64_are_removed() {
        let mut secret = json!({ "data": { "a": "YW\r\nJj\n" }, "stringData": { "b": "x\n" } });
        assert!(drop_redundant("v1", "Secret", &mut secret));
        assert_eq!(secret, json!({ "data": { "a": "YWJj" }, "stringData": { "b": "x\n" } }));
    }

    #[test]
    fn spare_bits_in_base64_are_cleared() {
        let mut secret = json!({ "data": { "a": "YR==", "b": "YWJ=\n", "c": "YWJj", "d": "==", "e": "é=" } });
        assert!(drop_redundant("v1", "Secret", &mut secret));
        assert_eq!(secret["data"], json!({ "a": "YQ==", "b": "YWI=", "c": "YWJj", "d": "==", "e": "é=" }));
        assert!(!drop_redundant("v1", "Secret", &mut secret));
    }

    #[test]
    fn a_single_zero_value_is_judged_as_in_a_whole_object() {
        let drops = |path: &str, zero: Value| {
            let path: Vec<&str> = path.split('.').collect();
            drops_zero("apps/v1", "Deployment", &path, &zero)
        };
        assert!(drops("spec.minReadySeconds", json!(0)));
        assert!(drops("spec.template.spec.containers.args", json!([])));
        assert!(!drops("spec.replicas", json!(0)), "a pointer");
        assert!(!drops("spec.minReadySeconds", json!("")), "a mistake");
        assert!(!drops("metadata.labels.name", json!("")), "a value of a map");
        assert!(!drops("metadata.labels.a.labels", json!({})), "the same");
    }

    #[test]
    fn only_fields_that_go_omits_are_droppable() {
        assert!(is_droppable(b"minReadySeconds"));
        assert!(!is_droppable(b"lastState"), "it is always there");
        assert!(!is_droppable(b"allowPrivilegeEscalation"), "a pointer");
    }
}
