//! Charges the volumes with text from the API, which are files in the host's memory, before they are written.
//!
//! The pod pays with its memory limit, and its namespace with a share of the file system. The kernel charges these files
//! to the agent, so no cgroup of the pod limits them.
//!
//! Not here: emptyDirs in memory, which containers fill themselves (`pod_memory`).

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use naru_shares::{Exhausted, Permit, Pool};
use parking_lot::Mutex;

use crate::pod::{PodView, resources};

/// The bytes that a pod's volumes may take however low its memory limit is.
const MIN_POD_BYTES: u64 = 4 << 20;
/// The bytes that a pod's volumes may take however high its memory limit is, or without one.
const MAX_POD_BYTES: u64 = 64 << 20;
/// The size in bytes that is assumed for a file system that reports none.
const UNKNOWN_SIZE: u64 = 2 << 30;

/// The memory that the volumes of all pods on a node take.
pub struct TextMemory {
    pool: Pool,
    /// The bytes of each volume, by pod uid and path. The lock is held only briefly.
    held: Mutex<HashMap<String, HashMap<PathBuf, Permit>>>,
}

/// The account for one attempt to set up or refresh the volumes of a pod.
pub struct TextBudget<'a> {
    memory: &'a TextMemory,
    pod: &'a PodView,
    limit: u64,
    /// The bytes that this attempt may still copy. A volume that fails returns none, so failures are bounded, too.
    remaining: AtomicU64,
}

impl TextMemory {
    /// A pool of half of the file system that has `dir`. Other programs use it, too, and a volume exists twice while it
    /// is updated.
    pub fn for_dir(dir: &Path) -> Self {
        let size = rustix::fs::statvfs(dir).ok().map(|space| space.f_blocks.saturating_mul(space.f_frsize));
        Self::new(size.filter(|size| *size > 0).unwrap_or(UNKNOWN_SIZE) / 2)
    }

    /// A pool of `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        let pool = Pool::new("bytes for volumes with ConfigMaps, Secrets and tokens", capacity);
        Self { pool, held: Mutex::default() }
    }

    pub fn budget<'a>(&'a self, pod: &'a PodView) -> TextBudget<'a> {
        let limit = match u64::try_from(resources::pod_resources(pod.spec()).memory_limit_in_bytes) {
            Ok(0) | Err(_) => MAX_POD_BYTES,
            Ok(bytes) => bytes.clamp(MIN_POD_BYTES, MAX_POD_BYTES),
        };
        TextBudget { memory: self, pod, limit, remaining: AtomicU64::new(limit) }
    }

    /// Returns the bytes of a pod whose volumes have been removed.
    pub fn forget(&self, uid: &str) {
        self.held.lock().remove(uid);
    }
}

impl TextBudget<'_> {
    /// Charges files with these costs in bytes, all or none, before their contents are copied.
    pub(super) fn charge(&self, costs: impl IntoIterator<Item = u64>) -> Result<(), String> {
        // The sources of a volume are futures of one task, so nothing runs between the load and the store.
        let remaining = costs.into_iter().try_fold(self.remaining.load(Relaxed), u64::checked_sub);
        self.remaining.store(remaining.ok_or_else(|| self.exceeded())?, Relaxed);
        Ok(())
    }

    /// Records that the volume at `dir` is about to take `bytes`. After an error, it is charged as before.
    pub(super) fn hold(&self, dir: &Path, bytes: u64) -> Result<(), String> {
        let identity = &self.pod.identity;
        let mut pods = self.memory.held.lock();
        let volumes = pods.entry(identity.uid.clone()).or_default();
        let before = volumes.get(dir).map_or(0, Permit::units);
        // The sum includes volumes that keep their old files because they failed in this attempt.
        if bytes > before && volumes.values().map(Permit::units).sum::<u64>() - before + bytes > self.limit {
            return Err(self.exceeded());
        }
        let exhausted =
            |error: Exhausted| format!("{error}; mount fewer or smaller files, or delete other pods");
        match volumes.get_mut(dir) {
            Some(permit) if bytes <= before => permit.shrink(before - bytes),
            Some(permit) => permit.try_grow(bytes - before).map_err(exhausted)?,
            None => {
                let permit =
                    self.memory.pool.share(&identity.namespace).try_take(bytes).map_err(exhausted)?;
                volumes.insert(dir.to_owned(), permit);
            }
        }
        Ok(())
    }

    fn exceeded(&self) -> String {
        let advice = if self.limit < MAX_POD_BYTES { ", or raise the pod's memory limit" } else { "" };
        format!(
            "the pod's volumes with ConfigMaps, Secrets and other text from the API would take more than {} of memory; \
             mount fewer or smaller files{advice}",
            resources::in_bytes(self.limit)
        )
    }
}
