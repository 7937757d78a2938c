//! The types of the interface before version 4, and their conversions.

use wasmtime::component::{ComponentType, Lift, Lower};

use super::types::{
    DataType, Date, DateTime, Error, Parameter, QueryError, ServerError, Time, Value, Version,
};
use crate::{
    interface::cases,
    rdbms::{DataTypeV2, ErrorV2, ParameterV2, UnversionedError, ValueV2, values},
};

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

impl From<Error> for ErrorV2 {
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

impl From<Error> for UnversionedError {
    fn from(error: Error) -> Self {
        ErrorV2::from(error).into()
    }
}
