//! Requests of gateways and guests that can go to another endpoint as long as their bodies are unread.

use std::{
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, request::Parts};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt as _, combinators::UnsyncBoxBody};
use hyper_util::client::legacy::connect::{CaptureConnection, capture_connection};
use naru_network::Progress;
use parking_lot::Mutex;
use tokio::time::Sleep;

use super::{Body, BoxError};

/// The longest time between two chunks of a body at a gateway.
pub const BODY_TIMEOUT: Duration = Duration::from_mins(5);

/// A request that may need several attempts. `E` is the error of its body.
pub struct Resendable<E = BoxError> {
    pub parts: Parts,
    /// `None` if the body is known to be empty.
    body: Option<Untouched<E>>,
    /// The longest time between two chunks of the body.
    chunk_timeout: Option<Duration>,
    error: fn(&'static str) -> E,
}

/// Records whether one attempt has reached a connection. Until then, the request cannot have begun.
#[derive(Default)]
pub struct Delivery {
    is_sent: AtomicBool,
    connection: OnceLock<CaptureConnection>,
}

/// A body until an attempt reads from it. The lock is held briefly.
type Untouched<E> = Arc<Mutex<Option<UnsyncBoxBody<Bytes, E>>>>;

struct AttemptBody<E> {
    untouched: Untouched<E>,
    /// The body, which this attempt owns from its first read on.
    own: Option<UnsyncBoxBody<Bytes, E>>,
    has_frames: bool,
    chunk_timeout: Option<Duration>,
    /// The timer for the next chunk. `None` while not waiting.
    timer: Option<Pin<Box<Sleep>>>,
    error: fn(&'static str) -> E,
}

impl Resendable {
    /// The request of a gateway's client.
    pub fn new(parts: Parts, body: Body) -> Self {
        let request = Self::with_errors(Request::from_parts(parts, body), |text| text.into());
        Self { chunk_timeout: Some(BODY_TIMEOUT), ..request }
    }
}

impl<E: 'static> Resendable<E> {
    /// A request whose body may pause for any time. `error` makes an error of the body from a text.
    pub fn with_errors(request: Request<UnsyncBoxBody<Bytes, E>>, error: fn(&'static str) -> E) -> Self {
        let (parts, body) = request.into_parts();
        let body = (!body.is_end_stream()).then(|| Arc::new(Mutex::new(Some(body))));
        Self { parts, body, chunk_timeout: None, error }
    }

    /// Whether the body is unread or empty.
    pub fn is_whole(&self) -> bool {
        self.body.as_ref().is_none_or(|body| body.lock().is_some())
    }

    /// Whether the body is known to be empty.
    pub fn is_empty(&self) -> bool {
        self.body.as_ref().is_none_or(|body| body.lock().as_ref().is_some_and(|body| body.is_end_stream()))
    }

    pub fn progress(&self, delivery: &Delivery) -> Progress {
        if !self.is_whole() {
            Progress::Committed
        } else if !delivery.is_sent() {
            Progress::Unsent
        } else if self.parts.method.is_safe() {
            Progress::Repeatable
        } else {
            Progress::Committed
        }
    }

    /// The request for one attempt.
    pub fn copy(&self) -> Request<UnsyncBoxBody<Bytes, E>> {
        let body = self.body.clone().map(|untouched| AttemptBody {
            untouched,
            own: None,
            has_frames: false,
            chunk_timeout: self.chunk_timeout,
            timer: None,
            error: self.error,
        });
        Request::from_parts(self.parts.clone(), body.map(|body| body.boxed_unsync()).unwrap_or_default())
    }
}

impl Delivery {
    pub fn set_sent(&self, is_sent: bool) {
        self.is_sent.store(is_sent, Relaxed);
    }

    /// Counts the request as sent as soon as a pooled HTTP client has a connection for it.
    pub fn follow<B>(&self, request: &mut Request<B>) {
        self.connection.get_or_init(|| capture_connection(request));
    }

    fn is_sent(&self) -> bool {
        self.is_sent.load(Relaxed)
            || self.connection.get().is_some_and(|connection| connection.connection_metadata().is_some())
    }
}

impl<E> http_body::Body for AttemptBody<E> {
    type Data = Bytes;
    type Error = E;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, E>>> {
        let Self { untouched, own, has_frames, chunk_timeout, timer, error } = self.get_mut();
        if own.is_none() {
            let mut untouched = untouched.lock();
            if untouched.as_ref().is_some_and(|body| body.is_end_stream()) {
                return Poll::Ready(None);
            }
            *own = untouched.take();
        }
        let Some(own) = own else { return Poll::Ready(Some(Err(error("the body went elsewhere")))) };
        if let Poll::Ready(frame) = Pin::new(own).poll_frame(context) {
            *timer = None;
            *has_frames |= frame.is_some();
            if !*has_frames {
                // Many guests open a body for every request, and write nothing.
                *untouched.lock() = Some(UnsyncBoxBody::default());
            }
            return Poll::Ready(frame);
        }
        let Some(timeout) = *chunk_timeout else { return Poll::Pending };
        let timer = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        ready!(timer.as_mut().poll(context));
        Poll::Ready(Some(Err(error("the client sends nothing for too long"))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.own {
            Some(own) => own.is_end_stream(),
            // A body that went elsewhere must fail, and not look empty.
            None => self.untouched.lock().as_ref().is_some_and(|body| body.is_end_stream()),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.own {
            Some(own) => own.size_hint(),
            None => self.untouched.lock().as_ref().map(|body| body.size_hint()).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;

    use super::*;

    /// The progress before a request is sent, after that, and after its body is read.
    async fn progress(method: &str, chunks: &'static [&'static str]) -> [Progress; 3] {
        let frames = chunks.iter().copied().map(|chunk| Ok::<_, BoxError>(Frame::data(Bytes::from(chunk))));
        let body = StreamBody::new(futures::stream::iter(frames.collect::<Vec<_>>())).boxed_unsync();
        let (parts, body) = Request::builder().method(method).body(body).unwrap().into_parts();
        let (request, delivery) = (Resendable::new(parts, body), Delivery::default());
        let (copy, before) = (request.copy(), request.progress(&delivery));
        delivery.set_sent(true);
        let sent = request.progress(&delivery);
        assert_eq!(copy.into_body().collect().await.unwrap().to_bytes(), chunks.concat());
        [before, sent, request.progress(&delivery)]
    }

    #[tokio::test]
    async fn only_a_safe_request_with_all_of_its_body_is_repeatable() {
        use Progress::*;
        assert_eq!(progress("GET", &[]).await, [Unsent, Repeatable, Repeatable]);
        assert_eq!(progress("GET", &["query"]).await, [Unsent, Repeatable, Committed]);
        assert_eq!(progress("DELETE", &[]).await, [Unsent, Committed, Committed]);
    }
}
