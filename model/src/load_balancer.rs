//! Load balancers that use the nodes' own addresses.

use k8s_openapi::api::core::v1::Service;

use crate::condition;

/// Kubernetes' label for nodes that load balancers leave out.
pub const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The condition of a Service that holds its ports on all nodes that are not [`EXCLUDED`].
///
/// `status.loadBalancer` leaves out nodes that are cordoned or not ready, so that clients turn away from them. With this
/// condition, these nodes go on serving the clients that still have their address.
pub const ON_ALL_NODES: &str = "naru.dev/OnAllNodes";

/// Whether the Service has the condition [`ON_ALL_NODES`].
pub fn is_on_all_nodes(service: &Service) -> bool {
    condition::is_true(service.status.as_ref().and_then(|status| status.conditions.as_ref()), ON_ALL_NODES)
}

/// The annotation of a load balancer that gets no port of the Ingresses or of the default Gateway. The API server sets it when a
/// tenant writes the Service, and only administrators can remove it.
pub const NO_ENTRANCE_PORTS: &str = "naru.dev/no-entrance-ports";

/// Whether the Service has the annotation [`NO_ENTRANCE_PORTS`], with any value.
pub fn is_of_tenant(service: &Service) -> bool {
    service.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(NO_ENTRANCE_PORTS))
}
