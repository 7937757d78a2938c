//! Does what the sidecars of storage drivers do, for drivers that come without them (`naru_model::csi`).
//!
//! Each sidecar's job is a separate controller. It decides from the cache, and calls the driver through the agent of a
//! node that runs the driver's controller service. So nodes need no permissions for this, and a driver gets only the
//! secrets of its own calls, if the administrator trusts the node.
//!
//! **Invariant:** before a driver is called, an object with a finalizer records the intent, and all calls are
//! idempotent. So a volume neither leaks nor gets lost, no matter which process exits when.
//!
//! Specification: <https://github.com/container-storage-interface/spec/blob/master/spec.md>

mod attacher; // Attaches volumes to nodes.
mod calls; // Calls to drivers, and their responses.
mod capacity; // Reports free space.
mod provisioner; // Creates volumes for claims.
mod reclaimer; // Deletes volumes.
mod requests; // The parts of requests that come from a class and a claim.
mod resizer; // Expands volumes.
mod service; // Finds a driver's controller service.
mod snapshot_kinds; // The API of snapshots.
mod snapshotter; // Makes and deletes snapshots.
mod sources; // Snapshots and claims that new volumes are copied from.
#[cfg(test)]
mod tests;

pub use attacher::Attacher;
pub use calls::Calls;
pub use capacity::Capacities;
pub use provisioner::Provisioner;
pub use reclaimer::Reclaimer;
pub use resizer::Resizer;
pub use snapshotter::Snapshotter;

use std::time::Duration;

use k8s_openapi::{
    api::{
        core::v1::Node,
        storage::v1::{CSIDriver, CSINode},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_csi::CallError;
use naru_model::{Object, pod::is_node_ready};
use serde_json::json;

use super::{
    common::emit_event,
    framework::{Change, Plan, Write, decoded, key_of},
};

/// The number of concurrent calls per CSI controller.
const CONCURRENCY: usize = 64;

/// The delay before retrying a call that could not even be made, for example because a Secret is missing.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Whether this change may affect whose sidecars serve a driver, or on which node.
fn concerns_services(change: &Change<'_>) -> bool {
    let is_ready = |entry| decoded::<Node>(entry).is_some_and(|node| is_node_ready(&node));
    change.is::<CSINode>()
        || change.is::<CSIDriver>()
        || (change.is::<Node>() && change.previous.is_some_and(is_ready) != is_ready(change.entry))
}

fn has_finalizer(metadata: &ObjectMeta, finalizer: &str) -> bool {
    metadata.finalizers.iter().flatten().any(|present| present == finalizer)
}

/// Adds a finalizer or removes it, unless the object was changed in the meantime.
fn set_finalizer<T: Object>(object: &T, finalizer: &str, is_wanted: bool) -> Write {
    let metadata = object.metadata();
    let mut finalizers = metadata.finalizers.clone().unwrap_or_default();
    finalizers.retain(|present| present != finalizer);
    if is_wanted {
        finalizers.push(finalizer.into());
    }
    let patch = json!({ "metadata": {
        "uid": metadata.uid, "resourceVersion": metadata.resource_version, "finalizers": finalizers,
    } });
    Write::merge_patch(key_of::<T>(object.namespace(), object.name()), "", patch)
}

/// Makes sure that the object is requeued after a failure.
fn try_again(plan: &mut Plan) {
    if plan.again.is_none() {
        plan.requeue_after(RECHECK_INTERVAL);
    }
}

/// The error for a response that no correct driver returns.
fn nonsense(what: &str) -> CallError {
    CallError::new(naru_csi::Code::Internal, what)
}
