//! Moves an application's SQLite databases and blobs from its claim to the data store.
//!
//! The Deployments are deleted, so that no request, autoscaler or rollback can start a pod. When no pod has the claim any more,
//! one pod copies. The switch is the write of the status `Done`, which fails if the spec has changed meanwhile.
//!
//! **Invariant:** a copy counts only if no other pod has had the claim since it began. Until the switch, the claim has all data.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::{apps::v1::ReplicaSet, core::v1::Pod},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use naru_application::{
    ApplicationStatus, DataMove, MoveState,
    data_move::{self, COPIED},
    is_failure,
    names::Track,
};
use naru_model::{
    Object as _,
    pod::{claims, is_terminal, is_unreachable, phase},
};

use super::{
    inputs::{Inputs, is_labelled},
    rollout::shortened,
};
use crate::{
    common::{later, until},
    framework::{Event, Plan, Write, resource_of},
};

/// The time after which a move that waits is checked again. The pod in its way may be anybody's.
const WAIT_INTERVAL: Duration = Duration::from_secs(2);

/// The next step of a move. The application's other objects are left alone meanwhile.
pub struct Step {
    /// For the condition `Ready`.
    pub message: String,
    pub writes: Vec<Write>,
    pub event: Option<Event>,
}

enum Progress {
    /// With the reason. The progress deadline applies.
    Waiting(String, Vec<Write>),
    Copying,
    Failed(String),
    Done(String),
}

/// Updates `status.move`. `None` if the application may run.
pub fn advance(inputs: &Inputs<'_>, status: &mut ApplicationStatus, plan: &mut Plan) -> Option<Step> {
    let Some(id) = inputs.spec.storage.as_ref().and_then(|storage| storage.move_id.as_ref()) else {
        status.data_move.take_if(|attempt| attempt.state != MoveState::Done);
        return None;
    };
    let attempt = status.data_move.clone().filter(|attempt| attempt.id == *id).unwrap_or_else(|| {
        // The API keeps whole seconds.
        let time = Timestamp::from_second(inputs.now.as_second()).ok().map(Time);
        DataMove { id: id.clone(), time, state: MoveState::Copying, message: None }
    });
    if attempt.state != MoveState::Copying {
        return None;
    }
    let since = attempt.time.as_ref().map(|time| time.0).max(inputs.cache.started()).unwrap_or(inputs.now);
    let remaining = until(later(since, inputs.deadline()), inputs.now);
    let mut step = Step { message: "moving its data: copying".into(), writes: Vec::new(), event: None };
    let outcome = match progress(inputs, status, &attempt) {
        Progress::Waiting(reason, _) if remaining.is_zero() => Some((
            MoveState::Failed,
            format!("the copy did not begin within {}s: {reason}", inputs.deadline().as_secs()),
        )),
        Progress::Waiting(reason, writes) => {
            plan.requeue_after(remaining.min(WAIT_INTERVAL));
            (step.message, step.writes) = (format!("moving its data: {reason}"), writes);
            None
        }
        Progress::Copying => None,
        Progress::Failed(reason) => Some((MoveState::Failed, reason)),
        Progress::Done(summary) => Some((MoveState::Done, summary)),
    };
    status.data_move = Some(match outcome {
        None => attempt,
        Some((state, message)) => {
            let message = shortened(&message);
            step.message = "starting again after the move of its data".into();
            step.event = Some(match state {
                MoveState::Done => Event::normal("DataMoved", message.clone()),
                _ => Event::warning("MoveFailed", message.clone()),
            });
            DataMove { state, message: Some(message), ..attempt }
        }
    });
    Some(step)
}

/// The writes that delete the pods of attempts that are over. The application controls no other pod.
pub fn cleanup(inputs: &Inputs<'_>, status: &ApplicationStatus) -> Vec<Write> {
    let running = status.data_move.as_ref().filter(|attempt| attempt.state == MoveState::Copying);
    let running = running.map(|attempt| data_move::pod_name(&inputs.name, attempt));
    inputs
        .cache
        .pods_controlled_by(inputs.application.uid())
        .filter(|pod| pod.entry.meta.namespace == inputs.name.namespace && !pod.is_deleting())
        .filter(|pod| running.as_deref() != Some(pod.name()))
        .filter_map(|pod| pod.pod().map(|pod| Write::delete(&*pod)))
        .collect()
}

fn progress(inputs: &Inputs<'_>, status: &ApplicationStatus, attempt: &DataMove) -> Progress {
    if inputs.claim().is_none() {
        return Progress::Failed(format!("the claim {} does not exist", inputs.name.data_name()));
    }
    if let Some(refusal) = inputs.refusal() {
        return Progress::Failed(refusal.into());
    }
    let name = data_move::pod_name(&inputs.name, attempt);
    let deployments: Vec<_> =
        [Track::Stable, Track::Canary].into_iter().filter_map(|track| inputs.deployment(track)).collect();
    let user = other_user(inputs, &name);
    if let Some(pod) = inputs.get::<Pod>(&name) {
        return match user {
            Some(user) => {
                Progress::Failed(format!("the pod {} began to use the claim during the copy", user.name()))
            }
            None => of_pod(&pod),
        };
    }
    let mut sets = inputs.cache.entries(&resource_of::<ReplicaSet>(), Some(inputs.name.namespace.as_str()));
    if user.is_some() || !deployments.is_empty() || sets.any(|set| is_labelled(set, &inputs.name)) {
        let reason = user.map_or("its pods are stopping".into(), |pod| {
            format!("the pod {} still has the claim", pod.name())
        });
        return Progress::Waiting(reason, deployments.iter().map(|live| Write::delete(&**live)).collect());
    }
    let serving = status.version.and_then(|number| status.record(number));
    match inputs.template(serving.map_or(&inputs.spec.version, |record| &record.version), Track::Stable) {
        Ok(template) => {
            let mut pod = data_move::pod(&inputs.name, attempt, template);
            inputs.own(&mut pod.metadata);
            Progress::Waiting(format!("the pod {name} is being created"), vec![Write::create(pod)])
        }
        Err(error) => Progress::Failed(error),
    }
}

/// A pod other than `own` that may write to the claim, even while it is being deleted.
fn other_user(inputs: &Inputs<'_>, own: &str) -> Option<Arc<Pod>> {
    let claim = inputs.name.data_name();
    let mut pods = inputs.cache.pods_in(&inputs.name.namespace).filter_map(|pod| pod.pod());
    pods.find(|pod| pod.name() != own && !is_terminal(pod) && claims(pod).any(|used| used.name == claim))
}

fn of_pod(pod: &Pod) -> Progress {
    let status = pod.status.as_ref();
    let container = status.and_then(|status| status.container_statuses.as_ref()?.first());
    let exit = container.and_then(|container| container.state.as_ref()?.terminated.as_ref());
    if let Some(exit) = exit {
        return match exit.message.clone().unwrap_or_default() {
            summary if exit.exit_code == 0 && summary.starts_with(COPIED) => Progress::Done(summary),
            _ if exit.exit_code == 0 => {
                Progress::Failed("its node cannot copy data: upgrade the node".into())
            }
            reason if reason.is_empty() => {
                Progress::Failed(format!("the copy exited with code {}", exit.exit_code))
            }
            reason => Progress::Failed(reason),
        };
    }
    if let Some(reason) = is_failure(pod) {
        return Progress::Failed(reason);
    }
    if phase(pod) == "Running" && !is_unreachable(pod) {
        return Progress::Copying;
    }
    let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    let unschedulable = conditions.find(|condition| condition.reason.as_deref() == Some("Unschedulable"));
    let reason = unschedulable.and_then(|condition| condition.message.clone());
    Progress::Waiting(
        reason.unwrap_or_else(|| format!("the pod {} does not run yet", pod.name())),
        Vec::new(),
    )
}
