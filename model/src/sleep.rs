//! Workloads that scale to zero while they are idle.

use std::{collections::BTreeMap, time::Duration};

use crate::duration;

/// The workload annotation that sets the idle time after which it scales to zero: `30s`.
pub const IDLE_TIMEOUT: &str = "autoscaling.naru.dev/idle-timeout";

/// The workload annotation with a time in RFC 3339. Until then, the workload is awake even without requests.
pub const AWAKE_UNTIL: &str = "autoscaling.naru.dev/awake-until";

/// The label on the EndpointSlices of a workload that scales to zero. While they have no endpoints, connections to the
/// Service wait and trigger a wake-up request to the control plane.
pub const WAKES_UP: &str = "autoscaling.naru.dev/wakes-up";

/// The label on the EndpointSlices of Services whose request counts an autoscaler needs. Nodes proxy their connections
/// in user space, because the kernel does not count requests.
pub const COUNTS_REQUESTS: &str = "autoscaling.naru.dev/counts-requests";

/// The minimum idle timeout. With less, a workload would scale up and down constantly.
const SHORTEST: Duration = Duration::from_secs(1);

/// The duration in the annotation [`IDLE_TIMEOUT`], such as `30s`. `None` if it is missing, invalid or under a second.
pub fn idle_timeout(annotations: &BTreeMap<String, String>) -> Option<Duration> {
    let timeout = duration::parse_go(annotations.get(IDLE_TIMEOUT)?).ok()?;
    Duration::try_from(timeout).ok().filter(|timeout| *timeout >= SHORTEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Option<u64>) {
        let annotations = [(IDLE_TIMEOUT.to_owned(), text.to_owned())].into();
        assert_eq!(idle_timeout(&annotations), expected.map(Duration::from_secs), "{text}");
    }

    #[test]
    fn only_durations_from_one_second_on_let_a_workload_sleep() {
        check("1m30s", Some(90));
        check("1s", Some(1));
        for text in ["30", "30sec", "-5s", "0", "", "1ns", "999ms"] {
            check(text, None);
        }
    }
}
