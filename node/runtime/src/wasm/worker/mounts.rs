//! Opens directories for a worker.
//!
//! A plain descriptor of a directory leads to its parents, too. That of a detached bind mount does not: `..` ends at its
//! root. So a worker's mount namespace stays empty, and nothing has to be unmounted when a container exits.

use std::{
    ffi::CString,
    fs, io,
    os::{
        fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::Path,
    sync::LazyLock,
};

use naru_shares::{Permit, Pool};
use naru_wasi_shim::MachineCode;
use nix::libc;
use rustix::{
    fs::{Mode, OFlags},
    process::{Resource, getrlimit},
};

/// From `linux/mount.h`.
const OPEN_TREE_CLONE: libc::c_int = 1;
const READ_ONLY: u64 = 1;
/// `nosuid` and `nodev`.
const HARMLESS: u64 = 2 | 4;
const NO_EXEC: u64 = 8;

/// Why workers get no user, namespaces and mounts of their own. `None` if they do.
pub fn unavailable_reason() -> Option<&'static str> {
    static FOUND: LazyLock<Option<&str>> = LazyLock::new(|| {
        let has_all_users = |map: String| map.split_whitespace().eq(["0", "0", "4294967295"]);
        if !rustix::process::geteuid().is_root() {
            Some("the runtime is not root")
        } else if !fs::read_to_string("/proc/self/uid_map").map_or(true, has_all_users) {
            Some("the runtime is in a user namespace")
        } else {
            detached_mount("/dev/null".as_ref(), 0)
                .err()
                .map(|_| "that needs CAP_SYS_ADMIN, and Linux 5.12 or later")
        }
    });
    *FOUND
}

/// Counts the mounts of a container. Each takes a descriptor in its worker, and one of the kernel's mount namespaces.
///
/// # Errors
/// A user-facing message.
pub fn reserve(namespace: &str, count: usize) -> Result<Permit, String> {
    static MOUNTS: LazyLock<Pool> = LazyLock::new(|| {
        let namespaces = fs::read_to_string("/proc/sys/user/max_mnt_namespaces").ok();
        let namespaces =
            namespaces.and_then(|text| text.trim().parse().ok()).filter(|_| unavailable_reason().is_none());
        let limit = namespaces.into_iter().chain(getrlimit(Resource::Nofile).current).min();
        Pool::new("mounts of WebAssembly containers", limit.unwrap_or(1 << 20) / 2)
    });
    MOUNTS.share(namespace).try_take(count as u64).map_err(|error| error.to_string())
}

/// Opens the directory `path`, with the mounts below it. That confines a worker only if there is no
/// [`unavailable_reason`].
pub fn open(path: &Path, read_only: bool) -> io::Result<OwnedFd> {
    if unavailable_reason().is_none() {
        return detached_mount(path, NO_EXEC | if read_only { READ_ONLY } else { 0 });
    }
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Opens the workers' program. Started by its path, a worker could change its owner through `/proc/self/exe`.
pub fn open_program(path: &Path) -> io::Result<OwnedFd> {
    detached_mount(path, READ_ONLY)
}

/// Opens code so that a worker cannot change it. It could open a plain descriptor again, for writing. May block.
pub fn open_code(code: &MachineCode) -> io::Result<OwnedFd> {
    if !code.is_intact() {
        return Err(io::Error::other(
            "its compiled code is damaged, and is compiled again at its next start",
        ));
    }
    if unavailable_reason().is_some() {
        return Ok(code.file.try_clone()?.into());
    }
    // A file that is in memory, or has left the cache, cannot be mounted.
    detached_mount(format!("/proc/self/fd/{}", code.file.as_raw_fd()).as_ref(), READ_ONLY)
        .or_else(|_| Ok(code.sealed_copy()?.into()))
}

#[allow(unsafe_code, reason = "libc has no wrappers for these system calls")]
fn detached_mount(path: &Path, attributes: u64) -> io::Result<OwnedFd> {
    let checked = |result: libc::c_long| {
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as libc::c_int) }
    };
    let path = CString::new(path.as_os_str().as_bytes())?;
    let flags = OPEN_TREE_CLONE | libc::O_CLOEXEC | libc::AT_RECURSIVE;
    // SAFETY: `path` is a C string, and the result is a new descriptor.
    let mount = unsafe {
        OwnedFd::from_raw_fd(checked(libc::syscall(
            libc::SYS_open_tree,
            libc::AT_FDCWD,
            path.as_ptr(),
            flags,
        ))?)
    };
    // `struct mount_attr`: what is set, what is cleared, the propagation, and a user namespace.
    let attributes: [u64; 4] = [HARMLESS | attributes, 0, libc::MS_PRIVATE, 0];
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    // SAFETY: the kernel reads a C string, and as many bytes of `attributes` as it has.
    checked(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    })?;
    Ok(mount)
}
