//! Keeps the runtime's listening sockets open while there is no runtime.

use std::{collections::HashMap, fs, io, net::SocketAddr, path::PathBuf, time::Duration};

use socket2::Socket;
use tokio::{
    net::{UnixListener, UnixStream},
    sync::watch,
    time::{Instant, sleep_until},
};

use super::link::{Link, Message};

/// The longest time without a runtime that serves. After it, connections are refused, so that clients turn to other nodes.
const HOLD_TIME: Duration = Duration::from_secs(10);

/// The holder of copies of a runtime's listening sockets. It never accepts from them.
pub struct ListenerKeeper {
    path: PathBuf,
    /// Whether a runtime is connected, and has sent all its sockets.
    is_linked: watch::Sender<bool>,
}

impl ListenerKeeper {
    /// A keeper that runtimes reach at this path.
    pub fn new(path: PathBuf) -> Self {
        Self { path, is_linked: watch::Sender::new(false) }
    }

    /// Waits until this keeper has the sockets of the current runtime.
    pub async fn linked(&self) {
        let mut is_linked = self.is_linked.subscribe();
        let _ = is_linked.wait_for(|is_linked| *is_linked).await; // The sender is in `self`.
    }

    /// Serves one runtime after the other. The sockets are closed when this future is dropped.
    ///
    /// # Errors
    /// The keeper's own socket cannot be used.
    pub async fn run(&self) -> io::Result<()> {
        let _ = fs::remove_file(&self.path); // An earlier agent has left it, if any.
        let listener = UnixListener::bind(&self.path)?;
        let (mut sockets, mut expiry) = (HashMap::new(), Instant::now());
        loop {
            let (stream, _) = tokio::select! {
                biased;
                accepted = listener.accept() => accepted?,
                () = sleep_until(expiry), if !sockets.is_empty() => {
                    tracing::warn!("no runtime has served for {HOLD_TIME:?}; its ports refuse connections now");
                    sockets.clear();
                    continue;
                }
            };
            let result = self.follow(stream, &mut sockets).await;
            tracing::debug!(?result, "the link to the runtime is closed");
            // Runtimes that exit before they serve do not extend the time.
            if self.is_linked.send_replace(false) {
                expiry = Instant::now() + HOLD_TIME;
            }
        }
    }

    /// Gives `sockets` to a runtime, and makes them equal to its own until the link breaks.
    async fn follow(&self, stream: UnixStream, sockets: &mut HashMap<SocketAddr, Socket>) -> io::Result<()> {
        let link = Link::new(stream)?;
        for (address, socket) in &*sockets {
            link.send_open(*address, socket).await?;
        }
        link.send_end().await?;
        // A Service can have thousands of ports, and this process needs descriptors for its own work.
        let limit = (naru_connections::max_open_files() / 4) as usize;
        let mut message = link.receive().await?;
        // The runtime has its own copies by now.
        sockets.clear();
        loop {
            match message {
                Message::Open(address, socket) => {
                    sockets.remove(&address);
                    if sockets.len() < limit {
                        sockets.insert(address, socket);
                    }
                }
                Message::Closed(address) => drop(sockets.remove(&address)),
                Message::EndOfList => _ = self.is_linked.send_replace(true),
            }
            message = link.receive().await?;
        }
    }
}
