//! Wakes the watchers of one resource when it has new events.
//!
//! By default, a watcher is woken for every event. Watchers with batched wake-ups are woken together, with a delay
//! between wake-ups: waking a connection and sending a frame costs the same for one event as for ten, and with a
//! hundred watchers that is most of the cost of a write.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, futures::Notified},
    time::Instant,
};

/// With fewer watchers than this, wake-ups are not delayed.
const MIN_BATCHED: usize = 16;
/// The delay after the batched watchers were woken, per watcher. Waking one and sending it a frame takes about 15 µs of
/// CPU, so all of them take at most about a sixth of a core.
const DELAY_PER_WATCHER: Duration = Duration::from_micros(90);
/// The longest delay, regardless of the number of watchers.
const MAX_DELAY: Duration = Duration::from_millis(10);

pub(super) struct WatchNotifier {
    delay_per_watcher: Duration,
    max_delay: Duration,
    /// Wakes the watchers without batched wake-ups.
    unbatched: Notify,
    batched: Notify,
    batched_count: AtomicUsize,
    delay: Mutex<Delay>,
}

#[derive(Default)]
struct Delay {
    ends: Option<Instant>,
    /// Whether a task is waiting to wake the batched watchers at the end of the delay.
    is_awaited: bool,
}

impl Default for WatchNotifier {
    fn default() -> Self {
        Self {
            delay_per_watcher: DELAY_PER_WATCHER,
            max_delay: MAX_DELAY,
            unbatched: Notify::new(),
            batched: Notify::new(),
            batched_count: AtomicUsize::new(0),
            delay: Mutex::default(),
        }
    }
}

impl WatchNotifier {
    /// Wakes all watchers. During a delay, the batched ones are woken at its end.
    pub fn notify(self: &Arc<Self>) {
        self.unbatched.notify_waiters();
        match self.batched_count.load(Ordering::Relaxed) {
            0 => {}
            1..MIN_BATCHED => self.batched.notify_waiters(),
            _ => self.notify_batched(),
        }
    }

    /// Wakes all watchers without delay, because their history ends.
    pub fn notify_at_once(&self) {
        self.unbatched.notify_waiters();
        self.batched.notify_waiters();
    }

    fn notify_batched(self: &Arc<Self>) {
        let now = Instant::now();
        let mut delay = self.delay.lock();
        if delay.is_awaited {
            return;
        }
        if let Some(ends) = delay.ends.filter(|ends| *ends > now)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            delay.is_awaited = true;
            let notifier = Arc::clone(self);
            runtime.spawn(async move {
                tokio::time::sleep_until(ends).await;
                notifier.end_delay();
            });
            return;
        }
        delay.ends = Some(now + self.delay_length());
        drop(delay);
        self.batched.notify_waiters();
    }

    fn end_delay(&self) {
        let mut delay = self.delay.lock();
        *delay = Delay { ends: Some(Instant::now() + self.delay_length()), is_awaited: false };
        drop(delay);
        self.batched.notify_waiters();
    }

    fn delay_length(&self) -> Duration {
        let watchers = u32::try_from(self.batched_count.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        self.delay_per_watcher.saturating_mul(watchers).min(self.max_delay)
    }

    /// Returns a future that completes at the next notification.
    pub fn notified<'a>(&'a self, listener: &Listener) -> Notified<'a> {
        if listener.is_batched { self.batched.notified() } else { self.unbatched.notified() }
    }

    pub fn listen(notifier: Arc<Self>) -> Listener {
        Listener { notifier, is_batched: false }
    }
}

/// A watcher's registration with a notifier.
pub(super) struct Listener {
    notifier: Arc<WatchNotifier>,
    is_batched: bool,
}

impl Listener {
    pub fn with_batched_wakeups(self) -> Self {
        self.notifier.batched_count.fetch_add(1, Ordering::Relaxed);
        let notifier = Arc::clone(&self.notifier);
        Self { notifier, is_batched: true }
    }

    pub fn notifier(&self) -> &Arc<WatchNotifier> {
        &self.notifier
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if self.is_batched {
            self.notifier.batched_count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn many_watchers_are_woken_in_batches() {
        let hour = Duration::from_hours(1);
        let notifier =
            Arc::new(WatchNotifier { delay_per_watcher: hour, max_delay: hour, ..WatchNotifier::default() });
        let unbatched = WatchNotifier::listen(notifier.clone());
        let batched: Vec<_> = (0..MIN_BATCHED)
            .map(|_| WatchNotifier::listen(notifier.clone()).with_batched_wakeups())
            .collect();
        let register = || batched.iter().map(|one| Box::pin(notifier.notified(one))).collect::<Vec<_>>();
        let are_woken = |notified: &mut Vec<_>| {
            notified.iter_mut().all(|notified: &mut Pin<Box<Notified<'_>>>| notified.now_or_never().is_some())
        };
        let mut first = register();
        notifier.notify();
        assert!(are_woken(&mut first), "the first notification");

        let mut second = register();
        let by_itself = notifier.notified(&unbatched);
        notifier.notify();
        notifier.notify();
        assert!(by_itself.now_or_never().is_some(), "one by itself is woken at once");
        assert!(
            second.iter_mut().all(|notified| notified.now_or_never().is_none()),
            "the others have their delay"
        );
        assert!(notifier.delay.lock().is_awaited);
        notifier.end_delay();
        assert!(are_woken(&mut second), "the end of the delay");

        // The delay has passed without events, so the next notification arrives at once.
        *notifier.delay.lock() = Delay { ends: Some(Instant::now()), is_awaited: false };
        let mut third = register();
        notifier.notify();
        assert!(are_woken(&mut third));
    }

    #[tokio::test]
    async fn watchers_are_woken_after_the_delay_without_further_events() {
        let notifier = Arc::<WatchNotifier>::default();
        let batched: Vec<_> = (0..MIN_BATCHED)
            .map(|_| WatchNotifier::listen(notifier.clone()).with_batched_wakeups())
            .collect();
        for _ in 0..5 {
            let notified = notifier.notified(&batched[0]);
            notifier.notify();
            tokio::time::timeout(Duration::from_secs(10), notified).await.expect("it is woken");
        }
    }

    #[test]
    fn a_few_watchers_are_woken_without_delay() {
        let notifier = Arc::<WatchNotifier>::default();
        let few: Vec<_> = (1..MIN_BATCHED)
            .map(|_| WatchNotifier::listen(notifier.clone()).with_batched_wakeups())
            .collect();
        for _ in 0..3 {
            let notified = notifier.notified(&few[0]);
            notifier.notify();
            assert!(notified.now_or_never().is_some());
        }
        drop(few);
        assert_eq!(notifier.batched_count.load(Ordering::Relaxed), 0);
    }
}
