//! Reports the pod's status, and cleans up after it has terminated.

use std::{path::Path, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodStatus;
use naru_files::guest_files;

use super::Worker;
use crate::{
    cluster::ClusterError,
    log_dirs::LogDirs,
    pod::{Report, reconcile::Cause, resize},
    status::{
        Urgency, patch,
        pod_status::{self, is_on_its_way, may_be_over_soon},
    },
};

impl Worker {
    pub(super) fn status(&self, is_terminated: bool, now: Timestamp) -> PodStatus {
        let nothing = PodStatus::default();
        let old = self.reported.as_deref().unwrap_or(&nothing);
        let facts = &self.context.facts;
        pod_status::generate(&self.pod, &self.observed, &self.memory, old, facts, is_terminated, now)
    }

    /// Reports the status if it has changed or differs from the API server's, and caches it for the node API.
    pub(super) fn report(&mut self, status: PodStatus) {
        let is_news = !self.reported.as_ref().is_some_and(|old| patch::says_the_same(old, &status));
        // An equal status is kept only once.
        let known = self.reported.as_ref().filter(|_| !is_news).cloned();
        let status = known.unwrap_or_else(|| Arc::new(status));
        self.inbox.set_report(Report {
            pod: self.pod.clone(),
            status: status.clone(),
            observed: self.observed.clone(),
        });
        let is_unchecked = std::mem::take(&mut self.has_unchecked_status);
        if is_news && !self.is_gone {
            self.record_start(&status);
            // NetworkPolicies identify the pod by its address, and the pod waits until they have it.
            let known_ips = self.reported.as_ref().and_then(|old| old.pod_ips.as_ref());
            let is_awaited =
                self.context.network.policies.is_closed() && known_ips != status.pod_ips.as_ref();
            let urgency = match &*status {
                _ if is_awaited => Urgency::Now,
                status if is_on_its_way(status) => Urgency::Soon,
                status if may_be_over_soon(&self.pod, status) => Urgency::InAMoment,
                _ => Urgency::Now,
            };
            // A reported resize must be retracted, even if the API has not confirmed the report yet.
            let reported = self.reported.as_deref().filter(|reported| resize::has_condition(reported));
            let old = reported.or(self.pod.status());
            self.context.statuses.publish(&self.pod.identity, old, (*status).clone(), urgency);
            self.reported = Some(status);
        } else if is_unchecked && !self.is_gone {
            self.restore_status(&status);
        }
    }

    /// Measures the pod's start, if it is complete with `status`.
    fn record_start(&self, status: &PodStatus) {
        let was_pending =
            self.reported.as_ref().and_then(|old| old.phase.as_deref()).is_none_or(|old| old == "Pending");
        let has_started = matches!(status.phase.as_deref(), Some("Running" | "Succeeded"));
        if let Some(since) = self.memory.start_time.filter(|_| was_pending && has_started) {
            let seconds = Timestamp::now().duration_since(since).as_secs_f64();
            self.context.node.metrics.pod_starts.observe(seconds.max(0.0));
        }
    }

    /// Rewrites `status` if the API server's differs. The node controller, for example, marks the pods of an
    /// unreachable node as not ready. A terminal phase is never reverted.
    fn restore_status(&self, status: &PodStatus) {
        let stored = self.pod.status();
        if !self.pod.is_over() && stored.is_some_and(|stored| !patch::says_the_same(stored, status)) {
            // Not urgent: the difference may be our own write in flight, and two writers must not fight at full speed.
            self.context.statuses.publish(&self.pod.identity, stored, status.clone(), Urgency::Soon);
        }
    }

    /// Reports that nothing runs any more, cleans up, and completes the deletion. Returns true when the worker is done.
    pub(super) async fn finish(&mut self, status: PodStatus) -> bool {
        let cause = self.memory.termination.as_ref().map_or(Cause::Finished, |termination| termination.cause);
        if cause == Cause::Gone {
            self.probers.clear();
            return self.clean_up().await;
        }
        if cause == Cause::NodeShutdown {
            // The volumes stay for the node's next start.
            self.report(status.clone());
            if self.shutdown.is_some() {
                self.context.statuses.publish_and_wait(&self.pod.identity, self.pod.status(), status).await;
            }
            return false;
        }
        if cause != Cause::Deleted {
            self.report(status);
            self.remove_volumes().await;
            return false;
        }
        if self.is_finished {
            return false; // The API still has to confirm the deletion.
        }
        let status = Arc::new(status);
        self.inbox.set_report(Report {
            pod: self.pod.clone(),
            status: status.clone(),
            observed: self.observed.clone(),
        });
        let writer = self.context.statuses.clone();
        let is_published =
            writer.publish_and_wait(&self.pod.identity, self.pod.status(), (*status).clone()).await;
        self.reported = Some(status);
        if !self.remove_volumes().await {
            return false;
        }
        if !is_published {
            tracing::debug!(pod = self.pod.identity.long_name(), "the last status found nobody to take it");
        }
        match self.context.node.cluster.finish_pod_deletion(&self.pod.identity).await {
            Ok(()) | Err(ClusterError::NotFound(_) | ClusterError::Conflict(_)) => self.is_finished = true,
            Err(error) => {
                tracing::warn!(pod = self.pod.identity.long_name(), %error, "deletion could not be finished yet");
                // No event signals when this can succeed, so retry after a delay.
                tokio::time::sleep(Duration::from_secs(1)).await;
                self.inbox.nudge();
            }
        }
        false
    }

    /// Removes what is left of the pod on this node. Returns false if a call to the runtime must be retried.
    async fn clean_up(&mut self) -> bool {
        for sandbox in &self.observed.sandboxes {
            if let Err(error) = self.context.node.runtime.remove_sandbox(&sandbox.id).await {
                tracing::warn!(pod = self.pod.identity.long_name(), %error, "sandbox could not be removed yet");
                // No event signals when this can succeed, so retry after a delay.
                tokio::time::sleep(Duration::from_secs(1)).await;
                self.is_stale = true;
                self.inbox.nudge();
                return false;
            }
        }
        if !self.remove_volumes().await {
            return false;
        }
        for home in self.context.node.directories.homes() {
            remove(&home.join(&self.pod.identity.uid)).await;
        }
        self.change_logs("a pod's logs could not be removed", LogDirs::remove).await;
        true
    }
}

/// Removes a directory, if it still exists.
pub(super) async fn remove(directory: &Path) {
    let path = directory.to_owned();
    let removed = tokio::task::spawn_blocking(move || guest_files::remove(&path)).await;
    if let Err(error) = removed.unwrap_or_else(|panic| Err(panic.into()))
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(directory = %directory.display(), %error, "a pod's files could not be removed");
    }
}
