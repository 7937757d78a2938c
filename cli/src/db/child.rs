//! SQLite's process. It reads its job, confines itself, and only then sees a database.

use std::{
    fmt::Write as _,
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context as _, anyhow};
use futures::future::BoxFuture;
use naru_data_client::{
    DataService, Error, Request, Response,
    databases::{DatabaseName, DatabaseOperation, DatabaseResponse},
};
use naru_sqlite_vfs::{
    Database, Intent, Maintenance, PageCache, Scratch, Session, Table, Unlimited,
    rusqlite::{Connection, types::Value},
};
use naru_wasi_shim::{MigrationStatus, migration_checksum, read_migrations, try_migration};
use tokio::runtime::Runtime;

use super::{
    confinement,
    migrations::MigrationFiles,
    pipe::{self, ALLOW_UNCONFINED, Job, MigrationReport, Report, Rows, SOURCE_FILE, TARGET_FILE},
};
use crate::output;

const CACHE_BYTES: usize = 32 << 20;
const MESSAGE_ROWS: usize = 200;
/// The database that a dump is loaded into, before it is checked like any other file.
const LOADED_FILE: &str = "loaded.db";
/// The copy of an imported database on which its pending migrations are tried.
const TRIAL_FILE: &str = "trial.db";

/// The parent, as the data store.
struct Relay;

/// The process must have one thread.
pub fn run_process() -> ExitCode {
    let result = work().map_err(|error| output::sentence(&error));
    if send(&Report::Finished(result)).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn work() -> anyhow::Result<()> {
    let job: Job = pipe::read(&mut io::stdin().lock())?;
    // SQLite seeds its random numbers from a file, at their first use.
    Connection::open_in_memory()?.query_row("SELECT random()", [], |_| Ok(()))?;
    match job {
        Job::Normalize { migrations } => {
            confine(true)?;
            normalize(&migrations)
        }
        Job::CompareMigrations { name, migrations } => {
            confine(false)?;
            compare_stored(name, migrations)
        }
        Job::Sql { name, sql, scratch_dir } => {
            // Only a large transaction fails without this file.
            let mut file = tempfile::tempfile_in(&scratch_dir).ok();
            let missing = move || {
                io::Error::other(format!("cannot create a file in {}; set TMPDIR", scratch_dir.display()))
            };
            confine(false)?;
            run_sql(name, &sql, Scratch::new(move || file.take().ok_or_else(&missing)))
        }
    }
}

fn confine(needs_files: bool) -> anyhow::Result<()> {
    let confined = confinement::enter(needs_files);
    let allowed = std::env::var(ALLOW_UNCONFINED).unwrap_or_default().to_lowercase();
    if !matches!(allowed.as_str(), "1" | "true" | "t" | "yes" | "y" | "on") {
        confined.with_context(|| {
            format!("this host cannot confine SQLite (if you trust the data, set {ALLOW_UNCONFINED}=true)")
        })?;
    }
    Ok(())
}

fn normalize(migrations: &MigrationFiles) -> anyhow::Result<()> {
    let (mut source, target) = (Path::new(SOURCE_FILE), Path::new(TARGET_FILE));
    if !naru_sqlite_vfs::is_database_file(source)? {
        recode_as_utf8(source)?;
        naru_sqlite_vfs::load_dump(source, Path::new(LOADED_FILE))?;
        std::fs::remove_file(source)?;
        source = Path::new(LOADED_FILE);
    }
    naru_sqlite_vfs::normalize(source, target)?;
    if !migrations.is_empty() {
        let report = compare(&Connection::open(target)?, migrations)?;
        if !report.may_repeat {
            std::fs::remove_file(source)?;
            try_pending(target, migrations)?;
        }
        send(&Report::Migrations(report))?;
    }
    Ok(())
}

/// PowerShell saves the output of `sqlite3 .dump` as UTF-16. A file that is no text stays, for the error of its loader.
fn recode_as_utf8(dump: &Path) -> io::Result<()> {
    let bytes = std::fs::read(dump)?;
    match naru_project::decode_text(&bytes) {
        Ok(text) if text.as_bytes() != bytes => std::fs::write(dump, text),
        _ => Ok(()),
    }
}

/// Fails if the application could not apply the migrations that `database` lacks. It would then fail each of its requests.
fn try_pending(database: &Path, files: &MigrationFiles) -> anyhow::Result<()> {
    let names: Vec<_> = files.keys().cloned().collect();
    let migrations = read_migrations("", &names, |name| Ok(files.get(name).cloned().unwrap_or_default()))?;
    let pending = MigrationStatus::read(&Connection::open(database)?, &migrations, "")?.pending;
    if !pending.is_empty() {
        naru_sqlite_vfs::normalize(database, Path::new(TRIAL_FILE))?;
    }
    for index in pending {
        try_migration(Connection::open(TRIAL_FILE)?, &migrations, index).map_err(|error| {
            anyhow!(
                "its record of migrations lacks {}, and the application could not apply that: {error}. If the file has had \
                 that migration, add its name to the record",
                migrations[index].name
            )
        })?;
    }
    Ok(())
}

fn compare_stored(name: DatabaseName, migrations: MigrationFiles) -> anyhow::Result<()> {
    let runtime = runtime()?;
    let result = runtime.block_on(async {
        let mut session = Session::new(open(name, None));
        session.execute(Intent::Read, move |connection| compare(connection, &migrations)).await
    });
    runtime.shutdown_background();
    Ok(send(&Report::Migrations(result??))?)
}

fn compare(connection: &Connection, files: &MigrationFiles) -> anyhow::Result<MigrationReport> {
    let names: Vec<_> = files.keys().cloned().collect();
    let migrations = read_migrations("", &names, |name| Ok(files.get(name).cloned().unwrap_or_default()))?;
    let status = MigrationStatus::read(connection, &migrations, "")?;
    let edited = status.edited.iter().map(|&index| migrations[index].name.clone()).collect();
    Ok(MigrationReport {
        edited,
        may_repeat: status.may_repeat,
        has_had_one: has_had_one(connection, files)?,
    })
}

/// See [`MigrationReport::has_had_one`].
fn has_had_one(connection: &Connection, files: &MigrationFiles) -> anyhow::Result<Option<bool>> {
    let checksums = "SELECT 1 FROM pragma_table_info('_naru_migrations') WHERE name = 'sha256'";
    if !connection.prepare(checksums)?.exists([])? {
        return Ok(None);
    }
    let mut query = connection.prepare("SELECT 1 FROM _naru_migrations WHERE name = ? OR sha256 = ?")?;
    for (name, sql) in files {
        if query.exists((name, migration_checksum(sql)))? {
            return Ok(Some(true));
        }
    }
    Ok(Some(false))
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build()
}

fn open(name: DatabaseName, maintenance: Option<Maintenance>) -> Arc<Database> {
    Database::new(Arc::new(Relay), name, Arc::new(Unlimited), PageCache::new(CACHE_BYTES), maintenance)
}

fn run_sql(name: DatabaseName, sql: &str, scratch: Arc<Scratch>) -> anyhow::Result<()> {
    let runtime = runtime()?;
    let on_rows = |Table { columns, rows }: &Table| {
        // The rows of a write come at once, and could exceed the size of a message.
        for rows in rows.chunks(MESSAGE_ROWS) {
            let values = rows.iter().map(|row| row.iter().map(text).collect()).collect();
            // Without a parent, this process is killed.
            let _ = send(&Report::Rows(Rows { columns: columns.clone(), values }));
        }
    };
    let result = runtime.block_on(async {
        let maintenance = Maintenance {
            scratch,
            report: Box::new(|progress| _ = send(&Report::Progress(progress.to_string()))),
        };
        naru_sqlite_vfs::run_script(&open(name, Some(maintenance)), sql, on_rows).await
    });
    runtime.shutdown_background();
    Ok(result?)
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => format!("{number:?}"),
        Value::Text(text) => text.clone(),
        Value::Blob(bytes) => {
            let mut literal = String::from("x'");
            for byte in bytes {
                let _ = write!(literal, "{byte:02x}");
            }
            literal + "'"
        }
    }
}

fn send(report: &Report) -> io::Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(&pipe::encode(report))?;
    output.flush()
}

/// The lock of standard input keeps each response with its request.
fn exchange(operation: DatabaseOperation) -> io::Result<Result<DatabaseResponse, Error>> {
    let mut input = io::stdin().lock();
    send(&Report::Request(operation))?;
    pipe::read(&mut input)
}

impl DataService for Relay {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            let Request::Database(_, operation) = request else {
                return Err(Error::Unauthorized("SQLite's process has only its database".into()));
            };
            // The thread ends its exchange even if the call is cancelled.
            match tokio::task::spawn_blocking(move || exchange(operation)).await {
                Ok(Ok(result)) => result.map(Response::Database),
                Ok(Err(_)) | Err(_) => Err(Error::OutcomeUnknown),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_in_utf16_becomes_utf8() {
        let (file, sql) = (tempfile::NamedTempFile::new().unwrap(), "INSERT INTO t VALUES ('Zoë');");
        let utf16: Vec<u8> = format!("\u{feff}{sql}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, utf16).unwrap();
        recode_as_utf8(file.path()).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), sql);
    }

    #[test]
    fn the_record_knows_a_migration_by_its_name_or_its_content() {
        let connection = Connection::open_in_memory().unwrap();
        let check = |name: &str, sql: &str| {
            has_had_one(&connection, &[(name.to_owned(), sql.to_owned())].into()).unwrap()
        };
        assert_eq!(check("a.sql", "old"), None);
        connection
            .execute_batch("CREATE TABLE _naru_migrations (name TEXT PRIMARY KEY, sha256 BLOB)")
            .unwrap();
        connection
            .execute("INSERT INTO _naru_migrations VALUES ('a.sql', ?)", [migration_checksum("old")])
            .unwrap();
        assert_eq!(check("a.sql", "new"), Some(true));
        assert_eq!(check("b.sql", "old"), Some(true));
        assert_eq!(check("b.sql", "new"), Some(false));
    }
}
