//! Moves messages between a client's connection and a guest's two bodies, and closes the socket.
//!
//! If the guest has opened the socket, its server takes the place of the client, and its request body that of the response.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc6455#section-7>

use std::{
    future::poll_fn,
    mem::{self, MaybeUninit},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::Body as _;
use naru_wasm_engine::HttpBody;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    time::{Instant, timeout, timeout_at},
};
use tokio_tungstenite::tungstenite::{
    Message,
    protocol::{
        CloseFrame, Role,
        frame::{
            Frame,
            coding::{Data, OpCode},
        },
    },
};

use super::{
    budget::{BufferBudget, StallTimer},
    decoder::Decoder,
    fault::SocketFault,
    link::GuestLink,
    queue::FrameQueue,
};

/// The bytes that may wait for a client behind the current message. JavaScript's `send` cannot wait.
const MAX_BACKLOG: usize = 4 << 20;
const READ_BYTES: usize = 16 << 10;
/// The steps after which a busy socket lets other tasks run.
const STEPS_PER_POLL: usize = 32;
/// The silence after which the client gets a ping, and after which it then counts as lost.
const SILENCE: Duration = Duration::from_secs(30);
/// The time in which the guest may reply to the client's close frame.
const GUEST_REPLY: Duration = Duration::from_secs(1);
/// The time in which the client must reply to a close frame, and in which it must then disconnect.
const CLIENT_REPLY: Duration = Duration::from_secs(5);

/// The side that begins to close a socket.
#[derive(Debug, PartialEq, Eq)]
pub enum Closing {
    Client(Option<CloseFrame>),
    Guest(Option<CloseFrame>),
    Host(SocketFault),
}

pub struct Pump<S> {
    stream: S,
    /// Whether the guest has opened the socket.
    is_outgoing: bool,
    /// `None` after its end. Polling it runs a WASI 0.2 guest.
    response: Option<HttpBody>,
    link: Arc<GuestLink>,
    /// With `None`, further input is read and discarded. The same holds for the guest.
    from_client: Option<Decoder>,
    from_guest: Option<Decoder>,
    outbound: FrameQueue,
    budget: Arc<BufferBudget>,
    read_stall: StallTimer,
    write_stall: StallTimer,
    /// The client's last sign of life.
    heard_at: Instant,
    is_write_blocked: bool,
    has_input_ended: bool,
}

/// Ready if there was progress.
type Step = Poll<Result<(), Closing>>;

impl From<SocketFault> for Closing {
    fn from(fault: SocketFault) -> Self {
        Self::Host(fault)
    }
}

impl Closing {
    fn into_frame(self) -> Option<CloseFrame> {
        match self {
            Self::Client(frame) | Self::Guest(frame) => frame,
            Self::Host(fault) => Some(fault.close_frame()),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Pump<S> {
    pub fn new(
        stream: S,
        response: HttpBody,
        link: Arc<GuestLink>,
        budget: &Arc<BufferBudget>,
        max_message: Option<usize>,
    ) -> Self {
        Self {
            stream,
            is_outgoing: false,
            response: Some(response),
            link,
            from_client: Some(Decoder::new(Role::Server, budget.charge(), max_message)),
            from_guest: Some(Decoder::new(Role::Client, budget.charge(), None)),
            outbound: FrameQueue::new(budget.charge()),
            budget: budget.clone(),
            read_stall: StallTimer::default(),
            write_stall: StallTimer::default(),
            heard_at: Instant::now(),
            is_write_blocked: false,
            has_input_ended: false,
        }
    }

    /// A pump for a socket that the guest has opened.
    pub fn outgoing(stream: S, request: HttpBody, link: Arc<GuestLink>, budget: &Arc<BufferBudget>) -> Self {
        Self {
            is_outgoing: true,
            from_client: Some(Decoder::new(Role::Client, budget.charge(), None)),
            outbound: FrameQueue::masked(budget.charge()),
            ..Self::new(stream, request, link, budget, None)
        }
    }

    /// Serves the open socket. Cancelling this loses nothing.
    pub async fn serve(&mut self) -> Closing {
        let mut pinged_at: Option<Instant> = None;
        loop {
            let since = pinged_at.unwrap_or(self.heard_at);
            if let Ok(closing) = timeout_at(since + SILENCE, self.transfer()).await {
                return closing;
            }
            if self.heard_at > since {
                pinged_at = None;
                continue;
            }
            // The pong may wait behind messages that the guest has not read. A ping then still finds a broken connection.
            if pinged_at.replace(Instant::now()).is_some() && !self.link.is_full() {
                return self.lose();
            }
            if let Err(closing) = self.send(Frame::ping(Bytes::new())) {
                return closing;
            }
        }
    }

    /// Completes the closing handshake on both sides.
    pub async fn close(&mut self, closing: Closing) {
        let mut own_frame = None;
        let frame = match closing {
            Closing::Client(frame) => {
                self.close_inbound(frame.clone());
                match timeout(GUEST_REPLY, self.transfer()).await {
                    Ok(Closing::Host(SocketFault::HandlerEnded)) | Err(_) => frame,
                    Ok(reply) => reply.into_frame(),
                }
            }
            Closing::Guest(frame) => frame,
            Closing::Host(fault) => {
                own_frame = Some(fault.close_frame());
                // A stopping container still takes the messages that are on their way.
                if fault != SocketFault::Stopping {
                    self.close_inbound(own_frame.clone());
                }
                own_frame.clone()
            }
        };
        self.from_guest = None;
        self.outbound.close(frame);
        // The close frame waits behind the messages for as long as the client reads.
        let mut before = usize::MAX;
        while self.outbound.remaining() < before {
            before = self.outbound.remaining();
            self.wait(SILENCE, own_frame.as_ref(), |pump| pump.outbound.remaining() == 0).await;
        }
        self.wait(CLIENT_REPLY, own_frame.as_ref(), |pump| pump.from_client.is_none()).await;
        if own_frame.is_some() {
            self.close_inbound(own_frame);
        }
        self.disconnect().await;
    }

    /// Ends the connection, with no further frame.
    pub async fn disconnect(&mut self) {
        self.from_guest = None;
        self.close_inbound(Some(SocketFault::Lost.close_frame()));
        let _ = self.stream.shutdown().await;
        // With unread input, the kernel would reset the connection, and the client might miss the close frame.
        self.wait(CLIENT_REPLY, None, |pump| pump.has_input_ended && pump.response.is_none()).await;
    }

    /// Transfers until `is_done`, or for `limit`. The guest gets `own_frame` in place of the client's reply.
    async fn wait(&mut self, limit: Duration, own_frame: Option<&CloseFrame>, is_done: fn(&Self) -> bool) {
        let done = poll_fn(|context| {
            while let Poll::Ready(reply) = self.poll_transfer(context) {
                self.close_inbound(own_frame.cloned().or_else(|| reply.into_frame()));
            }
            if is_done(self) { Poll::Ready(()) } else { Poll::Pending }
        });
        let _ = timeout(limit, done).await;
    }

    async fn transfer(&mut self) -> Closing {
        poll_fn(|context| self.poll_transfer(context)).await
    }

    fn poll_transfer(&mut self, context: &mut Context<'_>) -> Poll<Closing> {
        for _ in 0..STEPS_PER_POLL {
            let mut has_progress = false;
            for step in [Self::poll_client, Self::poll_guest, Self::poll_write, Self::poll_stall] {
                match step(self, context) {
                    Poll::Ready(Ok(())) => has_progress = true,
                    Poll::Ready(Err(closing)) => return Poll::Ready(closing),
                    Poll::Pending => {}
                }
            }
            if !has_progress {
                return Poll::Pending;
            }
        }
        // Unlike an immediate wake-up, tokio's own yield lets the event loop look for I/O first.
        let _ = std::pin::pin!(tokio::task::yield_now()).poll(context);
        Poll::Pending
    }

    /// Handles one frame of the client, or reads more.
    fn poll_client(&mut self, context: &mut Context<'_>) -> Step {
        let Some(decoder) = &mut self.from_client else { return self.poll_read(context) };
        ready!(self.link.poll_capacity(context));
        let Some(frame) = decoder.next_frame()? else { return self.poll_read(context) };
        self.heard_at = Instant::now();
        match decoder.decode(frame)? {
            Some(Message::Close(frame)) => return Poll::Ready(Err(Closing::Client(frame))),
            Some(Message::Ping(payload)) => self.send(Frame::pong(payload))?,
            message => {
                if let Some(frame) = message.and_then(data_frame) {
                    self.read_stall = StallTimer::default();
                    self.link.send(|queue| queue.push(frame))?;
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Step {
        if self.has_input_ended {
            return Poll::Pending;
        }
        let mut buffer = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut buffer);
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
        self.has_input_ended = result.is_err() || buffer.filled().is_empty();
        self.heard_at = Instant::now();
        Poll::Ready(match &mut self.from_client {
            None => Ok(()),
            Some(_) if self.has_input_ended => Err(self.lose()),
            Some(decoder) => decoder.feed(buffer.filled()).map_err(Closing::from),
        })
    }

    /// Handles one frame of the guest, or reads more.
    fn poll_guest(&mut self, context: &mut Context<'_>) -> Step {
        // The guest waits for a slow server, so that it can make its own client wait.
        if self.is_outgoing && self.outbound.remaining() > 0 && !self.link.is_closed() {
            return Poll::Pending;
        }
        if let Some(decoder) = &mut self.from_guest
            && let Some(frame) = decoder.next_frame().map_err(SocketFault::of_handler)?
        {
            let message = decoder.decode(frame).map_err(SocketFault::of_handler)?;
            if let Some(Message::Close(frame)) = message {
                return Poll::Ready(Err(Closing::Guest(frame)));
            }
            let Some(frame) = message.and_then(data_frame) else { return Poll::Ready(Ok(())) };
            self.link.restart_cpu_limit();
            return Poll::Ready(self.send(frame));
        }
        let Some(response) = &mut self.response else { return Poll::Pending };
        let chunk =
            ready!(Pin::new(response).poll_frame(context)).and_then(|frame| frame.ok()?.into_data().ok());
        if chunk.is_none() {
            self.response = None;
        }
        if let Some(decoder) = &mut self.from_guest {
            decoder.feed(&chunk.ok_or(SocketFault::HandlerEnded)?)?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Step {
        let Some(bytes) = self.outbound.peek() else { return Poll::Pending };
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        let was_blocked = mem::replace(&mut self.is_write_blocked, written.is_pending());
        let Ok(written @ 1..) = ready!(written) else { return Poll::Ready(Err(self.lose())) };
        if was_blocked {
            // The client reads, though a ping may still wait behind a large message.
            self.heard_at = Instant::now();
        }
        self.outbound.advance(written);
        Poll::Ready(Ok(()))
    }

    /// Fails if the client holds memory that other sockets need.
    fn poll_stall(&mut self, context: &mut Context<'_>) -> Step {
        if self.write_stall.poll(context, self.outbound.size(), &self.budget).is_ready() {
            self.outbound.abandon();
        } else {
            // A client that has to wait for the guest is not to blame.
            let unread = self.from_client.as_ref().filter(|_| !self.link.is_full()).map_or(0, Decoder::size);
            ready!(self.read_stall.poll(context, unread, &self.budget));
        }
        Poll::Ready(Err(SocketFault::Stalled.into()))
    }

    fn send(&mut self, frame: Frame) -> Result<(), Closing> {
        if self.outbound.backlog() >= MAX_BACKLOG {
            return Err(SocketFault::SlowReader.into());
        }
        Ok(self.outbound.push(frame)?)
    }

    fn close_inbound(&mut self, frame: Option<CloseFrame>) {
        self.from_client = None;
        self.link.send(|queue| queue.close(frame));
    }

    fn lose(&mut self) -> Closing {
        self.has_input_ended = true;
        self.outbound.abandon();
        SocketFault::Lost.into()
    }
}

fn data_frame(message: Message) -> Option<Frame> {
    match message {
        Message::Text(text) => Some(Frame::message(text, OpCode::Data(Data::Text), true)),
        Message::Binary(bytes) => Some(Frame::message(bytes, OpCode::Data(Data::Binary), true)),
        _ => None,
    }
}
