//! The Raft group of the data store.

use std::{path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use naru_data_client::Error;
use naru_keyvalue::shared::{Group, GroupKind};
use naru_store::{DataStore, InitialVoters, Store, StoreError, Transport};

use super::releases::ReleaseFence;
use crate::rows;

pub struct DataGroup {
    pub transport: Arc<dyn Transport>,
    pub fence: Arc<ReleaseFence>,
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
        self.fence.close();
        Box::pin(objects.open_data(voters, self.transport.clone(), self.dir.clone()))
    }

    fn unavailable(error: StoreError) -> Error {
        rows::unavailable(error)
    }
}

/// The name of a member whose release has no data store.
pub async fn older_member(group: &Group<DataGroup>) -> Option<String> {
    let find = async {
        naru_keyvalue::older_member(group.objects.all_members().await, &*group.kind.transport).await
    };
    Box::pin(find).await
}

/// Starts the group if this is its first use, unless a member is older.
pub async fn start(group: &Group<DataGroup>) -> Result<(), Error> {
    if !group.store.initialized()
        && !group.is_used()
        && let Some(member) = older_member(group).await
    {
        return Err(Error::Unavailable(format!(
            "the member {member} runs a release without it: upgrade all servers"
        )));
    }
    group.started().await.map(drop)
}
