//! The Raft group of the key-value store.

use std::sync::Arc;

use futures::future::BoxFuture;
use naru_keyvalue_client::Error;
use naru_store::{InitialVoters, Store, StoreError, Transport};

use crate::shared::{self, GroupKind};

pub type Group = shared::Group<Values>;

/// Has the way to the other members' stores of values.
pub struct Values(pub Arc<dyn Transport>);

impl GroupKind for Values {
    type Store = Store;
    type Error = Error;

    const NAME: &'static str = "key-value store";
    const RECORDS: &'static str = "groups.keyvalue.naru.dev";
    const RECORD_NAME: &'static str = "values";

    fn open<'a>(
        &'a self,
        objects: &'a Store,
        voters: InitialVoters,
    ) -> BoxFuture<'a, Result<Store, StoreError>> {
        Box::pin(objects.open_secondary(voters, self.0.clone()))
    }

    fn unavailable(error: StoreError) -> Error {
        unavailable(error)
    }
}

/// The client's error for a failure that wrote no value. Paths and other details go to the log only.
pub fn unavailable(error: StoreError) -> Error {
    match error {
        StoreError::NoLeader | StoreError::LagsBehind => Error::Unavailable(error.to_string()),
        StoreError::Full(_) => Error::QuotaExceeded("the disk of the key-value store is full".into()),
        error => {
            tracing::error!(%error, "the key-value store refused a request");
            Error::Unavailable("it has failed; see the server's log".into())
        }
    }
}
