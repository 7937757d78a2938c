//! Requests that can go to another endpoint as long as nobody has read from their bodies.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, request::Parts};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt as _, Empty};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Sleep;

use super::{Body, BoxError};

/// The longest time between two chunks of a body.
pub const BODY_TIMEOUT: Duration = Duration::from_mins(5);

/// A request that may need several attempts. Clones share the body.
#[derive(Clone)]
pub struct Resendable {
    pub parts: Parts,
    body: Untouched,
}

/// An unread request body; `None` if it is empty. The lock is held briefly, and attempts never overlap.
#[derive(Clone)]
struct Untouched(Option<Arc<Mutex<Option<Body>>>>);

struct Attempt {
    untouched: Arc<Mutex<Option<Body>>>,
    /// The body, which this attempt owns from its first read on.
    own: Option<Body>,
    /// The timer for the next chunk. `None` while not waiting.
    timeout: Option<Pin<Box<Sleep>>>,
}

impl Resendable {
    pub fn new(parts: Parts, body: Body) -> Self {
        let body = (!body.is_end_stream()).then(|| Arc::new(Mutex::new(Some(body))));
        Self { parts, body: Untouched(body) }
    }

    /// Whether the body is unread or empty.
    pub fn is_whole(&self) -> bool {
        self.body.0.as_ref().is_none_or(|body| lock(body).is_some())
    }

    /// The request for one attempt.
    pub fn copy(&self) -> Request<Body> {
        self.clone().into_request()
    }

    /// The request for the last attempt.
    pub fn into_request(self) -> Request<Body> {
        let body = match self.body.0 {
            Some(untouched) => Attempt { untouched, own: None, timeout: None }.boxed_unsync(),
            None => Empty::new().map_err(|never| match never {}).boxed_unsync(),
        };
        Request::from_parts(self.parts, body)
    }
}

impl From<Request<Body>> for Resendable {
    fn from(request: Request<Body>) -> Self {
        let (parts, body) = request.into_parts();
        Self::new(parts, body)
    }
}

fn lock(untouched: &Mutex<Option<Body>>) -> MutexGuard<'_, Option<Body>> {
    untouched.lock()
}

impl http_body::Body for Attempt {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.own.is_none() {
            let mut untouched = lock(&self.untouched);
            if untouched.as_ref().is_some_and(|body| body.is_end_stream()) {
                return Poll::Ready(None);
            }
            let own = untouched.take();
            drop(untouched);
            self.own = own;
        }
        let Self { own: Some(own), timeout, .. } = &mut *self else {
            return Poll::Ready(Some(Err("the body went elsewhere".into())));
        };
        if let Poll::Ready(frame) = Pin::new(own).poll_frame(context) {
            *timeout = None;
            return Poll::Ready(frame);
        }
        let timeout = timeout.get_or_insert_with(|| Box::pin(tokio::time::sleep(BODY_TIMEOUT)));
        ready!(timeout.as_mut().poll(context));
        Poll::Ready(Some(Err("the client sends nothing for too long".into())))
    }

    fn is_end_stream(&self) -> bool {
        match &self.own {
            Some(own) => own.is_end_stream(),
            None => lock(&self.untouched).as_ref().is_none_or(|body| body.is_end_stream()),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.own {
            Some(own) => own.size_hint(),
            None => lock(&self.untouched).as_ref().map(|body| body.size_hint()).unwrap_or_default(),
        }
    }
}
