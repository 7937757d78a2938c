//! Keeps the pods of this node running.
//!
//! The [`PodManager`] gives each pod a worker, a task of its own. The worker compares the pod's spec with the
//! containers that the runtime has (`pod::reconcile`, pure), carries the resulting plan out, and reconciles again.
//! Restarting the agent harms no pod, as everything that a worker knows is read back from the API and the runtime.
//!
//! Not here: statuses (`status`), volumes (`volumes`), images (`images`).

mod context; // The dependencies of all workers.
mod hooks; // `postStart` and `preStop`.
mod manager;
mod orphan;
mod probes;
mod tenants; // The namespaces to which the tenant profile applies.
mod termination_message;
mod worker;

pub use context::WorkerContext;
pub use manager::PodManager;
