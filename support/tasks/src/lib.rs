//! Restarts the long-running tasks of a process when they fail.
//!
//! A supervised task lives as long as its process: the scheduler, a controller, a node's lease. If it panics or exits
//! early, the [`Supervisor`] logs and counts the failure and restarts it, after a back-off that grows while it keeps
//! failing. A task that cannot be restarted stops the process instead: see [`Supervisor::failed`].
//!
//! **Invariant:** a restarted task relies on nothing that its last run may have left half done. Tasks that handle one
//! request or serve one connection are not restarted. If they fail, only that request does.

mod test_panics; // Panics on request, for tests.

mod backoff;
pub mod event_loops;
mod hang; // Distinguishes a process that hangs from a slow one.
mod staggered; // Fail-over between servers.
mod ticks; // Timeouts that outlast a pause of the host.

pub use backoff::BackoffSchedule;
pub use hang::{Hang, HangDetector, until_hung};
pub use staggered::first_success;
pub use ticks::{TICK, timeout_in_ticks};

use std::{any::Any, collections::BTreeMap, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt as _;
use parking_lot::Mutex;
use test_panics::run_with_test_panics;
use tokio::{sync::watch, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The back-off before a failed task is restarted. It doubles with each further failure.
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(100), Duration::from_secs(30));
/// A task that ran this long is healthy again, and its back-off is reset.
const WELL_AFTER: Duration = Duration::from_mins(1);

/// Starts the tasks of a process and restarts them until its shutdown. Clones share one state.
#[derive(Clone, Default)]
pub struct Supervisor(Arc<SupervisorInner>);

#[derive(Default)]
struct SupervisorInner {
    shutdown: CancellationToken,
    tasks: TaskTracker,
    /// Failures by task. The lock is held for single statements only.
    failures: Arc<Mutex<BTreeMap<String, u64>>>,
    /// Why the process must exit; `None` while it can keep running.
    fatal: watch::Sender<Option<String>>,
}

impl Supervisor {
    /// A supervisor that stops its tasks when `shutdown` is cancelled.
    pub fn new(shutdown: CancellationToken) -> Self {
        Self(Arc::new(SupervisorInner { shutdown, ..SupervisorInner::default() }))
    }

    /// A supervisor for tasks that may stop before the others, when its own token is cancelled. Their failures count
    /// for both supervisors.
    #[must_use]
    pub fn section(&self) -> Self {
        let shared = &self.0;
        Self(Arc::new(SupervisorInner {
            shutdown: shared.shutdown.child_token(),
            tasks: TaskTracker::new(),
            failures: shared.failures.clone(),
            fatal: shared.fatal.clone(),
        }))
    }

    /// The token that is cancelled when all tasks must stop.
    pub fn shutdown(&self) -> &CancellationToken {
        &self.0.shutdown
    }

    /// Spawns a task that runs until the shutdown. `start` creates its future, and is called again whenever the future
    /// panics or returns early. It gets the token that is cancelled at the shutdown.
    pub fn keep<F, P>(&self, task: impl Into<String>, mut start: F)
    where
        F: FnMut(CancellationToken) -> P + Send + 'static,
        P: Future<Output = ()> + Send + 'static,
    {
        let (own, task) = (self.clone(), task.into());
        self.0.tasks.spawn(async move {
            let shutdown = own.0.shutdown.clone();
            own.run(&task, || start(shutdown.clone()), || shutdown.is_cancelled()).await;
        });
    }

    /// As [`Supervisor::keep`], for a future that never completes and can be dropped at any `.await`.
    pub fn keep_endless<F, P>(&self, task: impl Into<String>, mut start: F)
    where
        F: FnMut() -> P + Send + 'static,
        P: Future<Output = ()> + Send + 'static,
    {
        self.keep(task, move |shutdown| {
            let work = start();
            async move {
                shutdown.run_until_cancelled(work).await;
            }
        });
    }

    /// Spawns a task that runs once, such as that of a connection. It is dropped at the shutdown, which
    /// [`Supervisor::stopped`] waits for. A panic stops only this task.
    pub fn spawn_until_shutdown(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.0.tasks.spawn(self.0.shutdown.clone().run_until_cancelled_owned(work));
    }

    /// Runs a future to completion on the caller's task, and restarts it if it panics. For tasks that have another
    /// owner, such as the worker of one pod.
    pub async fn finish<P: Future<Output = ()>>(&self, task: &str, start: impl FnMut() -> P) {
        self.run(task, start, || true).await;
    }

    /// Spawns a task that cannot be restarted. If it panics, or returns early with a reason, the process must exit: see
    /// [`Supervisor::failed`].
    pub fn rely_on(&self, task: impl Into<String>, work: impl Future<Output = String> + Send + 'static) {
        let (own, task) = (self.clone(), task.into());
        self.0.tasks.spawn(async move {
            let work = AssertUnwindSafe(run_with_test_panics(&task, work)).catch_unwind();
            let Some(outcome) = own.0.shutdown.run_until_cancelled(work).await else { return };
            let reason = outcome.unwrap_or_else(|panic| text_of(&*panic));
            own.count(&task);
            tracing::error!(task, reason, "a task failed that cannot be started again");
            own.0.fatal.send_if_modified(|fatal| {
                let is_first = fatal.is_none();
                fatal.get_or_insert(format!("{task} failed: {reason}"));
                is_first
            });
        });
    }

    /// Why the process must exit; `None` while it can keep running.
    pub fn failure(&self) -> Option<String> {
        self.0.fatal.borrow().clone()
    }

    /// Waits for a fatal failure, and returns its reason.
    pub async fn failed(&self) -> String {
        let mut fatal = self.0.fatal.subscribe();
        let failure = fatal.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.expect("the sender lives as long as this, and it was waited for")
    }

    /// The number of failures of each task that has failed.
    pub fn failures(&self) -> BTreeMap<String, u64> {
        self.0.failures.lock().clone()
    }

    /// Waits until all tasks have stopped. Call it after the shutdown.
    pub async fn stopped(&self) {
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    /// Counts a failure that `task` has already handled.
    pub fn count(&self, task: &str) {
        let mut failures = self.0.failures.lock();
        *failures.entry(task.into()).or_default() += 1;
    }

    /// Runs a future of `start` to completion, and another one if it panicked or if `is_over` is still false.
    async fn run<P: Future<Output = ()>>(
        &self,
        task: &str,
        mut start: impl FnMut() -> P,
        is_over: impl Fn() -> bool,
    ) {
        let mut backoff = BACKOFF.initial;
        loop {
            let started = Instant::now();
            // Boxed, because its wrappers reserve space for the future several times, and some tasks exist ten thousand
            // times.
            let life = run_with_test_panics(task, Box::pin(async { start().await }));
            let reason = match AssertUnwindSafe(life).catch_unwind().await {
                Ok(()) if is_over() => return,
                Ok(()) => "it exited early".into(),
                Err(panic) => text_of(&*panic),
            };
            self.count(task);
            if started.elapsed() > WELL_AFTER {
                backoff = BACKOFF.initial;
            }
            tracing::error!(task, reason, ?backoff, "a task failed and is started again");
            if self.0.shutdown.run_until_cancelled(tokio::time::sleep(backoff)).await.is_none() {
                return;
            }
            backoff = BACKOFF.next(backoff);
        }
    }
}

/// The message of a panic.
fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("it panicked: {}", text.unwrap_or("without a text"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_or_exits_early_is_started_again_until_the_shutdown() {
        let supervisor = Supervisor::default();
        let (lives, (well, mut is_well)) = (Arc::new(AtomicU32::new(0)), watch::channel(false));
        let well = Arc::new(well);
        supervisor.keep("scheduler", move |shutdown| {
            let (life, well) = (lives.fetch_add(1, SeqCst), well.clone());
            async move {
                assert!(life != 0, "the first life is short");
                if life > 1 {
                    well.send_replace(true);
                    shutdown.cancelled().await;
                }
            }
        });
        is_well.wait_for(|is_well| *is_well).await.unwrap();
        assert_eq!(supervisor.failures(), BTreeMap::from([("scheduler".into(), 2)]));
        assert_eq!(supervisor.failure(), None);

        supervisor.shutdown().cancel();
        supervisor.stopped().await;
        assert_eq!(supervisor.failures()["scheduler"], 2, "the end at the shutdown is none");
    }

    #[tokio::test]
    async fn a_section_ends_before_the_rest_and_shares_its_failures() {
        let supervisor = Supervisor::default();
        let section = supervisor.section();
        section.keep("controllers", |shutdown| async move { shutdown.cancelled().await });
        section.count("controllers");
        section.shutdown().cancel();
        section.stopped().await;
        assert!(!supervisor.shutdown().is_cancelled());
        assert_eq!(supervisor.failures()["controllers"], 1);
        section.rely_on("store", async { "never started".into() });
        supervisor.rely_on("store", async { "the log is gone".into() });
        assert_eq!(section.failed().await, "store failed: the log is gone");
    }

    #[tokio::test]
    async fn a_task_that_runs_once_is_dropped_before_the_supervisor_has_stopped() {
        let (supervisor, resource) = (Supervisor::default(), Arc::new(()));
        let held = resource.clone();
        supervisor.spawn_until_shutdown(async move {
            std::future::pending::<()>().await;
            drop(held);
        });
        supervisor.shutdown().cancel();
        supervisor.stopped().await;
        assert_eq!(Arc::strong_count(&resource), 1);
    }

    #[tokio::test]
    async fn a_supervised_task_that_panics_is_restarted_until_it_finishes() {
        let supervisor = Supervisor::default();
        let mut lives = 0;
        let work = supervisor.finish("pod worker", || {
            lives += 1;
            let is_last = lives == 3;
            async move { assert!(is_last, "not yet") }
        });
        work.await;
        assert_eq!(supervisor.failures()["pod worker"], 2);
    }

    #[tokio::test]
    async fn the_failure_of_a_task_that_cannot_restart_stops_the_process() {
        let supervisor = Supervisor::default();
        supervisor.rely_on("store", async { panic!("the log is gone") });
        let failure = supervisor.failed().await;
        assert_eq!(failure, "store failed: it panicked: the log is gone");
        assert_eq!(supervisor.failure(), Some(failure));
    }
}
