//! Gives computed objects the form of stored ones, so that they are listed and printed alike.

use std::sync::Arc;

use http::Response;
use naru_apimachinery::Served;
use naru_model::{ApiError, Object};
use naru_store::{Draft, Entry, Key, Revision};
use serde_json::json;

use super::{body::Body, encoding::Encoding, form::Form, list, responses::list_response};

/// The response to a list of computed objects.
pub(super) async fn listed(
    served: &Served,
    (form, encoding): (Form, Encoding),
    entries: Vec<Arc<Entry>>,
) -> Result<Response<Body>, ApiError> {
    let body = list::handle(served, (form, encoding), entries, json!({})).await?;
    Ok(list_response(encoding, body))
}

/// The entry that `object` would have if it were stored under `key`, without a revision.
pub fn unstored<T: Object>(key: Key, object: &T) -> Result<Arc<Entry>, ApiError> {
    unstored_draft(key, Draft::new(object))
}

/// Like [`unstored`], for an object that is already serialized.
pub fn unstored_draft(key: Key, draft: Result<Draft, serde_json::Error>) -> Result<Arc<Entry>, ApiError> {
    let mut draft = draft.map_err(|error| ApiError::Internal(error.to_string()))?;
    draft.revision_at = 0;
    Ok(Arc::new(Entry::new(key, Revision(0), &draft)))
}
