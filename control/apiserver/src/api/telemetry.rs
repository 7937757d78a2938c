//! The API group `telemetry.naru.dev`. [`naru_model::telemetry`] and [`naru_routing::route_check`] list its paths, which have the form of
//! resources, so that RBAC and audit policies can name them. Responses never reach the audit log.

use bytes::Bytes;
use http::Response;
use naru_model::{
    ApiError,
    telemetry::{
        GROUP, KEPT_SECONDS, LIST_SECONDS, LogLine, RequestRecord, TelemetryQuery, VERSION, Workload,
    },
};
use naru_routing::ObjectKey;
use serde_json::{Value, json};

use super::{aggregated, body::Body, exchange::Exchange, form, query::Query, responses::unaudited, usage};
use crate::telemetry::{Cursor, NodeTelemetry};

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;

/// Handles a request. `path` is what follows the API group.
pub async fn handle(mut exchange: Exchange<'_>, path: &str) -> Result<Response<Body>, ApiError> {
    aggregated::enter(&mut exchange).await?;
    exchange.get_only()?;
    // A watch was authorized with another verb than a read.
    if exchange.query.flag("watch") {
        return Err(ApiError::BadRequest(format!("{GROUP} has no watches: repeat the request")));
    }
    let (state, query) = (exchange.state, &exchange.query);
    let telemetry =
        NodeTelemetry { store: state.registry.store(), nodes: &state.nodes, shutdown: &state.shutdown };
    let body = match path.split('/').collect::<Vec<_>>()[..] {
        [VERSION, "workloads"] => list(&telemetry, None).await,
        [VERSION, "namespaces", namespace, "workloads"] => list(&telemetry, Some(namespace)).await,
        [VERSION, "namespaces", namespace, "workloads", name, ref subresource @ ..] => {
            if telemetry.created_at(namespace).is_none() {
                return Err(ApiError::NotFound { resource: "namespaces".into(), name: namespace.into() });
            }
            get(&telemetry, (namespace, name), subresource, query).await?
        }
        [VERSION, "namespaces", namespace, "routes", name] => {
            form::to_bytes(&telemetry.route_report(ObjectKey::new(namespace, name)).await)
        }
        [VERSION, "namespaces", namespace, "usage"] => {
            usage::get(telemetry.store, namespace, query.text("sinceTime")).await?
        }
        _ => return Err(ApiError::NoSuchPath),
    };
    Ok(unaudited("application/json", body))
}

async fn list(telemetry: &NodeTelemetry<'_>, namespace: Option<&str>) -> Bytes {
    let (workloads, unreachable) = telemetry.workloads(namespace, None, LIST_SECONDS).await;
    form::to_bytes(&json!({
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "kind": "WorkloadList",
        "metadata": {},
        "items": workloads.into_iter().map(object).collect::<Vec<_>>(),
        "unreachableNodes": unreachable,
    }))
}

async fn get(
    telemetry: &NodeTelemetry<'_>,
    (namespace, name): (&str, &str),
    subresource: &[&str],
    query: &Query<'_>,
) -> Result<Bytes, ApiError> {
    let cursor: Cursor = query.text("cursor").parse().map_err(ApiError::BadRequest)?;
    let limit = query.number("limit")?.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.filter(|limit| *limit > 0).unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT);
    Ok(match subresource {
        [] => {
            let (workloads, _) = telemetry.workloads(Some(namespace), Some(name), KEPT_SECONDS).await;
            let not_found =
                || ApiError::NotFound { resource: format!("workloads.{GROUP}"), name: name.into() };
            let workload = workloads.into_iter().find(|workload| workload.name == name);
            form::to_bytes(&object(workload.ok_or_else(not_found)?))
        }
        ["requests"] => {
            let only_failed = query.flag("failed");
            let query = |range| TelemetryQuery::Requests { range, only_failed };
            form::to_bytes(&telemetry.entries::<RequestRecord>((namespace, name), cursor, limit, query).await)
        }
        ["log"] if !query.text("sinceTime").is_empty() => {
            let since = query.text("sinceTime").parse::<jiff::Timestamp>();
            let since =
                since.map_err(|error| ApiError::BadRequest(format!("sinceTime is invalid: {error}")))?;
            form::to_bytes(
                &telemetry.archive((namespace, name), cursor, limit, since, query.flag("tail")).await,
            )
        }
        ["log"] => {
            let query = |range| TelemetryQuery::Log { range };
            form::to_bytes(&telemetry.entries::<LogLine>((namespace, name), cursor, limit, query).await)
        }
        ["imports"] => form::to_bytes(&telemetry.imports(namespace, name).await),
        _ => return Err(ApiError::NoSuchPath),
    })
}

fn object(workload: Workload) -> Value {
    let Workload {
        namespace,
        name,
        intervals,
        calls,
        routes,
        last_active_at,
        idle_pods,
        websockets,
        subscription_failure,
    } = workload;
    json!({
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "kind": "Workload",
        "metadata": { "namespace": namespace, "name": name },
        "intervals": intervals,
        "calls": calls,
        "routes": routes,
        "lastActiveAt": last_active_at,
        "idlePods": idle_pods,
        "websockets": websockets,
        "subscriptionFailure": subscription_failure,
    })
}
