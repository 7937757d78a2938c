//! The data store: ordered rows on disk, with conditional batches, as a third Raft group.

mod batch;

pub use batch::{Condition, DataBatch, DataError, DataOp, Usage};
