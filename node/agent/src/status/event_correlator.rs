//! Decides which events are written.
//!
//! This takes the same three steps as Kubernetes' event clients:
//!
//! 1. Each object has 25 events at once, and one more every five minutes. Others are dropped.
//! 2. From the eleventh variation of a message within ten minutes on, all variations count as one "similar" event.
//! 3. If an event was written before, its count grows.

use std::collections::{HashMap, HashSet};

use jiff::{SignedDuration, Timestamp};

const BURST: f64 = 25.0;
const REFILL_PER_SECOND: f64 = 1.0 / 300.0;
const SIMILAR_LIMIT: usize = 10;
const SIMILAR_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// The cache is cleared beyond this many objects or messages: events are best effort.
const CAPACITY: usize = 4096;
/// The API server deletes an event that has not recurred for this long, so that its count cannot grow any more.
const EVENT_TTL: SignedDuration = SignedDuration::from_hours(1);
/// The least time between two searches for expired entries.
const SWEEP_PERIOD: SignedDuration = SignedDuration::from_mins(1);

/// The object, reason and message of an event. Events with the same key are repetitions.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EventKey {
    /// The uid and field path of the involved object.
    pub object: String,
    pub field: String,
    pub kind: &'static str,
    pub reason: String,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Create a new Event with this message.
    Create {
        message: String,
    },
    /// Written before under this name: increment its count.
    Repeat {
        name: String,
        count: i32,
        message: String,
    },
    Drop,
}

#[derive(Default)]
pub struct Correlator {
    buckets: HashMap<String, (f64, Timestamp)>,
    similar: HashMap<EventKey, (HashSet<String>, Timestamp)>,
    /// The name, count and last occurrence of each event.
    written: HashMap<EventKey, (String, i32, Timestamp)>,
    swept_at: Timestamp,
}

impl Correlator {
    /// Decides what to write for an event. Call `was_written` after a `Create`.
    pub fn decide(&mut self, key: &EventKey, now: Timestamp) -> Decision {
        self.forget_expired(now);
        if !self.take_token(key, now) {
            return Decision::Drop;
        }
        let group = self.fold_similar(key, now);
        let message = if group.message.is_empty() && !key.message.is_empty() {
            format!("(combined from similar events): {}", key.message)
        } else {
            key.message.clone()
        };
        match self.written.get_mut(&group) {
            Some((name, count, at)) => {
                *count += 1;
                *at = now;
                Decision::Repeat { name: name.clone(), count: *count, message }
            }
            None => Decision::Create { message },
        }
    }

    /// Remembers the name under which an event was written.
    pub fn was_written(&mut self, key: &EventKey, name: String, now: Timestamp) {
        if self.written.len() >= CAPACITY {
            self.written.clear();
        }
        let group = self.current_key(key, now);
        self.written.insert(group, (name, 1, now));
    }

    /// Forgets an event that the API no longer has, so that its next occurrence is created anew.
    pub fn was_lost(&mut self, name: &str) {
        self.written.retain(|_, (written, ..)| written != name);
    }

    /// Removes the entries that no longer affect a decision. Most belong to deleted pods.
    fn forget_expired(&mut self, now: Timestamp) {
        if now.duration_since(self.swept_at).abs() < SWEEP_PERIOD {
            return;
        }
        self.swept_at = now;
        self.buckets.retain(|_, (tokens, since)| refilled(*tokens, now.duration_since(*since)) < BURST);
        self.similar.retain(|_, (_, since)| now.duration_since(*since) <= SIMILAR_WINDOW);
        self.written.retain(|_, (.., at)| now.duration_since(*at) <= EVENT_TTL);
    }

    fn take_token(&mut self, key: &EventKey, now: Timestamp) -> bool {
        if self.buckets.len() >= CAPACITY {
            self.buckets.clear();
        }
        let (tokens, since) = self.buckets.entry(key.object.clone()).or_insert((BURST, now));
        *tokens = refilled(*tokens, now.duration_since(*since));
        *since = now;
        let has_token = *tokens >= 1.0;
        if has_token {
            *tokens -= 1.0;
        }
        has_token
    }

    /// The event's aggregation key. It omits the message once too many similar events with different messages have
    /// occurred.
    fn fold_similar(&mut self, key: &EventKey, now: Timestamp) -> EventKey {
        if self.similar.len() >= CAPACITY {
            self.similar.clear();
        }
        let (messages, since) = self.similar.entry(without_message(key)).or_insert((HashSet::new(), now));
        if now.duration_since(*since) > SIMILAR_WINDOW {
            messages.clear();
        }
        *since = now;
        if messages.len() < SIMILAR_LIMIT {
            messages.insert(key.message.clone());
        }
        self.current_key(key, now)
    }

    fn current_key(&self, key: &EventKey, now: Timestamp) -> EventKey {
        let general = without_message(key);
        let is_folded = self.similar.get(&general).is_some_and(|(messages, since)| {
            messages.len() >= SIMILAR_LIMIT
                && !messages.contains(&key.message)
                && now.duration_since(*since) <= SIMILAR_WINDOW
        });
        if is_folded { general } else { key.clone() }
    }
}

fn refilled(tokens: f64, elapsed: SignedDuration) -> f64 {
    (tokens + elapsed.as_secs_f64() * REFILL_PER_SECOND).min(BURST)
}

fn without_message(key: &EventKey) -> EventKey {
    EventKey { message: String::new(), ..key.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 + seconds).unwrap()
    }

    fn key(message: &str) -> EventKey {
        EventKey {
            object: "uid".into(),
            field: "spec.containers{web}".into(),
            kind: "Warning",
            reason: "Unhealthy".into(),
            message: message.into(),
        }
    }

    #[test]
    fn the_same_event_is_counted_not_repeated() {
        let mut correlator = Correlator::default();
        assert_eq!(correlator.decide(&key("a"), at(0)), Decision::Create { message: "a".into() });
        correlator.was_written(&key("a"), "e1".into(), at(0));
        let repeat = Decision::Repeat { name: "e1".into(), count: 2, message: "a".into() };
        assert_eq!(correlator.decide(&key("a"), at(1)), repeat);
        correlator.was_lost("e1");
        assert_eq!(correlator.decide(&key("a"), at(2)), Decision::Create { message: "a".into() });
    }

    #[test]
    fn an_object_without_events_for_an_hour_is_forgotten() {
        let mut correlator = Correlator::default();
        for key in [key("a"), EventKey { object: "deleted".into(), ..key("a") }] {
            correlator.decide(&key, at(0));
            correlator.was_written(&key, key.object.clone(), at(0));
        }
        assert!(matches!(correlator.decide(&key("a"), at(3000)), Decision::Repeat { count: 2, .. }));
        assert!(matches!(correlator.decide(&key("a"), at(4000)), Decision::Repeat { count: 3, .. }));
        assert_eq!([correlator.buckets.len(), correlator.similar.len(), correlator.written.len()], [1; 3]);
    }

    #[test]
    fn eleven_similar_events_are_combined() {
        let mut correlator = Correlator::default();
        for variation in 0..10 {
            let decision = correlator.decide(&key(&format!("m{variation}")), at(0));
            assert!(matches!(decision, Decision::Create { .. }), "{variation}: {decision:?}");
        }
        let combined = "(combined from similar events): m10";
        assert_eq!(correlator.decide(&key("m10"), at(1)), Decision::Create { message: combined.into() });
        correlator.was_written(&key("m10"), "e".into(), at(1));
        assert!(matches!(correlator.decide(&key("m11"), at(2)), Decision::Repeat { count: 2, .. }));
    }

    #[test]
    fn events_about_one_object_are_rate_limited() {
        let mut correlator = Correlator::default();
        let passed = (0..100).filter(|_| correlator.decide(&key("a"), at(0)) != Decision::Drop).count();
        assert_eq!(passed, 25);
        assert_eq!(correlator.decide(&key("a"), at(10)), Decision::Drop);
        assert_ne!(correlator.decide(&key("a"), at(400)), Decision::Drop);
    }
}
