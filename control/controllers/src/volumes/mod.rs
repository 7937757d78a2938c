//! Persistent storage: binds claims to volumes, requests new volumes, and reclaims those of deleted claims.
//!
//! A binding has two sides: `claimRef` of the volume, then `volumeName` of the claim. The volume's side is written
//! first and only if the volume is unchanged, so a volume never gets two claims. An interrupted binding is completed
//! from either side.
//!
//! Volumes are created and deleted by provisioners, such as the node agent (`naru.dev/directory`) or a CSI
//! driver's. They work with the same annotations and phases as in Kubernetes. Not here: choosing a node for
//! claims that wait for their first pod (`scheduler`), and mounting (`agent`).

mod attachment; // Which volumes are attached to which node.
mod binding; // The writes of a binding.
mod claim; // The next step for a claim.
mod ephemeral; // Claims that belong to a pod.
mod expansion; // Claims that grow.
mod provisioning; // Requests for new volumes.
mod recycling; // Volumes that are emptied for the next claim.
mod volume; // Phases of volumes, and their release.

#[cfg(test)]
mod tests;

pub use attachment::Attachments;
pub use ephemeral::EphemeralVolumes;
pub use expansion::Expansion;
pub use recycling::{ImageStore, ImportImageError};

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::StorageClass,
};
use naru_application::volume::VolumeLock;
use naru_model::{
    Object,
    storage::{claim_ref, class_of, class_of_volume, is_bound, volume_name},
};
use naru_store::Key;

use super::{
    common::emit_event,
    framework::{Cache, Change, ClusterView, Controller, Plan, decoded, key_of},
};

/// The interval at which a pending claim's event is repeated, because events expire.
const REMIND: Duration = Duration::from_mins(5);

/// Binds claims and volumes. Works on the keys of both, because each binding concerns one of each.
#[derive(Default)]
pub struct VolumeBinder {
    /// The image store to which the recycler image is added. If `None`, the image must exist already.
    pub images: Option<Arc<dyn ImageStore>>,
}

impl Controller for VolumeBinder {
    fn name(&self) -> &'static str {
        "persistent-volume-binder"
    }

    fn source(&self) -> &'static str {
        "persistentvolume-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<PersistentVolumeClaim>() {
            enqueue(change.entry.key.clone());
            // The end of an import or a move releases the earlier volume, or else the unfinished one.
            for claim in change.states().filter_map(decoded::<PersistentVolumeClaim>) {
                let Some(lock) = VolumeLock::of(&claim) else { continue };
                for name in volume_name(&claim).into_iter().chain([lock.id.as_str()]) {
                    enqueue(key_of::<PersistentVolume>("", name));
                }
            }
            if let Some(claim) = decoded::<PersistentVolumeClaim>(change.entry) {
                volumes_of(&claim, change.is_deleted, cache).for_each(enqueue);
            }
        } else if change.is::<PersistentVolume>() {
            enqueue(change.entry.key.clone());
            let states = change.states().filter_map(decoded::<PersistentVolume>).collect::<Vec<_>>();
            states.iter().filter_map(|volume| claim_key(volume)).for_each(&mut *enqueue);
            // A free volume may suit any claim of its class that waits.
            let free = states.first().filter(|volume| !change.is_deleted && claim_ref(volume).is_none());
            if let Some(volume) = free {
                let class = class_of_volume(volume).to_owned();
                waiting(cache, |wanted| wanted.unwrap_or_default() == class).for_each(enqueue);
            }
        } else if change.is::<Pod>() && change.entry.meta.namespace == recycling::NAMESPACE {
            let volume = recycling::volume_of(&change.entry.meta.name);
            if let Some(name) = volume {
                enqueue(key_of::<PersistentVolume>("", name));
            }
        } else if change.is::<StorageClass>() {
            // Claims without a class wait for a default one.
            let name = change.entry.key.name();
            waiting(cache, |wanted| wanted.is_none_or(|wanted| wanted == name)).for_each(enqueue);
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let Some(entry) = view.cache.entry(key) else { return Plan::nothing() };
        if key.resource() == "persistentvolumes" {
            decoded(entry)
                .map_or_else(Plan::nothing, |volume| volume::reconcile(&volume, view, self.images.as_ref()))
        } else {
            decoded(entry).map_or_else(Plan::nothing, |claim| claim::reconcile(&claim, view))
        }
    }

    fn pace(&self) -> Duration {
        Duration::from_millis(20)
    }
}

/// The claim to which the volume refers.
fn claim_key(volume: &PersistentVolume) -> Option<Key> {
    let reference = claim_ref(volume)?;
    Some(key_of::<PersistentVolumeClaim>(reference.namespace.as_deref()?, reference.name.as_deref()?))
}

/// The volumes that may have to change with the claim: its own and, when the claim is deleted, others that refer to it.
fn volumes_of<'a>(
    claim: &'a PersistentVolumeClaim,
    is_deleted: bool,
    cache: &'a Cache,
) -> impl Iterator<Item = Key> + 'a {
    let own = volume_name(claim).map(|name| key_of::<PersistentVolume>("", name));
    let key = key_of::<PersistentVolumeClaim>(claim.namespace(), claim.name());
    let all = is_deleted.then(|| cache.list::<PersistentVolume>(None)).into_iter().flatten();
    let others = all.filter(move |volume| claim_key(volume).as_ref() == Some(&key));
    own.into_iter().chain(others.map(|volume| key_of::<PersistentVolume>("", volume.name())))
}

/// The keys of unbound claims whose storage class satisfies `is_concerned`.
fn waiting<'a>(
    cache: &'a Cache,
    is_concerned: impl Fn(Option<&str>) -> bool + 'a,
) -> impl Iterator<Item = Key> + 'a {
    let claims = cache.list::<PersistentVolumeClaim>(None);
    let claims = claims.filter(move |claim| !is_bound(claim) && is_concerned(class_of(claim)));
    claims.map(|claim| key_of::<PersistentVolumeClaim>(claim.namespace(), claim.name()))
}

fn class(cache: &Cache, name: &str) -> Option<Arc<StorageClass>> {
    cache.get::<StorageClass>("", name)
}
