//! Reads all that the user has given: `naru.toml`, the flags, and the files that these name.

use std::{
    collections::BTreeMap,
    num::NonZeroU16,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, ensure};
use naru_application::names::RUNTIME_CONFIG_KEY;
use naru_model::validation::names::config_map_key;
use serde::{Deserialize, Serialize};

use super::{
    BuildFile, Source, migrations, runtime_config,
    settings::{Settings, settings},
};
use crate::{
    advice::{
        code::Code,
        data_files::DataFile,
        example_variables::{self, ExampleVariable},
        local_servers::{LocalDatabase, LocalServers},
        outside_databases::OutsideDatabase,
        undeclared_names::UndeclaredName,
    },
    build::Artifact,
    detect::{Recipe, server::Language},
    flags::{DeploymentArgs, ProgramArgs, variable},
    manifest::{
        declared::{DeclaredBindings, DeclaredValues},
        naru_toml::{Limits, ProjectFile, Scaling, Storage},
    },
    plan::Plan,
    schema::DjangoSetup,
};

const PULL_SECRET: &str = "image-pull-secret";

/// The user's settings, read and checked. A build file has all that does not come from the command line.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inputs {
    /// `None` without a `naru.toml`.
    pub(super) file: Option<Settings>,
    #[serde(skip)]
    pub(super) flags: Settings,
    #[serde(skip)]
    pub(super) unset: Vec<String>,
    #[serde(skip)]
    pub(super) secrets: BTreeMap<String, String>,
    /// Its secrets are among `secrets`, too.
    pub(super) declared: DeclaredValues,
    pub(super) bindings: DeclaredBindings,
    pub(super) migrations: BTreeMap<String, String>,
    #[serde(skip)]
    pub(super) runtime_config: Option<String>,
    pub(super) is_project: bool,
    pub(super) project_name: Option<String>,
    /// The name of a project beside an image, a file or assets, which is not public, and whose settings do not apply.
    #[serde(skip)]
    pub(super) private_project: Option<String>,
    #[serde(skip)]
    pub(super) environment: Option<String>,
    /// Whether the project becomes a Linux image without a Dockerfile.
    pub(super) is_server: bool,
    /// Django refuses requests for hosts that its settings lack, so its start compares them with `NARU_HOST`.
    pub(super) is_django: bool,
    /// See [`crate::Plan::django_setup`].
    pub(super) django_setup: Option<DjangoSetup>,
    #[serde(skip)]
    pub(super) may_change_kind: bool,
    /// A clause that says why the project seems to keep data among its files.
    pub(super) data_sign: Option<String>,
    /// Those that a server's code names.
    pub(super) outside_databases: Vec<OutsideDatabase>,
    /// The files of Python as WebAssembly that are in one of the named `storage.paths`, relative to the project.
    pub(super) hidden_files: Vec<PathBuf>,
    pub(super) local_servers: LocalServers,
    pub(super) local_database: Option<LocalDatabase>,
    pub(super) example_variables: Vec<ExampleVariable>,
    pub(super) undeclared_names: Vec<UndeclaredName>,
    /// See [`crate::Program::script_origin`].
    pub(super) script_origin: Option<String>,
    /// The secrets that must each have the URL of a database: those of Hyperdrive bindings.
    pub(super) address_secrets: Vec<String>,
    /// See [`crate::Plan::build_time_variables`].
    pub(super) build_time_variables: Option<BTreeMap<String, String>>,
    /// Those of the plan.
    pub(super) warnings: Vec<String>,
    /// Those about files that no plan reads.
    pub(super) other_warnings: Vec<String>,
    pub(super) notes: Vec<String>,
    /// Whether it has the findings of its build already.
    #[serde(skip)]
    is_stored: bool,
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

    /// Adds the findings of a build. The flags and the files that they name are not read again: one may be a pipe.
    pub fn add_artifact(&mut self, artifact: &Artifact) -> anyhow::Result<()> {
        if self.is_stored {
            return Ok(());
        }
        if let Some(plan) = &artifact.revised_plan {
            self.file = plan.file().map(settings);
            self.follow(Some(plan), Some(plan.dir()))?;
        }
        self.bindings.missing_globals =
            artifact.missing_globals.iter().map(|name| (*name).to_owned()).collect();
        self.undeclared_names.clone_from(&artifact.undeclared_names);
        self.script_origin.clone_from(&artifact.program.script_origin);
        self.bindings.python_conflict.clone_from(&artifact.python_conflict);
        self.bindings.unsupported_keys.extend(artifact.program.access_keys.clone());
        Ok(())
    }

    pub(super) fn of_session(source: &Source, args: &ProgramArgs) -> anyhow::Result<Self> {
        ensure!(
            source.build_file.is_none(),
            "a file of `naru build` can only be deployed: give the project's directory"
        );
        ensure!(
            source.plan().is_some() || source.environment.is_none(),
            "only a project has settings for an environment: leave out --environment"
        );
        let mut inputs = Self::read(source, args, ProjectFile::default(), Vec::new())?;
        // The file's servers have the deployed application's data. Only the flag asks for servers.
        if let Some(config) = &mut inputs.runtime_config
            && args.runtime_config.is_none()
            && runtime_config::names_outside_stores(config)
        {
            *config = runtime_config::without_outside_stores(config);
            inputs.notes.push(
                "empty stores take the place of the bucket and the Redis servers of `runtime-config`: to use those, give \
                 its file as --runtime-config"
                    .into(),
            );
        }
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
        if let Some(build) = &source.build_file {
            return Self::of_build_file(build, source.environment.as_deref(), args, settings(&flags), unset);
        }
        let plan = source.plan();
        let (file, dir) = match &source.own_project {
            Some(own) => (own.settings.clone(), Some(own.dir.as_path())),
            None => (plan.and_then(Plan::file).map(settings), plan.map(Plan::dir)),
        };
        let mut inputs = Self {
            file,
            flags: settings(&flags),
            unset,
            private_project: source.private_project.clone(),
            environment: source.environment.clone(),
            other_warnings: source.warnings(),
            ..Self::default()
        };
        if let Some(path) = &args.migrations {
            inputs.migrations = migrations::read(path, None).context("migrations")?;
        }
        let config_file = args.runtime_config.clone().or_else(|| inputs.path_in_file(dir, "runtime-config"));
        inputs.runtime_config = config_file.as_deref().map(runtime_config::read).transpose()?;
        inputs
            .other_warnings
            .extend(inputs.runtime_config.as_deref().and_then(runtime_config::ignored_paths));
        inputs.secrets = read_secrets(&args.secret)?;
        if let Some(Recipe::Wash(wash)) = plan.map(Plan::recipe) {
            inputs.add_declared(wash.declared_values()?)?;
        }
        inputs.follow(plan, dir)?;
        if let Some(own) = &source.own_project {
            inputs.bindings.default_url = own.default_url;
        }
        Ok(inputs)
    }

    fn of_build_file(
        build: &BuildFile,
        environment: Option<&str>,
        args: &ProgramArgs,
        flags: Settings,
        unset: Vec<String>,
    ) -> anyhow::Result<Self> {
        let subject =
            environment.map_or_else(|| "the top level".into(), |name| format!("the environment {name}"));
        let stored = build.environments.get(environment.unwrap_or_default());
        let stored = stored.with_context(|| {
            format!("the file is not for {subject}: add that to the project, and build it again")
        })?;
        let stored = stored.as_ref().map_err(|problem| {
            anyhow!("the file is not for {subject}, which needs a build of its own: {problem}")
        })?;
        let mut inputs = Self {
            flags,
            unset,
            secrets: read_secrets(&args.secret)?,
            runtime_config: args.runtime_config.as_deref().map(runtime_config::read).transpose()?,
            environment: environment.map(String::from),
            is_stored: true,
            ..Self::deserialize(stored).context("the file's settings cannot be read: build it again")?
        };
        ensure!(
            !inputs.flags.contains_key("storage.enabled"),
            "--no-storage decides about the build: put `storage.enabled = false` into naru.toml, and build again"
        );
        let has_key = |key: &str| inputs.path_in_file(Some(Path::new("")), key).is_some();
        ensure!(
            inputs.runtime_config.is_some() || !has_key("runtime-config"),
            "the project has a `runtime-config`, whose credentials are not in the file: give it as --runtime-config"
        );
        runtime_config::check_redis_labels(
            inputs.runtime_config.as_deref().unwrap_or_default(),
            &inputs.bindings.key_value_labels,
        )?;
        if let Some(path) = &args.migrations {
            inputs.migrations = migrations::read(path, None).context("migrations")?;
        } else if !has_key("migrations") {
            inputs.migrations.clear();
        }
        Ok(inputs)
    }

    /// The path that the file has at `key`. `dir` is the file's directory.
    fn path_in_file(&self, dir: Option<&Path>, key: &str) -> Option<PathBuf> {
        let path =
            self.file.as_ref()?.get(key)?.as_str().filter(|_| self.unset.iter().all(|name| name != key))?;
        Some(dir?.join(path))
    }

    /// The `storage.paths` of the flags and of the file.
    fn storage_paths(&self) -> Vec<String> {
        let lists = self
            .file
            .iter()
            .chain([&self.flags])
            .filter_map(|settings| settings.get("storage.paths")?.as_array());
        lists.flatten().filter_map(|path| path.as_str().map(String::from)).collect()
    }

    fn add_declared(&mut self, mut declared: DeclaredValues) -> anyhow::Result<()> {
        declared.secrets.retain(|name, _| !self.secrets.contains_key(name));
        ensure!(
            declared.secrets.keys().all(|name| is_secret_name(name)),
            "the name of a secret of the workload may have letters, digits, '-', '_' and '.': rename it"
        );
        self.secrets.extend(declared.secrets.clone());
        self.declared = declared;
        Ok(())
    }

    /// Takes all that depends on the plan, in place of what an earlier plan has given. `dir` is the directory of the file.
    fn follow(&mut self, plan: Option<&Plan>, dir: Option<&Path>) -> anyhow::Result<()> {
        let (has_flag, in_file) =
            (self.flags.contains_key("migrations"), self.path_in_file(dir, "migrations"));
        if !has_flag {
            self.migrations = in_file
                .as_deref()
                .map(|path| migrations::read(path, plan))
                .transpose()
                .context("migrations")?
                .unwrap_or_default();
        }
        let Some(plan) = plan else { return Ok(()) };
        if has_flag || in_file.is_some() {
            plan.check_takes_migrations()?;
        }
        self.bindings = plan.declared_bindings()?;
        runtime_config::check_redis_labels(
            self.runtime_config.as_deref().unwrap_or_default(),
            &self.bindings.key_value_labels,
        )?;
        self.is_project = true;
        self.project_name = Some(plan.name());
        self.django_setup = plan.django_setup()?;
        self.is_django =
            plan.tree().has("manage.py") || matches!(self.django_setup, Some(DjangoSetup::Entry(_)));
        self.build_time_variables = plan.build_time_variables();
        self.warnings = plan.warnings();
        self.hidden_files = plan.files_under_volume(&self.storage_paths())?;
        match plan.recipe() {
            Recipe::Server(server) => {
                self.is_server = true;
                let code = Code::read(plan.dir())?;
                server.check_stores(&code)?;
                let sqlite = code.sqlite_on_disk().map(|file| format!("{file} uses SQLite"));
                self.data_sign = sqlite.or_else(|| Some(DataFile::find(&plan.tree(), &code)?.describe()));
                self.local_database = LocalDatabase::find(&code);
                self.outside_databases = OutsideDatabase::find(&code);
                if matches!(server.language, Language::Node(_)) {
                    self.example_variables = example_variables::find(&plan.tree())?;
                }
                if matches!(server.language, Language::Python(_)) {
                    self.example_variables = example_variables::find_in_python(&plan.tree())?;
                }
            }
            Recipe::Python(_) => {
                self.example_variables = example_variables::find_in_python(&plan.tree())?;
                // With a database, its JSON files are more likely to be exports.
                let code = Code::of_tree(&plan.tree())?;
                let has_database = self.is_django || code.sqlite().is_some() || code.store().is_some();
                self.data_sign =
                    DataFile::find(&plan.tree(), &code).filter(|_| !has_database).map(|file| file.describe());
            }
            Recipe::Spin(_) => {
                self.local_servers = LocalServers::find(&plan.spin_manifest().unwrap_or_default());
            }
            Recipe::JavaScript(javascript) => {
                self.address_secrets = javascript.address_secrets();
                self.example_variables = example_variables::find(&plan.tree())?;
            }
            _ => {}
        }
        Ok(())
    }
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
