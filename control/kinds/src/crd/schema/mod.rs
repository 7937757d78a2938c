//! Structural schemas: describe the objects of a custom resource.
//!
//! A schema is built once from the definition's JSON ([`Schema::build`]). It can then remove unknown fields
//! from objects (`prune`), set defaults (`defaults`) and validate (`validate`, `lists`). Source: the
//! structural schema rules of Kubernetes' apiextensions and the error texts of kube-openapi.

mod build;
mod defaults;
mod embedded;
mod lists;
mod pattern;
mod prune;
#[cfg(test)]
mod tests;
mod validate;

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::ValidationRule;
use serde_json::Value;

pub use pattern::Pattern;

/// The type of a value. Integers are valid as numbers, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

impl Type {
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "object" => Self::Object,
            "array" => Self::Array,
            "string" => Self::String,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "boolean" => Self::Boolean,
            _ => return None,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Object => "object",
            Self::Array => "array",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
        }
    }
}

/// How fields that are not in `properties` are treated (`additionalProperties`).
#[derive(Debug, Default)]
pub enum Additional {
    /// Not specified: such fields are removed.
    #[default]
    Unsaid,
    Any,
    Schema(Box<Schema>),
}

/// How server-side apply merges lists (`x-kubernetes-list-type`).
#[derive(Debug, Default, PartialEq, Eq)]
pub enum ListKind {
    #[default]
    Atomic,
    Set,
    /// Items are identified by these fields.
    Map(Vec<String>),
}

/// A numeric minimum or maximum, and whether it is exclusive.
pub type Bound = Option<(f64, bool)>;

/// A compiled schema.
#[derive(Debug, Default)]
pub struct Schema {
    pub kind: Option<Type>,
    pub nullable: bool,
    pub format: Option<String>,
    pub default: Option<Value>,
    pub choices: Vec<Value>,
    pub maximum: Bound,
    pub minimum: Bound,
    pub multiple_of: Option<f64>,
    pub max_length: Option<i64>,
    pub min_length: Option<i64>,
    pub pattern: Option<Arc<Pattern>>,
    pub max_items: Option<i64>,
    pub min_items: Option<i64>,
    pub max_properties: Option<i64>,
    pub min_properties: Option<i64>,
    pub required: Vec<String>,
    /// Boxed, because each node of the map has space for eleven values, and most objects have few fields.
    pub properties: BTreeMap<String, Box<Self>>,
    pub additional: Additional,
    pub items: Option<Box<Self>>,
    pub all_of: Vec<Self>,
    pub any_of: Vec<Self>,
    pub one_of: Vec<Self>,
    pub not: Option<Box<Self>>,
    pub preserves_unknown: bool,
    pub is_embedded: bool,
    pub is_int_or_string: bool,
    pub list_kind: ListKind,
    pub rules: Vec<ValidationRule>,
    /// Whether this schema or a nested one has CEL rules.
    pub has_rules: bool,
}

impl Schema {
    /// The schema of the field or entry `key`.
    pub fn child(&self, key: &str) -> Option<&Self> {
        match (self.properties.get(key), &self.additional) {
            (Some(schema), _) | (None, Additional::Schema(schema)) => Some(&**schema),
            (None, Additional::Unsaid | Additional::Any) => None,
        }
    }
}

/// Appends a field to a path: `spec` and `size` give `spec.size`.
pub(super) fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.into() } else { format!("{path}.{key}") }
}
