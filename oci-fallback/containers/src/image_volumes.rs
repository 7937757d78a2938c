//! The `VOLUME`s of an image: folders that a container can write to, even if its root file system is read-only.
//!
//! Nothing is copied, so that no image can fill the disk that way:
//! - A volume that is empty in the image is a plain folder. Programs such as Docker need one that is not on overlayfs.
//! - A volume with files is that folder of the container's root file system, mounted once more.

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
    rootfs::open_folder,
    system::{mount, unmount},
};

const MAX_VOLUMES: usize = 256;
/// Every container has file systems of its own there.
const SYSTEM_FOLDERS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// The folders from which the OCI runtime mounts the volumes. Dropping this unmounts them, but not in the container.
pub(crate) struct ImageVolumes {
    mounted: Vec<PathBuf>,
}

impl ImageVolumes {
    /// Makes the volumes in `folder`, and adds them to the mounts of `spec`. Leaves out those at or below one of its mounts:
    /// they would hide a part of it, and data that is meant to last would go with the container.
    pub fn add(spec: &mut ContainerSpec, root: &Path, folder: &Path) -> Result<Self, Error> {
        if spec.image_volumes.len() > MAX_VOLUMES {
            return Err(Error::Invalid(format!("the image has more than {MAX_VOLUMES} volumes")));
        }
        let mounted = spec.mounts.iter().map(|mount| normalized(&mount.destination));
        let taken: Vec<_> = mounted.chain(SYSTEM_FOLDERS.map(PathBuf::from)).collect();
        let is_free = |path: &Path| path.parent().is_some() && !taken.iter().any(|of| path.starts_with(of));
        let (mut volumes, mut mounts) = (Self { mounted: Vec::new() }, Vec::new());
        for path in spec.image_volumes.iter().map(|path| normalized(path)).filter(|path| is_free(path)) {
            let what = || format!("make the image's volume {}", path.display());
            let handle = match open_folder(root, &path) {
                Ok(handle) if is_free(&real_path(root, &handle).tried(what)?) => Some(handle),
                Ok(_) | Err(Errno::NOTDIR) => continue,
                Err(Errno::NOENT) => None,
                Err(error) => return Err(error).tried(what),
            };
            let source = folder.join(mounts.len().to_string());
            volumes.make(handle.as_ref(), &source).tried(what)?;
            mounts.push(Mount::bind(source, path));
        }
        spec.mounts.splice(..0, mounts);
        Ok(volumes)
    }

    /// Makes `source` like the image's folder, if the image has one.
    fn make(&mut self, of_image: Option<&OwnedFd>, source: &Path) -> io::Result<()> {
        fs::create_dir_all(source)?;
        let Some(of_image) = of_image.map(path_of) else {
            return fs::set_permissions(source, fs::Permissions::from_mode(0o755));
        };
        if fs::read_dir(&of_image)?.next().is_some() {
            // The OCI runtime must not get a path into the root file system: it would follow links there as this machine's.
            mount(&of_image, source, "", libc::MS_BIND, "")?;
            self.mounted.push(source.to_owned());
        } else {
            let metadata = fs::metadata(&of_image)?;
            std::os::unix::fs::chown(source, Some(metadata.uid()), Some(metadata.gid()))?;
            fs::set_permissions(source, metadata.permissions())?;
        }
        Ok(())
    }
}

impl Drop for ImageVolumes {
    fn drop(&mut self) {
        for folder in &self.mounted {
            let _ = unmount(folder); // The removal of the container tries again.
        }
    }
}

/// A path that leads to what `handle` holds, as long as that is open.
fn path_of(handle: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

/// The path in the container, without links, of a folder below `root`.
fn real_path(root: &Path, handle: &OwnedFd) -> io::Result<PathBuf> {
    let on_host = fs::read_link(path_of(handle))?;
    Ok(Path::new("/").join(on_host.strip_prefix(root).map_err(io::Error::other)?))
}

/// An absolute path without `.` and `..`.
fn normalized(path: &Path) -> PathBuf {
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
