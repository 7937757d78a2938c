//! Builds JavaScript and TypeScript.
//!
//! The image has the fixed interpreter, and one bundle of the project's code with the adapter in `interpreters/workers`.
//! For workerd, that bundle is the sidecar's, and the project's code has another.
//! Variables go to the Application, never into the bundle.

mod bundle; // Runs esbuild.
pub(super) mod intl; // The layer for bundles that use locales.
#[cfg(test)]
mod tests;
pub(super) mod workerd_package;

use std::path::{Component, Path, PathBuf};

use anyhow::{bail, ensure};
use serde_json::{Value, json};

use super::{built::Built, javascript_interpreter, output, packages, process, toolchain::Toolchain};
use crate::{
    advice::{self, code::Code, example_variables::WRANGLER_TYPES, undeclared_names::UndeclaredName},
    assets::Assets,
    detect::javascript::{JavaScript, read_package},
    manifest::{naru_toml::FILE_NAME, wrangler},
    origin::Origin,
    program::{FileLayer, ImageParts, WorkerdParts},
    tree::{Tree, read_lossy},
};

/// The directories to which the usual tools write, beside hidden ones.
const OUTPUT_DIRS: [&str; 3] = ["build", "dist", "out"];
/// The names in the build's directory.
const INTERPRETER: &str = "interpreter.wasm";
const INTL: &str = "intl";
/// Commands with which a script `build` would deploy to Cloudflare, or only bundle as Naru does.
const WRANGLER_COMMANDS: [&str; 6] = [
    "wrangler build",
    "wrangler deploy",
    "wrangler pages deploy",
    "wrangler publish",
    "wrangler versions",
    "--remote",
];

impl JavaScript {
    pub(super) fn toolchains(&self) -> Vec<Toolchain> {
        (self.entry.is_some() || self.has_build_script()).then_some(Toolchain::Node).into_iter().collect()
    }

    pub(super) fn build_variables(&self) -> Vec<(&'static str, String)> {
        self.environment.iter().map(|name| ("CLOUDFLARE_ENV", name.clone())).collect()
    }

    pub(super) async fn build(&self) -> anyhow::Result<Built> {
        self.run_own_build().await?;
        self.bundle_and_collect().await
    }

    /// The command that writes the entry or the assets, if there is one beside that of `naru.toml`.
    pub(super) fn own_build_command(&self) -> Option<String> {
        let command = self.wrangler.build.as_ref().map(|build| build.command.clone());
        command.or_else(|| self.has_build_script().then(|| "npm run build".into()))
    }

    pub(super) async fn bundle_and_collect(&self) -> anyhow::Result<Built> {
        let generated = self.read_generated()?;
        if generated.is_some() {
            eprintln!("naru: using the wrangler file that {} names", wrangler::POINTER);
        }
        let project = generated.as_ref().unwrap_or(self);
        project.bundle().await?;
        project.keep_intl().await?;
        self.built()
    }

    pub(super) fn built(&self) -> anyhow::Result<Built> {
        self.as_built()?.as_ref().unwrap_or(self).parts()
    }

    /// The project with the wrangler file that its last build has written, and the engine that its bundle needs. `None` if
    /// neither differs.
    pub(super) fn as_built(&self) -> anyhow::Result<Option<Self>> {
        let generated = self.read_generated()?;
        let project = generated.as_ref().unwrap_or(self);
        let is_open = project.workerd_reason.is_none() && project.chosen_engine().is_none();
        Ok(match project.entry.as_ref().filter(|_| is_open).zip(bundle::workerd_reason(&self.dir)) {
            Some((entry, reason)) => Some(project.clone().on_workerd(Origin::file(entry).decides(reason))),
            None => generated,
        })
    }

    pub(super) fn missing_globals(&self) -> Vec<&'static str> {
        let code = self
            .entry
            .as_ref()
            .filter(|_| self.workerd_reason.is_none())
            .and_then(|_| bundle::code(&self.dir).ok());
        advice::bundle::missing_globals(&code.unwrap_or_default())
    }

    pub(super) fn undeclared_names(&self) -> anyhow::Result<Vec<UndeclaredName>> {
        if self.entry.is_none() {
            return Ok(Vec::new());
        }
        let code = if self.workerd_reason.is_some() { bundle::workerd_code } else { bundle::code };
        // Git may ignore the output of `wrangler types`.
        let mut sources =
            Code::with_types(&Tree::new(&self.dir))? + &read_lossy(&self.dir.join(WRANGLER_TYPES));
        // An entry that no build has written is the project's own, however large.
        let entry =
            self.entry.as_ref().filter(|_| !self.has_own_command && self.own_build_command().is_none());
        sources.extend(entry.map(|entry| read_lossy(&self.dir.join(entry))));
        Ok(UndeclaredName::find(&code(&self.dir)?, &serde_json::to_string(&self.config)?, &sources))
    }

    /// All of its wrangler file that decides about the image. Variables do not.
    pub(crate) fn build_inputs(&self) -> Value {
        let (wrangler, mut config) = (&self.wrangler, json!(self.config));
        config["environment"] = Value::Null;
        let command = wrangler.build.as_ref().map(|build| (&build.command, &build.cwd));
        let assets = (format!("{:?}", wrangler.assets), &wrangler.html_handling);
        json!([config, self.entry, command, assets, wrangler.bundle_arguments, wrangler.rules])
    }

    pub(super) fn outputs(&self) -> Vec<PathBuf> {
        let has_build = self.has_own_command || self.wrangler.build.is_some() || self.has_build_script();
        // `wrangler types` writes the last one.
        let usual = OUTPUT_DIRS.iter().chain(&[WRANGLER_TYPES]).map(|name| self.dir.join(name));
        let usual: Vec<_> = if self.has_build_script() { usual.collect() } else { Vec::new() };
        self.output_dirs().filter(|_| has_build).chain(usual).collect()
    }

    async fn bundle(&self) -> anyhow::Result<()> {
        let Some(entry) = &self.entry else { return Ok(()) };
        ensure!(
            !self.entry_origin.is_in(FILE_NAME) || self.dir.join(entry).is_file(),
            "{} does not exist: correct `entry` in {FILE_NAME}",
            entry.display()
        );
        ensure!(
            self.dir.join(entry).is_file(),
            "{} does not exist: correct `main` in {}, or name the command that writes it as `build.command` there",
            entry.display(),
            self.manifest.display()
        );
        let interpreter = javascript_interpreter::prepare().await?;
        let bundler = bundle::Bundler::new(&self.dir, entry, &self.config, &self.wrangler, &interpreter)?;
        output::keep(&interpreter.module, &self.kept(INTERPRETER))?;
        if self.workerd_reason.is_some() {
            return bundler.for_workerd(None).await;
        }
        let need = bundler.for_interpreter().await?.or_else(|| {
            let class = self.wrangler.workerd.class_used_by(&bundle::code(&self.dir).ok()?)?;
            (!self.waives(class)).then(|| format!("it has Durable Objects of the class {class}"))
        });
        if self.chosen_engine().is_some() {
            let Some(reason) = need else { return Ok(()) };
            bail!(
                "the interpreter cannot run it, because {reason}: remove `engine` from {FILE_NAME}, so that it gets workerd"
            );
        }
        let global = || self.missing_globals().into_iter().find(|name| !self.waives(name));
        match need.or_else(|| Some(format!("it uses {}", global()?))) {
            Some(reason) => bundler.for_workerd(Some(&reason)).await,
            None => Ok(()),
        }
    }

    /// The path of a part of the image that does not come from the project.
    fn kept(&self, name: &str) -> PathBuf {
        output::build_dir(&self.dir).join(name)
    }

    async fn keep_intl(&self) -> anyhow::Result<()> {
        let is_interpreted = self.entry.is_some()
            && self.workerd_reason.is_none()
            && bundle::workerd_reason(&self.dir).is_none();
        if is_interpreted && intl::is_wanted(self.intl(), &bundle::code(&self.dir)?) {
            output::keep(&intl::prepare_for(self.intl()).await?, &self.kept(INTL))?;
        }
        Ok(())
    }

    fn parts(&self) -> anyhow::Result<Built> {
        let mut parts = ImageParts { assets: self.assets()?, ..ImageParts::default() };
        if self.entry.is_some() {
            output::require(bundle::file(&self.dir))?;
            bundle::check_is_current(&self.dir, &self.config, self.workerd_reason.is_some())?;
            let application = FileLayer { source: bundle::layer_dir(&self.dir), target: "/app".into() };
            parts.module = Some(output::require(self.kept(INTERPRETER))?);
            parts.is_interpreted = true;
            if self.workerd_reason.is_some() {
                let workerd = Some(self.workerd_parts());
                return Ok(Built::Parts(ImageParts { layers: vec![application], workerd, ..parts }));
            }
            let code = bundle::code(&self.dir)?;
            let locales = intl::is_wanted(self.intl(), &code).then(|| output::require(self.kept(INTL)));
            let locales = locales.transpose()?.map(|source| FileLayer { source, target: "/intl".into() });
            parts.layers = locales.into_iter().chain([application]).collect();
            parts.needs_exclusive_instances = advice::bundle::uses_async_local_storage(&code);
            parts.needs_exclusive_requests = advice::bundle::has_sql_driver(&code);
        }
        Ok(Built::Parts(parts))
    }

    fn workerd_parts(&self) -> WorkerdParts {
        let objects = &self.wrangler.workerd;
        WorkerdParts {
            dir: bundle::workerd_dir(&self.dir),
            newest_date: workerd_package::DATE,
            worker_first: self.wrangler.worker_first.clone(),
            html_handling: self.wrangler.html_handling.clone(),
            classes: objects.classes.iter().map(|class| (class.key.clone(), class.name.clone())).collect(),
            workflows: objects.workflows.iter().map(|workflow| workflow.name.clone()).collect(),
        }
    }

    /// Installs the packages, and runs the build that writes the entry or the assets, if there is one.
    async fn run_own_build(&self) -> anyhow::Result<()> {
        let command = self.wrangler.build.as_ref().filter(|_| !self.has_own_command);
        let runs_script = command.is_none() && !self.has_own_command && self.has_build_script();
        let package = read_package(&self.dir)?;
        let has_packages =
            ["dependencies", "devDependencies", "workspaces"].iter().any(|key| package.get(key).is_some());
        if has_packages && (self.entry.is_some() || command.is_some() || runs_script) {
            packages::install_with_npm(&self.dir).await?;
        }
        let (line, dir) = match command {
            Some(build) => (build.command.clone(), self.dir.join(&build.cwd)),
            None if runs_script => (packages::build_script_command(&self.dir)?, self.dir.clone()),
            None => return Ok(()),
        };
        // A pointer that this build does not write would lead to old code.
        let _ = std::fs::remove_file(self.dir.join(wrangler::POINTER));
        process::run(&line, packages::node_shell(&line, &dir)?.envs(self.build_variables())).await
    }

    /// Whether the script `build` may write the entry, the assets or a wrangler file.
    fn has_build_script(&self) -> bool {
        let package = read_package(&self.dir).unwrap_or_default();
        let Some(script) = package["scripts"]["build"].as_str() else { return false };
        let only_checks_types = script.split(' ').next() == Some("tsc") && !script.contains(['&', ';']);
        !WRANGLER_COMMANDS.iter().any(|command| script.contains(command))
            && (self.output_dirs().next().is_some() || (self.config.has_wrangler_file && !only_checks_types))
    }

    /// The directories of the entry and of the assets, where their names show that a build writes them.
    fn output_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let paths = self.entry.iter().chain(&self.assets_dir);
        paths.filter_map(|path| output_dir_of(path)).map(|dir| self.dir.join(dir))
    }

    fn assets(&self) -> anyhow::Result<Option<Assets>> {
        ensure!(
            !self.wrangler.is_incomplete,
            "no build has written {}, and no wrangler file has `assets.directory`: build the project with Cloudflare's \
             Vite plugin, or name the directory with the static files there",
            wrangler::POINTER
        );
        let Some(assets) = &self.wrangler.assets else { return Ok(None) };
        let dir = self.dir.join(&assets.dir);
        ensure!(
            dir.is_dir(),
            "the directory {} does not exist: build it, or correct `assets.directory` in {}",
            assets.dir.display(),
            self.manifest.display()
        );
        Ok(Some(Assets { dir, ..assets.clone() }))
    }
}

/// The beginning of `path` up to a directory that builds write, such as `web/dist`.
fn output_dir_of(path: &Path) -> Option<PathBuf> {
    let is_output = |component: Component<'_>| match component {
        Component::Normal(name) => {
            name.to_str().is_some_and(|name| name.starts_with('.') || OUTPUT_DIRS.contains(&name))
        }
        _ => false,
    };
    Some(path.components().take(path.components().position(is_output)? + 1).collect())
}
