//! Converts records into the types of the telemetry API.

use std::{
    cmp::Reverse,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use naru_model::{
    telemetry::{self as api, EntryRange, TelemetryQuery},
    usage::Hour,
};
use naru_records::{Span, Timestamp, Trigger};
use serde::Serialize;

use crate::{
    archive::Archive,
    meter::Meter,
    store::Store,
    workload::{LogEntry, Records, RequestEntry, Workload},
};

/// A response ends with the item that exceeds this many bytes. Only a list of thousands of workloads can.
const MAX_RESPONSE: usize = 8 << 20;

pub fn respond(
    store: &Store,
    archive: Option<&Arc<Archive>>,
    meter: &Meter,
    query: &TelemetryQuery,
    now: Timestamp,
) -> Vec<u8> {
    match query {
        TelemetryQuery::Workloads { namespace, name, seconds } => {
            let is =
                |wanted: &Option<String>, actual: &str| wanted.as_ref().is_none_or(|wanted| wanted == actual);
            let mut workloads = store.all(now);
            workloads.retain(|workload| is(namespace, &workload.namespace) && is(name, &workload.name));
            workloads.sort_by_cached_key(|entry| {
                Reverse(entry.records.lock().as_ref().map(|records| records.last_active_at))
            });
            array(workloads.iter().filter_map(|entry| workload(entry, now, *seconds)))
        }
        TelemetryQuery::Requests {
            range: EntryRange { namespace, namespace_uid, name, after, limit },
            only_failed,
        } => {
            let mut entries = read(store, namespace, name, |records| {
                let successes = records.successes.newest(*after, if *only_failed { 0 } else { *limit });
                records.failures.newest(*after, *limit).chain(successes).cloned().collect()
            });
            entries.retain(|entry| entry.origin.may_belong_to(namespace_uid));
            entries.sort_by_key(|entry| Reverse(entry.sequence));
            array(entries.iter().take(*limit).rev().map(request))
        }
        TelemetryQuery::Log { range: EntryRange { namespace, namespace_uid, name, after, limit } } => {
            let entries =
                read(store, namespace, name, |records| records.log.newest(*after, *limit).cloned().collect());
            array(
                entries
                    .into_iter()
                    .rev()
                    .filter(|entry| entry.origin.may_belong_to(namespace_uid))
                    .map(log_line),
            )
        }
        TelemetryQuery::Archive(query) => {
            let page = archive.map(|archive| archive.read(query)).unwrap_or_default();
            serde_json::to_vec(&page).expect("all keys are strings")
        }
        TelemetryQuery::Imports { namespace, name } => {
            array(read(store, namespace, name, |records| records.imports().to_vec()).into_iter())
        }
        TelemetryQuery::Usage { last_stored } => {
            meter.sweep(Hour::of_millis(now.micros() / 1000));
            serde_json::to_vec(&meter.batch(*last_stored)).expect("all keys are strings")
        }
    }
}

/// Copies entries, so that requests do not wait while they are formatted.
fn read<T>(store: &Store, namespace: &str, name: &str, copy: impl FnOnce(&Records) -> Vec<T>) -> Vec<T> {
    store
        .find(namespace, name)
        .and_then(|workload| workload.records.lock().as_deref().map(copy))
        .unwrap_or_default()
}

fn array(items: impl Iterator<Item = impl Serialize>) -> Vec<u8> {
    let mut json = vec![b'['];
    for item in items {
        if json.len() > MAX_RESPONSE {
            break;
        } else if json.len() > 1 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, &item).expect("all keys are strings");
    }
    json.push(b']');
    json
}

fn workload(workload: &Arc<Workload>, now: Timestamp, seconds: i64) -> Option<api::Workload> {
    let subscription_failure =
        workload.subscription_failures.lock().iter().find_map(|failure| failure.upgrade());
    let without_records = api::Workload {
        namespace: workload.namespace.clone(),
        name: workload.name.clone(),
        idle_pods: workload.idle_pods.load(Relaxed),
        websockets: workload.websockets.load(Relaxed),
        subscription_failure: subscription_failure.as_deref().map(str::to_owned),
        ..api::Workload::default()
    };
    let locked = workload.records.lock();
    let Some(records) = locked.as_ref() else {
        return without_records.has_pod_state().then_some(without_records);
    };
    Some(api::Workload {
        intervals: records.intervals.report(now, seconds),
        calls: records.calls.report(now),
        routes: records.routes.report(now),
        last_active_at: time(records.last_active_at),
        ..without_records
    })
}

fn request(RequestEntry { sequence, origin, record }: &RequestEntry) -> api::RequestRecord {
    let mut spans = [record.outer_spans(), record.inner_spans()].concat();
    spans.sort_by_key(|span| span.period.start);
    api::RequestRecord {
        sequence: *sequence,
        trace_id: record.context.trace_id.to_string(),
        span_id: record.context.span_id.to_string(),
        started_at: time(record.period.start),
        pod: origin.pod.clone(),
        container: origin.container.clone(),
        method: if let Trigger::Http(method) = record.trigger { method.into() } else { String::new() },
        path: record.path.clone(),
        status: record.status,
        duration_micros: record.period.duration().as_micros() as u64,
        queue_micros: record.queue_time().as_micros() as u64,
        cpu_micros: record.cpu_time.as_micros() as u64,
        peak_memory_bytes: record.peak_memory_bytes,
        is_cold_start: record.wake_up.is_some(),
        failure: record.failure.as_ref().map(|failure| api::RequestFailure {
            cause: failure.cause.into(),
            message: failure.message.clone(),
            backtrace: failure.backtrace.clone(),
        }),
        spans: spans.into_iter().map(|recorded| span(recorded, record.period.start)).collect(),
    }
}

fn span(span: Span, origin: Timestamp) -> api::Span {
    let attributes = span.attributes.into_iter().map(|(key, value)| (key.into_owned(), value.to_string()));
    let error = span.error.clone().filter(|error| !error.is_empty()).map(|error| ("error".to_owned(), error));
    api::Span {
        id: span.id.to_string(),
        parent_id: span.parent.map(|parent| parent.to_string()).unwrap_or_default(),
        name: span.name.into_owned(),
        start_micros: span.period.start.micros() as i64 - origin.micros() as i64,
        duration_micros: span.period.duration().as_micros() as u64,
        is_error: span.error.is_some(),
        attributes: attributes.chain(error).collect(),
    }
}

fn log_line(entry: LogEntry) -> api::LogLine {
    api::LogLine {
        sequence: entry.sequence,
        pod: entry.origin.pod.clone(),
        container: entry.origin.container.clone(),
        stream: if entry.is_stderr { "stderr" } else { "stdout" }.into(),
        text: entry.text.into(),
        span_id: entry.request.map(|span| span.to_string()).unwrap_or_default(),
    }
}

fn time(time: Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_microsecond(time.micros() as i64).unwrap_or_default()
}
