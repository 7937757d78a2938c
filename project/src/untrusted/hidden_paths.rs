//! Makes the files outside a confinement look as if they did not exist.
//!
//! Landlock denies reading them, but only after the kernel has found them, so an error would tell a stranger which paths this
//! host has. So each call that looks up a path first waits for a thread outside the confinement: see `seccomp_unotify(2)`.
//! Landlock still decides about each call that this thread lets pass, so a race can give no access.
//!
//! **Invariant:** that thread takes no lock, so it allocates and frees nothing. A caller may hold any lock while it waits:
//! glibc's `free`, for one, opens `/proc/sys/vm/overcommit_memory` with the heap locked.

#![allow(unsafe_code, reason = "no library has seccomp's notifications without the C library libseccomp")]

use std::{
    ffi::{CStr, OsStr},
    fmt,
    io::{self, Write as _},
    mem,
    os::{
        fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Component, Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use libc::{c_long, seccomp_notif, seccomp_notif_resp, sock_filter};
use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{CWD, Mode, OFlags, open, readlinkat_raw},
    io::Errno,
};

/// The calls whose arguments begin with a directory's descriptor and a path.
const CALLS_AT: [c_long; 7] = [
    libc::SYS_faccessat,
    libc::SYS_faccessat2,
    libc::SYS_newfstatat,
    libc::SYS_openat,
    libc::SYS_openat2,
    libc::SYS_readlinkat,
    libc::SYS_statx,
];
/// The calls whose arguments begin with a path.
const CALLS: &[c_long] = &[
    libc::SYS_chdir,
    libc::SYS_statfs,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_access,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_lstat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_open,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_readlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_stat,
];
/// A program finds the libraries beside it through this link.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// `SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP`: the caller and the listener hand their processor to each other.
const SYNC_WAKE_UP: libc::c_ulong = 1;
/// The longest path in bytes, and the smallest page.
const PATH_MAX: usize = libc::PATH_MAX as usize;

/// Receives the lookups of a thread, and of the threads and programs that it starts.
pub struct Listener(OwnedFd);

/// The files and directories that exist for a confined thread, beside the directories above them.
pub struct VisiblePaths {
    roots: Vec<PathBuf>,
    is_revoked: AtomicBool,
}

impl Listener {
    /// From now on, the calling thread's lookups wait for [`Listener::serve`]. It must have `no_new_privs`.
    pub fn intercept() -> io::Result<Self> {
        let instruction = |code: u32, k: u32, jf: u8| sock_filter { code: code as u16, jt: 0, jf, k };
        let result = |action: u32| instruction(libc::BPF_RET | libc::BPF_K, action, 0);
        // The call's number is the first word.
        let mut filter = vec![instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
        for &call in CALLS_AT.iter().chain(CALLS) {
            let unless_equal_skip = instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, call as u32, 1);
            filter.extend([unless_equal_skip, result(libc::SECCOMP_RET_USER_NOTIF)]);
        }
        filter.push(result(libc::SECCOMP_RET_ALLOW));
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
        // SAFETY: the kernel copies the program, which outlives the call.
        match unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) } {
            -1 => Err(io::Error::last_os_error()),
            // SAFETY: the descriptor is new, and has no other owner.
            descriptor => Ok(Self(unsafe { OwnedFd::from_raw_fd(descriptor as i32) })),
        }
    }

    /// Returns when the last of the intercepted threads and programs has exited.
    pub fn serve(&self, visible: &VisiblePaths) {
        // SAFETY: the request takes a number. Before Linux 6.6 it fails, and each call only waits longer for this thread.
        unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS, SYNC_WAKE_UP) };
        loop {
            let mut ready = [PollFd::new(&self.0, PollFlags::IN)];
            if rustix::io::retry_on_intr(|| poll(&mut ready, None)).is_err()
                || !ready[0].revents().contains(PollFlags::IN)
            {
                return;
            }
            // SAFETY: it has only integers, and the kernel wants them to be zero.
            let mut call: seccomp_notif = unsafe { mem::zeroed() };
            // SAFETY: the request writes one value of this type. It fails if a signal has interrupted the caller.
            if unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) } != 0
            {
                continue;
            }
            let (error, flags) = match visible.check(&call) {
                Ok(()) => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
                Err(error) => (-error.raw_os_error(), 0),
            };
            let mut response = seccomp_notif_resp { id: call.id, val: 0, error, flags };
            // SAFETY: the request reads one value of this type. It fails only if the caller no longer waits.
            unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
    }
}

impl VisiblePaths {
    pub fn new<'a>(roots: impl Iterator<Item = &'a Path>) -> Self {
        let roots = roots.flat_map(|root| [Some(root.to_owned()), root.canonicalize().ok()]).flatten();
        Self { roots: roots.collect(), is_revoked: AtomicBool::new(false) }
    }

    /// Makes all lookups fail, which ends work that has no other way to be cancelled.
    pub fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Relaxed);
    }

    fn check(&self, call: &seccomp_notif) -> Result<(), Errno> {
        if self.is_revoked.load(Ordering::Relaxed) {
            return Err(Errno::CANCELED);
        }
        match path_of(call, &mut [0; 2 * PATH_MAX])? {
            Some(path) if !self.contains(path) => Err(Errno::NOENT),
            _ => Ok(()),
        }
    }

    /// `a/../b` can be opened only if `a` exists, so each directory that `..` leaves must be visible, too.
    fn contains(&self, path: &Path) -> bool {
        let mut left = path.ancestors().filter(|prefix| prefix.ends_with("..")).filter_map(Path::parent);
        left.all(|dir| self.contains_end(dir)) && (path == OWN_PROGRAM || self.contains_end(path))
    }

    fn contains_end(&self, path: &Path) -> bool {
        let is_inside = |path: &Path| self.roots.iter().any(|root| path.starts_with(root));
        if is_inside(path) && path.components().all(|component| component != Component::ParentDir) {
            return true;
        }
        let buffer = &mut [0; PATH_MAX];
        if let Ok(real) = canonicalize(path, buffer) {
            return is_inside(real) || self.roots.iter().any(|root| root.starts_with(real));
        }
        path.ancestors().find_map(|dir| canonicalize(dir, buffer).ok().map(is_inside)).unwrap_or(false)
    }
}

/// The absolute path of a call. `None` if it means a descriptor that is open already.
fn path_of<'a>(call: &seccomp_notif, buffer: &'a mut [u8; 2 * PATH_MAX]) -> Result<Option<&'a Path>, Errno> {
    let (dir, address) = match call.data.args {
        [dir, address, ..] if CALLS_AT.contains(&call.data.nr.into()) => (dir as i32, address),
        [address, ..] => (libc::AT_FDCWD, address),
    };
    if address == 0 {
        return Ok(None);
    }
    let mut memory = [0; PATH_MAX];
    let length = read_memory(call.pid, address as usize, &mut memory)?;
    let text = CStr::from_bytes_until_nul(&memory[..length]).or(Err(Errno::NAMETOOLONG))?.to_bytes();
    let start = match (text.first(), dir) {
        (None, _) => return Ok(None),
        (Some(b'/'), _) => 0,
        (Some(_), dir) => {
            let target = &mut buffer[..PATH_MAX];
            let end = match dir {
                libc::AT_FDCWD => read_link(format_args!("/proc/{}/cwd", call.pid), target)?,
                _ => read_link(format_args!("/proc/{}/fd/{dir}", call.pid), target)?,
            };
            buffer[end] = b'/';
            end + 1
        }
    };
    buffer[start..][..text.len()].copy_from_slice(text);
    Ok(Some(Path::new(OsStr::from_bytes(&buffer[..start + text.len()]))))
}

/// As [`Path::canonicalize`], which allocates.
fn canonicalize<'a>(path: &Path, buffer: &'a mut [u8; PATH_MAX]) -> Result<&'a Path, Errno> {
    let text = path.as_os_str().as_bytes();
    buffer.get_mut(..text.len()).ok_or(Errno::NAMETOOLONG)?.copy_from_slice(text);
    *buffer.get_mut(text.len()).ok_or(Errno::NAMETOOLONG)? = 0;
    let name = CStr::from_bytes_until_nul(buffer).or(Err(Errno::NAMETOOLONG))?;
    let file = open(name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let length = read_link(format_args!("/proc/self/fd/{}", file.as_raw_fd()), buffer)?;
    Ok(Path::new(OsStr::from_bytes(&buffer[..length])))
}

/// Reads a link of `/proc`, and returns the length of its target.
fn read_link(link: fmt::Arguments<'_>, target: &mut [u8]) -> Result<usize, Errno> {
    let mut name = [0; 64];
    name.as_mut_slice().write_fmt(link).or(Err(Errno::NAMETOOLONG))?;
    readlinkat_raw(CWD, CStr::from_bytes_until_nul(&name).or(Err(Errno::NAMETOOLONG))?, target)
}

/// Fills `buffer` as far as the memory of the thread is mapped, and returns that length.
fn read_memory(thread: u32, address: usize, buffer: &mut [u8; PATH_MAX]) -> Result<usize, Errno> {
    let range = |start: usize, iov_len: usize| libc::iovec { iov_base: start as *mut _, iov_len };
    // A range is read as a whole or not at all, and the second page may not be mapped.
    let first = PATH_MAX - address % PATH_MAX;
    let remote = [range(address, first), range(address.wrapping_add(first), PATH_MAX - first)];
    let local = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: PATH_MAX };
    // SAFETY: only `buffer` is written, up to its length. The kernel checks the other addresses.
    let read = unsafe { libc::process_vm_readv(thread as i32, &raw const local, 1, remote.as_ptr(), 2, 0) };
    usize::try_from(read)
        .map_err(|_| Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::FAULT))
}
