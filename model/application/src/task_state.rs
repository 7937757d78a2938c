//! Reads the progress and the outcome of a [task](crate::task) from its Job and its pod.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use naru_model::condition::{self, IsCondition as _};

use crate::{failure::cause, is_failure, names::CONTAINER};

/// The state of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskState {
    /// The command has not started yet. Has the scheduler's reason if no node takes the pod.
    Waiting(Option<String>),
    Running,
    Succeeded,
    Failed(TaskFailure),
}

/// Why a task has not succeeded. Each message completes a sentence about the command, and may quote its output.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskFailure {
    /// `detail` is the reason if the command was killed, or else the last line of its output.
    #[error("exited with code {code}{}", .detail.as_ref().map(|line| format!(": {line}")).unwrap_or_default())]
    Exited { code: i32, is_killed: bool, detail: Option<String> },
    /// Its node may go on trying, so its Job must be deleted.
    #[error("could not start: {0}")]
    NotStarted(String),
    #[error("did not finish within {seconds}s, and was stopped")]
    TimedOut { seconds: i64 },
    #[error("was interrupted, and may have done all, some or none of its work: {0}")]
    Interrupted(String),
}

impl TaskState {
    /// `job` and `pod` are `None` if they do not exist. The Job must have been created, and be read before its pod.
    pub fn of(job: Option<&Job>, pod: Option<&Pod>) -> Self {
        let interrupted = |reason: &str| Self::Failed(TaskFailure::Interrupted(reason.into()));
        let Some(job) = job.filter(|job| job.metadata.deletion_timestamp.is_none()) else {
            return interrupted("its Job was deleted");
        };
        let conditions = job.status.as_ref().and_then(|status| status.conditions.as_ref());
        let failure = condition::find(conditions, "FailureTarget");
        let reasons = [
            failure.and_then(|failure| failure.reason.as_deref()),
            pod.and_then(|pod| pod.status.as_ref()?.reason.as_deref()),
        ];
        // A command that is stopped may exit with 0.
        if reasons.contains(&Some("DeadlineExceeded")) {
            let seconds =
                job.spec.as_ref().and_then(|job| job.template.spec.as_ref()?.active_deadline_seconds);
            return Self::Failed(TaskFailure::TimedOut { seconds: seconds.unwrap_or_default() });
        }
        match pod {
            _ if condition::find(conditions, "Complete").is_some() => Self::Succeeded,
            Some(pod) => Self::of_pod(pod),
            None if failure.is_some() => interrupted("its pod was deleted"),
            None => Self::Waiting(None),
        }
    }

    fn of_pod(pod: &Pod) -> Self {
        let interrupted = |reason: &str| Self::Failed(TaskFailure::Interrupted(reason.into()));
        let Some(status) = &pod.status else { return Self::Waiting(None) };
        let find = |type_: &str| condition::find(status.conditions.as_ref(), type_);
        if let Some(disruption) = find("DisruptionTarget").filter(|found| found.status == "True") {
            let is_lost = disruption.reason() == "DeletionByTaintManager";
            return interrupted(if is_lost {
                "its node is lost, or has a taint"
            } else {
                disruption.message()
            });
        }
        if pod.metadata.deletion_timestamp.is_some() {
            return interrupted("its pod was deleted");
        }
        if status.phase.as_deref() == Some("Failed")
            && let Some(reason) = status.message.as_ref().or(status.reason.as_ref())
        {
            return interrupted(reason);
        }
        let main = status.container_statuses.iter().flatten().find(|container| container.name == CONTAINER);
        let state = main.and_then(|main| main.state.clone()).unwrap_or_default();
        if let Some(exit) = state.terminated {
            let (code, detail) = (exit.exit_code, exit.message.as_deref().and_then(cause).map(str::to_owned));
            return Self::Failed(match exit.reason.as_deref().unwrap_or("Error") {
                "WorkerLost" | "ContainerStatusUnknown" | "Unknown" => {
                    TaskFailure::Interrupted("its node has lost the container".into())
                }
                "StartError" => TaskFailure::NotStarted(detail.unwrap_or_default()),
                _ if code == 0 => return Self::Succeeded,
                "Error" => TaskFailure::Exited { code, is_killed: false, detail },
                reason => TaskFailure::Exited { code, is_killed: true, detail: Some(reason.into()) },
            });
        }
        if state.running.is_some() {
            return Self::Running;
        }
        if let Some(reason) = is_failure(pod) {
            return Self::Failed(TaskFailure::NotStarted(reason));
        }
        let unscheduled = find("PodScheduled").filter(|found| found.reason() == "Unschedulable");
        Self::Waiting(unscheduled.map(|found| found.message().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::manifest::typed;

    #[test]
    fn the_code_0_is_no_success_if_the_command_was_stopped() {
        let state = |metadata: Value, mut status: Value| {
            status["containerStatuses"] = json!([{
                "name": "main", "image": "", "imageID": "", "ready": false, "restartCount": 0,
                "state": { "terminated": { "exitCode": 0, "reason": "Completed" } },
            }]);
            let pod: Pod = typed(json!({ "metadata": metadata, "status": status }));
            TaskState::of(Some(&Job::default()), Some(&pod))
        };
        assert_eq!(state(json!({}), json!({})), TaskState::Succeeded);
        let overdue = state(json!({}), json!({ "phase": "Failed", "reason": "DeadlineExceeded" }));
        assert!(matches!(overdue, TaskState::Failed(TaskFailure::TimedOut { .. })));
        let deleted = state(json!({ "deletionTimestamp": "2026-01-01T00:00:00Z" }), json!({}));
        let evicted = state(json!({}), json!({ "phase": "Failed", "reason": "Evicted" }));
        for state in [deleted, evicted] {
            assert!(matches!(state, TaskState::Failed(TaskFailure::Interrupted(_))));
        }
    }
}
