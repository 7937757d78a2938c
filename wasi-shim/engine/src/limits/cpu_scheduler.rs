//! Shares CPU time among guests: CPU limits, weights, and the threads on which long computations run.
//!
//! - A guest starts on the thread that polls its future, and may use a short slice of CPU time there. Most requests
//!   end within it.
//! - After that, it moves to the guest threads and waits in the queue (see `fair_queue`) for each further slice. A
//!   guest computes there only while it holds a slot. There are as many slots as CPUs, and some more for short
//!   requests. Guest threads have a slightly lower priority than those that do I/O, so long computations delay
//!   neither first slices nor the node's own work.
//! - If the last requests of a container were all long, its next ones start on the guest threads. So do those of a
//!   container with any recent long request, while its namespace has too many (see `long_requests`) and is not alone.
//! - A container that exceeds its CPU limit waits for the next period. As in cgroups, it has a quota per 100 ms, and
//!   what it used too much is deducted from the next periods.
//!
//! First slices count towards CPU limits, but not towards the container's share in the queue.
//!
//! Invariant: a [`GuestRun`] holds a slot only while its guest is being polled.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use naru_shares::PerNamespace;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::{
    cpu_clock::{self, Moment},
    epoch_ticker::{EpochTicker, TICK},
    event_loops,
    fair_queue::{FairQueue, Weight},
    long_requests::{self, LongRequests},
};

/// Epoch ticks until a guest is first checked. The first tick may be short, because the clock is already running.
pub const FREE_TICKS: u64 = 1;
/// The length of a guest's initial free slice, in nanoseconds of CPU time after its first check.
const FREE_NANOS: u64 = 500_000;
/// A request with this much CPU time in nanoseconds counts as long, too. One instruction, such as `memory.fill`, can take that
/// between two checks.
const LONG_NANOS: u64 = 2_000_000;
/// The length of a time slice granted by the queue, in epoch ticks.
const SLICE_TICKS: u64 = 3;
/// The number of long requests in a row after which a container's next requests start on the guest threads.
const LONG_IN_A_ROW: u32 = 8;
/// The CPU quota period, equal to the kernel's default.
const PERIOD: Duration = Duration::from_millis(100);
/// The niceness of guest threads.
const NICENESS: i32 = 3;

/// Shares CPU time among the guests of a node.
pub struct CpuScheduler {
    queue: Mutex<FairQueue<oneshot::Sender<Slot>>>,
    containers: AtomicU64,
    long_requests: PerNamespace<LongRequests>,
    ticker: Arc<EpochTicker>,
    threads: Option<tokio::runtime::Runtime>,
}

/// A permit to run on a CPU. Returned to the queue when dropped.
struct Slot(Option<Arc<CpuScheduler>>);

impl Slot {
    /// Drops the slot without returning it, if the caller has locked the queue and returns the slot itself.
    fn defuse(mut self) {
        self.0 = None;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(cpu) = &self.0 {
            let mut queue = cpu.lock();
            queue.release_slot();
            CpuScheduler::serve(cpu, &mut queue);
        }
    }
}

impl CpuScheduler {
    pub fn new() -> std::io::Result<Arc<Self>> {
        Self::with_slots(std::thread::available_parallelism().map_or(1, std::num::NonZero::get))
    }

    fn with_slots(slots: usize) -> std::io::Result<Arc<Self>> {
        let threads = tokio::runtime::Builder::new_multi_thread()
            // Twice as many threads, because short requests may get an additional slot (see `fair_queue`).
            .worker_threads(2 * slots)
            .thread_name("naru-guest")
            .on_thread_start(lower_priority)
            .enable_all()
            .build()?;
        Ok(Arc::new(Self {
            queue: Mutex::new(FairQueue::new(slots)),
            containers: AtomicU64::new(0),
            long_requests: PerNamespace::new(),
            ticker: EpochTicker::start()?,
            threads: Some(threads),
        }))
    }

    /// Registers `engine` for epoch interruption.
    pub fn interrupt(&self, engine: wasmtime::Engine) {
        self.ticker.interrupt(engine);
    }

    /// The threads for long computations, and for all commands.
    pub fn threads(&self) -> &tokio::runtime::Handle {
        self.threads.as_ref().expect("taken only when dropped").handle()
    }

    fn lock(&self) -> MutexGuard<'_, FairQueue<oneshot::Sender<Slot>>> {
        self.queue.lock()
    }

    /// Grants free slots to waiting guests.
    fn serve(this: &Arc<Self>, queue: &mut FairQueue<oneshot::Sender<Slot>>) {
        while let Some(waiter) = queue.pop() {
            if let Err(slot) = waiter.send(Slot(Some(this.clone()))) {
                // The guest was killed while it waited.
                queue.release_slot();
                slot.defuse();
            }
        }
    }
}

/// Lowers the priority of this thread. Has no effect if the system forbids it.
pub(crate) fn lower_priority() {
    let _ = rustix::process::setpriority_process(None, NICENESS);
}

impl Drop for CpuScheduler {
    fn drop(&mut self) {
        self.ticker.stop();
        if let Some(threads) = self.threads.take() {
            threads.shutdown_background();
        }
    }
}

/// The CPU limit, weight and usage of one container.
pub struct CpuAccount {
    cpu: Arc<CpuScheduler>,
    id: u64,
    shares: AtomicU64,
    /// The quota per period in nanoseconds; 0 is no limit.
    quota_nanos: AtomicU64,
    used_nanos: AtomicU64,
    /// The number of the container's latest consecutive requests that outlasted their free slice.
    long_in_a_row: AtomicU32,
    /// The [`Moment`] until which the container's last long request is recent. 0 if it had none.
    long_until: AtomicU64,
    namespace_long_requests: Arc<LongRequests>,
    throttle: Mutex<Throttle>,
}

/// The throttling state of a container. Locked only briefly, never across `.await`.
struct Throttle {
    period_start: Instant,
    used: Duration,
    throttled_until: Instant,
    active_periods: u64,
    periods: u64,
    time: Duration,
}

/// How often and how long a container was throttled by its CPU limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Throttled {
    /// The periods in which a guest ran or waited for its quota.
    pub active_periods: u64,
    pub periods: u64,
    pub time: Duration,
}

impl CpuAccount {
    pub fn new(cpu: Arc<CpuScheduler>, namespace: &str, shares: u64, limit_millis: Option<u64>) -> Self {
        let now = Instant::now();
        let account = Self {
            id: cpu.containers.fetch_add(1, Relaxed),
            namespace_long_requests: cpu.long_requests.get_or_insert_with(namespace, LongRequests::default),
            cpu,
            shares: AtomicU64::new(shares),
            quota_nanos: AtomicU64::new(0),
            used_nanos: AtomicU64::new(0),
            long_in_a_row: AtomicU32::new(0),
            long_until: AtomicU64::new(0),
            throttle: Mutex::new(Throttle {
                period_start: now,
                used: Duration::ZERO,
                throttled_until: now,
                active_periods: 0,
                periods: 0,
                time: Duration::ZERO,
            }),
        };
        account.set_limits(shares, limit_millis);
        account
    }

    /// Sets the weight and the limit. Guests that wait for the next period continue to wait for it.
    pub fn set_limits(&self, shares: u64, limit_millis: Option<u64>) {
        self.shares.store(shares, Relaxed);
        let per_milli = PERIOD.as_nanos() as u64 / 1000;
        self.quota_nanos
            .store(limit_millis.map_or(0, |millis| millis.max(1).saturating_mul(per_milli)), Relaxed);
    }

    fn quota(&self) -> Option<Duration> {
        Some(self.quota_nanos.load(Relaxed)).filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    }

    pub fn cpu(&self) -> &Arc<CpuScheduler> {
        &self.cpu
    }

    pub fn used(&self) -> Duration {
        Duration::from_nanos(self.used_nanos.load(Relaxed))
    }

    pub fn throttled(&self) -> Throttled {
        let throttle = self.throttle.lock();
        Throttled { active_periods: throttle.active_periods, periods: throttle.periods, time: throttle.time }
    }

    fn record_long_request(&self) {
        let now = Moment::now();
        self.long_in_a_row.fetch_add(1, Relaxed);
        self.long_until.store(now.0 + long_requests::MEMORY, Relaxed);
        self.namespace_long_requests.record(now, event_loops::count());
    }

    /// Whether the container's next request starts on the guest threads.
    fn starts_detached(&self) -> bool {
        let long_until = self.long_until.load(Relaxed);
        if long_until == 0 {
            return false;
        }
        let now = Moment::now();
        self.long_in_a_row.load(Relaxed) >= LONG_IN_A_ROW
            || now.0 < long_until
                && self.namespace_long_requests.is_over_rate(now)
                && self.cpu.long_requests.has_several()
    }

    fn weight(&self) -> Weight {
        Weight { id: self.id, shares: self.shares.load(Relaxed) }
    }

    /// Adds CPU time in nanoseconds. Backends call it for work that they do for a guest on other threads.
    pub fn charge(&self, nanos: u64) {
        self.used_nanos.fetch_add(nanos, Relaxed);
        if let Some(quota) = self.quota() {
            let mut throttle = self.throttle.lock();
            throttle.start_period(quota, Instant::now());
            throttle.used += Duration::from_nanos(nanos);
        }
    }

    /// Waits while the container exceeds its CPU limit.
    pub async fn wait_for_quota(&self) {
        // Read the quota again each time, because the limit may have changed.
        while let Some(quota) = self.quota() {
            let wait = {
                let mut throttle = self.throttle.lock();
                throttle.wait(quota, Instant::now())
            };
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => return,
            }
        }
    }

    /// The slice length in ticks. It is shorter for low limits, so that one slice does not use the quota of many
    /// periods.
    fn slice_ticks(&self) -> u64 {
        let Some(quota) = self.quota() else { return SLICE_TICKS };
        ((quota / 2).as_micros() as u64 / TICK.as_micros() as u64).clamp(1, SLICE_TICKS)
    }
}

impl Drop for CpuAccount {
    fn drop(&mut self) {
        self.cpu.lock().remove_container(self.id);
    }
}

impl Throttle {
    /// Deducts the quota of all periods that have passed since the last call.
    fn start_period(&mut self, quota: Duration, now: Instant) {
        let passed = now.saturating_duration_since(self.period_start).as_nanos() / PERIOD.as_nanos();
        self.active_periods += u64::from(passed > 0 || self.active_periods == 0);
        if passed > 0 {
            let passed = u32::try_from(passed).unwrap_or(u32::MAX);
            self.used = self.used.saturating_sub(quota.saturating_mul(passed));
            self.period_start += PERIOD * passed;
        }
    }

    /// How long to wait until the next period, if the quota is used up. Guests that wait at the same time count once.
    fn wait(&mut self, quota: Duration, now: Instant) -> Option<Duration> {
        self.start_period(quota, now);
        if self.used < quota {
            return None;
        }
        let until = self.period_start + PERIOD;
        if until > self.throttled_until {
            let from = self.throttled_until.max(now);
            self.periods += 1;
            self.time += until.saturating_duration_since(from);
            self.throttled_until = until;
        }
        Some(until.saturating_duration_since(now))
    }
}

/// The scheduling state of one guest. Shared by its instance and the future that polls it.
pub struct GuestRun {
    account: Arc<CpuAccount>,
    slot: Mutex<Option<Slot>>,
    /// CPU time in nanoseconds, and the part of it that was charged to the container's share.
    computed: AtomicU64,
    charged: AtomicU64,
    /// `computed` when the instance took its latest request.
    last_request: AtomicU64,
    /// The part of `computed` that is in the records of requests.
    recorded: AtomicU64,
    /// `computed` at the first check.
    first_check: AtomicU64,
    /// Whether the free slice is used up.
    is_long: AtomicBool,
    /// Whether the guest must move to the guest threads before it continues.
    must_detach: AtomicBool,
    /// Whether the guest runs on the guest threads.
    is_detached: AtomicBool,
    /// Whether the guest waits for CPU time, and not for I/O or a timer.
    is_waiting: AtomicBool,
}

/// Marks a guest that has not been checked yet.
const NEVER: u64 = u64::MAX;

impl GuestRun {
    /// The state for a guest that starts on an I/O thread.
    pub fn on_io_thread(account: Arc<CpuAccount>) -> Arc<Self> {
        let run = Self::new(account, false);
        run.restart();
        run
    }

    /// The state for a guest that starts on the guest threads.
    pub fn on_guest_thread(account: Arc<CpuAccount>) -> Arc<Self> {
        Self::new(account, true)
    }

    fn new(account: Arc<CpuAccount>, is_detached: bool) -> Arc<Self> {
        Arc::new(Self {
            account,
            slot: Mutex::new(None),
            computed: AtomicU64::new(0),
            charged: AtomicU64::new(0),
            last_request: AtomicU64::new(0),
            recorded: AtomicU64::new(0),
            first_check: AtomicU64::new(NEVER),
            is_long: AtomicBool::new(false),
            must_detach: AtomicBool::new(false),
            is_detached: AtomicBool::new(is_detached),
            is_waiting: AtomicBool::new(false),
        })
    }

    /// Resets the state for a reused instance's next request, which gets a new free slice and may start on any thread.
    pub fn restart(&self) {
        self.computed.store(0, Relaxed);
        self.charged.store(0, Relaxed);
        self.last_request.store(0, Relaxed);
        self.recorded.store(0, Relaxed);
        self.first_check.store(NEVER, Relaxed);
        self.is_long.store(false, Relaxed);
        self.must_detach.store(self.account.starts_detached(), Relaxed);
        self.is_detached.store(false, Relaxed);
        self.is_waiting.store(false, Relaxed);
    }

    /// Gives a new free slice to an instance that takes another request while it is in use, unless it has become long.
    pub fn renew(&self) {
        self.first_check.store(NEVER, Relaxed);
        self.restart_cpu_limit();
    }

    /// Restarts the limit on a request's CPU time, for a WebSocket's message. It gives no free slice: a guest with many short
    /// messages would never be throttled.
    pub fn restart_cpu_limit(&self) {
        self.last_request.store(self.computed.load(Relaxed), Relaxed);
    }

    /// The CPU time since the instance took its latest request.
    pub(crate) fn since_last_request(&self) -> Duration {
        Duration::from_nanos(self.computed.load(Relaxed).saturating_sub(self.last_request.load(Relaxed)))
    }

    /// Charges CPU time to the container's limit and share. For a run of the host's own code, which [`Metered`] does not poll.
    pub fn charge(&self, time: Duration) {
        let nanos = time.as_nanos() as u64;
        self.computed.fetch_add(nanos, Relaxed);
        self.account.charge(nanos);
        self.charge_share(&mut self.account.cpu.lock());
    }

    /// Counts CPU time towards the current request. Another run has charged it to the container.
    pub(crate) fn add_charged(&self, time: Duration) {
        for counter in [&self.computed, &self.charged] {
            counter.fetch_add(time.as_nanos() as u64, Relaxed);
        }
    }

    /// The CPU time since the last call. To be called while [`Metered`] polls the guest.
    pub(crate) fn take_unrecorded(&self) -> Duration {
        charge_so_far(self);
        let computed = self.computed.load(Relaxed);
        Duration::from_nanos(computed.saturating_sub(self.recorded.swap(computed, Relaxed)))
    }

    /// Runs `task`, which polls this run's guest, on a task of its own. The task starts on the current runtime, and moves to
    /// the guest threads if the guest computes for long.
    pub fn spawn(self: Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let mut task = Box::pin(task);
        tokio::spawn(async move {
            let must_move = self.take_detach_request()
                || poll_fn(|context| match task.as_mut().poll(context) {
                    Poll::Ready(()) => Poll::Ready(false),
                    Poll::Pending if self.take_detach_request() => Poll::Ready(true),
                    Poll::Pending => Poll::Pending,
                })
                .await;
            if must_move {
                self.account.cpu.threads().spawn(task);
            }
        });
    }

    /// Whether the guest must be polled on [`CpuScheduler::threads`] from now on. Returns true only once.
    pub fn take_detach_request(&self) -> bool {
        self.must_detach.swap(false, Relaxed) && !self.is_detached.swap(true, Relaxed)
    }

    /// Records that the guest is polled on [`CpuScheduler::threads`] from now on.
    pub fn set_detached(&self) {
        self.must_detach.store(false, Relaxed);
        self.is_detached.store(true, Relaxed);
    }

    /// Whether the guest waits for CPU time, and not for I/O or a timer.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting.load(Relaxed)
    }

    pub fn slice_ticks(&self) -> u64 {
        self.account.slice_ticks()
    }

    /// Called at an epoch deadline. Returns whether the guest must wait for its next slice; if not, it is checked
    /// again after one tick.
    pub fn is_slice_over(&self) -> bool {
        charge_so_far(self);
        if self.is_long.load(Relaxed) {
            return true;
        }
        let computed = self.computed.load(Relaxed);
        let first_check = self.first_check.load(Relaxed);
        if first_check == NEVER {
            // The first check only sets the start. Its thread may have waited for a CPU behind long computations, and
            // to queue the guest now would make it wait for them again.
            self.first_check.store(computed, Relaxed);
            return false;
        }
        if computed - first_check < FREE_NANOS {
            return false;
        }
        self.is_long.store(true, Relaxed);
        self.charged.store(computed, Relaxed);
        self.account.record_long_request();
        true
    }

    /// Records that the guest has finished.
    fn end(&self) {
        let long_in_a_row = &self.account.long_in_a_row;
        if self.is_long.load(Relaxed) {
            // It has been counted.
        } else if self.since_last_request().as_nanos() >= LONG_NANOS.into() {
            self.account.record_long_request();
        } else if long_in_a_row.load(Relaxed) > 0 {
            long_in_a_row.store(0, Relaxed);
        }
    }

    /// Called at the end of a slice. Waits until the guest may compute again.
    pub async fn next_slice(self: Arc<Self>) {
        self.is_waiting.store(true, Relaxed);
        // Enter the queue before the move, so that the slot may be granted by the time the guest arrives. With a CPU
        // limit, it must first wait for its quota.
        let early = self.account.quota().is_none().then(|| self.enqueue());
        if !self.is_detached.load(Relaxed) {
            self.must_detach.store(true, Relaxed);
            // The guest is polled again after the move, or dropped.
            poll_fn(|_| if self.is_detached.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
        let granted = match early {
            Some(granted) => granted,
            None => {
                self.release();
                self.account.wait_for_quota().await;
                self.enqueue()
            }
        };
        // Yield even if the slot is granted at once. Guests that have not started are not in the queue but behind
        // this one on its thread, and whoever wants to abort this guest needs a chance to do so.
        tokio::task::yield_now().await;
        let slot = granted.await.expect("a guest stays in the queue until it is served");
        *self.lock_slot() = Some(slot);
        self.is_waiting.store(false, Relaxed);
    }

    /// Enqueues the guest. Any slot that it holds is released in the same step, so that it can only lose the slot to a
    /// guest with higher priority.
    fn enqueue(&self) -> oneshot::Receiver<Slot> {
        let (sender, granted) = oneshot::channel();
        let held = self.lock_slot().take();
        let mut queue = self.account.cpu.lock();
        self.charge_share(&mut queue);
        queue.push(self.account.weight(), self.computed.load(Relaxed), sender);
        if let Some(held) = held {
            queue.release_slot();
            held.defuse();
        }
        CpuScheduler::serve(&self.account.cpu, &mut queue);
        granted
    }

    fn release(&self) {
        let Some(slot) = self.lock_slot().take() else { return };
        let mut queue = self.account.cpu.lock();
        self.charge_share(&mut queue);
        queue.release_slot();
        slot.defuse();
        CpuScheduler::serve(&self.account.cpu, &mut queue);
    }

    fn charge_share(&self, queue: &mut FairQueue<oneshot::Sender<Slot>>) {
        let computed = self.computed.load(Relaxed);
        queue.charge(self.account.weight(), computed - self.charged.swap(computed, Relaxed));
    }

    fn lock_slot(&self) -> MutexGuard<'_, Option<Slot>> {
        self.slot.lock()
    }
}

/// Polls a guest, measures its CPU time, keeps the epoch clock running, and returns its slot when it waits.
pub struct Metered<F: ?Sized> {
    run: Arc<GuestRun>,
    guest: Pin<Box<F>>,
}

impl<F: Future + ?Sized> Metered<F> {
    pub fn new(run: Arc<GuestRun>, guest: Pin<Box<F>>) -> Self {
        Self { run, guest }
    }

    pub fn run(&self) -> &Arc<GuestRun> {
        &self.run
    }
}

impl<F: Future + ?Sized> Future for Metered<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let metered = MeteredPoll::begin(&this.run);
        let result = this.guest.as_mut().poll(context);
        drop(metered);
        if result.is_ready() {
            this.run.end();
        }
        result
    }
}

impl<F: ?Sized> Drop for Metered<F> {
    fn drop(&mut self) {
        self.run.release();
    }
}

thread_local! {
    /// The time up to which this thread's current guest has been charged.
    static UNCHARGED_SINCE: Cell<Moment> = const { Cell::new(Moment(0)) };
}

fn charge_so_far(run: &GuestRun) {
    let now = Moment::now();
    let since = UNCHARGED_SINCE.replace(now);
    let nanos = cpu_clock::computed(now.since(since), now);
    // Only the thread that polls the guest writes this.
    run.computed.store(run.computed.load(Relaxed) + nanos, Relaxed);
    run.account.charge(nanos);
}

/// One poll of a guest. Polls may be nested, if a guest calls a container on the same node. The clock of the outer
/// guest stands still during the inner poll.
struct MeteredPoll<'a> {
    run: &'a GuestRun,
    began: Moment,
    outer: Moment,
}

impl<'a> MeteredPoll<'a> {
    fn begin(run: &'a GuestRun) -> Self {
        run.account.cpu.ticker.enter();
        let began = cpu_clock::begin();
        Self { run, began, outer: UNCHARGED_SINCE.replace(began) }
    }
}

impl Drop for MeteredPoll<'_> {
    fn drop(&mut self) {
        charge_so_far(self.run);
        let now = UNCHARGED_SINCE.get();
        UNCHARGED_SINCE.set(Moment(self.outer.0 + now.since(self.began)));
        self.run.release();
        self.run.account.cpu.ticker.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: Duration = Duration::from_millis(10);

    fn throttle(now: Instant) -> Throttle {
        Throttle {
            period_start: now,
            used: Duration::ZERO,
            throttled_until: now,
            active_periods: 0,
            periods: 0,
            time: Duration::ZERO,
        }
    }

    #[test]
    fn cpu_time_over_the_quota_is_deducted_from_the_next_periods() {
        let start = Instant::now();
        let mut throttle = throttle(start);
        throttle.used = QUOTA * 2 + QUOTA / 2;
        assert_eq!(throttle.wait(QUOTA, start), Some(PERIOD));
        assert_eq!(
            throttle.wait(QUOTA, start),
            Some(PERIOD),
            "a second guest of the container waits for the same end"
        );
        assert_eq!(throttle.periods, 1);
        assert_eq!(throttle.wait(QUOTA, start + PERIOD), Some(PERIOD));
        assert_eq!(throttle.wait(QUOTA, start + PERIOD * 2), None);
        assert_eq!((throttle.periods, throttle.time), (2, PERIOD * 2));
    }

    #[test]
    fn unused_cpu_quota_does_not_carry_over() {
        let start = Instant::now();
        let mut throttle = throttle(start);
        throttle.start_period(QUOTA, start + PERIOD * 50);
        throttle.used += QUOTA;
        assert!(throttle.wait(QUOTA, start + PERIOD * 50).is_some());
    }

    fn account(cpu: &Arc<CpuScheduler>) -> Arc<CpuAccount> {
        Arc::new(CpuAccount::new(cpu.clone(), "shop", 1024, None))
    }

    #[tokio::test]
    async fn a_cancelled_guest_frees_its_cpu_slot() {
        let cpu = CpuScheduler::with_slots(1).unwrap();
        let account = account(&cpu);
        let [first, second, third, fourth] = [(); 4].map(|()| GuestRun::on_guest_thread(account.clone()));
        // One slot for the CPU, and another because both guests are short.
        let held = [first.enqueue().await.unwrap(), second.enqueue().await.unwrap()];
        drop(third.enqueue());
        let mut waits = fourth.enqueue();
        assert!(waits.try_recv().is_err());
        drop(held);
        // The slot was granted, but not taken yet.
        drop(waits);
        let _both = [first.enqueue().await.unwrap(), second.enqueue().await.unwrap()];
    }

    /// Simulates a guest that is checked up to `samples` times, and gets `nanos` of CPU time in between.
    fn run(account: &Arc<CpuAccount>, samples: usize, nanos: u64) -> Arc<GuestRun> {
        let run = GuestRun::on_io_thread(account.clone());
        for _ in 0..samples {
            run.computed.fetch_add(nanos, Relaxed);
            UNCHARGED_SINCE.set(Moment::now());
            if run.is_slice_over() {
                break;
            }
        }
        run.end();
        run
    }

    #[test]
    fn waiting_for_a_cpu_does_not_mark_a_request_as_long() {
        let account = account(&CpuScheduler::with_slots(1).unwrap());
        assert!(!run(&account, 1, 4_000_000).is_long.load(Relaxed), "the first sample tells nothing");
        assert!(!run(&account, 20, 10_000).is_long.load(Relaxed));
        assert!(run(&account, 2, 1_000_000).is_long.load(Relaxed));
    }

    #[test]
    fn after_only_long_requests_new_ones_start_on_the_guest_threads() {
        let account = account(&CpuScheduler::with_slots(1).unwrap());
        for count in 0..LONG_IN_A_ROW {
            assert!(!GuestRun::on_io_thread(account.clone()).take_detach_request());
            // Every other one is never checked a second time.
            let (samples, nanos) = if count % 2 == 0 { (2, 1_000_000) } else { (1, LONG_NANOS) };
            run(&account, samples, nanos);
        }
        assert!(GuestRun::on_io_thread(account.clone()).take_detach_request());
        run(&account, 1, 10_000);
        assert!(!GuestRun::on_io_thread(account.clone()).take_detach_request());
    }

    #[test]
    fn short_requests_between_many_long_ones_leave_the_event_loops_to_other_namespaces() {
        let cpu = CpuScheduler::with_slots(1).unwrap();
        let (mixed, sibling) = (account(&cpu), account(&cpu));
        let starts_detached = |account| GuestRun::on_io_thread(Arc::clone(account)).take_detach_request();
        let alternate = || {
            for _ in 0..100 * event_loops::count() {
                run(&mixed, 2, 1_000_000);
                run(&mixed, 1, 10_000);
            }
        };
        alternate();
        assert!(!starts_detached(&mixed), "its namespace is alone");
        let neighbour = Arc::new(CpuAccount::new(cpu, "blog", 1024, None));
        run(&neighbour, 2, 1_000_000);
        alternate();
        assert_eq!([&mixed, &sibling, &neighbour].map(starts_detached), [true, false, false]);
    }
}
