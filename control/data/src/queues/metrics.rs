//! The metrics of queues. They are read from the dispatcher at each scrape, so they vanish with a Queue, and with the term.

use std::{
    fmt,
    sync::{Arc, Weak},
};

use naru_store::Key;
use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType,
    registry::Registry,
};

use super::{
    context::Context,
    layout::ScheduleState,
    roster::{Observation, Report},
};

/// The metrics of the dispatcher that runs in this process, if any. Clones share them.
#[derive(Clone, Default)]
pub struct QueueMetrics(Arc<Mutex<Weak<Context>>>);

type Series = (Key, Observation, Report);

impl QueueMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_collector(Box::new(metrics.clone()));
        metrics
    }

    pub(super) fn follow(&self, context: &Arc<Context>) {
        *self.0.lock() = Arc::downgrade(context);
    }
}

impl fmt::Debug for QueueMetrics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("QueueMetrics")
    }
}

impl Collector for QueueMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let Some(context) = self.0.lock().upgrade() else { return Ok(()) };
        let handles = context.roster.handles.lock().clone();
        let queues: Vec<Series> = handles
            .into_iter()
            .filter_map(|(key, handle)| {
                let observation = handle.observation.lock().clone()?;
                let report = handle.report.lock().clone();
                Some((key, observation, report))
            })
            .collect();
        let (encoder, now) = (&mut encoder, context.rows.clock.now());

        let help = "Messages that are neither confirmed nor failed.";
        queue_gauges(encoder, "naru_queue_backlog_messages", help, &queues, |queue| queue.backlog)?;
        let help = "Messages that have used up their attempts.";
        queue_gauges(encoder, "naru_queue_failed_messages", help, &queues, |queue| queue.failed)?;
        let help = "The time for which the oldest waiting message has been due.";
        queue_gauges(encoder, "naru_queue_oldest_due_age_seconds", help, &queues, |queue| {
            queue.first_due.map_or(0, |due| now.saturating_sub(due) / 1000)
        })?;
        let help = "When a tick of a schedule was last confirmed, as Unix time, or 0.";
        schedule_gauges(
            encoder,
            "naru_schedule_last_success_timestamp_seconds",
            help,
            &queues,
            |schedule| Some(schedule.last_success.unwrap_or_default()),
        )?;
        let help = "When the next tick of a schedule is due, as Unix time.";
        schedule_gauges(encoder, "naru_schedule_next_run_timestamp_seconds", help, &queues, |schedule| {
            schedule.next
        })?;

        let help = "Attempts to deliver a message.";
        let mut family =
            encoder.encode_descriptor("naru_queue_deliveries", help, None, MetricType::Counter)?;
        for (key, _, report) in &queues {
            for (outcome, count) in [
                ("succeeded", report.succeeded),
                ("failed", report.failed),
                ("unreachable", report.unreachable),
            ] {
                let labels = [("namespace", key.namespace()), ("queue", key.name()), ("outcome", outcome)];
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
            }
        }
        Ok(())
    }
}

fn queue_gauges(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    queues: &[Series],
    value: impl Fn(&Observation) -> u64,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (key, observation, _) in queues {
        let labels = [("namespace", key.namespace()), ("queue", key.name())];
        family.encode_family(&labels)?.encode_gauge(&value(observation))?;
    }
    Ok(())
}

/// `millis` returns Unix time in milliseconds, or `None` for no series.
fn schedule_gauges(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    queues: &[Series],
    millis: impl Fn(&ScheduleState) -> Option<u64>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (key, observation, _) in queues {
        for (schedule, state) in &observation.schedules {
            let Some(millis) = millis(state) else { continue };
            let labels =
                [("namespace", key.namespace()), ("queue", key.name()), ("schedule", schedule.as_str())];
            family.encode_family(&labels)?.encode_gauge(&(millis / 1000))?;
        }
    }
    Ok(())
}
