//! A request's body while it arrives. The host reads its beginning ahead, and measures how long the guest waits for the rest.

use std::{
    mem,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use naru_records::{Recording, is_grpc};
use naru_wasm_engine::{HttpBody, NetworkError};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// The bytes of a body that are received without an instance.
const READ_AHEAD: usize = 64 << 10;
/// The minimum rate of an upload whose slot is needed, in bytes per second.
const MIN_RATE: u32 = 1024;
/// An upload is slow once it is this far behind [`MIN_RATE`].
pub const MAX_LAG: Duration = Duration::from_secs(5);

/// The right of unfinished uploads to one instance.
pub struct UploadSlot {
    /// Whether a guest has begun to handle an upload. All slots of a container share this flag, so its reference count is the
    /// number of slots, plus one. `None` once the slot is free.
    has_guest_run: Mutex<Option<Arc<AtomicBool>>>,
    freed: Arc<Notify>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadError {
    Incomplete,
    TooSlow,
    TooMany,
}

pub struct Upload {
    declared_length: Option<u64>,
    /// False for a GET, for which many guests open a body that they close a little later.
    pub(super) may_be_duplex: bool,
    head_bytes: usize,
    /// Locked for one poll of the client's body.
    state: Mutex<UploadState>,
    failed: Notify,
}

#[derive(Default)]
struct UploadState {
    /// `None` after the body's end or failure.
    source: Option<HttpBody>,
    /// Copied from the frames, so that small ones keep no large buffers alive.
    ahead: Vec<u8>,
    trailers: Option<Frame<Bytes>>,
    error: Option<UploadError>,
    slot: Option<Arc<UploadSlot>>,
    /// Whether pauses are normal: the request is gRPC, or its response has begun.
    is_stream: bool,
    /// Set while the guest waits for data.
    stall: Option<(Instant, Waker)>,
    /// How far the client was behind [`MIN_RATE`] at its last frame.
    lag: Duration,
}

/// The guest's end of an [`Upload`].
struct UploadBody(Arc<Upload>);

/// Tells the record of a request that ends without a response if its client was to blame. It would count as hung otherwise.
struct ClientFaultGuard<'a> {
    upload: &'a Upload,
    record: Option<&'a Recording>,
}

impl UploadSlot {
    pub(super) fn new(has_guest_run: Arc<AtomicBool>, freed: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self { has_guest_run: Mutex::new(Some(has_guest_run)), freed })
    }

    /// Frees the slot of an instance that has finished. A body that its guest has passed on continues without one.
    pub fn vacate(&self) {
        self.record_guest();
        self.free();
    }

    fn free(&self) {
        *self.has_guest_run.lock() = None;
        self.freed.notify_waiters();
    }

    fn record_guest(&self) {
        if let Some(has_guest_run) = &*self.has_guest_run.lock() {
            has_guest_run.store(true, Relaxed);
        }
    }
}

impl Drop for UploadSlot {
    fn drop(&mut self) {
        self.free();
    }
}

impl UploadError {
    /// The statuses are client errors, so that a visitor cannot make an application look as if it failed.
    pub fn for_client(self) -> (StatusCode, &'static str) {
        match self {
            Self::Incomplete => (StatusCode::BAD_REQUEST, "the request's body is invalid or incomplete"),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "the request's body arrives too slowly"),
            Self::TooMany => (StatusCode::TOO_MANY_REQUESTS, "too many uploads are in progress"),
        }
    }
}

impl Upload {
    /// Takes over the request's body.
    pub fn begin(request: &mut Request<HttpBody>) -> Arc<Self> {
        let source = mem::take(request.body_mut());
        let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
        let target_bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
        let declared_length = source.size_hint().exact();
        let is_stream = is_grpc(request.headers());
        let upload = Arc::new(Self {
            declared_length,
            may_be_duplex: declared_length.is_none() && !request.method().is_safe(),
            head_bytes: target_bytes + fields.sum::<usize>(),
            state: Mutex::new(UploadState { source: Some(source), is_stream, ..UploadState::default() }),
            failed: Notify::new(),
        });
        *request.body_mut() = UploadBody(upload.clone()).boxed_unsync();
        upload
    }

    /// Waits for the guest's response, unless the body fails first.
    pub async fn supervise<T>(
        &self,
        record: Option<&Recording>,
        response: impl Future<Output = T>,
    ) -> Result<T, UploadError> {
        // Pinned first, so that the body outlives the guard.
        let response = pin!(response);
        let mut guard = ClientFaultGuard { upload: self, record };
        let response = tokio::select! {
            biased;
            () = self.failed.notified() => None,
            response = response => Some(response),
        };
        let mut state = self.state.lock();
        if let Some(error) = state.error {
            return Err(error);
        }
        guard.record = None;
        state.is_stream = true;
        state.record_guest();
        Ok(response.expect("a failure sets the error"))
    }

    pub fn slot(&self) -> Option<Arc<UploadSlot>> {
        self.state.lock().slot.clone().filter(|slot| slot.has_guest_run.lock().is_some())
    }

    pub fn set_slot(&self, slot: Arc<UploadSlot>) {
        let mut state = self.state.lock();
        state.slot = state.source.is_some().then_some(slot);
    }

    /// Gives up the slot of an instance that has returned the request, if any.
    pub fn release_slot(&self) {
        self.state.lock().slot = None;
    }

    /// Whether all of the body must arrive before the request gets an instance.
    pub(super) fn is_small(&self) -> bool {
        self.declared_length.is_some_and(|length| length <= READ_AHEAD as u64)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.state.lock().source.is_none()
    }

    pub(super) fn is_stream(&self) -> bool {
        self.state.lock().is_stream
    }

    pub(super) fn is_slow(&self) -> bool {
        let state = self.state.lock();
        state.stall.as_ref().is_some_and(|(since, _)| state.lag + since.elapsed() >= MAX_LAG)
    }

    /// The host's memory for the head and the buffer.
    pub(super) fn held_bytes(&self) -> u64 {
        (self.head_bytes + self.state.lock().ahead.capacity()) as u64
    }

    /// Reads until the body ends, or the buffer has more than [`READ_AHEAD`].
    pub(super) fn poll_read_ahead(&self, context: &mut Context<'_>) -> Poll<Result<(), UploadError>> {
        let mut state = self.state.lock();
        // A guest that waits for the body must remain the task that is woken.
        while state.source.is_some() && state.stall.is_none() && state.ahead.len() <= READ_AHEAD {
            match ready!(self.poll_source(&mut state, context)).map(Frame::into_data) {
                Some(Ok(data)) => state.ahead.extend_from_slice(&data),
                Some(Err(trailers)) => state.trailers = Some(trailers),
                None => {}
            }
        }
        Poll::Ready(state.error.map_or(Ok(()), Err))
    }

    /// Fails the request, unless its body has ended.
    pub(super) fn abort(&self, error: UploadError) {
        self.fail(&mut self.state.lock(), error);
    }

    fn fail(&self, state: &mut UploadState, error: UploadError) {
        if state.source.is_none() {
            return;
        }
        let old = mem::replace(state, UploadState { error: Some(error), ..UploadState::default() });
        self.failed.notify_one();
        if let Some((_, guest)) = old.stall {
            guest.wake();
        }
    }

    /// `None` after the body's end or failure.
    fn poll_source(&self, state: &mut UploadState, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        let Some(source) = &mut state.source else { return Poll::Ready(None) };
        let Ok(frame) = ready!(Pin::new(&mut *source).poll_frame(context)).transpose() else {
            self.fail(state, UploadError::Incomplete);
            return Poll::Ready(None);
        };
        if frame.as_ref().is_none_or(Frame::is_trailers) || source.is_end_stream() {
            (state.source, state.slot) = (None, None);
        }
        Poll::Ready(frame)
    }
}

impl Drop for ClientFaultGuard<'_> {
    fn drop(&mut self) {
        let Some(record) = self.record else { return };
        let state = self.upload.state.lock();
        let is_unadmitted = state.source.is_some() && state.slot.is_none();
        if is_unadmitted || state.stall.is_some() || state.error.is_some() {
            record.lose_upload();
        }
    }
}

impl UploadState {
    fn record_guest(&self) {
        if let Some(slot) = &self.slot {
            slot.record_guest();
        }
    }
}

impl Body for UploadBody {
    type Data = Bytes;
    type Error = NetworkError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NetworkError>>> {
        let mut state = self.0.state.lock();
        state.record_guest();
        if !state.ahead.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut state.ahead).into()))));
        }
        let stalled_since = state.stall.take().map(|(since, _)| since);
        let Poll::Ready(frame) = self.0.poll_source(&mut state, context) else {
            state.stall = Some((stalled_since.unwrap_or_else(Instant::now), context.waker().clone()));
            return Poll::Pending;
        };
        let bytes = frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len);
        let lag = state.lag + stalled_since.map(|since| since.elapsed()).unwrap_or_default();
        state.lag = lag.min(MAX_LAG).saturating_sub(Duration::from_secs(bytes as u64) / MIN_RATE);
        Poll::Ready(match state.error {
            Some(error) => Some(Err(NetworkError::Other(error.for_client().1.into()))),
            None => frame.or_else(|| state.trailers.take()).map(Ok),
        })
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.state.lock();
        state.source.is_none() && state.ahead.is_empty() && state.trailers.is_none() && state.error.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.0.state.lock();
        let left = state.source.as_ref().map_or(Some(0), |source| source.size_hint().exact());
        let left = left.filter(|_| self.0.declared_length.is_some() && state.error.is_none());
        left.map(|left| SizeHint::with_exact(left + state.ahead.len() as u64)).unwrap_or_default()
    }
}

impl Drop for UploadBody {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        *state = UploadState { error: state.error, ..UploadState::default() };
    }
}
