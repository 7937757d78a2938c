//! The errors of this crate. Their messages are for the user, and contain no values of variables.

/// Why an application's manifest cannot be read, locked or resolved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ManifestError(pub String);

/// Why a runtime configuration cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RuntimeConfigError(pub(crate) String);
