//! Writes `CoreEvent` objects about the controllers' actions, and limits their number.
//!
//! Events are written shortly after the action that they report. Other controllers react to that action at once, and
//! their writes would otherwise queue for the disk behind an event, which is not urgent.
//!
//! A repeated event only increases the count of the first one. Many similar ones are combined into one. Each
//! object has a budget of events that refills slowly. If the queue is full, events are dropped.

use std::{borrow::Cow, collections::HashMap, sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{Event as CoreEvent, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use naru_apimachinery::ApiClient;
use naru_model::{ApiError, Patch};
use naru_tasks::Supervisor;
use serde_json::json;
use tokio::{
    sync::{Mutex, mpsc},
    time::Instant,
};

use super::Event;
use crate::common::derived_name;

const QUEUE: usize = 1024;
/// The minimum delay before an event is written. In this time, a pod can be created, scheduled and started.
const DELAY: Duration = Duration::from_millis(30);
/// The number of distinct messages with the same reason and object after which events are aggregated.
const SIMILAR: usize = 10;
const SIMILAR_FOR: Duration = Duration::from_mins(10);
/// Burst size of the event rate limit per object and source. After the burst, one event is allowed every five minutes.
const BURST: f64 = 25.0;
const REFILL_PER_SECOND: f64 = 1.0 / 300.0;
/// Maximum number of cached entries; beyond it, the older half is evicted.
const REMEMBERED: usize = 4096;

/// An event as a controller reports it.
struct EventRequest {
    about: ObjectReference,
    type_: &'static str,
    reason: Cow<'static, str>,
    message: String,
    at: Timestamp,
    /// The earliest time at which the event may be written.
    due: Instant,
}

/// Queues events, which are written in the background.
#[derive(Clone)]
pub struct Recorder {
    /// Boxed, because the empty channel of each controller has space for 32 items.
    queue: mpsc::Sender<Box<EventRequest>>,
}

impl Recorder {
    /// Creates a recorder. Its writer task runs under `supervisor`.
    pub fn new(client: ApiClient, component: &'static str, supervisor: &Supervisor) -> Self {
        let (queue, requests) = mpsc::channel(QUEUE);
        let requests = Arc::new(Mutex::new(requests));
        supervisor.keep_endless(format!("events of {component}"), move || {
            let (client, requests) = (client.clone(), requests.clone());
            async move { write_all(&client, component, &mut *requests.lock().await).await }
        });
        Self { queue }
    }

    pub fn record(&self, about: &ObjectReference, event: &Event, message: &str) {
        let request = EventRequest {
            about: about.clone(),
            type_: event.type_,
            reason: event.reason.clone(),
            message: message.into(),
            at: Timestamp::now(),
            due: Instant::now() + DELAY,
        };
        if self.queue.try_send(Box::new(request)).is_err() {
            tracing::debug!(
                reason = &*event.reason,
                message,
                "too many events are waiting; this one is dropped"
            );
        }
    }
}

/// An event to write, after aggregation and deduplication.
#[derive(Debug, PartialEq)]
struct EventWrite {
    message: String,
    memory: String,
    /// The name of an existing event with the same content, and its count.
    repeats: Option<(String, i32)>,
}

#[derive(Default)]
struct Correlator {
    /// The name and count of each written event, by deduplication key.
    written: HashMap<String, (String, i32)>,
    similar: HashMap<String, (Vec<String>, Instant)>,
    budgets: HashMap<String, (f64, Instant)>,
}

impl Correlator {
    fn correlate(&mut self, request: &EventRequest, now: Instant) -> Option<EventWrite> {
        self.forget();
        let object = format!(
            "{}/{}",
            request.about.uid.as_deref().unwrap_or_default(),
            request.about.name.as_deref()?
        );
        let group = format!("{object}/{}/{}", request.type_, request.reason);
        let is_folded = self.is_folded(group.clone(), &request.message, now);
        if !self.has_budget(object, now) {
            return None;
        }
        // Combined events increase the count of a single event, which has the latest message.
        let (message, memory) = if is_folded {
            (format!("(combined from similar events): {}", request.message), group)
        } else {
            (request.message.clone(), format!("{group}/{}", request.message))
        };
        let repeats = self.written.get(&memory).cloned();
        Some(EventWrite { message, memory, repeats })
    }

    /// Whether this event is aggregated, because its group has too many distinct messages.
    fn is_folded(&mut self, group: String, message: &str, now: Instant) -> bool {
        let (messages, since) = self.similar.entry(group).or_insert_with(|| (Vec::new(), now));
        if now.duration_since(*since) > SIMILAR_FOR {
            messages.clear();
        }
        *since = now;
        if messages.iter().any(|known| known == message) {
            return false;
        }
        if messages.len() >= SIMILAR {
            return true;
        }
        messages.push(message.into());
        false
    }

    fn has_budget(&mut self, object: String, now: Instant) -> bool {
        let (tokens, since) = self.budgets.entry(object).or_insert((BURST, now));
        *tokens = (*tokens + now.duration_since(*since).as_secs_f64() * REFILL_PER_SECOND).min(BURST);
        *since = now;
        if *tokens < 1.0 {
            return false;
        }
        *tokens -= 1.0;
        true
    }

    fn forget(&mut self) {
        if self.written.len() > REMEMBERED {
            self.written.clear();
        }
        if self.similar.len() > REMEMBERED {
            self.similar.clear();
        }
        if self.budgets.len() > REMEMBERED {
            self.budgets.clear();
        }
    }
}

async fn write_all(client: &ApiClient, component: &str, queue: &mut mpsc::Receiver<Box<EventRequest>>) {
    let mut correlator = Correlator::default();
    while let Some(request) = queue.recv().await {
        // Events that have waited in the queue need no timer.
        if request.due > Instant::now() {
            tokio::time::sleep_until(request.due).await;
        }
        if let Some(event_write) = correlator.correlate(&request, Instant::now()) {
            write(client, component, &request, event_write, &mut correlator).await;
        }
    }
    // All senders were dropped, so no more events can come.
    std::future::pending::<()>().await;
}

async fn write(
    client: &ApiClient,
    component: &str,
    request: &EventRequest,
    event_write: EventWrite,
    correlator: &mut Correlator,
) {
    let namespace = request.about.namespace.clone().filter(|namespace| !namespace.is_empty());
    let namespace = namespace.unwrap_or_else(|| "default".into());
    let at = Time(request.at);
    if let Some((name, count)) = &event_write.repeats {
        let patch = json!({"count": count + 1, "lastTimestamp": at, "message": event_write.message});
        match client.patch::<CoreEvent>(&namespace, name, "", Patch::Merge(patch)).await {
            Ok(_) => {
                correlator.written.insert(event_write.memory, (name.clone(), count + 1));
                return;
            }
            Err(ApiError::NotFound { .. }) => (), // The event has expired, so write a new one.
            Err(error) => return tracing::debug!(%error, "an event could not be counted up"),
        }
    }
    let event = event(component, request, &event_write.message, &namespace, at);
    let name = event.metadata.name.clone().unwrap_or_default();
    match client.create(&event).await {
        Ok(_) => drop(correlator.written.insert(event_write.memory, (name, 1))),
        Err(error) => tracing::debug!(%error, reason = &*request.reason, "an event could not be written"),
    }
}

fn event(component: &str, request: &EventRequest, message: &str, namespace: &str, at: Time) -> CoreEvent {
    let about = request.about.name.as_deref().unwrap_or_default();
    // The name as client-go forms it: practically unique, and sorted by time for each object.
    let name = derived_name(about, &format!(".{:x}", at.0.as_nanosecond()));
    CoreEvent {
        metadata: ObjectMeta { name: Some(name), namespace: Some(namespace.into()), ..Default::default() },
        involved_object: request.about.clone(),
        reason: Some(request.reason.to_string()),
        message: Some(message.chars().take(1024).collect()),
        type_: Some(request.type_.into()),
        source: Some(EventSource { component: Some(component.into()), host: None }),
        reporting_component: Some(component.into()),
        first_timestamp: Some(at.clone()),
        last_timestamp: Some(at),
        count: Some(1),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Namespace;
    use naru_store::Scope;

    use super::*;

    fn request(message: &str) -> EventRequest {
        EventRequest {
            about: ObjectReference { name: Some("web".into()), uid: Some("1".into()), ..Default::default() },
            type_: "Normal",
            reason: "SuccessfulCreate".into(),
            message: message.into(),
            at: Timestamp::now(),
            due: Instant::now(),
        }
    }

    #[tokio::test]
    async fn an_event_gives_way_to_writes_that_follow_from_it() {
        let client = naru_testing::client();
        let metadata = ObjectMeta { name: Some("default".into()), ..Default::default() };
        client.create(&Namespace { metadata, ..Default::default() }).await.unwrap();
        let recorder = Recorder::new(client.clone(), "tester", &Supervisor::default());
        let began = Instant::now();
        recorder.record(&request("").about, &Event::normal("Tested", ""), "a test");
        while client.store().snapshot().count(&Scope::all("events")) == 0 {
            assert!(began.elapsed() < Duration::from_secs(20), "no event comes");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(began.elapsed() >= DELAY);
    }

    #[tokio::test]
    async fn a_repeated_event_increases_its_count() {
        let (mut correlator, now) = (Correlator::default(), Instant::now());
        let event_write = correlator.correlate(&request("Created pod: a"), now).unwrap();
        assert_eq!(event_write.repeats, None);
        correlator.written.insert(event_write.memory, ("web.1".into(), 1));
        let event_write = correlator.correlate(&request("Created pod: a"), now).unwrap();
        assert_eq!(event_write.repeats, Some(("web.1".into(), 1)));
    }

    #[tokio::test]
    async fn eleven_similar_events_are_combined() {
        let (mut correlator, now) = (Correlator::default(), Instant::now());
        for number in 0..SIMILAR {
            let text = format!("Created pod: {number}");
            assert_eq!(correlator.correlate(&request(&text), now).unwrap().message, text);
        }
        let event_write = correlator.correlate(&request("Created pod: x"), now).unwrap();
        assert_eq!(event_write.message, "(combined from similar events): Created pod: x");
        assert_eq!(event_write.repeats, None);
        correlator.written.insert(event_write.memory, ("web.10".into(), 1));

        // Further messages increase the count of the combined event and replace its text.
        let event_write = correlator.correlate(&request("Created pod: y"), now).unwrap();
        assert_eq!(event_write.message, "(combined from similar events): Created pod: y");
        assert_eq!(event_write.repeats, Some(("web.10".into(), 1)));
        // A message that already has its own event keeps it.
        let event_write = correlator.correlate(&request("Created pod: 3"), now).unwrap();
        assert_eq!((event_write.message.as_str(), event_write.repeats), ("Created pod: 3", None));
    }

    #[tokio::test]
    async fn events_about_one_object_are_limited_to_a_burst_of_25() {
        let (mut correlator, now) = (Correlator::default(), Instant::now());
        let heard =
            (0..1000).filter_map(|number| correlator.correlate(&request(&number.to_string()), now)).count();
        assert_eq!(heard, 25);
        assert!(correlator.correlate(&request("later"), now + Duration::from_secs(301)).is_some());
    }
}
