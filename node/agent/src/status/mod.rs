//! Reports to the API: the statuses of pods, and events.
//!
//! The strings are Kubernetes' own, as `kubectl`, controllers and people's scripts compare them.

mod event_correlator; // Counts repeated events, and limits floods of them.
mod events;
pub mod patch; // Patches for a pod's status.
pub mod pod_status; // Makes a pod's status.
mod writer; // Writes the statuses of pods.

pub use events::{EventKind, Events};
pub use writer::{StatusWriter, Urgency};
