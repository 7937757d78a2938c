//! Reports scheduling results to users: as events, and in the pods' condition `PodScheduled`.
//!
//! One task writes all reports, a limited number at a time. If too many are waiting, events about successes are
//! dropped. If a scheduling failure repeats, the count of its event is increased, at most every ten seconds.

use std::{collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use naru_model::{condition, pod::DEFAULT_SCHEDULER};
use serde_json::json;
use tokio::{sync::mpsc, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;

use super::{Cluster, Footprint, PodInfo};

const QUEUE: usize = 8_192;
const AT_ONCE: usize = 32;
const COUNT_EVERY: Duration = Duration::from_secs(10);

/// A scheduling result to report.
#[derive(Debug)]
pub enum Report {
    Scheduled { pod: Arc<PodInfo>, node: Arc<str> },
    Unschedulable { pod: Arc<PodInfo>, message: String, nominated: Option<Arc<str>> },
    Preempted { victim: Arc<Footprint>, message: String },
    BindFailed { pod: Arc<PodInfo>, message: String },
}

/// A handle for sending reports.
#[derive(Clone)]
pub struct Reporter {
    sender: mpsc::Sender<Report>,
}

impl Reporter {
    /// Starts the task. It stops when all handles are dropped and all reports are written.
    pub fn spawn<C: Cluster>(cluster: Arc<C>) -> (Self, AbortOnDropHandle<()>) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        (Self { sender }, AbortOnDropHandle::new(tokio::spawn(write_all(cluster, receiver))))
    }

    /// Queues a report without waiting. If the queue is too full, the report is dropped.
    pub fn send(&self, report: Report) {
        let reserves_capacity =
            matches!(report, Report::Scheduled { .. }) && self.sender.capacity() < QUEUE / 4;
        if reserves_capacity || self.sender.try_send(report).is_err() {
            tracing::debug!("too many reports wait; one was dropped");
        }
    }
}

/// An event that was written and whose count may be increased.
#[derive(Clone)]
struct WrittenEvent {
    event: String,
    message: String,
    count: i32,
    written: Timestamp,
}

async fn write_all<C: Cluster>(cluster: Arc<C>, mut reports: mpsc::Receiver<Report>) {
    let mut writes = JoinSet::new();
    // Events by uid of the refused pod. If there are too many, all are forgotten, which leads to a few new
    // events.
    let mut events: HashMap<String, WrittenEvent> = HashMap::new();
    while let Some(report) = reports.recv().await {
        while writes.len() >= AT_ONCE {
            writes.join_next().await;
        }
        let now = Timestamp::now();
        if events.len() > QUEUE {
            events.clear();
        }
        writes.spawn(write(cluster.clone(), plan(report, &mut events, now)));
    }
    while writes.join_next().await.is_some() {}
}

/// The writes for one report.
#[derive(Debug, Default)]
struct Writes {
    event: Option<Box<Event>>,
    /// The event's namespace, its name and its new count.
    counted: Option<(String, String, i32)>,
    condition: Option<(Arc<PodInfo>, String)>,
    /// The node that is written with the condition.
    nominated: Option<Arc<str>>,
    now: Option<Timestamp>,
}

fn plan(report: Report, events: &mut HashMap<String, WrittenEvent>, now: Timestamp) -> Writes {
    let mut writes = Writes { now: Some(now), ..Writes::default() };
    match report {
        Report::Scheduled { pod, node } => {
            events.remove(pod.uid());
            let message = format!("Successfully assigned {}/{} to {node}", pod.namespace(), pod.name());
            writes.event = Some(Box::new(event(&pod, "Normal", "Scheduled", message, now)));
        }
        Report::BindFailed { pod, message } => refused(&pod, message, events, now, &mut writes),
        Report::Preempted { victim, message } => {
            writes.event = Some(Box::new(event(&victim, "Normal", "Preempted", message, now)));
        }
        Report::Unschedulable { pod, message, nominated } => {
            if !has_condition_message(&pod, &message) || pod.nominated_node() != nominated.as_deref() {
                (writes.condition, writes.nominated) = (Some((pod.clone(), message.clone())), nominated);
            }
            refused(&pod, message, events, now, &mut writes);
        }
    }
    writes
}

fn refused(
    pod: &PodInfo,
    message: String,
    events: &mut HashMap<String, WrittenEvent>,
    now: Timestamp,
    writes: &mut Writes,
) {
    match events.get_mut(pod.uid()).filter(|last| last.message == message) {
        Some(last) => {
            last.count += 1;
            if now.duration_since(last.written).unsigned_abs() >= COUNT_EVERY {
                last.written = now;
                writes.counted = Some((pod.namespace().into(), last.event.clone(), last.count));
            }
        }
        None => {
            let event = event(pod, "Warning", "FailedScheduling", message.clone(), now);
            let name = event.metadata.name.clone().unwrap_or_default();
            events.insert(pod.uid().into(), WrittenEvent { event: name, message, count: 1, written: now });
            writes.event = Some(Box::new(event));
        }
    }
}

/// Whether the pod's condition already has this message.
fn has_condition_message(pod: &PodInfo, message: &str) -> bool {
    let conditions = pod.pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    condition::find(conditions, "PodScheduled").is_some_and(|found| {
        found.status == "False"
            && found.reason.as_deref() == Some("Unschedulable")
            && found.message.as_deref() == Some(message)
    })
}

async fn write<C: Cluster>(cluster: Arc<C>, writes: Writes) {
    let now = writes.now.unwrap_or_default();
    let mut results = Vec::new();
    if let Some((pod, message)) = writes.condition {
        let patch = json!({"status": {"nominatedNodeName": writes.nominated.as_deref(), "conditions": [{
            "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message,
            "lastProbeTime": null, "lastTransitionTime": transition(&pod, now), "observedGeneration": pod.pod.metadata.generation,
        }]}});
        results.push(cluster.patch_pod_status(&pod, patch).await);
    }
    if let Some(event) = writes.event {
        results.push(cluster.create_event(&event).await);
    }
    if let Some((namespace, event, count)) = writes.counted {
        let patch = json!({"count": count, "lastTimestamp": Time(now)});
        results.push(cluster.patch_event(&namespace, &event, patch).await);
    }
    for error in results.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "a report could not be written");
    }
}

/// The transition time of the condition. It stays the same if the condition was already False.
fn transition(pod: &PodInfo, now: Timestamp) -> Time {
    let conditions = pod.pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    let stands = condition::find(conditions, "PodScheduled").filter(|found| found.status == "False");
    stands.and_then(|found| found.last_transition_time.clone()).unwrap_or(Time(now))
}

fn event(pod: &Footprint, kind: &str, reason: &str, message: String, now: Timestamp) -> Event {
    let name = format!("{}.{:x}", pod.name(), now.as_nanosecond());
    Event {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: Some(pod.namespace().into()),
            ..ObjectMeta::default()
        },
        involved_object: ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            name: Some(pod.name().into()),
            namespace: Some(pod.namespace().into()),
            uid: Some(pod.uid().into()),
            resource_version: None,
            field_path: None,
        },
        type_: Some(kind.into()),
        reason: Some(reason.into()),
        message: Some(message),
        source: Some(EventSource { component: Some(DEFAULT_SCHEDULER.into()), host: None }),
        reporting_component: Some(DEFAULT_SCHEDULER.into()),
        count: Some(1),
        first_timestamp: Some(Time(now)),
        last_timestamp: Some(Time(now)),
        ..Event::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod() -> Arc<PodInfo> {
        let value = json!({"metadata": {"name": "web", "namespace": "d", "uid": "1"}, "spec": {"containers": []},
            "status": {"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "known"}]}});
        Arc::new(PodInfo::new(Arc::new(serde_json::from_value(value).expect("a pod"))))
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    fn refuse(
        events: &mut HashMap<String, WrittenEvent>,
        message: &str,
        second: i64,
    ) -> (Option<String>, Option<i32>, bool) {
        let writes = plan(
            Report::Unschedulable { pod: pod(), message: message.into(), nominated: None },
            events,
            at(second),
        );
        let message = writes.event.and_then(|event| event.message);
        (message, writes.counted.map(|(.., count)| count), writes.condition.is_some())
    }

    #[test]
    fn a_repeated_scheduling_failure_only_increases_the_event_count() {
        let mut events = HashMap::new();
        assert_eq!(refuse(&mut events, "full", 0), (Some("full".into()), None, true));
        assert_eq!(refuse(&mut events, "full", 5), (None, None, true));
        assert_eq!(refuse(&mut events, "full", 10), (None, Some(3), true));
        assert_eq!(refuse(&mut events, "full", 15), (None, None, true));
        assert_eq!(refuse(&mut events, "tainted", 16), (Some("tainted".into()), None, true));
    }

    #[test]
    fn an_unchanged_pod_scheduled_condition_is_not_written_again() {
        let mut events = HashMap::new();
        assert_eq!(refuse(&mut events, "known", 0), (Some("known".into()), None, false));
    }

    #[test]
    fn the_scheduled_event_is_worded_as_in_kubernetes() {
        let writes = plan(Report::Scheduled { pod: pod(), node: "n1".into() }, &mut HashMap::new(), at(1));
        let event = writes.event.expect("an event");
        assert_eq!(event.message.as_deref(), Some("Successfully assigned d/web to n1"));
        assert_eq!((event.type_.as_deref(), event.reason.as_deref()), (Some("Normal"), Some("Scheduled")));
        assert_eq!(event.metadata.name.as_deref(), Some("web.3b9aca00"));
    }
}
