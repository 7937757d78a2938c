//! Waits until no Service routes to a pod any more.
//!
//! The containers of a deleted pod are stopped only then: connections that arrive after they exit would be lost.
//! Workers send requests through [`Draining`]; the data plane feed, which knows all endpoints, responds from its
//! [`PendingDrains`].

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::identity::PodIdentity;

/// The maximum number of requests queued for the feed. While the queue is full, workers wait.
const MAX_QUEUED_REQUESTS: usize = 256;

/// Namespace and name.
pub type PodKey = (String, String);

/// The handle through which pod workers wait for a pod to be drained. The lock is held only briefly.
#[derive(Default)]
pub struct Draining(Mutex<Option<mpsc::Sender<DrainRequest>>>);

pub struct DrainRequest {
    pod: PodKey,
    /// Dropped once the pod is drained.
    waiter: Waiter,
}

type Waiter = oneshot::Sender<()>;

impl Draining {
    /// Returns the receiver of drain requests for the data plane feed. Each call replaces the previous receiver.
    pub fn requests(&self) -> mpsc::Receiver<DrainRequest> {
        let (sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        *self.0.lock() = Some(sender);
        requests
    }

    /// Waits until this node's data plane sends no new connections to the pod, except where it is a Service's only endpoint.
    pub async fn wait(&self, pod: &PodIdentity) {
        let feed = self.0.lock().clone();
        let Some(feed) = feed else { return };
        let (waiter, drained) = oneshot::channel();
        let request = DrainRequest { pod: (pod.namespace.clone(), pod.name.clone()), waiter };
        if feed.send(request).await.is_ok() {
            let _ = drained.await;
        }
    }
}

/// The feed's side: all pending requests.
#[derive(Default)]
pub struct PendingDrains {
    /// Drain waiters for pods that are still endpoints.
    endpoints: HashMap<PodKey, Vec<Waiter>>,
    /// Drain waiters for pods that were removed from the endpoints, with the sync id that the data plane must
    /// acknowledge to release them.
    removed: VecDeque<(u64, Vec<Waiter>)>,
    /// The last sync id that the data plane has acknowledged.
    applied: u64,
}

impl PendingDrains {
    pub fn add(&mut self, DrainRequest { pod, waiter }: DrainRequest) -> PodKey {
        self.endpoints.entry(pod.clone()).or_default().push(waiter);
        pod
    }

    pub fn is_empty(&self) -> bool {
        self.endpoints.is_empty()
    }

    pub fn contains(&self, pod: &PodKey) -> bool {
        self.endpoints.contains_key(pod)
    }

    pub fn pods(&self) -> Vec<PodKey> {
        self.endpoints.keys().cloned().collect()
    }

    /// Records that the pod is no longer an endpoint. The removal reaches the data plane with `sync_id`.
    pub fn on_removed(&mut self, pod: &PodKey, sync_id: u64) {
        if let Some(waiters) = self.endpoints.remove(pod).filter(|_| sync_id > self.applied) {
            self.removed.push_back((sync_id, waiters));
        }
    }

    /// Records that the data plane has applied all updates up to `sync_id`.
    pub fn on_applied(&mut self, sync_id: u64) {
        self.applied = self.applied.max(sync_id);
        while self.removed.front().is_some_and(|(id, _)| *id <= self.applied) {
            self.removed.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str) -> PodKey {
        ("shop".into(), name.into())
    }

    #[test]
    fn a_pod_is_drained_once_the_data_plane_has_applied_its_removal() {
        let mut drains = PendingDrains::default();
        let mut request = |name| {
            let (waiter, drained) = oneshot::channel();
            drains.add(DrainRequest { pod: pod(name), waiter });
            drained
        };
        let (mut one, mut again, mut two) = (request("one"), request("one"), request("two"));
        let is_drained = |drained: &mut oneshot::Receiver<()>| {
            drained.try_recv() == Err(oneshot::error::TryRecvError::Closed)
        };
        drains.on_removed(&pod("one"), 5);
        drains.on_applied(4);
        assert!(!is_drained(&mut one));
        drains.on_applied(5);
        assert!(is_drained(&mut one) && is_drained(&mut again) && !is_drained(&mut two));
        drains.on_removed(&pod("two"), 5);
        assert!(is_drained(&mut two), "the data plane knew already");
    }
}
