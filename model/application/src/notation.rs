//! Writes a spec as its client wrote it, as Kubernetes does for a custom resource.
//!
//! The Rust types read `args: []` like no `args`, and `cpu: 0.5` like `cpu: "0.5"`. Argo CD and OpenTofu compare their manifest
//! with the stored object, so an object remembers these differences beside its spec. They never affect its meaning.
//! Unknown fields and `null` are dropped.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_model::json::WithSource;
use schemars::{JsonSchema, Schema, generate::SchemaSettings};
use serde::{
    Deserialize, Serialize, Serializer,
    de::{DeserializeOwned, Error, Unexpected},
};
use serde_json::{Value, json};

/// The fields that a client wrote differently than the spec's type would. The default has none.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Notation(Vec<Difference>);

/// One field in both notations. `None` means that it is absent.
#[derive(Debug, Clone, PartialEq)]
struct Difference {
    /// The JSON pointer of the object that has the field.
    parent: String,
    field: String,
    canonical: Option<Value>,
    sent: Option<Value>,
}

/// An object as it is read.
#[derive(Default, Deserialize)]
#[serde(
    rename_all = "camelCase",
    default,
    bound = "S: DeserializeOwned + Default, T: DeserializeOwned + Default"
)]
pub(crate) struct Incoming<S, T> {
    pub api_version: String,
    pub kind: String,
    pub metadata: ObjectMeta,
    pub spec: WithSource<S>,
    pub status: Option<T>,
}

/// An object as it is written.
#[derive(Serialize)]
#[serde(rename_all = "camelCase", bound = "S: Serialize, T: Serialize")]
pub(crate) struct Outgoing<'a, S, T> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub metadata: &'a ObjectMeta,
    pub spec: InNotation<'a, S>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<&'a T>,
}

/// Serializes a spec. A field that has been changed since it was read is written in the canonical way.
pub(crate) struct InNotation<'a, S>(pub &'a S, pub &'a Notation);

impl Notation {
    /// Compares a spec with the JSON from which it was read. `schema` says which fields are known.
    pub(crate) fn of<S: Serialize>(spec: &WithSource<S>, schema: &Schema) -> Self {
        let mut notation = Self::default();
        notation.compare("", schema.as_value(), &json!(spec.value), &spec.source);
        notation
    }

    /// Records an object before its fields, so that they can be restored in this order.
    fn compare(&mut self, pointer: &str, schema: &Value, canonical: &Value, sent: &Value) {
        if canonical == sent {
            return;
        }
        for (index, item) in sent.as_array().into_iter().flatten().enumerate() {
            self.compare(&format!("{pointer}/{index}"), &schema["items"], &canonical[index], item);
        }
        for (field, schema) in
            schema["properties"].as_object().filter(|_| sent.is_object()).into_iter().flatten()
        {
            let ours = canonical.get(field);
            let theirs = match (ours, &sent[field]) {
                (_, Value::Null) => None,
                (None, Value::Object(_)) => Some(json!({})),
                (Some(_), Value::Object(_) | Value::Array(_)) => ours.cloned(),
                (_, other) => Some(other.clone()),
            };
            if ours != theirs.as_ref() {
                let (parent, field) = (pointer.to_owned(), field.clone());
                self.0.push(Difference { parent, field, canonical: ours.cloned(), sent: theirs });
            }
            self.compare(&format!("{pointer}/{field}"), schema, &canonical[field], &sent[field]);
        }
    }

    fn restore(&self, spec: &mut Value) {
        for Difference { parent, field, canonical, sent } in &self.0 {
            if let Some(Value::Object(fields)) = spec.pointer_mut(parent)
                && fields.get(field) == canonical.as_ref()
            {
                match sent {
                    Some(value) => fields.insert(field.clone(), value.clone()),
                    None => fields.remove(field),
                };
            }
        }
    }
}

impl<S: Serialize> Serialize for InNotation<'_, S> {
    fn serialize<W: Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
        let Self(spec, notation) = self;
        if notation.0.is_empty() {
            return spec.serialize(serializer);
        }
        let mut spec = json!(spec);
        notation.restore(&mut spec);
        spec.serialize(serializer)
    }
}

/// The schema of `S`, without references.
pub(crate) fn inline_schema<S: JsonSchema>() -> Schema {
    let settings = SchemaSettings::openapi3().with(|settings| settings.inline_subschemas = true);
    settings.into_generator().into_root_schema_for::<S>()
}

/// Accepts only `expected`, or the empty string that Go clients send for it.
pub(crate) fn constant<E: Error>(found: &str, expected: &'static str) -> Result<String, E> {
    if found.is_empty() || found == expected {
        return Ok(expected.into());
    }
    Err(E::invalid_value(Unexpected::Str(found), &expected))
}

/// Implements `Serialize` and `Deserialize` for a kind that has a [`Notation`].
macro_rules! serde_with_notation {
    ($kind:ty, $spec:ty, $status:ty) => {
        impl serde::Serialize for $kind {
            fn serialize<W: serde::Serializer>(&self, serializer: W) -> Result<W::Ok, W::Error> {
                use $crate::notation::{InNotation, Outgoing};
                let Self { api_version, kind, metadata, spec, status, notation } = self;
                let (spec, status) = (InNotation(spec, notation), status.as_ref());
                Outgoing { api_version, kind, metadata, spec, status }.serialize(serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $kind {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                use k8s_openapi::Resource;
                use std::sync::LazyLock;
                use $crate::notation::{Incoming, constant, inline_schema};
                static SCHEMA: LazyLock<schemars::Schema> = LazyLock::new(inline_schema::<$spec>);
                let object = Incoming::<$spec, $status>::deserialize(deserializer)?;
                Ok(Self {
                    api_version: constant::<D::Error>(&object.api_version, <Self as Resource>::API_VERSION)?,
                    kind: constant::<D::Error>(&object.kind, <Self as Resource>::KIND)?,
                    notation: $crate::Notation::of(&object.spec, &SCHEMA),
                    metadata: object.metadata,
                    spec: object.spec.value,
                    status: object.status,
                })
            }
        }
    };
}

pub(crate) use serde_with_notation;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Application, manifest::typed, queue::Queue};

    #[test]
    fn a_spec_is_written_as_it_was_read() {
        let spec = json!({
            "image": "web", "args": [], "env": {}, "scaleToZero": false, "schedules": [], "canary": {}, "clientLimits": {},
            "limits": { "cpu": 0.5, "memory": 128_000_000 }, "storage": { "paths": [] }, "queues": [{}],
            "podTemplatePatch": { "spec": { "volumes": null } },
        });
        let object = json!({ "spec": spec });
        assert_eq!(json!(typed::<Application>(object.clone()))["spec"], spec);
        assert_eq!(json!(serde_json::from_value::<Application>(object).unwrap())["spec"], spec);
        let spec = json!({ "target": { "service": "web" }, "suspend": false, "schedules": [] });
        assert_eq!(json!(typed::<Queue>(json!({ "spec": spec })))["spec"], spec);
    }

    #[test]
    fn unknown_fields_and_nulls_are_dropped() {
        let spec = json!({ "image": "web", "args": null, "other": false, "limits": { "ram": [] } });
        let application: Application = typed(json!({ "spec": spec }));
        assert_eq!(json!(application)["spec"], json!({ "image": "web", "limits": {} }));
    }

    #[test]
    fn a_change_takes_effect_and_leaves_the_other_fields_alone() {
        let spec = json!({ "image": "web", "args": [], "hosts": [], "canary": {}, "limits": { "cpu": 1 } });
        let mut application: Application = typed(json!({ "spec": spec }));
        application.spec.canary = None;
        application.spec.version.limits.cpu = None;
        application.spec.version.args.push("-v".into());
        assert_eq!(json!(application)["spec"], json!({ "image": "web", "args": ["-v"], "hosts": [] }));
    }
}
