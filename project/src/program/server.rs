//! Packs a server's files as layers on a base image.
//!
//! Unlike those of a WebAssembly image, the layers keep links and executable bits, and are never whole in memory. Equal
//! content gives an equal digest.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read as _, Write},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use naru_oci_fallback::PackedLayer;
use serde_json::{Map, Value, json};
use tar::{EntryType, Header};

use super::{archive::SplitArchive, layer::header, packed_image::WITHHELD_FILES_KEY};
use crate::{
    advice::scratch_paths::{is_log, is_scratch},
    base_image::BaseImage,
    file_rules::{APP_DIR, WithheldProjectFiles},
};

/// The user and group that own the files and run the server. Tenants' containers must not be root.
const USER: u64 = 1000;
/// It is not in /tmp, where nodes do not look for files that would be lost.
const HOME: &str = "/home/server";
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The entries of a layer, by their absolute paths in the image. Their parents need not be listed.
pub type LayerEntries = BTreeMap<PathBuf, LayerEntry>;

#[derive(Debug, PartialEq, Eq)]
pub enum LayerEntry {
    Directory,
    /// A file of this host, by its canonical path.
    File(PathBuf),
    /// As `File`, with its time of modification. Servers make `Last-Modified` and `ETag` of that, so with a fixed time,
    /// browsers would keep the files of the last version.
    DatedFile(PathBuf),
    /// As `File`, and executable whatever its mode is.
    Program(PathBuf),
    /// A symbolic link to this path of the image.
    Link(PathBuf),
    /// An executable file of Naru's own.
    Script(&'static str),
}

/// All that a server adds to its base image.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ServerParts {
    /// The lowest first. Those that seldom change are uploaded once.
    pub layers: Vec<LayerEntries>,
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    pub working_dir: PathBuf,
    /// The directory that precedes the base's `PATH`.
    pub programs_dir: PathBuf,
    pub env: Vec<(&'static str, &'static str)>,
    pub port: u16,
    /// Whether root owns the project's files apart from logs and caches, so that the server can write them only in a volume.
    pub is_read_only: bool,
    /// The files that the layer of the project lacks on purpose.
    pub withheld: Option<WithheldProjectFiles>,
}

impl ServerParts {
    /// Makes the project's files read-only. Adds those of the relative `scratch_paths` that the server could not create then.
    pub(crate) fn with_read_only_files(mut self, scratch_paths: &BTreeSet<PathBuf>) -> Self {
        let entry = |path: &Path| self.layers.iter().find_map(|layer| layer.get(path));
        let is_dir = |dir: &Path| dir == self.working_dir || entry(dir) == Some(&LayerEntry::Directory);
        let paths = scratch_paths.iter().map(|path| self.working_dir.join(path));
        let missing = paths.filter(|path| entry(path).is_none() && path.parent().is_some_and(is_dir));
        let empty = |path: &Path| if is_log(path) { LayerEntry::Script("") } else { LayerEntry::Directory };
        let layer = missing.map(|path| (path.clone(), empty(&path))).collect();
        // A rollback looks for private files in the last layers.
        self.layers.insert(0, layer);
        Self { is_read_only: true, ..self }
    }

    /// Packs the image without the files `private`. Blocks.
    pub(super) fn pack(&self, base: &BaseImage, private: &[PathBuf]) -> anyhow::Result<SplitArchive> {
        let private: Vec<_> = private.iter().filter_map(|path| path.canonicalize().ok()).collect();
        let (mut layers, home) = (Vec::new(), LayerEntries::from([(HOME.into(), LayerEntry::Directory)]));
        for entries in [&home].into_iter().chain(&self.layers).filter(|entries| !entries.is_empty()) {
            layers.push(PackedLayer::pack(base.temporary_file()?, |to| {
                write_layer(entries, &private, self.is_read_only, to)
            })?);
        }
        let archive = base.temporary_file()?;
        let mut settings = self.settings(base);
        if let Some(withheld) = &self.withheld {
            settings.insert(WITHHELD_FILES_KEY.to_owned(), serde_json::to_string(withheld)?.into());
        }
        base.extend(layers, settings, &archive)?;
        SplitArchive::of_file(archive)
    }

    fn settings(&self, base: &BaseImage) -> Map<String, Value> {
        let path =
            format!("{}:{}", self.programs_dir.display(), base.variable("PATH").unwrap_or(DEFAULT_PATH));
        let mut env: BTreeMap<&str, &str> =
            base.env.iter().filter_map(|entry| entry.split_once('=')).collect();
        for (name, value) in &self.env {
            env.insert(name, value);
        }
        env.extend([("PATH", path.as_str()), ("HOME", HOME)]);
        let env: Vec<_> = env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let port = format!("{}/tcp", self.port);
        let settings = [
            ("Entrypoint", json!(self.entrypoint)),
            ("Cmd", json!(self.command)),
            ("WorkingDir", json!(self.working_dir.to_string_lossy())),
            ("Env", json!(env)),
            ("User", json!(format!("{USER}:{USER}"))),
            ("ExposedPorts", json!({ port: {} })),
        ];
        settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }
}

impl LayerEntry {
    /// The file of this host that has its content.
    pub fn source(&self) -> Option<&Path> {
        match self {
            Self::File(path) | Self::DatedFile(path) | Self::Program(path) => Some(path),
            Self::Directory | Self::Link(_) | Self::Script(_) => None,
        }
    }

    fn append(
        &self,
        archive: &mut tar::Builder<impl Write>,
        path: &Path,
        is_read_only: bool,
    ) -> anyhow::Result<()> {
        let is_protected =
            is_read_only && Path::new("/").join(path).starts_with(APP_DIR) && !is_scratch(path);
        let owned = |kind, size| owned_header(kind, size, if is_protected { 0 } else { USER });
        match self {
            Self::Directory => archive.append_data(&mut owned(EntryType::Directory, 0), path, io::empty())?,
            Self::Link(target) => archive.append_link(&mut owned(EntryType::Symlink, 0), path, target)?,
            Self::Script(text) => {
                archive.append_data(&mut owned(EntryType::Regular, text.len()), path, text.as_bytes())?;
            }
            Self::File(source) | Self::DatedFile(source) | Self::Program(source) => {
                let file = File::open(source)?;
                let metadata = file.metadata()?;
                let mut header = owned(EntryType::Regular, usize::try_from(metadata.len())?);
                if metadata.permissions().mode() & 0o100 == 0 && !matches!(self, Self::Program(_)) {
                    header.set_mode(0o644);
                }
                if matches!(self, Self::DatedFile(_)) {
                    let age = metadata.modified()?.duration_since(std::time::UNIX_EPOCH);
                    header.set_mtime(age.unwrap_or_default().as_secs());
                }
                let mut content = file.take(metadata.len());
                archive.append_data(&mut header, path, &mut content)?;
                ensure!(content.limit() == 0, "it has changed meanwhile: deploy again");
            }
        }
        Ok(())
    }
}

fn write_layer(
    entries: &LayerEntries,
    private: &[PathBuf],
    is_read_only: bool,
    to: &mut dyn Write,
) -> anyhow::Result<()> {
    let mut archive = tar::Builder::new(to);
    let parents: BTreeSet<_> = entries.keys().filter_map(|path| path.parent()).collect();
    let dirs: BTreeSet<_> = parents.into_iter().flat_map(Path::ancestors).collect();
    for dir in dirs.iter().filter(|dir| dir.parent().is_some()) {
        LayerEntry::Directory.append(&mut archive, dir.strip_prefix("/")?, is_read_only)?;
    }
    for (path, entry) in entries {
        let is_private = entry.source().is_some_and(|source| private.iter().any(|file| file == source));
        if !is_private && (entry.source().is_some() || !dirs.contains(path.as_path())) {
            let appended = entry.append(&mut archive, path.strip_prefix("/")?, is_read_only);
            appended.with_context(|| format!("cannot add {}", entry.source().unwrap_or(path).display()))?;
        }
    }
    Ok(archive.finish()?)
}

/// The header of an executable entry. `size` is in bytes.
fn owned_header(kind: EntryType, size: usize, owner: u64) -> Header {
    let mut header = header(kind, size);
    header.set_mode(0o755);
    header.set_uid(owner);
    header.set_gid(owner);
    header.set_mtime(0);
    header
}
