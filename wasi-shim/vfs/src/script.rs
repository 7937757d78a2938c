//! Runs SQL as text, for the command line.

use std::{
    borrow::Cow,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use naru_data_client::Error;
use rusqlite::{
    Connection, Statement,
    types::{Value, ValueRef},
};

use crate::{Database, Intent, Session, VfsError, sql};

/// The tables to which a foreign key with an action on deletion refers.
const PARENTS_WITH_ACTIONS: &str = "SELECT DISTINCT k.\"table\" \
    FROM main.sqlite_schema AS t, pragma_foreign_key_list(t.name, 'main') AS k \
    WHERE t.type = 'table' AND t.rootpage > 0 AND k.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT')";

/// The rows of a query are passed on when they have this many bytes.
const BLOCK_BYTES: usize = 1 << 20;
/// The most inserts that run in one job. A job for each costs a dump several times as much as SQLite does.
const MAX_INSERTS: usize = 1000;

/// The result of a statement.
#[derive(Debug, Default, PartialEq)]
pub struct Table {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Value>>,
}

/// Why a script has stopped, and what it has left behind.
#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    /// The script has one statement, or none has run.
    #[error(transparent)]
    Statement(VfsError),
    #[error("line {line}: {error}; the script has changed nothing")]
    RolledBack { line: usize, error: VfsError },
    #[error(
        "line {line}: {error}; the script is not one transaction, and the changes of its statements up to the one in line \
         {committed} stay"
    )]
    Partial { line: usize, error: VfsError, committed: usize },
    #[error("line {line}: {error}; all that the script has done up to there may be committed")]
    Unknown { line: usize, error: VfsError },
}

/// Runs statements in order, and stops at the first error. `on_rows` gets the rows in blocks: those of a query while it runs,
/// and those of a write once that has taken effect.
///
/// They are one transaction, unless the script has its own, or a statement in its middle that works in none.
///
/// # Errors
/// Also if a transaction is open at the end. It is rolled back.
pub async fn run_script(
    database: &Arc<Database>,
    sql: &str,
    on_rows: impl Fn(&Table) + Clone + Send + 'static,
) -> Result<(), ScriptError> {
    // SQLite would ignore the rest of the statement, which may be a `WHERE` clause.
    if sql.contains('\0') {
        let reason = "the SQL contains a NUL character: if it is UTF-16, save it as UTF-8";
        return Err(ScriptError::Statement(VfsError::Invalid(reason.into())));
    }
    // A single statement from the command line may have no other line break than those of its values.
    let script = if sql.contains(";\r\n") { with_unix_line_endings(sql) } else { sql.into() };
    sql::check_spacing(&script)
        .map_err(|error| ScriptError::Statement(VfsError::Invalid(error.to_string())))?;
    let statements = sql::split(&script);
    let transaction = implicit_transaction(&statements);
    let line = |index: usize| sql::line_number(&script, statements[index]);
    let stopped = |index: usize, committed: Option<usize>, error: VfsError| match (&error, committed) {
        _ if statements.len() == 1 => ScriptError::Statement(error),
        (VfsError::Interrupted | VfsError::Store(Error::OutcomeUnknown), _) => {
            ScriptError::Unknown { line: line(index), error }
        }
        (_, Some(committed)) => ScriptError::Partial { line: line(index), error, committed: line(committed) },
        (_, None) => ScriptError::RolledBack { line: line(index), error },
    };
    let (mut session, mut committed, mut next) = (Session::new(database.clone()), None, 0);
    while let Some(&statement) = statements.get(next) {
        let index = next;
        // The last statement of the implicit transaction is followed by its COMMIT.
        let end = if transaction.contains(&index) { transaction.end - 1 } else { statements.len() };
        let inserts =
            statements[index..end].iter().take(MAX_INSERTS).take_while(|found| is_plain_insert(found));
        let count = if session.is_in_transaction() { inserts.count() } else { 0 };
        next += count.max(1);
        if count > 1 {
            let ran = run_inserts(&mut session, &statements[index..next]).await;
            ran.map_err(|(offset, error)| stopped(index + offset, committed, error))?;
            continue;
        }
        let begin = (transaction.contains(&index) && index == transaction.start).then_some("BEGIN IMMEDIATE");
        let commit = (index + 1 == transaction.end).then_some("COMMIT");
        for step in [begin, Some(statement), commit].into_iter().flatten() {
            let checked = check_foreign_keys(&mut session, step, &statements[index + 1..]).await;
            checked.map_err(|error| stopped(index, committed, error))?;
            let ran = run_statement(&mut session, step, on_rows.clone()).await;
            let rest = ran.map_err(|error| stopped(index, committed, error))?;
            if !rest.rows.is_empty() {
                on_rows(&rest);
            }
            if !session.is_in_transaction() && !keeps_content(step) {
                committed = Some(index);
            }
        }
    }
    if session.is_in_transaction() {
        let error = VfsError::Invalid("the last transaction has no COMMIT, so it was rolled back".into());
        return Err(stopped(statements.len() - 1, committed, error));
    }
    Ok(())
}

/// Returns the rows that `on_block` has not got. Until it gets some, the statement may begin again.
async fn run_statement(
    session: &mut Session,
    sql: &str,
    on_block: impl Fn(&Table) + Send + 'static,
) -> Result<Table, VfsError> {
    let (text, mut has_passed_rows) = (sql.to_owned(), false);
    let block_bytes = if keeps_content(sql) { BLOCK_BYTES } else { usize::MAX };
    let work = move |connection: &mut Connection| {
        if has_passed_rows {
            let reason = "the rows are incomplete, since the version that they come from is no longer kept: run the query \
                          again, and write its output to a file";
            return Err(VfsError::Invalid(reason.into()));
        }
        Ok(Table::query_in_blocks(connection, &text, block_bytes, |block| {
            has_passed_rows = true;
            on_block(block);
        })?)
    };
    session.execute(Intent::of(sql), work).await?
}

/// Runs statements of an open transaction that return no rows. An error has the index of its statement.
async fn run_inserts(session: &mut Session, inserts: &[&str]) -> Result<(), (usize, VfsError)> {
    let inserts: Vec<_> = inserts.iter().map(|&insert| insert.to_owned()).collect();
    let current = Arc::new(AtomicUsize::new(0));
    let shared = current.clone();
    let work = move |connection: &mut Connection| {
        inserts.iter().enumerate().try_for_each(|(index, insert)| {
            shared.store(index, Ordering::Relaxed);
            connection.execute_batch(insert)
        })
    };
    let ran = session.execute(Intent::Write, work).await.and_then(|ran| Ok(ran?));
    ran.map_err(|error| (current.load(Ordering::Relaxed), error))
}

fn is_plain_insert(statement: &str) -> bool {
    sql::begins_with(statement, "INSERT REPLACE")
        && !words(statement).any(|word| word.eq_ignore_ascii_case("RETURNING"))
}

/// Refuses a statement that was written for foreign keys that are off, as they are by default in `sqlite3`. Here their actions
/// would delete rows.
async fn check_foreign_keys(session: &mut Session, statement: &str, later: &[&str]) -> Result<(), VfsError> {
    const REMEDY: &str =
        "put `PRAGMA foreign_keys = OFF;` before the transaction, and turn them on only after its end";
    let is_ignored = session.is_in_transaction()
        && is_pragma(statement, "foreign_keys")
        && has_word(statement, "0 off no false");
    let is_drop = sql::begins_with(statement, "DROP") && has_word(statement, "TABLE") && !later.is_empty();
    if !(is_ignored || is_drop) || session.query("PRAGMA foreign_keys").await?.rows == [[Value::Integer(0)]] {
        return Ok(());
    }
    for row in session.query(PARENTS_WITH_ACTIONS).await?.rows {
        let [Value::Text(parent)] = &row[..] else { continue };
        if is_ignored {
            return Err(VfsError::Invalid(format!(
                "SQLite ignores this pragma inside a transaction, so ON DELETE actions would run: {REMEDY}"
            )));
        }
        if is_rebuild(parent, statement, later) {
            return Err(VfsError::Invalid(format!(
                "rebuilding {parent:.60} would run the ON DELETE actions of the tables that refer to it: {REMEDY}"
            )));
        }
    }
    Ok(())
}

/// Whether `drop` names `table`, and a later statement gives that name to a copy, or fills it from one.
fn is_rebuild(table: &str, drop: &str, later: &[&str]) -> bool {
    let is_named = |statement: &str| words(table).all(|word| has_word(statement, word));
    let refills = |statement: &str| {
        (sql::begins_with(statement, "ALTER") && has_word(statement, "RENAME"))
            || (sql::begins_with(statement, "INSERT") && has_word(statement, "SELECT"))
    };
    is_named(drop) && later.iter().any(|statement| refills(statement) && is_named(statement))
}

/// Undoes the conversion of a whole file to CRLF, which also changes its literals. `sqlite3` reads such a file in the same way.
/// In a file with any other line ending, a CRLF is data.
pub fn with_unix_line_endings(script: &str) -> Cow<'_, str> {
    if script.contains("\r\n") && script.matches('\n').count() == script.matches("\r\n").count() {
        script.replace("\r\n", "\n").into()
    } else {
        script.into()
    }
}

/// The indexes of the statements that are to be wrapped in a transaction. Empty if none is needed, or possible.
fn implicit_transaction(statements: &[&str]) -> Range<usize> {
    let start = statements.iter().take_while(|statement| needs_autocommit(statement)).count();
    let after = statements[start..].iter().rev().take_while(|statement| needs_autocommit(statement)).count();
    let range = start..statements.len() - after;
    let inner = &statements[range.clone()];
    let is_obstacle = |statement: &&str| {
        needs_autocommit(statement)
            || sql::begins_with(statement, "BEGIN COMMIT END ROLLBACK SAVEPOINT RELEASE")
    };
    // A report must not keep the application's writers waiting.
    let only_reads = inner.iter().all(|statement| keeps_content(statement));
    if inner.len() < 2 || only_reads || inner.iter().any(is_obstacle) { 0..0 } else { range }
}

/// Whether the statement fails in a transaction, or has no effect there.
fn needs_autocommit(statement: &str) -> bool {
    sql::begins_with(statement, "VACUUM ATTACH DETACH")
        || is_pragma(statement, "foreign_keys auto_vacuum journal_mode synchronous wal_checkpoint")
}

/// Whether the statement is known to commit no change of the database's content.
fn keeps_content(statement: &str) -> bool {
    needs_autocommit(statement)
        || sql::begins_with(statement, "SELECT VALUES EXPLAIN ROLLBACK")
        || (sql::begins_with(statement, "WITH") && !has_word(statement, "INSERT UPDATE DELETE REPLACE"))
        || (sql::begins_with(statement, "PRAGMA") && !is_pragma(statement, "user_version application_id"))
}

fn is_pragma(statement: &str, names: &str) -> bool {
    sql::begins_with(statement, "PRAGMA") && has_word(statement, names)
}

fn has_word(statement: &str, list: &str) -> bool {
    words(statement).any(|word| sql::is_among(list, word))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric() && character != '_')
        .filter(|word| !word.is_empty())
}

impl Session {
    /// Runs one statement without parameters.
    pub async fn query(&mut self, sql: &str) -> Result<Table, VfsError> {
        let text = sql.to_owned();
        Ok(self.execute(Intent::of(sql), move |connection| Table::query(connection, &text)).await??)
    }
}

impl Table {
    /// Runs one statement without parameters. Invalid text is replaced.
    pub fn query(connection: &Connection, sql: &str) -> rusqlite::Result<Self> {
        Self::query_in_blocks(connection, sql, usize::MAX, |_| ())
    }

    /// Passes the rows to `on_block` whenever they have `block_bytes`, and returns the rest.
    fn query_in_blocks(
        connection: &Connection,
        sql: &str,
        block_bytes: usize,
        mut on_block: impl FnMut(&Self),
    ) -> rusqlite::Result<Self> {
        let (mut statement, mut rows, mut bytes) = (connection.prepare(sql)?, Vec::new(), 0);
        let mut cursor = statement.query([])?;
        while let Some(row) = cursor.next()? {
            let values = (0..row.as_ref().column_count()).map(|index| row.get_ref(index).map(owned));
            let values = values.collect::<rusqlite::Result<Vec<_>>>()?;
            bytes += values.iter().map(size).sum::<usize>();
            rows.push(values);
            if bytes >= block_bytes {
                on_block(&Self { columns: column_names(row.as_ref())?, rows: std::mem::take(&mut rows) });
                bytes = 0;
            }
        }
        drop(cursor);
        Ok(Self { columns: column_names(&statement)?, rows })
    }
}

fn column_names(statement: &Statement<'_>) -> rusqlite::Result<Vec<String>> {
    (0..statement.column_count()).map(|index| statement.column_name(index).map(str::to_owned)).collect()
}

/// In bytes of memory.
fn size(value: &Value) -> usize {
    let content = match value {
        Value::Text(text) => text.len(),
        Value::Blob(bytes) => bytes.len(),
        Value::Null | Value::Integer(_) | Value::Real(_) => 0,
    };
    size_of::<Value>() + content
}

fn owned(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Real(number),
        ValueRef::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_writes_is_one_transaction_where_sqlite_allows_that() {
        for (script, expected) in [
            ("PRAGMA defer_foreign_keys=TRUE; CREATE TABLE t (a); DELETE FROM t", 0..3),
            (
                "PRAGMA foreign_keys=OFF; DROP TABLE t; DROP TABLE u; pragma main.FOREIGN_KEYS=ON; VACUUM",
                1..3,
            ),
            ("SELECT 1; WITH a AS (SELECT 1) DELETE FROM t", 0..2),
            ("SELECT 1; WITH a AS (SELECT 1) SELECT * FROM a; PRAGMA table_list", 0..0),
            ("DELETE FROM t; BEGIN; DELETE FROM u; COMMIT", 0..0),
            ("DELETE FROM t; PRAGMA foreign_keys=OFF; DELETE FROM u", 0..0),
            ("VACUUM", 0..0),
        ] {
            assert_eq!(implicit_transaction(&sql::split(script)), expected, "{script}");
        }
    }
}
