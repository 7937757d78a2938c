//! Runs SQL as text, for the command line.

use std::sync::Arc;

use rusqlite::{
    Connection,
    types::{Value, ValueRef},
};

use crate::{Database, Intent, Session, VfsError, sql};

/// The result of a statement.
#[derive(Debug, Default, PartialEq)]
pub struct Table {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Value>>,
}

/// Runs statements in order, each durable before the next, and stops at the first error. `on_row` gets the names of the
/// columns, and the values.
///
/// # Errors
/// Also if a transaction is open at the end. It is rolled back.
pub async fn run_script(
    database: &Arc<Database>,
    sql: &str,
    mut on_row: impl FnMut(&[String], &[Value]) + Send + 'static,
) -> Result<(), VfsError> {
    // SQLite would ignore the rest of the statement, which may be a `WHERE` clause.
    if sql.contains('\0') {
        return Err(VfsError::Invalid("the SQL contains a NUL character".into()));
    }
    let mut session = Session::new(database.clone());
    for statement in sql::split(sql) {
        let table = session.query(statement).await?;
        for row in &table.rows {
            on_row(&table.columns, row);
        }
    }
    if session.is_in_transaction() {
        return Err(VfsError::Invalid("the last transaction has no COMMIT, so it was rolled back".into()));
    }
    Ok(())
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
        let (mut statement, mut rows) = (connection.prepare(sql)?, Vec::new());
        let mut cursor = statement.query([])?;
        while let Some(row) = cursor.next()? {
            let values = (0..row.as_ref().column_count()).map(|index| row.get_ref(index).map(owned));
            rows.push(values.collect::<rusqlite::Result<Vec<_>>>()?);
        }
        drop(cursor);
        let names =
            (0..statement.column_count()).map(|index| statement.column_name(index).map(str::to_owned));
        let columns = names.collect::<rusqlite::Result<_>>()?;
        Ok(Self { columns, rows })
    }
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
