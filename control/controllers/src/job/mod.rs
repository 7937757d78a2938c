//! Jobs: run pods until enough of them have succeeded or too many have failed.
//!
//! A pod's result must not be lost when the pod is deleted. So each pod has a finalizer ([`pods::TRACKING`])
//! until its result is in the job's status ([`status`]):
//!
//! 1. The uid of a finished pod is added to the status.
//! 2. The pod's finalizer is removed.
//! 3. The uid in the status is replaced by an increased count.
//!
//! After an interruption, the next reconcile continues, so nothing is lost or counted twice. Successful pods of an
//! indexed job need no uids, because the status lists the completed indexes.
//!
//! A job also finishes in steps. First, a condition announces the result (`SuccessCriteriaMet`, `FailureTarget`), and
//! running pods are deleted. When the last one is gone, the job is `Complete` or `Failed`.

mod backoff; // The delay after failures.
mod failures; // `podFailurePolicy`: the effect of failed pods.
mod finalizer_cleanup; // Removes finalizers that no job will remove.
mod indexes;
mod outcome; // Decides whether the job has finished.
mod pod_changes; // Creates and deletes pods.
mod pods;
mod reconcile; // The decisions.
mod status; // The job's status.
mod tally; // Counts successes and failures.
mod template;
#[cfg(test)]
mod tests;

use k8s_openapi::api::batch::v1::{Job, JobCondition};

pub use finalizer_cleanup::FinalizerCleanup;
pub use pods::excuse;
pub use reconcile::Jobs;

/// The condition `Complete` or `Failed`, if the job has finished.
pub fn finished_condition(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let is_end = |condition: &&JobCondition| {
        matches!(condition.type_.as_str(), "Complete" | "Failed") && condition.status == "True"
    };
    conditions.iter().find(is_end)
}
