//! A cache for the responses of webhooks, which are valid for a limited time.

use std::{
    collections::HashMap,
    hash::Hash,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

/// Maximum number of cached responses.
const MAX_KEPT: usize = 8192;

pub struct ResponseCache<Q, A> {
    /// Cached responses with their expiry times. The lock is held for one map operation.
    kept: Mutex<HashMap<Q, (Instant, A)>>,
}

impl<Q, A> Default for ResponseCache<Q, A> {
    fn default() -> Self {
        Self { kept: Mutex::default() }
    }
}

impl<Q: Eq + Hash, A: Clone> ResponseCache<Q, A> {
    fn kept(&self) -> MutexGuard<'_, HashMap<Q, (Instant, A)>> {
        self.kept.lock()
    }

    /// The cached response, if it is still valid at `now`.
    pub fn get(&self, question: &Q, now: Instant) -> Option<A> {
        let kept = self.kept();
        let (ends, response) = kept.get(question)?;
        (now < *ends).then(|| response.clone())
    }

    /// Caches a response from `now` on for `period`; not at all if that is zero.
    pub fn keep(&self, question: Q, response: A, now: Instant, period: Duration) {
        let Some(ends) = now.checked_add(period).filter(|ends| *ends > now) else { return };
        let mut kept = self.kept();
        if kept.len() >= MAX_KEPT {
            kept.retain(|_, (ends, _)| now < *ends);
        }
        if kept.len() >= MAX_KEPT {
            kept.clear();
        }
        kept.insert(question, (ends, response));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_responses_expire_and_are_limited_in_number() {
        let (cache, now, minute) = (ResponseCache::default(), Instant::now(), Duration::from_mins(1));
        cache.keep(0, "a", now, minute);
        cache.keep(1, "b", now, Duration::ZERO);
        assert_eq!((cache.get(&0, now), cache.get(&1, now)), (Some("a"), None));
        assert_eq!(cache.get(&0, now + minute), None);
        for question in 2..=MAX_KEPT {
            cache.keep(question, "c", now, 2 * minute);
        }
        // Expired responses are removed first.
        cache.keep(MAX_KEPT + 1, "d", now + minute, minute);
        assert_eq!(cache.get(&2, now + minute), Some("c"));
        cache.keep(MAX_KEPT + 2, "e", now + minute, minute);
        assert_eq!(cache.kept().len(), 1);
    }
}
