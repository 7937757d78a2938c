//! The errors of the image store.

use std::{io, path::PathBuf};

use naru_store::StoreError;

/// Why an image could not be imported, read or removed.
#[derive(Debug, thiserror::Error)]
pub enum LibraryError {
    #[error("image \"{0}\" not found")]
    NotFound(String),
    #[error("image name \"{name}\" is invalid: {reason}")]
    InvalidName { name: String, reason: &'static str },
    #[error(
        "image name \"{name}\" has another digest than the image, {digest}, perhaps that of an index for several platforms: use the image's digest, or a tag"
    )]
    OtherDigest { name: String, digest: String },
    #[error("the file is not WebAssembly: it does not start with \\0asm")]
    NotWasm,
    #[error("image id \"{0}\" is invalid: it must be sha256: and 64 hexadecimal digits")]
    InvalidId(String),
    #[error("the image's layers are invalid: {0}")]
    InvalidLayers(String),
    /// The namespace never had this layer, or has lost it since the client's query.
    #[error("the namespace does not have this layer: upload the image again")]
    UnknownLayer(String),
    #[error("the image is larger than {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("the namespace \"{0}\" does not exist or is being deleted: create it, or choose another")]
    NoNamespace(String),
    #[error(
        "the images of the namespace \"{namespace}\" would exceed {limit}: delete applications or old ReplicaSets that you no longer need, and try again"
    )]
    NamespaceFull { namespace: String, limit: String },
    #[error(
        "the disk of the cluster's image store is nearly full: free some space on this server, or use another member's address"
    )]
    DiskFull,
    #[error("the upload ended early: {0}")]
    Interrupted(String),
    #[error("the image store {path} cannot be used: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl LibraryError {
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            error => matches!(error, Self::DiskFull),
        }
    }
}
