//! Requests a claim's volume from a provisioner, through annotations on the claim.

use std::collections::HashMap;

use k8s_openapi::api::{
    core::v1::{Namespace, Node, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use naru_model::{
    Object,
    pod::is_node_ready,
    storage::{
        BETA_PROVISIONER, DIRECTORY_PROVISIONER, PROVISIONER, SELECTED_NODE, annotation, is_allowed_in,
    },
};
use serde_json::{Map, Value, json};

use super::{REMIND, binding::patch_claim, claim::wait, emit_event};
use crate::framework::{Cache, ClusterView, Event, Plan};

/// Requests a volume of the class. The result is a new volume for this claim, which the binder then finds.
pub fn request_volume(
    claim: &PersistentVolumeClaim,
    class_name: &str,
    class: Option<&StorageClass>,
    view: &ClusterView<'_>,
) -> Plan {
    let failed = |message: String| wait(claim, Event::warning("ProvisioningFailed", message));
    let Some(class) = class else {
        return failed(format!("storageclass.storage.k8s.io {class_name:?} not found"));
    };
    let provisioner = class.provisioner.as_str();
    if provisioner.starts_with("kubernetes.io/") {
        return failed(format!("no volume plugin matched name: {provisioner}"));
    }
    let mut missing = Map::new();
    for name in [PROVISIONER, BETA_PROVISIONER] {
        if annotation(&claim.metadata, name) != Some(provisioner) {
            missing.insert(name.into(), provisioner.into());
        }
    }
    if provisioner == DIRECTORY_PROVISIONER {
        match (annotation(&claim.metadata, SELECTED_NODE), emptiest_node(claim, class, view.cache)) {
            (Some(node), _) if view.cache.get::<Node>("", node).is_some() => (),
            // The selected node was deleted, and with it any provisioning in progress.
            (Some(_), _) if naru_model::storage::waits_for_consumer(class) => {
                missing.insert(SELECTED_NODE.into(), Value::Null);
            }
            (_, Some(node)) => drop(missing.insert(SELECTED_NODE.into(), node.into())),
            (_, None) => return failed(format!("no node is ready for a volume of the class {class_name:?}")),
        }
    }
    let mut plan = Plan::nothing();
    if !missing.is_empty() {
        let metadata = json!({
            "uid": claim.uid(), "resourceVersion": claim.metadata.resource_version, "annotations": missing,
        });
        plan.then([patch_claim(claim, "", json!({ "metadata": metadata }))]);
        return plan;
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
         system administrator. If volume creation is delayed, please verify that the provisioner is running and \
         correctly registered."
    );
    plan.then([emit_event(claim, Event::normal("ExternalProvisioning", message))]);
    plan.requeue_after(REMIND);
    plan
}

/// The ready node that was selected for the fewest claims.
fn emptiest_node(claim: &PersistentVolumeClaim, class: &StorageClass, cache: &Cache) -> Option<String> {
    let namespace = cache
        .get::<Namespace>("", claim.metadata.namespace.as_deref().unwrap_or_default())
        .unwrap_or_default();
    let is_usable = |node: &Node| {
        is_node_ready(node)
            && naru_tenant_profile::may_place_on(&namespace, node)
            && node.spec.as_ref().and_then(|spec| spec.unschedulable) != Some(true)
            && is_allowed_in(class, node.metadata.labels.as_ref())
    };
    let mut claims_of = HashMap::<String, usize>::new();
    for claim in cache.list::<PersistentVolumeClaim>(None) {
        if annotation(&claim.metadata, PROVISIONER) == Some(DIRECTORY_PROVISIONER)
            && let Some(node) = annotation(&claim.metadata, SELECTED_NODE)
        {
            *claims_of.entry(node.into()).or_default() += 1;
        }
    }
    let usable = cache.list::<Node>(None).filter(|node| is_usable(node));
    let emptiest = usable.min_by_key(|node| claims_of.get(node.name()).copied().unwrap_or_default());
    emptiest.map(|node| node.name().into())
}
