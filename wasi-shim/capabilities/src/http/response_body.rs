//! The body of a response to a guest's request.

use std::{
    fmt::Display,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use naru_wasm_engine::HttpBody;
use tokio::time::Sleep;
use wasmtime_wasi_http::Error;

use super::error_code::to_guest;

type FailureLog = Box<dyn Fn(&dyn Display) + Send>;

/// Applies the guest's `between-bytes-timeout`, and passes the reason of any failure to `log`.
pub struct ResponseBody {
    body: HttpBody,
    between_bytes: Option<Duration>,
    /// Runs only while the guest waits for a chunk, so that a slow reader does not count as a stalled server.
    timer: Option<Pin<Box<Sleep>>>,
    log: FailureLog,
}

impl ResponseBody {
    pub fn new(body: HttpBody, between_bytes: Option<Duration>, log: FailureLog) -> Self {
        Self { body, between_bytes, timer: None, log }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Self { body, between_bytes, timer, log } = self.get_mut();
        let frame = Pin::new(body).poll_frame(context);
        if let Some(timeout) = between_bytes.filter(|_| frame.is_pending()) {
            ready!(timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout))).as_mut().poll(context));
            log(&format_args!("the server sent nothing for {timeout:?}"));
            return Poll::Ready(Some(Err(Error::ConnectionReadTimeout)));
        }
        *timer = None;
        frame.map_err(|error| {
            log(&error);
            to_guest(&error)
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
