//! Metrics from other API servers: of pods, of objects, or of external systems.

use std::fmt::Write as _;

use k8s_openapi::{
    api::autoscaling::v2::{
        CrossVersionObjectReference, ExternalMetricSource, ExternalMetricStatus, MetricIdentifier,
        MetricStatus, MetricValueStatus, ObjectMetricSource, ObjectMetricStatus, PodsMetricSource,
        PodsMetricStatus,
    },
    apimachinery::pkg::{api::resource::Quantity as ApiQuantity, apis::meta::v1::LabelSelector},
    jiff::SignedDuration,
};
use naru_apimachinery::other_servers::MetricQuery;
use naru_model::{quantity::Quantity, selector::Selector};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::{
    calculator::{Aim, replicas, replicas_for_share, replicas_for_whole},
    metric_values::MetricValues,
    metrics::{MetricContext, MetricError, MetricResult, Proposal},
    pods::{self, Sample},
    target::{group_of, no_match},
};

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";
/// The characters that are escaped in a segment of a URL's path.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

impl MetricContext<'_> {
    pub(super) fn pods(
        &self,
        source: &PodsMetricSource,
        values: &MetricValues,
    ) -> Result<Proposal, MetricError> {
        let found = self.among_pods(source, values);
        let found = found.map_err(|why| MetricError::of("FailedGetPodsMetric", "pods metric value", why))?;
        Ok(found.proposal(|current| MetricStatus {
            type_: "Pods".into(),
            pods: Some(PodsMetricStatus { metric: source.metric.clone(), current }),
            ..MetricStatus::default()
        }))
    }

    fn among_pods(&self, source: &PodsMetricSource, values: &MetricValues) -> Result<MetricResult, String> {
        let name = &source.metric.name;
        let items = self.pods_query(source).and_then(|query| custom(values, &query));
        let items = items.and_then(|items| match items {
            [] => Err("no metrics returned from custom metrics API".into()),
            items => Ok(items),
        });
        let items = items.map_err(|why: String| format!("unable to get metric {name}: {why}"))?;
        let sample = |item: &Value| {
            let pod = item["describedObject"]["name"].as_str().unwrap_or_default().to_owned();
            (pod, Sample { milli: value_of(item), end: self.now, length: SignedDuration::ZERO })
        };
        let samples = items.iter().map(sample).collect();
        let groups = pods::grouped(&self.pods, &samples, false, self.now)?;
        let aim = Aim::Amount(source.target.average_value.as_ref().map_or(0, milli));
        let (replicas, usage) = replicas(&aim, &groups, self.scale.spec_replicas, self.tolerances)?;
        Ok(MetricResult { replicas, value: average(usage.average), metric: format!("pods metric {name}") })
    }

    pub(super) fn object(
        &self,
        source: &ObjectMetricSource,
        values: &MetricValues,
    ) -> Result<Proposal, MetricError> {
        let found = self.of_object(source, values).map_err(|why| {
            let mut failure = MetricError::of("FailedGetObjectMetric", "object metric value", why);
            if source.target.type_ == "AverageValue" {
                let (name, why) = (&source.metric.name, &failure.why);
                failure.in_full =
                    format!("failed to get object metric value: failed to get {name} object metric: {why}");
            }
            failure
        })?;
        let (described_object, metric) = (source.described_object.clone(), source.metric.clone());
        Ok(found.proposal(|current| MetricStatus {
            type_: "Object".into(),
            object: Some(ObjectMetricStatus { described_object, metric, current }),
            ..MetricStatus::default()
        }))
    }

    fn of_object(&self, source: &ObjectMetricSource, values: &MetricValues) -> Result<MetricResult, String> {
        let (object, name) = (&source.described_object, &source.metric.name);
        let items = self.object_query(source).and_then(|query| custom(values, &query));
        let figure = items.and_then(|items| match items {
            [item] => Ok(value_of(item)),
            items => Err(unfetched(
                "custom",
                &format!(
                    "the custom metrics API server returned {} results when we asked for exactly one",
                    items.len()
                ),
            )),
        });
        let figure = figure.map_err(|why| {
            let described = format!("{} {}/{}", object.kind, self.namespace, object.name);
            format!("unable to get metric {name} on {described}: {why}")
        });
        match (source.target.type_.as_str(), &source.target.value, &source.target.average_value) {
            ("Value", Some(aim), _) => self.whole(figure?, aim, format!("{} metric {name}", object.kind)),
            ("AverageValue", _, Some(aim)) => Ok(self.share(figure?, aim, &source.metric)),
            _ => Err(no_target("object")),
        }
    }

    pub(super) fn external(
        &self,
        source: &ExternalMetricSource,
        values: &MetricValues,
    ) -> Result<Proposal, MetricError> {
        let found = self.of_external(source, values).map_err(|why| {
            let name = &source.metric.name;
            let what = match source.target.average_value {
                Some(_) => format!("{name} external metric"),
                None => format!("external metric {name}"),
            };
            let in_full = format!("failed to get {name} external metric value: failed to get {what}: {why}");
            MetricError { reason: "FailedGetExternalMetric", why, in_full }
        })?;
        Ok(found.proposal(|current| MetricStatus {
            type_: "External".into(),
            external: Some(ExternalMetricStatus { metric: source.metric.clone(), current }),
            ..MetricStatus::default()
        }))
    }

    fn of_external(
        &self,
        source: &ExternalMetricSource,
        values: &MetricValues,
    ) -> Result<MetricResult, String> {
        let name = &source.metric.name;
        let absent = || format!("the server could not find the requested resource (get {name}.{EXTERNAL})");
        let figure = self.external_query(source).and_then(|query| {
            let result = values.result(&query).and_then(|result| result.ok_or_else(absent));
            match result.map_err(|why| unfetched("external", &why))?["items"].as_array() {
                Some(items) if !items.is_empty() => {
                    Ok(items.iter().map(value_of).fold(0, i64::saturating_add))
                }
                _ => Err("no metrics returned from external metrics API".into()),
            }
        });
        let figure = figure.map_err(|why: String| {
            let selector = as_go_prints(source.metric.selector.as_ref());
            format!("unable to get external metric {}/{name}/{selector}: {why}", self.namespace)
        });
        match (&source.target.average_value, &source.target.value) {
            (Some(aim), _) => Ok(self.share(figure?, aim, &source.metric)),
            (None, Some(aim)) => self.whole(figure?, aim, in_words(&source.metric)),
            (None, None) => Err(no_target("external")),
        }
    }

    /// Compares a single value with the target `aim`, regardless of the number of pods.
    fn whole(&self, figure: i64, aim: &ApiQuantity, metric: String) -> Result<MetricResult, String> {
        let current = self.scale.spec_replicas;
        let ready = self.pods.iter().filter(|pod| pod.serves()).count();
        let replicas = replicas_for_whole(figure, milli(aim), current, ready, self.tolerances);
        // If the value is on target, the ready pods are not needed.
        if self.pods.is_empty() && current != 0 && replicas != current {
            return Err(format!("unable to calculate ready pods: {}", pods::NO_PODS));
        }
        let value =
            MetricValueStatus { value: Some(Quantity::from_milli(figure).into()), ..Default::default() };
        Ok(MetricResult { replicas, value, metric })
    }

    /// Compares the value per replica with the target `aim`.
    fn share(&self, figure: i64, aim: &ApiQuantity, metric: &MetricIdentifier) -> MetricResult {
        let current = self.scale.status_replicas;
        let (replicas, share) = replicas_for_share(figure, milli(aim), current, self.tolerances);
        MetricResult { replicas, value: average(share), metric: in_words(metric) }
    }

    pub(super) fn pods_query(&self, source: &PodsMetricSource) -> Result<MetricQuery, String> {
        let selector = selector_of(&source.metric)?;
        let query = [("labelSelector", self.scale.selector.clone()), ("metricLabelSelector", selector)];
        Ok(self.custom_query(&["pods", "*", &source.metric.name], &query, "pods"))
    }

    pub(super) fn object_query(&self, source: &ObjectMetricSource) -> Result<MetricQuery, String> {
        let (object, metric) = (&source.described_object, &source.metric.name);
        let query = [("metricLabelSelector", selector_of(&source.metric)?)];
        // Of all Namespaces, an autoscaler may only refer to its own.
        if object.kind == "Namespace" && group_of(object).is_empty() {
            return Ok(self.custom_query(&["metrics", metric], &query, "metrics"));
        }
        let resource = self.resource_of(object)?;
        Ok(self.custom_query(&[resource, &object.name, metric], &query, resource))
    }

    fn resource_of(&self, object: &CrossVersionObjectReference) -> Result<&str, String> {
        let (group, kind) = (group_of(object), &object.kind);
        self.cache.resource_of_kind(group, kind).map(|(name, _)| name).ok_or_else(|| {
            let qualified = if group.is_empty() { kind.clone() } else { format!("{kind}.{group}") };
            let why = no_match(group, kind);
            unfetched("custom", &format!("unable to map kind {qualified} to resource: {why}"))
        })
    }

    fn custom_query(&self, path: &[&str], query: &[(&str, String)], resource: &str) -> MetricQuery {
        MetricQuery {
            group: CUSTOM,
            versions: &["v1beta2", "v1beta1"],
            path: self.path(path, query),
            resource: format!("{resource}.{CUSTOM}"),
        }
    }

    pub(super) fn external_query(&self, source: &ExternalMetricSource) -> Result<MetricQuery, String> {
        let name = &source.metric.name;
        Ok(MetricQuery {
            group: EXTERNAL,
            versions: &["v1beta1"],
            path: self.path(&[name], &[("labelSelector", selector_of(&source.metric)?)]),
            resource: format!("{name}.{EXTERNAL}"),
        })
    }

    /// Builds the path `namespaces/NAMESPACE/…?…`.
    fn path(&self, segments: &[&str], query: &[(&str, String)]) -> String {
        let mut path = format!("namespaces/{}", self.namespace);
        for segment in segments {
            let _ = write!(path, "/{}", utf8_percent_encode(segment, SEGMENT));
        }
        for (index, (name, value)) in query.iter().filter(|(_, value)| !value.is_empty()).enumerate() {
            let separator = if index == 0 { '?' } else { '&' };
            let _ = write!(path, "{separator}{name}={}", utf8_percent_encode(value, SEGMENT));
        }
        path
    }
}

/// The values returned by `custom.metrics.k8s.io`.
fn custom<'a>(values: &'a MetricValues, query: &MetricQuery) -> Result<&'a [Value], String> {
    let absent = || format!("no custom metrics API ({CUSTOM}) registered");
    let result = values.result(query).and_then(|result| result.ok_or_else(absent));
    let result = result.map_err(|why| unfetched("custom", &why))?;
    Ok(result["items"].as_array().map(Vec::as_slice).unwrap_or_default())
}

fn unfetched(which: &str, why: &str) -> String {
    format!("unable to fetch metrics from {which} metrics API: {why}")
}

fn no_target(kind: &str) -> String {
    format!("invalid {kind} metric source: neither a value target nor an average value target was set")
}

fn value_of(item: &Value) -> i64 {
    let value = item["value"].as_str().and_then(|text| text.parse::<Quantity>().ok());
    value.unwrap_or_default().milli_value()
}

fn milli(quantity: &ApiQuantity) -> i64 {
    Quantity::try_from(quantity).unwrap_or_default().milli_value()
}

fn average(milli: i64) -> MetricValueStatus {
    MetricValueStatus { average_value: Some(Quantity::from_milli(milli).into()), ..Default::default() }
}

/// The metric's selector as text; "" without one.
fn selector_of(metric: &MetricIdentifier) -> Result<String, String> {
    let selector = Selector::from_api(metric.selector.as_ref());
    selector.map(|selector| selector.to_string()).map_err(|error| error.to_string())
}

fn in_words(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name, as_go_prints(metric.selector.as_ref()))
}

/// A selector in the format of Kubernetes' messages.
fn as_go_prints(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".into() };
    let mut text = "&LabelSelector{MatchLabels:map[string]string{".to_owned();
    for (label, value) in selector.match_labels.iter().flatten() {
        let _ = write!(text, "{label}: {value},");
    }
    text.push_str("},MatchExpressions:[]LabelSelectorRequirement{");
    for requirement in selector.match_expressions.iter().flatten() {
        let (key, operator) = (&requirement.key, &requirement.operator);
        let values = requirement.values.as_deref().unwrap_or_default().join(" ");
        let _ = write!(text, "LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},");
    }
    text.push_str("},}");
    text
}
