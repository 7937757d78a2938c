//! The group `metrics.k8s.io`: one object for each node or pod whose CPU and memory use is known.

use std::sync::Arc;

use http::{Response, StatusCode};
use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use naru_apimachinery::{
    Served,
    resource_usage::{Amounts, Measured, Usages},
};
use naru_model::{ApiError, quantity::Quantity};
use naru_store::{Entry, Key, Scope};

use super::{
    body::Body,
    exchange::Exchange,
    responses::json_response,
    select::Filter,
    unstored::{listed, unstored},
};
use crate::{
    registry::ApiCall,
    resource_metrics::{ContainerMetrics, NodeMetrics, PodMetrics, Usage, Window},
};

/// Handles a get or a list.
pub async fn handle(
    exchange: Exchange<'_>,
    served: &Arc<Served>,
    call: &ApiCall<'_>,
    verb: &str,
) -> Result<Response<Body>, ApiError> {
    let (form, encoding) = exchange.negotiate(served)?;
    let state = exchange.state;
    // The metrics have the same plural as the core resource that they describe: `nodes` or `pods`.
    let source = served.info.plural;
    let filter = Filter::new(served, call, &exchange.query)?;
    let view = state.registry.store().snapshot();
    if verb == "get" {
        let not_found = |resource: &str, name: String| ApiError::NotFound { resource: resource.into(), name };
        let object = view.get(&Key::new(source, call.namespace, call.name));
        let object = object.ok_or_else(|| not_found(source, call.name.into()))?;
        let usages = state.resource_metrics.usages().await;
        let entry = entry(served, &object, &usages).transpose()?.ok_or_else(|| match source {
            "nodes" => not_found("nodemetrics.metrics.k8s.io", call.name.into()),
            _ => not_found("podmetrics.metrics.k8s.io", format!("{}/{}", call.namespace, call.name)),
        })?;
        return Ok(json_response(StatusCode::OK, form.object(served, &entry)?));
    }
    let usages = state.resource_metrics.usages().await;
    let scope = Scope { resource: source.into(), ..filter.scope.clone() };
    let metrics_kind = served.clone();
    // Many pods take long to encode, and would block a thread that serves other requests.
    let made = tokio::task::spawn_blocking(move || {
        let chosen = view.range(&scope, None).filter(|candidate| filter.matches(candidate));
        chosen.filter_map(|source| entry(&metrics_kind, &source, &usages)).collect::<Result<_, _>>()
    });
    let entries = made.await.map_err(|error| ApiError::Internal(error.to_string()))??;
    listed(served, (form, encoding), entries).await
}

/// The metrics of the node or pod `source`; `None` if they are not known.
fn entry(served: &Served, source: &Entry, usages: &Usages) -> Option<Result<Arc<Entry>, ApiError>> {
    let (namespace, name) = (source.meta.namespace.as_str(), source.meta.name.as_str());
    let metadata = ObjectMeta {
        name: Some(name.into()),
        namespace: Some(namespace.to_owned()).filter(|namespace| !namespace.is_empty()),
        labels: Some((*source.meta.labels).clone()).filter(|labels| !labels.is_empty()),
        creation_timestamp: Some(Time(Timestamp::now())),
        ..ObjectMeta::default()
    };
    let key = Key::new(&served.storage, namespace, name);
    Some(if served.info.plural == "nodes" {
        let measured = usages.node(name)?;
        unstored(key, &NodeMetrics::new(metadata, window(measured), usage(measured.value)))
    } else {
        let measured = usages.pod(namespace, name)?;
        let containers = measured.value.iter();
        let containers = containers.map(|container| ContainerMetrics {
            name: container.name.clone(),
            usage: usage(container.amounts),
        });
        unstored(key, &PodMetrics::new(metadata, window(measured), containers.collect()))
    })
}

fn window<T>(measured: &Measured<T>) -> Window {
    Window { end: measured.end, length: measured.length }
}

fn usage(amounts: Amounts) -> Usage {
    let cpu = i64::try_from(amounts.cpu_nanocores).unwrap_or(i64::MAX);
    let memory = i64::try_from(amounts.memory_bytes).unwrap_or(i64::MAX);
    [("cpu", Quantity::from_nano(cpu)), ("memory", Quantity::from_bytes(memory))]
        .map(|(name, amount)| (name.to_owned(), amount.into()))
        .into()
}
