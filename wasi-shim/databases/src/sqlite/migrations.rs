//! Applies each migration to a database once.

use std::collections::{HashMap, HashSet};

use naru_sqlite_vfs::is_vacuum;
use naru_wasm_engine::ContainerContext;
use naru_wasm_settings::Migration;
use ring::digest;
use rusqlite::{
    Connection, OptionalExtension as _,
    fallible_iterator::FallibleIterator as _,
    hooks::{AuthAction, AuthContext, Authorization, TransactionOperation},
};

use super::{foreign_keys::KnownViolations, host::display_name, policy, statement};
use crate::DatabaseError;

/// How the migrations of a database compare with those that it has recorded. Both lists have indexes of migrations.
#[derive(Default)]
pub struct MigrationStatus {
    pub pending: Vec<usize>,
    /// Those that were applied with other SQL than they have now.
    edited: Vec<usize>,
}

impl MigrationStatus {
    /// Compares those `migrations` that are for the database with this label. Only reads.
    pub fn read(connection: &Connection, migrations: &[Migration], label: &str) -> rusqlite::Result<Self> {
        let has_table =
            connection.prepare("SELECT 1 FROM sqlite_schema WHERE name = '_naru_migrations'")?.exists([])?;
        let query =
            has_table.then(|| connection.prepare("SELECT sha256 != ? FROM _naru_migrations WHERE name = ?"));
        let (mut query, mut status) = (query.transpose()?, Self::default());
        for (index, migration) in
            migrations.iter().enumerate().filter(|(_, migration)| migration.database == label)
        {
            let is_edited: Option<Option<bool>> = match &mut query {
                Some(query) => {
                    query.query_row((checksum(migration), &migration.name), |row| row.get(0)).optional()?
                }
                None => None,
            };
            match is_edited {
                None => status.pending.push(index),
                Some(Some(true)) => status.edited.push(index),
                Some(Some(false) | None) => (), // A row that a user has written may have no checksum.
            }
        }
        Ok(status)
    }

    /// Reports the edited migrations in one event.
    pub fn warn_of_edits(&self, context: &ContainerContext) {
        let Some((&first, others)) = self.edited.split_first() else { return };
        let Migration { name, database, .. } = &context.settings.sqlite.migrations[first];
        let others = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
        let message = format!(
            "the migration {name}{others} was edited after it was applied to {}, and is not applied again: undo the edit, \
             and put the change into a new file",
            display_name(database)
        );
        context.warn("MigrationEdited", message);
    }
}

/// Applies the migration at `index` to a file. Closing the connection rolls back after an error.
pub fn apply(mut connection: Connection, all: &[Migration], index: usize) -> Result<(), DatabaseError> {
    let apply = if is_vacuum(&all[index].sql) { vacuum } else { commit };
    apply(&mut connection, all, index)
}

/// Applies a migration that is a lone `VACUUM`, which cannot run in the transaction that records it.
pub fn vacuum(connection: &mut Connection, all: &[Migration], index: usize) -> Result<(), DatabaseError> {
    if MigrationStatus::read(connection, all, &all[index].database)?.pending.contains(&index) {
        connection.authorizer(Some(|request: AuthContext<'_>| policy::authorize(request.action)))?;
        connection.execute_batch(&all[index].sql)?;
    }
    commit(connection, all, index)
}

fn commit(connection: &mut Connection, all: &[Migration], index: usize) -> Result<(), DatabaseError> {
    if begin(connection, all, index)? {
        connection.execute_batch("COMMIT")?;
    }
    Ok(())
}

/// Begins a transaction, and runs the migration at `index` and records its name in it. Returns false if that name was
/// recorded before. The connection is only good for `COMMIT` afterwards.
pub fn begin(connection: &mut Connection, all: &[Migration], index: usize) -> Result<bool, DatabaseError> {
    let migration = &all[index];
    // Foreign keys cannot be turned off inside a transaction. With them, rebuilding a table deletes dependent rows.
    connection.execute_batch(
        "PRAGMA foreign_keys = OFF; BEGIN IMMEDIATE; \
         CREATE TABLE IF NOT EXISTS _naru_migrations (name TEXT PRIMARY KEY, sha256 BLOB)",
    )?;
    connection.authorizer(Some(authorize))?;
    let record = "INSERT OR IGNORE INTO _naru_migrations (name, sha256) VALUES (?, ?)";
    if connection.execute(record, (&migration.name, checksum(migration)))? == 0 {
        return Ok(false);
    }
    if !is_vacuum(&migration.sql) && !is_renamed(connection, all, migration)? {
        check_none_missing(connection, all, &migration.database)?;
        run(connection, migration)?;
    }
    connection.authorizer(Some(|request: AuthContext<'_>| policy::authorize(request.action)))?;
    Ok(true)
}

/// Whether a migration that has just been recorded was applied under a name that is gone. A schema often begins with
/// `DROP TABLE`, and gets a number when a second file joins it.
///
/// The old name stays recorded, for rollbacks. It stands for one new name only, so SQL can still be repeated on purpose.
fn is_renamed(connection: &Connection, all: &[Migration], migration: &Migration) -> rusqlite::Result<bool> {
    let mut query = connection.prepare("SELECT name FROM _naru_migrations WHERE sha256 = ?")?;
    let (mut present, mut gone) = (0_u64, 0_u64);
    for name in query.query_map([checksum(migration)], |row| row.get::<_, String>(0))? {
        let name = name?;
        if all.iter().any(|other| other.database == migration.database && other.name == name) {
            present += 1;
        } else {
            gone += 1;
        }
    }
    Ok(gone >= present)
}

/// Fails if an applied migration has no file under any name. A new one may be that file, renamed and edited.
fn check_none_missing(connection: &Connection, all: &[Migration], label: &str) -> Result<(), DatabaseError> {
    let files = || all.iter().filter(|file| file.database == label);
    let names: HashSet<_> = files().map(|file| file.name.as_str()).collect();
    let mut query = connection.prepare(
        "SELECT name, sha256 FROM _naru_migrations WHERE typeof(sha256) = 'blob' AND length(sha256) = 32",
    )?;
    let read = |row: &rusqlite::Row<'_>| <(String, Vec<u8>)>::try_from(row);
    // A file may have been edited since it was renamed, so its recorded checksum counts, too.
    let (mut recorded, mut current) = (HashMap::new(), None::<HashSet<_>>);
    for row in query.query_map([], read)? {
        recorded.extend(Some(row?).filter(|(name, _)| names.contains(name.as_str())));
    }
    let recorded: HashSet<_> = recorded.into_values().collect();
    for row in query.query_map([], read)? {
        let (name, sha256) = row?;
        if !recorded.contains(&sha256)
            && !current.get_or_insert_with(|| files().map(checksum).collect()).contains(&sha256)
        {
            return Err(DatabaseError::Server(format!(
                "it may be an edited copy of {name:.100}, which was applied and is gone: put that file back, and only the \
                 changes into a new one; if you have removed it on purpose, set the sha256 of its row in _naru_migrations to NULL"
            )));
        }
    }
    Ok(())
}

fn run(connection: &Connection, migration: &Migration) -> Result<(), DatabaseError> {
    let violations = KnownViolations::read(connection)?;
    let mut statements = statement::batch(connection, &migration.sql)?;
    while let Some(mut statement) = statements.next()? {
        let mut rows = statement.raw_query();
        while rows.next()?.is_some() {}
    }
    violations.refuse_others(connection)
}

/// The message for a migration that has failed.
pub fn failure(migration: &Migration, reason: &str) -> String {
    format!(
        "cannot apply the migration {} to {}: {reason:.500}",
        migration.name,
        display_name(&migration.database)
    )
}

/// Ignores line endings, which differ between checkouts of the same file.
fn checksum(migration: &Migration) -> Vec<u8> {
    let sql = migration.sql.trim().replace("\r\n", "\n");
    digest::digest(&digest::SHA256, sql.as_bytes()).as_ref().to_vec()
}

/// Skips the `BEGIN` and `COMMIT` that dumps contain.
fn authorize(request: AuthContext<'_>) -> Authorization {
    match request.action {
        AuthAction::Transaction { operation: TransactionOperation::Rollback } => Authorization::Deny,
        AuthAction::Transaction { .. } => Authorization::Ignore,
        action => policy::authorize(action),
    }
}
