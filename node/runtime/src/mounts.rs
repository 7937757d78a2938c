//! The mounts of a container, resolved once, when it is created.
//!
//! In a host path with `/./`, guests can change the part after that. It is opened at once, without following links, and
//! stays mounted whatever happens to its name. This costs a file descriptor, so the agent marks only such paths. All
//! other paths are the node's own and can be opened again at any time.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, Read as _},
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use k8s_cri::v1 as cri;
use naru_files::guest_files;
use nix::mount::{MntFlags, MsFlags, umount2};
use rustix::{
    fs::{AtFlags, CWD, OFlags, linkat},
    io::Errno,
};

/// The bytes by which the copy of a file may be larger on disk than the file.
const MAX_HOLES: u64 = 4 << 20;

/// The mount point of the service account's token.
pub(super) const TOKEN_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The default mount point of the termination message.
pub(super) const DEFAULT_MESSAGE_PATH: &str = "/dev/termination-log";
/// The annotation with the path of the termination message, as kubelet writes it.
const MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
/// Separates the part of a path that only the node changes from the part that guests can change.
pub(super) const ROOT_ENDS: &str = "/./";

pub(super) struct Mounted {
    pub container_path: String,
    pub read_only: bool,
    pub is_file: bool,
    pub source: Source,
}

pub(super) enum Source {
    Path(PathBuf),
    /// A handle to a file or directory, which need not be readable.
    Handle(File),
}

/// A file or directory that is bind-mounted at a path of the node's own until this is dropped. Mounts made from that
/// path stay.
pub(super) struct BoundMount(PathBuf);

impl BoundMount {
    /// Bind-mounts the target of `handle` at `path`, which must not exist.
    pub(super) fn new(handle: &File, path: PathBuf) -> io::Result<Self> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        if handle.metadata()?.is_dir() {
            fs::create_dir(&path)?;
        } else {
            File::create_new(&path)?;
        }
        bind(handle, &path)?;
        Ok(Self(path))
    }

    /// Makes the mount read-only, and with it those that are made from it.
    pub(super) fn make_read_only(&self) -> io::Result<()> {
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        Ok(nix::mount::mount(None::<&str>, &self.0, None::<&str>, flags, None::<&str>)?)
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for BoundMount {
    fn drop(&mut self) {
        if let Err(error) = umount2(&self.0, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            tracing::warn!(path = %self.0.display(), %error, "a pod's volume stays mounted");
            return;
        }
        // Remove the empty mount point, and the directory of the container's mounts after the last one.
        let _ = fs::remove_dir(&self.0).or_else(|_| fs::remove_file(&self.0));
        let _ = self.0.parent().map(fs::remove_dir);
    }
}

/// Whether the host path of `mount` has no part that guests can change.
pub(super) fn is_whole_volume(mount: &cri::Mount) -> bool {
    mount.host_path.split_once(ROOT_ENDS).is_none_or(|(_, inside)| inside.is_empty())
}

pub(super) fn is_message_file(config: &cri::ContainerConfig, mount: &cri::Mount) -> bool {
    message_file(&config.annotations, std::slice::from_ref(mount)).is_some()
}

/// The host's path of the termination message of a container with these annotations and mounts.
pub(super) fn message_file<'a>(
    annotations: &HashMap<String, String>,
    mounts: &'a [cri::Mount],
) -> Option<&'a Path> {
    let mount = mounts.iter().rfind(|mount| annotations.get(MESSAGE_PATH) == Some(&mount.container_path))?;
    // A pod can mount a volume at this path, too. Its host path may lead through links that the pod has chosen.
    (!mount.host_path.contains(ROOT_ENDS)).then(|| Path::new(&mount.host_path))
}

/// If `mount` is the container's termination message file, creates it empty and world-writable.
///
/// # Errors
/// A user-facing message.
pub(super) fn make_message_file(config: &cri::ContainerConfig, mount: &cri::Mount) -> Result<(), String> {
    if !is_message_file(config, mount) {
        return Ok(());
    }
    let file = Path::new(&mount.host_path);
    let make = || {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        match fs::File::options().append(true).create_new(true).open(file) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            made => made?.set_permissions(fs::Permissions::from_mode(0o666)),
        }
    };
    make().map_err(|error| format!("cannot make the termination message file {}: {error}", file.display()))
}

impl Mounted {
    /// # Errors
    /// A user-facing message.
    pub(super) fn resolve(mount: &cri::Mount) -> Result<Self, String> {
        let path = &mount.host_path;
        let resolve = || {
            Ok(match path.split_once(ROOT_ENDS) {
                Some((root, inside)) => {
                    let handle = guest_files::open_below(root.as_ref(), inside.as_ref())?;
                    (handle.metadata()?.is_file(), Source::Handle(handle))
                }
                None => (Path::new(path).is_file(), Source::Path(path.into())),
            })
        };
        let (is_file, source) = resolve().map_err(|error: io::Error| {
            format!("cannot mount {path} at {}: {error}", mount.container_path)
        })?;
        let container_path = mount.container_path.clone();
        Ok(Self { container_path, read_only: mount.readonly, is_file, source })
    }

    /// A path on the host, valid while `self` exists.
    pub(super) fn path(&self) -> PathBuf {
        match &self.source {
            Source::Path(path) => path.clone(),
            Source::Handle(handle) => path_of(handle),
        }
    }

    /// An entry of a mounted directory. Links are followed only within it.
    pub(super) fn below(&self, name: &Path) -> io::Result<Self> {
        use cap_primitives::fs::{OpenOptions, OpenOptionsExt as _, open};
        let flags = OFlags::PATH.bits().cast_signed();
        let dir = File::options().read(true).custom_flags(flags).open(self.path())?;
        let handle = open(&dir, name, OpenOptions::new().read(true).custom_flags(flags))?;
        let container_path = format!("{}/{}", self.container_path, name.display());
        Ok(Self {
            container_path,
            read_only: self.read_only,
            is_file: handle.metadata()?.is_file(),
            source: Source::Handle(handle),
        })
    }

    /// An `O_PATH` handle to the file. It is not opened for I/O, because a container with write access may have
    /// replaced it with a device or a FIFO.
    fn file(&self) -> io::Result<File> {
        let handle = match &self.source {
            Source::Path(path) => {
                let flags = OFlags::PATH.bits().cast_signed();
                File::options().read(true).custom_flags(flags).open(path)?
            }
            Source::Handle(handle) => handle.try_clone()?,
        };
        if handle.metadata()?.is_file() { Ok(handle) } else { Err(io::Error::other("it is no file")) }
    }

    /// The text of a file, up to `max` bytes.
    pub(super) fn read(&self, max: u64) -> io::Result<String> {
        let mut text = String::new();
        File::open(path_of(&self.file()?))?.take(max).read_to_string(&mut text)?;
        Ok(text)
    }

    /// Copies a file, without its setuid bit. Refuses one whose holes would take the disk.
    ///
    /// `place` must not exist: it could be a hard link to a file of another mount, such as one of a shared image.
    pub(super) fn copy_to(&self, place: &Path) -> io::Result<()> {
        let source = File::open(path_of(&self.file()?))?;
        let metadata = source.metadata()?;
        let most = metadata.blocks() * 512 + MAX_HOLES;
        if metadata.len() > most {
            return Err(io::Error::other("a sparse file cannot be mounted alone; mount its directory"));
        }
        let mut copy = File::create_new(place)?;
        io::copy(&mut source.take(most), &mut copy)?;
        copy.set_permissions(fs::Permissions::from_mode(metadata.mode() & 0o777))
    }

    /// Hard-links the file, so that writes through the link reach it. That is impossible across file systems (text from
    /// the API is kept in memory). Then a read-only file is copied, as it would not follow the API either way. A
    /// writable one is mounted there, which needs root; [`guest_files::remove`] unmounts it.
    pub(super) fn link_to(&self, link: &Path) -> io::Result<()> {
        link.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Through a handle, as the path may be a link.
        let file = self.file()?;
        match linkat(CWD, path_of(&file), CWD, link, AtFlags::SYMLINK_FOLLOW) {
            Ok(()) => Ok(()),
            Err(_) if self.read_only => self.copy_to(link),
            Err(Errno::XDEV) if rustix::process::geteuid().is_root() => {
                File::create_new(link)?;
                bind(&file, link)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Bind-mounts the target of `handle` at `place`, non-recursively.
fn bind(handle: &File, place: &Path) -> io::Result<()> {
    Ok(nix::mount::mount(Some(&path_of(handle)), place, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// A path to the target of `handle`, valid while the handle is open.
fn path_of(handle: &File) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

#[cfg(test)]
impl Mounted {
    pub(super) fn at(host_path: impl Into<PathBuf>, container_path: &str, read_only: bool) -> Self {
        let path: PathBuf = host_path.into();
        let (container_path, is_file) = (container_path.into(), path.is_file());
        Self { container_path, read_only, is_file, source: Source::Path(path) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_neither_the_holes_of_a_sparse_file_nor_its_setuid_bit() {
        let dir = tempfile::tempdir().unwrap();
        let (source, copy) = (dir.path().join("source"), dir.path().join("copy"));
        let file = File::create(&source).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o4755)).unwrap();
        let mounted = Mounted::at(source, "/file", true);
        mounted.copy_to(&copy).unwrap();
        assert_eq!(copy.metadata().unwrap().mode() & 0o7777, 0o755);
        file.set_len(2 * MAX_HOLES).unwrap();
        assert!(mounted.copy_to(&copy).unwrap_err().to_string().contains("sparse"));
    }

    #[test]
    fn a_second_file_at_one_place_does_not_overwrite_the_source_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let linked = ["image", "own"].map(|name| {
            fs::write(dir.path().join(name), name).unwrap();
            Mounted::at(dir.path().join(name), "/a", true).link_to(&dir.path().join("link")).is_ok()
        });
        assert_eq!(linked, [true, false]);
        assert_eq!(fs::read_to_string(dir.path().join("image")).unwrap(), "image");
    }

    #[test]
    fn no_message_file_is_created_through_the_links_of_a_volume() {
        let [volume, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(outside.path(), volume.path().join("link")).unwrap();
        let mount = cri::Mount {
            container_path: "/m".into(),
            host_path: format!("{}/./link/new/file", volume.path().display()),
            ..cri::Mount::default()
        };
        let annotations = [(MESSAGE_PATH.into(), "/m".into())].into();
        make_message_file(&cri::ContainerConfig { annotations, ..Default::default() }, &mount).unwrap();
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
