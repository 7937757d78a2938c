//! The content of an image as one directory, for containers that mount it read-only.
//!
//! The directory is made once, of hard links to the store's files. Unlike an overlay it is no mount, so a crash leaves
//! nothing to unmount, and it is removed with the image. Devices and FIFOs are left out.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs, io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use naru_files::IMPLICIT_DIR;

use crate::{
    Image, ImageKind, ImageStore, Lease, PullError,
    entries::invalid,
    manifest::{Descriptor, WASM_LAYERS},
    package::Package,
    settings::Limits,
    unpack::{OVERLAY_OPAQUE, check_space},
};

/// The annotation with the file name of an artifact's layer.
const TITLE: &str = "org.opencontainers.image.title";
/// The file name of a module whose layer has no title.
const MODULE: &str = "module.wasm";
/// The deepest nesting of directories.
const MAX_DEPTH: usize = 256;

impl ImageStore {
    /// The directory with an image's content, which exists while the lease is held. Nothing may write to it. Blocks.
    ///
    /// Owners and modes are kept only for Linux images, and only where their layers can be unpacked. A layer that is
    /// no archive, such as a module, becomes one file.
    pub fn volume(&self, image: &Image) -> Result<(PathBuf, Lease), PullError> {
        let (dir, lease) = (self.dirs().volume(&image.digest), self.lease(image));
        self.make_dir_once(&dir, |dir| self.fill_volume(image, dir))?;
        Ok((dir, lease))
    }

    fn fill_volume(&self, image: &Image, dir: &Path) -> io::Result<()> {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
        if let ImageKind::Linux(linux) = &image.kind
            && self.cannot_unpack_reason().is_none()
        {
            let _lease = self.unpack(image).map_err(io::Error::other)?;
            let layers: Vec<_> = linux.layers.iter().rev().cloned().collect();
            return LayerMerge { limits: &self.limits_for(&image.digest), entries: 0 }.link(&layers, dir, 0);
        }
        let files = self.files(image).map_err(io::Error::other)?;
        files.write(files.root()?.entries(), dir, false)?;
        let package = Package::of(self, &image.digest).map_err(io::Error::other)?;
        let archives = package.manifest.archives();
        for layer in &package.manifest.layers {
            if !archives.iter().any(|archive| archive.digest == layer.digest) {
                self.link_artifact_layer(image, layer, dir)?;
            }
        }
        Ok(())
    }

    /// Names the file by the layer's title, or by its digest if it has none or that is taken.
    fn link_artifact_layer(&self, image: &Image, layer: &Descriptor, dir: &Path) -> io::Result<()> {
        let blob = self.dirs().blob(&layer.digest);
        let title = layer.annotations.as_ref().and_then(|annotations| annotations.get(TITLE));
        let is_module =
            layer.digest == image.content_digest && WASM_LAYERS.contains(&layer.media_type.as_str());
        let title = title.map(String::as_str).or(is_module.then_some(MODULE));
        let names = [title.and_then(|title| Path::new(title).file_name()), blob.file_name()];
        let mut files = names.into_iter().flatten().map(|name| dir.join(name));
        let free = files.find(|file| file.symlink_metadata().is_err());
        free.map_or(Ok(()), |file| fs::hard_link(&blob, file))
    }
}

/// Merges unpacked layers as overlayfs would.
struct LayerMerge<'a> {
    limits: &'a Limits,
    /// The number of entries read so far.
    entries: usize,
}

/// The directories that the layers have under one name, the topmost first.
#[derive(Default)]
struct DirStack {
    dirs: Vec<PathBuf>,
    /// Whether lower layers are hidden: by a file, a whiteout or an opaque directory.
    is_complete: bool,
}

impl LayerMerge<'_> {
    /// Fills `target` from the directories `layers`, the topmost first. Follows no link.
    fn link(&mut self, layers: &[PathBuf], target: &Path, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(invalid(format!("its directories are nested more than {MAX_DEPTH} deep")));
        }
        check_space(target, self.limits)?;
        let mut stacks = BTreeMap::<OsString, DirStack>::new();
        for layer in layers {
            for entry in fs::read_dir(layer)? {
                self.entries += 1;
                if self.entries > self.limits.entries {
                    return Err(invalid(format!("its layers have more than {} files", self.limits.entries)));
                }
                let entry = entry?;
                let (kind, stack) = (entry.file_type()?, stacks.entry(entry.file_name()).or_default());
                if stack.is_complete {
                    continue;
                }
                stack.is_complete = !kind.is_dir() || has_attribute(&entry.path(), OVERLAY_OPAQUE);
                if kind.is_dir() {
                    stack.dirs.push(entry.path());
                } else if stack.dirs.is_empty() && (kind.is_file() || kind.is_symlink()) {
                    fs::hard_link(entry.path(), target.join(entry.file_name()))?;
                }
            }
        }
        for (name, DirStack { dirs, .. }) in stacks {
            let listed = dirs.iter().find(|dir| !has_attribute(dir, IMPLICIT_DIR));
            let Some(original) = listed.or(dirs.first()) else { continue };
            let (metadata, dir) = (original.metadata()?, target.join(name));
            fs::create_dir(&dir)?;
            self.link(&dirs, &dir, depth + 1)?;
            std::os::unix::fs::chown(&dir, Some(metadata.uid()), Some(metadata.gid()))?;
            fs::set_permissions(&dir, metadata.permissions())?;
        }
        Ok(())
    }
}

fn has_attribute(path: &Path, name: &str) -> bool {
    rustix::fs::lgetxattr(path, name, &mut [0; 1]).is_ok()
}
