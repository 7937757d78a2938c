//! The types of `fermyon:spin/rdbms-types`, which the interfaces to PostgreSQL and MySQL share.

use wasmtime::component::{ComponentType, Lift, Lower};

use crate::{DatabaseError, interface::cases};

/// Declares a version's column type, parameter and result value, which have the same cases.
macro_rules! values {
    ($data_type:ident, $parameter:ident, $value:ident { $($label:tt $case:ident($payload:ty),)+ }) => {
        cases! { enum $data_type: Lower, Clone, Copy { $($label $case,)+ "other" Other, }}
        cases! { variant $parameter: Lift { $($label $case($payload),)+ "db-null" Null, }}
        cases! { variant $value: Lift, Lower { $($label $case($payload),)+ "db-null" Null, "unsupported" Unsupported, }}
    };
}
pub(crate) use values;

values! { DataTypeV2, ParameterV2, ValueV2 {
    "boolean" Boolean(bool), "int8" Int8(i8), "int16" Int16(i16), "int32" Int32(i32), "int64" Int64(i64),
    "uint8" Uint8(u8), "uint16" Uint16(u16), "uint32" Uint32(u32), "uint64" Uint64(u64),
    "floating32" Floating32(f32), "floating64" Floating64(f64), "str" Str(String), "binary" Binary(Vec<u8>),
}}

cases! { variant ErrorV2: Lift, Lower {
    "connection-failed" ConnectionFailed(String), "bad-parameter" BadParameter(String),
    "query-failed" QueryFailed(String), "value-conversion-failed" ValueConversionFailed(String), "other" Other(String),
}}

cases! { variant UnversionedError: Lower {
    "success" Success, "connection-failed" ConnectionFailed(String), "bad-parameter" BadParameter(String),
    "query-failed" QueryFailed(String), "value-conversion-failed" ValueConversionFailed(String),
    "other-error" Other(String),
}}

#[derive(Debug, ComponentType, Lower)]
#[component(record)]
pub struct Column<D> {
    pub name: String,
    #[component(name = "data-type")]
    pub data_type: D,
}

#[derive(ComponentType, Lower)]
#[component(record)]
pub struct RowSet<D, V> {
    pub columns: Vec<Column<D>>,
    pub rows: Vec<Vec<V>>,
}

/// Whether the caller needs the rows of a result.
#[derive(Clone, Copy, PartialEq)]
pub enum Fetch {
    Rows,
    Count,
}

/// An error as spans show it. The server's message may quote values.
#[derive(Debug, thiserror::Error)]
#[error("the statement failed")]
pub struct StatementFailed<E>(pub E);

impl From<DatabaseError> for ErrorV2 {
    fn from(error: DatabaseError) -> Self {
        match error {
            DatabaseError::OutOfMemory | DatabaseError::Server(_) => Self::QueryFailed(error.to_string()),
            _ => Self::ConnectionFailed(error.to_string()),
        }
    }
}

impl From<ErrorV2> for UnversionedError {
    fn from(error: ErrorV2) -> Self {
        match error {
            ErrorV2::ConnectionFailed(text) => Self::ConnectionFailed(text),
            ErrorV2::BadParameter(text) => Self::BadParameter(text),
            ErrorV2::QueryFailed(text) => Self::QueryFailed(text),
            ErrorV2::ValueConversionFailed(text) => Self::ValueConversionFailed(text),
            ErrorV2::Other(text) => Self::Other(text),
        }
    }
}
