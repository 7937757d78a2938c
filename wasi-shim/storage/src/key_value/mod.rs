//! Key-value stores: every version of `wasi:keyvalue` and of Spin's interface, on the cluster's store or on Redis.
//!
//! Invariant: both backends have the same limits, and every operation but listing is atomic on both.

mod backend;
mod bucket; // The handle, and the functions that all versions share.
mod cluster;
mod redis;
mod spin;
mod spin_async;
mod spin_unversioned;
mod store; // Limits, memory and events.
mod wasi;

use std::{collections::BTreeMap, sync::Arc};

use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use naru_wasm_settings::{DEFAULT_LABEL, KeyValueStore};

use self::{
    backend::Backend,
    bucket::{Bucket, OpenBucket},
    cluster::ClusterBackend,
    redis::RedisBackend,
    store::{Store, StoreError},
};

/// The number of characters of a guest's label that events show.
const SHOWN_LABEL_CHARS: usize = 128;

pub struct KeyValue;

impl Capability for KeyValue {
    /// The stores by label.
    type Container = BTreeMap<String, Arc<Store>>;
    type Instance = Arc<Self::Container>;

    const IMPORTS: &'static [&'static str] = &["wasi:keyvalue/", "fermyon:spin/key-value", "spin:key-value/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        wasi::link::<Self>(&mut linkers.components)?;
        spin::link::<Self>(&mut linkers.components)?;
        spin_unversioned::link::<Self>(&mut linkers.components)?;
        if linkers.is_concurrent {
            spin_async::link::<Self>(&mut linkers.components)?;
        }
        Ok(())
    }

    fn configure(context: &Arc<ContainerContext>) -> Result<Self::Container, SettingsError> {
        let client = cluster::client(context.host.clone());
        let mut stores = BTreeMap::new();
        for (label, settings) in &context.settings.key_value_stores {
            let invalid = |error| SettingsError(format!("key-value store {label:?}: {error}"));
            let backend: Box<dyn Backend> = match settings {
                KeyValueStore::Cluster { name } => {
                    Box::new(ClusterBackend::new(&client, name).map_err(invalid)?)
                }
                KeyValueStore::Redis { url } => Box::new(RedisBackend::new(context, url).map_err(invalid)?),
            };
            stores.insert(label.clone(), Arc::new(Store::new(label, backend, context)));
        }
        Ok(stores)
    }

    fn instantiate(stores: &Arc<Self::Container>, _: &Arc<Environment>) -> Self::Instance {
        stores.clone()
    }
}

impl OpenBucket for KeyValue {
    fn open(guest: &mut Guest, label: &str) -> Result<Bucket, StoreError> {
        let label = if label.is_empty() { DEFAULT_LABEL } else { label };
        let (error, reason) = if !guest.environment().program.settings.key_value_stores.allows(label) {
            (StoreError::AccessDenied, "is not allowed: add it to the component's key_value_stores")
        } else if let Some(store) = guest.state::<Self>().get(label) {
            return Ok(Bucket::new(store.clone()));
        } else {
            let reason = "is not defined: add it to the pod's annotation wasm.naru.dev/key-value-stores, \
                          or to runtime-config.toml";
            (StoreError::NoSuchStore, reason)
        };
        let label: String = label.chars().take(SHOWN_LABEL_CHARS).collect();
        guest.environment().warn("KeyValueDenied", format!("key-value store {label:?} {reason}"));
        Err(error)
    }
}
