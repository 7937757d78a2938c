//! A guest's handle on a store, and the functions that WASI's and Spin's interfaces have in common.

use std::sync::Arc;

use bytes::Bytes;
use naru_keyvalue_client::KeyPage;
use naru_wasm_engine::{Guest, HeldMemory};
use wasmtime::component::{LinkerInstance, Lower, Resource};

use super::store::{Store, StoreError};
use crate::host_functions::{HostResult, define_functions, define_resource};

pub struct Bucket {
    pub store: Arc<Store>,
    /// The memory of the last returned keys. A guest's allocator can delay their transfer for any time.
    pub returned_keys: Vec<HeldMemory>,
    /// The number and the cursor of the page after the last one from [`Bucket::numbered_page`].
    next_page: Option<(u64, String)>,
}

/// Finds the stores that a guest may open.
pub trait OpenBucket: 'static {
    fn open(guest: &mut Guest, label: &str) -> Result<Bucket, StoreError>;

    /// As [`Bucket::returned_keys`], for an interface without handles.
    fn returned_listing(guest: &mut Guest) -> &mut Option<HeldMemory>;
}

/// The `error` of an interface.
pub trait InterfaceError: From<StoreError> + Lower + 'static {}

impl<E: From<StoreError> + Lower + 'static> InterfaceError for E {}

impl Bucket {
    pub fn new(store: Arc<Store>) -> Self {
        Self { store, returned_keys: Vec::new(), next_page: None }
    }

    pub async fn keys(&mut self) -> Result<Vec<String>, StoreError> {
        self.returned_keys.clear();
        let (keys, held) = self.store.keys().await?;
        self.returned_keys = held;
        Ok(keys)
    }

    pub async fn page(&mut self, cursor: Option<String>) -> Result<KeyPage, StoreError> {
        self.returned_keys.clear();
        let (page, held) = self.store.page(cursor).await?;
        self.returned_keys.push(held);
        Ok(page)
    }

    /// The keys of a page, and the number of the next one. A number from another handle costs a request for each
    /// earlier page.
    pub async fn numbered_page(&mut self, wanted: u64) -> Result<(Vec<String>, Option<u64>), StoreError> {
        self.next_page.take_if(|(number, _)| *number != wanted);
        loop {
            let (number, cursor) =
                self.next_page.take().map_or((0, None), |(number, cursor)| (number, Some(cursor)));
            let page = self.page(cursor).await?;
            self.next_page = page.cursor.map(|cursor| (number + 1, cursor));
            if number == wanted {
                return Ok((page.keys, self.next_page.as_ref().map(|(next, _)| *next)));
            }
            if self.next_page.is_none() {
                return Ok((Vec::new(), None));
            }
        }
    }
}

/// Defines the WIT resource `name` with its methods for single keys.
pub fn define<E: InterfaceError>(
    interface: &mut LinkerInstance<'_, Guest>,
    name: &str,
) -> wasmtime::Result<()> {
    define_resource::<Bucket>(interface, name)?;
    define_functions!(interface, {
        &format!("[method]{name}.get") => get::<E>,
        &format!("[method]{name}.set") => set::<E>,
        &format!("[method]{name}.delete") => delete::<E>,
        &format!("[method]{name}.exists") => exists::<E>,
    });
    Ok(())
}

pub fn new_handle<T: Send + 'static>(guest: &mut Guest, value: T) -> Result<Resource<T>, StoreError> {
    guest.table().push(value).map_err(|_| StoreError::TooManyHandles)
}

pub fn open<O: OpenBucket, E: InterfaceError>(guest: &mut Guest, label: &str) -> Result<Resource<Bucket>, E> {
    let bucket = O::open(guest, label)?;
    Ok(new_handle(guest, bucket)?)
}

pub fn store_of<'a>(guest: &'a mut Guest, bucket: &Resource<Bucket>) -> wasmtime::Result<&'a Arc<Store>> {
    Ok(&guest.table().get(bucket)?.store)
}

async fn get<E: InterfaceError>(
    guest: &mut Guest,
    (bucket, key): (Resource<Bucket>, String),
) -> HostResult<Option<Bytes>, E> {
    Ok(store_of(guest, &bucket)?.get(key).await.map_err(E::from))
}

async fn set<E: InterfaceError>(
    guest: &mut Guest,
    (bucket, key, value): (Resource<Bucket>, String, Bytes),
) -> HostResult<(), E> {
    Ok(store_of(guest, &bucket)?.set(vec![(key, value)]).await.map_err(E::from))
}

async fn delete<E: InterfaceError>(
    guest: &mut Guest,
    (bucket, key): (Resource<Bucket>, String),
) -> HostResult<(), E> {
    Ok(store_of(guest, &bucket)?.delete(vec![key]).await.map_err(E::from))
}

async fn exists<E: InterfaceError>(
    guest: &mut Guest,
    (bucket, key): (Resource<Bucket>, String),
) -> HostResult<bool, E> {
    Ok(store_of(guest, &bucket)?.exists(key).await.map_err(E::from))
}
