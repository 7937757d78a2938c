//! A pod's access to the cluster's key-value store and data store, which accept the same credentials.

use std::sync::Arc;

use naru_data_client::{Access, AccessError, Client, DataService};
use naru_wasm_settings::KeyValueAccess;

use super::network::PodHost;

/// A new client of the data store with the pod's identity. It connects on first use.
pub fn data_service(host: Arc<dyn PodHost>) -> Arc<dyn DataService> {
    Arc::new(Client::new(move || store_access(host.clone())))
}

/// The pod's current credentials.
pub async fn store_access(host: Arc<dyn PodHost>) -> Result<Access, AccessError> {
    let KeyValueAccess { servers, ca_certificates, token } = host.key_value_access().await?;
    Ok(Access { servers, ca_certificates, token: token.expose().to_owned() })
}
