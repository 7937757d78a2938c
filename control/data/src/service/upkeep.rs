//! The regular collection of old rows, and the start of the store for Queues.

use std::{collections::HashMap, sync::Arc, time::Duration};

use naru_guest_store::{Group, NAMESPACES};
use naru_store::{DataStore, Scope, Store, StoreError};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{group::DataGroup, router::Leadership};
use crate::{queues::QUEUES, tenant::Tenant};

const COLLECT_INTERVAL: Duration = Duration::from_secs(10);
/// The time after which a namespace's collection goes on beside that of the next one.
const TURN: Duration = Duration::from_millis(100);
const START_RETRY: Duration = Duration::from_secs(1);

/// Collects the old rows of one namespace after another. Never returns.
pub async fn collect(leadership: &Leadership, objects: &Store, total_bytes: u64) {
    // By the uid of the namespace.
    let mut slow: HashMap<Arc<str>, AbortOnDropHandle<()>> = HashMap::new();
    loop {
        sleep(COLLECT_INTERVAL).await;
        slow.retain(|_, task| !task.is_finished());
        let tenants = tenants_with_rows(&leadership.store, objects, total_bytes).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the namespaces that have data; will retry");
            Vec::new()
        });
        for tenant in tenants {
            if slow.contains_key(&tenant.uid) {
                continue;
            }
            let (uid, executor) = (tenant.uid.clone(), leadership.executor.clone());
            let mut task = AbortOnDropHandle::new(tokio::spawn(async move {
                if let Err(error) = executor.collect(&tenant).await {
                    tracing::warn!(%error, namespace = &*tenant.name, "cannot collect old data; will retry");
                }
            }));
            if timeout(TURN, &mut task).await.is_err() {
                slow.insert(uid, task);
            }
        }
    }
}

fn tenants_with_rows(
    store: &DataStore,
    objects: &Store,
    total_bytes: u64,
) -> Result<Vec<Tenant>, StoreError> {
    let (mut uids, objects) = (store.view()?.namespaces()?, objects.snapshot());
    uids.sort_unstable();
    let namespaces = objects.range(&Scope::all(NAMESPACES), None);
    let used = namespaces
        .filter(|namespace| uids.binary_search_by_key(&namespace.meta.uid.as_str(), |uid| &**uid).is_ok());
    Ok(used.filter_map(|namespace| Tenant::find(&objects, namespace.key.name(), total_bytes)).collect())
}

/// Waits until the store is open, and starts it if there is a Queue: its status and its ticks need no request.
pub async fn start_for_queues(group: &Group<DataGroup>) -> &DataStore {
    let start = async {
        loop {
            wait_for_queue(&group.objects).await;
            if let Err(error) = group.started().await {
                tracing::warn!(%error, "cannot start the data store for a Queue; will retry");
            }
            sleep(START_RETRY).await;
        }
    };
    tokio::select! {
        biased;
        store = group.store.wait() => store,
        () = start => unreachable!("it never returns"),
    }
}

async fn wait_for_queue(objects: &Store) {
    loop {
        let revision = objects.snapshot().revision();
        if objects.snapshot().range(&Scope::all(QUEUES), None).next().is_some() {
            return;
        }
        if let Ok(mut watch) = objects.watch(Scope::all(QUEUES), revision) {
            let _ = watch.next().await;
        }
        // Bounds the lists that many changes can cause.
        sleep(TURN).await;
    }
}
