//! Bounds the HTTP/2 streams whose clients grant no flow-control window for their responses.
//!
//! Such a stream counts as a request in flight, however short its response, and a connection can have hundreds. So a stalled
//! stream needs a permit of its route's namespace, or is reset. hyper does not poll a body that it cannot send, so the body
//! cannot end the stream: the stream's task does.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::rt::Executor;
use naru_shares::{Permit, Share};
use tokio::time::{Sleep, sleep};

use super::{Body, BoxError};

/// The maximum number of stalled streams on a node.
pub const MAX_STALLED: u64 = 4096;
/// The time without progress after which a stream is stalled.
const STALL_TIME: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// `None` while the stream waits for its backend.
    static UNSENT: RefCell<Option<UnsentFrame>>;
}

/// A frame that hyper has taken from the body, without asking for the next one.
struct UnsentFrame {
    share: Share,
    timer: Option<Pin<Box<Sleep>>>,
    permit: Option<Permit>,
}

/// Runs each stream in a task of its own.
#[derive(Clone)]
pub struct StreamExecutor;

struct WatchedBody {
    body: Body,
    share: Share,
}

/// Makes `share` pay if the stream of this response body stalls.
pub fn watch(body: Body, share: &Share) -> Body {
    WatchedBody { body, share: share.clone() }.boxed_unsync()
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let mut stream = Box::pin(stream);
        let supervised = poll_fn(move |context| {
            if stream.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            UNSENT.with(|unsent| {
                unsent.borrow_mut().as_mut().map_or(Poll::Pending, |frame| frame.poll_refusal(context))
            })
        });
        tokio::spawn(UNSENT.scope(RefCell::new(None), supervised));
    }
}

impl UnsentFrame {
    /// Ready if the stream has stalled, and gets no permit.
    fn poll_refusal(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.permit.is_none() {
            ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(STALL_TIME))).as_mut().poll(context));
            let permit = self.share.try_take(1);
            self.permit = permit.inspect_err(|error| tracing::debug!(%error, "a stream is reset")).ok();
        }
        if self.permit.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl http_body::Body for WatchedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let frame =
            polled.is_ready().then(|| UnsentFrame { share: self.share.clone(), timer: None, permit: None });
        let _ = UNSENT.try_with(|unsent| unsent.replace(frame));
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Request, Response};
    use hyper::{client, server, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;
    use crate::changes::full;

    #[tokio::test]
    async fn a_stalled_stream_beyond_the_share_is_reset() {
        let share = naru_shares::Pool::with_reserve("streams", 1, 0).share("shop");
        let ((near, far), payer) = (tokio::io::duplex(4096), share.clone());
        let service = service_fn(move |_| {
            std::future::ready(Ok::<_, Infallible>(Response::new(watch(full(&"body".into()), &payer))))
        });
        tokio::spawn(
            server::conn::http2::Builder::new(StreamExecutor).serve_connection(TokioIo::new(far), service),
        );
        let mut builder = client::conn::http2::Builder::new(TokioExecutor::new());
        let (mut sender, connection) =
            builder.initial_stream_window_size(0).handshake(TokioIo::new(near)).await.unwrap();
        tokio::spawn(connection);
        let mut bodies = Vec::new();
        for _ in 0..2 {
            let request = Request::get("http://shop/").body(String::new()).unwrap();
            bodies.push(sender.send_request(request).await.unwrap().into_body());
        }
        let first = futures::future::select_all(bodies.iter_mut().map(|body| body.frame()));
        let (frame, ..) = tokio::time::timeout(Duration::from_mins(1), first).await.unwrap();
        assert!(matches!(frame, Some(Err(_))), "{frame:?}");
        assert_eq!(share.held(), 1);
    }
}
