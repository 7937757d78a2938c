//! `naru:keyvalue/store@0.1.0`, which has expiry, metadata and listing by prefix. Its definition is `wit/keyvalue.wit`.

use bytes::Bytes;
use naru_keyvalue_client::{Attributes, Entry};
use naru_wasm_engine::Guest;
use wasmtime::component::{ComponentType, Lift, Linker, Lower};

use super::{bucket::OpenBucket, wasi::WasiError};
use crate::host_functions::{HostResult, define_functions};

#[derive(ComponentType, Lift, Lower)]
#[component(record)]
struct GuestAttributes {
    #[component(name = "expires-at")]
    expires_at: Option<u64>,
    metadata: Option<String>,
}

#[derive(ComponentType, Lift, Lower)]
#[component(record)]
struct GuestEntry {
    value: Bytes,
    attributes: GuestAttributes,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct GuestKey {
    name: String,
    attributes: GuestAttributes,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct GuestPage {
    keys: Vec<GuestKey>,
    cursor: Option<String>,
}

impl From<Attributes> for GuestAttributes {
    fn from(Attributes { expires_at, metadata }: Attributes) -> Self {
        Self { expires_at, metadata }
    }
}

pub fn link<O: OpenBucket>(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let interface = &mut linker.instance("naru:keyvalue/store@0.1.0")?;
    define_functions!(interface, {
        "get" => get::<O>,
        "set" => set::<O>,
        "delete" => delete::<O>,
        "list-keys" => list_keys::<O>,
    });
    Ok(())
}

async fn get<O: OpenBucket>(
    guest: &mut Guest,
    (label, key): (String, String),
) -> HostResult<Option<GuestEntry>, WasiError> {
    let store = O::open(guest, &label).map(|bucket| bucket.store);
    let entry = async {
        let entry = store?.get_entry(key).await?;
        Ok(entry.map(|entry| GuestEntry { value: entry.value, attributes: entry.attributes.into() }))
    };
    Ok(entry.await)
}

async fn set<O: OpenBucket>(
    guest: &mut Guest,
    (label, key, entry): (String, String, GuestEntry),
) -> HostResult<(), WasiError> {
    let store = O::open(guest, &label).map(|bucket| bucket.store);
    let GuestEntry { value, attributes: GuestAttributes { expires_at, metadata } } = entry;
    let entry = Entry { value, attributes: Attributes { expires_at, metadata } };
    Ok(async { store?.set_entry(key, entry).await }.await.map_err(WasiError::from))
}

async fn delete<O: OpenBucket>(
    guest: &mut Guest,
    (label, key): (String, String),
) -> HostResult<(), WasiError> {
    let store = O::open(guest, &label).map(|bucket| bucket.store);
    Ok(async { store?.delete(vec![key]).await }.await.map_err(WasiError::from))
}

async fn list_keys<O: OpenBucket>(
    guest: &mut Guest,
    (label, prefix, cursor, limit): (String, String, Option<String>, u32),
) -> HostResult<GuestPage, WasiError> {
    let store = O::open(guest, &label).map(|bucket| bucket.store);
    *O::returned_listing(guest) = None;
    let (listing, held) = match async { store?.listing(prefix, cursor, limit).await }.await {
        Ok(listed) => listed,
        Err(error) => return Ok(Err(error.into())),
    };
    *O::returned_listing(guest) = Some(held);
    let keys =
        listing.keys.into_iter().map(|(name, attributes)| GuestKey { name, attributes: attributes.into() });
    Ok(Ok(GuestPage { keys: keys.collect(), cursor: listing.cursor }))
}
