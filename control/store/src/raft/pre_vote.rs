//! Pre-votes: Raft's timeout starts an election only while a majority has no leader.
//!
//! Otherwise a member with a bad link would raise its term at each timeout, and depose a leader that the others still hear.
//! openraft 0.9 has no pre-votes, so this module switches its elections on and off. The question is sent before the timeout
//! is over, and so delays no election. Handovers and `dead_leader` need no pre-vote.
//!
//! Specification: section 9.6 of <https://github.com/ongardie/dissertation>

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::{
    handover::Handover,
    health::{Health, TICK},
    leader::Leader,
    messages::{self, Request},
};

/// The time without a heartbeat after which a follower has no leader. Heartbeats come every 150 ms.
const MISSED: Duration = Duration::from_millis(250);
/// The time in which a majority must agree.
const ROUND: Duration = Duration::from_secs(1);
/// The time for which a won pre-vote counts. Less than a follower's election timeout.
const VALIDITY: Duration = Duration::from_millis(300);

/// Allows elections while this member wins pre-votes. Never returns.
pub async fn run(handover: &Handover, health: &Health) {
    let may_stand = || {
        #[cfg(test)]
        if *health.faults().loses_pre_votes.lock() {
            return false;
        }
        let is_voter = {
            let metrics = handover.metrics.borrow();
            metrics.membership_config.voter_ids().any(|id| id == metrics.id)
        };
        is_voter && !handover.is_in_flight() && grants(handover, health)
    };
    loop {
        let withdrawn = async {
            while may_stand() {
                sleep(TICK).await;
            }
        };
        let has_won = tokio::select! {
            biased;
            () = withdrawn => false,
            has_won = timeout(ROUND, wins(handover)) => has_won.unwrap_or(false),
        };
        handover.raft.runtime_config().elect(has_won);
        sleep(if has_won { VALIDITY } else { TICK }).await;
    }
}

/// The response to [`Request::PreVote`]: whether this member has no leader, and could record a vote.
pub fn grants(handover: &Handover, health: &Health) -> bool {
    let leads =
        matches!(health.leader(&handover.metrics.borrow()), Leader::Here(_)) && !handover.is_in_flight();
    // The leader's messages wait while this member writes.
    !leads && health.disk_wait().is_zero() && !health.has_heard_leader(MISSED + health.slack())
}

async fn wins(handover: &Handover) -> bool {
    let (mut granted, membership) = {
        let metrics = handover.metrics.borrow();
        (BTreeSet::from([metrics.id]), metrics.membership_config.clone())
    };
    let mut grants = FuturesUnordered::new();
    for (id, address) in handover.other_voters() {
        grants.push(granted_by(handover, id, address));
    }
    while let Some(id) = grants.next().await {
        granted.insert(id);
        let has_majority = |voters: &BTreeSet<u64>| voters.intersection(&granted).count() * 2 > voters.len();
        if membership.membership().get_joint_config().iter().all(has_majority) {
            return true;
        }
    }
    false
}

/// Repeats the request until the member grants it, and returns its id.
async fn granted_by(handover: &Handover, id: u64, address: String) -> u64 {
    loop {
        if let Ok(Ok(mut reply)) = handover.peers.call(id, &address, Request::PreVote).await
            && messages::read_json(&mut reply).unwrap_or(false)
        {
            return id;
        }
        sleep(TICK).await;
    }
}
