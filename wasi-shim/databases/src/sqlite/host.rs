//! The directory and the job queues of a container, and its limits as replicated databases see them.

use std::{
    os::fd::OwnedFd,
    sync::{Arc, OnceLock},
};

use futures::future::BoxFuture;
use naru_shares::Share;
use naru_sqlite_vfs::{HeldBytes, Host};
use naru_wasm_engine::ContainerContext;
use rusqlite::{
    Connection,
    hooks::{AuthAction, Authorization},
};
use rustix::fs::{AtFlags, Mode, OFlags};
use tokio::sync::Semaphore;

use super::{files, job, policy};
use crate::DatabaseError;

/// The jobs of a container that run at the same time, for each of its two queues.
const MAX_JOBS: usize = 4;
const SCRATCH_FILE: &str = "scratch";

pub struct SqliteHost {
    pub context: Arc<ContainerContext>,
    /// Opened on first use.
    dir: OnceLock<OwnedFd>,
    queue: Arc<Semaphore>,
    /// For connections that hold a lock. They must not wait behind jobs that wait for that lock.
    lock_holder_queue: Arc<Semaphore>,
    /// The namespace's share of the threads. Each job takes one, after its turn in a queue.
    threads: Share,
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

    /// Waits for the permission to run a job, which the job must keep until it ends.
    pub async fn admit(&self, holds_lock: bool) -> impl Send + use<> {
        let queue = if holds_lock { &self.lock_holder_queue } else { &self.queue };
        let permit = queue.clone().acquire_owned().await;
        self.context.cpu.wait_for_quota().await;
        (permit, self.threads.take(1).await)
    }

    /// Opens a file without an authorizer. Blocks. The connection must not outlive `self`.
    pub fn open(&self, label: &str) -> Result<Connection, DatabaseError> {
        let dir = self
            .dir()
            .map_err(|error| DatabaseError::Connection(format!("cannot open its directory: {error}")))?;
        policy::open(&files::database_path(dir, label), self.context.settings.sqlite.dir.is_temporary)
    }

    /// The file for the temporary data of large transactions. It has a name, so that it counts as ephemeral storage. Blocks.
    pub fn create_scratch_file(&self) -> std::io::Result<std::fs::File> {
        let dir = self.dir()?;
        // An earlier load of the container may still have the old file open.
        _ = rustix::fs::unlinkat(dir, SCRATCH_FILE, AtFlags::empty());
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(dir, SCRATCH_FILE, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    fn dir(&self) -> std::io::Result<&OwnedFd> {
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

impl Host for SqliteHost {
    fn hold(&self, bytes: usize) -> Option<HeldBytes> {
        Some(Box::new(self.context.memory.hold(bytes as u64)?))
    }

    fn run(&self, is_writer: bool, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let permit = self.admit(is_writer).await;
            let running = job::run(&self.context, move || {
                let _permit = permit;
                policy::initialize().map(|()| work())
            });
            // The session notices that its job has not run.
            _ = running.await;
        })
    }

    fn wait(&self, event: BoxFuture<'_, ()>) {
        job::wait(event);
    }

    fn discard(&self, connection: Box<dyn Send>) {
        job::drop_in_background(connection);
    }

    fn configure(&self, connection: &mut Connection) -> rusqlite::Result<()> {
        policy::confine(connection)
    }

    fn authorize(&self, action: AuthAction<'_>) -> Authorization {
        policy::authorize(action)
    }
}

/// The database in errors and events.
pub fn display_name(label: &str) -> String {
    format!("SQLite database \"{label:.100}\"")
}
