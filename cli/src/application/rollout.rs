//! Waits until the pods of a Deployment's template are ready, or says why they are not.

use std::{fmt, time::Duration};

use anyhow::{Context as _, bail};
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{Event, Pod, PodTemplateSpec},
};
use kube::api::{ListParams, LogParams};
use naru_model::{Object as _, owner::is_controlled_by, pod::is_ready};
use naru_tasks::BackoffSchedule;
use tokio::time::Instant;

use super::{api::ApplicationApi, objects::CONTAINER};
use crate::output;

/// The delays between polls. Polling needs no resumption after the loss of a member, as three watches would.
pub const POLL: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(10), Duration::from_millis(250));
/// How long a rollout may be [`RolloutState::Blocked`].
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the pods of the old version to exit. Nodes stop sending them requests within this time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A faster rollout shows no progress.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
const LOG_LINES: i64 = 20;
const LOG_BYTES: i64 = 64 << 10;

/// The error if somebody else has changed the Deployment's template. What they have written must not be undone.
#[derive(Debug)]
pub struct Superseded;

impl fmt::Display for Superseded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("somebody else has deployed another version meanwhile: see `naru status`")
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum RolloutState {
    /// `pod` is one that is not ready yet.
    Progressing {
        pod: Option<String>,
    },
    /// An obstacle that may pass, such as a full node or quota.
    Blocked(String),
    Failed {
        pod: String,
        reason: String,
    },
    /// The new pods are ready, and old ones are terminating.
    Draining,
    Complete,
}

impl RolloutState {
    pub fn of(deployment: &Deployment, sets: &[ReplicaSet], pods: &[Pod]) -> Self {
        let Some(status) = deployment.status.as_ref().filter(|_| is_observed(deployment)) else {
            return Self::Progressing { pod: None };
        };
        let sets = sets.iter().filter(|set| is_controlled_by(&set.metadata, deployment));
        let (new, old): (Vec<_>, Vec<_>) = sets.partition(|set| template_of(set) == deployment.spec.template);
        let is_in =
            |sets: &[&ReplicaSet], pod: &Pod| sets.iter().any(|set| is_controlled_by(&pod.metadata, *set));
        let counts = [status.replicas, status.updated_replicas, status.available_replicas];
        if counts.iter().all(|count| count.unwrap_or(0) == deployment.spec.replicas.unwrap_or(1)) {
            return if pods.iter().any(|pod| is_in(&old, pod)) { Self::Draining } else { Self::Complete };
        }
        let is_starting =
            |pod: &&Pod| is_in(&new, pod) && pod.metadata.deletion_timestamp.is_none() && !is_ready(pod);
        let starting: Vec<_> = pods.iter().filter(is_starting).collect();
        if let Some((pod, reason)) = starting.iter().find_map(|pod| Some((pod, failure(pod)?))) {
            return Self::Failed { pod: pod.name().into(), reason };
        }
        let mut conditions = status.conditions.iter().flatten();
        let rejection = conditions.find(|condition| {
            condition.type_.as_deref() == Some("ReplicaFailure")
                && condition.status.as_deref() == Some("True")
        });
        let rejection = rejection.and_then(|condition| condition.message.clone());
        match rejection.or_else(|| starting.iter().find_map(|pod| scheduling_failure(pod))) {
            Some(reason) => Self::Blocked(reason),
            None => Self::Progressing { pod: starting.first().map(|pod| pod.name().into()) },
        }
    }
}

/// Whether the controller has acted on the Deployment's current spec.
pub fn is_observed(deployment: &Deployment) -> bool {
    deployment.status.as_ref().and_then(|status| status.observed_generation) >= deployment.metadata.generation
}

/// The template that the set's Deployment had.
pub fn template_of(set: &ReplicaSet) -> PodTemplateSpec {
    let mut template = set.spec.template.clone().unwrap_or_default();
    if let Some(labels) = template.metadata.as_mut().and_then(|metadata| metadata.labels.as_mut()) {
        labels.remove("pod-template-hash");
    }
    template
}

/// Waits for the rollout of `written`, with progress on stderr. If a pod fails, the end of its log is shown, too.
pub async fn wait(api: &ApplicationApi, written: &Deployment, timeout: Duration) -> anyhow::Result<()> {
    let (name, started) = (written.name(), Instant::now());
    let (mut delay, mut shown) = (POLL.initial, String::new());
    // When the rollout was last in another state than these.
    let (mut blocked_since, mut draining_since) = (started, started);
    loop {
        let state = match observe(api, written).await {
            Err(error) if error.is::<kube::Error>() => RolloutState::Blocked(output::sentence(&error)),
            state => state?,
        };
        if !matches!(state, RolloutState::Blocked(_)) {
            blocked_since = Instant::now();
        }
        if state != RolloutState::Draining {
            draining_since = Instant::now();
        }
        let is_slow = started.elapsed() > QUIET_PERIOD;
        let obstacle = match &state {
            RolloutState::Complete => return Ok(()),
            RolloutState::Draining if draining_since.elapsed() > DRAIN_TIMEOUT => return Ok(()),
            RolloutState::Failed { pod, reason } => {
                show_log(api, pod).await;
                bail!("{name} did not start: {reason}");
            }
            RolloutState::Blocked(reason) if blocked_since.elapsed() > BLOCKED_TIMEOUT => {
                bail!("{name} did not start: {reason}");
            }
            RolloutState::Blocked(reason) if is_slow => Some(reason.clone()),
            RolloutState::Progressing { pod: Some(pod) } if is_slow => latest_event(api, pod).await,
            _ => None,
        };
        if let Some(obstacle) = obstacle.filter(|obstacle| *obstacle != shown) {
            eprintln!("naru: waiting for {name}: {}", output::printable(&obstacle, &[]));
            shown = obstacle;
        }
        if started.elapsed() > timeout && state != RolloutState::Draining {
            if let RolloutState::Progressing { pod: Some(pod) } = &state {
                show_log(api, pod).await;
            }
            let reason = if shown.is_empty() { String::new() } else { format!(": {shown}") };
            bail!("{name} was not ready within the --timeout of {timeout:?}{reason}");
        }
        tokio::time::sleep(delay).await;
        delay = POLL.next(delay);
    }
}

/// The state of the rollout of `written`.
///
/// # Errors
/// [`Superseded`] if the Deployment has another template now.
pub async fn observe(api: &ApplicationApi, written: &Deployment) -> anyhow::Result<RolloutState> {
    let name = written.name();
    let deployment: Deployment =
        api.get(name).await?.with_context(|| format!("{name} was deleted meanwhile"))?;
    if deployment.spec.template != written.spec.template {
        bail!(Superseded);
    }
    Ok(RolloutState::of(&deployment, &api.list().await?, &api.list().await?))
}

/// Why a pod that is not ready will not become so by waiting.
fn failure(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let explained =
        |summary: String, message: Option<&String>| match message.and_then(|text| text.lines().next()) {
            Some(line) => format!("{summary}: {line}"),
            None => summary,
        };
    if status.phase.as_deref() == Some("Failed") {
        return Some(explained(status.reason.clone().unwrap_or("Failed".into()), status.message.as_ref()));
    }
    status.init_container_statuses.iter().chain(&status.container_statuses).flatten().find_map(|container| {
        let mut states = container.state.iter().chain(&container.last_state);
        let is_done =
            |reason: &Option<String>| container.name != CONTAINER && reason.as_deref() == Some("Completed");
        // The node has lost the container, and starts it again. If that keeps happening, the container waits in a back-off.
        let is_lost = |reason: &Option<String>| {
            matches!(reason.as_deref(), Some("WorkerLost" | "ContainerStatusUnknown"))
        };
        if let Some(end) = states
            .find_map(|state| state.terminated.as_ref())
            .filter(|end| !is_done(&end.reason) && !is_lost(&end.reason))
        {
            let reason = end.reason.as_deref().unwrap_or("Error");
            return Some(explained(
                format!("it exited with code {} ({reason})", end.exit_code),
                end.message.as_ref(),
            ));
        }
        let waiting = container.state.as_ref()?.waiting.as_ref()?;
        let reason = waiting.reason.clone()?;
        let is_normal = matches!(reason.as_str(), "ContainerCreating" | "PodInitializing");
        (!is_normal).then(|| explained(reason, waiting.message.as_ref()))
    })
}

fn scheduling_failure(pod: &Pod) -> Option<String> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.reason.as_deref() == Some("Unschedulable"))?.message.clone()
}

/// The message of the pod's latest event, such as that its image is being compiled, or that a probe fails.
async fn latest_event(api: &ApplicationApi, pod: &str) -> Option<String> {
    let of_pod = ListParams::default().fields(&format!("involvedObject.name={pod}"));
    let events = api.namespaced::<Event>().list(&of_pod).await.ok()?;
    // The timestamps of events have whole seconds only.
    let revision = |event: &Event| event.metadata.resource_version.as_ref()?.parse::<u64>().ok();
    events.into_iter().max_by_key(revision)?.message
}

/// Copies the end of the pod's log to stderr. A container that never ran has none.
async fn show_log(api: &ApplicationApi, pod: &str) {
    for previous in [false, true] {
        let params = LogParams {
            container: Some(CONTAINER.into()),
            previous,
            tail_lines: Some(LOG_LINES),
            limit_bytes: Some(LOG_BYTES),
            ..LogParams::default()
        };
        let log = api.namespaced::<Pod>().logs(pod, &params).await.unwrap_or_default();
        if !log.is_empty() {
            eprintln!("naru: the log of {pod} ends with:");
            log.lines().for_each(|line| eprintln!("  {}", output::printable(line, &['\t'])));
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::application::objects::typed;

    /// The state of a Deployment of one replica, with a pod of the old version that has crashed before, and a new pod.
    fn state(deployment_status: Value, new_pod_status: Value) -> RolloutState {
        let owned = |name: &str, owner: &str| {
            let owner = json!({ "apiVersion": "apps/v1", "kind": "", "name": owner, "uid": owner, "controller": true });
            json!({ "name": name, "uid": name, "ownerReferences": [owner] })
        };
        let template = |labels: Value| json!({ "metadata": { "labels": labels } });
        let deployment = typed(json!({
            "metadata": { "uid": "web", "generation": 2 },
            "spec": { "replicas": 1, "selector": {}, "template": template(json!({ "version": "new" })) },
            "status": deployment_status,
        }));
        let sets = ["old", "new"].map(|version| {
            let template = template(json!({ "version": version, "pod-template-hash": version }));
            typed(json!({ "metadata": owned(version, "web"), "spec": { "selector": {}, "template": template } }))
        });
        let crashed = container(json!({ "terminated": { "exitCode": 9 } }));
        let pods = [("old", crashed), ("new", new_pod_status)].map(|(set, status)| {
            typed(json!({ "metadata": owned(&format!("{set}-1"), set), "status": status }))
        });
        RolloutState::of(&deployment, &sets, &pods)
    }

    fn container(state: Value) -> Value {
        let status = json!({ "name": "main", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state });
        json!({ "containerStatuses": [status] })
    }

    #[test]
    fn a_status_of_the_previous_spec_completes_nothing() {
        let ready = |generation: i64| json!({ "observedGeneration": generation, "replicas": 1, "updatedReplicas": 1, "availableReplicas": 1 });
        assert_eq!(state(ready(1), json!({})), RolloutState::Progressing { pod: None });
        assert_eq!(state(ready(2), json!({})), RolloutState::Draining);
    }

    #[test]
    fn only_pods_of_the_new_version_decide() {
        let check = |pod_status| {
            state(
                json!({ "observedGeneration": 2, "replicas": 2, "updatedReplicas": 1, "availableReplicas": 1 }),
                pod_status,
            )
        };
        let failed = |reason: &str| RolloutState::Failed { pod: "new-1".into(), reason: reason.into() };
        let creating = container(json!({ "waiting": { "reason": "ContainerCreating" } }));
        assert_eq!(check(creating), RolloutState::Progressing { pod: Some("new-1".into()) });
        let missing =
            container(json!({ "waiting": { "reason": "ErrImagePull", "message": "no such image" } }));
        assert_eq!(check(missing), failed("ErrImagePull: no such image"));
        let trap =
            container(json!({ "terminated": { "exitCode": 134, "message": "unreachable\n  0: main" } }));
        assert_eq!(check(trap), failed("it exited with code 134 (Error): unreachable"));
        let lost = container(json!({ "terminated": { "exitCode": 137, "reason": "WorkerLost" } }));
        assert_eq!(check(lost), RolloutState::Progressing { pod: Some("new-1".into()) });
        let full = json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "full" });
        assert_eq!(check(json!({ "conditions": [full] })), RolloutState::Blocked("full".into()));
    }
}
