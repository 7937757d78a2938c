//! `pods/eviction`: deletes a pod if its disruption budgets allow that.

use http::Response;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use naru_model::ApiError;
use serde::{Deserialize, Serialize};

use super::{body::Body, exchange::Exchange, options::DeleteOptions, responses::created};
use crate::{admission::matching::Operation, registry::ApiCall};

/// An `Eviction` of `policy/v1`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Eviction {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    metadata: ObjectMeta,
    #[serde(skip_serializing_if = "Option::is_none")]
    delete_options: Option<DeleteOptions>,
}

/// Handles `POST …/pods/NAME/eviction`.
pub async fn handle(exchange: Exchange<'_>, call: &ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let registry = &exchange.state.registry;
    let typed = |eviction: &mut Eviction| {
        (eviction.api_version, eviction.kind) = ("policy/v1".into(), "Eviction".into());
    };
    let mut eviction = exchange.read_message("Eviction", typed).await?;
    let metadata = &mut eviction.metadata;
    metadata.name.get_or_insert_with(|| call.name.into());
    call.set_namespace(metadata)?;
    let check = |eviction: &Eviction| call.check_name_of("Eviction", &eviction.metadata);
    let eviction = registry.admit_message(call, (Operation::Create, "eviction"), eviction, check).await?;
    let (options, dry_run) = eviction.delete_options.unwrap_or_default().check()?;
    let call = ApiCall { dry_run: dry_run || call.dry_run, ..*call };
    registry.evict(&call, &options).await?;
    Ok(created())
}
