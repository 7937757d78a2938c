//! `/suspension/NAMESPACE`: lists what this node has not yet stopped of a suspended tenant.

use http::{Response, StatusCode};
use k8s_cri::v1::PodSandboxState;
use serde_json::json;

use super::{Body, json_body, text};
use crate::{identity::PodIdentity, node::NodeContext};

/// Queries the runtime, which also has the pods that have left the API.
pub(super) async fn remaining(node: &NodeContext, namespace: &str) -> Response<Body> {
    let has_routes = node.unrouted_tenants.borrow().as_ref().is_some_and(|all| !all.contains(namespace));
    let sandboxes = match node.runtime.list_sandboxes(None).await {
        Ok(sandboxes) => sandboxes,
        Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, error.message),
    };
    let ready = sandboxes.iter().filter(|sandbox| sandbox.state == PodSandboxState::SandboxReady as i32);
    let pods = ready.filter_map(|sandbox| PodIdentity::from_labels(&sandbox.labels));
    let pods = pods.filter(|pod| pod.namespace == namespace).map(|pod| format!("the pod {}", pod.name));
    let remaining: Vec<_> = pods.chain(has_routes.then(|| "the routes".to_owned())).collect();
    json_body(&json!(remaining))
}
