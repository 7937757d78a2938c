//! The writes of the data store.
//!
//! A row is addressed by a namespace, a space and a key. A space is an ordered map that exists while it has rows, and has
//! its own [`Usage`]. Keys are stored as they are; encryption at rest covers values.

use std::sync::Arc;

use bytes::Bytes;

use crate::{Quota, StoreError};

/// Operations on the rows of one namespace, which are applied in order, all or none.
///
/// A batch has at most [`DataBatch::MAX_OPS`] operations, whose keys and values have at most [`DataBatch::MAX_BYTES`].
#[derive(Debug, Clone)]
pub struct DataBatch {
    /// The uid of the namespace.
    pub namespace: Arc<str>,
    /// The batch fails if it grows the usage, and to more than this. `None` is for bookkeeping and deletions, which must go on
    /// at a full quota, and which may use the reserve of a full disk.
    pub quota: Option<Quota>,
    pub ops: Vec<DataOp>,
}

#[derive(Debug, Clone)]
pub enum DataOp {
    /// Writes nothing, but the batch fails unless the condition holds.
    Expect {
        space: Arc<str>,
        key: Bytes,
        condition: Condition,
    },
    Put {
        space: Arc<str>,
        key: Bytes,
        value: Bytes,
    },
    /// Ignores a row that does not exist.
    Delete {
        space: Arc<str>,
        key: Bytes,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    Absent,
    Present,
    Equals(Bytes),
    /// The row exists, and its value begins with these bytes.
    StartsWith(Bytes),
    /// No row's key begins with the operation's key.
    NoneWithPrefix,
}

/// The size of a space, of a namespace, or of the whole store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub rows: u64,
    /// An estimate of the bytes that the rows take in the file. It depends on the lengths of keys and plain values alone, so
    /// it is the same on all members. Quotas count it.
    pub bytes: u64,
}

/// Why a batch failed. Nothing was written, unless it is [`StoreError::OutcomeUnknown`] or [`StoreError::Internal`].
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// Has the index of the operation.
    #[error("the condition of operation {0} does not hold")]
    Condition(usize),
    #[error("the batch exceeds the namespace's quota")]
    NamespaceQuota,
    #[error("the batch exceeds the cluster's limit")]
    TotalQuota,
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl DataBatch {
    pub const MAX_OPS: usize = 8192;
    pub const MAX_BYTES: usize = 4 << 20;

    pub fn new(namespace: &Arc<str>, quota: Option<Quota>) -> Self {
        Self { namespace: namespace.clone(), quota, ops: Vec::new() }
    }

    pub fn expect(&mut self, space: &Arc<str>, key: impl Into<Bytes>, condition: Condition) {
        self.ops.push(DataOp::Expect { space: space.clone(), key: key.into(), condition });
    }

    /// Expects the row to be as it was read.
    pub fn expect_unchanged(&mut self, space: &Arc<str>, key: impl Into<Bytes>, value: Option<Bytes>) {
        self.expect(space, key, value.map_or(Condition::Absent, Condition::Equals));
    }

    pub fn put(&mut self, space: &Arc<str>, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.ops.push(DataOp::Put { space: space.clone(), key: key.into(), value: value.into() });
    }

    pub fn delete(&mut self, space: &Arc<str>, key: impl Into<Bytes>) {
        self.ops.push(DataOp::Delete { space: space.clone(), key: key.into() });
    }
}
