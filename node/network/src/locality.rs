//! Keeps a gateway's request on its node, unless the replicas there are busier than the others. That saves a round trip.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The requests of this node's gateways that wait for a response from a port of a Service.
#[derive(Debug, Default)]
pub struct Load {
    local: AtomicUsize,
    remote: AtomicUsize,
}

/// Counts in a [`Load`] until it is dropped.
pub struct PendingRequest<'a>(&'a AtomicUsize);

impl Load {
    pub fn add(&self, is_local: bool) -> PendingRequest<'_> {
        let counter = if is_local { &self.local } else { &self.remote };
        counter.fetch_add(1, Relaxed);
        PendingRequest(counter)
    }

    /// Whether each of the `local` endpoints has no more requests than each of the `remote` ones, on average.
    pub fn prefers_local(&self, local: usize, remote: usize) -> bool {
        self.local.load(Relaxed) * remote <= self.remote.load(Relaxed) * local
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
