//! Starts a worker for every pod of the node, and passes updates from the API and the runtime to it.
//!
//! The pod watch says which pods exist; the runtime's event stream and a periodic relist say what happens to them. Pods
//! that are in the runtime but not in the API are stopped.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::StreamExt;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::runtime::watcher;
use naru_files::guest_files;
use naru_model::tenant;
use tokio::{sync::mpsc, task::JoinSet, time::Instant};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    context::WorkerContext,
    orphan::{self, orphan},
    worker::Worker,
};
use crate::{
    cluster::{KubeClient, WatchEvent},
    identity::PodIdentity,
    pod::{
        Inbox, PodView, Workers,
        observed_pod::{ObservedPod, RunState},
        resize,
    },
    runtime::{Runtime, RuntimeResult},
    volumes,
};

/// The interval between full relists of the runtime, in case an event was missed.
const RELIST_EVERY: Duration = Duration::from_mins(1);
const RELIST_WITHOUT_EVENTS: Duration = Duration::from_secs(1);
const RECONNECT_AFTER: Duration = Duration::from_millis(200);
const REFRESH_AT_LEAST: Duration = Duration::from_secs(15);
/// The shortest interval between refreshes of an idle pod's volumes. The kubelet has it for all pods.
const IDLE_REFRESH_AT_LEAST: Duration = Duration::from_mins(1);
/// Limits how many pods have their volumes refreshed per second.
const REFRESHES_PER_SECOND: u64 = 100;

pub struct PodManager {
    context: Arc<WorkerContext>,
    workers: Workers,
    tasks: JoinSet<String>,
    /// Pods that the runtime had when the agent started, by uid, with their grace periods and sandboxes.
    adopted: HashMap<String, (PodIdentity, i64, Vec<String>)>,
    /// The pod list that is being received.
    listed: Option<Listed>,
}

#[derive(Default)]
struct Listed {
    uids: HashSet<String>,
    /// Pods that have no worker yet. They are admitted by age, not in list order.
    new: Vec<PodView>,
}

impl PodManager {
    pub fn new(context: Arc<WorkerContext>) -> Self {
        let workers = context.node.workers.clone();
        Self { context, workers, tasks: JoinSet::new(), adopted: HashMap::new(), listed: None }
    }

    /// Runs until `shutdown`; pods keep running afterwards.
    pub async fn run(mut self, client: KubeClient, shutdown: CancellationToken) {
        self.workers.clear();
        self.context.node.admission.clear();
        let Some(()) = shutdown.run_until_cancelled(self.find_adopted()).await else { return };
        let Some(()) = shutdown.run_until_cancelled(self.context.node.admission.ready()).await else {
            return;
        };
        let (sender, mut runtime_events) = mpsc::channel(1024);
        let events = follow_events(self.context.node.runtime.clone(), sender, shutdown.clone());
        let mut events = AbortOnDropHandle::new(tokio::spawn(events));
        let selector = format!("spec.nodeName={}", self.context.node.node_name);
        let config = watcher::Config::default().fields(&selector).page_size(2000);
        let mut pods = client.watch::<Pod>(config);
        let mut tenants =
            client.watch::<Namespace>(watcher::Config::default().labels(&format!("{}=true", tenant::LABEL)));
        let mut relist_at = Instant::now() + RELIST_WITHOUT_EVENTS;
        let mut has_events = false;
        let mut refresh_at = Instant::now() + REFRESH_AT_LEAST;
        let mut idle_refresh_at = Instant::now();
        loop {
            self.context.node.metrics.record_sync_loop();
            tokio::select! {
                () = shutdown.cancelled() => break,
                // The event task failed: start over with a full relist.
                _ = &mut events => break,
                Some(event) = tenants.next() => self.context.tenants.apply(event, &self.workers),
                // No pod may start before it is known whether the tenant profile applies to it.
                Some(event) = pods.next(), if self.context.tenants.are_listed() => self.on_watch(event),
                Some(update) = runtime_events.recv() => match update {
                    RuntimeUpdate::Event(event) => self.on_runtime_event(&event),
                    RuntimeUpdate::Connected => {
                        self.context.node.runtime_connected.notify_one();
                        self.observe_idle_pods();
                        (has_events, relist_at) = (true, Instant::now());
                    }
                    RuntimeUpdate::Disconnected => (has_events, relist_at) = (false, Instant::now()),
                },
                Some(joined) = self.tasks.join_next() => self.on_worker_exit(joined),
                () = tokio::time::sleep_until(relist_at) => {
                    self.relist().await;
                    relist_at = Instant::now() + if has_events { RELIST_EVERY } else { RELIST_WITHOUT_EVENTS };
                }
                () = tokio::time::sleep_until(refresh_at) => refresh_at = self.refresh(&mut idle_refresh_at),
            }
        }
        self.tasks.shutdown().await;
    }

    /// Waits for the runtime, and finds the pods that it already runs.
    async fn find_adopted(&mut self) {
        let sandboxes = loop {
            match self.context.node.runtime.list_sandboxes(None).await {
                Ok(sandboxes) => break sandboxes,
                Err(error) => {
                    tracing::debug!(%error, "waiting for the runtime");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        };
        for sandbox in sandboxes {
            let Some(identity) = PodIdentity::from_labels(&sandbox.labels) else { continue };
            let grace = orphan::grace_seconds(&sandbox.annotations);
            let uid = identity.uid.clone();
            let entry = self.adopted.entry(uid).or_insert((identity, grace, Vec::new()));
            entry.2.push(sandbox.id);
        }
    }

    fn on_watch(&mut self, event: WatchEvent<Pod>) {
        match event {
            Ok(watcher::Event::Init) => self.listed = Some(Listed::default()),
            Ok(watcher::Event::InitApply(pod)) => self.on_listed_pod(pod),
            Ok(watcher::Event::InitDone) => self.on_listed(),
            Ok(watcher::Event::Apply(pod)) => self.on_pod(pod),
            Ok(watcher::Event::Delete(pod)) => self.on_deleted(&pod.metadata.uid.unwrap_or_default()),
            Err(error) => tracing::warn!(%error, "the pod watch broke off and will be resumed"),
        }
    }

    fn on_pod(&mut self, pod: Pod) {
        let new = self.pass_to_worker(pod);
        self.take_in(new.into_iter().collect());
    }

    fn on_listed_pod(&mut self, pod: Pod) {
        let uid = pod.metadata.uid.clone();
        let new = self.pass_to_worker(pod);
        let listed = self.listed.get_or_insert_default();
        listed.uids.extend(uid);
        listed.new.extend(new);
    }

    /// Passes the pod to its worker. Returns the pod if it has no worker.
    fn pass_to_worker(&self, mut pod: Pod) -> Option<PodView> {
        // Managed fields take as much memory as the rest of a pod, and nothing here needs them.
        pod.metadata.managed_fields = None;
        naru_model::pod::compact(&mut pod);
        let view = PodView::new(Arc::new(pod))?;
        match self.workers.inbox(&view.identity.uid) {
            Some(inbox) => {
                inbox.push_pod(view);
                None
            }
            None => Some(view),
        }
    }

    fn on_deleted(&self, uid: &str) {
        self.context.node.admission.release(uid);
        if let Some(inbox) = self.workers.inbox(uid) {
            inbox.push_gone();
        }
    }

    /// Starts the workers of pods that have none: the oldest first, as the node may not have capacity for all of them.
    fn take_in(&mut self, mut pods: Vec<PodView>) {
        // Pods that were accepted before are counted before new ones are checked.
        for pod in pods.iter().filter(|pod| !pod.is_over() && self.is_taken(pod)) {
            self.context.node.admission.keep(&resize::as_reported(pod));
        }
        pods.sort_by_cached_key(|pod| {
            let created = pod.pod().metadata.creation_timestamp.as_ref().map(|time| time.0);
            (created, pod.identity.uid.clone())
        });
        for pod in pods {
            self.start(pod);
        }
    }

    /// Whether the pod was admitted before the agent restarted, judging by the runtime or the pod's status.
    fn is_taken(&self, pod: &PodView) -> bool {
        self.adopted.contains_key(&pod.identity.uid) || pod.started_at().is_some()
    }

    fn start(&mut self, pod: PodView) -> Arc<Inbox> {
        let is_new = !self.is_taken(&pod) && !pod.is_over() && !pod.is_being_deleted();
        let identity = pod.identity.clone();
        let sandbox_ids = self.adopted.remove(&identity.uid).map(|(_, _, ids)| ids).unwrap_or_default();
        let inbox = Arc::new(Inbox::new(pod.spec().volumes.iter().flatten().any(volumes::may_change)));
        self.workers.insert(identity.clone(), inbox.clone());
        self.context.storage.limits.watch(&pod, &inbox);
        let mut worker = Worker::new(self.context.clone(), inbox.clone(), pod, sandbox_ids);
        if is_new {
            worker.request_admission();
        }
        let (context, own, mut first) = (self.context.clone(), inbox.clone(), Some(worker));
        self.tasks.spawn(async move {
            let work = || work(&context, &own, &identity, first.take());
            context.node.supervisor.finish("pod worker", work).await;
            identity.uid
        });
        inbox
    }

    /// Handles a complete list: pods that are not in it were deleted while the watch was down.
    fn on_listed(&mut self) {
        let Some(Listed { uids, new }) = self.listed.take() else { return };
        for uid in self.workers.uids().difference(&uids) {
            self.on_deleted(uid);
        }
        self.take_in(new);
        let mut orphans: Vec<_> =
            self.adopted.values().map(|(identity, grace, _)| (identity.clone(), *grace)).collect();
        // These pods' containers have exited, after a reboot for example, but their volumes may still be mounted.
        let known = self.workers.uids();
        let mounting = self.context.storage.volumes.pods().into_iter();
        let is_left = |pod: &PodIdentity| !known.contains(&pod.uid) && !self.adopted.contains_key(&pod.uid);
        orphans.extend(mounting.filter(is_left).map(|pod| (pod, 0)));
        for (identity, grace_seconds) in orphans {
            tracing::info!(pod = identity.long_name(), "stopping a pod that is no longer in the API");
            let inbox = self.start(orphan(&identity, grace_seconds));
            inbox.push_gone();
        }
        self.remove_left_over_directories();
    }

    fn remove_left_over_directories(&self) {
        let known = self.workers.uids();
        let node = self.context.node.clone();
        tokio::task::spawn_blocking(move || {
            node.logs.remove_others(&known);
            for parent in node.directories.homes() {
                for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
                    if !known.contains(&*entry.file_name().to_string_lossy()) {
                        let _ = guest_files::remove(&entry.path()); // The next start tries again.
                    }
                }
            }
        });
    }

    fn on_runtime_event(&self, event: &cri::ContainerEventResponse) {
        let status = event.pod_sandbox_status.as_ref();
        let uid = status.and_then(|status| status.metadata.as_ref()).map(|metadata| metadata.uid.as_str());
        if let Some(inbox) = uid.and_then(|uid| self.workers.inbox(uid)) {
            inbox.push_dirty(event.created_at);
        }
    }

    fn on_worker_exit(&self, joined: Result<String, tokio::task::JoinError>) {
        match joined {
            Ok(uid) => self.workers.remove(&uid),
            Err(error) => tracing::error!(%error, "a pod's worker broke down"),
        }
    }

    /// Lists the runtime's sandboxes and containers, and compares them with the workers' observed state.
    async fn relist(&self) {
        let started = std::time::Instant::now();
        let seen = fingerprints(&*self.context.node.runtime).await;
        self.context.node.metrics.record_relist(started);
        let Ok(seen) = seen else { return };
        for inbox in self.workers.inboxes() {
            if let Some((identity, observed)) = inbox.observed()
                && may_have_changed(&observed, seen.get(&identity.uid).unwrap_or(&Fingerprint::new()))
            {
                inbox.push_dirty(0);
            }
        }
    }

    /// Makes the workers of pods that can idle query the runtime. A list does not show a wake-up whose event was missed.
    fn observe_idle_pods(&self) {
        let can_idle = |observed: &ObservedPod| observed.containers.iter().any(|it| it.has_idle_timeout);
        for inbox in self.workers.inboxes() {
            if inbox.observed().is_some_and(|(_, observed)| can_idle(&observed)) {
                inbox.push_dirty(0);
            }
        }
    }

    /// Makes workers refresh their volumes, and returns the time of the next refresh. The interval grows with the number of
    /// pods. Idle pods are left out until `idle_refresh_at`.
    fn refresh(&self, idle_refresh_at: &mut Instant) -> Instant {
        let includes_idle = *idle_refresh_at <= Instant::now();
        if includes_idle {
            *idle_refresh_at = Instant::now() + IDLE_REFRESH_AT_LEAST;
        }
        let inboxes = self.workers.inboxes();
        let spread = Duration::from_secs(inboxes.len() as u64 / REFRESHES_PER_SECOND);
        for inbox in &inboxes {
            inbox.push_refresh(includes_idle);
        }
        Instant::now() + REFRESH_AT_LEAST.max(spread)
    }
}

/// Runs `worker`. If it fails, starts a new worker from the pod's current state in the API and the runtime.
async fn work(
    context: &Arc<WorkerContext>,
    inbox: &Arc<Inbox>,
    pod: &PodIdentity,
    worker: Option<Box<Worker>>,
) {
    let worker = match worker {
        Some(worker) => worker,
        None => Box::pin(Worker::after_failure(context.clone(), inbox.clone(), pod)).await,
    };
    worker.run().await;
}

/// The states of a pod's sandboxes and containers, for detecting changes.
type Fingerprint = std::collections::BTreeSet<(String, bool)>;

async fn fingerprints(runtime: &dyn Runtime) -> RuntimeResult<HashMap<String, Fingerprint>> {
    let mut seen = HashMap::<String, Fingerprint>::new();
    for sandbox in runtime.list_sandboxes(None).await? {
        let Some(identity) = PodIdentity::from_labels(&sandbox.labels) else { continue };
        let is_ready = sandbox.state == cri::PodSandboxState::SandboxReady as i32;
        seen.entry(identity.uid).or_default().insert((sandbox.id, is_ready));
    }
    for container in runtime.list_containers(None).await? {
        let Some(identity) = PodIdentity::from_labels(&container.labels) else { continue };
        let is_running = container.state == cri::ContainerState::ContainerRunning as i32;
        seen.entry(identity.uid).or_default().insert((container.id, is_running));
    }
    Ok(seen)
}

fn fingerprint_of(observed: &ObservedPod) -> Fingerprint {
    let sandboxes = observed.sandboxes.iter().map(|sandbox| (sandbox.id.clone(), sandbox.is_ready));
    let containers =
        observed.containers.iter().map(|record| (record.id.clone(), record.state == RunState::Running));
    sandboxes.chain(containers).collect()
}

/// A list does not show the end of an initialization. If its event was missed, the pod would never become ready.
fn may_have_changed(observed: &ObservedPod, listed: &Fingerprint) -> bool {
    *listed != fingerprint_of(observed)
        || observed.containers.iter().any(|record| record.is_running() && !record.is_initialized())
}

enum RuntimeUpdate {
    Connected,
    Event(Box<cri::ContainerEventResponse>),
    Disconnected,
}

/// Reads the runtime's event stream, and reconnects whenever it is lost.
async fn follow_events(
    runtime: Arc<dyn Runtime>,
    updates: mpsc::Sender<RuntimeUpdate>,
    shutdown: CancellationToken,
) {
    let mut was_connected = false;
    while !shutdown.is_cancelled() && !updates.is_closed() {
        if let Ok(mut events) = runtime.events().await {
            if !was_connected && updates.send(RuntimeUpdate::Connected).await.is_err() {
                return;
            }
            was_connected = true;
            while let Some(Ok(event)) = events.next().await {
                if updates.send(RuntimeUpdate::Event(Box::new(event))).await.is_err() {
                    return;
                }
            }
        }
        if was_connected && updates.send(RuntimeUpdate::Disconnected).await.is_err() {
            return;
        }
        was_connected = false;
        tokio::time::sleep(RECONNECT_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::observed_pod::ContainerRecord;

    #[test]
    fn a_relist_queries_a_pod_that_differs_or_is_initializing() {
        let is_queried = |reason: &str, is_listed_as_running| {
            let state = cri::ContainerState::ContainerRunning as i32;
            let status = cri::ContainerStatus { state, reason: reason.into(), ..Default::default() };
            let observed = ObservedPod::new(Vec::new(), vec![ContainerRecord::from_status(&status, "")], 0);
            may_have_changed(&observed, &[(status.id, is_listed_as_running)].into())
        };
        assert!(is_queried("", false));
        assert!(is_queried(naru_protocol::INITIALIZING, true));
        assert!(!is_queried("", true));
        assert!(!is_queried(naru_protocol::IDLE, true));
    }
}
