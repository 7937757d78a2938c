//! The one path that every request for an object takes: decode, default, admit, validate, allocate, store.
//!
//! HTTP handlers and the control plane's own code use it alike. **Invariant:** it never checks which kind it serves.

mod api_call; // The context of a request.
mod apply;
mod checks; // Checks for all kinds.
mod delete;
mod eviction;
mod field_ownership; // `metadata.managedFields`.
mod managed_fields_cache;
mod patch;
mod path;
mod prepare;
#[cfg(test)]
mod roundtrip;
mod subresource;

pub use api_call::ApiCall;
pub use apply::Configuration;
pub(crate) use checks::check_name;
pub use delete::Deleted;
pub(crate) use patch::apply as apply_patch;
pub use path::{NewState, Outcome, Registry};
pub use prepare::{Preparation, Stage};
pub(crate) use subresource::scale_value;

use naru_apimachinery::{AnyObject, Context, ErasedKind, Kinds, Served, Subresource, decode, kind};
