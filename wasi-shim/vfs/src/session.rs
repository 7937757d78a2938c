//! A user's connection. It waits for snapshots, turns and durability without a thread, and replaces its SQLite connection when
//! that can no longer be trusted.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use naru_data_client::Error;
use rusqlite::Connection;
use tokio::sync::oneshot;

use crate::{
    Database, Intent, VfsError,
    connection::{Counters, PagedConnection},
    database::Grant,
    pager::End,
    protocol::{Access, TransactionError},
};

/// The time for which a statement waits for other writers, and begins again. Its own attempts do not count.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to a [`Database`]. Dropping it rolls back.
pub struct Session {
    database: Arc<Database>,
    /// `None` before the first statement, and while a job has it.
    connection: Option<PagedConnection>,
    /// Set while a job has the connection, which is lost if the call is cancelled.
    is_closed: bool,
    counters: Counters,
    freshness: Freshness,
    keeps_tainted_connections: bool,
}

/// The evidence that a successful call has left about the latest version that its client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// That version has all commits that were acknowledged before the call.
    Confirmed,
    /// The call was an [`Intent::SharedRead`], and has requested no confirmation.
    Shared,
    Unknown,
}

impl Session {
    /// Calls neither SQLite nor the store.
    pub fn new(database: Arc<Database>) -> Self {
        let counters = Counters::default();
        Self {
            database,
            connection: None,
            is_closed: false,
            counters,
            freshness: Freshness::Unknown,
            keeps_tainted_connections: false,
        }
    }

    /// Breaks an invariant, so that tests can show that they notice it.
    #[doc(hidden)]
    pub fn keep_connection_after_refusals(&mut self) {
        self.keeps_tainted_connections = true;
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// That of the last call, if it has succeeded.
    pub fn freshness(&self) -> Freshness {
        self.freshness
    }

    /// For the next user of a clean session.
    pub fn reset_counters(&mut self) {
        self.counters = Counters::default();
    }

    pub fn is_in_transaction(&self) -> bool {
        self.connection.as_ref().is_some_and(PagedConnection::is_in_transaction)
    }

    /// Whether it is like a new one, apart from its counters.
    pub fn is_clean(&self) -> bool {
        let has_state = |open: &PagedConnection| open.has_settings() || open.has_private_data();
        !self.is_closed && !self.is_in_transaction() && !self.connection.as_ref().is_some_and(has_state)
    }

    /// Runs `work`, which is one statement, or with [`Intent::Transaction`] the beginning of a transaction. Returns its result
    /// once that is durable. A result may be an error and still have committed, as with `INSERT OR FAIL`.
    ///
    /// `work` may run several times, but only its last run has an effect. A wrong `intent` costs only time.
    pub async fn execute<T, E, F>(&mut self, intent: Intent, mut work: F) -> Result<Result<T, E>, VfsError>
    where
        T: Send + 'static,
        E: Send + 'static,
        F: FnMut(&mut Connection) -> Result<T, E> + Send + 'static,
    {
        let has_private_data = self.connection.as_ref().is_some_and(PagedConnection::has_private_data);
        let may_begin_again = !self.is_in_transaction() && !has_private_data;
        let mut access = match intent {
            Intent::Nothing => None,
            Intent::Read | Intent::SharedRead => Some(Access::Read),
            Intent::Write if may_begin_again => Some(Access::PipelinedWrite),
            Intent::Write | Intent::Transaction => Some(Access::Write),
        };
        let (mut deadline, mut has_expired) = (Instant::now() + BUSY_TIMEOUT, false);
        // The commits of a client for maintenance bypass its known version.
        let mut is_shared = intent == Intent::SharedRead
            && may_begin_again
            && !self.is_closed
            && self.database.maintenance.is_none();
        loop {
            // Only the first attempt shares: the known version may be one that the store no longer keeps.
            let grant = if std::mem::take(&mut is_shared) {
                self.freshness = Freshness::Shared;
                Some(self.database.known_grant())
            } else {
                let grant = self.acquire(access, deadline).await?;
                let is_reader = grant.as_ref().is_some_and(|grant| grant.turn.is_none());
                self.freshness = if is_reader { Freshness::Confirmed } else { Freshness::Unknown };
                grant
            };
            let (started, attempt) = (Instant::now(), self.attempt(grant, work).await?);
            deadline += started.elapsed();
            work = attempt.0;
            let (result, end) = match attempt.1 {
                Err(VfsError::Store(Error::Expired(_)) | VfsError::Refused)
                    if may_begin_again && !has_expired =>
                {
                    has_expired = true;
                    continue;
                }
                outcome => outcome?,
            };
            match end {
                End::Lacked(needed) if result.is_err() => {
                    if access >= Some(needed) {
                        return Err(VfsError::Outdated);
                    }
                    access = Some(needed);
                    continue;
                }
                End::Complete | End::Lacked(_) => {}
                End::Submitted(submission) => match submission.await.map_err(|_| VfsError::Interrupted)? {
                    Ok(()) => self.freshness = Freshness::Confirmed,
                    Err(TransactionError::Refused) if may_begin_again && Instant::now() < deadline => {
                        access = Some(Access::Write);
                        continue;
                    }
                    Err(failure) => return Err(failure.into()),
                },
            }
            if let Some(open) = &mut self.connection {
                (open.is_tainted, self.counters) = (false, open.counters());
            }
            return Ok(result);
        }
    }

    /// `None` if the open transaction has the access, or none is needed.
    async fn acquire(
        &mut self,
        access: Option<Access>,
        deadline: Instant,
    ) -> Result<Option<Grant>, VfsError> {
        if self.is_closed {
            return Err(VfsError::Closed);
        }
        let held = self.connection.as_ref().and_then(PagedConnection::access);
        let Some(access) = access.filter(|_| access > held) else { return Ok(None) };
        self.database.acquire(access, deadline).await.map(Some)
    }

    /// Runs `work` in a job, and returns it with the outcome.
    async fn attempt<R, F>(
        &mut self,
        grant: Option<Grant>,
        mut work: F,
    ) -> Result<(F, Result<(R, End), VfsError>), VfsError>
    where
        R: Send + 'static,
        F: FnMut(&mut Connection) -> R + Send + 'static,
    {
        let (database, counters, mut slot) = (self.database.clone(), self.counters, self.connection.take());
        if let Some(open) = slot.as_mut().filter(|_| self.keeps_tainted_connections) {
            open.is_tainted = false;
        }
        let is_writer = grant.as_ref().is_some_and(|grant| grant.turn.is_some())
            || slot.as_ref().and_then(PagedConnection::access) == Some(Access::Write);
        let (sender, mut receiver) = oneshot::channel();
        let job = move || {
            let outcome = connect(&mut slot, &database, grant.as_ref()).and_then(|open| {
                open.set_counters(counters);
                open.attempt(grant, &mut work)
            });
            _ = sender.send((slot, work, outcome));
        };
        self.is_closed = true;
        self.database.host.run(is_writer, Box::new(job)).await;
        let (slot, work, outcome) = receiver.try_recv().map_err(|_| VfsError::Interrupted)?;
        (self.connection, self.is_closed) = (slot, matches!(outcome, Err(VfsError::Closed)));
        Ok((work, outcome))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(open) = self.connection.take() {
            open.abandon_transaction();
            self.database.host.discard(Box::new(open));
        }
    }
}

/// Opens the connection in `slot`, or replaces it if it has seen a failed commit or another lineage.
fn connect<'a>(
    slot: &'a mut Option<PagedConnection>,
    database: &Arc<Database>,
    grant: Option<&Grant>,
) -> Result<&'a mut PagedConnection, VfsError> {
    let Some(old) = slot.take() else { return Ok(slot.insert(PagedConnection::open(database)?)) };
    let was_in_transaction = old.is_in_transaction();
    let epoch = match grant {
        Some(grant) => Some(grant.snapshot.position.epoch),
        None => (!was_in_transaction).then(|| database.epoch()),
    };
    if old.suits(epoch) {
        return Ok(slot.insert(old));
    }
    if old.has_private_data() {
        return Err(VfsError::Closed);
    }
    let new = slot.insert(old.reopen(database).map_err(|_| VfsError::Closed)?);
    if was_in_transaction { Err(VfsError::Replaced) } else { Ok(new) }
}
