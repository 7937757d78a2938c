//! SQLite's process. It reads its job, confines itself, and only then sees a database.

use std::{
    fmt::Write as _,
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
    sync::Arc,
};

use anyhow::Context as _;
use futures::future::BoxFuture;
use naru_data_client::{
    DataService, Error, Request, Response,
    databases::{DatabaseName, DatabaseOperation, DatabaseResponse},
};
use naru_sqlite_vfs::{
    Database, Maintenance, PageCache, Scratch, Unlimited,
    rusqlite::{Connection, types::Value},
};

use super::{
    confinement,
    pipe::{self, ALLOW_UNCONFINED, Job, Report, Row, SOURCE_FILE, TARGET_FILE},
};
use crate::output;

const CACHE_BYTES: usize = 32 << 20;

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
        Job::Normalize => {
            confine(true)?;
            Ok(naru_sqlite_vfs::normalize(Path::new(SOURCE_FILE), Path::new(TARGET_FILE))?)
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

fn run_sql(name: DatabaseName, sql: &str, scratch: Arc<Scratch>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build()?;
    let mut last_columns: Vec<String> = Vec::new();
    let on_row = move |columns: &[String], values: &[Value]| {
        let changed = (last_columns != columns).then(|| columns.to_vec());
        if let Some(columns) = &changed {
            last_columns.clone_from(columns);
        }
        // Without a parent, this process is killed.
        let _ = send(&Report::Row(Row { columns: changed, values: values.iter().map(text).collect() }));
    };
    let result = runtime.block_on(async {
        let maintenance = Maintenance {
            scratch,
            report: Box::new(|progress| _ = send(&Report::Progress(progress.to_string()))),
        };
        let database = Database::new(
            Arc::new(Relay),
            name,
            Arc::new(Unlimited),
            PageCache::new(CACHE_BYTES),
            Some(maintenance),
        );
        naru_sqlite_vfs::run_script(&database, sql, on_row).await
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
