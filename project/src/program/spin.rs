//! Packs a Spin application from its directory. The image has only the files that the manifest names.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use naru_oci_fallback::{SpinArchive, content_digest};
use naru_wasi_shim::Inspection;
use naru_wasm_spin::{Dependency, LockedApplication, Manifest, ManifestError, Source};
use walkdir::WalkDir;

use super::{
    compose::compose,
    data_use::{self, Trigger, imports_blobs},
    download,
    file::{MAX_BYTES, check, read},
    loaded::{Content, Program},
    missing::Missing,
    spin_exclusions::SpinExclusions,
    spin_public,
};
use crate::{
    file_rules::{Secret, Sensitive},
    name::service_name,
    registry::RemoteComponent,
    tree::read_text,
};

/// The most directory entries that are searched for the files of an application.
const MAX_ENTRIES: usize = 500_000;

pub fn load(manifest: &Path) -> anyhow::Result<Program> {
    let text = read_text(manifest)?;
    let dir = manifest.parent().filter(|dir| !dir.is_empty()).unwrap_or(".".as_ref());
    pack(dir, &text).with_context(|| format!("cannot load the Spin application in {}", dir.display()))
}

fn pack(dir: &Path, text: &str) -> anyhow::Result<Program> {
    let manifest = Manifest::parse_local(text)?;
    let candidates = candidates(dir, &manifest)?;
    // Each path stands for its file's digest at first, so that only the files which a pattern selects are read.
    let paths = candidates.iter().map(|path| (path.as_str(), path.as_str())).collect();
    let named = named_paths(dir, &manifest)?;
    let mut blobs = Blobs { exclusions: SpinExclusions::of_manifest(text)?, ..Blobs::new() };
    let locked = manifest.lock(&paths, |source, dependencies| {
        blobs.add_component(dir, source, dependencies).map_err(|error| ManifestError(format!("{error:#}")))
    });
    let mut locked = locked?;
    let public = spin_public::unnamed_files(text, &locked)?;
    for file in locked.file_digests_mut() {
        let path = dir.join(&*file);
        let real = path.canonicalize().with_context(|| format!("cannot read {}", path.display()))?;
        // A link in somebody else's project could lead to the user's keys, and the manifest would not show it.
        ensure!(
            named.iter().any(|root| real.starts_with(root)),
            "a symbolic link leads from {file} to {}, which its `files` do not name: remove the link, list it in \
             `exclude_files`, or make its target a `source` of `files`",
            real.display()
        );
        if let Some(secret @ (Secret::Kubeconfig | Secret::Snapshot)) = Secret::by_content(&real) {
            bail!(
                "its `files` include {file}, which is {}: move it out of the project, or list it in `exclude_files`",
                secret.description()
            );
        }
        if public.contains(file.as_str()) {
            let by_name = Path::new(file).ancestors().find_map(|part| Some((part, Secret::by_name(part)?)));
            if let Some((part, secret)) =
                by_name.or_else(|| Some((Path::new(file), Secret::by_content(&real)?)))
            {
                let pattern =
                    if part == Path::new(file) { file.clone() } else { format!("{}/**/*", part.display()) };
                bail!(
                    "{file} among the public files is {}: list {pattern:?} in the component's `exclude_files` to leave it \
                     out, or name the file itself in its `files` to publish it",
                    secret.description()
                );
            }
            let content = File::open(&real).with_context(|| format!("cannot read {}", path.display()))?;
            if let Some(sensitive) = Sensitive::find(&path, content) {
                bail!(
                    "{file} among the public files has {}, so it may be private: list it in the component's \
                     `exclude_files` to leave it out, or name the file itself in its `files` to publish it",
                    sensitive.description()
                );
            }
        }
        *file = blobs.add_file(&real)?;
    }
    blobs.into_program(&locked)
}

/// The files that the manifest's patterns may select, by their paths from `dir`.
fn candidates(dir: &Path, manifest: &Manifest) -> anyhow::Result<BTreeSet<String>> {
    let (mut paths, mut entries) = (BTreeSet::new(), 0);
    for (root, depth) in manifest.file_roots() {
        ensure!(
            dir.join(&root).exists(),
            "its `files` name {root}, which does not exist: build it, or remove it there"
        );
        for entry in WalkDir::new(dir.join(&root)).max_depth(depth).follow_links(true) {
            entries += 1;
            ensure!(
                entries <= MAX_ENTRIES,
                "its `files` cover more than {MAX_ENTRIES} paths: name fewer directories"
            );
            let entry = match entry {
                // Editors leave links that lead nowhere as lock files.
                Err(error)
                    if error.io_error().is_some_and(|error| error.kind() == std::io::ErrorKind::NotFound) =>
                {
                    continue;
                }
                entry => entry?,
            };
            if entry.file_type().is_file() {
                let path = entry.path().strip_prefix(dir)?;
                let path =
                    path.to_str().with_context(|| format!("rename {}: it is not UTF-8", path.display()))?;
                paths.insert(path.to_owned());
            }
        }
    }
    Ok(paths)
}

/// The absolute paths that the manifest's `files` name, as they read: no link below `dir` or beside it is followed.
fn named_paths(dir: &Path, manifest: &Manifest) -> anyhow::Result<Vec<PathBuf>> {
    let dir = dir.canonicalize()?;
    let resolve = |root: &str| {
        let mut path = dir.clone();
        for name in root.split('/') {
            if name == ".." {
                path.pop();
            } else {
                path.push(name);
            }
        }
        path
    };
    Ok(manifest.file_roots().iter().map(|(root, _)| resolve(root)).collect())
}

/// The content of an application, by digest.
pub struct Blobs {
    components: BTreeMap<String, Vec<u8>>,
    files: BTreeMap<String, Vec<u8>>,
    /// In bytes.
    remaining: u64,
    inspections: BTreeMap<String, Inspection>,
    exclusions: SpinExclusions,
}

impl Blobs {
    pub fn new() -> Self {
        Self {
            components: BTreeMap::new(),
            files: BTreeMap::new(),
            remaining: MAX_BYTES,
            inspections: BTreeMap::new(),
            exclusions: SpinExclusions::default(),
        }
    }

    /// Packs the image of `locked`, whose digests are those of this content.
    pub fn into_program(self, locked: &LockedApplication) -> anyhow::Result<Program> {
        let json = self.exclusions.add_to(locked.to_json())?;
        let archive = SpinArchive::pack(&json, &self.components, &self.files)?;
        Ok(Program {
            name: service_name(locked.name()),
            content: Content::Local {
                digest: archive.digest,
                bytes: archive.bytes.into(),
                is_archive: true,
                is_spin: !locked.is_workload(),
            },
            uses_sqlite: data_use::uses_sqlite(locked, &self.inspections),
            needs_nats: data_use::needs_nats(locked, &self.inspections),
            secret_scopes: data_use::secret_scopes(locked),
            published_ports: Vec::new(),
            uses_blobs: self.inspections.values().any(imports_blobs),
            trigger: Some(Trigger::of_application(locked)),
            crons: locked.cron_triggers()?,
            access_keys: BTreeMap::new(),
            script_origin: None,
            missing: Missing::of_application(locked, &self.inspections),
        })
    }

    fn read_source(&self, dir: &Path, source: Source<'_>) -> anyhow::Result<(PathBuf, Vec<u8>)> {
        let path = match source {
            Source::Path(path) => dir.join(path),
            Source::Url { url, digest } => {
                download::cached(url, digest, self.remaining, &download::cache_dir()?)?
            }
            Source::Package(package) => {
                ensure!(
                    !package.name.is_empty() && !package.version.is_empty(),
                    "a source must be a path, a `url` with a `digest`, or a `package` with a `version`"
                );
                let temporary = tempfile::tempdir().context("cannot create a temporary directory")?;
                let file = temporary.path().join("component.wasm");
                RemoteComponent::Package(package).fetch(&file)?;
                return Ok((package.name.into(), read(&file, self.remaining)?));
            }
        };
        if !path.exists() {
            let renamed = path.to_string_lossy().replace("/wasm32-wasi/", "/wasm32-wasip1/");
            let remedy = if Path::new(&renamed).exists() {
                "Rust has renamed its target, so replace wasm32-wasi with wasm32-wasip1 in the manifest"
            } else {
                "build it first, as `spin build` and `naru dev` do; if `build.command` writes another file, correct the manifest"
            };
            bail!("{} does not exist: {remedy}", path.display());
        }
        let wasm = read(&path, self.remaining)?;
        Ok((path, wasm))
    }

    fn add_component(
        &mut self,
        dir: &Path,
        source: Source<'_>,
        dependencies: &[Dependency<'_>],
    ) -> anyhow::Result<String> {
        let (path, mut wasm) = self.read_source(dir, source)?;
        if !dependencies.is_empty() {
            let mut files = Vec::new();
            for dependency in dependencies {
                files.push((dependency, self.read_source(dir, dependency.source)?.1));
            }
            wasm = compose(wasm, files)?;
        }
        self.add_wasm(&path, wasm)
    }

    /// Checks and adds a composed component, which errors call `path`. Returns its digest.
    pub fn add_wasm(&mut self, path: &Path, wasm: Vec<u8>) -> anyhow::Result<String> {
        ensure!(wasm.len() as u64 <= self.remaining, "with its dependencies, the application is too large");
        let digest = content_digest(&wasm);
        if !self.components.contains_key(&digest) {
            self.inspections.insert(digest.clone(), check(path, &wasm)?);
            self.remaining -= wasm.len() as u64;
            self.components.insert(digest.clone(), wasm);
        }
        Ok(digest)
    }

    fn add_file(&mut self, path: &Path) -> anyhow::Result<String> {
        let content = read(path, self.remaining)?;
        let (digest, size) = (content_digest(&content), content.len() as u64);
        if self.files.insert(digest.clone(), content).is_none() {
            self.remaining -= size;
        }
        Ok(digest)
    }
}
