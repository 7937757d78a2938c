//! Deployments whose pods are kept on several nodes.

/// The label, with the value `true`, of a Deployment whose replicas move apart if they are all on one node.
pub const LABEL: &str = "scheduling.naru.dev/spread";

/// The Deployment annotation with the number of replicas that nobody has chosen: `1`, or `2` once there has been a second
/// node. If `spec.replicas` differs from it, a user or an autoscaler has chosen them.
pub const DEFAULT_REPLICAS: &str = "scheduling.naru.dev/default-replicas";
