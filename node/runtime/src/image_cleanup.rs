//! Removes images that no container uses when the disk fills up: by the kubelet's default thresholds, or earlier if the agent would
//! evict pods before that.
//!
//! The agent fetches an image again when a pod needs it, also one that was imported into the cluster's store.

use std::{
    convert::Infallible,
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use naru_model::Threshold;
use naru_oci_fallback::PullError;

use super::pods::Pods;

/// The interval between image garbage collections while the disk stays too full.
const PERIOD: Duration = Duration::from_mins(5);
/// The interval between disk checks. Also between clean-ups while the disk is so full that the agent evicts pods, which
/// it does only if the clean-up was not enough.
const URGENT_PERIOD: Duration = Duration::from_secs(10);
/// The minimum free disk space, in percent. The agent's threshold may be higher.
const LEAST_FREE: u64 = 10;
/// A margin above the minimum free space, in percent of the disk. Images are removed when less than this margin is
/// free, until twice as much is.
const MARGIN: u64 = 5;
/// The minimum age of an image to remove: a pod may be about to use one that has just arrived.
const LEAST_AGE: Duration = Duration::from_mins(2);

/// Keeps free space on the disk that has the directory `images`. With less free space than `threshold`, the agent
/// evicts pods.
pub(super) async fn run(pods: &Arc<Pods>, images: &Path, threshold: Threshold) -> Infallible {
    let is_full =
        || disk_space(images).is_ok_and(|(size, free)| wanted_free(size, free, threshold).is_some());
    let is_urgent = || disk_space(images).is_ok_and(|(size, free)| free <= least_free(size, threshold));
    // A disk that is too full from the start waits: the agent may not have made the containers of its pods again yet.
    let mut next = Instant::now() + if is_full() { PERIOD } else { Duration::ZERO };
    loop {
        tokio::time::sleep(URGENT_PERIOD).await;
        if !is_full() {
            next = Instant::now();
            continue;
        }
        if Instant::now() < next && !is_urgent() {
            continue;
        }
        next = Instant::now() + PERIOD;
        let (pods, images) = (Arc::clone(pods), images.to_owned());
        match tokio::task::spawn_blocking(move || clean(&pods, &images, threshold)).await {
            Ok(Err(error)) => tracing::warn!(%error, "unused images cannot be removed"),
            Ok(Ok(())) => {}
            Err(error) => tracing::error!(%error, "removing unused images failed"),
        }
    }
}

/// The disk's total and free space, in bytes.
fn disk_space(dir: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok((disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize))
}

fn clean(pods: &Pods, dir: &Path, threshold: Threshold) -> Result<(), PullError> {
    let (size, free) = disk_space(dir)?;
    let Some(wanted) = wanted_free(size, free, threshold) else { return Ok(()) };
    let containers = pods.containers();
    let in_use = containers.iter().map(|container| container.image_id.as_str());
    for image in pods.images.remove_unused(in_use, wanted, LEAST_AGE)? {
        let name = image.names.first().unwrap_or(&image.digest);
        tracing::info!(name, bytes = image.size, "removed an unused image, because the disk is almost full");
    }
    Ok(())
}

/// The bytes that must always be free on a disk.
fn least_free(size: u64, threshold: Threshold) -> u64 {
    threshold.on(size).max(size / 100 * LEAST_FREE)
}

/// The bytes that must become free on a disk. `None` while it has enough.
fn wanted_free(size: u64, free: u64, threshold: Threshold) -> Option<u64> {
    let (least, margin) = (least_free(size, threshold), size / 100 * MARGIN);
    (free <= least + margin).then_some(least + 2 * margin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_removed_from_85_percent_of_the_disk_down_to_80() {
        for percent in [0.0, 10.0] {
            let wanted = |free| wanted_free(1000, free, Threshold::Percent(percent));
            assert_eq!([151, 150, 0].map(wanted), [None, Some(200), Some(200)]);
        }
    }

    #[test]
    fn images_are_removed_before_pods_are_evicted() {
        let wanted = |free| wanted_free(1000, free, Threshold::Percent(40.0));
        assert_eq!([451, 450].map(wanted), [None, Some(500)]);
    }
}
