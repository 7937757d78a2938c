//! Traits that only some kinds implement. Such a kind returns itself from the method of [`Kind`](super::Kind)
//! that has the trait's name.

use std::sync::Arc;

use naru_model::{ApiError, validation::FieldErrors};
use naru_store::Entry;

use super::{
    allocation::{Pools, Reservation},
    kind::Context,
};

/// The values of the `scale` subresource.
#[derive(Debug, Clone, Default)]
pub struct Scale {
    pub spec_replicas: i32,
    pub status_replicas: i32,
    /// The label selector as text.
    pub selector: String,
}

/// The `scale` subresource.
pub trait Scaling<Object> {
    fn scale(&self, object: &Object) -> Option<Scale>;

    fn set_scale(&self, object: &mut Object, replicas: i32);
}

/// Subresources that change a part of the object, besides `status` and `scale`: `approval` of certificate
/// signing requests, and `resize` and `ephemeralcontainers` of pods.
pub trait Subresources<Object> {
    /// Restores everything that the subresource may not change.
    fn prepare_subresource(&self, name: &str, new: &mut Object, old: &Object, context: &Context<'_>);

    fn validate_subresource(&self, name: &str, new: &Object, old: &Object, errors: &mut FieldErrors);
}

/// Resources of the cluster that belong to one object at a time, such as the addresses and node ports of
/// Services.
pub trait Allocation<Object> {
    /// Allocates after validation. On update, `old` is the stored object. `reservations` must return an entry for every
    /// allocated value. Called again if a concurrent writer takes the same value.
    ///
    /// # Errors
    ///
    /// The cluster has nothing left to allocate.
    fn allocate(
        &self,
        new: &mut Object,
        old: Option<&Object>,
        pools: &Pools<'_>,
        errors: &mut FieldErrors,
    ) -> Result<(), ApiError>;

    /// The store entries that reserve the object's allocated values. They are written and removed in the same
    /// transaction as the object.
    fn reservations(&self, object: &Object) -> Vec<Reservation>;
}

/// Special steps when objects are created or deleted: pods get a grace period, and namespaces stay until they are
/// empty.
pub trait Lifecycle<Object> {
    /// Warnings about a new object as the client sent it, before `prepare_create`.
    fn warnings_as_sent(&self, _object: &Object) -> Vec<String> {
        Vec::new()
    }

    /// Makes further changes when the object's deletion begins, such as to a namespace's phase.
    fn begin_deletion(&self, _object: &mut Object) {}

    /// Whether anything besides `metadata.finalizers` blocks a deleted object's removal, such as a namespace's
    /// `spec.finalizers`.
    fn is_held(&self, _object: &Object) -> bool {
        false
    }

    /// The grace period of a deletion in seconds. `Some(0)` and `None` delete at once. `requested` is
    /// `deleteOptions.gracePeriodSeconds`.
    fn grace_period_seconds(&self, _object: &Object, _requested: Option<i64>) -> Option<i64> {
        None
    }
}

/// Methods on stored entries, for operations that need several objects, or run too often to decode them.
pub trait EntryRules {
    /// The value of a selectable field, if it can be found without decoding the whole object. Watches call this on
    /// every change.
    fn quick_field(&self, _entry: &Entry, _name: &str) -> Option<String> {
        None
    }

    /// A reason and a message for the table row of an object that has terminated.
    fn ending(&self, _entry: &Entry) -> Option<(&'static str, &'static str)> {
        None
    }

    /// Sorts the rows of a table, and returns the index of the one to mark as default.
    fn sort_rows(&self, _entries: &mut [Arc<Entry>]) -> Option<usize> {
        None
    }
}
