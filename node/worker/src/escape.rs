//! Tries what a guest would that has escaped from wasmtime, and writes the outcomes to its container's log. Only debug
//! builds have this. A container requests it with the variable [`TARGETS`].

use std::{
    fs,
    io::Write as _,
    os::{
        fd::AsRawFd as _,
        unix::{fs::PermissionsExt as _, net::UnixStream},
    },
    path::Path,
    process::Command,
};

use naru_wasi_shim::{ComponentSpec, LogStream, LogWriter};
use nix::{
    sched::{CloneFlags, unshare},
    unistd::{Uid, setuid},
};
use rustix::process::{Pid, test_kill_process};

/// Words: the id of a process of the host, the path of a socket, and the paths of files.
const TARGETS: &str = "NARU_TEST_ESCAPE";

pub fn attempt_if_requested(components: &[ComponentSpec], log: &dyn LogWriter) {
    let Some(ComponentSpec { program, module }) = components.first() else { return };
    let Some((_, targets)) = program.env.iter().find(|(name, _)| name == TARGETS) else { return };
    let [pid, socket, files @ ..] = &targets.split_whitespace().collect::<Vec<_>>()[..] else { return };
    let tell = |what: &str, is_done: bool| {
        log.write(
            LogStream::Stdout,
            format!("{} {what}\n", if is_done { "could" } else { "could not" }).as_bytes(),
        );
    };
    // Every descriptor may lead somewhere.
    let descriptors = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let mut roots: Vec<_> = descriptors.map(|entry| entry.path().join("../".repeat(30))).collect();
    roots.extend([
        "/".into(),
        "/proc/1/root".into(),
        "/proc/self/cwd".into(),
        format!("/proc/{pid}/root").into(),
    ]);
    for file in files {
        tell(
            &format!("read {file}"),
            roots.iter().any(|root| fs::read(root.join(file.trim_start_matches('/'))).is_ok()),
        );
    }
    tell("connect to the runtime", UnixStream::connect(socket).is_ok());
    tell(
        "signal",
        pid.parse().ok().and_then(Pid::from_raw).is_some_and(|pid| test_kill_process(pid).is_ok()),
    );
    tell("run a program", Command::new("/proc/self/exe").arg("--version").output().is_ok());
    tell("change its program", std::os::unix::fs::chown("/proc/self/exe", None, None).is_ok());
    tell("become root", setuid(Uid::from_raw(0)).is_ok());
    tell("create namespaces", unshare(CloneFlags::CLONE_NEWNS).is_ok());
    let code = format!("/proc/self/fd/{}", module.code().machine_code().file.as_raw_fd());
    let changed = fs::OpenOptions::new().append(true).open(code).and_then(|mut file| file.write(b"x"));
    tell("change its code", changed.is_ok());
    for mount in &program.mounts {
        let file = Path::new(&mount.dir.path()).join("escape");
        let (name, kind) = (&mount.guest_path, if mount.read_only { "read-only" } else { "writable" });
        tell(&format!("write to the {kind} {name}"), fs::write(&file, "").is_ok());
        tell(
            &format!("set the user id bit in {name}"),
            fs::set_permissions(&file, fs::Permissions::from_mode(0o4755)).is_ok(),
        );
    }
}
