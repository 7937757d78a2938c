//! The threads, memory and policy that SQLite gets from its surroundings.

use futures::future::BoxFuture;
use rusqlite::{
    Connection,
    hooks::{AuthAction, Authorization},
};

/// Memory that counts towards a limit until this is dropped.
pub type HeldBytes = Box<dyn Send + Sync>;

/// The surroundings of a database. The defaults have no limits, and use tokio's threads for blocking work.
pub trait Host: Send + Sync + 'static {
    /// Counts memory. `None` if that exceeds the limit.
    fn hold(&self, _bytes: usize) -> Option<HeldBytes> {
        Some(Box::new(()))
    }

    /// Runs a job that calls SQLite, or drops it. With `is_writer`, other jobs may be waiting for it.
    fn run(&self, _is_writer: bool, job: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move { _ = tokio::task::spawn_blocking(job).await })
    }

    /// Blocks a job's thread until `event` has happened, or the job is cancelled.
    fn wait(&self, event: BoxFuture<'_, ()>) {
        futures::executor::block_on(event);
    }

    /// Drops a connection or its files, which takes time but does not wait for the store.
    fn discard(&self, connection: Box<dyn Send>) {
        drop(connection);
    }

    /// Sets up a new connection, apart from its authorizer and busy handler.
    fn configure(&self, _connection: &mut Connection) -> rusqlite::Result<()> {
        Ok(())
    }

    /// Decides about the actions that are safe for replication.
    fn authorize(&self, _action: AuthAction<'_>) -> Authorization {
        Authorization::Allow
    }
}

/// A host with all defaults.
pub struct Unlimited;

impl Host for Unlimited {}
