//! `wasi:keyvalue` at `0.2.0-draft` and `0.2.0-draft2`.
//!
//! Specification: <https://github.com/WebAssembly/wasi-keyvalue>

use std::sync::Arc;

use bytes::Bytes;
use naru_keyvalue_client::Error;
use naru_wasm_engine::{Guest, HeldMemory};
use wasmtime::component::{ComponentType, Linker, Lower, Resource};

use super::{
    bucket::{self, Bucket, OpenBucket, new_handle, store_of},
    store::{Store, StoreError},
};
use crate::{
    host_functions::{HostResult, define_functions, define_resource},
    memory::size_of_names,
};

/// Also the error of `naru:keyvalue`.
#[derive(ComponentType, Lower)]
#[component(variant)]
pub enum WasiError {
    #[component(name = "no-such-store")]
    NoSuchStore,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "other")]
    Other(String),
}

#[derive(ComponentType, Lower)]
#[component(variant)]
enum CasError {
    #[component(name = "store-error")]
    Store(WasiError),
    #[component(name = "cas-failed")]
    Conflict(Resource<Cas>),
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct KeyResponse<C> {
    keys: Vec<String>,
    cursor: Option<C>,
}

/// A compare-and-swap in progress. The backend keeps nothing for it.
struct Cas {
    store: Arc<Store>,
    key: String,
    expected: Option<Bytes>,
    _key_memory: HeldMemory,
}

impl From<StoreError> for WasiError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NoSuchStore => Self::NoSuchStore,
            StoreError::AccessDenied => Self::AccessDenied,
            StoreError::TooManyHandles => Self::Other("the instance has too many handles".into()),
            StoreError::Other(message) => Self::Other(message),
        }
    }
}

impl From<StoreError> for CasError {
    fn from(error: StoreError) -> Self {
        Self::Store(error.into())
    }
}

impl Cas {
    async fn begin(guest: &mut Guest, store: Arc<Store>, key: String) -> Result<Resource<Self>, StoreError> {
        let held = store.hold(key.len())?;
        let expected = store.get(key.clone()).await?;
        new_handle(guest, Self { store, key, expected, _key_memory: held })
    }

    async fn finish(self, guest: &mut Guest, value: Bytes) -> Result<(), CasError> {
        if self.store.swap(self.key.clone(), self.expected, value).await? {
            return Ok(());
        }
        Err(CasError::Conflict(Self::begin(guest, self.store, self.key).await?))
    }
}

pub fn link<O: OpenBucket>(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    for version in ["0.2.0-draft", "0.2.0-draft2"] {
        let store = &mut linker.instance(&format!("wasi:keyvalue/store@{version}"))?;
        bucket::define::<WasiError>(store, "bucket")?;
        store.func_wrap("open", |mut store, (label,): (String,)| {
            Ok((bucket::open::<O, WasiError>(store.data_mut(), &label),))
        })?;
        define_functions!(&mut linker.instance(&format!("wasi:keyvalue/batch@{version}"))?, {
            "set-many" => set_many,
            "delete-many" => delete_many,
        });
    }

    define_functions!(&mut linker.instance("wasi:keyvalue/store@0.2.0-draft")?, {
        "[method]bucket.list-keys" => list_keys_by_number,
    });
    define_functions!(&mut linker.instance("wasi:keyvalue/batch@0.2.0-draft")?, {
        "get-many" => get_optional_pairs,
    });
    define_functions!(&mut linker.instance("wasi:keyvalue/atomics@0.2.0-draft")?, {
        "increment" => increment_unsigned,
    });

    define_functions!(&mut linker.instance("wasi:keyvalue/store@0.2.0-draft2")?, {
        "[method]bucket.list-keys" => list_keys,
    });
    define_functions!(&mut linker.instance("wasi:keyvalue/batch@0.2.0-draft2")?, {
        "get-many" => get_many,
    });
    let atomics = &mut linker.instance("wasi:keyvalue/atomics@0.2.0-draft2")?;
    define_resource::<Cas>(atomics, "cas")?;
    define_functions!(atomics, {
        "increment" => increment,
        "[static]cas.new" => new_cas,
        "[method]cas.current" => current,
        "swap" => swap,
    });
    Ok(())
}

async fn list_keys(
    guest: &mut Guest,
    (bucket, cursor): (Resource<Bucket>, Option<String>),
) -> HostResult<KeyResponse<String>, WasiError> {
    let page = guest.table().get_mut(&bucket)?.page(cursor).await;
    Ok(page.map(|page| KeyResponse { keys: page.keys, cursor: page.cursor }).map_err(Into::into))
}

async fn list_keys_by_number(
    guest: &mut Guest,
    (bucket, cursor): (Resource<Bucket>, Option<u64>),
) -> HostResult<KeyResponse<u64>, WasiError> {
    let page = guest.table().get_mut(&bucket)?.numbered_page(cursor.unwrap_or(0)).await;
    Ok(page.map(|(keys, cursor)| KeyResponse { keys, cursor }).map_err(Into::into))
}

async fn get_many(
    guest: &mut Guest,
    (bucket, keys): (Resource<Bucket>, Vec<String>),
) -> HostResult<Vec<(String, Option<Bytes>)>, WasiError> {
    let bucket = guest.table().get_mut(&bucket)?;
    let pairs = async {
        bucket.returned_keys = vec![bucket.store.hold(size_of_names(&keys))?];
        let values = bucket.store.get_many(keys.clone()).await?;
        Ok(keys.into_iter().zip(values).collect())
    };
    Ok(pairs.await)
}

async fn get_optional_pairs(
    guest: &mut Guest,
    parameters: (Resource<Bucket>, Vec<String>),
) -> HostResult<Vec<Option<(String, Bytes)>>, WasiError> {
    let pairs = get_many(guest, parameters).await?;
    Ok(pairs.map(|pairs| pairs.into_iter().map(|(key, value)| Some((key, value?))).collect()))
}

async fn set_many(
    guest: &mut Guest,
    (bucket, pairs): (Resource<Bucket>, Vec<(String, Bytes)>),
) -> HostResult<(), WasiError> {
    Ok(store_of(guest, &bucket)?.set(pairs).await.map_err(Into::into))
}

async fn delete_many(
    guest: &mut Guest,
    (bucket, keys): (Resource<Bucket>, Vec<String>),
) -> HostResult<(), WasiError> {
    Ok(store_of(guest, &bucket)?.delete(keys).await.map_err(Into::into))
}

async fn increment(
    guest: &mut Guest,
    (bucket, key, delta): (Resource<Bucket>, String, i64),
) -> HostResult<i64, WasiError> {
    Ok(store_of(guest, &bucket)?.increment(key, delta).await.map_err(Into::into))
}

async fn increment_unsigned(
    guest: &mut Guest,
    (bucket, key, delta): (Resource<Bucket>, String, u64),
) -> HostResult<u64, WasiError> {
    const NEGATIVE: &str = "the counter was incremented, but is negative, which this interface cannot return";
    let store = store_of(guest, &bucket)?;
    let value = async {
        let delta = i64::try_from(delta).map_err(|_| store.report(Error::NotACounter))?;
        let value = store.increment(key, delta).await?;
        u64::try_from(value).map_err(|_| store.report(Error::Invalid(NEGATIVE.into())))
    };
    Ok(value.await.map_err(Into::into))
}

async fn new_cas(
    guest: &mut Guest,
    (bucket, key): (Resource<Bucket>, String),
) -> HostResult<Resource<Cas>, WasiError> {
    let store = store_of(guest, &bucket)?.clone();
    Ok(Cas::begin(guest, store, key).await.map_err(Into::into))
}

async fn current(guest: &mut Guest, (cas,): (Resource<Cas>,)) -> HostResult<Option<Bytes>, WasiError> {
    Ok(Ok(guest.table().get(&cas)?.expected.clone()))
}

async fn swap(guest: &mut Guest, (cas, value): (Resource<Cas>, Bytes)) -> HostResult<(), CasError> {
    let cas = guest.table().delete(cas)?;
    Ok(cas.finish(guest, value).await)
}
