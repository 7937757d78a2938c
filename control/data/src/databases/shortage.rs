//! Finds space for a write of any kind that has failed at a quota.
//!
//! **Invariant:** history is shed only for data that is being committed. Uploads, imports, restores and large transactions
//! arrive in parts and may never finish. So a part borrows the bytes of the history instead, and the history is shed when the
//! last part arrives. Meanwhile, those parts do not count against the commits of others.
//!
//! Committed data stays within the namespace's quota. Nothing is borrowed from the cluster's limit, which protects the disk.
//! The exception to both is in `overdraft`.

use std::sync::Arc;

use naru_data_client::{Error, Id, UnixMillis};
use naru_store::Quota;

use super::{
    Databases,
    turns::Turn,
    upkeep::{Breakdown, MAX_ROUNDS, Scope, Upkeep},
};
use crate::{blobs::uploads, rows::Fill, tenant::Tenant};

/// At a full quota, an upload that has sent no chunk for this long is deleted.
pub const UPLOAD_SILENCE: UnixMillis = 30_000;
/// The name of the turn that a namespace's writes take at a full quota. No space has this name.
pub const TURN: &str = "quota";

/// The batch that did not fit.
#[derive(Clone, Copy)]
pub enum Demand {
    /// A part of a write that a later batch finishes.
    Part,
    /// The only or last batch of a write, with its approximate size in bytes.
    Commit(u64),
}

/// The state of one request that has failed at a quota.
pub struct Shortage<'a> {
    databases: &'a Databases,
    upkeep: Upkeep<'a>,
    /// The space of the database that is written, whose marks may give way.
    writer: Option<&'a Arc<str>>,
    rounds: usize,
    /// The bytes of other unfinished writes before the last attempt.
    other_unfinished: u64,
    /// Held until the request ends. Otherwise, two commits could each leave out the other's parts, or each shed history.
    turn: Option<Turn<'a>>,
}

impl<'a> Shortage<'a> {
    /// `id` is that of the request's upload or commit. Does nothing yet.
    pub fn new(
        databases: &'a Databases,
        tenant: &'a Tenant,
        id: Option<Id>,
        writer: Option<&'a Arc<str>>,
    ) -> Self {
        let Databases { rows, pins, shortened, .. } = databases;
        let upkeep = Upkeep { rows, pins, shortened, tenant, is_urgent: true, waiting: id };
        Self { databases, upkeep, writer, rounds: 0, other_unfinished: 0, turn: None }
    }

    /// Takes the turn and deletes garbage, unless that is done.
    pub(super) async fn begin(&mut self) -> Result<Upkeep<'a>, Error> {
        let (upkeep, tenant) = (self.upkeep, self.upkeep.tenant);
        if self.turn.is_none() {
            self.turn = Some(self.databases.turns.take(&tenant.uid, &TURN.into()).await);
            uploads::delete_silent(upkeep.rows, tenant, UPLOAD_SILENCE, upkeep.waiting).await?;
            upkeep.collect_due().await?;
            upkeep.settle_loans().await?;
        }
        Ok(upkeep)
    }

    /// Frees bytes after a failure at `quota`: garbage the first time, and then the oldest history. Returns the quota for the
    /// next attempt, or `None` if the write cannot fit.
    pub async fn relieve(&mut self, quota: Quota, demand: Demand) -> Result<Option<Quota>, Error> {
        let (upkeep, tenant) = (self.upkeep, self.upkeep.tenant);
        while self.rounds < MAX_ROUNDS {
            self.rounds += 1;
            if self.rounds == 1 {
                self.begin().await?;
            } else if !self.shed(quota, demand).await? {
                break;
            }
            let usage = upkeep.breakdown(self.scope()?).await?;
            let credit = match demand {
                Demand::Part => usage.history.min(tenant.quota.namespace_bytes) + usage.other_overdraft,
                Demand::Commit(_)
                    if usage.committed.namespace + usage.own_unfinished > quota.namespace_bytes =>
                {
                    continue;
                }
                Demand::Commit(_) => usage.other_unfinished,
            };
            self.other_unfinished = usage.other_unfinished;
            return Ok(Some(Quota {
                namespace_bytes: quota.namespace_bytes.saturating_add(credit),
                ..quota
            }));
        }
        Ok(None)
    }

    /// Sheds the oldest history if that is justified. Returns whether another attempt may succeed.
    async fn shed(&mut self, quota: Quota, demand: Demand) -> Result<bool, Error> {
        let upkeep = self.upkeep;
        if !upkeep.is_near_quota(upkeep.fill()?) {
            return Ok(false);
        }
        let Breakdown { committed, own_unfinished, other_unfinished, history, .. } =
            upkeep.breakdown(self.scope()?).await?;
        if std::mem::replace(&mut self.other_unfinished, other_unfinished) < other_unfinished {
            return Ok(true); // Another write has added a part since the credit was computed.
        }
        if let Demand::Commit(bytes) = demand {
            let fill = Fill { total: committed.total + other_unfinished, ..committed };
            let needed = fill.excess(own_unfinished + bytes, quota);
            for scope in [Scope::Unmarked, self.scope()?] {
                // The estimate only saves the work of measuring.
                if needed <= history && upkeep.can_free(needed, scope.clone()).await? {
                    return upkeep.shed(0, scope).await;
                }
            }
        }
        // After rewrites or a lowered quota, the history has to go whatever becomes of this write.
        let is_overdrawn = committed.namespace > upkeep.tenant.quota.namespace_bytes;
        Ok(is_overdrawn && upkeep.shed(0, Scope::Unmarked).await?)
    }

    /// All history that may give way. That which is on loan takes none of the quota.
    fn scope(&self) -> Result<Scope, Error> {
        Ok(match self.writer {
            Some(space) if self.upkeep.load(space)?.loan()?.is_none() => Scope::WithMarksOf(space.clone()),
            _ => Scope::Unmarked,
        })
    }
}
