//! The Raft group of the data store.

use std::{path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use naru_data_client::Error;
use naru_guest_store::GroupKind;
use naru_store::{DataStore, InitialVoters, Store, StoreError, Transport};

use crate::rows;

pub struct DataGroup {
    pub transport: Arc<dyn Transport>,
    pub dir: Option<PathBuf>,
}

impl GroupKind for DataGroup {
    type Store = DataStore;
    type Error = Error;

    const NAME: &'static str = "data store";
    const RECORDS: &'static str = "groups.data.naru.dev";
    const RECORD_NAME: &'static str = "rows";

    fn open<'a>(
        &'a self,
        objects: &'a Store,
        voters: InitialVoters,
    ) -> BoxFuture<'a, Result<DataStore, StoreError>> {
        Box::pin(objects.open_data(voters, self.transport.clone(), self.dir.clone()))
    }

    fn unavailable(error: StoreError) -> Error {
        rows::unavailable(error)
    }
}
