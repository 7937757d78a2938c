//! Copies of requests for other backends, whose responses are dropped.
//!
//! **Invariant:** the real request never waits for a copy. A copy that falls behind is aborted.

use std::{
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::request::Parts;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt as _, Empty};
use naru_connections::BodyWith;
use naru_routing::BackendService;
use naru_shares::Share;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::{Body, BoxError, Gateways, resend::Resendable};

/// The maximum number of copies in flight on a node. Further requests are not mirrored.
pub const MAX_COPIES: u64 = 256;
/// The maximum number of copies in flight for one filter, so that a mirror that hangs leaves capacity for others.
const MAX_COPIES_OF_MIRROR: usize = 128;
/// The maximum number of body bytes buffered for a mirror.
const MAX_BACKLOG: usize = 1 << 20;
/// Bytes charged for each queued frame in addition to its data.
const PART_OVERHEAD: usize = 128;
/// The timeout of a mirrored request, counted from when the primary backend has finished with the request body.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// A backend that gets copies of a share of the requests.
#[derive(Debug)]
pub struct Mirror {
    service: BackendService,
    numerator: u64,
    denominator: u64,
    requests: AtomicU64,
    copies: Arc<Semaphore>,
}

/// The body of the primary request. Any unread remainder is handed to the mirror's task.
struct RealBody(Option<(Tee, oneshot::Sender<Tee>)>);

/// Reads a body, and also sends each frame to its copy.
struct Tee {
    body: Body,
    /// `None` when the copy is complete or aborted.
    copy: Option<mpsc::UnboundedSender<CopiedPart>>,
    /// One permit per free byte of the mirror's buffer. Bounds the channel.
    backlog: Arc<Semaphore>,
}

enum CopiedPart {
    Frame(Frame<Bytes>, OwnedSemaphorePermit),
    End,
}

/// The body that the mirror gets.
struct CopiedBody {
    parts: mpsc::UnboundedReceiver<CopiedPart>,
    /// The remaining bytes, if the client declared the body's length.
    left: Option<u64>,
    is_ended: bool,
}

impl Mirror {
    pub fn new(service: BackendService, numerator: u32, denominator: u32) -> Self {
        Self {
            service,
            numerator: u64::from(numerator),
            denominator: u64::from(denominator).max(1),
            requests: AtomicU64::new(0),
            copies: Arc::new(Semaphore::new(MAX_COPIES_OF_MIRROR)),
        }
    }

    /// Sends a copy of the request, if it is sampled. Returns the body for the real request.
    pub fn copy(
        &self,
        gateways: &Gateways,
        share: &Share,
        client: SocketAddr,
        parts: &Parts,
        body: Body,
    ) -> Body {
        if !self.is_next() {
            return body;
        }
        let filter_permit = Arc::clone(&self.copies).try_acquire_owned().ok();
        let Some(permits) = filter_permit.zip(share.try_take(1).ok()).map(Arc::new) else {
            tracing::debug!(service = %self.service.key, "too many mirrored requests are in flight");
            return body;
        };
        let (real, copy, unread) = split(body);
        // A connection may keep sending the body after the response.
        let copy = BodyWith::new(copy, Arc::clone(&permits)).boxed_unsync();
        let request = Resendable::new(parts.clone(), copy);
        let (gateways, service) = (gateways.clone(), self.service.clone());
        tokio::spawn(async move {
            let _permits = permits;
            tokio::select! {
                () = send(&gateways, &service, client, request) => {}
                () = finish(unread) => tracing::debug!(service = %service.key, "a mirror does not respond in time"),
            }
        });
        real
    }

    /// Whether the next request is to be mirrored.
    fn is_next(&self) -> bool {
        let number = self.requests.fetch_add(1, Relaxed) % self.denominator;
        // Spread over the requests, not the first ones of each batch.
        (number * self.numerator) % self.denominator < self.numerator
    }
}

/// Tees a body. Returns the primary request's body, the mirror's copy, and a receiver for any unread remainder.
fn split(body: Body) -> (Body, Body, oneshot::Receiver<Tee>) {
    let (heir, unread) = oneshot::channel();
    if body.is_end_stream() {
        return (body, Empty::new().map_err(|never| match never {}).boxed_unsync(), unread);
    }
    let (sender, parts) = mpsc::unbounded_channel();
    let copy = CopiedBody { parts, left: body.size_hint().exact(), is_ended: false };
    let tee = Tee { body, copy: Some(sender), backlog: Arc::new(Semaphore::new(MAX_BACKLOG)) };
    (RealBody(Some((tee, heir))).boxed_unsync(), copy.boxed_unsync(), unread)
}

async fn send(gateways: &Gateways, service: &BackendService, client: SocketAddr, mut request: Resendable) {
    match gateways.shared.backends.send(service, client, None, &mut request).await {
        // The backend may only get the whole request if its response is read.
        Ok(mut response) => while let Some(Ok(_)) = response.body_mut().frame().await {},
        Err(error) => tracing::debug!(service = %service.key, ?error, "a mirrored request failed"),
    }
}

/// Copies the rest of the body. Returns when the copy times out.
async fn finish(unread: oneshot::Receiver<Tee>) {
    let unread = unread.await;
    let deadline = tokio::time::Instant::now() + COPY_TIMEOUT;
    if let Ok(tee) = unread {
        let _ = tokio::time::timeout_at(deadline, tee.drain()).await;
    }
    tokio::time::sleep_until(deadline).await;
}

impl Tee {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) if self.pass_on(frame).is_some() => {}
            Some(_) => self.copy = None,
            None => {}
        }
        if (frame.is_none() || self.body.is_end_stream())
            && let Some(copy) = self.copy.take()
        {
            let _ = copy.send(CopiedPart::End);
        }
        Poll::Ready(frame)
    }

    /// Queues a frame for the copy. `None` if the copy has finished, or is too far behind.
    fn pass_on(&self, frame: &Frame<Bytes>) -> Option<()> {
        let copy = self.copy.as_ref()?;
        let size = u32::try_from(frame.data_ref().map_or(0, Bytes::len) + PART_OVERHEAD).ok()?;
        let permit = Arc::clone(&self.backlog).try_acquire_many_owned(size).ok()?;
        let frame = match frame.data_ref() {
            // A clone would hold the connection's whole buffer.
            Some(data) => Frame::data(Bytes::copy_from_slice(data)),
            None => Frame::trailers(frame.trailers_ref()?.clone()),
        };
        copy.send(CopiedPart::Frame(frame, permit)).ok()
    }

    /// Reads the rest of the body as fast as the client sends it, because the client's next request may be queued
    /// behind it.
    async fn drain(mut self) {
        while self.copy.is_some() {
            std::future::poll_fn(|context| self.poll_frame(context)).await;
        }
    }
}

impl http_body::Body for RealBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.0.as_mut().map_or(Poll::Ready(None), |(tee, _)| tee.poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|(tee, _)| tee.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map(|(tee, _)| tee.body.size_hint()).unwrap_or_default()
    }
}

impl Drop for RealBody {
    fn drop(&mut self) {
        if let Some((tee, heir)) = self.0.take() {
            let _ = heir.send(tee);
        }
    }
}

impl http_body::Body for CopiedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.is_ended {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(self.parts.poll_recv(context)) {
            Some(CopiedPart::Frame(frame, _permit)) => {
                let size = frame.data_ref().map_or(0, Bytes::len) as u64;
                self.left = self.left.map(|left| left.saturating_sub(size));
                Some(Ok(frame))
            }
            Some(CopiedPart::End) => {
                self.is_ended = true;
                None
            }
            None => Some(Err("the copy was broken off".into())),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.is_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::StreamBody;

    use super::*;

    /// A body with this number of 1,000-byte chunks.
    fn streamed(parts: usize) -> Body {
        let part = |_| Ok::<_, BoxError>(Frame::data(Bytes::from_static(&[0; 1000])));
        StreamBody::new(stream::iter((0..parts).map(part))).boxed_unsync()
    }

    async fn length(body: Body) -> Option<usize> {
        body.collect().await.ok().map(|body| body.to_bytes().len())
    }

    #[tokio::test]
    async fn a_copy_that_falls_behind_is_broken_off_and_delays_nothing() {
        let (real, copy, _) = split(streamed(2000));
        assert_eq!(length(real).await, Some(2_000_000));
        assert_eq!(length(copy).await, None);
    }

    #[tokio::test]
    async fn a_copy_that_keeps_up_has_any_length() {
        let (mut real, mut copy, _) = split(streamed(2000));
        while real.frame().await.is_some() {
            copy.frame().await.unwrap().unwrap();
        }
        assert_eq!(length(copy).await, Some(0));
    }

    #[tokio::test]
    async fn a_copy_is_whole_although_the_real_backend_stops_reading() {
        let (mut real, copy, unread) = split(streamed(3));
        real.frame().await.unwrap().unwrap();
        drop(real);
        unread.await.unwrap().drain().await;
        assert_eq!(length(copy).await, Some(3000));
    }
}
