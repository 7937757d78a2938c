//! The guest's end of a socket: the request body from which it reads the client's messages.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::task::AtomicWaker;
use http::Request;
use http_body::{Body, Frame};
use http_body_util::BodyExt as _;
use naru_wasm_engine::{GuestRun, HttpBody, NetworkError};
use parking_lot::Mutex;
use tokio::time::Sleep;

use super::{budget::BufferCharge, fault::SocketFault, queue::FrameQueue};

/// The unread bytes from which on the client has to wait. The guest also gets its chunks in this size.
const WINDOW: usize = 64 << 10;
/// A guest that reads the body before it responds gets the end after this many waits. With a single timer, a busy instance
/// would lose the sockets whose 101 it is about to deliver.
const EARLY_READ_WAITS: u32 = 10;
const EARLY_READ_WAIT: Duration = Duration::from_millis(100);

/// Joins a socket to its guest. A handshake has it among its request's extensions.
pub struct GuestLink {
    /// Locked only briefly.
    inbound: Mutex<Inbound>,
    guest: AtomicWaker,
    pump: AtomicWaker,
    run: OnceLock<Arc<GuestRun>>,
}

/// The connection's reference to a link. Dropping it ends the guest's request body.
pub(super) struct LinkOwner(pub Arc<GuestLink>);

struct Inbound {
    queue: FrameQueue,
    /// `None` until the handshake is decided.
    is_accepted: Option<bool>,
}

struct InboundBody {
    link: Arc<GuestLink>,
    early_waits: u32,
    timer: Option<Pin<Box<Sleep>>>,
}

impl LinkOwner {
    pub fn new(charge: BufferCharge) -> Self {
        let inbound = Mutex::new(Inbound { queue: FrameQueue::new(charge), is_accepted: None });
        let (guest, pump, run) = Default::default();
        Self(Arc::new(GuestLink { inbound, guest, pump, run }))
    }
}

impl Drop for LinkOwner {
    fn drop(&mut self) {
        if self.0.decide(false) {
            self.0.send(|queue| queue.close(Some(SocketFault::Lost.close_frame())));
        }
    }
}

impl GuestLink {
    /// `None` unless the request is a valid handshake.
    pub fn of<B>(request: &Request<B>) -> Option<&Arc<Self>> {
        request.extensions().get()
    }

    /// If the request is a handshake, gives it the socket's body, for the instance that is about to take it.
    pub fn attach(request: &mut Request<HttpBody>, run: &Arc<GuestRun>) {
        if let Some(link) = Self::of(request).cloned() {
            link.run.get_or_init(|| run.clone());
            *request.body_mut() = link.into_body();
        }
    }

    pub(super) fn into_body(self: Arc<Self>) -> HttpBody {
        InboundBody { link: self, early_waits: 0, timer: None }.boxed_unsync()
    }

    /// Decides the handshake unless that has been done, and returns whether it is accepted.
    pub fn decide(&self, accepts: bool) -> bool {
        let is_accepted = *self.inbound.lock().is_accepted.get_or_insert(accepts);
        self.guest.wake();
        is_accepted
    }

    /// Adds to the frames that wait for the guest.
    pub(super) fn send<T>(&self, add: impl FnOnce(&mut FrameQueue) -> T) -> T {
        let result = add(&mut self.inbound.lock().queue);
        self.guest.wake();
        result
    }

    pub(super) fn is_full(&self) -> bool {
        self.inbound.lock().queue.remaining() >= WINDOW
    }

    /// Whether the guest gets no more frames.
    pub(super) fn is_closed(&self) -> bool {
        self.inbound.lock().queue.is_closed()
    }

    pub(super) fn poll_capacity(&self, context: &Context<'_>) -> Poll<()> {
        self.pump.register(context.waker());
        if self.is_full() { Poll::Pending } else { Poll::Ready(()) }
    }

    pub(super) fn restart_cpu_limit(&self) {
        if let Some(run) = self.run.get() {
            run.restart_cpu_limit();
        }
    }
}

impl Body for InboundBody {
    type Data = Bytes;
    type Error = NetworkError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NetworkError>>> {
        let Self { link, early_waits, timer } = self.get_mut();
        link.guest.register(context.waker());
        let mut inbound = link.inbound.lock();
        while inbound.is_accepted.is_none() && *early_waits < EARLY_READ_WAITS {
            ready!(
                timer
                    .get_or_insert_with(|| Box::pin(tokio::time::sleep(EARLY_READ_WAIT)))
                    .as_mut()
                    .poll(context)
            );
            (*timer, *early_waits) = (None, *early_waits + 1);
        }
        *timer = None;
        if !*inbound.is_accepted.get_or_insert(false) {
            return Poll::Ready(None);
        }
        let queue = &mut inbound.queue;
        let Some(unread) = queue.peek() else {
            return if queue.is_closed() { Poll::Ready(None) } else { Poll::Pending };
        };
        // A copy, since a slice would keep the whole message in memory after its charge has ended.
        let chunk = Bytes::copy_from_slice(&unread[..unread.len().min(WINDOW)]);
        if queue.remaining() >= WINDOW {
            link.pump.wake();
        }
        queue.advance(chunk.len());
        // Here and not on arrival, or else a client could keep a guest in an endless loop alive.
        link.restart_cpu_limit();
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }
}

impl Drop for InboundBody {
    fn drop(&mut self) {
        self.link.inbound.lock().queue.abandon();
        self.link.pump.wake();
    }
}
