//! Keeps tenants' local volumes to the sizes of their claims, also on disks without project quotas.
//!
//! A volume that is too large loses its pods, and gets no new ones. Its files are never deleted.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_openapi::api::core::v1::PersistentVolume;
use naru_files::{
    DiskUsage,
    durable::{self, Flush},
};
use naru_model::storage;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::{PersistentVolumes, Source, VolumeUse};
use crate::pod::resources::in_bytes;

/// The bytes by which a volume may exceed its size. A full project quota must not count as exceeded.
const TOLERANCE: u64 = 1 << 20;
/// The bytes by which a tenant's volumes on a node may together exceed their sizes. Without this limit, it could overfill one
/// claim after another.
const MAX_TOTAL_EXCESS: u64 = 1 << 30;

#[derive(Debug, thiserror::Error)]
pub enum OversizedClaim {
    #[error(
        "the claim {claim} holds {}, but its size is {}: raise its spec.resources.requests.storage",
        in_bytes(*.used),
        in_bytes(*.size)
    )]
    Bytes { claim: String, used: u64, size: u64 },
    #[error(
        "the claim {claim} holds so many files that it needs {}, but its size is {}: raise its spec.resources.requests.storage",
        in_bytes(*.needed),
        in_bytes(*.size)
    )]
    Files { claim: String, needed: u64, size: u64 },
    #[error(
        "the tenant's claims on this node exceed their sizes by {}: enlarge or delete {}",
        in_bytes(*.excess),
        .claims.join(", ")
    )]
    Total { claims: Vec<String>, excess: u64 },
}

impl OversizedClaim {
    /// The bytes above the size.
    pub fn excess(&self) -> u64 {
        match self {
            Self::Bytes { used, size, .. } | Self::Files { needed: used, size, .. } => used - size,
            Self::Total { excess, .. } => *excess,
        }
    }
}

/// The local volumes that tenants have mounted, including those that no pod uses now.
pub(super) struct TenantVolumes {
    file: PathBuf,
    /// The lock is also held while the file is written.
    by_dir: Mutex<BTreeMap<PathBuf, TenantVolume>>,
}

/// All sizes are in bytes.
#[derive(Clone, Default, Serialize, Deserialize)]
struct TenantVolume {
    namespace: String,
    claim: String,
    /// The name of the PersistentVolume.
    name: String,
    size: u64,
    /// `None` after a restart of the agent, and after a pod has left.
    #[serde(skip)]
    used: Option<UsedSpace>,
    /// Its disk space when the node last had enough.
    #[serde(skip)]
    baseline: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct UsedSpace {
    bytes: u64,
    /// The size that the volume needs for these bytes and for its number of files.
    needed: u64,
}

impl TenantVolumes {
    pub(super) fn load(file: PathBuf) -> Self {
        let saved = fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { file, by_dir: Mutex::new(saved.unwrap_or_default()) }
    }

    /// Forgets the measurement of a volume whose pod has stopped: it may have written more since.
    pub(super) fn expire(&self, source: &Source) {
        if let Some(dir) = local_dir(source)
            && let Some(volume) = self.by_dir.lock().get_mut(dir)
        {
            volume.used = None;
        }
    }

    fn record(&self, dir: &Path, mut volume: TenantVolume) {
        let mut by_dir = self.by_dir.lock();
        let known = by_dir.get(dir).filter(|known| known.name == volume.name);
        let is_saved = known.is_some_and(|known| known.size == volume.size);
        volume.baseline = known.and_then(|known| known.baseline).or(volume.used.map(|used| used.bytes));
        by_dir.insert(dir.to_owned(), volume);
        if is_saved {
            return;
        }
        by_dir.retain(|dir, _| dir.exists());
        let json = serde_json::to_vec(&*by_dir).map_err(io::Error::from);
        if let Err(error) = json.and_then(|json| durable::replace(&self.file, json, 0o600, Flush::ToDisk)) {
            tracing::warn!(file = %self.file.display(), %error, "cannot save the sizes of tenants' volumes");
        }
    }

    fn list(&self, is_wanted: impl Fn(&TenantVolume) -> bool) -> Vec<(PathBuf, TenantVolume)> {
        let by_dir = self.by_dir.lock();
        let wanted = by_dir.iter().filter(|(_, volume)| is_wanted(volume));
        wanted.map(|(dir, volume)| (dir.clone(), volume.clone())).collect()
    }

    async fn bytes_to_discount(&self) -> u64 {
        let mut sum = 0_u64;
        for (dir, volume) in self.list(|_| true) {
            let expected = volume.baseline.unwrap_or(u64::MAX).min(volume.size);
            sum = sum.saturating_add(measure(&dir).await.bytes.saturating_sub(expected));
        }
        sum
    }
}

impl TenantVolume {
    fn excess(&self) -> u64 {
        self.used.unwrap_or_default().needed.saturating_sub(self.size)
    }
}

impl PersistentVolumes {
    pub fn all_uses(&self) -> Vec<Arc<VolumeUse>> {
        self.uses().values().map(|known| known.volume_use.clone()).collect()
    }

    /// Measures a tenant's volume, if it is a directory of this node. `deleted` has the bytes of the deleted files that
    /// its pod holds open, by the end of the mounted directory's path.
    pub async fn check_size(
        &self,
        namespace: &str,
        source: &Source,
        deleted: &[(String, u64)],
    ) -> Result<(), OversizedClaim> {
        let (Source::Claimed { claim, volume }, Some(dir)) = (source, local_dir(source)) else {
            return Ok(());
        };
        let is_inside = |mount: &str| Path::new(mount).iter().any(|name| Some(name) == dir.file_name());
        let held: u64 = deleted.iter().filter(|(mount, _)| is_inside(mount)).map(|(_, bytes)| bytes).sum();
        let (space, mut size) = (measure(dir).await, size_in_bytes(volume));
        let (used, needed) = (space.bytes.saturating_add(held), space.needed);
        let (claim, name) = (claim.clone(), source.volume_name().unwrap_or_default().to_owned());
        if used.max(needed) > size + TOLERANCE {
            // The volume may have been enlarged since it was mounted. While that is unknown, its pods keep running.
            let Ok(current) = self.cluster.persistent_volume(&name).await else { return Ok(()) };
            size = size_in_bytes(&current);
        }
        let measured = TenantVolume {
            namespace: namespace.to_owned(),
            claim: claim.clone(),
            name,
            size,
            used: Some(space),
            baseline: None,
        };
        self.tenant_volumes.record(dir, measured);
        if used > size + TOLERANCE && used >= needed {
            Err(OversizedClaim::Bytes { claim, used, size })
        } else if needed > size + TOLERANCE {
            Err(OversizedClaim::Files { claim, needed, size })
        } else {
            self.check_total(namespace).await
        }
    }

    async fn check_total(&self, namespace: &str) -> Result<(), OversizedClaim> {
        let volumes = &self.tenant_volumes;
        for (dir, volume) in volumes.list(|volume| volume.namespace == namespace && volume.used.is_none()) {
            let used = Some(measure(&dir).await);
            volumes.record(&dir, TenantVolume { used, ..volume });
        }
        let oversized = volumes.list(|volume| volume.namespace == namespace && volume.excess() > TOLERANCE);
        if oversized.iter().map(|(_, volume)| volume.excess()).sum::<u64>() <= MAX_TOTAL_EXCESS {
            return Ok(());
        }
        // They may have been enlarged, emptied or deleted since.
        let (mut claims, mut excess) = (Vec::new(), 0);
        for (dir, mut volume) in oversized {
            volume.used = Some(measure(&dir).await);
            if volume.excess() > TOLERANCE {
                let Ok(current) = self.cluster.persistent_volume(&volume.name).await else { continue };
                volume.size = size_in_bytes(&current);
            }
            claims.extend((volume.excess() > TOLERANCE).then(|| volume.claim.clone()));
            excess += volume.excess();
            volumes.record(&dir, volume);
        }
        if excess > MAX_TOTAL_EXCESS { Err(OversizedClaim::Total { claims, excess }) } else { Ok(()) }
    }

    /// Records that the node has enough disk space with tenants' volumes as they were last measured.
    pub fn set_baselines(&self) {
        for volume in self.tenant_volumes.by_dir.lock().values_mut() {
            volume.baseline = volume.used.map(|used| used.bytes).or(volume.baseline);
        }
    }

    /// The bytes that tenants' volumes hold beyond their sizes, or have gained since the node last had enough disk space.
    /// No eviction frees them.
    pub async fn bytes_to_discount(&self) -> u64 {
        self.tenant_volumes.bytes_to_discount().await
    }
}

fn local_dir(source: &Source) -> Option<&Path> {
    Some(Path::new(&source.persistent()?.local.as_ref()?.path))
}

fn size_in_bytes(volume: &PersistentVolume) -> u64 {
    storage::capacity(volume).value().max(0).unsigned_abs()
}

/// The scan stops when the future is dropped.
async fn measure(dir: &Path) -> UsedSpace {
    let (dir, stop) = (dir.to_owned(), CancellationToken::new());
    let _stop_on_drop = stop.clone().drop_guard();
    let usage = tokio::task::spawn_blocking(move || DiskUsage::below(&dir, &stop)).await.unwrap_or_default();
    UsedSpace { bytes: usage.all(), needed: usage.counting_inodes(true).all() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_growth_of_a_claim_is_discounted_and_after_a_restart_its_excess() {
        let dir = tempfile::tempdir().unwrap();
        let load = || TenantVolumes::load(dir.path().join("record"));
        let (volumes, used) = (load(), Some(UsedSpace::default()));
        volumes.record(dir.path(), TenantVolume { size: 1 << 20, used, ..TenantVolume::default() });
        fs::write(dir.path().join("large"), vec![1_u8; 3 << 20]).unwrap();
        assert_eq!(volumes.bytes_to_discount().await >> 20, 3);
        assert_eq!(load().bytes_to_discount().await >> 20, 2);
    }
}
