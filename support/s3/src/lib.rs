//! Checked settings and streamed uploads for `object_store`'s S3 client, which guests' blobs and snapshots share.
//!
//! Not here: the HTTP transport. A guest's requests take the pod's network, and those of snapshots the host's.

mod settings;
mod upload;

pub use settings::BucketSettings;
pub use upload::{MAX_PARTS, MIN_PART_BYTES, upload};

/// The size limit of each setting, and of the server's upload ids and page tokens. They become part of URLs.
pub const MAX_TOKEN_BYTES: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{field} must be {expected}")]
    InvalidSetting { field: &'static str, expected: &'static str },
    /// Has the limit in bytes.
    #[error("an object on S3 can have {0} bytes at most")]
    TooLarge(usize),
    /// Has the limit in bytes.
    #[error("the S3 server sent an identifier of more than {0} bytes")]
    LongIdentifier(usize),
    /// The text may contain the server's whole response.
    #[error(transparent)]
    Request(#[from] object_store::Error),
}

/// Checks that an identifier from the server has at most `limit` bytes.
pub fn bounded(identifier: String, limit: usize) -> Result<String, Error> {
    if identifier.len() > limit { Err(Error::LongIdentifier(limit)) } else { Ok(identifier) }
}
