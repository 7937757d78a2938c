//! The project in whose directory an image or a `.wasm` file is deployed.
//!
//! A pipeline builds once, and deploys the result from its checkout. So the project's settings must not depend on a build here.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use naru_application::Exposure;
use serde_json::json;

use super::{
    Inputs, Target,
    inputs::{Settings, settings},
    merge::Merged,
};
use crate::{
    program::service_name,
    project::{
        DefaultUrl, Project,
        file::{FILE_NAME, ProjectFile},
    },
};

/// The name and the settings of a project, without its program.
pub(super) struct NearbyProject {
    pub dir: PathBuf,
    pub name: String,
    pub settings: Settings,
    pub default_url: DefaultUrl,
    has_assets: bool,
    /// The environment of the deployment, if the project does not declare it.
    unknown_environment: Option<String>,
}

impl NearbyProject {
    /// The project in `dir`, if there is one with settings. Naru need not be able to build it.
    pub fn find(dir: &Path, environment: Option<&str>) -> anyhow::Result<Option<Self>> {
        let Ok(dir) = dir.canonicalize() else { return Ok(None) };
        let new = |name: String, file: &ProjectFile| Self {
            dir: dir.clone(),
            name,
            settings: settings(file),
            default_url: DefaultUrl::Allowed,
            has_assets: file.assets.is_some(),
            unknown_environment: None,
        };
        if let Ok(Some(project)) = Project::detect_for(&dir, environment) {
            let default_url = project.declared_bindings().default_url;
            return Ok(project.file().map(|file| Self { default_url, ..new(project.name(), file) }));
        }
        let Some(file) = ProjectFile::read(&dir, environment)? else { return Ok(None) };
        let detected_name = || Some(Project::detect(&dir).ok()??.name());
        let dir_name = || service_name(&dir.file_name().unwrap_or_default().to_string_lossy());
        let name = file.name.clone().or_else(detected_name).unwrap_or_else(dir_name);
        let unknown_environment =
            environment.filter(|name| !file.environments.contains_key(*name)).map(String::from);
        Ok(Some(Self { unknown_environment, ..new(name, &file) }))
    }

    /// Fails if its settings cannot all apply to an image, or to a file if `is_file`.
    pub fn check_applies(&self, is_file: bool) -> anyhow::Result<()> {
        let name = &self.name;
        if let Some(environment) = &self.unknown_environment {
            bail!(
                "the project {name} has no environment {environment}: add [environments.{environment}] to {FILE_NAME}"
            );
        }
        ensure!(
            !(is_file && self.has_assets),
            "the project {name} has `assets`, which a .wasm file lacks: give its directory, with --no-build if it is built"
        );
        Ok(())
    }

    pub fn is_public(&self) -> bool {
        match self.settings.get("expose") {
            Some(expose) => *expose == json!(Exposure::Public),
            None => self.default_url != DefaultUrl::Forbidden || self.settings.contains_key("hosts"),
        }
    }
}

/// Refuses a new public application that may be a private project's program under another name.
pub(super) fn check_exposure(merged: &Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let Some(project) = &inputs.private_project else { return Ok(()) };
    let name = &target.name.name;
    ensure!(
        target.current().is_some()
            || merged.given.contains_key("expose")
            || merged.spec.expose.unwrap_or_default() != Exposure::Public,
        "{name} would be public, but the project here, {project}, is not: give --name {project} to deploy it with the \
         settings of {FILE_NAME}, or --expose if it is another application"
    );
    Ok(())
}
