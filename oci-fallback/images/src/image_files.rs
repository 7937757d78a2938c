//! The files of Wasm images. Unlike the layers of Linux images, they need neither root nor overlayfs.
//!
//! An image's archives are extracted once, into files that are named by their digests. Directories for guests are made from
//! those. Owners, modes and times are dropped, and so are devices and FIFOs.
//!
//! Images with a common layer share their equal files by hard links, so a new version takes space only for its changes.

use std::{
    fs::{self, File},
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

use rustix::io::Errno;
use sha2::{Digest as _, Sha256};

use crate::{
    FileEntry, FileTree, Image, ImageStore, Lease, PullError, entries::invalid, images::copy,
    manifest::Descriptor, package::Package, record::is_digest, settings::Limits, unpack::check_space,
};

/// The file with the image's [`FileTree`].
const TREE: &str = "tree.json";
/// The most bytes of an image's extracted files, and of a container's copy of them.
const MAX_BYTES: u64 = 2 << 30;
/// The space that each file takes at least, in bytes.
const BLOCK: u64 = 4096;
/// The most images in which an equal file is looked for.
const MAX_RELATIVES: usize = 4;

/// The files of one image, which stay on disk while this exists. All methods block.
pub struct ImageFiles {
    store: ImageStore,
    dir: PathBuf,
    layers: Vec<Descriptor>,
    limits: Limits,
    _lease: Lease,
}

impl ImageStore {
    /// The files of a Wasm image. The first call extracts them.
    pub fn files(&self, image: &Image) -> Result<ImageFiles, PullError> {
        let lease = self.lease(image);
        let package = Package::of(self, &image.digest)?;
        let dir = self.dirs().files(&image.digest);
        let files = ImageFiles {
            store: self.clone(),
            dir,
            layers: package.manifest.layers.clone(),
            limits: self.limits_for(&image.digest),
            _lease: lease,
        };
        self.make_dir_once(&files.dir, |dir| files.extract(&package.manifest.archives(), dir))?;
        Ok(files)
    }
}

impl ImageFiles {
    /// The image's root file system.
    pub fn root(&self) -> io::Result<FileTree> {
        Ok(serde_json::from_slice(&fs::read(self.dir.join(TREE))?)?)
    }

    /// The layer or extracted file with this digest. Those of other images are not found.
    pub fn content(&self, digest: &str) -> io::Result<PathBuf> {
        if self.layers.iter().any(|layer| layer.digest == digest) {
            return Ok(self.store.dirs().blob(digest));
        }
        let extracted = is_digest(digest).then(|| self.dir.join(digest)).filter(|file| file.exists());
        extracted.ok_or_else(|| invalid(format!("it has no file with the digest {digest:.80}")))
    }

    /// A directory that all containers of the image share, and must not write to. The first call with this `name` makes it from
    /// `tree`.
    pub fn shared_dir(
        &self,
        name: &'static str,
        tree: impl FnOnce() -> io::Result<FileTree>,
    ) -> io::Result<PathBuf> {
        let dir = self.dir.join(name);
        self.store.make_dir_once(&dir, |dir| self.write(tree()?.entries(), dir, false))?;
        Ok(dir)
    }

    /// Writes entries of a tree to `dir`, except where something exists. `dir` must have no symbolic links. Files that are not
    /// `is_writable` are hard links to the image's.
    pub fn write<'a>(
        &self,
        entries: impl Iterator<Item = (&'a str, &'a FileEntry)>,
        dir: &Path,
        is_writable: bool,
    ) -> io::Result<()> {
        let mut budget = self.budget(dir);
        for (path, entry) in entries {
            let place = dir.join(path);
            if !place.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                continue;
            }
            budget.take(BLOCK)?;
            match entry {
                FileEntry::Dir => fs::create_dir(place)?,
                FileEntry::Inline(bytes) => fs::write(place, bytes)?,
                FileEntry::Symlink(target) => std::os::unix::fs::symlink(relative(path, target), place)?,
                FileEntry::File(digest) => {
                    let content = self.content(digest)?;
                    if is_writable || fs::hard_link(&content, &place).is_err() {
                        budget.take(content.metadata()?.len())?;
                        fs::copy(content, place)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn extract(&self, archives: &[&Descriptor], dir: &Path) -> io::Result<()> {
        let (mut root, mut budget) = (FileTree::default(), self.budget(dir));
        let images = self.store.images_with_any(archives).into_iter();
        let dirs = images.map(|image| self.store.dirs().files(&image));
        let relatives: Vec<_> = dirs.filter(|dir| dir.exists()).take(MAX_RELATIVES).collect();
        for layer in archives {
            root.apply_archive(
                self.store.dirs().open(&layer.digest)?,
                budget.limits,
                |size| budget.take(size.max(BLOCK)),
                |mut content| store_by_digest(&mut content, dir, &relatives),
            )?;
        }
        fs::write(dir.join(TREE), serde_json::to_vec(&root)?)
    }

    fn budget<'a>(&'a self, dir: &'a Path) -> DiskBudget<'a> {
        DiskBudget { dir, limits: &self.limits, left: MAX_BYTES }
    }
}

struct DiskBudget<'a> {
    dir: &'a Path,
    limits: &'a Limits,
    /// In bytes.
    left: u64,
}

impl DiskBudget<'_> {
    fn take(&mut self, bytes: u64) -> io::Result<()> {
        let too_large = || invalid(format!("its files take more than {MAX_BYTES} bytes"));
        self.left = self.left.checked_sub(bytes).ok_or_else(too_large)?;
        check_space(
            self.dir,
            &Limits { reserve_bytes: self.limits.reserve_bytes.saturating_add(bytes), ..self.limits.clone() },
        )
    }
}

/// The names of the extracted files in an image's directory, if that exists.
pub(crate) fn extracted_digests(dir: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| is_digest(name))
}

/// Stores a file in `dir`, as a link if one of the directories `relatives` has it.
fn store_by_digest(content: &mut impl Read, dir: &Path, relatives: &[PathBuf]) -> io::Result<String> {
    let unnamed = dir.join("unnamed");
    let (mut file, mut hash) = (File::create(&unnamed)?, Sha256::new());
    copy(content, |bytes| {
        hash.update(bytes);
        file.write_all(bytes)
    })?;
    let digest = format!("sha256:{}", hex::encode(hash.finalize()));
    let named = dir.join(&digest);
    // A damaged file would otherwise come back with each new extraction.
    let link =
        |known: PathBuf| has_digest(&known, &digest).unwrap_or(false) && fs::hard_link(known, &named).is_ok();
    if named.exists() || relatives.iter().map(|relative| relative.join(&digest)).any(link) {
        fs::remove_file(unnamed)?;
    } else {
        fs::rename(unnamed, named)?;
    }
    Ok(digest)
}

/// Whether the file exists, can be read from its disk, and has this digest.
pub(crate) fn has_digest(path: &Path, digest: &str) -> io::Result<bool> {
    let mut hash = Sha256::new();
    let read = File::open(path).and_then(|mut file| {
        copy(&mut file, |bytes| {
            hash.update(bytes);
            Ok(())
        })
    });
    match read {
        Ok(()) => Ok(format!("sha256:{}", hex::encode(hash.finalize())) == digest),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::IO)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The target of the link at `path`, relative to its directory. WASI does not follow absolute links.
fn relative(path: &str, target: &str) -> String {
    if target.starts_with('/') {
        format!("{}.{target}", "../".repeat(path.matches('/').count()))
    } else {
        target.to_owned()
    }
}
