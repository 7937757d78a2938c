//! Lets one import, restore or large transaction of a namespace exceed the quota by the size of its database.
//!
//! Its parts delete nothing. Its last batch is accepted if the new head fits without the database's history, and takes a [`Loan`]
//! for that history. So a change that is refused has cost no version.
//!
//! **Invariant:** every limit is counted from the quota, and a namespace's loans are at most the quota again, so repeating an
//! overdraft gains no space.

use std::sync::Arc;

use naru_data_client::{
    Error, Id,
    databases::{MAX_DATABASE_PAGES, MAX_STORED_PAGE_BYTES},
};
use naru_store::{DataBatch, DataOp, Quota, Usage};

use super::{
    changes::Charge,
    database::Database,
    layout::{PageKey, Table},
    loans::Loan,
    upkeep::{Breakdown, MAX_ROUNDS, Scope, Upkeep},
};
use crate::{
    blobs,
    rows::{blocking, credit, raised, written_bytes},
};

/// The bytes by which a [`Charge::Rewrite`] may exceed the quota, but at most the quota again. An ordinary transaction fits.
const MAX_REWRITE_BYTES: u64 = 160 << 20;

/// A batch that needs an overdraft.
pub struct Overdraft {
    pub batch: DataBatch,
    pub charge: Charge,
    pub is_import: bool,
    pub is_last: bool,
}

pub enum Decision {
    Granted(Grant),
    /// Another change has the overdraft.
    Taken,
    Refused,
}

#[derive(Clone, Copy)]
pub struct Grant {
    pub quota: Quota,
    /// For the last batch.
    pub loan: Option<Loan>,
}

/// The bytes of the pages of a database's head, around a commit.
struct HeadBytes {
    before: u64,
    after: u64,
}

impl Overdraft {
    /// *Assumptions:* those of [`Upkeep::settle_loans`].
    pub async fn decide(self, upkeep: Upkeep<'_>, space: &Arc<str>) -> Result<Decision, Error> {
        blobs::free_replaced(upkeep.rows, upkeep.tenant).await?;
        let usage = upkeep.breakdown(Scope::Unmarked).await?;
        if usage.other_overdraft > usage.own_unfinished {
            return Ok(Decision::Taken);
        }
        if self.is_last {
            return self.decide_commit(upkeep, space).await;
        }
        let database = upkeep.load(space)?;
        let stored =
            committed_bytes(&database)?.saturating_sub(database.loan()?.map_or(0, |loan| loan.bytes));
        let quota = quota_for_part(upkeep.tenant.quota, &usage, stored);
        Ok(Decision::Granted(Grant { quota, loan: None }))
    }

    async fn decide_commit(self, upkeep: Upkeep<'_>, space: &Arc<str>) -> Result<Decision, Error> {
        let (quota, charge, batch_bytes) = (upkeep.tenant.quota, self.charge, written_bytes(&self.batch));
        let (database, commit) = (upkeep.load(space)?, upkeep.waiting);
        let head = blocking(move || self.head_bytes(&database, commit)).await?;
        let size = head.before.max(head.after);
        for _ in 0..MAX_ROUNDS {
            let (usage, database) = (upkeep.breakdown(Scope::Unmarked).await?, upkeep.load(space)?);
            let (stored, borrowed) =
                (committed_bytes(&database)?, database.loan()?.map_or(0, |loan| loan.bytes));
            let limit = raised(charge.limit(quota), stored + bookkeeping(size));
            let needed = usage.committed.excess(borrowed + head.after, limit);
            if needed > 0 && head.after > head.before {
                let others = Scope::Except(space.clone());
                if upkeep.can_free(needed, others.clone()).await? && upkeep.shed(0, others).await? {
                    continue;
                }
                break;
            }
            let added = usage.own_unfinished + batch_bytes;
            let excess = usage.committed.excess(borrowed + added, quota);
            let others = credit(&database.view, &database.namespace)? - borrowed;
            let most = size.min(quota.namespace_bytes) + bookkeeping(size);
            let available = (quota.namespace_bytes.saturating_add(bookkeeping(size))).saturating_sub(others);
            let history = (stored + added).saturating_sub(head.after);
            // More than the excess, so that the namespace keeps the free space that it had.
            let bytes =
                (excess.max(borrowed + added).min(history) + bookkeeping(size)).min(most).min(available);
            let (since, number) = (upkeep.rows.clock.now(), database.head().version.number);
            let loan = Loan { bytes, since, number, is_exceeded: excess > bytes };
            return Ok(Decision::Granted(Grant { quota: raised(quota, u64::MAX), loan: Some(loan) }));
        }
        Ok(Decision::Refused)
    }

    /// Reads the keys of all pages.
    fn head_bytes(&self, database: &Database, commit: Option<Id>) -> Result<HeadBytes, Error> {
        let (drafts, current) = (database.drafts()?, database.state.current);
        let mut sizes = PageSizes::default();
        sizes
            .read(database, current.generation, |number| drafts.iter().all(|draft| draft.number != number))?;
        let before = sizes.sum();
        if self.is_import {
            sizes = PageSizes::default();
        }
        // The batch expects the row of the draft that it completes.
        for draft in drafts.iter().filter(|draft| Some(draft.commit) == commit) {
            let row = Table::Drafts.key(&[draft.number]);
            if self.batch.ops.iter().any(|op| matches!(op, DataOp::Expect { key, .. } if *key == row)) {
                sizes.read(database, draft.generation, |number| number == draft.number)?;
            }
        }
        for op in &self.batch.ops {
            if let DataOp::Put { space, key, value } = op
                && *space == database.space
                && key.starts_with(&[Table::Pages as u8])
            {
                sizes.set(PageKey::decode(key), Usage::row_bytes(key.len(), value.len()));
            }
        }
        Ok(HeadBytes { before, after: sizes.sum() })
    }
}

/// The bytes of each page, by its number.
#[derive(Default)]
struct PageSizes(Vec<u64>);

impl PageSizes {
    /// Takes the newest row of each page among those whose number `is_wanted`.
    fn read(
        &mut self,
        database: &Database,
        generation: u64,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<(), Error> {
        for row in database.rows(Table::Pages, &[generation], &[generation])? {
            let row = row?;
            let key = PageKey::decode(row.key());
            if is_wanted(key.number) {
                self.set(key, row.usage_bytes());
            }
        }
        Ok(())
    }

    fn set(&mut self, key: PageKey, bytes: u64) {
        let page = key.page as usize;
        self.0.resize(self.0.len().max(page + 1), 0);
        self.0[page] = if key.is_tombstone { 0 } else { bytes };
    }

    fn sum(&self) -> u64 {
        self.0.iter().sum()
    }
}

impl Charge {
    /// The limit for a batch with this charge, without an overdraft.
    pub fn limit(self, quota: Quota) -> Quota {
        if self == Self::Rewrite {
            raised(quota, quota.namespace_bytes.min(MAX_REWRITE_BYTES))
        } else {
            quota
        }
    }
}

/// `stored` is the size of the database with the history that is not on loan.
fn quota_for_part(quota: Quota, usage: &Breakdown, stored: u64) -> Quota {
    let largest = u64::from(MAX_DATABASE_PAGES) * Usage::row_bytes(PageKey::BYTES, MAX_STORED_PAGE_BYTES);
    let size = stored.min(largest).min(quota.namespace_bytes);
    // The mistake that is to be undone may have been a rewrite beyond the quota.
    let rewritten = usage.committed.excess(0, quota).min(quota.namespace_bytes).min(MAX_REWRITE_BYTES);
    // Other unfinished writes count only as far as they fit, or each overdraft could build on the parts of the last.
    let free = quota.namespace_bytes.saturating_sub(usage.committed.namespace);
    let quota = raised(quota, rewritten + size + bookkeeping(size));
    let borrowed = usage.other_unfinished.min(free) + usage.history.min(largest);
    Quota { namespace_bytes: quota.namespace_bytes.saturating_add(borrowed), ..quota }
}

/// The bytes of a database without its drafts.
fn committed_bytes(database: &Database) -> Result<u64, Error> {
    let staged = database.drafts()?.iter().map(|draft| draft.bytes).sum();
    Ok(database.usage()?.bytes.saturating_sub(staged))
}

/// More than the lists and records of a change to pages of `bytes`.
fn bookkeeping(bytes: u64) -> u64 {
    4096 + bytes / 256
}
