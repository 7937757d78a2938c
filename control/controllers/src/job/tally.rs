//! Counts a job's successes and failures, from its status and from pods that are not counted there yet.

use std::collections::{HashMap, HashSet};

use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};

use super::{
    failures::FailureEffect,
    indexes::Indexes,
    pods::{JobPod, PodFailure, is_indexed},
};

/// The numbers of succeeded and failed pods, or of indexes for an indexed job.
pub struct Tally {
    pub succeeded: i32,
    pub failed: i32,
    pub indexes: Option<IndexTally>,
}

/// The succeeded and failed completion indexes of a Job.
pub struct IndexTally {
    pub succeeded: Indexes,
    /// Indexes that have reached the per-index back-off limit; `None` if the Job has no such limit.
    pub failed: Option<Indexes>,
}

impl Tally {
    pub fn new(spec: &JobSpec, status: &JobStatus, pods: &[JobPod]) -> Self {
        let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
        let (succeeded, failed) =
            (uncounted.succeeded.unwrap_or_default(), uncounted.failed.unwrap_or_default());
        let known = succeeded.iter().chain(&failed).map(String::as_str).collect::<HashSet<_>>();
        let uncounted_pods = || pods.iter().filter(|pod| pod.is_tracked && !known.contains(pod.uid()));
        let completions = spec.completions.unwrap_or(0);
        let is_valid =
            |pod: &&JobPod| !is_indexed(spec) || pod.index.is_some_and(|index| index < completions);
        let counts = |pod: &&JobPod| {
            pod.failure.as_ref().is_some_and(|failure| failure.effect != FailureEffect::Ignored)
        };
        let indexes = is_indexed(spec).then(|| IndexTally::new(spec, status, pods));
        let sum = |counted: Option<i32>, listed: &[String], new: usize| {
            counted.unwrap_or(0).saturating_add(i32::try_from(listed.len() + new).unwrap_or(i32::MAX))
        };
        Self {
            succeeded: match &indexes {
                Some(indexes) => indexes.succeeded.count(),
                None => sum(
                    status.succeeded,
                    &succeeded,
                    uncounted_pods().filter(|pod| pod.has_succeeded()).count(),
                ),
            },
            failed: sum(status.failed, &failed, uncounted_pods().filter(is_valid).filter(counts).count()),
            indexes,
        }
    }

    /// The last failed pod of each index to retry, if there is a per-index back-off limit. It is kept until its
    /// replacement exists and has inherited its failure count.
    pub fn to_be_replaced<'a>(&self, spec: &JobSpec, pods: &'a [JobPod]) -> HashMap<i32, &'a JobPod> {
        let Some(IndexTally { succeeded, failed: Some(failed) }) = &self.indexes else {
            return HashMap::new();
        };
        let active = pods.iter().filter(|pod| pod.is_active()).filter_map(|pod| pod.index);
        let settled = succeeded.and(failed).and(&active.collect());
        let rank = |pod: &JobPod| {
            let failures = pod.failure.as_ref().map(PodFailure::all_before);
            (failures, pod.finished_at())
        };
        let mut last = HashMap::<i32, &JobPod>::new();
        for pod in pods.iter().filter(|pod| pod.failure.is_some()) {
            let Some(index) = pod.index.filter(|index| *index < spec.completions.unwrap_or(0)) else {
                continue;
            };
            if !settled.contains(index) && last.get(&index).is_none_or(|other| rank(other) <= rank(pod)) {
                last.insert(index, pod);
            }
        }
        last
    }
}

impl IndexTally {
    fn new(spec: &JobSpec, status: &JobStatus, pods: &[JobPod]) -> Self {
        let completions = spec.completions.unwrap_or(0);
        let known = |text: &Option<String>| Indexes::parse(text.as_deref().unwrap_or_default(), completions);
        // The first result of an index counts. A second pod may have another result, but the API does not allow an
        // index in both lists.
        let new_indexes = |finished: &Indexes, is_meant: &dyn Fn(&JobPod) -> bool| {
            let pods = pods.iter().filter(|pod| pod.is_tracked && is_meant(pod));
            let indexes = pods.filter_map(|pod| pod.index).filter(|index| *index < completions);
            indexes.filter(|index| !finished.contains(*index)).collect::<Indexes>()
        };
        let lost = known(&status.failed_indexes);
        let succeeded = known(&status.completed_indexes).and(&new_indexes(&lost, &JobPod::has_succeeded));
        let failed = spec.backoff_limit_per_index.map(|limit| {
            let has_reached_limit = |pod: &JobPod| {
                pod.failure.as_ref().is_some_and(|failure| match failure.effect {
                    FailureEffect::FailsIndex => true,
                    FailureEffect::Ignored => false,
                    FailureEffect::Counts | FailureEffect::FailsJob(_) => failure.before >= limit,
                })
            };
            lost.and(&new_indexes(&succeeded, &has_reached_limit))
        });
        Self { succeeded, failed }
    }
}
