//! A client of one database: the shell around the protocol.

use std::{collections::HashMap, sync::Arc, time::Instant};

use naru_data_client::{
    DataService, Error, Id,
    databases::{DatabaseName, Page, Version},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::oneshot};

use crate::{
    VfsError,
    cache::{DatabaseCache, PageCache},
    changes::{Changes, CountedPage},
    host::Host,
    large::{Maintenance, RepeatingService},
    protocol::{Access, Effect, Protocol, Snapshot, TICK, Ticket, TransactionError},
    requests::Requests,
};

/// One database, for all sessions of a container. They share round trips, commits and cached pages.
pub struct Database {
    service: Arc<dyn DataService>,
    name: DatabaseName,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) cache: DatabaseCache,
    pub(crate) maintenance: Option<Maintenance>,
    /// Requests are tasks, so that the end of one session does not cancel those of others.
    pub(crate) runtime: Handle,
    /// Never held over `.await`. Effects are carried out under it, so the cache has each version before a transaction does.
    transactions: Mutex<Transactions>,
}

struct Transactions {
    protocol: Protocol,
    last_ticket: Ticket,
    grants: HashMap<Ticket, oneshot::Sender<Result<Snapshot, TransactionError>>>,
    submissions: HashMap<Ticket, oneshot::Sender<Result<(), TransactionError>>>,
}

/// The permission for a transaction.
pub struct Grant {
    pub snapshot: Snapshot,
    /// `None` for a reader.
    pub turn: Option<Turn>,
}

/// A place in a queue, and then the turn to write. Dropping it gives that up.
pub struct Turn {
    database: Arc<Database>,
    ticket: Ticket,
    is_over: bool,
}

/// The outcome of a submitted transaction. Dropping it does not stop the commit.
pub type Submission = oneshot::Receiver<Result<(), TransactionError>>;

impl Database {
    /// A client within the limits of `host`. With `maintenance`, its transactions may be large. It sends nothing until it is
    /// used. Must be called inside a tokio runtime.
    pub fn new(
        mut service: Arc<dyn DataService>,
        name: DatabaseName,
        host: Arc<dyn Host>,
        cache: Arc<PageCache>,
        maintenance: Option<Maintenance>,
    ) -> Arc<Self> {
        if maintenance.is_some() {
            service = Arc::new(RepeatingService(service));
        }
        let transactions = Mutex::new(Transactions {
            protocol: Protocol::new(Id::random(), Instant::now()),
            last_ticket: 0,
            grants: HashMap::new(),
            submissions: HashMap::new(),
        });
        let (cache, runtime) = (DatabaseCache::new(cache), Handle::current());
        Arc::new(Self { service, name, host, cache, maintenance, runtime, transactions })
    }

    /// Keeps the head as a restore point. `reason` has at most 512 bytes.
    pub async fn mark(&self, reason: String) -> Result<(), VfsError> {
        Ok(self.requests().mark(reason).await?)
    }

    /// Changes once this client has noticed an import, a restore or a deletion.
    pub fn epoch(&self) -> u64 {
        self.transactions.lock().protocol.epoch()
    }

    /// Waits for a snapshot, and a writer also for its turn.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        access: Access,
        deadline: Instant,
    ) -> Result<Grant, VfsError> {
        if self.maintenance.is_none() {
            return self.queue_for(access, deadline).await;
        }
        // A large transaction builds on a durable version, and the protocol does not know of its commit.
        let access = if access > Access::Read { Access::Write } else { Access::Read };
        let mut result = self.queue_for(access, deadline).await;
        // The reservation may be this client's own, whose release is in flight.
        while matches!(result, Err(VfsError::Store(Error::Locked(_)))) && Instant::now() < deadline {
            tokio::time::sleep(TICK).await;
            match self.queue_for(access, deadline).await {
                // The earlier error has the reason.
                Err(VfsError::Busy) => break,
                later => result = later,
            }
        }
        result
    }

    async fn queue_for(self: &Arc<Self>, access: Access, deadline: Instant) -> Result<Grant, VfsError> {
        let (sender, receiver) = oneshot::channel();
        let ticket = self.update(|transactions, now| {
            transactions.last_ticket += 1;
            let ticket = transactions.last_ticket;
            transactions.grants.insert(ticket, sender);
            transactions.protocol.arrive(ticket, access, deadline, now);
            ticket
        });
        let mut turn = Turn { database: self.clone(), ticket, is_over: false };
        let snapshot = receiver.await.map_err(|_| VfsError::Interrupted)??;
        turn.is_over = access == Access::Read;
        Ok(Grant { snapshot, turn: (access != Access::Read).then_some(turn) })
    }

    /// A reader's grant for the latest known version.
    pub(crate) fn known_grant(&self) -> Grant {
        Grant { snapshot: self.transactions.lock().protocol.known_snapshot(), turn: None }
    }

    /// Fetches pages. Blocks, until the job is cancelled at the latest.
    pub(crate) fn read(self: &Arc<Self>, version: Version, numbers: Vec<u32>) -> Result<Vec<Page>, VfsError> {
        let database = self.clone();
        let mut task = self.runtime.spawn(async move { database.requests().read(version, numbers).await });
        let mut response = None;
        self.host.wait(Box::pin(async { response = (&mut task).await.ok() }));
        task.abort();
        Ok(response.ok_or(VfsError::Interrupted)??)
    }

    pub(crate) fn requests(&self) -> Requests<'_> {
        Requests { service: &*self.service, name: &self.name }
    }

    /// Gives the protocol an input, and carries out the effects.
    fn update<T>(self: &Arc<Self>, input: impl FnOnce(&mut Transactions, Instant) -> T) -> T {
        let (mut transactions, now) = (self.transactions.lock(), Instant::now());
        let output = input(&mut transactions, now);
        for effect in transactions.protocol.step(now) {
            self.carry_out(&mut transactions, effect);
        }
        output
    }

    fn carry_out(self: &Arc<Self>, transactions: &mut Transactions, effect: Effect) {
        match effect {
            Effect::Advance(position, changed) => self.cache.advance(position, changed),
            Effect::Keep(position, changes) => self.cache.fill(position, changes.pages.values()),
            Effect::Fill(position, pages) => {
                let counted: Vec<_> =
                    pages.into_iter().map_while(|page| CountedPage::new(&*self.host, page)).collect();
                self.cache.fill(position, counted.iter());
            }
            Effect::Begin(request) => self.spawn(move |database| async move {
                let result = database.requests().begin(request).await;
                database.update(|transactions, now| transactions.protocol.began(request, result, now));
            }),
            Effect::Commit(request) => self.spawn(move |database| async move {
                let result = database.requests().commit_changes(request).await;
                database.update(|transactions, now| transactions.protocol.committed(result, now));
            }),
            Effect::Unlock(holder) => {
                self.spawn(move |database| async move { database.requests().unlock(holder).await });
            }
            Effect::Grant(ticket, result) => {
                if let Some(waiter) = transactions.grants.remove(&ticket) {
                    _ = waiter.send(result);
                }
            }
            Effect::Settle(ticket, result) => {
                if let Some(waiter) = transactions.submissions.remove(&ticket) {
                    _ = waiter.send(result);
                }
            }
            Effect::Tick => self.spawn(|database| async move {
                tokio::time::sleep(TICK).await;
                database.update(|transactions, _| transactions.protocol.ticked());
            }),
        }
    }

    /// Each task ends after one request, which has a timeout.
    fn spawn<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F) {
        self.runtime.spawn(task(self.clone()));
    }
}

impl Turn {
    /// Reports whether the transaction is between two statements.
    pub fn set_paused(&self, is_paused: bool) {
        self.database.update(|transactions, now| {
            transactions.protocol.set_paused(self.ticket, is_paused.then_some(now));
        });
    }

    pub fn submit(mut self, changes: Changes) -> Submission {
        let (sender, receiver) = oneshot::channel();
        self.is_over = true;
        self.database.update(|transactions, _| {
            transactions.submissions.insert(self.ticket, sender);
            transactions.protocol.submit(self.ticket, changes);
        });
        receiver
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if !self.is_over {
            self.database.update(|transactions, _| {
                transactions.grants.remove(&self.ticket);
                transactions.protocol.leave(self.ticket);
            });
        }
    }
}
