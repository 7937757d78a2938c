//! Runs the statements of one migration, with the actions of foreign keys as D1 runs them.
//!
//! D1 enforces foreign keys in migrations, so `ON DELETE CASCADE` runs, also for `DROP TABLE`. That empties the dependent tables
//! of a table that is rebuilt, which other tools prevent with `PRAGMA foreign_keys = OFF`. So here the actions run for changes
//! of rows, that pragma turns them off, and a `DROP TABLE` whose result depends on the choice is refused without it.
//!
//! SQLite ignores the pragma inside a transaction, but not the connection's setting behind it.

use std::collections::BTreeMap;

use naru_sqlite_vfs::{begins_with, check_spacing, split_statements};
use rusqlite::{Connection, config::DbConfig, fallible_iterator::FallibleIterator as _};

use super::statement;
use crate::DatabaseError;

/// The tables with an action on deletion whose parent is missing. Each comes with that parent, and a column of the key.
const ORPHANED_TABLES: &str = "SELECT t.name, k.\"table\", k.\"from\" \
    FROM main.sqlite_schema AS t, pragma_foreign_key_list(t.name, 'main') AS k \
    WHERE t.type = 'table' AND t.rootpage > 0 AND k.seq = 0 AND k.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT') \
    AND NOT EXISTS (SELECT 1 FROM main.sqlite_schema WHERE type = 'table' AND name = k.\"table\" COLLATE NOCASE)";

/// By table and column, the dropped table to which rows referred.
type Orphans = BTreeMap<(String, String), String>;

/// Needs a transaction. It reports no violations of foreign keys: the caller checks those afterwards.
pub fn run(connection: &Connection, sql: &str) -> Result<(), DatabaseError> {
    check_spacing(sql).map_err(|error| DatabaseError::Server(error.to_string()))?;
    let (mut has_actions, mut orphans) = (true, Orphans::new());
    // Drizzle turns the keys on again after the first of several rebuilds.
    let mut is_rebuilding = false;
    connection.execute_batch("PRAGMA defer_foreign_keys = ON")?;
    for text in split_statements(sql) {
        let is_drop = !is_rebuilding && begins_with(text, "DROP");
        let earlier = if is_drop { orphaned(connection)? } else { Orphans::new() };
        execute(connection, text, has_actions && begins_with(text, "INSERT UPDATE DELETE REPLACE WITH"))?;
        if is_drop {
            orphans.extend(orphaned(connection)?.into_iter().filter(|(key, _)| !earlier.contains_key(key)));
            orphans.retain(|key, _| has_references(connection, key));
        } else if begins_with(text, "PRAGMA") {
            has_actions = foreign_keys_setting(text).unwrap_or(has_actions);
            is_rebuilding |= !has_actions;
            connection.execute_batch("PRAGMA defer_foreign_keys = ON")?;
        }
    }
    // This forgets the deferred violations, whose count lacks the statements that ran without enforcement.
    connection.execute_batch("PRAGMA defer_foreign_keys = OFF")?;
    match orphans.iter().find(|(key, _)| has_references(connection, key)) {
        None => Ok(()),
        Some(((table, _), parent)) => Err(DatabaseError::Server(format!(
            "it drops {parent:.60}, to which rows of {table:.60} refer with an ON DELETE action. To keep those rows, as for a \
             rebuild, begin the file with `PRAGMA foreign_keys = OFF;`. To run the action, as D1 would, delete the rows of \
             {parent:.60} first"
        ))),
    }
}

fn execute(connection: &Connection, text: &str, is_enforced: bool) -> Result<(), DatabaseError> {
    let enforce = |is_on| connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on);
    enforce(is_enforced)?;
    let mut prepared = statement::batch(connection, text)?.next();
    // SQLite cannot enforce a key whose parent table or index is missing, as when a dump creates that later.
    if is_enforced && prepared.is_err() {
        enforce(false)?;
        prepared = statement::batch(connection, text)?.next();
    }
    if let Some(mut statement) = prepared? {
        let mut rows = statement.raw_query();
        while rows.next()?.is_some() {}
    }
    Ok(())
}

fn orphaned(connection: &Connection) -> rusqlite::Result<Orphans> {
    let mut query = connection.prepare(ORPHANED_TABLES)?;
    query.query_map([], |row| Ok(((row.get(0)?, row.get(2)?), row.get(1)?)))?.collect()
}

/// False, too, if the table or its column is gone.
fn has_references(connection: &Connection, (table, column): &(String, String)) -> bool {
    let [table, column] = [table, column].map(|name| name.replace('"', "\"\""));
    let query = format!("SELECT 1 FROM main.\"{table}\" AS t WHERE t.\"{column}\" IS NOT NULL");
    connection.prepare(&query).is_ok_and(|mut rows| rows.exists([]).unwrap_or(true))
}

/// The value that a statement gives to the pragma `foreign_keys`.
fn foreign_keys_setting(pragma: &str) -> Option<bool> {
    let pragma = pragma.to_ascii_lowercase();
    let words = pragma.split(|character: char| !character.is_alphanumeric() && character != '_');
    let value = words.filter(|word| !word.is_empty()).skip_while(|word| *word != "foreign_keys").nth(1)?;
    Some(!["0", "off", "no", "false"].contains(&value))
}
