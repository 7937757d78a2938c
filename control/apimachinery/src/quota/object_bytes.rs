//! Measures objects for the quota `naru.dev/object-bytes`.

use std::ops::{Add, Sub};

use naru_store::{Entry, Snapshot};

use super::QUOTAS;

/// A sum of [`Entry::object_size`]. Subtraction stops at zero.
#[derive(Debug, Clone, Copy, Default)]
pub struct ObjectBytes {
    pub total: u64,
    /// The part of `total` that events take.
    pub events: u64,
}

impl ObjectBytes {
    pub fn of(entry: &Entry) -> Self {
        match entry.key.resource() {
            // An administrator must be able to raise a quota that is full.
            QUOTAS => Self::default(),
            "events" => Self { total: entry.object_size(), events: entry.object_size() },
            _ => Self { total: entry.object_size(), events: 0 },
        }
    }

    /// Visits all objects of the namespace. The quota bounds their number.
    pub fn in_namespace(view: &Snapshot, namespace: &str) -> Self {
        view.in_namespace(namespace).fold(Self::default(), |sum, entry| sum + Self::of(&entry))
    }
}

impl Add for ObjectBytes {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { total: self.total + other.total, events: self.events + other.events }
    }
}

impl Sub for ObjectBytes {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            total: self.total.saturating_sub(other.total),
            events: self.events.saturating_sub(other.events),
        }
    }
}
