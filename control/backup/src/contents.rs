//! The guests' data that a snapshot has, and that which it leaves out.

use naru_data_client::Record;
use serde::{Deserialize, Serialize};

/// Counts of the guests' data in a snapshot, or of one application's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Contents {
    pub databases: u64,
    pub blobs: u64,
    pub messages: u64,
    /// The keys of key-value stores.
    pub keys: u64,
    /// The PersistentVolumeClaims, as `NAMESPACE/NAME`. The snapshot has nothing of their data.
    pub omitted_claims: Vec<String>,
}

impl Contents {
    pub(crate) fn count(&mut self, record: &Record) {
        match record {
            Record::Database { .. } => self.databases += 1,
            Record::Object { .. } => self.blobs += 1,
            Record::Message { .. } => self.messages += 1,
            Record::Pages(_) | Record::Container { .. } | Record::Chunk(_) | Record::End => (),
        }
    }
}
