//! The inputs and outputs of the protocol.

use std::sync::Arc;

use naru_data_client::{
    Error, Id,
    databases::{Head, Page, Version},
};

use crate::{VfsError, changes::Changes};

/// Names one transaction of this client.
pub type Ticket = u64;

/// The need of a transaction. Each includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// A settled snapshot.
    Read,
    /// The turn to write, on any snapshot. The transaction must withhold its results until its submission has succeeded.
    PipelinedWrite,
    /// The turn to write, on a settled snapshot.
    Write,
}

/// A durable version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    pub head: Head,
    /// Grows whenever the head is no descendant of the one before, as SQLite's counters see it.
    pub epoch: u64,
}

/// The state that a transaction reads.
#[derive(Default)]
pub struct Snapshot {
    pub position: Position,
    /// This client's commits on top of the position, oldest first.
    pub unconfirmed: Vec<Arc<Changes>>,
    /// Whether it is durable, and has all commits that were acknowledged before the transaction arrived.
    pub is_settled: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum TransactionError {
    /// The turn did not come in time.
    Busy,
    /// The transaction is not committed and never will be, and may succeed if it begins again.
    Refused,
    Store(Error),
}

#[derive(Debug, Clone, Copy)]
pub struct BeginRequest {
    pub(super) number: u64,
    pub since: Position,
    pub lock: Option<Id>,
    /// Whether the response must prove its head, which takes the store a round trip of its own.
    pub confirms: bool,
}

/// The fields of `DatabaseResponse::Began`.
pub struct BeginResponse {
    pub head: Head,
    pub changed: Option<Vec<u32>>,
    pub pages: Vec<Page>,
}

pub struct CommitRequest {
    pub id: Id,
    pub parent: Version,
    pub changes: Arc<Changes>,
    pub holder: Id,
    pub keeps_lock: bool,
}

/// To be carried out in order.
pub enum Effect {
    /// The latest known version has moved, and these pages may differ. `None` means any page.
    Advance(Position, Option<Vec<u32>>),
    /// These pages are durable at this position.
    Keep(Position, Arc<Changes>),
    /// As `Keep`, for pages that the store has sent.
    Fill(Position, Vec<Page>),
    /// The response goes to `Protocol::began`.
    Begin(BeginRequest),
    /// The response goes to `Protocol::committed`.
    Commit(CommitRequest),
    Unlock(Id),
    /// The reply to `Protocol::arrive`.
    Grant(Ticket, Result<Snapshot, TransactionError>),
    /// The reply to `Protocol::submit`.
    Settle(Ticket, Result<(), TransactionError>),
    /// `Protocol::ticked` is due after `TICK`.
    Tick,
}

impl Snapshot {
    pub fn page_count(&self) -> u32 {
        self.unconfirmed.last().map_or(self.position.head.page_count, |changes| changes.page_count)
    }
}

impl From<TransactionError> for VfsError {
    fn from(failure: TransactionError) -> Self {
        match failure {
            TransactionError::Busy => Self::Busy,
            TransactionError::Refused => Self::Refused,
            TransactionError::Store(error) => Self::Store(error),
        }
    }
}
