//! Makes the files outside a confinement look as if they did not exist.
//!
//! Landlock denies reading them, but only after the kernel has found them, so an error would tell a stranger which paths this
//! host has. So each call that looks up a path first waits for a thread outside the confinement: see `seccomp_unotify(2)`.
//! Landlock still decides about each call that this thread lets pass, so a race can give no access.

#![allow(unsafe_code, reason = "no library has seccomp's notifications without the C library libseccomp")]

use std::{
    ffi::{CStr, OsStr},
    io, mem,
    os::{
        fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Component, Path, PathBuf},
    sync::Weak,
};

use libc::{c_long, seccomp_notif, seccomp_notif_resp, sock_filter};
use rustix::event::{PollFd, PollFlags, poll};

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
pub struct VisiblePaths(Vec<PathBuf>);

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

    /// Returns when the last of the intercepted threads and programs has exited. Once `visible` is dropped, all their lookups
    /// fail, which ends work that has no other way to be cancelled.
    pub fn serve(self, visible: &Weak<VisiblePaths>) {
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
            let (error, flags) = match (visible.upgrade(), path_of(&call)) {
                (None, _) => (-libc::ECANCELED, 0),
                (Some(visible), Ok(Some(path))) if !visible.contains(&path) => (-libc::ENOENT, 0),
                (_, Ok(_)) => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
                (_, Err(error)) => (-error.raw_os_error().unwrap_or(libc::ENAMETOOLONG), 0),
            };
            let mut response = seccomp_notif_resp { id: call.id, val: 0, error, flags };
            // SAFETY: the request reads one value of this type. It fails only if the caller no longer waits.
            unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
    }
}

impl VisiblePaths {
    pub fn new<'a>(roots: impl Iterator<Item = &'a Path>) -> Self {
        Self(roots.flat_map(|root| [Some(root.to_owned()), root.canonicalize().ok()]).flatten().collect())
    }

    /// `a/../b` can be opened only if `a` exists, so each directory that `..` leaves must be visible, too.
    fn contains(&self, path: &Path) -> bool {
        let mut prefix = PathBuf::new();
        for component in path.components() {
            if component == Component::ParentDir && !self.contains_end(&prefix) {
                return false;
            }
            prefix.push(component);
        }
        path == OWN_PROGRAM || self.contains_end(path)
    }

    fn contains_end(&self, path: &Path) -> bool {
        let is_inside = |path: &Path| self.0.iter().any(|root| path.starts_with(root));
        if is_inside(path) && path.components().all(|component| component != Component::ParentDir) {
            return true;
        }
        match path.canonicalize() {
            Ok(real) => is_inside(&real) || self.0.iter().any(|root| root.starts_with(&real)),
            Err(_) => {
                path.ancestors().find_map(|dir| dir.canonicalize().ok()).is_some_and(|dir| is_inside(&dir))
            }
        }
    }
}

/// The absolute path of a call. `None` if it means a descriptor that is open already.
fn path_of(call: &seccomp_notif) -> io::Result<Option<PathBuf>> {
    let (dir, address) = match call.data.args {
        [dir, address, ..] if CALLS_AT.contains(&call.data.nr.into()) => (dir as i32, address),
        [address, ..] => (libc::AT_FDCWD, address),
    };
    if address == 0 {
        return Ok(None);
    }
    let mut buffer = [0; PATH_MAX];
    let length = read_memory(call.pid, address as usize, &mut buffer)?;
    let text = CStr::from_bytes_until_nul(&buffer[..length]).map_err(io::Error::other)?;
    let path = Path::new(OsStr::from_bytes(text.to_bytes()));
    if path.is_absolute() || text.is_empty() {
        return Ok((!text.is_empty()).then(|| path.to_owned()));
    }
    let link = if dir == libc::AT_FDCWD { "cwd".into() } else { format!("fd/{dir}") };
    Ok(Some(std::fs::read_link(format!("/proc/{}/{link}", call.pid))?.join(path)))
}

/// Fills `buffer` as far as the memory of the thread is mapped, and returns that length.
fn read_memory(thread: u32, address: usize, buffer: &mut [u8; PATH_MAX]) -> io::Result<usize> {
    let range = |start: usize, iov_len: usize| libc::iovec { iov_base: start as *mut _, iov_len };
    // A range is read as a whole or not at all, and the second page may not be mapped.
    let first = PATH_MAX - address % PATH_MAX;
    let remote = [range(address, first), range(address.wrapping_add(first), PATH_MAX - first)];
    let local = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: PATH_MAX };
    // SAFETY: only `buffer` is written, up to its length. The kernel checks the other addresses.
    let read = unsafe { libc::process_vm_readv(thread as i32, &raw const local, 1, remote.as_ptr(), 2, 0) };
    usize::try_from(read).map_err(|_| io::Error::last_os_error())
}
