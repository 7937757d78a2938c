//! Volumes of CSI drivers: waits until a volume is attached to the node, has its driver stage it once for all pods and
//! publish it for each, and undoes that in reverse order.
//!
//! Specification: <https://github.com/container-storage-interface/spec/blob/master/spec.md>

mod driver_volume; // A volume's description for its driver.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use driver_volume::DriverVolume;
use k8s_openapi::api::{
    core::v1::SecretReference,
    storage::v1::{CSIDriverSpec, VolumeAttachment},
};
use naru_csi::{
    Call, Code, Driver, NodeRpc,
    v1::{
        CapacityRange, NodeExpandVolumeRequest, NodeGetVolumeStatsRequest, NodePublishVolumeRequest,
        NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest, volume_usage::Unit,
    },
};
use naru_model::quantity::Quantity;
use naru_tasks::BackoffSchedule;
use parking_lot::Mutex;
use serde_json::json;

use super::plugin::{Amounts, SetUp, Source, Space, VolumePlugin, VolumeUse};
use crate::{
    cluster::{Cluster, ClusterError},
    csi::{Drivers, VolumeDir, remove_empty},
    pod::PodView,
    volumes::tokens,
};

/// The timeout of a CSI call when the driver's configured timeout is unknown.
const TIMEOUT: Duration = Duration::from_mins(2);
/// A shorter timeout, because `/metrics` and `/stats/summary` wait for the responses of all drivers.
const SPACE_DEADLINE: Duration = Duration::from_secs(3);
const ATTACHED_WITHIN: Duration = Duration::from_secs(20);
const POLL_BACKOFF: BackoffSchedule =
    BackoffSchedule::new(Duration::from_millis(100), Duration::from_secs(2));
const DEFAULT_TOKEN_SECONDS: i64 = 3600;

pub struct CsiVolumes {
    cluster: Arc<dyn Cluster>,
    drivers: Arc<Drivers>,
    /// The CSI call timeout of each volume that this agent has published, by pod uid and volume name. After an agent
    /// restart, volumes are published again, which is harmless. The lock is held only briefly.
    published: Mutex<HashMap<(String, String), Duration>>,
    /// A lock for each volume that is being worked on. The outer lock is held briefly.
    locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

/// A use of a volume, with everything needed to call its driver.
struct Job<'a> {
    volume_use: &'a VolumeUse,
    wanted: DriverVolume,
    driver: Arc<Driver>,
    rules: CSIDriverSpec,
    timeout: Duration,
    dir: VolumeDir,
}

impl Job<'_> {
    async fn call<C: Call>(&self, request: &C) -> Result<C::Response, String> {
        self.driver.client.call(request, self.timeout).await.map_err(|error| error.to_string())
    }
}

impl CsiVolumes {
    pub fn new(cluster: Arc<dyn Cluster>, drivers: Arc<Drivers>) -> Self {
        Self { cluster, drivers, published: Mutex::default(), locks: Mutex::default() }
    }

    fn published(&self) -> parking_lot::MutexGuard<'_, HashMap<(String, String), Duration>> {
        self.published.lock()
    }

    /// The per-volume lock, which prevents unstaging a volume that another pod is about to use.
    fn lock(&self, wanted: &DriverVolume) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(format!("{}^{}", wanted.driver, wanted.handle)).or_default().clone()
    }

    fn driver(&self, name: &str) -> Result<Arc<Driver>, String> {
        let found = self.drivers.get(name);
        found.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
    }

    /// The driver's CSIDriver object, or the defaults without one, and the timeout of its calls.
    async fn rules(&self, wanted: &DriverVolume) -> Result<(CSIDriverSpec, Duration), String> {
        let object = match self.cluster.csi_driver(&wanted.driver).await {
            Ok(driver) => Some(driver),
            Err(ClusterError::NotFound(_)) => None,
            Err(error) => return Err(error.to_string()),
        };
        let timeout = naru_model::csi::timeout(object.as_ref());
        let rules = object.map(|driver| driver.spec).unwrap_or_default();
        let mode = if wanted.is_inline { "Ephemeral" } else { "Persistent" };
        let modes = rules.volume_lifecycle_modes.as_deref().unwrap_or_default();
        if modes.iter().any(|supported| supported == mode) || (modes.is_empty() && !wanted.is_inline) {
            return Ok((rules, timeout));
        }
        Err(format!(
            "volume mode {mode:?} not supported by driver {} (only supports {modes:?})",
            wanted.driver
        ))
    }

    async fn secret(&self, reference: Option<&SecretReference>) -> Result<BTreeMap<String, String>, String> {
        let Some(SecretReference { name: Some(name), namespace }) = reference else {
            return Ok(BTreeMap::new());
        };
        let namespace = namespace.as_deref().unwrap_or_default();
        let secret = self.cluster.secret(namespace, name).await;
        let secret = secret.map_err(|error| format!("cannot get secret {namespace}/{name}: {error}"))?;
        let text = |(key, value): (String, k8s_openapi::ByteString)| match String::from_utf8(value.0) {
            Ok(value) => Ok((key, value)),
            Err(_) => Err(format!("key {key:?} of secret {namespace}/{name} is not text")),
        };
        secret.data.into_iter().flatten().map(text).collect()
    }

    /// The publish context that the driver's controller service returned when it attached the volume to this node.
    async fn attached(&self, wanted: &DriverVolume) -> Result<BTreeMap<String, String>, String> {
        let name = wanted.attachment(&self.drivers.node);
        let started = tokio::time::Instant::now();
        let mut backoff = POLL_BACKOFF.initial;
        loop {
            let last = match self.cluster.volume_attachment(&name).await {
                Ok(attachment) => match progress(attachment) {
                    Ok(context) => return Ok(context),
                    Err(reason) => reason,
                },
                Err(error) => error.to_string(),
            };
            if started.elapsed() > ATTACHED_WITHIN {
                return Err(format!(
                    "timed out waiting for external-attacher of {} CSI driver to attach volume {}: {last}",
                    wanted.driver, wanted.handle
                ));
            }
            tokio::time::sleep(backoff).await;
            backoff = POLL_BACKOFF.next(backoff);
        }
    }

    /// The service account tokens that the driver requests for the pod, as JSON by audience.
    async fn account_tokens(&self, pod: &PodView, rules: &CSIDriverSpec) -> Result<Option<String>, String> {
        let requests = rules.token_requests.as_deref().unwrap_or_default();
        if requests.is_empty() {
            return Ok(None);
        }
        let account = pod.spec().service_account_name.as_deref().unwrap_or("default");
        let mut by_audience = serde_json::Map::new();
        for request in requests {
            let audience = Some(request.audience.as_str()).filter(|audience| !audience.is_empty());
            let seconds = request.expiration_seconds.unwrap_or(DEFAULT_TOKEN_SECONDS);
            let token = self.cluster.account_token(&pod.identity, account, audience, seconds).await;
            let token = token.map_err(|error| format!("failed to fetch token: {error}"))?;
            let expires = tokens::expiration(&token).map(|time| time.to_string());
            let response = json!({ "token": token, "expirationTimestamp": expires });
            by_audience.insert(request.audience.clone(), response);
        }
        Ok(Some(serde_json::Value::Object(by_audience).to_string()))
    }

    async fn stage_and_publish(&self, job: &Job<'_>, pod: &PodView) -> Result<SetUp, String> {
        let Job { volume_use, wanted, driver, rules, dir, .. } = job;
        let is_attached = !wanted.is_inline && rules.attach_required.unwrap_or(true);
        let publish_context = if is_attached { self.attached(wanted).await? } else { BTreeMap::new() };
        let group = pod.spec().security_context.as_ref().and_then(|context| context.fs_group);
        let group = group.filter(|_| driver.can(NodeRpc::VolumeMountGroup));
        let capability = wanted.capability(driver, group);
        let mut context = wanted.attributes.clone();
        if rules.pod_info_on_mount == Some(true) {
            let account = pod.spec().service_account_name.as_deref().unwrap_or("default");
            context.extend(driver_volume::pod_info(&volume_use.pod, account, wanted.is_inline));
        }
        let mut secrets = self.secret(wanted.secrets.publish.as_ref()).await?;
        if let Some(tokens) = self.account_tokens(pod, rules).await? {
            let hidden = rules.service_account_token_in_secrets == Some(true);
            let place = if hidden { &mut secrets } else { &mut context };
            place.insert("csi.storage.k8s.io/serviceAccount.tokens".into(), tokens);
        }
        let target = self.drivers.dir.target(&volume_use.pod.uid, &wanted.name);
        let staged = if is_staged(driver, wanted) { dir.staged() } else { "".into() };
        let parents = [target.parent(), Some(&*staged).filter(|staged| !staged.as_os_str().is_empty())];
        for parent in parents.into_iter().flatten() {
            std::fs::create_dir_all(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
        }
        dir.add_user(&user(volume_use))
            .map_err(|error| format!("cannot record the use of the volume: {error}"))?;
        if is_staged(driver, wanted) {
            let request = NodeStageVolumeRequest {
                volume_id: wanted.handle.clone(),
                publish_context: publish_context.clone(),
                staging_target_path: staged.display().to_string(),
                volume_capability: Some(capability.clone()),
                secrets: self.secret(wanted.secrets.stage.as_ref()).await?,
                volume_context: wanted.attributes.clone(),
            };
            job.call(&request).await?;
        }
        let request = NodePublishVolumeRequest {
            volume_id: wanted.handle.clone(),
            publish_context,
            staging_target_path: staged.display().to_string(),
            target_path: target.display().to_string(),
            volume_capability: Some(capability),
            readonly: wanted.is_read_only,
            secrets,
            volume_context: context,
        };
        job.call(&request).await?;
        if !target.exists() {
            return Err(format!("driver {} published the volume, but there is nothing", wanted.driver));
        }
        let takes_fs_group = !driver.can(NodeRpc::VolumeMountGroup) && wanted.takes_fs_group(rules);
        Ok(SetUp { path: target, takes_fs_group })
    }

    /// Calls the driver to expand the file system, if the volume was expanded and the claim does not reflect that yet.
    async fn expand(&self, job: &Job<'_>) -> Result<(), String> {
        let Job { volume_use, wanted, driver, dir, .. } = job;
        let Source::Claimed { claim: claim_name, volume } = &volume_use.source else { return Ok(()) };
        if !driver.can(NodeRpc::ExpandVolume) || wanted.is_read_only {
            return Ok(());
        }
        let text = |error: ClusterError| error.to_string();
        let claim = self.cluster.claim(&volume_use.pod.namespace, claim_name).await.map_err(text)?;
        let status = claim.status.unwrap_or_default();
        let pending = status.conditions.iter().flatten().any(|it| it.type_ == "FileSystemResizePending");
        if !pending {
            return Ok(());
        }
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let volume = self.cluster.persistent_volume(name).await.map_err(text)?;
        let capacity = volume.spec.and_then(|spec| spec.capacity?.remove("storage"));
        let Some(capacity) = capacity else { return Ok(()) };
        let bytes = Quantity::try_from(&capacity).map_or(0, Quantity::value);
        let request = NodeExpandVolumeRequest {
            volume_id: wanted.handle.clone(),
            volume_path: self.drivers.dir.target(&volume_use.pod.uid, &wanted.name).display().to_string(),
            capacity_range: Some(CapacityRange { required_bytes: bytes, limit_bytes: 0 }),
            staging_target_path: if is_staged(driver, wanted) {
                dir.staged().display().to_string()
            } else {
                String::new()
            },
            volume_capability: Some(wanted.capability(driver, None)),
            secrets: self.secret(wanted.secrets.expand.as_ref()).await?,
        };
        job.call(&request).await?;
        let patch = json!({ "status": {
            "capacity": { "storage": capacity },
            "allocatedResourceStatuses": { "storage": null },
            "conditions": [
                { "$patch": "delete", "type": "FileSystemResizePending" },
                { "$patch": "delete", "type": "Resizing" },
            ],
        } });
        self.cluster.patch_claim_status(&volume_use.pod.namespace, claim_name, &patch).await.map_err(text)
    }
}

#[async_trait]
impl VolumePlugin for CsiVolumes {
    fn name(&self) -> &'static str {
        "csi"
    }

    fn serves(&self, source: &Source) -> bool {
        match source {
            Source::Claimed { volume, .. } => volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some()),
            Source::Inline(_) => true,
            Source::Nfs(_) => false,
        }
    }

    async fn set_up(&self, volume_use: &VolumeUse, pod: &PodView, _: &Path) -> Result<SetUp, String> {
        let wanted = DriverVolume::of(volume_use).ok_or("it is no volume of a CSI driver")?;
        let driver = self.driver(&wanted.driver)?;
        let (rules, timeout) = self.rules(&wanted).await?;
        let dir = self.drivers.dir.volume(&wanted.driver, &wanted.handle);
        let lock = self.lock(&wanted);
        let _working = lock.lock().await;
        let job = Job { volume_use, wanted, driver, rules, timeout, dir };
        let key = (volume_use.pod.uid.clone(), volume_use.name.clone());
        let is_published = self.published().contains_key(&key);
        let set_up = if is_published && job.rules.requires_republish != Some(true) {
            let takes_fs_group =
                !job.driver.can(NodeRpc::VolumeMountGroup) && job.wanted.takes_fs_group(&job.rules);
            SetUp { path: self.drivers.dir.target(&volume_use.pod.uid, &job.wanted.name), takes_fs_group }
        } else {
            let set_up = self.stage_and_publish(&job, pod).await?;
            self.published().insert(key, timeout);
            set_up
        };
        self.expand(&job).await.map_err(|reason| format!("the volume cannot grow yet: {reason}"))?;
        Ok(set_up)
    }

    async fn tear_down(&self, volume_use: &VolumeUse, _: &Path) -> Result<(), String> {
        let Some(wanted) = DriverVolume::of(volume_use) else { return Ok(()) };
        let dir = self.drivers.dir.volume(&wanted.driver, &wanted.handle);
        let lock = self.lock(&wanted);
        let _working = lock.lock().await;
        let user = user(volume_use);
        if !dir.has_user(&user) {
            return Ok(()); // The driver was never called.
        }
        let timeout = self
            .published()
            .remove(&(volume_use.pod.uid.clone(), volume_use.name.clone()))
            .unwrap_or(TIMEOUT);
        let driver = self.driver(&wanted.driver)?;
        let target = self.drivers.dir.target(&volume_use.pod.uid, &wanted.name);
        let request = NodeUnpublishVolumeRequest {
            volume_id: wanted.handle.clone(),
            target_path: target.display().to_string(),
        };
        or_gone(driver.client.call(&request, timeout).await)?;
        let left = |path: &Path, error| {
            format!("driver {} has unmounted {}, but: {error}", wanted.driver, path.display())
        };
        self.drivers.dir.remove_target(&target).map_err(|error| left(&target, error))?;
        if !dir.has_others(&user) {
            let staged = dir.staged();
            if is_staged(&driver, &wanted) {
                let request = NodeUnstageVolumeRequest {
                    volume_id: wanted.handle.clone(),
                    staging_target_path: staged.display().to_string(),
                };
                or_gone(driver.client.call(&request, timeout).await)?;
            }
            remove_empty(&staged).map_err(|error| left(&staged, error))?;
        }
        dir.remove_user(&user).map_err(|error| error.to_string())
    }

    async fn space(&self, volume_use: &VolumeUse) -> Option<Space> {
        let wanted = DriverVolume::of(volume_use)?;
        let driver = self.drivers.get(&wanted.driver).filter(|driver| driver.can(NodeRpc::GetVolumeStats))?;
        let request = NodeGetVolumeStatsRequest {
            volume_id: wanted.handle.clone(),
            volume_path: self.drivers.dir.target(&volume_use.pod.uid, &wanted.name).display().to_string(),
            staging_target_path: String::new(),
        };
        let usage = driver.client.call(&request, SPACE_DEADLINE).await.ok()?.usage;
        let amounts = |unit| {
            let usage = usage.iter().find(|usage| usage.unit() == unit)?;
            Some(Amounts { total: usage.total, used: usage.used, available: usage.available })
        };
        Some(Space { bytes: amounts(Unit::Bytes), inodes: amounts(Unit::Inodes) })
    }

    fn attached_name(&self, source: &Source) -> Option<String> {
        let csi = source.persistent()?.csi.as_ref()?;
        Some(format!("kubernetes.io/csi/{}^{}", csi.driver, csi.volume_handle))
    }
}

/// Whether the volume needs staging: one mount per node before it is published to pods.
fn is_staged(driver: &Driver, wanted: &DriverVolume) -> bool {
    driver.can(NodeRpc::StageUnstageVolume) && !wanted.is_inline
}

/// The name of a use in the volume's directory.
fn user(volume_use: &VolumeUse) -> String {
    format!("{}.{}", volume_use.pod.uid, volume_use.name)
}

/// Treats `NotFound` as success: a volume that the driver no longer knows is not mounted.
fn or_gone<T>(result: Result<T, naru_csi::CallError>) -> Result<(), String> {
    match result {
        Err(error) if error.code == Code::NotFound => Ok(()),
        result => result.map(drop).map_err(|error| error.to_string()),
    }
}

/// The publish context if the volume is attached, or else the reason why it is not.
fn progress(attachment: VolumeAttachment) -> Result<BTreeMap<String, String>, String> {
    if attachment.metadata.deletion_timestamp.is_some() {
        return Err("volume attachment is being deleted".into());
    }
    let status = attachment.status.unwrap_or_default();
    if status.attached {
        return Ok(status.attachment_metadata.unwrap_or_default());
    }
    let error = status.attach_error.and_then(|error| error.message);
    Err(error.unwrap_or_else(|| "it is being attached".into()))
}
