//! Reads `wrangler.json`, `wrangler.jsonc` or `wrangler.toml`: <https://developers.cloudflare.com/workers/wrangler/configuration/>
//!
//! Each key is followed, recorded as a missing binding, or left to [`OtherKeys`].

mod cron; // Converts Cloudflare's expressions.
pub mod environment; // Selects a section of the file.
mod exposure; // The rules that also apply to images.
pub mod keys; // Parses the file.
mod objects; // Durable Objects and Workflows.
mod other_keys; // The keys that are harmless, and those that are refused.
mod rate_limits;
mod routes; // `workers_dev` and `routes`.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use toml::Table;

use super::declared::{DeclaredBindings, DefaultUrl};
use crate::{
    assets::{Assets, Fallback},
    name::{check_default_name, service_name},
    origin::Place,
    tree::{Tree, names_in, read_keys},
};
pub use exposure::WorkerExposure;
use keys::{Keys, binding_names, is_empty, take};
pub use objects::WorkerdBindings;
use other_keys::{OtherKeys, is_listed};
pub use rate_limits::{Rate, RateLimit};

/// The file in which a build names the wrangler file that it has written, relative to the project.
pub const POINTER: &str = ".wrangler/deploy/config.json";
/// In wrangler's order of precedence.
const FILE_NAMES: [&str; 3] = ["wrangler.json", "wrangler.jsonc", "wrangler.toml"];
/// The time that Cloudflare gives a handler of a queue or a schedule.
const HANDLER_TIMEOUT: &str = "15m";
const DEFAULT_RETRIES: u16 = 3;
/// The most attempts of a Queue. Cloudflare permits one more.
const MAX_ATTEMPTS: i64 = 100;

/// The harmless key for a 404 page beside a handler.
const NOT_FOUND_PAGE: &str = "assets.not_found_handling (the handler gets these requests)";

/// The settings of a wrangler file. Paths are relative to the project.
#[derive(Default, Clone)]
pub struct Wrangler {
    pub path: PathBuf,
    /// The name at the top level, also for an environment.
    pub name: Option<String>,
    pub main: Option<PathBuf>,
    pub compatibility_date: Option<String>,
    pub compatibility_flags: Vec<String>,
    pub build: Option<BuildCommand>,
    /// Flags for esbuild.
    pub bundle_arguments: Vec<String>,
    pub rules: Vec<Rule>,
    pub vars: BTreeMap<String, Value>,
    pub assets: Option<Assets>,
    /// Whether the directory of the assets is left to a build, which writes another wrangler file.
    pub is_incomplete: bool,
    pub assets_binding: Option<String>,
    /// The patterns of `run_worker_first`, if that is a list.
    pub worker_first: Vec<String>,
    /// Only workerd follows it.
    pub html_handling: Option<String>,
    pub kv_namespaces: Vec<Resource>,
    pub d1_databases: Vec<Resource>,
    pub r2_buckets: Vec<Resource>,
    pub hyperdrive: Vec<Resource>,
    pub rate_limits: Vec<RateLimit>,
    /// Its bindings are among the missing ones, too, until [`Wrangler::use_workerd`].
    pub workerd: WorkerdBindings,
    pub producers: Vec<Producer>,
    pub consumers: Vec<Consumer>,
    pub crons: Vec<Cron>,
    /// The name of the binding of `version_metadata`.
    pub version_binding: Option<String>,
    /// The service bindings to this Worker itself.
    pub own_services: Vec<String>,
    pub bindings: DeclaredBindings,
    /// Whether it has `containers`. A Dockerfile beside it is then only for those.
    pub has_containers: bool,
    migrations: Option<String>,
    pub other_keys: OtherKeys,
}

#[derive(Clone)]
pub struct BuildCommand {
    pub command: String,
    pub cwd: PathBuf,
}

/// Says how the files that match are imported.
#[derive(Clone, Serialize, Deserialize)]
pub struct Rule {
    #[serde(rename = "type")]
    kind: RuleKind,
    globs: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
enum RuleKind {
    CommonJS,
    CompiledWasm,
    Data,
    ESModule,
    Text,
}

#[derive(Deserialize)]
struct ServiceBinding {
    binding: String,
    service: String,
    environment: Option<String>,
    entrypoint: Option<String>,
    #[serde(flatten)]
    rest: Keys,
}

/// A KV namespace, a D1 database, an R2 bucket or a Hyperdrive configuration.
#[derive(Clone, Deserialize)]
pub struct Resource {
    pub binding: String,
    pub bucket_name: Option<String>,
    migrations_dir: Option<String>,
    migrations_pattern: Option<String>,
    #[serde(flatten)]
    rest: Keys,
}

#[derive(Clone, Deserialize)]
pub struct Producer {
    pub binding: String,
    pub queue: String,
    /// In seconds.
    pub delivery_delay: Option<u32>,
    #[serde(flatten)]
    rest: Keys,
}

#[derive(Clone, Deserialize)]
pub struct Consumer {
    pub queue: String,
    /// In seconds.
    pub retry_delay: Option<u32>,
    max_retries: Option<u16>,
    max_concurrency: Option<u16>,
    #[serde(flatten)]
    rest: Keys,
}

#[derive(Clone)]
pub struct Cron {
    /// The name of its schedule.
    pub name: String,
    /// As the file has it, since handlers compare it.
    pub expression: String,
    converted: String,
}

impl Wrangler {
    /// The path of the file in `dir`, if there is one. A broken link counts, so that reading it fails.
    pub fn find(dir: &Path) -> Option<PathBuf> {
        FILE_NAMES.iter().map(|name| dir.join(name)).find(|path| path.is_file() || path.is_symlink())
    }

    /// The settings for `environment`, or those of the top level. `None` if `dir` has no file.
    pub fn read(dir: &Path, environment: Option<&str>) -> anyhow::Result<Option<Self>> {
        let Some(path) = Self::find(dir) else { return Ok(None) };
        let keys = read_keys(&path)?;
        let name = keys.get("name").and_then(Value::as_str).map(String::from);
        let mut wrangler = Self { path: path.clone(), name, ..Self::default() };
        if let Some(environment) = environment {
            let own_name = keys.get("env").and_then(|sections| sections[environment]["name"].as_str());
            let usual_name = wrangler.name.as_ref().map(|name| format!("{name}-{environment}"));
            if own_name.is_some() && own_name != usual_name.as_deref() {
                wrangler.other_keys.harmless.insert(format!("env.{environment}.name"));
            }
        } else {
            wrangler.bindings.incomplete = environment::incomplete_top_level(&keys);
        }
        environment::select(keys, environment)
            .and_then(|keys| wrangler.take_all(dir, keys, environment))
            .map_err(|error| {
                let place = |wrong: &keys::WrongType| Place::of_text(&Tree::new(dir), &path, &[&wrong.key]);
                let line = error.downcast_ref().and_then(|wrong| place(wrong).line);
                let line = line.map(|line| format!(", line {line}")).unwrap_or_default();
                error.context(format!("cannot use {}{line}", path.display()))
            })?;
        Ok(Some(wrangler))
    }

    /// Stands for the file that the build of the package at `path` will write.
    pub fn unwritten(path: PathBuf) -> Self {
        Self { path, is_incomplete: true, ..Self::default() }
    }

    /// The file that a build has made from this one, if the [`POINTER`] in `dir` names one:
    /// <https://developers.cloudflare.com/workers/wrangler/configuration/#generated-wrangler-configuration>
    pub fn read_generated(&self, dir: &Path, environment: Option<&str>) -> anyhow::Result<Option<Self>> {
        let pointer = dir.join(POINTER);
        if !pointer.is_file() {
            return Ok(None);
        }
        let named: PathBuf = take(&mut read_keys(&pointer)?, "configPath").context(POINTER)?;
        let path = resolve(&pointer, &named);
        ensure!(path.is_file(), "{POINTER} names no file that exists: build the project again, or delete it");
        let mut keys = read_keys(&path)?;
        if keys.get("no_bundle") == Some(&Value::Bool(true)) {
            // The build has applied these, and their paths are relative to its input.
            keys.retain(|key, _| !is_listed("alias define jsx_factory jsx_fragment tsconfig", key));
        }
        let mut generated = Self { path: self.path.clone(), name: self.name.clone(), ..Self::default() };
        environment::select_generated(keys, environment)
            .and_then(|keys| generated.take_all(dir, keys, environment))
            .with_context(|| format!("cannot use {}", path.display()))?;
        let assets_dir = generated.assets.as_mut().map(|assets| &mut assets.dir);
        for relative in generated.main.iter_mut().chain(assets_dir) {
            let absolute = resolve(&path, relative);
            absolute.strip_prefix(dir).unwrap_or(&absolute).clone_into(relative);
        }
        // Tools differ in whether they adjust the path of the migrations, and they spell out the defaults of all keys.
        if !self.d1_databases.is_empty() {
            generated.migrations.clone_from(&self.migrations);
        }
        generated.other_keys.harmless.clone_from(&self.other_keys.harmless);
        // A tool may drop a key that it does not know.
        generated.other_keys.unsupported.extend(self.other_keys.unsupported.iter().cloned());
        if self.bindings.default_url != DefaultUrl::Allowed {
            generated.bindings.default_url = self.bindings.default_url;
        }
        Ok(Some(generated))
    }

    /// Its settings as the keys of `naru.toml`. Never empty, so that a key which leaves the file leaves the application.
    pub fn settings(&self) -> Table {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
        let env: Table = self.vars.iter().map(|(name, value)| (name.clone(), text(value).into())).collect();
        let mut settings = table([("env", env.into())]);
        if let Some(dir) = &self.migrations {
            settings.insert("migrations".into(), dir.as_str().into());
        }
        let queues: Vec<_> = self.consumers.iter().map(Consumer::settings).collect();
        let schedules: Vec<_> = self.crons.iter().map(Cron::settings).collect();
        for (key, list) in [("queues", queues), ("schedules", schedules)] {
            if !list.is_empty() {
                settings.insert(key.into(), list.into());
            }
        }
        settings
    }

    /// Follows the keys that only workerd has.
    pub fn use_workerd(&mut self) {
        for name in std::mem::take(&mut self.bindings.on_workerd) {
            self.bindings.missing.remove(&name);
        }
        self.other_keys.harmless.remove("assets.html_handling");
        if self.other_keys.harmless.remove(NOT_FOUND_PAGE)
            && let Some(assets) = &mut self.assets
        {
            assets.fallback = Some(Fallback::NotFoundPage);
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        if self.other_keys.harmless.is_empty() {
            return Vec::new();
        }
        let name = self.path.file_name().unwrap_or_default().display();
        let keys: Vec<_> = self.other_keys.harmless.iter().map(String::as_str).collect();
        vec![format!("these keys of {name} have no effect in Naru: {}", keys.join(", "))]
    }

    fn take_all(&mut self, dir: &Path, mut keys: Keys, environment: Option<&str>) -> anyhow::Result<()> {
        let own_names = [keys.get("name").and_then(Value::as_str).map(String::from), self.name.clone()];
        let own_names: Vec<_> = own_names.iter().flatten().map(String::as_str).collect();
        self.workerd = WorkerdBindings::take(&mut keys, &own_names, &mut self.other_keys)?;
        self.take_services(&mut keys, environment)?;
        self.bindings.on_workerd = self.workerd.names().cloned().collect();
        self.bindings.deleted_classes.clone_from(&self.workerd.deleted_classes);
        self.bindings.renamed_classes.clone_from(&self.workerd.renamed_classes);
        self.rate_limits = rate_limits::take_all(&mut keys)?;
        self.bindings.route_hosts = routes::hosts(&keys);
        self.bindings.default_url = routes::take_default_url(&mut keys, &mut self.other_keys)?;
        let (mut version, mut secrets): (Keys, Keys) =
            (take(&mut keys, "version_metadata")?, take(&mut keys, "secrets")?);
        self.version_binding = take(&mut version, "binding")?;
        self.bindings.secrets = take(&mut secrets, "required")?;
        self.other_keys.add("version_metadata.", &version);
        self.other_keys.add("secrets.", &secrets);
        self.compatibility_date = take(&mut keys, "compatibility_date")?;
        self.compatibility_flags = take(&mut keys, "compatibility_flags")?;
        self.vars = take(&mut keys, "vars")?;
        self.take_build(&mut keys)?;
        self.take_stores(dir, &mut keys)?;
        self.take_queues(take(&mut keys, "queues")?)?;
        self.take_triggers(take(&mut keys, "triggers")?)?;
        if let Some(assets) = take(&mut keys, "assets")? {
            self.take_assets(assets)?;
        }
        ensure!(
            keys.get("site").is_none_or(is_empty),
            "Naru does not support `site`: name the directory as `assets.directory` instead"
        );
        self.has_containers = keys.get("containers").is_some_and(|containers| !is_empty(containers));
        // Beside its bindings, this table can override any setting.
        if keys.get("unsafe").is_some_and(|table| !is_empty(&table["metadata"])) {
            self.other_keys.unsupported.insert("unsafe.metadata".into());
        }
        // `access.dev` is only a made-up login for `wrangler dev`. The rules that it imitates are in Cloudflare's dashboard.
        if keys
            .get_mut("access")
            .and_then(Value::as_object_mut)
            .and_then(|access| access.remove("dev"))
            .is_some()
        {
            self.other_keys
                .harmless
                .insert("access.dev (Cloudflare Access does not protect the application)".into());
        }
        keys.retain(|key, value| {
            let names = binding_names(key, value);
            self.bindings.missing.extend(names.iter().map(|name| (name.clone(), key.clone())));
            names.is_empty() && key != "unsafe"
        });
        self.other_keys.add("", &keys);
        Ok(())
    }

    /// All bindings lead to applications of the `selected` environment.
    fn take_services(&mut self, keys: &mut Keys, selected: Option<&str>) -> anyhow::Result<()> {
        let own_name: String = take(keys, "name")?;
        let services: Vec<ServiceBinding> = take(keys, "services")?;
        for ServiceBinding { binding, service, environment, entrypoint, rest } in services {
            let application = environment::without_suffix(&service, selected);
            let is_own = service == own_name || self.name.as_deref() == Some(application);
            if let Some(entrypoint) = entrypoint.filter(|name| name != "default") {
                self.workerd.entrypoint_bindings.extend(is_own.then(|| (binding.clone(), entrypoint)));
                self.bindings.missing.insert(binding, "services.entrypoint".into());
            } else if environment.is_some_and(|name| name != selected.unwrap_or("production")) {
                self.bindings.missing.insert(binding, "services.environment".into());
            } else if is_own {
                self.own_services.push(binding);
            } else {
                ensure!(
                    check_default_name(application).is_ok(),
                    "the binding {binding} calls {application:?}, which cannot be an application's name: name the \
                     application that this Worker is deployed as"
                );
                self.bindings.services.insert(binding, service_name(application));
            }
            self.other_keys.add("services.", &rest);
        }
        Ok(())
    }

    fn take_build(&mut self, keys: &mut Keys) -> anyhow::Result<()> {
        self.main = take(keys, "main")?;
        self.rules = take(keys, "rules")?;
        let mut build: Keys = take(keys, "build")?;
        let (command, cwd): (Option<String>, PathBuf) =
            (take(&mut build, "command")?, take(&mut build, "cwd")?);
        ensure!(
            self.main.as_ref().is_none_or(|main| main.extension() != Some("py".as_ref()))
                && command.as_ref().is_none_or(|command| !command.contains("worker-build")),
            "Naru runs Workers in JavaScript and TypeScript only: port the handler to a project of `naru new`"
        );
        self.build = command.map(|command| BuildCommand { command, cwd });
        self.other_keys.add("build.", &build);
        for key in ["alias", "define"] {
            let entries: BTreeMap<String, String> = take(keys, key)?;
            self.bundle_arguments
                .extend(entries.iter().map(|(name, value)| format!("--{key}:{name}={value}")));
        }
        for key in ["jsx_factory", "jsx_fragment", "tsconfig"] {
            let value: Option<String> = take(keys, key)?;
            self.bundle_arguments.extend(value.map(|value| format!("--{}={value}", key.replace('_', "-"))));
        }
        Ok(())
    }

    fn take_stores(&mut self, dir: &Path, keys: &mut Keys) -> anyhow::Result<()> {
        for (key, resources) in [
            ("kv_namespaces", &mut self.kv_namespaces),
            ("d1_databases", &mut self.d1_databases),
            ("r2_buckets", &mut self.r2_buckets),
            ("hyperdrive", &mut self.hyperdrive),
        ] {
            *resources = take(keys, key)?;
            for resource in &*resources {
                self.other_keys.add(&format!("{key}."), &resource.rest);
            }
        }
        refuse_shared_ids(&self.kv_namespaces)?;
        if let [first, second, ..] = &self.d1_databases[..] {
            bail!(
                "Naru gives a project one D1 database, and this has {} and {}: keep all tables in one",
                first.binding,
                second.binding
            );
        }
        let Some(database) = self.d1_databases.first() else { return Ok(()) };
        let migrations = database.migrations_dir.as_deref().unwrap_or("migrations");
        let is_followed = |pattern: &str| {
            ["*.sql", "*/migration.sql"]
                .iter()
                .any(|end| Path::new(migrations).join(end) == Path::new(pattern))
        };
        if !database.migrations_pattern.as_deref().is_none_or(is_followed) {
            self.other_keys.unsupported.insert("d1_databases.migrations_pattern".into());
        }
        if names_in(&dir.join(migrations))?.iter().any(|name| !name.starts_with('.')) {
            self.migrations = Some(migrations.into());
        } else if database.migrations_dir.is_some()
            // A first deployment fills Drizzle's directory.
            && !names_in(dir)?.iter().any(|name| name.starts_with("drizzle.config."))
        {
            self.other_keys
                .harmless
                .insert(format!("d1_databases.migrations_dir ({migrations} has no files)"));
        }
        Ok(())
    }

    fn take_queues(&mut self, mut keys: Keys) -> anyhow::Result<()> {
        self.producers = take(&mut keys, "producers")?;
        self.consumers = take(&mut keys, "consumers")?;
        self.other_keys.add("queues.", &keys);
        for producer in &self.producers {
            self.other_keys.add("queues.producers.", &producer.rest);
        }
        for Consumer { queue, rest, .. } in &self.consumers {
            ensure!(
                rest.get("type").is_none_or(|kind| kind == "worker"),
                "Naru does not support the `type` of the consumer of {queue}: remove it, and export a handler `queue`"
            );
            self.other_keys.add("queues.consumers.", rest);
        }
        Ok(())
    }

    fn take_triggers(&mut self, mut keys: Keys) -> anyhow::Result<()> {
        for expression in take::<Vec<String>>(&mut keys, "crons")? {
            let converted = cron::convert(&expression)
                .map_err(|reason| anyhow!("the cron trigger {expression:?}: {reason}"))?;
            let name = cron::schedule_name(&expression);
            if self.crons.iter().all(|known| known.name != name) {
                self.crons.push(Cron { name, expression, converted });
            }
        }
        self.other_keys.add("triggers.", &keys);
        Ok(())
    }

    fn take_assets(&mut self, mut keys: Keys) -> anyhow::Result<()> {
        let dir: Option<PathBuf> = take(&mut keys, "directory")?;
        self.is_incomplete = dir.is_none();
        self.assets_binding = take(&mut keys, "binding")?;
        self.html_handling = keys.get("html_handling").and_then(Value::as_str).map(String::from);
        let fallback = match take::<Option<String>>(&mut keys, "not_found_handling")?.as_deref() {
            None | Some("none") => None,
            Some("single-page-application") => Some(Fallback::SinglePageApplication),
            Some("404-page") if self.main.is_none() => Some(Fallback::NotFoundPage),
            Some("404-page") => {
                self.other_keys.harmless.insert(NOT_FOUND_PAGE.into());
                None
            }
            Some(_) => bail!("`not_found_handling` must be single-page-application, 404-page or none"),
        };
        let is_handler_first = if keys.get("run_worker_first").is_some_and(Value::is_array) {
            self.worker_first = take(&mut keys, "run_worker_first")?;
            !self.worker_first.is_empty()
        } else {
            take(&mut keys, "run_worker_first")?
        };
        ensure!(
            !is_handler_first || self.main.is_some(),
            "`run_worker_first` needs `main`: add that, or remove it"
        );
        self.assets = dir.map(|dir| Assets { dir, fallback, is_handler_first, ..Assets::default() });
        self.other_keys.add("assets.", &keys);
        Ok(())
    }
}

impl Consumer {
    fn settings(&self) -> Table {
        let attempts = i64::from(self.max_retries.unwrap_or(DEFAULT_RETRIES)) + 1;
        let mut settings = table([
            ("name", self.queue.as_str().into()),
            ("max-attempts", attempts.min(MAX_ATTEMPTS).into()),
            ("timeout", HANDLER_TIMEOUT.into()),
        ]);
        if let Some(count) = self.max_concurrency {
            settings.insert("max-concurrency".into(), i64::from(count).into());
        }
        settings
    }
}

impl Cron {
    fn settings(&self) -> Table {
        table([
            ("name", self.name.as_str().into()),
            ("cron", self.converted.as_str().into()),
            ("timeout", HANDLER_TIMEOUT.into()),
        ])
    }
}

fn table<const N: usize>(entries: [(&str, toml::Value); N]) -> Table {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The path that `relative` means in the file at `file`, without `..`. It need not exist.
fn resolve(file: &Path, relative: &Path) -> PathBuf {
    let mut path = PathBuf::new();
    for component in file.parent().unwrap_or(file).join(relative).components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }
    path
}

/// Fails if two bindings name one KV namespace. Here each has a store of its own, so neither would see the other's keys.
fn refuse_shared_ids(stores: &[Resource]) -> anyhow::Result<()> {
    let mut bindings = BTreeMap::new();
    for Resource { binding, rest, .. } in stores {
        let Some(id) = rest.get("id").and_then(Value::as_str).filter(|id| !id.is_empty()) else { continue };
        if let Some(first) = bindings.insert(id, binding) {
            bail!(
                "the KV bindings {first} and {binding} have one `id`, but in Naru each binding is a store of its own: use \
                 one binding, or give them different ids"
            );
        }
    }
    Ok(())
}
