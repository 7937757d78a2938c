//! The plan for building a directory, with the origin of each decision.
//!
//! Flags override `naru.toml`, which overrides the manifests of other tools, then the names of files, then defaults.
//!
//! **Invariant:** making a plan runs no tool, writes no file, and needs no cluster.

mod advice; // Collects the warnings and the stops.
mod files; // Names the rules that select files.
mod report; // For `naru plan`.
#[cfg(test)]
mod tests;
mod toml_text; // Writes keys and values.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};

use crate::{
    advice::{host_config, ignored},
    detect::{self, Choice, Recipe, server::Language},
    dotenv,
    flags::ProgramArgs,
    manifest::{
        self,
        declared::{DEFAULT_DATABASE, DeclaredBindings, DefaultUrl},
        naru_toml::{FILE_NAME, ProjectFile, named_assets},
        wrangler::WorkerExposure,
    },
    name::{ShortenedName, check_default_name, service_name},
    origin::{Decided, Origin},
    tree::{self, Tree},
};
pub use report::Report;

/// The TOML files that stand for their directory. Any other is a Spin manifest.
const DIRECTORY_MANIFESTS: [&str; 4] = [FILE_NAME, "Cargo.toml", "pyproject.toml", "wrangler.toml"];

/// The decisions about a project that precede its build.
pub struct Plan {
    /// Canonical.
    pub(crate) dir: PathBuf,
    /// The path to `dir` from the directory that the user has named, if the script `deploy` of that leads here.
    nested_dir: Option<PathBuf>,
    name: Decided<String>,
    recipe: Decided<Recipe>,
    /// Why the project's Dockerfile is built, although it is also of another kind.
    refusal: Option<String>,
    /// Set if `name` may be that of another project, too.
    shortened_name: Option<ShortenedName>,
    /// `naru.toml` alone.
    own_file: Option<ProjectFile>,
    /// `naru.toml` on top of the settings of the recipe's manifest.
    file: Option<ProjectFile>,
    environment: Option<String>,
}

impl Plan {
    /// The plan for the project in a directory, or for that of a manifest. A TOML file of any other name is a Spin manifest.
    /// `None` for any other path.
    ///
    /// # Errors
    /// If the project cannot run in Naru, or its manifest or its `naru.toml` cannot be read, or is wrong.
    pub fn detect(path: &Path) -> anyhow::Result<Option<Self>> {
        Self::detect_for(path, None)
    }

    /// As [`Plan::detect`], with the settings of `environment`, which `naru.toml` or the wrangler file must declare.
    pub(crate) fn detect_for(path: &Path, environment: Option<&str>) -> anyhow::Result<Option<Self>> {
        let Ok(path) = path.canonicalize() else { return Ok(None) };
        let is_manifest = path.is_file() && tree::has_extension(&path, &["toml"]);
        let dir = if is_manifest { path.parent().unwrap_or(&path) } else { &path };
        if !dir.is_dir() {
            return Ok(None);
        }
        if !is_manifest && let Some(nested) = detect::nested_dir(dir) {
            // It has a wrangler file, so it leads no further.
            let plan = Self::detect_for(&dir.join(&nested), environment)?;
            return Ok(plan.map(|plan| Self { nested_dir: Some(nested), ..plan }));
        }
        let (tree, file) = (Tree::new(dir), ProjectFile::read_single(dir, environment)?);
        let is_spin = is_manifest && !DIRECTORY_MANIFESTS.iter().any(|name| path.ends_with(name));
        if !is_spin {
            tree.check_names(&manifest::FILE_NAMES)?;
        }
        let wrangler_section = wrangler_section(dir, file.as_ref(), environment, is_spin)?;
        let choice = if is_spin {
            Origin::Flag.decides(detect::spin::with_manifest(dir, path.clone(), file.as_ref())).into()
        } else if let Some(name) = wrangler_section {
            detect::javascript::with_environment(&tree, file.as_ref(), name)?.into()
        } else {
            let Some(choice) = detect::detect(&tree, file.as_ref())? else { return Ok(None) };
            choice
        };
        if let Some(file) = &file {
            detect::check_keys(&tree, file, &choice.recipe.value)?;
        }
        check_build_inputs(&tree, &choice.recipe.value)?;
        Self::new(&tree, file, environment, choice).map(Some)
    }

    /// The plan with a recipe that its build has found. The name stays.
    pub(crate) fn with_recipe(&self, recipe: Recipe) -> anyhow::Result<Self> {
        let choice = self.recipe.origin.clone().decides(recipe).into();
        let plan = Self::new(&self.tree(), self.own_file.clone(), self.environment.as_deref(), choice)?;
        Ok(Self {
            nested_dir: self.nested_dir.clone(),
            name: self.name.clone(),
            shortened_name: self.shortened_name.clone(),
            ..plan
        })
    }

    fn new(
        tree: &Tree,
        own_file: Option<ProjectFile>,
        environment: Option<&str>,
        choice: Choice,
    ) -> anyhow::Result<Self> {
        let Choice { recipe, refusal } = choice;
        if own_file.as_ref().is_some_and(|file| file.assets.is_some()) {
            check_takes_assets(&recipe.value)?;
        }
        let (mut file, defaults) = (own_file.clone(), recipe.value.settings()?);
        if !defaults.is_empty() {
            let own = file.unwrap_or_else(|| ProjectFile {
                selected: environment.map(String::from),
                ..ProjectFile::default()
            });
            let context = || format!("cannot use a setting of {}", recipe.value.manifest().display());
            file = Some(own.over(defaults).with_context(context)?);
        }
        let (name, shortened_name) = match file.as_ref().and_then(|file| file.name.clone()) {
            Some(name) => (Origin::key(FILE_NAME, "name").decides(name), None),
            None => default_name(tree, &recipe.value)?,
        };
        let (dir, environment) = (tree.dir().to_owned(), environment.map(String::from));
        Ok(Self { dir, nested_dir: None, name, recipe, refusal, shortened_name, own_file, file, environment })
    }

    /// The name in `naru.toml`; or else the manifest's or the directory's, changed so that it is valid for a Service.
    pub fn name(&self) -> String {
        self.name.value.clone()
    }

    pub(crate) fn recipe(&self) -> &Recipe {
        &self.recipe.value
    }

    /// The project's kind, with its origin: `a Node.js server (package.json: dependencies.express)`.
    pub fn summary(&self) -> String {
        let place = self
            .nested_dir
            .as_ref()
            .map(|dir| format!(" in {}/, where the script \"deploy\" leads", dir.display()));
        format!(
            "{} ({}{})",
            self.recipe().kind().description(),
            self.recipe.origin,
            place.unwrap_or_default()
        )
    }

    pub(crate) fn tree(&self) -> Tree {
        Tree::new(&self.dir)
    }

    /// The image that `naru.toml` names in place of a build.
    pub fn image(&self) -> Option<&str> {
        let Recipe::Image(image) = self.recipe() else { return None };
        Some(&image.name)
    }

    /// The file by which its kind was recognized.
    pub(crate) fn manifest(&self) -> &Path {
        self.recipe().manifest()
    }

    /// Whether it is built to a Linux image.
    pub(crate) fn is_linux(&self) -> bool {
        matches!(self.recipe(), Recipe::Dockerfile(_) | Recipe::Server(_))
    }

    /// Why it is built to a Linux image, although it has no Dockerfile: a clause that can follow "because".
    pub fn linux_reason(&self) -> Option<&str> {
        let Recipe::Server(server) = self.recipe() else { return None };
        Some(&server.reason)
    }

    /// Why it runs on workerd: a clause that can follow "because".
    pub fn workerd_reason(&self) -> Option<&str> {
        let Recipe::JavaScript(javascript) = self.recipe() else { return None };
        Some(&javascript.workerd_reason.as_ref()?.value)
    }

    /// The text of its manifest, if that is Spin's.
    pub fn spin_manifest_text(&self) -> Option<String> {
        let Recipe::Spin(spin) = self.recipe() else { return None };
        tree::read_text(&spin.manifest).ok()
    }

    pub(crate) fn spin_manifest(&self) -> Option<toml::Table> {
        toml::from_str(&self.spin_manifest_text()?).ok()
    }

    /// Fails if [`Plan::name`] must not choose an application. A session may use it, since that keeps no data.
    pub fn check_name(&self) -> Result<(), ShortenedName> {
        self.shortened_name.clone().map_or(Ok(()), Err)
    }

    /// Its `naru.toml` on top of the settings in its manifest, as they were when the project was detected.
    pub(crate) fn file(&self) -> Option<&ProjectFile> {
        self.file.as_ref()
    }

    /// Adds the secrets that the project keeps for development to `flags`, apart from those that a flag names.
    pub fn add_local_secrets(&self, flags: &mut ProgramArgs) -> anyhow::Result<()> {
        let Some(path) = self.recipe().local_secrets().filter(|path| path.is_file()) else { return Ok(()) };
        let variables = flags.environment.variables()?;
        let secrets = dotenv::read(&path)?.into_iter().filter(|(name, _)| !variables.contains_key(name));
        // Of two secrets with one name, the later counts.
        flags.secret.splice(..0, secrets.map(|(name, value)| format!("{name}={value}")));
        Ok(())
    }

    /// Fails if its manifest declares only databases that get no migrations.
    pub(crate) fn check_takes_migrations(&self) -> anyhow::Result<()> {
        let databases = self.recipe().databases();
        ensure!(
            databases.is_empty() || databases.contains(DEFAULT_DATABASE),
            "migrations are for the database \"{DEFAULT_DATABASE}\", which {} does not declare: leave them out, and apply the \
             SQL with `naru db sql --database LABEL`",
            self.name.value
        );
        Ok(())
    }

    /// The bindings and keys of its manifest that a deployment must check, and the rules about access in the files of other hosts.
    pub(crate) fn declared_bindings(&self) -> anyhow::Result<DeclaredBindings> {
        let mut bindings = self.recipe().declared_bindings();
        let (above, keys) = (self.dirs_with_rules(), &mut bindings.unsupported_keys);
        let configs: Vec<_> =
            above.iter().chain([&self.dir]).flat_map(|dir| host_config::in_project(dir)).collect();
        keys.extend(host_config::access_keys(&configs, &self.dir, &self.dir, &[])?);
        keys.extend(ignored::unread_configs(&self.dir));
        keys.extend(host_config::middleware::beside_program(&self.dir, self.manifest()));
        let root = named_assets(&self.dir, self.file()).unwrap_or_else(|| self.dir.clone());
        for dir in &above {
            keys.extend(host_config::middleware::above(dir, &self.dir, &root, self.is_only_assets()));
        }
        if self.manifest().file_stem().is_none_or(|stem| stem != "wrangler")
            && matches!(bindings.default_url, DefaultUrl::Allowed | DefaultUrl::Unpublished)
            && let Some(worker) = WorkerExposure::read(&self.dir, self.environment.as_deref())?
            && worker.default_url != DefaultUrl::Allowed
        {
            bindings.default_url = worker.default_url;
        }
        Ok(bindings)
    }

    /// Fails for a project that only `naru deploy` builds and runs. The error names `command`.
    pub fn check_runs_locally(&self, command: &str) -> anyhow::Result<()> {
        if let Some(reason) = self.linux_reason() {
            bail!(
                "{} runs as a Linux container, because {reason}, and {command} cannot build that: use `naru deploy`, and \
                 develop it with its own tools",
                self.name.value
            );
        }
        ensure!(
            !self.is_linux(),
            "{} is built from its Dockerfile, which {command} cannot do: build and deploy it with `naru deploy`, or run it \
             with `docker build -t {0} .` and `docker run -P {0}`",
            self.name.value
        );
        Ok(())
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// If it is only a directory of assets, such as `dist`: the directories that may have the project to which it belongs.
    pub(crate) fn surrounding_dirs(&self) -> Vec<PathBuf> {
        if self.is_only_assets() { tree::surrounding_dirs(&self.dir) } else { Vec::new() }
    }

    /// The directories above it whose rules for other hosts may apply.
    pub(crate) fn dirs_with_rules(&self) -> Vec<PathBuf> {
        if self.is_only_assets() { self.surrounding_dirs() } else { tree::dirs_above_project(&self.dir) }
    }

    /// A `naru.toml` that only repeats the plan does not make the directory a project of its own.
    fn is_only_assets(&self) -> bool {
        let repeats_plan = |file: &ProjectFile| {
            file.written.keys().all(|key| key == "name" || key == "kind")
                && default_name(&self.tree(), self.recipe())
                    .is_ok_and(|(name, _)| name.value == self.name.value)
        };
        self.manifest().ends_with("index.html") && self.own_file.as_ref().is_none_or(repeats_plan)
    }
}

/// Fails for a file that only the build needs, and that it could not use.
fn check_build_inputs(tree: &Tree, recipe: &Recipe) -> anyhow::Result<()> {
    match recipe {
        Recipe::Dockerfile(dockerfile) => dockerfile.check_compose()?,
        Recipe::Python(_) => manifest::python_packages::check(tree)?,
        Recipe::Server(server) => match &server.language {
            Language::Python(_) => manifest::python_packages::check(tree)?,
            Language::Go(go) => manifest::go_mod::check(&go.manifest)?,
            Language::Node(_) => {}
        },
        _ => {}
    }
    Ok(())
}

fn check_takes_assets(recipe: &Recipe) -> anyhow::Result<()> {
    match recipe {
        Recipe::Spin(_) => bail!(
            "a Spin application cannot have `assets`: remove that from {FILE_NAME}, and serve the files with a component"
        ),
        Recipe::Server(_) => bail!(
            "a Linux container cannot have `assets`: remove that from {FILE_NAME}, and let the server serve the files"
        ),
        Recipe::Dockerfile(_) => bail!(
            "the image of a Dockerfile cannot have `assets`: remove that from {FILE_NAME}, or remove the Dockerfile"
        ),
        _ => Ok(()),
    }
}

/// The name of a project whose `naru.toml` has none, and the error if that may be another project's, too.
fn default_name(tree: &Tree, recipe: &Recipe) -> anyhow::Result<(Decided<String>, Option<ShortenedName>)> {
    let dir_name = tree.dir().file_name().unwrap_or_default().to_string_lossy();
    let of_dir = || Origin::file(format!("{dir_name}/")).decides(dir_name.to_string());
    let text = recipe.declared_name(tree)?.unwrap_or_else(of_dir);
    let shortened_name = check_default_name(&text.value).err();
    Ok((text.map(|text| service_name(&text)), shortened_name))
}

/// The `environment`, if it is a section of the wrangler file. Fails if the project does not declare it.
fn wrangler_section<'a>(
    dir: &Path,
    file: Option<&ProjectFile>,
    environment: Option<&'a str>,
    is_spin: bool,
) -> anyhow::Result<Option<&'a str>> {
    let Some(name) = environment else { return Ok(None) };
    let sections = if is_spin { BTreeSet::new() } else { detect::javascript::environments(dir, file)? };
    let section = sections.contains(name).then_some(name);
    check_declared(name, sections, file)?;
    Ok(section)
}

/// Fails unless the environment `name` is one of the wrangler file's `sections`, or of those in `file`.
fn check_declared(
    name: &str,
    mut sections: BTreeSet<String>,
    file: Option<&ProjectFile>,
) -> anyhow::Result<()> {
    sections.extend(file.into_iter().flat_map(|file| file.environments.keys().cloned()));
    let remedy = format!("add [environments.{name}] to {FILE_NAME}");
    ensure!(!sections.is_empty(), "the project has no environments: {remedy}");
    ensure!(
        sections.contains(name),
        "the project has no environment {name}: choose one of {}, or {remedy}",
        sections.into_iter().collect::<Vec<_>>().join(", ")
    );
    Ok(())
}

/// The name of the application of the project in the current directory.
pub fn default_application_name(environment: Option<&str>) -> anyhow::Result<String> {
    let (name, shortened_name) = find_name(Path::new("."), environment)
        .context("name the application, since the project here is not usable")?
        .context("this directory has no project: name the application, which `naru status` lists")?;
    shortened_name.map_or(Ok(name), Err).context("name the application, which `naru status` lists")
}

/// The name of the project in `dir`, as its plan has it, without the checks that only a build needs. `None` if there is no project.
fn find_name(
    dir: &Path,
    environment: Option<&str>,
) -> anyhow::Result<Option<(String, Option<ShortenedName>)>> {
    let Ok(dir) = dir.canonicalize() else { return Ok(None) };
    let dir = detect::project_dir(&dir);
    let (tree, file) = (Tree::new(&dir), ProjectFile::read_single(&dir, environment)?);
    let section = wrangler_section(&dir, file.as_ref(), environment, false)?;
    if let Some(name) = file.as_ref().and_then(|file| file.name.clone()) {
        return Ok(Some((name, None)));
    }
    tree.check_names(&manifest::FILE_NAMES)?;
    let recipe = if let Some(section) = section {
        detect::javascript::with_environment(&tree, file.as_ref(), section)?
    } else {
        let Some(choice) = detect::detect_for_name(&tree, file.as_ref())? else { return Ok(None) };
        choice.recipe
    };
    let (name, shortened_name) = default_name(&tree, &recipe.value)?;
    Ok(Some((name.value, shortened_name)))
}
