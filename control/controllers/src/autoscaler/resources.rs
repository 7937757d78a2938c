//! Metrics of resource usage: cpu and memory, of whole pods or of one container.

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricSource, ContainerResourceMetricStatus, MetricStatus, MetricTarget,
    MetricValueStatus, ResourceMetricSource, ResourceMetricStatus,
};
use naru_apimachinery::resource_usage::ContainerUsage;
use naru_model::quantity::{Format, Quantity};

use super::{
    calculator::{Aim, replicas},
    metric_values::MetricValues,
    metrics::{MetricContext, MetricError, MetricResult, Proposal},
    pods::{self, Sample},
};

impl MetricContext<'_> {
    pub(super) fn resource(
        &self,
        source: &ResourceMetricSource,
        values: &MetricValues,
    ) -> Result<Proposal, MetricError> {
        let ResourceMetricSource { name, target } = source;
        let found = self.usage(name, None, target, values).map_err(|why| {
            MetricError::of("FailedGetResourceMetric", &format!("{name} resource metric value"), why)
        })?;
        Ok(found.proposal(|current| MetricStatus {
            type_: "Resource".into(),
            resource: Some(ResourceMetricStatus { name: name.clone(), current }),
            ..MetricStatus::default()
        }))
    }

    pub(super) fn container_resource(
        &self,
        source: &ContainerResourceMetricSource,
        values: &MetricValues,
    ) -> Result<Proposal, MetricError> {
        let ContainerResourceMetricSource { name, container, target } = source;
        let found = self.usage(name, Some(container), target, values).map_err(|why| {
            let what = format!("{container} container metric value");
            MetricError::of("FailedGetContainerResourceMetric", &what, why)
        })?;
        let (name, container) = (name.clone(), container.clone());
        Ok(found.proposal(|current| MetricStatus {
            type_: "ContainerResource".into(),
            container_resource: Some(ContainerResourceMetricStatus { name, container, current }),
            ..MetricStatus::default()
        }))
    }

    fn usage(
        &self,
        name: &str,
        container: Option<&str>,
        target: &MetricTarget,
        values: &MetricValues,
    ) -> Result<MetricResult, String> {
        let is_amount = target.average_value.is_some();
        let what = if is_amount { "usage" } else { "utilization" };
        let failed = |why: String| format!("failed to get {name} {what}: {why}");
        let samples = self.samples(name, container, values);
        let samples =
            samples.map_err(|why| failed(format!("unable to get metrics for resource {name}: {why}")))?;
        let groups = pods::grouped(&self.pods, &samples, name == "cpu", self.now).map_err(failed)?;
        let requests;
        let aim = match (&target.average_value, target.average_utilization) {
            (Some(amount), _) => Aim::Amount(Quantity::try_from(amount).unwrap_or_default().milli_value()),
            (None, Some(percent)) => {
                requests = pods::requests(&self.pods, name, container).map_err(failed)?;
                Aim::Percent { percent, requests: &requests }
            }
            (None, None) => {
                let what =
                    "neither an average utilization target nor an average value (usage) target was set";
                return Err(format!("invalid resource metric source: {what}"));
            }
        };
        let (replicas, usage) =
            replicas(&aim, &groups, self.scale.spec_replicas, self.tolerances).map_err(failed)?;
        let format = if name == "memory" { Format::BinarySi } else { Format::DecimalSi };
        let value = MetricValueStatus {
            average_utilization: usage.percent,
            average_value: Some(Quantity::from_milli(usage.average).written_as(format).into()),
            value: None,
        };
        let metric = match container {
            _ if is_amount => format!("{name} resource"),
            None => format!("{name} resource utilization (percentage of request)"),
            Some(_) => format!("{name} container resource utilization (percentage of request)"),
        };
        Ok(MetricResult { replicas, value, metric })
    }

    /// The measured usage of each pod.
    fn samples(
        &self,
        resource: &str,
        container: Option<&str>,
        values: &MetricValues,
    ) -> Result<BTreeMap<String, Sample>, String> {
        let amount = |used: &ContainerUsage| match resource {
            "cpu" => i64::try_from(used.amounts.cpu_nanocores.div_ceil(1_000_000)).ok(),
            "memory" => i64::try_from(used.amounts.memory_bytes.saturating_mul(1000)).ok(),
            _ => None,
        };
        let (mut samples, mut is_any_known) = (BTreeMap::new(), false);
        for pod in &self.pods {
            let usages = values.usages().and_then(|usages| usages.pod(self.namespace, pod.name()));
            let Some(measured) = usages else { continue };
            is_any_known = true;
            let is_meant = |used: &&ContainerUsage| container.is_none_or(|name| name == used.name);
            let mut containers = measured.value.iter().filter(is_meant).peekable();
            if let Some(name) = container
                && containers.peek().is_none()
            {
                let pod = format!("{}/{}", self.namespace, pod.name());
                let why = format!("container {name} not present in metrics for pod {pod}");
                return Err(format!("failed to get container metrics: {why}"));
            }
            if let Some(milli) = containers.map(amount).try_fold(0_i64, |sum, milli| sum.checked_add(milli?))
            {
                let sample = Sample { milli, end: measured.end, length: measured.length };
                samples.insert(pod.name().to_owned(), sample);
            }
        }
        if is_any_known { Ok(samples) } else { Err("no metrics returned from resource metrics API".into()) }
    }
}
