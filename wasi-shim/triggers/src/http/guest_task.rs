//! The guest that serves one request.
//!
//! It is polled by the future that waits for the response, and then by the reader of the response's body, so most
//! requests need no other task or thread. Guests that compute for long, or whose client is gone, continue on the
//! guest threads.

use std::{convert::Infallible, mem, pin::Pin, sync::Arc, task::Context, time::Duration};

use naru_wasm_engine::{GRACE, Metered};
use tokio::sync::oneshot;

use super::{
    failure::{OutOfTime, RequestReport},
    response_body::BodyWriter,
};

type Guest = Metered<dyn Future<Output = ()> + Send>;

pub struct GuestTask {
    state: GuestTaskState,
    report: Arc<RequestReport>,
}

enum GuestTaskState {
    Inline(Guest),
    /// The guest has a task of its own. Dropping the sender notifies it that nobody reads the response any more.
    Detached {
        _reader: oneshot::Sender<Infallible>,
    },
    Finished,
}

impl GuestTask {
    pub fn new(guest: Guest, report: Arc<RequestReport>) -> Self {
        if !report.client.caller.is_guest {
            return Self { state: GuestTaskState::Inline(guest), report };
        }
        let (reader, gone) = oneshot::channel();
        guest.run().clone().spawn(run_detached(guest, gone, report.clone()));
        Self { state: GuestTaskState::Detached { _reader: reader }, report }
    }

    fn detach(&mut self) {
        let GuestTaskState::Inline(guest) = mem::replace(&mut self.state, GuestTaskState::Finished) else {
            return;
        };
        guest.run().set_detached();
        let (reader, gone) = oneshot::channel();
        let threads = self.report.client.container.engine.guest_threads();
        threads.spawn(run_detached(guest, gone, self.report.clone()));
        self.state = GuestTaskState::Detached { _reader: reader };
    }
}

impl BodyWriter for GuestTask {
    /// Polls the guest, unless it runs on the guest threads.
    fn poll(&mut self, context: &mut Context<'_>) {
        let GuestTaskState::Inline(guest) = &mut self.state else { return };
        if guest.run().take_detach_request() {
            // The guest has not started: its container has had too many long requests.
            return self.detach();
        }
        if Pin::new(&mut *guest).poll(context).is_ready() {
            self.state = GuestTaskState::Finished;
        } else if guest.run().take_detach_request() {
            self.detach();
        }
    }

    /// Whether the guest must be polled here.
    fn is_inline(&self) -> bool {
        matches!(self.state, GuestTaskState::Inline(_))
    }
}

impl Drop for GuestTask {
    fn drop(&mut self) {
        // The client has the response, or is gone. Further work of the guest is no latency.
        self.report.end_record();
        self.detach();
    }
}

async fn run_detached(mut guest: Guest, reader: oneshot::Receiver<Infallible>, report: Arc<RequestReport>) {
    // The guest holds the request's record, so it must outlive the report of its failure.
    if finish(&mut guest, reader, GRACE).await.is_err() {
        report.fail_out_of_time();
    }
}

/// Polls the guest to completion, or until `grace` has passed since the reader was dropped.
async fn finish(
    guest: impl Future<Output = ()>,
    reader: oneshot::Receiver<Infallible>,
    grace: Duration,
) -> Result<(), OutOfTime> {
    let out_of_time = async {
        let _ = reader.await;
        tokio::time::sleep(grace).await;
    };
    tokio::select! {
        biased;
        () = guest => Ok(()),
        () = out_of_time => Err(OutOfTime),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn a_guest_is_limited_to_a_grace_period_only_after_its_client_is_gone() {
        let working = || tokio::time::sleep(Duration::from_millis(20));
        let (reader, gone) = oneshot::channel();
        assert!(finish(working(), gone, Duration::ZERO).await.is_ok());
        drop(reader);
        let abandoned = || oneshot::channel().1;
        assert!(finish(working(), abandoned(), GRACE).await.is_ok());
        assert!(finish(pending(), abandoned(), Duration::ZERO).await.is_err());
    }
}
