//! Provisions the volumes of StorageClasses with the provisioner `naru.dev/directory`: a directory on this node for
//! each claim whose pod will run here.
//!
//! It does what external provisioners and resizers do, through the same annotations. A volume is named after the uid of
//! its claim, so an agent that was killed midway finds its earlier work and resumes. Where the agent may not list
//! claims, as in other distributions of Kubernetes, it provisions nothing.
//!
//! Not here: binding claims to volumes (a controller), choosing the node (the scheduler), mounting (`persistent`).

mod decision; // Decides a volume's next step.
mod dirs; // Directories and their sizes.
mod orphans; // Volumes that a restored snapshot does not know.
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    sync::Arc,
    time::Duration,
};

use decision::{Step, name_of};
use futures::StreamExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use kube::{api::ListParams, runtime::watcher};
use naru_model::{
    node_volumes::{self, DELETION_FINALIZER, NODE_LABEL, node_label, reference},
    quantity::Quantity,
    storage::{SELECTED_NODE, class_of, requested, volume_name, waits_for_consumer},
};
use serde_json::json;
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{Cluster, ClusterError, KubeClient, Listed, WatchEvent},
    node::NodeContext,
    pod::{Backoff, RETRY_DELAYS},
    status::{EventKind, Events},
    volumes::PersistentVolumes,
};

pub use dirs::{ProjectQuotas, VolumeDirs};

const CONCURRENT_STEPS: usize = 16;
/// The interval between checks whether the agent may list claims.
const RETRY_REFUSED_AFTER: Duration = Duration::from_mins(5);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Provisions volumes until `shutdown`.
pub async fn run(
    context: Arc<NodeContext>,
    volumes: Arc<PersistentVolumes>,
    client: KubeClient,
    shutdown: CancellationToken,
) {
    let provisioner = Provisioner {
        cluster: context.cluster.clone(),
        events: context.events.clone(),
        node: context.node_name.clone(),
        dirs: Arc::new(VolumeDirs::new(context.directories.provisioned_volumes(), Box::new(ProjectQuotas))),
        uses: volumes,
    };
    shutdown.run_until_cancelled(follow(Arc::new(provisioner), client)).await;
}

async fn follow(provisioner: Arc<Provisioner>, client: KubeClient) {
    while let Err(error) = client.list::<PersistentVolumeClaim>(&ListParams::default().limit(1)).await {
        let is_refused = matches!(error, ClusterError::Refused(_));
        tokio::time::sleep(if is_refused { RETRY_REFUSED_AFTER } else { RETRY_AFTER }).await;
    }
    let selector = format!("{NODE_LABEL}={}", node_label(&provisioner.node));
    let mut claims = client.watch::<PersistentVolumeClaim>(watcher::Config::default());
    let mut volumes = client.watch::<PersistentVolume>(watcher::Config::default().labels(&selector));
    let mut queue = WorkQueue::default();
    let mut steps = JoinSet::new();
    let (mut next_check, mut reports) = (Instant::now(), JoinSet::new());
    loop {
        while steps.len() < CONCURRENT_STEPS
            && let Some(name) = queue.take_due(Instant::now())
        {
            let volume = queue.volumes.objects().get(&name).cloned();
            let first_name = volume.as_deref().and_then(decision::first_name);
            let claim = queue.claims.objects().get(first_name.as_ref().unwrap_or(&name)).cloned();
            let provisioner = provisioner.clone();
            steps.spawn(async move {
                let outcome = provisioner.step(&name, claim.as_deref(), volume.as_deref()).await;
                (name, outcome)
            });
        }
        let due = queue.next_due().filter(|_| steps.len() < CONCURRENT_STEPS);
        tokio::select! {
            Some(event) = claims.next() => {
                let mut bound = None;
                let entry = |claim: PersistentVolumeClaim| {
                    let is_ours = node_volumes::is_wanted_from(&provisioner.node, &claim);
                    bound = volume_name(&claim).map(str::to_owned);
                    (name_of(&claim), is_ours.then(|| Arc::new(claim)))
                };
                apply(&mut queue.claims, event, entry, &mut queue.due);
                if let Some(name) = bound.filter(|name| queue.volumes.objects().contains_key(name)) {
                    queue.due.entry(name).or_insert_with(Instant::now);
                }
            }
            Some(event) = volumes.next() => {
                let entry = |volume: PersistentVolume| {
                    (volume.metadata.name.clone().unwrap_or_default(), Some(Arc::new(volume)))
                };
                apply(&mut queue.volumes, event, entry, &mut queue.due);
            }
            Some(done) = steps.join_next() => match done {
                Ok((name, outcome)) => queue.record(&name, outcome),
                // The volume's name is lost with the panicked task, so its remaining work cannot be requeued.
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => (),
            },
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => (),
            () = tokio::time::sleep_until(next_check), if queue.is_synced && reports.is_empty() => {
                next_check = Instant::now() + orphans::CHECK_INTERVAL;
                let Provisioner { events, node, dirs, .. } = &*provisioner;
                let mut names = dirs.complete_names();
                names.retain(|name| !queue.is_claimed(name));
                if !names.is_empty() {
                    reports.spawn(orphans::report(client.clone(), events.clone(), node.clone(), dirs.clone(), names));
                }
            }
            Some(_) = reports.join_next() => (),
        }
        if !queue.is_synced && queue.claims.is_complete() && queue.volumes.is_complete() {
            queue.is_synced = true;
            queue.due.extend(provisioner.dirs.new_names().into_iter().map(|name| (name, Instant::now())));
        }
    }
}

/// Applies a watch event. Changed volumes are due at once, unless they are in back-off.
fn apply<K: PartialEq>(
    listed: &mut Listed<String, Arc<K>>,
    event: WatchEvent<K>,
    entry: impl FnOnce(K) -> (String, Option<Arc<K>>),
    due: &mut Due,
) {
    match event {
        Ok(event) => {
            for (name, _) in listed.apply(event, entry) {
                due.entry(name).or_insert_with(Instant::now);
            }
        }
        Err(error) => tracing::debug!(%error, "a watch of the provisioner broke off and will be resumed"),
    }
}

/// When to reconcile each volume again, by name.
type Due = BTreeMap<String, Instant>;

#[derive(Default)]
struct WorkQueue {
    /// The claims whose volumes this node provisions, by the name of their first volume.
    claims: Listed<String, Arc<PersistentVolumeClaim>>,
    volumes: Listed<String, Arc<PersistentVolume>>,
    /// Whether the initial lists of claims and volumes are complete. Until then, a missing object may still exist.
    is_synced: bool,
    due: Due,
    busy: HashSet<String>,
    failures: HashMap<String, Backoff>,
}

impl WorkQueue {
    fn is_claimed(&self, name: &str) -> bool {
        self.volumes.objects().get(name).is_some_and(|volume| decision::first_name(volume).is_some())
    }

    fn take_due(&mut self, now: Instant) -> Option<String> {
        let is_due = |(name, at): &(&String, &Instant)| **at <= now && !self.busy.contains(*name);
        let name = self.due.iter().find(is_due).map(|(name, _)| name.clone()).filter(|_| self.is_synced)?;
        self.due.remove(&name);
        self.busy.insert(name.clone());
        Some(name)
    }

    fn next_due(&self) -> Option<Instant> {
        let waiting = self.due.iter().filter(|(name, _)| !self.busy.contains(*name));
        waiting.map(|(_, at)| *at).min().filter(|_| self.is_synced)
    }

    fn record(&mut self, name: &str, outcome: Outcome) {
        self.busy.remove(name);
        match outcome {
            Outcome::Done => drop(self.failures.remove(name)),
            Outcome::Changed(volume) => {
                self.failures.remove(name);
                // The watch will report the volume too, but maybe after the next reconciliation.
                if !self.volumes.objects().contains_key(name) {
                    self.volumes.set(name.into(), Some(Arc::new(*volume)));
                    self.due.entry(name.into()).or_insert_with(Instant::now);
                }
            }
            Outcome::Failed => {
                let now = Timestamp::now();
                let backoff = Backoff::next(self.failures.get(name).copied(), RETRY_DELAYS, now, now);
                self.failures.insert(name.into(), backoff);
                self.due.insert(name.into(), Instant::now() + backoff.delay.unsigned_abs());
            }
        }
    }
}

/// How a step ended.
#[derive(Debug)]
enum Outcome {
    Done,
    /// There is a new PersistentVolume.
    Changed(Box<PersistentVolume>),
    /// The step failed and must be retried. The reason was reported in an event.
    Failed,
}

struct Provisioner {
    cluster: Arc<dyn Cluster>,
    events: Events,
    node: String,
    dirs: Arc<VolumeDirs>,
    uses: Arc<PersistentVolumes>,
}

impl Provisioner {
    /// Takes the volume's next step, and reports it in events.
    async fn step(
        &self,
        name: &str,
        claim: Option<&PersistentVolumeClaim>,
        volume: Option<&PersistentVolume>,
    ) -> Outcome {
        let Some(step) = decision::next(claim, volume, self.dirs.is_new(name)) else {
            return Outcome::Done;
        };
        let (result, object, reason) = match (&step, claim, volume) {
            (Step::Provision, Some(claim), _) => match self.provision(name, claim).await {
                Ok(Some(volume)) => return Outcome::Changed(Box::new(volume)),
                result => (result.map(drop), reference(claim), "ProvisioningFailed"),
            },
            (Step::Expand, Some(claim), _) => {
                (self.expand(name, claim).await, reference(claim), "VolumeResizeFailed")
            }
            (Step::Delete, _, Some(volume)) => {
                (self.delete(name, volume).await, reference_to(volume), "VolumeFailedDelete")
            }
            (Step::SetFinalizer(is_wanted), _, Some(volume)) => {
                let result = self.set_finalizer(name, volume, *is_wanted).await;
                (result, reference_to(volume), "FailedUpdate")
            }
            (Step::Discard, ..) => (self.discard(name).await, ObjectReference::default(), ""),
            (Step::Settle, ..) => (self.settle(name).await, ObjectReference::default(), ""),
            _ => return Outcome::Done,
        };
        let Err(message) = result else { return Outcome::Done };
        if object.name.is_some() {
            self.events.object(object, EventKind::Warning, reason, message);
        } else {
            tracing::warn!(volume = name, message, "a new volume could not be completed or removed yet");
        }
        Outcome::Failed
    }

    /// Provisions the claim's volume. `None` if another node has done so in the meantime.
    async fn provision(
        &self,
        name: &str,
        claim: &PersistentVolumeClaim,
    ) -> Result<Option<PersistentVolume>, String> {
        let class = class_of(claim).unwrap_or_default();
        let failed =
            |reason: String| format!("failed to provision volume with StorageClass {class:?}: {reason}");
        let class = self.cluster.storage_class(class).await.map_err(|error| failed(error.to_string()))?;
        decision::check(claim, &class).map_err(failed)?;
        let emit_event = |reason, message: String| {
            self.events.object(reference(claim), EventKind::Normal, reason, message);
        };
        if !self.dirs.is_new(name) {
            let metadata = &claim.metadata;
            let claim_key = [&metadata.namespace, &metadata.name]
                .map(|part| part.as_deref().unwrap_or_default())
                .join("/");
            emit_event(
                "Provisioning",
                format!("External provisioner is provisioning volume for claim {claim_key:?}"),
            );
        }
        let path = self.dirs.make(name, bytes(requested(claim)));
        let has_no_space = matches!(&path, Err(error) if error.kind() == io::ErrorKind::StorageFull);
        if has_no_space && waits_for_consumer(&class) {
            self.give_back(claim).await.map_err(|error| failed(error.to_string()))?;
        }
        let path = path.map_err(|error| failed(error.to_string()))?.display().to_string();
        let volume = node_volumes::volume_for(name, claim, &class, &self.node, path.clone());
        let created = match self.cluster.create_volume(&volume).await {
            // An earlier attempt made it, or another node was selected before this one.
            Err(ClusterError::Conflict(_)) => self.cluster.persistent_volume(name).await,
            created => created,
        };
        let created = created.map_err(|error| failed(error.to_string()))?;
        let local = created.spec.as_ref().and_then(|spec| spec.local.as_ref());
        let is_here = created.metadata.labels == volume.metadata.labels
            && local.is_some_and(|local| local.path == path);
        if !is_here {
            self.remove(name).await.map_err(|error| failed(error.to_string()))?;
            return Ok(None);
        }
        self.dirs.settle(name).map_err(|error| failed(error.to_string()))?;
        emit_event("ProvisioningSucceeded", format!("Successfully provisioned volume {name}"));
        Ok(Some(created))
    }

    /// Lets the scheduler choose another node for the claim's pod.
    async fn give_back(&self, claim: &PersistentVolumeClaim) -> Result<(), ClusterError> {
        let metadata = &claim.metadata;
        let [namespace, name] =
            [&metadata.namespace, &metadata.name].map(|part| part.as_deref().unwrap_or_default());
        let patch = json!({ "metadata": { "uid": metadata.uid, "annotations": { SELECTED_NODE: null } } });
        self.cluster.patch_claim(namespace, name, &patch).await
    }

    /// Removes a directory that has never been used.
    async fn discard(&self, name: &str) -> Result<(), String> {
        match self.cluster.persistent_volume(name).await {
            Ok(volume) if volume.metadata.labels.iter().flatten().any(|label| self.is_own(label)) => {
                self.settle(name).await
            }
            Ok(_) | Err(ClusterError::NotFound(_)) => {
                self.remove(name).await.map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    fn is_own(&self, (key, value): (&String, &String)) -> bool {
        key == NODE_LABEL && value == node_label(&self.node)
    }

    async fn settle(&self, name: &str) -> Result<(), String> {
        self.dirs.settle(name).map_err(|error| error.to_string())
    }

    /// Removes the directory, then the object.
    async fn delete(&self, name: &str, seen: &PersistentVolume) -> Result<(), String> {
        // The cached object may be stale: somebody may just have decided to keep the volume.
        let volume = match self.cluster.persistent_volume(name).await {
            Ok(volume) if volume.metadata.uid == seen.metadata.uid => volume,
            Ok(_) | Err(ClusterError::NotFound(_)) => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };
        if decision::next(None, Some(&volume), false) != Some(Step::Delete) {
            return Ok(());
        }
        if let Some(pod) = self.uses.user_of(name) {
            return Err(format!("persistentvolume {name} is still used by pod {}", pod.long_name()));
        }
        let dir = self.dirs.path(name);
        self.remove(name).await.map_err(|error| format!("{}: {error}", dir.display()))?;
        let uid = volume.metadata.uid.as_deref().unwrap_or_default();
        match self.cluster.delete_volume(name, uid).await {
            Ok(()) => self.set_finalizer(name, &volume, false).await,
            Err(ClusterError::NotFound(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Removes a directory. With many files, this takes a while.
    async fn remove(&self, name: &str) -> io::Result<()> {
        let (dirs, name) = (self.dirs.clone(), name.to_owned());
        let removed = tokio::task::spawn_blocking(move || dirs.remove(&name)).await;
        removed.unwrap_or_else(|panic| Err(panic.into()))
    }

    async fn set_finalizer(
        &self,
        name: &str,
        volume: &PersistentVolume,
        is_wanted: bool,
    ) -> Result<(), String> {
        let patch = if is_wanted {
            json!({ "metadata": { "uid": volume.metadata.uid, "finalizers": [DELETION_FINALIZER] } })
        } else {
            json!({ "metadata": {
                "uid": volume.metadata.uid,
                "$deleteFromPrimitiveList/finalizers": [DELETION_FINALIZER],
            } })
        };
        match self.cluster.patch_volume(name, &patch).await {
            Ok(()) | Err(ClusterError::NotFound(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn expand(&self, name: &str, claim: &PersistentVolumeClaim) -> Result<(), String> {
        let failed = |reason: String| format!("resize volume {name:?} failed: {reason}");
        let size = requested(claim);
        self.dirs.resize(name, bytes(size)).map_err(|error| failed(error.to_string()))?;
        let capacity = json!({ "storage": size.to_string() });
        let patch = json!({ "spec": { "capacity": capacity } });
        self.cluster.patch_volume(name, &patch).await.map_err(|error| failed(error.to_string()))?;
        let (namespace, claim_name) = (claim.metadata.namespace.as_deref(), claim.metadata.name.as_deref());
        let patch = json!({ "metadata": { "uid": claim.metadata.uid }, "status": { "capacity": capacity } });
        let patching = self.cluster.patch_claim_status(
            namespace.unwrap_or_default(),
            claim_name.unwrap_or_default(),
            &patch,
        );
        patching.await.map_err(|error| failed(error.to_string()))?;
        let message = "Resize volume succeeded";
        self.events.object(reference(claim), EventKind::Normal, "VolumeResizeSuccessful", message);
        Ok(())
    }
}

fn bytes(size: Quantity) -> u64 {
    size.value().max(0).unsigned_abs()
}

fn reference_to(volume: &PersistentVolume) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolume".into()),
        name: volume.metadata.name.clone(),
        uid: volume.metadata.uid.clone(),
        ..Default::default()
    }
}
