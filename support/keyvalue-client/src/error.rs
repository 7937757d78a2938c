//! The errors of the key-value store.

use serde::{Deserialize, Serialize};

/// Why an operation failed. Nothing was written, unless it is [`Error::OutcomeUnknown`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// The store's name is invalid, or a key, a value or a batch exceeds its limit.
    #[error("{0}")]
    Invalid(String),
    #[error("cannot increment: the value is not a decimal integer, or the result does not fit into 64 bits")]
    NotACounter,
    /// The quota of the namespace or the limit of the cluster is reached, or the disk is full.
    #[error("{0}")]
    QuotaExceeded(String),
    #[error("the key-value store denied access: {0}")]
    Unauthorized(String),
    #[error("the key-value store is unavailable: {0}")]
    Unavailable(String),
    #[error("the key-value store did not confirm the write; it may or may not have been applied")]
    OutcomeUnknown,
}
