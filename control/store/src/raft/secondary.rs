//! Further Raft groups on the members of the primary one, with the same ids and logs of their own: the key-value store and the
//! data store.
//!
//! Such a group's leader copies the primary group's list of members. **Invariant:** only voters of the primary group become voters
//! here, and they leave this group first, while they still run.
//!
//! By default, such a group's directory is inside the primary one's, so one rename replaces them all after `--force-new-cluster`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use openraft::{ChangeMembers, Membership};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{Member, MembersChange, MetricsReceiver, Peer, START_TIMEOUT, StateMachine, directory};
use crate::{Encryptor, MemberSettings, MemberStatus, Role, StoreError, Transport, cache::Cache};

/// The delay after a failed change of the members.
const RETRY: Duration = Duration::from_millis(500);

/// The first voters of a secondary group. All members must use the same ones.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct InitialVoters {
    voters: BTreeMap<u64, Peer>,
}

/// The settings that a member of the secondary group takes from the primary one.
pub struct Primary {
    pub id: u64,
    pub initial_voters: BTreeMap<u64, Peer>,
    pub metrics: MetricsReceiver,
    pub dir: PathBuf,
}

impl Member {
    /// See [`crate::Store::voters`].
    pub fn voters(&self) -> InitialVoters {
        let membership = self.membership();
        let voters = membership.voter_ids().filter_map(|id| Some((id, membership.get_node(&id)?.clone())));
        InitialVoters { voters: voters.collect() }
    }

    /// See [`crate::Store::open_secondary`].
    pub async fn open_secondary(
        &self,
        initial: InitialVoters,
        encryptor: Arc<Encryptor>,
        transport: Arc<dyn Transport>,
    ) -> Result<(Arc<Self>, Arc<Cache>), StoreError> {
        let (dir, joined) =
            (directory::secondary_dir(&self.dir), self.dir.join(directory::SECONDARY_JOINED_FILE));
        let (primary, has_others) = self.as_primary(initial);
        if joined.exists() && !directory::was_used(&dir) {
            if has_others && !directory::is_gone(&dir) {
                return Err(directory::lost_among_others(&dir));
            }
            return Err(directory::missing(&dir, &dir));
        }
        let settings = MemberSettings { name: self.name.clone(), transport, has_others };
        let (member, cache) = Self::open(&dir, encryptor, Some(settings), Some(primary)).await?;
        if let Err(error) = directory::record_secondary_joined(&self.dir) {
            member.close().await;
            return Err(error);
        }
        Ok((self.secondary.get_or_init(|| Arc::new(member)).clone(), cache))
    }

    /// The settings for a secondary group on this member, and whether there are other members.
    pub(super) fn as_primary(&self, initial: InitialVoters) -> (Primary, bool) {
        let has_others = self.membership().nodes().any(|(id, _)| *id != self.id);
        // After a restore, the initial voters are those of a cluster that no longer exists.
        let initial_voters = if has_others { initial.voters } else { self.voters().voters };
        (
            Primary { id: self.id, initial_voters, metrics: self.metrics.clone(), dir: self.dir.clone() },
            has_others,
        )
    }

    /// This host's members of the secondary groups that are open.
    pub fn secondaries(&self) -> Vec<&Self> {
        let data = self.data.get().map(|(member, _)| member);
        self.secondary.get().into_iter().chain(data).map(Arc::as_ref).collect()
    }

    /// Shows the voters among `members` as learners until they vote in the secondary groups, too. Before that, the loss of
    /// another member could stop such a group.
    pub fn adjust_roles(&self, members: &mut [MemberStatus]) {
        for membership in self.secondaries().into_iter().map(Self::membership) {
            for member in members.iter_mut().filter(|member| member.role == Role::Voter) {
                let is_it = |id: &u64| membership.get_node(id).is_some_and(|peer| peer.name == member.name);
                if !membership.get_joint_config().iter().all(|voters| voters.iter().any(is_it)) {
                    member.role = Role::Learner;
                }
            }
        }
    }

    /// Removes a member from the secondary groups that have it. They do so at the same time, since each one soon adds the
    /// member again if it is still in the primary group.
    pub async fn remove_from_secondaries(&self, name: &str) -> Result<(), StoreError> {
        let mut removals = Vec::new();
        for secondary in self.secondaries() {
            secondary.read_index().await?;
            if secondary.members().iter().any(|member| member.name == name) {
                removals.push(secondary.change(MembersChange::Remove(name.into())));
            }
        }
        join_all(removals).await.into_iter().try_for_each(|removed| removed.map(drop))
    }

    /// See [`crate::Store::follow_members`].
    pub async fn follow_members(&self, primary: &Self) {
        let (mut theirs, mut ours) = (primary.raft.roles(), self.raft.roles());
        loop {
            if next_change(&self.membership(), &primary.membership()).is_some() {
                let copied = timeout(START_TIMEOUT, self.copy_change(primary)).await;
                if let Err(error) = copied.unwrap_or(Err(StoreError::OutcomeUnknown)) {
                    let store = if self.state_machine.data().is_some() { "data" } else { "key-value" };
                    tracing::warn!(%error, "cannot update the members of the {store} store; will retry");
                    sleep(RETRY).await;
                }
                continue;
            }
            tokio::select! {
                Ok(()) = theirs.changed() => (),
                Ok(()) = ours.changed() => (),
                else => std::future::pending().await, // Both stores are closed.
            }
            // A member that is being removed has left this group, and is about to leave the primary one.
            sleep(RETRY).await;
        }
    }

    async fn copy_change(&self, primary: &Self) -> Result<(), StoreError> {
        primary.read_index().await?;
        let _one_at_a_time = self.changing.lock().await;
        let Some(change) = next_change(&self.membership(), &primary.membership()) else { return Ok(()) };
        if matches!(change, ChangeMembers::AddNodes(_)) {
            // Restored values are in no log entry, so a new member must get a checkpoint.
            self.replace_log(StateMachine::checkpoint).await?;
        }
        self.change_membership(change).await
    }

    fn membership(&self) -> Membership<u64, Peer> {
        self.metrics.borrow().membership_config.membership().clone()
    }
}

/// The next step from the `current` members to the `wanted` ones. Promotions are left to `leadership`.
fn next_change(
    current: &Membership<u64, Peer>,
    wanted: &Membership<u64, Peer>,
) -> Option<ChangeMembers<u64, Peer>> {
    let differing = wanted.nodes().filter(|(id, peer)| current.get_node(id) != Some(peer));
    let (moved, new): (BTreeMap<_, _>, BTreeMap<_, _>) =
        differing.map(|(id, peer)| (*id, peer.clone())).partition(|(id, _)| current.get_node(id).is_some());
    let is_removed = |id: &u64| wanted.get_node(id).is_none();
    let removed_voters: BTreeSet<_> = current.voter_ids().filter(is_removed).collect();
    let removed_learners: BTreeSet<_> = current.non_write_voter_ids().filter(is_removed).collect();
    if !moved.is_empty() {
        Some(ChangeMembers::SetNodes(moved))
    } else if !new.is_empty() {
        Some(ChangeMembers::AddNodes(new))
    } else if !removed_voters.is_empty() {
        Some(ChangeMembers::RemoveVoters(removed_voters))
    } else {
        (!removed_learners.is_empty()).then_some(ChangeMembers::RemoveNodes(removed_learners))
    }
}
