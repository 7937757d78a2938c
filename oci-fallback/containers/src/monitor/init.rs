//! The init process of a PID namespace that several containers share: the kernel reparents all orphans to it.
//!
//! Containers see it as `/proc/1`, and with the capability `SYS_PTRACE` they can access whatever it can: its root, its
//! open files, and its memory. So it has an empty root, no files, no privileges, and no system call but to sleep.

use std::{
    env, fs,
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
};

use crate::{
    Error,
    error::Tried,
    system::{detach, discard_children, drop_privileges, mount, sleep_for_good, unshare},
};

/// A user that owns nothing. Kubernetes' own pause containers have this user, too.
const NOBODY: u32 = 65535;

/// Sleeps until it is killed, which kills all processes of the namespace. Closes its standard output as soon as
/// containers may see it; until then, it reports failures there.
pub(super) fn run() -> ExitCode {
    discard_children();
    let error = isolate().map_or_else(|error| error.to_reason(), |error| error.to_string());
    let _ = io::stdout().write_all(error.as_bytes());
    ExitCode::FAILURE
}

/// Isolates this process from the host. Returns only on failure.
fn isolate() -> Result<io::Error, Error> {
    let names = |dir: &str| -> io::Result<Vec<_>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    };
    if names("/proc/self/task").tried(|| "count its threads".into())?.len() > 1 {
        return Err(Error::Invalid("another thread of it would keep the root of this host".into()));
    }
    let files = names("/proc/self/fd").tried(|| "list its open files".into())?;
    let files: Vec<_> = files.iter().filter_map(|name| name.parse().ok()).collect();
    fs::write("/proc/self/comm", "pause").tried(|| "change its name".into())?;
    enter_empty_root().tried(|| "enter an empty root".into())?;
    drop_privileges(NOBODY).tried(|| "drop its privileges".into())?;
    Ok(sleep_for_good(&files))
}

/// Leaves all file systems of the host.
fn enter_empty_root() -> io::Result<()> {
    let (here, root) = (Path::new("."), Path::new("root"));
    unshare(libc::CLONE_NEWNS)?;
    // From here on, mounts and unmounts do not propagate to other namespaces.
    mount("".as_ref(), "/".as_ref(), "", libc::MS_REC | libc::MS_PRIVATE, "")?;
    fs::create_dir(root)?;
    let flags = libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    mount("empty".as_ref(), root, "tmpfs", flags, "mode=555")?;
    env::set_current_dir(root)?;
    // The old root is then mounted above the new one.
    rustix::process::pivot_root(here, here)?;
    detach(here)?;
    env::set_current_dir("/")
}
