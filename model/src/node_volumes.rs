//! Volumes that a node's agent provisions: directories on that node.
//!
//! The agent may read and change the PersistentVolumes of its own node only, so both it and the API server have to know which
//! ones these are.

use k8s_openapi::{
    api::{
        core::v1::{
            LocalVolumeSource, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference,
            PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
        },
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use crate::storage::{
    DIRECTORY_PROVISIONER, PROVISIONED_BY, PROVISIONER, SELECTED_NODE, annotation, class_of,
};

/// The label that names the node of an agent-provisioned volume, so that the agent can watch its own volumes.
pub const NODE_LABEL: &str = "naru.dev/node";
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// The finalizer that keeps a PersistentVolume until its files are deleted. All provisioners use the same name.
pub const DELETION_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";

/// The value of [`NODE_LABEL`] for a node: its name, truncated to the maximum label length.
pub fn node_label(node: &str) -> &str {
    let end = node.len().min(63);
    node.get(..end).unwrap_or(node).trim_end_matches(['-', '.'])
}

/// Whether this node's agent should provision the claim's volume.
pub fn is_wanted_from(node: &str, claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, PROVISIONER) == Some(DIRECTORY_PROVISIONER)
        && annotation(&claim.metadata, SELECTED_NODE) == Some(node)
}

/// The node whose agent provides the volume. `None` for all other volumes.
pub fn provider(volume: &PersistentVolume) -> Option<&str> {
    let spec = volume.spec.as_ref()?;
    let terms = &spec.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
    let [term] = &terms[..] else { return None };
    let [is_here] = term.match_expressions.as_deref()? else { return None };
    let [node] = is_here.values.as_deref()? else { return None };
    let is_provided = annotation(&volume.metadata, PROVISIONED_BY) == Some(DIRECTORY_PROVISIONER)
        && spec.local.is_some()
        && (is_here.key.as_str(), is_here.operator.as_str()) == (HOSTNAME, "In");
    is_provided.then_some(node)
}

/// The PersistentVolume for a claim, with its files at `path` of `node`.
pub fn volume_for(
    name: &str,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &str,
    path: String,
) -> PersistentVolume {
    let spec = claim.spec.clone().unwrap_or_default();
    let policy = class.reclaim_policy.clone().unwrap_or_else(|| "Delete".into());
    let requests = spec.resources.and_then(|resources| resources.requests).unwrap_or_default();
    let is_here = NodeSelectorRequirement {
        key: HOSTNAME.into(),
        operator: "In".into(),
        values: Some(vec![node.into()]),
    };
    let term = NodeSelectorTerm { match_expressions: Some(vec![is_here]), match_fields: None };
    PersistentVolume {
        metadata: ObjectMeta {
            name: Some(name.into()),
            labels: Some([(NODE_LABEL.into(), node_label(node).into())].into()),
            annotations: Some([(PROVISIONED_BY.into(), DIRECTORY_PROVISIONER.into())].into()),
            finalizers: (policy == "Delete").then(|| vec![DELETION_FINALIZER.into()]),
            ..Default::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: spec.access_modes,
            capacity: Some(requests.into_iter().filter(|(name, _)| name == "storage").collect()),
            claim_ref: Some(ObjectReference { resource_version: None, ..reference(claim) }),
            local: Some(LocalVolumeSource { path, fs_type: None }),
            mount_options: class.mount_options.clone(),
            node_affinity: Some(VolumeNodeAffinity {
                required: Some(NodeSelector { node_selector_terms: vec![term] }),
            }),
            persistent_volume_reclaim_policy: Some(policy),
            storage_class_name: class_of(claim).map(str::to_owned),
            volume_mode: Some("Filesystem".into()),
            ..Default::default()
        }),
        status: None,
    }
}

pub fn reference(claim: &PersistentVolumeClaim) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("PersistentVolumeClaim".into()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        resource_version: claim.metadata.resource_version.clone(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_hold_the_beginning_of_long_node_names() {
        assert_eq!(node_label("amber"), "amber");
        let long = format!("{}.example", "a".repeat(62));
        assert_eq!(node_label(&long), "a".repeat(62));
    }
}
