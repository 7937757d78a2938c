//! The directories of the host that guests can open.

use std::{
    fmt,
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use rustix::fs::OFlags;
use wasmtime_wasi::{FsPerms, OpenMode, WasiCtxBuilder, filesystem::Dir};

#[derive(Debug, Clone)]
pub struct Mount {
    pub dir: HostDir,
    /// If only one file of the directory is mounted, its name. `guest_path` is then the path of the file.
    pub file: Option<String>,
    pub guest_path: String,
    pub read_only: bool,
}

/// A directory of the host.
#[derive(Clone)]
pub enum HostDir {
    /// Opened by its path when an instance needs it. Guests must not be able to replace any component of the path.
    At(PathBuf),
    /// Remains the same directory, even if it is moved or replaced. Takes a file descriptor.
    Open(OpenDir),
    /// Becomes an open one when an instance first needs it.
    Deferred(Arc<DeferredDir>),
}

/// The directory of [`HostDir::Deferred`].
pub struct DeferredDir {
    open: Box<dyn Fn() -> io::Result<File> + Send + Sync>,
    opened: OnceLock<HostDir>,
}

impl DeferredDir {
    fn get(&self) -> io::Result<&HostDir> {
        if let Some(dir) = self.opened.get() {
            return Ok(dir);
        }
        let dir = HostDir::open((self.open)()?);
        Ok(self.opened.get_or_init(|| dir))
    }
}

/// The directory of [`HostDir::Open`].
#[derive(Clone)]
pub struct OpenDir(Dir);

impl HostDir {
    /// A directory from an open handle, which need not be readable.
    pub fn open(handle: File) -> Self {
        Self::Open(OpenDir(Dir::new(handle, FsPerms::ReadOnly, OpenMode::READ, false)))
    }

    /// A directory whose handle `open` provides, once.
    pub fn deferred(open: impl Fn() -> io::Result<File> + Send + Sync + 'static) -> Self {
        Self::Deferred(Arc::new(DeferredDir { open: Box::new(open), opened: OnceLock::new() }))
    }

    /// A path to the directory. Valid while `self` exists, and empty if a deferred one cannot be opened.
    pub fn path(&self) -> PathBuf {
        match self {
            Self::At(path) => path.clone(),
            Self::Open(OpenDir(dir)) => format!("/proc/self/fd/{}", dir.dir.as_raw_fd()).into(),
            Self::Deferred(dir) => dir.get().map(Self::path).unwrap_or_default(),
        }
    }

    fn dir(&self) -> io::Result<Dir> {
        match self {
            Self::At(path) => {
                let flags = (OFlags::PATH | OFlags::DIRECTORY).bits().cast_signed();
                let dir = fs::OpenOptions::new().read(true).custom_flags(flags).open(path)?;
                Ok(Dir::new(dir, FsPerms::ReadOnly, OpenMode::READ, false))
            }
            Self::Open(OpenDir(dir)) => Ok(dir.clone()),
            Self::Deferred(dir) => dir.get()?.dir(),
        }
    }
}

impl From<PathBuf> for HostDir {
    fn from(path: PathBuf) -> Self {
        Self::At(path)
    }
}

impl fmt::Debug for HostDir {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path().fmt(formatter)
    }
}

impl Mount {
    /// Whether the guest gets a handle to the mount, which is one of `all`. A single file needs none inside another mount,
    /// and is better without: Go would take `/config.tmp` for a path in the mount `/config`.
    pub(crate) fn is_preopened(&self, all: &[Self]) -> bool {
        let path = Path::new(&self.guest_path);
        self.file.is_none()
            || !all.iter().any(|outer| outer.file.is_none() && path.starts_with(&outer.guest_path))
    }

    fn open(&self, all: &[Self]) -> Result<OpenMount, String> {
        let mut dir = self.dir.dir().map_err(|error| self.failed(&error))?;
        if !self.read_only {
            (dir.perms, dir.open_mode) = (FsPerms::ReadWrite, OpenMode::READ | OpenMode::WRITE);
        }
        let is_preopened = self.is_preopened(all);
        Ok(OpenMount { dir, guest_path: self.guest_path.clone(), file: self.file.clone(), is_preopened })
    }

    fn failed(&self, error: &dyn fmt::Display) -> String {
        format!("cannot open {} for the mount {}: {error}", self.dir.path().display(), self.guest_path)
    }

    /// Adds the mount to the context of a WASI 0.1 guest.
    pub(crate) fn preopen(&self, builder: &mut WasiCtxBuilder) -> Result<(), String> {
        let permissions = if self.read_only { FsPerms::ReadOnly } else { FsPerms::ReadWrite };
        let opened = builder.preopened_dir(self.dir.path(), &self.guest_path, permissions);
        opened.map(drop).map_err(|error| self.failed(&error.root_cause()))
    }
}

/// Why a mount cannot be opened. The message names the mount.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MountError(String);

/// An open mount, shared by instances.
pub struct OpenMount {
    pub dir: Dir,
    pub guest_path: String,
    /// The name of the file, if only a single one is mounted.
    pub file: Option<String>,
    /// Whether the guest gets a handle to it. If not, paths lead to it through the mount around it.
    pub is_preopened: bool,
}

/// Opens all mounts.
pub fn open_all(mounts: &[Mount]) -> Result<Arc<[OpenMount]>, MountError> {
    mounts.iter().map(|mount| mount.open(mounts).map_err(MountError)).collect()
}
