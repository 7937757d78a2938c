//! Limits the built-in functions whose time grows with the product of their arguments' lengths.
//!
//! SQLite cannot interrupt a function, and one `instr` on two large values takes hours. Each of them is replaced by a
//! function that checks the lengths, and then calls the original on a second, empty connection.

#![allow(unsafe_code, reason = "rusqlite cannot pass values on without converting them")]

use std::{
    ffi::{CStr, c_int},
    ptr,
};

use rusqlite::{Connection, ffi};

use super::job;

/// The largest product of the lengths of the first two arguments, in bytes.
const MAX_COST: i64 = 1 << 32;

/// The name, the number of arguments, and the statement that calls the original.
const FUNCTIONS: [(&CStr, c_int, &CStr); 8] = [
    (c"instr", 2, c"SELECT instr(?, ?)"),
    (c"replace", 3, c"SELECT replace(?, ?, ?)"),
    (c"trim", 2, c"SELECT trim(?, ?)"),
    (c"ltrim", 2, c"SELECT ltrim(?, ?)"),
    (c"rtrim", 2, c"SELECT rtrim(?, ?)"),
    (c"unhex", 2, c"SELECT unhex(?, ?)"),
    (c"json_patch", 2, c"SELECT json_patch(?, ?)"),
    (c"jsonb_patch", 2, c"SELECT jsonb_patch(?, ?)"),
];

thread_local! {
    static ORIGINALS: Option<Connection> = job::unlimited(Connection::open_in_memory).ok();
}

pub fn replace(connection: &Connection) -> rusqlite::Result<()> {
    for (name, arguments, sql) in FUNCTIONS {
        let subtype = if name == c"json_patch" { ffi::SQLITE_RESULT_SUBTYPE } else { 0 };
        let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS | subtype;
        let (name, sql) = (name.as_ptr(), sql.as_ptr().cast_mut().cast());
        // SAFETY: The connection is open, and both strings are static and only read.
        let code = unsafe {
            ffi::sqlite3_create_function_v2(
                connection.handle(),
                name,
                arguments,
                flags,
                sql,
                Some(call),
                None,
                None,
                None,
            )
        };
        if code != ffi::SQLITE_OK {
            return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None));
        }
    }
    Ok(())
}

unsafe extern "C" fn call(
    context: *mut ffi::sqlite3_context,
    count: c_int,
    values: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite passes a live context and `count` values, and the user data is a statement of `FUNCTIONS`. The
    // second connection belongs to this thread. Arguments, results and messages are copied between the two.
    unsafe {
        let values = std::slice::from_raw_parts(values, count as usize);
        let cost: i64 =
            values.iter().take(2).map(|value| i64::from(ffi::sqlite3_value_bytes(*value))).product();
        if cost > MAX_COST {
            return ffi::sqlite3_result_error_toobig(context);
        }
        if job::with_current(|job| job.cancelled.is_cancelled()) == Some(true) {
            return ffi::sqlite3_result_error_code(context, ffi::SQLITE_INTERRUPT);
        }
        let Some(originals) = ORIGINALS.with(|connection| Some(connection.as_ref()?.handle())) else {
            return ffi::sqlite3_result_error_nomem(context);
        };
        let (sql, mut statement) = (ffi::sqlite3_user_data(context).cast(), ptr::null_mut());
        let has_result = ffi::sqlite3_prepare_v3(originals, sql, -1, 0, &raw mut statement, ptr::null_mut())
            == ffi::SQLITE_OK
            && (1..)
                .zip(values)
                .all(|(index, value)| ffi::sqlite3_bind_value(statement, index, *value) == ffi::SQLITE_OK)
            && ffi::sqlite3_step(statement) == ffi::SQLITE_ROW;
        if has_result {
            ffi::sqlite3_result_value(context, ffi::sqlite3_column_value(statement, 0));
        } else {
            ffi::sqlite3_result_error(context, ffi::sqlite3_errmsg(originals), -1);
        }
        ffi::sqlite3_finalize(statement);
    }
}
