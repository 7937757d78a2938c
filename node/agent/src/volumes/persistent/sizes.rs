//! Keeps tenants' local volumes to the sizes of their claims, also on disks without project quotas.
//!
//! A volume that is too large loses its pods, and gets no new ones. Its files are never deleted.

use std::{path::PathBuf, sync::Arc};

use k8s_openapi::api::core::v1::PersistentVolume;
use naru_files::DiskUsage;
use naru_model::storage;
use tokio_util::sync::CancellationToken;

use super::{PersistentVolumes, Source, VolumeUse};
use crate::pod::resources::in_bytes;

/// The bytes by which a volume may exceed its size. A full project quota must not count as exceeded.
const TOLERANCE: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
#[error(
    "the claim {claim} holds {}, but its size is {}: raise its spec.resources.requests.storage",
    in_bytes(*.used),
    in_bytes(*.size)
)]
pub struct OversizedClaim {
    claim: String,
    used: u64,
    size: u64,
}

impl PersistentVolumes {
    pub fn all_uses(&self) -> Vec<Arc<VolumeUse>> {
        self.uses().values().map(|known| known.volume_use.clone()).collect()
    }

    /// Measures a tenant's volume, if it is a directory of this node.
    pub async fn check_size(&self, source: &Source) -> Result<(), OversizedClaim> {
        let Source::Claimed { claim, volume } = source else { return Ok(()) };
        let Some(local) = source.persistent().and_then(|spec| spec.local.as_ref()) else { return Ok(()) };
        let dir = PathBuf::from(&local.path);
        let (used, mut size) = (used_bytes(dir.clone()).await, size_in_bytes(volume));
        if used > size + TOLERANCE {
            // The volume may have been enlarged since it was mounted. While that is unknown, its pods keep running.
            let current = self.cluster.persistent_volume(source.volume_name().unwrap_or_default()).await;
            let Ok(current) = current else { return Ok(()) };
            size = size_in_bytes(&current);
        }
        let mut sizes = self.tenant_sizes.lock();
        if sizes.insert(dir, size).is_none() {
            sizes.retain(|dir, _| dir.exists());
        }
        if used > size + TOLERANCE {
            Err(OversizedClaim { claim: claim.clone(), used, size })
        } else {
            Ok(())
        }
    }

    /// The bytes that tenants' volumes hold beyond their sizes. No eviction frees them.
    pub async fn excess_bytes(&self) -> u64 {
        let (sizes, mut excess) = (self.tenant_sizes.lock().clone(), 0_u64);
        for (dir, size) in sizes {
            excess = excess.saturating_add(used_bytes(dir).await.saturating_sub(size));
        }
        excess
    }
}

fn size_in_bytes(volume: &PersistentVolume) -> u64 {
    storage::capacity(volume).value().max(0).unsigned_abs()
}

/// The scan stops when the future is dropped.
async fn used_bytes(dir: PathBuf) -> u64 {
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    tokio::task::spawn_blocking(move || DiskUsage::below(&dir, &stop).all()).await.unwrap_or_default()
}
