//! The requests for `/STORE/values` without a key, which read or write many keys at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::Method;
use naru_access::auth::Attributes;
use naru_keyvalue::{API_GROUP, JsonEntry, KeyValue, Tenant};
use naru_keyvalue_client::{Entry, Operation, Request};
use naru_model::ApiError;
use serde::Deserialize;
use serde_json::json;

use super::{exchange::Exchange, form, key_value::api_error, responses::success};

/// The body of a PATCH request.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
enum Batch {
    SetAll(BTreeMap<String, JsonEntry>),
    DeleteAll(Vec<String>),
}

/// Returns the response's JSON.
pub async fn handle(
    exchange: Exchange<'_>,
    key_value: &KeyValue,
    tenant: &Tenant,
    (namespace, store): (&str, &str),
) -> Result<Bytes, ApiError> {
    let on_store =
        Attributes { group: API_GROUP, resource: "stores", namespace, name: store, ..Attributes::default() };
    match exchange.parts.method {
        Method::GET => {
            // Keys are often secrets themselves.
            exchange.authorize_also(&Attributes { verb: "get", subresource: "keys", ..on_store }).await?;
            let cursor = exchange.query.all("continue").next();
            let page = key_value.entries(tenant, store, cursor).await.map_err(api_error)?;
            let entries: BTreeMap<_, _> =
                page.entries.into_iter().map(|(key, entry)| (key, JsonEntry::from(entry))).collect();
            Ok(form::to_bytes(&json!({ "entries": entries, "continue": page.cursor })))
        }
        Method::PATCH => {
            // Setting an expiry in the past deletes a key, too, so deleting needs no further right.
            let outcome = match serde_json::from_slice(&exchange.body.read().await?) {
                Ok(Batch::SetAll(entries)) => {
                    let entries: Vec<(_, Entry)> =
                        entries.into_iter().map(|(key, entry)| (key, entry.into())).collect();
                    key_value.set_entries(tenant, store, &entries).await
                }
                Ok(Batch::DeleteAll(keys)) => {
                    let request = Request { store: store.into(), operation: Operation::Delete(keys) };
                    key_value.execute(tenant, &request).await.map(drop)
                }
                // The parser's message could quote a value.
                Err(_) => {
                    return Err(ApiError::BadRequest(
                        r#"without the parameter "key", the body must be {"setAll": {KEY: {"value": BASE64, "expiresAt": SECONDS, "metadata": TEXT}}} or {"deleteAll": [KEY]}"#.into(),
                    ));
                }
            };
            outcome.map(|()| success(json!({ "name": store }))).map_err(api_error)
        }
        _ => Err(ApiError::BadRequest("the parameter \"key\" is missing".into())),
    }
}
