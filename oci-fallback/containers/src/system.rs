//! System calls that are not in the features of `rustix` which the rest of the tree uses. More features would rebuild
//! everything above it, wasmtime included.
#![allow(unsafe_code)] // A few calls, each with its reason.

use std::{
    ffi::CString,
    io,
    os::{
        fd::{OwnedFd, RawFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    ptr,
};

use tokio::io::unix::AsyncFd;

/// Mounts `source` on `target`. `flags` are libc's `MS_*`.
pub(crate) fn mount(
    source: &Path,
    target: &Path,
    kind: &str,
    flags: libc::c_ulong,
    data: &str,
) -> io::Result<()> {
    let (source, target) = (path(source)?, path(target)?);
    let (kind, data) = (CString::new(kind)?, CString::new(data)?);
    // SAFETY: all pointers are to strings that end with a zero and live until the call returns.
    check(unsafe {
        libc::mount(source.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, data.as_ptr().cast())
    })
}

/// Unmounts all that is mounted on `target`. Succeeds if nothing is, or if the path does not exist.
pub(crate) fn unmount(target: &Path) -> io::Result<()> {
    loop {
        match detach(target) {
            Ok(()) => (), // Mounts can be stacked.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ENOENT)) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Unmounts what was mounted last on `target`.
pub(crate) fn detach(target: &Path) -> io::Result<()> {
    let target = path(target)?;
    // SAFETY: the pointer is to a string that ends with a zero and lives until the call returns.
    check(unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH | libc::UMOUNT_NOFOLLOW) })
}

/// Gives the calling thread new namespaces. `flags` are libc's `CLONE_NEW*`.
pub(crate) fn unshare(flags: libc::c_int) -> io::Result<()> {
    // SAFETY: takes no pointers. It is called with namespaces only, never with what threads of a process share.
    check(unsafe { libc::unshare(flags) })
}

/// Makes the kernel reap this process's children automatically, so that none remains a zombie.
pub(crate) fn discard_children() {
    // SAFETY: no handler is installed, and this process waits for no child.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
}

/// Switches this process to the user and group `id`, without any capability or a way to regain one. The process must be
/// single-threaded.
pub(crate) fn drop_privileges(id: libc::uid_t) -> io::Result<()> {
    const NONE: libc::c_ulong = 0;
    const YES: libc::c_ulong = 1;
    /// The capset header: the ABI version, and 0 for this process.
    const HEADER: [u32; 2] = [0x2008_0522, 0];
    /// Three empty capability sets, of two words each.
    const NO_CAPABILITIES: [u32; 6] = [0; 6];
    for capability in 0_u64.. {
        // SAFETY: takes no pointers.
        match check(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability as libc::c_ulong) }) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => break, // Past the kernel's last capability.
            dropped => dropped?,
        }
    }
    // SAFETY: an empty list of groups may be null, and the kernel only reads the two constants, which have its layout.
    unsafe {
        check(libc::setgroups(0, ptr::null()))?;
        check(libc::setresgid(id, id, id))?;
        check(libc::setresuid(id, id, id))?;
        check(libc::syscall(libc::SYS_capset, HEADER.as_ptr(), NO_CAPABILITIES.as_ptr()) as libc::c_int)?;
        check(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, YES, NONE, NONE, NONE))
    }
}

/// Closes `files` and sleeps until this process is killed. Even code that a debugger injects can do nothing else.
/// Returns only if the set-up fails.
pub(crate) fn sleep_for_good(files: &[RawFd]) -> io::Error {
    const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const IS: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    let step = |code, k, jt, jf| libc::sock_filter { code, jt, jf, k };
    // 32-bit programs number their system calls differently. There, these two numbers mean calls that are harmless
    // without open files.
    let mut filter = [
        step(LOAD, 0, 0, 0), // The call's number.
        step(IS, libc::SYS_close as u32, 1, 0),
        step(IS, libc::SYS_ppoll as u32, 0, 1),
        step(RETURN, libc::SECCOMP_RET_ALLOW, 0, 0),
        step(RETURN, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32, 0, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel copies the program, whose length is right.
    if let Err(error) = check(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) }) {
        return error;
    }
    for file in files {
        // SAFETY: nothing uses a file from here on.
        unsafe { libc::close(*file) };
    }
    loop {
        // SAFETY: waits for no file and without a time limit, so all pointers may be null.
        unsafe { libc::syscall(libc::SYS_ppoll, 0_usize, 0_usize, 0_usize, 0_usize, 0_usize) };
    }
}

/// Registers a non-blocking file with the async runtime.
pub(crate) fn register(file: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the descriptor is open, and stays the same one until the result is dropped.
    Ok(unsafe { AsyncFd::register(file) }?)
}

fn path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
