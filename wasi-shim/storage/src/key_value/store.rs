//! One store of a container: checks limits, counts memory and reports failures, whatever the backend.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use naru_keyvalue_client::{Entry, Error, KeyPage, Listing, Operation, Response};
use naru_wasm_engine::{BackendCall, ContainerContext, HeldMemory};

use super::backend::Backend;
use crate::memory::{self, ITEM_BYTES, MemoryLimitError, size_of_names};

/// The memory of a call in flight, without its keys and values.
const CALL_BYTES: usize = 4 << 10;

/// The cases that the interfaces' errors distinguish.
pub enum StoreError {
    NoSuchStore,
    AccessDenied,
    TooManyHandles,
    Other(String),
}

pub struct Store {
    label: String,
    /// The store in records and spans. The label would not do, as it means another store in each application.
    peer: String,
    backend: Box<dyn Backend>,
    context: Arc<ContainerContext>,
}

impl Store {
    pub(super) fn new(label: &str, backend: Box<dyn Backend>, context: &Arc<ContainerContext>) -> Self {
        Self { label: label.to_owned(), peer: backend.name(), backend, context: context.clone() }
    }

    pub async fn get(&self, key: String) -> Result<Option<Bytes>, StoreError> {
        Ok(self.get_many(vec![key]).await?.pop().flatten())
    }

    /// The values in the order of `keys`. They count towards the container's memory until they are dropped.
    pub async fn get_many(&self, keys: Vec<String>) -> Result<Vec<Option<Bytes>>, StoreError> {
        let count = keys.len();
        match self.execute(Operation::Get(keys)).await? {
            Response::Values(values) if values.len() == count => {
                values.into_iter().map(|value| value.map(|value| self.counted(value)).transpose()).collect()
            }
            _ => Err(self.wrong_response()),
        }
    }

    /// The value counts towards the container's memory until it is dropped.
    pub async fn get_entry(&self, key: String) -> Result<Option<Entry>, StoreError> {
        match self.execute(Operation::GetEntry(key)).await? {
            Response::Entry(None) => Ok(None),
            Response::Entry(Some(Entry { value, attributes })) => {
                Ok(Some(Entry { value: self.counted(value)?, attributes }))
            }
            _ => Err(self.wrong_response()),
        }
    }

    pub async fn exists(&self, key: String) -> Result<bool, StoreError> {
        self.execute_for_flag(Operation::Exists(key)).await
    }

    pub async fn set(&self, pairs: Vec<(String, Bytes)>) -> Result<(), StoreError> {
        self.execute(Operation::Set(pairs)).await.map(drop)
    }

    pub async fn set_entry(&self, key: String, entry: Entry) -> Result<(), StoreError> {
        self.execute(Operation::SetEntry { key, entry }).await.map(drop)
    }

    pub async fn delete(&self, keys: Vec<String>) -> Result<(), StoreError> {
        self.execute(Operation::Delete(keys)).await.map(drop)
    }

    pub async fn increment(&self, key: String, delta: i64) -> Result<i64, StoreError> {
        match self.execute(Operation::Increment { key, delta }).await? {
            Response::Counter(value) => Ok(value),
            _ => Err(self.wrong_response()),
        }
    }

    /// Sets the key if it has the `expected` value. Returns whether it did.
    pub async fn swap(&self, key: String, expected: Option<Bytes>, value: Bytes) -> Result<bool, StoreError> {
        self.execute_for_flag(Operation::CompareAndSwap { key, expected, value }).await
    }

    pub async fn page(&self, cursor: Option<String>) -> Result<(KeyPage, HeldMemory), StoreError> {
        match self.execute(Operation::List(cursor)).await? {
            Response::Keys(page) => self.hold(size_of_names(&page.keys)).map(|held| (page, held)),
            _ => Err(self.wrong_response()),
        }
    }

    /// A sorted page of the keys that begin with `prefix`.
    pub async fn listing(
        &self,
        prefix: String,
        cursor: Option<String>,
        limit: u32,
    ) -> Result<(Listing, HeldMemory), StoreError> {
        match self.execute(Operation::ListEntries { prefix, cursor, limit }).await? {
            Response::Listing(listing) => {
                self.hold(listing.keys.len() * ITEM_BYTES + listing.text_bytes()).map(|held| (listing, held))
            }
            _ => Err(self.wrong_response()),
        }
    }

    /// All keys, each once.
    pub async fn keys(&self) -> Result<(Vec<String>, Vec<HeldMemory>), StoreError> {
        let (mut keys, mut memory, mut cursor) = (BTreeSet::new(), Vec::new(), None);
        loop {
            let (page, held) = self.page(cursor).await?;
            keys.extend(page.keys);
            memory.push(held);
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok((keys.into_iter().collect(), memory));
            }
        }
    }

    pub fn hold(&self, bytes: usize) -> Result<HeldMemory, StoreError> {
        memory::hold(&self.context.memory, bytes).map_err(|error| self.too_large(error))
    }

    /// Gives the pod an event, and returns the error for the guest.
    pub fn report(&self, error: Error) -> StoreError {
        let reason = match error {
            Error::Invalid(_) | Error::NotACounter => "KeyValueRejected",
            Error::QuotaExceeded(_) => "KeyValueQuotaExceeded",
            Error::Unauthorized(_) => "KeyValueDenied",
            Error::Unavailable(_) | Error::OutcomeUnknown => "KeyValueUnavailable",
        };
        self.context.warn(reason, format!("store {:?}: {error}", self.label));
        match error {
            Error::Unauthorized(_) => StoreError::AccessDenied,
            _ => StoreError::Other(error.to_string()),
        }
    }

    async fn execute(&self, operation: Operation) -> Result<Response, StoreError> {
        operation.check().map_err(|error| self.report(error))?;
        let _held = self.hold(CALL_BYTES + argument_bytes(&operation))?;
        let call = BackendCall {
            backend: naru_records::Backend::KeyValue,
            system: "keyvalue",
            operation: name_of(&operation).into(),
            peer: &self.peer,
            statement: None,
        };
        self.context.trace(call, self.backend.execute(operation)).await.map_err(|error| self.report(error))
    }

    async fn execute_for_flag(&self, operation: Operation) -> Result<bool, StoreError> {
        match self.execute(operation).await? {
            Response::Flag(flag) => Ok(flag),
            _ => Err(self.wrong_response()),
        }
    }

    fn counted(&self, value: Bytes) -> Result<Bytes, StoreError> {
        memory::counted(&self.context.memory, value).map_err(|error| self.too_large(error))
    }

    fn too_large(&self, error: MemoryLimitError) -> StoreError {
        self.report(Error::Invalid(error.to_string()))
    }

    fn wrong_response(&self) -> StoreError {
        self.report(Error::Unavailable("the server's response does not match the request".into()))
    }
}

fn name_of(operation: &Operation) -> &'static str {
    match operation {
        Operation::Get(_) | Operation::GetEntry(_) => "get",
        Operation::Exists(_) => "exists",
        Operation::List(_) | Operation::ListEntries { .. } => "list",
        Operation::Set(_) | Operation::SetEntry { .. } => "set",
        Operation::Delete(_) => "delete",
        Operation::Increment { .. } => "increment",
        Operation::CompareAndSwap { .. } => "compare-and-swap",
    }
}

fn argument_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Get(keys) | Operation::Delete(keys) => size_of_names(keys),
        Operation::Set(pairs) => pairs.iter().map(|(key, value)| ITEM_BYTES + key.len() + value.len()).sum(),
        Operation::CompareAndSwap { key, value, .. } => key.len() + value.len(),
        Operation::SetEntry { key, entry } => {
            key.len() + entry.value.len() + entry.attributes.metadata_bytes()
        }
        Operation::Exists(key) | Operation::GetEntry(key) | Operation::Increment { key, .. } => key.len(),
        Operation::ListEntries { prefix, cursor, .. } => {
            prefix.len() + cursor.as_ref().map_or(0, String::len)
        }
        Operation::List(cursor) => cursor.as_ref().map_or(0, String::len),
    }
}
