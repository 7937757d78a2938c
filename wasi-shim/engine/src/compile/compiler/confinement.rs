//! Takes from a compiler's process all that it does not need, before it reads its file.
//!
//! What is left is memory, threads, and the descriptors that it has: the socket and standard error.

use std::{collections::BTreeMap, fs, io};

use nix::{
    errno::Errno,
    unistd::{Gid, Uid, setgroups, setresgid, setresuid},
};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, Signal, getrlimit, set_dumpable_behavior,
    set_parent_process_death_signal, setpriority_process, setrlimit,
};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

use super::protocol::ProcessLimits;

/// The user and the group `nobody`.
const NOBODY: u32 = 65534;

/// The system calls that are allowed with any arguments.
const ALLOWED: &[libc::c_long] = &[
    libc::SYS_brk,
    libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep,
    libc::SYS_close,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getpid,
    libc::SYS_getrandom,
    libc::SYS_gettid,
    libc::SYS_madvise,
    libc::SYS_membarrier,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_nanosleep,
    libc::SYS_read,
    libc::SYS_recvfrom,
    libc::SYS_restart_syscall,
    libc::SYS_rseq,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield,
    libc::SYS_sendto,
    libc::SYS_set_robust_list,
    libc::SYS_sigaltstack,
    libc::SYS_write,
    libc::SYS_writev,
];

/// Confines this process, which must have one thread.
pub fn enter(limits: &ProcessLimits, has_seccomp: bool) -> io::Result<()> {
    // The runtime's score is the lowest. If the host runs out of memory, a compiler is the smallest loss.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    // This fails if the runtime's own priority is lower already.
    let _ = setpriority_process(None, limits.niceness);
    lower(Resource::Data, limits.memory_bytes, limits.memory_bytes)?;
    // SIGXCPU at the soft limit shows the runtime why the process has exited.
    lower(Resource::Cpu, limits.cpu_seconds, limits.cpu_seconds + 2)?;
    drop_root()?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    // A change of the user would reset this.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if has_seccomp { filter_system_calls(&[]) } else { Ok(()) }
}

/// Gives another process that reads hostile input a compiler's seccomp filter, with `further_calls` allowed, and a limit for its
/// heap and stacks. It keeps its user, and exits with its parent. The process must have one thread.
pub fn confine_process(memory_bytes: u64, further_calls: &[libc::c_long]) -> io::Result<()> {
    lower(Resource::Data, memory_bytes, memory_bytes)?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    filter_system_calls(further_calls)
}

fn lower(resource: Resource, soft: u64, hard: u64) -> io::Result<()> {
    let most = getrlimit(resource).maximum.unwrap_or(u64::MAX);
    Ok(setrlimit(resource, Rlimit { current: Some(soft.min(most)), maximum: Some(hard.min(most)) })?)
}

fn drop_root() -> io::Result<()> {
    if !Uid::effective().is_root() {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
    match setgroups(&[])
        .and_then(|()| setresgid(group, group, group))
        .and_then(|()| setresuid(user, user, user))
    {
        // Root of a user namespace or of a container may have no other user to become. The filter holds all the same.
        Err(Errno::EPERM | Errno::EINVAL) => Ok(()),
        changed => Ok(changed?),
    }
}

/// Applies to the calling thread, and to those that it starts.
fn filter_system_calls(further_calls: &[libc::c_long]) -> io::Result<()> {
    let failed =
        |error: &dyn std::fmt::Display| io::Error::other(format!("cannot set a seccomp filter: {error}"));
    let filter = filter(further_calls).map_err(|error| failed(&error))?;
    seccompiler::apply_filter(&filter).map_err(|error| failed(&error))
}

fn filter(further_calls: &[libc::c_long]) -> Result<BpfProgram, BackendError> {
    let if_first = |operator, value| {
        SeccompRule::new(vec![SeccompCondition::new(0, SeccompCmpArgLen::Dword, operator, value)?])
    };
    let thread = libc::CLONE_THREAD as u64;
    let mut rules: BTreeMap<_, _> =
        ALLOWED.iter().chain(further_calls).map(|call| (*call, Vec::new())).collect();
    rules.extend([
        (libc::SYS_clone, vec![if_first(SeccompCmpOp::MaskedEq(thread), thread)?]),
        (libc::SYS_prctl, vec![if_first(SeccompCmpOp::Eq, libc::PR_SET_NAME as u64)?]),
        // For `abort`.
        (libc::SYS_tgkill, vec![if_first(SeccompCmpOp::Eq, std::process::id().into())?]),
    ]);
    // With ENOSYS, libc falls back from `clone3`, whose flags a filter cannot see.
    let refuse = SeccompAction::Errno(libc::ENOSYS as u32);
    SeccompFilter::new(rules, refuse, SeccompAction::Allow, std::env::consts::ARCH.try_into()?)?.try_into()
}

#[cfg(test)]
mod tests {
    use std::{net::UdpSocket, process::Command, thread};

    use super::*;

    #[test]
    fn the_filter_allows_threads_but_no_files_sockets_signals_or_programs() {
        let attempts = || {
            let parent = rustix::process::Pid::from_raw(std::process::id() as i32).unwrap();
            [
                thread::Builder::new()
                    .spawn(|| vec![1_u8; 1 << 20].len())
                    .is_ok_and(|thread| thread.join().is_ok()),
                fs::File::open("/proc/self/status").is_ok(),
                UdpSocket::bind("127.0.0.1:0").is_ok(),
                rustix::process::test_kill_process(parent).is_ok(),
                Command::new("/bin/sh").args(["-c", ":"]).status().is_ok(),
            ]
        };
        assert_eq!(attempts(), [true; 5]);
        let filtered = thread::spawn(move || filter_system_calls(&[]).map(|()| attempts())).join().unwrap();
        assert_eq!(filtered.unwrap(), [true, false, false, false, false]);
    }
}
