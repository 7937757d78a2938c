//! Reads all that the user has given: `naru.toml`, the flags, and the files that these name.

use std::{
    collections::BTreeMap,
    num::NonZeroU16,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use naru_application::names::RUNTIME_CONFIG_KEY;
use naru_model::validation::names::config_map_key;
use naru_wasm_spin::RuntimeConfig;
use serde_json::{Value, json};

use super::{Source, migrations};
use crate::{
    flags::{DeploymentArgs, ProgramArgs, variable},
    project::{
        DeclaredBindings, DeclaredValues, LocalServers, LocalSqlite,
        file::{Limits, ProjectFile, Scaling, Storage},
    },
};

/// The tables of `naru.toml` whose entries are merged one by one.
const PULL_SECRET: &str = "image-pull-secret";
const TABLES: [&str; 6] = ["backup", "env", "limits", "scaling", "storage", "stores"];

/// Values by their dotted key in `naru.toml`, such as `limits.memory`.
pub type Settings = BTreeMap<String, Value>;

/// The user's settings, read and checked.
#[derive(Default)]
pub struct Inputs {
    /// `None` without a `naru.toml`.
    pub(super) file: Option<Settings>,
    pub(super) flags: Settings,
    pub(super) unset: Vec<String>,
    pub(super) secrets: BTreeMap<String, String>,
    /// Its secrets are among `secrets`, too.
    pub(super) declared: DeclaredValues,
    pub(super) bindings: DeclaredBindings,
    pub(super) migrations: BTreeMap<String, String>,
    pub(super) runtime_config: Option<String>,
    pub(super) is_project: bool,
    pub(super) project_name: Option<String>,
    pub(super) environment: Option<String>,
    /// Whether the project becomes a Linux image without a Dockerfile.
    pub(super) is_server: bool,
    /// Django refuses requests for hosts that its settings lack, so its start compares them with `NARU_HOST`.
    pub(super) is_django: bool,
    pub(super) may_change_kind: bool,
    /// See [`crate::project::Project::local_sqlite`].
    pub(super) local_sqlite: Option<LocalSqlite>,
    pub(super) local_servers: LocalServers,
    /// See [`crate::project::Project::address_secrets`].
    pub(super) address_secrets: Vec<String>,
    /// See [`crate::project::Project::build_time_variables`].
    pub(super) build_time_variables: Option<BTreeMap<String, String>>,
    pub(super) warnings: Vec<String>,
}

impl Inputs {
    pub fn of_deployment(source: &Source, args: &DeploymentArgs) -> anyhow::Result<Self> {
        let flags = ProjectFile {
            expose: args.expose,
            hosts: given(&args.host),
            tls_secret: args.tls_secret.clone(),
            port: args.port.and_then(NonZeroU16::new),
            health_path: args.health_path.clone(),
            allow_missing: given(&args.allow_missing),
            scaling: Scaling {
                replicas: args.replicas.and_then(NonZeroU16::new),
                idle_timeout: args.idle_timeout.clone(),
                scale_to_zero: args.scale_to_zero,
                ..Scaling::default()
            },
            storage: Storage {
                size: args.storage.clone(),
                paths: given(&args.storage_path),
                enabled: args.no_storage.then_some(false),
            },
            ..ProjectFile::default()
        };
        let inputs = Self::read(source, &args.program, flags, args.unset.clone())?;
        Ok(Self { may_change_kind: args.change_kind, ..inputs })
    }

    /// Chooses the Secret with the login for the image's registry, as a flag does.
    pub fn set_image_pull_secret(&mut self, name: &str) {
        self.flags.insert(PULL_SECRET.into(), name.into());
    }

    /// The Secret with the login for the image's registry. `current` is that of the last deployment.
    pub fn image_pull_secret<'a>(&'a self, current: Option<&'a str>) -> Option<&'a str> {
        let in_file = self.file.as_ref().and_then(|file| file.get(PULL_SECRET)?.as_str());
        in_file.or(current).filter(|_| self.unset.iter().all(|key| key != PULL_SECRET))
    }

    /// Adds the findings of the build of `source`. If that has written settings, `read` makes the inputs again from those.
    pub fn after_build(
        self,
        source: &Source,
        read: impl FnOnce(&Source) -> anyhow::Result<Self>,
    ) -> anyhow::Result<Self> {
        let generated = source.generated()?;
        let mut inputs = match &generated {
            // The flags may name a pipe, which is empty by now.
            Some(generated) => {
                Self { flags: self.flags, runtime_config: self.runtime_config, ..read(generated)? }
            }
            None => self,
        };
        let source = generated.as_ref().unwrap_or(source);
        inputs.bindings.missing_globals =
            source.project().map(|project| project.missing_globals()).unwrap_or_default();
        Ok(inputs)
    }

    pub(super) fn of_session(source: &Source, args: &ProgramArgs) -> anyhow::Result<Self> {
        ensure!(
            source.project().is_some() || source.environment.is_none(),
            "only a project has settings for an environment: leave out --environment"
        );
        let mut inputs = Self::read(source, args, ProjectFile::default(), Vec::new())?;
        inputs.warnings.extend(inputs.runtime_config.as_deref().and_then(outside_stores));
        Ok(inputs)
    }

    /// `flags` has the values of the flags other than `args`.
    fn read(
        source: &Source,
        args: &ProgramArgs,
        flags: ProjectFile,
        unset: Vec<String>,
    ) -> anyhow::Result<Self> {
        let text = |path: &PathBuf| path.display().to_string();
        let flags = ProjectFile {
            args: given(&args.args),
            env: args.environment.variables()?,
            migrations: args.migrations.as_ref().map(text),
            runtime_config: args.runtime_config.as_ref().map(text),
            limits: Limits {
                memory: args.memory.clone(),
                cpu: args.cpu.clone(),
                request_timeout: args.request_timeout.clone(),
                ..Limits::default()
            },
            ..flags
        };
        let project = source.project();
        let file = project.and_then(|project| project.file()).map(settings);
        let path_in_file = |key: &str| {
            let path = file.as_ref()?.get(key)?.as_str().filter(|_| unset.iter().all(|name| name != key))?;
            Some(project?.dir().join(path))
        };
        let migrations_path = args.migrations.clone().or_else(|| path_in_file("migrations"));
        let config_file = args.runtime_config.clone().or_else(|| path_in_file("runtime-config"));
        let migrations =
            migrations_path.as_deref().map(migrations::read).transpose().context("migrations")?;
        if let Some(project) = project.filter(|_| migrations.is_some()) {
            project.check_takes_migrations()?;
        }
        let runtime_config = config_file.as_deref().map(read_runtime_config).transpose()?;
        let bindings = project.map(|project| project.declared_bindings()).unwrap_or_default();
        check_redis_labels(runtime_config.as_deref().unwrap_or_default(), &bindings.key_value_labels)?;
        let mut warnings = source.warnings();
        warnings.extend(runtime_config.as_deref().and_then(ignored_paths));
        let mut secrets = read_secrets(&args.secret)?;
        let mut declared = project.map(|project| project.declared_values()).transpose()?.unwrap_or_default();
        declared.secrets.retain(|name, _| !secrets.contains_key(name));
        secrets.extend(declared.secrets.clone());
        ensure!(
            declared.secrets.keys().all(|name| is_secret_name(name)),
            "the name of a secret of the workload may have letters, digits, '-', '_' and '.': rename it"
        );
        Ok(Self {
            file,
            flags: settings(&flags),
            unset,
            secrets,
            declared,
            bindings,
            migrations: migrations.unwrap_or_default(),
            runtime_config,
            is_project: project.is_some(),
            project_name: project.map(|project| project.name()),
            environment: source.environment.clone(),
            is_server: project.is_some_and(|project| project.linux_reason().is_some()),
            is_django: project.is_some_and(|project| project.dir().join("manage.py").is_file()),
            may_change_kind: false,
            local_sqlite: project.map(|project| project.local_sqlite()).transpose()?.flatten(),
            local_servers: project.map(|project| project.local_servers()).unwrap_or_default(),
            address_secrets: project.map(|project| project.address_secrets()).unwrap_or_default(),
            build_time_variables: project.and_then(|project| project.build_time_variables()),
            warnings,
        })
    }
}

/// The keys that `file` sets.
fn settings(file: &ProjectFile) -> Settings {
    let mut settings = Settings::new();
    for (key, value) in json!(file).as_object().into_iter().flatten() {
        match value.as_object().filter(|_| TABLES.contains(&key.as_str())) {
            Some(table) => {
                settings.extend(table.iter().map(|(name, value)| (format!("{key}.{name}"), value.clone())));
            }
            None => settings.extend([(key.clone(), value.clone())]),
        }
    }
    settings.retain(|_, value| !value.is_null());
    settings
}

fn given(values: &[String]) -> Option<Vec<String>> {
    (!values.is_empty()).then(|| values.to_vec())
}

fn is_secret_name(name: &str) -> bool {
    config_map_key(name).is_empty() && name != RUNTIME_CONFIG_KEY
}

fn read_secrets(texts: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let secrets = texts.iter().map(|text| variable(text).context("--secret"));
    let secrets: BTreeMap<_, _> = secrets.collect::<Result<_, _>>()?;
    ensure!(
        secrets.keys().all(|name| is_secret_name(name)),
        "--secret: a name may have letters, digits, '-', '_' and '.'"
    );
    Ok(secrets)
}

fn read_runtime_config(path: &Path) -> anyhow::Result<String> {
    let context = || format!("cannot use the runtime configuration {}", path.display());
    let text = std::fs::read_to_string(path).with_context(context)?;
    RuntimeConfig::parse(&text).with_context(context)?;
    Ok(text)
}

/// A warning if a key-value store has a `path`, by which two Spin applications would share it.
fn ignored_paths(runtime_config: &str) -> Option<String> {
    let config: toml::Table = toml::from_str(runtime_config).ok()?;
    let (label, _) =
        config.get("key_value_store")?.as_table()?.iter().find(|(_, store)| store.get("path").is_some())?;
    Some(format!(
        "key_value_store.{label}.path of the runtime configuration has no effect, since the store is the cluster's: to \
         share a store, name it under [stores] in naru.toml"
    ))
}

/// Whether a runtime configuration, in TOML, names a bucket or a Redis server.
pub fn names_outside_stores(runtime_config: &str) -> bool {
    let config: toml::Table = toml::from_str(runtime_config).unwrap_or_default();
    config.contains_key("blob_store") || !redis_labels(runtime_config).is_empty()
}

/// The labels of the key-value stores that a runtime configuration puts into Redis.
pub fn redis_labels(runtime_config: &str) -> Vec<String> {
    let config: toml::Table = toml::from_str(runtime_config).unwrap_or_default();
    let stores = config.get("key_value_store").and_then(toml::Value::as_table).into_iter().flatten();
    stores.filter(|(_, store)| store.get("url").is_some()).map(|(label, _)| label.clone()).collect()
}

/// Refuses a Redis server that no binding of a Worker would use. `bound` is empty for other projects.
fn check_redis_labels(runtime_config: &str, bound: &[String]) -> anyhow::Result<()> {
    for label in redis_labels(runtime_config) {
        ensure!(
            bound.is_empty() || bound.contains(&label),
            "key_value_store.{label} of the runtime configuration would have no effect: use the label of one of the \
             Worker's KV namespaces, which are {}",
            bound.join(", ")
        );
    }
    Ok(())
}

/// A warning if the configuration names a bucket or a Redis server, which a session shares with a deployed application.
fn outside_stores(runtime_config: &str) -> Option<String> {
    names_outside_stores(runtime_config).then(|| {
        "the bucket or the Redis server of the runtime configuration is used here, too: if it has live data, give another \
         file with --runtime-config"
            .into()
    })
}
