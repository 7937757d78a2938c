//! A socket as a part of its container: its records, and its end when the container stops.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use naru_records::{CloseCause, WebSocketEvent};
use naru_wasm_engine::{ContainerContext, HttpBody};
use tokio_util::sync::CancellationToken;

use super::{
    budget::{BufferBudget, SOCKET_BYTES},
    fault::SocketFault,
    link::LinkOwner,
    pump::{Closing, Pump},
};
use crate::http::connections::Connections;

/// The longest time between the closing of two sockets of a stopping container. Their clients all reconnect.
const CLOSE_INTERVAL: Duration = Duration::from_millis(20);

/// The WebSockets of one container.
pub struct Sockets {
    pub(super) context: Arc<ContainerContext>,
    pub(super) budget: Arc<BufferBudget>,
    open: AtomicU32,
    /// The number of sockets that have been told to close.
    drained: AtomicU32,
}

/// A socket whose 101 is on its way to the client.
pub struct Socket {
    pub(super) upgrade: OnUpgrade,
    pub(super) link: LinkOwner,
    pub(super) path: Box<str>,
    /// The route's limit for the client's messages, in bytes.
    pub(super) max_message: Option<usize>,
    pub(super) response: HttpBody,
}

impl Sockets {
    pub fn new(context: &Arc<ContainerContext>) -> Arc<Self> {
        let (open, drained) = Default::default();
        let budget = BufferBudget::new(context.memory.clone());
        let sockets = Arc::new(Self { context: context.clone(), budget, open, drained });
        context.websockets.get_or_init(|| Arc::<Self>::downgrade(&sockets));
        sockets
    }

    /// Serves a socket until it has closed. `closing` is the token of its connection.
    pub async fn serve(&self, socket: Socket, connections: &Connections, closing: &CancellationToken) {
        let Socket { upgrade, link, path, max_message, response } = socket;
        let Ok(stream) = upgrade.await else { return };
        let mut pump = Pump::new(TokioIo::new(stream), response, link.0.clone(), &self.budget, max_message);
        let held = self.context.memory.hold(SOCKET_BYTES);
        self.open.fetch_add(1, Relaxed);
        self.record(WebSocketEvent::Opened);
        // A token of its own, since each poll locks it.
        let mut killed = pin!(self.context.killed.child_token().cancelled_owned());
        let event: Closing = match held {
            None => SocketFault::OutOfMemory.into(),
            Some(_) => tokio::select! {
                biased;
                () = &mut killed => SocketFault::Stopping.into(),
                () = self.turn_to_close(connections, closing) => SocketFault::Stopping.into(),
                event = pump.serve() => event,
            },
        };
        self.open.fetch_sub(1, Relaxed);
        self.report(&path, &event);
        // The socket of a killed container is polled once, which mostly sends its close frame.
        tokio::select! {
            biased;
            () = Box::pin(pump.close(event)) => {}
            () = killed => {}
        }
    }

    /// Spreads the sockets over the first half of the grace period, after other nodes have learnt of the stop.
    async fn turn_to_close(&self, connections: &Connections, closing: &CancellationToken) {
        closing.cancelled().await;
        let open = self.open.load(Relaxed).max(1);
        let interval = CLOSE_INTERVAL.min(connections.grace() / 2 / open);
        let position = self.drained.fetch_add(1, Relaxed) % open;
        tokio::time::sleep(connections.idle_time() + interval * position).await;
    }

    fn report(&self, path: &str, event: &Closing) {
        let cause = match event {
            Closing::Client(_) => CloseCause::Client,
            Closing::Guest(_) => CloseCause::Handler,
            Closing::Host(fault) => {
                if !fault.is_routine() {
                    let code = fault.close_frame().code;
                    self.context.log_line(&format!("WebSocket {path} is closed with {code}: {fault}"));
                }
                fault.cause()
            }
        };
        self.record(WebSocketEvent::Closed(cause));
    }

    fn record(&self, event: WebSocketEvent) {
        if let Some(sink) = self.context.host.records() {
            sink.record_websocket(event);
        }
    }
}
