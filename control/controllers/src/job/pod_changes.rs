//! Decides which pods a running job creates and deletes.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::Pod,
    },
    jiff::Timestamp,
};
use naru_model::{Delete, Object};

use super::{
    backoff::{self, Past},
    indexes::Indexes,
    pods::{JobPod, PodFailure, is_indexed, replaces_only_failed},
    tally::Tally,
    template,
};
use crate::{
    common::{burst, reference},
    framework::{Action, Event, Report, Write},
    replica_set::least_useful,
};

/// The maximum number of pods to create or delete per reconcile, so that a large job does not need too much memory.
const BURST: usize = 500;

/// The pods to create or to delete. Never both at once.
#[derive(Default)]
pub struct PodChanges<'a> {
    pub delete: Vec<&'a JobPod>,
    pub create: Vec<Write>,
    /// The delay before more pods can be created.
    pub wait: Option<Duration>,
}

/// The data for a decision about a running job.
pub struct RunningJob<'a> {
    pub job: &'a Job,
    pub spec: &'a JobSpec,
    pub pods: &'a [JobPod],
    pub past: &'a Past,
    pub tally: &'a Tally,
    /// Failed pods by completion index; their replacements inherit their failure counts.
    pub replaced: &'a HashMap<i32, &'a JobPod>,
    pub now: Timestamp,
}

impl<'a> RunningJob<'a> {
    pub fn changes(&self) -> PodChanges<'a> {
        let active = self.pods.iter().filter(|pod| pod.is_active()).collect::<Vec<_>>();
        if self.spec.suspend == Some(true) {
            return PodChanges { delete: active, ..PodChanges::default() };
        }
        let wanted = self.wanted(active.len());
        let mut delete = self.surplus(&active, active.len().saturating_sub(wanted));
        if !delete.is_empty() {
            delete.truncate(BURST);
            return PodChanges { delete, ..PodChanges::default() };
        }
        let terminating = self.pods.iter().filter(|pod| self.is_waited_for(pod)).count();
        let missing = wanted.saturating_sub(active.len() + terminating).min(BURST);
        if missing == 0 {
            return PodChanges::default();
        }
        if self.spec.backoff_limit_per_index.is_none() {
            let wait = self.past.wait(self.now);
            if !wait.is_zero() {
                return PodChanges { wait: Some(wait), ..PodChanges::default() };
            }
        }
        if is_indexed(self.spec) {
            return self.create_indexes(missing);
        }
        let create = self.create(template::pod(self.job, self.spec));
        PodChanges { create: vec![create; burst(&self.spec.template, missing)], ..PodChanges::default() }
    }

    /// The number of pods that should be active.
    fn wanted(&self, active: usize) -> usize {
        let parallelism = self.spec.parallelism.unwrap_or(1);
        let wanted = match self.spec.completions {
            Some(completions) => (completions - self.tally.succeeded).min(parallelism),
            // The first success means that the work is done. The remaining pods may finish.
            None if self.tally.succeeded > 0 => return active,
            None => parallelism,
        };
        usize::try_from(wanted).unwrap_or(0)
    }

    /// Whether the pod is replaced only after it has terminated.
    fn is_waited_for(&self, pod: &JobPod) -> bool {
        replaces_only_failed(self.spec) && pod.is_terminating()
    }

    /// Active pods to delete: those with an invalid or duplicate index, plus others to reach a total of `at_least`.
    fn surplus(&self, active: &[&'a JobPod], at_least: usize) -> Vec<&'a JobPod> {
        let (mut gone, mut rest) = (Vec::new(), Vec::new());
        if is_indexed(self.spec) {
            let mut by_index = BTreeMap::<Option<i32>, Vec<&JobPod>>::new();
            for pod in active {
                by_index.entry(pod.index).or_default().push(pod);
            }
            for (index, pods) in by_index {
                let is_valid = index.is_some_and(|index| index < self.spec.completions.unwrap_or(0));
                let (more, stays) =
                    split(&pods, if is_valid { pods.len() - 1 } else { pods.len() }, self.now);
                gone.extend(more);
                rest.extend(stays);
            }
        } else {
            rest.extend(active);
        }
        gone.extend(split(&rest, at_least.saturating_sub(gone.len()), self.now).0);
        gone
    }

    /// Creates pods for the lowest completion indexes that have no pod.
    fn create_indexes(&self, missing: usize) -> PodChanges<'a> {
        let busy = self.pods.iter().filter(|pod| pod.is_active() || self.is_waited_for(pod));
        let mut taken = busy.filter_map(|pod| pod.index).collect::<Indexes>();
        if let Some(indexes) = &self.tally.indexes {
            taken = taken.and(&indexes.succeeded);
            taken = indexes.failed.iter().fold(taken, |taken, failed| taken.and(failed));
        }
        let mut changes = PodChanges::default();
        let max_creates = burst(&self.spec.template, missing);
        for index in taken.missing(self.spec.completions.unwrap_or(0)).take(missing) {
            let replaced = self.replaced.get(&index).copied();
            let wait = replaced.map_or(Duration::ZERO, |pod| self.wait_after(pod));
            if wait.is_zero() {
                let pod = template::pod_of_index(self.job, self.spec, index, replaced);
                changes.create.push(self.create(pod));
                if changes.create.len() == max_creates {
                    break;
                }
            } else {
                changes.wait = Some(changes.wait.map_or(wait, |other| other.min(wait)));
            }
        }
        changes
    }

    /// The delay before a failed pod's index gets its next pod.
    fn wait_after(&self, pod: &JobPod) -> Duration {
        let failures = pod.failure.as_ref().map_or(0, PodFailure::all_before);
        backoff::after(failures.saturating_add(1), pod.finished_at(), self.now)
    }

    fn create(&self, pod: Pod) -> Write {
        Write::create(pod).reported(Report {
            about: reference(self.job),
            success: Some(Event::normal("SuccessfulCreate", "Created pod: {name}")),
            failure: Some(Event::warning("FailedCreate", "Error creating: {error}")),
        })
    }
}

/// Splits the pods into the `count` best candidates for deletion, and the rest.
fn split<'a>(pods: &[&'a JobPod], count: usize, now: Timestamp) -> (Vec<&'a JobPod>, Vec<&'a JobPod>) {
    if count == 0 || count >= pods.len() {
        return if count == 0 { (Vec::new(), pods.to_vec()) } else { (pods.to_vec(), Vec::new()) };
    }
    let decoded = pods.iter().filter_map(|pod| pod.member.pod()).collect::<Vec<_>>();
    let gone = least_useful(&decoded, &[], count, now);
    let gone = gone.iter().map(|pod| pod.uid()).collect::<HashSet<_>>();
    pods.iter().partition(|pod| gone.contains(pod.uid()))
}

/// Deletes a pod and writes an event.
pub fn delete(job: &Job, pod: &JobPod) -> Write {
    let options = Delete { uid: Some(pod.uid().into()), ..Delete::default() };
    Write::from(Action::Delete { key: pod.key().clone(), options }).reported(Report {
        about: reference(job),
        success: Some(Event::normal("SuccessfulDelete", format!("Deleted pod: {}", pod.member.name()))),
        failure: Some(Event::warning("FailedDelete", "Error deleting: {error}")),
    })
}
