//! Measures tenants' pods whenever the node's free disk space or inodes fall, since the periodic measurement leaves them time to
//! fill a fast disk.
//!
//! Tenants are measured side by side, so that one with many files does not delay the others.

use std::{
    collections::{BTreeSet, VecDeque},
    path::PathBuf,
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use naru_files::DiskUsage;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    NodeStorage,
    storage_limits::{DELAY, check_tenant, writing_tenant},
};
use crate::node::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval on a node without pods of tenants.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The loss of free space that starts a measurement, in bytes.
const STEP: u64 = 64 << 20;
/// The number of tenants that are measured at once.
const MAX_IN_FLIGHT: usize = 4;

/// The free space of the disk that has a directory.
struct FreeSpace {
    dir: PathBuf,
    /// The most free bytes since the last measurement, and the same for the bytes that the free inodes stand for.
    peaks: [u64; 2],
}

impl FreeSpace {
    fn has_fallen(&mut self) -> bool {
        let Ok(disk) = rustix::fs::statvfs(&self.dir) else { return false };
        self.update([disk.f_bavail * disk.f_frsize, disk.f_favail.saturating_mul(DiskUsage::BYTES_PER_INODE)])
    }

    fn update(&mut self, free: [u64; 2]) -> bool {
        let has_fallen = self.peaks.iter().zip(free).any(|(peak, free)| peak.saturating_sub(free) >= STEP);
        for (peak, free) in self.peaks.iter_mut().zip(free) {
            *peak = if has_fallen { free } else { free.max(*peak) };
        }
        has_fallen
    }
}

/// Watches the disks of pods and of volumes, until `shutdown`.
pub async fn run(context: &NodeContext, storage: &NodeStorage, shutdown: &CancellationToken) {
    let dirs = [storage.disk.dir.clone(), context.directories.provisioned_volumes()];
    let mut disks = dirs.map(|dir| FreeSpace { dir, peaks: [0; 2] });
    let (mut due, mut in_flight) = (VecDeque::<String>::new(), BTreeSet::<String>::new());
    let (mut checks, mut poll_at) = (FuturesUnordered::new(), Instant::now());
    loop {
        while in_flight.len() < MAX_IN_FLIGHT
            && let Some(index) = due.iter().position(|namespace| !in_flight.contains(namespace))
            && let Some(namespace) = due.remove(index)
        {
            in_flight.insert(namespace.clone());
            checks.push(async move {
                check_tenant(context, &storage.limits, &storage.volumes, &namespace, shutdown).await;
                namespace
            });
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            Some(namespace) = checks.next() => {
                in_flight.remove(&namespace);
            }
            () = sleep_until(poll_at) => poll_at = Instant::now() + poll(context, &mut disks, &mut due),
        }
    }
}

/// Adds the tenants that must be measured to `due`. Returns the time until the next call.
fn poll(context: &NodeContext, disks: &mut [FreeSpace; 2], due: &mut VecDeque<String>) -> Duration {
    if !disks.each_mut().map(FreeSpace::has_fallen).contains(&true) {
        return if context.workers.has_tenant() { POLL_INTERVAL } else { IDLE_INTERVAL };
    }
    // A tenant can make the free space fall at any time, so the rate of measurements needs a bound.
    let mut delay = POLL_INTERVAL;
    for namespace in context.workers.inboxes().iter().filter_map(|inbox| writing_tenant(inbox)) {
        delay += DELAY;
        if !due.contains(&namespace) {
            due.push_back(namespace);
        }
    }
    delay
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_losses_of_space_or_inodes_add_up_from_the_peak() {
        let mut disk = FreeSpace { dir: PathBuf::new(), peaks: [0; 2] };
        let mebibytes = [[500, 500], [460, 500], [420, 500], [400, 500], [400, 900], [400, 800]];
        let falls = mebibytes.map(|free: [u64; 2]| disk.update(free.map(|amount| amount << 20)));
        assert_eq!(falls, [false, false, true, false, false, true]);
    }
}
