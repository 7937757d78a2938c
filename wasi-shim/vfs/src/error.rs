//! The errors of replicated databases.

use std::time::Duration;

use naru_data_client::{Error, page::DamagedPage};

/// Why a call failed. It has committed nothing, unless the error is [`Error::OutcomeUnknown`] or [`VfsError::Interrupted`].
///
/// The texts of conflicts begin with those of `SQLITE_BUSY`, which libraries look for.
#[derive(Debug, thiserror::Error)]
pub enum VfsError {
    #[error("database is locked: another transaction has been writing for too long; try again")]
    Busy,
    #[error(
        "database is locked: another transaction has written first, so this one was rolled back; run it again"
    )]
    Refused,
    /// The transaction is still open.
    #[error(
        "database is locked: it has changed since this transaction began to read; roll back, and use BEGIN IMMEDIATE"
    )]
    Outdated,
    #[error(
        "database is locked: it was restored, imported or deleted, so the transaction was rolled back; run it again"
    )]
    Replaced,
    #[error(
        "the connection was closed, because an earlier call did not finish, or because its temporary tables may not match \
         the database after a failed commit or a restore; open a new connection"
    )]
    Closed,
    #[error(
        "a transaction can change at most 64 MiB, so this one was rolled back; split it into smaller ones, or run it as a \
         migration, as a task or with `naru db sql`"
    )]
    TooLarge,
    #[error("a transaction can take at most {} seconds, so this one was rolled back", .0.as_secs())]
    TooLong(Duration),
    #[error(
        "the transaction was rolled back, because its temporary files cannot be kept on this host's disk: {0}"
    )]
    Scratch(std::io::Error),
    #[error("the transaction's pages exceed the memory limit, so it was rolled back")]
    OutOfMemory,
    #[error("the statement was interrupted; its outcome is unknown")]
    Interrupted,
    #[error(transparent)]
    Store(#[from] Error),
    #[error(transparent)]
    Damaged(#[from] DamagedPage),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// Not a source, because its text is that of its own source.
    #[error("{0}")]
    Sqlite(rusqlite::Error),
    #[error(transparent)]
    Dump(#[from] crate::DumpError),
    /// A file or a script cannot be used.
    #[error("{0}")]
    Invalid(String),
}

impl From<rusqlite::Error> for VfsError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}
