//! The `VOLUME`s of an image: directories that a container can write to, even if its root file system is read-only.
//!
//! Nothing is copied, so that no image can fill the disk that way:
//! - A volume that is empty in the image is a plain directory. Programs such as Docker need one that is not on
//!   overlayfs.
//! - A volume with files is a bind mount of that directory of the container's root file system.

use std::{
    fs, io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{MetadataExt, PermissionsExt},
    },
    path::{Component, Path, PathBuf},
};

use rustix::io::Errno;

use crate::{
    ContainerSpec, Error, Mount,
    error::Tried,
    rootfs::open_dir,
    system::{mount, unmount},
};

const MAX_VOLUMES: usize = 256;
/// Directories on which every container mounts its own file systems.
const SYSTEM_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// The directories from which the OCI runtime mounts the volumes. Dropping this unmounts them, but not in the
/// container.
pub(crate) struct ImageVolumes {
    mounted: Vec<PathBuf>,
}

impl ImageVolumes {
    /// Creates the volumes in `dir`, and adds them to the mounts of `spec`. Skips volumes at or below one of its
    /// mounts: they would hide a part of it, and persistent data would be deleted with the container. The directories
    /// `uncovered` are meant to do so, and become volumes, too.
    pub fn add(
        spec: &mut ContainerSpec,
        uncovered: &[PathBuf],
        root: &Path,
        dir: &Path,
    ) -> Result<Self, Error> {
        if spec.image_volumes.len() + uncovered.len() > MAX_VOLUMES {
            return Err(Error::Invalid(format!("the image has more than {MAX_VOLUMES} volumes")));
        }
        let mounted = spec.mounts.iter().map(|mount| normalized(&mount.destination));
        let taken: Vec<_> = mounted.chain(SYSTEM_DIRS.map(PathBuf::from)).collect();
        let is_free =
            |path: &Path| path.parent().is_some() && !taken.iter().any(|mounted| path.starts_with(mounted));
        let (mut volumes, mut mounts) = (Self { mounted: Vec::new() }, Vec::new());
        for path in spec.image_volumes.iter().map(|path| normalized(path)).filter(|path| is_free(path)) {
            let what = || format!("make the image's volume {}", path.display());
            let handle = match open_dir(root, &path) {
                Ok(handle) if is_free(&real_path(root, &handle).tried(what)?) => Some(handle),
                Ok(_) | Err(Errno::NOTDIR) => continue,
                Err(Errno::NOENT) => None,
                Err(error) => return Err(error).tried(what),
            };
            let source = dir.join(mounts.len().to_string());
            volumes.make(handle.as_ref(), &source).tried(what)?;
            mounts.push(Mount::bind(source, path));
        }
        for path in uncovered {
            let what = || format!("mount the image's directory {}", path.display());
            let source = dir.join(mounts.len().to_string());
            volumes.make(Some(&open_dir(root, path).tried(what)?), &source).tried(what)?;
            mounts.push(Mount::bind(source, path));
        }
        spec.mounts.splice(..0, mounts);
        Ok(volumes)
    }

    /// Creates `source` to match the image's directory, if the image has one.
    fn make(&mut self, image_dir: Option<&OwnedFd>, source: &Path) -> io::Result<()> {
        fs::create_dir_all(source)?;
        let Some(image_dir) = image_dir.map(path_of) else {
            return fs::set_permissions(source, fs::Permissions::from_mode(0o755));
        };
        if fs::read_dir(&image_dir)?.next().is_some() {
            // The OCI runtime must not get a path into the root file system: it would resolve symlinks there against
            // the host's root.
            mount(&image_dir, source, "", libc::MS_BIND, "")?;
            self.mounted.push(source.to_owned());
        } else {
            let metadata = fs::metadata(&image_dir)?;
            std::os::unix::fs::chown(source, Some(metadata.uid()), Some(metadata.gid()))?;
            fs::set_permissions(source, metadata.permissions())?;
        }
        Ok(())
    }
}

impl Drop for ImageVolumes {
    fn drop(&mut self) {
        for dir in &self.mounted {
            let _ = unmount(dir); // The removal of the container tries again.
        }
    }
}

/// A path to the file behind `handle`, valid while the handle is open.
pub(crate) fn path_of(handle: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

/// The path in the container, with symlinks resolved, of a directory below `root`.
fn real_path(root: &Path, handle: &OwnedFd) -> io::Result<PathBuf> {
    let on_host = fs::read_link(path_of(handle))?;
    Ok(Path::new("/").join(on_host.strip_prefix(root).map_err(io::Error::other)?))
}

/// An absolute path without `.` and `..`.
pub(crate) fn normalized(path: &Path) -> PathBuf {
    let mut plain = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir => _ = plain.pop(),
            _ => (),
        }
    }
    plain
}
