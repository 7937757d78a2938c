//! Updates for one pod's worker. Only the latest of each kind is kept, so nothing queues up.

use std::{convert::Infallible, sync::Arc};

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::PodStatus;
use naru_model::{json, pod};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, oneshot};

use super::{
    observed_pod::ObservedPod,
    pod_view::{PodView, ProbeKind},
    probe_stats::ProbeStats,
    reconcile::Termination,
};
use crate::identity::PodIdentity;

/// Why a pod is evicted, with the message for its status.
pub enum Eviction {
    /// The node is short of memory or disk space.
    NodePressure(String),
    /// The pod has exceeded a limit of its own.
    OverLimit(String),
    /// The pod is outside the tenant profile.
    Forbidden(String),
}

/// All updates since the worker last took them. Only the latest of each kind is kept.
#[derive(Default)]
pub struct Updates {
    pub pod: Option<PodView>,
    /// The pod is no longer in the API.
    pub is_gone: bool,
    /// The time of a runtime event, by the runtime's clock; 0 if unknown.
    pub dirty_at: Option<i64>,
    /// Probe results: container id, probe kind, and whether it succeeded.
    pub probes: Vec<(String, ProbeKind, bool)>,
    pub refresh_volumes: bool,
    /// Whether failed actions should be tried again now.
    pub retry: bool,
    /// Why the pod is evicted.
    pub eviction: Option<Eviction>,
    pub shutdown: Option<ShutdownRequest>,
}

/// A request to stop the pod because its node shuts down. The worker drops it when the pod has stopped.
pub struct ShutdownRequest {
    /// The limit on the pod's grace period.
    pub max_grace_seconds: i64,
    _stopped: oneshot::Sender<Infallible>,
}

/// The last known state of a pod, for the node API.
#[derive(Clone)]
pub struct Report {
    pub pod: PodView,
    pub status: Arc<PodStatus>,
    pub observed: Arc<ObservedPod>,
}

/// A pod and its reported status as JSON, which takes a fifth of the memory of the decoded objects.
#[derive(Clone)]
pub struct Packed {
    identity: PodIdentity,
    pod: Arc<[u8]>,
    status: Option<Arc<[u8]>>,
}

impl Packed {
    pub fn new(pod: &PodView, status: Option<&PodStatus>) -> Result<Self, serde_json::Error> {
        Ok(Self {
            identity: pod.identity.clone(),
            pod: serde_json::to_vec(&**pod.pod())?.into(),
            status: status.map(serde_json::to_vec).transpose()?.map(Into::into),
        })
    }

    pub fn open(&self) -> (PodView, Option<Arc<PodStatus>>) {
        let mut pod = json::from_slice(&self.pod).expect("it was written here");
        pod::compact(&mut pod);
        let status = self.status.as_ref().map(|text| json::from_slice(text).expect("it was written here"));
        (PodView::new(Arc::new(pod)).expect("it had a spec"), status.map(Arc::new))
    }
}

/// The last report: in full, or packed while the pod is idle.
enum Stored {
    Open(Arc<Report>),
    Packed { packed: Packed, observed: Arc<ObservedPod> },
}

#[derive(Default)]
pub struct Inbox {
    /// The lock is held only briefly.
    state: Mutex<InboxState>,
    wake: Notify,
    interrupt: Notify,
    report: RwLock<Option<Stored>>,
    /// The lock is held only briefly.
    probe_stats: Mutex<Vec<Arc<ProbeStats>>>,
    /// Whether the pod has a volume whose content or size can change.
    has_changing_volumes: bool,
}

#[derive(Default)]
struct InboxState {
    updates: Updates,
    is_woken: bool,
    /// Whether one of the updates interrupts the worker's current action.
    is_interrupting: bool,
    /// The grace period of the termination in progress, if any. A shorter one interrupts it.
    grace_seconds: Option<i64>,
    is_tenant: bool,
    uses_linux_permission: bool,
}

impl InboxState {
    /// Whether a forced termination would start one, or shorten the one in progress.
    fn can_be_forced(&self) -> bool {
        self.grace_seconds.is_none_or(|running| Termination::FORCED_GRACE_SECONDS < running)
    }
}

impl Inbox {
    pub fn new(has_changing_volumes: bool) -> Self {
        Self { has_changing_volumes, ..Self::default() }
    }

    pub fn push_pod(&self, pod: PodView) {
        let interrupts = pod.is_being_deleted();
        let grace_seconds = pod.grace_seconds();
        self.notify(|state| {
            state.updates.pod = Some(pod);
            interrupts && state.grace_seconds.is_none_or(|running| grace_seconds < running)
        });
    }

    pub fn push_gone(&self) {
        self.notify(|state| {
            state.updates.is_gone = true;
            state.grace_seconds.is_none() || state.is_tenant && state.can_be_forced()
        });
    }

    pub fn push_dirty(&self, at: i64) {
        self.notify(|state| {
            let earlier = state.updates.dirty_at;
            // Zero is an unknown time, and counts as newer than any other.
            state.updates.dirty_at =
                Some(earlier.map_or(at, |earlier| if earlier == 0 || at == 0 { 0 } else { at.max(earlier) }));
            false
        });
    }

    pub fn push_probe(&self, container_id: &str, kind: ProbeKind, success: bool) {
        self.notify(|state| {
            state.updates.probes.push((container_id.into(), kind, success));
            false
        });
    }

    /// The statistics of a probe. They last as long as the pod, so that a scrape sees the failures before a restart.
    pub fn stats_of_probe(&self, container: &str, kind: ProbeKind) -> Arc<ProbeStats> {
        let mut all = self.probe_stats.lock();
        let known = all.iter().find(|stats| stats.container == container && stats.kind == kind).cloned();
        known.unwrap_or_else(|| {
            let stats = Arc::new(ProbeStats::new(container, kind));
            all.push(stats.clone());
            stats
        })
    }

    pub fn probe_stats(&self) -> Vec<Arc<ProbeStats>> {
        self.probe_stats.lock().clone()
    }

    /// Makes the worker refresh the pod's volumes. An idle pod, which would have to be unpacked, is left alone unless
    /// `includes_idle` is set and it has something to refresh.
    pub fn push_refresh(&self, includes_idle: bool) {
        let is_needed_when_idle = includes_idle && self.has_changing_volumes;
        if !is_needed_when_idle && self.observed().is_some_and(|(_, observed)| observed.is_idle()) {
            return;
        }
        self.notify(|state| {
            state.updates.refresh_volumes = true;
            false
        });
    }

    pub fn push_retry(&self) {
        self.notify(|state| {
            state.updates.retry = true;
            false
        });
    }

    /// Terminates the pod as failed, for this reason.
    pub fn push_eviction(&self, why: Eviction) {
        self.notify(|state| {
            state.updates.eviction = Some(why);
            state.can_be_forced()
        });
    }

    /// Stops the pod for the node's shutdown. The receiver is closed when it has stopped, and its status is written.
    pub fn push_shutdown(&self, max_grace_seconds: i64) -> oneshot::Receiver<Infallible> {
        let (sender, stopped) = oneshot::channel();
        self.notify(|state| {
            state.updates.shutdown = Some(ShutdownRequest { max_grace_seconds, _stopped: sender });
            state.grace_seconds.is_none_or(|running| max_grace_seconds < running)
        });
        stopped
    }

    /// Makes the worker run another step.
    pub fn nudge(&self) {
        self.notify(|_| false);
    }

    fn notify(&self, change: impl FnOnce(&mut InboxState) -> bool) {
        let mut state = self.state.lock();
        let interrupts = change(&mut state);
        state.is_woken = true;
        state.is_interrupting |= interrupts;
        drop(state);
        self.wake.notify_one();
        if interrupts {
            self.interrupt.notify_one();
        }
    }

    pub fn take(&self) -> Updates {
        let mut state = self.state.lock();
        (state.is_woken, state.is_interrupting) = (false, false);
        std::mem::take(&mut state.updates)
    }

    /// Records that the pod is a tenant's. This outlasts a worker that fails.
    pub fn mark_as_tenant(&self) {
        self.state.lock().is_tenant = true;
    }

    pub fn is_tenant(&self) -> bool {
        self.state.lock().is_tenant
    }

    /// Records that the pod is a tenant's, and has a Linux container.
    pub fn mark_linux_permission_used(&self) {
        self.state.lock().uses_linux_permission = true;
    }

    pub fn uses_linux_permission(&self) -> bool {
        self.state.lock().uses_linux_permission
    }

    pub fn set_grace(&self, grace_seconds: Option<i64>) {
        self.state.lock().grace_seconds = grace_seconds;
    }

    /// Waits for an update, at most for `delay`. Returns whether there is one.
    pub async fn wait(&self, delay: Option<SignedDuration>) -> bool {
        let limit = delay.map(|delay| std::time::Duration::try_from(delay).unwrap_or_default());
        let news = async {
            while !self.state.lock().is_woken {
                self.wake.notified().await;
            }
        };
        match limit {
            None => {
                news.await;
                true
            }
            Some(limit) => tokio::time::timeout(limit, news).await.is_ok(),
        }
    }

    /// Returns when the worker should cancel its current action: the pod must terminate, or terminate sooner.
    pub async fn interrupted(&self) {
        while !self.state.lock().is_interrupting {
            self.interrupt.notified().await;
        }
    }

    pub fn set_report(&self, report: Report) {
        *self.report.write() = Some(Stored::Open(Arc::new(report)));
    }

    /// Replaces the last report with its packed (JSON) form.
    pub fn pack_report(&self, packed: &Packed) {
        let mut report = self.report.write();
        if let Some(Stored::Open(open)) = &*report
            && packed.status.is_some()
        {
            let observed = open.observed.clone();
            *report = Some(Stored::Packed { packed: packed.clone(), observed });
        }
    }

    pub fn report(&self) -> Option<Arc<Report>> {
        match self.report.read().as_ref()? {
            Stored::Open(report) => Some(report.clone()),
            Stored::Packed { packed, observed } => {
                let (pod, status) = packed.open();
                Some(Arc::new(Report { pod, status: status.unwrap_or_default(), observed: observed.clone() }))
            }
        }
    }

    #[cfg(test)]
    pub fn is_packed(&self) -> bool {
        matches!(*self.report.read(), Some(Stored::Packed { .. }))
    }

    /// The last state of the pod in the runtime. Unlike [`report`](Self::report), this unpacks nothing.
    pub fn observed(&self) -> Option<(PodIdentity, Arc<ObservedPod>)> {
        match self.report.read().as_ref()? {
            Stored::Open(report) => Some((report.pod.identity.clone(), report.observed.clone())),
            Stored::Packed { packed, observed } => Some((packed.identity.clone(), observed.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_cri::v1 as cri;
    use k8s_openapi::api::core::v1::Pod;
    use naru_protocol::IDLE;
    use serde_json::json;

    use super::*;
    use crate::pod::ContainerRecord;

    fn deleted(grace_seconds: i64) -> PodView {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": { "deletionTimestamp": "2026-11-21T10:00:00Z", "deletionGracePeriodSeconds": grace_seconds },
            "spec": { "containers": [] }
        }))
        .unwrap();
        PodView::new(Arc::new(pod)).unwrap()
    }

    async fn is_interrupted(inbox: &Inbox) -> bool {
        tokio::time::timeout(Duration::from_millis(20), inbox.interrupted()).await.is_ok()
    }

    #[tokio::test]
    async fn only_new_updates_interrupt_a_pod_worker() {
        let inbox = Inbox::default();
        inbox.push_dirty(1);
        assert!(!is_interrupted(&inbox).await);
        inbox.push_pod(deleted(30));
        assert!(is_interrupted(&inbox).await);
        inbox.push_pod(deleted(30));
        drop(inbox.take());
        assert!(!is_interrupted(&inbox).await);
        inbox.set_grace(Some(30));
        inbox.push_pod(deleted(30));
        assert!(!is_interrupted(&inbox).await);
        inbox.push_pod(deleted(5));
        assert!(is_interrupted(&inbox).await);
    }

    #[test]
    fn an_idle_pod_is_refreshed_only_for_its_volumes() {
        let is_refreshed = |reason: &str, has_changing_volumes, includes_idle| {
            let state = cri::ContainerState::ContainerRunning as i32;
            let status = cri::ContainerStatus { state, reason: reason.into(), ..Default::default() };
            let observed = ObservedPod::new(Vec::new(), vec![ContainerRecord::from_status(&status, "")], 0);
            let inbox = Inbox::new(has_changing_volumes);
            inbox.set_report(Report {
                pod: deleted(30),
                status: Arc::default(),
                observed: Arc::new(observed),
            });
            inbox.push_refresh(includes_idle);
            inbox.take().refresh_volumes
        };
        assert!(is_refreshed("", false, false));
        assert!(is_refreshed(IDLE, true, true));
        assert!(!is_refreshed(IDLE, true, false));
        assert!(!is_refreshed(IDLE, false, true));
    }

    #[tokio::test]
    async fn a_pod_worker_waits_for_an_update_or_the_timeout() {
        let inbox = Inbox::default();
        inbox.nudge();
        inbox.wait(None).await;
        drop(inbox.take());
        inbox.wait(Some(SignedDuration::from_millis(5))).await;
        assert!(tokio::time::timeout(Duration::from_millis(20), inbox.wait(None)).await.is_err());
    }
}
