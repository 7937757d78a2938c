//! Computes for each PodDisruptionBudget how many pods may be evicted now. The API's eviction handler uses
//! this number.
//!
//! **Invariant:** an allowed eviction counts as a lost pod until the pod is deleted, for at most two minutes.
//! Until then, the pod is listed in `status.disruptedPods`. **Deliberately absent:** decisions about single
//! evictions, and `unhealthyPodEvictionPolicy`. They belong to the write that evicts the pod
//! (`registry/eviction.rs`).

mod budgets; // The counts of a budget.
mod expected; // The number of pods that there should be.
mod stale; // Evictions that did not happen.
#[cfg(test)]
mod tests;

pub use budgets::Budgets;
pub use stale::StaleTargets;

/// The controller's name. Both reconcilers write as this user, which has the same permissions as in Kubernetes.
const NAME: &str = "disruption-controller";
