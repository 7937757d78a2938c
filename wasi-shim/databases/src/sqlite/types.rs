//! The types of Spin's interface, which are the same in all versions, and those of `naru:sqlite`.

use naru_data_client::Error as StoreError;
use naru_sqlite_vfs::VfsError;
use rusqlite::ffi;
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

#[derive(Debug, ComponentType, Lower)]
#[component(record)]
pub struct Column {
    pub name: String,
    #[component(name = "declared-type")]
    pub declared_type: Option<String>,
}

/// The `query-result` of `naru:sqlite`.
#[derive(ComponentType, Lower)]
#[component(record)]
pub struct TypedResult {
    pub columns: Vec<Column>,
    pub rows: Vec<Row>,
}

/// The `statement` of `naru:sqlite`.
#[derive(ComponentType, Lift)]
#[component(record)]
pub struct BatchStatement {
    pub sql: String,
    pub parameters: Vec<Value>,
}

/// The `statement-result` of `naru:sqlite`.
#[derive(Debug, ComponentType, Lower)]
#[component(record)]
pub struct BatchResult {
    pub columns: Vec<Column>,
    pub rows: Vec<Row>,
    pub changes: u64,
    #[component(name = "last-insert-rowid")]
    pub last_insert_rowid: i64,
}

/// The `error` of `naru:sqlite`.
#[derive(Debug, ComponentType, Lower)]
#[component(record)]
pub struct CodedError {
    /// An extended result code.
    pub code: i32,
    pub message: String,
}

/// The state of a connection after its last statement.
#[derive(Debug, Clone, Copy, Default, ComponentType, Lower)]
#[component(record)]
pub struct ConnectionStatus {
    pub changes: u64,
    #[component(name = "total-changes")]
    pub total_changes: u64,
    #[component(name = "last-insert-rowid")]
    pub last_insert_rowid: i64,
    #[component(name = "is-in-transaction")]
    pub is_in_transaction: bool,
    #[component(name = "is-closed")]
    pub is_closed: bool,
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

impl From<DatabaseError> for CodedError {
    fn from(error: DatabaseError) -> Self {
        let code = match error {
            DatabaseError::Sqlite { code, .. } => code,
            DatabaseError::Server(_) => ffi::SQLITE_ERROR,
            DatabaseError::OutOfMemory => ffi::SQLITE_NOMEM,
            DatabaseError::Full | DatabaseError::Limit(_) => ffi::SQLITE_FULL,
            _ => ffi::SQLITE_IOERR,
        };
        Self { code, message: format!("{:.2000}", error.to_string()) }
    }
}

impl CodedError {
    pub fn cannot_open(error: Error) -> Self {
        let message = match error {
            Error::Io(message) => message,
            Error::AccessDenied => "the component may not use this database".into(),
            Error::DatabaseFull => DatabaseError::Full.to_string(),
            Error::NoSuchDatabase | Error::InvalidConnection => "there is no such database".into(),
        };
        Self { code: ffi::SQLITE_CANTOPEN, message }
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
            _ => match error {
                // Its `Display` would quote all remaining statements.
                rusqlite::Error::SqlInputError { error, msg, .. } => Self::Sqlite { code: error.extended_code.get(), message: msg },
                _ => Self::Sqlite {
                    code: error.sqlite_extended_error_code().unwrap_or(ffi::SQLITE_ERROR),
                    message: error.to_string(),
                },
            },
        }
    }
}

impl From<VfsError> for DatabaseError {
    fn from(error: VfsError) -> Self {
        match error {
            VfsError::Sqlite(error) => error.into(),
            VfsError::OutOfMemory => Self::OutOfMemory,
            VfsError::Busy | VfsError::Refused | VfsError::Outdated | VfsError::Replaced => {
                Self::Sqlite { code: ffi::SQLITE_BUSY, message: error.to_string() }
            }
            // Drivers repeat a statement at once after a plain `SQLITE_BUSY`, because that has waited.
            VfsError::Store(StoreError::Locked(message)) => {
                Self::Sqlite { code: ffi::SQLITE_BUSY_TIMEOUT, message }
            }
            VfsError::TooLarge
            | VfsError::TooLong(_)
            | VfsError::Scratch(_)
            | VfsError::Store(StoreError::QuotaExceeded(_)) => Self::Limit(error.to_string()),
            _ => Self::Connection(error.to_string()),
        }
    }
}
