//! Keeps the pods of this node running.
//!
//! The [`PodManager`] gives each pod a worker, a task of its own. The worker compares the pod's spec with the
//! containers that the runtime has (`reconcile`, pure), carries the resulting plan out, and reconciles again.
//! Restarting the agent harms no pod, as everything that a worker knows is read back from the API and the runtime.
//!
//! Not here: statuses (`status`), volumes (`volumes`), images (`images`).

mod admission; // Decides whether this node has capacity for a pod.
mod backoff; // Exponential delays.
mod hooks; // `postStart` and `preStop`.
mod inbox; // Updates for a worker.
mod manager;
pub mod observed_pod; // A pod as the runtime reports it.
mod pod_view; // Facts about a pod's spec.
mod probes;
pub mod reconcile; // Decides what to do next.
pub mod resize; // New requests and limits for running containers.
pub mod restart_all; // Restarts all containers of a pod when a restart rule requires it.
mod termination_message;
mod worker;

pub use admission::Admission;
pub use backoff::{Backoff, CONTAINER_DELAYS, RETRY_DELAYS};
pub use inbox::{Inbox, Report};
pub use manager::{PodManager, Workers};
pub use observed_pod::{ContainerRecord, ObservedPod, RunState};
pub use pod_view::{PodView, RestartPolicy, Role, definition_hash, event_path, init_role};
pub use reconcile::{Memory, Waiting, first_unfit, is_started, unfit_size};
