//! The task that accompanies a large transaction: it keeps the database reserved, reports progress, and uploads the commit.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use naru_data_client::{
    Error, Id,
    databases::{Commit, TRANSACTION_TIMEOUT, Version},
};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use super::{MAINTENANCE_TIMEOUT, Progress, page_file::PageFile};
use crate::{
    Database, VfsError,
    database::{Submission, Turn},
    protocol::TransactionError,
};

/// The age at which a transaction reserves its database. Until then, the lock covers even its pauses.
const RESERVE_AFTER: Duration = Duration::from_millis(500);
/// The interval of renewals, and of reports.
const RENEWAL: Duration = Duration::from_secs(4);

/// Dropping it releases the reservation, and ends the task.
pub struct Committer {
    task: Arc<CommitTask>,
    uploads: oneshot::Sender<Upload>,
}

struct CommitTask {
    database: Arc<Database>,
    id: Id,
    parent: Version,
    started: Instant,
    /// Never held over `.await`.
    status: Mutex<CommitStatus>,
}

#[derive(Default)]
struct CommitStatus {
    progress: Progress,
    /// Decided once: a reservation would refuse a commit of the protocol, which has another id.
    reserves: Option<bool>,
    /// The end of the last statement. `None` while one runs.
    paused: Option<Instant>,
    is_overtaken: bool,
}

struct Upload {
    pages: Arc<PageFile>,
    page_count: u32,
    outcome: oneshot::Sender<Result<(), TransactionError>>,
    _turn: Turn,
}

impl Committer {
    pub fn start(database: &Arc<Database>, parent: Version) -> Self {
        let (id, started, status) = (Id::random(), Instant::now(), Mutex::default());
        let task = Arc::new(CommitTask { database: database.clone(), id, parent, started, status });
        let (uploads, upload) = oneshot::channel();
        database.runtime.spawn(task.clone().run(upload));
        Self { task, uploads }
    }

    /// Takes the numbers of pages so far. Fails if further work would be in vain.
    pub fn record(&self, read: usize, changed: usize) -> Result<(), VfsError> {
        let mut status = self.task.status.lock();
        (status.progress.read, status.progress.changed) = (read, changed);
        if status.is_overtaken { Err(VfsError::Refused) } else { Ok(()) }
    }

    pub fn set_paused(&self, is_paused: bool) {
        self.task.status.lock().paused = is_paused.then(Instant::now);
    }

    /// Returns whether the commit must be [uploaded](Self::upload).
    pub fn decide_to_reserve(&self, is_large: bool) -> bool {
        *self.task.status.lock().reserves.get_or_insert(is_large)
    }

    /// Dropping the result stops the upload, unless its last request is in flight.
    pub fn upload(self, turn: Turn, pages: PageFile, page_count: u32) -> Submission {
        let (outcome, submission) = oneshot::channel();
        self.task.status.lock().progress.changed = pages.count();
        _ = self.uploads.send(Upload { pages: Arc::new(pages), page_count, outcome, _turn: turn });
        submission
    }
}

impl CommitTask {
    async fn run(self: Arc<Self>, upload: oneshot::Receiver<Upload>) {
        let (running, finished) = oneshot::channel();
        let uploading = async {
            let _running = running;
            let upload = upload.await.ok()?;
            Some((self.upload(&upload).await, upload))
        };
        // A renewal in flight is awaited, or it could overtake the release.
        let (uploaded, ()) = tokio::join!(uploading, self.keep_reserved(finished));
        let is_reserved = self.status.lock().reserves == Some(true);
        if is_reserved && !matches!(uploaded, Some((Ok(()), _))) {
            self.database.requests().release(self.id).await;
        }
        if let Some((result, upload)) = uploaded {
            _ = upload.outcome.send(result.map_err(|error| match error {
                Error::Conflict(_) => TransactionError::Refused,
                error => TransactionError::Store(error),
            }));
        }
    }

    async fn keep_reserved(&self, mut finished: oneshot::Receiver<()>) {
        let mut delay = RESERVE_AFTER;
        while timeout(delay, &mut finished).await.is_err() {
            let is_first = std::mem::replace(&mut delay, RENEWAL) == RESERVE_AFTER;
            let Some(progress) = self.progress_if_active() else { continue };
            if let Some(maintenance) = self.database.maintenance.as_ref().filter(|_| !is_first) {
                (maintenance.report)(progress);
            }
            let reserved = self.database.requests().reserve(self.id, self.parent).await;
            self.status.lock().is_overtaken = matches!(reserved, Err(Error::Conflict(_)));
        }
    }

    /// `None` if the transaction is to have no reservation. That of one which was forgotten in a shell runs out.
    fn progress_if_active(&self) -> Option<Progress> {
        let (mut status, elapsed) = (self.status.lock(), self.started.elapsed());
        let is_active = status.paused.is_none_or(|paused| paused.elapsed() < TRANSACTION_TIMEOUT)
            && (elapsed < MAINTENANCE_TIMEOUT || status.progress.stored.is_some())
            && !status.is_overtaken;
        (is_active && *status.reserves.get_or_insert(true)).then(|| Progress { elapsed, ..status.progress })
    }

    async fn upload(&self, upload: &Upload) -> Result<(), Error> {
        let (requests, id, page_count) = (self.database.requests(), self.id, upload.page_count);
        requests.reserve(id, self.parent).await?;
        let (parent, pages) = (Some(self.parent), Vec::new());
        let mut commit = Commit { id, parent, parts: 0, pages, page_count, holder: id, keeps_lock: false };
        let (mut stored, mut after) = (0, 0);
        while !upload.outcome.is_closed() {
            self.status.lock().progress.stored = Some(stored);
            let pages = upload.pages.clone();
            let part = tokio::task::spawn_blocking(move || pages.part(after)).await;
            commit.pages =
                part.unwrap_or_else(|panic| Err(VfsError::Scratch(panic.into()))).map_err(|error| {
                    Error::Invalid(format!(
                        "nothing was committed, because the local disk has failed: {error}"
                    ))
                })?;
            stored += commit.pages.len();
            match commit.pages.last() {
                Some(last) if stored < upload.pages.count() => after = last.number,
                _ => return requests.commit(commit).await.map(drop),
            }
            requests.stage(&mut commit).await?;
        }
        Err(Error::Unavailable("the commit was cancelled".into()))
    }
}
