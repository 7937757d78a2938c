//! Waits for a state, with a name and a deadline.

use std::{
    fmt::Display,
    time::{Duration, Instant},
};

use naru_tasks::BackoffSchedule;

/// The longest time that a test waits for a state. It is generous, because many clusters share two cores.
pub const DEADLINE: Duration = Duration::from_mins(1);
/// The timeout of a test's HTTP client. It only ends a request that hangs, early enough for [`eventually`] to try again.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The polling back-off. Many checks start kubectl, which competes for CPU with the cluster under test.
const POLL_BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(25), Duration::from_secs(1));

/// Polls `check` until it returns `Ok`, for at most [`DEADLINE`].
///
/// # Panics
/// With `what` and the last error when the deadline passes.
pub async fn eventually<T, E: Display>(what: &str, check: impl AsyncFnMut() -> Result<T, E>) -> T {
    eventually_within(DEADLINE, what, check).await
}

/// Polls a check until it succeeds, with the caller's deadline.
pub async fn eventually_within<T, E: Display>(
    deadline: Duration,
    what: &str,
    mut check: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let started = Instant::now();
    let mut delay = POLL_BACKOFF.initial;
    loop {
        let error = match check().await {
            Ok(value) => return value,
            Err(error) => error,
        };
        assert!(started.elapsed() < deadline, "{what}: not within {deadline:?}; last seen: {error}");
        // The interval for polling an external process; nothing relies on its length.
        tokio::time::sleep(delay).await;
        delay = POLL_BACKOFF.next(delay);
    }
}

/// [`eventually`] for the harness itself, which also serves tests without an async runtime.
pub(crate) fn block_until<E: Display>(what: &str, check: impl Fn() -> Result<(), E>) {
    let started = Instant::now();
    while let Err(error) = check() {
        assert!(started.elapsed() < DEADLINE, "{what}: not within {DEADLINE:?}; last seen: {error}");
        std::thread::sleep(POLL_BACKOFF.initial); // Another process can only be polled.
    }
}
