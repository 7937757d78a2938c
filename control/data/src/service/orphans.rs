//! Deletes the rows of deleted namespaces, and those of a temporary owner whose ConfigMap is gone.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use naru_data_client::Error;
use naru_guest_store::{NAMESPACES, Owners, next_sweep};
use naru_store::{DataBatch, DataStore, DataView, Scope, Snapshot, Store, StoreError};
use tokio::time::sleep;

use crate::rows::{Clock, Rows, blocking, unavailable};

/// The rows of one deletion. Even with the longest keys, they fit into a batch.
const BATCH_ROWS: usize = 512;
/// Bounds the searches that a tenant can cause by deleting ConfigMaps.
const SWEEP_DELAY: Duration = Duration::from_secs(1);

struct Orphan {
    /// The uid of the namespace.
    namespace: Arc<str>,
    space: Arc<str>,
    rows: u64,
}

/// Never returns.
pub async fn follow_owners(store: &DataStore, objects: &Store) {
    let rows = Rows { store: store.clone(), clock: Clock::system() };
    loop {
        let revision = objects.snapshot().revision();
        if let Err(error) = delete_orphans(&rows, objects).await {
            tracing::warn!(%error, "cannot delete orphaned data; will retry");
        }
        sleep(SWEEP_DELAY).await;
        next_sweep(objects, revision).await;
    }
}

pub async fn delete_orphans(rows: &Rows, objects: &Store) -> Result<(), Error> {
    // The rows are read first: each of their owners was created before the objects are read.
    let view = rows.local()?;
    objects.read_index().await.map_err(unavailable)?;
    let objects = objects.snapshot();
    let orphans = blocking(move || find_orphans(&view, &objects).map_err(unavailable)).await?;
    for orphan in orphans {
        // Rows that were written since are left to the next search, so that a busy writer cannot hold up this one.
        for _ in 0..orphan.rows.div_ceil(BATCH_ROWS as u64) {
            let (view, namespace, space) = (rows.local()?, orphan.namespace.clone(), orphan.space.clone());
            let batch = blocking(move || deletion(&view, &namespace, &space).map_err(unavailable)).await?;
            if batch.ops.is_empty() {
                break;
            }
            rows.write(batch).await?;
        }
    }
    Ok(())
}

fn find_orphans(view: &DataView, objects: &Snapshot) -> Result<Vec<Orphan>, StoreError> {
    let namespaces: Vec<_> = objects.range(&Scope::all(NAMESPACES), None).collect();
    let names: HashMap<&str, &str> =
        namespaces.iter().map(|namespace| (namespace.meta.uid.as_str(), namespace.key.name())).collect();
    // A cluster has no namespaces only before its first objects are written.
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut orphans = Vec::new();
    for namespace in view.namespaces()? {
        let mut owners = names.get(&*namespace).map(|name| Owners::new(objects, name));
        for (space, usage) in view.spaces(&namespace, "")? {
            let owner = space.split('/').nth(1).unwrap_or_default();
            if owners.as_mut().is_none_or(|owners| owners.is_orphan(owner)) {
                orphans.push(Orphan { namespace: namespace.clone(), space, rows: usage.rows });
            }
        }
    }
    Ok(orphans)
}

/// The batch that deletes the first rows of a space.
fn deletion(view: &DataView, namespace: &Arc<str>, space: &Arc<str>) -> Result<DataBatch, StoreError> {
    let mut batch = DataBatch::new(namespace, None);
    for row in view.prefix(namespace, space, &[])?.take(BATCH_ROWS) {
        batch.delete(space, Bytes::copy_from_slice(row?.key()));
    }
    Ok(batch)
}
