//! Notices feeds that keep failing, for the node's condition `NetworkTablesStale`.
//!
//! Routes are not acknowledged, and a stream that breaks at the same update every time reconnects all the same. So a feed counts as
//! healthy when its failures have stopped.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time for which a feed must keep failing to be stale. A restart of the runtime is shorter.
const STALE_AFTER: Duration = Duration::from_secs(10);
/// The time without a failure after which a feed has recovered.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);

/// The latest failures of each feed, by a plural for its content, such as `routes`. Locked for a look-up or a change.
#[derive(Default)]
pub struct StaleFeeds(Mutex<BTreeMap<&'static str, FailureStreak>>);

struct FailureStreak {
    first: Instant,
    last: Instant,
    error: String,
}

impl FailureStreak {
    fn is_over(&self, now: Instant) -> bool {
        now.duration_since(self.last) >= RECOVERED_AFTER
    }

    fn is_long(&self) -> bool {
        self.last.duration_since(self.first) >= STALE_AFTER
    }
}

impl StaleFeeds {
    /// Records that the runtime has not got a feed's updates. Logs a warning when the feed becomes stale.
    pub fn record_failure(&self, feed: &'static str, error: &str, now: Instant) {
        let mut feeds = self.0.lock();
        let before = feeds.remove(feed).filter(|streak| !streak.is_over(now));
        let first = before.as_ref().map_or(now, |streak| streak.first);
        let streak = FailureStreak { first, last: now, error: error.to_owned() };
        if streak.is_long() && !before.is_some_and(|streak| streak.is_long()) {
            tracing::warn!(error, "the runtime gets no changes of {feed}");
        } else {
            tracing::debug!(error, "the runtime gets no changes of {feed}");
        }
        feeds.insert(feed, streak);
    }

    /// Names the stale feeds and their errors. `None` if there are none.
    pub fn message(&self, now: Instant) -> Option<String> {
        let feeds = self.0.lock();
        let stale = feeds.iter().filter(|(_, streak)| streak.is_long() && !streak.is_over(now));
        let messages: Vec<_> = stale
            .map(|(feed, streak)| format!("the runtime gets no changes of {feed}: {}", streak.error))
            .collect();
        (!messages.is_empty()).then(|| messages.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_is_stale_while_it_keeps_failing() {
        let (feeds, start) = (StaleFeeds::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let is_stale_after_failure = |seconds| {
            feeds.record_failure("routes", "too large", at(seconds));
            feeds.message(at(seconds)).is_some()
        };
        assert_eq!([0, 1, 60, 65, 70].map(is_stale_after_failure), [false, false, false, false, true]);
        assert_eq!(feeds.message(at(79)).unwrap(), "the runtime gets no changes of routes: too large");
        assert_eq!(feeds.message(at(80)), None);
    }
}
