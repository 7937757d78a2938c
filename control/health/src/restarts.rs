//! Containers that have exited and run again.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};
use naru_application::{is_failure, last_service_exit};
use naru_model::duration::human;

/// The time for which an exit matters. A run that was longer is not part of a crash loop, as for a node's back-off.
const RECENT: SignedDuration = SignedDuration::from_mins(10);
const LOOP_RESTARTS: i32 = 3;
const LOOP_MARGIN: SignedDuration = SignedDuration::from_secs(10);
/// The exit codes that a reboot of the host causes, too.
const SHUTDOWN_CODES: [i32; 3] = [0, 137, 143];
const OOM_KILLED: &str = "OOMKilled";

pub fn count(pod: &Pod) -> i64 {
    containers(pod).map(|container| i64::from(container.restart_count)).sum()
}

/// The exit of a service that runs again, if that was recent.
pub fn recent_service_exit(pod: &Pod, now: Timestamp) -> Option<String> {
    let is_recent = now.duration_since(last_service_exit(pod)?.finished_at.as_ref()?.0) < RECENT;
    is_failure(pod).filter(|_| is_recent).map(|cause| format!("{cause}; it was started again"))
}

/// A warning about the latest container whose last exit was for lack of memory.
pub fn out_of_memory(pods: &[&Pod], now: Timestamp) -> Option<String> {
    let states = pods
        .iter()
        .copied()
        .flat_map(containers)
        .flat_map(|container| container.state.iter().chain(&container.last_state));
    let kills = states
        .filter_map(|state| state.terminated.as_ref())
        .filter(|exit| exit.reason.as_deref() == Some(OOM_KILLED));
    let latest = kills.filter_map(|exit| Some(exit.finished_at.as_ref()?.0)).max()?;
    Some(format!(
        "{} ago: it ran out of memory, and was killed: raise limits.memory in naru.toml, or deploy with --memory",
        human(now.duration_since(latest).max(SignedDuration::ZERO))
    ))
}

/// The last exit of a container that is ready between its crashes.
pub fn crash_loop(pod: &Pod, now: Timestamp) -> Option<String> {
    let is_crash = |exit: &ContainerStateTerminated| {
        !SHUTDOWN_CODES.contains(&exit.exit_code) || exit.reason.as_deref() == Some(OOM_KILLED)
    };
    let container = containers(pod).find(|container| repeated_exit(container, now).is_some_and(is_crash))?;
    Some(format!("{}; it has been restarted {} times", is_failure(pod)?, container.restart_count))
}

/// Whether a container keeps exiting, for whatever reason. That starts no alert, but it does not end one, either.
pub fn may_exit_again(pod: &Pod, now: Timestamp) -> bool {
    containers(pod).any(|container| repeated_exit(container, now).is_some())
}

/// The last of several exits of a running container, until that has run twice as long as last time.
fn repeated_exit(container: &ContainerStatus, now: Timestamp) -> Option<&ContainerStateTerminated> {
    let exit = container.last_state.as_ref()?.terminated.as_ref()?;
    let last_run = exit.finished_at.as_ref()?.0.duration_since(exit.started_at.as_ref()?.0);
    let this_run = now.duration_since(container.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0);
    (container.restart_count >= LOOP_RESTARTS && last_run < RECENT && this_run < last_run * 2 + LOOP_MARGIN)
        .then_some(exit)
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists =
        pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    lists.flatten().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_crash_loop_ends_when_a_run_has_clearly_outlasted_the_last() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let check = |code: i32, restarts: i32, last_run: i64, this_run: i64| {
            let container = json!({
                "name": "main", "restartCount": restarts, "state": { "running": { "startedAt": at(5000) } },
                "lastState": { "terminated": { "exitCode": code, "startedAt": at(0), "finishedAt": at(last_run) } },
            });
            let pod = from_value(json!({ "status": { "containerStatuses": [container] } })).unwrap();
            let now = at(5000 + this_run);
            (crash_loop(&pod, now).is_some(), may_exit_again(&pod, now))
        };
        assert_eq!([check(1, 3, 60, 100), check(143, 3, 60, 100)], [(true, true), (false, true)]);
        assert_eq!([check(1, 3, 60, 200), check(1, 1, 60, 100), check(1, 3, 4000, 100)], [(false, false); 3]);
    }
}
