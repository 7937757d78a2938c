//! `fermyon:spin/key-value@2.0.0`.
//!
//! Specification: <https://github.com/spinframework/spin/tree/main/wit>

use naru_wasm_engine::Guest;
use wasmtime::component::{ComponentType, Lift, Linker, Lower, Resource};

use super::{
    bucket::{self, Bucket, OpenBucket},
    store::StoreError,
};
use crate::host_functions::{HostResult, define_functions};

/// The error of versions 2 and 3.
#[derive(ComponentType, Lift, Lower)]
#[component(variant)]
pub enum SpinError {
    #[component(name = "store-table-full")]
    StoreTableFull,
    #[component(name = "no-such-store")]
    NoSuchStore,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "other")]
    Other(String),
}

impl From<StoreError> for SpinError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NoSuchStore => Self::NoSuchStore,
            StoreError::AccessDenied => Self::AccessDenied,
            StoreError::TooManyHandles => Self::StoreTableFull,
            StoreError::Other(message) => Self::Other(message),
        }
    }
}

pub fn link<O: OpenBucket>(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let interface = &mut linker.instance("fermyon:spin/key-value@2.0.0")?;
    bucket::define::<SpinError>(interface, "store")?;
    define_functions!(interface, {
        "[method]store.get-keys" => get_keys,
    });
    interface.func_wrap("[static]store.open", |mut store, (label,): (String,)| {
        Ok((bucket::open::<O, SpinError>(store.data_mut(), &label),))
    })
}

async fn get_keys(guest: &mut Guest, (bucket,): (Resource<Bucket>,)) -> HostResult<Vec<String>, SpinError> {
    Ok(guest.table().get_mut(&bucket)?.keys().await.map_err(Into::into))
}
