//! The request counts of pods, as nodes report them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;

/// The request counts of one pod since it was started.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodTraffic {
    pub namespace: String,
    pub name: String,
    /// Whether the counts cover all requests, or only those that one node has forwarded.
    pub is_complete: bool,
    pub requests: u64,
    /// Requests with a response status of 500 or above.
    pub errors: u64,
    /// Requests in flight.
    pub active: u64,
    /// The time until the response began, summed over all requests.
    pub response_micros: u64,
    /// The time since the last request through a Service or gateway; 0 while one is in flight.
    pub idle_millis: u64,
}

/// The request counts of all pods at one time.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TrafficCounts {
    pub taken_at: Timestamp,
    /// The nodes that have responded.
    pub nodes: BTreeSet<String>,
    /// Traffic counts by pod namespace and name.
    pods: BTreeMap<(String, String), PodTraffic>,
}

impl TrafficCounts {
    pub fn new(taken_at: Timestamp, nodes: impl IntoIterator<Item = (String, Vec<PodTraffic>)>) -> Self {
        let mut counts = Self { taken_at, ..Self::default() };
        for (node, pods) in nodes {
            counts.nodes.insert(node);
            for pod in pods {
                counts.add(pod);
            }
        }
        counts
    }

    fn add(&mut self, pod: PodTraffic) {
        let known = self
            .pods
            .entry((pod.namespace.clone(), pod.name.clone()))
            .or_insert_with(|| PodTraffic { idle_millis: u64::MAX, ..PodTraffic::default() });
        let idle_millis = known.idle_millis.min(pod.idle_millis);
        match (known.is_complete, pod.is_complete) {
            (_, true) => *known = pod,
            (true, false) => {}
            (false, false) => {
                *known = PodTraffic {
                    requests: known.requests + pod.requests,
                    errors: known.errors + pod.errors,
                    active: known.active + pod.active,
                    response_micros: known.response_micros + pod.response_micros,
                    ..pod
                }
            }
        }
        known.idle_millis = idle_millis;
    }

    pub fn pod(&self, namespace: &str, name: &str) -> Option<&PodTraffic> {
        self.pods.get(&(namespace.to_owned(), name.to_owned()))
    }
}

/// The request rates of a pod, or of several together, in a window of time.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TrafficRates {
    pub per_second: f64,
    pub errors_per_second: f64,
    /// Requests in flight at the window's end.
    pub active: u64,
    /// The time until the response began, summed over all requests.
    response_seconds: f64,
    seconds: f64,
}

impl TrafficRates {
    /// The mean time until a response began; 0 without requests.
    pub fn response_seconds(self) -> f64 {
        let requests = self.per_second * self.seconds;
        if requests > 0.0 { self.response_seconds / requests } else { 0.0 }
    }

    /// Sums the known rates of several pods. `None` if there is at least one pod but no known rate.
    pub fn sum_of_known(pods: impl Iterator<Item = Option<Self>>) -> Option<Self> {
        let (known, unknown): (Vec<_>, Vec<_>) = pods.partition(Option::is_some);
        (!known.is_empty() || unknown.is_empty()).then(|| known.into_iter().flatten().sum())
    }
}

/// Reads a metric from the rates.
pub type Metric = fn(TrafficRates) -> f64;

/// The metrics for autoscalers, by name.
pub const METRICS: [(&str, Metric); 4] = [
    ("requests_per_second", |rates| rates.per_second),
    ("request_errors_per_second", |rates| rates.errors_per_second),
    ("requests_active", |rates| rates.active as f64),
    ("request_duration_seconds", TrafficRates::response_seconds),
];

impl std::iter::Sum for TrafficRates {
    fn sum<I: Iterator<Item = Self>>(rates: I) -> Self {
        rates.fold(Self::default(), |sum, one| Self {
            per_second: sum.per_second + one.per_second,
            errors_per_second: sum.errors_per_second + one.errors_per_second,
            active: sum.active + one.active,
            response_seconds: sum.response_seconds + one.response_seconds,
            seconds: sum.seconds.max(one.seconds),
        })
    }
}

impl TrafficCounts {
    /// The request rates of a pod since `before`. `None` if it is not known to have received any requests.
    pub fn rates(&self, before: &Self, namespace: &str, name: &str) -> Option<TrafficRates> {
        let pod = self.pod(namespace, name)?;
        let nothing = PodTraffic::default();
        // The earlier counts may belong to a previous pod of the same name.
        let old = before.pod(namespace, name).filter(|old| old.requests <= pod.requests).unwrap_or(&nothing);
        let seconds = self.taken_at.duration_since(before.taken_at).as_secs_f64().max(0.001);
        let rate = |new: u64, old: u64| new.saturating_sub(old) as f64 / seconds;
        Some(TrafficRates {
            per_second: rate(pod.requests, old.requests),
            errors_per_second: rate(pod.errors, old.errors),
            active: pod.active,
            response_seconds: pod.response_micros.saturating_sub(old.response_micros) as f64 / 1e6,
            seconds,
        })
    }
}

impl PodTraffic {
    pub fn idle(&self) -> Duration {
        Duration::from_millis(self.idle_millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_several_nodes_passed_on_is_added_unless_the_pod_counts_itself() {
        let pod = |name: &str, is_complete, requests, idle_millis| PodTraffic {
            name: name.into(),
            is_complete,
            requests,
            idle_millis,
            ..PodTraffic::default()
        };
        let one = vec![pod("wasm", false, 2, 10), pod("linux", false, 3, 50)];
        let two = vec![pod("wasm", true, 7, 20), pod("linux", false, 4, 40)];
        let counts = TrafficCounts::new(Timestamp::UNIX_EPOCH, [("a".into(), one), ("b".into(), two)]);
        let traffic = |name| counts.pod("", name).map(|pod| (pod.requests, pod.idle_millis));
        assert_eq!(
            [traffic("wasm"), traffic("linux"), traffic("none")],
            [Some((7, 10)), Some((7, 40)), None]
        );
    }

    #[test]
    fn rates_are_differences_and_a_new_pod_begins_at_zero() {
        let at = |second, requests| {
            let pod = PodTraffic { requests, response_micros: requests * 2000, ..PodTraffic::default() };
            TrafficCounts::new(Timestamp::from_second(second).unwrap(), [("a".into(), vec![pod])])
        };
        let rates = |before, now: TrafficCounts| now.rates(&before, "", "").unwrap();
        let (older, newer) = (rates(at(0, 100), at(10, 150)), rates(at(0, 100), at(10, 20)));
        assert_eq!((older.per_second, newer.per_second), (5.0, 2.0));
        let both: TrafficRates = [rates(at(0, 0), at(1, 1)), rates(at(0, 0), at(1, 3))].into_iter().sum();
        assert_eq!((both.per_second, both.response_seconds()), (4.0, 0.002));
    }

    #[test]
    fn pods_of_which_nothing_is_known_are_not_idle() {
        let busy = TrafficRates { per_second: 3.0, ..TrafficRates::default() };
        let sum = |pods: &[Option<TrafficRates>]| {
            TrafficRates::sum_of_known(pods.iter().copied()).map(|sum| sum.per_second)
        };
        assert_eq!(sum(&[]), Some(0.0));
        assert_eq!(sum(&[None, None]), None);
        assert_eq!(sum(&[None, Some(busy)]), Some(3.0));
    }
}
