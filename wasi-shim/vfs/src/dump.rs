//! Turns an SQL dump into an ordinary SQLite file.

use std::{fs, path::Path};

use rusqlite::{Connection, limits::Limit};

use crate::{VfsError, ffi, script, sql};

/// Foreign keys are off, because a dump has rows that refer to later tables. The file is a draft, and needs no durability.
///
/// A dump may fill `sqlite_sequence` although none of its tables needs it any more, and only `AUTOINCREMENT` creates that.
const PREPARATION: &str = "PRAGMA foreign_keys = OFF; PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = MEMORY; \
    PRAGMA synchronous = OFF; PRAGMA temp_store = MEMORY; \
    CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE t";

/// Why a file cannot be loaded as a dump.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    #[error(
        "the file is neither a SQLite database nor SQL in UTF-8: unpack it if it is compressed, and save it as UTF-8 if it \
         is UTF-16 or Latin-1"
    )]
    NotText,
    #[error("the statement in line {line} of the dump has failed: {:.300}", .error.to_string())]
    Statement { line: usize, error: rusqlite::Error },
    #[error(
        "the file is no SQLite database, and as a dump it is cut off: the statement in line {line} has no end"
    )]
    CutOff { line: usize },
    #[error("the dump is cut off: its transaction has no COMMIT")]
    NoCommit,
    #[error(
        "the dump has ROLLBACK in line {line}, which sqlite3 writes if it could not read the whole database"
    )]
    RolledBack { line: usize },
    #[error(
        "all lines of the dump end in CRLF, so the CR inside the value in line {line} may or may not be data: to drop such \
         CRs, as sqlite3 would, run `perl -pi -e 's/\\r$//' FILE`; to keep them, run `echo >> FILE` in a Unix shell"
    )]
    AmbiguousLineBreak { line: usize },
    #[error(transparent)]
    Spacing(sql::SpacingError),
    #[error("the dump creates no table")]
    NoTables,
}

/// Runs the dump in the file `source`, as `sqlite3 .dump` or `wrangler d1 export` write it, on the new file `target`. Blocks.
///
/// The dump may write any schema, since virtual tables are restored in that way. So `target` is untrusted, like any other file.
pub fn load_dump(source: &Path, target: &Path) -> Result<(), VfsError> {
    let text = String::from_utf8(fs::read(source)?).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or(DumpError::NotText)?;
    let unix = script::with_unix_line_endings(&text);
    // Some programs end statements with CRLF and write values as they are. Others convert the whole file.
    if unix.len() < text.len()
        && let Some(line) = sql::quoted_crlf_line(&text)
    {
        return Err(DumpError::AmbiguousLineBreak { line }.into());
    }
    let text = unix;
    sql::check_spacing(&text).map_err(DumpError::Spacing)?;
    let connection = Connection::open(target)?;
    // The tables of an attached database would not be imported.
    connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
    connection.execute_batch(PREPARATION)?;

    let (statements, line) = (sql::split(&text), |statement| sql::line_number(&text, statement));
    // Half a statement may be valid, and mean something else.
    if let Some(&last) = statements.last().filter(|last| !ffi::is_complete(last)) {
        return Err(DumpError::CutOff { line: line(last) }.into());
    }
    for statement in statements {
        if sql::begins_with(statement, "ROLLBACK") {
            return Err(DumpError::RolledBack { line: line(statement) }.into());
        }
        connection
            .execute_batch(statement)
            .map_err(|error| DumpError::Statement { line: line(statement), error })?;
    }
    if !connection.is_autocommit() {
        return Err(DumpError::NoCommit.into());
    }
    if !connection.prepare("SELECT 1 FROM sqlite_schema WHERE name != 'sqlite_sequence'")?.exists([])? {
        return Err(DumpError::NoTables.into());
    }
    Ok(connection.close().map_err(|(_, error)| error)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const D1: &str = "PRAGMA defer_foreign_keys=TRUE;\n\
        CREATE TABLE orders (item REFERENCES items (id), note);\n\
        INSERT INTO orders VALUES(1,'two;\nlines');\n\
        CREATE TABLE items (id INTEGER PRIMARY KEY, price);\n\
        INSERT INTO items VALUES(1,499);\n\
        DELETE FROM sqlite_sequence;\n";

    /// The text that `query` finds after the import, or the error.
    fn loaded(dump: impl AsRef<[u8]>, query: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let [source, draft, target] = ["dump.sql", "draft.db", "target.db"].map(|name| dir.path().join(name));
        fs::write(&source, dump).unwrap();
        match load_dump(&source, &draft).and_then(|()| crate::normalize(&draft, &target)) {
            Ok(()) => Connection::open(target).unwrap().query_row(query, [], |row| row.get(0)).unwrap(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn rows_may_refer_to_later_tables_however_the_file_was_saved() {
        let query = "SELECT note || price FROM orders JOIN items ON item = id";
        let windows = format!("\u{feff}-- It's a dump.\n{D1}").replace('\n', "\r\n");
        assert_eq!(loaded(D1, query), "two;\nlines499");
        assert_eq!(loaded(windows.replace("\r\nlines", "lines"), query), "two;lines499");
        assert!(loaded(&windows, query).contains("the CR inside the value in line 4"));
        assert_eq!(loaded(windows + "\n", query), "two;\r\nlines499");
        assert_eq!(
            loaded("CREATE TABLE t (a);\nINSERT INTO t VALUES (';\r\n');", "SELECT a FROM t"),
            ";\r\n"
        );
    }

    #[test]
    fn a_virtual_table_is_restored() {
        let dump = "PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; PRAGMA writable_schema=ON;
            INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)
            VALUES('table','f','f',0,'CREATE VIRTUAL TABLE f USING fts3(a)');
            CREATE TABLE IF NOT EXISTS 'f_content'(docid INTEGER PRIMARY KEY, 'c0a');
            INSERT INTO f_content VALUES(1,'tea');
            CREATE TABLE IF NOT EXISTS 'f_segments'(blockid INTEGER PRIMARY KEY, block BLOB);
            CREATE TABLE IF NOT EXISTS 'f_segdir'(level INTEGER,idx INTEGER,start_block INTEGER,leaves_end_block INTEGER,
                end_block INTEGER,root BLOB,PRIMARY KEY(level, idx));
            INSERT INTO f_segdir VALUES(0,0,0,0,'0 9',X'000374656103010200');
            PRAGMA writable_schema=OFF; COMMIT;";
        assert_eq!(loaded(dump, "SELECT a FROM f WHERE f MATCH 'tea'"), "tea");
    }

    #[test]
    fn a_dump_that_is_not_whole_is_refused_with_the_cause() {
        let utf16: Vec<u8> = format!("\u{feff}{D1}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (dump, expected) in [
            (utf16[2..].to_vec(), "UTF-16"),
            (utf16, "UTF-16"),
            (format!("{D1}DELETE FROM items").into(), "line 8 has no end"),
            (format!("BEGIN;{D1}").into(), "no COMMIT"),
            (format!("BEGIN;{D1}ROLLBACK; -- due to errors").into(), "ROLLBACK in line 8"),
            (format!("{D1}INSERT INTO items VALUES(1,5);").into(), "line 8 of the dump has failed: UNIQUE"),
            (format!("ATTACH ':memory:' AS other;{D1}").into(), "attached"),
            (format!("{D1}CREATE TABLE t (a\u{a0}TEXT);").into(), "line 8 has the space"),
            (b"-- Nothing.\n".to_vec(), "no table"),
        ] {
            let error = loaded(dump, "SELECT 'loaded'");
            assert!(error.contains(expected), "{error}");
        }
    }
}
