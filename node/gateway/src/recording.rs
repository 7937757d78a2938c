//! Keeps the beginning of a request's body while it goes to a backend, so that a retry can send it again.
//!
//! Nothing is read ahead: a backend gets each chunk as it arrives, and may respond before the last one.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use naru_shares::{Permit, Share};
use parking_lot::{Mutex, MutexGuard};

use super::{Body, BoxError};

/// A request is not retried once more than this many bytes of its body have been sent.
const MAX_RECORDED: usize = 64 << 10;

/// A replayable request body. Locked for one poll of the client's body.
#[derive(Clone)]
pub struct Recording(Arc<Mutex<RecordingState>>);

struct RecordingState {
    source: Body,
    is_ended: bool,
    /// All data until now. `None` if it is too long or exceeds the share, or the body has trailers or has failed.
    recorded: Option<Vec<u8>>,
    share: Share,
    /// Pays for `recorded`. `None` while that is empty.
    permit: Option<Permit>,
    /// The sequence number of the newest playback. Only that playback may read.
    newest: u32,
    /// Wakes the newest playback if it is waiting for the client.
    waker: Option<Waker>,
}

/// The body for one attempt.
struct Playback {
    recording: Recording,
    number: u32,
    /// The data that earlier attempts read, which is replayed first.
    earlier: Bytes,
}

impl Recording {
    /// The recording, and the body for the first attempt.
    pub fn start(source: Body, share: Share) -> (Self, Body) {
        let state = RecordingState {
            source,
            is_ended: false,
            recorded: Some(Vec::new()),
            share,
            permit: None,
            newest: 0,
            waker: None,
        };
        let recording = Self(Arc::new(Mutex::new(state)));
        let first = Playback { recording: recording.clone(), number: 0, earlier: Bytes::new() };
        (recording, first.boxed_unsync())
    }

    /// The body for the next attempt, if it can still be replayed. The previous attempt's body fails from now on.
    pub fn rewind(&self) -> Option<Body> {
        let mut state = self.lock();
        let earlier = Bytes::copy_from_slice(state.recorded.as_ref()?);
        state.newest += 1;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        Some(Playback { recording: self.clone(), number: state.newest, earlier }.boxed_unsync())
    }

    fn lock(&self) -> MutexGuard<'_, RecordingState> {
        self.0.lock()
    }
}

impl RecordingState {
    fn record(&mut self, frame: &Result<Frame<Bytes>, BoxError>) {
        if frame.as_ref().ok().and_then(Frame::data_ref).and_then(|data| self.append(data)).is_none() {
            self.recorded = None;
            self.permit = None;
        }
    }

    /// `None` if the data cannot be kept.
    fn append(&mut self, data: &[u8]) -> Option<()> {
        let recorded =
            self.recorded.as_mut().filter(|recorded| recorded.len() + data.len() <= MAX_RECORDED)?;
        match &mut self.permit {
            Some(permit) => permit.try_grow(data.len() as u64).ok()?,
            None => self.permit = Some(self.share.try_take(data.len() as u64).ok()?),
        }
        recorded.extend_from_slice(data);
        Some(())
    }
}

impl http_body::Body for Playback {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if !self.earlier.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.earlier)))));
        }
        let mut state = self.recording.lock();
        if state.newest != self.number {
            return Poll::Ready(Some(Err("the body went to another attempt".into())));
        }
        if state.is_ended {
            return Poll::Ready(None);
        }
        let polled = Pin::new(&mut state.source).poll_frame(context);
        match &polled {
            Poll::Ready(Some(frame)) => state.record(frame),
            Poll::Ready(None) => state.is_ended = true,
            Poll::Pending => state.waker = Some(context.waker().clone()),
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        let state = self.recording.lock();
        self.earlier.is_empty()
            && state.newest == self.number
            && (state.is_ended || state.source.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let left = self.recording.lock().source.size_hint().exact();
        left.map(|left| SizeHint::with_exact(left + self.earlier.len() as u64)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::StreamBody;

    use super::*;
    use crate::changes::full;

    fn share(bytes: u64) -> Share {
        naru_shares::Pool::with_reserve("bytes", bytes, 0).share("shop")
    }

    #[tokio::test]
    async fn a_retry_gets_the_parts_that_were_read_and_the_rest() {
        let parts = ["one ", "two"].map(|part| Ok::<_, BoxError>(Frame::data(Bytes::from(part))));
        let (recording, mut first) =
            Recording::start(StreamBody::new(stream::iter(parts)).boxed_unsync(), share(7));
        first.frame().await.unwrap().unwrap();
        let second = recording.rewind().unwrap();
        assert!(first.frame().await.unwrap().is_err(), "half a body must not look whole");
        assert_eq!(second.collect().await.unwrap().to_bytes(), "one two");
        assert_eq!(recording.rewind().unwrap().collect().await.unwrap().to_bytes(), "one two");
    }

    #[tokio::test]
    async fn a_long_body_is_only_repeated_while_it_is_unread() {
        let (recording, _) = Recording::start(full(&vec![0; MAX_RECORDED + 1].into()), share(1 << 20));
        let second = recording.rewind().unwrap();
        assert_eq!(second.collect().await.unwrap().to_bytes().len(), MAX_RECORDED + 1);
        assert!(recording.rewind().is_none());
    }

    #[tokio::test]
    async fn a_body_beyond_the_share_is_sent_once() {
        let (recording, first) = Recording::start(full(&Bytes::from("one")), share(2));
        assert_eq!(first.collect().await.unwrap().to_bytes(), "one");
        assert!(recording.rewind().is_none());
    }
}
