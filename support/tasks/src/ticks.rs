//! Timeouts that do not count the time in which the caller itself could not run.

use std::{pin::pin, time::Duration};

use tokio::time::timeout;

/// The unit in which an observer counts a peer's silence. However late a tick is, it counts once.
pub const TICK: Duration = Duration::from_millis(500);

/// Waits for `work` for `limit`, counted in [`TICK`]s. So a pause of the whole host does not use up the time. `None` if it is over.
pub async fn timeout_in_ticks<F: Future>(limit: Duration, work: F) -> Option<F::Output> {
    let mut work = pin!(work);
    for _ in 0..limit.as_millis().div_ceil(TICK.as_millis()) {
        if let Ok(output) = timeout(TICK, &mut work).await {
            return Some(output);
        }
    }
    None
}
