//! Deployments: replace pods by those of a new template without downtime.
//!
//! Each template has its own ReplicaSet. A rollout moves replicas from the old sets to the new one, within
//! the limits of the strategy. Each decision is computed from the current state of the sets, so a rollout can
//! be interrupted at any time.
//!
//! **Invariant:** a rollout never raises the desired replicas of all sets above `replicas + maxSurge`, and
//! never reduces the available pods below `replicas - maxUnavailable`.

mod pinning;
mod reconcile;
mod revision;
mod rollout;
mod scale;
mod sets;
mod status;
#[cfg(test)]
mod tests;

pub use reconcile::Deployments;
pub use revision::REVISION;
pub use sets::is_same_template;
