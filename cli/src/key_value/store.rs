//! One key-value store of a namespace, through the API.

use std::collections::{BTreeMap, BTreeSet};

use http::Request;
use naru_keyvalue::{API_GROUP, JsonEntry};
use naru_keyvalue_client::{Entry, MAX_BATCH_KEYS};
use serde::Deserialize;

/// The most JSON in one write. The API accepts 3 MiB, and the largest entry has 1.4.
const MAX_BATCH_JSON_BYTES: usize = 2 << 20;

pub struct KeyValueStore {
    client: kube::Client,
    path: String,
}

#[derive(Deserialize)]
pub struct KeyList {
    pub keys: Vec<String>,
    /// Where the next page begins, if there is one.
    #[serde(rename = "continue")]
    pub cursor: Option<String>,
}

#[derive(Deserialize)]
struct EntryList {
    entries: BTreeMap<String, JsonEntry>,
    #[serde(rename = "continue")]
    cursor: Option<String>,
}

impl KeyValueStore {
    pub fn new(client: kube::Client, namespace: &str, name: &str) -> Self {
        Self { client, path: format!("{}/{name}", stores_path(namespace)) }
    }

    /// The page of keys at `cursor`, or the first one.
    pub async fn keys(&self, cursor: Option<&str>) -> anyhow::Result<KeyList> {
        Ok(self.client.request(self.page_request("keys", cursor)?).await?)
    }

    pub async fn set(&self, key: &str, value: Vec<u8>) -> anyhow::Result<()> {
        self.client.request_text(Request::put(self.value_url(key)).body(value)?).await?;
        Ok(())
    }

    /// After an error, some of the entries may be set.
    pub async fn set_all(&self, entries: Vec<(&str, Entry)>) -> anyhow::Result<()> {
        let mut members = Vec::new();
        for (key, entry) in entries {
            members
                .push(serde_json::to_string(key)? + ":" + &serde_json::to_string(&JsonEntry::from(entry))?);
        }
        self.write_batches(r#"{"setAll":{"#, &members, "}}").await
    }

    pub async fn delete(&self, key: &str) -> anyhow::Result<()> {
        self.client.request_text(Request::delete(self.value_url(key)).body(Vec::new())?).await?;
        Ok(())
    }

    /// Deletes all keys but `kept`.
    pub async fn retain(&self, kept: &BTreeSet<String>) -> anyhow::Result<()> {
        let mut cursor = None::<String>;
        loop {
            let page = self.keys(cursor.as_deref()).await?;
            let keys = page.keys.iter().filter(|key| !kept.contains(*key));
            let keys = keys.map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?;
            self.write_batches(r#"{"deleteAll":["#, &keys, "]}").await?;
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Reads one page after another, while others may change the entries.
    pub async fn for_each(
        &self,
        mut visit: impl FnMut(String, Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut cursor = None::<String>;
        loop {
            let page: EntryList =
                self.client.request(self.page_request("values", cursor.as_deref())?).await?;
            page.entries.into_iter().try_for_each(|(key, entry)| visit(key, entry.into()))?;
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    pub fn value_url(&self, key: &str) -> String {
        format!("{}/values?key={}", self.path, encoded(key))
    }

    /// Sends the JSON `items` between `start` and `end`, in as few requests as the limits allow.
    async fn write_batches(&self, start: &str, items: &[String], end: &str) -> anyhow::Result<()> {
        for batch in batches(items) {
            let body = [start, &batch.join(","), end].concat().into_bytes();
            self.client.request_text(Request::patch(format!("{}/values", self.path)).body(body)?).await?;
        }
        Ok(())
    }

    fn page_request(&self, subresource: &str, cursor: Option<&str>) -> http::Result<Request<Vec<u8>>> {
        let query = cursor.map(|cursor| format!("?continue={}", encoded(cursor))).unwrap_or_default();
        Request::get(format!("{}/{subresource}{query}", self.path)).body(Vec::new())
    }
}

pub fn stores_path(namespace: &str) -> String {
    format!("/apis/{API_GROUP}/v1/namespaces/{namespace}/stores")
}

fn batches(mut items: &[String]) -> Vec<&[String]> {
    let mut batches = Vec::new();
    while !items.is_empty() {
        let mut bytes = 0;
        let fitting = items.iter().take(MAX_BATCH_KEYS).take_while(|item| {
            bytes += item.len();
            bytes <= MAX_BATCH_JSON_BYTES
        });
        let (batch, rest) = items.split_at(fitting.count().max(1));
        batches.push(batch);
        items = rest;
    }
    batches
}

fn encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_neither_too_many_keys_nor_too_many_bytes() {
        let items = [vec!["a".to_owned(); 1001], vec!["b".repeat(1_400_000); 2]].concat();
        assert_eq!(batches(&items).iter().map(|batch| batch.len()).collect::<Vec<_>>(), [1000, 2, 1]);
    }
}
