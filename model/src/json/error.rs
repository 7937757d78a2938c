//! Why JSON cannot be decoded to a type: where, what was found there, and what was expected.

use std::fmt;

use serde::de::{self, Error as _, Expected, Unexpected};
use serde_json::{Number, Value};

/// Why JSON cannot be decoded to a type. It prints as serde_json's errors do.
#[derive(Debug)]
pub struct DecodeError(Box<Details>);

#[derive(Debug)]
struct Details {
    problem: Problem,
    place: Option<ErrorLocation>,
}

#[derive(Debug)]
pub enum Problem {
    /// The text is not JSON. serde_json's error has its own location.
    Syntax(serde_json::Error),
    /// A value of the wrong type. If it is a list or map, `found` is an empty one, since only its type is known.
    WrongType { found: Value, expected: String },
    /// A value that is invalid for its type, such as an integer out of range.
    WrongValue { found: Value, expected: String },
    /// The type's own error message, such as for a string that is not a valid time.
    Refused(String),
}

/// Where decoding stopped.
#[derive(Debug)]
pub struct ErrorLocation {
    /// The path of the field, such as `spec.containers[0].image`.
    pub path: String,
    /// The byte offset of the value's end, or of its start for a list or map.
    pub offset: usize,
    pub(super) line: usize,
    pub(super) column: usize,
}

impl DecodeError {
    pub fn problem(&self) -> &Problem {
        &self.0.problem
    }

    /// `None` for syntax errors, and if the JSON was not decoded from text.
    pub fn place(&self) -> Option<&ErrorLocation> {
        self.0.place.as_ref()
    }

    pub(super) fn at(mut self, place: Option<ErrorLocation>) -> Self {
        self.0.place = place;
        self
    }
}

impl From<Problem> for DecodeError {
    fn from(problem: Problem) -> Self {
        Self(Box::new(Details { problem, place: None }))
    }
}

impl From<serde_json::Error> for DecodeError {
    fn from(error: serde_json::Error) -> Self {
        if error.is_data() { Self::custom(error) } else { Problem::Syntax(error).into() }
    }
}

impl From<DecodeError> for serde_json::Error {
    fn from(error: DecodeError) -> Self {
        match error.0.problem {
            Problem::Syntax(error) => error,
            _ => de::Error::custom(error),
        }
    }
}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Problem::Refused(message.to_string()).into()
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        match value_of(found) {
            Some(found) => Problem::WrongType { found, expected: expected.to_string() }.into(),
            None => Self::custom(format_args!("invalid type: {found}, expected {expected}")),
        }
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        match value_of(found) {
            Some(found) => Problem::WrongValue { found, expected: expected.to_string() }.into(),
            None => Self::custom(format_args!("invalid value: {found}, expected {expected}")),
        }
    }
}

/// `None` for values that JSON cannot represent.
fn value_of(found: Unexpected<'_>) -> Option<Value> {
    Some(match found {
        Unexpected::Unit => Value::Null,
        Unexpected::Bool(value) => value.into(),
        Unexpected::Unsigned(value) => value.into(),
        Unexpected::Signed(value) => value.into(),
        Unexpected::Float(value) => Number::from_f64(value)?.into(),
        Unexpected::Str(text) => text.into(),
        Unexpected::Seq => Value::Array(Vec::new()),
        Unexpected::Map => Value::Object(serde_json::Map::new()),
        _ => return None,
    })
}

impl std::error::Error for DecodeError {}

impl fmt::Display for DecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.0.problem, &self.0.place) {
            (Problem::Syntax(error), _) => error.fmt(formatter),
            (problem, None) => problem.fmt(formatter),
            (problem, Some(place)) => {
                write!(formatter, "{problem} at line {} column {}", place.line, place.column)
            }
        }
    }
}

/// The problem without its location.
impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax(error) => {
                let text = error.to_string();
                formatter.write_str(text.rsplit_once(" at line ").map_or(&text, |(what, _)| what))
            }
            Self::WrongType { found, expected } => {
                write!(formatter, "invalid type: {}, expected {expected}", Shown(found))
            }
            Self::WrongValue { found, expected } => {
                write!(formatter, "invalid value: {}, expected {expected}", Shown(found))
            }
            Self::Refused(why) => formatter.write_str(why),
        }
    }
}

/// Formats a value as serde_json's errors do.
struct Shown<'a>(&'a Value);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Value::Null => formatter.write_str("null"),
            Value::Bool(value) => write!(formatter, "boolean `{value}`"),
            Value::Number(number) if number.is_f64() => write!(formatter, "floating point `{number}`"),
            Value::Number(number) => write!(formatter, "integer `{number}`"),
            Value::String(text) => write!(formatter, "string {text:?}"),
            Value::Array(_) => formatter.write_str("sequence"),
            Value::Object(_) => formatter.write_str("map"),
        }
    }
}
