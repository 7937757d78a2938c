//! The fence: an empty log entry that a majority commits without a damaged member, which may then forget all that it has promised.

use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::timeout;

use crate::{
    Damage,
    raft::{
        Command, LogId, Member, Vote,
        messages::{self, Request},
        peers::Peers,
    },
};

/// The timeout for committing a fence.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a member has to start with its empty copy, before another one may heal.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// An upper bound for the size of a fence in the log.
const FENCE_BYTES: usize = 256;

/// The last fence that this member has committed as the leader.
pub struct Fence {
    member: u64,
    entry: LogId,
    committed_at: Instant,
}

/// Requests a fence from all `others`, of which only the leader grants one.
pub async fn request(peers: &Peers, others: Vec<(u64, String)>) -> Option<LogId> {
    let mut responses = FuturesUnordered::new();
    for (id, address) in others {
        responses.push(timeout(COMMIT_TIMEOUT, peers.call(id, &address, Request::Fence)));
    }
    while let Some(response) = responses.next().await {
        match response {
            Ok(Ok(Ok(mut response))) => return messages::read_json(&mut response).ok(),
            Ok(Ok(Err(error))) => tracing::info!(%error, "a member does not let this one replace its copy"),
            Ok(Err(_)) | Err(_) => (),
        }
    }
    None
}

impl Member {
    /// The response to [`Request::Fence`]. The Raft of `member` does not run, so it is in no majority from here on.
    pub(in crate::raft) async fn commit_fence(&self, member: u64) -> anyhow::Result<LogId> {
        anyhow::ensure!(member != self.id, "the sender has a copy of this member's data directory");
        let mut last = self.last_fence.try_lock()?;
        // Without a majority, each request would leave an entry in the log.
        self.read_point_here(false).await?;
        let is_busy = last.as_ref().is_some_and(|last| last.member != member && self.is_catching_up(last));
        anyhow::ensure!(!is_busy, "another member is replacing its copy");
        self.log.reserve(FENCE_BYTES, true).await?;
        let entry = timeout(COMMIT_TIMEOUT, self.raft.client_write(Command::new(Vec::new()))).await??.log_id;
        *last = Some(Fence { member, entry, committed_at: Instant::now() });
        Ok(entry)
    }

    /// Whether the member of `fence` lacks it, and is not known to be down.
    fn is_catching_up(&self, fence: &Fence) -> bool {
        let metrics = self.metrics.borrow();
        let Some(peer) = metrics.membership_config.membership().get_node(&fence.member) else { return false };
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(&fence.member)?);
        matched < Some(fence.entry)
            && (fence.committed_at.elapsed() < START_TIMEOUT
                || self.peers.is_reachable(fence.member, &peer.address))
    }

    /// Reports damage if the log lacks an entry that this member has `acknowledged` to the leader with this `vote`. Raft must not
    /// see such a request: the leader would send the entries again, while this member votes without them.
    pub(in crate::raft) fn check_acknowledged(&self, vote: Vote, acknowledged: u64) -> Result<(), Damage> {
        // In this order, since a later leader's vote is saved before it removes entries, and the fence is lifted after it arrives.
        let is_forgiven = self.peers.fence().is_some_and(|fence| acknowledged < fence.index);
        let last = self.log.range().1.map_or(0, |id| id.index);
        if last >= acknowledged || is_forgiven || self.log.vote() > Some(vote) {
            return Ok(());
        }
        Err(self.damage.report(format_args!(
            "the log in {} ends at entry {last}, but had entry {acknowledged}: writes were lost after their flush",
            self.dir.display()
        )))
    }
}
