//! Reads from a Deployment's pods whether its template is ready, may still become so, or has failed.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet},
        core::v1::{Event, Node, Pod},
    },
    jiff::Timestamp,
};
use naru_application::{failure_log, image, is_failure, names::CONTAINER, secrets};
use naru_model::{
    Object as _,
    condition::{self, IsCondition},
    pod::{is_node_ready, phase},
};

use super::{hints, inputs::Inputs};
use crate::{
    deployment::{REVISION, is_same_template},
    framework::{Member, Plan, decoded, resource_of},
};

/// The time for which a quota or the scheduler may refuse a pod.
pub const BLOCKED_TIMEOUT: Duration = Duration::from_secs(20);
const LOST_NODE_INTERVAL: Duration = Duration::from_secs(10);
const LOG_LINES: usize = 20;
const MESSAGE_CHARS: usize = 1000;

/// A Deployment with its ReplicaSets and pods.
pub struct Rollout<'a> {
    inputs: &'a Inputs<'a>,
    pub deployment: Arc<Deployment>,
    /// The ReplicaSet of the current template.
    set: Option<Arc<ReplicaSet>>,
    old_sets: Vec<Arc<ReplicaSet>>,
    /// The pods of the current template that are not being deleted.
    pods: Vec<Member>,
}

/// The state of a rollout. The texts complete a sentence about a version.
pub enum RolloutState {
    Complete,
    /// With the reason, if one is known.
    Waiting(Option<String>),
    /// A pod that is not ready is on a node that does not respond.
    NodeLost(String),
    Failed(PodFailure),
}

pub struct PodFailure {
    pub message: String,
    pub log: Option<String>,
    /// Whether a quota, a policy or the scheduler has refused the pod, which therefore never ran.
    pub is_refusal: bool,
}

impl<'a> Rollout<'a> {
    pub fn new(inputs: &'a Inputs<'a>, deployment: Arc<Deployment>) -> Self {
        // An owner reference may name any uid, also one of another namespace.
        let mut old_sets: Vec<_> = inputs.cache.controlled_by::<ReplicaSet>(deployment.uid()).collect();
        old_sets.retain(|set| set.namespace() == deployment.namespace());
        old_sets.sort_by_key(|set| set.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let current = old_sets.iter().position(|set| {
            set.spec
                .template
                .as_ref()
                .is_some_and(|template| is_same_template(template, &deployment.spec.template))
        });
        let set = current.map(|index| old_sets.remove(index));
        let pods = set.iter().flat_map(|set| pods_of(inputs, set)).collect();
        Self { inputs, deployment, set, old_sets, pods }
    }

    /// Whether no pod of another template is left.
    pub fn has_only_current_pods(&self) -> bool {
        let has_pods = |set: &Arc<ReplicaSet>| {
            set.spec.replicas != Some(0) || pods_of(self.inputs, set).iter().any(Member::is_active)
        };
        self.set.is_some() && !self.old_sets.iter().any(has_pods)
    }

    /// Whether a pod of the current template is ready.
    pub fn has_ready_pod(&self) -> bool {
        self.pods.iter().any(|pod| pod.brief.is_ready)
    }

    /// The image's digest in the oldest ready pod. An image that never starts must not be kept.
    pub fn pulled_digest(&self) -> Option<String> {
        let pod = self.pods.iter().filter(|pod| pod.brief.is_ready).min_by_key(|pod| created(pod))?.pod()?;
        image::pulled_digest(&pod)
    }

    /// The pods that have pulled their tag after it was moved away from `digest`.
    pub fn pods_with_other_image(&self, digest: &str) -> Vec<Arc<Pod>> {
        let has_tag = |pod: &Pod| {
            let mut containers = pod.spec.iter().flat_map(|pod| &pod.containers);
            containers.any(|one| {
                one.name == CONTAINER && !one.image.as_ref().is_some_and(|image| image.contains('@'))
            })
        };
        let pods = self.pods.iter().filter_map(Member::pod);
        pods.filter(|pod| has_tag(pod) && image::pulled_digest(pod).is_some_and(|own| own != digest))
            .collect()
    }

    /// Whether all pods of the current template have been ready at some time.
    pub fn has_completed(&self) -> bool {
        is_observed(&self.deployment) && self.progress_reason() == Some("NewReplicaSetAvailable")
    }

    /// The latest other ReplicaSet that has ready pods.
    pub fn serving_old_set(&self) -> Option<&Arc<ReplicaSet>> {
        let is_serving =
            |set: &&Arc<ReplicaSet>| pods_of(self.inputs, set).iter().any(|pod| pod.brief.is_ready);
        self.old_sets.iter().filter(is_serving).max_by_key(|set| revision_number(set))
    }

    /// Whether this rollout is unfinished, and changes the secrets.
    pub fn changes_secrets(&self) -> bool {
        let previous = self.old_sets.iter().max_by_key(|set| revision_number(set));
        let previous = previous.and_then(|set| set.spec.template.as_ref());
        let current = secrets::hash_in(&self.deployment.spec.template);
        !self.has_completed() && previous.is_some_and(|previous| secrets::hash_in(previous) != current)
    }

    /// The failed pods that are older than the `attempt` at their template. They say nothing about it, and their back-off
    /// would delay it.
    pub fn stale_pods(&self, attempt: Timestamp) -> Vec<Arc<Pod>> {
        // The clock of a new leader may be behind, and the replacements would then look old, too.
        let is_stale =
            |pod: &&Member| attempt <= self.inputs.now && created(pod) < attempt && !pod.brief.is_ready;
        let old = self.pods.iter().filter(is_stale).filter_map(Member::pod);
        old.filter(|pod| is_failure(pod).is_some()).collect()
    }

    /// The rollout's state. `attempt` is the start of a version's trial: no earlier time or pod counts against it, nor
    /// does time without a leader. Schedules a reconcile in `plan` for the next deadline.
    pub fn state(&self, attempt: Option<Timestamp>, plan: &mut Plan) -> RolloutState {
        if self.is_complete() {
            return RolloutState::Complete;
        }
        let (inputs, spec) = (self.inputs, &self.deployment.spec);
        if spec.paused == Some(true) {
            let resume = format!("kubectl rollout resume deployment/{}", self.deployment.name());
            return RolloutState::Waiting(Some(format!("its Deployment is paused until `{resume}`")));
        }
        let is_unavailable = |pod: &&Member| {
            inputs.view.available_in(&pod.brief, spec.min_ready_seconds.unwrap_or(0)) != Some(Duration::ZERO)
        };
        let starting = self.pods.iter().filter(is_unavailable).filter(|pod| !pod.brief.is_disruption_target);
        let (lost, starting): (Vec<&Member>, Vec<&Member>) =
            starting.partition(|pod| self.node_of(pod).is_some_and(|node| !is_node_ready(&node)));
        let counts = |pod: &&Member| attempt.map_or(pod.is_active(), |attempt| created(pod) >= attempt);
        let mut suspects = starting.iter().copied().filter(counts).filter_map(Member::pod);
        if let Some(failure) = suspects.find_map(|pod| self.failure_of(&pod)) {
            return RolloutState::Failed(failure);
        }

        let starting: Vec<&Member> = starting.into_iter().filter(|pod| pod.is_active()).collect();
        let refusal = self.refusal(&starting);
        if let Some((message, _)) = &refusal
            && starting.is_empty()
            && let Some(hint) = hints::for_refused(inputs, &spec.template)
        {
            let message = hints::append(shortened(message), Some(hint));
            return RolloutState::Failed(PodFailure { message, log: None, is_refusal: true });
        }
        let (since, timeout) = match (&refusal, starting.is_empty(), lost.first()) {
            (Some((_, since)), ..) => (*since, self.refusal_timeout()),
            (None, false, _) => (self.last_start(&starting), inputs.deadline()),
            (None, true, Some(pod)) => {
                plan.requeue_after(LOST_NODE_INTERVAL);
                let node = pod.brief.node_name.as_deref().unwrap_or_default();
                return RolloutState::NodeLost(format!("its node {node} does not respond"));
            }
            (None, true, None) => return RolloutState::Waiting(self.replica_failure()),
        };
        let remaining = inputs.remaining(&[since, attempt, attempt.and(inputs.cache.started())], timeout);
        let refusal = refusal.map(|(text, _)| shortened(&text));
        if !remaining.is_zero() {
            plan.requeue_after(remaining);
            return RolloutState::Waiting(refusal);
        }
        let is_refusal = refusal.is_some();
        let message = refusal.unwrap_or_else(|| overdue(inputs, starting.first().copied(), timeout));
        RolloutState::Failed(PodFailure { message, log: None, is_refusal })
    }

    fn is_complete(&self) -> bool {
        let Some(status) = &self.deployment.status else { return false };
        let counts = [status.replicas, status.updated_replicas, status.available_replicas];
        is_observed(&self.deployment)
            && counts.iter().all(|count| count.unwrap_or(0) == self.deployment.spec.replicas.unwrap_or(1))
    }

    fn progress_reason(&self) -> Option<&str> {
        let conditions = self.deployment.status.as_ref()?.conditions.as_ref();
        condition::find(conditions, "Progressing").map(IsCondition::reason)
    }

    /// Why the Deployment cannot scale one of its ReplicaSets, which may be that of an earlier version.
    fn replica_failure(&self) -> Option<String> {
        let conditions = self.deployment.status.as_ref()?.conditions.as_ref();
        condition::find(conditions, "ReplicaFailure").map(|found| shortened(found.message()))
    }

    fn failure_of(&self, pod: &Pod) -> Option<PodFailure> {
        let message =
            hints::append(shortened(&self.inputs.redact(&is_failure(pod)?)), hints::for_failed(pod));
        Some(PodFailure { message, log: log_end(self.inputs, pod), is_refusal: false })
    }

    /// The reason for which the API or the scheduler refuses a pod or the ReplicaSet, and the time since which it does.
    fn refusal(&self, starting: &[&Member]) -> Option<(String, Option<Timestamp>)> {
        fn described(found: &impl IsCondition) -> (String, Option<Timestamp>) {
            (found.message().to_owned(), found.transition().map(|time| time.0))
        }
        let Some(set) = &self.set else {
            let status = self.deployment.status.as_ref().filter(|_| is_observed(&self.deployment))?;
            let progressing = condition::find(status.conditions.as_ref(), "Progressing");
            return progressing.filter(|found| found.reason() == "ReplicaSetCreateError").map(described);
        };
        let conditions = set.status.as_ref().and_then(|status| status.conditions.as_ref());
        condition::find(conditions, "ReplicaFailure").map(described).or_else(|| {
            let unscheduled = starting.iter().filter(|pod| pod.brief.node_name.is_none());
            unscheduled.filter_map(|pod| pod.pod()).find_map(|pod| {
                let scheduled = condition::find(pod.status.as_ref()?.conditions.as_ref(), "PodScheduled");
                let (message, since) =
                    scheduled.filter(|found| found.reason() == "Unschedulable").map(described)?;
                Some((hints::append(message, hints::for_unscheduled(self.inputs)), since))
            })
        })
    }

    /// A refused pod gets the whole deadline while a node is lost, since it may fit once that returns or is emptied.
    fn refusal_timeout(&self) -> Duration {
        let (deadline, mut nodes) = (self.inputs.deadline(), self.inputs.cache.list::<Node>(None));
        if nodes.all(|node| is_node_ready(&node)) { deadline.min(BLOCKED_TIMEOUT) } else { deadline }
    }

    /// The time at which the newest pod was created, or the node of a starting one has returned.
    fn last_start(&self, starting: &[&Member]) -> Option<Timestamp> {
        let returns = starting.iter().filter_map(|pod| {
            let node = self.node_of(pod)?;
            let ready = condition::find(node.status.as_ref()?.conditions.as_ref(), "Ready")?;
            ready.transition().map(|time| time.0)
        });
        self.pods.iter().map(created).chain(returns).max()
    }

    fn node_of(&self, pod: &Member) -> Option<Arc<Node>> {
        self.inputs.cache.get("", pod.brief.node_name.as_deref()?)
    }
}

/// Whether the Deployment's controller has acted on its current spec.
pub fn is_observed(deployment: &Deployment) -> bool {
    deployment.status.as_ref().and_then(|status| status.observed_generation) >= deployment.metadata.generation
}

/// The last lines of the pod's failed container, without secrets.
pub fn log_end(inputs: &Inputs<'_>, pod: &Pod) -> Option<String> {
    let lines: Vec<_> = failure_log(pod)?.lines().collect();
    let log = inputs.redact(&lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
    Some(log).filter(|log| !log.is_empty())
}

/// Cuts a text that comes from outside to a length that suits a status.
pub fn shortened(text: &str) -> String {
    text.chars().take(MESSAGE_CHARS).collect()
}

/// The set's pods that are not being deleted.
fn pods_of(inputs: &Inputs<'_>, set: &ReplicaSet) -> Vec<Member> {
    let pods = inputs.cache.pods_controlled_by(set.uid());
    pods.filter(|pod| pod.entry.meta.namespace == set.namespace() && !pod.is_deleting()).collect()
}

fn revision_number(set: &ReplicaSet) -> Option<u64> {
    set.metadata.annotations.as_ref()?.get(REVISION)?.parse().ok()
}

fn created(pod: &Member) -> Timestamp {
    pod.entry.meta.creation_timestamp.unwrap_or(Timestamp::MIN)
}

/// The message for a pod that has missed its deadline.
fn overdue(inputs: &Inputs<'_>, pod: Option<&Member>, timeout: Duration) -> String {
    let running = pod.and_then(Member::pod).filter(|pod| phase(pod) == "Running");
    let probe = running.and_then(|pod| pod.spec.as_ref()?.containers.first()?.readiness_probe.clone());
    let cause = match probe.map(|probe| (probe.http_get, probe.tcp_socket)) {
        Some((Some(request), _)) => {
            let failure =
                pod.and_then(|pod| probe_failure(inputs, pod)).map(|failure| format!(" ({failure})"));
            format!(
                ": {} did not respond with success{}",
                request.path.unwrap_or_default(),
                failure.unwrap_or_default()
            )
        }
        Some((None, Some(_))) => {
            ": nothing listened on its port (a server must listen on 0.0.0.0, at PORT; --port changes that)"
                .to_owned()
        }
        _ => String::new(),
    };
    shortened(&format!("it was not ready within {}s{cause}", timeout.as_secs()))
}

/// The pod's latest event about a failed probe. Only that has the HTTP status.
fn probe_failure(inputs: &Inputs<'_>, pod: &Member) -> Option<String> {
    let prefix = format!("{}.", pod.entry.meta.name);
    let events = inputs.cache.entries_named(&resource_of::<Event>(), &inputs.name.namespace, &prefix);
    let failures =
        events.filter_map(decoded::<Event>).filter(|event| event.reason.as_deref() == Some("Unhealthy"));
    let latest = failures.max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0))?;
    latest.message.as_deref().map(|message| inputs.redact(message))
}
