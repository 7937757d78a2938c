//! Divides requests by weight.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A golden-ratio sequence. It spreads requests evenly, so a split approaches its weights after only a few.
#[derive(Debug, Default)]
pub struct SplitSequence(AtomicU64);

impl SplitSequence {
    /// The position of the next request, below `total`, which is the sum of the weights. 0 if that is 0.
    pub fn next_below(&self, total: u64) -> u64 {
        const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;
        let fraction = self.0.fetch_add(1, Relaxed).wrapping_mul(GOLDEN_RATIO) >> 32;
        (fraction * total) >> 32
    }
}
