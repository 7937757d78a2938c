//! Applies `assets` of `naru.toml` to the result of any build, and knows which of a project's files are not for visitors.

use std::{
    path::{Component, Path, PathBuf},
    time::SystemTime,
};

use anyhow::{Context as _, bail, ensure};

use super::built::Built;
use crate::{
    advice::{host_config, server_code},
    assets::{Assets, Fallback},
    manifest::naru_toml::{AssetSettings, FILE_NAME, ProjectFile},
    program::ImageParts,
    tree::dirs_above_project,
};

/// The files in a project's own directory that describe it, or that its tools write.
const PROJECT_FILES: &str = "Cargo.lock Cargo.toml Containerfile Dockerfile Gemfile Gemfile.lock Makefile bun.lock bun.lockb \
                             compose.yaml compose.yml composer.json composer.lock docker-compose.yaml docker-compose.yml \
                             fastly.toml fly.toml go.mod go.sum migrations netlify.toml package-lock.json package.json \
                             pnpm-lock.yaml pyproject.toml requirements.txt spin.toml target tsconfig.json uv.lock \
                             vercel.json wrangler.json wrangler.jsonc wrangler.toml yarn.lock";

/// The directory that other hosts publish of the project in `dir`. See [`host_config::published_dir`].
pub fn declared_dir(dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    host_config::published_dir(dir, &dirs_above_project(dir))
}

/// A static site of the files in `dir`. A `404.html` takes precedence over the `fallback`.
pub(super) fn site(dir: PathBuf, fallback: Option<Fallback>) -> Built {
    let fallback = if dir.join("404.html").is_file() { Some(Fallback::NotFoundPage) } else { fallback };
    let assets = Assets { dir, fallback, ..Assets::default() };
    Built::Parts(ImageParts { assets: Some(assets), ..ImageParts::default() })
}

/// Adds the `settings` to the result of the project in `dir`. They take precedence over those of its kind.
/// `has_build` says whether the project has a command that may write assets. See [`Assets::build_start`].
pub(super) fn apply(
    built: Built,
    dir: &Path,
    settings: Option<&AssetSettings>,
    has_build: bool,
    build_start: Option<SystemTime>,
) -> anyhow::Result<Built> {
    let mut parts = match (built, settings) {
        (Built::Parts(parts), _) => parts,
        (built, None) => return Ok(built),
        (Built::File(path), Some(_))
            if path.is_file() && path.extension().is_none_or(|end| end != "toml") =>
        {
            ImageParts { module: Some(path), ..ImageParts::default() }
        }
        (Built::Workload(_), _) => {
            bail!(
                "a wasmCloud workload cannot have `assets`: remove that from {FILE_NAME}, and serve the files with a component"
            )
        }
        _ => bail!(
            "`assets` in {FILE_NAME} is only for one WebAssembly component, or a static site: remove it"
        ),
    };
    if let Some(settings) = settings {
        let (named, found) = (settings.directory.as_ref().map(|path| dir.join(path)), parts.assets.as_ref());
        let assets_dir = named.or_else(|| Some(found?.dir.clone()));
        parts.assets = Some(Assets {
            dir: assets_dir
                .with_context(|| format!("[assets] in {FILE_NAME} names no files: add `directory`"))?,
            fallback: match &settings.fallback {
                Some(name) => Fallback::named(name),
                None => found.and_then(|found| found.fallback),
            },
            is_handler_first: settings
                .handler_first
                .unwrap_or(found.is_some_and(|found| found.is_handler_first)),
            base: settings.base.clone(),
            ..Assets::default()
        });
    }
    if let Some(assets) = &mut parts.assets {
        check_link(dir, &assets.dir)?;
        if let Some(warning) = check_server_code(dir, &assets.dir, parts.module.is_some())? {
            eprintln!("naru: warning: {warning}");
        }
        let contains_project = assets.dir.canonicalize().is_ok_and(|real| dir.starts_with(real));
        assets.gitignore_root = Some(dir.to_owned());
        assets.has_build_output = has_build && !contains_project;
        assets.build_start = build_start;
        if parts.module.is_some() && contains_project {
            ensure!(
                assets.dir.join(".assetsignore").is_file(),
                "the assets contain the project, so the handler's source code would be public: move them to a directory of \
                 their own, or list the private files in .assetsignore"
            );
            eprintln!(
                "naru: warning: the assets contain the project, so all source code that .assetsignore does not list is public"
            );
        }
    }
    Ok(Built::Parts(parts))
}

/// Fails if the project in `dir` has functions that would be dropped or published. Returns a warning for code that may be in use
/// all the same: a handler can import functions, and a build can render pages with a server's entry.
pub fn check_server_code(dir: &Path, assets: &Path, has_handler: bool) -> anyhow::Result<Option<String>> {
    let name = |path: PathBuf| path.strip_prefix(dir).unwrap_or(&path).display().to_string();
    if has_handler {
        if let Some(code) = server_code::hosted_function(assets).map(name) {
            bail!(
                "{code} is server code, and would be published: move it out of the directory of the assets"
            );
        }
        let code = server_code::hosted_function(dir).map(name);
        return Ok(code.map(|code| format!("{code} runs only if the handler calls it")));
    }
    if let Some(code) = server_code::dropped(dir, assets).map(name) {
        if code.ends_with("_worker.js") {
            bail!(
                "{code} is server code, which a static site would not run: name it as `entry` in {FILE_NAME}, and its \
                 directory as `assets`"
            );
        }
        bail!(
            "{code} is server code, which a static site would not run: call it from a handler with `export default \
             {{ fetch }}`, and name that as `main` in a wrangler file; or, if the site is safe without it, deploy a \
             directory that has only the public files"
        );
    }
    let entry = server_code::entry(dir).map(name);
    Ok(entry.map(|entry| {
        format!("{entry} seems to be a server's entry, but is not run: only the assets are deployed")
    }))
}

/// Fails if a path that seems to be in the project `dir` leads out of it.
fn check_link(dir: &Path, path: &Path) -> anyhow::Result<()> {
    let seems_inside = path.starts_with(dir) && path.components().all(|name| name != Component::ParentDir);
    if seems_inside && let Ok(real) = path.canonicalize() {
        ensure!(
            real.starts_with(dir),
            "{} is a link that leaves the project: to serve {}, name that as `assets` in {FILE_NAME}",
            path.display(),
            real.display()
        );
    }
    Ok(())
}

/// The paths that are never assets of the project in `dir`. They need not exist.
pub fn private_paths(dir: &Path, file: Option<&ProjectFile>) -> Vec<PathBuf> {
    let named = file
        .into_iter()
        .flat_map(|file| file.migrations.as_deref().into_iter().chain(file.runtime_configs()));
    named.map(|path| dir.join(path)).chain(PROJECT_FILES.split(' ').map(|name| dir.join(name))).collect()
}
