//! Server-side apply: merges configurations and tracks which manager owns which field.
//!
//! This is the algorithm behind `metadata.managedFields`, as Kubernetes defines it in structured-merge-diff.
//! [`ObjectType`] says whether a field is merged or replaced, [`Fields`] is a set of fields in the format of
//! `FieldsV1`, and [`ManagedFields`] keeps one such set per manager. Call [`ManagedFields::apply`] for an
//! apply and [`ManagedFields::update`] for every other write.
//!
//! Pure: the caller passes the time in. Not here: authorization, and which fields a kind ignores.
//!
//! Specification: <https://kubernetes.io/docs/reference/using-api/server-side-apply/>

mod compare; // Differences between two objects.
mod crd; // Schemas of custom resources.
mod fields;
mod managers;
mod merge;
mod outline; // Types without merge rules, for other crates.
mod overlay; // Merging without owners.
mod owned;
mod prune; // Removal of fields that an applier no longer lists.
mod schema;
mod tree; // Objects parsed for comparison.
mod validate;

#[cfg(test)]
mod tests;

pub use compare::Comparison;
pub use fields::{Element, Fields};
pub use managers::{ApplyError, Conflict, Entry, InVersion, ManagedFields, Operation, Versions, Writer};
pub use outline::Outline;
pub use overlay::OverlayError;
pub use schema::{Extension, ObjectType, extensions};
pub use tree::Tree;
