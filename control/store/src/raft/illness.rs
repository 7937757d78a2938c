//! Keeps a group available while one member is ill, but not dead (docs/concepts/decisions/ill-hosts.md).

use openraft::metrics::RaftServerMetrics;

use super::{Log, Peer, diagnosis::Diagnosis, handover::Handover, pre_vote, stuck_leader};

/// Runs until the future is dropped or the store is closed. Only the primary group has a `diagnosis`.
pub async fn watch(handover: Handover, log: Log, diagnosis: Option<Diagnosis>) {
    let probes = async {
        if let Some(diagnosis) = &diagnosis {
            diagnosis.probe_links(&handover).await;
        }
    };
    tokio::join!(watch_among_voters(&handover, &log), probes);
}

async fn watch_among_voters(handover: &Handover, log: &Log) {
    let (mut server, health) = (handover.raft.server_metrics(), log.health());
    let is_sole_voter = |now: &RaftServerMetrics<u64, Peer>| now.membership_config.voter_ids().eq([now.id]);
    let expects_leader = || {
        // A member with a full disk has an error of its own for its clients.
        let is_lagging = log.is_lagging();
        let metrics = handover.metrics.borrow();
        !is_lagging && metrics.current_leader.is_some_and(|leader| leader != metrics.id)
    };
    while server.wait_for(|now| !is_sole_voter(now)).await.is_ok() {
        let is_closed = tokio::select! {
            () = health.monitor(expects_leader) => false,
            () = pre_vote::run(handover, health) => false,
            () = stuck_leader::run(handover) => false,
            changed = server.wait_for(is_sole_voter) => changed.is_err(),
        };
        health.reset();
        if is_closed {
            return;
        }
        handover.raft.runtime_config().elect(true);
    }
}
