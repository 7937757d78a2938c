//! Reads the container statuses of a pod's status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};

/// A pod's container statuses by name.
pub fn by_name(status: &PodStatus) -> BTreeMap<&str, &ContainerStatus> {
    lists(status).into_iter().flatten().flatten().map(|status| (status.name.as_str(), status)).collect()
}

/// The status lists of the init, main and ephemeral containers.
pub fn lists(status: &PodStatus) -> [&Option<Vec<ContainerStatus>>; 3] {
    [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
}

/// Whether a run was reported to the API. A run that was lost with its runtime is in the last state until the next one
/// runs.
pub fn has_run(status: &ContainerStatus) -> bool {
    status.container_id.is_some() || has_last(status)
}

/// Whether the status records a previous run of the container.
pub fn has_last(status: &ContainerStatus) -> bool {
    status.last_state.as_ref().is_some_and(|last| last.terminated.is_some())
}
