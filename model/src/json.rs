//! Reads API objects from JSON as Go does, and writes them as Go does.
//!
//! All types are read through one [`Deserializer`] implementation. serde generates the code to decode a type
//! once for each implementation, and for the hundreds of types of the API that was most of the control
//! plane's code. serde_json still parses unusual strings and numbers, and skips unknown fields.

mod common_kinds;
mod error;
mod writer;

use std::{borrow::Cow, fmt::Write, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, Error as _, Expected, IgnoredAny, IntoDeserializer, MapAccess,
        SeqAccess, Unexpected, Visitor, value::StrDeserializer,
    },
    forward_to_deserialize_any,
};
use serde_json::{Number, Value};

use crate::rfc3339;

pub use error::{DecodeError, ErrorLocation, Problem};
pub use writer::to_vec;

/// The maximum nesting depth of lists and maps, as in serde_json.
const MAX_DEPTH: usize = 127;
/// The maximum number of unknown fields reported per object. There may be hundreds of thousands, each with a long path.
const MAX_REPORTED: usize = 1000;
/// A path counts once more towards [`MAX_REPORTED`] for each this many bytes. The key of a map in it can have megabytes.
const LONG_PATH: usize = 1024;
/// The maximum memory for the items of all lists in an object from a client, in bytes. The three bytes `{},` are a
/// container or a volume of two kilobytes.
const MAX_ITEM_BYTES: usize = 32 << 20;
const TRANSITION_TIME: &str = "lastTransitionTime";
/// The name by which [`WithSource`] requests its value twice.
const WITH_SOURCE: &str = "WithSource";

/// A value together with the JSON from which it was read. Its unknown fields and errors are reported as usual.
#[derive(Debug, Default)]
pub struct WithSource<T> {
    pub value: T,
    pub source: Value,
}

/// Parses an object. Unknown fields are ignored. `null` stands for the zero value (`""`, `0`, `[]`, `{}`) of
/// a field that is not optional.
///
/// # Errors
/// The first syntax error, or else the first value of a wrong type.
pub fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T, DecodeError> {
    parse(json, &mut |_| (), usize::MAX)
}

/// As [`from_slice`], for an object from a client. Passes the paths of unknown fields
/// (`spec.containers[0].imagee`) to `unknown`, up to a limit of 1000.
///
/// # Errors
/// As [`from_slice`], or the items of its lists would take more than 32 MiB.
pub fn from_slice_reporting<T: DeserializeOwned>(
    json: &[u8],
    unknown: &mut dyn FnMut(String),
) -> Result<T, DecodeError> {
    parse(json, unknown, MAX_ITEM_BYTES)
}

fn parse<T: DeserializeOwned>(
    json: &[u8],
    unknown: &mut dyn FnMut(String),
    item_bytes: usize,
) -> Result<T, DecodeError> {
    let mut reader = Reader::new(json, unknown)?;
    reader.item_bytes = item_bytes;
    match T::deserialize(&mut reader) {
        Ok(object) => reader.end().map(|()| object),
        Err(error) => Err(reader.explain(error)),
    }
}

/// As [`from_slice_reporting`], for JSON that is already parsed.
///
/// # Errors
/// As [`from_slice`], without a location.
pub fn from_value_reporting<T: DeserializeOwned>(
    value: &Value,
    unknown: &mut dyn FnMut(String),
) -> Result<T, DecodeError> {
    from_slice_reporting(&serde_json::to_vec(value)?, unknown).map_err(|error| error.at(None))
}

/// As [`from_value_reporting`], ignoring unknown fields.
///
/// # Errors
/// As [`from_slice`], without a location.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T, DecodeError> {
    from_value_reporting(value, &mut |_| ())
}

/// Writes JSON as Go does, with `<`, `>` and `&` escaped. Returns "" for values that JSON cannot express.
pub fn to_go_text<T: serde::Serialize + ?Sized>(value: &T) -> String {
    let json = serde_json::to_string(value).unwrap_or_default();
    json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

struct Reader<'de, 'u> {
    text: &'de str,
    at: usize,
    /// The path to the current value, with one segment per enclosing list or map.
    steps: Vec<Step<'de>>,
    unknown: &'u mut dyn FnMut(String),
    reported: usize,
    /// The bytes that further items of lists may take in memory.
    item_bytes: usize,
}

enum Step<'de> {
    Field(Cow<'de, str>),
    Index(usize),
}

/// A scalar, or the kind of container that begins at the current position.
enum Begin<'de> {
    Null,
    Bool(bool),
    Number(Number),
    Text(Cow<'de, str>),
    List,
    Map,
}

impl<'de, 'u> Reader<'de, 'u> {
    fn new(json: &'de [u8], unknown: &'u mut dyn FnMut(String)) -> Result<Self, DecodeError> {
        match std::str::from_utf8(json) {
            Ok(text) => {
                Ok(Self { text, at: 0, steps: Vec::new(), unknown, reported: 0, item_bytes: usize::MAX })
            }
            Err(error) => Err(serde_json::from_slice::<Value>(json)
                .map_or_else(DecodeError::from, |_| DecodeError::custom(error))),
        }
    }

    fn end(&mut self) -> Result<(), DecodeError> {
        if self.peek().is_none() { Ok(()) } else { Err(self.explain(malformed())) }
    }

    /// Returns the first syntax error if there is one, as Go checks the whole text first; otherwise `error` with its
    /// location.
    #[cold]
    fn explain(&self, error: DecodeError) -> DecodeError {
        if let Err(error) = serde_json::from_str::<Value>(self.text) {
            return error.into();
        }
        let before = &self.text.as_bytes()[..self.at];
        let line = 1 + memchr::memchr_iter(b'\n', before).count();
        let column = before.len() - memchr::memrchr(b'\n', before).map_or(0, |end| end + 1);
        error.at(Some(ErrorLocation { path: self.path(), offset: self.at, line, column }))
    }

    fn peek(&mut self) -> Option<u8> {
        let rest = &self.text.as_bytes()[self.at..];
        let space = rest.iter().take_while(|byte| matches!(byte, b' ' | b'\n' | b'\t' | b'\r')).count();
        self.at += space;
        rest.get(space).copied()
    }

    /// Skips `byte` if it comes next, and returns whether it did.
    fn pass(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Reads one value with serde_json.
    fn take<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let mut values = serde_json::Deserializer::from_str(&self.text[self.at..]).into_iter();
        let value = values.next().ok_or_else(malformed)??;
        self.at += values.byte_offset();
        Ok(value)
    }

    fn begin(&mut self) -> Result<Begin<'de>, DecodeError> {
        let begin = match self.peek().ok_or_else(malformed)? {
            b'"' => Begin::Text(self.string()?),
            b'{' => Begin::Map,
            b'[' => Begin::List,
            b'n' => {
                self.take::<()>()?;
                Begin::Null
            }
            b't' | b'f' => Begin::Bool(self.take()?),
            _ => Begin::Number(self.number()?),
        };
        Ok(begin)
    }

    fn string(&mut self) -> Result<Cow<'de, str>, DecodeError> {
        let start = self.at + 1;
        let rest = &self.text.as_bytes()[start..];
        // No early exit, so that the compiler can check many bytes at once.
        let odd = |found: u8, byte: &u8| found | u8::from(*byte < b' ' || *byte == b'\\');
        if let Some(len) = memchr::memchr(b'"', rest)
            && rest[..len].iter().fold(0, odd) == 0
        {
            self.at = start + len + 1;
            return Ok(Cow::Borrowed(&self.text[start..start + len]));
        }
        self.take().map(Cow::Owned)
    }

    fn number(&mut self) -> Result<Number, DecodeError> {
        /// The number of decimal digits that always fit into 64 bits.
        const SHORT: usize = 18;
        let rest = &self.text.as_bytes()[self.at..];
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let is_plain = (1..=SHORT).contains(&digits)
            && (digits == 1 || rest[0] != b'0')
            && !matches!(rest.get(digits), Some(b'.' | b'e' | b'E'));
        if !is_plain {
            return self.take();
        }
        self.at += digits;
        let value = rest[..digits].iter().fold(0, |value: u64, digit| value * 10 + u64::from(digit - b'0'));
        Ok(value.into())
    }

    /// Enters the list or map at the current position.
    fn enter(&mut self, step: Step<'de>) -> Result<(), DecodeError> {
        if self.steps.len() == MAX_DEPTH {
            return Err(malformed());
        }
        self.at += 1;
        self.steps.push(step);
        Ok(())
    }

    /// Whether another entry follows; if so, moves to it. `close` is the bracket that ends the list or map.
    fn has_next(&mut self, is_first: bool, close: u8) -> Result<bool, DecodeError> {
        if self.pass(close) {
            self.steps.pop();
            return Ok(false);
        }
        if is_first || self.pass(b',') { Ok(true) } else { Err(malformed()) }
    }

    /// The path to the current value as text, such as `spec.containers[0].image`.
    fn path(&self) -> String {
        let mut path = String::new();
        for step in &self.steps {
            let _ = match step {
                Step::Field(name) if path.is_empty() => path.write_str(name),
                Step::Field(name) => write!(path, ".{name}"),
                Step::Index(index) => write!(path, "[{index}]"),
            };
        }
        path
    }

    fn text<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.begin()? {
            Begin::Text(Cow::Borrowed(text)) => visitor.visit_str(text),
            Begin::Text(Cow::Owned(text)) => visitor.visit_string(text),
            Begin::Null => visitor.visit_str(""),
            other => Err(other.instead_of(&visitor)),
        }
    }

    fn list<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, DecodeError> {
        self.enter(Step::Index(0))?;
        visitor.visit_seq(Items { reader: self, next: Some(0) })
    }

    /// Enters the map at the current position. `null` is a map without fields.
    fn fields(
        &mut self,
        mode: FieldsMode,
        expected: &dyn Expected,
    ) -> Result<Fields<'_, 'de, 'u>, DecodeError> {
        match self.begin()? {
            Begin::Map => {
                self.enter(Step::Field(Cow::Borrowed("")))?;
                Ok(Fields { reader: self, mode, is_first: true, is_over: false })
            }
            Begin::Null => {
                Ok(Fields { reader: self, mode: FieldsMode::Plain, is_first: false, is_over: true })
            }
            other => Err(other.instead_of(expected)),
        }
    }

    fn mode_of(&self, struct_name: &str, fields: &[&str]) -> FieldsMode {
        match struct_name {
            "Condition" if fields.contains(&TRANSITION_TIME) => FieldsMode::NeedsTime,
            "PersistentVolumeClaim" if !self.steps.is_empty() => FieldsMode::Embedded,
            _ => FieldsMode::Plain,
        }
    }
}

/// A generic syntax error. [`Reader::explain`] normally replaces it with a precise one.
#[cold]
fn malformed() -> DecodeError {
    DecodeError::custom("malformed JSON")
}

#[cold]
fn too_many_items() -> DecodeError {
    let mib = MAX_ITEM_BYTES >> 20;
    DecodeError::custom(format_args!(
        "the object's lists take more than {mib} MiB once decoded; use fewer items"
    ))
}

fn visit_number<'de, V: Visitor<'de>>(number: &Number, visitor: V) -> Result<V::Value, DecodeError> {
    match (number.as_u64(), number.as_i64()) {
        (Some(value), _) => visitor.visit_u64(value),
        (None, Some(value)) => visitor.visit_i64(value),
        (None, None) => visitor.visit_f64(number.as_f64().unwrap_or_default()),
    }
}

impl Begin<'_> {
    /// The error for a value of a wrong type.
    #[cold]
    fn instead_of(&self, expected: &dyn Expected) -> DecodeError {
        let found = match self {
            Self::Null => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(*value),
            Self::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(value), _) => Unexpected::Unsigned(value),
                (None, Some(value)) => Unexpected::Signed(value),
                (None, None) => Unexpected::Float(number.as_f64().unwrap_or_default()),
            },
            Self::Text(text) => Unexpected::Str(text),
            Self::List => Unexpected::Seq,
            Self::Map => Unexpected::Map,
        };
        DecodeError::invalid_type(found, expected)
    }
}

macro_rules! read_number {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            match self.begin()? {
                Begin::Number(number) => visit_number(&number, visitor),
                Begin::Null => visitor.visit_u64(0),
                other => Err(other.instead_of(&visitor)),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Reader<'de, '_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.begin()? {
            Begin::Null => visitor.visit_unit(),
            Begin::Bool(value) => visitor.visit_bool(value),
            Begin::Number(number) => visit_number(&number, visitor),
            Begin::Text(Cow::Borrowed(text)) => visitor.visit_str(text),
            Begin::Text(Cow::Owned(text)) => visitor.visit_string(text),
            Begin::List => self.list(visitor),
            Begin::Map => self.deserialize_map(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.begin()? {
            Begin::Bool(value) => visitor.visit_bool(value),
            Begin::Null => visitor.visit_bool(false),
            other => Err(other.instead_of(&visitor)),
        }
    }

    read_number! { deserialize_i32 deserialize_i64 deserialize_u32 deserialize_u64 deserialize_f64 }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.text(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.text(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        if self.peek() == Some(b'n') {
            self.take::<()>()?;
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let text = match (name, self.peek()) {
            ("Quantity", Some(b'"')) => self.string()?,
            ("Time", Some(b'n')) => {
                self.take::<()>()?;
                Cow::Borrowed(rfc3339::ZERO)
            }
            (WITH_SOURCE, _) => return visitor.visit_seq(Repeated { start: self.at, reader: self }),
            _ => return visitor.visit_newtype_struct(self),
        };
        // Go ignores white space around a quantity.
        visitor.visit_newtype_struct(StrDeserializer::<DecodeError>::new(text.trim()))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.begin()? {
            Begin::List => self.list(visitor),
            Begin::Null => visitor.visit_seq(Items { reader: self, next: None }),
            other => Err(other.instead_of(&visitor)),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let fields = self.fields(FieldsMode::Plain, &visitor)?;
        visitor.visit_map(fields)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let mode = self.mode_of(name, fields);
        let fields = self.fields(mode, &visitor)?;
        visitor.visit_map(fields)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match self.begin()? {
            Begin::Text(text) => visitor.visit_enum(text.into_deserializer()),
            other => Err(other.instead_of(&visitor)),
        }
    }

    /// Called only for the values of unknown fields.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.peek();
        self.take::<IgnoredAny>()?;
        if self.reported < MAX_REPORTED {
            let path = self.path();
            self.reported += 1 + path.len() / LONG_PATH;
            (self.unknown)(path);
        }
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        i8 i16 u8 u16 f32 char bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithSource<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(WITH_SOURCE, SourceVisitor(PhantomData))
    }
}

struct SourceVisitor<T>(PhantomData<T>);

impl<'de, T: DeserializeOwned> Visitor<'de> for SourceVisitor<T> {
    type Value = WithSource<T>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("JSON")
    }

    /// Called by [`Reader`].
    fn visit_seq<A: SeqAccess<'de>>(self, mut copies: A) -> Result<WithSource<T>, A::Error> {
        let value = copies.next_element()?.ok_or_else(|| A::Error::invalid_length(0, &self))?;
        Ok(WithSource { value, source: copies.next_element()?.unwrap_or_default() })
    }

    /// Called by all other deserializers.
    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<WithSource<T>, D::Error> {
        let source = Value::deserialize(deserializer)?;
        Ok(WithSource { value: from_value(&source).map_err(D::Error::custom)?, source })
    }
}

/// An endless list, each item of which is the value at the offset `start`.
struct Repeated<'a, 'de, 'u> {
    start: usize,
    reader: &'a mut Reader<'de, 'u>,
}

impl<'de> SeqAccess<'de> for Repeated<'_, 'de, '_> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        self.reader.at = self.start;
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

struct Items<'a, 'de, 'u> {
    reader: &'a mut Reader<'de, 'u>,
    /// The index of the next item; `None` at the end.
    next: Option<usize>,
}

impl<'de> SeqAccess<'de> for Items<'_, 'de, '_> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        if !self.advance(size_of::<T::Value>())? {
            return Ok(None);
        }
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

impl Items<'_, '_, '_> {
    /// Moves to the next item, if there is one, and charges its `size` in bytes.
    fn advance(&mut self, size: usize) -> Result<bool, DecodeError> {
        let Some(index) = self.next else { return Ok(false) };
        let has_next = self.reader.has_next(index == 0, b']')?;
        self.next = has_next.then_some(index + 1);
        if let (true, Some(step)) = (has_next, self.reader.steps.last_mut()) {
            *step = Step::Index(index);
            self.reader.item_bytes = self.reader.item_bytes.checked_sub(size).ok_or_else(too_many_items)?;
        }
        Ok(has_next)
    }
}

/// The only [`MapAccess`]: serde would generate every type's decoder again for a second one.
struct Fields<'a, 'de, 'u> {
    reader: &'a mut Reader<'de, 'u>,
    mode: FieldsMode,
    is_first: bool,
    is_over: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum FieldsMode {
    Plain,
    /// A `metav1.Condition` before its `lastTransitionTime`. The Rust type requires one, so an absent one is read as null.
    NeedsTime,
    /// An object inside another one, such as a StatefulSet's claim template. Its `apiVersion` and `kind` are skipped:
    /// Kubernetes ignores them, and the Rust type would refuse all but its own.
    Embedded,
}

impl<'de> MapAccess<'de> for Fields<'_, 'de, '_> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, DecodeError> {
        match self.advance()? {
            Some(key) => seed.deserialize(key.into_deserializer()).map(Some),
            None => Ok(None),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DecodeError> {
        if self.is_over {
            return seed.deserialize(&mut Reader::new(b"null", &mut *self.reader.unknown)?);
        }
        if !self.reader.pass(b':') {
            return Err(malformed());
        }
        seed.deserialize(&mut *self.reader)
    }
}

impl Fields<'_, '_, '_> {
    /// Moves to the next field that the Rust type gets, and returns its name.
    fn advance(&mut self) -> Result<Option<&str>, DecodeError> {
        while self.read_key()? {
            match (self.mode, self.key()) {
                (FieldsMode::Embedded, "apiVersion" | "kind") => {
                    self.next_value::<String>()?;
                    continue;
                }
                (FieldsMode::NeedsTime, TRANSITION_TIME) => self.mode = FieldsMode::Plain,
                _ => (),
            }
            return Ok(Some(self.key()));
        }
        let mode = std::mem::replace(&mut self.mode, FieldsMode::Plain);
        Ok((mode == FieldsMode::NeedsTime).then_some(TRANSITION_TIME))
    }

    /// Reads the next key into the path, and returns whether there was one.
    fn read_key(&mut self) -> Result<bool, DecodeError> {
        self.is_over = self.is_over || !self.reader.has_next(self.is_first, b'}')?;
        self.is_first = false;
        if self.is_over {
            return Ok(false);
        }
        if self.reader.peek() != Some(b'"') {
            return Err(malformed());
        }
        let key = self.reader.string()?;
        *self.reader.steps.last_mut().expect("the map was entered") = Step::Field(key);
        Ok(true)
    }

    fn key(&self) -> &str {
        match self.reader.steps.last() {
            Some(Step::Field(name)) => name,
            _ => unreachable!("a map is entered with a field"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use k8s_openapi::api::{
        apps::v1::Deployment,
        core::v1::{ConfigMap, Pod},
    };
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// The object or the error, and the paths of unknown fields.
    fn read<T: DeserializeOwned>(json: &str) -> (Result<T, String>, Vec<String>) {
        let mut unknown = Vec::new();
        let object = from_slice_reporting(json.as_bytes(), &mut |path| unknown.push(path));
        (object.map_err(|error| error.to_string()), unknown)
    }

    #[test]
    fn a_condition_without_a_time_has_the_zero_time() {
        use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
        let text = r#"[{"type":"A","x":1},{"lastTransitionTime":null},{},{"lastTransitionTime":"2026-01-01T00:00:00Z"}]"#;
        let (conditions, unknown) = read::<Vec<Condition>>(text);
        let conditions = conditions.expect("conditions");
        let zeros: Vec<_> = conditions.iter().map(|it| rfc3339::is_zero(it.last_transition_time.0)).collect();
        assert_eq!(zeros, [true, true, true, false]);
        assert_eq!(unknown, ["[0].x"]);
        assert_eq!(json!(conditions[0].last_transition_time), rfc3339::ZERO);
    }

    #[test]
    fn the_type_of_a_claim_template_is_ignored() {
        use k8s_openapi::api::{apps::v1::StatefulSetSpec, core::v1::PersistentVolumeClaim};
        let claim = r#"{"apiVersion":"apps/v1","metadata":{"name":"data"},"kind":"","x":1}"#;
        let (spec, unknown) = read::<StatefulSetSpec>(&format!(r#"{{"volumeClaimTemplates":[{claim}]}}"#));
        let expected =
            json!([{ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" } }]);
        assert_eq!(json!(spec.expect("a spec").volume_claim_templates), expected);
        assert_eq!(unknown, ["volumeClaimTemplates[0].x"]);
        assert!(read::<PersistentVolumeClaim>(claim).0.is_err());
    }

    #[test]
    fn white_space_around_a_quantity_is_dropped() {
        use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
        let (quantities, _) = read::<Vec<Quantity>>(r#"[" 1", "2Gi ", 3]"#);
        assert_eq!(json!(quantities.expect("quantities")), json!(["1", "2Gi", "3"]));
    }

    #[test]
    fn html_characters_are_escaped_as_go_escapes_them() {
        assert_eq!(to_go_text(&["a < b && c > d"]), r#"["a \u003c b \u0026\u0026 c \u003e d"]"#);
    }

    #[test]
    fn floats_round_trip_exactly_through_json() {
        for number in ["2.3308445025757262e-7", "0.1", "1.7976931348623157e+308", "9007199254740993"] {
            let value: serde_json::Value = from_slice(number.as_bytes()).expect("a number");
            assert_eq!(value.to_string(), number);
        }
    }

    #[test]
    fn unknown_fields_are_reported_with_their_paths() {
        let (pod, unknown) = read::<Pod>(
            r#"{"apiVersion": "v1", "kind": "Pod", "x\"y": [{"a": 1}], "metadata": {"name": "p", "labels": {"any": "b"}},
            "spec": {"containers": [{"name": "a"}, {"name": "b", "imagee": "c", "resources": {"limits": {"cpu": 2}}}]}}"#,
        );
        let mut containers = pod.expect("a Pod").spec.expect("a spec").containers;
        let resources = containers.remove(1).resources.expect("resources");
        assert_eq!(resources.limits.expect("limits")["cpu"].0, "2");
        assert_eq!(unknown, ["x\"y", "spec.containers[1].imagee"]);
    }

    #[test]
    fn the_number_of_reported_unknown_fields_is_limited() {
        let json = format!("{{\"{}\": 0}}", vec!["x"; 5000].join("\": 0, \""));
        let (map, unknown) = read::<ConfigMap>(&json);
        assert_eq!((map, unknown.len()), (Ok(ConfigMap::default()), MAX_REPORTED));
    }

    #[test]
    fn fewer_unknown_fields_are_reported_below_a_long_key() {
        let json = format!(r#"{{"{}":{{"a":0,"b":0,"c":0}}}}"#, "x".repeat(MAX_REPORTED / 2 * LONG_PATH));
        let (maps, unknown) = read::<BTreeMap<String, ConfigMap>>(&json);
        assert_eq!((maps.is_ok(), unknown.len()), (true, 2));
    }

    #[test]
    fn null_is_read_as_the_zero_value() {
        let (map, _) = read::<ConfigMap>(
            "{\"metadata\": {\"labels\": {\"a\": null}},\n \"data\": {\"b\":null, \"c\": \"d\"}, \"immutable\": null}",
        );
        let map = map.expect("a ConfigMap");
        assert_eq!(map.metadata.labels.expect("labels")["a"], "");
        assert_eq!(map.data, Some(BTreeMap::from([("b".into(), String::new()), ("c".into(), "d".into())])));
        assert_eq!(map.immutable, None);

        let (pod, unknown) = read::<Pod>(
            r#"{"spec": {"containers": [null, {"name": "c", "args": [null, "x"], "env": null}], "priority": null}}"#,
        );
        let containers = pod.expect("a Pod").spec.expect("a spec").containers;
        assert_eq!(containers[0].name, "");
        assert_eq!(containers[1].args, Some(vec![String::new(), "x".into()]));
        assert!(unknown.is_empty(), "{unknown:?}");
    }

    /// Clients find the wrong field by its line and column.
    #[test]
    fn json_type_errors_are_those_of_serde_json() {
        for json in [
            r#"{"data": {"a": "b", "c": 1}}"#,
            "{\"data\":\n {\"a\": [\"b\"]}}",
            "{\"data\":\n {\"a\": true }}",
            r#"{"data": "text"}"#,
            r#"{"immutable": "yes" }"#,
            r#"{"metadata": {"generation": 1.5}}"#,
            r#"{"metadata": {"generation": 18446744073709551615}}"#,
            r#"{"metadata": {"creationTimestamp": "yesterday"}}"#,
            r#"{"binaryData": {"a": "?"}}"#,
            r#"{"data": {"a": "b",}}"#,
            r#"{"data": {"a" "b"}}"#,
            r#"{"data": {"a": "b"}"#,
            r#"{"data": {"a": "b"}} x"#,
            r#"{"other": [01]}"#,
            r#"{"other": tru}"#,
            r#"{"data": {"a": "\x"}}"#,
            "{\"data\": {\"a\": \"\n\"}}",
            "",
        ] {
            let expected = serde_json::from_str::<ConfigMap>(json).expect_err(json);
            let error = from_slice::<ConfigMap>(json.as_bytes()).expect_err(json);
            assert_eq!(error.to_string(), expected.to_string(), "{json}");
        }
        let error = from_value::<ConfigMap>(&json!({ "data": { "a": 1 } })).expect_err("a number is no text");
        assert_eq!(error.to_string(), "invalid type: integer `1`, expected a string");
        assert!(from_slice::<ConfigMap>(b"{\"data\": {\"a\": \"\xff\"}}").is_err());
    }

    #[test]
    fn json_nesting_is_limited() {
        let nested = |depth: usize| format!("{{\"a\": {}{}}}", "[".repeat(depth), "]".repeat(depth));
        for depth in [100, 126, 127, 100_000] {
            let json = nested(depth);
            let expected = serde_json::from_str::<Value>(&json).map_err(|error| error.to_string());
            let value = from_slice::<Value>(json.as_bytes()).map_err(|error| error.to_string());
            assert_eq!(value.is_ok(), depth < 127);
            // No comparison of the values themselves: that would recurse as deeply.
            assert_eq!(value.err(), expected.err());
        }
    }

    pub(super) fn any_json() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            ".*".prop_map(Value::from),
        ];
        scalar.prop_recursive(4, 64, 8, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..8).prop_map(Value::from),
                prop::collection::btree_map(".*", inner, 0..8)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn values_are_read_as_serde_json_reads_them(value in any_json(), is_pretty: bool) {
            let json = if is_pretty { serde_json::to_vec_pretty(&value) } else { serde_json::to_vec(&value) };
            let json = json.expect("JSON");
            let expected: Value = serde_json::from_slice(&json).expect("a value");
            prop_assert_eq!(from_slice::<Value>(&json).expect("a value"), expected);
        }

        #[test]
        fn damaged_text_is_refused_as_serde_json_refuses_it(at in 0_usize..200, byte: u8) {
            let deployment = json!({ "metadata": { "name": "web", "generation": 7 }, "spec": { "replicas": 3,
                "selector": { "matchLabels": { "app": "web" } }, "template": { "spec": { "containers": [
                { "name": "c", "image": "hello:v1", "args": ["a\n", "b"], "tty": true }] } } } });
            let mut json = deployment.to_string().into_bytes();
            let len = json.len();
            json[at % len] = byte;
            let is_valid = serde_json::from_slice::<Value>(&json).is_ok();
            let read = from_slice::<Deployment>(&json);
            prop_assert!(is_valid || read.is_err(), "{}", String::from_utf8_lossy(&json));
            let expected = serde_json::from_slice::<Deployment>(&json);
            prop_assert_eq!(read.ok(), expected.ok(), "{}", String::from_utf8_lossy(&json));
        }
    }
}
