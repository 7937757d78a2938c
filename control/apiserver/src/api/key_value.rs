//! The key-value store over HTTP: `/apis/keyvalue.naru.dev/v1/namespaces/NAMESPACE/stores[/STORE/keys|values]`.
//!
//! The paths have the form of resources, so that RBAC and audit policies can name them. A key can be any text, so it is a query
//! parameter. Values never reach the audit log. docs/reference/storage.md lists the requests.

use http::{Method, Response, StatusCode};
use k8s_openapi::ByteString;
use naru_keyvalue::JsonEntry;
use naru_keyvalue_client::{self as protocol, Error, Operation, Request};
use naru_model::{ApiError, StoreOutage};
use serde::Deserialize;
use serde_json::json;

use super::{
    aggregated,
    body::Body,
    exchange::Exchange,
    form, key_value_batches,
    responses::{json_response, success, unaudited},
};

/// The body of a PATCH request.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
enum AtomicUpdate {
    Increment(i64),
    CompareAndSwap {
        expected: Option<ByteString>,
        value: ByteString,
    },
    /// Unlike a parameter of PUT, this keeps the metadata out of the audit log.
    Set(JsonEntry),
}

/// Handles a request. `path` is what follows the API group.
pub async fn handle(mut exchange: Exchange<'_>, path: &str) -> Result<Response<Body>, ApiError> {
    aggregated::enter(&mut exchange).await?;
    let key_value = exchange.state.key_value.as_ref().ok_or(ApiError::NoSuchPath)?;
    let (namespace, store, subresource) = match path.split('/').collect::<Vec<_>>()[..] {
        ["v1", "namespaces", namespace, "stores"] => (namespace, "", ""),
        ["v1", "namespaces", namespace, "stores", store, subresource @ ("keys" | "values")] => {
            (namespace, store, subresource)
        }
        _ => return Err(ApiError::NoSuchPath),
    };
    // A watch was authorized with another verb than a read.
    if exchange.query.flag("watch") || exchange.query.has("dryRun") {
        return Err(ApiError::BadRequest("the key-value store has neither watches nor dry runs".into()));
    }
    let tenant = key_value.latest_tenant(namespace).await.map_err(api_error)?;
    let tenant =
        tenant.ok_or_else(|| ApiError::NotFound { resource: "namespaces".into(), name: namespace.into() })?;
    if subresource.is_empty() {
        exchange.get_only()?;
        let stores = key_value.stores(&tenant).await.map_err(api_error)?;
        return Ok(json_response(StatusCode::OK, form::to_bytes(&stores)));
    }
    exchange.gather_for_store().await?;
    if subresource == "values" && exchange.query.all("key").next().is_none() {
        let body = key_value_batches::handle(exchange, key_value, &tenant, (namespace, store)).await?;
        return Ok(unaudited("application/json", body));
    }
    let name = exchange.query.text("key").to_owned();
    let request = Request { store: store.into(), operation: operation(exchange, subresource).await? };
    let body = match key_value.execute(&tenant, &request).await.map_err(api_error)? {
        protocol::Response::Values(mut values) => {
            let value =
                values.pop().flatten().ok_or_else(|| ApiError::NotFound { resource: "key".into(), name })?;
            return Ok(unaudited("application/octet-stream", value));
        }
        protocol::Response::Done => success(json!({ "name": name })),
        protocol::Response::Flag(is_swapped) => form::to_bytes(&json!({ "swapped": is_swapped })),
        protocol::Response::Keys(page) => {
            form::to_bytes(&json!({ "keys": page.keys, "continue": page.cursor }))
        }
        protocol::Response::Counter(value) => form::to_bytes(&json!({ "value": value })),
        protocol::Response::Entry(entry) => form::to_bytes(&entry.map(JsonEntry::from)),
        protocol::Response::Listing(_) => unreachable!("no request of the API lists attributes"),
    };
    Ok(unaudited("application/json", body))
}

async fn operation(exchange: Exchange<'_>, subresource: &str) -> Result<Operation, ApiError> {
    let parameter = |name| exchange.query.all(name).next().map(str::to_owned);
    if subresource == "keys" {
        exchange.get_only()?;
        return Ok(Operation::List(parameter("continue")));
    }
    let key = parameter("key").unwrap_or_default();
    Ok(match exchange.parts.method {
        Method::GET if exchange.query.flag("attributes") => Operation::GetEntry(key),
        Method::GET => Operation::Get(vec![key]),
        Method::PUT => Operation::Set(vec![(key, exchange.body.read().await?)]),
        Method::DELETE => Operation::Delete(vec![key]),
        Method::PATCH => match serde_json::from_slice(&exchange.body.read().await?) {
            Ok(AtomicUpdate::Increment(delta)) => Operation::Increment { key, delta },
            Ok(AtomicUpdate::CompareAndSwap { expected, value }) => Operation::CompareAndSwap {
                key,
                expected: expected.map(|bytes| bytes.0.into()),
                value: value.0.into(),
            },
            Ok(AtomicUpdate::Set(entry)) => Operation::SetEntry { key, entry: entry.into() },
            // The parser's message could quote a value.
            Err(_) => {
                return Err(ApiError::BadRequest(
                    r#"the body must be {"increment": NUMBER}, {"compareAndSwap": {"expected": BASE64, "value": BASE64}} or {"set": {"value": BASE64, "expiresAt": SECONDS, "metadata": TEXT}}"#.into(),
                ));
            }
        },
        _ => return Err(ApiError::MethodNotAllowed),
    })
}

pub fn api_error(error: Error) -> ApiError {
    match error {
        Error::Invalid(_) | Error::NotACounter => ApiError::BadRequest(error.to_string()),
        Error::QuotaExceeded(_) | Error::Unauthorized(_) => ApiError::Forbidden(error.to_string()),
        Error::Unavailable(_) => {
            ApiError::StoreUnavailable { message: error.to_string(), outage: StoreOutage::GuestStore }
        }
        Error::OutcomeUnknown => ApiError::OutcomeUnknown,
    }
}
