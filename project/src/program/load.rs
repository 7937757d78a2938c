//! Makes a program of a path, an archive, the parts of a server, or the name of an image.

use std::{
    collections::BTreeMap,
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use naru_application::secret_scopes::SecretScopes;
use naru_model::image_name::ImageName;
use naru_oci_fallback::content_digest;

use super::{
    archive::SplitArchive,
    data_use::{Trigger, imports_blobs, imports_messaging, imports_sqlite},
    file::{check, read_file},
    libraries,
    loaded::{Content, Program},
    missing::Missing,
    server::ServerParts,
    spin,
    workload::exports_message_handler,
};
use crate::{base_image::BaseImage, name::service_name};

impl Program {
    /// Loads a `.wasm` file, or a Spin application whose components are built, given by its directory or manifest. Any
    /// other text is the name of an image. Blocks.
    pub(crate) fn load(text: &str) -> anyhow::Result<Self> {
        let path = Path::new(text);
        let manifest = path.join("spin.toml");
        if !text.is_empty() && manifest.is_file() {
            return spin::load(&manifest);
        }
        // A directory is never an image's name: `web` would otherwise run a stranger's image.
        if path.is_dir() {
            bail!(
                "the directory {text} has no project: add a Dockerfile or an index.html, name a site's directory as `assets` in \
                 naru.toml, create a project with `naru new NAME`, or give a .wasm file, or an image's name with its tag"
            );
        }
        if text.ends_with(".toml") {
            return spin::load(path);
        }
        // Such a name is hardly an image, so a typing error gives an error about the file.
        if path.is_file() || text.ends_with(".wasm") || text.starts_with(['.', '/']) {
            return Self::of_file(path);
        }
        Self::of_image(text).with_context(|| format!("\"{text}\" is neither a file nor the name of an image"))
    }

    /// The image of this name, which is not read.
    pub(crate) fn of_image(text: &str) -> anyhow::Result<Self> {
        let image = ImageName::parse(text).map_err(|reason| anyhow!("{reason}"))?;
        let (name, content) = (service_name(image.base_name()), Content::Image(text.to_owned()));
        Ok(Self::uninspected(name, content))
    }

    /// The Linux image in an OCI or Docker archive, which stays open. `name` must be valid for a Service. Blocks.
    pub(crate) fn of_archive(path: &Path, name: &str) -> anyhow::Result<Self> {
        let archive = File::open(path).map_err(anyhow::Error::from).and_then(SplitArchive::of_file);
        let archive = archive.with_context(|| format!("cannot use the image of {name}"))?;
        let (name, content) = (name.to_owned(), Content::Linux(Arc::new(archive)));
        Ok(Self::uninspected(name, content))
    }

    /// Packs a server without the files `private`. `name` must be valid for a Service. Blocks.
    pub(crate) fn of_server(
        base: &BaseImage,
        parts: &ServerParts,
        name: &str,
        private: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let archive =
            parts.pack(base, private).with_context(|| format!("cannot pack the image of {name}"))?;
        let missing = libraries::find_missing(&parts.layers, base)?;
        Ok(Self { missing, ..Self::uninspected(name.to_owned(), Content::Linux(Arc::new(archive))) })
    }

    pub(super) fn uninspected(name: String, content: Content) -> Self {
        Self {
            name,
            content,
            uses_sqlite: false,
            uses_blobs: false,
            trigger: None,
            crons: Vec::new(),
            missing: Vec::new(),
            needs_nats: false,
            access_keys: BTreeMap::new(),
            script_origin: None,
            secret_scopes: SecretScopes::default(),
            published_ports: Vec::new(),
        }
    }

    pub(super) fn of_file(path: &Path) -> anyhow::Result<Self> {
        let file = path.display();
        if path.is_file() && naru_oci_fallback::is_archive(path).unwrap_or(false) {
            bail!(
                "{file} holds images: import them with `naru image import {file}`, and run one by its name"
            );
        }
        let bytes = read_file(path)?;
        let inspection = check(path, &bytes)?;
        ensure!(
            !exports_message_handler(&bytes),
            "by itself, {file} would get no messages: give a directory whose .wash/config.yaml names it as build.component_path"
        );
        Ok(Self {
            name: service_name(&path.file_stem().unwrap_or_default().to_string_lossy()),
            content: Content::Local {
                digest: content_digest(&bytes),
                bytes: bytes.into(),
                is_archive: false,
                is_spin: false,
            },
            uses_sqlite: imports_sqlite(&inspection),
            uses_blobs: imports_blobs(&inspection),
            trigger: Some(Trigger::of_file(&inspection)),
            crons: Vec::new(),
            missing: vec![Missing::of_file(file.to_string(), &inspection)],
            needs_nats: imports_messaging(&inspection),
            access_keys: BTreeMap::new(),
            script_origin: None,
            secret_scopes: SecretScopes::default(),
            published_ports: Vec::new(),
        })
    }
}
