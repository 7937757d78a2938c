//! Evicts pods when the node is short of memory, as the kubelet does ("Node-pressure Eviction" in Kubernetes' documentation).
//!
//! Memory is short while less than the threshold is available, or while pods use more than is allocatable. The Node then has
//! the condition `MemoryPressure`, and pods are evicted one at a time: first those that use more than they request, then by
//! lowest priority, then by the most bytes beyond the request. The tenant that is furthest above its requests goes before all others.
//!
//! Before that, the runtime unloads the services that may idle and are not in use. Evicting an idle pod would free nothing.
//!
//! Not here: growth that is too quick for an eviction (the runtime's OOM killer, and the kernel's).
//!
//! Specification: <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/>

use std::{cmp::Reverse, sync::Arc, time::Duration};

use naru_host_memory::HostMemory;
use naru_model::{Threshold, amounts::Amounts, pod, tenant};
use tokio::time::{Instant, sleep};

use crate::{
    metrics::MEMORY_SIGNAL,
    node::NodeContext,
    pod::{
        Report,
        resources::{CRITICAL_PRIORITY, in_bytes},
    },
    status::pod_status::NODE_PRESSURE,
    volumes::{PodMemory, storage_limits::is_active_tenant},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between measurements of all pods that lead to no eviction. They cost much more than the node's figures.
const POD_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long the condition stays after the last shortage, so that it does not flap.
const SETTLE: Duration = Duration::from_secs(10);
/// How long the condition stays after the eviction of a large pod. Otherwise its successor would come back at once.
const TRANSITION: Duration = Duration::from_mins(5);
/// The least bytes of a large pod. A smaller one has hardly caused the shortage.
const LARGE_POD: u64 = 64 << 20;
/// How long a shortage must last before a pod within its request is evicted. An OOM killer may end it sooner.
const LASTING: Duration = Duration::from_secs(10);
/// The shortest time between two requests to unload services. Each delays evictions by [`POLL_INTERVAL`].
const UNLOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The longest wait for an evicted pod to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The memory that pods must leave to the node.
#[derive(Debug, Clone, Copy)]
pub struct MemoryPolicy {
    pub threshold: Threshold,
    pub reserved_bytes: u64,
}

/// Available memory that is below the threshold. Both are in bytes.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Shortage {
    threshold: u64,
    available: u64,
}

impl MemoryPolicy {
    /// The shortage, if any, on a node whose pods use `pod_usage` bytes.
    fn shortage(self, host: HostMemory, pod_usage: u64) -> Option<Shortage> {
        // The sizes of wasm containers include pages that are shared or were never touched.
        let pod_usage = pod_usage.min(host.capacity.saturating_sub(host.available));
        let for_pods = host.capacity.saturating_sub(self.reserved_bytes + pod_usage);
        let (threshold, available) = (self.threshold.on(host.capacity), host.spare.min(for_pods));
        (available < threshold.max(self.reserved_bytes.min(1))).then_some(Shortage { threshold, available })
    }
}

/// A running pod. Its memory is in bytes.
#[derive(Debug)]
struct Candidate {
    uid: String,
    /// The namespace, if it is a tenant's.
    tenant: Option<String>,
    priority: i32,
    requested: u64,
    used: u64,
}

/// The pod to evict first. With `is_lasting`, that may be one within its request.
fn choose(pods: &[Candidate], is_lasting: bool) -> Option<&Candidate> {
    let excesses =
        pods.iter().filter_map(|pod| Some((pod.tenant.as_deref()?, pod.used.saturating_sub(pod.requested))));
    let first = tenant::furthest_above_requests(excesses);
    let may_go =
        |pod: &&Candidate| pod.priority < CRITICAL_PRIORITY && (is_lasting || pod.used > pod.requested);
    pods.iter().filter(may_go).max_by_key(|pod| {
        let is_first = first.is_some() && pod.tenant.as_deref() == first;
        (
            pod.used > pod.requested,
            is_first,
            Reverse(pod.priority),
            i128::from(pod.used) - i128::from(pod.requested),
        )
    })
}

/// Keeps [`NodeContext::memory_pressure`] up to date, and evicts pods, for as long as it is polled.
pub async fn run(context: &NodeContext, policy: MemoryPolicy) {
    // The first and the last time of the most recent shortage.
    let mut short: Option<(Instant, Instant)> = None;
    let mut large_eviction_at: Option<Instant> = None;
    let mut delay = POLL_INTERVAL;
    let mut may_unload_at = Instant::now();
    loop {
        let holds = short.is_some_and(|(_, last)| last.elapsed() < SETTLE)
            || large_eviction_at.is_some_and(|at| at.elapsed() < TRANSITION);
        context.memory_pressure.send_if_modified(|old| std::mem::replace(old, holds) != holds);
        sleep(std::mem::replace(&mut delay, POLL_INTERVAL)).await;
        let shortage_with = |pod_usage| policy.shortage(HostMemory::now()?, pod_usage);
        // Pods are only measured if they could be using too much.
        if shortage_with(u64::MAX).is_none() {
            continue;
        }
        let pods = candidates(context).await;
        let Some(shortage) = shortage_with(pods.iter().map(|pod| pod.used).sum()) else {
            delay = POD_POLL_INTERVAL;
            continue;
        };
        if may_unload_at <= Instant::now() {
            may_unload_at = Instant::now() + UNLOAD_INTERVAL;
            if context.runtime.unload_unused().await.is_ok_and(|containers| containers > 0) {
                continue;
            }
        }
        let ongoing = short.filter(|(_, last)| last.elapsed() < 4 * POLL_INTERVAL);
        let since = ongoing.map_or_else(Instant::now, |(since, _)| since);
        context.memory_pressure.send_if_modified(|old| !std::mem::replace(old, true));
        if let Some(pod) = choose(&pods, since.elapsed() >= LASTING) {
            evict(context, pod, shortage).await;
            if pod.used >= LARGE_POD {
                large_eviction_at = Some(Instant::now());
            }
        }
        short = Some((since, Instant::now()));
    }
}

async fn candidates(context: &NodeContext) -> Vec<Candidate> {
    let memory = PodMemory::measure(context).await;
    let running = context
        .workers
        .reports()
        .into_iter()
        .filter(|report| report.observed.has_running() || is_active_tenant(report));
    let candidate = |report: Arc<Report>| {
        let (identity, spec) = (&report.pod.identity, report.pod.spec());
        let used = memory.of(&identity.uid, PodMemory::volumes(spec), &context.directories)?;
        (used > 0 || !report.observed.is_idle()).then(|| Candidate {
            uid: identity.uid.clone(),
            tenant: report.pod.is_tenant().then(|| identity.namespace.clone()),
            priority: spec.priority.unwrap_or_default(),
            requested: Amounts::new(&pod::requests(spec)).memory.unsigned_abs(),
            used,
        })
    };
    running.filter_map(candidate).collect()
}

/// Evicts a pod, and waits until its memory is free.
async fn evict(context: &NodeContext, pod: &Candidate, shortage: Shortage) {
    let [threshold, available, used, requested] =
        [shortage.threshold, shortage.available, pod.used, pod.requested].map(in_bytes);
    context.metrics.record_eviction(MEMORY_SIGNAL);
    context.workers.evict(
        &pod.uid,
        format!(
            "{NODE_PRESSURE}: memory. Threshold quantity: {threshold}, available: {available}. The pod was using {used}, \
             request is {requested}. "
        ),
    );
    let deadline = Instant::now() + STOP_TIMEOUT;
    let is_running = || context.workers.by_uid(&pod.uid).is_some_and(|report| report.observed.has_running());
    while is_running() && Instant::now() < deadline {
        sleep(POLL_INTERVAL / 10).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_short_below_the_threshold_or_when_pods_use_what_is_reserved() {
        let available = |reserved_bytes, available, pod_usage| {
            let policy = MemoryPolicy { threshold: Threshold::Bytes(100), reserved_bytes };
            policy
                .shortage(HostMemory { capacity: 1000, available, spare: available }, pod_usage)
                .map(|short| short.available)
        };
        assert_eq!(available(0, 100, 0), None);
        assert_eq!(available(0, 99, 0), Some(99));
        assert_eq!(available(300, 200, 600), None);
        assert_eq!(available(300, 200, 650), Some(50));
        assert_eq!(available(300, 800, 5000), None, "untouched memory does not count");
    }

    #[test]
    fn pods_above_their_requests_go_first_then_by_priority_then_by_excess() {
        let pod = |(uid, priority, requested, used): (&str, i32, u64, u64)| Candidate {
            uid: uid.into(),
            tenant: None,
            priority,
            requested,
            used,
        };
        let mut pods = Vec::from(
            [
                ("critical", CRITICAL_PRIORITY, 0, 900),
                ("guaranteed", -5, 500, 400),
                ("important", 10, 0, 800),
                ("burstable", 0, 300, 350),
                ("best-effort", 0, 0, 100),
            ]
            .map(pod),
        );
        assert!(choose(&pods[..2], false).is_none());
        let mut order = Vec::new();
        while let Some(uid) = choose(&pods, true).map(|pod| pod.uid.clone()) {
            pods.retain(|pod| pod.uid != uid);
            order.push(uid);
        }
        assert_eq!(order, ["best-effort", "burstable", "important", "guaranteed"]);
    }

    #[test]
    fn a_tenant_cannot_hide_behind_a_larger_neighbour_in_small_pods() {
        let pod = |tenant: Option<&str>, mebibytes: u64| Candidate {
            uid: String::new(),
            tenant: tenant.map(str::to_owned),
            priority: 0,
            requested: 1 << 20,
            used: mebibytes << 20,
        };
        let pods = [pod(None, 900), pod(Some("b"), 50), pod(Some("a"), 80), pod(Some("b"), 40)];
        let evicted = |count: usize| choose(&pods[..count], false).unwrap().used >> 20;
        assert_eq!([2, 3, 4].map(evicted), [900, 80, 50]);
    }
}
