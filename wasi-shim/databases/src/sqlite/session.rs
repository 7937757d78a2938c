//! One connection to a SQLite database.

use std::{
    os::fd::OwnedFd,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use naru_shares::Share;
use naru_wasm_engine::ContainerContext;
use rusqlite::{Connection, TransactionState, hooks::AuthContext};
use tokio::sync::Semaphore;

use super::{
    files, job, policy, statement,
    types::{Row, Value},
};
use crate::{DatabaseError, Reservation, error::with_timeout, interface::Rows, pool::Poolable};

/// The jobs of a container that run at the same time, for each of its two queues.
const MAX_JOBS: usize = 4;

/// The directory and the job queues of a container.
pub struct SqliteHost {
    context: Arc<ContainerContext>,
    /// Opened on first use.
    dir: OnceLock<OwnedFd>,
    queue: Arc<Semaphore>,
    /// For connections that hold a lock. They must not wait behind jobs that wait for that lock.
    lock_holder_queue: Arc<Semaphore>,
    /// The namespace's share of the threads. Each job takes one, after its turn in a queue.
    pub threads: Share,
}

pub struct SqliteSession {
    pub label: String,
    pub changes: u64,
    pub last_insert_rowid: i64,
    host: Arc<SqliteHost>,
    /// `None` while a job has it. A cancelled job closes it.
    open: Option<OpenDatabase>,
    /// Set by the authorizer.
    has_state: Arc<AtomicBool>,
}

struct OpenDatabase {
    connection: Connection,
    /// Keeps the directory open, and the file counted, until the connection is closed.
    _resources: Box<dyn Send>,
}

impl SqliteHost {
    pub fn new(context: &Arc<ContainerContext>) -> Self {
        let queue = || Arc::new(Semaphore::new(MAX_JOBS));
        Self {
            context: context.clone(),
            dir: OnceLock::new(),
            queue: queue(),
            lock_holder_queue: queue(),
            threads: job::JOBS.share(&context.namespace),
        }
    }

    /// Opens a database without an authorizer. Blocks. The connection must not outlive `self`.
    pub fn open(&self, label: &str) -> Result<Connection, DatabaseError> {
        let dir = self
            .dir()
            .map_err(|error| DatabaseError::Connection(format!("cannot open its directory: {error}")))?;
        policy::open(&files::database_path(dir, label), self.context.settings.sqlite.dir.is_temporary)
    }

    fn dir(&self) -> std::io::Result<&OwnedFd> {
        use rustix::fs::{Mode, OFlags};
        if let Some(dir) = self.dir.get() {
            return Ok(dir);
        }
        let settings = &self.context.settings.sqlite.dir;
        if settings.is_temporary {
            std::fs::create_dir_all(&settings.path)?;
        }
        let dir = rustix::fs::open(&settings.path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        // After the container's exit, a descriptor in the path may belong to another directory.
        if self.context.killed.is_cancelled() {
            return Err(std::io::ErrorKind::Interrupted.into());
        }
        Ok(self.dir.get_or_init(|| dir))
    }
}

impl SqliteSession {
    pub async fn open(host: &Arc<SqliteHost>, label: &str) -> Result<Self, DatabaseError> {
        let permit = (host.queue.clone().acquire_owned().await, host.threads.take(1).await);
        let file = host.context.open_files.reserve().ok_or(DatabaseError::TooManyConnections)?;
        let (context, host, label) = (&host.context, host.clone(), label.to_owned());
        job::run(context, move || {
            let (_permit, mut connection) = (permit, host.open(&label)?);
            let has_state = Arc::<AtomicBool>::default();
            let flag = has_state.clone();
            connection.authorizer(Some(move |request: AuthContext<'_>| {
                flag.fetch_or(policy::is_stateful(&request), Relaxed);
                policy::authorize(request.action)
            }))?;
            let open = Some(OpenDatabase { connection, _resources: Box::new((host.clone(), file)) });
            Ok(Self { label, changes: 0, last_insert_rowid: 0, host, open, has_state })
        })
        .await
    }

    /// Runs a statement. `memory` counts the arguments, and then the result.
    pub async fn execute(
        &mut self,
        sql: String,
        parameters: Vec<Value>,
        memory: Reservation,
    ) -> Result<Rows<String, Row>, DatabaseError> {
        let executed = with_timeout(async {
            let (result, open) = self
                .run(move |open| (statement::execute(&open.connection, &sql, &parameters, memory), open))
                .await?;
            (self.changes, self.last_insert_rowid) =
                (open.connection.changes(), open.connection.last_insert_rowid());
            self.open = Some(open);
            result
        });
        executed.await.map_err(|error| error.reported(&self.host.context, &display_name(&self.label)))
    }

    /// Gives the connection to a job.
    async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(OpenDatabase) -> T + Send + 'static,
    ) -> Result<T, DatabaseError> {
        let state = self
            .open
            .as_ref()
            .ok_or_else(DatabaseError::interrupted)?
            .connection
            .transaction_state(Some("main"))?;
        let queue =
            if state == TransactionState::None { &self.host.queue } else { &self.host.lock_holder_queue };
        let permit = queue.clone().acquire_owned().await;
        self.host.context.cpu.wait_for_quota().await;
        let permit = (permit, self.host.threads.take(1).await);
        let open = self.open.take().expect("checked above");
        job::run(&self.host.context, move || {
            let _permit = permit;
            Ok(work(open))
        })
        .await
    }
}

impl Poolable for SqliteSession {
    const MAX_OPEN: usize = 256;
    const MAX_IDLE: usize = 8;

    fn is_alive(&mut self) -> bool {
        true
    }

    /// A write leaves counters behind, which SQL functions return.
    fn is_clean(&self) -> bool {
        let is_unchanged =
            |open: &OpenDatabase| open.connection.is_autocommit() && open.connection.total_changes() == 0;
        self.open.as_ref().is_some_and(is_unchanged)
            && self.last_insert_rowid == 0
            && !self.has_state.load(Relaxed)
    }

    /// Closes the connection, which rolls back. SQLite has no other complete reset.
    async fn reset(&mut self) {
        _ = self.run(drop).await;
    }
}

impl Drop for SqliteSession {
    fn drop(&mut self) {
        if let Some(open) = self.open.take() {
            job::drop_in_background(open);
        }
    }
}

/// The database in errors and events.
pub fn display_name(label: &str) -> String {
    format!("SQLite database \"{label:.100}\"")
}
