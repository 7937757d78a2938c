//! Charges the CPU time of SQLite's threads to their containers.
//!
//! SQLite calls back only between rows, and one expression on large values can take hours. So a watchdog reads the threads'
//! clocks from outside, and reports statements that go on computing after they were cancelled.

#![allow(unsafe_code, reason = "rustix cannot read the clock of another thread")]

use std::{
    collections::BTreeMap,
    marker::PhantomData,
    sync::{Arc, OnceLock},
    time::Duration,
};

use naru_wasm_engine::CpuAccount;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// The CPU time that a cancelled statement gets to stop and to roll back.
const MAX_AFTER_CANCELLATION: Duration = Duration::from_secs(5);

static METERS: Mutex<Meters> = Mutex::new(Meters { by_clock: BTreeMap::new(), has_watchdog: false });
static ON_RUNAWAY: OnceLock<fn()> = OnceLock::new();

struct Meters {
    by_clock: BTreeMap<libc::clockid_t, ThreadUsage>,
    has_watchdog: bool,
}

struct ThreadUsage {
    account: Arc<CpuAccount>,
    cancelled: CancellationToken,
    /// The thread's CPU time up to which the container has been charged.
    charged: Duration,
    after_cancellation: Duration,
}

/// Charges the CPU time of the current thread until it is dropped. A thread has at most one.
pub struct CpuMeter {
    clock: libc::clockid_t,
    /// The clock is only valid while its thread lives.
    _not_send: PhantomData<*const ()>,
}

/// Sets the function that is called when a cancelled statement does not stop. Only the end of the process can stop it.
pub fn on_runaway_statement(handler: fn()) {
    _ = ON_RUNAWAY.set(handler);
}

impl CpuMeter {
    /// Also starts the watchdog on one of the blocking `threads`, unless it runs.
    pub fn start(account: Arc<CpuAccount>, cancelled: CancellationToken, threads: &Runtime) -> Self {
        let mut clock = 0;
        // SAFETY: The thread is the calling one, for which this cannot fail, and the pointer is to a live value.
        unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut clock) };
        let usage =
            ThreadUsage { account, cancelled, charged: read(clock), after_cancellation: Duration::ZERO };
        let mut meters = METERS.lock();
        meters.by_clock.insert(clock, usage);
        if !std::mem::replace(&mut meters.has_watchdog, true) {
            threads.spawn_blocking(watch);
        }
        Self { clock, _not_send: PhantomData }
    }

    pub fn charge(&self) {
        let now = read(self.clock);
        if let Some(usage) = METERS.lock().by_clock.get_mut(&self.clock) {
            usage.charge_until(now);
        }
    }
}

impl Drop for CpuMeter {
    fn drop(&mut self) {
        let usage = METERS.lock().by_clock.remove(&self.clock);
        if let Some(mut usage) = usage {
            usage.charge_until(read(self.clock));
        }
    }
}

impl ThreadUsage {
    fn charge_until(&mut self, now: Duration) {
        let used = now.saturating_sub(self.charged);
        self.charged += used;
        self.account.charge(used.as_nanos() as u64);
        if self.cancelled.is_cancelled() {
            self.after_cancellation += used;
        }
    }
}

/// Returns when no thread has a meter.
fn watch() {
    loop {
        std::thread::sleep(WATCH_INTERVAL);
        let mut meters = METERS.lock();
        if meters.by_clock.is_empty() {
            meters.has_watchdog = false;
            return;
        }
        for (clock, usage) in &mut meters.by_clock {
            usage.charge_until(read(*clock));
            if usage.after_cancellation > MAX_AFTER_CANCELLATION
                && let Some(handler) = ON_RUNAWAY.get()
            {
                handler();
            }
        }
    }
}

fn read(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: The pointer is to a live value.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
