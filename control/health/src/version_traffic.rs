//! Tells the requests of the version that serves from those of its predecessors.
//!
//! Nodes count requests by track, in intervals, so only time can tell the versions of a track apart.

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use naru_application::ApplicationStatus;
use naru_model::telemetry::{INTERVAL_SECONDS, Interval, LIST_SECONDS};

/// An error within this time before a change of version shows that the predecessor was failing requests.
const LOOKBACK_SECONDS: i64 = 30;

/// The time at which the version `number` took over the Deployment's requests.
pub fn took_over_at(status: &ApplicationStatus, number: i64, deployment: &Deployment) -> Option<Timestamp> {
    let created = status.record(number)?.time.as_ref()?.0;
    let successor = status.history.iter().find(|record| record.number > number);
    let next_created = successor.and_then(|record| Some(record.time.as_ref()?.0));
    let mut conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let rollout = conditions.find(|condition| condition.reason.as_deref() == Some("NewReplicaSetAvailable"));
    let completed = rollout.and_then(|condition| Some(condition.last_update_time.as_ref()?.0));
    // The first version has no predecessor. After a successor's creation, the last rollout may be the return from that one.
    let own = completed.filter(|time| number > 1 && next_created.is_none_or(|next| *time <= next));
    Some(own.map_or(created, |own| own.max(created)))
}

/// The start of the first interval that counts for a version, in seconds since 1970.
///
/// The interval in which it took over may have requests of both versions. That one counts, so that a bad version shows at
/// once, unless its errors may be the predecessor's.
pub fn first_interval(intervals: &[Interval], took_over_at: Timestamp, now: Timestamp) -> i64 {
    let shared = took_over_at.as_second() / INTERVAL_SECONDS * INTERVAL_SECONDS;
    let has_errors = |from: i64, to: i64| {
        intervals.iter().any(|interval| interval.errors > 0 && (from..to).contains(&interval.start))
    };
    let is_listed = |start: i64| start >= now.as_second() - LIST_SECONDS;
    let (earlier, next) = (shared - LOOKBACK_SECONDS, shared + INTERVAL_SECONDS);
    let was_predecessor_well = is_listed(earlier) && !has_errors(earlier, shared);
    if was_predecessor_well || (is_listed(shared) && !has_errors(shared, next)) { shared } else { next }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_version_takes_over_when_its_own_rollout_completes() {
        let history = [(1, 100), (2, 200), (3, 300)]
            .map(|(number, time)| json!({ "number": number, "time": at(time) }));
        let status = from_value(json!({ "history": history })).unwrap();
        let check = |number: i64, completed: i64| {
            let condition = json!({ "reason": "NewReplicaSetAvailable", "lastUpdateTime": at(completed) });
            let deployment = from_value(json!({ "status": { "conditions": [condition] } })).unwrap();
            took_over_at(&status, number, &deployment).unwrap().as_second()
        };
        assert_eq!([check(1, 150), check(2, 250), check(2, 350), check(3, 250)], [100, 250, 200, 300]);
    }

    #[test]
    fn the_shared_interval_counts_unless_its_errors_may_be_inherited() {
        let check = |failed: &[i64], now: i64| {
            let interval = |&start| Interval { start, requests: 1, errors: 1, ..Interval::default() };
            first_interval(&failed.iter().map(interval).collect::<Vec<_>>(), at(1002), at(now))
        };
        assert_eq!([check(&[], 1003), check(&[1000], 1003), check(&[995], 1003)], [1000; 3]);
        // The earlier errors leave the list first, and the shared interval must not come back then.
        assert_eq!([check(&[995, 1000], 1003), check(&[1000], 1118)], [1005; 2]);
    }
}
