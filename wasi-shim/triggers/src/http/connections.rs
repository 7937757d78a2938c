//! Closes a container's connections in good order: when it stops, and before its pod's address moves.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use socket2::{SockFilter, SockRef};
use tokio::net::TcpListener;
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

/// A classic BPF program that drops the first segment of a handshake. Handshakes that have begun complete, and accepted
/// connections, which inherit it, are not affected.
const DROP_SYN: [SockFilter; 4] = [
    SockFilter::new(0x30, 0, 0, 13),       // Loads the byte with TCP's flags.
    SockFilter::new(0x45, 0, 1, 0x02),     // Skips the next instruction unless SYN is set.
    SockFilter::new(0x06, 0, 0, 0),        // Drops the segment.
    SockFilter::new(0x06, 0, 0, u32::MAX), // Keeps it.
];

/// How long a stopping container waits for further connections, and on idle connections for further requests. It is a
/// tenth of the grace period if that is less.
const DRAIN_IDLE_TIME: Duration = Duration::from_secs(1);

pub struct Connections {
    stopping: CancellationToken,
    /// Locked only briefly.
    state: Mutex<ConnectionsState>,
    /// Tracks the connections to the container's own listeners. It is closed, so that waiting ends whenever it is empty.
    accepted: TaskTracker,
}

struct ConnectionsState {
    /// A child of `stopping`.
    closing: CancellationToken,
    grace: Duration,
    listeners: Vec<Weak<TcpListener>>,
}

impl Connections {
    pub fn new(stopping: &CancellationToken) -> Self {
        let state = ConnectionsState {
            closing: stopping.child_token(),
            grace: Duration::ZERO,
            listeners: Vec::new(),
        };
        let accepted = TaskTracker::new();
        accepted.close();
        Self { stopping: stopping.clone(), state: Mutex::new(state), accepted }
    }

    pub fn add_listener(&self, listener: &Arc<TcpListener>) {
        self.state.lock().listeners.push(Arc::downgrade(listener));
    }

    /// To be held by a connection to one of the listeners.
    pub fn track(&self) -> TaskTrackerToken {
        self.accepted.token()
    }

    /// The token that signals a new connection to close.
    pub fn closing(&self) -> CancellationToken {
        self.state.lock().closing.child_token()
    }

    /// How long a closing connection waits for further requests.
    pub fn idle_time(&self) -> Duration {
        DRAIN_IDLE_TIME.min(self.grace() / 10)
    }

    /// The time in which closing connections must be gone.
    pub fn grace(&self) -> Duration {
        self.state.lock().grace
    }

    /// Signals all connections to close, and new ones until [`Self::keep_new`].
    pub fn close_all(&self, grace: Duration) {
        let mut state = self.state.lock();
        state.grace = grace;
        state.closing.cancel();
    }

    /// Keeps new connections open, unless the container stops.
    pub fn keep_new(&self) {
        let mut state = self.state.lock();
        if state.closing.is_cancelled() {
            state.closing = self.stopping.child_token();
        }
    }

    /// Ignores new handshakes, which clients then repeat. Waits until the listeners' connections have closed.
    pub async fn pause_listeners(&self) {
        for listener in self.listeners() {
            if let Err(error) = SockRef::from(&*listener).attach_filter(&DROP_SYN) {
                tracing::debug!(%error, "connections that come just now may be reset");
            }
        }
        self.accepted.wait().await;
    }

    pub fn resume_listeners(&self) {
        for listener in self.listeners() {
            let _ = SockRef::from(&*listener).detach_filter(); // It fails for a listener that was not paused.
        }
    }

    fn listeners(&self) -> Vec<Arc<TcpListener>> {
        self.state.lock().listeners.iter().filter_map(Weak::upgrade).collect()
    }
}
