//! Applies each migration to a database once.

use naru_wasm_settings::Migration;
use rusqlite::{
    Connection,
    fallible_iterator::FallibleIterator as _,
    hooks::{AuthAction, AuthContext, Authorization, TransactionOperation},
};

use super::{policy, statement};
use crate::DatabaseError;

/// Applies a migration and records its name, in one transaction. Closing the connection rolls back after an error.
pub fn apply(mut connection: Connection, migration: &Migration) -> Result<(), DatabaseError> {
    // Foreign keys cannot be turned off inside a transaction. With them, rebuilding a table deletes dependent rows.
    connection.execute_batch(
        "PRAGMA foreign_keys = OFF; BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS _naru_migrations (name TEXT PRIMARY KEY)",
    )?;
    connection.authorizer(Some(authorize))?;
    if connection.execute("INSERT OR IGNORE INTO _naru_migrations (name) VALUES (?)", [&migration.name])? == 0
    {
        return Ok(());
    }
    let mut statements = statement::batch(&connection, &migration.sql)?;
    while let Some(mut statement) = statements.next()? {
        let mut rows = statement.raw_query();
        while rows.next()?.is_some() {}
    }
    connection.authorizer(Some(|request: AuthContext<'_>| policy::authorize(request.action)))?;
    Ok(connection.execute_batch("COMMIT")?)
}

/// Skips the `BEGIN` and `COMMIT` that dumps contain.
fn authorize(request: AuthContext<'_>) -> Authorization {
    match request.action {
        AuthAction::Transaction { operation: TransactionOperation::Rollback } => Authorization::Deny,
        AuthAction::Transaction { .. } => Authorization::Ignore,
        action => policy::authorize(action),
    }
}
