//! Stops an application, and lets it continue where it was.
//!
//! **Invariant:** the reason `Stopped` means that no pod of the application or its tasks runs, or is about to. Tasks and
//! release commands that have started may finish: half a migration is worse than a whole one.

use std::collections::BTreeMap;

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    batch::v1::Job,
    core::v1::Node,
};
use naru_application::{conditions::STOPPED, names::Track, queue::Queue, task};
use naru_model::{
    Object as _,
    pod::{is_node_ready, node_name, phase},
    sleep::IDLE_TIMEOUT,
};

use super::{
    inputs::{Inputs, NotReady},
    release::is_suspended,
    rollout::is_observed,
};
use crate::{framework::Write, job::finished_condition};

/// The annotation of the Deployments and Queues that a start must resume. For a Deployment, it is the number of replicas.
const MARK: &str = "deploy.naru.dev/stopped";
const TRACKS: [Track; 2] = [Track::Stable, Track::Canary];

/// The writes that scale the Deployments to zero. Without an idle timeout, no connection wakes them.
pub fn writes(inputs: &Inputs<'_>) -> Vec<Write> {
    let write = |track| {
        let live = inputs.deployment(track)?;
        let mut wanted = (*live).clone();
        // An application that was asleep gets a pod at its start, too, to show that it works.
        let replicas = wanted.spec.replicas.replace(0).unwrap_or(1).max(1);
        let annotations = wanted.metadata.annotations.get_or_insert_default();
        annotations.entry(MARK.into()).or_insert_with(|| replicas.to_string());
        annotations.remove(IDLE_TIMEOUT);
        (wanted != *live).then(|| Write::update(wanted))
    };
    TRACKS.into_iter().filter_map(write).collect()
}

/// The Deployment with the replicas that it had before the stop. `None` if it is not stopped.
pub fn resumed(live: &Deployment) -> Option<Deployment> {
    let replicas = live.metadata.annotations.as_ref()?.get(MARK)?.parse().unwrap_or(1);
    let mut resumed = live.clone();
    resumed.metadata.annotations.as_mut()?.remove(MARK);
    resumed.spec.replicas = Some(replicas);
    Some(resumed)
}

/// Suspends the Queue while the application is stopped. One that a user has suspended stays so afterwards.
pub fn apply_to_queue(inputs: &Inputs<'_>, queue: &mut Queue) {
    let annotations = &mut queue.metadata.annotations;
    if inputs.is_stopped() {
        if !std::mem::replace(&mut queue.spec.suspend, true) {
            annotations.get_or_insert_default().insert(MARK.into(), "true".into());
        }
    } else if annotations.as_mut().is_some_and(|annotations| annotations.remove(MARK).is_some()) {
        queue.spec.suspend = false;
    }
}

/// The condition of a stopped application whose objects have been written.
pub fn state(inputs: &Inputs<'_>) -> NotReady {
    let task = || running_pod(inputs, &task::common_labels(&inputs.name)).or_else(|| unfinished_task(inputs));
    match running_pod(inputs, &inputs.name.labels()).or_else(task).or_else(|| scaling(inputs)) {
        Some(reason) => NotReady::progressing(format!("it is stopping: {reason}")),
        None if inputs.spec.stopped => NotReady { reason: STOPPED, message: "it is stopped".into() },
        None => NotReady { reason: STOPPED, message: "it is stopped while its volume is copied".into() },
    }
}

/// The reason for which the application, apart from its tasks, may still run.
pub fn running_server(inputs: &Inputs<'_>) -> Option<String> {
    running_pod(inputs, &inputs.name.labels()).or_else(|| scaling(inputs))
}

fn scaling(inputs: &Inputs<'_>) -> Option<String> {
    let mut deployments = TRACKS.into_iter().filter_map(|track| inputs.deployment(track));
    deployments.any(|live| may_create_pods(inputs, &live)).then(|| "its pods are being deleted".to_owned())
}

fn running_pod(inputs: &Inputs<'_>, labels: &BTreeMap<String, String>) -> Option<String> {
    let pods = inputs.cache.pods_with_labels(&inputs.name.namespace, labels);
    let pod = pods.filter_map(|pod| pod.pod()).find(|pod| !matches!(phase(pod), "Succeeded" | "Failed"))?;
    let node = node_name(&pod).and_then(|name| inputs.cache.get::<Node>("", name));
    let name = pod.name();
    Some(match node.filter(|node| !is_node_ready(node)) {
        Some(node) => format!("the node {} does not respond, and may still run the pod {name}", node.name()),
        None if pod.metadata.labels.as_ref().and_then(task::application_in).is_some() => task_reason(name),
        None => format!("the pod {name} has not exited"),
    })
}

/// Finds a task that has no pod yet.
fn unfinished_task(inputs: &Inputs<'_>) -> Option<String> {
    let job = inputs.cache.list::<Job>(Some(&inputs.name.namespace)).find(|job| {
        job.metadata.labels.as_ref().and_then(task::application_in) == Some(inputs.name.name.as_str())
            && !is_suspended(job)
            && finished_condition(job).is_none()
    })?;
    Some(task_reason(job.name()))
}

/// The pod of a task has the name of its Job.
fn task_reason(name: &str) -> String {
    format!("the Job {name} has not finished (deleting it stops its command)")
}

fn may_create_pods(inputs: &Inputs<'_>, deployment: &Deployment) -> bool {
    !is_observed(deployment)
        || inputs.cache.controlled_by::<ReplicaSet>(deployment.uid()).any(|set| {
            let observed = set.status.as_ref().and_then(|status| status.observed_generation);
            // An owner reference may name any uid, also one of another namespace.
            set.namespace() == deployment.namespace()
                && (set.spec.replicas != Some(0) || observed < set.metadata.generation)
        })
}
