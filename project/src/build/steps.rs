//! The steps of a plan's build, each of which goes to the code of the plan's recipe.

use std::{
    collections::{BTreeMap, HashSet},
    fs::File,
    path::PathBuf,
    time::SystemTime,
};

use anyhow::{anyhow, ensure};
use futures::future::LocalBoxFuture;

use super::{
    BuildMode, assets,
    built::Built,
    command::BuildCommand,
    git,
    output::{self, MissingOutput},
    own_code, packages, process,
    toolchain::Toolchain,
};
use crate::{
    detect::{Recipe, python::Python, server::Language},
    file_rules::FileRules,
    manifest::naru_toml::{FILE_NAME, named_output},
    plan::Plan,
    tree::{read_json, read_lossy},
};

/// The file in the directory of builds with the commit of the last one.
const BUILT_COMMIT: &str = "commit";

impl Plan {
    /// The paths that its build writes, which `naru dev` must not watch. Hidden files, `.wasm` files, `node_modules` and
    /// `target` need not be named.
    pub(crate) fn outputs(&self) -> Vec<PathBuf> {
        match self.recipe() {
            Recipe::Npm(npm) => npm.outputs(),
            Recipe::Wash(wash) => wash.outputs(),
            Recipe::JavaScript(javascript) => javascript.outputs(),
            Recipe::Site(site) => site.outputs(),
            _ => Vec::new(),
        }
    }

    /// For a build that runs the project's modules: the variables that they are known to read then, each with its place.
    pub(crate) fn build_time_variables(&self) -> Option<BTreeMap<String, String>> {
        match self.recipe() {
            Recipe::Pyproject(pyproject) => pyproject.build_time_variables(),
            Recipe::Spin(spin) => spin.build_time_variables(),
            _ => None,
        }
    }

    /// `command` under `[build]`.
    fn own_command(&self) -> Option<&String> {
        self.file()?.build.command.as_ref()
    }

    /// Whether the recipe's own build runs. `command` under `[build]` replaces that of some recipes, and precedes the others.
    pub(super) fn runs_recipe(&self) -> bool {
        let follows_command = matches!(
            self.recipe(),
            Recipe::Dockerfile(_) | Recipe::JavaScript(_) | Recipe::Python(_) | Recipe::Server(_)
        );
        self.own_command().is_none() || follows_command
    }

    /// The user's commands that a build runs, each with the file that has it.
    pub(super) fn commands(&self) -> anyhow::Result<Vec<(BuildCommand, PathBuf)>> {
        let own = self.own_command().map(|line| BuildCommand {
            line: line.clone(),
            dir: self.dir.clone(),
            output: named_output(&self.dir, self.file()),
            output_key: "build.output",
        });
        let of_recipe = match self.recipe() {
            Recipe::Spin(spin) if self.runs_recipe() => spin.commands()?,
            Recipe::Wash(wash) if self.runs_recipe() => wash.commands()?,
            _ => Vec::new(),
        };
        let of_recipe = of_recipe.into_iter().map(|command| (command, self.manifest().to_owned()));
        Ok(own.map(|command| (command, self.dir.join(FILE_NAME))).into_iter().chain(of_recipe).collect())
    }

    /// The tools that the recipe's own build needs, beside those of its commands.
    pub(super) fn toolchains(&self) -> anyhow::Result<Vec<Toolchain>> {
        Ok(match self.recipe() {
            Recipe::Cargo(cargo) => cargo.toolchains()?,
            Recipe::Npm(_) => vec![Toolchain::Node],
            Recipe::JavaScript(javascript) => javascript.toolchains(),
            Recipe::Pyproject(_) | Recipe::Python(_) => vec![Toolchain::Python],
            Recipe::Server(server) => vec![server.toolchain()],
            Recipe::Image(_)
            | Recipe::Dockerfile(_)
            | Recipe::Component(_)
            | Recipe::Spin(_)
            | Recipe::Wash(_)
            | Recipe::Site(_) => Vec::new(),
        })
    }

    /// The first command of its build that may run the project's own code. Installing JavaScript's packages does not count,
    /// since those that are installed can be bundled.
    pub fn first_command(&self) -> anyhow::Result<Option<String>> {
        if let Some((command, _)) = self.commands()?.into_iter().next() {
            return Ok(Some(command.line));
        }
        let pip = || own_code::in_python_packages(&self.tree()).then_some("pip install");
        let command = match self.recipe() {
            Recipe::JavaScript(javascript) => return Ok(javascript.own_build_command()),
            Recipe::Cargo(_) => Some("cargo build"),
            Recipe::Dockerfile(dockerfile) => {
                own_code::in_dockerfile(&read_lossy(&dockerfile.manifest)).then_some("docker build")
            }
            Recipe::Npm(_) => Some("npm run build"),
            Recipe::Pyproject(_) => Some("componentize-py"),
            Recipe::Python(_) => pip(),
            Recipe::Server(server) => match server.language {
                Language::Go(_) => None,
                Language::Node(_) => Some("npm install"),
                Language::Python(_) => pip(),
            },
            Recipe::Image(_) | Recipe::Component(_) | Recipe::Spin(_) | Recipe::Wash(_) | Recipe::Site(_) => {
                None
            }
        };
        Ok(command.map(String::from))
    }

    /// For a project without a [`Plan::first_command`], whose recipe needs neither Docker, pip nor Go.
    pub(super) async fn build_without_commands(&self) -> anyhow::Result<Built> {
        let built = match self.recipe() {
            Recipe::JavaScript(javascript) => javascript.bundle_and_collect().await,
            _ => self.last_result().await,
        };
        self.add_assets(built.map_err(|error| self.explain_missing(error))?, None)
    }

    pub(super) async fn run_build(&self, architecture: &str, mode: BuildMode) -> anyhow::Result<Built> {
        if let Some(line) = self.own_command() {
            let mut shell = packages::node_shell(line, &self.dir)?;
            if let Recipe::JavaScript(javascript) = self.recipe() {
                shell.envs(javascript.build_variables());
            }
            process::run(line, &mut shell).await?;
            if !self.runs_recipe() {
                return self.last_result().await.map_err(|error| output::unwritten(error, line, &self.dir));
            }
        }
        match self.recipe() {
            Recipe::Dockerfile(dockerfile) => {
                dockerfile.build(architecture).await.map_err(|error| self.add_python_advice(error))
            }
            Recipe::Pyproject(pyproject) => pyproject.build().await,
            Recipe::Cargo(cargo) => cargo.build().await,
            Recipe::Npm(npm) => npm.build().await,
            Recipe::Spin(spin) => spin.build().await,
            Recipe::Wash(wash) => wash.build().await,
            Recipe::JavaScript(javascript) => javascript.build().await,
            Recipe::Python(python) => python.build(mode).await,
            Recipe::Server(server) => server.build(architecture, mode).await,
            Recipe::Image(_) | Recipe::Component(_) | Recipe::Site(_) => self.last_result().await,
        }
    }

    /// A Dockerfile may be out of date while its project runs well without it.
    fn add_python_advice(&self, error: anyhow::Error) -> anyhow::Error {
        if matches!(Python::find(&self.tree(), self.file()), Ok(Some(_))) {
            anyhow!(
                "{error:#}; or build the project without its Dockerfile, with `kind = \"python-linux\"` in {FILE_NAME}"
            )
        } else {
            error
        }
    }

    /// The files that the last build has left.
    async fn last_result(&self) -> anyhow::Result<Built> {
        let file = |path: &PathBuf| output::require(path.clone()).map(Built::File);
        match self.recipe() {
            Recipe::Image(image) => Ok(Built::Image(image.name.clone())),
            Recipe::Component(component) => file(&component.output),
            Recipe::Pyproject(pyproject) => file(&pyproject.output),
            Recipe::Spin(spin) => file(&spin.output),
            Recipe::Cargo(cargo) => cargo.built().await,
            Recipe::Npm(npm) => npm.built(),
            Recipe::Wash(wash) => wash.built(),
            Recipe::JavaScript(javascript) => javascript.built(),
            Recipe::Python(python) => python.built(),
            Recipe::Site(site) => site.built(),
            Recipe::Dockerfile(_) | Recipe::Server(_) => {
                Err(anyhow!("a Linux image is not kept: leave out --no-build"))
            }
        }
    }

    /// The result of an earlier build, for `--no-build` and `naru run`.
    pub(super) async fn built(&self) -> anyhow::Result<Built> {
        self.check_runs_locally("`naru run` and --no-build")?;
        self.add_assets(self.last_result().await.map_err(|error| self.explain_missing(error))?, None)
    }

    /// Whether a command of the user's may write any files. A script `build` counts even if Naru does not run it, since the
    /// user may have.
    fn has_build_command(&self) -> bool {
        let is_in_manifest = match self.recipe() {
            Recipe::Pyproject(_) | Recipe::Wash(_) => true,
            Recipe::JavaScript(javascript) => javascript.wrangler.build.is_some(),
            _ => false,
        };
        self.own_command().is_some()
            || is_in_manifest
            || read_json(&self.dir.join("package.json"))
                .is_ok_and(|package| package["scripts"]["build"].is_string())
    }

    /// The short hash of its Git commit, with `-dirty` if its files differ from that. `None` outside a repository.
    pub fn commit(&self) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(git::commit(&self.dir))
    }

    /// Keeps the commit of the build that has just ended, if its result is in the project. Without it, a version has none.
    pub fn record_built_commit(&self, commit: Option<&str>) {
        let _ = std::fs::write(output::build_dir(&self.dir).join(BUILT_COMMIT), commit.unwrap_or_default());
    }

    /// The commit of the result that `--no-build` deploys. That of the files counts only if nothing of Naru's was built.
    pub(crate) async fn built_commit(&self) -> Option<String> {
        if !matches!(self.recipe(), Recipe::JavaScript(_) | Recipe::Python(_)) {
            return self.commit().await;
        }
        std::fs::read_to_string(output::build_dir(&self.dir).join(BUILT_COMMIT))
            .ok()
            .filter(|commit| !commit.is_empty())
    }

    /// The files and directories that must not be published as assets.
    pub(super) fn private_paths(&self) -> Vec<PathBuf> {
        assets::private_paths(&self.dir, self.file())
    }

    /// Keeps other commands from rewriting `.naru/build` until the result is dropped. Without that, a save under `naru dev`
    /// would change the files that `naru deploy` is packing. `None` if there is no such directory, or it cannot be locked.
    pub(super) async fn lock_build(&self) -> Option<File> {
        output::lock(File::open(output::build_dir(&self.dir)).ok()?, &self.name()).await.ok()
    }

    pub(super) fn add_assets(
        &self,
        mut built: Built,
        build_start: Option<SystemTime>,
    ) -> anyhow::Result<Built> {
        if let Built::File(path) = &built {
            ensure!(
                !path.is_dir() || path.join("spin.toml").is_file(),
                "`output` in {FILE_NAME} is a directory: name static files as `assets` instead"
            );
        }
        if let Built::Server(_, parts) = &mut built {
            let entries = parts.layers.iter().flat_map(BTreeMap::values);
            let packed: HashSet<_> = entries.filter_map(|entry| entry.source()).collect();
            let rules = FileRules::of_server(&self.dir, true)?;
            rules.check_outputs(build_start, |file| packed.contains(file))?;
            rules.check_public(|file| packed.contains(file))?;
            parts.withheld = rules.withheld_in(parts.working_dir.clone());
        }
        let settings = self.file().and_then(|file| file.assets.as_ref());
        let mut built = assets::apply(built, &self.dir, settings, self.has_build_command(), build_start)?;
        if let Built::Parts(parts) = &mut built
            && let Some(site) = &mut parts.assets
        {
            site.surrounding_dirs = self.dirs_with_rules();
        }
        Ok(built)
    }

    /// Adds the next step to a [`MissingOutput`].
    pub(super) fn explain_missing(&self, error: anyhow::Error) -> anyhow::Error {
        let Some(missing) = error.downcast_ref::<MissingOutput>() else { return error };
        let remedy = if missing.0.extension().is_some_and(|extension| extension == "wasm") {
            format!("build it, as `naru dev` does, or name its file as `output` under [build] in {FILE_NAME}")
        } else {
            "build it, as `naru deploy` does without --no-build".into()
        };
        anyhow!("{} is not built, since {missing}: {remedy}", self.name())
    }
}
