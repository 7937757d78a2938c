//! The scheduler's metrics, under kube-scheduler's names.

use std::time::Duration;

use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};

use super::queue::{Attempt, Moment, Pending};

/// The values of the label `attempts`. The last one limits the number of series, as in Kubernetes.
const ATTEMPTS: [&str; 15] =
    ["1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15+"];

type Labels = [(&'static str, &'static str); 1];
type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

/// The outcome of an attempt to schedule a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptResult {
    Scheduled,
    Unschedulable,
    Error,
}

/// The scheduler's metrics. They outlive the scheduler, which starts anew in each term of a leader.
#[derive(Clone)]
pub struct SchedulerMetrics {
    attempts: Family<Labels, Counter>,
    attempt_duration: Histograms,
    algorithm_duration: Histogram,
    pod_duration: Histograms,
    victims: Histogram,
    /// In the order of [`Pending::by_queue`].
    pending: [Gauge; 4],
}

impl SchedulerMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let pending = Family::<Labels, Gauge>::default();
        // The smallest buckets are below Kubernetes' own, where most durations would be in the first.
        let metrics = Self {
            attempts: Family::default(),
            attempt_duration: Histograms::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.000_25, 2.0, 17))
            }),
            algorithm_duration: Histogram::new(exponential_buckets(0.000_031_25, 2.0, 17)),
            pod_duration: Histograms::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.001_25, 2.0, 23))
            }),
            victims: Histogram::new(exponential_buckets(1.0, 2.0, 7)),
            pending: Pending::default()
                .by_queue()
                .map(|(queue, _)| pending.get_or_create_owned(&[("queue", queue)])),
        };
        let registry = registry.sub_registry_with_prefix("scheduler");
        registry.register("pending_pods", "Pods that wait for a node", pending);
        registry.register(
            "preemption_victims",
            "Pods chosen for deletion, per preemption",
            metrics.victims.clone(),
        );
        registry.register_with_unit(
            "scheduling_algorithm_duration",
            "Time to choose a node",
            Unit::Seconds,
            metrics.algorithm_duration.clone(),
        );
        registry.register_with_unit(
            "pod_scheduling_sli_duration",
            "Time from a pod's arrival without gates to its bind, over all attempts",
            Unit::Seconds,
            metrics.pod_duration.clone(),
        );
        let profile = registry.sub_registry_with_label(("profile".into(), "default-scheduler".into()));
        profile.register("schedule_attempts", "Attempts to schedule a pod", metrics.attempts.clone());
        profile.register_with_unit(
            "scheduling_attempt_duration",
            "Time to choose a node and to bind the pod",
            Unit::Seconds,
            metrics.attempt_duration.clone(),
        );
        metrics
    }

    /// Reports the time that choosing a node took, also if none fits.
    pub(super) fn chosen(&self, took: Duration) {
        self.algorithm_duration.observe(took.as_secs_f64());
    }

    pub(super) fn preempted(&self, victims: usize) {
        self.victims.observe(victims as f64);
    }

    pub(super) fn record_attempt(&self, attempt: Attempt, result: AttemptResult, now: Moment) {
        let label = match result {
            AttemptResult::Scheduled => "scheduled",
            AttemptResult::Unschedulable => "unschedulable",
            AttemptResult::Error => "error",
        };
        let (labels, since) = ([("result", label)], |then| now.saturating_sub(then).as_secs_f64());
        self.attempts.get_or_create(&labels).inc();
        self.attempt_duration.get_or_create(&labels).observe(since(attempt.began));
        if result == AttemptResult::Scheduled {
            let attempts = ATTEMPTS[(attempt.number as usize).clamp(1, ATTEMPTS.len()) - 1];
            self.pod_duration.get_or_create(&[("attempts", attempts)]).observe(since(attempt.queued));
        }
    }

    pub(super) fn set_pending(&self, pending: Pending) {
        for (gauge, (_, count)) in self.pending.iter().zip(pending.by_queue()) {
            gauge.set(count);
        }
    }
}
