//! The tasks that one member runs for all: membership, the values of deleted namespaces, and the status of quotas.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::ResourceQuota;
use naru_apimachinery::{
    ApiClient,
    quota::{self, KEY_VALUE_BYTES, QUOTAS},
};
use naru_keyvalue_client::MAX_BATCH_KEYS;
use naru_model::{Object as _, quantity::Quantity};
use naru_store::{Change, EventKind, Op, Precondition, Scope, Store, StoreError, VALUES};
use tokio::time::{sleep, timeout};

use crate::{
    group::Group,
    tenant::{NAMESPACES, namespace_uid},
};

/// The interval of searches for orphaned values while no namespace is deleted. A write in flight can outlive its namespace.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The interval of status updates. It bounds the API writes that guests can cause.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Maintains the group whenever this member is its leader. Never returns.
pub async fn run(group: Arc<Group>) {
    let values = group.values.wait().await;
    loop {
        let term = values.leads().await;
        tokio::select! {
            () = values.lost(term) => (),
            () = values.follow_members(&group.objects) => (),
            () = follow_namespaces(values, &group.objects) => (),
        }
        // A store that has stopped still names its last term, and loses it at once.
        tokio::task::yield_now().await;
    }
}

async fn follow_namespaces(values: &Store, objects: &Store) {
    loop {
        let revision = objects.snapshot().revision();
        if let Err(error) = delete_orphans(values, objects).await {
            tracing::warn!(%error, "cannot delete the values of deleted namespaces; will retry");
        }
        let Ok(mut watch) = objects.watch(Scope::all(NAMESPACES), revision) else { continue };
        let deleted =
            async { while watch.next().await.is_ok_and(|event| event.kind != EventKind::Deleted) {} };
        let _ = timeout(SWEEP_INTERVAL, deleted).await;
    }
}

async fn delete_orphans(values: &Store, objects: &Store) -> Result<(), StoreError> {
    // The values are read first: each of their namespaces was created before the namespaces are read.
    let view = values.snapshot();
    objects.read_index().await?;
    let mut orphans: BTreeSet<&str> = view.value_namespaces().collect();
    for namespace in objects.snapshot().range(&Scope::all(NAMESPACES), None) {
        orphans.remove(namespace.meta.uid.as_str());
    }
    for uid in orphans {
        let keys: Vec<_> =
            view.range(&Scope::namespace(VALUES, uid), None).map(|entry| entry.key.clone()).collect();
        for batch in keys.chunks(MAX_BATCH_KEYS) {
            let delete = |key| Op { key, precondition: Precondition::Any, change: Change::Delete };
            values.transact(batch.iter().cloned().map(delete).collect()).await?;
        }
    }
    Ok(())
}

pub async fn report_usage(values: &Store, client: &ApiClient) {
    loop {
        let quotas = client.store().snapshot().list::<ResourceQuota>(&Scope::all(QUOTAS));
        for quota in quotas {
            let Some(reported) = quota::used(&quota).remove(KEY_VALUE_BYTES) else { continue };
            let Some(uid) = namespace_uid(&client.store().snapshot(), quota.namespace()) else { continue };
            let bytes = values.snapshot().value_bytes_in(&uid) as i64;
            if reported.value() == bytes {
                continue;
            }
            let mut quota = ResourceQuota::clone(&quota);
            let used = quota.status.get_or_insert_default().used.get_or_insert_default();
            used.insert(KEY_VALUE_BYTES.into(), Quantity::from_bytes(bytes).into());
            if let Err(error) = client.update_status(&quota).await {
                tracing::debug!(%error, "cannot update the key-value usage of a ResourceQuota; will retry");
            }
        }
        sleep(REPORT_INTERVAL).await;
    }
}
