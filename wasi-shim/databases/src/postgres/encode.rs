//! Encodes a statement and its parameters.
//!
//! Parameters are sent as text without a type, which the server infers. A statement thus takes one round trip.

use std::fmt::{self, Display, Write as _};

use bytes::BytesMut;
use chrono::Datelike as _;
use postgres_protocol::{
    IsNull,
    message::frontend::{self, BindError},
};
use tokio_postgres::types::Type;

use super::types::{BoundKind, Date, Error, Interval, Parameter, Range, Time};

const TEXT_FORMAT: i16 = 0;
const BINARY_FORMAT: i16 = 1;
/// The type of a parameter that the server infers.
const UNSPECIFIED: u32 = 0;

/// The messages that run a statement, with results in binary format.
pub fn statement(sql: &str, parameters: &[Parameter]) -> Result<BytesMut, Error> {
    let invalid =
        |error: std::io::Error| Error::BadParameter(format!("cannot encode the statement: {error}"));
    let (types, formats): (Vec<_>, Vec<_>) = parameters
        .iter()
        .map(|parameter| match parameter {
            Parameter::Binary(_) => (Type::BYTEA.oid(), BINARY_FORMAT),
            _ => (UNSPECIFIED, TEXT_FORMAT),
        })
        .unzip();
    let mut buffer = BytesMut::new();
    frontend::parse("", sql, types, &mut buffer).map_err(invalid)?;
    frontend::bind("", "", formats, parameters, parameter, [BINARY_FORMAT], &mut buffer).map_err(
        |error| match error {
            BindError::Conversion(error) => Error::BadParameter(error.to_string()),
            BindError::Serialization(error) => invalid(error),
        },
    )?;
    frontend::describe(b'P', "", &mut buffer).map_err(invalid)?;
    frontend::execute("", 0, &mut buffer).map_err(invalid)?;
    frontend::sync(&mut buffer);
    Ok(buffer)
}

fn parameter(
    parameter: &Parameter,
    out: &mut BytesMut,
) -> Result<IsNull, Box<dyn std::error::Error + Send + Sync>> {
    match parameter {
        Parameter::Null => return Ok(IsNull::Yes),
        Parameter::Boolean(value) => write!(out, "{value}")?,
        Parameter::Int8(number) => write!(out, "{number}")?,
        Parameter::Int16(number) => write!(out, "{number}")?,
        Parameter::Int32(number) => write!(out, "{number}")?,
        Parameter::Int64(number) => write!(out, "{number}")?,
        Parameter::Floating32(number) => write!(out, "{number}")?,
        Parameter::Floating64(number) => write!(out, "{number}")?,
        Parameter::Str(text) | Parameter::Uuid(text) | Parameter::Decimal(text) => out.write_str(text)?,
        Parameter::Binary(bytes) | Parameter::Jsonb(bytes) => out.extend_from_slice(bytes),
        Parameter::Date(day) => date(out, *day, "")?,
        Parameter::Time(value) => out.write_str(&time(*value)?)?,
        &Parameter::Datetime((year, month, day, hour, minute, second, nanos)) => {
            date(out, (year, month, day), &format!(" {}+00", time((hour, minute, second, nanos))?))?;
        }
        Parameter::Timestamp(seconds) => {
            let utc = chrono::DateTime::from_timestamp(*seconds, 0).ok_or("a timestamp is out of range")?;
            date(out, (utc.year(), utc.month() as u8, utc.day() as u8), &format!(" {}+00", utc.time()))?;
        }
        Parameter::Interval(Interval { micros, days, months }) => {
            write!(out, "{months:+} months {days:+} days {micros:+} microseconds")?;
        }
        Parameter::RangeInt32(bounds) => range(out, bounds)?,
        Parameter::RangeInt64(bounds) => range(out, bounds)?,
        Parameter::RangeDecimal(bounds) => range(out, bounds)?,
        Parameter::ArrayInt32(items) => array(out, items)?,
        Parameter::ArrayInt64(items) => array(out, items)?,
        Parameter::ArrayDecimal(items) | Parameter::ArrayStr(items) => array(out, items)?,
    }
    Ok(IsNull::No)
}

/// Writes a date, followed by `time`. The year 0 is 1 BC.
fn date(out: &mut BytesMut, (year, month, day): Date, time: &str) -> fmt::Result {
    let (year, era) = if year > 0 { (i64::from(year), "") } else { (1 - i64::from(year), " BC") };
    write!(out, "{year:04}-{month:02}-{day:02}{time}{era}")
}

/// Truncates to microseconds, because the server's rounding could change the day.
fn time((hour, minute, second, nanos): Time) -> Result<String, &'static str> {
    if nanos >= 1_000_000_000 {
        return Err("the nanoseconds of a time are out of range");
    }
    Ok(format!("{hour:02}:{minute:02}:{second:02}.{:06}", nanos / 1000))
}

fn range<T: Display>(out: &mut BytesMut, (lower, upper): &Range<T>) -> fmt::Result {
    let text = |bound: &Option<(T, _)>| bound.as_ref().map(|(value, _)| quoted(value)).unwrap_or_default();
    let open = if matches!(lower, Some((_, BoundKind::Inclusive))) { '[' } else { '(' };
    let close = if matches!(upper, Some((_, BoundKind::Inclusive))) { ']' } else { ')' };
    write!(out, "{open}{},{}{close}", text(lower), text(upper))
}

fn array<T: Display>(out: &mut BytesMut, items: &[Option<T>]) -> fmt::Result {
    out.write_char('{')?;
    for (index, item) in items.iter().enumerate() {
        out.write_str(if index == 0 { "" } else { "," })?;
        out.write_str(item.as_ref().map(quoted).as_deref().unwrap_or("NULL"))?;
    }
    out.write_char('}')
}

fn quoted(value: &impl Display) -> String {
    format!("\"{}\"", value.to_string().replace('\\', "\\\\").replace('"', "\\\""))
}
