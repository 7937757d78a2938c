//! Replaces a runtime of another build than the agent's, so that an upgrade reaches the engine that runs the guests.
//!
//! The runtime outlives the agent, and its WebAssembly containers stop with it. So the agent first waits for those that would not be
//! restarted, and then for its turn among the nodes, which it keeps until its pods are ready again. Every wait but that for the
//! control plane is bounded. Not here: starting and stopping processes ([`UpgradableRuntime`]).

mod turn; // One node at a time.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{ClusterError, KubeClient},
    identity::PodIdentity,
    node::NodeContext,
    pod::{Report, RestartPolicy},
    status::EventKind,
};
use turn::Turn;

/// The node condition that is true while the runtime is of another build than the agent.
pub const CONDITION: &str = "RuntimeOutdated";
/// The time between comparisons of the builds.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The time between attempts while a replacement waits.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The longest wait for Jobs, and for a control plane that refuses the shared Lease, as that of Kubernetes does.
const WAIT_LIMIT: Duration = Duration::from_mins(10);
/// The longest wait for other nodes. A hostile one could renew the Lease for ever, and so hold back a security update.
const TURN_LIMIT: Duration = Duration::from_hours(12);
/// The longest time that a node keeps its turn for pods that are not ready again. Their modules may have to be compiled.
const RECOVERY_LIMIT: Duration = Duration::from_mins(5);
/// The time for the pods' new addresses to reach the other nodes, before the next one stops its replicas.
const PROPAGATION_TIME: Duration = Duration::from_secs(3);

/// The process of the node's runtime, as whoever starts it sees it.
pub trait UpgradableRuntime: Send + Sync + 'static {
    /// Compares the runtime's build with that of this process. `None` while no runtime responds.
    fn build(&self) -> BoxFuture<'_, Option<RuntimeBuild>>;

    /// Makes an outdated runtime exit, after which another one is started.
    fn replace(&self) -> BoxFuture<'_, Result<(), String>>;
}

/// The result of comparing the builds of runtime and agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuntimeBuild {
    /// The same build, or a runtime that Naru did not start.
    Current,
    Outdated,
    /// Another build, but the next runtime would be no better. The text says why, and what to do.
    Irreplaceable(String),
}

/// The reason and the message of the node's condition, while it is true.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingUpgrade {
    pub reason: &'static str,
    pub message: String,
}

pub struct RuntimeUpgrade {
    node: Arc<NodeContext>,
    process: Arc<dyn UpgradableRuntime>,
    turn: Turn,
    /// Whether each image is WebAssembly, by its id.
    is_wasm: HashMap<String, bool>,
    /// When the runtime was first found to be outdated.
    outdated_since: Option<Instant>,
}

/// A pod with running WebAssembly containers, which a replacement stops.
struct AffectedPod {
    report: Arc<Report>,
    container_ids: Vec<String>,
}

impl RuntimeUpgrade {
    pub fn new(node: Arc<NodeContext>, process: Arc<dyn UpgradableRuntime>, client: KubeClient) -> Self {
        let turn = Turn::new(client, node.node_name.clone());
        Self { node, process, turn, is_wasm: HashMap::new(), outdated_since: None }
    }

    /// Never returns.
    pub async fn run(mut self) {
        loop {
            let build = self.process.build().await;
            let must_retry = matches!(build, None | Some(RuntimeBuild::Outdated));
            match build {
                None => {}
                Some(RuntimeBuild::Current) => {
                    self.outdated_since = None;
                    self.node.pending_upgrade.send_if_modified(|pending| pending.take().is_some());
                }
                Some(RuntimeBuild::Irreplaceable(why)) => self.report("CannotReplace", &why),
                Some(RuntimeBuild::Outdated) => self.try_to_replace().await,
            }
            sleep(if must_retry { RETRY_INTERVAL } else { CHECK_INTERVAL }).await;
        }
    }

    async fn try_to_replace(&mut self) {
        let waited = self.outdated_since.get_or_insert_with(Instant::now).elapsed();
        let may_wait = waited < WAIT_LIMIT;
        let minutes = WAIT_LIMIT.as_secs() / 60;
        if may_wait && !self.knows_all_pods().await {
            return self.report("WaitingForPods", "it is replaced once the agent knows the node's pods");
        }
        let pods = self.affected_pods().await;
        if let Some(job) = pods.iter().filter(|pod| may_wait && pod.is_job()).map(AffectedPod::name).min() {
            let next = format!("it is replaced when pod {job} has finished, or after {minutes} minutes");
            return self.report("WaitingForJobs", &next);
        }
        match self.turn.take().await {
            Ok(None) => {}
            Ok(Some(_)) | Err(ClusterError::Conflict(_)) if waited >= TURN_LIMIT => {}
            Ok(Some(other)) => {
                return self.report("WaitingForTurn", &format!("it is replaced after that of node {other}"));
            }
            Err(ClusterError::Conflict(_)) => return, // Another node was faster.
            Err(ClusterError::Refused(_) | ClusterError::NotFound(_)) if !may_wait => {}
            Err(error) => {
                let next = format!("it is replaced once the control plane gives this node its turn: {error}");
                return self.report("WaitingForTurn", &next);
            }
        }
        self.report("Replacing", "it is being replaced, and its WebAssembly containers restart");
        tokio::select! {
            () = replace(&self.node, &*self.process, pods) => {}
            never = self.turn.keep() => match never {},
        }
        if let Err(error) = self.turn.release().await {
            tracing::warn!(%error, "other nodes replace their runtimes only when this node's turn has expired");
        }
    }

    /// Sets the node's condition, and records an event if its reason is new.
    fn report(&self, reason: &'static str, next: &str) {
        let message = format!("the container runtime is of another build than the node agent; {next}");
        let pending = PendingUpgrade { reason, message: message.clone() };
        let before = self.node.pending_upgrade.borrow().clone();
        if before.as_ref() == Some(&pending) {
            return;
        }
        self.node.pending_upgrade.send_replace(Some(pending));
        if before.is_none_or(|before| before.reason != reason) {
            tracing::warn!("{message}");
            self.node.events.node(&self.node.node_name, EventKind::Warning, CONDITION, message);
        }
    }

    /// False at the agent's start, when a Job could be overlooked.
    async fn knows_all_pods(&self) -> bool {
        let Ok(sandboxes) = self.node.runtime.list_sandboxes(None).await else { return false };
        let known: HashSet<_> = self.node.workers.observed().into_iter().map(|(pod, _)| pod.uid).collect();
        let mut pods = sandboxes.iter().filter_map(|sandbox| PodIdentity::from_labels(&sandbox.labels));
        pods.all(|pod| known.contains(&pod.uid))
    }

    async fn affected_pods(&mut self) -> Vec<AffectedPod> {
        let mut pods = Vec::new();
        for report in self.node.workers.reports() {
            let mut container_ids = Vec::new();
            for record in &report.observed.containers {
                if record.is_running() && self.may_be_wasm(&record.image_id).await {
                    container_ids.push(record.id.clone());
                }
            }
            if !container_ids.is_empty() {
                pods.push(AffectedPod { report, container_ids });
            }
        }
        pods
    }

    async fn may_be_wasm(&mut self, image: &str) -> bool {
        if let Some(is_wasm) = self.is_wasm.get(image) {
            return *is_wasm;
        }
        let Ok(Some(is_wasm)) = self.node.runtime.is_wasm(image).await else { return true };
        self.is_wasm.insert(image.to_owned(), is_wasm);
        is_wasm
    }
}

impl AffectedPod {
    fn name(&self) -> String {
        let pod = &self.report.pod.identity;
        format!("{}/{}", pod.namespace, pod.name)
    }

    /// Whether the pod runs to completion, and would lose its work.
    fn is_job(&self) -> bool {
        self.report.pod.restart_policy() != RestartPolicy::Always
    }

    /// Whether the pod has served before, and does not yet again.
    fn is_recovering(&self, node: &NodeContext) -> bool {
        if self.is_job() || !is_ready(&self.report) {
            return false;
        }
        let Some(now) = node.workers.by_uid(&self.report.pod.identity.uid) else { return false };
        let is_stale = now
            .observed
            .containers
            .iter()
            .any(|record| record.is_running() && self.container_ids.contains(&record.id));
        // A Linux container that was taken for WebAssembly keeps the pod stale, which only costs time.
        !now.pod.is_being_deleted() && !now.pod.is_over() && (is_stale || !is_ready(&now))
    }
}

/// Replaces the runtime, and waits until `pods` serve again.
async fn replace(node: &NodeContext, process: &dyn UpgradableRuntime, mut pods: Vec<AffectedPod>) {
    if let Err(error) = process.replace().await {
        let message = format!("the outdated container runtime was not replaced: {error}");
        return node.events.node(&node.node_name, EventKind::Warning, CONDITION, message);
    }
    let recovery = async {
        while !pods.is_empty() || node.runtime.version().await.is_err() {
            // Polled, because workers do not announce their reports.
            sleep(RETRY_INTERVAL / 4).await;
            pods.retain(|pod| pod.is_recovering(node));
        }
    };
    let is_recovered = timeout(RECOVERY_LIMIT, recovery).await.is_ok();
    let message = "the outdated container runtime was replaced";
    let (kind, message) = match pods.first() {
        _ if is_recovered => (EventKind::Normal, message.to_owned()),
        Some(pod) => (EventKind::Warning, format!("{message}, but pod {} is not ready again", pod.name())),
        None => (EventKind::Warning, format!("{message}, but the new one does not respond")),
    };
    node.events.node(&node.node_name, kind, "RuntimeReplaced", message);
    sleep(PROPAGATION_TIME).await;
}

fn is_ready(report: &Report) -> bool {
    let mut conditions = report.status.conditions.iter().flatten();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
