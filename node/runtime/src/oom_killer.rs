//! Kills the WebAssembly container that the kernel's OOM killer would choose if each were a process.
//!
//! The kernel sees only workers, and would kill all pods of one with it. So this acts a little earlier, by the same score.
//! It is the last of three measures: the agent evicts pods, and the engine refuses growth. Neither helps if guests
//! quickly touch memory that they already have.

use std::{
    convert::Infallible,
    sync::{Arc, LazyLock},
    time::Duration,
};

use naru_host_memory::HostMemory;
use naru_model::tenant::furthest_above_requests;
use naru_wasi_shim::MemoryGuard;
use tokio::time::sleep;

use crate::{backend::RunningContainer, pods::Pods};

const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes per second that guests are assumed to touch at most.
const TOUCH_RATE: f64 = 4e9;
/// The time for a killed container's memory to be freed. Also the delay after a search that found no container.
const SETTLE: Duration = Duration::from_millis(250);
/// A container with fewer bytes beyond its request is not killed. The shortage is then somebody else's doing.
const MIN_EXCESS: u64 = 16 << 20;

static CAPACITY: LazyLock<u64> = LazyLock::new(|| HostMemory::now().map_or(0, |memory| memory.capacity));

/// A running container, with its memory and the part of that above its request, in bytes.
struct Candidate {
    running: Arc<dyn RunningContainer>,
    tenant: Option<String>,
    used: u64,
    excess: u64,
}

/// The memory request of a container in bytes, to a thousandth of the node's memory. CRI has no field for it, but the kubelet
/// derives `oom_score_adj` from it. It exceeds the node's memory for Guaranteed pods.
pub(super) fn requested_bytes(oom_score_adj: i64) -> u64 {
    *CAPACITY / 1000 * oom_score_adj.clamp(-1000, 1000).abs_diff(1000)
}

/// Watches the available memory, more often the less there is.
pub(super) async fn run(pods: &Pods) -> Infallible {
    loop {
        let available = HostMemory::now().map_or(u64::MAX, |memory| memory.available);
        // The engine stops growth at the floor, so only memory that it does not see brings the node further down.
        match available.checked_sub(MemoryGuard::FLOOR * 3 / 4) {
            Some(headroom) => {
                let time_left = Duration::from_secs_f64(headroom as f64 / TOUCH_RATE);
                sleep(time_left.clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
            }
            None => {
                kill_worst(pods).await;
                sleep(SETTLE).await;
            }
        }
    }
}

/// Kills the container that is furthest above its request, and prefers those of the tenant that is. If that is a Linux container,
/// the kernel will.
async fn kill_worst(pods: &Pods) {
    let mut candidates = Vec::new();
    for container in pods.containers() {
        let Some(running) = container.running() else { continue };
        let requested = requested_bytes(container.resources().map_or(0, |limits| limits.oom_score_adj));
        let used = running.usage().await.working_set_bytes;
        let tenant = container.sandbox.is_tenant().then(|| container.sandbox.metadata().namespace);
        candidates.push(Candidate { running, tenant, used, excess: used.saturating_sub(requested) });
    }
    let excesses = candidates.iter().filter_map(|it| Some((it.tenant.as_deref()?, it.excess)));
    let first = furthest_above_requests(excesses);
    let may_go = |it: &&Candidate| {
        if first.is_some() { it.tenant.as_deref() == first } else { it.excess >= MIN_EXCESS }
    };
    if let Some(Candidate { running, used, .. }) = candidates.iter().filter(may_go).max_by_key(|it| it.excess)
    {
        running.kill_for_memory(format!(
            "out of memory: the node has none left, and this container is furthest above its request, with {used} bytes"
        ));
    }
}
