//! Errors, with a variant for everything that a caller would treat differently.

use std::{io, time::Duration};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This host, or the privileges of this process, do not allow Linux containers.
    #[error("Linux containers cannot run here: {0}")]
    Unavailable(String),
    #[error("container {0} already exists")]
    AlreadyExists(String),
    #[error("container {0} not found")]
    NotFound(String),
    /// The container has exited, or was never started.
    #[error("container {0} is not running")]
    NotRunning(String),
    /// The spec cannot be fulfilled. The message says why.
    #[error("{0}")]
    Invalid(String),
    /// The OCI runtime's error message, for example that a program does not exist.
    #[error("failed to {call} container {id}: {message}")]
    Refused { call: &'static str, id: String, message: String },
    #[error("{what} took longer than {} s", after.as_secs())]
    TimedOut { what: String, after: Duration },
    #[error("cannot {what}")]
    Io {
        what: String,
        #[source]
        source: io::Error,
    },
}

impl Error {
    /// The error and its cause in one sentence.
    pub fn to_reason(&self) -> String {
        match std::error::Error::source(self) {
            Some(source) => format!("{self}: {source}"),
            None => self.to_string(),
        }
    }
}

/// Adds the attempted operation to an I/O error as context.
pub(crate) trait Tried<T> {
    /// Adds context to an error. `what` completes the message "cannot …".
    fn tried(self, what: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Tried<T> for Result<T, E> {
    fn tried(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|error| Error::Io { what: what(), source: error.into() })
    }
}
