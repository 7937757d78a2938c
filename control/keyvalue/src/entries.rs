//! Reads and writes many keys with their attributes at once, for exports and restores.

use k8s_openapi::ByteString;
use naru_keyvalue_client::{
    Attributes, Entry, Error, MAX_BATCH_BYTES, MAX_BATCH_KEYS, Operation, check_store_name,
};
use serde::{Deserialize, Serialize};

use crate::{KeyValue, Tenant, listing, operations};

/// A page of a store, in the order of the keys' bytes.
#[derive(Debug, Default)]
pub struct EntryPage {
    pub entries: Vec<(String, Entry)>,
    /// The cursor for the next page; `None` on the last one.
    pub cursor: Option<String>,
}

/// An [`Entry`] in the API's requests and responses.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JsonEntry {
    value: ByteString,
    expires_at: Option<u64>,
    metadata: Option<String>,
}

impl From<Entry> for JsonEntry {
    fn from(Entry { value, attributes: Attributes { expires_at, metadata } }: Entry) -> Self {
        Self { value: ByteString(value.into()), expires_at, metadata }
    }
}

impl From<JsonEntry> for Entry {
    fn from(JsonEntry { value, expires_at, metadata }: JsonEntry) -> Self {
        Self { value: value.0.into(), attributes: Attributes { expires_at, metadata } }
    }
}

impl KeyValue {
    /// The entries that sort after `cursor`, up to the limits of a batch.
    pub async fn entries(
        &self,
        tenant: &Tenant,
        store: &str,
        cursor: Option<&str>,
    ) -> Result<EntryPage, Error> {
        check_store_name(store)?;
        Operation::List(cursor.map(String::from)).check()?;
        let view = operations::latest(&self.group).await?;
        let listed = listing::page(&view, tenant, store, "", cursor, MAX_BATCH_KEYS);
        let (mut page, mut bytes) = (EntryPage { entries: Vec::new(), cursor: listed.cursor }, 0);
        for (key, attributes) in listed.keys {
            let value = view.get(&tenant.key(store, &key)).expect("it is listed").value();
            bytes += value.len();
            if bytes > MAX_BATCH_BYTES {
                page.cursor = page.entries.last().map(|(key, _)| key.clone());
                break;
            }
            page.entries.push((key, Entry { value, attributes }));
        }
        Ok(page)
    }

    /// Sets all entries or none, each as [`Operation::SetEntry`] does.
    pub async fn set_entries(
        &self,
        tenant: &Tenant,
        store: &str,
        entries: &[(String, Entry)],
    ) -> Result<(), Error> {
        check_store_name(store)?;
        Operation::Set(entries.iter().map(|(key, entry)| (key.clone(), entry.value.clone())).collect())
            .check()?;
        entries.iter().try_for_each(|(_, entry)| entry.attributes.check())?;
        let entries = entries.iter().map(|(key, entry)| (tenant.key(store, key), entry)).collect();
        operations::set_entries(&self.group, tenant, entries).await
    }
}
