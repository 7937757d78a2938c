//! The ConfigMaps in which members share alerts and problems. Tenants can neither read nor write their namespace.

use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use naru_apimachinery::ApiClient;
use naru_model::{ApiError, Patch};
use naru_store::{Key, Snapshot};
use serde_json::json;

pub const NAMESPACE: &str = "kube-system";
pub const LEDGER: &str = "naru-alerts";
pub const LEDGER_KEY: &str = "ledger";
/// Has a list of problems under the name of each member that has any.
pub const MEMBER_PROBLEMS: &str = "naru-member-problems";
/// Has the newest snapshot under the name of each member that has one in a directory.
pub const MEMBER_SNAPSHOTS: &str = "naru-member-snapshots";
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

pub fn get(snapshot: &Snapshot, name: &str) -> Option<ConfigMap> {
    let map = snapshot.get(&Key::new("configmaps", NAMESPACE, name))?.typed::<ConfigMap>().ok()?;
    Some(ConfigMap::clone(&map))
}

pub fn value(snapshot: &Snapshot, name: &str, key: &str) -> Option<String> {
    get(snapshot, name)?.data?.remove(key)
}

/// Sets or removes one key, unless it has that value already. Returns whether it has it now.
pub async fn set(client: &ApiClient, name: &str, key: &str, wanted: Option<String>) -> bool {
    if value(&client.store().snapshot(), name, key) == wanted {
        return true;
    }
    let write = merge(client, "configmaps", name, json!({ "data": { key: wanted } }));
    let outcome = tokio::time::timeout(WRITE_TIMEOUT, write).await;
    let is_written = matches!(outcome, Ok(Ok(())));
    if !is_written {
        tracing::debug!(?outcome, name, "cannot write a ConfigMap of alerts; will retry");
    }
    is_written
}

/// Merges `fields` into an object of [`NAMESPACE`], which is created if it is missing.
pub async fn merge(
    client: &ApiClient,
    resource: &str,
    name: &str,
    mut fields: serde_json::Value,
) -> Result<(), ApiError> {
    fields["metadata"] = json!({ "namespace": NAMESPACE, "name": name });
    if client.store().snapshot().get(&Key::new(resource, NAMESPACE, name)).is_none() {
        match client.create_resource(resource, fields.clone()).await {
            Err(ApiError::AlreadyExists { .. }) => {}
            outcome => return outcome.map(drop),
        }
    }
    client.patch_resource(resource, NAMESPACE, name, "", Patch::Merge(fields)).await.map(drop)
}
