//! The values that expressions work with.

use std::{cmp::Ordering, collections::BTreeMap, fmt, ops::Deref, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use k8s_openapi::jiff::SignedDuration;
use serde_json::Value as Json;

use super::{EvalError, failed, kubernetes_types::KubernetesValue, numbers, text::quote, time::Moment};

/// Longest text in an error message, in bytes.
const MAX_SHOWN_BYTES: usize = 1024;

/// A value. Cloning is cheap, since large contents are shared.
#[derive(Debug, Clone)]
pub enum Value {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
    Timestamp(Moment),
    Duration(SignedDuration),
    List(Arc<List>),
    Map(Arc<BTreeMap<Key, Self>>),
    Optional(Option<Box<Self>>),
    Type(&'static str),
    Kubernetes(Arc<KubernetesValue>),
}

/// A map's key. Equal numbers of different types are the same key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Bool(bool),
    Number(i128),
    String(Arc<str>),
}

impl Key {
    pub fn of(value: &Value) -> Option<Self> {
        Some(match value {
            Value::Bool(flag) => Self::Bool(*flag),
            Value::Int(number) => Self::Number((*number).into()),
            Value::Uint(number) => Self::Number((*number).into()),
            Value::Double(number) if number.fract() == 0.0 => Self::Number(*number as i128),
            Value::String(text) => Self::String(text.clone()),
            _ => return None,
        })
    }

    pub fn text(text: &str) -> Self {
        Self::String(text.into())
    }

    pub fn value(&self) -> Value {
        match self {
            Self::Bool(flag) => Value::Bool(*flag),
            Self::Number(number) => {
                i64::try_from(*number).map_or_else(|_| Value::Uint(*number as u64), Value::Int)
            }
            Self::String(text) => Value::String(text.clone()),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(flag) => write!(formatter, "{flag}"),
            Self::Number(number) => write!(formatter, "{number}"),
            Self::String(text) => formatter.write_str(text),
        }
    }
}

/// A list. It may stand for a set or a map (`x-kubernetes-list-type`): then order does not matter, and `+`
/// merges.
#[derive(Debug)]
pub struct List {
    items: Vec<Value>,
    item_identity: ItemIdentity,
}

/// How a list's items are identified when lists are compared or merged.
#[derive(Debug, Clone)]
enum ItemIdentity {
    Position,
    /// By value: the list is a set.
    Value,
    /// By these fields: the list is a map.
    Fields(Vec<String>),
}

impl Deref for List {
    type Target = [Value];

    fn deref(&self) -> &[Value] {
        &self.items
    }
}

impl List {
    /// The cost of [`Self::joined`], in the units of [`Value::weight`].
    pub fn cost_of_joining(&self, other: &Self) -> u64 {
        match self.item_identity {
            ItemIdentity::Position => (self.len() + other.len()) as u64,
            ItemIdentity::Value | ItemIdentity::Fields(_) => self.weight() + other.weight(),
        }
    }

    /// Concatenates two lists. In a set or map list, an item of `other` replaces the one with the same identity.
    pub fn joined(&self, other: &Self) -> Self {
        let mut items = self.items.clone();
        if matches!(self.item_identity, ItemIdentity::Position) {
            items.extend_from_slice(other);
        } else {
            let mut places: BTreeMap<Vec<Key>, usize> =
                self.items.iter().map(|item| self.identity(item)).zip(0..).collect();
            for item in &other.items {
                let place = *places.entry(self.identity(item)).or_insert(items.len());
                if place == items.len() {
                    items.push(item.clone());
                } else {
                    items[place] = item.clone();
                }
            }
        }
        Self { items, item_identity: self.item_identity.clone() }
    }

    fn weight(&self) -> u64 {
        self.items.iter().map(Value::weight).sum()
    }

    fn by_identity<'a>(&self, items: &'a [Value]) -> BTreeMap<Vec<Key>, &'a Value> {
        items.iter().map(|item| (self.identity(item), item)).collect()
    }

    /// The key that identifies `item` in a set or a map.
    fn identity(&self, item: &Value) -> Vec<Key> {
        // Other values, such as times, are identified by their debug text.
        let key = |value: &Value| Key::of(value).unwrap_or_else(|| Key::text(&format!("{value:?}")));
        match (&self.item_identity, item) {
            (ItemIdentity::Fields(names), Value::Map(map)) => {
                names.iter().map(|name| key(map.get(&Key::text(name)).unwrap_or(&Value::Null))).collect()
            }
            _ => vec![key(item)],
        }
    }
}

/// As in Kubernetes, the left list decides whether order matters.
impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        if matches!(self.item_identity, ItemIdentity::Position) {
            return self.items == other.items;
        }
        // Equal lists have equal weights. Comparing items only then keeps the work within the cost that was
        // charged.
        self.len() == other.len()
            && self.weight() == other.weight()
            && self.by_identity(self) == self.by_identity(other)
    }
}

impl Value {
    pub fn text(text: impl Into<Arc<str>>) -> Self {
        Self::String(text.into())
    }

    pub fn list(items: Vec<Self>) -> Self {
        Self::List(Arc::new(List { items, item_identity: ItemIdentity::Position }))
    }

    /// A list that is a set: its items are unique, and their order does not matter.
    pub fn set(items: Vec<Self>) -> Self {
        Self::List(Arc::new(List { items, item_identity: ItemIdentity::Value }))
    }

    /// A list of maps, identified by their fields `keys`; the order does not matter.
    pub fn map_list(items: Vec<Self>, keys: Vec<String>) -> Self {
        Self::List(Arc::new(List { items, item_identity: ItemIdentity::Fields(keys) }))
    }

    pub fn some(value: Self) -> Self {
        Self::Optional(Some(Box::new(value)))
    }

    /// Converts JSON without a schema: numbers without a fraction become ints.
    pub fn from_json(json: &Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(*flag),
            Json::Number(number) => match (number.as_i64(), number.as_u64()) {
                (Some(number), _) => Self::Int(number),
                (None, Some(number)) => Self::Uint(number),
                (None, None) => Self::Double(number.as_f64().unwrap_or(f64::NAN)),
            },
            Json::String(text) => Self::text(text.as_str()),
            Json::Array(items) => Self::list(items.iter().map(Self::from_json).collect()),
            Json::Object(map) => Self::Map(Arc::new(
                map.iter().map(|(key, value)| (Key::text(key), Self::from_json(value))).collect(),
            )),
        }
    }

    /// Converts the value to JSON.
    ///
    /// # Errors
    /// Types, maps whose keys are not strings, and most of Kubernetes' own values have no JSON form.
    pub fn to_json(&self) -> Result<Json, EvalError> {
        Ok(match self {
            Self::Null => Json::Null,
            Self::Bool(flag) => (*flag).into(),
            Self::Int(number) => (*number).into(),
            Self::Uint(number) => (*number).into(),
            Self::Double(number) => (*number).into(),
            Self::String(text) => (&**text).into(),
            Self::Bytes(bytes) => STANDARD.encode(bytes).into(),
            Self::Timestamp(time) => time.to_string().into(),
            Self::Duration(duration) => super::time::format_duration(*duration).into(),
            Self::List(items) => Json::Array(items.iter().map(Self::to_json).collect::<Result<_, _>>()?),
            Self::Map(map) => {
                let entries = map.iter().map(|(key, value)| match key {
                    Key::String(text) => Ok((text.to_string(), value.to_json()?)),
                    other => failed(format!("a map with the key {other} has no JSON form")),
                });
                Json::Object(entries.collect::<Result<_, _>>()?)
            }
            Self::Optional(None) => Json::Null,
            Self::Optional(Some(value)) => value.to_json()?,
            Self::Kubernetes(inner) => match &**inner {
                KubernetesValue::Message(message) => {
                    let fields =
                        message.fields.iter().map(|(name, value)| Ok((name.clone(), value.to_json()?)));
                    Json::Object(fields.collect::<Result<_, _>>()?)
                }
                other => return failed(format!("a value of type '{}' has no JSON form", other.type_name())),
            },
            Self::Type(_) => return failed("a type has no JSON form"),
        })
    }

    /// The name of the value's type, as `type(…)` and error messages show it.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Kubernetes(inner) => inner.type_name(),
        }
    }

    /// Formats the value for an error message, without quoting strings. Error messages do not count against the cost
    /// budget, so long strings are truncated and other large values show only their type.
    pub fn unquoted(&self) -> String {
        match self {
            Self::String(text) => text[..text.floor_char_boundary(MAX_SHOWN_BYTES)].to_owned(),
            Self::Bytes(_) | Self::List(_) | Self::Map(_) | Self::Optional(_) | Self::Kubernetes(_) => {
                self.type_name().into()
            }
            other => other.to_string(),
        }
    }

    /// The cost of reading the whole value, in steps.
    pub fn weight(&self) -> u64 {
        self.weight_up_to(u64::MAX)
    }

    /// Like [`Self::weight`], but stops counting at about `limit`.
    fn weight_up_to(&self, limit: u64) -> u64 {
        match self {
            Self::String(text) => 1 + text.len() as u64 / 10,
            Self::Bytes(bytes) => 1 + bytes.len() as u64 / 10,
            Self::List(items) => 1 + weight_of(items.iter(), limit),
            Self::Map(map) => 1 + weight_of(map.values(), limit),
            Self::Optional(Some(value)) => 1 + value.weight_up_to(limit),
            _ => 1,
        }
    }

    /// The smaller of the two values' weights, computed without fully traversing the larger value.
    pub fn lesser_weight(&self, other: &Self) -> u64 {
        let mut limit = 64;
        loop {
            let weight = self.weight_up_to(limit).min(other.weight_up_to(limit));
            if weight < limit {
                return weight;
            }
            limit *= 4;
        }
    }

    /// Whether values of this type can be compared with `<`.
    pub fn is_ordered(&self) -> bool {
        let has_order = matches!(
            self,
            Self::Bool(_) | Self::String(_) | Self::Bytes(_) | Self::Timestamp(_) | Self::Duration(_)
        );
        has_order || self.number().is_some()
    }

    fn number(&self) -> Option<Number> {
        Some(match self {
            Self::Int(number) => Number::Whole((*number).into()),
            Self::Uint(number) => Number::Whole((*number).into()),
            Self::Double(number) => Number::Double(*number),
            _ => return None,
        })
    }

    /// Compares two values of the same type, or two numbers of any types. `None` if they have no order.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        if let (Some(one), Some(other)) = (self.number(), other.number()) {
            return one.compare(other);
        }
        match (self, other) {
            (Self::Bool(one), Self::Bool(other)) => Some(one.cmp(other)),
            (Self::String(one), Self::String(other)) => Some(one.cmp(other)),
            (Self::Bytes(one), Self::Bytes(other)) => Some(one.cmp(other)),
            (Self::Timestamp(one), Self::Timestamp(other)) => Some(one.cmp(other)),
            (Self::Duration(one), Self::Duration(other)) => Some(one.cmp(other)),
            _ => None,
        }
    }
}

fn weight_of<'a>(parts: impl Iterator<Item = &'a Value>, limit: u64) -> u64 {
    let mut weight = 0;
    for part in parts {
        if weight >= limit {
            break;
        }
        weight += part.weight_up_to(limit - weight);
    }
    weight
}

enum Number {
    Whole(i128),
    Double(f64),
}

impl Number {
    fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Whole(one), Self::Whole(other)) => Some(one.cmp(&other)),
            (Self::Double(one), Self::Double(other)) => one.partial_cmp(&other),
            (Self::Whole(one), Self::Double(other)) => (one as f64).partial_cmp(&other),
            (Self::Double(one), Self::Whole(other)) => one.partial_cmp(&(other as f64)),
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::List(one), Self::List(other)) => Arc::ptr_eq(one, other) || one == other,
            (Self::Map(one), Self::Map(other)) => Arc::ptr_eq(one, other) || one == other,
            (Self::Optional(one), Self::Optional(other)) => one == other,
            (Self::Type(one), Self::Type(other)) => one == other,
            (Self::Kubernetes(one), Self::Kubernetes(other)) => one == other,
            _ => self.compare(other) == Some(Ordering::Equal),
        }
    }
}

/// The value for error messages, with strings in quotation marks.
impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => formatter.write_str("null"),
            Self::Bool(flag) => write!(formatter, "{flag}"),
            Self::Int(number) => write!(formatter, "{number}"),
            Self::Uint(number) => write!(formatter, "{number}"),
            Self::Double(number) => formatter.write_str(&numbers::shortest(*number)),
            Self::String(text) => formatter.write_str(&quote(text)),
            Self::Bytes(bytes) => write!(formatter, "{:?}", String::from_utf8_lossy(bytes)),
            Self::Timestamp(time) => write!(formatter, "{time}"),
            Self::Duration(duration) => formatter.write_str(&super::time::format_duration(*duration)),
            Self::List(items) => {
                let items: Vec<String> = items.iter().map(ToString::to_string).collect();
                write!(formatter, "[{}]", items.join(", "))
            }
            Self::Map(map) => {
                let entries: Vec<String> =
                    map.iter().map(|(key, value)| format!("{}: {value}", key.value())).collect();
                write!(formatter, "{{{}}}", entries.join(", "))
            }
            Self::Optional(None) => formatter.write_str("optional.none()"),
            Self::Optional(Some(value)) => write!(formatter, "optional({value})"),
            Self::Type(name) => formatter.write_str(name),
            Self::Kubernetes(inner) => write!(formatter, "{inner}"),
        }
    }
}
