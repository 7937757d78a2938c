//! The errors of the replicated store, as clients see them.

use naru_keyvalue_client::Error;
use naru_store::StoreError;

/// The client's error for a failure that wrote no value. Paths and other details go to the log only.
pub fn unavailable(error: StoreError) -> Error {
    match error {
        StoreError::NoLeader | StoreError::LagsBehind | StoreError::Healing(_) => {
            Error::Unavailable(error.to_string())
        }
        StoreError::Damaged(_) => Error::Unavailable("this server's copy is damaged; see its log".into()),
        StoreError::Full(_) => Error::QuotaExceeded("the disk of the key-value store is full".into()),
        error => {
            tracing::error!(%error, "the key-value store refused a request");
            Error::Unavailable("it has failed; see the server's log".into())
        }
    }
}
