//! Writes API objects as JSON.
//!
//! Most of an object's bytes are strings without escapes. serde_json checks them byte by byte; this writer
//! checks many bytes at once and copies strings whole.
//!
//! Whole numbers are written without a fraction, as in Go. Go clients send a `float64` of 1 as `1` and compare the
//! response with it, so `1.0` would look like a change each time.

use std::{cell::Cell, io::Write as _};

use serde::{
    Serialize, Serializer,
    ser::{
        Error as _, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
        SerializeTupleStruct, SerializeTupleVariant,
    },
};
use serde_json::Error;

/// Bytes of the largest buffer that a thread keeps for reuse.
const KEPT: usize = 64 << 10;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Writes `value` as compact JSON, in a `Vec` without spare capacity.
///
/// # Errors
/// Errors of the type's own `Serialize`, and maps whose keys are neither strings nor numbers.
pub fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    // Write into a reused buffer and copy once: that is cheaper than growing a new one. If `value` calls
    // `to_vec` while it is serialized, the inner call finds no buffer and allocates its own.
    let mut writer = Writer(BUFFER.take());
    writer.0.clear();
    let json = value.serialize(&mut writer).map(|()| writer.0.as_slice().to_vec());
    if writer.0.capacity() <= KEPT {
        BUFFER.set(writer.0);
    }
    json
}

/// The JSON written so far.
struct Writer(Vec<u8>);

impl Writer {
    fn text(&mut self, text: &str) {
        let mut rest = text.as_bytes();
        self.0.reserve(rest.len() + 2);
        self.0.push(b'"');
        while let Some(at) = first_to_escape(rest) {
            self.0.extend_from_slice(&rest[..at]);
            self.escape(rest[at]);
            rest = &rest[at + 1..];
        }
        self.0.extend_from_slice(rest);
        self.0.push(b'"');
    }

    fn escape(&mut self, byte: u8) {
        let short = match byte {
            b'"' | b'\\' => byte,
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            0x08 => b'b',
            0x0c => b'f',
            _ => {
                let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
                self.0.extend_from_slice(&[b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
                return;
            }
        };
        self.0.extend_from_slice(&[b'\\', short]);
    }

    /// Begins a list or map with the bracket `open`; `close` will end it.
    fn entries(&mut self, open: &str, close: &'static str) -> Entries<'_> {
        self.0.extend_from_slice(open.as_bytes());
        Entries { writer: self, is_first: true, close }
    }

    /// Writes `{"NAME":`, which precedes the content of an enum variant.
    fn variant(&mut self, name: &str) {
        self.0.push(b'{');
        self.text(name);
        self.0.push(b':');
    }
}

/// The index of the first byte that JSON strings must escape.
fn first_to_escape(text: &[u8]) -> Option<usize> {
    const PIECE: usize = 64;
    let must = |byte: &u8| *byte < b' ' || *byte == b'"' || *byte == b'\\';
    // No early exit within a chunk, so that the compiler can check many bytes at once.
    let has_one = |piece: &&[u8]| piece.iter().fold(false, |found, byte| found | must(byte));
    let index = text.chunks(PIECE).position(|piece| has_one(&piece))?;
    text[index * PIECE..].iter().position(must).map(|at| index * PIECE + at)
}

macro_rules! write_scalars {
    ($($method:ident: $type:ty),*) => {
        $(fn $method(self, value: $type) -> Result<(), Error> {
            serde_json::to_writer(&mut self.0, &value)
        })*
    };
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Entries<'a>;
    type SerializeTuple = Entries<'a>;
    type SerializeTupleStruct = Entries<'a>;
    type SerializeTupleVariant = Entries<'a>;
    type SerializeMap = Entries<'a>;
    type SerializeStruct = Entries<'a>;
    type SerializeStructVariant = Entries<'a>;

    write_scalars! {
        serialize_bool: bool, serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64,
        serialize_i128: i128, serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64,
        serialize_u128: u128, serialize_f32: f32, serialize_char: char
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        if value == 0.0 || (1e-6..1e21).contains(&value.abs()) {
            return write!(self.0, "{value}").map_err(Error::custom);
        }
        serde_json::to_writer(&mut self.0, &value)
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        self.text(value);
        Ok(())
    }
    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        value.serialize(self)
    }
    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }
    fn serialize_unit(self) -> Result<(), Error> {
        self.0.extend_from_slice(b"null");
        Ok(())
    }
    fn serialize_unit_struct(self, _name: &'static str) -> Result<(), Error> {
        self.serialize_unit()
    }
    fn serialize_unit_variant(
        self,
        _name: &'static str,
        _index: u32,
        name: &'static str,
    ) -> Result<(), Error> {
        self.serialize_str(name)
    }
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        _index: u32,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(name);
        value.serialize(&mut *self)?;
        self.0.push(b'}');
        Ok(())
    }

    fn serialize_seq(self, _len: Option<usize>) -> Result<Entries<'a>, Error> {
        Ok(self.entries("[", "]"))
    }
    fn serialize_tuple(self, _len: usize) -> Result<Entries<'a>, Error> {
        Ok(self.entries("[", "]"))
    }
    fn serialize_tuple_struct(self, _name: &'static str, _len: usize) -> Result<Entries<'a>, Error> {
        Ok(self.entries("[", "]"))
    }
    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        _index: u32,
        name: &'static str,
        _len: usize,
    ) -> Result<Entries<'a>, Error> {
        self.variant(name);
        Ok(self.entries("[", "]}"))
    }
    fn serialize_map(self, _len: Option<usize>) -> Result<Entries<'a>, Error> {
        Ok(self.entries("{", "}"))
    }
    fn serialize_struct(self, _name: &'static str, _len: usize) -> Result<Entries<'a>, Error> {
        Ok(self.entries("{", "}"))
    }
    fn serialize_struct_variant(
        self,
        _name: &'static str,
        _index: u32,
        name: &'static str,
        _len: usize,
    ) -> Result<Entries<'a>, Error> {
        self.variant(name);
        Ok(self.entries("{", "}}"))
    }
}

/// A list or map that is being written.
struct Entries<'a> {
    writer: &'a mut Writer,
    is_first: bool,
    close: &'static str,
}

impl Entries<'_> {
    fn next(&mut self) {
        if !self.is_first {
            self.writer.0.push(b',');
        }
        self.is_first = false;
    }

    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.next();
        value.serialize(&mut *self.writer)
    }

    fn key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.next();
        let start = self.writer.0.len();
        key.serialize(&mut *self.writer)?;
        match self.writer.0.get(start) {
            Some(b'"') => {}
            // Numbers and booleans must be quoted when they are keys.
            Some(b'-' | b'0'..=b'9' | b't' | b'f') => {
                self.writer.0.insert(start, b'"');
                self.writer.0.push(b'"');
            }
            _ => return Err(Error::custom("key must be a string")),
        }
        Ok(())
    }

    fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.writer.0.push(b':');
        value.serialize(&mut *self.writer)
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        self.next();
        self.writer.text(name);
        self.value(value)
    }

    fn finish(self) {
        self.writer.0.extend_from_slice(self.close.as_bytes());
    }
}

macro_rules! write_lists {
    ($($trait:ident $method:ident),*) => {
        $(impl $trait for Entries<'_> {
            type Ok = ();
            type Error = Error;
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.item(value)
            }
            fn end(self) -> Result<(), Error> {
                self.finish();
                Ok(())
            }
        })*
    };
}

write_lists! {
    SerializeSeq serialize_element, SerializeTuple serialize_element, SerializeTupleStruct serialize_field,
    SerializeTupleVariant serialize_field
}

macro_rules! write_structs {
    ($($trait:ident),*) => {
        $(impl $trait for Entries<'_> {
            type Ok = ();
            type Error = Error;
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), Error> {
                self.field(name, value)
            }
            fn end(self) -> Result<(), Error> {
                self.finish();
                Ok(())
            }
        })*
    };
}

write_structs! { SerializeStruct, SerializeStructVariant }

impl SerializeMap for Entries<'_> {
    type Ok = ();
    type Error = Error;
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key(key)
    }
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.value(value)
    }
    fn end(self) -> Result<(), Error> {
        self.finish();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::json::tests::any_json;

    #[test]
    fn whole_floats_are_written_without_fraction() {
        let value = json!({ "a": 1.0, "b": [0.0, -2.5, 1e20, 3], "c": 0.1, "text": "1.0" });
        let text = String::from_utf8(to_vec(&value).expect("JSON")).expect("text");
        assert_eq!(text, r#"{"a":1,"b":[0,-2.5,100000000000000000000,3],"c":0.1,"text":"1.0"}"#);
        for number in [1e21, 1e-7, f64::MAX, f64::MIN_POSITIVE, 0.1 + 0.2] {
            let text = to_vec(&number).expect("JSON");
            let read: f64 = serde_json::from_slice(&text).expect("a number");
            assert_eq!(read.to_bits(), number.to_bits());
        }
    }

    /// Covers all of serde's data types, although the API uses only half of them, so that new API types need no new
    /// tests.
    #[test]
    fn types_are_written_as_serde_json_writes_them() {
        #[derive(Serialize)]
        struct Unit;
        #[derive(Serialize)]
        struct Newtype(i8);
        #[derive(Serialize)]
        struct Pair(u16, &'static str);
        #[derive(Serialize)]
        enum Any {
            Unit,
            Newtype(Option<char>),
            Pair(bool, f32),
            Struct { a: u64, b: Newtype },
        }
        let enums =
            [Any::Unit, Any::Newtype(Some('"')), Any::Pair(true, 0.5), Any::Struct { a: 1, b: Newtype(-1) }];
        let maps =
            (BTreeMap::from([(7, 1)]), BTreeMap::from([(true, 1)]), BTreeMap::from([('a', 1), ('b', 2)]));
        let value = (enums, maps, Unit, Pair(2, "x"), i128::MIN, u128::MAX, f64::NAN, None::<u8>, b"ab");
        assert_eq!(
            String::from_utf8(to_vec(&value).expect("JSON")).expect("text"),
            serde_json::to_string(&value).expect("JSON")
        );
        for key in [None, Some(vec![1])] {
            assert!(to_vec(&BTreeMap::from([(key, 1)])).is_err());
        }
    }

    proptest! {
        #[test]
        fn json_values_round_trip(value in any_json()) {
            let text = to_vec(&value).expect("JSON");
            let read: Value = serde_json::from_slice(&text).expect("a value");
            // Whole numbers were floats before and are integers now, so the texts are compared.
            prop_assert_eq!(to_vec(&read).expect("JSON"), text);
        }

        #[test]
        fn texts_are_escaped_as_serde_json_escapes_them(
            text in prop::collection::vec(prop_oneof![4 => "[a-zé€]{0,70}", 1 => "[\\x00-\\x7f]"], 0..8),
        ) {
            let text = text.concat();
            prop_assert_eq!(to_vec(&text).expect("JSON"), serde_json::to_vec(&text).expect("JSON"));
        }
    }
}
