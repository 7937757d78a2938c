//! `GET /apis/telemetry.naru.dev/v1alpha1/namespaces/NAMESPACE/usage?sinceTime=TIME`: a tenant's usage, by the hour.

use bytes::Bytes;
use jiff::Timestamp;
use naru_clock::Clock;
use naru_model::{ApiError, tenant, usage::Hour};
use naru_store::{Key, Store};

use super::form;

/// Without `since`, the report has all hours that are kept.
pub async fn get(store: &Store, namespace: &str, since: &str) -> Result<Bytes, ApiError> {
    let since = if since.is_empty() { Ok(Timestamp::UNIX_EPOCH) } else { since.parse::<Timestamp>() };
    let since = since.map_err(|error| ApiError::BadRequest(format!("sinceTime is invalid: {error}")))?;
    // A member that lags would report too little.
    store.read_index().await?;
    let view = store.snapshot();
    let found = view.get(&Key::new("namespaces", "", namespace));
    let found = found
        .filter(|entry| tenant::is_tenant(&*entry.meta.labels))
        .ok_or_else(|| ApiError::NotFound { resource: "tenants".into(), name: namespace.into() })?;
    let now = Hour::of_millis(Clock::system().agreed_now());
    let report = crate::usage::report(&view, &found.meta, Hour::of(since), now);
    Ok(form::to_bytes(&report.map_err(|error| ApiError::Internal(error.to_string()))?))
}
