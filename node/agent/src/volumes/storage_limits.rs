//! Evicts pods that exceed a limit for local storage: the `sizeLimit` of an emptyDir, or the
//! `ephemeral-storage` limits for files and logs that containers write. Also pods whose emptyDirs in memory bring them above
//! their memory limit: the kernel does not charge those to a WebAssembly container. And tenants' pods whose claims exceed their sizes.
//!
//! Only pods with such limits are tracked. They are measured one after the other while they run, off the async threads
//! and at a bounded rate; all other pods cost nothing.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use k8s_openapi::{
    api::core::v1::{PodSpec, Volume},
    apimachinery::pkg::api::resource::Quantity as ApiQuantity,
};
use naru_files::DiskUsage;
use naru_model::{
    pod::{self, Resources},
    quantity::Quantity,
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::{PersistentVolumes, PodMemory, VolumeUse};
use crate::{
    identity::{PodIdentity, is_in_volume},
    node::NodeContext,
    pod::{
        Eviction, Inbox, ObservedPod, PodView, Report,
        resources::{self, CRITICAL_PRIORITY},
    },
    status::pod_status::is_final,
};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after each running pod, so that at most 200 are measured per second.
pub(super) const DELAY: Duration = Duration::from_millis(5);
/// The bytes above a limit at which a tenant's pod loses its grace period, in which it could write gigabytes more.
const KILL_EXCESS: u64 = 32 << 20;
/// The longest time for which measurements wait for containers to be killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const RESOURCE: &str = "ephemeral-storage";

/// A pod's ephemeral storage limits.
#[derive(Debug, PartialEq)]
struct Limits {
    empty_dirs: Vec<EmptyDir>,
    /// The limit of each container, by name.
    containers: Resources,
    /// The limit of all containers together, with their emptyDirs and the files that the node writes for the pod.
    pod: Option<Quantity>,
    /// The names of volumes with a ConfigMap. Secrets do not count: the kubelet has them in memory.
    config_maps: Vec<String>,
    /// The names of the emptyDirs in memory.
    in_memory: Vec<String>,
}

#[derive(Debug, PartialEq)]
struct EmptyDir {
    name: String,
    limit: Option<Quantity>,
    /// Whether the volume counts towards the pod's own limit, if there is one. Volumes in memory do not.
    counts_for_pod: bool,
}

/// Bytes on disk that a pod uses, by the names of its volumes and running containers.
#[derive(Debug, Default)]
pub(super) struct Usage {
    empty_dirs: BTreeMap<String, u64>,
    containers: BTreeMap<String, u64>,
    /// Bytes of the files that the node has written for the pod.
    files: u64,
}

impl Usage {
    /// Measures everything on disk that would be deleted with this running pod.
    pub(super) async fn of(
        pod: &PodView,
        observed: &ObservedPod,
        context: &NodeContext,
        stop: &CancellationToken,
    ) -> Self {
        let volumes = || pod.spec().volumes.iter().flatten();
        let on_disk = volumes().filter(|volume| {
            volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref() != Some("Memory"))
        });
        let names = |volume: &Volume| volume.name.clone();
        let empty_dirs: Vec<_> = on_disk.map(names).collect();
        let config_maps: Vec<_> = volumes().filter(|volume| volume.config_map.is_some()).map(names).collect();
        let mut usage = Self::default();
        usage.add_empty_dirs(&pod.identity, observed, &empty_dirs, context, stop).await;
        usage.add_rest(&pod.identity, observed, &config_maps, context, stop).await;
        usage
    }

    pub(super) fn total(&self) -> u64 {
        self.empty_dirs.values().chain(self.containers.values()).sum::<u64>() + self.files
    }

    /// Adds the files of these emptyDirs, with those that are deleted but still open.
    async fn add_empty_dirs(
        &mut self,
        pod: &PodIdentity,
        observed: &ObservedPod,
        names: &[String],
        context: &NodeContext,
        stop: &CancellationToken,
    ) {
        if names.is_empty() {
            return;
        }
        let deleted = deleted_files(context, observed).await;
        let is_tenant = context.workers.inbox(&pod.uid).is_some_and(|inbox| inbox.is_tenant());
        for name in names {
            let held =
                deleted.iter().filter(|(dir, _)| is_in_volume(Path::new(dir), &pod.uid, "empty-dir", name));
            let held: u64 = held.map(|(_, bytes)| bytes).sum();
            let dir = context.directories.volume(&pod.uid, "empty-dir", name);
            self.empty_dirs.insert(name.clone(), held + bytes_below(dir, is_tenant, stop).await);
        }
    }

    /// Adds the containers' written files and logs, and the files that the node wrote for the pod.
    async fn add_rest(
        &mut self,
        pod: &PodIdentity,
        observed: &ObservedPod,
        config_maps: &[String],
        context: &NodeContext,
        stop: &CancellationToken,
    ) {
        let directories = &context.directories;
        let logs = context.logs.of_pod(pod);
        let is_tenant = context.workers.by_uid(&pod.uid).is_some_and(|report| report.pod.is_tenant());
        // Records are sorted by age, so the newest one of each container is inserted last.
        for record in observed.containers.iter().rev().filter(|record| is_tenant || record.is_running()) {
            // Runtimes that do not report written bytes count as 0.
            let written = context.runtime.written_by(&record.id).await.unwrap_or_default();
            let logged = bytes_below(logs.join(&record.name), false, stop).await;
            self.containers.insert(record.name.clone(), written + logged);
        }
        let config_maps = config_maps.iter().map(|name| directories.text_volume(&pod.uid, "configmap", name));
        for path in config_maps.chain([directories.hosts_file(&pod.uid), directories.messages(&pod.uid)]) {
            self.files += bytes_below(path, false, stop).await;
        }
    }
}

impl Limits {
    /// `None` for a pod without limits.
    fn of(spec: &PodSpec) -> Option<Self> {
        if spec.priority.is_some_and(|priority| priority >= CRITICAL_PRIORITY) {
            return None;
        }
        let pod_limit = pod::limits(spec).remove(RESOURCE);
        let empty_dirs = spec.volumes.iter().flatten().filter_map(|volume| {
            let source = volume.empty_dir.as_ref()?;
            let limit = source.size_limit.as_ref().and_then(positive);
            let counts_for_pod = pod_limit.is_some() && source.medium.as_deref() != Some("Memory");
            let name = volume.name.clone();
            (limit.is_some() || counts_for_pod).then_some(EmptyDir { name, limit, counts_for_pod })
        });
        let sidecars = spec.init_containers.iter().flatten().filter(|container| pod::is_sidecar(container));
        let containers = spec.containers.iter().chain(sidecars).filter_map(|container| {
            let limit = container.resources.as_ref()?.limits.as_ref()?.get(RESOURCE)?;
            Some((container.name.clone(), positive(limit)?))
        });
        let config_maps = spec.volumes.iter().flatten().filter(|volume| volume.config_map.is_some());
        let limits = Self {
            empty_dirs: empty_dirs.collect(),
            containers: containers.collect(),
            pod: pod_limit,
            config_maps: config_maps.map(|volume| volume.name.clone()).collect(),
            in_memory: PodMemory::volumes(spec).cloned().collect(),
        };
        (limits.pod.is_some() || !limits.empty_dirs.is_empty() || !limits.in_memory.is_empty())
            .then_some(limits)
    }

    /// The message for the first exceeded limit, in the kubelet's words and order.
    fn exceeded_by(&self, usage: &Usage) -> Option<String> {
        let is_over = |used: u64, limit: Quantity| Quantity::from_bytes(used as i64) > limit;
        let used_by = |volume: &EmptyDir| usage.empty_dirs.get(&volume.name).copied().unwrap_or_default();
        for volume in &self.empty_dirs {
            if let Some(limit) = volume.limit.filter(|limit| is_over(used_by(volume), *limit)) {
                return Some(format!(
                    "Usage of EmptyDir volume {:?} exceeds the limit \"{limit}\". ",
                    volume.name
                ));
            }
        }
        let in_volumes = self.empty_dirs.iter().filter(|volume| volume.counts_for_pod).map(used_by);
        let total = in_volumes.chain(usage.containers.values().copied()).sum::<u64>() + usage.files;
        if let Some(limit) = self.pod.filter(|limit| is_over(total, *limit)) {
            return Some(format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "
            ));
        }
        let mut containers = self.containers.iter();
        let (name, limit) = containers
            .find(|(name, limit)| usage.containers.get(*name).is_some_and(|used| is_over(*used, **limit)))?;
        Some(format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". "))
    }
}

/// A limit of zero means no limit.
fn positive(quantity: &ApiQuantity) -> Option<Quantity> {
    Quantity::try_from(quantity).ok().filter(|limit| *limit > Quantity::ZERO)
}

/// The pods on this node that have ephemeral storage limits.
#[derive(Default)]
pub struct StorageLimits {
    /// The lock is held only briefly.
    watched: Mutex<Vec<Watched>>,
}

#[derive(Clone)]
struct Watched {
    pod: PodIdentity,
    limits: Arc<Limits>,
    /// The pod worker's inbox. The weak reference is valid until the pod is gone.
    inbox: Weak<Inbox>,
}

impl StorageLimits {
    /// Starts monitoring the pod's disk usage if it has storage limits, which are immutable.
    pub fn watch(&self, pod: &PodView, inbox: &Arc<Inbox>) {
        if let Some(limits) = Limits::of(pod.spec()) {
            let watched =
                Watched { pod: pod.identity.clone(), limits: Arc::new(limits), inbox: Arc::downgrade(inbox) };
            self.watched.lock().push(watched);
        }
    }

    fn alive(&self) -> Vec<Watched> {
        let mut watched = self.watched.lock();
        watched.retain(|watched| watched.inbox.strong_count() > 0);
        watched.clone()
    }
}

/// Periodically measures the disk usage of pods with storage limits, until `shutdown`.
pub async fn run(
    context: &NodeContext,
    limits: &StorageLimits,
    volumes: &PersistentVolumes,
    shutdown: CancellationToken,
) {
    while shutdown.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
        let checks = futures::future::join(
            check(context, limits, &shutdown),
            check_claims(context, volumes, volumes.all_uses()),
        );
        shutdown.run_until_cancelled(checks).await;
    }
}

/// Whether a pod is a tenant's, and has not terminated. Such a pod is measured even while nothing of it runs: it could fill its
/// volumes from containers that exit at once.
pub fn is_active_tenant(report: &Report) -> bool {
    report.pod.is_tenant() && !is_final(&report.status)
}

/// Measures the pods of one tenant that are not idle, and their claims.
pub(super) async fn check_tenant(
    context: &NodeContext,
    limits: &StorageLimits,
    volumes: &PersistentVolumes,
    namespace: &str,
    stop: &CancellationToken,
) {
    let is_due = |pod: &PodIdentity| {
        pod.namespace == namespace
            && context.workers.inbox(&pod.uid).is_some_and(|inbox| writing_tenant(&inbox).is_some())
    };
    let pods: Vec<_> =
        limits.watched.lock().iter().filter(|watched| watched.pod.namespace == namespace).cloned().collect();
    let mut uses = volumes.all_uses();
    uses.retain(|volume_use| is_due(&volume_use.pod));
    let check_pods = async {
        let memory = OnceCell::new();
        for watched in pods {
            if is_due(&watched.pod) {
                watched.check(context, &memory, stop).await;
            }
        }
    };
    futures::future::join(check_pods, check_claims(context, volumes, uses)).await;
}

/// The namespace of a pod, if it is a tenant's and may be writing.
pub(super) fn writing_tenant(inbox: &Inbox) -> Option<String> {
    let (pod, observed) = inbox.is_tenant().then(|| inbox.observed())??;
    (observed.ready_sandbox().is_some() && !observed.is_idle()).then_some(pod.namespace)
}

/// Evicts the pods of tenants whose claims hold more than their sizes.
async fn check_claims(context: &NodeContext, volumes: &PersistentVolumes, uses: Vec<Arc<VolumeUse>>) {
    for volume_use in uses {
        let PodIdentity { uid, namespace, .. } = &volume_use.pod;
        let active = || context.workers.by_uid(uid).filter(|report| is_active_tenant(report));
        let Some(report) = active() else { continue };
        let deleted = deleted_files(context, &report.observed).await;
        if let Err(error) = volumes.check_size(namespace, &volume_use.source, &deleted).await
            && let Some(inbox) = active().and(context.workers.inbox(uid))
        {
            evict(context, &inbox, format!("A volume is full: {error}. "), error.excess()).await;
        }
    }
}

/// Evicts a pod that is `excess` bytes above a limit. Measurements go on during its grace period.
async fn evict(context: &NodeContext, inbox: &Inbox, why: String, excess: u64) {
    inbox.push_eviction(Eviction::OverLimit(why));
    let Some((_, observed)) = inbox.observed().filter(|_| inbox.is_tenant() && excess >= KILL_EXCESS) else {
        return;
    };
    let kill = |id: String| async move { context.runtime.stop_container(&id, 0).await };
    // After an error or a timeout, the pod's worker stops them.
    let kills = futures::future::join_all(running_ids(&observed).into_iter().map(kill));
    let _ = tokio::time::timeout(KILL_TIMEOUT, kills).await;
}

fn running_ids(observed: &ObservedPod) -> Vec<String> {
    observed.containers.iter().filter(|record| record.is_running()).map(|record| record.id.clone()).collect()
}

/// Empty after an error, so that the files that are not deleted still count.
async fn deleted_files(context: &NodeContext, observed: &ObservedPod) -> Vec<(String, u64)> {
    context.runtime.deleted_files(running_ids(observed)).await.unwrap_or_default()
}

/// Measures each pod with limits once, until `stop` is cancelled.
pub async fn check(context: &NodeContext, limits: &StorageLimits, stop: &CancellationToken) {
    let memory = OnceCell::new();
    for watched in limits.alive() {
        watched.check(context, &memory, stop).await;
    }
}

impl Watched {
    /// Evicts the pod if it exceeds a limit.
    async fn check(&self, context: &NodeContext, memory: &OnceCell<PodMemory>, stop: &CancellationToken) {
        let Some(inbox) = self.inbox.upgrade() else { return };
        let is_tenant = context.workers.by_uid(&self.pod.uid).is_some_and(|report| is_active_tenant(&report));
        let Some((_, observed)) =
            inbox.observed().filter(|(_, observed)| is_tenant || observed.has_running())
        else {
            return;
        };
        let mut usage = Usage::default();
        let empty_dirs: Vec<_> = self.limits.empty_dirs.iter().map(|volume| volume.name.clone()).collect();
        usage.add_empty_dirs(&self.pod, &observed, &empty_dirs, context, stop).await;
        if self.limits.pod.is_some() {
            usage.add_rest(&self.pod, &observed, &self.limits.config_maps, context, stop).await;
        }
        if let Some(why) = self.limits.exceeded_by(&usage) {
            let hint = if is_tenant { "A tenant can have one file for each 16Ki of a limit. " } else { "" };
            let limit = self.limits.pod.map_or(0, |limit| limit.value().unsigned_abs());
            evict(context, &inbox, why + hint, usage.total().saturating_sub(limit)).await;
        } else if let Some(why) = self.exceeded_memory(context, memory).await {
            inbox.push_eviction(Eviction::OverLimit(why));
        }
        tokio::time::sleep(DELAY).await;
    }

    /// The message for a pod that exceeds its memory limit together with its emptyDirs.
    async fn exceeded_memory(&self, context: &NodeContext, memory: &OnceCell<PodMemory>) -> Option<String> {
        let volumes = Some(&self.limits.in_memory).filter(|names| !names.is_empty())?;
        // A resize may have changed the limit.
        let limit =
            resources::pod_resources(context.workers.by_uid(&self.pod.uid)?.pod.spec()).memory_limit_in_bytes;
        let limit = u64::try_from(limit).ok().filter(|limit| *limit > 0)?;
        let memory = memory.get_or_init(|| PodMemory::measure(context)).await;
        let used = memory.of(&self.pod.uid, volumes, &context.directories).filter(|used| *used > limit)?;
        let [used, limit] = [used, limit].map(resources::in_bytes);
        Some(format!("The pod uses {used} of memory with its emptyDir volumes, and its limit is {limit}. "))
    }
}

async fn bytes_below(dir: PathBuf, counts_inodes: bool, stop: &CancellationToken) -> u64 {
    let stop = stop.clone();
    let usage = tokio::task::spawn_blocking(move || {
        DiskUsage::below(&dir, &stop).counting_inodes(counts_inodes).all()
    });
    usage.await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn limits_of(spec: Value) -> Option<Limits> {
        Limits::of(&serde_json::from_value(spec).unwrap())
    }

    fn limited(storage: &str) -> Value {
        json!({ "limits": { "ephemeral-storage": storage } })
    }

    #[test]
    fn only_pods_with_storage_limits_are_measured() {
        let containers = json!([{ "name": "a", "resources": { "limits": { "cpu": "1", "memory": "1Gi" } } }]);
        let spec = |source: Value, priority: i32| {
            let volumes = json!([{ "name": "v", "emptyDir": source }]);
            json!({ "containers": containers, "priority": priority, "volumes": volumes })
        };
        assert_eq!(limits_of(json!({ "containers": containers })), None);
        assert_eq!(limits_of(spec(json!({}), 0)), None);
        assert_eq!(limits_of(spec(json!({ "sizeLimit": "0" }), 0)), None);
        assert!(limits_of(spec(json!({ "sizeLimit": "1Gi" }), 0)).is_some());
        assert_eq!(limits_of(spec(json!({ "sizeLimit": "1Gi" }), CRITICAL_PRIORITY)), None);
        assert!(limits_of(json!({ "containers": [{ "name": "a", "resources": limited("1Gi") }] })).is_some());
    }

    #[test]
    fn the_first_exceeded_storage_limit_is_reported() {
        let limits = limits_of(json!({
            "containers": [{ "name": "a", "resources": limited("1Mi") }, { "name": "b", "resources": limited("2048Ki") }],
            "volumes": [
                { "name": "disk", "emptyDir": { "sizeLimit": "2Mi" } },
                { "name": "memory", "emptyDir": { "medium": "Memory" } },
            ],
        }))
        .unwrap();
        let check = |volumes: [u64; 2], containers: [u64; 2], expected: Option<&str>| {
            let by_name = |names: [&str; 2], kilobytes: [u64; 2]| {
                names.map(str::to_owned).into_iter().zip(kilobytes.map(|number| number << 10)).collect()
            };
            let usage = Usage {
                empty_dirs: by_name(["disk", "memory"], volumes),
                containers: by_name(["a", "b"], containers),
                files: 0,
            };
            assert_eq!(limits.exceeded_by(&usage).as_deref(), expected, "{usage:?}");
        };
        check([2048, 9999], [512, 512], None);
        check([2049, 0], [0, 0], Some("Usage of EmptyDir volume \"disk\" exceeds the limit \"2Mi\". "));
        let pod_message = "Pod ephemeral local storage usage exceeds the total limit of containers 3Mi. ";
        check([2048, 0], [512, 513], Some(pod_message));
        let container_message = "Container a exceeded its local ephemeral storage limit \"1Mi\". ";
        check([0, 0], [1025, 512], Some(container_message));
    }
}
