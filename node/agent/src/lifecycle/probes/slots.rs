//! Bounds the probes that one namespace runs on this node.
//!
//! An attempt costs the node a socket or a process, which no pod's limits cover, and its timeout has no maximum. So each
//! needs a slot. Namespaces have their own slots, not shares of a pool: if a pool were empty, no new pod would become ready.

use std::time::Duration;

use k8s_openapi::api::core::v1::Probe;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of HTTP, TCP and gRPC probes in flight.
pub(super) const NETWORK_SLOTS: usize = 128;
/// The maximum number of exec probes in flight.
const EXEC_SLOTS: usize = 16;
/// The minimum time for which an attempt holds its slot. This bounds the rate: 512 and 64 attempts a second.
pub(super) const MIN_SLOT_TIME: Duration = Duration::from_millis(250);

/// The probe slots of one namespace.
pub struct ProbeSlots {
    network: Semaphore,
    exec: Semaphore,
}

impl Default for ProbeSlots {
    fn default() -> Self {
        Self { network: Semaphore::new(NETWORK_SLOTS), exec: Semaphore::new(EXEC_SLOTS) }
    }
}

impl ProbeSlots {
    /// Waits for a slot for one attempt of `probe`. Callers are served in order.
    pub(super) async fn take(&self, probe: &Probe) -> SemaphorePermit<'_> {
        let slots = if probe.exec.is_some() { &self.exec } else { &self.network };
        slots.acquire().await.expect("the semaphores are never closed")
    }
}
