//! Opaque values, which the guests' key-value store has instead of objects.
//!
//! A value is an [`Entry`] of the resource [`VALUES`]. It has no history, so it cannot be watched. Quotas are part of
//! each write, so that all members come to the same result whatever their settings are.

use bytes::Bytes;

use crate::{Entry, Key, ValueAttributes};

/// The resource of all values.
pub const VALUES: &str = "values.keyvalue.naru.dev";
/// The first byte of a stored value. No value can then be mistaken for an object, or for encrypted data.
const TAG: u8 = 0;
/// The memory that an entry takes beside its name and value, in bytes. Quotas count it.
const OVERHEAD_BYTES: usize = 256;

/// A write of a value. It fails like a precondition if it would grow the usage beyond the quota.
#[derive(Debug, Clone)]
pub struct ValueWrite {
    /// The tag, followed by the new value or by the increment in decimal text.
    pub(crate) operand: Bytes,
    pub(crate) is_increment: bool,
    pub(crate) quota: Quota,
}

/// Limits for the sum of [`Entry::value_size`].
#[derive(Debug, Clone, Copy)]
pub struct Quota {
    pub namespace_bytes: u64,
    pub total_bytes: u64,
}

impl ValueWrite {
    /// Sets a value without attributes. The transaction's result has no entry for it.
    pub fn set(value: &[u8], quota: Quota) -> Self {
        Self::set_with(value, ValueAttributes::default(), quota)
    }

    /// As [`ValueWrite::set`], with attributes.
    pub fn set_with(value: &[u8], attributes: ValueAttributes<'_>, quota: Quota) -> Self {
        let header = attributes.header(value);
        Self { operand: [&[TAG], header.as_slice(), value].concat().into(), is_increment: false, quota }
    }

    /// Adds to a counter. Also fails if [`incremented`] does, or the counter has attributes.
    pub fn increment(delta: i64, quota: Quota) -> Self {
        Self { operand: tagged(delta.to_string().as_bytes()), is_increment: true, quota }
    }

    /// The stored form of the value that replaces `current`.
    pub(crate) fn result(&self, current: Option<&Entry>) -> Option<Bytes> {
        if !self.is_increment {
            return Some(self.operand.clone());
        }
        let delta = number(untagged(&self.operand))?;
        let sum = incremented(current.map(|entry| untagged(&entry.json)), delta)?;
        Some(tagged(sum.to_string().as_bytes()))
    }
}

/// The sum of a counter's value and `delta`, where an absent counter is 0. `None` for other values, and on overflow.
pub fn incremented(counter: Option<&[u8]>, delta: i64) -> Option<i64> {
    counter.map_or(Some(0), number)?.checked_add(delta)
}

impl Entry {
    /// The value of an entry of [`VALUES`].
    pub fn value(&self) -> Bytes {
        let stored = untagged(&self.json);
        let value = ValueAttributes::split(stored).map_or(stored, |(_, value)| value);
        self.json.slice(self.json.len() - value.len()..)
    }

    /// The attributes of an entry of [`VALUES`]. An object has none.
    pub fn attributes(&self) -> ValueAttributes<'_> {
        ValueAttributes::split(untagged(&self.json)).map(|(attributes, _)| attributes).unwrap_or_default()
    }

    /// The bytes that the entry counts towards a [`Quota`]; 0 for an object.
    pub fn value_size(&self) -> u64 {
        if self.is_value() { size(&self.key, &self.json) } else { 0 }
    }

    pub(crate) fn is_value(&self) -> bool {
        self.json.first() == Some(&TAG)
    }
}

pub(crate) fn size(key: &Key, stored: &[u8]) -> u64 {
    (key.name().len() + stored.len() + OVERHEAD_BYTES) as u64
}

fn tagged(value: &[u8]) -> Bytes {
    [&[TAG], value].concat().into()
}

fn untagged(stored: &[u8]) -> &[u8] {
    stored.get(1..).unwrap_or_default()
}

/// Parses a counter. As in Redis, `+1` and `01` are no counters.
fn number(value: &[u8]) -> Option<i64> {
    const MAX_DIGITS: usize = 20;
    let text = str::from_utf8((value.len() <= MAX_DIGITS).then_some(value)?).ok()?;
    text.parse().ok().filter(|number: &i64| number.to_string() == text)
}
