//! The scheduler's main loop: follows the watches, gets decisions from the core, and carries them out.
//!
//! The loop never waits for a write. A limited number of binds run in parallel and report their results.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::select_all};
use k8s_openapi::{
    api::core::v1::{Node, Pod},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use naru_apimachinery::on_extra_thread;
use naru_model::{ApiError, PodBrief, condition};
use naru_store::{Event, EventKind, Lagged, Scope, Watch};
use serde_json::json;
use tokio::{
    task::{self, JoinError, JoinSet},
    time::{Instant, MissedTickBehavior},
};
use tokio_util::sync::CancellationToken;

use super::{
    BindFailure, Cluster, Footprint, PodInfo, VolumeRequest,
    core::{BindResult, Core, Decision},
    metrics::{AttemptResult, SchedulerMetrics},
    plugins::default_profile,
    preemption::stored,
    queue::{Attempt, Pending},
    report::{Report, Reporter},
};

/// The maximum number of binds in flight.
const BINDS_AT_ONCE: usize = 512;
/// The number of scheduling decisions before yielding to other tasks.
const DECISIONS_AT_ONCE: usize = 64;
const RETRY_OLD_EVERY: Duration = Duration::from_secs(30);
/// The time that in-flight binds and reports have to finish at shutdown.
const DRAIN: Duration = Duration::from_secs(2);

const NAMESPACES: &str = "namespaces";
const CLAIMS: &str = "persistentvolumeclaims";
/// The resources other than claims that affect volume scheduling.
const VOLUME_RESOURCES: [&str; 6] = [
    "persistentvolumes",
    "storageclasses.storage.k8s.io",
    "csinodes.storage.k8s.io",
    "csidrivers.storage.k8s.io",
    "csistoragecapacities.storage.k8s.io",
    "volumeattachments.storage.k8s.io",
];

/// The result of a bind's task.
type Joined = Result<(task::Id, Result<(), BindFailure>), JoinError>;

struct Driver<C> {
    cluster: Arc<C>,
    core: Core,
    started: Instant,
    binds: JoinSet<Result<(), BindFailure>>,
    /// The pod of each running task of `binds`.
    binding: HashMap<task::Id, Binding>,
    reporter: Reporter,
    metrics: SchedulerMetrics,
}

impl<C> Drop for Driver<C> {
    fn drop(&mut self) {
        // The next leader reports the pods that still wait.
        self.metrics.set_pending(Pending::default());
    }
}

/// An in-flight write for a pod and its node.
struct Binding {
    pod: Arc<PodInfo>,
    node: Arc<str>,
    step: BindStep,
    /// Kept here because the watch may show the bind, and remove the pod from the queue, before the write returns.
    attempt: Attempt,
}

/// The write that a task of `binds` makes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BindStep {
    /// The deletions of the pod's victims.
    Preempt,
    /// The requests for the pod's volumes.
    Prepare,
    Bind,
}

/// Schedules pods until `shutdown`, or until the task that writes reports fails.
pub(super) async fn run<C: Cluster>(
    cluster: Arc<C>,
    metrics: SchedulerMetrics,
    seed: u64,
    shutdown: CancellationToken,
) {
    let (reporter, mut reports) = Reporter::spawn(cluster.clone());
    let core = Core::new(default_profile(), seed);
    let mut driver = Driver {
        cluster,
        core,
        started: Instant::now(),
        binds: JoinSet::new(),
        binding: HashMap::new(),
        reporter,
        metrics,
    };
    while !shutdown.is_cancelled() {
        tokio::select! {
            followed = driver.follow(&shutdown) => if let Err(Lagged) = followed {
                tracing::warn!("the scheduler fell behind the watch history and lists again");
            },
            _ = &mut reports => return,
        }
    }
    let drain = async {
        while driver.binds.join_next().await.is_some() {}
        drop(driver);
        reports.await
    };
    if tokio::time::timeout(DRAIN, drain).await.is_err() {
        tracing::warn!("the scheduler stopped with writes in flight");
    }
}

impl<C: Cluster> Driver<C> {
    /// Lists all objects, then follows the watches until they lag or `shutdown` is cancelled.
    async fn follow(&mut self, shutdown: &CancellationToken) -> Result<(), Lagged> {
        let store = self.cluster.store().clone();
        let snapshot = store.snapshot();
        let watch = |resource| store.watch(Scope::all(resource), snapshot.revision()).map_err(|_| Lagged);
        let (mut nodes, mut pods) = (watch("nodes")?, watch("pods")?);
        let resources = [NAMESPACES, CLAIMS].into_iter().chain(VOLUME_RESOURCES);
        let mut others = resources.map(watch).collect::<Result<Vec<_>, _>>()?;
        // Decoding 50,000 pods takes seconds.
        on_extra_thread(|| {
            let (node_list, pod_list) =
                (snapshot.list::<Node>(&Scope::all("nodes")), snapshot.list::<Pod>(&Scope::all("pods")));
            self.core.resync(node_list, &pod_list, self.now());
        });
        drop(snapshot);
        let mut old = tokio::time::interval(RETRY_OLD_EVERY);
        old.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !shutdown.is_cancelled() {
            self.take_in(&mut nodes, &mut pods, &mut others)?;
            let is_more_due = self.decide();
            self.metrics.set_pending(self.core.pending());
            if is_more_due {
                tokio::task::yield_now().await;
                continue;
            }
            let next_change = self.core.next_change().map(|moment| self.started + moment);
            let backoff_ends = async {
                match next_change {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => (),
                event = nodes.next() => {
                    let event = event?;
                    self.node_event(&event);
                }
                event = pods.next() => {
                    let event = event?;
                    self.pod_event(&event);
                }
                (event, ..) = select_all(others.iter_mut().map(|watch| watch.next().boxed())) => {
                    let event = event?;
                    self.other_event(&event);
                }
                Some(joined) = self.binds.join_next_with_id() => self.bound(joined),
                () = backoff_ends => (),
                _ = old.tick() => self.core.retry_old(self.now()),
            }
        }
        Ok(())
    }

    /// Processes all events that are already available.
    fn take_in(&mut self, nodes: &mut Watch, pods: &mut Watch, others: &mut [Watch]) -> Result<(), Lagged> {
        while let Some(event) = nodes.try_next()? {
            self.node_event(&event);
        }
        while let Some(event) = pods.try_next()? {
            self.pod_event(&event);
        }
        for watch in others {
            while let Some(event) = watch.try_next()? {
                self.other_event(&event);
            }
        }
        while let Some(joined) = self.binds.try_join_next_with_id() {
            self.bound(joined);
        }
        Ok(())
    }

    /// Schedules a batch of pods. Returns whether more may be due.
    fn decide(&mut self) -> bool {
        let objects = self.cluster.store().snapshot();
        for _ in 0..DECISIONS_AT_ONCE {
            if self.binds.len() >= BINDS_AT_ONCE {
                return false;
            }
            let began = self.now();
            let Some(decision) = self.core.next(began, &objects) else { return false };
            let (attempt, now) = (self.core.attempt(&decision.pod().key).unwrap_or_default(), self.now());
            // An attempt that began earlier has its node already, and was waiting for volumes.
            if attempt.began == began {
                self.metrics.chosen(now.saturating_sub(began));
            }
            match decision {
                Decision::Bind { pod, node } => self.bind(pod, node, attempt),
                Decision::Prepare { pod, node, requests } => self.prepare(pod, node, requests, attempt),
                Decision::NotPrepared { pod, message } => {
                    self.metrics.record_attempt(attempt, AttemptResult::Error, now);
                    self.reporter.send(Report::BindFailed { pod, message });
                }
                Decision::Unschedulable { pod, message, nominated, victims } => {
                    self.metrics.record_attempt(attempt, AttemptResult::Unschedulable, now);
                    if let Some(node) = nominated.clone().filter(|_| !victims.is_empty()) {
                        self.preempt(pod.clone(), node, victims, attempt);
                    }
                    self.reporter.send(Report::Unschedulable { pod, message, nominated });
                }
            }
        }
        true
    }

    fn bind(&mut self, pod: Arc<PodInfo>, node: Arc<str>, attempt: Attempt) {
        let cluster = self.cluster.clone();
        let about = Binding { pod: pod.clone(), node: node.clone(), step: BindStep::Bind, attempt };
        let task = self.binds.spawn(async move { cluster.bind(&pod, &node).await });
        self.binding.insert(task.id(), about);
    }

    /// Writes the pod's volume requests. The core tracks the wait for the volumes, so other pods are not blocked.
    fn prepare(&mut self, pod: Arc<PodInfo>, node: Arc<str>, requests: Vec<VolumeRequest>, attempt: Attempt) {
        let cluster = self.cluster.clone();
        let task = self.binds.spawn(async move {
            for request in &requests {
                let requested = cluster.request_volume(request).await;
                requested.map_err(|error| BindFailure::Refused(format!("binding volumes: {error}")))?;
            }
            Ok(())
        });
        self.binding.insert(task.id(), Binding { pod, node, step: BindStep::Prepare, attempt });
    }

    fn preempt(&mut self, pod: Arc<PodInfo>, node: Arc<str>, victims: Vec<Arc<Footprint>>, attempt: Attempt) {
        self.metrics.preempted(victims.len());
        let (cluster, reporter) = (self.cluster.clone(), self.reporter.clone());
        let message = format!("Preempted by pod {} on node {node}", pod.uid());
        let task = self.binds.spawn(async move {
            for victim in victims {
                match delete_victim(&*cluster, &victim).await {
                    Ok(()) => reporter.send(Report::Preempted { victim, message: message.clone() }),
                    Err(_) if is_gone(&*cluster, &victim) => (),
                    Err(error) => return Err(BindFailure::Refused(error.to_string())),
                }
            }
            Ok(())
        });
        self.binding.insert(task.id(), Binding { pod, node, step: BindStep::Preempt, attempt });
    }

    fn bound(&mut self, joined: Joined) {
        let (id, result) =
            joined.unwrap_or_else(|panic| (panic.id(), Err(BindFailure::Unknown(panic.to_string()))));
        let Some(Binding { pod, node, step, attempt }) = self.binding.remove(&id) else { return };
        match (step, &result) {
            (BindStep::Prepare, Ok(())) => return self.core.requested(&pod),
            (BindStep::Preempt, Ok(())) => return,
            (BindStep::Preempt, Err(BindFailure::Unknown(error) | BindFailure::Refused(error))) => {
                self.core.preemption_failed(&pod);
                let message = format!("preemption on {node} failed: {error}");
                return self.reporter.send(Report::BindFailed { pod, message });
            }
            _ => (),
        }
        let outcome = match &result {
            Ok(()) => BindResult::Done,
            Err(BindFailure::Unknown(_)) => BindResult::Unknown,
            Err(BindFailure::Refused(_)) => BindResult::Failed,
        };
        let now = self.now();
        self.core.bound(&pod, outcome, now);
        self.metrics.record_attempt(
            attempt,
            if result.is_ok() { AttemptResult::Scheduled } else { AttemptResult::Error },
            now,
        );
        match result {
            Ok(()) => self.reporter.send(Report::Scheduled { pod, node }),
            Err(BindFailure::Unknown(error) | BindFailure::Refused(error)) => {
                tracing::debug!(pod = &*pod.key, node = &*node, error, "the bind failed");
                // The pod may have been deleted or replaced in the meantime.
                if self.core.is_waiting(&pod.key) {
                    let message = format!("binding rejected: {error}");
                    self.reporter.send(Report::BindFailed { pod, message });
                }
            }
        }
    }

    fn node_event(&mut self, event: &Event) {
        let name = &event.entry.meta.name;
        if event.kind == EventKind::Deleted {
            return self.core.node_removed(name);
        }
        match event.entry.typed::<Node>() {
            Ok(node) => self.core.node_added_or_changed(node),
            Err(error) => tracing::warn!(node = name, %error, "a node does not decode"),
        }
    }

    fn pod_event(&mut self, event: &Event) {
        let meta = &event.entry.meta;
        let key = format!("{}/{}", meta.namespace, meta.name);
        let was_on_node = self.core.is_on_node(&key);
        self.update_pod(event, &key);
        // Rules about other pods see a pod's labels, while it is on a node.
        let before = event.previous.as_ref().filter(|_| was_on_node).map(|pod| &pod.meta.labels);
        let after = self.core.is_on_node(&key).then_some(&meta.labels);
        if before != after {
            for labels in before.into_iter().chain(after) {
                self.core.neighbor_changed(Some(labels));
            }
        }
    }

    fn update_pod(&mut self, event: &Event, key: &str) {
        let meta = &event.entry.meta;
        if event.kind == EventKind::Deleted {
            return self.core.pod_removed(key);
        }
        if let Ok(brief) = event.entry.brief::<PodBrief>() {
            // Finished pods, and pods for other schedulers, take no resources, so they need not be decoded.
            if brief.is_terminal || (brief.node_name.is_none() && brief.has_other_scheduler) {
                return self.core.pod_removed(key);
            }
            if self.core.update_from_brief(meta, &brief) {
                return;
            }
        }
        match event.entry.typed::<Pod>() {
            Ok(pod) => self.core.pod_added_or_changed(&pod, self.now()),
            Err(error) => {
                tracing::warn!(pod = event.entry.key.as_str(), %error, "a pod does not decode");
            }
        }
    }

    fn other_event(&mut self, event: &Event) {
        let key = &event.entry.key;
        match key.resource() {
            NAMESPACES => self.core.domains_changed(),
            CLAIMS => self.core.claim_changed(&format!("{}/{}", key.namespace(), key.name())),
            _ => self.core.volumes_changed(),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }
}

/// Deletes a pod after giving it the condition by which Jobs tell a disruption from a failure.
async fn delete_victim(cluster: &impl Cluster, victim: &Footprint) -> Result<(), ApiError> {
    let message = "default-scheduler: preempting to accommodate a higher priority pod";
    let mut target = condition::pod("DisruptionTarget", true, Some("PreemptionByScheduler"), Some(message));
    target.last_transition_time = Some(Time(Timestamp::now()));
    let patch = json!({"metadata": {"uid": victim.uid()}, "status": {"conditions": [target]}});
    cluster.patch_pod_status(victim, patch).await?;
    cluster.delete_pod(victim).await
}

fn is_gone(cluster: &impl Cluster, pod: &Footprint) -> bool {
    stored(&cluster.store().snapshot(), pod).is_none_or(|stored| stored.meta.uid != pod.uid())
}

#[cfg(test)]
mod tests;
