//! The recent requests of workloads, as their nodes report them.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_model::telemetry::{DURATION_BOUNDS, INTERVAL_SECONDS, Interval, Workload};
use serde::Deserialize;

/// The fewest of the latest requests by which health is judged, if there are that many.
const HEALTH_SAMPLE: u64 = 10;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadList {
    pub items: Vec<WorkloadTraffic>,
    pub unreachable_nodes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkloadTraffic {
    pub metadata: ObjectMeta,
    pub intervals: Vec<Interval>,
    pub idle_pods: usize,
    pub websockets: u64,
    pub subscription_failure: Option<String>,
}

impl From<Workload> for WorkloadTraffic {
    fn from(workload: Workload) -> Self {
        let Workload { namespace, name, intervals, idle_pods, websockets, subscription_failure, .. } =
            workload;
        let metadata = ObjectMeta { namespace: Some(namespace), name: Some(name), ..ObjectMeta::default() };
        Self { metadata, intervals, idle_pods: idle_pods as usize, websockets, subscription_failure }
    }
}

/// The numbers of the latest errors and requests, if most of these requests have failed. Older intervals are left out, so
/// that a fault and its fix both show at once. A fault is counted from its beginning.
pub fn mostly_failed(intervals: &[Interval]) -> Option<(u64, u64)> {
    let mut latest_first: Vec<_> = intervals.iter().collect();
    latest_first.sort_by_key(|interval| std::cmp::Reverse(interval.start));
    let (mut errors, mut requests) = (0, 0);
    for interval in latest_first {
        let fault_goes_on = errors * 2 > requests && interval.errors * 2 > interval.requests;
        if requests >= HEALTH_SAMPLE && !fault_goes_on {
            break;
        }
        (errors, requests) = (errors + interval.errors, requests + interval.requests);
    }
    (errors * 2 > requests).then_some((errors, requests))
}

/// The end of the first interval since which most requests of each have failed.
pub fn failing_since(intervals: &[Interval]) -> Option<Timestamp> {
    let with_requests = intervals.iter().filter(|interval| interval.requests > 0);
    let is_bad = |interval: &&Interval| interval.errors * 2 > interval.requests;
    let last_good = with_requests.clone().filter(|one| !is_bad(one)).map(|interval| interval.start).max();
    let first =
        with_requests.map(|interval| interval.start).filter(|start| Some(*start) > last_good).min()?;
    Timestamp::from_second(first + INTERVAL_SECONDS).ok()
}

/// The upper bound of the bucket with the 95th percentile of the durations, which is infinite for the last. `None` without
/// requests.
pub fn p95_seconds(intervals: &[Interval]) -> Option<f64> {
    let total: u64 = intervals.iter().flat_map(|interval| &interval.durations).sum();
    let up_to = |bucket: usize| {
        intervals.iter().flat_map(|interval| interval.durations.iter().take(bucket + 1)).sum::<u64>()
    };
    let bucket = (0..DURATION_BOUNDS.len()).find(|bucket| up_to(*bucket) * 100 >= total * 95);
    (total > 0).then(|| bucket.map_or(f64::INFINITY, |bucket| DURATION_BOUNDS[bucket]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_percentile_counts_the_requests_of_all_intervals() {
        let interval = |durations: &[u64]| Interval { durations: durations.into(), ..Interval::default() };
        assert_eq!(p95_seconds(&[]), None);
        assert_eq!(p95_seconds(&[interval(&[95]), interval(&[0, 0, 5])]), Some(DURATION_BOUNDS[0]));
        assert_eq!(p95_seconds(&[interval(&[94]), interval(&[0, 0, 6])]), Some(DURATION_BOUNDS[2]));
        let slow = [[0; DURATION_BOUNDS.len()].as_slice(), &[1]].concat();
        assert_eq!(p95_seconds(&[interval(&slow)]), Some(f64::INFINITY));
    }

    #[test]
    fn the_latest_requests_decide_about_health() {
        let interval = |start, errors, requests| Interval { start, requests, errors, ..Interval::default() };
        assert_eq!(mostly_failed(&[]), None);
        assert_eq!(mostly_failed(&[interval(0, 0, 900), interval(5, 9, 10)]), Some((9, 10)));
        assert_eq!(mostly_failed(&[interval(0, 900, 900), interval(5, 0, 10)]), None);
        assert_eq!(
            mostly_failed(&[interval(0, 0, 9), interval(5, 30, 30), interval(10, 12, 12)]),
            Some((42, 42))
        );
        assert_eq!(mostly_failed(&[interval(0, 0, 20), interval(5, 1, 1)]), None);
        let since =
            failing_since(&[interval(0, 9, 9), interval(5, 0, 9), interval(20, 9, 9), interval(40, 9, 9)]);
        assert_eq!(since.map(Timestamp::as_second), Some(25));
    }
}
