//! The files of Wasm images. Unlike the layers of Linux images, they need neither root nor overlayfs.
//!
//! An image's archives are extracted once, into files that are named by their digests. Directories for guests are made from
//! those. Owners, modes and times are dropped, and so are devices and FIFOs.

use std::{
    fs::{self, File},
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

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

/// The files of one image, which stay on disk while this exists. All methods block.
pub struct ImageFiles {
    store: ImageStore,
    dir: PathBuf,
    layers: Vec<Descriptor>,
    _lease: Lease,
}

impl ImageStore {
    /// The files of a Wasm image. The first call extracts them.
    pub fn files(&self, image: &Image) -> Result<ImageFiles, PullError> {
        let lease = self.lease(image);
        let package = Package::of(self, &image.digest)?;
        let dir = self.dirs().files(&image.digest);
        let files =
            ImageFiles { store: self.clone(), dir, layers: package.manifest.layers.clone(), _lease: lease };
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

    /// A directory that all containers of the image share, and must not write to. The first call makes it from `tree`.
    pub fn shared_dir(&self, tree: impl FnOnce() -> io::Result<FileTree>) -> io::Result<PathBuf> {
        let dir = self.dir.join("shared");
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
        for layer in archives {
            root.apply_archive(
                self.store.dirs().open(&layer.digest)?,
                budget.limits,
                |size| budget.take(size.max(BLOCK)),
                |mut content| store_by_digest(&mut content, dir),
            )?;
        }
        fs::write(dir.join(TREE), serde_json::to_vec(&root)?)
    }

    fn budget<'a>(&'a self, dir: &'a Path) -> DiskBudget<'a> {
        DiskBudget { dir, limits: &self.store.settings().limits, left: MAX_BYTES }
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

fn store_by_digest(content: &mut impl Read, dir: &Path) -> io::Result<String> {
    let unnamed = dir.join("unnamed");
    let (mut file, mut hash) = (File::create(&unnamed)?, Sha256::new());
    copy(content, |bytes| {
        hash.update(bytes);
        file.write_all(bytes)
    })?;
    let digest = format!("sha256:{}", hex::encode(hash.finalize()));
    fs::rename(unnamed, dir.join(&digest))?;
    Ok(digest)
}

/// The target of the link at `path`, relative to its directory. WASI does not follow absolute links.
fn relative(path: &str, target: &str) -> String {
    if target.starts_with('/') {
        format!("{}.{target}", "../".repeat(path.matches('/').count()))
    } else {
        target.to_owned()
    }
}
