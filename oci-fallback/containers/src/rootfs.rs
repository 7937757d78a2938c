//! Root file systems. Their files are untrusted, so symlinks in them must not escape the root.

use std::{
    fs::{self, File},
    io::Read,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{DirBuilderExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, Mode, OFlags, ResolveFlags},
    io::Errno,
};

use crate::{
    Error,
    error::Tried,
    implicit_dirs,
    system::{mount, unmount},
};

/// The maximum size of a text file in bytes: larger than any image's `/etc/passwd`.
const MAX_TEXT: u64 = 4 << 20;
/// The maximum number of layers that fit into the one page of `mount` options. Images have at most 127.
const MAX_LAYERS: usize = 150;

/// Mounts the layers, the lowest first, and a writable directory above them on `target`.
pub(crate) fn mount_layers(
    layers: &[impl AsRef<Path>],
    upper: &Path,
    work: &Path,
    target: &Path,
) -> Result<(), Error> {
    if layers.is_empty() || layers.len() > MAX_LAYERS {
        return Err(Error::Invalid(format!(
            "an image has {} layers; it must have 1 to {MAX_LAYERS}",
            layers.len()
        )));
    }
    for dir in [upper, work, target] {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(dir)
            .tried(|| format!("create {}", dir.display()))?;
    }
    // The container sees the upper directory's mode at `/`.
    fs::set_permissions(upper, fs::Permissions::from_mode(0o755))
        .tried(|| format!("prepare {}", upper.display()))?;

    // Layers are passed as file descriptors: options of `mount` are limited to a page, and `:` and `,` in paths would
    // need escapes.
    let open = |path: &Path| {
        rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
            .tried(|| format!("open {}", path.display()))
    };
    let layers = layers.iter().rev().map(|layer| open(layer.as_ref())).collect::<Result<Vec<_>, _>>()?;
    let (upper, work) = (open(upper)?, open(work)?);
    let name = |dir: &OwnedFd| format!("/proc/self/fd/{}", dir.as_raw_fd());
    let lower = layers.iter().map(name).collect::<Vec<_>>().join(":");
    let options = format!("lowerdir={lower},upperdir={},workdir={}", name(&upper), name(&work));
    // A container's own files are gone after a host crash anyway, so nothing needs to be synced.
    mount("overlay".as_ref(), target, "overlay", 0, &format!("{options},volatile"))
        .or_else(|_| mount("overlay".as_ref(), target, "overlay", 0, &options)) // Before Linux 5.10.
        .tried(|| format!("mount an overlay file system on {}", target.display()))?;
    implicit_dirs::inherit(&open(target)?, &layers)
        .tried(|| "give the image's directories their owners".into())
}

/// Checks that layers can be mounted in this directory. The error says why not.
pub(crate) fn try_layers(dir: &Path) -> Result<(), Error> {
    let probe = dir.join("probe");
    let (lower, target) = (probe.join("lower"), probe.join("target"));
    let clean = || {
        unmount(&target).tried(|| format!("unmount {}", target.display()))?;
        match fs::remove_dir_all(&probe) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).tried(|| format!("remove {}", probe.display()))
            }
            _ => Ok(()),
        }
    };
    clean()?;
    fs::create_dir_all(&lower).tried(|| format!("create {}", lower.display()))?;
    let result = mount_layers(&[&lower], &probe.join("upper"), &probe.join("work"), &target);
    clean()?;
    result
}

/// Opens a directory of a root file system. Symlinks are resolved as in the container.
pub(crate) fn open_dir(root: &Path, path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, Mode::empty())?;
    rustix::fs::openat2(
        &root,
        path,
        flags,
        Mode::empty(),
        ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
    )
}

/// Creates a directory of a root file system and its parents, unless they exist.
pub(crate) fn make_dir(root: &Path, path: &Path) -> Result<(), Errno> {
    let mut above = PathBuf::from("/");
    for part in path {
        let next = above.join(part);
        match open_dir(root, &next) {
            Err(Errno::NOENT) => {
                let (parent, mode) = (open_dir(root, &above)?, Mode::from_raw_mode(0o755));
                rustix::fs::mkdirat(&parent, part, mode)?;
                // The umask may have removed bits of the mode. An inherited set-gid bit stays.
                let made = rustix::fs::statat(&parent, part, AtFlags::SYMLINK_NOFOLLOW)?;
                rustix::fs::chmodat(
                    &parent,
                    part,
                    mode | Mode::from_raw_mode(made.st_mode),
                    AtFlags::empty(),
                )?;
            }
            // This also rejects paths that are longer than Linux allows.
            opened => drop(opened?),
        }
        above = next;
    }
    Ok(())
}

/// Reads a file from a root file system; empty if it is missing. Symlinks are resolved as inside the container.
pub(crate) fn read_text(root: &Path, path: &str) -> Result<String, Error> {
    let what = || format!("read /{path} of the image");
    let dir = rustix::fs::open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let dir = dir.tried(|| format!("open the root file system {}", root.display()))?;
    // Without `NONBLOCK`, opening a pipe would wait for its writer.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let file = match rustix::fs::openat2(&dir, path, flags, Mode::empty(), resolve) {
        Ok(file) => File::from(file),
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(String::new()),
        Err(error) => return Err(error).tried(what),
    };
    let metadata = file.metadata().tried(what)?;
    if !metadata.is_file() || metadata.len() > MAX_TEXT {
        return Err(Error::Invalid(format!("/{path} of the image is no file, or too large")));
    }
    let mut text = Vec::new();
    file.take(MAX_TEXT).read_to_end(&mut text).tried(what)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_of_an_image_stay_in_it() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::write(dir.path().join("secret"), "outside").unwrap();
        fs::write(root.join("secret"), "inside").unwrap();
        symlink("../../../secret", root.join("etc/passwd")).unwrap();
        symlink("loop", root.join("etc/loop")).unwrap();
        assert_eq!(read_text(&root, "etc/passwd").unwrap(), "inside");
        assert_eq!(read_text(&root, "etc/group").unwrap(), "");
        assert!(read_text(&root, "etc/loop").is_err());
        assert!(read_text(&root, "etc").is_err());
    }

    #[test]
    fn directories_are_made_inside_the_image_and_not_without_end() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir(&root).unwrap();
        symlink("..", root.join("up")).unwrap();
        make_dir(&root, Path::new("/up/new/deep")).unwrap();
        assert!(root.join("new/deep").is_dir() && !dir.path().join("new").exists());
        let endless = format!("/{}", "a".repeat(200)).repeat(1000);
        assert_eq!(make_dir(&root, Path::new(&endless)), Err(Errno::NAMETOOLONG));
    }
}
