//! Helpers for the cache's indexes.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use naru_store::{Entry, Key};

pub type Entries = BTreeMap<Key, Arc<Entry>>;

/// The key of a label in an index: one string, with NUL as separator.
pub fn label_key(namespace: &str, label: &str, value: &str) -> String {
    [namespace, "\0", label, "\0", value].concat()
}

/// Removes an entry from a bucket, and the bucket if it is empty then.
pub fn drop_from(index: &mut HashMap<String, Entries>, bucket: &str, key: &Key) {
    if let Some(entries) = index.get_mut(bucket) {
        entries.remove(key);
        if entries.is_empty() {
            index.remove(bucket);
        }
    }
}
