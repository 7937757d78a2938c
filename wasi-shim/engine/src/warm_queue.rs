//! The queue in which requests wait for a warm instance, if a new one would first have to load its application.
//!
//! The first request leaves the queue to make an instance in three cases:
//!
//! - The present instances need longer for the queue than a load takes.
//! - None of them has become free for that long. They may serve streams, or wait for this very request.
//! - Recent waits add up to that time. So lasting load gets more instances, even if each wait is short.
//!
//! Loading is computation, so loads begin no faster than the cores can finish them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, timeout},
};

/// Further requests go on to the queue for memory, which refuses those that are too many.
const MAX_WAITING: usize = 1024;
const MAX_WAIT: Duration = Duration::from_secs(10);
/// How often the first request reconsiders, since a failed instance is not announced.
const RECHECK: Duration = Duration::from_millis(10);
/// The least estimate of a load while the first one is in progress.
const MIN_ESTIMATE: Duration = Duration::from_millis(50);
/// The number of uses over which their duration is averaged.
const SMOOTHING: u32 = 4;

/// The instances for which a [`WarmQueue`] waits.
pub trait Instances {
    type Instance;

    fn take_idle(&self) -> Option<Self::Instance>;
    /// Includes those that are loading.
    fn count(&self) -> u64;
    /// The container's CPU time, which no load can have exceeded.
    fn cpu_time(&self) -> Duration;
}

pub struct WarmQueue {
    cores: u32,
    places: Semaphore,
    /// Held by the first request. The others get it in order.
    first: tokio::sync::Mutex<()>,
    released: Notify,
    history: Mutex<History>,
}

/// The time from the lease of an instance to its release.
#[derive(Clone, Copy)]
pub struct Use {
    since: Instant,
    is_first: bool,
}

struct History {
    /// The shortest first use of an instance.
    load_time: Option<Duration>,
    /// The moving average of later uses.
    use_time: Duration,
    last_load: Instant,
    /// The start of the last use for whose end it is worth waiting.
    last_turn: Instant,
    last_wait: Instant,
    /// The time for which the queue has recently had requests.
    waited: Duration,
}

impl WarmQueue {
    pub fn new(cores: usize) -> Self {
        let now = Instant::now();
        Self {
            cores: cores.max(1) as u32,
            places: Semaphore::new(MAX_WAITING),
            first: tokio::sync::Mutex::default(),
            released: Notify::new(),
            history: Mutex::new(History {
                load_time: None,
                use_time: Duration::ZERO,
                last_load: now,
                last_turn: now,
                last_wait: now,
                waited: Duration::ZERO,
            }),
        }
    }

    /// Returns a warm instance, or `None` if the request should make one.
    pub async fn wait<I: Instances>(&self, instances: &I) -> Option<I::Instance> {
        if self.len() == 0
            && let Some(instance) = instances.take_idle()
        {
            return Some(instance);
        }
        let _place = self.places.try_acquire().ok()?;
        let warm = async {
            let _first = self.first.lock().await;
            let mut waited = Duration::ZERO;
            loop {
                let should_load = self.should_load(instances, waited);
                let idle = instances.take_idle();
                if idle.is_some() || should_load {
                    return idle;
                }
                let since = Instant::now();
                let _ = timeout(RECHECK, self.released.notified()).await;
                waited = since.elapsed();
            }
        };
        // Boxed, so that the future of a request that does not wait stays small.
        Box::pin(timeout(MAX_WAIT, warm)).await.ok().flatten()
    }

    fn len(&self) -> u32 {
        (MAX_WAITING - self.places.available_permits()) as u32
    }

    /// `waited` is the first request's time since the last call.
    fn should_load(&self, instances: &impl Instances, waited: Duration) -> bool {
        let (now, count) = (Instant::now(), instances.count() as u32);
        let mut history = self.history.lock();
        let load_time = history.load_time.unwrap_or_else(|| MIN_ESTIMATE + 2 * instances.cpu_time());
        let is_recent = now - history.last_wait <= load_time + waited;
        history.waited = if is_recent { history.waited + waited } else { waited };
        history.last_wait = now;
        let Some(backlog) = (history.use_time * self.len()).checked_div(count) else { return true };
        let is_worth_it = backlog.max(now - history.last_turn).max(history.waited) >= load_time;
        is_worth_it && now - history.last_load >= load_time / self.cores
    }

    /// Records the lease of a new instance.
    pub fn begin_load(&self, is_only_instance: bool) -> Use {
        let since = Instant::now();
        let mut history = self.history.lock();
        (history.last_load, history.waited) = (since, Duration::ZERO);
        if is_only_instance {
            history.last_turn = since;
        }
        Use { since, is_first: true }
    }

    /// Records the lease of an idle instance.
    pub fn begin_reuse(&self) -> Use {
        let since = Instant::now();
        self.history.lock().last_turn = since;
        Use { since, is_first: false }
    }

    /// Records that an instance has become idle.
    pub fn end(&self, ended: Use, instances: &impl Instances) {
        let time = ended.since.elapsed();
        let mut history = self.history.lock();
        let load_time = history.load_time.unwrap_or(MAX_WAIT);
        if ended.is_first {
            history.load_time = Some(load_time.min(time).min(instances.cpu_time()));
            // The requests have waited for this load, which is no reason for another.
            history.waited = Duration::ZERO;
        } else {
            // One stream must not outweigh many requests.
            history.use_time = (history.use_time * (SMOOTHING - 1) + time.min(2 * load_time)) / SMOOTHING;
        }
        drop(history);
        self.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const LOAD: Duration = Duration::from_millis(1500);
    const QUICK: Duration = Duration::from_millis(10);
    const STREAM: Duration = Duration::from_mins(1);

    /// An application on two cores.
    struct Application {
        queue: WarmQueue,
        idle: Cell<u64>,
        count: Cell<u64>,
        since: Instant,
    }

    impl Instances for Application {
        type Instance = Use;

        fn take_idle(&self) -> Option<Use> {
            self.idle.set(self.idle.get().checked_sub(1)?);
            Some(self.queue.begin_reuse())
        }

        fn count(&self) -> u64 {
            self.count.get()
        }

        fn cpu_time(&self) -> Duration {
            self.since.elapsed().min(LOAD)
        }
    }

    impl Application {
        fn cold() -> Self {
            Self { queue: WarmQueue::new(2), idle: Cell::new(0), count: Cell::new(0), since: Instant::now() }
        }

        async fn warm() -> Self {
            let application = Self::cold();
            application.request(Duration::ZERO).await;
            application
        }

        /// Returns the time until the handler began.
        async fn request(&self, duration: Duration) -> Duration {
            let arrival = Instant::now();
            let used = match self.queue.wait(self).await {
                Some(used) => used,
                None => {
                    let used = self.queue.begin_load(self.count.replace(self.count.get() + 1) == 0);
                    sleep(LOAD).await;
                    used
                }
            };
            let delay = arrival.elapsed();
            sleep(duration).await;
            self.idle.set(self.idle.get() + 1);
            self.queue.end(used, self);
            delay
        }

        /// Returns the longest delay.
        async fn burst(&self, requests: usize, duration: Duration) -> Duration {
            join_all((0..requests).map(|_| self.request(duration))).await.into_iter().max().unwrap()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_quick_requests_needs_one_instance_also_after_waking() {
        let application = Application::cold();
        assert!(application.burst(50, QUICK).await < 2 * LOAD);
        sleep(2 * LOAD).await;
        assert!(application.burst(50, QUICK).await < LOAD);
        assert_eq!(application.count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_does_not_wait_for_a_stream_and_makes_few_instances() {
        let application = Application::warm().await;
        let burst = async {
            sleep(LOAD).await;
            application.burst(50, QUICK).await
        };
        let (_, delay) = tokio::join!(application.request(STREAM), burst);
        assert!(delay < 3 * LOAD && application.count() <= 4, "{delay:?}, {}", application.count());
    }

    #[tokio::test(start_paused = true)]
    async fn each_stream_gets_an_instance() {
        let application = Application::warm().await;
        assert!(application.burst(4, STREAM).await < 4 * LOAD);
        assert_eq!(application.count(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_load_gets_more_instances_although_each_wait_is_short() {
        let application = Application::warm().await;
        let client = async || {
            for _ in 0..500 {
                application.request(QUICK).await;
            }
        };
        tokio::join!(client(), client());
        assert_eq!(application.count(), 2);
    }
}
