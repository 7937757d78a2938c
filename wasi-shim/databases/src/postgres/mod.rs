//! A PostgreSQL client, and Spin's interfaces to it.
//!
//! It uses the messages of `postgres-protocol`, but not the client of `tokio-postgres`. That one trusts the server: it
//! buffers messages of any size, and looks up nested types by unbounded recursion.

#![allow(clippy::result_large_err, reason = "the interface defines the error")]

mod address;
mod capability;
mod decode;
mod encode;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod older_types;
mod session;
mod startup;
#[cfg(test)]
mod tests;
mod types;
mod wire;

pub use address::PostgresAddress;
pub use capability::Postgres;
pub use session::PostgresSession;
