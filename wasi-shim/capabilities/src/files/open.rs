//! Opens regular files and directories for guests, and nothing else.
//!
//! Linux containers can make devices and FIFOs in a volume that they share with a guest, and exchange a file for one at
//! any moment. Guests run in the host's process: a device would be the host's own, and a FIFO would block a thread until
//! somebody opens its other end. Opening some devices already does something, as with tapes and watchdogs.
//!
//! So a path is first resolved to a handle that does not open what is there (`O_PATH`). If that has the right type, it is
//! opened through the handle, whatever has become of its name.

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use cap_primitives::fs::{FollowSymlinks, OpenOptions, OpenOptionsExt as _, open as open_below, read_link};
use naru_wasm_engine::{FileOwner, Guest};
use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use tokio::task::spawn_blocking;
use wasmtime_wasi::{
    OpenMode,
    filesystem::{self, Descriptor, Dir},
};

use super::{
    Files,
    paths::{GuestPath, TargetKind},
};

/// The maximum number of dangling symlinks to follow when creating a file, as on Linux.
const MAX_LINKS: usize = 40;

/// A guest's options for opening a path.
#[derive(Debug, Clone, Copy, Default)]
pub struct OpenHow {
    /// Whether the last component of the path may be a link.
    pub follow: bool,
    pub create: bool,
    pub exclusive: bool,
    pub truncate: bool,
    pub directory: bool,
    pub read: bool,
    pub write: bool,
    /// Whether synchronous writes were requested. They are not supported.
    pub sync: bool,
    /// Who gets the file if it is created. With `directory`, who gets that: see [`OpenHow::new_dir`].
    pub owner: Option<FileOwner>,
}

impl OpenHow {
    /// Opens a directory that the guest has just created, and gives it to `owner`.
    pub fn new_dir(owner: FileOwner) -> Self {
        Self { directory: true, owner: Some(owner), ..Self::default() }
    }

    /// Gives the file to `owner` if it is created.
    fn creating_for(self, owner: Option<FileOwner>) -> Self {
        Self { owner: owner.filter(|_| self.create && !self.directory), ..self }
    }

    fn mode(self) -> OpenMode {
        let mut mode = OpenMode::empty();
        mode.set(OpenMode::READ, self.read || !self.write);
        mode.set(OpenMode::WRITE, self.write || self.create || self.truncate);
        mode
    }
}

/// A file or directory that was opened for a guest.
pub(super) struct Opened {
    pub descriptor: Descriptor,
    /// The absolute path in the container, if there are mounts below it.
    above_mounts: Option<String>,
}

impl Opened {
    /// Returns the descriptor for the guest to keep. Paths that begin there then find the mounts below it.
    pub fn register(self, guest: &mut Guest) -> Descriptor {
        if let (Descriptor::Dir(dir), Some(path)) = (&self.descriptor, self.above_mounts) {
            let known = &mut guest.state::<Files>().above_mounts;
            known.retain(|(open, _)| open.strong_count() > 0);
            known.push((Arc::downgrade(&dir.dir), path));
        }
        self.descriptor
    }
}

/// Opens `path` in the mount that it leads to. To be called in the scope of the guest's file threads.
///
/// # Errors
/// [`Errno::NOTSUP`] if it is neither a regular file nor a directory.
pub(super) async fn open(path: GuestPath, how: OpenHow) -> io::Result<Opened> {
    let how = how.creating_for(path.owner);
    let target = path.resolve(how.follow && !(how.create && how.exclusive)).await?;
    // A regular file in the place of `/dev/stdout` or `/dev/null` would swallow logs, and fill the disk.
    if how.create && target.kind == TargetKind::Device {
        return Err(Errno::NOTSUP.into());
    }
    let descriptor = open_in(target.dir, target.path, how).await?;
    Ok(Opened { descriptor, above_mounts: target.above_mounts })
}

/// Opens `path` relative to `dir`, and never leaves that directory.
pub(super) async fn open_in(dir: Dir, path: String, how: OpenHow) -> io::Result<Descriptor> {
    let Dir { dir, perms, .. } = dir;
    let mode = how.mode();
    if how.sync {
        return Err(Errno::NOTSUP.into());
    }
    if how.directory && (how.create || how.exclusive || how.truncate) {
        return Err(Errno::INVAL.into());
    }
    if perms.write_not_permitted() && mode.contains(OpenMode::WRITE) {
        return Err(Errno::PERM.into());
    }
    let opened = spawn_blocking(move || {
        let file = open_or_create(&dir, path.into(), how)?;
        let is_dir = file.metadata()?.is_dir();
        if let Some(owner) = how.owner.filter(|_| how.directory) {
            give(&file, owner);
        }
        io::Result::Ok((file, is_dir))
    });
    let (file, is_dir) = opened.await.unwrap_or_else(|panic| Err(panic.into()))?;
    Ok(if is_dir {
        Descriptor::Dir(Dir::new(file, perms, mode, false))
    } else {
        Descriptor::File(filesystem::File::new(file, perms, mode, false))
    })
}

fn open_or_create(dir: &File, mut path: PathBuf, how: OpenHow) -> io::Result<File> {
    for _ in 0..MAX_LINKS {
        if !(how.create && how.exclusive) {
            match find(dir, &path, how.follow) {
                Err(error) if how.create && error.kind() == io::ErrorKind::NotFound => {}
                found => return open_found(&found?, how),
            }
        }
        // Makes a regular file, and opens nothing that is there already.
        let mut options = OpenOptions::new();
        options.read(how.mode().contains(OpenMode::READ)).write(true).create_new(true);
        match open_below(dir, &path, &options) {
            Err(error) if !how.exclusive && error.kind() == io::ErrorKind::AlreadyExists => {}
            created => {
                return created.inspect(|file| how.owner.into_iter().for_each(|owner| give(file, owner)));
            }
        }
        // Either somebody else has just created the file, or the path is a link to a missing file, which is to be
        // created.
        if let Ok(target) = read_link(dir, &path) {
            path = path.parent().unwrap_or(Path::new("")).join(target);
        }
    }
    Err(Errno::LOOP.into())
}

/// Changes the owner of what was just created. A group from its directory stays: that is the pod's `fsGroup`.
fn give(file: &File, owner: FileOwner) {
    let has_own_group = file.metadata().is_ok_and(|file| file.gid() == rustix::process::getegid().as_raw());
    // Without root, and on some network file systems, the file stays this process's.
    let _ = std::os::unix::fs::fchown(file, Some(owner.user), owner.group.filter(|_| has_own_group));
}

/// An `O_PATH` handle to `path`, which does not open the file for I/O.
fn find(dir: &File, path: &Path, follow: bool) -> io::Result<File> {
    let follow = if follow { FollowSymlinks::Yes } else { FollowSymlinks::No };
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(OFlags::PATH.bits().cast_signed())._cap_fs_ext_follow(follow);
    open_below(dir, path, &options)
}

fn open_found(found: &File, how: OpenHow) -> io::Result<File> {
    let kind = found.metadata()?.file_type();
    if kind.is_symlink() {
        return Err(Errno::LOOP.into());
    }
    if how.directory && !kind.is_dir() {
        return Err(Errno::NOTDIR.into());
    }
    if !kind.is_file() && !kind.is_dir() {
        return Err(Errno::NOTSUP.into());
    }
    let mode = how.mode();
    let mut flags = OFlags::CLOEXEC;
    flags |= match (mode.contains(OpenMode::READ), mode.contains(OpenMode::WRITE)) {
        (true, true) => OFlags::RDWR,
        (false, true) => OFlags::WRONLY,
        _ => OFlags::RDONLY,
    };
    flags.set(OFlags::TRUNC, how.truncate);
    Ok(rustix::fs::open(format!("/proc/self/fd/{}", found.as_raw_fd()), flags, Mode::empty())?.into())
}
