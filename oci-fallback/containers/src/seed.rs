//! Gives an empty volume the files, the owner and the mode of the image's `VOLUME` at which it is mounted, as Docker does.
//!
//! The image cannot change meanwhile, but another container may be writing to the volume. So each path in the volume is one
//! name below an open directory, and no link is followed. No file in the volume is ever replaced.

use std::{
    fs::{self, File, Metadata, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown, lchown, symlink},
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use crate::{
    ContainerSpec, Error, Identity, MountSource,
    error::Tried,
    image_volumes::{normalized, path_of},
    project_volume::RECORD_FILE,
    rootfs,
};

/// The directory in the volume that gets the copy. If it is left over, the copy begins again.
const COPYING: &str = ".naru-copying";
/// Its name once the copy is on disk. If it is left over, the rest of its entries is moved up.
const COPIED: &str = ".naru-copied";
// The limits for all volumes of a container. Hard links and holes make a copy larger than its image.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
pub(crate) const MAX_FILES: u32 = 100_000;
pub(crate) const MAX_DEPTH: u32 = 64;
const SET_GROUP_ID: u32 = 0o2000;

/// The amount that has been copied.
#[derive(Default)]
struct Copier {
    bytes: u64,
    files: u32,
}

/// Prepares those of [`ContainerSpec::seeded_mounts`] that are empty, from the root file system `root`.
pub(crate) fn fill_new_volumes(spec: &ContainerSpec, identity: &Identity, root: &Path) -> Result<(), Error> {
    let volumes: Vec<_> = spec.image_volumes.iter().map(|path| normalized(path)).collect();
    let writes_anywhere = identity.uid == 0 && spec.capabilities.drop.is_empty();
    let mut copier = Copier::default();
    for mount in spec.mounts.iter().filter(|mount| spec.seeded_mounts.contains(&mount.destination)) {
        let path = &mount.destination;
        let MountSource::Path(volume) = &mount.source else { continue };
        let what = || format!("copy the image's files in {} to the volume", path.display());
        let source = match volumes.contains(path).then(|| rootfs::open_dir(root, path)) {
            None | Some(Err(Errno::NOENT | Errno::NOTDIR)) => None,
            Some(opened) => Some(opened.tried(what)?),
        };
        let image_dir = source.as_ref().map(path_of);
        let below = spec.mounts.iter().filter_map(|other| other.destination.strip_prefix(path).ok());
        let mount_points: Vec<_> = below.collect();
        // Some network file systems refuse this. Their volumes work for most programs all the same.
        if let Err(error) =
            set_owner(volume, &mount_points, image_dir.as_deref(), identity.uid, writes_anywhere)
        {
            tracing::warn!(container = %spec.id, path = %path.display(), %error, "a new volume keeps its owner");
        }
        if let Some(image_dir) = image_dir {
            copier.fill(&image_dir, volume, &mount_points).tried(what)?;
        }
    }
    Ok(())
}

/// Gives a new volume the owner and mode of `image_dir`. PostgreSQL, for one, refuses a directory that it does not own.
///
/// If those could lock out the container's user `uid`, or the pod's `fsGroup`, the volume only becomes that user's.
fn set_owner(
    volume: &Path,
    mount_points: &[&Path],
    image_dir: Option<&Path>,
    uid: u32,
    writes_anywhere: bool,
) -> io::Result<()> {
    if !is_new(volume, Path::new(""), mount_points)? {
        return Ok(());
    }
    let dir = open_dir(volume)?;
    let has_fs_group = dir.metadata()?.mode() & SET_GROUP_ID != 0;
    match image_dir.map(fs::metadata).transpose()? {
        Some(image) if !has_fs_group && (image.uid() == uid || writes_anywhere) => {
            fchown(&dir, Some(image.uid()), Some(image.gid()))?;
            dir.set_permissions(Permissions::from_mode((image.mode() & 0o3777) | 0o700))
        }
        _ => fchown(&dir, Some(uid), None),
    }
}

impl Copier {
    /// `mount_points` are relative to `volume`. The directories that lead to them may exist in a new volume.
    fn fill(&mut self, source: &Path, volume: &Path, mount_points: &[&Path]) -> io::Result<()> {
        let (copying, copied) = (volume.join(COPYING), volume.join(COPIED));
        let is_due = || io::Result::Ok(exists(&copied) || is_new(volume, Path::new(""), mount_points)?);
        if fs::read_dir(source)?.next().is_none() || !is_due()? {
            return Ok(());
        }
        // A task may start beside the first pod. Waiting for the lock would let a container block this thread.
        let locked = open_dir(volume)?;
        locked.try_lock().map_err(|_| io::Error::other("another container is filling it"))?;
        if !is_due()? {
            return Ok(());
        }
        if !exists(&copied) {
            if exists(&copying) {
                naru_files::guest_files::remove_tree(&copying)?;
            }
            self.copy_dir(source, &copying, 0)?;
            rustix::fs::syncfs(&locked)?;
            fs::rename(&copying, &copied)?;
        }
        move_entries(&open_dir(&copied)?, &locked, Path::new(""), mount_points)?;
        naru_files::guest_files::remove_tree(&copied)?;
        locked.sync_all()
    }

    /// Copies directories, regular files and symbolic links to `target`, which must not exist. Returns it.
    fn copy_dir(&mut self, source: &Path, target: &Path, depth: u32) -> io::Result<File> {
        fs::create_dir(target)?;
        let dir = open_dir(target)?;
        for entry in fs::read_dir(source)? {
            let entry = entry?;
            let (from, to, metadata) =
                (entry.path(), path_of(&dir).join(entry.file_name()), entry.metadata()?);
            (self.files, self.bytes) = (self.files + 1, self.bytes.saturating_add(metadata.len()));
            if self.files > MAX_FILES || self.bytes > MAX_BYTES || depth >= MAX_DEPTH {
                let limits = format!("{} GiB, {MAX_FILES} files or {MAX_DEPTH} levels", MAX_BYTES >> 30);
                return Err(io::Error::other(format!("they exceed {limits}")));
            }
            if metadata.is_dir() {
                copy_metadata(&metadata, &self.copy_dir(&from, &to, depth + 1)?)?;
            } else if metadata.is_file() {
                let mut file = File::create_new(&to)?;
                io::copy(&mut File::open(&from)?, &mut file)?;
                copy_metadata(&metadata, &file)?;
            } else if metadata.is_symlink() {
                symlink(fs::read_link(&from)?, &to)?;
                lchown(&to, Some(metadata.uid()), Some(metadata.gid()))?;
            }
        }
        Ok(dir)
    }
}

/// Whether `dir`, which is at `inside` in its volume, has nothing but mount points, the record of their files, and an unfinished copy.
fn is_new(dir: &Path, inside: &Path, mount_points: &[&Path]) -> io::Result<bool> {
    let dir = open_dir(dir)?;
    for entry in fs::read_dir(path_of(&dir))? {
        let entry = entry?;
        let path = inside.join(entry.file_name());
        let is_expected = path == Path::new(COPYING)
            || path == Path::new(RECORD_FILE)
            || mount_points.contains(&path.as_path())
            || (is_above(&path, mount_points)
                && entry.file_type()?.is_dir()
                && is_new(&entry.path(), &path, mount_points)?);
        if !is_expected {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Moves the entries that `to` lacks. It is at `inside` in its volume.
fn move_entries(from: &File, to: &File, inside: &Path, mount_points: &[&Path]) -> io::Result<()> {
    let entries = fs::read_dir(path_of(from))?.take(MAX_FILES as usize);
    let names = entries.map(|entry| entry.map(|entry| PathBuf::from(entry.file_name())));
    for name in names.collect::<io::Result<Vec<_>>>()? {
        let (old, new, path) = (path_of(from).join(&name), path_of(to).join(&name), inside.join(&name));
        if !exists(&new) {
            fs::rename(old, new)?;
        } else if is_above(&path, mount_points) {
            move_entries(&open_dir(&old)?, &open_dir(&new)?, &path, mount_points)?;
        }
    }
    Ok(())
}

/// Whether `path` leads to a mount point, and is none itself.
fn is_above(path: &Path, mount_points: &[&Path]) -> bool {
    path.iter().count() < MAX_DEPTH as usize
        && !mount_points.contains(&path)
        && mount_points.iter().any(|point| point.starts_with(path))
}

/// Leaves out the set-user-ID and set-group-ID bits of programs, since the volume is a directory of the host.
fn copy_metadata(metadata: &Metadata, target: &File) -> io::Result<()> {
    fchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    target.set_modified(metadata.modified()?)?;
    let mask = if metadata.is_dir() { 0o3777 } else { 0o777 };
    target.set_permissions(Permissions::from_mode(metadata.mode() & mask))
}

pub(crate) fn open_dir(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)
}

fn exists(path: &Path) -> bool {
    !fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory with these files, each of which contains `text`.
    fn tree(files: &[&str], text: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for file in files.iter().map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        dir
    }

    #[test]
    fn only_a_new_volume_is_filled_and_an_interrupted_copy_is_finished() {
        let files = ["a", "dir/b", "dir/mounted/c"];
        let image = tree(&files, "image");
        for (before, expected) in [
            (&[][..], ["image", "image", "image"]),
            (&["dir/b"], ["", "old", ""]),
            (&["dir/mounted/other"], ["image", "image", ""]),
            (&[".naru-copying/a"], ["image", "image", "image"]),
            (&[".naru-copied/a", "dir/b"], ["old", "old", ""]),
        ] {
            let volume = tree(before, "old");
            let volume = volume.path();
            Copier::default().fill(image.path(), volume, &[Path::new("dir/mounted")]).unwrap();
            let found = files.map(|file| fs::read_to_string(volume.join(file)).unwrap_or_default());
            assert_eq!(found, expected, "{before:?}");
            assert!(!exists(&volume.join(COPYING)) && !exists(&volume.join(COPIED)));
        }
    }

    #[test]
    fn a_new_volume_gets_the_image_s_mode_unless_that_could_lock_somebody_out() {
        let image = tree(&[], "");
        fs::set_permissions(image.path(), Permissions::from_mode(0o750)).unwrap();
        let uid = image.path().metadata().unwrap().uid();
        for (files, before, image_dir, expected) in [
            (&[][..], 0o777, Some(image.path()), 0o750),
            (&["data"], 0o777, Some(image.path()), 0o777),
            (&[], 0o2777, Some(image.path()), 0o2777),
            (&[], 0o777, None, 0o777),
        ] {
            let volume = tree(files, "old");
            fs::set_permissions(volume.path(), Permissions::from_mode(before)).unwrap();
            set_owner(volume.path(), &[], image_dir, uid, false).unwrap();
            assert_eq!(volume.path().metadata().unwrap().mode() & 0o7777, expected, "{files:?} {before:o}");
        }
    }

    #[test]
    fn links_in_the_volume_are_not_followed_and_the_size_is_limited() {
        let (image, outside) = (tree(&["a"], "image"), tree(&["secret"], "host"));
        for name in [COPYING, COPIED] {
            let volume = tree(&[], "");
            symlink(outside.path(), volume.path().join(name)).unwrap();
            assert!(Copier::default().fill(image.path(), volume.path(), &[]).is_err());
            assert!(exists(&outside.path().join("secret")) && !exists(&outside.path().join("a")));
        }
        File::create(image.path().join("holes")).unwrap().set_len(MAX_BYTES + 1).unwrap();
        let error = Copier::default().fill(image.path(), tree(&[], "").path(), &[]).unwrap_err();
        assert!(error.to_string().starts_with("they exceed 1 GiB"), "{error}");
    }
}
