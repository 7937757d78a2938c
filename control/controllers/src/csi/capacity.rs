//! Reports the free space of drivers, as `external-provisioner` does, for the scheduler: a CSIStorageCapacity for each
//! class and each topology in which the driver has nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::{
    api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass},
    apimachinery::pkg::api::resource::Quantity as ApiQuantity,
};
use naru_csi::{
    ControllerRpc,
    v1::{GetCapacityRequest, GetCapacityResponse, Topology},
};
use naru_model::{Object, csi::Duty, quantity::Quantity, storage::is_allowed_in};
use naru_store::Key;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{
    Calls,
    calls::Progress,
    concerns_services, requests,
    service::{Sidecar, sidecar},
};
use crate::framework::{Action, Cache, Change, ClusterView, Plan, Reconciler, Write, key_of};

const CAPACITIES: &str = "csistoragecapacities.storage.k8s.io";
const NAMESPACE: &str = "kube-system";
const EVERY: Duration = Duration::from_mins(1);

pub struct Capacities {
    pub calls: Arc<Calls>,
}

impl Reconciler for Capacities {
    type Object = StorageClass;

    fn name(&self) -> &'static str {
        "csi-capacity"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if concerns_services(change) {
            cache
                .list::<StorageClass>(None)
                .for_each(|class| enqueue(key_of::<StorageClass>("", class.name())));
        }
    }

    fn reconcile(&self, class: &StorageClass, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let driver = view.cache.get::<CSIDriver>("", &class.provisioner);
        if driver.is_none_or(|driver| driver.spec.storage_capacity != Some(true)) {
            return plan;
        }
        let Sidecar::Naru(service) = sidecar(view.cache, &class.provisioner, Duty::Provisioner) else {
            return plan;
        };
        if !service.can(ControllerRpc::GetCapacity) {
            return plan;
        }
        let topologies = topologies(view.cache, class);
        let mut is_complete = true;
        let mut writes = Vec::new();
        for place in &topologies {
            let request = GetCapacityRequest {
                volume_capabilities: Vec::new(),
                parameters: requests::parameters(&class.parameters.clone().unwrap_or_default()),
                accessible_topology: (!place.is_empty()).then(|| Topology { segments: place.clone() }),
            };
            let name = name(class, place);
            match self.calls.call(&name, &service, &request, view.now, &mut plan) {
                Progress::Done(response) => writes.extend(write(view.cache, class, place, &name, &response)),
                Progress::Failed(error) => {
                    tracing::warn!(driver = class.provisioner, %error, "the free space is not known");
                }
                Progress::Waiting => is_complete = false,
            }
        }
        let wanted: Vec<_> = topologies.iter().map(|place| name(class, place)).collect();
        let old = view.cache.list::<CSIStorageCapacity>(Some(NAMESPACE));
        let old = old.filter(|old| is_owned(old, class) && !wanted.iter().any(|name| name == old.name()));
        writes.extend(old.map(|old| Write::delete(&*old)));
        plan.then(writes);
        if is_complete {
            plan.requeue_after(EVERY);
        }
        plan
    }
}

/// The topology segments in which the StorageClass's volumes can be provisioned. A driver without topology has a
/// single, empty one.
fn topologies(cache: &Cache, class: &StorageClass) -> Vec<BTreeMap<String, String>> {
    let nodes = cache.list::<CSINode>(None);
    let nodes = nodes.filter(|node| node.spec.drivers.iter().any(|driver| driver.name == class.provisioner));
    let topologies = nodes.map(|node| requests::place(cache, &node, &class.provisioner).unwrap_or_default());
    let mut topologies: Vec<_> = topologies.filter(|place| is_allowed_in(class, Some(place))).collect();
    topologies.sort_unstable();
    topologies.dedup();
    topologies
}

fn name(class: &StorageClass, place: &BTreeMap<String, String>) -> String {
    let digest = Sha256::digest(format!("{} {place:?}", class.uid()));
    format!("csisc-{}", hex::encode(&digest[..8]))
}

fn is_owned(capacity: &CSIStorageCapacity, class: &StorageClass) -> bool {
    capacity.metadata.owner_references.iter().flatten().any(|owner| owner.uid == class.uid())
}

/// Creates or updates the CSIStorageCapacity. `None` if it is up to date.
fn write(
    cache: &Cache,
    class: &StorageClass,
    place: &BTreeMap<String, String>,
    name: &str,
    response: &GetCapacityResponse,
) -> Option<Write> {
    let quantity = |bytes: i64| ApiQuantity::from(Quantity::from_bytes(bytes.max(0)));
    let capacity = quantity(response.available_capacity);
    let largest = response.maximum_volume_size.map(|size| quantity(size.value));
    let known = cache.get::<CSIStorageCapacity>(NAMESPACE, name);
    let sizes = json!({ "capacity": capacity, "maximumVolumeSize": largest });
    if let Some(known) = known {
        let is_same = known.capacity.as_ref() == Some(&capacity) && known.maximum_volume_size == largest;
        let key = Key::new(CAPACITIES, NAMESPACE, name);
        return (!is_same).then(|| Write::merge_patch(key, "", sizes));
    }
    let mut object: Value = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "CSIStorageCapacity",
        "metadata": {
            "name": name,
            "namespace": NAMESPACE,
            "labels": { "csi.storage.k8s.io/drivername": class.provisioner },
            "ownerReferences": [{
                "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "name": class.name(), "uid": class.uid(),
            }],
        },
        "storageClassName": class.name(),
        "nodeTopology": { "matchLabels": place },
        "capacity": capacity,
    });
    if let Some(largest) = largest {
        object["maximumVolumeSize"] = json!(largest);
    }
    Some(Action::CreateResource { resource: CAPACITIES, object }.into())
}
