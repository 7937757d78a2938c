//! The settings of a container's stores and databases, from its options and from mounts that guests never see.
//!
//! Secrets, claims and migrations arrive as ordinary mounts, so the scheduler, the node authorizer and a stock kubelet need
//! to know nothing of them. The agent parses the remaining annotations into `WasmOptions`.

use std::{fs, path::Path};

use k8s_cri::v1 as cri;
use naru_protocol::WasmOptions;
use naru_wasi_shim::{MigrationError, PodHost, is_blobstore, is_key_value, is_sqlite, read_migrations};
use naru_wasm_settings::{
    BlobStore, ComponentSettings, ContainerSettings, DEFAULT_LABEL, DataDir, Grant, KeyValueStore,
    MessagingBackend, Migration, NATS_URL, Secret, SqliteSettings,
};
use naru_wasm_spin::RuntimeConfig;

use crate::mounts::Mounted;

const RUNTIME_CONFIG: &str = "/runtime-config.toml";
/// The parent of the other mounts.
const PARENT: &str = "/.naru/";
/// The size limit of the runtime configuration, and of all migrations together, in bytes.
const MAX_TEXT: u64 = 4 << 20;
/// The most entries in a directory of migrations, with its subdirectories.
const MAX_ENTRIES: usize = 10_000;

/// The mounts of a container that are for its backends. The paths in its settings are valid while this exists.
pub struct BackendMounts(Vec<Mounted>);

pub fn is_for_backends(mount: &cri::Mount) -> bool {
    mount.container_path == RUNTIME_CONFIG || mount.container_path.starts_with(PARENT)
}

impl BackendMounts {
    /// # Errors
    /// A user-facing message, also if guests could open the files of a database.
    pub fn resolve(all: &[cri::Mount]) -> Result<Self, String> {
        let is_at = |mount: &cri::Mount, path: &str| Path::new(&mount.container_path) == Path::new(path);
        // Databases are at the top of their directory, and no mount of a subdirectory leads there.
        let overlaps = |sqlite: &cri::Mount, other: &cri::Mount| {
            Path::new(&sqlite.host_path).starts_with(&other.host_path)
                || (Path::new(&other.host_path).starts_with(&sqlite.host_path)
                    && !Path::new(&other.host_path).is_dir())
        };
        if let Some(sqlite) = all.iter().find(|mount| is_at(mount, "/.naru/sqlite"))
            && let Some(other) = all.iter().find(|other| *other != sqlite && overlaps(sqlite, other))
        {
            let path = &other.container_path;
            return Err(format!(
                "the mount {path} has the files of /.naru/sqlite, too: give each its own subPath"
            ));
        }
        all.iter()
            .filter(|mount| is_for_backends(mount))
            .map(Mounted::resolve)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `application` is the name of a Spin application, and `own_dir` is removed with the container. Reads files, unless
    /// there are no mounts.
    ///
    /// # Errors
    /// A user-facing message.
    pub fn settings(
        &self,
        options: WasmOptions,
        application: Option<&str>,
        own_dir: &Path,
        host: &dyn PodHost,
    ) -> Result<ContainerSettings, String> {
        let default_store =
            options.key_value_store.clone().unwrap_or_else(|| store_name(application.unwrap_or_default()));
        let named = options.key_value_stores.into_iter().map(|name| (name.clone(), name));
        let stores = named.chain([(DEFAULT_LABEL.to_owned(), default_store.clone())]);
        let temporary = |name| DataDir { path: own_dir.join(name), is_temporary: true };
        let mut settings = ContainerSettings {
            allowed_hosts: options.allowed_outbound_hosts,
            requests: options.requests,
            assets: None,
            messaging: Default::default(),
            manifest_bytes: 0,
            gateway_tokens: Default::default(),
            call_chain_key: Default::default(),
            key_value_stores: stores.map(|(label, name)| (label, KeyValueStore::Cluster { name })).collect(),
            application_store: options.key_value_store,
            blob_store: match options.blobs {
                Some(name) => BlobStore::Cluster { name },
                None => BlobStore::Directory(temporary("blobs")),
            },
            sqlite: SqliteSettings {
                dir: temporary("sqlite"),
                owner: options.sqlite,
                labels: vec![DEFAULT_LABEL.into()],
                migrations: Vec::new(),
                defers_migrations: false,
                is_new_version: false,
                restore_point: options.restore_point,
            },
            queue_owner: options.queues,
            send_to: options.send_to,
            is_task: options.is_task,
        };
        let mut config = RuntimeConfig::default();
        for mount in &self.0 {
            let names: Vec<_> = mount.container_path.split('/').filter(|name| !name.is_empty()).collect();
            match names[..] {
                ["runtime-config.toml"] => {
                    config =
                        RuntimeConfig::parse(&read(mount, MAX_TEXT)?).map_err(|error| error.to_string())?;
                }
                [_, "sqlite"] => (settings.sqlite.dir, settings.sqlite.owner) = (data_dir(mount)?, None),
                [_, "blobs"] => settings.blob_store = BlobStore::Directory(data_dir(mount)?),
                [_, "migrations"] => add_migrations(mount, DEFAULT_LABEL, &mut settings.sqlite.migrations)?,
                [_, "migrations", label] => add_migrations(mount, label, &mut settings.sqlite.migrations)?,
                _ => {
                    return Err(format!(
                        "the mount {} is unknown: {PARENT} has sqlite, migrations and blobs",
                        mount.container_path
                    ));
                }
            }
        }
        let ignored = config.apply(&mut settings, &default_store).map_err(|error| error.to_string())?;
        for (label, name) in options.key_value_labels {
            if matches!(settings.key_value_stores.get(&label), Some(KeyValueStore::Redis { .. })) {
                return Err(format!(
                    "the key-value store \"{label}\" is both the cluster's store \"{name}\" and a server in {RUNTIME_CONFIG}: remove one"
                ));
            }
            settings.key_value_stores.insert(label, KeyValueStore::Cluster { name });
        }
        if !ignored.is_empty() {
            host.warn(
                "SettingsIgnored",
                format!("these keys of {RUNTIME_CONFIG} have no effect here: {}", ignored.join(", ")),
            );
        }
        Ok(settings)
    }
}

/// The backend of `wasmcloud:messaging` for a container with the variables `env`, in the pod `uid` of a `workload`.
pub fn messaging(
    env: &[(String, String)],
    options: &WasmOptions,
    uid: String,
    workload: &str,
) -> MessagingBackend {
    let Some((_, url)) = env.iter().rfind(|(name, _)| name == NATS_URL) else {
        return MessagingBackend::Pod { uid };
    };
    // A canary is another workload of the same application.
    let application = options.queues.as_deref().unwrap_or(workload).to_owned();
    MessagingBackend::Nats { url: Secret::new(url), application }
}

/// Checks that the stores and databases in a component's manifest exist, as Spin does at its start.
pub fn check_grants(component: &ComponentSettings, settings: &ContainerSettings) -> Result<(), String> {
    let check = |grant: &Grant, table: &str, exists: &dyn Fn(&String) -> bool| {
        let Grant::Only(labels) = grant else { return Ok(()) };
        labels.iter().find(|label| !exists(label)).map_or(Ok(()), |label| {
            Err(format!("component \"{:.200}\" uses \"{label:.200}\", which is not defined: add [{table}.{label:.200}] to {RUNTIME_CONFIG}", component.id))
        })
    };
    check(&component.key_value_stores, "key_value_store", &|label| {
        settings.application_store.is_some() || settings.key_value_stores.contains_key(label)
    })?;
    check(&component.databases, "sqlite_database", &|label| settings.sqlite.labels.contains(label))
}

/// Whether a guest with this import may call a store of the cluster. Its pod's credentials are then kept at hand, so that no
/// request waits for the control plane.
pub fn needs_credentials(import: &str, settings: &ContainerSettings) -> bool {
    // Messages are sent as HTTP requests.
    let is_http = import.starts_with("wasi:http/outgoing-handler")
        || import.starts_with("wasi:http/client")
        || import.starts_with("fermyon:spin/http");
    is_key_value(import)
        || (is_sqlite(import) && settings.sqlite.owner.is_some())
        || (is_blobstore(import) && matches!(settings.blob_store, BlobStore::Cluster { .. }))
        || (is_http && (settings.queue_owner.is_some() || !settings.send_to.is_empty()))
}

/// The name of an application's own store. A name that is not valid for a store is changed, and gets a checksum so that it
/// stays distinct.
fn store_name(application: &str) -> String {
    const MAX_LENGTH: usize = 63;
    let is_valid = |character: &char| character.is_ascii_alphanumeric() || "-_.".contains(*character);
    match application.chars().filter(is_valid).take(MAX_LENGTH).collect::<String>() {
        _ if application.is_empty() => DEFAULT_LABEL.into(),
        name if name == application => name,
        name => format!("{name}-{:08x}", crc32fast::hash(application.as_bytes())),
    }
}

fn data_dir(mount: &Mounted) -> Result<DataDir, String> {
    if mount.read_only || mount.is_file {
        return Err(format!("the mount {} must be a writable directory", mount.container_path));
    }
    Ok(DataDir { path: mount.path(), is_temporary: false })
}

fn add_migrations(mount: &Mounted, database: &str, all: &mut Vec<Migration>) -> Result<(), String> {
    let failed = |error| format!("cannot read the migrations in {}: {error}", mount.container_path);
    let (mut paths, mut dirs, mut entries) = (Vec::new(), vec![String::new()], 0);
    while let Some(prefix) = dirs.pop() {
        let dir = mount.below(format!("./{prefix}").as_ref()).map_err(failed)?;
        for entry in fs::read_dir(dir.path()).map_err(failed)? {
            entries += 1;
            if entries > MAX_ENTRIES {
                return Err(format!("{} has more than {MAX_ENTRIES} files", mount.container_path));
            }
            let name = entry.map_err(failed)?.file_name();
            // The volume of a ConfigMap has all of its files a second time in hidden directories.
            if name.as_encoded_bytes().starts_with(b".") {
                continue;
            }
            let path = format!("{prefix}{}", name.display());
            if mount.below(path.as_ref()).map_err(failed)?.is_file {
                paths.push(path);
            } else {
                dirs.push(path + "/");
            }
        }
    }
    let mut remaining = MAX_TEXT - all.iter().map(|migration| migration.sql.len() as u64).sum::<u64>();
    let migrations = read_migrations(database, &paths, |path| {
        let file = mount.below(path.as_ref()).map_err(failed).map_err(MigrationError)?;
        let text = read(&file, remaining).map_err(MigrationError)?;
        remaining -= text.len() as u64;
        Ok(text)
    });
    all.extend(migrations.map_err(|error| error.to_string())?);
    Ok(())
}

fn read(file: &Mounted, max: u64) -> Result<String, String> {
    let path = &file.container_path;
    let text = file.read(max + 1).map_err(|error| format!("cannot read {path}: {error}"))?;
    if text.len() as u64 > max {
        Err(format!("{path} exceeds the limit of {MAX_TEXT} bytes"))
    } else {
        Ok(text)
    }
}
