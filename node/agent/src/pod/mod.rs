//! The agent's model of a pod: its spec, its state in the runtime, and the decisions that follow from the two.
//!
//! **Invariant:** no I/O. Not here: carrying out the decisions (`lifecycle`), reporting them (`status`).

mod admission; // Decides whether this node has capacity for a pod.
mod backoff; // Exponential delays.
pub mod container_statuses;
mod inbox; // Updates for a worker.
pub mod observed_pod; // A pod as the runtime reports it.
mod pod_view; // Facts about a pod's spec.
mod probe_stats; // Counts the results of probes.
pub mod reconcile; // Decides what to do next.
pub mod resize; // New requests and limits for running containers.
pub mod resources; // Quantities, and requests and limits for CRI.
pub mod restart_all; // Restarts all containers of a pod when a restart rule requires it.
mod workers; // The inboxes of all pods.

pub use admission::{Admission, Rejection};
pub use backoff::{Backoff, CONTAINER_DELAYS, RETRY_DELAYS};
pub use inbox::{Eviction, Inbox, Packed, Report, ShutdownRequest, Updates};
pub use observed_pod::{ContainerRecord, ObservedPod, RunState};
pub use pod_view::{PodView, ProbeKind, RestartPolicy, Role, definition_hash, event_path, init_role};
pub use probe_stats::ProbeStats;
pub use reconcile::{Memory, Waiting, first_unfit, is_started, unfit_size};
pub use workers::Workers;
