//! The objects with which data is deleted: its namespace, and for a temporary store a ConfigMap.
//!
//! **Invariant:** a search for orphans reads the data first, and the objects after a read index. So each owner that it misses
//! was deleted, and is not merely new.

use std::{collections::BTreeSet, time::Duration};

use naru_store::{EventKind, Revision, Scope, Snapshot, Store};
use tokio::time::sleep;

use crate::namespaces::NAMESPACES;

/// The prefix of a store that lasts as long as a ConfigMap of its namespace. The uid of that follows, and optionally a dot
/// and any suffix.
pub const OWNED_STORE_PREFIX: &str = "naru-owned.";
const CONFIG_MAPS: &str = "configmaps";
/// The interval of searches for orphans while no owner is deleted. A write in flight can outlive its owner.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The ConfigMaps of a namespace, which are read on first use.
pub struct Owners<'a> {
    objects: &'a Snapshot,
    namespace: &'a str,
    uids: Option<BTreeSet<String>>,
}

impl<'a> Owners<'a> {
    pub fn new(objects: &'a Snapshot, namespace: &'a str) -> Self {
        Self { objects, namespace, uids: None }
    }

    /// Whether the name of a store has [`OWNED_STORE_PREFIX`], and its ConfigMap is gone.
    pub fn is_orphan(&mut self, store: &str) -> bool {
        let Some(name) = store.strip_prefix(OWNED_STORE_PREFIX) else { return false };
        let uids = self.uids.get_or_insert_with(|| {
            let maps = self.objects.range(&Scope::namespace(CONFIG_MAPS, self.namespace), None);
            maps.map(|map| map.meta.uid.clone()).collect()
        });
        !uids.contains(name.split('.').next().unwrap_or_default())
    }
}

/// Waits until the next search for orphans is due. `revision` is that of the objects before the last one.
pub async fn next_sweep(objects: &Store, revision: Revision) {
    tokio::select! {
        () = deletion(objects, NAMESPACES, revision) => (),
        () = deletion(objects, CONFIG_MAPS, revision) => (),
        () = sleep(SWEEP_INTERVAL) => (),
    }
}

/// Waits until an object of `resource` is deleted after `revision`, or may have been.
async fn deletion(objects: &Store, resource: &'static str, revision: Revision) {
    let Ok(mut watch) = objects.watch(Scope::all(resource), revision) else { return };
    while watch.next().await.is_ok_and(|event| event.kind != EventKind::Deleted) {}
}
