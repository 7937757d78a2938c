//! JavaScript or TypeScript with `export default { fetch }`, as for Cloudflare Workers or Hono, with or without a wrangler file.

pub mod bindings; // The names in `env`, and the queues and schedules behind the handlers.
pub mod entry; // Finds the entry of a project without `main`.
pub mod missing_file; // Refuses a Worker without its wrangler file.
pub mod nested; // Finds a Worker in a subdirectory.
pub mod pages; // Explains how to deploy a project of Cloudflare Pages.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use serde_json::Value;
use toml::Table;

use super::{Detected, Recipe, npm};
use crate::{
    advice::server_code::SCRIPT_EXTENSIONS,
    manifest::{
        declared::{DEFAULT_DATABASE, DeclaredBindings},
        naru_toml::{DEFAULT_OUTPUT, Engine, FILE_NAME, Kind, ProjectFile},
        package_name,
        wrangler::{Wrangler, environment, keys},
    },
    origin::{Decided, Origin, Place},
    tree::{Tree, has_extension, read_json, read_keys},
};
use bindings::AdapterConfig;

pub const PACKAGE: &str = "package.json";
/// The secrets for development, beside a wrangler file.
const LOCAL_SECRETS: &str = ".dev.vars";
/// Packages with which a build writes a wrangler file, even if the project has none.
const GENERATORS: [&str; 2] = ["@astrojs/cloudflare", "@cloudflare/vite-plugin"];

#[derive(Clone)]
pub struct JavaScript {
    pub dir: PathBuf,
    pub manifest: PathBuf,
    /// Relative to `dir`. `None` if a wrangler file has only assets.
    pub entry: Option<PathBuf>,
    /// Empty without a wrangler file.
    pub wrangler: Wrangler,
    pub config: AdapterConfig,
    /// The directory of the static files, in `naru.toml` or else in the wrangler file. Relative to `dir`.
    pub assets_dir: Option<PathBuf>,
    /// Whether `naru.toml` has a command, which replaces the wrangler file's and the script `build`.
    pub has_own_command: bool,
    /// The selected section of the wrangler file.
    pub environment: Option<String>,
    /// The reason for `entry`.
    pub entry_origin: Origin,
    /// If it runs on workerd, a clause that can follow "because".
    pub workerd_reason: Option<Decided<String>>,
    /// Its `naru.toml`, which also applies to the wrangler file that a build writes.
    file: Option<ProjectFile>,
}

pub fn detect(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let dir = tree.dir();
    let is_chosen = file.is_some_and(|file| file.kind.is_some() || file.engine.is_some());
    if !is_chosen && npm::builds_wasm(dir) {
        return Ok(None);
    }
    let mut wrangler = Wrangler::read(dir, None)?;
    if wrangler.is_none() && has_generator(&read_package(dir)?) {
        wrangler = Some(Wrangler::unwritten(dir.join(PACKAGE)));
    }
    // This error makes the Dockerfile the project's kind.
    if let Some(Wrangler { bindings, has_containers: false, .. }) = &wrangler
        && !is_chosen
        && dir.join("Dockerfile").is_file()
        && file.is_none_or(|file| file.allow_missing.is_none())
    {
        let names = bindings.missing_names();
        ensure!(
            names.is_empty(),
            "{}, and {FILE_NAME} has no `allow-missing`",
            bindings.describe_missing(&names)
        );
    }
    Ok(JavaScript::new(tree, file, wrangler, None)?.map(|project| project.into_recipe(tree)))
}

/// The key `engine` makes a project JavaScript, also beside `base`.
pub fn detect_chosen(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    if file.is_some_and(|file| file.engine.is_some()) { detect(tree, file) } else { Ok(None) }
}

/// The names of the sections of the wrangler file. None if `naru.toml` names the program, so that the file has no effect.
pub fn environments(dir: &Path, file: Option<&ProjectFile>) -> anyhow::Result<BTreeSet<String>> {
    let is_used = file.is_none_or(|file| {
        let names_program = file.image.is_some()
            || file.start.is_some()
            || file.build.output.is_some()
            || (file.build.base.is_some() && file.engine.is_none());
        !names_program && file.kind.is_none_or(|kind| kind == Kind::JavaScript)
    });
    let Some(path) = Wrangler::find(dir).filter(|_| is_used) else { return Ok(BTreeSet::new()) };
    let sections: keys::Keys = keys::take(&mut read_keys(&path)?, "env")?;
    Ok(sections.keys().cloned().collect())
}

/// The project for one of its [`environments`].
pub fn with_environment(
    tree: &Tree,
    file: Option<&ProjectFile>,
    name: &str,
) -> anyhow::Result<Decided<Recipe>> {
    let wrangler = Wrangler::read(tree.dir(), Some(name))?.context("the wrangler file is gone")?;
    if let Some(file) = file {
        environment::check_variables(file, name, &wrangler.vars)?;
    }
    let project = JavaScript::new(tree, file, Some(wrangler), Some(name))?;
    Ok(project.context("the wrangler file has no entry: name it as `main`")?.into_recipe(tree))
}

/// Beside a wrangler file, the command of `naru.toml` prepares the entry or the assets, unless it names a component.
pub fn detect_with_command(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    let dir = tree.dir();
    let names_component = file.is_some_and(|file| {
        file.build.output.is_some()
            || file.build.command.as_ref().is_some_and(|command| command.contains(DEFAULT_OUTPUT))
    });
    if names_component
        || npm::builds_wasm(dir)
        || (Wrangler::find(dir).is_none() && !has_generator(&read_package(dir)?))
    {
        return Ok(None);
    }
    detect(tree, file)
}

impl JavaScript {
    pub fn declared_name(&self) -> anyhow::Result<Option<Decided<String>>> {
        let file = self.manifest.file_name().unwrap_or_default().to_string_lossy();
        let in_package =
            package_name(&read_package(&self.dir)?).map(|name| Origin::key(PACKAGE, "name").decides(name));
        Ok(self.wrangler.name.clone().map(|name| Origin::key(&file, "name").decides(name)).or(in_package))
    }

    pub fn settings(&self) -> Table {
        let mut settings =
            if self.config.has_wrangler_file { self.wrangler.settings() } else { Table::new() };
        if !self.config.foreign_queues.is_empty() {
            settings.insert("send-to".into(), self.config.foreign_queues.clone().into());
        }
        settings
    }

    pub fn declared_bindings(&self) -> DeclaredBindings {
        let labels =
            self.wrangler.kv_namespaces.iter().map(|store| bindings::store_label(&store.binding).into());
        let file = self.manifest.file_name().unwrap_or_default().to_string_lossy();
        let keys = self.wrangler.other_keys.unsupported.iter().map(|key| (key.clone(), file.to_string()));
        DeclaredBindings {
            key_value_labels: labels.collect(),
            unsupported_keys: keys.collect(),
            ..self.wrangler.bindings.clone()
        }
    }

    pub fn databases(&self) -> BTreeSet<String> {
        let has_database = self.entry.is_some() && !self.wrangler.d1_databases.is_empty();
        has_database.then(|| DEFAULT_DATABASE.into()).into_iter().collect()
    }

    /// `engine` in `naru.toml`.
    pub fn chosen_engine(&self) -> Option<Engine> {
        self.file.as_ref()?.engine
    }

    /// Its value for the key `engine`. Unless that is set, the build may still find that the bundle needs workerd.
    pub fn engine(&self) -> Decided<String> {
        match (&self.workerd_reason, self.chosen_engine()) {
            (Some(reason), _) => reason.origin.clone().decides(Engine::Workerd.name().into()),
            (None, Some(engine)) => Origin::key(FILE_NAME, "engine").decides(engine.name().into()),
            (None, None) => Origin::Default.decides(Engine::Interpreter.name().into()),
        }
    }

    /// Whether `naru.toml` says that the application can do without `name`.
    pub fn waives(&self, name: &str) -> bool {
        self.file.iter().flat_map(|file| file.allow_missing.iter().flatten()).any(|waiver| waiver == name)
    }

    pub fn on_workerd(mut self, reason: Decided<String>) -> Self {
        self.wrangler.use_workerd();
        Self { workerd_reason: Some(reason), ..self }
    }

    /// Follows `engine`, or else the wrangler file. A project that waives all bindings of workerd stays with the interpreter.
    fn with_engine(self, tree: &Tree) -> Self {
        let reason = match self.chosen_engine() {
            _ if self.entry.is_none() && !self.wrangler.is_incomplete => None,
            Some(Engine::Interpreter) => None,
            Some(Engine::Workerd) => {
                Some(Origin::key(FILE_NAME, "engine").decides(format!("{FILE_NAME} says so")))
            }
            None => {
                let (mut names, file) =
                    (self.wrangler.workerd.names().peekable(), tree.relative(&self.manifest));
                let is_waived = names.peek().is_some() && names.all(|name| self.waives(name));
                let need = self.wrangler.workerd.need().filter(|_| !is_waived);
                need.map(|(key, reason)| Origin::key(&file.to_string_lossy(), key).decides(reason.into()))
            }
        };
        match reason {
            Some(reason) => self.on_workerd(reason),
            None => self,
        }
    }

    /// `intl` under `[build]`.
    pub fn intl(&self) -> Option<bool> {
        self.file.as_ref()?.build.intl
    }

    pub fn address_secrets(&self) -> Vec<String> {
        self.wrangler.hyperdrive.iter().map(|database| database.binding.clone()).collect()
    }

    pub fn local_secrets(&self) -> Option<PathBuf> {
        let own = self.environment.as_ref().map(|name| self.dir.join(format!("{LOCAL_SECRETS}.{name}")));
        let path = own.filter(|path| path.is_file()).unwrap_or_else(|| self.dir.join(LOCAL_SECRETS));
        (self.config.has_wrangler_file && (self.entry.is_some() || self.wrangler.is_incomplete))
            .then_some(path)
    }

    /// `None` for a project with neither a handler nor the assets of a wrangler file.
    fn new(
        tree: &Tree,
        file: Option<&ProjectFile>,
        wrangler: Option<Wrangler>,
        environment: Option<&str>,
    ) -> anyhow::Result<Option<Self>> {
        let dir = tree.dir();
        let own = file.and_then(|file| file.entry.as_ref()).map(PathBuf::from);
        let in_scripts =
            |package: &Value| Some(Origin::key(PACKAGE, "scripts").decides(entry::in_scripts(package)?));
        let entry = match (own.filter(|path| has_extension(path, &SCRIPT_EXTENSIONS)), &wrangler) {
            (Some(own), _) => Some(Origin::key(FILE_NAME, "entry").decides(own)),
            (None, Some(Wrangler { main: Some(main), path, .. })) => {
                Some(Origin::key(&tree.relative(path).to_string_lossy(), "main").decides(main.clone()))
            }
            (None, Some(Wrangler { assets: Some(_), .. } | Wrangler { is_incomplete: true, .. })) => {
                in_scripts(&read_package(dir)?)
            }
            (None, _) => {
                let (package, has_settings) = (read_package(dir)?, wrangler.is_some() || file.is_some());
                let guess = || {
                    let path = entry::find(dir, &package, has_settings)?;
                    let place = Place::of_text(tree, &path, &entry::SIGNS);
                    Some(Origin::Guess(place).decides(path))
                };
                let main = || {
                    Some(
                        Origin::key(PACKAGE, "main")
                            .decides(entry::of_wrangler_1(wrangler.as_ref()?, &package)?),
                    )
                };
                let scripted = in_scripts(&package).filter(|_| wrangler.is_some());
                let Some(entry) = scripted.or_else(guess).or_else(main) else {
                    return Ok(None);
                };
                Some(entry)
            }
        };
        let (entry, entry_origin) =
            entry.map_or((None, Origin::Default), |entry| (Some(entry.value), entry.origin));
        let manifest = match (&wrangler, &entry) {
            (Some(wrangler), _) => wrangler.path.clone(),
            (None, Some(entry)) if !dir.join(PACKAGE).is_file() => dir.join(entry),
            (None, _) => dir.join(PACKAGE),
        };
        let mut config = AdapterConfig::new(wrangler.as_ref(), file)
            .with_context(|| format!("cannot use {}", manifest.display()))?;
        config.environment = environment.map(String::from);
        let own_assets = file.and_then(|file| file.assets.as_ref()?.directory.as_ref()).map(PathBuf::from);
        let assets_dir = own_assets.or_else(|| Some(wrangler.as_ref()?.assets.as_ref()?.dir.clone()));
        let project = Self {
            dir: dir.to_owned(),
            manifest,
            entry,
            wrangler: wrangler.unwrap_or_default(),
            config,
            assets_dir,
            has_own_command: file.is_some_and(|file| file.build.command.is_some()),
            environment: environment.map(String::from),
            entry_origin,
            workerd_reason: None,
            file: file.cloned(),
        };
        Ok(Some(project.with_engine(tree)))
    }

    /// The project as the wrangler file of its last build describes it, if there is one.
    pub fn read_generated(&self) -> anyhow::Result<Option<Self>> {
        let environment = self.environment.as_deref();
        let Some(wrangler) = self.wrangler.read_generated(&self.dir, environment)? else { return Ok(None) };
        // The entry of that file is the result of the build.
        let file = self
            .file
            .clone()
            .map(|file| ProjectFile { entry: file.entry.filter(|_| wrangler.main.is_none()), ..file });
        Self::new(&Tree::new(&self.dir), file.as_ref(), Some(wrangler), environment)
    }

    fn into_recipe(self, tree: &Tree) -> Decided<Recipe> {
        let origin = match (self.config.has_wrangler_file, self.manifest.ends_with(PACKAGE)) {
            (true, true) => Origin::key(PACKAGE, "scripts.build"),
            (true, false) => Origin::file(tree.relative(&self.manifest)),
            (false, _) => self.entry_origin.clone(),
        };
        origin.decides(Recipe::JavaScript(Box::new(self)))
    }
}

/// The project's `package.json`, or null.
pub fn read_package(dir: &Path) -> anyhow::Result<Value> {
    let path = dir.join(PACKAGE);
    if path.is_file() { Ok(read_json(&path)?) } else { Ok(Value::Null) }
}

fn has_generator(package: &Value) -> bool {
    let lists = [&package["dependencies"], &package["devDependencies"]];
    package["scripts"]["build"].is_string()
        && GENERATORS.iter().any(|name| lists.iter().any(|list| list.get(name).is_some()))
}
