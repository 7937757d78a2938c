//! Pairs each value of a written object with its old value, if that can be found.

use std::cell::OnceCell;

use serde_json::Value as Json;

use crate::{
    cel::{Key, Value},
    crd::schema::{ListKind, Schema},
};

/// A value both as JSON and as a CEL value.
#[derive(Clone, Copy)]
pub struct TypedJson<'a> {
    pub json: &'a Json,
    pub value: &'a Value,
}

impl TypedJson<'_> {
    fn child(self, key: &str) -> Option<Self> {
        let (Json::Object(json), Value::Map(value)) = (self.json, self.value) else { return None };
        let child = Self { json: json.get(key)?, value: value.get(&Key::text(key))? };
        child.unless_null()
    }

    fn item(self, index: usize) -> Option<Self> {
        let (Json::Array(json), Value::List(value)) = (self.json, self.value) else { return None };
        let item = Self { json: json.get(index)?, value: value.get(index)? };
        item.unless_null()
    }

    /// `None` for null: as in Kubernetes, rules are not evaluated on null values.
    fn unless_null(self) -> Option<Self> {
        (!self.json.is_null()).then_some(self)
    }
}

/// A value inside an object, with its old value.
pub struct Node<'a> {
    pub schema: &'a Schema,
    pub new: TypedJson<'a>,
    /// The value before the update; `None` for new values, and if the old one cannot be identified.
    pub old: Option<TypedJson<'a>>,
    /// The parent value.
    around: Option<&'a Self>,
    /// Cached, because every item of a list may need the list's result.
    is_unchanged: OnceCell<bool>,
}

impl<'a> Node<'a> {
    /// The root node of an object.
    pub fn root(schema: &'a Schema, new: TypedJson<'a>, old: Option<TypedJson<'a>>) -> Self {
        Self { schema, new, old, around: None, is_unchanged: OnceCell::new() }
    }

    /// The value of the field or entry `key`.
    pub fn child(&self, key: &str) -> Option<Node<'_>> {
        let old = self.old.and_then(|old| old.child(key));
        Some(self.within(self.schema.child(key)?, self.new.child(key)?, old))
    }

    pub fn item(&self, index: usize) -> Option<Node<'_>> {
        let old = self.old.and_then(|old| {
            let place = counterpart(&self.schema.list_kind, self.new.json, index, old.json)?;
            old.item(place)
        });
        Some(self.within(self.schema.items.as_deref()?, self.new.item(index)?, old))
    }

    fn within<'b>(&'b self, schema: &'b Schema, new: TypedJson<'b>, old: Option<TypedJson<'b>>) -> Node<'b> {
        Node { schema, new, old, around: Some(self), is_unchanged: OnceCell::new() }
    }

    /// Whether the update left the value unchanged. If its old value is unknown, the nearest ancestor with a known old
    /// value is compared instead.
    pub fn is_unchanged(&self) -> bool {
        *self.is_unchanged.get_or_init(|| match (self.old, self.around) {
            (Some(old), _) => is_same(self.schema, self.new.json, old.json),
            (None, Some(around)) => around.is_unchanged(),
            (None, None) => false,
        })
    }
}

/// The index in `old` of the item that is now at `index`. Only lists of type `map` identify their items.
fn counterpart(kind: &ListKind, new: &Json, index: usize, old: &Json) -> Option<usize> {
    let (ListKind::Map(keys), Json::Array(old)) = (kind, old) else { return None };
    let item = new.get(index)?;
    let is_it =
        |old: &Json| keys.iter().all(|key| item.get(key).is_some_and(|value| old.get(key) == Some(value)));
    // Try the same index first, because most items do not move.
    if old.get(index).is_some_and(is_it) { Some(index) } else { old.iter().position(is_it) }
}

/// Whether two values are equal. The order in lists of type `map` does not matter. As in Kubernetes, fields
/// without a schema count as changed.
fn is_same(schema: &Schema, new: &Json, old: &Json) -> bool {
    match (new, old) {
        (Json::Array(items), Json::Array(before)) => match (&schema.list_kind, &schema.items) {
            (kind @ ListKind::Map(_), Some(schema)) => {
                items.len() == before.len()
                    && items.iter().enumerate().all(|(index, item)| {
                        counterpart(kind, new, index, old)
                            .is_some_and(|place| is_same(schema, item, &before[place]))
                    })
            }
            _ => items == before,
        },
        (Json::Object(fields), Json::Object(before)) => {
            fields.len() == before.len()
                && fields.iter().all(|(key, value)| {
                    schema
                        .child(key)
                        .zip(before.get(key))
                        .is_some_and(|(schema, old)| is_same(schema, value, old))
                })
        }
        _ => new == old,
    }
}
