//! Starts SQLite's process, and relays its requests to one database. All that it sends is hostile.

use std::{path::Path, process::Stdio};

use anyhow::{Context as _, anyhow, bail, ensure};
use naru_data_client::{
    DataService, Error,
    databases::{Commit, DatabaseName, DatabaseOperation},
};
use naru_host::BINARY;
use serde::Serialize;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
};

use super::{
    migrations::MigrationFiles,
    pipe::{self, ALLOW_UNCONFINED, Job, MAX_REPORT_BYTES, MigrationReport, Report, Rows},
};
use crate::{output, signals};

/// The place of large transactions without `TMPDIR`. Many hosts keep `/tmp` in memory.
const SCRATCH_DIR: &str = "/var/tmp";

const UNEXPECTED: &str = "SQLite's process has sent an unexpected message";

/// Dropping it kills the process.
struct SqliteProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

pub async fn run_sql(
    service: &(dyn DataService + 'static),
    name: &DatabaseName,
    sql: String,
    mut on_rows: impl FnMut(Rows) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let scratch_dir = std::env::var_os("TMPDIR").and_then(|dir| std::path::absolute(dir).ok());
    let job = Job::Sql {
        name: name.clone(),
        sql,
        scratch_dir: scratch_dir.unwrap_or_else(|| SCRATCH_DIR.into()).into(),
    };
    let mut process = SqliteProcess::start(Path::new("/"), &job).await?;
    let (mut holder, mut reserved) = (None, None);
    let relaying = async {
        loop {
            match process.receive().await? {
                Report::Request(operation) if is_of_transaction(&operation) => {
                    if let DatabaseOperation::Begin { lock, .. } = &operation {
                        holder = lock.or(holder);
                    }
                    if let DatabaseOperation::Reserve { commit, .. } = &operation {
                        reserved = Some(*commit);
                    }
                    process.send(&service.database(name, operation).await).await?;
                }
                Report::Request(_) => {
                    process
                        .send(&Err::<(), _>(Error::Unauthorized(
                            "`naru db sql` only runs transactions".into(),
                        )))
                        .await?;
                }
                Report::Rows(rows) => on_rows(rows)?,
                Report::Progress(text) => eprintln!("naru: {:.200}", output::printable(&text, &[])),
                Report::Migrations(_) => bail!(UNEXPECTED),
                Report::Finished(result) => return process.finish(result).await,
            }
        }
    };
    let result = signals::shutdown_token()?.run_until_cancelled(relaying).await;
    // The application's writers would otherwise wait until these run out.
    for operation in
        reserved.map(DatabaseOperation::Release).into_iter().chain(holder.map(DatabaseOperation::Unlock))
    {
        let _ = service.database(name, operation).await;
    }
    result.context("interrupted; the last transaction was committed either completely or not at all, and earlier ones stay")?
}

/// Compares `migrations` with the database's record. The process can only read.
pub async fn compare_migrations(
    service: &(dyn DataService + 'static),
    name: &DatabaseName,
    migrations: MigrationFiles,
) -> anyhow::Result<MigrationReport> {
    let job = Job::CompareMigrations { name: name.clone(), migrations };
    let (mut process, mut report) = (SqliteProcess::start(Path::new("/"), &job).await?, None);
    loop {
        match process.receive().await? {
            Report::Request(
                operation @ (DatabaseOperation::Begin { lock: None, .. } | DatabaseOperation::Read { .. }),
            ) => process.send(&service.database(name, operation).await).await?,
            Report::Migrations(received) => report = Some(received),
            Report::Finished(result) => return process.finish(result).await.and(report.context(UNEXPECTED)),
            Report::Request(_) | Report::Rows(_) | Report::Progress(_) => bail!(UNEXPECTED),
        }
    }
}

/// Has [`pipe::SOURCE_FILE`] in `dir`, a database or a dump, checked, copied to [`pipe::TARGET_FILE`], and compared with
/// `migrations`. The process can open no other files.
pub async fn normalize(dir: &Path, migrations: MigrationFiles) -> anyhow::Result<MigrationReport> {
    let mut process = SqliteProcess::start(dir, &Job::Normalize { migrations }).await?;
    let mut report = MigrationReport::default();
    loop {
        match process.receive().await? {
            Report::Migrations(received) => report = received,
            Report::Finished(result) => return process.finish(result).await.map(|()| report),
            Report::Request(_) | Report::Rows(_) | Report::Progress(_) => bail!(UNEXPECTED),
        }
    }
}

/// No other operation is relayed: a restore could write to another database, and a deletion takes the history.
fn is_of_transaction(operation: &DatabaseOperation) -> bool {
    matches!(
        operation,
        DatabaseOperation::Begin { .. }
            | DatabaseOperation::Lock { .. }
            | DatabaseOperation::Read { .. }
            | DatabaseOperation::Unlock(_)
            | DatabaseOperation::Reserve { .. }
            | DatabaseOperation::Release(_)
            | DatabaseOperation::Stage { parent: Some(_), .. }
            | DatabaseOperation::Commit(Commit { parent: Some(_), .. })
    )
}

impl SqliteProcess {
    async fn start(dir: &Path, job: &Job) -> anyhow::Result<Self> {
        let mut command = Command::new(BINARY.as_ref().context("cannot find this program's file")?);
        command.arg("sqlite-process").current_dir(dir).kill_on_drop(true);
        command
            .env_clear()
            .env("TMPDIR", ".")
            .envs(std::env::var_os(ALLOW_UNCONFINED).map(|value| (ALLOW_UNCONFINED, value)));
        // Ctrl-C would look like a crash.
        command.process_group(0);
        // With standard error, it could read and control the terminal.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().context("cannot start SQLite's process")?;
        let (input, output) =
            (child.stdin.take().expect("it is piped"), child.stdout.take().expect("it is piped"));
        let mut process = Self { child, input, output: BufReader::new(output) };
        process.send(job).await?;
        Ok(process)
    }

    async fn send(&mut self, message: &impl Serialize) -> anyhow::Result<()> {
        match self.input.write_all(&pipe::encode(message)).await {
            // The process has exited. Its last message, or the lack of one, says why.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
            written => written.context("cannot write to SQLite's process"),
        }
    }

    async fn receive(&mut self) -> anyhow::Result<Report> {
        let Ok(length) = self.output.read_u64().await else {
            let _ = self.child.start_kill();
            bail!("SQLite has crashed or run out of memory ({})", self.child.wait().await?);
        };
        ensure!(length <= MAX_REPORT_BYTES as u64, "some rows have more than {} MiB", MAX_REPORT_BYTES >> 20);
        let mut body = vec![0; length as usize];
        self.output.read_exact(&mut body).await.context("SQLite's process has stopped")?;
        postcard::from_bytes(&body)
            .map_err(|error| anyhow!("SQLite's process has sent a damaged message: {error}"))
    }

    /// Afterwards, the process can no longer change its files.
    async fn finish(mut self, result: Result<(), String>) -> anyhow::Result<()> {
        self.child.kill().await.context("cannot stop SQLite's process")?;
        result.map_err(|reason| anyhow!(output::printable(&reason, &[])))
    }
}

#[cfg(test)]
mod tests {
    use naru_data_client::{Id, databases::Version};

    use super::*;

    #[test]
    fn only_the_requests_of_transactions_are_relayed() {
        let (id, version) = (Id::default(), Version::default());
        let commit = |parent| {
            let commit = Commit {
                id,
                parent,
                parts: 0,
                pages: Vec::new(),
                page_count: 0,
                holder: id,
                keeps_lock: false,
            };
            DatabaseOperation::Commit(commit)
        };
        assert!(is_of_transaction(&commit(Some(version))));
        let restore = DatabaseOperation::Restore { commit: id, version, to: None };
        for operation in
            [commit(None), restore, DatabaseOperation::Delete, DatabaseOperation::Mark(String::new())]
        {
            assert!(!is_of_transaction(&operation), "{operation:?}");
        }
    }
}
