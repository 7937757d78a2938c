//! SQLite on pages in the cluster's data store. `docs/concepts/decisions/sqlite-pages.md` has the reasons.
//!
//! Invariants:
//! - Transactions are strictly serializable, apart from [`Intent::SharedRead`]. Safety depends on the store's parent check,
//!   never on a clock or a lock.
//! - No result is returned before all that it has committed, or read from other transactions, is durable.
//! - SQLite trusts its caches if a counter in the file is equal. So a connection that has seen a failed commit, or another
//!   lineage, is never used again.
//!
//! Not here: limits and the policy for guests (`naru-wasm-databases`), and history (`naru-data`).

mod cache; // Durable pages.
mod changes; // Pages that are not durable yet.
mod connection; // One attempt at a statement.
mod database; // Carries out the protocol's effects.
mod dump; // Loads SQL into a file.
mod error;
mod ffi;
mod files; // Import and export.
mod host;
mod large; // Transactions of any size.
mod pager; // The file, as SQLite sees it.
mod protocol; // Begin, lock and commit. Pure.
mod reader; // Cache misses and read-ahead.
mod requests;
mod script;
mod session; // Waits, and begins again.
mod sql;

pub use cache::PageCache;
pub use connection::Counters;
pub use database::Database;
pub use dump::{DumpError, load_dump};
pub use error::VfsError;
pub use files::{export, import, is_database_file, normalize};
pub use host::{HeldBytes, Host, Unlimited};
pub use large::{MAINTENANCE_TIMEOUT, MAX_SCRATCH_BYTES, Maintenance, Progress, Scratch};
pub use rusqlite;
pub use script::{ScriptError, Table, run_script, with_unix_line_endings};
pub use session::{Freshness, Session};
pub use sql::{Intent, SpacingError, begins_with, check_spacing, is_vacuum, split as split_statements};

/// The start of the reason of a restore point that precedes a migration. The migration's name follows.
pub const BEFORE_MIGRATION: &str = "before the migration ";
