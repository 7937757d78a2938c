//! A Python project whose `pyproject.toml` has the command that builds its component.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::bail;
use async_trait::async_trait;

use super::Detected;
use crate::project::{
    file::ProjectFile,
    kind::{Built, Kind},
    manifest::{read_toml, text_at},
    output, packages, process, python_variables,
    toolchain::Toolchain,
};

const MANIFEST: &str = "pyproject.toml";
const COMMAND_KEY: [&str; 3] = ["tool", "naru", "build"];

struct Pyproject {
    dir: PathBuf,
    manifest: PathBuf,
    output: PathBuf,
}

pub fn detect(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let manifest = dir.join(MANIFEST);
    if !manifest.is_file() || text_at(&read_toml(&manifest)?, &COMMAND_KEY).is_none() {
        return Ok(None);
    }
    detect_any(dir, file)
}

/// Also finds one without a command, which `naru.toml` may have.
pub fn detect_any(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let manifest = dir.join(MANIFEST);
    if !manifest.is_file() {
        return Ok(None);
    }
    let output = output::named(dir, file).unwrap_or_else(|| dir.join(output::DEFAULT_NAME));
    Ok(Some(Box::new(Pyproject { dir: dir.to_owned(), manifest, output })))
}

#[async_trait(?Send)]
impl Kind for Pyproject {
    fn manifest(&self) -> &Path {
        &self.manifest
    }

    fn declared_name(&self) -> anyhow::Result<Option<String>> {
        Ok(text_at(&read_toml(&self.manifest)?, &["project", "name"]))
    }

    fn toolchains(&self) -> anyhow::Result<Vec<Toolchain>> {
        Ok(vec![Toolchain::Python])
    }

    fn has_build_command(&self) -> bool {
        true
    }

    async fn build(&self) -> anyhow::Result<Built> {
        let Some(line) = text_at(&read_toml(&self.manifest)?, &COMMAND_KEY) else {
            bail!(
                "{MANIFEST} has no `build` in [tool.naru]: add the command that writes {}",
                self.output.display()
            );
        };
        process::run(&line, &mut packages::python_shell(&line, &self.dir).await?).await?;
        self.built().await.map_err(|error| output::unwritten(error, &line, &self.dir))
    }

    async fn built(&self) -> anyhow::Result<Built> {
        output::require(self.output.clone()).map(Built::File)
    }

    fn build_time_variables(&self) -> Option<BTreeMap<String, String>> {
        let command = text_at(&read_toml(&self.manifest).ok()?, &COMMAND_KEY)?;
        Some(python_variables::read_at_import(&self.dir, &command))
    }

    fn is_replaced_by_command(&self) -> bool {
        true
    }
}
