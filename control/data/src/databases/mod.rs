//! SQLite databases, as chains of versions of opaque pages. `docs/concepts/decisions/sqlite-pages.md` has the layout and the reasons.
//!
//! `changes`, `reads` and `collection` are pure: they take a view and the time, and return a response or a batch. This file and
//! `upkeep` are their shell.
//!
//! **Invariant:** safety rests on the conditions of batches alone. Two leaders with different clocks may act at once, and any
//! request may be duplicated or delayed. Locks, turns and pins are in memory, and only save retries.
//!
//! Not here: the meaning of requests (`naru_data_client::databases`), and SQL.

mod batch_sizes;
mod changes; // The commit protocol.
mod collection; // Drops versions.
mod database;
mod edit;
mod layout;
mod locks;
mod pins;
mod reads;
mod reservation;
mod retention;
mod shortage; // Writes at a full quota.
mod sweep; // Deletes pages.
#[cfg(test)]
mod tests;
mod turns;
mod upkeep;

use std::sync::Arc;

use naru_data_client::{
    Error, Id,
    databases::{DatabaseName, DatabaseOperation, DatabaseResponse, DatabaseSummary, Version},
};
use naru_store::{DataBatch, DataOp, Quota, Usage};

use self::{
    changes::{Change, Charge, Circumstances, Plan},
    database::Database,
    layout::CATALOG,
    locks::Locks,
    pins::{Pins, Purpose},
    retention::RECENT,
    turns::Turns,
    upkeep::Upkeep,
};
use crate::{
    rows::{Rows, blocking},
    tenant::Tenant,
};

pub use reads::export;
pub use shortage::{Demand, Shortage};

/// The most pages that are read without a thread for blocking work.
const FEW_PAGES: usize = 4;
/// The attempts of a request that may fail because of another leader's writes, or the collector's.
const MAX_STALE_ATTEMPTS: usize = 32;
/// The bytes by which a [`Charge::Rewrite`] may exceed the quota, but at most the quota again. The largest transaction fits.
const MAX_OVERDRAFT: u64 = 160 << 20;

/// Executes the requests about all databases.
pub struct Databases {
    rows: Rows,
    locks: Locks,
    turns: Turns,
    pins: Arc<Pins>,
}

/// A request that writes, and what its attempts have shown.
struct Writing<'a> {
    tenant: &'a Tenant,
    space: &'a Arc<str>,
    change: Arc<Change>,
    /// Whether a read index has passed since the request came.
    is_current: bool,
    /// The quota with an overdraft or a credit, for batches with this charge.
    raised_quota: Option<(Charge, Quota)>,
}

enum Attempt {
    Responded(DatabaseResponse),
    /// A batch was written, and more are needed.
    Advanced,
    /// The view was, or may have been, outdated.
    Stale,
    Full(Error, Charge, Demand),
}

impl Databases {
    pub fn new(rows: Rows) -> Self {
        Self { rows, locks: Locks::default(), turns: Turns::default(), pins: Arc::default() }
    }

    pub async fn execute(
        &self,
        tenant: &Tenant,
        name: &DatabaseName,
        operation: DatabaseOperation,
    ) -> Result<DatabaseResponse, Error> {
        let space = layout::space(name);
        let writer = |id| self.locks.writer(&tenant.uid, &space, id);
        match operation {
            DatabaseOperation::Begin { since, lock: None } => self.begin(tenant, &space, since).await,
            DatabaseOperation::Begin { since, lock: Some(holder) } => {
                writer(holder).acquire().await?;
                let _activity = writer(holder).activity(true);
                let began = self.begin(tenant, &space, since).await?;
                let database = Database::load(self.rows.local()?, &tenant.uid, &space)?;
                database
                    .admit_writer(self.rows.clock.now())
                    .await
                    .inspect_err(|_| writer(holder).release())?;
                Ok(began)
            }
            DatabaseOperation::Read { version, pages } => self.read(tenant, &space, version, pages).await,
            DatabaseOperation::Unlock(holder) => {
                writer(holder).release();
                Ok(DatabaseResponse::Done)
            }
            DatabaseOperation::Stage { commit, parent, holder, part, pages } => {
                let _activity = writer(holder).activity(true);
                self.write(tenant, &space, Change::Stage { commit, parent, part, pages }).await
            }
            DatabaseOperation::Commit(commit) => {
                let writer = writer(commit.holder);
                let _activity = writer.activity(commit.keeps_lock);
                let mut response = self.write(tenant, &space, Change::Commit(commit)).await?;
                if let DatabaseResponse::Committed { is_contended, .. } = &mut response {
                    *is_contended = writer.is_contended();
                }
                Ok(response)
            }
            DatabaseOperation::Mark(reason) => self.write(tenant, &space, Change::Mark(reason)).await,
            DatabaseOperation::History { before } => {
                let database = Database::load(self.rows.latest().await?, &tenant.uid, &space)?;
                blocking(move || reads::history(&database, before)).await.map(DatabaseResponse::History)
            }
            DatabaseOperation::Restore { commit, version, to } => {
                self.pins.touch(&tenant.uid, &space, version.number, Purpose::Restore, self.rows.clock.now());
                let target = to.as_ref().map_or_else(|| space.clone(), layout::space);
                let change = Change::Restore { commit, source: space.clone(), version };
                let response = self.write(tenant, &target, change).await?;
                if matches!(response, DatabaseResponse::Committed { .. }) {
                    self.pins.release(&tenant.uid, &space, version.number);
                }
                Ok(response)
            }
            DatabaseOperation::Delete => self.write(tenant, &space, Change::Delete).await,
            DatabaseOperation::Reserve { commit, parent } => {
                self.write(tenant, &space, Change::Reserve { commit, parent }).await
            }
            DatabaseOperation::Release(commit) => self.write(tenant, &space, Change::Release(commit)).await,
        }
    }

    pub async fn list(&self, tenant: &Tenant, owner: Option<String>) -> Result<Vec<DatabaseSummary>, Error> {
        let (view, namespace) = (self.rows.latest().await?, tenant.uid.clone());
        blocking(move || reads::list(&view, &namespace, owner.as_deref())).await
    }

    /// One pass of the collection. With nothing to do, it reads one empty range and two sums.
    pub async fn collect(&self, tenant: &Tenant) -> Result<(), Error> {
        self.pins.tidy(self.rows.clock.now());
        Upkeep { rows: &self.rows, pins: &self.pins, tenant, is_urgent: false, waiting: None }.pass().await
    }

    async fn begin(
        &self,
        tenant: &Tenant,
        space: &Arc<str>,
        since: Version,
    ) -> Result<DatabaseResponse, Error> {
        let database = Database::load(self.rows.latest().await?, &tenant.uid, space)?;
        Ok(DatabaseResponse::Began {
            head: database.head(),
            changed: reads::changed_pages(&database, since)?,
        })
    }

    async fn read(
        &self,
        tenant: &Tenant,
        space: &Arc<str>,
        version: Version,
        pages: Vec<u32>,
    ) -> Result<DatabaseResponse, Error> {
        // A version never changes, so any view that has it will do.
        let mut database = Database::load(self.rows.local()?, &tenant.uid, space)?;
        let mut found = database.find(version)?;
        if found.is_none() {
            database = Database::load(self.rows.latest().await?, &tenant.uid, space)?;
            found = database.find(version)?;
        }
        let (point, replaced) = found.ok_or_else(|| database.expired(version))?;
        let now = self.rows.clock.now();
        // Ordinary transactions end long before this, and so leave the pins to those who need them.
        if replaced.is_some_and(|time| now.abs_diff(time) > RECENT / 4) {
            self.pins.touch(&tenant.uid, space, version.number, Purpose::Read, now);
        }
        let is_light = pages.len() <= FEW_PAGES;
        compute(is_light, move || database.reader(point)?.read(pages)).await.map(DatabaseResponse::Pages)
    }

    async fn write(
        &self,
        tenant: &Tenant,
        space: &Arc<str>,
        change: Change,
    ) -> Result<DatabaseResponse, Error> {
        let mut writing =
            Writing { tenant, space, change: Arc::new(change), is_current: false, raised_quota: None };
        let (mut stale_attempts, mut quota_error) = (0, None);
        let mut shortage = Shortage::new(self, tenant, writing.change.commit_id());
        while stale_attempts < MAX_STALE_ATTEMPTS {
            match self.attempt(&writing).await? {
                Attempt::Responded(response) => return Ok(response),
                Attempt::Advanced => {}
                Attempt::Stale => {
                    self.rows.latest().await?;
                    writing.is_current = true;
                    stale_attempts += 1;
                }
                Attempt::Full(error, charge, demand) => {
                    // The first error has the quota without any overdraft or credit.
                    let error = quota_error.get_or_insert(error).clone();
                    let quota =
                        if charge == Charge::Rewrite { with_overdraft(tenant.quota) } else { tenant.quota };
                    let next = if charge == Charge::Rewrite && writing.raised_quota.is_none() {
                        Some(quota)
                    } else {
                        Box::pin(shortage.relieve(quota, demand)).await?
                    };
                    let Some(next) = next else {
                        // If this fails, the collector deletes the draft once it is silent.
                        drop(Box::pin(self.discard_draft(&writing)).await);
                        return Err(error);
                    };
                    writing.raised_quota = Some((charge, next));
                }
            }
        }
        Err(Error::Unavailable("the database changes too often; try again".into()))
    }

    /// Deletes the parts that a failed write has stored.
    async fn discard_draft(&self, writing: &Writing<'_>) -> Result<(), Error> {
        loop {
            let database = Database::load(self.rows.local()?, &writing.tenant.uid, writing.space)?;
            let draft =
                database.drafts()?.into_iter().find(|draft| Some(draft.commit) == writing.change.commit_id());
            let Some(draft) = draft else { return Ok(()) };
            let batch = blocking(move || sweep::discard(&database, &draft)).await?;
            if !self.rows.write(batch).await? {
                return Ok(());
            }
        }
    }

    /// Plans on this member's view, and writes one batch.
    async fn attempt(&self, writing: &Writing<'_>) -> Result<Attempt, Error> {
        let (tenant, change) = (writing.tenant, writing.change.clone());
        let _turn = self.turns.take(&tenant.uid, writing.space).await;
        let load = || Database::load(self.rows.local()?, &tenant.uid, writing.space);
        let mut database = load()?;
        // A namespace gets one batch of bulk work at a time.
        let bulk_turn =
            if change.is_bulk(&database) { Some(self.turns.take(&tenant.uid, &CATALOG).await) } else { None };
        if bulk_turn.is_some() {
            database = load()?;
        }
        let circumstances = Circumstances {
            now: self.rows.clock.now(),
            random: Id::random(),
            is_limited: tenant.quota.namespace_bytes < u64::MAX,
        };
        let is_light = change.is_light(&database);
        let plan = compute(is_light, move || change.plan(&database, circumstances)).await;
        let (mut batch, charge, response) = match plan {
            Ok(Plan::Write { batch, charge, response }) => (batch, charge, response),
            _ if !writing.is_current => return Ok(Attempt::Stale),
            Ok(Plan::Respond(response)) => return Ok(Attempt::Responded(response)),
            Err(error) => return Err(error),
        };
        batch.quota = match writing.raised_quota {
            _ if charge == Charge::Free => None,
            Some((raised_for, quota)) if raised_for == charge => Some(quota),
            _ => Some(tenant.quota),
        };
        let demand = match (&*writing.change, &response) {
            (Change::Stage { .. }, _) | (_, Some(DatabaseResponse::Progress { .. })) => Demand::Part,
            _ => Demand::Commit(written_bytes(&batch)),
        };
        let is_last_part = match &*writing.change {
            Change::Commit(commit) => commit.parts > 0,
            Change::Restore { .. } => matches!(demand, Demand::Commit(_)),
            _ => false,
        };
        let written =
            if is_last_part { self.rows.write_last_part(batch).await } else { self.rows.write(batch).await };
        match written {
            Ok(true) => Ok(response.map_or(Attempt::Advanced, Attempt::Responded)),
            Ok(false) => Ok(Attempt::Stale),
            Err(error @ Error::QuotaExceeded(_)) => Ok(Attempt::Full(error, charge, demand)),
            Err(error) => Err(error),
        }
    }
}

/// Light work is done in place, since a change of threads would take longer.
async fn compute<T: Send + 'static>(
    is_light: bool,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    if is_light { work() } else { blocking(work).await }
}

fn written_bytes(batch: &DataBatch) -> u64 {
    let bytes = |op: &DataOp| match op {
        DataOp::Put { key, value, .. } => Usage::row_bytes(key.len(), value.len()),
        DataOp::Expect { .. } | DataOp::Delete { .. } => 0,
    };
    batch.ops.iter().map(bytes).sum()
}

fn with_overdraft(quota: Quota) -> Quota {
    let overdraft = quota.namespace_bytes.min(MAX_OVERDRAFT);
    Quota {
        namespace_bytes: quota.namespace_bytes.saturating_add(overdraft),
        total_bytes: quota.total_bytes.saturating_add(overdraft),
    }
}
