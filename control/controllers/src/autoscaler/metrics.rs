//! Evaluates each metric of an autoscaler: the replicas that it proposes, and its status.
//!
//! The messages are those of Kubernetes, because people search for them.

use k8s_openapi::{
    api::autoscaling::v2::{MetricSpec, MetricStatus, MetricValueStatus},
    jiff::Timestamp,
};

use super::{
    calculator::Tolerances,
    metric_values::{MetricQueries, MetricValues},
    pods::Worker,
};
use naru_apimachinery::Scale;

use crate::framework::Cache;

/// The data for evaluating metrics, apart from their values.
pub struct MetricContext<'a> {
    pub namespace: &'a str,
    pub scale: &'a Scale,
    /// The pods that match the selector of the target's scale.
    pub pods: Vec<Worker>,
    pub cache: &'a Cache,
    pub tolerances: Tolerances,
    pub now: Timestamp,
}

/// The replicas that one metric proposes.
pub struct Proposal {
    pub replicas: i32,
    /// A description of the metric.
    pub metric: String,
    pub status: MetricStatus,
}

/// Why a metric cannot be evaluated.
pub struct MetricError {
    pub reason: &'static str,
    pub why: String,
    /// The full message, with the name of the metric.
    pub in_full: String,
}

/// The result of evaluating a metric of any type.
pub(super) struct MetricResult {
    pub replicas: i32,
    pub value: MetricValueStatus,
    pub metric: String,
}

impl MetricResult {
    pub fn proposal(self, status: impl FnOnce(MetricValueStatus) -> MetricStatus) -> Proposal {
        Proposal { replicas: self.replicas, metric: self.metric, status: status(self.value) }
    }
}

impl MetricError {
    /// A failure to get `what`, with the reason `why`.
    pub fn of(reason: &'static str, what: &str, why: String) -> Self {
        Self { reason, in_full: format!("failed to get {what}: {why}"), why }
    }
}

impl MetricContext<'_> {
    /// The values that must be fetched before the metrics can be evaluated.
    pub fn queries(&self, metrics: &[MetricSpec]) -> MetricQueries {
        let usages =
            metrics.iter().any(|metric| metric.resource.is_some() || metric.container_resource.is_some());
        // An invalid metric is left out here, and reported when it is evaluated.
        let query = |metric: &MetricSpec| match metric {
            MetricSpec { pods: Some(source), .. } => self.pods_query(source).ok(),
            MetricSpec { object: Some(source), .. } => self.object_query(source).ok(),
            MetricSpec { external: Some(source), .. } => self.external_query(source).ok(),
            _ => None,
        };
        MetricQueries { usages, others: metrics.iter().filter_map(query).collect() }
    }

    pub fn propose(&self, metric: &MetricSpec, values: &MetricValues) -> Result<Proposal, MetricError> {
        match metric {
            MetricSpec { resource: Some(source), .. } => self.resource(source, values),
            MetricSpec { container_resource: Some(source), .. } => self.container_resource(source, values),
            MetricSpec { pods: Some(source), .. } => self.pods(source, values),
            MetricSpec { object: Some(source), .. } => self.object(source, values),
            MetricSpec { external: Some(source), .. } => self.external(source, values),
            MetricSpec { type_, .. } => {
                let why = format!("unknown metric source type {type_:?}");
                Err(MetricError { reason: "InvalidMetricSourceType", in_full: why.clone(), why })
            }
        }
    }
}
