//! Runs the collection of a namespace's databases, and sheds history before it fills a quota.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt as _, stream};
use naru_data_client::{Error, Id, UnixMillis};
use naru_store::{DataBatch, DataView};

use super::{
    collection,
    database::Database,
    layout::{self, CATALOG, EVERY_PASS},
    pins::Pins,
    retention::Policy,
};
use crate::{
    blobs::uploads,
    rows::{Rows, blocking, unavailable},
    tenant::Tenant,
};

/// The most batches for one database in one visit, which is about a million rows.
const MAX_BATCHES: usize = 256;
/// Each round sheds an eighth of the history's time, so this many get from 30 days to a second.
pub const MAX_ROUNDS: usize = 160;
/// Databases that are collected at once. Their batches share an fsync.
const CONCURRENT_VISITS: usize = 8;
/// More than any batch adds to the usage.
const BATCH_USAGE: u64 = 3 * DataBatch::MAX_BYTES as u64;

/// The collection of one namespace.
#[derive(Clone, Copy)]
pub struct Upkeep<'a> {
    pub rows: &'a Rows,
    pub pins: &'a Arc<Pins>,
    pub tenant: &'a Tenant,
    /// See [`Policy::is_urgent`] and [`Policy::waiting`].
    pub is_urgent: bool,
    pub waiting: Option<Id>,
}

/// The bytes in use.
#[derive(Clone, Copy)]
pub struct Fill {
    pub namespace: u64,
    pub total: u64,
}

/// A namespace's storage usage, by purpose.
pub struct Breakdown {
    /// The usage without the namespace's unfinished writes.
    pub committed: Fill,
    /// The bytes of the unfinished write [`Upkeep::waiting`], and those of all others.
    pub own_unfinished: u64,
    pub other_unfinished: u64,
    /// An estimate of the history that can be shed.
    pub history: u64,
}

/// The history of a namespace that can be shed.
#[derive(Default)]
struct Survey {
    /// The spaces, each with the time at which its oldest version was replaced.
    oldest: Vec<(Arc<str>, UnixMillis)>,
    bytes: u64,
}

impl Upkeep<'_> {
    /// Collects what is due, and then sheds history while the namespace or the cluster is almost full.
    pub async fn pass(self) -> Result<(), Error> {
        self.collect_due().await?;
        let quota = self.tenant.quota;
        let is_almost_full = |fill: Fill| {
            is_almost(fill.namespace, quota.namespace_bytes) || is_almost(fill.total, quota.total_bytes)
        };
        // Shedding a small history would gain little, so that waits until a write needs the bytes.
        let spared = quota.namespace_bytes / 32;
        for _ in 0..MAX_ROUNDS {
            // The first two checks only save the work of the third.
            let fill = self.fill()?;
            let needs_space = is_almost_full(fill)
                && fill.namespace >= spared
                && is_almost_full(self.committed_fill().await?);
            if !needs_space || !self.shed(spared).await? {
                break;
            }
        }
        Ok(())
    }

    /// Reads all databases with history and all unfinished uploads, so it is only for a namespace near a quota.
    pub async fn breakdown(self) -> Result<Breakdown, Error> {
        let (view, tenant, pins, policy) =
            (self.rows.local()?, self.tenant.clone(), self.pins.clone(), self.policy(None));
        blocking(move || breakdown(&view, &tenant, &pins, policy)).await
    }

    /// Whether shedding all history is certain to free `bytes`. May read every page key of the namespace.
    pub async fn can_free(self, mut bytes: u64) -> Result<bool, Error> {
        let (view, namespace, pins, mut policy) =
            (self.rows.local()?, self.tenant.uid.clone(), self.pins.clone(), self.policy(None));
        blocking(move || {
            for space in scheduled(&view, &namespace, UnixMillis::MAX)?.collect::<Result<BTreeSet<_>, _>>()? {
                let database = Database::load(view.clone(), &namespace, &space)?;
                policy.pinned = pins.pinned(&namespace, &space, policy.is_urgent, policy.now);
                bytes = bytes.saturating_sub(collection::measure_history(&database, &policy, bytes)?);
                if bytes == 0 {
                    return Ok(true);
                }
            }
            Ok(false)
        })
        .await
    }

    /// The usage without the unfinished writes of any namespace.
    async fn committed_fill(self) -> Result<Fill, Error> {
        let (view, tenant) = (self.rows.local()?, self.tenant.clone());
        blocking(move || {
            let mut fill = fill(&view, &tenant)?;
            for namespace in view.namespaces().map_err(unavailable)? {
                let is_own = namespace == tenant.uid;
                // The others matter only near the cluster's limit.
                if is_own || is_almost(fill.total, tenant.quota.total_bytes) {
                    let bytes = unfinished(&view, &namespace)?.iter().map(|(_, bytes)| bytes).sum();
                    fill.total = fill.total.saturating_sub(bytes);
                    if is_own {
                        fill.namespace = fill.namespace.saturating_sub(bytes);
                    }
                }
            }
            Ok(fill)
        })
        .await
    }

    pub fn fill(self) -> Result<Fill, Error> {
        fill(&self.rows.local()?, self.tenant)
    }

    /// Whether a batch can fail at a quota. Otherwise the disk is full, which shedding does not help with.
    pub fn is_near_quota(self, fill: Fill) -> bool {
        let quota = self.tenant.quota;
        fill.namespace + BATCH_USAGE > quota.namespace_bytes || fill.total + BATCH_USAGE > quota.total_bytes
    }

    /// Visits the databases whose time in the schedule has come.
    pub async fn collect_due(self) -> Result<(), Error> {
        let (view, namespace, now) = (self.rows.local()?, self.tenant.uid.clone(), self.rows.clock.now());
        if scheduled(&view, &namespace, now)?.next().is_none() {
            return Ok(());
        }
        let spaces = blocking(move || scheduled(&view, &namespace, now)?.collect()).await?;
        self.visit_all(spaces, None).await
    }

    /// Drops the namespace's oldest versions, if its history has more than `spared` bytes. Returns whether there were any.
    pub async fn shed(self, spared: u64) -> Result<bool, Error> {
        let (view, namespace, pins) = (self.rows.local()?, self.tenant.uid.clone(), self.pins.clone());
        let policy = self.policy(None);
        let surveyed = policy.clone();
        let survey = blocking(move || survey(&view, &namespace, &pins, surveyed)).await?;
        let oldest = survey.oldest.iter().map(|(_, time)| *time).min();
        let Some(oldest) = oldest.filter(|_| survey.bytes >= spared) else { return Ok(false) };
        let horizon = policy.horizon_after(oldest);
        let spaces =
            survey.oldest.into_iter().filter(|(_, time)| *time <= horizon).map(|(space, _)| space).collect();
        self.visit_all(spaces, Some(horizon)).await?;
        Ok(true)
    }

    /// A database that fails does not hold up the others.
    async fn visit_all(self, spaces: BTreeSet<Arc<str>>, horizon: Option<UnixMillis>) -> Result<(), Error> {
        let visits: Vec<_> = spaces.into_iter().map(|space| self.visit(space, horizon)).collect();
        let results: Vec<_> = stream::iter(visits).buffer_unordered(CONCURRENT_VISITS).collect().await;
        results.into_iter().collect()
    }

    async fn visit(self, space: Arc<str>, horizon: Option<UnixMillis>) -> Result<(), Error> {
        // The time stands still, or the visit of a busy database would never end.
        let policy = self.policy(horizon);
        for _ in 0..MAX_BATCHES {
            let pinned = self.pins.pinned(&self.tenant.uid, &space, self.is_urgent, self.rows.clock.now());
            let policy = Policy { pinned, ..policy.clone() };
            let (view, namespace, space) = (self.rows.local()?, self.tenant.uid.clone(), space.clone());
            let plan = move || collection::next_batch(&Database::load(view, &namespace, &space)?, &policy);
            let Some(batch) = blocking(plan).await? else { break };
            if !self.rows.write(batch).await? {
                self.rows.latest().await?;
            }
        }
        Ok(())
    }

    fn policy(self, horizon: Option<UnixMillis>) -> Policy {
        Policy {
            now: self.rows.clock.now(),
            pinned: Vec::new(),
            budget: self.tenant.quota.namespace_bytes / 2,
            horizon,
            is_urgent: self.is_urgent,
            waiting: self.waiting,
        }
    }
}

/// The spaces whose time in the schedule is at most `time`. A space may come twice.
fn scheduled(
    view: &DataView,
    namespace: &str,
    time: UnixMillis,
) -> Result<impl Iterator<Item = Result<Arc<str>, Error>> + use<>, Error> {
    let keys = layout::schedule_key(EVERY_PASS, "")..layout::schedule_key(time.saturating_add(1), "");
    let rows = view.range(namespace, &CATALOG, keys).map_err(unavailable)?;
    Ok(rows.map(|row| Ok(layout::scheduled_space(row.map_err(unavailable)?.key()))))
}

fn fill(view: &DataView, tenant: &Tenant) -> Result<Fill, Error> {
    let namespace = view.namespace_usage(&tenant.uid).map_err(unavailable)?.bytes;
    Ok(Fill { namespace, total: view.total_usage().map_err(unavailable)?.bytes })
}

fn is_almost(bytes: u64, limit: u64) -> bool {
    bytes > limit / 8 * 7
}

/// The id and the bytes of each upload and draft.
fn unfinished(view: &DataView, namespace: &Arc<str>) -> Result<Vec<(Id, u64)>, Error> {
    let mut sizes = uploads::sizes(view, namespace)?;
    for space in scheduled(view, namespace, UnixMillis::MAX)?.collect::<Result<BTreeSet<_>, _>>()? {
        let drafts = Database::load(view.clone(), namespace, &space)?.drafts()?;
        sizes.extend(drafts.iter().map(|draft| (draft.commit, draft.bytes)));
    }
    Ok(sizes)
}

/// Every database that has drafts or history is in the schedule.
fn breakdown(view: &DataView, tenant: &Tenant, pins: &Pins, mut policy: Policy) -> Result<Breakdown, Error> {
    let (unfinished, mut history) = (unfinished(view, &tenant.uid)?, 0);
    for space in scheduled(view, &tenant.uid, UnixMillis::MAX)?.collect::<Result<BTreeSet<_>, _>>()? {
        let database = Database::load(view.clone(), &tenant.uid, &space)?;
        policy.pinned = pins.pinned(&tenant.uid, &space, policy.is_urgent, policy.now);
        history += collection::sheddable_bytes(&database, &policy)?;
    }
    let all: u64 = unfinished.iter().map(|(_, bytes)| bytes).sum();
    let own: u64 =
        unfinished.iter().filter(|(id, _)| policy.waiting == Some(*id)).map(|(_, bytes)| bytes).sum();
    let Fill { namespace, total } = fill(view, tenant)?;
    let committed = Fill { namespace: namespace.saturating_sub(all), total: total.saturating_sub(all) };
    Ok(Breakdown { committed, own_unfinished: own, other_unfinished: all - own, history })
}

/// Every database that has history is in the schedule.
fn survey(view: &DataView, namespace: &Arc<str>, pins: &Pins, mut policy: Policy) -> Result<Survey, Error> {
    let mut survey = Survey::default();
    for space in scheduled(view, namespace, UnixMillis::MAX)?.collect::<Result<BTreeSet<_>, _>>()? {
        let database = Database::load(view.clone(), namespace, &space)?;
        policy.pinned = pins.pinned(namespace, &space, policy.is_urgent, policy.now);
        if let Some(version) = collection::oldest_sheddable(&database, &policy)? {
            survey.bytes += collection::history_bytes(&database)?;
            survey.oldest.push((space, version.time));
        }
    }
    Ok(survey)
}
