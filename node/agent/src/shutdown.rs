//! Stops a node's pods in order before the node itself stops.
//!
//! Pods stop as for a deletion: `preStop`, the stop signal, their grace period. Those of a lower priority stop first. Unlike
//! with the kubelet ("Node Shutdowns" in Kubernetes' documentation), pods that restart their containers stay bound, and
//! continue when the node is back.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::pod::Workers;

/// The time beyond its grace period for a pod to be killed, and for its status to be written.
const KILL_TIME: Duration = Duration::from_secs(5);

/// A handle that stops the pods of one agent. Clones share it.
#[derive(Clone, Default)]
pub struct PodShutdown {
    pub(crate) workers: Workers,
    pub(crate) announced: CancellationToken,
}

impl PodShutdown {
    /// Makes the Node not ready, so that it gets no more pods.
    pub fn announce(&self) {
        self.announced.cancel();
    }

    /// Stops all pods, and reports their last statuses. The agent starts no pod from now on.
    ///
    /// `period` limits the grace periods in total. Each priority gets an equal part of the time that is left.
    pub async fn run(&self, period: Duration) {
        let deadline = Instant::now() + period;
        self.workers.close();
        let mut by_priority = BTreeMap::<_, Vec<_>>::new();
        for inbox in self.workers.inboxes() {
            let priority = inbox.report().and_then(|report| report.pod.spec().priority);
            by_priority.entry(priority.unwrap_or_default()).or_default().push(inbox);
        }
        while let Some((_, inboxes)) = by_priority.pop_first() {
            let groups = by_priority.len() as u32 + 1;
            let grace = deadline.saturating_duration_since(Instant::now()) / groups;
            let seconds = grace.as_secs_f64().round() as i64;
            let stopped = join_all(inboxes.into_iter().map(|inbox| inbox.push_shutdown(seconds)));
            let _ = timeout(grace + KILL_TIME, stopped).await; // The runtime kills what is left.
        }
    }

    /// The pods that still have a running container, as `namespace/name`, sorted.
    pub fn running_pods(&self) -> Vec<String> {
        let pods = self.workers.observed().into_iter();
        let running =
            pods.filter(|(_, observed)| observed.containers.iter().any(|record| record.is_running()));
        let mut names: Vec<_> = running.map(|(pod, _)| format!("{}/{}", pod.namespace, pod.name)).collect();
        names.sort();
        names
    }
}
