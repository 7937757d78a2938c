//! The nodes that are open to a tenant.

use k8s_openapi::api::core::v1::{Namespace, Node};
use naru_model::tenant;

/// Whether the namespace's selector and the node's taints allow new pods and volumes there. Always true unless it is a tenant's.
///
/// Taints that follow from a node's conditions are temporary, and do not count.
pub fn may_place_on(namespace: &Namespace, node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let is_open = taints
        .all(|taint| taint.effect == "PreferNoSchedule" || taint.key.starts_with("node.kubernetes.io/"));
    !tenant::is_tenant(&namespace.metadata.labels) || is_open && tenant::may_use_node(namespace, node)
}
