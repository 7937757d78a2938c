//! The bound on a client's requests in flight.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size that a small request counts as.
const MIN_REQUEST_BYTES: usize = 32 << 10;

pub struct Window {
    requests: Arc<Semaphore>,
    /// For requests that wait for a lock. They must not hold up the request that releases it.
    waiters: Arc<Semaphore>,
}

impl Window {
    /// `bytes` must cover the largest request.
    pub fn new(bytes: usize) -> Self {
        Self { requests: Arc::new(Semaphore::new(bytes)), waiters: Arc::new(Semaphore::new(bytes)) }
    }

    /// Waits until a request of this size may be sent.
    pub async fn enter(&self, bytes: usize, waits_for_lock: bool) -> OwnedSemaphorePermit {
        let semaphore = if waits_for_lock { &self.waiters } else { &self.requests };
        let permit = semaphore.clone().acquire_many_owned(bytes.max(MIN_REQUEST_BYTES) as u32).await;
        permit.expect("it is never closed")
    }
}
