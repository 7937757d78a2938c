//! Requests to pods as `custom.metrics.k8s.io` and `external.metrics.k8s.io`, unless another server serves these groups.
//!
//! The metrics are those of [`METRICS`]. Custom ones exist for pods, for every object whose selector finds pods (Services,
//! Deployments, …), and for namespaces. The external ones are those of Services, with the label `service`.
//!
//! Where no node knows of the requests, there is no metric. An autoscaler then keeps the size, while it would shrink
//! its target if the value were zero.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Service;
use naru_apimachinery::pod_traffic::{METRICS, Metric, TrafficCounts, TrafficRates};
use naru_model::{ApiError, Object as _, quantity::Quantity, rfc3339::whole_seconds, selector::Selector};
use naru_store::{Entry, Key, Scope};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::query::Query;
use crate::{pod_traffic::NodeTraffic, registry::Registry};

pub const CUSTOM: &str = "custom.metrics.k8s.io";
pub const EXTERNAL: &str = "external.metrics.k8s.io";
/// The metrics API groups with their versions, the preferred version first.
pub const GROUPS: [(&str, &[&str]); 2] = [(CUSTOM, &["v1beta2", "v1beta1"]), (EXTERNAL, &["v1beta1"])];

/// The metrics at a path, with its query.
pub async fn find(
    registry: &Registry,
    traffic: &NodeTraffic,
    path: &str,
    query: Option<&str>,
) -> Result<Value, ApiError> {
    let segments: Vec<_> = path
        .trim_matches('/')
        .split('/')
        .map(|segment| percent_decode_str(segment).decode_utf8_lossy())
        .collect();
    let segments: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
    let ["apis", group, version, rest @ ..] = &segments[..] else { return Err(ApiError::NoSuchPath) };
    if !GROUPS.iter().any(|(known, versions)| known == group && versions.contains(version)) {
        return Err(ApiError::NoSuchPath);
    }
    let api_version = format!("{group}/{version}");
    let query = Query::parse(query);
    let selector = Selector::parse(query.text("labelSelector"));
    let selector = selector.map_err(|error| ApiError::BadRequest(error.to_string()))?;
    let read = async || Readings { registry, window: traffic.window().await };
    let items: Vec<Value> = match (*group, rest) {
        (_, []) => return Ok(resources(group, version)),
        (EXTERNAL, ["namespaces", namespace, name]) => {
            let metric = metric(name)?;
            read().await.of_services(namespace, &selector, (*name, metric))
        }
        (CUSTOM, ["namespaces", namespace, "metrics", name]) => {
            let metric = metric(name)?;
            let readings = read().await;
            let object = json!({ "kind": "Namespace", "name": namespace, "apiVersion": "/v1" });
            let rates = readings.rates(namespace, &Selector::everything()).ok_or_else(|| no_metric(name))?;
            vec![readings.custom(object, (*name, metric), rates, version)]
        }
        (CUSTOM, ["namespaces", namespace, resource, object, name]) => {
            let metric = metric(name)?;
            let readings = read().await;
            let found = readings.objects(resource, namespace, object, &selector)?;
            if found.is_empty() && *object != "*" {
                return Err(no_metric(name));
            }
            found
                .into_iter()
                .map(|(object, measured)| readings.custom(object, (*name, metric), measured, version))
                .collect()
        }
        _ => return Err(ApiError::NoSuchPath),
    };
    let kind = if *group == CUSTOM { "MetricValueList" } else { "ExternalMetricValueList" };
    Ok(json!({ "kind": kind, "apiVersion": api_version, "metadata": {}, "items": items }))
}

fn metric(name: &str) -> Result<Metric, ApiError> {
    let metric = METRICS.iter().find(|(known, _)| *known == name);
    metric.map(|(_, metric)| *metric).ok_or_else(|| no_metric(name))
}

fn no_metric(name: &str) -> ApiError {
    ApiError::NotFound { resource: "metrics".into(), name: name.into() }
}

/// The document `/apis/GROUP/VERSION`.
pub fn resources(group: &str, version: &str) -> Value {
    let resources_of = |prefix: &str, kind: &str| {
        let resource = |(name, _): &(&str, Metric)| {
            json!({
                "name": format!("{prefix}{name}"), "singularName": "", "namespaced": true, "kind": kind, "verbs": ["get"],
            })
        };
        METRICS.iter().map(resource).collect::<Vec<_>>()
    };
    let resources = if group == CUSTOM {
        let prefixes = ["pods/", "services/", "deployments.apps/", "namespaces/"];
        prefixes.iter().flat_map(|prefix| resources_of(prefix, "MetricValueList")).collect()
    } else {
        resources_of("", "ExternalMetricValueList")
    };
    let version = format!("{group}/{version}");
    json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version, "resources": resources })
}

/// Traffic counts at both ends of a time window, and the registry for looking up the objects they belong to.
struct Readings<'a> {
    registry: &'a Registry,
    window: (Arc<TrafficCounts>, Arc<TrafficCounts>),
}

impl Readings<'_> {
    /// The objects of a resource with this name, or for `*` the pods with these labels, as references with their rates.
    /// Objects without known rates are left out.
    fn objects(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
        selector: &Selector,
    ) -> Result<Vec<(Value, TrafficRates)>, ApiError> {
        let view = self.registry.store().snapshot();
        if resource == "pods" {
            let scope = Scope::namespace("pods", namespace);
            let pods = view.range(&scope, None);
            let pods = pods.filter(|pod| match name {
                "*" => selector.matches(&*pod.meta.labels),
                _ => pod.meta.name == name,
            });
            let pod = |pod: Arc<Entry>| {
                let object = json!({ "kind": "Pod", "namespace": namespace, "name": pod.meta.name, "apiVersion": "/v1" });
                Some((object, self.of_pod(&pod)?))
            };
            return Ok(pods.filter_map(pod).collect());
        }
        let not_found = || ApiError::NotFound { resource: resource.into(), name: name.into() };
        let kinds = self.registry.kinds();
        let served = kinds.named(resource).ok_or_else(not_found)?;
        let entry = view.get(&Key::new(&served.storage, namespace, name)).ok_or_else(not_found)?;
        let pods = if resource == "services" {
            let service = entry.typed::<Service>().map_err(|error| ApiError::Internal(error.to_string()))?;
            of_service(&service)
        } else {
            let object = served.kind.load(&entry).map_err(|error| ApiError::Internal(error.to_string()))?;
            let scale = served.kind.scale(&*object).ok_or_else(not_found)?;
            Selector::parse(&scale.selector).unwrap_or_else(|_| Selector::nothing())
        };
        let api_version = if served.info.group.is_empty() { "/v1" } else { &served.api_version };
        let object = json!({ "kind": served.info.kind, "namespace": namespace, "name": name, "apiVersion": api_version });
        Ok(self.rates(namespace, &pods).map(|rates| (object, rates)).into_iter().collect())
    }

    fn of_services(
        &self,
        namespace: &str,
        selector: &Selector,
        (name, metric): (&str, Metric),
    ) -> Vec<Value> {
        let services =
            self.registry.store().snapshot().list::<Service>(&Scope::namespace("services", namespace));
        let labelled = services.into_iter().map(|service| {
            let labels = BTreeMap::from([("service".to_owned(), service.name().to_owned())]);
            (service, labels)
        });
        let chosen = labelled.filter(|(_, labels)| selector.matches(labels));
        chosen
            .filter_map(|(service, labels)| {
                let value = quantity(metric(self.rates(namespace, &of_service(&service))?));
                Some(json!({
                    "metricName": name, "metricLabels": labels, "timestamp": self.time(), "value": value,
                }))
            })
            .collect()
    }

    /// The total request rates of the pods with these labels. `None` if there are such pods, and nothing is known of
    /// any.
    fn rates(&self, namespace: &str, selector: &Selector) -> Option<TrafficRates> {
        let scope = Scope::namespace("pods", namespace);
        let view = self.registry.store().snapshot();
        let pods = view.range(&scope, None).filter(|pod| selector.matches(&*pod.meta.labels));
        TrafficRates::sum_of_known(pods.map(|pod| self.of_pod(&pod)))
    }

    /// The pod's request rates; `None` if they are unknown. A terminating pod gets no new requests.
    fn of_pod(&self, pod: &Entry) -> Option<TrafficRates> {
        let (newest, oldest) = &self.window;
        let rates = newest.rates(oldest, &pod.meta.namespace, &pod.meta.name);
        rates.or_else(|| pod.meta.deletion_timestamp.is_some().then(TrafficRates::default))
    }

    fn custom(
        &self,
        object: Value,
        (name, metric): (&str, Metric),
        rates: TrafficRates,
        version: &str,
    ) -> Value {
        let mut item = json!({
            "describedObject": object, "timestamp": self.time(), "value": quantity(metric(rates)),
        });
        match version {
            "v1beta1" => item["metricName"] = name.into(),
            _ => item["metric"] = json!({ "name": name, "selector": null }),
        }
        item
    }

    fn time(&self) -> Option<String> {
        whole_seconds(self.window.0.taken_at).map(|time| time.to_string())
    }
}

fn of_service(service: &Service) -> Selector {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.filter(|labels| !labels.is_empty()).map_or_else(Selector::nothing, Selector::from_labels)
}

fn quantity(value: f64) -> String {
    Quantity::from_milli((value * 1000.0).round() as i64).to_string()
}
