//! Counts the occasions on which an instance may have learnt something from outside. While the count stands still, the guest
//! cannot have heard of a new write, so its SQL reads need no new confirmation by the data store.
//!
//! **Invariant:** the count grows between the moment at which the host obtains an input and the guest's next call after it has
//! seen that input.
//!
//! - A blocking function needs no code for that: each access to the state of a `Guest` counts.
//! - An `async` function must call `Guest::record_input` after it has waited.
//! - A stream of WASI 0.3 is read without a host function. Its source needs an [`InputObserver`], or else the instance must
//!   `Guest::stop_counting_inputs`.

use std::{
    cell::{Cell, OnceCell},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;

use super::{network::HttpBody, network_error::NetworkError};

#[derive(Default)]
pub struct Inputs {
    pub calls: Cell<u64>,
    /// Made on first use, since most instances read no body.
    observer: OnceCell<InputObserver>,
    /// False for a command.
    pub has_requests: Cell<bool>,
    pub has_unobserved_source: bool,
}

/// Counts the inputs of an instance without access to its store.
#[derive(Clone, Default)]
pub struct InputObserver(Arc<AtomicU64>);

struct ObservedBody {
    body: HttpBody,
    observer: InputObserver,
}

impl Inputs {
    pub fn record(&self) {
        self.calls.set(self.calls.get() + 1);
    }

    pub fn count(&self) -> Option<u64> {
        let observed = self.observer.get().map_or(0, |observer| observer.0.load(SeqCst));
        (self.has_requests.get() && !self.has_unobserved_source).then(|| self.calls.get() + observed)
    }

    pub fn observer(&self) -> InputObserver {
        self.observer.get_or_init(InputObserver::default).clone()
    }
}

impl InputObserver {
    /// Counts each frame of `body` as an input, and also its end.
    pub fn observe(self, body: HttpBody) -> HttpBody {
        ObservedBody { body, observer: self }.boxed_unsync()
    }

    pub fn record(&self) {
        self.0.fetch_add(1, SeqCst);
    }
}

impl Body for ObservedBody {
    type Data = Bytes;
    type Error = NetworkError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NetworkError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.observer.record();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let has_ended = self.body.is_end_stream();
        if has_ended {
            self.observer.record();
        }
        has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
