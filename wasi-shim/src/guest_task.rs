//! The guest that serves one request.
//!
//! It is polled by the future that waits for the response, and then by the reader of the response's body, so most
//! requests need no other task or thread. Guests that compute for long, or whose client is gone, continue on the
//! guest threads.

use std::{convert::Infallible, mem, pin::Pin, sync::Arc, task::Context, time::Duration};

use tokio::sync::oneshot;

use crate::{container::Client, cpu_scheduler::Metered};

/// How long a guest may keep running after its client has received the whole response, or is gone. That is enough to
/// write to the log or to close a file.
const GRACE: Duration = Duration::from_secs(30);

type Guest = Metered<dyn Future<Output = ()> + Send>;

pub struct GuestTask {
    state: GuestTaskState,
    client: Arc<Client>,
}

enum GuestTaskState {
    Inline(Guest),
    /// The guest runs on the guest threads. Dropping the sender tells it that nobody reads the response any more.
    Detached {
        _reader: oneshot::Sender<Infallible>,
    },
    Finished,
}

impl GuestTask {
    pub fn new(guest: Guest, client: Arc<Client>) -> Self {
        Self { state: GuestTaskState::Inline(guest), client }
    }

    /// Polls the guest, unless it runs on the guest threads.
    pub fn poll(&mut self, context: &mut Context<'_>) {
        let GuestTaskState::Inline(guest) = &mut self.state else { return };
        if guest.run().take_detach_request() {
            // The guest has not started: all recent requests of its container were long.
            return self.detach();
        }
        if Pin::new(&mut *guest).poll(context).is_ready() {
            self.state = GuestTaskState::Finished;
        } else if guest.run().take_detach_request() {
            self.detach();
        }
    }

    /// Whether the guest must be polled here.
    pub fn is_inline(&self) -> bool {
        matches!(self.state, GuestTaskState::Inline(_))
    }

    fn detach(&mut self) {
        let GuestTaskState::Inline(guest) = mem::replace(&mut self.state, GuestTaskState::Finished) else {
            return;
        };
        guest.run().set_detached();
        let (reader, gone) = oneshot::channel();
        let client = self.client.clone();
        self.client.engine.cpu().threads().spawn(async move {
            if finish(guest, gone, GRACE).await.is_err() {
                let seconds = GRACE.as_secs();
                client.log(&format!(
                    "a guest was terminated {seconds} s after its client had the response, or was gone"
                ));
            }
        });
        self.state = GuestTaskState::Detached { _reader: reader };
    }
}

impl Drop for GuestTask {
    fn drop(&mut self) {
        self.detach();
    }
}

struct OutOfTime;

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
