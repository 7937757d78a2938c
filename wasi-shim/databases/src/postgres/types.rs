//! The types of `spin:postgres@4`, which the client uses, too.

use wasmtime::component::{ComponentType, Lift, Lower};

use crate::{DatabaseError, interface::cases};

/// Year, month and day.
pub type Date = (i32, u8, u8);
/// Hour, minute, second and nanosecond.
pub type Time = (u8, u8, u8, u32);
pub type DateTime = (i32, u8, u8, u8, u8, u8, u32);
/// The lower and the upper bound. `None` is unbounded.
pub type Range<T> = (Option<(T, BoundKind)>, Option<(T, BoundKind)>);

cases! { enum BoundKind: Lift, Lower, Clone, Copy { "inclusive" Inclusive, "exclusive" Exclusive, }}

cases! { variant DataType: Lower {
    "boolean" Boolean, "int8" Int8, "int16" Int16, "int32" Int32, "int64" Int64, "floating32" Floating32,
    "floating64" Floating64, "str" Str, "binary" Binary, "date" Date, "time" Time, "datetime" Datetime,
    "timestamp" Timestamp, "uuid" Uuid, "jsonb" Jsonb, "decimal" Decimal, "range-int32" RangeInt32,
    "range-int64" RangeInt64, "range-decimal" RangeDecimal, "array-int32" ArrayInt32, "array-int64" ArrayInt64,
    "array-decimal" ArrayDecimal, "array-str" ArrayStr, "interval" Interval, "other" Other(String),
}}

/// Declares a variant with the cases that parameters and results share.
macro_rules! values {
    ($name:ident: $($derive:ident),+ { $($more:tt)* }) => {
        cases! { variant $name: $($derive),+ {
            "boolean" Boolean(bool), "int8" Int8(i8), "int16" Int16(i16), "int32" Int32(i32), "int64" Int64(i64),
            "floating32" Floating32(f32), "floating64" Floating64(f64), "str" Str(String), "binary" Binary(Vec<u8>),
            "date" Date(Date), "time" Time(Time), "datetime" Datetime(DateTime), "timestamp" Timestamp(i64),
            "uuid" Uuid(String), "jsonb" Jsonb(Vec<u8>), "decimal" Decimal(String),
            "range-int32" RangeInt32(Range<i32>), "range-int64" RangeInt64(Range<i64>),
            "range-decimal" RangeDecimal(Range<String>), "array-int32" ArrayInt32(Vec<Option<i32>>),
            "array-int64" ArrayInt64(Vec<Option<i64>>), "array-decimal" ArrayDecimal(Vec<Option<String>>),
            "array-str" ArrayStr(Vec<Option<String>>), "interval" Interval(Interval), "db-null" Null, $($more)*
        }}
    };
}
values! { Parameter: Lift {} }
values! { Value: Lift, Lower { "unsupported" Unsupported(Vec<u8>), } }

cases! { variant Error: Lift, Lower {
    "connection-failed" ConnectionFailed(String), "bad-parameter" BadParameter(String),
    "query-failed" QueryFailed(QueryError), "value-conversion-failed" ValueConversionFailed(String),
    "other" Other(String),
}}
cases! { variant QueryError: Lift, Lower { "text" Text(String), "db-error" Server(ServerError), }}

#[derive(Debug, Default, ComponentType, Lift, Lower)]
#[component(record)]
pub struct ServerError {
    #[component(name = "as-text")]
    pub text: String,
    pub severity: String,
    pub code: String,
    pub message: String,
    pub detail: Option<String>,
    pub extras: Vec<(String, String)>,
}

#[derive(Debug, ComponentType, Lift, Lower)]
#[component(record)]
pub struct Interval {
    pub micros: i64,
    pub days: i32,
    pub months: i32,
}

/// The types of one major version of the interface.
pub trait Version: 'static {
    type Parameter: Into<Parameter> + Lift;
    type DataType: From<DataType> + Lower;
    type Value: From<Value> + Lower;
    type Error: From<Error> + Lower;
}

pub struct V4;

impl Version for V4 {
    type Parameter = Parameter;
    type DataType = DataType;
    type Value = Value;
    type Error = Error;
}

impl From<DatabaseError> for Error {
    fn from(error: DatabaseError) -> Self {
        match error {
            DatabaseError::OutOfMemory | DatabaseError::Server(_) => {
                Self::QueryFailed(QueryError::Text(error.to_string()))
            }
            _ => Self::ConnectionFailed(error.to_string()),
        }
    }
}
