//! Ejects endpoints that do not accept connections, so that requests do not wait for them again and again.
//!
//! The pods of a lost node stay in their Services until the node is `NotReady`. An attempt that fails or is abandoned
//! starts a probe of its endpoint, which connects until it succeeds. So no request is spent on finding out whether an
//! endpoint is back. **Invariant:** ejection only changes the order: a Service's ejected endpoints are tried last.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use ahash::AHashMap;
use naru_network::Frontend;
use parking_lot::RwLock;
use tokio::runtime::Handle;

use super::backend_stream::connect;

/// The maximum number of endpoints that are probed at the same time. Further ones are not ejected.
const MAX_PROBES: usize = 1024;
/// The delay after each connection of a probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The endpoints that are being probed, and whether each is ejected. Locked for a look-up, never over `.await`.
#[derive(Default)]
pub struct Ejections(RwLock<AHashMap<SocketAddr, bool>>);

/// An attempt to reach an endpoint. If it is dropped without an outcome, the endpoint is probed: a timeout or a client
/// may give up before the connection fails, and a pooled connection to a lost host just stays silent.
pub struct Attempt<'a> {
    ejections: &'a Arc<Ejections>,
    port: &'a Arc<Frontend>,
    endpoint: SocketAddr,
    is_refused: Option<bool>,
}

impl Attempt<'_> {
    pub fn finish(mut self, is_refused: bool) {
        self.is_refused = Some(is_refused);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.is_refused != Some(false) {
            self.ejections.suspect(self.port, self.endpoint, self.is_refused.is_some());
        }
    }
}

impl Ejections {
    pub fn attempt<'a>(self: &'a Arc<Self>, port: &'a Arc<Frontend>, endpoint: SocketAddr) -> Attempt<'a> {
        Attempt { ejections: self, port, endpoint, is_refused: None }
    }

    pub fn ejected(&self) -> Vec<SocketAddr> {
        self.0.read().iter().filter(|(_, is_ejected)| **is_ejected).map(|(endpoint, _)| *endpoint).collect()
    }

    /// Starts a probe, unless the endpoint has one.
    fn suspect(self: &Arc<Self>, port: &Arc<Frontend>, endpoint: SocketAddr, is_ejected: bool) {
        // Attempts are also dropped when the process stops.
        let Ok(runtime) = Handle::try_current() else { return };
        let mut probed = self.0.write();
        if let Some(known) = probed.get_mut(&endpoint) {
            *known |= is_ejected;
        } else if probed.len() < MAX_PROBES {
            probed.insert(endpoint, is_ejected);
            runtime.spawn(Arc::clone(self).probe(Arc::downgrade(port), endpoint));
        }
    }

    /// Connects until the endpoint accepts, or has left its Service.
    async fn probe(self: Arc<Self>, port: Weak<Frontend>, endpoint: SocketAddr) {
        let mut is_down = true;
        while is_down && port.upgrade().is_some_and(|port| port.has_endpoint(endpoint)) {
            let error = connect(endpoint).await.err();
            is_down = error.is_some();
            if self.0.write().insert(endpoint, is_down) != Some(is_down) {
                tracing::debug!(%endpoint, is_ejected = is_down, error, "a probe changes the state of an endpoint");
            }
            // Also after a success, so that clients that abandon requests cause one probe per interval at most.
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        self.0.write().remove(&endpoint);
    }
}
