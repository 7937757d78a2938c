//! A volume in place of the image's directory with a program's own files, so that all writes among them are kept.
//!
//! The volume is a plain directory, which gets the image's files before each start. An overlay would copy nothing, but two mounts
//! of one do not share file locks, and a task runs beside the server.
//!
//! A volume may also keep only directories below that one, such as `data`. They get their files in the same way, and the record
//! stays outside them, where a program that lists its data does not find it.
//!
//! **Invariant:** containers that use the whole directory at the same time have the same image.

mod record; // The files that earlier images have put into the volume.
mod shipped; // The image's files.
#[cfg(test)]
mod tests;
mod update; // Merges the image's files into the volume.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

pub(crate) use self::record::RECORD_FILE;
use self::{shipped::ShippedFiles, update::Changes};
use crate::{
    ContainerSpec, Error, Identity, ProjectMounts, RootFs, dir,
    error::Tried,
    image_volumes::{normalized, path_of},
    rootfs,
};

/// The file in a container's directory with its [`VolumeUse`].
const VOLUME_USE: &str = "project-volume.json";

/// The outcome of [`prepare`]. The paths are those in the container.
#[derive(Default)]
pub(crate) struct ProjectVolume {
    /// Directories that are not copied, and must be mounted from the image.
    pub image_dirs: Vec<PathBuf>,
    /// Files that differ from the image's, because both the image and the program have changed them.
    pub conflicts: Vec<PathBuf>,
}

#[derive(Serialize, Deserialize)]
struct VolumeUse {
    /// The device and the inode of the volume's directory.
    volume: (u64, u64),
    layers: Vec<PathBuf>,
}

/// Updates the volume of [`ContainerSpec::project`] from the root file system `root`. `container_dir` is beside the
/// directories of the other containers.
pub(crate) fn prepare(
    spec: &ContainerSpec,
    identity: &Identity,
    root: &Path,
    container_dir: &Path,
) -> Result<ProjectVolume, Error> {
    let (Some(project), RootFs::Layers(layers)) = (&spec.project, &spec.rootfs) else {
        return Ok(ProjectVolume::default());
    };
    let ProjectMounts { dir: path, source: volume, kept_dirs } = project;
    // A `VOLUME` is for data, and gets the image's files only once.
    let is_image_volume =
        |inside: &Path| spec.image_volumes.iter().any(|own| normalized(own) == path.join(inside));
    let kept_dirs: Vec<_> =
        kept_dirs.iter().map(PathBuf::as_path).filter(|inside| !is_image_volume(inside)).collect();
    if kept_dirs.is_empty() {
        return Ok(ProjectVolume::default());
    }
    let what = || format!("copy the image's files in {} to the volume", path.display());
    let source = match rootfs::open_dir(root, path) {
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(ProjectVolume::default()),
        opened => opened.tried(what)?,
    };
    let metadata = fs::metadata(volume).tried(what)?;
    let own = VolumeUse { volume: (metadata.dev(), metadata.ino()), layers: layers.clone() };
    // The record comes first, so that of two containers that are created at once, at least one sees the other.
    dir::write_json(container_dir, VOLUME_USE, &own).tried(what)?;
    let has_rival = own.has_rival(container_dir.parent().unwrap_or(container_dir));
    if has_rival && kept_dirs.iter().any(|inside| inside.as_os_str().is_empty()) {
        return Err(Error::Invalid(format!(
            "a container of another version, such as a task, still uses the volume at {}: wait for it, or stop it",
            path.display()
        )));
    }
    let below = spec.mounts.iter().filter_map(|other| other.destination.strip_prefix(path).ok());
    let mount_points: Vec<_> = below.filter(|inside| !kept_dirs.contains(inside)).collect();
    let shipped = ShippedFiles::list(&path_of(&source), &kept_dirs, &mount_points).tried(what)?;
    // A release command runs beside the last version, which must keep its files if the command fails.
    let changes = if has_rival { Changes::Additions } else { Changes::All };
    let conflicts = update::run(&shipped, volume, (identity.uid, identity.gid), changes).tried(what)?;
    Ok(ProjectVolume {
        image_dirs: shipped.uncopied_dirs.iter().map(|inside| path.join(inside)).collect(),
        conflicts: conflicts.iter().map(|inside| path.join(inside)).collect(),
    })
}

impl VolumeUse {
    /// Whether one of the `containers` has the same volume and another image, and has not exited.
    fn has_rival(&self, containers: &Path) -> bool {
        dir::names(containers).into_iter().map(|id| containers.join(id)).any(|other_dir| {
            let other = dir::read_json::<Self>(&other_dir, VOLUME_USE).ok().flatten();
            other.is_some_and(|other| other.volume == self.volume && other.layers != self.layers)
                && !other_dir.join(dir::EXIT).exists()
        })
    }
}
