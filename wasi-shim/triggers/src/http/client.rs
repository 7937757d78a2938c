//! The sources of a container's requests.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{
            AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

use naru_wasm_engine::{RequestEvent, RequestObserver};
use tokio::sync::Notify;

use crate::lifecycle::Lifecycle;

const CLOSED: usize = 1 << (usize::BITS - 1);

/// The sender of a request.
#[derive(Default)]
pub struct Caller {
    pub address: Option<SocketAddr>,
    /// Notified of the caller's requests.
    pub observer: Option<RequestObserver>,
    /// Whether the caller is a guest. The callee then gets a task of its own, or else guests could choose the depth of the
    /// host's stack.
    pub is_guest: bool,
}

/// Counts the clients of a container.
#[derive(Default)]
pub struct Clients {
    /// The number of clients, plus [`CLOSED`] if no more are accepted.
    count: AtomicUsize,
    became_idle: Notify,
}

/// A connection, or a caller in this process. A stopping container waits until all clients are dropped, and thus for the
/// guests that serve their requests.
///
/// Requests hold their client and not the container, because a reference count that all threads change is slower than
/// one per connection.
pub struct Client {
    pub container: Arc<Lifecycle>,
    pub caller: Caller,
    all: Arc<Clients>,
}

/// A request in flight.
pub struct InFlight(pub Arc<Client>);

impl Clients {
    /// `None` if the container has exited.
    pub fn add(self: &Arc<Self>, container: &Arc<Lifecycle>, caller: Caller) -> Option<Arc<Client>> {
        let before = self.count.fetch_add(1, SeqCst);
        let client = Arc::new(Client { container: container.clone(), caller, all: self.clone() });
        (before & CLOSED == 0 && !container.killed.is_cancelled()).then_some(client)
    }

    pub fn are_several(&self) -> bool {
        self.count.load(Relaxed) > 1
    }

    /// Waits until there are no clients, and accepts none from then on.
    pub async fn close_when_idle(&self) {
        let mut became_idle = std::pin::pin!(self.became_idle.notified());
        loop {
            became_idle.as_mut().enable();
            match self.count.compare_exchange(0, CLOSED, SeqCst, SeqCst) {
                Err(clients) if clients & CLOSED == 0 => {}
                _ => return,
            }
            became_idle.as_mut().await;
            became_idle.set(self.became_idle.notified());
        }
    }
}

impl Client {
    /// Reports a request event to the pod's network and to the caller's observer.
    pub fn observe(&self, event: RequestEvent) {
        self.container.context.network.observe(event);
        if let Some(observer) = &self.caller.observer {
            observer(event);
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if self.all.count.fetch_sub(1, SeqCst) == 1 {
            self.all.became_idle.notify_waiters();
        }
    }
}

impl InFlight {
    pub fn new(client: Arc<Client>) -> Self {
        client.observe(RequestEvent::Began);
        Self(client)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.observe(RequestEvent::Ended);
    }
}
