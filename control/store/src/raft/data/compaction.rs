//! Returns the space of deleted rows to the file system, since redb keeps its free pages.
//!
//! The rows are copied to a new file, while reads and writes go on. Only a disk that is nearly full and cannot take the copy has
//! its file compacted in place, which takes it out of use.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{DataStateMachine, file::FileSize};
use crate::{StoreError, raft::handover::Handover};

/// The interval between checks, and that while the disk is short of space.
const INTERVAL: Duration = Duration::from_secs(3);
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// The least delay after a compaction that has failed, or that a view has prevented.
const BACKOFF: Duration = Duration::from_secs(10);
/// The delay after a copy, as a multiple of its duration.
const REST: u32 = 4;
/// Fewer free bytes are not worth a copy. Writes need about this many between two syncs.
const MIN_FREE_BYTES: u64 = 24 << 20;
/// The checks in a row that must find them free. Old versions are collected every ten seconds, and new ones take their place.
const CHECKS: u32 = if cfg!(test) { 1 } else { 5 };

/// Returns the error that has closed the file.
pub async fn keep_compact(state_machine: &DataStateMachine, handover: &Handover) -> StoreError {
    let mut compactor = Compactor {
        state_machine,
        handover,
        previous_usage: 0,
        wasteful_checks: 0,
        compact: FileSize::default(),
        next_copy: Instant::now(),
    };
    loop {
        sleep(if state_machine.shared.space.is_short() { SHORT_INTERVAL } else { INTERVAL }).await;
        if let Err(error) = compactor.check().await {
            return error;
        }
    }
}

struct Compactor<'a> {
    state_machine: &'a DataStateMachine,
    handover: &'a Handover,
    previous_usage: u64,
    wasteful_checks: u32,
    /// The size after the last compaction.
    compact: FileSize,
    next_copy: Instant,
}

impl Compactor<'_> {
    async fn check(&mut self) -> Result<(), StoreError> {
        let (size, space) = (self.size().await?, &self.state_machine.shared.space);
        let needed = size.needed(self.compact);
        let free = size.allocated.saturating_sub(needed);
        let is_shrinking = std::mem::replace(&mut self.previous_usage, size.used) > size.used + free / 16;
        let is_wasteful = free >= (needed / 6).max(MIN_FREE_BYTES);
        self.wasteful_checks = if is_wasteful { self.wasteful_checks + 1 } else { 0 };
        if is_shrinking {
            return Ok(());
        }
        if space.is_short() {
            if free >= (size.allocated / 8).min(space.margin_bytes()).max(1 << 20) {
                self.compact_in_place().await?;
            }
        } else if self.wasteful_checks >= CHECKS && Instant::now() >= self.next_copy {
            self.wasteful_checks = 0;
            if space.can_spare(needed) {
                self.copy().await;
            } else if space.lacks(free) {
                self.compact_in_place().await?;
            }
        }
        Ok(())
    }

    async fn copy(&mut self) {
        let start = Instant::now();
        match self.state_machine.compact_by_copy().await {
            Ok(size) => {
                self.compact = size;
                tracing::info!(bytes = self.compact.allocated, "compacted the data store's file");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot compact the data store's file; will retry");
                sleep(BACKOFF).await;
            }
        }
        self.next_copy = Instant::now() + REST * start.elapsed();
    }

    async fn compact_in_place(&mut self) -> Result<(), StoreError> {
        let is_leader = self.handover.leading.borrow().is_some();
        if is_leader {
            self.handover.to_one_with_space().await;
        }
        tracing::warn!("compacting the data store's file, since its disk is nearly full");
        if self.state_machine.compact().await? {
            self.compact = self.size().await?;
        } else {
            sleep(BACKOFF).await;
        }
        Ok(())
    }

    async fn size(&self) -> Result<FileSize, StoreError> {
        self.state_machine.with_file(|file| file.size()).await
    }
}

impl FileSize {
    /// The expected size after a compaction. The usage is only an estimate, and `compact` shows by how much it is too low.
    /// Otherwise, a file of tiny encrypted rows would be compacted again and again.
    fn needed(self, compact: Self) -> u64 {
        let remaining = ((self.used + 1) as f64 / (compact.used + 1) as f64).min(1.0);
        self.used + (compact.allocated.saturating_sub(compact.used) as f64 * remaining) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_a_compaction_has_left_are_needed_until_their_rows_are_deleted() {
        let compact = FileSize { allocated: 2999, used: 999 };
        let needed = |used| FileSize { used, ..compact }.needed(compact);
        assert_eq!([499, 999, 1999].map(needed), [1499, 2999, 3999]);
    }
}
