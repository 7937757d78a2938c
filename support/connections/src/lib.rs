//! Limits the number of a server's open connections, and evicts idle ones in favour of new ones.
//!
//! Every connection takes memory and a file descriptor, and a client may open thousands. At the limit, a new
//! connection replaces the oldest idle one, so that unused connections cannot keep anybody out.
//!
//! Not here: the protocols of connections.

mod lingering;
mod low_ports;

use std::{
    collections::VecDeque,
    os::fd::AsFd,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use http_body::{Frame, SizeHint};
pub use lingering::{Linger, LingeringStream};
pub use low_ports::{real_address, real_port};
use parking_lot::Mutex;
use rustix::{
    net::sockopt,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use tokio::sync::Notify;

/// File descriptors reserved for other uses than connections.
const RESERVED_FILES: u64 = 512;
/// The maximum number of connections, however many files the process may open.
const MOST: u64 = 65_536;
const FEWEST: u64 = 64;
/// The maximum number of connections to scan for an idle one. It covers all of a gateway's, including closed ones: most
/// may be busy for one namespace, and must not hide the idle ones.
const MOST_TRIED: usize = 16_384;

/// The idle time after which the kernel sends keep-alive probes.
const PROBE_AFTER: Duration = Duration::from_secs(30);
/// The time after which sent but unacknowledged data means that the client is gone.
const PEER_TIMEOUT: Duration = Duration::from_mins(1);

/// All open connections.
pub struct Connections {
    limit: usize,
    began: Instant,
    /// Open connections, oldest first. Closed ones are removed lazily. The lock is held only briefly.
    open: Mutex<VecDeque<Weak<Connection>>>,
    count: Arc<AtomicU32>,
}

/// An open connection.
pub struct Connection {
    began: Instant,
    /// The number of requests whose responses are not fully sent.
    active: AtomicU32,
    requests: AtomicU32,
    /// The time at which the last request finished, in milliseconds since `began`.
    last: AtomicU64,
    /// Notified when the connection is evicted in favour of a new one.
    evicted: Notify,
    count: Arc<AtomicU32>,
}

impl Connections {
    /// Raises the process's open file limit as far as possible, and derives the connection limit from it.
    pub fn for_process() -> Self {
        let files = getrlimit(Resource::Nofile);
        let wanted = files.maximum.unwrap_or(MOST).min(MOST + RESERVED_FILES);
        let mut allowed = files.current.unwrap_or(wanted);
        if allowed < wanted
            && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: files.maximum }).is_ok()
        {
            allowed = wanted;
        }
        Self::with_limit(allowed.saturating_sub(RESERVED_FILES).clamp(FEWEST, MOST) as usize)
    }

    /// Allows `limit` connections at the same time.
    pub fn with_limit(limit: usize) -> Self {
        Self { limit, began: Instant::now(), open: Mutex::default(), count: Arc::default() }
    }

    /// Registers a new connection. At the limit, the returned flag is true and an idle connection is evicted. If none
    /// is idle, returns `None`, and the new connection must be refused.
    pub fn open(&self) -> (Option<Arc<Connection>>, bool) {
        let mut open = self.open.lock();
        let is_full = self.count.load(Ordering::Relaxed) as usize >= self.limit;
        if is_full && !evict(&mut open) {
            return (None, true);
        }
        // Remove up to two closed connections for each new one, so that they cannot pile up.
        for _ in 0..2 {
            if open.front().is_some_and(|oldest| oldest.strong_count() == 0) {
                open.pop_front();
            }
        }
        if open.len() > 2 * self.limit {
            open.retain(|connection| connection.strong_count() > 0);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        let connection = Arc::new(Connection {
            began: self.began,
            active: AtomicU32::new(0),
            requests: AtomicU32::new(0),
            last: AtomicU64::new(self.began.elapsed().as_millis() as u64),
            evicted: Notify::new(),
            count: self.count.clone(),
        });
        open.push_back(Arc::downgrade(&connection));
        (Some(connection), is_full)
    }
}

/// The number of files that this process may have open.
pub fn max_open_files() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(MOST)
}

/// Closes the oldest idle connection. Returns false if none was found.
fn evict(open: &mut VecDeque<Weak<Connection>>) -> bool {
    for _ in 0..open.len().min(MOST_TRIED) {
        let Some(oldest) = open.pop_front() else { return false };
        let Some(connection) = oldest.upgrade() else { continue };
        if connection.active.load(Ordering::Acquire) == 0 {
            connection.evicted.notify_one();
            return true;
        }
        // Busy connections move to the end of the queue.
        open.push_back(oldest);
    }
    false
}

impl Connection {
    /// Registers a request, which ends when the returned value is dropped.
    pub fn request(self: &Arc<Self>) -> Active {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.active.fetch_add(1, Ordering::AcqRel);
        Active(self.clone())
    }

    /// Whether the connection has had any request.
    pub fn is_used(&self) -> bool {
        self.requests.load(Ordering::Relaxed) > 0
    }

    /// Waits until the connection was idle for too long or is evicted. The limit is `unused` before the first request,
    /// and `used` after it.
    pub async fn idle(&self, unused: Duration, used: Duration) {
        let wait = async {
            loop {
                let timeout = if self.is_used() { used } else { unused };
                let last = self.began + Duration::from_millis(self.last.load(Ordering::Relaxed));
                let is_active = self.active.load(Ordering::Acquire) > 0;
                let ends = if is_active { Instant::now() + timeout } else { last + timeout };
                if !is_active && Instant::now() >= ends {
                    return;
                }
                tokio::time::sleep_until(ends.into()).await;
            }
        };
        tokio::select! {
            () = wait => (),
            () = self.evicted.notified() => (),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Makes the kernel close a connection whose client disappeared without closing it, or does not read what it gets.
///
/// # Errors
/// `setsockopt` failed.
pub fn close_if_silent(stream: impl AsFd) -> rustix::io::Result<()> {
    enable_keepalive(&stream)?;
    sockopt::set_tcp_user_timeout(&stream, PEER_TIMEOUT.as_millis() as u32)
}

/// Makes the kernel close a connection after 3 s in which the other host has acknowledged nothing, for links that must recover
/// quickly. Retransmissions back off, so an old connection would stay silent for long after a partition.
///
/// The peer's kernel responds, so a busy process does not set it off, unless it leaves its receive buffer full.
///
/// # Errors
/// `setsockopt` failed.
pub fn close_if_host_is_lost(stream: impl AsFd) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, Duration::from_secs(1))?;
    sockopt::set_tcp_keepintvl(&stream, Duration::from_secs(1))?;
    sockopt::set_tcp_user_timeout(&stream, 3000)
}

/// Makes the kernel close an idle connection within a minute if the other host has disappeared or rebooted.
///
/// Unlike with [`close_if_silent`], the peer may stop reading for any time, as a command may with its standard input.
///
/// # Errors
/// `setsockopt` failed.
pub fn enable_keepalive(stream: impl AsFd) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, PROBE_AFTER)?;
    sockopt::set_tcp_keepintvl(&stream, Duration::from_secs(10))?;
    sockopt::set_tcp_keepcnt(&stream, 3)
}

/// A guard for an in-flight request. The connection counts as busy until the guard is dropped.
pub struct Active(Arc<Connection>);

impl Drop for Active {
    fn drop(&mut self) {
        let now = self.0.began.elapsed().as_millis() as u64;
        self.0.last.store(now, Ordering::Relaxed);
        self.0.active.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A body that keeps a value alive, such as a response body with its [`Active`] request.
pub struct BodyWith<B, T> {
    body: B,
    _value: T,
}

impl<B, T> BodyWith<B, T> {
    pub fn new(body: B, value: T) -> Self {
        Self { body, _value: value }
    }
}

impl<B: http_body::Body + Unpin, T: Unpin> http_body::Body for BodyWith<B, T> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.get_mut().body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(20);
    const LONG: Duration = Duration::from_hours(1);

    #[tokio::test]
    async fn at_the_limit_the_oldest_idle_connection_is_closed() {
        let connections = Connections::with_limit(2);
        let (first, second) =
            (connections.open().0.expect("capacity"), connections.open().0.expect("capacity"));
        let busy = first.request();
        let (third, is_full) = connections.open();
        assert!(third.is_some() && is_full);
        // The first connection is busy, so the second one was closed.
        second.idle(LONG, LONG).await;
        drop(second);
        let active = third.as_ref().expect("capacity").request();
        assert!(connections.open().0.is_none(), "all are busy");
        drop(active);
        drop(busy);
        assert!(connections.open().0.is_some());
        // A connection that was told to close is counted until it is dropped.
        drop((first, third));
        assert_eq!(connections.count.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn closed_connections_use_no_memory() {
        let connections = Connections::with_limit(100);
        for _ in 0..10_000 {
            drop(connections.open());
        }
        assert!(connections.open.lock().len() <= 201);
        assert_eq!(connections.count.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn only_a_connection_without_requests_is_idle() {
        let connections = Connections::with_limit(10);
        let connection = connections.open().0.expect("capacity");
        connection.idle(SHORT, LONG).await;
        let active = connection.request();
        let idle = connection.idle(SHORT, SHORT);
        tokio::pin!(idle);
        assert!(tokio::time::timeout(4 * SHORT, &mut idle).await.is_err());
        drop(active);
        idle.await;
    }

    #[test]
    fn thousands_of_busy_connections_do_not_hide_an_idle_one() {
        let connections = Connections::with_limit(4096);
        let _busy: Vec<_> = (0..4095).map(|_| connections.open().0.expect("capacity").request()).collect();
        let _idle = connections.open();
        assert!(connections.open().0.is_some());
    }
}
