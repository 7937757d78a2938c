//! A namespace's uid, its usage of a store, and the tokens with which its pods prove it.

use std::time::Duration;

use k8s_openapi::{api::core::v1::ResourceQuota, jiff::Timestamp};
use naru_access::auth::{SignedToken, TokenIssuer};
use naru_apimachinery::{
    ApiClient,
    quota::{self, QUOTAS},
};
use naru_guest_store_client::{ServiceError, TOKEN_AUDIENCE};
use naru_model::{Object as _, quantity::Quantity};
use naru_store::{Key, Meta, Scope, Snapshot};
use tokio::time::sleep;

use crate::group::{Group, GroupKind};

pub const NAMESPACES: &str = "namespaces";
/// The interval of status updates. It bounds the API writes that guests can cause.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub fn namespace_uid(objects: &Snapshot, namespace: &str) -> Option<String> {
    objects.get(&Key::new(NAMESPACES, "", namespace)).map(|entry| entry.meta.uid.clone())
}

/// Writes the usage of `resource` to the status of ResourceQuotas. `usage` returns the bytes of a Namespace.
/// Never returns.
pub async fn report_usage(client: &ApiClient, resource: &str, usage: &(dyn Fn(&Meta) -> Option<u64> + Sync)) {
    loop {
        let quotas = client.store().snapshot().list::<ResourceQuota>(&Scope::all(QUOTAS));
        for quota in quotas {
            let Some(reported) = quota::used(&quota).remove(resource) else { continue };
            let Some(namespace) = client.store().snapshot().get(&Key::new(NAMESPACES, "", quota.namespace()))
            else {
                continue;
            };
            let Some(bytes) = usage(&namespace.meta).map(|bytes| bytes as i64) else { continue };
            if reported.value() == bytes {
                continue;
            }
            let mut quota = ResourceQuota::clone(&quota);
            let used = quota.status.get_or_insert_default().used.get_or_insert_default();
            used.insert(resource.into(), Quantity::from_bytes(bytes).into());
            if let Err(error) = client.update_status(&quota).await {
                tracing::debug!(%error, resource, "cannot update the usage of a ResourceQuota; will retry");
            }
        }
        sleep(REPORT_INTERVAL).await;
    }
}

/// Checks a token's signature, and waits until this member knows the pod, which may be new.
pub async fn verify_token<K: GroupKind>(
    group: &Group<K>,
    issuer: &TokenIssuer,
    token: String,
) -> Result<SignedToken, K::Error> {
    let token = issuer.verify(token);
    let token = token.ok_or_else(|| K::Error::unauthorized("the token is not from this cluster".into()))?;
    group.objects.catch_up().await.map_err(K::unavailable)?;
    Ok(token)
}

/// Checks that the token's pod still exists, and passes its namespace to `find`.
pub fn pod_tenant<T, E: ServiceError>(
    objects: &Snapshot,
    issuer: &TokenIssuer,
    token: &SignedToken,
    find: impl FnOnce(&str) -> Option<T>,
) -> Result<T, E> {
    let namespace = issuer.pod_namespace(token, TOKEN_AUDIENCE, objects, Timestamp::now());
    let tenant = find(&namespace.map_err(|error| E::unauthorized(error.to_string()))?);
    tenant.ok_or_else(|| E::unauthorized("the pod's namespace was deleted".into()))
}
