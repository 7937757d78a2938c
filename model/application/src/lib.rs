//! The kind `Application` (`naru.dev/v1alpha1`), and the standard objects that stand for one.
//!
//! The API server, the controller and the command line call the same functions, so they cannot differ on a spec's meaning.
//!
//! **Invariant:** no I/O and no clock.
//! Not here: how a rollout proceeds (`control/controllers`), and how a project becomes a spec (`cli`).

pub mod names; // Names, labels and annotations.
mod schema; // OpenAPI schemas in Kubernetes' form.
mod spec;
mod status;
mod validation;

pub use spec::{Application, ApplicationSpec, Canary, Exposure, Limits, ProgramKind, Storage, Tls, Version};
pub use status::{ApplicationStatus, VersionRecord, VersionState, conditions};
pub use validation::validate;
