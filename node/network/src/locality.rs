//! Counts the requests of this node's gateways, so that the next goes to the replica with the fewest.
//!
//! A request stays on its node unless the replicas there are busier than the others. That saves a round trip.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::RwLock;

/// The requests in flight at a port of a Service.
#[derive(Debug, Default)]
pub struct Load {
    /// At remote endpoints, and at local ones.
    by_side: Arc<[AtomicUsize; 2]>,
    /// Locked for a look-up.
    by_endpoint: RwLock<HashMap<SocketAddr, Arc<AtomicUsize>>>,
}

/// Counts in a [`Load`] until it is dropped.
pub struct PendingRequest {
    by_side: Arc<[AtomicUsize; 2]>,
    is_local: bool,
    of_endpoint: Option<Arc<AtomicUsize>>,
}

impl Load {
    /// Those that stay keep their counts.
    pub fn set_endpoints(&self, endpoints: impl Iterator<Item = SocketAddr>) {
        let mut counts = self.by_endpoint.write();
        *counts = endpoints
            .map(|endpoint| (endpoint, counts.get(&endpoint).cloned().unwrap_or_default()))
            .collect();
    }

    pub fn add(&self, endpoint: SocketAddr, is_local: bool) -> PendingRequest {
        let of_endpoint = self.by_endpoint.read().get(&endpoint).cloned();
        let request = PendingRequest { by_side: Arc::clone(&self.by_side), is_local, of_endpoint };
        request.counters().for_each(|counter| _ = counter.fetch_add(1, Relaxed));
        request
    }

    pub fn of(&self, endpoint: SocketAddr) -> usize {
        self.by_endpoint.read().get(&endpoint).map_or(0, |count| count.load(Relaxed))
    }

    /// Whether each of the `local` endpoints has no more requests than each of the `remote` ones, on average.
    pub fn prefers_local(&self, local: usize, remote: usize) -> bool {
        let [at_remote, at_local] = self.by_side.each_ref().map(|count| count.load(Relaxed));
        at_local * remote <= at_remote * local
    }
}

impl PendingRequest {
    fn counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        self.of_endpoint.as_deref().into_iter().chain([&self.by_side[usize::from(self.is_local)]])
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.counters().for_each(|counter| _ = counter.fetch_sub(1, Relaxed));
    }
}
