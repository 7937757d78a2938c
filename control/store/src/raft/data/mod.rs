//! The data store's Raft group, whose state machine is a redb file (docs/concepts/decisions/data-store.md).
//!
//! Entries are applied without fsync, since the log has them. A sync follows within a second or a few megabytes.
//! **Invariants:** the file records its position in the transaction that changes its rows; the log is purged only up to the last
//! sync; and a file gets its name when it is complete.
//!
//! Snapshots, restores, compaction and key rotation all turn a view into batches, and apply those to a `draft`, which one rename
//! puts in place. Restored rows count as a snapshot, so no member can be built from the log alone.
//!
//! Not here: rows and batches (`crate::data`). Log, proposer, reads and elections are those of the other groups.

mod backend; // The file under redb.
mod compaction;
mod draft; // Files that are being filled.
mod file;
pub mod location; // The group's directory.
mod open;
mod space; // The margin on the disk.
mod state_machine;
mod transfer; // Snapshots between members.
mod upkeep; // Purging and re-encryption.

#[cfg(test)]
mod tests;

#[cfg(test)]
pub use self::file::StateFile;
pub use self::{
    draft::{Draft, Seed},
    file::FileSettings,
    open::StoppedData,
    state_machine::DataStateMachine,
    transfer::SnapshotChunks,
    upkeep::Upkeep,
};
use crate::{StoreError, blocking::spawn_blocking};

/// Runs `work` on a thread where it may block.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(StoreError::Unusable(format!("the data store has failed: {error}"))))
}

pub fn unwritable(path: &std::path::Path, error: &std::io::Error) -> StoreError {
    StoreError::Unusable(format!("cannot write to {}: {error}", path.display()))
}
