//! Reports to the API: the statuses of pods and of the node, and events.
//!
//! The strings are Kubernetes' own, as `kubectl`, controllers and people's scripts compare them.

mod event_correlator; // Counts repeated events, and limits floods of them.
mod events;
mod node_status; // Registers the node, and renews its Lease.
pub mod patch; // Patches for a pod's status.
pub mod pod_status; // Makes a pod's status.
mod pressure; // Conditions for lack of memory, threads and file descriptors.
mod writer; // Writes the statuses of pods.

pub use events::{EventKind, Events};
pub use node_status::{NodeStatus, host_allocatable};
pub use writer::{StatusWriter, Urgency};
