//! `fermyon:spin/key-value` without a version, whose handles are plain numbers.

use bytes::Bytes;
use futures::FutureExt as _;
use naru_wasm_engine::Guest;
use wasmtime::component::{ComponentType, Linker, Lower, Resource};

use super::{
    bucket::{Bucket, OpenBucket, new_handle},
    store::StoreError,
};
use crate::host_functions::define_function;

#[derive(ComponentType, Lower)]
#[component(variant)]
enum UnversionedError {
    #[component(name = "store-table-full")]
    StoreTableFull,
    #[component(name = "no-such-store")]
    NoSuchStore,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "invalid-store")]
    InvalidStore,
    #[component(name = "no-such-key")]
    NoSuchKey,
    #[component(name = "io")]
    Io(String),
}

/// A type of its own, so that a forged number cannot reach any other entry of the guest's table.
struct NumberedBucket(Bucket);

impl From<StoreError> for UnversionedError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NoSuchStore => Self::NoSuchStore,
            StoreError::AccessDenied => Self::AccessDenied,
            StoreError::TooManyHandles => Self::StoreTableFull,
            StoreError::Other(message) => Self::Io(message),
        }
    }
}

pub fn link<O: OpenBucket>(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let interface = &mut linker.instance("fermyon:spin/key-value")?;
    interface
        .func_wrap("open", |mut store, (label,): (String,)| Ok((open::<O>(store.data_mut(), &label),)))?;
    interface.func_wrap("close", |mut store, (number,)| close(store.data_mut(), number))?;
    define_function(interface, "get", |guest, parameters| get(guest, parameters).map(Ok).boxed())?;
    define_function(interface, "set", |guest, parameters| set(guest, parameters).map(Ok).boxed())?;
    define_function(interface, "delete", |guest, parameters| delete(guest, parameters).map(Ok).boxed())?;
    define_function(interface, "exists", |guest, parameters| exists(guest, parameters).map(Ok).boxed())?;
    define_function(interface, "get-keys", |guest, parameters| get_keys(guest, parameters).map(Ok).boxed())
}

fn open<O: OpenBucket>(guest: &mut Guest, label: &str) -> Result<u32, UnversionedError> {
    let bucket = O::open(guest, label)?;
    Ok(new_handle(guest, NumberedBucket(bucket))?.rep())
}

fn close(guest: &mut Guest, number: u32) -> wasmtime::Result<()> {
    if bucket(guest, number).is_ok() {
        guest.table().delete(Resource::<NumberedBucket>::new_own(number))?;
    }
    Ok(())
}

fn bucket(guest: &mut Guest, number: u32) -> Result<&mut Bucket, UnversionedError> {
    let entry = guest.table().get_mut(&Resource::<NumberedBucket>::new_borrow(number));
    entry.map(|entry| &mut entry.0).map_err(|_| UnversionedError::InvalidStore)
}

async fn get(guest: &mut Guest, (number, key): (u32, String)) -> Result<Bytes, UnversionedError> {
    bucket(guest, number)?.store.get(key).await?.ok_or(UnversionedError::NoSuchKey)
}

async fn set(guest: &mut Guest, (number, key, value): (u32, String, Bytes)) -> Result<(), UnversionedError> {
    Ok(bucket(guest, number)?.store.set(vec![(key, value)]).await?)
}

async fn delete(guest: &mut Guest, (number, key): (u32, String)) -> Result<(), UnversionedError> {
    Ok(bucket(guest, number)?.store.delete(vec![key]).await?)
}

async fn exists(guest: &mut Guest, (number, key): (u32, String)) -> Result<bool, UnversionedError> {
    Ok(bucket(guest, number)?.store.exists(key).await?)
}

async fn get_keys(guest: &mut Guest, (number,): (u32,)) -> Result<Vec<String>, UnversionedError> {
    Ok(bucket(guest, number)?.keys().await?)
}
