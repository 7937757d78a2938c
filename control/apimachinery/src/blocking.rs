//! Long computations in async tasks.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs blocking `work`, while another thread takes over this thread's async tasks. Raft runs on the same threads, and a
/// leader that sends no heartbeat for 300 ms is replaced.
pub fn on_extra_thread<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(), // A runtime with a single thread cannot get another one.
    }
}
