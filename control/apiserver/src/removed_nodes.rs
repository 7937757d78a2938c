//! Rejects the nodes that `naru host rm` has removed. They are known by name and key, so another host can take the name.

use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::StatusCause};
use naru_model::{
    ApiError,
    node_key::{REMOVED_CAUSE, REMOVED_KEYS, REMOVED_KEYS_NAMESPACE, removed_entry},
};
use naru_store::{Key, Store};

/// Fails if the node with this name and the key with this digest was removed.
pub fn check(store: &Store, node: &str, key_digest: &str) -> Result<(), ApiError> {
    let entry = store.snapshot().get(&Key::new("configmaps", REMOVED_KEYS_NAMESPACE, REMOVED_KEYS));
    let Some(record) = entry.and_then(|entry| entry.typed::<ConfigMap>().ok()) else { return Ok(()) };
    let removed = record.data.as_ref().and_then(|data| data.get(&removed_entry(key_digest)));
    if removed.is_none_or(|name| name != node) {
        return Ok(());
    }
    Err(ApiError::Refused {
        resource: "nodes".into(),
        name: node.into(),
        message: "this host was removed from the cluster; it can join again with an empty data directory"
            .into(),
        causes: vec![StatusCause { reason: Some(REMOVED_CAUSE.into()), ..StatusCause::default() }],
    })
}
