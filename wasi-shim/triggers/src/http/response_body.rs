//! The body of a guest's response.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use http::{Method, Response, StatusCode, header::CONTENT_LENGTH};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use naru_wasm_engine::{HttpBody, NetworkError, RequestEnd};
use wasmtime_wasi_http::WasiBody;

use super::failure::RequestReport;

/// A response's link to the guest that writes its body. It is dropped when the client has the body, or is gone.
pub trait BodyWriter: Send + Unpin + 'static {
    /// Whether the guest runs only when it is polled here.
    fn is_inline(&self) -> bool {
        false
    }

    fn poll(&mut self, _context: &mut Context<'_>) {}
}

/// The most bytes that are read ahead of the client, beside one frame.
const MAX_AHEAD: u64 = 512 << 10;

type Read = Result<Frame<Bytes>, NetworkError>;

/// Polls the guest while the client reads the body. If the guest has already finished, the length of the body is
/// known and sent to the client. Then no chunked encoding is needed, and HTTP/1.0 clients can keep their connection.
///
/// If it is dropped before the guest has written all of it, the client has left.
pub struct ResponseBody<W: BodyWriter> {
    body: WasiBody,
    /// Frames that were read ahead of the client.
    ahead: VecDeque<Read>,
    /// The number of bytes that the client has not read yet, if the length is known.
    left: Option<u64>,
    /// The bytes of a declared length that the guest has not written yet. A server reads no further than that.
    unwritten: Option<u64>,
    /// A WebSocket reports its own end.
    is_socket: bool,
    report: Arc<RequestReport>,
    writer: W,
}

impl<W: BodyWriter> ResponseBody<W> {
    pub fn response(
        response: Response<WasiBody>,
        writer: W,
        report: &Arc<RequestReport>,
    ) -> Response<HttpBody> {
        // If the guest sets the length itself, it may be a response to HEAD, which has no body.
        let may_measure = !writer.is_inline() && !response.headers().contains_key(CONTENT_LENGTH);
        let has_no_body = report.method == Method::HEAD
            || matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let declared = || response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        let unwritten: Option<u64> = if has_no_body { Some(0) } else { declared() };
        let is_socket = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        response.map(|body| {
            let mut written = Self {
                body,
                ahead: VecDeque::new(),
                left: None,
                unwritten,
                is_socket,
                report: report.clone(),
                writer,
            };
            if may_measure {
                written.measure(&mut Context::from_waker(Waker::noop()));
            }
            written.boxed_unsync()
        })
    }

    /// Reads all available frames to find the length. It remains unknown if there are trailers or errors, which are
    /// forwarded later.
    fn measure(&mut self, context: &mut Context<'_>) {
        let mut length = 0;
        while let Poll::Ready(frame) = self.poll_body(context) {
            let Some(frame) = frame else {
                self.left = Some(length);
                return;
            };
            let data = frame.as_ref().ok().and_then(Frame::data_ref).map(Bytes::len);
            self.ahead.push_back(frame);
            match data {
                Some(bytes) if length < MAX_AHEAD => length += bytes as u64,
                _ => return,
            }
        }
    }

    fn is_written(&self) -> bool {
        self.report.life.end().is_some() || self.unwritten == Some(0) || self.body.is_end_stream()
    }

    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<Option<Read>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Err(error)) = &frame
            && !self.is_socket
            && self.unwritten != Some(0)
        {
            self.report.fail_body(error);
        }
        match frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            Some(data) => {
                self.unwritten = self.unwritten.map(|bytes| bytes.saturating_sub(data.len() as u64));
            }
            None => self.report.life.set_end(RequestEnd::Completed),
        }
        Poll::Ready(frame.map(|frame| frame.map_err(|error| NetworkError::Other(error.to_string()))))
    }
}

impl<W: BodyWriter> Drop for ResponseBody<W> {
    fn drop(&mut self) {
        if !self.is_written() {
            // Many callers need only the status, and leave a finished body unread.
            self.measure(&mut Context::from_waker(Waker::noop()));
        }
        if self.is_written() {
            self.report.life.set_end(RequestEnd::Completed);
        } else {
            self.report.lose_client(RequestEnd::LeftDuringResponse);
        }
    }
}

impl<W: BodyWriter> Body for ResponseBody<W> {
    type Data = Bytes;
    type Error = NetworkError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Read>> {
        if let Some(frame) = self.ahead.pop_front() {
            let data = frame.as_ref().ok().and_then(Frame::data_ref).map_or(0, Bytes::len);
            self.left = self.left.map(|left| left - data as u64);
            return Poll::Ready(Some(frame));
        }
        if self.left.is_some() {
            return Poll::Ready(None);
        }
        self.writer.poll(context);
        self.poll_body(context)
    }

    fn is_end_stream(&self) -> bool {
        self.left == Some(0) || self.ahead.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.left {
            Some(left) => SizeHint::with_exact(left),
            None if self.ahead.is_empty() => self.body.size_hint(),
            None => SizeHint::default(),
        }
    }
}
