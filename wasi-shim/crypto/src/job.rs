//! Runs a computation for a guest, and charges it to the guest's container and request.
//!
//! A short job runs in the guest's own time slice. Any other takes a thread with the priority of guests, so it never holds up
//! an event loop.

use std::{
    cell::Cell,
    num::NonZero,
    rc::Rc,
    sync::{Arc, LazyLock},
    time::Duration,
};

use naru_crypto_algorithms::{CryptoError, kdf::Checkpoint};
use naru_shares::{PerNamespace, Pool, Share};
use naru_wasm_engine::{ContainerContext, Guest, GuestRun, HeldMemory};
use rustix::time::{ClockId, clock_gettime};
use tokio::{runtime::Handle, sync::Semaphore};
use tokio_util::sync::CancellationToken;

/// The maximum input of a short job, in bytes. It takes about a millisecond.
const SHORT_BYTES: usize = 128 << 10;
/// The jobs of one container that have a thread at the same time.
const MAX_JOBS: u32 = 4;

/// Half of the blocking pool of the guests' runtime.
static THREADS: LazyLock<Pool> = LazyLock::new(|| Pool::new("threads for cryptography", 256));
/// A permit for each CPU, which [`Scheduling::Uninterruptible`] jobs take.
static NAMESPACE_CPUS: PerNamespace<Semaphore> = PerNamespace::new();

pub type Outcome<T> = Result<T, CryptoError>;

/// A computation that has not started.
pub struct Job<T> {
    scheduling: Scheduling,
    /// The memory of the arguments and the result, in bytes.
    data_bytes: u64,
    /// The further memory while it computes, in bytes.
    scratch_bytes: u64,
    work: Box<dyn FnOnce(Checkpoint) -> Outcome<T> + Send>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheduling {
    Short,
    /// It waits for time slices in the guests' queue, and stops when it is cancelled.
    Sliced,
    /// It runs to its end, beside the guests' queue. The container's next periods make up for CPU time above its limit.
    Uninterruptible,
}

/// Runs the jobs of one container.
pub struct JobQueue {
    context: Arc<ContainerContext>,
    running: Arc<Semaphore>,
    namespace_cpus: Arc<Semaphore>,
    threads: Share,
}

/// Measures a job's thread.
struct CpuMeter {
    run: Arc<GuestRun>,
    /// The thread's CPU time at the job's start, and at the last charge.
    started: Duration,
    charged: Cell<Duration>,
}

impl<T> Job<T> {
    /// A job whose time is in proportion to the size of its arguments.
    pub fn new(input_bytes: usize, work: impl FnOnce() -> Outcome<T> + Send + 'static) -> Self {
        let job = Self::sliced(input_bytes, move |_| work());
        Self { scheduling: Scheduling::Short, ..job }.long_if(input_bytes > SHORT_BYTES)
    }

    /// A job that calls its checkpoint every few milliseconds.
    pub fn sliced(input_bytes: usize, work: impl FnOnce(Checkpoint) -> Outcome<T> + Send + 'static) -> Self {
        let data_bytes = 2 * input_bytes as u64;
        Self { scheduling: Scheduling::Sliced, data_bytes, scratch_bytes: 0, work: Box::new(work) }
    }

    /// Marks a job that may take more than a millisecond, whatever its size.
    pub fn long(self) -> Self {
        Self { scheduling: Scheduling::Uninterruptible, ..self }
    }

    pub fn long_if(self, is_long: bool) -> Self {
        if is_long { self.long() } else { self }
    }

    pub fn with_scratch(self, scratch_bytes: u64) -> Self {
        Self { scratch_bytes, ..self.long() }
    }
}

impl JobQueue {
    pub fn new(context: &Arc<ContainerContext>) -> Self {
        let cpus = || Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get));
        Self {
            context: context.clone(),
            running: Arc::new(Semaphore::new(MAX_JOBS as usize)),
            namespace_cpus: NAMESPACE_CPUS.get_or_insert_with(&context.namespace, cpus),
            threads: THREADS.share(&context.namespace),
        }
    }

    /// Runs `job`, which is cancelled when the future is dropped or the container exits.
    ///
    /// # Errors
    /// The guest must trap, because its request has used up its CPU time.
    pub async fn run<T: Send + 'static>(
        &self,
        guest: &mut Guest,
        job: Job<T>,
    ) -> wasmtime::Result<Outcome<T>> {
        let Job { scheduling, data_bytes, scratch_bytes, work } = job;
        if scheduling == Scheduling::Short {
            return Ok(work(Box::new(|| true)));
        }
        let (context, bytes) = (&self.context, data_bytes + scratch_bytes);
        let fits_request = context.settings.requests.memory_bytes.is_none_or(|limit| bytes <= limit);
        let Some(data) = context.memory.hold(data_bytes).filter(|_| fits_request) else {
            return Ok(Err(CryptoError::OutOfMemory { bytes }));
        };
        let mut admission = self.admit(1, scheduling, scratch_bytes).await;
        if admission.is_none() {
            // The container's other jobs may hold the memory, so this one runs alone.
            admission = self.admit(MAX_JOBS, scheduling, scratch_bytes).await;
        }
        let Some(admission) = admission else { return Ok(Err(CryptoError::OutOfMemory { bytes })) };

        let (run, time_left) = (GuestRun::on_guest_thread(context.cpu.clone()), guest.cpu_time_left());
        let cancelled = context.killed.child_token();
        let _cancel = cancelled.clone().drop_guard();
        let running = context.cpu.cpu().threads().spawn_blocking(move || {
            let _held = (data, admission);
            let meter = Rc::new(CpuMeter::start(run));
            let outcome = work(meter.clone().checkpoint(time_left, cancelled));
            (outcome, meter.charge())
        });
        let (outcome, time) = running.await?;
        guest.add_cpu_time(time)?;
        Ok(outcome)
    }

    /// Waits until a job may start. It must keep the result until it ends. `None` if its memory is not free then.
    async fn admit(
        &self,
        permits: u32,
        scheduling: Scheduling,
        scratch_bytes: u64,
    ) -> Option<(HeldMemory, impl Send + use<>)> {
        let running = self.running.clone().acquire_many_owned(permits).await;
        self.context.cpu.wait_for_quota().await;
        let cpus = u32::from(scheduling == Scheduling::Uninterruptible);
        let cpu = self.namespace_cpus.clone().acquire_many_owned(cpus).await;
        let thread = self.threads.take(1).await;
        // The memory is first, so that it is free before the next job starts.
        Some((self.context.memory.hold(scratch_bytes)?, (thread, cpu, running)))
    }
}

impl CpuMeter {
    fn start(run: Arc<GuestRun>) -> Self {
        let started = thread_cpu_time();
        Self { run, started, charged: Cell::new(started) }
    }

    /// Charges the container for the time since the last call. Returns the job's total.
    fn charge(&self) -> Duration {
        let now = thread_cpu_time();
        self.run.charge(now.saturating_sub(self.charged.replace(now)));
        now.saturating_sub(self.started)
    }

    fn checkpoint(self: Rc<Self>, limit: Option<Duration>, cancelled: CancellationToken) -> Checkpoint {
        Box::new(move || {
            let (used, slice) = (self.charge(), self.run.clone().next_slice());
            limit.is_none_or(|limit| used <= limit)
                && Handle::current().block_on(cancelled.run_until_cancelled(slice)).is_some()
        })
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
