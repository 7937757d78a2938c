//! The settings of a WebAssembly container: what its guests may use, and the backends behind that.
//!
//! Plain, serializable data without I/O. The runtime assembles it from the pod and the application's manifest, and
//! capabilities read it.

mod allowed_hosts;
mod assets;
mod messaging;
mod secret;
mod triggers;
mod variables;

use std::{
    collections::{BTreeMap, HashSet},
    num::NonZeroU32,
    path::PathBuf,
    time::Duration,
};

pub use allowed_hosts::{AllowedHosts, InvalidHost};
pub use assets::{ASSET_INDEX, AssetFallback, AssetFile, AssetIndex, AssetSettings, is_asset_base};
pub use messaging::{MessagingBackend, NATS_URL};
pub use secret::Secret;
use serde::{Deserialize, Serialize};
pub use triggers::{
    Broker, CronTrigger, HttpTarget, HttpTrigger, MessageTrigger, MqttSubscription, StaticResponse, Triggers,
};
pub use variables::{is_injected, is_variable_name, variable_in};

/// The label of the store and of the database that every guest has unless its manifest says otherwise.
pub const DEFAULT_LABEL: &str = "default";

/// The name of the cluster's store behind a label of an application, such as `shop.cache`. Names of applications have no
/// dot, so no label leads to the store of another one.
pub fn store_of_label(application_store: &str, label: &str) -> String {
    if label == DEFAULT_LABEL { application_store.to_owned() } else { format!("{application_store}.{label}") }
}

/// Settings that all components of a container share.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerSettings {
    /// The pod's limit on all connections of guests and of their backends. `None` is no limit.
    pub allowed_hosts: Option<AllowedHosts>,
    /// Key-value stores, by the label with which guests open them.
    pub key_value_stores: BTreeMap<String, KeyValueStore>,
    /// The name of the application's own store in the cluster. With one, any other label means [`store_of_label`].
    pub application_store: Option<String>,
    pub blob_store: BlobStore,
    pub sqlite: SqliteSettings,
    pub messaging: MessagingBackend,
    /// The application whose queues guests send to: `mail` then means the Queue `shop.mail`. With `None`, guests use the
    /// names of the namespace's Queues.
    pub queue_owner: Option<String>,
    /// Further Queues of the namespace, by the names to which guests send. These names take precedence.
    pub send_to: BTreeMap<String, String>,
    pub requests: RequestLimits,
    /// The static files that the host serves. With them, a container needs no component.
    pub assets: Option<AssetSettings>,
    /// The bytes that the node keeps of the application's manifest. They count towards the container's memory.
    pub manifest_bytes: u64,
    /// The tokens with which a gateway may name a request's client, one for each port. Empty for a plain component.
    pub gateway_tokens: HashSet<String>,
    /// The key with which all containers of the cluster sign their chains of calls.
    pub call_chain_key: Secret,
    /// Whether a plain component's command is run, also if it exports a handler.
    pub is_task: bool,
}

/// Limits on the requests to a container. `None` is no limit beyond the container's own.
///
/// Where an instance serves several requests at once, memory and CPU time are those of the instance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RequestLimits {
    /// The number of HTTP requests in flight. Further ones wait.
    pub concurrency: Option<NonZeroU32>,
    /// The number of requests that a WASI 0.3 instance takes before another is made. With `None`, requests share an
    /// instance only if they would otherwise wait for one.
    pub concurrency_per_instance: Option<NonZeroU32>,
    /// Whether a request never joins an instance, not even one whose last request only works on after its response. This
    /// overrides `concurrency_per_instance`, except for WebSockets.
    pub is_exclusive: bool,
    pub memory_bytes: Option<u64>,
    pub cpu_time: Option<Duration>,
    /// The time from the start of an HTTP request's guest until its response begins.
    pub timeout: Option<Duration>,
}

/// Settings of one component.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ComponentSettings {
    /// The name in the application's manifest. Empty for a plain component.
    pub id: String,
    /// The values of the configuration interfaces. With `None`, they come from the environment.
    pub variables: Option<BTreeMap<String, Secret>>,
    /// The manifest's limit on connections to addresses that the guest chooses. `None` is no limit.
    pub allowed_hosts: Option<AllowedHosts>,
    pub key_value_stores: Grant,
    pub databases: Grant,
}

/// The labels of the stores or databases that a component may open.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub enum Grant {
    /// All that the container has.
    #[default]
    All,
    Only(Vec<String>),
}

impl Grant {
    pub fn allows(&self, label: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(labels) => labels.iter().any(|allowed| allowed == label),
        }
    }
}

/// The backend of a key-value store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum KeyValueStore {
    /// The cluster's replicated store with this name, in the pod's namespace.
    Cluster { name: String },
    /// A Redis or Valkey server, as a `redis://` or `rediss://` URL.
    Redis { url: Secret },
}

/// The backend of `wasi:blobstore`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum BlobStore {
    Directory(DataDir),
    S3(S3Settings),
    /// The blob store with this name in the cluster's data store, in the pod's namespace.
    Cluster {
        name: String,
    },
}

impl Default for BlobStore {
    fn default() -> Self {
        Self::Directory(DataDir::default())
    }
}

/// A bucket of S3 or of a compatible server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct S3Settings {
    pub bucket: String,
    /// The server's URL. `None` is Amazon's for the region.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// The prefix of all object names.
    pub prefix: Option<String>,
    pub access_key: Secret,
    pub secret_key: Secret,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SqliteSettings {
    /// The directory of all database files. With an `owner`, it has the temporary data of migrations and tasks.
    pub dir: DataDir,
    /// The owner of the databases in the cluster's data store. With `None`, they are files.
    pub owner: Option<String>,
    /// The labels of the databases.
    pub labels: Vec<String>,
    /// In the order in which they are applied.
    pub migrations: Vec<Migration>,
    /// With an `owner`: the migrations are checked when a guest opens their database, and not at the start. For waking.
    pub defers_migrations: bool,
    /// Whether the container is of a version that has yet to serve. It does not start with an edited migration.
    pub is_new_version: bool,
    /// With an `owner`: the reason of a restore point that each database gets at the start, before any migration.
    pub restore_point: Option<String>,
}

/// SQL statements that are applied to a database once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Migration {
    /// The label of the database.
    pub database: String,
    /// The file name, which identifies the migration.
    pub name: String,
    pub sql: String,
}

/// A directory in which a backend keeps its files. The container's guests cannot open it, but other containers may
/// have the same volume, so its content is not trusted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DataDir {
    /// May have the form `/proc/self/fd/N`.
    pub path: PathBuf,
    /// Whether the directory is removed with the container. The backend then creates it.
    pub is_temporary: bool,
}

/// The addresses of the cluster's key-value store and data store, and one pod's credentials for them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeyValueAccess {
    /// The API servers, as `host:port`.
    pub servers: Vec<String>,
    /// The CA certificates of the servers, in DER.
    pub ca_certificates: Vec<Vec<u8>>,
    /// A token that is bound to the pod, and that only these stores accept.
    pub token: Secret,
}
