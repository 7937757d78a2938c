//! Leadership transfer: before the leader stops, because its disk is full, or because it cannot commit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use openraft::Raft;
use tokio::{sync::watch, time::timeout};

use super::{MetricsReceiver, Types, leadership, messages::Request, peers::Peers};
use crate::Term;

/// The timeout of a leadership transfer.
const DEADLINE: Duration = Duration::from_secs(3);

/// Transfers this member's leadership. Clones share their state.
#[derive(Clone)]
pub struct Handover {
    pub raft: Raft<Types>,
    pub metrics: MetricsReceiver,
    pub peers: Peers,
    /// The current term while this member is the leader.
    pub leading: watch::Receiver<Option<Term>>,
    pub is_in_flight: Arc<AtomicBool>,
    /// Set for good by [`Handover::before_stop`].
    pub is_stopping: Arc<AtomicBool>,
}

impl Handover {
    /// Whether a leadership transfer is in flight, during which writes wait, and this member requests no votes.
    pub fn is_in_flight(&self) -> bool {
        self.is_in_flight.load(Ordering::Relaxed)
    }

    /// Transfers leadership to another member, if there is one. This member never leads again.
    pub async fn before_stop(&self) {
        if self.leading.borrow().is_none() || self.other_voters().is_empty() {
            return;
        }
        self.is_stopping.store(true, Ordering::Relaxed);
        self.resign(true);
        // Should the request fail, the others elect a leader some time after they last heard from this one.
        let replaced = async { tokio::join!(self.request_handover(|_| true), self.replaced()) };
        if timeout(DEADLINE, replaced).await.is_err() {
            tracing::warn!("no other member has taken over in time");
        }
    }

    /// Transfers leadership to a member with free disk space. Returns whether one took over. While most disks are full,
    /// this member stays the leader, as it can still delete.
    pub async fn to_one_with_space(&self) -> bool {
        let others = self.other_voters();
        let have_space = others.iter().map(async |(id, address)| {
            let reply = self.peers.call(*id, address, Request::CheckSpace).await;
            matches!(reply, Ok(Ok(_))).then_some(*id)
        });
        let have_space = timeout(DEADLINE, join_all(have_space)).await.unwrap_or_default();
        let have_space: Vec<u64> = have_space.into_iter().flatten().collect();
        if have_space.len() * 2 <= others.len() + 1
            || timeout(DEADLINE, self.request_handover(|id| have_space.contains(&id))).await.is_err()
        {
            return false;
        }
        let is_replaced = self.step_down().await;
        if is_replaced {
            tracing::warn!("another member leads now, since the disk of this one is full");
        }
        is_replaced
    }

    /// Falls silent until the others have elected a leader. Returns false if they do not, and this member leads on.
    pub async fn step_down(&self) -> bool {
        self.resign(true);
        let is_replaced = timeout(DEADLINE, self.replaced()).await.is_ok();
        if !self.is_stopping.load(Ordering::Relaxed) {
            self.resign(false);
        }
        is_replaced
    }

    pub fn other_voters(&self) -> Vec<(u64, String)> {
        let metrics = self.metrics.borrow();
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().filter(|id| *id != metrics.id);
        voters.filter_map(|id| Some((id, membership.get_node(&id)?.address.clone()))).collect()
    }

    fn resign(&self, resigns: bool) {
        self.is_in_flight.store(resigns, Ordering::Relaxed);
        self.raft.runtime_config().heartbeat(!resigns);
    }

    /// Requests a takeover by a member that `may_lead`, as soon as one has replicated this leader's whole log.
    async fn request_handover(&self, may_lead: impl Fn(u64) -> bool) {
        let mut successor = None;
        let mut metrics = self.metrics.clone();
        // Returns early if the store is closed.
        let _ = metrics
            .wait_for(|now| {
                let successors = leadership::successors(now, &self.peers);
                successor = successors.into_iter().find(|(id, _)| may_lead(*id));
                successor.is_some() || now.current_leader.is_some_and(|leader| leader != now.id)
            })
            .await;
        if let Some((id, address)) = successor {
            // The response does not matter: the new leader announces itself.
            drop(self.peers.call(id, &address, Request::Lead));
        }
    }

    /// Waits until another member leads.
    async fn replaced(&self) {
        let mut metrics = self.metrics.clone();
        let is_replaced = metrics.wait_for(|now| now.current_leader.is_some_and(|leader| leader != now.id));
        if is_replaced.await.is_ok() {
            // Controllers and the scheduler learn from `leading`, which changes a moment after the metrics.
            let _ = self.leading.clone().wait_for(Option::is_none).await;
        }
    }
}
