//! Applies each migration to a database once.

use naru_wasm_settings::Migration;
use rusqlite::{
    Connection,
    fallible_iterator::FallibleIterator as _,
    hooks::{AuthAction, AuthContext, Authorization, TransactionOperation},
};

use super::{host::display_name, policy, statement};
use crate::DatabaseError;

/// Applies a migration to a file. Closing the connection rolls back after an error.
pub fn apply(mut connection: Connection, migration: &Migration) -> Result<(), DatabaseError> {
    if begin(&mut connection, migration)? {
        connection.execute_batch("COMMIT")?;
    }
    Ok(())
}

/// Begins a transaction, and runs the migration and records its name in it. Returns false if it was applied before. The
/// connection is only good for `COMMIT` afterwards.
pub fn begin(connection: &mut Connection, migration: &Migration) -> Result<bool, DatabaseError> {
    // Foreign keys cannot be turned off inside a transaction. With them, rebuilding a table deletes dependent rows.
    connection.execute_batch(
        "PRAGMA foreign_keys = OFF; BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS _naru_migrations (name TEXT PRIMARY KEY)",
    )?;
    connection.authorizer(Some(authorize))?;
    if connection.execute("INSERT OR IGNORE INTO _naru_migrations (name) VALUES (?)", [&migration.name])? == 0
    {
        return Ok(false);
    }
    let mut statements = statement::batch(connection, &migration.sql)?;
    while let Some(mut statement) = statements.next()? {
        let mut rows = statement.raw_query();
        while rows.next()?.is_some() {}
    }
    connection.authorizer(Some(|request: AuthContext<'_>| policy::authorize(request.action)))?;
    Ok(true)
}

/// The indexes of those `migrations` of the database with this label that are not applied. Only reads.
pub fn pending(
    connection: &Connection,
    migrations: &[Migration],
    label: &str,
) -> rusqlite::Result<Vec<usize>> {
    let has_table =
        connection.prepare("SELECT 1 FROM sqlite_schema WHERE name = '_naru_migrations'")?.exists([])?;
    let recorded = has_table.then(|| connection.prepare("SELECT 1 FROM _naru_migrations WHERE name = ?"));
    let (mut recorded, mut pending) = (recorded.transpose()?, Vec::new());
    for (index, migration) in
        migrations.iter().enumerate().filter(|(_, migration)| migration.database == label)
    {
        if !recorded.as_mut().map_or(Ok(false), |recorded| recorded.exists([&migration.name]))? {
            pending.push(index);
        }
    }
    Ok(pending)
}

/// The message for a migration that has failed.
pub fn failure(migration: &Migration, reason: &str) -> String {
    format!(
        "cannot apply the migration {} to {}: {reason:.500}",
        migration.name,
        display_name(&migration.database)
    )
}

/// Skips the `BEGIN` and `COMMIT` that dumps contain.
fn authorize(request: AuthContext<'_>) -> Authorization {
    match request.action {
        AuthAction::Transaction { operation: TransactionOperation::Rollback } => Authorization::Deny,
        AuthAction::Transaction { .. } => Authorization::Ignore,
        action => policy::authorize(action),
    }
}
