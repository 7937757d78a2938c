//! Converts parameters, columns and binary rows as Spin does.

use std::borrow::Cow;

use mysql_common::{
    Value,
    constants::{ColumnFlags, ColumnType},
    io::ParseBuf,
    packets::{self, NullBitmap},
    value::ServerSide,
};

use crate::rdbms::{Column, DataTypeV2, ErrorV2, ParameterV2, ValueV2};

pub fn parameter(parameter: ParameterV2) -> Value {
    match parameter {
        ParameterV2::Boolean(value) => value.into(),
        ParameterV2::Int8(value) => value.into(),
        ParameterV2::Int16(value) => value.into(),
        ParameterV2::Int32(value) => value.into(),
        ParameterV2::Int64(value) => value.into(),
        ParameterV2::Uint8(value) => value.into(),
        ParameterV2::Uint16(value) => value.into(),
        ParameterV2::Uint32(value) => value.into(),
        ParameterV2::Uint64(value) => value.into(),
        ParameterV2::Floating32(value) => value.into(),
        ParameterV2::Floating64(value) => value.into(),
        ParameterV2::Str(value) => value.into(),
        ParameterV2::Binary(value) => value.into(),
        ParameterV2::Null => Value::NULL,
    }
}

pub fn column(column: &packets::Column) -> Column<DataTypeV2> {
    use ColumnType::*;
    use DataTypeV2::*;
    let by_flag = |flag, without, with| if column.flags().contains(flag) { with } else { without };
    let data_type = match column.column_type() {
        MYSQL_TYPE_TINY => by_flag(ColumnFlags::UNSIGNED_FLAG, Int8, Uint8),
        MYSQL_TYPE_SHORT => by_flag(ColumnFlags::UNSIGNED_FLAG, Int16, Uint16),
        MYSQL_TYPE_INT24 | MYSQL_TYPE_LONG => by_flag(ColumnFlags::UNSIGNED_FLAG, Int32, Uint32),
        MYSQL_TYPE_LONGLONG => by_flag(ColumnFlags::UNSIGNED_FLAG, Int64, Uint64),
        MYSQL_TYPE_FLOAT => Floating32,
        MYSQL_TYPE_DOUBLE => Floating64,
        MYSQL_TYPE_STRING
        | MYSQL_TYPE_VAR_STRING
        | MYSQL_TYPE_TINY_BLOB
        | MYSQL_TYPE_BLOB
        | MYSQL_TYPE_MEDIUM_BLOB
        | MYSQL_TYPE_LONG_BLOB => by_flag(ColumnFlags::BINARY_FLAG, Str, Binary),
        _ => Other,
    };
    Column { name: column.name_str().into_owned(), data_type }
}

/// Decodes a row's packet after its first byte. Its texts and blobs together are no larger than `bytes`.
pub fn row(bytes: &[u8], columns: &[Column<DataTypeV2>]) -> Result<Vec<ValueV2>, ErrorV2> {
    let mut bytes = ParseBuf(bytes);
    let nulls: NullBitmap<ServerSide, Cow<'_, [u8]>> = bytes
        .parse(columns.len())
        .map_err(|_| ErrorV2::ValueConversionFailed("a row is truncated".into()))?;
    let mut row = Vec::with_capacity(columns.len());
    for (index, Column { name, data_type }) in columns.iter().enumerate() {
        let value = if nulls.is_null(index) { Some(ValueV2::Null) } else { value(&mut bytes, *data_type) };
        row.push(value.ok_or_else(|| {
            let reason = match data_type {
                DataTypeV2::Other => "the interface lacks its type; select it with CAST(... AS CHAR)",
                _ => "its value is truncated, or not UTF-8",
            };
            ErrorV2::ValueConversionFailed(format!("cannot convert the column {name:.256}: {reason}"))
        })?);
    }
    Ok(row)
}

fn value(bytes: &mut ParseBuf<'_>, data_type: DataTypeV2) -> Option<ValueV2> {
    match data_type {
        DataTypeV2::Int8 => bytes.checked_eat_i8().map(ValueV2::Int8),
        DataTypeV2::Int16 => bytes.checked_eat_i16_le().map(ValueV2::Int16),
        DataTypeV2::Int32 => bytes.checked_eat_i32_le().map(ValueV2::Int32),
        DataTypeV2::Int64 => bytes.checked_eat_i64_le().map(ValueV2::Int64),
        DataTypeV2::Uint8 => bytes.checked_eat_u8().map(ValueV2::Uint8),
        DataTypeV2::Uint16 => bytes.checked_eat_u16_le().map(ValueV2::Uint16),
        DataTypeV2::Uint32 => bytes.checked_eat_u32_le().map(ValueV2::Uint32),
        DataTypeV2::Uint64 => bytes.checked_eat_u64_le().map(ValueV2::Uint64),
        DataTypeV2::Floating32 => bytes.checked_eat_f32_le().map(ValueV2::Floating32),
        DataTypeV2::Floating64 => bytes.checked_eat_f64_le().map(ValueV2::Floating64),
        DataTypeV2::Str => String::from_utf8(bytes.checked_eat_lenenc_str()?.to_vec()).ok().map(ValueV2::Str),
        DataTypeV2::Binary => Some(ValueV2::Binary(bytes.checked_eat_lenenc_str()?.to_vec())),
        DataTypeV2::Boolean | DataTypeV2::Other => None,
    }
}
