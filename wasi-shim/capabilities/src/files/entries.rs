//! The operations on directory entries, for all versions of WASI. To be called in the scope of the guest's file threads.
//!
//! To the kernel, a mount point is an ordinary file or directory. A guest that replaced it would write to a file that is
//! in no volume, so that is refused here with `EBUSY`, as on Linux. So is the move of a directory with mounts below it,
//! which could not move with it. The host's own mount points in a volume are refused, too (see [`Entry`]).

use std::{fs::File, io, path::Path};

use cap_primitives::fs::{self, DirOptions};
use rustix::io::Errno;
use wasmtime_wasi::runtime::spawn_blocking;

use super::{
    open::{OpenHow, open_in},
    paths::{GuestPath, Target, TargetKind},
};

/// A directory entry that is about to be removed, renamed or replaced, and on which the host has mounted nothing.
///
/// Its parent is open, so that a guest cannot exchange a directory of the path between the check and the operation.
struct Entry<'a> {
    start: &'a File,
    /// `None` if that is `start`.
    parent: Option<File>,
    /// The path in the parent. It keeps an ending that demands a directory.
    name: &'a Path,
}

impl<'a> Entry<'a> {
    /// Blocks.
    fn find(start: &'a File, path: &'a str) -> io::Result<Self> {
        let whole = Path::new(path);
        // A path that ends in `..` names no entry, and every operation on it fails.
        let (Some(parent), Some(name)) = (whole.parent(), whole.file_name()) else {
            return Ok(Self { start, parent: None, name: whole });
        };
        let length = parent.as_os_str().len();
        let parent = (length > 0).then(|| fs::open_dir(start, parent)).transpose()?;
        let entry = Self { start, parent, name: Path::new(path[length..].trim_start_matches('/')) };
        naru_files::refuse_mount_point(entry.dir(), Path::new(name))?;
        Ok(entry)
    }

    /// The name, if it has no slash, and so cannot lead out of the parent.
    fn plain_name(&self) -> Option<&str> {
        self.name.to_str().filter(|name| !name.contains('/'))
    }

    fn dir(&self) -> &File {
        self.parent.as_ref().unwrap_or(self.start)
    }
}

pub(super) async fn create_dir(mut path: GuestPath) -> io::Result<()> {
    let (owner, locks) = (path.owner, path.locks.take());
    let target = writable(path.resolve_entry().await?)?;
    let (dir, name) = (target.dir.clone(), target.path.clone());
    spawn_blocking(move || {
        if let Some(locks) = locks
            && let Ok(entry) = Entry::find(&dir.dir, &name)
            && let Some(name) = entry.plain_name()
            && locks.acquire(entry.dir(), name)?
        {
            return Ok(());
        }
        fs::create_dir(&dir.dir, Path::new(&name), &DirOptions::new())
    })
    .await?;
    if let Some(owner) = owner {
        let _ = open_in(target.dir, target.path, OpenHow::new_dir(owner)).await; // It may be gone again.
    }
    Ok(())
}

pub(super) async fn remove_dir(mut path: GuestPath) -> io::Result<()> {
    let locks = path.locks.take();
    let target = path.resolve_entry().await?;
    if target.kind == TargetKind::MountedDir {
        return Err(Errno::BUSY.into());
    }
    let Target { dir, path, .. } = writable(target)?;
    spawn_blocking(move || {
        let entry = Entry::find(&dir.dir, &path)?;
        let removed = fs::remove_dir(entry.dir(), entry.name);
        if let Some((locks, name)) = locks.zip(entry.plain_name()) {
            locks.release(entry.dir(), name)?;
        }
        removed
    })
    .await
}

pub(super) async fn remove_file(path: GuestPath) -> io::Result<()> {
    let target = path.resolve_entry().await?;
    if target.kind == TargetKind::MountedFile {
        return Err(Errno::BUSY.into());
    }
    let Target { dir, path, .. } = writable(target)?;
    spawn_blocking(move || {
        let entry = Entry::find(&dir.dir, &path)?;
        fs::remove_file(entry.dir(), entry.name)
    })
    .await
}

pub(super) async fn rename(old: GuestPath, new: GuestPath) -> io::Result<()> {
    let old = old.resolve_entry().await?;
    let new = new.resolve_entry().await?;
    if is_busy(&old) || is_busy(&new) {
        return Err(Errno::BUSY.into());
    }
    let (mut old, new) = (writable(old)?, writable(new)?);
    // A final slash in either path demands a directory, but `fs::rename` heeds only the first.
    if new.path.ends_with('/') {
        old.path.push('/');
    }
    spawn_blocking(move || {
        let (from, to) = (Entry::find(&old.dir.dir, &old.path)?, Entry::find(&new.dir.dir, &new.path)?);
        fs::rename(from.dir(), from.name, to.dir(), to.name)
    })
    .await
}

pub(super) async fn hard_link(old: GuestPath, new: GuestPath, follow: bool) -> io::Result<()> {
    let old = writable(old.resolve_entry().await?)?;
    let new = writable(new.resolve_entry().await?)?;
    if follow {
        return Err(Errno::INVAL.into());
    }
    if old.kind == TargetKind::MountedFile {
        return Err(Errno::XDEV.into());
    }
    spawn_blocking(move || {
        fs::hard_link(&old.dir.dir, Path::new(&old.path), &new.dir.dir, Path::new(&new.path))
    })
    .await
}

pub(super) async fn symlink(content: String, path: GuestPath) -> io::Result<()> {
    let Target { dir, path, .. } = writable(path.resolve_entry().await?)?;
    spawn_blocking(move || fs::symlink(Path::new(&content), &dir.dir, Path::new(&path))).await
}

pub(super) async fn read_link(path: GuestPath) -> io::Result<String> {
    let Target { dir, path, .. } = path.resolve_entry().await?;
    let content = spawn_blocking(move || fs::read_link(&dir.dir, Path::new(&path))).await?;
    content.into_os_string().into_string().map_err(|_| Errno::ILSEQ.into())
}

fn writable(target: Target) -> io::Result<Target> {
    if target.dir.perms.write_not_permitted() { Err(Errno::PERM.into()) } else { Ok(target) }
}

fn is_busy(target: &Target) -> bool {
    matches!(target.kind, TargetKind::MountedDir | TargetKind::MountedFile) || target.above_mounts.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_of_the_host_is_busy_however_it_is_spelled() {
        let root = File::open("/").unwrap();
        let find = |path: &str| {
            let entry = Entry::find(&root, path).map_err(|error| Errno::from_io_error(&error));
            entry.map(|entry| entry.name.to_str().unwrap().to_owned())
        };
        for path in ["proc", "proc//", "./proc", "dev/../proc/.", "dev/.././proc"] {
            assert_eq!(find(path), Err(Some(Errno::BUSY)), "{path}");
        }
        for (path, name) in [("missing", "missing"), ("proc//missing/", "missing/"), ("dev/..", "dev/..")] {
            assert_eq!(find(path), Ok(name.to_owned()), "{path}");
        }
    }
}
