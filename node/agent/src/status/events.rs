//! Events, written in the background. Callers never wait, and events are dropped when the queue is full.
//!
//! Normal events are written a moment later. The status of a pod that has just started comes first, as its Services wait for it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use naru_tasks::Supervisor;
use serde_json::json;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use super::event_correlator::{Correlator, Decision, EventKey};
use crate::{
    cluster::{Cluster, ClusterError},
    identity::PodIdentity,
    pod::{Role, event_path},
};

const COMPONENT: &str = "kubelet";
const QUEUE: usize = 1000;
/// The minimum delay before a `Normal` event is written.
const DELAY: Duration = Duration::from_millis(30);
/// The kubelet's event rate limit: 50 per second, with a burst of 100.
const PER_SECOND: f64 = 50.0;
const BURST: f64 = 100.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Normal,
    Warning,
}

impl EventKind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

struct Draft {
    object: ObjectReference,
    kind: EventKind,
    reason: String,
    message: String,
    at: Timestamp,
    recorded: Instant,
}

/// The event recorder. Clones share one writer task.
#[derive(Clone)]
pub struct Events {
    normal: mpsc::Sender<Draft>,
    /// Warnings are written first, and have their own queue so that other events cannot crowd them out.
    warnings: mpsc::Sender<Draft>,
}

impl Events {
    /// Starts the task that writes events, supervised by `supervisor`.
    pub fn start(cluster: Arc<dyn Cluster>, node_name: &str, supervisor: &Supervisor) -> Self {
        let (normal, normal_queue) = mpsc::channel(QUEUE);
        let (warnings, warning_queue) = mpsc::channel(QUEUE);
        let (queues, node_name) = (Arc::new(Mutex::new((normal_queue, warning_queue))), node_name.to_owned());
        supervisor.keep("events", move |shutdown| {
            let (cluster, node_name) = (cluster.clone(), node_name.clone());
            let (writer, queues) =
                (Writer { cluster, node_name, correlator: Correlator::default() }, queues.clone());
            async move {
                let (normal, warnings) = &mut *queues.lock().await;
                writer.run(normal, warnings, shutdown).await;
            }
        });
        Self { normal, warnings }
    }

    pub fn pod(
        &self,
        pod: &PodIdentity,
        kind: EventKind,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) {
        self.record(pod.reference(), kind, reason.into(), message.into());
    }

    pub fn container(
        &self,
        pod: &PodIdentity,
        (name, role): (&str, Role),
        kind: EventKind,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) {
        let object = ObjectReference { field_path: Some(event_path(name, role)), ..pod.reference() };
        self.record(object, kind, reason.into(), message.into());
    }

    pub fn node(
        &self,
        node_name: &str,
        kind: EventKind,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) {
        let object = ObjectReference {
            kind: Some("Node".into()),
            name: Some(node_name.into()),
            uid: Some(node_name.into()),
            ..Default::default()
        };
        self.record(object, kind, reason.into(), message.into());
    }

    pub fn object(
        &self,
        object: ObjectReference,
        kind: EventKind,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) {
        self.record(object, kind, reason.into(), message.into());
    }

    fn record(&self, object: ObjectReference, kind: EventKind, reason: String, message: String) {
        let (at, recorded) = (Timestamp::now(), Instant::now());
        let draft = Draft { object, kind, reason, message, at, recorded };
        let queue = if kind == EventKind::Warning { &self.warnings } else { &self.normal };
        if queue.try_send(draft).is_err() {
            tracing::debug!("an event is dropped: too many are waiting");
        }
    }
}

struct Writer {
    cluster: Arc<dyn Cluster>,
    node_name: String,
    correlator: Correlator,
}

impl Writer {
    async fn run(
        mut self,
        normal: &mut mpsc::Receiver<Draft>,
        warnings: &mut mpsc::Receiver<Draft>,
        shutdown: CancellationToken,
    ) {
        let mut limiter = Limiter { tokens: BURST, since: Instant::now() };
        loop {
            let draft = tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                Some(draft) = warnings.recv() => draft,
                Some(draft) = normal.recv() => draft,
                // All senders have been dropped.
                else => return shutdown.cancelled().await,
            };
            let key = EventKey {
                object: draft.object.uid.clone().unwrap_or_default(),
                field: draft.object.field_path.clone().unwrap_or_default(),
                kind: draft.kind.as_str(),
                reason: draft.reason.clone(),
                message: draft.message.clone(),
            };
            let decision = self.correlator.decide(&key, draft.at);
            if decision == Decision::Drop {
                continue;
            }
            let turn = async {
                let delay = if draft.kind == EventKind::Normal { DELAY } else { Duration::ZERO };
                let left = delay.saturating_sub(draft.recorded.elapsed());
                if !left.is_zero() {
                    tokio::time::sleep(left).await;
                }
                limiter.wait().await;
            };
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = turn => (),
            }
            self.write(draft, &key, decision).await;
        }
    }

    async fn write(&mut self, draft: Draft, key: &EventKey, decision: Decision) {
        let namespace = draft.object.namespace.clone().unwrap_or_else(|| "default".into());
        let result = match decision {
            Decision::Drop => return,
            Decision::Repeat { name, count, message } => {
                let patch = json!({ "count": count, "lastTimestamp": Time(draft.at), "message": message });
                match self.cluster.patch_event(&namespace, &name, &patch).await {
                    // The event has expired, so create it again.
                    Err(ClusterError::NotFound(_)) => {
                        self.correlator.was_lost(&name);
                        self.create(&draft, key, namespace, message).await
                    }
                    other => other,
                }
            }
            Decision::Create { message } => self.create(&draft, key, namespace, message).await,
        };
        if let Err(error) = result {
            tracing::debug!(%error, reason = draft.reason, "event not written");
        }
    }

    async fn create(
        &mut self,
        draft: &Draft,
        key: &EventKey,
        namespace: String,
        message: String,
    ) -> Result<(), ClusterError> {
        let object_name = draft.object.name.clone().unwrap_or_default();
        let name = format!("{object_name}.{:x}", draft.at.as_nanosecond());
        let event = Event {
            metadata: ObjectMeta {
                name: Some(name.clone()),
                namespace: Some(namespace),
                ..Default::default()
            },
            involved_object: draft.object.clone(),
            reason: Some(draft.reason.clone()),
            message: Some(message),
            type_: Some(draft.kind.as_str().into()),
            source: Some(EventSource {
                component: Some(COMPONENT.into()),
                host: Some(self.node_name.clone()),
            }),
            reporting_component: Some(COMPONENT.into()),
            reporting_instance: Some(self.node_name.clone()),
            first_timestamp: Some(Time(draft.at)),
            last_timestamp: Some(Time(draft.at)),
            count: Some(1),
            ..Default::default()
        };
        self.cluster.create_event(&event).await?;
        self.correlator.was_written(key, name, draft.at);
        Ok(())
    }
}

/// A token bucket.
struct Limiter {
    tokens: f64,
    since: Instant,
}

impl Limiter {
    async fn wait(&mut self) {
        self.refill();
        if self.tokens < 1.0 {
            tokio::time::sleep(Duration::from_secs_f64((1.0 - self.tokens) / PER_SECOND)).await;
            self.refill();
        }
        self.tokens -= 1.0;
    }

    fn refill(&mut self) {
        let now = Instant::now();
        self.tokens = (self.tokens + now.duration_since(self.since).as_secs_f64() * PER_SECOND).min(BURST);
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes::FakeCluster;

    #[tokio::test]
    async fn normal_events_give_way_to_what_follows_from_them() {
        let cluster = Arc::new(FakeCluster::default());
        let events = Events::start(cluster.clone(), "amber", &Supervisor::default());
        let began = Instant::now();
        events.node("amber", EventKind::Normal, "Tested", "well");
        events.node("amber", EventKind::Warning, "Failed", "badly");
        while cluster.event_lines().len() < 2 {
            assert!(began.elapsed() < Duration::from_mins(1), "{:?}", cluster.event_lines());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(began.elapsed() >= DELAY);
        assert_eq!(cluster.event_lines(), ["Failed: badly", "Tested: well"]);
    }
}
