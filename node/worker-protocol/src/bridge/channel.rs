//! One socket of a bridge.
//!
//! A request and its response are two messages with the same ID. Each is a head, then data, then an end. Its receiver
//! grants credit for more data, or tells the sender to stop. A frame is the ID (64 bits), a [`Kind`] (8), the length of the
//! payload (32), and the payload, in little endian.
//!
//! **Invariant:** whatever the other end sends or fails to read, a message holds at most its head, [`WINDOW`] and
//! [`MAX_TRAILERS`] here, and the socket [`MAX_OUTPUT`]. A message that nobody reads holds up no other.

use std::{
    future::{pending, poll_fn},
    io, mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use ahash::AHashMap;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use naru_wasi_shim::{HttpBody, NetworkError};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        UnixStream,
        unix::{ReadHalf, WriteHalf},
    },
    sync::{Notify, Semaphore, SemaphorePermit},
    task::{coop::consume_budget, yield_now},
};

use super::{broken, head};

/// The longest head, in bytes.
pub const MAX_HEAD: usize = 512 << 10;
/// The longest trailers, in bytes. A body with longer ones is cut off.
pub const MAX_TRAILERS: usize = 32 << 10;
/// The bytes of one body that are sent ahead of its reader.
pub const WINDOW: usize = 64 << 10;
/// The bytes of heads and bodies that wait for the socket. Further senders wait their turn.
const SPACE: usize = 256 << 10;
/// The most bytes that wait for the socket, with the frames that cannot wait for space. An honest peer leaves far fewer.
const MAX_OUTPUT: usize = 4 << 20;
/// The first size of the buffer for reading, and the size to which it grows under load, in bytes.
const READ_BUFFER: (usize, usize) = (4 << 10, 128 << 10);
/// The time for writing the last frames of a finished channel.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);
const HEADER: usize = 13;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Head,
    /// The head of a message without a body.
    LastHead,
    Data,
    LastData,
    Trailers,
    /// The sender has cut the message off.
    Abort,
    /// The receiver has read the number of bytes in the payload (32 bits).
    Credit,
    /// The receiver reads no more.
    Stop,
}

/// The state that a socket's task shares with the messages on it.
pub struct Channel {
    /// `None` at the client's end, which accepts no requests.
    max_requests: Option<usize>,
    /// Locked for one frame, or for those of one read. No [`Receiver`] or [`Sender`] may be dropped meanwhile.
    state: Mutex<ChannelState>,
    /// A permit for each free byte of [`SPACE`]. It is closed with the channel.
    space: Semaphore,
    has_output: Notify,
    finished: Notify,
}

#[derive(Default)]
struct ChannelState {
    output: Vec<u8>,
    /// The permits of `space` that `output` holds.
    output_permits: usize,
    inbound: AHashMap<u64, Inbound>,
    /// A message is removed as soon as it has ended or is stopped.
    outbound: AHashMap<u64, Outbound>,
    last_id: u64,
    is_finished: bool,
}

#[derive(Default)]
struct Inbound {
    has_begun: bool,
    /// That of a response, until it is read.
    head: Option<Bytes>,
    /// Copied from the frames, so that a small one keeps no large buffer alive.
    data: Vec<u8>,
    end: Option<End>,
    waker: Option<Waker>,
}

enum End {
    Complete,
    Trailers(Bytes),
    CutOff(&'static str),
}

struct Outbound {
    window: usize,
    waker: Option<Waker>,
}

/// A request at the server's end.
pub struct Accepted {
    pub head: Bytes,
    pub body: Option<Receiver>,
    pub response: Sender,
}

/// A message from the other end. Dropping it stops the sender.
pub struct Receiver {
    channel: Arc<Channel>,
    id: u64,
    /// The bytes that the body has left, if its head names a length.
    pub length: Option<u64>,
    /// The bytes that were read since the last credit.
    uncredited: usize,
    /// Whether the channel has forgotten the message.
    is_done: bool,
}

/// A message to the other end. Dropping it before its end cuts it off.
pub struct Sender {
    channel: Arc<Channel>,
    id: u64,
    is_done: bool,
}

impl Channel {
    pub fn of_client() -> Arc<Self> {
        Self::new(None)
    }

    /// A client that has more than `max_requests` in flight is disconnected.
    pub fn of_server(max_requests: usize) -> Arc<Self> {
        let channel = Self::new(Some(max_requests));
        // The greeting for which the client waits. No message has this ID.
        channel.push(&mut channel.state.lock(), 0, Kind::Stop, &[]);
        channel
    }

    fn new(max_requests: Option<usize>) -> Arc<Self> {
        Arc::new(Self {
            max_requests,
            state: Mutex::default(),
            space: Semaphore::new(SPACE),
            has_output: Notify::new(),
            finished: Notify::new(),
        })
    }

    pub fn is_closed(&self) -> bool {
        self.space.is_closed()
    }

    /// Closes the socket after the frames that wait for it.
    pub fn finish(&self) {
        self.state.lock().is_finished = true;
        self.has_output.notify_one();
        self.finished.notify_one();
    }

    /// Reads and writes the socket until either end closes it. Nothing is read while `accept` runs. When this future ends or is
    /// dropped, all unfinished messages are cut off.
    pub async fn run<F: Future<Output = ()>>(
        self: Arc<Self>,
        mut socket: UnixStream,
        accept: impl FnMut(Accepted) -> F,
    ) {
        let _closed = CloseOnDrop(&self);
        let (input, output) = socket.split();
        let flush_timeout = async {
            self.finished.notified().await;
            tokio::time::sleep(FLUSH_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = self.write(output) => {}
            result = self.read(input, accept) => {
                if let Err(error) = result {
                    tracing::debug!(%error, "a bridge between the runtime and a worker is closed");
                }
            }
            () = flush_timeout => {}
        }
    }

    async fn write(&self, mut socket: WriteHalf<'_>) {
        let mut batch = Vec::new();
        loop {
            self.has_output.notified().await;
            if self.max_requests.is_none() {
                // The other connections that are ready add their requests first.
                yield_now().await;
            }
            let (permits, is_finished) = {
                let mut state = self.state.lock();
                mem::swap(&mut state.output, &mut batch);
                (mem::take(&mut state.output_permits), state.is_finished)
            };
            if socket.write_all(&batch).await.is_err() {
                // The other end may have sent complete messages before it closed.
                return pending().await;
            }
            if is_finished {
                return;
            }
            batch.clear();
            self.space.add_permits(permits);
        }
    }

    async fn read<F: Future<Output = ()>>(
        self: &Arc<Self>,
        mut socket: ReadHalf<'_>,
        mut accept: impl FnMut(Accepted) -> F,
    ) -> io::Result<()> {
        let (mut buffer, mut requests) = (Vec::with_capacity(READ_BUFFER.0), Vec::new());
        while socket.read_buf(&mut buffer).await? > 0 {
            let was_full = buffer.len() == buffer.capacity();
            let used = self.receive(&buffer, &mut requests).map_err(io::Error::other)?;
            buffer.drain(..used);
            for request in requests.drain(..) {
                accept(request).await;
            }
            if was_full {
                if used == 0 || buffer.capacity() < READ_BUFFER.1 {
                    buffer.reserve_exact(2 * buffer.capacity() - buffer.len());
                }
                // A flood of short frames must not keep this thread from its other tasks.
                yield_now().await;
            }
        }
        Ok(())
    }

    /// Handles the complete frames at the start of `input`, and returns their length.
    ///
    /// # Errors
    /// The rule that the other end has broken.
    pub fn receive(
        self: &Arc<Self>,
        input: &[u8],
        requests: &mut Vec<Accepted>,
    ) -> Result<usize, &'static str> {
        // Tasks are woken after all frames, so that a response's body is there with its head.
        let mut woken = Vec::new();
        let mut receive_all = || {
            let (mut state, mut rest) = (self.state.lock(), input);
            if state.output.len() > MAX_OUTPUT {
                return Err("the other end does not read");
            }
            while let Some((id, kind, payload)) = parse_frame(rest)? {
                rest = &rest[HEADER + payload.len()..];
                match (kind, self.max_requests) {
                    (Kind::Head | Kind::LastHead, Some(max_requests)) => {
                        if id <= state.last_id || state.outbound.len() >= max_requests {
                            return Err("a request has an old ID, or is one too many");
                        }
                        requests.push(self.accept(&mut state, id, payload, kind == Kind::Head));
                    }
                    _ => woken.extend(state.apply(id, kind, payload)?),
                }
            }
            Ok(input.len() - rest.len())
        };
        let used = receive_all();
        woken.into_iter().for_each(Waker::wake);
        used
    }

    fn accept(self: &Arc<Self>, state: &mut ChannelState, id: u64, head: &[u8], has_body: bool) -> Accepted {
        state.last_id = id;
        Accepted {
            head: Bytes::copy_from_slice(head),
            body: has_body.then(|| self.receiver(state, id, true)),
            response: self.sender(state, id),
        }
    }

    /// Waits until a frame with a payload of `length` bytes may be queued. `None` if the channel is closed.
    pub async fn reserve(&self, length: usize) -> Option<SemaphorePermit<'_>> {
        self.space.acquire_many(permits_for(length)).await.ok()
    }

    /// Queues the head of a request. Returns its response, and the way for its body. `None` if the channel is closed.
    pub fn open(
        self: &Arc<Self>,
        space: SemaphorePermit<'_>,
        head: &[u8],
        has_body: bool,
    ) -> Option<(Receiver, Option<Sender>)> {
        let state = &mut *self.state.lock();
        if self.is_closed() {
            return None;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.hold(space);
        self.push(state, id, if has_body { Kind::Head } else { Kind::LastHead }, head);
        Some((self.receiver(state, id, false), has_body.then(|| self.sender(state, id))))
    }

    fn receiver(self: &Arc<Self>, state: &mut ChannelState, id: u64, has_begun: bool) -> Receiver {
        state.inbound.insert(id, Inbound { has_begun, ..Inbound::default() });
        Receiver { channel: self.clone(), id, length: None, uncredited: 0, is_done: false }
    }

    fn sender(self: &Arc<Self>, state: &mut ChannelState, id: u64) -> Sender {
        state.outbound.insert(id, Outbound { window: WINDOW, waker: None });
        Sender { channel: self.clone(), id, is_done: false }
    }

    fn push(&self, state: &mut ChannelState, id: u64, kind: Kind, payload: &[u8]) {
        if state.output.is_empty() {
            self.has_output.notify_one();
        }
        put_frame(&mut state.output, id, kind, payload);
    }

    /// Cuts off a message to the other end, unless it has ended.
    fn abort(&self, state: &mut ChannelState, id: u64) {
        if let Some(outbound) = state.outbound.remove(&id) {
            self.push(state, id, Kind::Abort, &[]);
            outbound.waker.into_iter().for_each(Waker::wake);
        }
    }
}

struct CloseOnDrop<'a>(&'a Channel);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.space.close();
        let ChannelState { output, inbound, outbound, .. } = &mut *self.0.state.lock();
        *output = Vec::new();
        let receivers = inbound.values_mut().filter_map(|inbound| {
            inbound.end.get_or_insert(End::CutOff("the connection has closed"));
            inbound.waker.take()
        });
        receivers.chain(outbound.drain().filter_map(|(_, outbound)| outbound.waker)).for_each(Waker::wake);
    }
}

impl ChannelState {
    /// Keeps permits until the output is written.
    fn hold(&mut self, space: SemaphorePermit<'_>) {
        self.output_permits += space.num_permits();
        space.forget();
    }

    /// Applies a frame to its message, and returns the task that waits for it. Frames for forgotten messages are ignored.
    fn apply(&mut self, id: u64, kind: Kind, payload: &[u8]) -> Result<Option<Waker>, &'static str> {
        match kind {
            Kind::Stop => Ok(self.outbound.remove(&id).and_then(|outbound| outbound.waker)),
            Kind::Credit => {
                let credit = u32::from_le_bytes(payload.try_into().map_err(|_| "a credit is no number")?);
                Ok(self.outbound.get_mut(&id).and_then(|outbound| {
                    outbound.window = outbound.window.saturating_add(credit as usize).min(WINDOW);
                    outbound.waker.take()
                }))
            }
            _ => self.inbound.get_mut(&id).map_or(Ok(None), |inbound| inbound.apply(kind, payload)),
        }
    }
}

impl Inbound {
    fn apply(&mut self, kind: Kind, payload: &[u8]) -> Result<Option<Waker>, &'static str> {
        match kind {
            _ if self.end.is_some() => return Err("a message goes on after its end"),
            Kind::Abort => self.end = Some(End::CutOff("its sender has given up")),
            Kind::Head | Kind::LastHead if !self.has_begun => {
                (self.has_begun, self.head) = (true, Some(Bytes::copy_from_slice(payload)));
            }
            Kind::Data | Kind::LastData if self.has_begun && self.data.len() + payload.len() <= WINDOW => {
                self.data.extend_from_slice(payload);
            }
            Kind::Trailers if self.has_begun && payload.len() <= MAX_TRAILERS => {
                self.end = Some(End::Trailers(Bytes::copy_from_slice(payload)));
            }
            _ => return Err("a frame is out of order, or beyond its window"),
        }
        if matches!(kind, Kind::LastHead | Kind::LastData) {
            self.end = Some(End::Complete);
        }
        Ok(self.waker.take())
    }

    fn is_read_to_its_end(&self) -> bool {
        self.data.is_empty() && matches!(self.end, Some(End::Complete))
    }
}

impl Receiver {
    /// Waits for the head of a response.
    pub fn poll_head(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, NetworkError>> {
        let state = &mut *self.channel.state.lock();
        let inbound = state.inbound.get_mut(&self.id).expect("only its receiver removes a message");
        if let Some(head) = inbound.head.take() {
            if inbound.is_read_to_its_end() {
                state.inbound.remove(&self.id);
                self.is_done = true;
            }
            return Poll::Ready(Ok(head));
        }
        if let Some(End::CutOff(reason)) = inbound.end {
            return Poll::Ready(Err(broken(reason)));
        }
        inbound.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Whether the body is known to fail after the data that has arrived.
    pub fn is_cut_off(&self) -> bool {
        let is_cut_off = |inbound: &Inbound| matches!(inbound.end, Some(End::CutOff(_)));
        !self.is_done && self.channel.state.lock().inbound.get(&self.id).is_some_and(is_cut_off)
    }

    /// The data that has arrived, or else the message's end.
    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<u8>, End>> {
        let state = &mut *self.channel.state.lock();
        let inbound = state.inbound.get_mut(&self.id).expect("only its receiver removes a message");
        let data = mem::take(&mut inbound.data);
        if inbound.end.is_none() {
            if data.is_empty() {
                inbound.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            self.uncredited += data.len();
            if self.uncredited >= WINDOW / 4 {
                let credit = mem::take(&mut self.uncredited) as u32;
                self.channel.push(state, self.id, Kind::Credit, &credit.to_le_bytes());
            }
        } else if data.is_empty() || inbound.is_read_to_its_end() {
            self.is_done = true;
            let end = state.inbound.remove(&self.id).and_then(|inbound| inbound.end);
            if let Some(end) = end.filter(|_| data.is_empty()) {
                return Poll::Ready(Err(end));
            }
        }
        Poll::Ready(Ok(data))
    }
}

impl Body for Receiver {
    type Data = Bytes;
    type Error = NetworkError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NetworkError>>> {
        let cut_off = |reason| Some(Err(NetworkError::Other(format!("the body was cut off: {reason}"))));
        let next = if self.is_done { Err(End::Complete) } else { std::task::ready!(self.poll_data(context)) };
        Poll::Ready(match next {
            Ok(data) if self.length.is_some_and(|left| left < data.len() as u64) => {
                cut_off("it is longer than its head says")
            }
            Ok(data) => {
                self.length = self.length.map(|left| left - data.len() as u64);
                Some(Ok(Frame::data(data.into())))
            }
            Err(End::CutOff(reason)) => cut_off(reason),
            Err(_) if self.length.take_if(|left| *left > 0).is_some() => {
                cut_off("it is shorter than its head says")
            }
            Err(End::Trailers(fields)) => Some(head::decode_fields(&fields).map(Frame::trailers)),
            Err(End::Complete) => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.is_done && self.length.is_none_or(|left| left == 0)
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map(SizeHint::with_exact).unwrap_or_default()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        let state = &mut *self.channel.state.lock();
        let Some(inbound) = state.inbound.remove(&self.id) else { return };
        if inbound.end.is_none() {
            self.channel.push(state, self.id, Kind::Stop, &[]);
        }
        // A caller that gives up before the response takes its request with it. An upload may outlast an early response.
        if !inbound.has_begun || inbound.head.is_some() {
            self.channel.abort(state, self.id);
        }
    }
}

impl Sender {
    /// Completes when the other end reads no more, or the channel is closed.
    pub async fn stopped(&self) {
        poll_fn(|context| self.poll_outbound(context, |_| None::<()>)).await;
    }

    /// Waits until `take` returns a value. `None` if the message is stopped.
    fn poll_outbound<T>(
        &self,
        context: &mut Context<'_>,
        take: impl FnOnce(&mut Outbound) -> Option<T>,
    ) -> Poll<Option<T>> {
        let mut state = self.channel.state.lock();
        let Some(outbound) = state.outbound.get_mut(&self.id) else { return Poll::Ready(None) };
        let taken = take(outbound);
        if taken.is_some() {
            return Poll::Ready(taken);
        }
        outbound.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Queues a frame. `None` if the message is stopped.
    pub async fn send(&mut self, kind: Kind, payload: &[u8]) -> Option<()> {
        let space = match self.channel.space.try_acquire_many(permits_for(payload.len())) {
            Ok(space) => space,
            // Boxed, so that all other requests stay small.
            Err(_) => Box::pin(self.wait_for_space(payload.len())).await?,
        };
        let state = &mut *self.channel.state.lock();
        state.outbound.get(&self.id)?;
        state.hold(space);
        self.channel.push(state, self.id, kind, payload);
        if !matches!(kind, Kind::Head | Kind::Data) {
            state.outbound.remove(&self.id);
            self.is_done = true;
        }
        Some(())
    }

    async fn wait_for_space(&self, length: usize) -> Option<SemaphorePermit<'_>> {
        tokio::select! {
            space = self.channel.reserve(length) => space,
            () = self.stopped() => None,
        }
    }

    /// Sends a body. `None` if it fails, or the message is stopped.
    pub async fn send_body(&mut self, mut body: HttpBody) -> Option<()> {
        while !self.is_done {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                () = self.stopped() => return None,
            };
            match frame.transpose().ok()?.map(Frame::into_data) {
                Some(Ok(data)) => self.send_data(&data, body.is_end_stream()).await?,
                Some(Err(frame)) => {
                    let trailers = head::encode_fields(Vec::new(), frame.trailers_ref()?);
                    (trailers.len() <= MAX_TRAILERS).then_some(())?;
                    self.send(Kind::Trailers, &trailers).await?;
                }
                None => self.send(Kind::LastData, &[]).await?,
            }
            consume_budget().await;
        }
        Some(())
    }

    async fn send_data(&mut self, mut data: &[u8], is_last: bool) -> Option<()> {
        loop {
            let take = |outbound: &mut Outbound| {
                let length = data.len().min(outbound.window);
                outbound.window -= length;
                (length > 0 || data.is_empty()).then_some(length)
            };
            let (chunk, rest) = data.split_at(poll_fn(|context| self.poll_outbound(context, take)).await?);
            self.send(if is_last && rest.is_empty() { Kind::LastData } else { Kind::Data }, chunk).await?;
            if rest.is_empty() {
                return Some(());
            }
            data = rest;
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if !self.is_done {
            self.channel.abort(&mut self.channel.state.lock(), self.id);
        }
    }
}

/// A frame that is longer than [`SPACE`] takes all of it.
fn permits_for(length: usize) -> u32 {
    (HEADER + length).min(SPACE) as u32
}

pub fn put_frame(output: &mut Vec<u8>, id: u64, kind: Kind, payload: &[u8]) {
    output.reserve(HEADER + payload.len());
    output.extend_from_slice(&id.to_le_bytes());
    output.push(kind as u8);
    output.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    output.extend_from_slice(payload);
}

/// The ID, the kind and the payload.
type ParsedFrame<'a> = (u64, Kind, &'a [u8]);

/// The frame at the start of `input`. `None` if it is incomplete.
fn parse_frame(input: &[u8]) -> Result<Option<ParsedFrame<'_>>, &'static str> {
    use Kind::*;
    let Some(([id @ .., kind, a, b, c, d], rest)) = input.split_first_chunk::<HEADER>() else {
        return Ok(None);
    };
    let kinds = [Head, LastHead, Data, LastData, Trailers, Abort, Credit, Stop];
    let kind = *kinds.get(usize::from(*kind)).ok_or("a frame is of an unknown kind")?;
    let length = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
    if length > MAX_HEAD {
        return Err("a frame is too long");
    }
    Ok(rest.get(..length).map(|payload| (u64::from_le_bytes(*id), kind, payload)))
}
