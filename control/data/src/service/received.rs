//! A request that this member has received, and the memory that it needs.

use std::time::Duration;

use bytes::Bytes;
use naru_data_client::{
    MAX_MESSAGE_BYTES, Request,
    blobs::{BlobOperation, CHUNK_BYTES},
    databases::{DatabaseOperation, MAX_PAGES, MAX_STORED_PAGE_BYTES},
    queues::QueueOperation,
};
use tokio::time::Instant;

/// The time that a request may spend on a connection, and again in a member. A member that was frozen for longer drops it:
/// the client has repeated it elsewhere, and a late copy could undo a newer write.
pub const MAX_AGE: Duration = Duration::from_secs(10);

pub struct Received {
    pub request: Request,
    /// The encoded request, which is forwarded as it is.
    pub payload: Bytes,
    pub arrived: Instant,
}

impl Received {
    pub fn new(request: Request, payload: Bytes) -> Self {
        Self { request, payload, arrived: Instant::now() }
    }

    /// The size that a write counts as. Each step of a restore is a small request that copies many pages.
    pub fn written_bytes(&self) -> usize {
        match self.request {
            Request::Database(_, DatabaseOperation::Restore { .. }) => MAX_PAGES * MAX_STORED_PAGE_BYTES,
            _ => self.payload.len(),
        }
    }
}

/// The size that the response may have, or 0 if it is small. It is reserved before the request is executed.
pub fn response_bytes(request: &Request) -> usize {
    match request {
        Request::Database(_, DatabaseOperation::Read { pages, .. }) => pages.len() * MAX_STORED_PAGE_BYTES,
        Request::Blob(_, BlobOperation::Open { offset: Some(_), .. } | BlobOperation::Read { .. }) => {
            CHUNK_BYTES
        }
        Request::Database(_, DatabaseOperation::History { .. })
        | Request::Blob(_, BlobOperation::List { .. })
        | Request::Queue(_, QueueOperation::Failed { .. })
        | Request::ListDatabases(_)
        | Request::ListQueues => MAX_MESSAGE_BYTES,
        _ => 0,
    }
}
