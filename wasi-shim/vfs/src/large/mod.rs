//! Transactions of any size, for migrations, tasks and `naru db sql`. `docs/concepts/decisions/sqlite-pages.md` has the
//! reasons.
//!
//! Their pages, journals and temporary files are on the local disk. One that is neither small nor quick reserves the database,
//! and is committed past the protocol, which learns of it as of another client's commit.
//!
//! Spilling into a draft of the store would send a page through Raft each time that SQLite rewrites it.

mod committer; // Reserves, and uploads.
mod page_file;
mod repeating; // Outlasts a change of the leader.
mod scratch; // Temporary files.
mod transaction;

use std::{fmt, sync::Arc, time::Duration};

use naru_data_client::databases::PAGE_BYTES;

pub use repeating::RepeatingService;
pub use scratch::{MAX_SCRATCH_BYTES, Scratch, ScratchFile};
pub use transaction::LargeTransaction;

/// The longest transaction of a client with [`Maintenance`].
pub const MAINTENANCE_TIMEOUT: Duration = Duration::from_hours(1);

/// The means of a client whose transactions may be large.
pub struct Maintenance {
    pub scratch: Arc<Scratch>,
    /// Called every few seconds while a transaction writes.
    pub report: Box<dyn Fn(Progress) + Send + Sync>,
}

/// The work that a transaction has done, in pages.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    elapsed: Duration,
    read: usize,
    changed: usize,
    /// `None` before the commit.
    stored: Option<usize>,
}

impl Progress {
    /// The start of its text, by which it is found in a log.
    pub const PREFIX: &str = "changing the database";
}

impl fmt::Display for Progress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |pages: usize| pages * PAGE_BYTES / 1_000_000;
        let changed = megabytes(self.changed);
        write!(formatter, "{} for {} s: ", Self::PREFIX, self.elapsed.as_secs())?;
        match self.stored {
            Some(stored) => write!(formatter, "{} of {changed} MB stored", megabytes(stored)),
            None => write!(formatter, "{} MB read, {changed} MB changed", megabytes(self.read)),
        }
    }
}
