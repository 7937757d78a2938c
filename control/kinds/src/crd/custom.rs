//! The kind of a custom resource: works on JSON, with the schema of its definition.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::ObjectMeta, jiff::Timestamp};
use naru_model::{
    ResourceInfo,
    apply::ObjectType,
    duration,
    json::{DecodeError, from_value_reporting},
    validation::{FieldError, FieldErrorKind, FieldErrors, Path},
};
use serde::de::Error as _;
use serde_json::{Map, Value, json, value::RawValue};

use super::{conversion::Conversion, jsonpath::JsonPath, rules::Rules, schema::Schema};
use crate::{
    AnyObject, Behavior, Context, ErasedKind, Scale,
    erased::{ConversionError, OnUnknown},
    kind::ColumnOf,
    store::{Draft, Entry, Revision},
    table,
};

/// The type information that all objects of one CRD version share.
pub struct Identity {
    pub kind: String,
    /// `example.com/v1`
    pub api_version: String,
    /// The `apiVersion` of new stored objects.
    pub stored_as: String,
    pub conversion: Arc<Conversion>,
    /// The schemas of all versions, by `apiVersion`.
    pub schemas: Arc<BTreeMap<String, Arc<Schema>>>,
}

impl Identity {
    /// Prunes `object` against the schema of its own version. With `is_read` (it comes from the store), also applies
    /// that version's defaults.
    fn normalize(&self, object: &mut Value, is_read: bool) {
        let schema = object["apiVersion"].as_str().and_then(|version| self.schemas.get(version));
        if let (Some(schema), Value::Object(object)) = (schema, object) {
            schema.prune(object, &mut |_| ());
            if is_read {
                schema.fill(object);
            }
        }
    }
}

/// An object of a custom resource.
#[derive(Clone)]
pub struct CustomObject {
    identity: Arc<Identity>,
    meta: ObjectMeta,
    /// Everything except `apiVersion`, `kind` and `metadata`.
    body: Map<String, Value>,
}

impl CustomObject {
    /// The complete object as JSON.
    fn value(&self) -> Result<Value, serde_json::Error> {
        let mut map = self.body.clone();
        map.insert("apiVersion".into(), self.identity.api_version.as_str().into());
        map.insert("kind".into(), self.identity.kind.as_str().into());
        map.insert("metadata".into(), serde_json::to_value(&self.meta)?);
        Ok(Value::Object(map))
    }
}

impl AnyObject for CustomObject {
    fn meta(&self) -> &ObjectMeta {
        &self.meta
    }
    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.meta
    }
    fn draft(&self) -> Result<Draft, serde_json::Error> {
        let (identity, value) = (&self.identity, self.value()?);
        if identity.api_version == identity.stored_as {
            return Draft::from_value(&value);
        }
        let mut stored = identity.conversion.convert(value, &identity.stored_as)?;
        identity.normalize(&mut stored, false);
        Draft::from_value(&stored)
    }
    fn to_value(&self) -> Result<Value, serde_json::Error> {
        self.value()
    }
    fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec(&self.value()?)
    }
    fn boxed(&self) -> Box<dyn AnyObject> {
        Box::new(self.clone())
    }
    fn as_any(&self) -> &dyn std::any::Any {
        self
    }
    fn as_any_mut(&mut self) -> &mut dyn std::any::Any {
        self
    }
}

/// A printer column.
#[derive(Debug)]
pub struct CustomColumn {
    pub name: String,
    pub kind: String,
    pub format: String,
    pub priority: i32,
    pub description: String,
    pub path: JsonPath,
}

/// Paths to the values of the `scale` subresource.
#[derive(Debug)]
pub struct ScalePaths {
    pub spec_replicas: Vec<String>,
    pub status_replicas: Vec<String>,
    pub selector: Option<Vec<String>>,
}

/// One version of a custom resource.
pub struct CustomKind {
    pub info: &'static ResourceInfo,
    pub identity: Arc<Identity>,
    pub type_name: String,
    pub schema: Arc<Schema>,
    /// Compiled at the first write, because many installed kinds are never used.
    pub rules: OnceLock<Option<Rules>>,
    /// The schema as written in the CRD, for OpenAPI and server-side apply. Parsed, it would take several times the memory.
    pub props: Box<RawValue>,
    pub has_status: bool,
    pub scale: Option<ScalePaths>,
    /// The columns after the name.
    pub columns: Vec<CustomColumn>,
    /// Selectable fields, with names such as `spec.color`.
    pub selectable: Vec<(String, JsonPath)>,
    /// The warning for clients of a deprecated version.
    pub deprecation: Option<String>,
    /// Whether all stored objects already have this version and schema, because the CRD never changed.
    pub is_uniform: bool,
    /// Objects written after this revision have the current schema.
    pub since: AtomicU64,
}

impl CustomKind {
    /// Records that this schema is served from `revision` on.
    pub fn mark_served(&self, revision: Revision) {
        self.since.fetch_min(revision.0, Ordering::Release);
    }

    fn parsed_props(&self) -> Value {
        // The text is valid, but serde_json refuses a field that has the name of its own marker for raw values.
        serde_json::from_str(self.props.get())
            .unwrap_or_else(|_| json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true }))
    }

    fn object(&self, value: Value, unknown: OnUnknown<'_>) -> Result<CustomObject, DecodeError> {
        let Value::Object(mut body) = value else { return Err(DecodeError::custom("it is no object")) };
        body.remove("apiVersion");
        body.remove("kind");
        let metadata =
            body.remove("metadata").filter(|metadata| !metadata.is_null()).unwrap_or_else(|| json!({}));
        let meta = from_value_reporting(&metadata, &mut |path| unknown(format!("metadata.{path}")))?;
        self.schema.prune(&mut body, unknown);
        Ok(CustomObject { identity: self.identity.clone(), meta, body })
    }

    /// Converts a stored object to this version. Defaults are set by the version in which it was stored.
    fn load_custom(&self, json: &Bytes) -> Result<CustomObject, serde_json::Error> {
        let identity = &self.identity;
        let read = |object: &mut Value| identity.normalize(object, true);
        let value = identity.conversion.convert_stored(json, &identity.api_version, &read)?;
        Ok(self.object(value, &mut |_| ())?)
    }

    /// Validates against the OpenAPI schema, then against the CEL rules, which need a mostly valid object.
    fn check(&self, object: &CustomObject, old: Option<&CustomObject>, errors: &mut FieldErrors) {
        let (value, before) = match (object.value(), old.map(CustomObject::value).transpose()) {
            (Ok(value), Ok(old)) => (value, old),
            (Err(error), _) | (_, Err(error)) => {
                return errors.invalid(&Path::default(), Value::Null, &error.to_string());
            }
        };
        self.schema.check(&value, "", errors);
        self.schema.check_lists(&value, &Path::default(), errors);
        if let Some(old) = old
            && !errors.is_empty()
        {
            ratchet(object, old, errors);
        }
        let Some(rules) = self.rules.get_or_init(|| Rules::compile(&self.schema)) else { return };
        if errors.0.iter().any(|error| BLOCKING.contains(&error.kind)) {
            errors.0.push(FieldError {
                kind: FieldErrorKind::Invalid,
                field: "<nil>".into(),
                message: "Invalid value: null: some validation rules were not checked because the object was invalid; \
                          correct the existing errors to complete validation"
                    .into(),
            });
            return;
        }
        rules.validate(&self.schema, &value, before.as_ref(), errors);
    }
}

fn as_custom(object: &dyn AnyObject) -> &CustomObject {
    object.as_any().downcast_ref().expect("a kind is handed only objects of its own")
}

fn as_custom_mut(object: &mut dyn AnyObject) -> &mut CustomObject {
    object.as_any_mut().downcast_mut().expect("a kind is handed only objects of its own")
}

#[async_trait]
impl ErasedKind for CustomKind {
    fn resource(&self) -> &'static ResourceInfo {
        self.info
    }

    fn stored_as(&self) -> String {
        self.identity.stored_as.clone()
    }

    fn add_schema(&self, generator: &mut schemars::SchemaGenerator) {
        generator.subschema_for::<naru_model::schemas::ObjectMeta>();
        let is_v2 = generator.settings().definitions_path.contains("definitions");
        let mut schema = super::openapi::document(self.parsed_props(), is_v2);
        super::openapi::add_selectable(&mut schema, &self.field_names());
        generator.definitions_mut().insert(self.type_name.clone(), schema);
    }

    fn is_custom(&self) -> bool {
        true
    }

    fn decode(&self, json: &[u8], unknown: OnUnknown<'_>) -> Result<Box<dyn AnyObject>, DecodeError> {
        self.decode_value(serde_json::from_slice(json)?, unknown)
    }

    fn decode_value(&self, value: Value, unknown: OnUnknown<'_>) -> Result<Box<dyn AnyObject>, DecodeError> {
        Ok(Box::new(self.object(value, unknown)?))
    }

    fn load(&self, entry: &Entry) -> Result<Arc<dyn AnyObject>, serde_json::Error> {
        let mut object = self.load_custom(&entry.json)?;
        // As for other kinds, managed fields are kept in the entry.
        object.meta.managed_fields = None;
        Ok(Arc::new(object))
    }

    fn is_served_as_stored(&self, entry: &Entry) -> bool {
        self.is_uniform
            || (self.identity.api_version == self.identity.stored_as
                && entry.written.0 > self.since.load(Ordering::Acquire))
    }

    async fn prepare(&self, entries: &[Arc<Entry>]) -> Result<(), ConversionError> {
        if self.is_uniform {
            return Ok(());
        }
        let (identity, due) =
            (&self.identity, entries.iter().filter(|entry| !self.is_served_as_stored(entry)));
        let stored = due.map(|entry| entry.json.clone()).collect();
        let read = |object: &mut Value| identity.normalize(object, true);
        identity.conversion.prepare(stored, &identity.api_version, &read).await.map_err(ConversionError)
    }

    fn as_served(&self, json: &Bytes) -> Result<Bytes, serde_json::Error> {
        Ok(serde_json::to_vec(&self.load_custom(json)?.value()?)?.into())
    }

    fn behavior(&self) -> Behavior {
        Behavior {
            requires_resource_version: true,
            reset_by_status: &["spec", "metadata"],
            ..Behavior::default()
        }
    }

    fn default(&self, object: &mut dyn AnyObject) {
        self.schema.fill(&mut as_custom_mut(object).body);
    }

    fn prepare_create(&self, object: &mut dyn AnyObject, _context: &Context<'_>) {
        if self.has_status {
            as_custom_mut(object).body.remove("status");
        }
    }

    fn prepare_update(&self, new: &mut dyn AnyObject, old: &dyn AnyObject, _context: &Context<'_>) {
        if self.has_status {
            carry(&mut as_custom_mut(new).body, &as_custom(old).body, |key| key == "status");
        }
    }

    fn prepare_status_update(&self, new: &mut dyn AnyObject, old: &dyn AnyObject, _context: &Context<'_>) {
        let (new, old) = (as_custom_mut(new), as_custom(old));
        carry(&mut new.body, &old.body, |key| key != "status");
        let managed_fields = new.meta.managed_fields.take();
        new.meta = ObjectMeta {
            managed_fields,
            resource_version: new.meta.resource_version.take(),
            ..old.meta.clone()
        };
    }

    fn validate_create(&self, object: &dyn AnyObject, errors: &mut FieldErrors) {
        self.check(as_custom(object), None, errors);
    }

    fn validate_update(&self, new: &dyn AnyObject, old: &dyn AnyObject, errors: &mut FieldErrors) {
        let mut found = FieldErrors::default();
        self.check(as_custom(new), Some(as_custom(old)), &mut found);
        errors.0.append(&mut found.0);
    }

    fn validate_status_update(&self, new: &dyn AnyObject, old: &dyn AnyObject, errors: &mut FieldErrors) {
        self.validate_update(new, old, errors);
    }

    fn deprecation(&self) -> Option<&str> {
        self.deprecation.as_deref()
    }

    fn is_spec_changed(&self, new: &dyn AnyObject, old: &dyn AnyObject) -> bool {
        let (new, old) = (&as_custom(new).body, &as_custom(old).body);
        let counts = |key: &str| !(self.has_status && key == "status");
        let differs = |one: &Map<String, Value>, other: &Map<String, Value>| {
            one.iter().any(|(key, value)| counts(key) && other.get(key) != Some(value))
        };
        differs(new, old) || differs(old, new)
    }

    fn object_type(&self) -> Option<ObjectType> {
        Some(ObjectType::of_custom_resource(&self.parsed_props()))
    }

    fn columns(&self) -> Vec<ColumnOf<'_>> {
        let own = self.columns.iter().map(|column| ColumnOf {
            name: &column.name,
            kind: &column.kind,
            format: &column.format,
            priority: column.priority,
            description: &column.description,
        });
        std::iter::once(table::NAME).chain(own).collect()
    }

    fn row(&self, entry: &Entry, now: Timestamp) -> Vec<Value> {
        let json = if self.is_served_as_stored(entry) {
            Ok(entry.json.clone())
        } else {
            self.as_served(&entry.json)
        };
        let value: Value = json.and_then(|json| serde_json::from_slice(&json)).unwrap_or_default();
        let cells = self.columns.iter().map(|column| cell(&column.kind, column.path.first(&value), now));
        std::iter::once(entry.meta.name.clone().into()).chain(cells).collect()
    }

    fn field_names(&self) -> Vec<&str> {
        self.selectable.iter().map(|(name, _)| name.as_str()).collect()
    }

    fn field(&self, entry: &Entry, name: &str) -> String {
        let Some((_, path)) = self.selectable.iter().find(|(known, _)| known == name) else {
            return String::new();
        };
        let json = if self.is_served_as_stored(entry) {
            Ok(entry.json.clone())
        } else {
            self.as_served(&entry.json)
        };
        let value: Value = json.and_then(|json| serde_json::from_slice(&json)).unwrap_or_default();
        match path.first(&value) {
            Some(Value::String(text)) => text.clone(),
            Some(Value::Null) | None => String::new(),
            Some(other) => other.to_string(),
        }
    }

    fn scale(&self, object: &dyn AnyObject) -> Option<Scale> {
        let (paths, body) = (self.scale.as_ref()?, &as_custom(object).body);
        let number = |path| at(body, path).and_then(Value::as_i64).unwrap_or(0) as i32;
        let selector = paths.selector.as_ref().and_then(|path| at(body, path)).and_then(Value::as_str);
        Some(Scale {
            spec_replicas: number(&paths.spec_replicas),
            status_replicas: number(&paths.status_replicas),
            selector: selector.unwrap_or_default().into(),
        })
    }

    fn replicas_path(&self) -> Vec<&str> {
        self.scale.iter().flat_map(|paths| &paths.spec_replicas).map(String::as_str).collect()
    }

    fn set_scale(&self, object: &mut dyn AnyObject, replicas: i32) {
        let Some((last, parents)) = self.scale.as_ref().and_then(|paths| paths.spec_replicas.split_last())
        else {
            return;
        };
        let mut map = &mut as_custom_mut(object).body;
        for name in parents {
            let next = map.entry(name.clone()).or_insert_with(|| json!({}));
            let Value::Object(next) = next else { return };
            map = next;
        }
        map.insert(last.clone(), replicas.into());
        // The path need not be in the schema.
        self.schema.prune(&mut as_custom_mut(object).body, &mut |_| ());
    }
}

/// Rules are not evaluated if there is an error of one of these kinds.
const BLOCKING: [FieldErrorKind; 5] = [
    FieldErrorKind::NotSupported,
    FieldErrorKind::Required,
    FieldErrorKind::TooLong,
    FieldErrorKind::TooMany,
    FieldErrorKind::TypeInvalid,
];

/// Validation ratcheting: drops errors about values that an update leaves unchanged, because the schema may be newer
/// than the object. For a missing field, its parent is compared.
fn ratchet(new: &CustomObject, old: &CustomObject, errors: &mut FieldErrors) {
    errors.0.retain(|error| {
        let Some(mut steps) = steps(&error.field) else { return true };
        if error.kind == FieldErrorKind::Required {
            steps.pop();
        }
        let (now, before) = (follow(&new.body, &steps), follow(&old.body, &steps));
        now.is_none() || now != before
    });
}

/// The segments of a path such as `spec.ports[0].name`; `None` for the whole object.
fn steps(field: &str) -> Option<Vec<&str>> {
    if field == "<nil>" || field.is_empty() {
        return None;
    }
    Some(field.split(['.', '[', ']']).filter(|step| !step.is_empty()).collect())
}

fn follow<'a>(body: &'a Map<String, Value>, steps: &[&str]) -> Option<&'a Value> {
    let (first, rest) = steps.split_first()?;
    rest.iter().try_fold(body.get(*first)?, |value, step| match value {
        Value::Object(map) => map.get(*step),
        Value::Array(items) => items.get(step.parse::<usize>().ok()?),
        _ => None,
    })
}

fn at<'a>(body: &'a Map<String, Value>, path: &[String]) -> Option<&'a Value> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(body.get(first)?, |value, name| value.get(name))
}

/// Restores from `old` the fields whose names satisfy `chooses`.
fn carry(new: &mut Map<String, Value>, old: &Map<String, Value>, chooses: impl Fn(&str) -> bool) {
    new.retain(|key, _| !chooses(key));
    let carried = old.iter().filter(|(key, _)| chooses(key));
    new.extend(carried.map(|(key, value)| (key.clone(), value.clone())));
}

/// The table cell for the value at a printer column's JSONPath.
fn cell(kind: &str, found: Option<&Value>, now: Timestamp) -> Value {
    let Some(found) = found.filter(|found| !found.is_null()) else { return Value::Null };
    match (kind, found) {
        ("string", Value::String(text)) => text.as_str().into(),
        ("string", other) => other.to_string().into(),
        ("integer", Value::Number(number)) => {
            number.as_i64().or_else(|| number.as_f64().map(|number| number as i64)).into()
        }
        ("number", Value::Number(number)) => Value::Number(number.clone()),
        ("boolean", Value::Bool(flag)) => (*flag).into(),
        ("date", Value::String(text)) if text.is_empty() => "<unknown>".into(),
        ("date", Value::String(text)) => match text.parse::<Timestamp>() {
            Ok(time) => duration::human(now.duration_since(time)).into(),
            Err(_) => "<invalid>".into(),
        },
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printer_column_cells_have_the_type_of_their_column() {
        let now = "2026-01-01T00:00:00Z".parse().expect("a time");
        for (kind, found, expected) in [
            ("string", json!(["a", 1]), json!("[\"a\",1]")),
            ("integer", json!(3.5), json!(3)),
            ("integer", json!("3"), Value::Null),
            ("boolean", json!(true), json!(true)),
            ("date", json!("2025-12-31T11:30:00Z"), json!("12h")),
            ("date", json!("soon"), json!("<invalid>")),
            ("date", json!(""), json!("<unknown>")),
        ] {
            assert_eq!(cell(kind, Some(&found), now), expected, "{kind} {found}");
        }
    }
}
