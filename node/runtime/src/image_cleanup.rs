//! Removes the compiled code of images that are gone. When the disk fills up, also removes the code and then the images that no
//! container uses: by the kubelet's default thresholds, or earlier if the agent would evict pods before that.
//!
//! **Invariant:** the image and the code of a container stay, since it has a lease. The agent fetches other images again when a
//! pod needs them, also one that was imported into the cluster's store.

use std::{
    convert::Infallible,
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use naru_model::Threshold;
use naru_oci_fallback::PullError;
use naru_wasi_shim::{Engine, SpaceRequest};

use super::{
    pods::Pods,
    wasm::{Wasm, worker::Workers},
};

/// The longest interval between clean-ups.
const PERIOD: Duration = Duration::from_mins(5);
/// The interval between disk checks. Also between clean-ups while the disk is so full that the agent evicts pods, which
/// it does only if the clean-up was not enough.
const URGENT_PERIOD: Duration = Duration::from_secs(10);
/// The interval between verifications of all compiled code. Code is also verified whenever it is loaded from the cache.
const VERIFY_PERIOD: Duration = Duration::from_hours(24);
/// The least delay after a verification, in addition to ten times its duration. A guest that keeps crashing its worker then costs
/// less than a tenth of a core.
const LEAST_VERIFY_DELAY: Duration = Duration::from_secs(10);
/// The minimum free disk space, in percent. The agent's threshold may be higher.
const LEAST_FREE: u64 = 10;
/// A margin above the minimum free space, in percent of the disk. Images are removed when less than this margin is
/// free, until twice as much is.
const MARGIN: u64 = 5;
/// The bytes that tenants' images leave above the agent's threshold. Writers check the free space only now and then.
const TENANT_MARGIN: u64 = 128 << 20;
/// The minimum age of an image or of code to remove: a pod may be about to use one that has just arrived.
const LEAST_AGE: Duration = Duration::from_mins(2);

/// Keeps free space on the disk that has the directory `images`. With less free space than `threshold`, the agent
/// evicts pods.
pub(super) async fn run(pods: &Arc<Pods>, wasm: &Wasm, images: &Path, threshold: Threshold) -> Infallible {
    tokio::select! {
        never = keep_clean(pods, &wasm.engine, images, threshold) => never,
        never = keep_verified(&wasm.engine, &wasm.workers) => never,
    }
}

async fn keep_clean(pods: &Arc<Pods>, engine: &Engine, images: &Path, threshold: Threshold) -> Infallible {
    let started_at = Instant::now();
    let (mut next, mut removals, mut was_full) = (started_at + PERIOD, 0, false);
    loop {
        tokio::time::sleep(URGENT_PERIOD).await;
        // Leases do not outlive a process, and the agent may not have made the containers of its pods again yet.
        let is_settled = started_at.elapsed() >= LEAST_AGE;
        let disk = disk_space(images).ok().filter(|_| is_settled);
        let wanted = disk.and_then(|(size, free)| wanted_free(size, free, threshold));
        let is_urgent = wanted.is_some()
            && (!was_full || disk.is_some_and(|(size, free)| free <= least_free(size, threshold)));
        was_full = wanted.is_some();
        if !is_urgent && Instant::now() < next && pods.images.removals() == removals {
            continue;
        }
        (next, removals) = (Instant::now() + PERIOD, pods.images.removals());
        let missing = wanted.zip(disk).map_or(0, |(wanted, (_, free))| wanted.saturating_sub(free));
        let (pods, engine) = (Arc::clone(pods), engine.clone());
        let clean = move || {
            // Code goes first: it is larger, and can be made again without the network.
            engine.prune_cache(
                || pods.images.wasm_files(),
                SpaceRequest { bytes: missing, least_age: LEAST_AGE },
            );
            if is_settled { remove_images(&pods, wanted.unwrap_or_default()) } else { Ok(()) }
        };
        match tokio::task::spawn_blocking(clean).await {
            Ok(Err(error)) => tracing::warn!(%error, "unused images cannot be removed"),
            Ok(Ok(())) => {}
            Err(error) => tracing::error!(%error, "removing unused images failed"),
        }
    }
}

/// Verifies all compiled code daily, and when a worker is lost: code that a faulty disk has damaged would crash each new worker, too.
async fn keep_verified(engine: &Engine, workers: &Workers) -> Infallible {
    loop {
        let _ = tokio::time::timeout(VERIFY_PERIOD, workers.wait_for_loss()).await;
        let (engine, began) = (engine.clone(), Instant::now());
        let (running, finished) = tokio::sync::oneshot::channel::<()>();
        // A process waits for tokio's blocking threads when it exits, but not for this one.
        let verify = move || {
            engine.verify_cache();
            drop(running);
        };
        if let Err(error) = std::thread::Builder::new().spawn(verify) {
            tracing::warn!(%error, "cannot verify the compiled code");
        }
        let _ = finished.await;
        tokio::time::sleep(LEAST_VERIFY_DELAY + 10 * began.elapsed()).await;
    }
}

/// The bytes that tenants' images leave free, so that they cause no eviction. The directory `images` need not exist yet.
pub(super) fn tenant_reserve(images: &Path, threshold: Threshold) -> u64 {
    let size = images.ancestors().find_map(|dir| disk_space(dir).ok()).map_or(0, |(size, _)| size);
    threshold.on(size).saturating_add(TENANT_MARGIN)
}

/// The disk's total and free space, in bytes.
fn disk_space(dir: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok((disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize))
}

/// Removes the unused images that have no name, and others until `wanted` bytes are free.
fn remove_images(pods: &Pods, wanted: u64) -> Result<(), PullError> {
    let in_use = pods.images_in_use();
    for image in pods.images.remove_unused(in_use.iter().map(String::as_str), wanted, LEAST_AGE)? {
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
