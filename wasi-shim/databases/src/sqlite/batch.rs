//! Runs statements as one transaction within one call. The guest sees no result before the end, so the transaction can build on
//! unconfirmed commits and begin again, as a single statement can.

use naru_sqlite_vfs::{Intent, begins_with};
use rusqlite::Connection;

use super::{
    job, statement,
    types::{BatchResult, BatchStatement},
};
use crate::{DatabaseError, Reservation, interface::Rows};

/// The results in the order of the statements, and their memory.
pub type BatchResults = (Vec<BatchResult>, Reservation);

pub fn intent(statements: &[BatchStatement]) -> Intent {
    let is_query = |statement: &BatchStatement| begins_with(&statement.sql, "SELECT");
    if statements.iter().all(is_query) { Intent::Read } else { Intent::Write }
}

/// Blocks. After an error, none of the statements has an effect.
pub fn execute(
    connection: &Connection,
    statements: &[BatchStatement],
    memory: Reservation,
) -> Result<BatchResults, DatabaseError> {
    let controls_transaction = |statement: &BatchStatement| {
        begins_with(&statement.sql, "BEGIN COMMIT END RELEASE ROLLBACK SAVEPOINT")
    };
    if !connection.is_autocommit() || statements.iter().any(controls_transaction) {
        return Err(DatabaseError::Server(
            "a batch cannot be part of a transaction, nor begin or end one".into(),
        ));
    }
    connection.execute_batch(if intent(statements) == Intent::Read { "BEGIN" } else { "BEGIN IMMEDIATE" })?;
    let results = run_and_commit(connection, statements, memory);
    // Some errors end the transaction themselves.
    if !connection.is_autocommit() {
        job::unlimited(|| connection.execute_batch("ROLLBACK"))?;
    }
    results
}

fn run_and_commit(
    connection: &Connection,
    statements: &[BatchStatement],
    mut memory: Reservation,
) -> Result<BatchResults, DatabaseError> {
    let mut results = memory.vec(statements.len())?;
    for BatchStatement { sql, parameters } in statements {
        // SQLite checks this only within statements of some length.
        if job::should_stop() {
            return Err(DatabaseError::Interrupted);
        }
        let before = connection.total_changes();
        let Rows { columns, rows, memory: grown } = statement::execute(connection, sql, parameters, memory)?;
        memory = grown;
        let (changes, last_insert_rowid) =
            (connection.total_changes() - before, connection.last_insert_rowid());
        results.push(BatchResult { columns, rows, changes, last_insert_rowid });
    }
    connection.execute_batch("COMMIT")?;
    Ok((results, memory))
}
