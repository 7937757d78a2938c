//! Runs one statement, and copies its result.

use std::panic::{AssertUnwindSafe, catch_unwind};

use rusqlite::{
    Batch, Connection, fallible_iterator::FallibleIterator as _, params_from_iter, types::ValueRef,
};

use super::{
    job,
    types::{Column, Row, Value},
};
use crate::{DatabaseError, Reservation, interface::Rows};

/// Blocks. `memory` grows with the result.
pub fn execute(
    connection: &Connection,
    sql: &str,
    parameters: &[Value],
    mut memory: Reservation,
) -> Result<Rows<Column, Row>, DatabaseError> {
    let (mut columns, mut rows) = (Vec::new(), Vec::new());
    // `Connection::prepare` would recurse once for each further statement.
    let mut statements = batch(connection, sql)?;
    let Some(mut statement) = statements.next()? else { return Ok(Rows { columns, rows, memory }) };
    if !matches!(statements.next(), Ok(None)) {
        return Err(DatabaseError::Server("a call can run only one statement".into()));
    }
    let is_write = !statement.readonly();
    let mut cursor = statement.query(params_from_iter(parameters.iter().map(borrowed)))?;
    while let Some(row) = cursor.next()? {
        match copy(row, &mut memory) {
            Ok(row) => rows.push(row),
            Err(error) => {
                if is_write {
                    // With `RETURNING`, the changes are made already. Dropping the cursor would commit them.
                    connection.get_interrupt_handle().interrupt();
                    let _ = cursor.next();
                }
                return Err(error);
            }
        }
    }
    drop(cursor);
    // The names are read last, because the first step prepares the statement again if the schema has changed.
    // rusqlite panics if an allocation fails here, or if an imported schema is not UTF-8.
    let described =
        catch_unwind(AssertUnwindSafe(|| job::unlimited(|| statement.columns().collect::<Vec<_>>())))
            .map_err(|_| DatabaseError::Server("the name or the type of a column is not UTF-8".into()))?;
    for column in described {
        let (name, declared_type) = (column.name(), column.decl_type());
        memory.grow(name.len() + declared_type.map_or(0, str::len))?;
        columns.push(Column { name: name.into(), declared_type: declared_type.map(String::from) });
    }
    Ok(Rows { columns, rows, memory })
}

fn copy(row: &rusqlite::Row<'_>, memory: &mut Reservation) -> Result<Row, DatabaseError> {
    memory.grow(size_of::<Row>())?;
    let count = row.as_ref().column_count();
    let mut values = Vec::with_capacity(count);
    for index in 0..count {
        // rusqlite panics if an allocation fails here. The length of a value is limited.
        let value = owned(job::unlimited(|| row.get_ref(index))?);
        memory.grow(value.size())?;
        values.push(value);
    }
    Ok(Row { values })
}

/// The statements in `sql`.
pub fn batch<'a>(connection: &'a Connection, sql: &'a str) -> Result<Batch<'a, 'a>, DatabaseError> {
    // SQLite would ignore the rest, which may be a `WHERE` clause.
    if sql.contains('\0') {
        return Err(DatabaseError::Server("the statement contains a NUL character".into()));
    }
    Ok(Batch::new(connection, sql))
}

fn borrowed(value: &Value) -> ValueRef<'_> {
    match value {
        Value::Integer(number) => ValueRef::Integer(*number),
        Value::Real(number) => ValueRef::Real(*number),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Blob(bytes) => ValueRef::Blob(bytes),
        Value::Null => ValueRef::Null,
    }
}

fn owned(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Real(number),
        ValueRef::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
        ValueRef::Null => Value::Null,
    }
}
