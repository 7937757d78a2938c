//! Confines SQLite's process as a compiler is: no files, sockets, signals or programs. For an import it can open the files of its
//! directory, and no others. For statements it keeps one temporary file without a name.

use std::{io, path::Path};

use nix::{
    libc,
    sched::{CloneFlags, unshare},
    unistd::chroot,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const MEMORY_BYTES: u64 = 4 << 30;

macro_rules! calls {
    ($($name:ident)*) => { &[$(libc::$name),*] };
}

const TIME_CALLS: &[libc::c_long] = calls!(SYS_gettimeofday);
const SCRATCH_CALLS: &[libc::c_long] = calls!(SYS_ftruncate SYS_pread64 SYS_pwrite64);
/// There are none for links, which could lead the parent to another file.
const FILE_CALLS: &[libc::c_long] = calls!(
    SYS_faccessat SYS_faccessat2 SYS_fchmod SYS_fcntl SYS_fdatasync SYS_fstat SYS_fsync SYS_ftruncate SYS_getcwd SYS_getdents64
    SYS_geteuid SYS_lseek SYS_mkdirat SYS_newfstatat SYS_openat SYS_pread64 SYS_pwrite64 SYS_readlinkat SYS_statx SYS_unlinkat
);
/// Older forms of the same calls.
#[cfg(target_arch = "x86_64")]
const OLDER_FILE_CALLS: &[libc::c_long] = calls!(
    SYS_access SYS_lstat SYS_mkdir SYS_open SYS_readlink SYS_rename SYS_renameat SYS_rmdir SYS_stat SYS_unlink
);
/// `renameat`, which the crate `libc` has no constant for on this processor.
#[cfg(target_arch = "aarch64")]
const OLDER_FILE_CALLS: &[libc::c_long] = &[38];

/// Confines this process, which must have one thread. If one step fails, the other still applies.
pub fn enter(needs_files: bool) -> io::Result<()> {
    if !needs_files {
        let size = Some(
            getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX).min(naru_sqlite_vfs::MAX_SCRATCH_BYTES),
        );
        let limited =
            setrlimit(Resource::Fsize, Rlimit { current: size, maximum: size }).map_err(io::Error::from);
        return naru_wasi_shim::confine_process(MEMORY_BYTES, &[TIME_CALLS, SCRATCH_CALLS].concat())
            .and(limited);
    }
    // Some distributions lack Landlock, and others forbid user namespaces.
    let restricted =
        change_root().or_else(|_| naru_project::restrict_to_dir(Path::new("."))).map_err(|error| {
            io::Error::other(format!("neither user namespaces nor Landlock are available: {error}"))
        });
    let calls = [TIME_CALLS, FILE_CALLS, OLDER_FILE_CALLS].concat();
    naru_wasi_shim::confine_process(MEMORY_BYTES, &calls).and(restricted)
}

fn change_root() -> nix::Result<()> {
    chroot(".").or_else(|_| unshare(CloneFlags::CLONE_NEWUSER).and_then(|()| chroot(".")))
}
