//! Key-value stores: every version of `wasi:keyvalue`, of Spin's interface and of our own, on the cluster's store or on Redis.
//!
//! Invariant: both backends have the same limits, and every operation but listing is atomic on both.

mod backend;
mod bucket; // The handle, and the functions that all versions share.
mod cluster;
mod naru;
mod redis;
mod spin;
mod spin_async;
mod spin_unversioned;
mod store; // Limits, memory and events.
mod wasi;

use std::{collections::BTreeMap, sync::Arc};

use naru_keyvalue_client::Client;
use naru_wasm_engine::{
    Capability, ContainerContext, Environment, Guest, HeldMemory, Linkers, SettingsError,
};
use naru_wasm_settings::{DEFAULT_LABEL, KeyValueStore, store_of_label};

use self::{
    backend::Backend,
    bucket::{Bucket, OpenBucket},
    cluster::ClusterBackend,
    redis::RedisBackend,
    store::{Store, StoreError},
};

pub use self::redis::redis_set_command;

/// The number of characters of a guest's label that events show.
const SHOWN_LABEL_CHARS: usize = 128;

pub struct KeyValue;

/// The stores of a container.
pub struct Stores {
    configured: BTreeMap<String, Arc<Store>>,
    client: Client,
    context: Arc<ContainerContext>,
}

/// The state of one instance.
pub struct InstanceStores {
    stores: Arc<Stores>,
    returned_listing: Option<HeldMemory>,
}

impl Stores {
    /// The store behind a label, or the reason why there is none. One that nothing configures lives only as long as its
    /// handles, so labels that a guest invents cost no memory.
    fn open(&self, label: &str) -> Result<Arc<Store>, &'static str> {
        const UNDEFINED: &str = "is not defined: add it to the pod's annotation wasm.naru.dev/key-value-stores, or to runtime-config.toml";
        const INVALID: &str =
            "cannot be a store's label: use a shorter one, of letters, digits, '.', '_' and '-'";
        if let Some(store) = self.configured.get(label) {
            return Ok(store.clone());
        }
        let application = self.context.settings.application_store.as_ref().ok_or(UNDEFINED)?;
        let backend =
            ClusterBackend::new(&self.client, &store_of_label(application, label)).map_err(|_| INVALID)?;
        Ok(Arc::new(Store::new(label, Box::new(backend), &self.context)))
    }
}

impl Capability for KeyValue {
    type Container = Stores;
    type Instance = InstanceStores;

    const IMPORTS: &'static [&'static str] =
        &["wasi:keyvalue/", "naru:keyvalue/", "fermyon:spin/key-value", "spin:key-value/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        wasi::link::<Self>(&mut linkers.components)?;
        naru::link::<Self>(&mut linkers.components)?;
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
        Ok(Stores { configured: stores, client, context: context.clone() })
    }

    fn instantiate(stores: &Arc<Self::Container>, _: &Arc<Environment>) -> Self::Instance {
        InstanceStores { stores: stores.clone(), returned_listing: None }
    }
}

impl OpenBucket for KeyValue {
    fn open(guest: &mut Guest, label: &str) -> Result<Bucket, StoreError> {
        let label = if label.is_empty() { DEFAULT_LABEL } else { label };
        let (error, reason) = if guest.environment().program.settings.key_value_stores.allows(label) {
            match guest.state::<Self>().stores.open(label) {
                Ok(store) => return Ok(Bucket::new(store)),
                Err(reason) => (StoreError::NoSuchStore, reason),
            }
        } else {
            (StoreError::AccessDenied, "is not allowed: add it to the component's key_value_stores")
        };
        let label: String = label.chars().take(SHOWN_LABEL_CHARS).collect();
        guest.environment().warn("KeyValueDenied", format!("key-value store {label:?} {reason}"));
        Err(error)
    }

    fn returned_listing(guest: &mut Guest) -> &mut Option<HeldMemory> {
        &mut guest.state::<Self>().returned_listing
    }
}
