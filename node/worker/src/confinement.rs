//! Takes from a worker all that its guests do not need.
//!
//! With root: namespaces in which it sees no other process, no network interface and almost no file, and a user of its own.
//! With or without: a seccomp filter without programs, processes, signals, mounts, modes of files, or sockets of its own.
//! An unconfined worker has none of this.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
};

use naru_host_memory::HostMemory;
use naru_worker_protocol::WorkerSettings;
use nix::{
    libc,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    unistd::{Gid, Uid, chroot, pivot_root, setgroups, setresgid, setresuid},
};
use rustix::process::{DumpableBehavior, Signal, set_dumpable_behavior, set_parent_process_death_signal};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

/// Where the new root is assembled. Every host has this directory.
const STAGE: &str = "/dev";
const HOST_FILES: [&str; 2] = ["/dev/urandom", "/proc/sys/vm/max_map_count"];
/// The places of the host's CA certificates, for connections to databases.
const CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// `CAP_CHOWN`, `CAP_DAC_OVERRIDE` and `CAP_FOWNER`, for the files of volumes whoever owns them, and `CAP_NET_BIND_SERVICE`.
const CAPABILITIES: u32 = 1 | 1 << 1 | 1 << 3 | 1 << 10;
/// The request with which wasmtime finds the pages that an instance has changed.
const PAGEMAP_SCAN: u64 = 0xc060_6610;

macro_rules! calls {
    ($($name:ident)*) => { &[$(libc::$name),*] };
}

/// The system calls that are allowed with any arguments.
const ALLOWED: &[libc::c_long] = calls!(
    SYS_brk SYS_madvise SYS_membarrier SYS_memfd_create SYS_mmap SYS_mprotect SYS_mremap SYS_munmap
    SYS_exit SYS_exit_group SYS_futex SYS_restart_syscall SYS_rseq SYS_sched_getaffinity SYS_sched_yield SYS_set_robust_list
    SYS_rt_sigaction SYS_rt_sigprocmask SYS_rt_sigreturn SYS_sigaltstack
    SYS_clock_getres SYS_clock_gettime SYS_clock_nanosleep SYS_gettimeofday SYS_nanosleep
    SYS_getcwd SYS_getegid SYS_geteuid SYS_getgid SYS_getpid SYS_getrandom SYS_getrusage SYS_gettid SYS_getuid SYS_sysinfo SYS_uname
    SYS_close SYS_dup SYS_dup3 SYS_epoll_create1 SYS_epoll_ctl SYS_epoll_pwait SYS_eventfd2 SYS_fcntl SYS_pipe2 SYS_ppoll
    SYS_lseek SYS_pread64 SYS_preadv SYS_preadv2 SYS_pwrite64 SYS_pwritev SYS_pwritev2 SYS_read SYS_readv SYS_write SYS_writev
    SYS_copy_file_range SYS_fadvise64 SYS_fdatasync SYS_flock SYS_fsync SYS_ftruncate
    SYS_faccessat SYS_faccessat2 SYS_fstat SYS_fstatfs SYS_getdents64 SYS_newfstatat SYS_readlinkat SYS_statx
    SYS_fchown SYS_fchownat SYS_linkat SYS_mkdirat SYS_openat SYS_openat2 SYS_renameat2 SYS_symlinkat SYS_unlinkat SYS_utimensat
    SYS_accept4 SYS_bind SYS_connect SYS_getpeername SYS_getsockname SYS_getsockopt SYS_listen SYS_recvfrom SYS_recvmsg
    SYS_sendmsg SYS_sendto SYS_shutdown SYS_socket
);

/// Older forms of the same calls.
#[cfg(target_arch = "x86_64")]
const ALLOWED_HERE: &[libc::c_long] = calls!(
    SYS_access SYS_chown SYS_epoll_wait SYS_lchown SYS_link SYS_lstat SYS_mkdir SYS_open SYS_poll SYS_readlink SYS_rename SYS_renameat
    SYS_rmdir SYS_stat SYS_symlink SYS_unlink
);
/// `renameat`, which the crate `libc` has no constant for on this processor.
#[cfg(target_arch = "aarch64")]
const ALLOWED_HERE: &[libc::c_long] = &[38];

/// Confines this process, which must have one thread.
pub fn enter(&WorkerSettings { user, is_shared, is_unconfined, .. }: &WorkerSettings) -> io::Result<()> {
    let explained =
        |what: &'static str| move |error: io::Error| io::Error::other(format!("cannot {what}: {error}"));
    // The kernel names a process after its file, which is a descriptor here.
    let _ = fs::write("/proc/self/comm", "naru-worker");
    if !is_shared {
        // The runtime's score is the lowest. If the host runs out of memory, the loss of one tenant's pods is smaller.
        let _ = fs::write("/proc/self/oom_score_adj", "900");
    }
    if let Some(user) = user {
        // The runtime may or may not have moved a dedicated worker to its cgroup by now.
        let memory = if is_shared { HostMemory::files() } else { vec!["/proc/meminfo".into()] };
        leave_host(memory).map_err(explained("create its namespaces"))?;
        become_user(user).map_err(explained("change its user"))?;
    }
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    // A change of the user would reset this.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if is_unconfined {
        return Ok(());
    }
    let filters = filters().map_err(io::Error::other).map_err(explained("make its seccomp filter"))?;
    let applied = filters.iter().try_for_each(|filter| seccompiler::apply_filter(filter));
    applied.map_err(io::Error::other).map_err(explained("set its seccomp filter"))
}

/// `memory` are the files that tell how much memory is left.
fn leave_host(memory: Vec<PathBuf>) -> io::Result<()> {
    const NONE: Option<&str> = None;
    unshare(
        CloneFlags::CLONE_NEWNS
            | CloneFlags::CLONE_NEWNET
            | CloneFlags::CLONE_NEWIPC
            | CloneFlags::CLONE_NEWUTS,
    )?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    let chosen = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).filter(|path| path.is_absolute());
    let bundle = chosen.into_iter().chain(CA_BUNDLES.map(PathBuf::from)).find(|path| path.is_file());
    let paths = bundle.into_iter().chain(memory).chain(HOST_FILES.map(PathBuf::from));
    let paths = paths.filter(|path| !path.starts_with("/proc/self"));
    let files: Vec<_> = paths.filter_map(|path| Some((File::open(&path).ok()?, path))).collect();

    let harmless = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    let sealed = harmless | MsFlags::MS_RDONLY;
    mount(Some("tmpfs"), STAGE, Some("tmpfs"), harmless, Some("size=64k,mode=755"))?;
    for (file, path) in &files {
        let place = Path::new(STAGE).join(path.strip_prefix("/").unwrap_or(path));
        place.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::create(&place)?;
        mount(
            Some(format!("/proc/self/fd/{}", file.as_raw_fd()).as_str()),
            &place,
            NONE,
            MsFlags::MS_BIND,
            NONE,
        )?;
        mount(NONE, &place, NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | sealed, NONE)?;
    }
    // The engine opens files again through `/proc/self/fd`.
    let proc = Path::new(STAGE).join("proc/own");
    fs::create_dir_all(&proc)?;
    std::os::unix::fs::symlink("own/self", Path::new(STAGE).join("proc/self"))?;
    mount(Some("proc"), &proc, Some("proc"), sealed | MsFlags::MS_NODEV, Some("subset=pid"))?;
    std::env::set_current_dir(STAGE)?;
    if pivot_root(".", ".").is_ok() {
        umount2(".", MntFlags::MNT_DETACH)?;
    } else {
        // The initial RAM file system cannot be left, only covered.
        mount(Some("."), "/", NONE, MsFlags::MS_MOVE, NONE)?;
        chroot(".")?;
    }
    std::env::set_current_dir("/")?;
    Ok(mount(NONE, "/", NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | sealed, NONE)?)
}

#[allow(unsafe_code, reason = "libc has no wrapper for `capset`")]
fn become_user(id: u32) -> io::Result<()> {
    const VERSION_3: u32 = 0x2008_0522;
    let checked = |result: libc::c_long| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    // SAFETY: this option takes only numbers.
    checked(unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1_u64, 0_u64, 0_u64, 0_u64) }.into())?;
    let (user, group) = (Uid::from_raw(id), Gid::from_raw(id));
    setgroups(&[])?;
    setresgid(group, group, group)?;
    setresuid(user, user, user)?;
    // The header names this process. The effective, permitted and inheritable sets follow, for the low and the high bits.
    let (mut header, mut sets) = ([VERSION_3, 0], [0_u32; 6]);
    // SAFETY: both arrays have the layout and the size that version 3 demands.
    checked(unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), sets.as_mut_ptr()) })?;
    let kept = sets[1] & CAPABILITIES;
    sets = [kept, kept, 0, 0, 0, 0];
    // SAFETY: as above.
    checked(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) })
}

/// The filter that traps `socket`, and the list of allowed calls. The latter comes last, since it forbids further filters.
fn filters() -> Result<[BpfProgram; 2], BackendError> {
    use SeccompCmpOp::{Eq, MaskedEq, Ne};
    let only_if = |argument, length, operator, value| {
        SeccompRule::new(vec![SeccompCondition::new(argument, length, operator, value)?])
    };
    let int = |argument, operator, value| only_if(argument, SeccompCmpArgLen::Dword, operator, value);
    let thread = libc::CLONE_THREAD as u64;
    let requests = [libc::FIONBIO, libc::FIONREAD, libc::TCGETS, PAGEMAP_SCAN as _];
    let mut allowed: BTreeMap<_, _> =
        ALLOWED.iter().chain(ALLOWED_HERE).map(|call| (*call, Vec::new())).collect();
    allowed.extend([
        (libc::SYS_clone, vec![int(0, MaskedEq(thread), thread)?]),
        (
            libc::SYS_ioctl,
            requests.into_iter().map(|request| int(1, Eq, request as _)).collect::<Result<_, _>>()?,
        ),
        (libc::SYS_prctl, vec![int(0, Eq, libc::PR_SET_NAME as u64)?]),
        // Limits can be read, but not changed.
        (libc::SYS_prlimit64, vec![only_if(2, SeccompCmpArgLen::Qword, Eq, 0)?]),
        (libc::SYS_setpriority, vec![int(1, Eq, 0)?]),
        // Any option but `SO_LINGER`, with which the last close of a socket blocks. A worker could attach that socket to a message,
        // and the runtime's thread would close it by reading.
        (
            libc::SYS_setsockopt,
            vec![int(1, Ne, libc::SOL_SOCKET as u64)?, int(2, Ne, libc::SO_LINGER as u64)?],
        ),
        // A pair for datagrams could send to other sockets by their paths.
        (libc::SYS_socketpair, vec![int(1, MaskedEq(0xf), libc::SOCK_STREAM as u64)?]),
        // For `abort`.
        (libc::SYS_tgkill, vec![int(0, Eq, std::process::id().into())?]),
    ]);
    let architecture = std::env::consts::ARCH.try_into()?;
    let trap = SeccompFilter::new(
        [(libc::SYS_socket, Vec::new())].into(),
        SeccompAction::Allow,
        SeccompAction::Trap,
        architecture,
    )?;
    // With ENOSYS, libraries fall back to older calls, as from `clone3`, whose flags a filter cannot see.
    let list = SeccompFilter::new(
        allowed,
        SeccompAction::Errno(libc::ENOSYS as u32),
        SeccompAction::Allow,
        architecture,
    )?;
    Ok([trap.try_into()?, list.try_into()?])
}
