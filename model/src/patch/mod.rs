//! JSON patch, merge patch and strategic merge patch.
//!
//! All work on JSON, because a patch is applied before the object is decoded and validated again.

mod json;
pub mod merge_keys; // Which lists are merged, and by which key.
mod strategic;

pub use json::{JSON_PATCH_LIMIT, apply_json, apply_merge, go_type};
pub use strategic::apply_strategic;

/// Why a patch was not applied. The document may be half changed and must be dropped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch itself is malformed (HTTP 400).
    #[error("error decoding patch: {0}")]
    Malformed(String),
    /// A directive of the patch has the wrong form (HTTP 400).
    #[error("{0}")]
    BadDirective(&'static str),
    /// The patch does not fit the document (HTTP 422).
    #[error("{0}")]
    DoesNotApply(String),
    /// A `test` operation found another value at this path (HTTP 422).
    #[error("testing value {0} failed: test failed")]
    TestFailed(String),
    /// Too many operations (HTTP 413).
    #[error("The allowed maximum operations in a JSON patch is {limit}, got {count}")]
    TooMany { count: usize, limit: usize },
    /// The patch's `copy` operations would make the document too large (HTTP 413).
    #[error(
        "Unable to complete the copy, the accumulated size increase of copy is {size}, exceeding the limit {limit}"
    )]
    TooLarge { size: usize, limit: usize },
}
