//! Why the runtime or a call failed, and the one place where the latter becomes a gRPC status.

use std::{io, path::PathBuf};

use naru_network::AddressError;
use naru_oci_fallback::PullError;
use naru_protocol::LINUX_UNAVAILABLE;
use tonic::{Code, Status, metadata::MetadataValue};

/// Why the runtime cannot serve.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("another runtime serves {0}; stop it or choose another path")]
    Taken(PathBuf),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot open the image store: {0}")]
    Images(PullError),
    #[error("{0}")]
    Engine(io::Error),
    #[error("the CRI server failed: {0}")]
    Server(#[from] tonic::transport::Error),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PodError {
    #[error("an error occurred when try to find sandbox: \"{0}\": not found")]
    NoSandbox(String),
    #[error("an error occurred when try to find container \"{0}\": not found")]
    NoContainer(String),
    #[error("{0}")]
    Missing(&'static str),
    #[error("{what} \"{name}\" is reserved for \"{id}\"")]
    Reserved { what: &'static str, name: String, id: String },
    #[error("sandbox \"{0}\" is not running")]
    SandboxNotReady(String),
    #[error("the runtime is shutting down")]
    ShuttingDown,
    #[error("container \"{id}\" is {state} and not created")]
    NotCreated { id: String, state: &'static str },
    #[error("container \"{0}\" is not running")]
    NotRunning(String),
    #[error("no runtime for \"{0}\" is configured; the handlers for WebAssembly are {wasm}, and those for Linux containers are {linux}", wasm = naru_model::pod::RUNTIME_HANDLERS.join(", "), linux = naru_model::pod::OCI_RUNTIMES.join(", "))]
    NoHandler(String),
    #[error("no address for the pod: {0}")]
    Address(#[from] AddressError),
    #[error("image \"{0}\": not found")]
    NoImage(String),
    #[error(transparent)]
    Image(#[from] PullError),
    #[error("image \"{image}\": {message}")]
    Load { image: String, message: String },
    #[error("image \"{image}\" is a Linux image, and Linux containers cannot run on this node: {reason}")]
    LinuxUnavailable { image: String, reason: String },
    #[error("a tenant's pod runs Linux images only if Naru's agent confirms the administrator's permission")]
    LinuxForbidden,
    #[error("{0}")]
    Invalid(String),
    #[error("cannot write the log {path}: {source}")]
    Log { path: String, source: io::Error },
    /// A start failed, with the error message of the guest or the mount.
    #[error("{0}")]
    Start(String),
    /// Why the limits cannot be changed.
    #[error("{0}")]
    Resources(String),
    /// The container has exited.
    #[error("{0}")]
    Exited(String),
    /// The node cannot run anything more.
    #[error("{0}")]
    NoCapacity(String),
    #[error("the client reads too slowly, so that output would be lost: read the log")]
    SlowReader,
    #[error("command {command:?} timed out after {seconds}s")]
    TimedOut { command: String, seconds: u64 },
    /// Why the checkpoint failed.
    #[error("{0}")]
    Checkpoint(String),
}

impl PodError {
    fn code(&self) -> Code {
        match self {
            Self::NoSandbox(_)
            | Self::NoContainer(_)
            | Self::NoImage(_)
            | Self::Image(PullError::NotFound(_)) => Code::NotFound,
            Self::Missing(_) | Self::Invalid(_) | Self::Image(PullError::InvalidName(..)) => {
                Code::InvalidArgument
            }
            Self::LinuxForbidden => Code::PermissionDenied,
            Self::Reserved { .. } => Code::AlreadyExists,
            Self::SandboxNotReady(_)
            | Self::NotCreated { .. }
            | Self::NotRunning(_)
            | Self::Resources(_)
            | Self::Checkpoint(_)
            | Self::Exited(_) => Code::FailedPrecondition,
            Self::Address(AddressError::Exhausted(_)) | Self::NoCapacity(_) | Self::SlowReader => {
                Code::ResourceExhausted
            }
            Self::Address(AddressError::InvalidRange(_)) => Code::InvalidArgument,
            Self::ShuttingDown
            | Self::Address(AddressError::NoRange | AddressError::Unrecorded(_))
            | Self::Image(PullError::Unreachable { .. }) => Code::Unavailable,
            Self::TimedOut { .. } => Code::DeadlineExceeded,
            Self::Image(_)
            | Self::NoHandler(_)
            | Self::Load { .. }
            | Self::LinuxUnavailable { .. }
            | Self::Log { .. }
            | Self::Start(_) => Code::Unknown,
        }
    }
}

impl From<PodError> for Status {
    fn from(error: PodError) -> Self {
        let mut status = Self::new(error.code(), shortened(error.to_string()));
        if matches!(error, PodError::LinuxUnavailable { .. }) {
            status.metadata_mut().insert(LINUX_UNAVAILABLE, MetadataValue::from_static("true"));
        }
        status
    }
}

/// Shortens a long message to its beginning and end. Messages may quote an image, a registry or a pod.
///
/// gRPC sends an error in a header, with up to three bytes for each byte of text. A header that is too long for the
/// client (often 8 KiB) closes the connection, and with it the calls for all other pods.
pub(super) fn shortened(mut text: String) -> String {
    const HALF: usize = 1000;
    if text.len() > 2 * HALF {
        text.replace_range(text.floor_char_boundary(HALF)..text.ceil_char_boundary(text.len() - HALF), " … ");
    }
    text
}
