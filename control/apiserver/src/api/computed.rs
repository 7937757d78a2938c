//! Resources that are not stored: their objects are calculated, or their requests carried out, on demand.

use std::sync::Arc;

use http::{Response, StatusCode};
use k8s_openapi::{
    api::core::v1::{Binding, ComponentCondition, ComponentStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_apimachinery::Served;
use naru_model::ApiError;
use naru_store::{Entry, Key};

use super::{
    body::Body,
    exchange::Exchange,
    form, resource_metrics,
    responses::{created, json_response},
    reviews,
    select::Filter,
    state::ServerState,
    unstored::{listed, unstored},
};
use crate::registry::ApiCall;

/// Handles a request for a computed resource, for one object or the collection.
pub async fn handle(
    exchange: Exchange<'_>,
    served: &Arc<Served>,
    call: &ApiCall<'_>,
    verb: &str,
) -> Result<Response<Body>, ApiError> {
    match (served.qualified.as_str(), verb) {
        ("componentstatuses", _) => components(exchange, served, call, verb).await,
        ("nodes.metrics.k8s.io" | "pods.metrics.k8s.io", _) => {
            resource_metrics::handle(exchange, served, call, verb).await
        }
        ("bindings", "create") => bind(exchange, call).await,
        _ => reviews::handle(exchange, call).await,
    }
}

/// Creates a Binding in the collection, where the pod's name is in the object and not in the URL.
async fn bind(exchange: Exchange<'_>, call: &ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let registry = exchange.state.registry.clone();
    let pods = registry.kinds().named("pods").ok_or(ApiError::NoSuchPath)?.clone();
    let binding: Binding = exchange.read_message("Binding", |_| ()).await?;
    let name = binding.metadata.name.clone().unwrap_or_default();
    if name.is_empty() {
        return Err(ApiError::BadRequest("name is required".into()));
    }
    registry.bind(&ApiCall { served: &pods, name: &name, ..*call }, binding).await?;
    Ok(created())
}

async fn components(
    exchange: Exchange<'_>,
    served: &Arc<Served>,
    call: &ApiCall<'_>,
    verb: &str,
) -> Result<Response<Body>, ApiError> {
    let (form, encoding) = exchange.negotiate(served)?;
    form.check(verb != "get", || form::go_type(served, verb != "get"))?;
    let entries = entries(exchange.state).await?;
    if verb == "get" {
        let entry = entries.iter().find(|entry| entry.meta.name == call.name);
        let entry = entry.ok_or_else(|| call.not_found())?;
        return Ok(json_response(StatusCode::OK, form.object(served, entry)?));
    }
    let filter = Filter::new(served, call, &exchange.query)?;
    let chosen = entries.into_iter().filter(|entry| filter.matches(entry)).collect();
    listed(served, (form, encoding), chosen).await
}

/// The ComponentStatuses: the store and the tasks of this process, under Kubernetes' names for them.
async fn entries(state: &ServerState) -> Result<Vec<Arc<Entry>>, ApiError> {
    let stopping = state.shutdown.is_cancelled().then(|| "the server is shutting down".to_owned());
    let store = state.registry.store().read_index().await.err().map(|error| error.to_string());
    let parts = [("controller-manager", stopping.clone()), ("scheduler", stopping), ("etcd-0", store)];
    parts.into_iter().map(|(name, failure)| entry(name, failure)).collect()
}

fn entry(name: &str, failure: Option<String>) -> Result<Arc<Entry>, ApiError> {
    let condition = ComponentCondition {
        type_: "Healthy".into(),
        status: if failure.is_none() { "True" } else { "False" }.into(),
        message: failure.is_none().then(|| "ok".into()),
        error: failure,
    };
    let object = ComponentStatus {
        metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
        conditions: Some(vec![condition]),
    };
    unstored(Key::new("componentstatuses", "", name), &object)
}
