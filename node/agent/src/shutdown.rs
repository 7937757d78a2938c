//! Stops a node's pods in order before the node itself stops.
//!
//! Pods stop as for a deletion: `preStop`, the stop signal, their grace period. Those of a lower priority stop first. Unlike
//! with the kubelet ("Node Shutdowns" in Kubernetes' documentation), pods that restart their containers stay bound, and
//! continue when the node is back.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::pod::{Inbox, Workers};

/// The time beyond its grace period for a pod to be killed, and for its status to be written.
const KILL_TIME: Duration = Duration::from_secs(5);
/// The time to wait for the next status to be written, once no container runs. A control plane without a majority takes none.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks for running containers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
            let stopped = stop(&inboxes, seconds, STATUS_TIMEOUT);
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

/// Stops pods, and waits for their last statuses. Gives up after `status_timeout` in which no container has run, and no pod has
/// finished.
async fn stop(inboxes: &[Arc<Inbox>], grace_seconds: i64, status_timeout: Duration) {
    let mut stopping: FuturesUnordered<_> =
        inboxes.iter().map(|inbox| inbox.push_shutdown(grace_seconds)).collect();
    let mut deadline = Instant::now() + status_timeout;
    loop {
        match timeout(POLL_INTERVAL, stopping.next()).await {
            Ok(None) => return,
            Ok(Some(_)) => deadline = Instant::now() + status_timeout,
            Err(_) if has_running(inboxes) => deadline = Instant::now() + status_timeout,
            Err(_) if Instant::now() >= deadline => return,
            Err(_) => {}
        }
    }
}

fn has_running(inboxes: &[Arc<Inbox>]) -> bool {
    inboxes.iter().any(|inbox| inbox.observed().is_some_and(|(_, observed)| observed.has_running()))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use k8s_cri::v1 as cri;
    use serde_json::json;

    use super::*;
    use crate::pod::{ContainerRecord, ObservedPod, PodView, Report};

    fn report(state: cri::ContainerState) -> Report {
        let pod = json!({ "metadata": { "name": "web" }, "spec": { "containers": [] } });
        let status = cri::ContainerStatus { state: state as i32, ..Default::default() };
        let containers = vec![ContainerRecord::from_status(&status, "")];
        Report {
            pod: PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap(),
            status: Arc::default(),
            observed: Arc::new(ObservedPod::new(Vec::new(), containers, 0)),
        }
    }

    #[tokio::test]
    async fn a_shutdown_waits_for_containers_but_not_for_a_status_that_is_never_written() {
        // No worker takes the request, so the pod never finishes.
        let inboxes = [Arc::new(Inbox::default())];
        inboxes[0].set_report(report(cri::ContainerState::ContainerRunning));
        let mut stopped = pin!(stop(&inboxes, 3600, Duration::ZERO));
        timeout(POLL_INTERVAL * 3, &mut stopped).await.expect_err("its container still runs");
        inboxes[0].set_report(report(cri::ContainerState::ContainerExited));
        timeout(Duration::from_mins(1), stopped).await.expect("nothing runs any more");
    }
}
