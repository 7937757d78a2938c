//! The types of the interface, which are the same in all versions.

use naru_data_client::Error as StoreError;
use naru_sqlite_vfs::VfsError;
use wasmtime::component::{ComponentType, Lift, Lower};

use crate::{DatabaseError, interface::cases};

cases! { variant Value: Lift, Lower {
    "integer" Integer(i64), "real" Real(f64), "text" Text(String), "blob" Blob(Vec<u8>), "null" Null,
}}
cases! { variant Error: Lift, Lower {
    "no-such-database" NoSuchDatabase, "access-denied" AccessDenied, "invalid-connection" InvalidConnection,
    "database-full" DatabaseFull, "io" Io(String),
}}

#[derive(Debug, ComponentType, Lift, Lower)]
#[component(record)]
pub struct Row {
    pub values: Vec<Value>,
}

#[derive(ComponentType, Lower)]
#[component(record)]
pub struct QueryResult {
    pub columns: Vec<String>,
    pub rows: Vec<Row>,
}

impl Value {
    /// Bytes of memory.
    pub fn size(&self) -> usize {
        let content = match self {
            Self::Text(text) => text.len(),
            Self::Blob(bytes) => bytes.len(),
            _ => 0,
        };
        size_of::<Self>() + content
    }
}

impl From<DatabaseError> for Error {
    fn from(error: DatabaseError) -> Self {
        match error {
            DatabaseError::Full => Self::DatabaseFull,
            _ => Self::Io(format!("{:.2000}", error.to_string())),
        }
    }
}

impl From<rusqlite::Error> for DatabaseError {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::ErrorCode as Code;
        match error.sqlite_error_code() {
            Some(Code::OutOfMemory) => Self::OutOfMemory,
            Some(Code::DiskFull) => Self::Full,
            Some(Code::CannotOpen) => Self::Connection(
                "cannot open the file or its journal: they must be writable regular files, and not in WAL mode".into(),
            ),
            Some(Code::SystemIoFailure | Code::DatabaseCorrupt | Code::NotADatabase) => Self::Connection(error.to_string()),
            _ => Self::Server(match error {
                // Its `Display` would quote all remaining statements.
                rusqlite::Error::SqlInputError { msg, .. } => msg,
                _ => error.to_string(),
            }),
        }
    }
}

impl From<VfsError> for DatabaseError {
    fn from(error: VfsError) -> Self {
        match error {
            VfsError::Sqlite(error) => error.into(),
            VfsError::OutOfMemory => Self::OutOfMemory,
            VfsError::Busy | VfsError::Refused | VfsError::Outdated | VfsError::Replaced => {
                Self::Server(error.to_string())
            }
            VfsError::TooLarge | VfsError::TooLong | VfsError::Store(StoreError::QuotaExceeded(_)) => {
                Self::Limit(error.to_string())
            }
            _ => Self::Connection(error.to_string()),
        }
    }
}
