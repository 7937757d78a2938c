//! The types of the interface before version 4, and their conversions.

use wasmtime::component::{ComponentType, Lift, Lower};

use super::types::{
    DataType, Date, DateTime, Error, Parameter, QueryError, ServerError, Time, Value, Version,
};
use crate::interface::cases;

pub struct V2;
pub struct V3;

impl Version for V2 {
    type Parameter = ParameterV2;
    type DataType = DataTypeV2;
    type Value = ValueV2;
    type Error = ErrorV2;
}

impl Version for V3 {
    type Parameter = ParameterV3;
    type DataType = DataTypeV3;
    type Value = ValueV3;
    type Error = ErrorV2;
}

/// Declares a version's column type, parameter and result value, which have the same cases.
macro_rules! values {
    ($data_type:ident, $parameter:ident, $value:ident { $($label:tt $case:ident($payload:ty),)+ }) => {
        cases! { enum $data_type: Lower, Clone, Copy { $($label $case,)+ "other" Other, }}
        cases! { variant $parameter: Lift { $($label $case($payload),)+ "db-null" Null, }}
        cases! { variant $value: Lower { $($label $case($payload),)+ "db-null" Null, "unsupported" Unsupported, }}
    };
}

/// Converts the cases that a version shares with version 4. `unsigned` are parameters that it has in addition.
macro_rules! conversions {
    ($data_type:ident, $parameter:ident, $value:ident, shared: $($case:ident)+, unsigned: $($unsigned:ident)*) => {
        impl From<DataType> for $data_type {
            fn from(data_type: DataType) -> Self {
                match data_type {
                    $(DataType::$case => Self::$case,)+
                    _ => Self::Other,
                }
            }
        }

        impl From<Value> for $value {
            fn from(value: Value) -> Self {
                match value {
                    $(Value::$case(value) => Self::$case(value),)+
                    Value::Null => Self::Null,
                    _ => Self::Unsupported,
                }
            }
        }

        impl From<$parameter> for Parameter {
            fn from(parameter: $parameter) -> Self {
                match parameter {
                    $($parameter::$case(value) => Self::$case(value),)+
                    $($parameter::$unsigned(number) => Self::Decimal(number.to_string()),)*
                    $parameter::Null => Self::Null,
                }
            }
        }
    };
}

values! { DataTypeV2, ParameterV2, ValueV2 {
    "boolean" Boolean(bool), "int8" Int8(i8), "int16" Int16(i16), "int32" Int32(i32), "int64" Int64(i64),
    "uint8" Uint8(u8), "uint16" Uint16(u16), "uint32" Uint32(u32), "uint64" Uint64(u64),
    "floating32" Floating32(f32), "floating64" Floating64(f64), "str" Str(String), "binary" Binary(Vec<u8>),
}}
conversions! { DataTypeV2, ParameterV2, ValueV2,
    shared: Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary,
    unsigned: Uint8 Uint16 Uint32 Uint64
}

values! { DataTypeV3, ParameterV3, ValueV3 {
    "boolean" Boolean(bool), "int8" Int8(i8), "int16" Int16(i16), "int32" Int32(i32), "int64" Int64(i64),
    "floating32" Floating32(f32), "floating64" Floating64(f64), "str" Str(String), "binary" Binary(Vec<u8>),
    "date" Date(Date), "time" Time(Time), "datetime" Datetime(DateTime), "timestamp" Timestamp(i64),
}}
conversions! { DataTypeV3, ParameterV3, ValueV3,
    shared: Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary Date Time Datetime Timestamp,
    unsigned:
}

/// Declares an error whose cases have only a text.
macro_rules! text_error {
    ($name:ident, first: [$($first:tt)*], other: $other:tt) => {
        cases! { variant $name: Lower {
            $($first)* "connection-failed" ConnectionFailed(String), "bad-parameter" BadParameter(String),
            "query-failed" QueryFailed(String), "value-conversion-failed" ValueConversionFailed(String),
            $other Other(String),
        }}

        impl From<Error> for $name {
            fn from(error: Error) -> Self {
                match error {
                    Error::ConnectionFailed(text) => Self::ConnectionFailed(text),
                    Error::BadParameter(text) => Self::BadParameter(text),
                    Error::QueryFailed(QueryError::Text(text) | QueryError::Server(ServerError { text, .. })) => {
                        Self::QueryFailed(text)
                    }
                    Error::ValueConversionFailed(text) => Self::ValueConversionFailed(text),
                    Error::Other(text) => Self::Other(text),
                }
            }
        }
    };
}
text_error! { ErrorV2, first: [], other: "other" }
text_error! { UnversionedError, first: ["success" Success,], other: "other-error" }
