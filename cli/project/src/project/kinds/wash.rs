//! A wasmCloud project, whose `.wash/config.yaml` has the command that builds its component.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use async_trait::async_trait;
use serde::Deserialize;

use super::Detected;
use crate::project::{
    build_command::BuildCommand,
    file::ProjectFile,
    kind::{Built, Kind},
    manifest::{package_name, read_json, read_toml, text_at},
    output, packages, process,
    toolchain::Toolchain,
};

const MANIFEST: &str = ".wash/config.yaml";
/// The sections that say nothing about how the component runs.
const BUILD_SECTIONS: [&str; 3] = ["version", "new", "wit"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct WashConfig {
    build: Option<WashBuild>,
    #[serde(flatten)]
    others: BTreeMap<String, serde_yaml::Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WashBuild {
    command: Option<String>,
    env: BTreeMap<String, String>,
    component_path: Option<PathBuf>,
}

struct Wash {
    dir: PathBuf,
    manifest: PathBuf,
    command: String,
    env: BTreeMap<String, String>,
    output: PathBuf,
    ignored_sections: Vec<String>,
}

/// Leaves a project without `build.command` to the kind of its language.
pub fn detect(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let manifest = dir.join(MANIFEST);
    if !manifest.is_file() {
        return Ok(None);
    }
    let text = std::fs::read_to_string(&manifest).with_context(|| format!("cannot read {MANIFEST}"))?;
    let config: Option<WashConfig> =
        serde_yaml::from_str(&text).with_context(|| format!("{MANIFEST} is invalid"))?;
    let WashConfig { build, others } = config.unwrap_or_default();
    let Some(WashBuild { command: Some(command), env, component_path }) = build else { return Ok(None) };
    let by_default = || format!("{}.wasm", dir.file_name().unwrap_or_default().to_string_lossy()).into();
    let output =
        output::named(dir, file).unwrap_or_else(|| dir.join(component_path.unwrap_or_else(by_default)));
    let ignored_sections = others.into_keys().filter(|key| !BUILD_SECTIONS.contains(&key.as_str())).collect();
    Ok(Some(Box::new(Wash { dir: dir.to_owned(), manifest, command, env, output, ignored_sections })))
}

#[async_trait(?Send)]
impl Kind for Wash {
    fn manifest(&self) -> &Path {
        &self.manifest
    }

    fn declared_name(&self) -> anyhow::Result<Option<String>> {
        let cargo_manifest = read_toml(&self.dir.join("Cargo.toml")).ok();
        let npm_name = || package_name(&read_json(&self.dir.join("package.json")).ok()?);
        Ok(cargo_manifest.and_then(|manifest| text_at(&manifest, &["package", "name"])).or_else(npm_name))
    }

    fn commands(&self) -> anyhow::Result<Vec<BuildCommand>> {
        Ok(vec![BuildCommand {
            line: self.command.clone(),
            dir: self.dir.clone(),
            output: Some(self.output.clone()),
            output_key: "build.component_path",
        }])
    }

    fn has_build_command(&self) -> bool {
        true
    }

    async fn build(&self) -> anyhow::Result<Built> {
        // `wash new` installs the packages, so a clone of the project lacks them.
        if Toolchain::of_command(&self.command) == Some(Toolchain::Node)
            && self.dir.join("package.json").is_file()
        {
            packages::install_with_npm(&self.dir).await?;
        }
        let mut shell = process::shell(&self.command);
        shell.current_dir(&self.dir).env("WASH_COMPONENT_PATH", &self.output).envs(&self.env);
        process::run(&self.command, &mut shell).await?;
        self.built().await.map_err(|error| output::unwritten(error, &self.command, &self.dir))
    }

    async fn built(&self) -> anyhow::Result<Built> {
        output::require(self.output.clone()).map(Built::File)
    }

    fn is_replaced_by_command(&self) -> bool {
        true
    }

    fn outputs(&self) -> Vec<PathBuf> {
        // wasmCloud's templates write their bundles and bindings there.
        ["dist", "generated"].iter().map(|name| self.dir.join(name)).collect()
    }

    fn warnings(&self) -> Vec<String> {
        let sections = self.ignored_sections.join(", ");
        let warning = format!(
            "these sections of {MANIFEST} have no effect in Naru: {sections}; put the settings that you need into naru.toml"
        );
        if sections.is_empty() { Vec::new() } else { vec![warning] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(config: &str) -> (tempfile::TempDir, Option<Box<dyn Kind>>) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(".wash")).unwrap();
        std::fs::write(dir.path().join(MANIFEST), config).unwrap();
        let kind = detect(dir.path(), None).unwrap();
        (dir, kind)
    }

    #[tokio::test]
    async fn the_configuration_names_the_command_and_the_component() {
        let (dir, kind) = project(
            "version: 2.0.2\ndev: {address: '0.0.0.0:8000'}\n\
             build: {command: 'echo $TEXT > \"$WASH_COMPONENT_PATH\"', env: {TEXT: built}, component_path: shop.wasm}",
        );
        let (kind, component) = (kind.unwrap(), dir.path().join("shop.wasm"));
        assert!(kind.built().await.is_err());
        assert_eq!(kind.build().await.unwrap(), Built::File(component.clone()));
        assert_eq!(std::fs::read_to_string(component).unwrap(), "built\n");
        assert!(kind.warnings()[0].contains("have no effect in Naru: dev;"));
    }

    #[test]
    fn a_configuration_without_a_command_decides_nothing() {
        for config in ["", "new: {command: npm install}", "build: {component_path: a.wasm}"] {
            assert!(project(config).1.is_none(), "{config}");
        }
    }
}
