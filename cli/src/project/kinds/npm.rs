//! An npm package whose script `build` writes a component.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use async_trait::async_trait;

use super::Detected;
use crate::project::{
    file::ProjectFile,
    kind::{Built, Kind},
    manifest::{package_name, read_json},
    output, packages,
    toolchain::Toolchain,
};

const MANIFEST: &str = "package.json";
/// The packages that make components of JavaScript.
const COMPONENT_BUILDERS: [&str; 3] =
    ["@bytecodealliance/jco", "@bytecodealliance/componentize-js", "@spinframework/build-tools"];

struct Npm {
    dir: PathBuf,
    manifest: PathBuf,
    output: PathBuf,
}

/// Whether `dir` has a `package.json` whose script `build` is known to write a component.
pub fn builds_wasm(dir: &Path) -> bool {
    let Ok(package) = read_json(&dir.join(MANIFEST)) else { return false };
    let mut scripts =
        package["scripts"].as_object().into_iter().flatten().filter_map(|(_, script)| script.as_str());
    let has =
        |name: &&str| ["dependencies", "devDependencies"].iter().any(|list| !package[list][name].is_null());
    package["scripts"]["build"].is_string()
        && (scripts.any(|script| script.contains(output::DEFAULT_NAME)) || COMPONENT_BUILDERS.iter().any(has))
}

pub fn detect_wasm(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    if builds_wasm(dir) { detect(dir, file) } else { Ok(None) }
}

pub fn detect(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let manifest = dir.join(MANIFEST);
    if !manifest.is_file() {
        return Ok(None);
    }
    let output = output::named(dir, file).unwrap_or_else(|| dir.join(output::DEFAULT_NAME));
    Ok(Some(Box::new(Npm { dir: dir.to_owned(), manifest, output })))
}

#[async_trait(?Send)]
impl Kind for Npm {
    fn manifest(&self) -> &Path {
        &self.manifest
    }

    fn declared_name(&self) -> anyhow::Result<Option<String>> {
        Ok(package_name(&read_json(&self.manifest)?))
    }

    fn toolchains(&self) -> anyhow::Result<Vec<Toolchain>> {
        Ok(vec![Toolchain::Node])
    }

    async fn build(&self) -> anyhow::Result<Built> {
        ensure!(
            read_json(&self.manifest)?["scripts"]["build"].is_string(),
            "{MANIFEST} has no script \"build\": add one that writes {}",
            self.output.display()
        );
        packages::build_with_npm(&self.dir).await?;
        self.built().await.map_err(|error| output::unwritten(error, "npm run build", &self.dir))
    }

    async fn built(&self) -> anyhow::Result<Built> {
        output::require(self.output.clone()).map(Built::File)
    }

    fn is_replaced_by_command(&self) -> bool {
        true
    }
}
