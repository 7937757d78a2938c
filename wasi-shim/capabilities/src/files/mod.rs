//! Our parts of wasi:filesystem: mounts, and limits for what guests make the host hold. There is one file for each
//! version of the interface.
//!
//! - Mounts are opened when a guest requests them, once for all instances that exist at the same time. Each pod has a
//!   mount with its service account's token, which most guests never read.
//! - A path can lead from one mount to another (see `paths`). Mount points stay where they are (see `entries`).
//! - In WASI, only directories can be mounted. Guests reach a single file through the mount around it. If there is none,
//!   they get the file's directory at the path of the file, and request "." in it, which we translate to the file.
//! - Guests open regular files and directories only (see `open`). wasmtime's own functions would open whatever is
//!   there, so none of them gets the path of a file to open.
//! - Each open file takes one of the process's descriptors (see `descriptors`). The names in a directory that is being
//!   read count as memory of the guest.
//! - The lock of a guest's own SQLite ends with its instance (see `database_locks`).
//! - Operations block on the namespace's [`FileThreads`](naru_wasm_engine::FileThreads). For that, every function of
//!   0.2 and 0.3 that can block is defined here again. A core module is in their scope as a whole.
//!
//! Specification: <https://github.com/WebAssembly/WASI/tree/main/proposals/filesystem>

/// Defines the conversions of flags and errors. WASI 0.2 and 0.3 have the same names for them, but distinct types.
macro_rules! define_conversions {
    () => {
        /// wasmtime's own conversion turns `EXDEV` into an I/O error.
        pub(super) fn error_code(error: std::io::Error) -> ErrorCode {
            if error.kind() == std::io::ErrorKind::CrossesDevices {
                ErrorCode::CrossDevice
            } else {
                error.into()
            }
        }

        fn follows(flags: PathFlags) -> bool {
            flags.contains(PathFlags::SYMLINK_FOLLOW)
        }

        fn how(path_flags: PathFlags, open_flags: OpenFlags, flags: DescriptorFlags) -> OpenHow {
            OpenHow {
                follow: follows(path_flags),
                create: open_flags.contains(OpenFlags::CREATE),
                exclusive: open_flags.contains(OpenFlags::EXCLUSIVE),
                truncate: open_flags.contains(OpenFlags::TRUNCATE),
                directory: open_flags.contains(OpenFlags::DIRECTORY),
                read: flags.contains(DescriptorFlags::READ),
                write: flags.contains(DescriptorFlags::WRITE),
                sync: flags.contains(DescriptorFlags::FILE_INTEGRITY_SYNC)
                    || flags.contains(DescriptorFlags::DATA_INTEGRITY_SYNC)
                    || flags.contains(DescriptorFlags::REQUESTED_WRITE_SYNC),
                owner: None,
            }
        }
    };
}

/// Calls the macro `$forward` with the methods of `descriptor` that need only the file threads, in 0.2 and 0.3 alike.
macro_rules! with_forwarded_methods {
    ($forward:ident) => {
        $forward!(
            advise(file, offset, length, advice),
            sync(file),
            sync_data(file),
            get_flags(file),
            get_type(file),
            set_size(file, size),
            set_times(file, accessed, modified),
            stat(file),
            metadata_hash(file)
        );
    };
}

/// Calls the macro `$define` with the methods of `descriptor` that `entries` implements, in 0.2 and 0.3 alike. Brackets
/// pair each path with the directory that it is relative to. In the call, the path is a `GuestPath` of both.
macro_rules! with_entry_methods {
    ($define:ident) => {
        $define!(
            create_directory_at(dir, path)[dir, path] => entries::create_dir(path),
            link_at(dir, flags, old, new_dir, new)[dir, old][new_dir, new] => entries::hard_link(old, new, follows(flags)),
            readlink_at(dir, path)[dir, path] => entries::read_link(path),
            remove_directory_at(dir, path)[dir, path] => entries::remove_dir(path),
            rename_at(dir, old, new_dir, new)[dir, old][new_dir, new] => entries::rename(old, new),
            symlink_at(dir, content, path)[dir, path] => entries::symlink(content, path),
            unlink_file_at(dir, path)[dir, path] => entries::remove_file(path)
        );
    };
}

mod database_locks;
mod entries;
mod open;
mod paths;
mod v01;
mod v02;
mod v02_streams;
mod v03;
mod v03_streams;

use std::{
    collections::HashMap,
    fs::File,
    io,
    sync::{Arc, Weak},
};

use naru_wasm_engine::{
    Capability, ContainerContext, Environment, Guest, HeldMemory, Linkers, OpenMount, SettingsError,
};
use wasmtime::component::{HasData, Resource};
use wasmtime_wasi::{
    filesystem::{Descriptor, Dir},
    p1::types::Fd,
    p2::bindings::filesystem::preopens as preopens02,
    p3::bindings::filesystem::preopens as preopens03,
};

pub use self::v02::{open_at, replace_file_functions};
use self::{database_locks::DatabaseLocks, open::Opened};

/// The memory for reading a directory, as a multiple of the directory's size in the file system.
const LISTING: u64 = 8;
/// The longest path on Linux, in bytes.
const MAX_PATH: u32 = 4095;

/// The mounts of a guest.
pub struct Files;

impl Capability for Files {
    type Container = ();
    type Instance = OpenDirs;
    const IMPORTS: &[&str] = &[];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        v01::add_to_linker(&mut linkers.core)?;
        preopens02::add_to_linker::<Guest, Self>(&mut linkers.components, |guest| Preopens(guest))?;
        v02::add_to_linker(&mut linkers.components)?;
        if linkers.is_concurrent {
            preopens03::add_to_linker::<Guest, Self>(&mut linkers.components, |guest| Preopens(guest))?;
            v03::add_to_linker(&mut linkers.components)?;
        }
        Ok(())
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) -> OpenDirs {
        OpenDirs::default()
    }
}

/// The directories that an instance has open.
#[derive(Default)]
pub struct OpenDirs {
    /// The mounts, once the guest has requested them.
    mounts: Option<Arc<[OpenMount]>>,
    /// The open directories that have mounts below them, with their absolute paths in the container.
    above_mounts: Vec<(Weak<File>, String)>,
    /// All directories of a core module, by descriptor number.
    numbered: HashMap<Fd, Dir>,
    /// Memory for directories that are being read, by the handle of the stream.
    listings: HashMap<u32, HeldMemory>,
    locks: DatabaseLocks,
}

pub struct Preopens<'a>(&'a mut Guest);

impl HasData for Files {
    type Data<'a> = Preopens<'a>;
}

/// `wasi:filesystem/preopens#get-directories`.
pub fn directories(guest: &mut Guest) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
    let mounts = guest.environment().open_mounts().map_err(wasmtime::Error::new)?;
    guest.state::<Files>().mounts = Some(mounts.clone());
    let table = guest.table();
    let handle =
        |mount: &OpenMount| Ok((table.push(Descriptor::Dir(mount.dir.clone()))?, mount.guest_path.clone()));
    mounts.iter().filter(|mount| mount.is_preopened).map(handle).collect()
}

impl preopens02::Host for Preopens<'_> {
    fn get_directories(&mut self) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
        directories(self.0)
    }
}

impl preopens03::Host for Preopens<'_> {
    fn get_directories(&mut self) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
        self.0.stop_counting_inputs();
        directories(self.0)
    }
}

/// Converts the result of [`open::open`] for the guest: a handle, which counts as an open file.
fn handle_to<E: From<io::Error>>(
    guest: &mut Guest,
    opened: io::Result<Opened>,
) -> wasmtime::Result<(Result<Resource<Descriptor>, E>,)> {
    let opened = match opened {
        Ok(opened) => opened.register(guest),
        Err(error) => return Ok((Err(error.into()),)),
    };
    let file = match &opened {
        Descriptor::File(file) => {
            guest.state::<Files>().locks.add_file(&file.file);
            file.file.clone()
        }
        Descriptor::Dir(dir) => dir.dir.clone(),
    };
    let handle = guest.table().push(opened)?;
    guest.environment().open_files.add(&file);
    Ok((Ok(handle),))
}
