//! Volumes that a node's agent provisions: directories on that node.
//!
//! The agent may read and change the PersistentVolumes of its own node only, so both it and the API server have to know which
//! ones these are.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::storage::{DIRECTORY_PROVISIONER, PROVISIONED_BY, PROVISIONER, SELECTED_NODE, annotation};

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
