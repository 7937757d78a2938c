//! Replaces a member's damaged copy of a group by a fresh one. The argument for its safety is in docs/concepts/decisions/damage.md.
//!
//! 1. The member stops its Raft and records the damage (`monitor`). To the others, it has crashed.
//! 2. The leader commits an empty entry without it, the *fence* (`fence`).
//! 3. The member sets its files aside, and starts empty (`local_copy`).
//! 4. Until it has applied the fence, it serves nothing, takes no part in elections, and follows no earlier leader.
//!
//! Removing the member and adding it again would not do: the three groups share one list of members, and a crash between those
//! steps would look like `naru member rm`. A running server that finds damage restarts within its process, so nothing that it has
//! read stays in use.
//!
//! **Invariant:** no file is moved or deleted before step 2. Not here: finding damage in files.

pub mod commit_mark;
mod conflict; // With the leader's log.
mod fence;
mod kept_copies;
mod local_copy;
mod monitor;

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;

pub use self::{
    conflict::report_divergence, fence::Fence, kept_copies::Divergence, local_copy::LocalCopy,
    monitor::Monitor,
};
use super::{
    Member,
    data::blocking,
    directory,
    messages::{self, Request},
    peers::Peers,
    repair,
    responsiveness::add_silence,
};
use crate::{
    Damage, Encryptor, MemberProblem, MemberStatus, StoreError, StoreKind, Transport, damage::ACCEPT_LOSS,
};

/// The timeout for another member's report of its problems.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls `open`, which opens the group of `copy`. A damaged copy is replaced by an empty one first, if a leader agrees. Without
/// another voter, its files are rebuilt.
///
/// # Errors
/// [`StoreError::Healing`] if none does yet, and [`StoreError::Damaged`] if there is no other voter and writes may be lost.
pub async fn open_or_replace<T, F: Future<Output = Result<T, StoreError>>>(
    copy: LocalCopy,
    transport: Option<Arc<dyn Transport>>,
    encryptor: &Arc<Encryptor>,
    open: impl Fn() -> F,
) -> Result<T, StoreError> {
    let interrupted = copy.clone();
    blocking(move || repair::finish(&interrupted)).await?;
    copy.apply_accepted_loss()?;
    let recorded = copy.damage()?;
    let is_new = recorded.is_none();
    let damage = match recorded {
        Some(damage) => damage,
        None => match Box::pin(open()).await {
            Err(StoreError::Damaged(damage)) => damage,
            opened => return opened,
        },
    };
    let others = copy.others();
    if others.is_empty() {
        repair_alone(copy, damage, encryptor.clone()).await?;
        return Box::pin(open()).await;
    }
    if transport.is_none() {
        return Err(damage.into());
    }
    let (id, store) = (directory::identity(&copy.store_dir)?.id, copy.store);
    if is_new {
        tracing::error!(problem = damage.problem, "this server's copy of {store} is damaged");
        copy.record_damage(&damage)?;
        if damage.is_loss {
            let accept = damage.dir.join(ACCEPT_LOSS);
            tracing::warn!(
                "only if no majority of intact servers is left, create {} to continue without the missing writes",
                accept.display()
            );
        }
    }
    // No other process may act as this member while the fence is committed.
    let locked = copy.lock()?;
    let fence = fence::request(&Peers::new(id, transport), others).await.ok_or(StoreError::Healing(store))?;
    blocking(move || copy.set_aside(&locked, fence)).await?;
    tracing::warn!("the damaged copy of {store} is set aside, and the leader sends a fresh one");
    Box::pin(open()).await
}

/// Fails with the damage unless it is repaired.
async fn repair_alone(
    copy: LocalCopy,
    mut damage: Damage,
    encryptor: Arc<Encryptor>,
) -> Result<(), StoreError> {
    let found = damage.clone();
    match blocking(move || repair::without_loss(&copy, &found, &encryptor)).await {
        Ok(true) => return Ok(()),
        Ok(false) => (),
        Err(error) => damage.problem = format!("{}, and its repair has failed: {error}", damage.problem),
    }
    Err(damage.into())
}

impl Member {
    /// Fails while this member's copy is damaged or incomplete.
    pub fn check_intact(&self) -> Result<(), StoreError> {
        self.damage.check()?;
        if self.peers.is_healing() { Err(StoreError::Healing(self.copy.store)) } else { Ok(()) }
    }

    /// This host's copy of a group.
    pub fn copy_of(&self, store: StoreKind) -> LocalCopy {
        LocalCopy::new(&self.copy.store_dir, store)
    }

    /// See [`crate::Store::own_problems`].
    pub fn own_problems(&self) -> Vec<MemberProblem> {
        let mut problems: Vec<_> =
            StoreKind::ALL.into_iter().flat_map(|store| self.copy_of(store).problems()).collect();
        let unrepaired = self.needs_repair();
        if !unrepaired.is_empty() {
            // The only voter waits for no majority.
            problems.retain(|problem| !matches!(problem, MemberProblem::Damaged { .. }));
        }
        problems.extend(unrepaired);
        problems
    }

    /// Adds the problems that each of `members` reports of itself, and the groups in which it does not respond.
    pub async fn add_reported_problems(&self, members: &mut [MemberStatus]) {
        let (others, own) = (self.others(), self.own_peer());
        let mut reports = Vec::new();
        for member in members {
            if member.name == own.name {
                member.problems.extend(self.own_problems());
                add_silence(member, self.unopened_groups());
            } else if let Some((id, address)) =
                others.iter().find(|(_, address)| member.is_reachable && *address == member.address)
            {
                let report = timeout(REPORT_TIMEOUT, self.peers.call(*id, address, Request::Problems));
                reports.push(async move {
                    if let Ok(Ok(Ok(mut report))) = report.await {
                        member.problems.append(&mut messages::read_json(&mut report).unwrap_or_default());
                    } else if self.probe(*id, address).await.is_none() {
                        // A bad link must not be blamed on a store. The report alone may hang with a store's disk.
                        return;
                    }
                    add_silence(member, self.silent_groups(*id, address).await);
                });
            }
        }
        join_all(reports).await;
    }

    /// See [`crate::Store::heals_on_restart`].
    pub fn heals_on_restart(&self) -> bool {
        let is_recorded =
            |member: &Self| member.damage.get().is_some() && matches!(member.copy.damage(), Ok(Some(_)));
        is_recorded(self) || self.secondaries().into_iter().any(is_recorded)
    }
}
