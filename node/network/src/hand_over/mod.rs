//! Hands the listening TCP sockets from one runtime process to the next, so that connections wait instead of being refused.
//!
//! A [`ListenerKeeper`] in the agent's process has a copy of each socket all the time, so a runtime that is killed needs no other path
//! than one that is replaced. The next runtime inherits the sockets, and accepts from them once it has Services and routes.
//!
//! **Invariant:** no socket stays open for long while no process accepts from it. Not here: UDP, whose clients repeat what is lost,
//! and the sockets of pods, whose addresses change.

mod keeper; // The agent's side.
mod link; // The messages between both sides.
mod starting_pods; // Makes connections wait for this node's pods.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use socket2::Socket;
use tokio::{
    net::TcpListener,
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::Network;
pub use keeper::ListenerKeeper;
use link::{Link, Message};
use starting_pods::HeldSlices;

/// The time for the keeper to send its sockets. A keeper that hangs must not keep the runtime from starting.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a new runtime makes connections wait for Services and routes, and for the node's pods.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between attempts to reach the keeper while no agent runs.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct HandOver {
    gate: watch::Sender<AcceptGate>,
    /// Whether a keeper has the sockets.
    is_kept: AtomicBool,
    /// Notified when a socket is opened or closed.
    pub(super) changed: Notify,
    /// `Some` while the node's pods start again. Locked while slices are committed, never over `.await`.
    held_slices: Mutex<Option<HeldSlices>>,
}

/// The reasons to leave connections in the accept queues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct AcceptGate {
    awaits_services: bool,
    awaits_routes: bool,
    is_handed_over: bool,
}

impl AcceptGate {
    fn is_open(self) -> bool {
        self == Self::default()
    }
}

impl HandOver {
    fn change_gate(&self, change: impl FnOnce(&mut AcceptGate)) {
        self.gate.send_if_modified(|gate| {
            let before = *gate;
            change(gate);
            before != *gate
        });
    }

    async fn until(&self, is_reached: impl Fn(AcceptGate) -> bool) {
        let mut gate = self.gate.subscribe();
        let _ = gate.wait_for(|gate| is_reached(*gate)).await; // The sender is in `self`.
    }

    /// Runs the future of `accept` whenever connections may be accepted.
    pub(super) async fn while_accepting<F: Future<Output = ()>>(&self, accept: impl Fn() -> F) {
        loop {
            self.until(AcceptGate::is_open).await;
            tokio::select! {
                biased;
                () = self.until(|gate| !gate.is_open()) => {}
                () = accept() => return,
            }
        }
    }
}

impl Network {
    /// Takes over the sockets that the keeper at this path has from an earlier process, and gives it those of this one from now on.
    /// To be called before any socket is opened.
    pub async fn inherit_listeners(&self, keeper: PathBuf) {
        let connected = timeout(KEEPER_TIMEOUT, connect(&keeper)).await.ok().and_then(Result::ok);
        let (mut link, sockets) = connected.unzip();
        if let Some(sockets) = sockets.filter(|sockets| !sockets.is_empty()) {
            tracing::info!(sockets = sockets.len(), "listening sockets are taken over from the last runtime");
            self.listeners().inherit(sockets);
            *self.shared.hand_over.held_slices.lock() = Some(HeldSlices::new());
            self.shared.hand_over.change_gate(|gate| {
                (gate.awaits_services, gate.awaits_routes) = (true, true);
            });
        }
        let network = self.clone();
        self.supervisor().keep_endless("listener hand-over", move || {
            let (network, keeper, link) = (network.clone(), keeper.clone(), link.take());
            async move {
                tokio::join!(network.await_starting_pods(), network.share_listeners(&keeper, link));
            }
        });
    }

    /// Records that the gateways have their routes.
    pub fn record_routes_applied(&self) {
        self.shared.hand_over.change_gate(|gate| gate.awaits_routes = false);
    }

    /// Leaves new connections to the next process, if a keeper has the sockets. Returns whether one has.
    pub fn hand_over(&self) -> bool {
        let is_kept = self.shared.hand_over.is_kept.load(SeqCst);
        self.shared.hand_over.change_gate(|gate| gate.is_handed_over |= is_kept);
        is_kept
    }

    /// Whether sockets and nftables rules must stay as they are for the next process.
    pub fn is_handed_over(&self) -> bool {
        self.shared.hand_over.gate.borrow().is_handed_over
    }

    /// Waits until this process can serve, and then keeps the keeper up to date for ever.
    async fn share_listeners(&self, keeper: &Path, mut link: Option<Link>) {
        let hand_over = &self.shared.hand_over;
        let has_tables = |gate: AcceptGate| !gate.awaits_services && !gate.awaits_routes;
        if timeout(RESUME_TIMEOUT, hand_over.until(has_tables)).await.is_err() {
            tracing::warn!("the agent has not sent Services and routes; connections no longer wait for them");
            hand_over.change_gate(|gate| (gate.awaits_services, gate.awaits_routes) = (false, false));
        }
        self.listeners().close_inherited();
        loop {
            if let Some(link) = link {
                let result = self.send_listeners(&link).await;
                hand_over.is_kept.store(false, SeqCst);
                tracing::debug!(?result, "the keeper of listening sockets is gone");
            }
            // Polled, because nothing announces the next agent.
            sleep(RECONNECT_DELAY).await;
            link = connect(keeper).await.ok().map(|(link, _)| link);
        }
    }

    /// Sends all sockets, and then each change, until the link breaks.
    async fn send_listeners(&self, link: &Link) -> io::Result<()> {
        let (hand_over, mut sent) = (&self.shared.hand_over, HashMap::new());
        self.send_changes(link, &mut sent).await?;
        hand_over.is_kept.store(true, SeqCst);
        link.send_end().await?;
        loop {
            tokio::select! {
                () = hand_over.changed.notified() => self.send_changes(link, &mut sent).await?,
                received = link.receive() => drop(received?),
            }
        }
    }

    async fn send_changes(
        &self,
        link: &Link,
        sent: &mut HashMap<SocketAddr, Weak<TcpListener>>,
    ) -> io::Result<()> {
        let open = self.listeners().tcp_sockets();
        let before = std::mem::take(sent);
        for address in before.keys().filter(|address| !open.contains_key(*address)) {
            link.send_closed(*address).await?;
        }
        for (address, listener) in open {
            let identity = Arc::downgrade(&listener);
            if !before.get(&address).is_some_and(|known| known.ptr_eq(&identity)) {
                link.send_open(address, &*listener).await?;
            }
            sent.insert(address, identity);
        }
        Ok(())
    }
}

/// Connects to the keeper, and receives its sockets.
async fn connect(keeper: &Path) -> io::Result<(Link, HashMap<SocketAddr, Socket>)> {
    let link = Link::new(tokio::net::UnixStream::connect(keeper).await?)?;
    let mut sockets = HashMap::new();
    loop {
        match link.receive().await? {
            // The last process may have shut a socket down and exited before it notified the keeper.
            Message::Open(address, socket) if socket.is_listener().unwrap_or(false) => {
                sockets.insert(address, socket);
            }
            Message::Open(..) | Message::Closed(_) => {}
            Message::EndOfList => return Ok((link, sockets)),
        }
    }
}
