//! SQLite databases in the cluster's data store or in a directory of the container, and the guests' interfaces to them.
//!
//! SQLite runs in this process, on statements and files that are not trusted.

mod allocator; // Limits memory and stack.
mod batch;
mod capability;
mod costly_functions; // Limits functions that cannot be interrupted.
mod cpu_meter; // Counts CPU time.
mod databases;
mod django; // Its date functions.
mod files; // Limits the files that are opened.
mod foreign_keys; // Checks them after a migration.
mod host; // The queues and files of a container.
mod job; // Limits time and CPU.
mod json; // Results for the JavaScript interpreter.
mod migration_files; // The layouts of migration tools.
mod migration_record; // Which were applied.
mod migration_statements;
mod migrations;
mod policy; // Limits statements.
mod regexp;
mod replicated;
mod session;
mod shared_reads; // Saves confirmations by the data store.
mod statement;
#[cfg(test)]
mod tests;
mod types;

pub use capability::Sqlite;
pub use cpu_meter::on_runaway_statement;
pub use migration_files::{DRIZZLE_JOURNAL, MigrationError, read_migrations};
pub use migration_record::{MigrationStatus, migration_checksum};
pub use migrations::try_migration;
