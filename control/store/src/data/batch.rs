//! The writes of the data store.
//!
//! A row is addressed by a namespace, a space and a key. A space is an ordered map that exists while it has rows, and has
//! its own [`Usage`]. Keys are stored as they are; encryption at rest covers values.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::{layout, pieces};
use crate::{Change, Key, Op, Precondition, Quota, StoreError, VALUES};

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
    /// An estimate of the bytes that the rows take in the file. It depends on the lengths of names, keys and plain values
    /// alone, so it is the same on all members. Quotas count it.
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

/// The result of applying a batch.
pub type BatchOutcome = Result<(), Rejection>;

/// The reason why a batch wrote nothing: the index of an operation whose condition does not hold, or one of the quotas, which
/// have indexes beyond all operations. So it travels between members like a failed precondition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rejection(pub usize);

/// A batch as the change of an [`Op`]. In that form it shares the proposer, the log and the messages with objects.
#[derive(Debug, Clone)]
pub struct DataWrite(pub(crate) Arc<DataBatch>);

impl Usage {
    /// The bytes that a row counts as, given the lengths of its key and value.
    pub fn row_bytes(key_len: usize, value_len: usize) -> u64 {
        pieces::row_bytes(layout::ID_BYTES + key_len, value_len)
    }
}

impl Rejection {
    pub const NAMESPACE_QUOTA: Self = Self(DataBatch::MAX_OPS);
    pub const TOTAL_QUOTA: Self = Self(DataBatch::MAX_OPS + 1);
}

impl From<Rejection> for DataError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NAMESPACE_QUOTA => Self::NamespaceQuota,
            Rejection::TOTAL_QUOTA => Self::TotalQuota,
            Rejection(index) => Self::Condition(index),
        }
    }
}

impl DataOp {
    /// The space, the key, and the value or the condition's operand, which may be empty.
    pub(crate) fn parts(&self) -> (&Arc<str>, &[u8], &[u8]) {
        match self {
            Self::Put { space, key, value }
            | Self::Expect {
                space,
                key,
                condition: Condition::Equals(value) | Condition::StartsWith(value),
            } => (space, key.as_ref(), value.as_ref()),
            Self::Expect { space, key, .. } | Self::Delete { space, key } => (space, key.as_ref(), &[]),
        }
    }
}

impl DataBatch {
    pub const MAX_OPS: usize = 8192;
    pub const MAX_BYTES: usize = 4 << 20;
    pub const MAX_KEY_BYTES: usize = 4 << 10;
    /// The limit for the names of spaces and namespaces.
    pub const MAX_NAME_BYTES: usize = 1 << 10;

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

    /// Refuses a batch that exceeds a limit.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        let (mut bytes, mut longest_key, mut longest_name) = (0, 0, self.namespace.len());
        for (space, key, value) in self.ops.iter().map(DataOp::parts) {
            bytes += key.len() + value.len();
            longest_key = longest_key.max(key.len());
            longest_name = longest_name.max(space.len());
        }
        let limits = [
            ("operations", self.ops.len(), Self::MAX_OPS),
            ("bytes", bytes, Self::MAX_BYTES),
            ("bytes in a key", longest_key, Self::MAX_KEY_BYTES),
            ("bytes in a name", longest_name, Self::MAX_NAME_BYTES),
        ];
        if let Some((unit, count, limit)) = limits.into_iter().find(|(_, count, limit)| count > limit) {
            return Err(StoreError::Refused(format!(
                "the batch has {count} {unit}, but the limit is {limit}"
            )));
        }
        if self.namespace.contains('\0') {
            return Err(StoreError::Refused("the batch's namespace contains a zero byte".into()));
        }
        Ok(())
    }

    /// The only operation of the batch's transaction. As a write of [`VALUES`], it is never proposed twice.
    pub(crate) fn into_op(self) -> Op {
        static KEY: LazyLock<Key> = LazyLock::new(|| Key::new(VALUES, "", "data"));
        Op {
            key: KEY.clone(),
            precondition: Precondition::Any,
            change: Change::Data(DataWrite(Arc::new(self))),
        }
    }
}
