//! The most work in one batch, for work that takes several.

use naru_data_client::databases::{MAX_PAGES, MAX_STORED_PAGE_BYTES};
use naru_store::DataBatch;

pub struct BatchSizes {
    /// Pages that a restore compares, and that it copies.
    pub comparisons: usize,
    pub copies: usize,
    /// Pages that a commit truncates.
    pub tombstones: usize,
    /// Versions that are dropped. Each takes up to four operations.
    pub versions: usize,
    /// Lists that a sweep reads, and their entries.
    pub lists: usize,
    pub entries: usize,
    /// Page rows that are deleted.
    pub deletes: usize,
}

const FULL: BatchSizes = BatchSizes {
    comparisons: 2048,
    copies: MAX_PAGES,
    tombstones: 2048,
    versions: 512,
    lists: 1024,
    entries: 4000,
    deletes: 4096,
};
/// With these, small databases reach every state between two batches.
const TINY: BatchSizes =
    BatchSizes { comparisons: 10, copies: 6, tombstones: 4, versions: 8, lists: 4, entries: 12, deletes: 8 };

pub const SIZES: BatchSizes = if cfg!(test) { TINY } else { FULL };

const _: () = {
    let spare = 256;
    assert!(4 * FULL.versions + FULL.lists + FULL.deletes + spare <= DataBatch::MAX_OPS);
    assert!(FULL.deletes / 2 + 2 * (FULL.tombstones + MAX_PAGES) + spare <= DataBatch::MAX_OPS);
    assert!(FULL.comparisons <= FULL.tombstones);
    assert!(2 * FULL.copies * MAX_STORED_PAGE_BYTES <= DataBatch::MAX_BYTES);
};
