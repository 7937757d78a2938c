//! The data of a namespace as a snapshot has it: independent of the store's layout, and without history.

use serde::{Deserialize, Serialize};

use crate::{
    Payload, UnixMillis,
    blobs::ObjectName,
    databases::{DatabaseName, Page},
    queues::StoredMessage,
};

/// An encoded record is smaller than [`crate::MAX_MESSAGE_BYTES`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Record {
    /// The head of a database that has pages. [`Record::Pages`] follow, and then [`Record::End`].
    Database {
        name: DatabaseName,
        page_count: u32,
    },
    /// At most [`crate::databases::MAX_PAGES`], with ascending numbers.
    Pages(Vec<Page>),
    /// Precedes the container's objects.
    Container {
        store: String,
        container: String,
        created: UnixMillis,
    },
    /// [`Record::Chunk`]s follow, and then [`Record::End`].
    Object {
        store: String,
        name: ObjectName,
        created: UnixMillis,
    },
    Chunk(Payload),
    End,
    Message {
        queue: String,
        message: StoredMessage,
    },
}
