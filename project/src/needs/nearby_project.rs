//! The project in whose directory an image, a `.wasm` file or a directory of assets is deployed.
//!
//! A pipeline builds once, and deploys the result from its checkout. So the project's settings must not depend on a build here.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use naru_application::Exposure;
use serde_json::json;

use super::settings::{Settings, settings};
use crate::{
    detect::project_dir,
    manifest::{
        check_manifests,
        declared::DefaultUrl,
        naru_toml::{FILE_NAME, ProjectFile},
        wrangler::WorkerExposure,
    },
    name::service_name,
    plan::Plan,
};

/// The name and the settings of a project, without its program.
pub(super) struct NearbyProject {
    pub dir: PathBuf,
    pub name: String,
    /// `None` if it has only a Compose file, or a wrangler file from which Naru cannot build it.
    pub settings: Option<Settings>,
    pub default_url: DefaultUrl,
    has_assets: bool,
    /// The environment of the deployment, if the project does not declare it.
    unknown_environment: Option<String>,
}

impl NearbyProject {
    /// The project in `dir`, if there is one with settings. Naru need not be able to build it.
    pub fn find(dir: &Path, environment: Option<&str>) -> anyhow::Result<Option<Self>> {
        let Ok(dir) = dir.canonicalize() else { return Ok(None) };
        let dir = project_dir(&dir);
        let worker = WorkerExposure::read(&dir, environment)?;
        let new = |name: String, file: Option<&ProjectFile>| Self {
            dir: dir.clone(),
            name,
            settings: file.map(settings),
            default_url: worker.as_ref().map(|worker| worker.default_url).unwrap_or_default(),
            has_assets: file.is_some_and(|file| file.assets.is_some()),
            unknown_environment: None,
        };
        if let Ok(Some(project)) = Plan::detect_for(&dir, environment) {
            let mut nearby = new(project.name(), project.file());
            let is_unpublished = project.recipe().declared_bindings().default_url == DefaultUrl::Unpublished;
            if is_unpublished && nearby.default_url == DefaultUrl::Allowed {
                nearby.default_url = DefaultUrl::Unpublished;
            }
            return Ok((project.file().is_some() || worker.is_some() || is_unpublished).then_some(nearby));
        }
        let file = ProjectFile::read(&dir, environment)?;
        if file.as_ref().map_or(worker.is_none(), |file| file.members.is_some()) {
            return Ok(None);
        }
        let name = match file.as_ref().and_then(|file| file.name.clone()) {
            Some(name) => name,
            None => default_name(&dir, worker.as_ref())?,
        };
        let is_declared = |name: &str| {
            file.as_ref().is_some_and(|file| file.environments.contains_key(name))
                || worker.as_ref().is_some_and(|worker| worker.has_environment)
        };
        let unknown_environment = environment.filter(|name| !is_declared(name)).map(String::from);
        Ok(Some(Self { unknown_environment, ..new(name, file.as_ref()) }))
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
        let setting = |key: &str| self.settings.as_ref()?.get(key);
        match setting("expose") {
            Some(expose) => *expose == json!(Exposure::Public),
            None => {
                !matches!(self.default_url, DefaultUrl::Forbidden | DefaultUrl::Unpublished)
                    || setting("hosts").is_some()
            }
        }
    }
}

/// The name of a project that cannot be detected for its environment, and whose `naru.toml` has none.
fn default_name(dir: &Path, worker: Option<&WorkerExposure>) -> anyhow::Result<String> {
    if let Ok(Some(project)) = Plan::detect(dir) {
        return Ok(project.name());
    }
    if let Some(name) = worker.and_then(|worker| worker.name.as_deref()) {
        return Ok(service_name(name));
    }
    check_manifests(dir).with_context(|| {
        format!(
            "cannot tell whether the settings in {} apply: correct the project's manifest, or add `name` to {FILE_NAME}",
            dir.display()
        )
    })?;
    Ok(service_name(&dir.file_name().unwrap_or_default().to_string_lossy()))
}
