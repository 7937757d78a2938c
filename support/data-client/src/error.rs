//! The errors of the data store.

use serde::{Deserialize, Serialize};

/// Why a request failed. It has changed nothing, unless the error is [`Error::OutcomeUnknown`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// A name is invalid, or the request exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    /// Has the subject, such as `queue "shop.mail"`.
    #[error("{0} not found")]
    NotFound(String),
    /// Another client's write came first, or another client holds the lock.
    #[error("{0}")]
    Conflict(String),
    /// The version of a database or the content of a blob was replaced, and is no longer kept.
    #[error("{0}")]
    Expired(String),
    /// The namespace's quota or write rate, or the cluster's limit, is reached, or the disk is full.
    #[error("{0}")]
    QuotaExceeded(String),
    #[error("the data store denied access: {0}")]
    Unauthorized(String),
    #[error("the data store is unavailable: {0}")]
    Unavailable(String),
    #[error("the data store did not confirm the write; it may or may not have been applied")]
    OutcomeUnknown,
    /// The database is reserved for another client's large transaction.
    #[error("{0}")]
    Locked(String),
}

impl Error {
    /// The error for a response of the wrong variant.
    pub fn unexpected_response() -> Self {
        Self::Unavailable("the server's response does not match the request".into())
    }
}
