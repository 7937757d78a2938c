//! Decodes columns, and values in binary format.

use std::fmt::Write as _;

use bytes::Buf as _;
use chrono::{Datelike as _, NaiveDate};
use postgres_protocol::{
    message::backend::{DataRowBody, RowDescriptionBody},
    types::{self as binary, RangeBound},
};
use tokio_postgres::{fallible_iterator::FallibleIterator as _, types::Type};

use super::types::{BoundKind, DataType, Date, Interval, Range, Time, Value};
use crate::{DatabaseError, Reservation, rdbms::Column};

const MICROS_PER_DAY: i64 = 86_400_000_000;
/// 2000-01-01, from which PostgreSQL counts, as a day of the common era.
const EPOCH_DAY: i64 = 730_120;

/// The error is a [`DatabaseError`] if the memory limit is reached.
type Decoded<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
type Decoder<T> = fn(&[u8], &mut Reservation) -> Decoded<T>;

pub fn columns(
    body: &RowDescriptionBody,
    memory: &mut Reservation,
) -> Result<Vec<Column<DataType>>, DatabaseError> {
    let mut fields = body.fields();
    let mut columns = Vec::new();
    while let Some(field) = fields.next()? {
        memory.grow(size_of::<Column<DataType>>() + field.name().len())?;
        columns.push(Column { name: field.name().to_owned(), data_type: data_type(field.type_oid()) });
    }
    Ok(columns)
}

pub fn row(
    body: &DataRowBody,
    columns: &[Column<DataType>],
    memory: &mut Reservation,
) -> Decoded<Vec<Value>> {
    memory.grow(size_of::<Vec<Value>>() + body.buffer().len())?;
    let (mut values, mut ranges) = (memory.vec(columns.len())?, body.ranges());
    for column in columns {
        values.push(match ranges.next()?.ok_or("a row has too few values")? {
            Some(range) => value(&column.data_type, &body.buffer()[range], memory)?,
            None => Value::Null,
        });
    }
    Ok(values)
}

fn data_type(oid: u32) -> DataType {
    let Some(known) = Type::from_oid(oid) else { return DataType::Other(oid.to_string()) };
    match known {
        Type::BOOL => DataType::Boolean,
        Type::CHAR => DataType::Int8,
        Type::INT2 => DataType::Int16,
        Type::INT4 => DataType::Int32,
        Type::INT8 => DataType::Int64,
        Type::FLOAT4 => DataType::Floating32,
        Type::FLOAT8 => DataType::Floating64,
        Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::NAME => DataType::Str,
        Type::BYTEA => DataType::Binary,
        Type::DATE => DataType::Date,
        Type::TIME => DataType::Time,
        Type::TIMESTAMP | Type::TIMESTAMPTZ => DataType::Timestamp,
        Type::UUID => DataType::Uuid,
        Type::JSONB => DataType::Jsonb,
        Type::NUMERIC => DataType::Decimal,
        Type::INT4_RANGE => DataType::RangeInt32,
        Type::INT8_RANGE => DataType::RangeInt64,
        Type::NUM_RANGE => DataType::RangeDecimal,
        Type::INT4_ARRAY => DataType::ArrayInt32,
        Type::INT8_ARRAY => DataType::ArrayInt64,
        Type::NUMERIC_ARRAY => DataType::ArrayDecimal,
        Type::TEXT_ARRAY | Type::VARCHAR_ARRAY | Type::BPCHAR_ARRAY => DataType::ArrayStr,
        Type::INTERVAL => DataType::Interval,
        _ => DataType::Other(known.name().to_owned()),
    }
}

/// `memory` already counts a copy of `bytes`, and grows for values that are larger than that.
fn value(data_type: &DataType, mut bytes: &[u8], memory: &mut Reservation) -> Decoded<Value> {
    let int32: Decoder<_> = |bytes, _| binary::int4_from_sql(bytes);
    let int64: Decoder<_> = |bytes, _| binary::int8_from_sql(bytes);
    let text: Decoder<_> = |bytes, _| Ok(binary::text_from_sql(bytes)?.to_owned());
    Ok(match data_type {
        DataType::Boolean => Value::Boolean(binary::bool_from_sql(bytes)?),
        DataType::Int8 => Value::Int8(binary::char_from_sql(bytes)?),
        DataType::Int16 => Value::Int16(binary::int2_from_sql(bytes)?),
        DataType::Int32 => Value::Int32(int32(bytes, memory)?),
        DataType::Int64 => Value::Int64(int64(bytes, memory)?),
        DataType::Floating32 => Value::Floating32(binary::float4_from_sql(bytes)?),
        DataType::Floating64 => Value::Floating64(binary::float8_from_sql(bytes)?),
        DataType::Str => Value::Str(text(bytes, memory)?),
        DataType::Binary => Value::Binary(bytes.to_vec()),
        DataType::Date => Value::Date(date(binary::date_from_sql(bytes)?.into())?),
        DataType::Time => Value::Time(time(binary::time_from_sql(bytes)?)),
        DataType::Datetime | DataType::Timestamp => {
            let micros = binary::timestamp_from_sql(bytes)?;
            let (year, month, day) = date(micros.div_euclid(MICROS_PER_DAY))?;
            let (hour, minute, second, nanos) = time(micros.rem_euclid(MICROS_PER_DAY));
            Value::Datetime((year, month, day, hour, minute, second, nanos))
        }
        DataType::Uuid => Value::Uuid(uuid::Uuid::from_bytes(binary::uuid_from_sql(bytes)?).to_string()),
        DataType::Jsonb => Value::Jsonb(bytes.strip_prefix(&[1]).ok_or("unknown version of jsonb")?.to_vec()),
        DataType::Decimal => Value::Decimal(decimal(bytes, memory)?),
        DataType::RangeInt32 => Value::RangeInt32(range(bytes, memory, int32, 0)?),
        DataType::RangeInt64 => Value::RangeInt64(range(bytes, memory, int64, 0)?),
        DataType::RangeDecimal => Value::RangeDecimal(range(bytes, memory, decimal, "0".to_owned())?),
        DataType::ArrayInt32 => Value::ArrayInt32(array(bytes, memory, int32)?),
        DataType::ArrayInt64 => Value::ArrayInt64(array(bytes, memory, int64)?),
        DataType::ArrayDecimal => Value::ArrayDecimal(array(bytes, memory, decimal)?),
        DataType::ArrayStr => Value::ArrayStr(array(bytes, memory, text)?),
        DataType::Interval => Value::Interval(Interval {
            micros: bytes.try_get_i64()?,
            days: bytes.try_get_i32()?,
            months: bytes.try_get_i32()?,
        }),
        DataType::Other(_) => Value::Unsupported(bytes.to_vec()),
    })
}

fn date(days: i64) -> Decoded<Date> {
    let date = i32::try_from(EPOCH_DAY + days).ok().and_then(NaiveDate::from_num_days_from_ce_opt);
    let date = date.ok_or("a date is infinite or out of range")?;
    Ok((date.year(), date.month() as u8, date.day() as u8))
}

fn time(micros: i64) -> Time {
    let seconds = micros / 1_000_000;
    (
        (seconds / 3600) as u8,
        (seconds / 60 % 60) as u8,
        (seconds % 60) as u8,
        (micros % 1_000_000 * 1000) as u32,
    )
}

/// A `numeric` consists of groups of four digits. `weight` is the index of the last group before the point, and
/// `scale` the number of digits after it.
fn decimal(mut bytes: &[u8], memory: &mut Reservation) -> Decoded<String> {
    let (_groups, weight) = (bytes.try_get_u16()?, i32::from(bytes.try_get_i16()?));
    let mut text = match bytes.try_get_u16()? {
        0 => String::new(),
        0x4000 => "-".to_owned(),
        0xD000 => return Ok("Infinity".into()),
        0xF000 => return Ok("-Infinity".into()),
        _ => return Ok("NaN".into()),
    };
    let scale = bytes.try_get_u16()?;
    let group = |index: i32| {
        let group = usize::try_from(index).ok().and_then(|index| bytes.as_chunks().0.get(index));
        group.map_or(0, |group| u16::from_be_bytes(*group))
    };
    write!(text, "{}", group(weight.min(0)))?;
    (1..=weight).try_for_each(|index| write!(text, "{:04}", group(index)))?;
    if scale > 0 {
        text.push('.');
        let length = text.len() + usize::from(scale);
        (1..=i32::from(scale.div_ceil(4)))
            .try_for_each(|index| write!(text, "{:04}", group(weight + index)))?;
        text.truncate(length);
    }
    memory.grow(text.capacity())?;
    Ok(text)
}

/// The interface has no empty range, so that becomes `[zero, zero)`.
fn range<T: Clone>(bytes: &[u8], memory: &mut Reservation, decode: Decoder<T>, zero: T) -> Decoded<Range<T>> {
    let binary::Range::Nonempty(lower, upper) = binary::range_from_sql(bytes)? else {
        return Ok((Some((zero.clone(), BoundKind::Inclusive)), Some((zero, BoundKind::Exclusive))));
    };
    let mut bound = |bound| -> Decoded<_> {
        Ok(match bound {
            RangeBound::Inclusive(Some(bytes)) => Some((decode(bytes, memory)?, BoundKind::Inclusive)),
            RangeBound::Exclusive(Some(bytes)) => Some((decode(bytes, memory)?, BoundKind::Exclusive)),
            _ => None,
        })
    };
    Ok((bound(lower)?, bound(upper)?))
}

fn array<T>(bytes: &[u8], memory: &mut Reservation, decode: Decoder<T>) -> Decoded<Vec<Option<T>>> {
    let array = binary::array_from_sql(bytes)?;
    if array.dimensions().count()? > 1 {
        return Err("an array has more than one dimension".into());
    }
    let mut values = array.values();
    let mut items = memory.vec(values.size_hint().0)?;
    while let Some(value) = values.next()? {
        items.push(value.map(|bytes| decode(bytes, memory)).transpose()?);
    }
    Ok(items)
}
