//! SQLite's VFS and the data store's pages together, in this process.

mod large;
mod random_sql; // Compared with a plain file.
mod sessions;
mod store; // With faults.
mod transfers; // Concurrent clients, and broken variants.
