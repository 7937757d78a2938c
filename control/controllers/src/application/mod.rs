//! Gives each Application its Deployments, Services, autoscalers, route, Queues and claim, and carries out its rollouts and
//! its deletion.
//!
//! **Invariant:** the status is the only memory, and is written before the objects that follow from it. So a plan may
//! stop after any write. A version becomes the stable one only when all of its pods are ready, and the last such version
//! returns to the Deployment when another fails. An empty history is rebuilt from the live objects.
//!
//! Not here: the content of the objects (`naru-application`), and the replacement of pods (`deployment`).

mod adoption; // Objects that are older than the history.
mod autoscaling;
mod canary; // The canary's share, and its removal.
mod cleanup; // Secrets and ConfigMaps.
mod concerns;
mod deletion; // The finalizer.
mod earlier_requests; // Templates from before idle pods had smaller requests.
mod failing_versions; // Versions that were ready, but failed their requests.
mod first_request;
mod guest_data; // Requests to the guests' stores.
mod hints;
mod history;
mod inputs;
mod older_stores; // Key-value stores that have keys before the application.
mod queues;
mod readiness;
mod reconcile;
mod release; // The command that precedes a version.
mod rollout; // The pods of a Deployment.
mod route;
mod secret_set;
mod stop;
#[cfg(test)]
mod tests;
mod workload; // Deployments, Services and the claim.

pub use deletion::Deletions;
pub use failing_versions::FailingVersions;
pub use guest_data::{GuestData, GuestDataError, Inventories};
pub use reconcile::Applications;
