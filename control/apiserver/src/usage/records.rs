//! The ledger's records. Later releases must read them, so a new amount needs a new resource.
//!
//! | resource | name | JSON |
//! | --- | --- | --- |
//! | [`COUNTS`] | `UID/DAY` | by hour: `[requests, CPU microseconds, bytes sent]` |
//! | [`STORAGE`] | `UID/DAY` | by hour in which a size has changed: `[largest, last]`, each `[data, key-value, volumes]` |
//! | [`CURSORS`] | the node's | a [`Cursor`] |
//!
//! All objects are in memory, so a record has a whole day, and its amounts have no names.

use std::{collections::BTreeMap, sync::Arc};

use naru_model::{tenant, usage::Hour};
use naru_store::{Change, Draft, Entry, Key, Op, Precondition, Scope, Snapshot, StoreError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub const COUNTS: &str = "usage-counts.naru.dev";
pub const STORAGE: &str = "usage-storage.naru.dev";
pub const CURSORS: &str = "usage-cursors.naru.dev";

pub type Amounts = [u64; 3];
pub type CountsOfDay = BTreeMap<Hour, Amounts>;
pub type StorageOfDay = BTreeMap<Hour, (Amounts, Amounts)>;

/// A node's last stored batch.
#[derive(Serialize, Deserialize)]
pub struct Cursor {
    pub batch: u64,
    pub hour: Hour,
}

#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    #[error("the usage record {} is invalid", key.as_str())]
    InvalidRecord { key: Key, source: serde_json::Error },
    #[error("the batch has {0} rows, which is more than a node sends")]
    OversizedBatch(usize),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The Namespaces of all tenants.
pub fn tenants(view: &Snapshot) -> impl Iterator<Item = Arc<Entry>> {
    view.range(&Scope::all("namespaces"), None).filter(|entry| tenant::is_tenant(&*entry.meta.labels))
}

pub fn cursor_key(node: &str) -> Key {
    Key::new(CURSORS, "", node)
}

pub fn day_key(resource: &str, tenant: &str, day: u32) -> Key {
    Key::new(resource, "", &format!("{tenant}/{day:06}"))
}

/// The tenant and the day of a [`day_key`].
pub fn parse_day_key(key: &Key) -> Option<(&str, u32)> {
    let (tenant, day) = key.name().split_once('/')?;
    Some((tenant, day.parse().ok()?))
}

/// A tenant's records up to the day of `until`, the oldest first.
pub fn days(view: &Snapshot, resource: &str, tenant: &str, until: Hour) -> Vec<Arc<Entry>> {
    let (before, last) =
        (Key::new(resource, "", &format!("{tenant}/")), day_key(resource, tenant, until.day()));
    view.range(&Scope::all(resource), Some(&before)).take_while(|entry| entry.key <= last).collect()
}

pub fn read<T: DeserializeOwned>(view: &Snapshot, key: &Key) -> Result<Option<T>, LedgerError> {
    view.get(key).map(|entry| decode(&entry)).transpose()
}

pub fn decode<T: DeserializeOwned>(entry: &Entry) -> Result<T, LedgerError> {
    serde_json::from_slice(&entry.json)
        .map_err(|source| LedgerError::InvalidRecord { key: entry.key.clone(), source })
}

/// Writes a record, unless it has changed since `view`.
pub fn put(view: &Snapshot, key: Key, record: &impl Serialize) -> Op {
    let draft = serde_json::to_value(record).and_then(|value| Draft::from_value(&value));
    let precondition = view.get(&key).map_or(Precondition::Absent, |entry| Precondition::At(entry.revision));
    Op { key, precondition, change: Change::Put(draft.expect("records are plain data")) }
}
