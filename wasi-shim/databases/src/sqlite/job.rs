//! Runs calls into SQLite on threads of their own, and charges them to a container.

use std::{
    cell::{Cell, RefCell},
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use naru_shares::Pool;
use naru_wasm_engine::ContainerContext;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

use super::cpu_meter::CpuMeter;
use crate::DatabaseError;

/// The stack depth in bytes beyond which allocations fail. SQLite does not limit all of its recursions.
const MAX_STACK: usize = 2 << 20;
/// The threads' stack size, with a margin for recursions that do not allocate.
const STACK_SIZE: usize = 32 << 20;
/// The threads yield to those that serve requests.
const NICENESS: i32 = 5;
/// The time between readings of the CPU clock, each of which is a system call.
const CHARGE_INTERVAL: Duration = Duration::from_millis(2);

/// Only the blocking pool of this runtime is used. Its threads start on demand, and exit when idle.
static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("naru-sqlite")
        .thread_stack_size(STACK_SIZE)
        .on_thread_start(|| _ = rustix::process::setpriority_process(None, NICENESS))
        .build()
        .expect("a runtime without drivers needs no resources")
});

/// The jobs that run at the same time. A job keeps its thread while it waits for a lock or for CPU quota. The rest of
/// tokio's 512 threads are for [`drop_in_background`] and the watchdog.
pub static JOBS: LazyLock<Pool> = LazyLock::new(|| Pool::new("SQLite threads", 480));

thread_local! {
    static CURRENT: RefCell<Option<Job>> = const { RefCell::new(None) };
}

/// The call that a thread runs. SQLite's callbacks find it with [`with_current`].
pub struct Job {
    pub context: Arc<ContainerContext>,
    pub cancelled: CancellationToken,
    /// The caller's runtime, for timers.
    runtime: Handle,
    meter: CpuMeter,
    charged_at: Cell<Instant>,
    stack_start: usize,
}

/// Restores the thread's previous job when dropped.
struct JobScope(Option<Job>);

/// Runs `work` as a job, which is cancelled when the future is dropped or the container exits.
pub async fn run<T: Send + 'static>(
    context: &Arc<ContainerContext>,
    work: impl FnOnce() -> Result<T, DatabaseError> + Send + 'static,
) -> Result<T, DatabaseError> {
    let (context, cancelled, runtime) = (context.clone(), context.killed.child_token(), Handle::current());
    let _cancel = cancelled.clone().drop_guard();
    let running = THREADS.spawn_blocking(move || {
        let job = Job {
            meter: CpuMeter::start(context.cpu.clone(), cancelled.clone(), &THREADS),
            context,
            cancelled,
            runtime,
            charged_at: Cell::new(Instant::now()),
            stack_start: stack_position(),
        };
        let _scope = JobScope(CURRENT.replace(Some(job)));
        work()
    });
    running.await.map_err(std::io::Error::from)?
}

/// Drops a value whose destructor may block.
pub fn drop_in_background(value: impl Send + 'static) {
    THREADS.spawn_blocking(|| drop(value));
}

pub fn with_current<T>(read: impl FnOnce(&Job) -> T) -> Option<T> {
    CURRENT.try_with(|job| job.borrow().as_ref().map(read)).ok()?
}

/// Runs `work` without the limits of the current job.
pub fn unlimited<T>(work: impl FnOnce() -> T) -> T {
    let _scope = JobScope(CURRENT.take());
    work()
}

/// Blocks until `event` has happened, or the current job is cancelled. Outside of a job, it returns at once.
pub fn wait(event: impl Future<Output = ()>) {
    with_current(|job| job.runtime.block_on(job.cancelled.run_until_cancelled(event)));
}

/// Waits while the container exceeds its CPU limit. Returns whether the current job is cancelled.
pub fn should_stop() -> bool {
    let is_cancelled = |job: &Job| {
        if job.charged_at.get().elapsed() >= CHARGE_INTERVAL {
            job.charged_at.set(Instant::now());
            job.meter.charge();
            job.runtime.block_on(job.cancelled.run_until_cancelled(job.context.cpu.wait_for_quota()));
        }
        job.cancelled.is_cancelled()
    };
    with_current(is_cancelled).unwrap_or(false)
}

impl Job {
    pub fn is_stack_exhausted(&self) -> bool {
        self.stack_start.abs_diff(stack_position()) > MAX_STACK
    }
}

impl Drop for JobScope {
    fn drop(&mut self) {
        drop(CURRENT.replace(self.0.take()));
    }
}

fn stack_position() -> usize {
    let local = 0_u8;
    (&raw const local).addr()
}
