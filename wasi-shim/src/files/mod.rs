//! Our parts of wasi:filesystem: mounts, and limits for what guests make the host hold. There is one file for each
//! version of the interface.
//!
//! - Mounts are opened when a guest requests them, once for all instances that exist at the same time. Each pod has a
//!   mount with its service account's token, which most guests never read.
//! - In WASI, only directories can be mounted. For a single file, we mount its directory at the path of the file.
//!   Guests find the mount with the longest matching path, and then request "." in it, which we translate to the file.
//! - Guests open regular files and directories only (see `open`). wasmtime's own functions would open whatever is
//!   there, so none of them gets the path of a file to open.
//! - Each open file takes one of the process's descriptors (see `descriptors`). The names in a directory that is being
//!   read count as memory of the guest.

/// Defines `how`, which translates a guest's open flags. Each WASI version has the same flag names, but distinct types.
macro_rules! define_how {
    () => {
        fn how(path_flags: PathFlags, open_flags: OpenFlags, flags: DescriptorFlags) -> OpenHow {
            OpenHow {
                follow: path_flags.contains(PathFlags::SYMLINK_FOLLOW),
                create: open_flags.contains(OpenFlags::CREATE),
                exclusive: open_flags.contains(OpenFlags::EXCLUSIVE),
                truncate: open_flags.contains(OpenFlags::TRUNCATE),
                directory: open_flags.contains(OpenFlags::DIRECTORY),
                read: flags.contains(DescriptorFlags::READ),
                write: flags.contains(DescriptorFlags::WRITE),
                sync: flags.contains(DescriptorFlags::FILE_INTEGRITY_SYNC)
                    || flags.contains(DescriptorFlags::DATA_INTEGRITY_SYNC)
                    || flags.contains(DescriptorFlags::REQUESTED_WRITE_SYNC),
            }
        }
    };
}

mod open;
mod v01;
mod v02;
mod v03;

use std::{
    fmt,
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
    path::PathBuf,
    sync::Arc,
};

use rustix::fs::OFlags;
use wasmtime::component::{HasData, Linker, Resource};
use wasmtime_wasi::{
    FsPerms, OpenMode, WasiCtxBuilder,
    filesystem::{Descriptor, Dir},
    p2::bindings::filesystem::preopens as preopens02,
    p3::bindings::filesystem::preopens as preopens03,
};

use crate::{Mount, guest::Guest, pooled_engine::EngineKind};

/// The memory for reading a directory, as a multiple of the directory's size in the file system.
const LISTING: u64 = 8;

/// Replaces functions that are already linked. The linkers must allow shadowing.
pub fn add_to_linkers(
    core: &mut wasmtime::Linker<Guest>,
    components: &mut Linker<Guest>,
    engine_kind: EngineKind,
) -> wasmtime::Result<()> {
    v01::add_to_linker(core)?;
    preopens02::add_to_linker::<Guest, Preopens>(components, |guest| guest)?;
    v02::add_to_linker(components)?;
    if engine_kind.is_concurrent() {
        preopens03::add_to_linker::<Guest, Preopens>(components, |guest| guest)?;
        v03::add_to_linker(components)?;
    }
    Ok(())
}

/// A directory of the host.
#[derive(Clone)]
pub enum HostDir {
    /// Opened by its path when an instance needs it. Guests must not be able to replace any component of the path.
    At(PathBuf),
    /// Remains the same directory, even if it is moved or replaced. Takes a file descriptor.
    Open(OpenDir),
}

/// The directory of [`HostDir::Open`].
#[derive(Clone)]
pub struct OpenDir(Dir);

impl HostDir {
    /// A directory from an open handle, which need not be readable.
    pub fn open(handle: File) -> Self {
        Self::Open(OpenDir(Dir::new(handle, FsPerms::ReadOnly, OpenMode::READ, false)))
    }

    /// A path to the directory. Valid while `self` exists.
    pub fn path(&self) -> PathBuf {
        match self {
            Self::At(path) => path.clone(),
            Self::Open(OpenDir(dir)) => format!("/proc/self/fd/{}", dir.dir.as_raw_fd()).into(),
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
    fn open(&self) -> Result<OpenMount, String> {
        let mut dir = self.dir.dir().map_err(|error| self.failed(&error))?;
        if !self.read_only {
            (dir.perms, dir.open_mode) = (FsPerms::ReadWrite, OpenMode::READ | OpenMode::WRITE);
        }
        Ok(OpenMount { dir, guest_path: self.guest_path.clone(), file: self.file.clone() })
    }

    fn failed(&self, error: &dyn fmt::Display) -> String {
        format!("cannot open {} for the mount {}: {error}", self.dir.path().display(), self.guest_path)
    }

    /// Adds the mount to the context of a WASI 0.1 guest.
    pub fn preopen(&self, builder: &mut WasiCtxBuilder) -> Result<(), String> {
        let permissions = if self.read_only { FsPerms::ReadOnly } else { FsPerms::ReadWrite };
        let opened = builder.preopened_dir(self.dir.path(), &self.guest_path, permissions);
        opened.map(drop).map_err(|error| self.failed(&error.root_cause()))
    }
}

/// An open mount, shared by instances.
pub struct OpenMount {
    dir: Dir,
    guest_path: String,
    /// The name of the file, if only a single one is mounted.
    file: Option<String>,
}

/// Opens all mounts.
pub fn open_all(mounts: &[Mount]) -> Result<Arc<[OpenMount]>, String> {
    mounts.iter().map(Mount::open).collect()
}

struct Preopens;

impl HasData for Preopens {
    type Data<'a> = &'a mut Guest;
}

fn directories(guest: &mut Guest) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
    let mounts = guest.environment().open_mounts().map_err(wasmtime::Error::msg)?;
    guest.mounts = Some(mounts.clone());
    let table = guest.table();
    let handle =
        |mount: &OpenMount| Ok((table.push(Descriptor::Dir(mount.dir.clone()))?, mount.guest_path.clone()));
    mounts.iter().map(handle).collect()
}

impl preopens02::Host for &mut Guest {
    fn get_directories(&mut self) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
        directories(self)
    }
}

impl preopens03::Host for &mut Guest {
    fn get_directories(&mut self) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
        directories(self)
    }
}

/// Translates "." to the file, if `dir` is the mount of a single file. Other paths remain as they are.
fn mounted_file(guest: &mut Guest, dir: &Resource<Descriptor>, path: String) -> String {
    let Some(mounts) = guest.mounts.clone().filter(|_| path == ".") else { return path };
    let Ok(Descriptor::Dir(dir)) = guest.table().get(dir) else { return path };
    let mount = mounts.iter().find(|mount| Arc::ptr_eq(&mount.dir.dir, &dir.dir));
    mount.and_then(|mount| mount.file.clone()).unwrap_or(path)
}

/// Converts the result of [`open::open`] for the guest: a handle, which counts as an open file.
fn handle_to<E: From<io::Error>>(
    guest: &mut Guest,
    opened: io::Result<Descriptor>,
) -> wasmtime::Result<(Result<Resource<Descriptor>, E>,)> {
    let opened = match opened {
        Ok(opened) => opened,
        Err(error) => return Ok((Err(error.into()),)),
    };
    let file = match &opened {
        Descriptor::File(file) => file.file.clone(),
        Descriptor::Dir(dir) => dir.dir.clone(),
    };
    let handle = guest.table().push(opened)?;
    guest.environment().open_files.add(&file);
    Ok((Ok(handle),))
}
