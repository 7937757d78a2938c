//! The state that autoscalers keep between decisions: recommendations, changes of size, and the labels of their pods.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use naru_model::selector::Selector;
use parking_lot::Mutex;

use super::metric_values::MetricValues;
use crate::{common::until, framework::Effect};

/// The interval between two decisions.
const PERIOD: SignedDuration = SignedDuration::from_secs(15);

/// The state of one autoscaler.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Memory {
    /// The time of the last decision, and the generation that it was for.
    decided: Option<(Timestamp, i64)>,
    /// The replicas that the metrics proposed, before any limit.
    recommendations: Vec<(Timestamp, i32)>,
    /// Past scale events: their time and replica delta, negative for a scale-down.
    rescales: Vec<(Timestamp, i32)>,
    /// The selector of the target's pods, with which other autoscalers can detect an overlap.
    pub pods: Option<Selector>,
}

impl Memory {
    /// The time until the next decision is due; `None` if it is due now. A new generation makes it due at
    /// once.
    pub fn rest(&self, generation: i64, now: Timestamp) -> Option<Duration> {
        let (at, _) = self.decided.filter(|(_, decided)| *decided == generation)?;
        Some(until(at.saturating_add(PERIOD).unwrap_or(now), now)).filter(|rest| !rest.is_zero())
    }

    pub fn decide(&mut self, generation: i64, now: Timestamp) {
        self.decided = Some((now, generation));
    }

    /// The recommendations of the last `window`.
    pub fn recommended(&self, window: SignedDuration, now: Timestamp) -> impl Iterator<Item = i32> {
        let recent = self.recommendations.iter().filter(move |(at, _)| now.duration_since(*at) < window);
        recent.map(|(_, replicas)| *replicas)
    }

    /// Adds a recommendation, and drops those older than `kept`.
    pub fn recommend(&mut self, replicas: i32, kept: SignedDuration, now: Timestamp) {
        self.recommendations.retain(|(at, _)| now.duration_since(*at) < kept);
        self.recommendations.push((now, replicas));
    }

    /// Records the target's initial size as the first recommendation.
    pub fn begin(&mut self, replicas: i32, now: Timestamp) {
        if self.recommendations.is_empty() {
            self.recommendations.push((now, replicas));
        }
    }

    /// The net change in replicas during the last `period`; negative for a scale-down.
    pub fn growth(&self, period: SignedDuration, now: Timestamp) -> i32 {
        let recent = self.rescales.iter().filter(|(at, _)| now.duration_since(*at) < period);
        recent.fold(0, |sum, (_, by)| sum.saturating_add(*by))
    }

    pub fn rescale(&mut self, by: i32, kept: SignedDuration, now: Timestamp) {
        self.rescales.retain(|(at, _)| now.duration_since(*at) < kept);
        self.rescales.push((now, by));
    }
}

/// The state of each autoscaler by uid, with the values fetched for its next decision.
#[derive(Default)]
pub struct Memories {
    /// The lock is held for single statements only.
    by_uid: Mutex<HashMap<String, (Memory, Option<MetricValues>)>>,
}

impl Memories {
    pub fn of(&self, uid: &str) -> (Memory, Option<MetricValues>) {
        self.with(|by_uid| by_uid.get(uid).cloned().unwrap_or_default())
    }

    pub fn forget(&self, uid: &str) {
        self.with(|by_uid| by_uid.remove(uid));
    }

    /// Saves an autoscaler's state. `values` are kept until a decision has used them.
    pub fn keep(&self, uid: &str, memory: Memory, values: Option<MetricValues>) {
        self.with(|by_uid| by_uid.insert(uid.into(), (memory, values)));
    }

    /// Whether the autoscaler's target has pods with one of these sets of labels.
    pub fn has_pods(&self, uid: &str, labels: &BTreeSet<&BTreeMap<String, String>>) -> bool {
        self.with(|by_uid| {
            let pods = by_uid.get(uid).and_then(|(memory, _)| memory.pods.as_ref());
            pods.is_some_and(|pods| labels.iter().any(|labels| pods.matches(*labels)))
        })
    }

    fn with<T>(&self, act: impl FnOnce(&mut HashMap<String, (Memory, Option<MetricValues>)>) -> T) -> T {
        act(&mut self.by_uid.lock())
    }
}

/// The effect that saves an autoscaler's state after a decision was carried out.
pub struct Remembering {
    pub memories: Arc<Memories>,
    pub uid: String,
    pub memory: Memory,
}

impl fmt::Debug for Remembering {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Remembering").field("uid", &self.uid).finish_non_exhaustive()
    }
}

impl Effect for Remembering {
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.memories.keep(&self.uid, self.memory.clone(), None);
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recommendations_within_the_window_count() {
        let at = |seconds: i64| Timestamp::from_second(1_000_000 + seconds).expect("in range");
        let seconds = SignedDuration::from_secs;
        let mut memory = Memory::default();
        memory.begin(3, at(0));
        memory.begin(4, at(0));
        memory.recommend(5, seconds(300), at(15));
        let recommended =
            |memory: &Memory, window, now| memory.recommended(seconds(window), at(now)).collect::<Vec<_>>();
        assert_eq!(recommended(&memory, 300, 15), [3, 5]);
        assert_eq!((recommended(&memory, 15, 20), recommended(&memory, 0, 15)), (vec![5], vec![]));
        memory.recommend(6, seconds(20), at(30));
        assert_eq!(recommended(&memory, 3600, 30), [5, 6]);

        memory.rescale(4, seconds(60), at(0));
        memory.rescale(-1, seconds(60), at(30));
        assert_eq!([60, 30, 10].map(|period| memory.growth(seconds(period), at(40))), [3, -1, 0]);
    }

    #[test]
    fn an_autoscaler_waits_between_decisions_unless_its_spec_changes() {
        let now = Timestamp::from_second(1_000_000).expect("in range");
        let mut memory = Memory::default();
        assert_eq!(memory.rest(1, now), None);
        memory.decide(1, now);
        assert_eq!(memory.rest(1, now + SignedDuration::from_secs(5)), Some(Duration::from_secs(10)));
        assert_eq!((memory.rest(2, now), memory.rest(1, now + PERIOD)), (None, None));
    }
}
