//! Decides whether a request is sent again, and which error its caller gets.

use std::time::Duration;

use naru_tasks::BackoffSchedule;
use tokio::time::Instant;

use crate::protocol::{ErrorKind, ServiceError};

/// No attempt starts with less time left. The timeout would turn a clear error into an unknown outcome.
const LAST_ATTEMPT: Duration = Duration::from_secs(1);
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(20), Duration::from_millis(250));

/// The properties of a request that decide about its repetition.
pub trait Call: Sync {
    type Error: ServiceError;

    fn is_write(&self) -> bool;

    /// Whether a write may be sent again after an unknown outcome.
    fn is_repeatable(&self) -> bool {
        false
    }

    /// Whether `error`, in response to a repetition, proves that no earlier attempt was or will be applied.
    fn settles(&self, _error: &Self::Error) -> bool {
        false
    }

    /// The time that the server may let the request wait for a lock.
    fn lock_wait(&self) -> Option<Duration> {
        None
    }
}

/// The failed attempts of one call.
pub struct Attempts {
    pub started: Instant,
    failures: u32,
    was_denied: bool,
    /// Whether an attempt may have been applied.
    is_unknown: bool,
}

impl Attempts {
    pub fn start() -> Self {
        Self { started: Instant::now(), failures: 0, was_denied: false, is_unknown: false }
    }

    /// Whether no attempt has been repeated yet.
    pub fn is_first(&self) -> bool {
        self.failures == 0
    }

    /// The delay before the attempt that follows one with this `error`, or the error for the caller. `timeout` is that of
    /// the whole call.
    pub fn delay_after<C: Call>(
        &mut self,
        call: &C,
        mut error: C::Error,
        timeout: Duration,
    ) -> Result<Duration, C::Error> {
        let may_repeat = match error.kind() {
            ErrorKind::Unavailable => true,
            // The connection's token may have expired. The next connection gets a new one.
            ErrorKind::Unauthorized => !std::mem::replace(&mut self.was_denied, true),
            ErrorKind::OutcomeUnknown if call.is_write() => {
                self.is_unknown = true;
                call.is_repeatable()
            }
            ErrorKind::OutcomeUnknown => {
                error = no_response();
                true
            }
            ErrorKind::Final => false,
        };
        if may_repeat {
            self.failures += 1;
            let delay = BACKOFF.after_failures(self.failures);
            if self.started.elapsed() + delay + LAST_ATTEMPT < timeout {
                return Ok(delay);
            }
        }
        Err(if self.is_unknown && !call.settles(&error) { ServiceError::OUTCOME_UNKNOWN } else { error })
    }
}

pub(crate) fn no_response<E: ServiceError>() -> E {
    E::unavailable("no server responded in time; the control plane may have lost its majority".into())
}
