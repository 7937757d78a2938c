//! Requests of all kinds, and the trait of everything that executes them.

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::{
    Error,
    blobs::{BlobOperation, BlobResponse},
    check_name,
    databases::{DatabaseName, DatabaseOperation, DatabaseResponse, DatabaseSummary},
    queues::{QueueOperation, QueueResponse, QueueSummary},
};

/// The size limit of an encoded request or response.
pub const MAX_MESSAGE_BYTES: usize = 2 << 20;

/// A request about the data of the client's namespace. Every request is atomic and linearizable, unless it says otherwise.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Responds with [`Response::Done`], without touching the store.
    Ping,
    Database(DatabaseName, DatabaseOperation),
    /// Has the name of the blob store.
    Blob(String, BlobOperation),
    /// Has the name of the Queue.
    Queue(String, QueueOperation),
    /// Responds with [`Response::Databases`]: those of this owner, or all.
    ListDatabases(Option<String>),
    /// Responds with [`Response::Queues`]: those that have an object or messages.
    ListQueues,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Response {
    Done,
    Database(DatabaseResponse),
    Blob(BlobResponse),
    Queue(QueueResponse),
    Databases(Vec<DatabaseSummary>),
    Queues(Vec<QueueSummary>),
}

/// The data of one namespace, as a pod, the command line or a test reaches it.
pub trait DataService: Send + Sync + 'static {
    /// Executes a request. A call has a timeout, and can be cancelled at any time. Implementations repeat a request where
    /// that is safe ([`Request::is_repeatable`]). Once an attempt had an unknown outcome, they report success or
    /// [`Error::OutcomeUnknown`], or an error that [`Request::settles`] the request.
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>>;
}

impl Request {
    /// Checks names and limits. Clients do so before they send a request, and servers before they execute it.
    pub fn check(&self) -> Result<(), Error> {
        match self {
            Self::Ping | Self::ListQueues | Self::ListDatabases(None) => Ok(()),
            Self::ListDatabases(Some(owner)) => check_name("database's owner", owner),
            Self::Database(name, operation) => name.check().and_then(|()| operation.check()),
            Self::Blob(store, operation) => check_name("blob store", store).and_then(|()| operation.check()),
            Self::Queue(queue, operation) => check_name("queue", queue).and_then(|()| operation.check()),
        }
    }

    /// Whether the request may change stored data.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Ping | Self::ListDatabases(_) | Self::ListQueues => false,
            Self::Database(_, operation) => operation.is_write(),
            Self::Blob(_, operation) => operation.is_write(),
            Self::Queue(_, operation) => operation.is_write(),
        }
    }

    /// Whether the request may be sent again after an unknown outcome.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Self::Ping | Self::ListDatabases(_) | Self::ListQueues => true,
            Self::Database(_, operation) => operation.is_repeatable(),
            Self::Blob(_, operation) => operation.is_repeatable(),
            Self::Queue(_, operation) => operation.is_repeatable(),
        }
    }

    /// Whether the request may wait for a lock, for [`crate::databases::LOCK_WAIT`].
    pub fn waits_for_lock(&self) -> bool {
        matches!(
            self,
            Self::Database(
                _,
                DatabaseOperation::Begin { lock: Some(_), .. } | DatabaseOperation::Lock { .. }
            )
        )
    }

    /// Whether `error`, in response to a repetition, proves that no earlier attempt was or will be applied.
    pub fn settles(&self, error: &Error) -> bool {
        matches!((self, error), (Self::Database(_, DatabaseOperation::Commit(_)), Error::Conflict(_)))
    }
}

impl dyn DataService {
    /// Executes an operation on a database.
    pub async fn database(
        &self,
        name: &DatabaseName,
        operation: DatabaseOperation,
    ) -> Result<DatabaseResponse, Error> {
        match self.call(Request::Database(name.clone(), operation)).await? {
            Response::Database(response) => Ok(response),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Executes an operation on a blob store.
    pub async fn blob(&self, store: &str, operation: BlobOperation) -> Result<BlobResponse, Error> {
        match self.call(Request::Blob(store.into(), operation)).await? {
            Response::Blob(response) => Ok(response),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// Executes an operation on a queue.
    pub async fn queue(&self, queue: &str, operation: QueueOperation) -> Result<QueueResponse, Error> {
        match self.call(Request::Queue(queue.into(), operation)).await? {
            Response::Queue(response) => Ok(response),
            _ => Err(Error::unexpected_response()),
        }
    }
}
