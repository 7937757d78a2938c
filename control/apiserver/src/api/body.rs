//! Request bodies, which are read within limits, and the forms of response bodies.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::Stream;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::{
    body_piece::{Parts, Piece},
    html_links::HtmlPage,
    request_memory::RequestCharge,
};
use naru_model::ApiError;

/// Largest request body, in bytes.
pub const MAX_BODY_BYTES: usize = 3 << 20;

/// The body of a response.
pub enum Body {
    Full(Option<Bytes>),
    /// Produced while the client reads.
    Stream(Pin<Box<dyn Stream<Item = Bytes> + Send>>),
    /// Like `Stream`, but an error breaks off the response, so that the client does not take it for complete.
    Fallible(Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>),
    /// Like `Stream`, for buffers that are already in memory.
    Parts(Box<dyn Iterator<Item = Parts> + Send>),
    /// Forwarded from another server; it may end prematurely.
    Passed(Incoming),
    /// Like `Passed`, with rewritten links.
    Page(Box<HtmlPage>),
}

impl Body {
    pub fn stream(stream: impl Stream<Item = Bytes> + Send + 'static) -> Self {
        Self::Stream(Box::pin(stream))
    }

    /// Drops `guard` when the body has been sent, if it is sent in chunks.
    pub fn with_guard(self, guard: impl Send + 'static) -> Self {
        match self {
            Self::Stream(stream) => Self::stream(GuardedStream { stream, _guard: guard }),
            other => other,
        }
    }
}

struct GuardedStream<G> {
    stream: Pin<Box<dyn Stream<Item = Bytes> + Send>>,
    _guard: G,
}

// Sound without pinning: the stream is pinned in its own box.
impl<G> Unpin for GuardedStream<G> {}

impl<G> Stream for GuardedStream<G> {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.get_mut().stream.as_mut().poll_next(context)
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::Full(Some(bytes))
    }
}

impl http_body::Body for Body {
    type Data = Piece;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Piece>, io::Error>>> {
        let next = match self.get_mut() {
            Self::Full(bytes) => bytes.take().map(Piece::Whole),
            Self::Stream(stream) => ready!(stream.as_mut().poll_next(context)).map(Piece::Whole),
            Self::Fallible(stream) => {
                ready!(stream.as_mut().poll_next(context)).transpose()?.map(Piece::Whole)
            }
            Self::Parts(parts) => parts.next().map(Piece::Parts),
            Self::Page(page) => {
                ready!(page.poll_chunk(context)).transpose().map_err(io::Error::other)?.map(Piece::Whole)
            }
            Self::Passed(body) => {
                let next = ready!(Pin::new(body).poll_frame(context));
                return Poll::Ready(
                    next.map(|frame| Ok(frame.map_err(io::Error::other)?.map_data(Piece::Whole))),
                );
            }
        };
        Poll::Ready(next.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(bytes) => bytes.is_none(),
            Self::Stream(_) | Self::Fallible(_) | Self::Parts(_) | Self::Page(_) => false,
            Self::Passed(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => size_of(bytes.as_ref()),
            Self::Stream(_) | Self::Fallible(_) | Self::Parts(_) | Self::Page(_) => SizeHint::default(),
            Self::Passed(body) => body.size_hint(),
        }
    }
}

fn size_of(bytes: Option<&Bytes>) -> SizeHint {
    SizeHint::with_exact(bytes.map_or(0, Bytes::len) as u64)
}

/// When a body is rejected as too large, up to this many more bytes are read and dropped, within a timeout. If the
/// connection were closed while the client still sends, it would never see the error.
const MAX_DRAINED_BYTES: usize = 32 << 20;
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeouts between two chunks of a body, and for the whole body.
const GAP_DEADLINE: Duration = Duration::from_secs(15);
const BODY_DEADLINE: Duration = Duration::from_mins(1);

/// A request body that has not been read yet. If it is dropped, the rest is read and thrown away, within limits: a
/// client whose stream is reset while it still sends may ignore the response.
pub struct UnreadBody(Option<Incoming>);

impl UnreadBody {
    fn take(mut self) -> Option<Incoming> {
        self.0.take()
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Incoming::is_end_stream)
    }
}

impl From<Incoming> for UnreadBody {
    fn from(body: Incoming) -> Self {
        Self(Some(body))
    }
}

impl Drop for UnreadBody {
    fn drop(&mut self) {
        if let Some(mut body) = self.0.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // Nothing waits for this task, and it ends within the timeout.
            runtime.spawn(async move {
                let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain(&mut body, MAX_BODY_BYTES)).await;
            });
        }
    }
}

/// A request body, unread or complete.
pub enum Payload {
    Unread(UnreadBody),
    /// The bytes, unless they have been taken.
    Complete(Option<Bytes>),
}

impl Payload {
    /// Reads the whole body. Refuses one that is too large or comes too slowly, and keeps no more than the
    /// limit in memory.
    pub async fn read(self) -> Result<Bytes, ApiError> {
        match self {
            Self::Unread(body) => match body.take() {
                Some(body) => read(body, None).await,
                None => Ok(Bytes::new()),
            },
            Self::Complete(bytes) => Ok(bytes.unwrap_or_default()),
        }
    }

    /// Reads the whole body into memory, if that has not happened yet.
    ///
    /// # Errors
    /// The errors of [`Self::read`], and 429 if there is no memory for the body.
    pub async fn gather(&mut self, charge: &mut RequestCharge) -> Result<(), ApiError> {
        if self.is_complete() {
            return charge.cover(self.len());
        }
        if let Self::Unread(body) = std::mem::replace(self, Self::Complete(None))
            && let Some(body) = body.take()
        {
            *self = Self::Complete(Some(read(body, Some(charge)).await?));
        }
        Ok(())
    }

    /// Number of bytes that have been read.
    pub fn len(&self) -> usize {
        match self {
            Self::Unread(_) => 0,
            Self::Complete(bytes) => bytes.as_ref().map_or(0, Bytes::len),
        }
    }

    /// Whether the whole body has been read, or is empty.
    pub fn is_complete(&self) -> bool {
        match self {
            Self::Unread(body) => body.is_end_stream(),
            Self::Complete(..) => true,
        }
    }
}

impl http_body::Body for Payload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.get_mut() {
            Self::Unread(UnreadBody(Some(body))) => Pin::new(body).poll_frame(context),
            Self::Unread(UnreadBody(None)) => Poll::Ready(None),
            Self::Complete(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Unread(body) => body.is_end_stream(),
            Self::Complete(bytes) => bytes.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Unread(body) => body.0.as_ref().map_or(size_of(None), Incoming::size_hint),
            Self::Complete(bytes) => size_of(bytes.as_ref()),
        }
    }
}

/// Reads a body, and adds its size to `charge` if that is given.
async fn read(mut body: Incoming, charge: Option<&mut RequestCharge>) -> Result<Bytes, ApiError> {
    let read = tokio::time::timeout(BODY_DEADLINE, read_within_limit(&mut body, charge)).await;
    match read.unwrap_or_else(|_| Err(too_slow(BODY_DEADLINE))) {
        Err(error @ (ApiError::TooLarge { .. } | ApiError::TooManyRequests { .. })) => {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain(&mut body, MAX_DRAINED_BYTES)).await;
            Err(error)
        }
        result => result,
    }
}

fn too_slow(deadline: Duration) -> ApiError {
    ApiError::BadRequest(format!(
        "cannot read the body: it did not come within {} seconds",
        deadline.as_secs()
    ))
}

/// The next chunk of a body; `None` at its end.
async fn next_frame(
    body: &mut (impl http_body::Body<Data = Bytes, Error = hyper::Error> + Unpin),
) -> Result<Option<Frame<Bytes>>, ApiError> {
    let unreadable = |error| ApiError::BadRequest(format!("cannot read the body: {error}"));
    match tokio::time::timeout(GAP_DEADLINE, body.frame()).await {
        Ok(frame) => frame.transpose().map_err(unreadable),
        Err(_) => Err(too_slow(GAP_DEADLINE)),
    }
}

/// Reads a body of any length chunk by chunk. Fails if the client stalls for too long.
pub fn pieces(body: Payload) -> impl Stream<Item = Result<Bytes, ApiError>> + Unpin {
    Box::pin(futures::stream::try_unfold(body, |mut body| async move {
        while let Some(frame) = next_frame(&mut body).await? {
            if let Ok(data) = frame.into_data() {
                return Ok(Some((data, body)));
            }
        }
        Ok(None)
    }))
}

async fn drain(body: &mut Incoming, max_bytes: usize) {
    let mut drained = 0;
    while drained < max_bytes
        && let Some(Ok(frame)) = body.frame().await
    {
        drained += frame.data_ref().map_or(0, Bytes::len);
    }
}

async fn read_within_limit(
    body: &mut Incoming,
    mut charge: Option<&mut RequestCharge>,
) -> Result<Bytes, ApiError> {
    let too_large = || ApiError::TooLarge { limit: MAX_BODY_BYTES };
    if body.size_hint().lower() > MAX_BODY_BYTES as u64 {
        return Err(too_large());
    }
    let mut cover = |len: usize| charge.as_mut().map_or(Ok(()), |charge| charge.cover(len));
    // If bodies were only charged as they arrive, many of them could use up the share before any is complete.
    cover(body.size_hint().lower() as usize)?;
    let mut first: Option<Bytes> = None;
    let mut rest = BytesMut::new();
    while let Some(frame) = next_frame(body).await? {
        let Ok(data) = frame.into_data() else { continue };
        // Most bodies come as one chunk, which does not have to be copied.
        match &first {
            None => first = Some(data),
            Some(head) => {
                if rest.is_empty() {
                    rest.extend_from_slice(head);
                }
                rest.extend_from_slice(&data);
            }
        }
        let len = rest.len().max(first.as_ref().map_or(0, Bytes::len));
        if len > MAX_BODY_BYTES {
            return Err(too_large());
        }
        cover(len)?;
    }
    Ok(if rest.is_empty() { first.unwrap_or_default() } else { rest.freeze() })
}
