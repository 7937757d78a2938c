//! Runs the release commands of versions, one at a time.
//!
//! **Invariant:** a command starts at most once. Its Job is created suspended, and is resumed only after the status says
//! `Running`. From then on, a missing Job is a failure, and is never created again. A command that has started may finish,
//! also if its version is replaced: half a migration is worse than a whole one.
//!
//! A command runs beside the version that serves, unless [`needs_volume`].

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use naru_application::{
    ApplicationStatus, ProgramKind, ReleaseState, TaskFailure, TaskState, VersionRecord, VersionState,
    conditions::VERSION_FAILED,
    image,
    names::Track,
    task::{self, DEADLINE_MARGIN, Purpose, Task},
};
use naru_model::{Delete, Object as _, owner::is_controlled_by, pod::phase};
use serde_json::json;

use super::{
    inputs::Inputs,
    readiness,
    rollout::{BLOCKED_TIMEOUT, log_end, shortened},
    stop,
};
use crate::{
    common::{is_deleting, later, until},
    framework::{Action, Event, Plan, Write},
    job::finished_condition,
};

/// A node copies a Linux image's files to a volume at this path, so the volume has the code of one version.
const PROJECT_DIR: &str = "/app";

/// The decisions of one reconcile about release commands.
pub struct Releases<'a> {
    inputs: &'a Inputs<'a>,
    /// They must follow the write of the status.
    pub writes: Vec<Write>,
    pub deletions: Vec<Write>,
    pub events: Vec<Event>,
    /// A sentence, while the desired version waits for a command.
    pub progress: Option<String>,
}

impl<'a> Releases<'a> {
    /// Records the progress of the commands in `status`. Only schedules reconciles in `plan`.
    pub fn advance(inputs: &'a Inputs<'a>, status: &mut ApplicationStatus, plan: &mut Plan) -> Self {
        let mut releases =
            Self { inputs, writes: Vec::new(), deletions: Vec::new(), events: Vec::new(), progress: None };
        for record in status.history.iter_mut().filter(|record| is_running(record)) {
            releases.judge(record, plan);
        }
        let running = status.history.iter().find(|record| is_running(record)).map(|record| record.number);
        let server = needs_volume(inputs, status).then(|| stop::running_server(inputs)).flatten();
        if let Some(record) = status.history.iter_mut().find(|record| is_due(record) && !inputs.is_stopped())
        {
            let earlier = running.map(|number| format!("of version {number}"));
            let earlier = earlier.or_else(|| releases.unfinished_pod(plan));
            let earlier = earlier.map(|earlier| format!("the release command {earlier}"));
            match earlier.or(server.map(|reason| format!("its volume: {reason}"))) {
                Some(awaited) => {
                    releases.progress = Some(format!("version {} waits for {awaited}", record.number));
                }
                None => releases.start(record),
            }
        }
        releases.clean_up(status);
        releases
    }

    fn start(&mut self, record: &mut VersionRecord) {
        let (inputs, number) = (self.inputs, record.number);
        if self.job(number).is_some() {
            // The next reconcile reads this, and resumes the Job.
            record.release = Some(ReleaseState::Running);
        } else {
            let template = match inputs.template(record, Track::Stable) {
                Ok(template) => template,
                Err(error) => return self.fail(record, &TaskFailure::NotStarted(error), None),
            };
            let timeout = task::release_timeout(inputs.spec);
            let task = Task { command: &record.version.release, timeout, purpose: Purpose::Release(number) };
            self.writes.push(Write::create(task.job(inputs.application, template)));
        }
        self.progress = Some(format!("the release command of version {number} is starting"));
    }

    /// Records the outcome of a command, once it has one.
    fn judge(&mut self, record: &mut VersionRecord, plan: &mut Plan) {
        let (job, number) = (self.job(record.number), record.number);
        let pod = job.as_ref().and_then(|job| self.pod(job));
        let state = match (TaskState::of(job.as_deref(), pod.as_deref()), &job) {
            (TaskState::Waiting(_), Some(job)) if is_suspended(job) => self.resume(job),
            (TaskState::Waiting(Some(reason)), Some(job)) => self.blocked(job, reason, plan),
            (TaskState::Waiting(None), Some(job)) if pod.is_none() => {
                let events = format!("kubectl events --for job/{} -n {}", job.name(), job.namespace());
                self.blocked(job, format!("a quota or a policy refuses its pod, as `{events}` shows"), plan)
            }
            (state, _) => state,
        };
        match state {
            TaskState::Succeeded => {
                record.release = Some(ReleaseState::Succeeded);
                if !record.version.image.contains('@') {
                    record.image_digest = pod.as_deref().and_then(image::pulled_digest);
                }
                let message = format!("the release command of version {number} has succeeded");
                self.events.push(Event::normal("Released", message));
            }
            TaskState::Failed(failure) => self.fail(record, &failure, pod.as_deref()),
            _ if record.state != VersionState::Starting => {}
            unfinished => {
                let verb = if unfinished == TaskState::Running { "running" } else { "starting" };
                self.progress = Some(format!("the release command of version {number} is {verb}"));
            }
        }
    }

    fn resume(&mut self, job: &Job) -> TaskState {
        // Somebody has suspended it again, which deletes its pod without counting that.
        if job.metadata.generation > Some(1) {
            return TaskState::Failed(TaskFailure::Interrupted("its Job was suspended".into()));
        }
        let patch = json!({ "metadata": { "uid": job.uid() }, "spec": { "suspend": false } });
        self.writes.push(Write::merge_patch(self.inputs.key::<Job>(job.name()), "", patch));
        TaskState::Waiting(None)
    }

    /// The state of a Job that gets no pod, or whose pod gets no node. Time without a leader does not count.
    fn blocked(&self, job: &Job, reason: String, plan: &mut Plan) -> TaskState {
        let inputs = self.inputs;
        let started = job.status.as_ref().and_then(|status| status.start_time.as_ref());
        let started = started.map_or(inputs.now, |time| time.0);
        let remaining = inputs.remaining(&[Some(started), inputs.cache.started()], BLOCKED_TIMEOUT);
        if remaining.is_zero() {
            return TaskState::Failed(TaskFailure::NotStarted(reason));
        }
        plan.requeue_after(remaining);
        TaskState::Waiting(None)
    }

    fn fail(&mut self, record: &mut VersionRecord, failure: &TaskFailure, pod: Option<&Pod>) {
        let is_overdue = matches!(failure, TaskFailure::TimedOut { .. });
        let hint = if is_overdue { " (`naru deploy --timeout` gives it more time)" } else { "" };
        (record.state, record.release) = (VersionState::Failed, Some(ReleaseState::Failed));
        record.message =
            Some(shortened(&self.inputs.redact(&format!("its release command {failure}{hint}"))));
        let has_run = !matches!(failure, TaskFailure::NotStarted(_));
        record.log = pod.filter(|_| has_run).and_then(|pod| log_end(self.inputs, pod));
        self.events.push(Event::warning(VERSION_FAILED, readiness::failure_summary(record)));
    }

    /// Names a pod in which an earlier command may still run. A node that is cut off stops it at its deadline.
    fn unfinished_pod(&self, plan: &mut Plan) -> Option<String> {
        let (inputs, labels) = (self.inputs, task::release_labels(&self.inputs.name));
        let pods = inputs.cache.pods_with_labels(&inputs.name.namespace, &labels).filter_map(|pod| pod.pod());
        let mut unfinished = pods.filter(|pod| !matches!(phase(pod), "Succeeded" | "Failed"));
        unfinished.find_map(|pod| {
            let timeout = Duration::from_secs(pod.spec.as_ref()?.active_deadline_seconds?.unsigned_abs());
            let created = inputs.view.corrected(pod.metadata.creation_timestamp.as_ref()?.0);
            let deadline = later(created, timeout + DEADLINE_MARGIN);
            let remaining = Some(until(deadline, inputs.now)).filter(|remaining| !remaining.is_zero())?;
            plan.requeue_after(remaining);
            Some(format!("in the pod {}, which may run until {deadline}", pod.name()))
        })
    }

    /// Deletes the Jobs that must not start any more, and finished ones. That of the desired version stays, for its log.
    fn clean_up(&mut self, status: &ApplicationStatus) {
        let inputs = self.inputs;
        let is_of = |job: &Job, number: i64| job.name() == task::release_name(inputs.application, number);
        for job in inputs.cache.controlled_by::<Job>(inputs.application.uid()) {
            let mut open = status.history.iter().filter(|record| is_running(record) || is_due(record));
            // An owner reference may name any uid, also one of another namespace.
            if job.namespace() != inputs.name.namespace
                || is_deleting(&*job)
                || open.any(|record| is_of(&job, record.number))
            {
                continue;
            }
            let is_obsolete = if finished_condition(&job).is_some() {
                status.desired_version.is_none_or(|number| !is_of(&job, number))
            } else {
                let state = TaskState::of(Some(&*job), self.pod(&job).as_deref());
                matches!(state, TaskState::Waiting(_) | TaskState::Failed(TaskFailure::NotStarted(_)))
            };
            self.deletions.extend(is_obsolete.then(|| self.deletion(&job)));
        }
    }

    /// By default, the API would leave a Job's pod behind.
    fn deletion(&self, job: &Job) -> Write {
        let (uid, propagation_policy) = (Some(job.uid().into()), Some("Background".into()));
        let options = Delete { uid, propagation_policy, ..Delete::default() };
        Action::Delete { key: self.inputs.key::<Job>(job.name()), options }.into()
    }

    fn job(&self, number: i64) -> Option<Arc<Job>> {
        let application = self.inputs.application;
        let job =
            self.inputs.cache.get::<Job>(application.namespace(), &task::release_name(application, number));
        job.filter(|job| is_controlled_by(&job.metadata, application))
    }

    fn pod(&self, job: &Job) -> Option<Arc<Pod>> {
        let mut pods = self.inputs.cache.pods_controlled_by(job.uid());
        pods.find(|pod| pod.entry.meta.namespace == job.namespace())?.pod()
    }
}

/// Whether the application must be stopped, because a command replaces the code in its volume.
pub fn needs_volume(inputs: &Inputs<'_>, status: &ApplicationStatus) -> bool {
    let is_linux =
        |record: &VersionRecord| record.version.program.unwrap_or_default() == ProgramKind::Process;
    inputs.spec.storage.iter().flat_map(|storage| &storage.paths).any(|path| path == PROJECT_DIR)
        && status.history.iter().any(|record| is_linux(record) && (is_running(record) || is_due(record)))
}

fn is_running(record: &VersionRecord) -> bool {
    record.release == Some(ReleaseState::Running)
}

/// Only the desired version can be starting.
fn is_due(record: &VersionRecord) -> bool {
    record.release == Some(ReleaseState::Pending) && record.state == VersionState::Starting
}

pub fn is_suspended(job: &Job) -> bool {
    job.spec.as_ref().and_then(|spec| spec.suspend) == Some(true)
}
