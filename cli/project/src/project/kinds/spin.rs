//! A Spin application, whose manifest has the commands that build its components.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use anyhow::ensure;
use async_trait::async_trait;

use super::Detected;
use crate::project::{
    build_command::BuildCommand,
    file::ProjectFile,
    kind::{Built, DeclaredBindings, Kind},
    manifest::{read_toml, text_at},
    output, packages, process, python_variables,
    spin::{BuildStep, build_steps, databases, watch_patterns},
    spin_keys,
    toolchain::{COMPONENTIZE_PY, Toolchain},
};

struct Spin {
    dir: PathBuf,
    manifest: PathBuf,
    output: PathBuf,
}

pub fn detect(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let manifest = dir.join("spin.toml");
    Ok(manifest.is_file().then(|| with_manifest(dir, manifest, file)))
}

/// The application of a manifest in `dir`, which may have any name.
pub fn with_manifest(dir: &Path, manifest: PathBuf, file: Option<&ProjectFile>) -> Box<dyn Kind> {
    let output = output::named(dir, file).unwrap_or_else(|| manifest.clone());
    Box::new(Spin { dir: dir.to_owned(), manifest, output })
}

#[async_trait(?Send)]
impl Kind for Spin {
    fn manifest(&self) -> &Path {
        &self.manifest
    }

    fn declared_name(&self) -> anyhow::Result<Option<String>> {
        let manifest = read_toml(&self.manifest)?;
        Ok(text_at(&manifest, &["application", "name"]).or_else(|| text_at(&manifest, &["name"])))
    }

    fn commands(&self) -> anyhow::Result<Vec<BuildCommand>> {
        let command = |step: BuildStep| BuildCommand {
            line: step.command,
            dir: self.dir.join(step.workdir),
            output: step.source.map(PathBuf::from),
            output_key: "source",
        };
        Ok(build_steps(&read_toml(&self.manifest)?).into_iter().map(command).collect())
    }

    async fn build(&self) -> anyhow::Result<Built> {
        let commands = self.commands()?;
        for BuildCommand { line, dir, .. } in &commands {
            ensure!(dir.is_dir(), "the workdir {} does not exist: correct it in the manifest", dir.display());
            let has_own_install = Toolchain::of_command(line) == Some(Toolchain::Node)
                && commands.iter().any(|other| other.dir == *dir && packages::is_npm_install(&other.line));
            let mut shell =
                if has_own_install { process::shell(line) } else { packages::shell(line, dir).await? };
            process::run(line, shell.current_dir(dir)).await?;
        }
        self.built().await
    }

    async fn built(&self) -> anyhow::Result<Built> {
        output::require(self.output.clone()).map(Built::File)
    }

    /// `None` unless a module reads its environment during the build, since most use Spin's variables instead.
    fn build_time_variables(&self) -> Option<BTreeMap<String, String>> {
        let commands =
            self.commands().ok()?.into_iter().filter(|command| command.line.contains(COMPONENTIZE_PY));
        let places: BTreeMap<_, _> = commands
            .flat_map(|command| python_variables::read_at_import(&command.dir, &command.line))
            .collect();
        (!places.is_empty()).then_some(places)
    }

    fn declared_bindings(&self) -> DeclaredBindings {
        let file = self.manifest.file_name().unwrap_or_default().to_string_lossy();
        let keys = spin_keys::unsupported(&read_toml(&self.manifest).unwrap_or_default());
        let unsupported_keys = keys.into_iter().map(|key| (key, file.to_string())).collect();
        DeclaredBindings { unsupported_keys, ..DeclaredBindings::default() }
    }

    fn is_replaced_by_command(&self) -> bool {
        true
    }

    fn databases(&self) -> BTreeSet<String> {
        databases(if self.output.is_file() { &self.output } else { &self.manifest })
    }

    fn is_spin(&self) -> bool {
        true
    }

    fn watch_patterns(&self) -> Option<Vec<String>> {
        watch_patterns(&read_toml(&self.manifest).ok()?)
    }
}
