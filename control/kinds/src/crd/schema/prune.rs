//! Removes fields that a schema does not know.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Map, Value};

use super::{Additional, Schema, join};

/// Fields that every object may have.
const TYPE_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

impl Schema {
    /// Removes unknown fields from a whole object, and calls `unknown` with their paths.
    pub fn prune(&self, object: &mut Map<String, Value>, unknown: &mut dyn FnMut(String)) {
        self.prune_map(object, "", true, unknown);
    }

    fn prune_map(
        &self,
        map: &mut Map<String, Value>,
        path: &str,
        is_resource: bool,
        unknown: &mut dyn FnMut(String),
    ) {
        let mut gone = Vec::new();
        for (key, value) in map.iter_mut() {
            if is_resource && TYPE_FIELDS.contains(&key.as_str()) {
                continue;
            }
            match self.child(key) {
                Some(schema) => schema.prune_value(value, &join(path, key), unknown),
                None if self.preserves_unknown || matches!(self.additional, Additional::Any) => (),
                None => gone.push(key.clone()),
            }
        }
        for key in gone {
            map.remove(&key);
            unknown(join(path, &key));
        }
    }

    /// Removes unknown fields from the value at `path`.
    pub fn prune_value(&self, value: &mut Value, path: &str, unknown: &mut dyn FnMut(String)) {
        match value {
            Value::Object(map) => {
                if self.is_embedded
                    && let Some(metadata) = map.get_mut("metadata")
                {
                    prune_metadata(metadata, &join(path, "metadata"), unknown);
                    normalize_metadata(metadata);
                }
                self.prune_map(map, path, self.is_embedded, unknown);
            }
            Value::Array(items) => {
                // Without a schema, items keep their fields only if the list preserves unknown fields.
                let none = Self { preserves_unknown: self.preserves_unknown, ..Self::default() };
                let schema = self.items.as_deref().unwrap_or(&none);
                for (index, item) in items.iter_mut().enumerate() {
                    schema.prune_value(item, &format!("{path}[{index}]"), unknown);
                }
            }
            _ => (),
        }
    }
}

/// Removes unknown fields from the metadata of an embedded object.
fn prune_metadata(metadata: &mut Value, path: &str, unknown: &mut dyn FnMut(String)) {
    const KNOWN: [&str; 15] = [
        "annotations",
        "creationTimestamp",
        "deletionGracePeriodSeconds",
        "deletionTimestamp",
        "finalizers",
        "generateName",
        "generation",
        "labels",
        "managedFields",
        "name",
        "namespace",
        "ownerReferences",
        "resourceVersion",
        "selfLink",
        "uid",
    ];
    if let Value::Object(map) = metadata {
        map.retain(|key, _| {
            let is_known = KNOWN.contains(&key.as_str());
            if !is_known {
                unknown(join(path, key));
            }
            is_known
        });
    }
}

/// Rewrites the metadata of an embedded object as Go does, so that empty values are no change of the object.
/// Malformed metadata is left to validation.
fn normalize_metadata(metadata: &mut Value) {
    const ZERO_TIME: &str = "0001-01-01T00:00:00Z";
    if metadata.is_null() {
        *metadata = Map::new().into();
    }
    let Ok(typed) = naru_model::json::from_value::<ObjectMeta>(metadata) else { return };
    let Ok(Value::Object(mut fields)) = serde_json::to_value(typed) else { return };
    fields.retain(|key, value| match value {
        Value::String(text) => !text.is_empty() && text != ZERO_TIME,
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
        Value::Number(number) => key != "generation" || number.as_i64() != Some(0),
        _ => true,
    });
    *metadata = fields.into();
}
