//! Pages of a store's keys.

use naru_keyvalue_client::{Attributes, Listing};
use naru_store::{Entry, Snapshot, ValueAttributes};

use crate::{
    expiry::is_live,
    tenant::{Tenant, store_and_key},
};

/// The keys that one page examines at most. Any number of them may have expired and not be deleted yet.
const MAX_EXAMINED_KEYS: usize = 10_000;

/// Up to `limit` keys of `store` that begin with `prefix`, and sort after `cursor`.
pub fn page(
    view: &Snapshot,
    tenant: &Tenant,
    store: &str,
    prefix: &str,
    cursor: Option<&str>,
    limit: usize,
) -> Listing {
    let cursor = cursor.filter(|cursor| *cursor >= prefix);
    let (first, start) = (tenant.key(store, prefix), tenant.key(store, cursor.unwrap_or(prefix)));
    // The range excludes its start, which on the first page is the prefix itself.
    let exact = view.get(&start).filter(|_| cursor.is_none());
    let entries = exact.into_iter().chain(view.range(&tenant.scope(), Some(&start)));
    let entries = entries.take_while(|entry| entry.key.as_str().starts_with(first.as_str()));
    let (mut keys, mut previous) = (Vec::new(), start.clone());
    for (examined, entry) in entries.enumerate() {
        let is_listed = is_live(&entry);
        if examined == MAX_EXAMINED_KEYS || (is_listed && keys.len() == limit) {
            return Listing { keys, cursor: Some(store_and_key(&previous).1.to_owned()) };
        }
        if is_listed {
            keys.push((store_and_key(&entry.key).1.to_owned(), attributes(&entry)));
        }
        previous.clone_from(&entry.key);
    }
    Listing { keys, cursor: None }
}

pub fn attributes(entry: &Entry) -> Attributes {
    let ValueAttributes { expires_at, metadata } = entry.attributes();
    Attributes { expires_at, metadata: metadata.map(str::to_owned) }
}
