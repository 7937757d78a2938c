//! Reports that a claim waits for its volume to grow, until a resizer begins: the node agent for directories, or a CSI
//! driver's.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use naru_model::{
    quantity::Quantity,
    storage::{is_bound, requested},
};

use super::{REMIND, emit_event};
use crate::{
    common::is_deleting,
    framework::{ClusterView, Event, Plan, Reconciler},
};

pub struct Expansion;

impl Reconciler for Expansion {
    type Object = PersistentVolumeClaim;

    fn name(&self) -> &'static str {
        "expand-controller"
    }

    fn source(&self) -> &'static str {
        "volume_expand"
    }

    fn reconcile(&self, claim: &PersistentVolumeClaim, _view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let status = claim.status.clone().unwrap_or_default();
        let size = status.capacity.as_ref().and_then(|list| Quantity::try_from(list.get("storage")?).ok());
        let is_resizing = status.conditions.is_some_and(|conditions| !conditions.is_empty())
            || status.allocated_resource_statuses.is_some_and(|states| !states.is_empty());
        if is_bound(claim)
            && !is_deleting(claim)
            && size.is_some_and(|size| requested(claim) > size)
            && !is_resizing
        {
            let message = "waiting for an external controller to expand this PVC";
            plan.then([emit_event(claim, Event::normal("ExternalExpanding", message))]);
            plan.requeue_after(REMIND);
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        framework::{Typed, key_of},
        testing::SimulatedCluster,
    };
    use serde_json::{Value, json};

    fn events(status: Value) -> usize {
        let mut cluster = SimulatedCluster::default();
        let bound = json!({"pv.kubernetes.io/bind-completed": "yes"});
        let claim = json!({"metadata": {"name": "data", "namespace": "default", "annotations": bound}, "status": status,
            "spec": {"volumeName": "disk", "resources": {"requests": {"storage": "2Gi"}}}});
        cluster.add::<PersistentVolumeClaim>(serde_json::from_value(claim).expect("a claim"));
        cluster.reconcile(&Typed(Expansion), &key_of::<PersistentVolumeClaim>("default", "data"));
        cluster.events.len()
    }

    #[test]
    fn a_claim_that_outgrew_its_volume_is_told_until_a_resizer_begins() {
        assert_eq!(events(json!({"capacity": {"storage": "1Gi"}})), 1);
        assert_eq!(events(json!({"capacity": {"storage": "2Gi"}})), 0);
        let resizing = json!([{"type": "Resizing", "status": "True"}]);
        assert_eq!(events(json!({"capacity": {"storage": "1Gi"}, "conditions": resizing})), 0);
    }
}
