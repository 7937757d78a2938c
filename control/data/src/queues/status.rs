//! Writes the Queues' status, and events about failed messages.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::{
    Resource as _,
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, Time},
};
use naru_apimachinery::ApiClient;
use naru_application::queue::{DELIVERING, Queue, QueueStatus, ScheduleStatus};
use naru_data_client::{Error, UnixMillis};
use naru_model::{ApiError, Object as _};
use naru_store::Key;
use tokio::time::sleep;

use super::{
    context::Context,
    decisions::{after, one_line, timestamp},
    layout::{QueueView, ScheduleState, Spaces},
    roster::{Handle, Observation, Report, StallReason},
};
use crate::tenant::Tenant;

/// The least time between two writes of a Queue's status.
const INTERVAL: Duration = Duration::from_secs(2);
/// The least average time between two writes of any Queues.
const TIME_PER_WRITE: Duration = Duration::from_millis(20);
const CONCURRENT_WRITES: usize = 8;
/// The least time between two events about a Queue.
const EVENT_INTERVAL: Duration = Duration::from_mins(10);
/// Consecutive failures to write a status before the first event about them, and between later events.
const REJECTIONS: (u32, u32) = (3, 300);
const COMPONENT: &str = "queue-dispatcher";

/// The writes that are due for a Queue.
#[derive(Default)]
pub struct Update {
    /// The Queue with a status that differs from the stored one.
    pub queue: Option<Queue>,
    pub event: Option<Event>,
}

/// Never returns.
pub async fn publish(context: &Context, api: &ApiClient) {
    loop {
        let stale = context.roster.take_stale().await;
        let writes: Vec<_> = stale.into_iter().map(|key| write(context, api, key)).collect();
        let has_written: Vec<bool> = stream::iter(writes).buffer_unordered(CONCURRENT_WRITES).collect().await;
        let count = has_written.into_iter().filter(|has_written| *has_written).count();
        sleep(INTERVAL.max(TIME_PER_WRITE * count as u32)).await;
    }
}

/// Returns whether there was a status to write.
async fn write(context: &Context, api: &ApiClient, key: Key) -> bool {
    let Update { queue, event } = observe(context, &key);
    if let Some(event) = &event
        && let Err(error) = api.create(event).await
    {
        tracing::debug!(queue = key.as_str(), %error, "cannot write an event");
    }
    let Some(queue) = queue else { return false };
    if let Err(error) = api.update_status(&queue).await {
        tracing::debug!(queue = key.as_str(), %error, "cannot write a status; trying again");
        context.roster.mark_stale(&key);
        if let Some(event) = rejection_event(context, &key, &queue, &error) {
            tracing::warn!(queue = key.as_str(), %error, "cannot write the status of a Queue; will retry");
            drop(api.create(&event).await);
        }
    } else if let Some(handle) = context.roster.handle(&key) {
        handle.report.lock().rejected_statuses = 0;
    }
    true
}

/// Reads the rows of a Queue, and records them for the metrics.
pub fn observe(context: &Context, key: &Key) -> Update {
    let queue = context.objects.snapshot().get(key).and_then(|entry| entry.typed::<Queue>().ok());
    let (Some(handle), Some(tenant)) = (context.roster.handle(key), (context.tenants)(key.namespace()))
    else {
        return Update::default();
    };
    let Some(queue) = queue else {
        *handle.observation.lock() = None;
        return Update::default();
    };
    let now = context.rows.clock.now();
    let counted = read_rows(context, &tenant, &queue, &handle);
    let mut report = handle.report.lock();
    report.status_error.record(counted.as_ref().err(), now);
    let conditions = vec![delivering(&queue, report.clone(), now)];
    drop(report);
    // If the rows cannot be read, the last counts stay, so that the condition can still say why.
    let counted = counted.unwrap_or_else(|_| {
        context.roster.mark_stale(key);
        queue.status.clone().unwrap_or_default()
    });
    let status = QueueStatus { conditions, ..counted };
    let is_changed = queue.status.as_ref() != Some(&status);
    Update {
        event: failure_event(&queue, &handle, now),
        queue: is_changed.then(|| Queue { status: Some(status), ..Queue::clone(&queue) }),
    }
}

/// The status without its conditions.
fn read_rows(
    context: &Context,
    tenant: &Tenant,
    queue: &Queue,
    handle: &Handle,
) -> Result<QueueStatus, Error> {
    let view = QueueView::new(context.rows.local()?, &tenant.uid, &Spaces::new(queue.name()));
    let mut schedules = view.schedules()?;
    for state in schedules.values_mut() {
        state.next = state.next.filter(|_| !queue.spec.suspend);
    }
    let observation = Observation {
        backlog: view.backlog_count()?,
        failed: view.failed_count()?,
        first_due: view.waiting()?.next().transpose()?.map(|state| state.time),
        schedules,
    };
    let schedules = queue.spec.schedules.iter().filter_map(|schedule| {
        Some(schedule_status(&view, &schedule.name, observation.schedules.get(&schedule.name)?))
    });
    let status = QueueStatus {
        observed_generation: queue.metadata.generation,
        backlog: observation.backlog as i64,
        failed: observation.failed as i64,
        conditions: Vec::new(),
        schedules: schedules.collect::<Result<_, _>>()?,
    };
    *handle.observation.lock() = Some(observation);
    Ok(status)
}

fn schedule_status(view: &QueueView, name: &str, state: &ScheduleState) -> Result<ScheduleStatus, Error> {
    let last_result = match &state.last {
        None => None,
        Some(tick) => Some(match &tick.result {
            Some(Ok(())) => "Succeeded".into(),
            Some(Err(error)) => error.clone(),
            None if view.has_message(tick.id)? => "Running".into(),
            None => "Purged".into(),
        }),
    };
    Ok(ScheduleStatus {
        name: name.into(),
        last_run: state.last.as_ref().map(|tick| api_time(tick.time)),
        last_result,
        next_run: state.next.map(api_time),
    })
}

fn delivering(queue: &Queue, report: Report, now: UnixMillis) -> Condition {
    let error = report.step_error.shown.or(report.status_error.shown);
    let (status, reason, message) = match error.map(StallReason::StoreError).or(report.stall_reason) {
        Some(StallReason::StoreError(error)) => ("False", "StoreError", error.to_string()),
        _ if queue.spec.suspend => ("False", "Suspended", "spec.suspend is set".into()),
        Some(StallReason::NoReadyPod(message)) => ("False", "NoReadyPod", message),
        Some(StallReason::Unreachable(message)) => ("False", "Unreachable", message),
        None if report.is_over_quota => {
            let message = "schedules do not run, because the namespace is far over its data quota; purge failed messages";
            ("False", "QuotaExceeded", message.into())
        }
        None => ("True", "Ready", "messages are delivered when they are due".into()),
    };
    let mut stored = queue.status.iter().flat_map(|status| &status.conditions);
    let unchanged = stored.find(|condition| condition.type_ == DELIVERING && condition.status == status);
    Condition {
        type_: DELIVERING.into(),
        status: status.into(),
        reason: reason.into(),
        message,
        observed_generation: queue.metadata.generation,
        last_transition_time: unchanged
            .map_or_else(|| api_time(now), |stored| stored.last_transition_time.clone()),
    }
}

fn failure_event(queue: &Queue, handle: &Handle, now: UnixMillis) -> Option<Event> {
    let mut report = handle.report.lock();
    if report.last_event.is_some_and(|last| now < after(last, EVENT_INTERVAL)) {
        return None;
    }
    let (count, error) = report.new_failures.take()?;
    report.last_event = Some(now);
    let messages = if count == 1 {
        "A message has used up its".into()
    } else {
        format!("{count} messages have used up their")
    };
    let message = format!(
        "{messages} attempts ({error}); see `naru queue failed {} -n {}`",
        queue.name(),
        queue.namespace()
    );
    Some(warning(queue, "MessagesFailed", message, now))
}

/// Counts a failure to write the status. If that lasts, only an event can show it.
pub fn rejection_event(context: &Context, key: &Key, queue: &Queue, error: &ApiError) -> Option<Event> {
    let (handle, (first, interval)) = (context.roster.handle(key)?, REJECTIONS);
    let mut report = handle.report.lock();
    report.rejected_statuses += 1;
    let message = one_line(&format!("The status is out of date, because it cannot be written: {error}"));
    (report.rejected_statuses % interval == first)
        .then(|| warning(queue, "FailedUpdateStatus", message, context.rows.clock.now()))
}

fn warning(queue: &Queue, reason: &str, message: String, now: UnixMillis) -> Event {
    Event {
        metadata: ObjectMeta {
            name: Some(format!("{}.{now:x}", queue.uid())),
            namespace: queue.metadata.namespace.clone(),
            ..ObjectMeta::default()
        },
        involved_object: ObjectReference {
            api_version: Some(Queue::API_VERSION.into()),
            kind: Some(Queue::KIND.into()),
            namespace: queue.metadata.namespace.clone(),
            name: queue.metadata.name.clone(),
            uid: queue.metadata.uid.clone(),
            ..ObjectReference::default()
        },
        type_: Some("Warning".into()),
        reason: Some(reason.into()),
        message: Some(message),
        source: Some(EventSource { component: Some(COMPONENT.into()), host: None }),
        reporting_component: Some(COMPONENT.into()),
        first_timestamp: Some(api_time(now)),
        last_timestamp: Some(api_time(now)),
        count: Some(1),
        ..Event::default()
    }
}

/// In whole seconds, as it is stored, so that an unchanged status compares as equal.
fn api_time(time: UnixMillis) -> Time {
    Time(timestamp(time - time % 1000))
}
