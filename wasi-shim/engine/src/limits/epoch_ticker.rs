//! The clock that interrupts guests: a thread that increments the epoch of all engines while guests run.
//!
//! If no guest has run for a while, the thread sleeps without a timeout, so that idle containers cause no wake-ups.
//! Call [`EpochTicker::enter`] before polling a guest, and [`EpochTicker::leave`] afterwards.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread::{self, Thread},
    time::Duration,
};

use parking_lot::Mutex;

use super::event_loops;

/// The length of an epoch. Guests are interrupted at most this often.
pub const TICK: Duration = Duration::from_millis(1);

/// The number of ticks without a running guest after which the thread goes to sleep.
const IDLE_TICKS: u32 = 50;

/// A counter on its own cache line, so that threads do not slow each other down.
#[derive(Default)]
#[repr(align(128))]
struct Count(AtomicUsize);

#[derive(Default)]
pub struct EpochTicker {
    engines: Mutex<Vec<wasmtime::Engine>>,
    /// The number of running guests, by event loop.
    running: [Count; 8],
    asleep: AtomicBool,
    is_stopped: AtomicBool,
    thread: OnceLock<Thread>,
}

impl EpochTicker {
    pub fn start() -> std::io::Result<Arc<Self>> {
        let ticker = Arc::new(Self::default());
        let own = ticker.clone();
        let thread =
            thread::Builder::new().name("naru-epoch".into()).stack_size(128 << 10).spawn(move || {
                // Restart the loop after a panic: without it, no guest could be interrupted.
                while catch_unwind(AssertUnwindSafe(|| own.run())).is_err() {
                    tracing::error!("the clock that interrupts guests failed and is started again");
                }
            })?;
        let _ = ticker.thread.set(thread.thread().clone());
        Ok(ticker)
    }

    pub fn interrupt(&self, engine: wasmtime::Engine) {
        self.engines.lock().push(engine);
    }

    /// Records that a guest starts running on this thread.
    pub fn enter(&self) {
        self.own().fetch_add(1, SeqCst);
        if self.asleep.load(SeqCst) {
            self.wake();
        }
    }

    pub fn leave(&self) {
        self.own().fetch_sub(1, SeqCst);
    }

    fn own(&self) -> &AtomicUsize {
        &self.running[event_loops::own() % self.running.len()].0
    }

    fn is_needed(&self) -> bool {
        self.running.iter().any(|count| count.0.load(SeqCst) > 0)
    }

    /// Stops the thread.
    pub fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    fn run(&self) {
        let mut idle = 0;
        while !self.is_stopped.load(SeqCst) {
            thread::sleep(TICK);
            for engine in &*self.engines.lock() {
                engine.increment_epoch();
            }
            idle = if self.is_needed() { 0 } else { idle + 1 };
            if idle >= IDLE_TICKS {
                idle = 0;
                self.sleep_until_needed();
            }
        }
    }

    /// No wake-up is lost: [`EpochTicker::enter`] either sees `asleep` and wakes the thread, or was counted before
    /// `asleep` was set.
    fn sleep_until_needed(&self) {
        self.asleep.store(true, SeqCst);
        while !self.is_needed() && !self.is_stopped.load(SeqCst) {
            thread::park();
        }
        self.asleep.store(false, SeqCst);
    }
}
