//! Results as JSON, which an interpreter parses much faster than it takes them value by value.

use std::io;

use serde::{Serialize, Serializer};

use super::types::{BatchResult, Row, Value};
use crate::{DatabaseError, Reservation};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonResult<'a> {
    columns: Vec<&'a str>,
    rows: &'a [Row],
    changes: u64,
    /// A number of JSON could lose digits.
    last_insert_rowid: String,
}

/// Text that counts towards a container's memory while it grows.
struct CountedText {
    bytes: Vec<u8>,
    memory: Reservation,
}

/// An array with an object for each result. The text is added to their `memory`.
pub fn encode(results: &[BatchResult], memory: Reservation) -> Result<String, DatabaseError> {
    let mut text = CountedText { bytes: Vec::new(), memory };
    let results = results.iter().map(|result| JsonResult {
        columns: result.columns.iter().map(|column| column.name.as_str()).collect(),
        rows: &result.rows,
        changes: result.changes,
        last_insert_rowid: result.last_insert_rowid.to_string(),
    });
    // Only the writer can fail.
    serde_json::Serializer::new(&mut text).collect_seq(results).map_err(|_| DatabaseError::OutOfMemory)?;
    Ok(String::from_utf8(text.bytes).expect("JSON is UTF-8"))
}

impl io::Write for CountedText {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.memory.grow(bytes.len()).map_err(|_| io::ErrorKind::OutOfMemory)?;
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.values.serialize(serializer)
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Integer(number) => number.serialize(serializer),
            Self::Real(number) => number.serialize(serializer),
            Self::Text(text) => text.serialize(serializer),
            Self::Blob(bytes) => bytes.serialize(serializer),
            Self::Null => serializer.serialize_none(),
        }
    }
}
