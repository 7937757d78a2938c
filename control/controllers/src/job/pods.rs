//! The pods of a job, with their indexes and failures.

use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::Pod,
    },
    jiff::{SignedDuration, Timestamp},
};
use naru_model::{Object, owner::controller_reference, selector::matches_api};
use naru_store::{Entry, Key};
use serde_json::json;

use super::failures::{self, FailureEffect};
use crate::{
    common::is_deleting,
    framework::{Cache, Member, Plan, Write, controller_of, key_of},
};

/// The finalizer of pods whose result is not in the job's status yet.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// The label and the annotation with a pod's completion index.
pub const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// The annotation with the number of earlier counted failures of the pod's index. The next constant is for ignored
/// failures.
pub const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
pub const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// A pod of a job.
pub struct JobPod {
    pub member: Member,
    /// The completion index, if the job is indexed.
    pub index: Option<i32>,
    /// Whether the pod still has the finalizer [`TRACKING`].
    pub is_tracked: bool,
    /// Set if the pod failed and is not counted yet.
    pub failure: Option<PodFailure>,
}

/// Details of a failed pod.
pub struct PodFailure {
    pub effect: FailureEffect,
    /// The number of earlier counted failures of the pod's index. The next field has the ignored ones.
    pub before: i32,
    pub ignored_before: i32,
}

impl JobPod {
    fn new(member: Member, spec: &JobSpec) -> Self {
        let is_tracked = member.entry.meta.finalizers.iter().any(|finalizer| finalizer == TRACKING);
        let index = if is_indexed(spec) { index_of(&member) } else { None };
        let mut pod = Self { member, index, is_tracked, failure: None };
        if is_tracked && pod.has_failed(spec) {
            pod.failure = pod.member.pod().map(|pod| PodFailure::new(&pod, spec));
        }
        pod
    }

    pub fn uid(&self) -> &str {
        &self.member.entry.meta.uid
    }

    pub fn key(&self) -> &Key {
        &self.member.entry.key
    }

    pub fn is_active(&self) -> bool {
        self.member.is_active()
    }

    pub fn has_succeeded(&self) -> bool {
        self.member.brief.has_succeeded
    }

    /// Whether the pod is being deleted but still running.
    pub fn is_terminating(&self) -> bool {
        self.member.is_deleting() && !self.member.brief.is_terminal
    }

    /// Whether the pod has failed. A terminating pod counts as failed immediately, unless the Job only replaces fully
    /// terminated pods.
    fn has_failed(&self, spec: &JobSpec) -> bool {
        let brief = &self.member.brief;
        (brief.is_terminal && !brief.has_succeeded) || (self.is_terminating() && !replaces_only_failed(spec))
    }

    /// Whether the pod has failed, counted or not. Pods that the job itself deleted do not count as failures.
    pub fn is_loss(&self) -> bool {
        let brief = &self.member.brief;
        let was_loss = !self.is_tracked && !self.member.is_deleting();
        self.failure.is_some() || (was_loss && brief.is_terminal && !brief.has_succeeded)
    }

    /// The approximate time at which the pod terminated.
    pub fn finished_at(&self) -> Option<Timestamp> {
        let (meta, brief) = (&self.member.entry.meta, &self.member.brief);
        let deleted_at = || {
            let grace = self.member.pod()?.metadata.deletion_grace_period_seconds.unwrap_or(0);
            meta.deletion_timestamp?.checked_sub(SignedDuration::from_secs(grace)).ok()
        };
        let unready = brief.ready_changed.filter(|_| !brief.is_ready);
        brief.finished.or(unready).or_else(deleted_at).or(meta.creation_timestamp)
    }

    /// Removes the pod's finalizer, because its result is in the job's status.
    pub fn release(&self) -> Write {
        untrack(self.key(), self.uid())
    }
}

impl PodFailure {
    /// The number of earlier failures of the pod's index, counted or ignored.
    pub fn all_before(&self) -> i32 {
        self.before.saturating_add(self.ignored_before)
    }

    fn new(pod: &Pod, spec: &JobSpec) -> Self {
        let count = |name: &str| {
            let text = pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(name));
            text.and_then(|text| text.parse().ok()).filter(|count| *count >= 0).unwrap_or(0)
        };
        Self {
            effect: failures::effect_of(spec.pod_failure_policy.as_ref(), pod),
            before: count(FAILURES),
            ignored_before: count(IGNORED_FAILURES),
        }
    }
}

/// Keeps a pod that is about to be interrupted from counting as a failure of its job. A job without retries is left to fail,
/// because its command must not run twice.
pub fn excuse(pod: &Entry, cache: &Cache) -> Option<Write> {
    let job = cache.get::<Job>(pod.key.namespace(), &controller_of(&pod.meta)?.name)?;
    let spec = job.spec.as_ref()?;
    let has_retries = spec.backoff_limit != Some(0) && spec.backoff_limit_per_index != Some(0);
    let is_tracked = pod.meta.finalizers.iter().any(|finalizer| finalizer == TRACKING);
    (has_retries && is_tracked).then(|| untrack(&pod.key, &pod.meta.uid))
}

pub fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

/// Whether a pod is replaced only after it has terminated, and not when its deletion begins.
pub fn replaces_only_failed(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// The pod's index. The annotation is authoritative, but the label has the same value and need not be
/// decoded.
fn index_of(member: &Member) -> Option<i32> {
    let parse = |text: &String| text.parse().ok().filter(|index| *index >= 0);
    member
        .labels()
        .get(INDEX)
        .and_then(parse)
        .or_else(|| member.pod()?.metadata.annotations.as_ref()?.get(INDEX).and_then(parse))
}

/// Removes the finalizer [`TRACKING`] from a pod.
pub fn untrack(key: &Key, uid: &str) -> Write {
    let metadata = json!({ "uid": uid, "$deleteFromPrimitiveList/finalizers": [TRACKING] });
    Write::strategic_patch(key.clone(), json!({ "metadata": metadata }))
}

/// The job's pods. Adds writes to the plan that adopt matching pods and release those that no longer match.
pub fn claim(job: &Job, spec: &JobSpec, cache: &Cache, plan: &mut Plan) -> Vec<JobPod> {
    let Some(selector) = &spec.selector else { return Vec::new() };
    let selects = |pod: &Member| matches_api(selector, pod.labels());
    let (pods, strangers): (Vec<_>, Vec<_>) = cache.pods_controlled_by(job.uid()).partition(selects);
    if !is_deleting(job) {
        plan.then(strangers.iter().map(|pod| disown(job, pod)));
        plan.then(orphans(job, spec, cache).filter(selects).map(|pod| adopt(job, &pod)));
    }
    pods.into_iter().map(|member| JobPod::new(member, spec)).collect()
}

/// Pods without a controller that match the job's selector. A generated selector only matches pods of this
/// job.
fn orphans<'a>(job: &Job, spec: &'a JobSpec, cache: &'a Cache) -> Box<dyn Iterator<Item = Member> + 'a> {
    let labels = spec.selector.as_ref().and_then(|selector| selector.match_labels.as_ref());
    match labels.filter(|labels| !labels.is_empty()) {
        Some(labels) => {
            let is_free = |pod: &Member| controller_of(&pod.entry.meta).is_none() && !pod.is_deleting();
            Box::new(cache.pods_with_labels(job.namespace(), labels).filter(is_free))
        }
        None => Box::new(cache.uncontrolled_pods(job.namespace()).filter(|pod| !pod.is_deleting())),
    }
}

fn adopt(job: &Job, pod: &Member) -> Write {
    let metadata = json!({
        "uid": pod.entry.meta.uid, "ownerReferences": [controller_reference(job)], "finalizers": [TRACKING],
    });
    Write::strategic_patch(key_of::<Pod>(job.namespace(), pod.name()), json!({ "metadata": metadata }))
}

fn disown(job: &Job, pod: &Member) -> Write {
    let metadata = json!({
        "uid": pod.entry.meta.uid,
        "ownerReferences": [{ "$patch": "delete", "uid": job.uid() }],
        "$deleteFromPrimitiveList/finalizers": [TRACKING],
    });
    Write::strategic_patch(key_of::<Pod>(job.namespace(), pod.name()), json!({ "metadata": metadata }))
}
