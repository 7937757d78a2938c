//! Cancels an outgoing request that no client needs any more. Its server then sees a client that leaves, so a whole chain of
//! calls ends.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use wasmtime_wasi_http::{Error, WasiBody};

struct CancellableBody {
    body: WasiBody,
    /// `None` once it has completed.
    cancellation: Option<BoxFuture<'static, ()>>,
}

/// Fails `call`, or later the body of its response, when `cancellation` completes.
pub async fn cancellable<T>(
    mut cancellation: BoxFuture<'static, ()>,
    call: impl Future<Output = Result<(Response<WasiBody>, T), Error>>,
) -> Result<(Response<WasiBody>, T), Error> {
    let (response, completion) = tokio::select! {
        biased;
        () = &mut cancellation => return Err(cancelled()),
        result = call => result?,
    };
    let cancellation = Some(cancellation);
    Ok((response.map(|body| CancellableBody { body, cancellation }.boxed_unsync()), completion))
}

fn cancelled() -> Error {
    Error::InternalError(Some("the call was cancelled, because the guest's own client is gone".into()))
}

impl Body for CancellableBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if self
            .cancellation
            .as_mut()
            .is_some_and(|cancellation| cancellation.poll_unpin(context).is_pending())
        {
            return Pin::new(&mut self.body).poll_frame(context);
        }
        *self = Self { body: WasiBody::default(), cancellation: None };
        Poll::Ready(Some(Err(cancelled())))
    }

    fn is_end_stream(&self) -> bool {
        self.cancellation.is_some() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
