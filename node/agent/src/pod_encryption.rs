//! The encryption settings on a Node: its WireGuard key, and whether it has `--wireguard`.
//!
//! Other nodes stop accepting cleartext from a node when they see its key. So the agent publishes that only once its runtime
//! can use it, which during an upgrade may be hours after the agent's own start.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use naru_host_network::PrivateKey;
use serde_json::{Value, json};

const PUBLIC_KEY: &str = "naru.dev/wireguard-key";
const REQUIRED: &str = "naru.dev/wireguard-required";
/// The condition of a node whose pods do not reach those of others. It causes no taint, since the fault may be the other
/// node's. A Node gets it with its first runtime that has WireGuard, and never loses it.
pub const PODS_UNREACHABLE: &str = "RemotePodsUnreachable";

/// A node's settings for WireGuard.
#[derive(Clone)]
pub struct PodEncryption {
    pub private_key: PrivateKey,
    /// Whether it is also used between private addresses.
    pub is_required: bool,
}

impl PodEncryption {
    /// The merge patch that makes the Node state these settings. `None` if it does.
    pub(crate) fn patch_for(&self, node: &Node) -> Option<Value> {
        let key = self.private_key.public_key().to_string();
        let is_current = annotation(node, PUBLIC_KEY) == Some(&key) && is_required(node) == self.is_required;
        let annotations = json!({ PUBLIC_KEY: key, REQUIRED: self.is_required.then_some("true") });
        (!is_current).then(|| json!({ "metadata": { "annotations": annotations } }))
    }
}

/// The node's public key, which is empty if it has published none. `None` if its release has no WireGuard.
pub fn public_key(node: &Node) -> Option<String> {
    let has_wireguard =
        has_pods_condition(node.status.as_ref().and_then(|status| status.conditions.as_deref()));
    annotation(node, PUBLIC_KEY).cloned().or_else(|| has_wireguard.then(String::new))
}

/// Whether the node has `--wireguard`.
pub fn is_required(node: &Node) -> bool {
    annotation(node, REQUIRED).is_some()
}

/// Whether [`PODS_UNREACHABLE`] is among the conditions, with any status.
pub fn has_pods_condition(conditions: Option<&[NodeCondition]>) -> bool {
    conditions.unwrap_or_default().iter().any(|condition| condition.type_ == PODS_UNREACHABLE)
}

fn annotation<'a>(node: &'a Node, name: &str) -> Option<&'a String> {
    node.metadata.annotations.as_ref()?.get(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(value: Value) -> Node {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_node_without_its_key_is_not_taken_for_one_of_an_older_release() {
        let with = |condition| {
            node(json!({ "status": { "conditions": [{ "type": condition, "status": "False" }] } }))
        };
        assert_eq!(public_key(&with("Ready")), None);
        assert_eq!(public_key(&with(PODS_UNREACHABLE)), Some(String::new()));
    }

    #[test]
    fn a_node_is_patched_until_it_has_the_key_and_the_flag() {
        let required = PodEncryption { private_key: PrivateKey::generate(), is_required: true };
        let published = node(required.patch_for(&Node::default()).unwrap());
        assert_eq!(public_key(&published), Some(required.private_key.public_key().to_string()));
        assert_eq!(required.patch_for(&published), None);
        let with_new_key = PodEncryption { private_key: PrivateKey::generate(), is_required: true };
        assert!(with_new_key.patch_for(&published).is_some());
        let patch = PodEncryption { is_required: false, ..required }.patch_for(&published).unwrap();
        assert_eq!(patch["metadata"]["annotations"].get(REQUIRED), Some(&Value::Null));
    }
}
