//! Finds the mount that a path leads to.
//!
//! A guest's library chooses a mount by the text at the beginning of a path. So it looks for `/data/../etc/motd` in the
//! mount `/data`, and for `/./data/file` in the root directory, where `data` is only an empty mount point. Such a path
//! is walked here name by name, through symbolic links, and continues in the mount that it names.
//!
//! The walk does not confine a guest. Its result is one of the guest's own mounts and a path, which is then resolved
//! beneath that mount like any other.

use std::{
    io::{self, ErrorKind},
    path::Path,
    sync::Arc,
};

use cap_primitives::fs::read_link_contents;
use naru_wasm_engine::{FileOwner, Guest, OpenMount};
use rustix::io::Errno;
use wasmtime::component::Resource;
use wasmtime_wasi::{
    filesystem::{Descriptor, Dir},
    runtime::spawn_blocking,
};

use super::{Files, MAX_PATH, OpenDirs, database_locks::DatabaseLocks};

/// The most names in a walk, including those in the targets of links.
const MAX_NAMES: usize = 256;
/// The devices that Linux containers have in `/dev`.
const DEVICES: [&str; 9] = ["full", "null", "random", "stderr", "stdin", "stdout", "tty", "urandom", "zero"];

/// A path as a guest gave it, with the directory that it is relative to.
pub(super) struct GuestPath {
    dir: Descriptor,
    path: String,
    /// `None` if the path needs no walk.
    start: Option<Start>,
    /// The owner of the files that the guest creates.
    pub owner: Option<FileOwner>,
    /// `None` unless the path may be the lock of a database.
    pub locks: Option<DatabaseLocks>,
}

/// The directory and path to use in place of the guest's.
pub(super) struct Target {
    pub dir: Dir,
    pub path: String,
    /// Whether they differ from the guest's.
    pub is_moved: bool,
    pub kind: TargetKind,
    /// The absolute path in the container, if there are mounts below it.
    pub above_mounts: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetKind {
    Ordinary,
    MountedDir,
    MountedFile,
    /// One of [`DEVICES`].
    Device,
}

/// The directory in which a walk begins: a mount, or an open directory with mounts below it.
struct Start {
    mounts: Arc<[OpenMount]>,
    /// The absolute path in the container.
    path: String,
    /// Paths cannot leave other directories upwards. Programs rely on that to confine their users' paths.
    is_mount: bool,
}

impl GuestPath {
    pub fn new(guest: &mut Guest, dir: Descriptor, path: String) -> Self {
        let start = match &dir {
            Descriptor::Dir(dir) => Start::find(guest.state::<Files>(), dir),
            Descriptor::File(_) => None,
        };
        let start = start.filter(|start| start.needs_walk(&path));
        let locks = guest.state::<Files>().locks.for_path(&path);
        Self { dir, path, start, locks, owner: guest.environment().program.owner }
    }

    /// As [`GuestPath::new`], with a component's handle.
    pub fn at(guest: &mut Guest, dir: &Resource<Descriptor>, path: String) -> wasmtime::Result<Self> {
        let dir = guest.table().get(dir)?.clone();
        Ok(Self::new(guest, dir, path))
    }

    /// Resolves the path of a file to look at. `follow` applies to a link at its end.
    pub async fn resolve(self, follow: bool) -> io::Result<Target> {
        let follow = follow || self.path.ends_with('/');
        self.target(follow).await
    }

    /// Resolves the path of a directory entry, which may itself be a link.
    pub async fn resolve_entry(self) -> io::Result<Target> {
        self.target(false).await
    }

    async fn target(self, follow: bool) -> io::Result<Target> {
        let Self { dir, path, start, .. } = self;
        let Descriptor::Dir(dir) = dir else { return Err(Errno::NOTDIR.into()) };
        let given = Target { dir, path, is_moved: false, kind: TargetKind::Ordinary, above_mounts: None };
        match start {
            Some(start) => spawn_blocking(move || start.target(given, follow)).await,
            None => Ok(given),
        }
    }
}

impl Start {
    fn find(dirs: &OpenDirs, dir: &Dir) -> Option<Self> {
        let mounts = dirs.mounts.clone()?;
        let (path, is_mount) = match mounts.iter().find(|mount| Arc::ptr_eq(&mount.dir.dir, &dir.dir)) {
            Some(mount) => (mount.guest_path.clone(), true),
            None => {
                let mut known = dirs.above_mounts.iter();
                let (_, path) = known.find(|(open, _)| std::ptr::eq(open.as_ptr(), Arc::as_ptr(&dir.dir)))?;
                (path.clone(), false)
            }
        };
        Some(Self { mounts, path, is_mount })
    }

    /// A walk takes system calls, so ordinary paths in a volume that has no mounts inside go without. Empty and absolute
    /// paths fail either way.
    fn needs_walk(&self, path: &str) -> bool {
        let is_file = |mount: &OpenMount| mount.file.is_some() && mount.guest_path == self.path;
        !(path.is_empty() || path.starts_with('/'))
            && (self.has_mounts_below(&self.path)
                || self.mounts.iter().any(is_file)
                || names(path).any(|name| name == "..")
                || names(path).next_back().is_none_or(|name| DEVICES.contains(&name)))
    }

    /// Blocks.
    fn target(&self, given: Target, follow: bool) -> io::Result<Target> {
        // These endings demand a directory.
        let ending = match given.path.trim_end_matches('/').rsplit('/').next() {
            Some("." | "..") => "/.",
            _ if given.path.ends_with('/') => "/",
            _ => "",
        };
        let (whole, is_moved) = self.walk(&given.path, follow || ending == "/.")?;
        let (index, rest) = self.mount_of(&whole).ok_or(Errno::PERM)?;
        let (mount, absolute) = (&self.mounts[index], format!("/{}", whole.join("/")));
        let is_device = absolute.strip_prefix("/dev/").is_some_and(|name| DEVICES.contains(&name));
        let (kind, path) = match (&mount.file, rest.is_empty()) {
            (Some(file), true) => (TargetKind::MountedFile, file.clone()),
            (Some(_), false) => return Err(Errno::NOTDIR.into()),
            (None, true) => (TargetKind::MountedDir, ".".to_owned()),
            (None, false) if is_device => (TargetKind::Device, rest.join("/") + ending),
            (None, false) => (TargetKind::Ordinary, rest.join("/") + ending),
        };
        let above_mounts = self.has_mounts_below(&absolute).then_some(absolute);
        Ok(if is_moved || kind == TargetKind::MountedFile {
            Target { dir: mount.dir.clone(), path, is_moved: true, kind, above_mounts }
        } else {
            // The kernel has the exact errors, and follows the links of a ConfigMap in one step.
            Target { kind, above_mounts, ..given }
        })
    }

    /// Returns the names of the absolute path, and whether the walk has left its directory or its mount on the way.
    fn walk(&self, path: &str, follow: bool) -> io::Result<(Vec<String>, bool)> {
        if path.len() > MAX_PATH as usize {
            return Err(Errno::NAMETOOLONG.into());
        }
        let mount_index = |whole: &[String]| self.mount_of(whole).map(|(index, _)| index);
        let mut whole: Vec<String> = names(&self.path).map(str::to_owned).collect();
        let (depth, first_mount) = (whole.len(), mount_index(&whole));
        let mut ahead: Vec<String> = names(path).rev().map(str::to_owned).collect();
        let (mut steps, mut has_links, mut is_moved) = (0, false, false);
        while let Some(name) = ahead.pop() {
            steps += 1;
            if steps + ahead.len() > MAX_NAMES {
                return Err(if has_links { Errno::LOOP } else { Errno::NAMETOOLONG }.into());
            }
            let mut leaves_dir = false;
            if name == ".." {
                leaves_dir = whole.len() <= depth;
                whole.pop();
            } else {
                whole.push(name);
                if (follow || !ahead.is_empty())
                    && let Some(target) = self.link_target(&whole)?
                {
                    has_links = true;
                    leaves_dir = target.starts_with('/');
                    whole.truncate(if leaves_dir { 0 } else { whole.len() - 1 });
                    ahead.extend(names(&target).rev().map(str::to_owned));
                }
            }
            if leaves_dir && !self.is_mount {
                return Err(Errno::PERM.into());
            }
            is_moved |= leaves_dir || mount_index(&whole) != first_mount;
        }
        Ok((whole, is_moved))
    }

    /// `None` if the file at the absolute path is no link, or does not exist.
    fn link_target(&self, whole: &[String]) -> io::Result<Option<String>> {
        let Some((index, rest)) = self.mount_of(whole) else { return Ok(None) };
        let mount = &self.mounts[index];
        if rest.is_empty() || mount.file.is_some() {
            return Ok(None);
        }
        match read_link_contents(&mount.dir.dir, Path::new(&rest.join("/"))) {
            Ok(target) => target.into_os_string().into_string().map(Some).map_err(|_| Errno::ILSEQ.into()),
            Err(error) => match error.kind() {
                ErrorKind::InvalidInput | ErrorKind::NotFound | ErrorKind::NotADirectory => Ok(None),
                _ => Err(error),
            },
        }
    }

    /// The index of the innermost mount that has the absolute path, and the path in that mount.
    fn mount_of<'a>(&self, whole: &'a [String]) -> Option<(usize, &'a [String])> {
        let candidates = self.mounts.iter().enumerate().filter_map(|(index, mount)| {
            let depth = names(&mount.guest_path).count();
            let is_inside = names(&mount.guest_path).eq(whole.iter().take(depth).map(String::as_str));
            is_inside.then_some((depth, index))
        });
        candidates.max().map(|(depth, index)| (index, &whole[depth..]))
    }

    fn has_mounts_below(&self, path: &str) -> bool {
        let path = Path::new(path);
        let mut points = self.mounts.iter().map(|mount| Path::new(&mount.guest_path));
        points.any(|point| point != path && point.starts_with(path))
    }
}

fn names(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.split('/').filter(|name| !matches!(*name, "" | "."))
}
