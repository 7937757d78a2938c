//! The system call filter of ordinary containers.
//!
//! It is an allowlist: all system calls of Linux except those that act on the whole host, that no namespace confines,
//! or that were removed long ago. Some require a capability. An OCI runtime ignores names that its host does not know.

use std::{collections::BTreeSet, env::consts::ARCH, fs, path::Path};

use oci_spec::runtime::{
    Arch, LinuxSeccomp, LinuxSeccompAction as Action, LinuxSeccompArg, LinuxSeccompArgBuilder,
    LinuxSeccompOperator as Is, LinuxSyscall,
};

use crate::{Error, Seccomp, error::Tried};

/// The maximum size of a profile in bytes: larger than any real one.
const MAX_PROFILE: u64 = 4 << 20;

/// `CLONE_NEW*`: new namespaces would open more of the kernel than the container needs.
const NEW_NAMESPACES: u64 = 0x7E02_0000;
/// Harmless personalities: Linux with and without 32-bit emulation, without randomized addresses, and the query for the
/// current one.
const PERSONALITIES: [u64; 5] = [0, 0x8, 0x2_0000, 0x2_0008, 0xFFFF_FFFF];
/// Sockets to the hypervisor, which no network namespace confines.
const AF_VSOCK: u64 = 40;

const WITH_CAPABILITIES: [(&str, &str); 13] = [
    ("BPF", "bpf"),
    ("DAC_READ_SEARCH", "open_by_handle_at"),
    ("PERFMON", "perf_event_open"),
    (
        "SYS_ADMIN",
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick listmount lookup_dcookie mount mount_setattr \
         move_mount open_tree open_tree_attr perf_event_open quotactl quotactl_fd setdomainname sethostname setns statmount \
         syslog umount umount2 unshare",
    ),
    ("SYS_BOOT", "reboot"),
    ("SYS_CHROOT", "chroot"),
    ("SYS_MODULE", "delete_module finit_module init_module"),
    ("SYS_NICE", "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    ("SYS_PACCT", "acct"),
    ("SYS_PTRACE", "kcmp pidfd_getfd process_madvise process_vm_readv process_vm_writev"),
    ("SYS_RAWIO", "ioperm iopl"),
    ("SYS_TIME", "clock_settime clock_settime64 settimeofday stime"),
    ("SYSLOG", "syslog"),
];

const ALWAYS: &str = "\
    _llseek _newselect accept accept4 access adjtimex alarm arch_prctl arm_fadvise64_64 arm_sync_file_range bind \
    breakpoint brk cacheflush cachestat capget capset chdir chmod chown chown32 clock_adjtime clock_adjtime64 clock_getres \
    clock_getres_time64 clock_gettime clock_gettime64 clock_nanosleep clock_nanosleep_time64 close close_range connect \
    copy_file_range creat dup dup2 dup3 epoll_create epoll_create1 epoll_ctl epoll_pwait epoll_pwait2 epoll_wait eventfd \
    eventfd2 execve execveat exit exit_group faccessat faccessat2 fadvise64 fadvise64_64 fallocate fanotify_mark fchdir \
    fchmod fchmodat fchmodat2 fchown fchown32 fchownat fcntl fcntl64 fdatasync fgetxattr file_getattr file_setattr \
    flistxattr flock fork fremovexattr fsetxattr fstat fstat64 fstatat fstatat64 fstatfs fstatfs64 fsync ftruncate \
    ftruncate64 futex futex_requeue futex_time64 futex_wait futex_waitv futex_wake futimesat get_robust_list \
    get_thread_area getcpu getcwd getdents getdents64 getegid getegid32 geteuid geteuid32 getgid getgid32 getgroups \
    getgroups32 getitimer getpeername getpgid getpgrp getpid getppid getpriority getrandom getresgid getresgid32 getresuid \
    getresuid32 getrlimit getrusage getsid getsockname getsockopt gettid gettimeofday getuid getuid32 getxattr getxattrat \
    inotify_add_watch inotify_init inotify_init1 inotify_rm_watch io_cancel io_destroy io_getevents io_pgetevents \
    io_pgetevents_time64 io_setup io_submit ioctl ioprio_get ioprio_set ipc kill landlock_add_rule landlock_create_ruleset \
    landlock_restrict_self lchown lchown32 lgetxattr link linkat listen listxattr listxattrat llistxattr llseek \
    lremovexattr lseek lsetxattr lstat lstat64 madvise map_shadow_stack membarrier memfd_create memfd_secret mincore mkdir \
    mkdirat mknod mknodat mlock mlock2 mlockall mmap mmap2 modify_ldt mprotect mq_getsetattr mq_notify mq_open \
    mq_timedreceive mq_timedreceive_time64 mq_timedsend mq_timedsend_time64 mq_unlink mremap mseal msgctl msgget msgrcv \
    msgsnd msync munlock munlockall munmap name_to_handle_at nanosleep newfstatat nice open openat openat2 pause \
    pidfd_open pidfd_send_signal pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll ppoll ppoll_time64 prctl pread64 \
    preadv preadv2 prlimit64 process_mrelease pselect6 pselect6_time64 ptrace pwrite64 pwritev pwritev2 read readahead \
    readdir readlink readlinkat readv recv recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages removexattr \
    removexattrat rename renameat renameat2 restart_syscall rmdir rseq rt_sigaction rt_sigpending rt_sigprocmask \
    rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 rt_tgsigqueueinfo \
    sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr sched_getparam sched_getscheduler \
    sched_rr_get_interval sched_rr_get_interval_time64 sched_setaffinity sched_setattr sched_setparam sched_setscheduler \
    sched_yield seccomp select semctl semget semop semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg sendmsg \
    sendto set_robust_list set_thread_area set_tid_address set_tls setfsgid setfsgid32 setfsuid setfsuid32 setgid setgid32 \
    setgroups setgroups32 setitimer setpgid setpriority setregid setregid32 setresgid setresgid32 setresuid setresuid32 \
    setreuid setreuid32 setrlimit setsid setsockopt setuid setuid32 setxattr setxattrat shmat shmctl shmdt shmget shutdown \
    sigaltstack signalfd signalfd4 sigpending sigprocmask sigreturn socketcall socketpair splice stat stat64 statfs \
    statfs64 statx symlink symlinkat sync sync_file_range sync_file_range2 syncfs sysinfo tee tgkill time timer_create \
    timer_delete timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64 timerfd_create \
    timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill truncate truncate64 ugetrlimit umask \
    uname unlink unlinkat utime utimensat utimensat_time64 utimes vfork vmsplice wait4 waitid waitpid write writev";
/// The filter for a container with these capabilities, which are named without `CAP_`.
pub(crate) fn profile(
    wanted: &Seccomp,
    capabilities: &BTreeSet<String>,
) -> Result<Option<LinuxSeccomp>, Error> {
    match wanted {
        Seccomp::Default => Ok(Some(usual(capabilities))),
        Seccomp::Unconfined => Ok(None),
        Seccomp::File(path) => load(path).map(Some),
    }
}

fn usual(capabilities: &BTreeSet<String>) -> LinuxSeccomp {
    let mut calls = vec![allow(ALWAYS, None)];
    let granted = WITH_CAPABILITIES.iter().filter(|(capability, _)| capabilities.contains(*capability));
    calls.extend(granted.map(|(_, names)| allow(names, None)));
    let is = |value| argument(Is::ScmpCmpEq, value, None);
    calls.extend(PERSONALITIES.map(|personality| allow("personality", Some(is(personality)))));
    calls.push(allow("socket", Some(argument(Is::ScmpCmpNe, AF_VSOCK, None))));
    if !capabilities.contains("SYS_ADMIN") {
        calls.push(allow("clone", Some(argument(Is::ScmpCmpMaskedEq, NEW_NAMESPACES, Some(0)))));
        // The flags of clone3 are in memory, which no filter can inspect. C libraries fall back to `clone` if it is
        // reported as missing.
        let mut clone3 = LinuxSyscall::default();
        clone3
            .set_names(vec!["clone3".into()])
            .set_action(Action::ScmpActErrno)
            .set_errno_ret(Some(libc::ENOSYS as u32));
        calls.push(clone3);
    }
    let architectures = match ARCH {
        "x86_64" => vec![Arch::ScmpArchX86_64, Arch::ScmpArchX86, Arch::ScmpArchX32],
        "aarch64" => vec![Arch::ScmpArchAarch64, Arch::ScmpArchArm],
        _ => Vec::new(), // The host's native architecture.
    };
    let mut profile = LinuxSeccomp::default();
    profile
        .set_default_action(Action::ScmpActErrno)
        .set_default_errno_ret(Some(libc::EPERM as u32))
        .set_architectures(Some(architectures))
        .set_syscalls(Some(calls));
    profile
}

fn allow(names: &str, argument: Option<LinuxSeccompArg>) -> LinuxSyscall {
    let mut calls = LinuxSyscall::default();
    calls
        .set_names(names.split_whitespace().map(str::to_owned).collect())
        .set_action(Action::ScmpActAllow)
        .set_args(argument.map(|argument| vec![argument]));
    calls
}

/// A seccomp condition on a system call's first argument.
fn argument(is: Is, value: u64, masked: Option<u64>) -> LinuxSeccompArg {
    let argument = LinuxSeccompArgBuilder::default().index(0_usize).op(is).value(value);
    let argument = match masked {
        Some(masked) => argument.value_two(masked),
        None => argument,
    };
    argument.build().expect("all fields are set")
}

fn load(path: &Path) -> Result<LinuxSeccomp, Error> {
    let what = || format!("read the seccomp profile {}", path.display());
    let length = fs::metadata(path).tried(what)?.len();
    if length > MAX_PROFILE {
        return Err(Error::Invalid(format!(
            "the seccomp profile {} is larger than {MAX_PROFILE} bytes",
            path.display()
        )));
    }
    serde_json::from_slice(&fs::read(path).tried(what)?).tried(what)
}
