//! Timeouts for a backend's response, body included.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::Response;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::{
    sync::Notify,
    time::{Instant, Sleep},
};

use super::{Body, BoxError};

/// The timeouts of one request or attempt.
pub struct TimeLimits {
    /// The deadline for the end of the response.
    deadline: Option<Instant>,
    /// The idle timeout: the longest time in which the backend neither reads a chunk of the request nor sends one of
    /// the response.
    idle_timeout: Option<Duration>,
    /// Notified of each chunk of the request.
    upload: Option<Arc<Notify>>,
}

/// The body of a request, which reports its progress.
struct Upload {
    body: Body,
    progress: Arc<Notify>,
}

/// A response body that fails when it times out.
struct TimedBody {
    body: Body,
    limits: TimeLimits,
    /// The timer for the next chunk. `None` while not waiting, so that a slow client does not count as an idle backend.
    timer: Option<Pin<Box<Sleep>>>,
}

impl TimeLimits {
    /// Starts the timeouts. `None` if neither is set.
    pub fn from_now(total: Option<Duration>, idle_timeout: Option<Duration>) -> Option<Self> {
        let deadline = total.map(|total| Instant::now() + total);
        (deadline.is_some() || idle_timeout.is_some()).then_some(Self {
            deadline,
            idle_timeout,
            upload: None,
        })
    }

    /// Makes each chunk of the request body reset the idle timer, so that a long upload does not time out.
    pub fn watch_upload(&mut self, body: Body) -> Body {
        if self.idle_timeout.is_none() || body.is_end_stream() {
            return body;
        }
        Upload { body, progress: Arc::clone(self.upload.insert(Arc::default())) }.boxed_unsync()
    }

    /// Waits for the response head. `None` on timeout.
    pub fn wait<T>(&self, response: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
        // Boxed, so that requests without limits need no memory for this future.
        Box::pin(async move {
            tokio::select! {
                biased;
                response = response => Some(response),
                () = self.expired() => None,
            }
        })
    }

    pub fn limit_body(self, response: Response<Body>) -> Response<Body> {
        if response.body().is_end_stream() {
            return response;
        }
        response.map(|body| TimedBody { body, limits: self, timer: None }.boxed_unsync())
    }

    async fn expired(&self) {
        let Some(upload) = &self.upload else { return tokio::time::sleep_until(self.end_of_wait()).await };
        while tokio::time::timeout_at(self.end_of_wait(), upload.notified()).await.is_ok() {}
    }

    /// The deadline of a wait that begins now.
    fn end_of_wait(&self) -> Instant {
        let ends = self
            .idle_timeout
            .map(|idle_timeout| Instant::now() + idle_timeout)
            .into_iter()
            .chain(self.deadline);
        ends.min().expect("there is a limit")
    }
}

impl http_body::Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.progress.notify_one();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl http_body::Body for TimedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { body, limits, timer } = &mut *self;
        if limits.deadline.is_none_or(|deadline| Instant::now() < deadline) {
            if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
                *timer = None;
                return Poll::Ready(frame);
            }
            let timer = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(limits.end_of_wait())));
            ready!(timer.as_mut().poll(context));
        }
        Poll::Ready(Some(Err("the backend does not end its response in time".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
