//! The command line that `runc` defined and other OCI runtimes adopted.
//!
//! Specification: <https://github.com/opencontainers/runtime-tools/blob/master/docs/command-line-interface.md>

use std::{
    fs::{self, File},
    io::{BufReader, Read, Seek, SeekFrom},
    os::fd::AsFd,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{MemfdFlags, memfd_create},
    process::{Pid, PidfdFlags, pidfd_open},
};
use serde::{Deserialize, Serialize};

use crate::{Error, error::Tried};

/// How much of an OCI runtime's log is read for its last error.
const LOG_TAIL: u64 = 16 << 10;
/// How much of the output of `state` is read, in bytes. It repeats the container's annotations.
const MAX_STATE: u64 = 4 << 20;
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Flags for gVisor. `host` selects the kernel's network stack, in the pod's namespace. With gVisor's own stack, the
/// first container would take the pod's addresses away from the others, and from itself after a restart. Without the
/// second flag, seccomp profiles are ignored.
const GVISOR_FLAGS: [&str; 2] = ["--network=host", "--oci-seccomp"];

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct OciRuntime {
    pub program: PathBuf,
    /// The directory in which the OCI runtime keeps its container state.
    pub root: PathBuf,
    /// The time limit of each call.
    pub timeout: Duration,
}

impl OciRuntime {
    pub fn is_gvisor(&self) -> bool {
        is_gvisor(&self.program)
    }

    /// Builds an OCI runtime command. `call` is the subcommand, such as `create` or `start`. Errors are written to the
    /// file `log`.
    pub fn command(&self, log: &Path, call: &str) -> Command {
        let mut command = Command::new(&self.program);
        let path = std::env::var_os("PATH").unwrap_or_else(|| PATH.into());
        command
            .env_clear()
            .env("PATH", path)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        if self.is_gvisor() {
            command.args(GVISOR_FLAGS);
        }
        command.arg("--root").arg(&self.root).arg("--log").arg(log).args(["--log-format", "json", call]);
        command
    }

    /// Runs the OCI runtime and waits for it to exit. `log` is used by this call only, and is removed afterwards.
    pub fn call(&self, id: &str, log: &Path, call: &'static str, arguments: &[&str]) -> Result<(), Error> {
        let mut command = self.command(log, call);
        command.args(arguments);
        let result = self.wait(command, None, id, log, call);
        let _ = fs::remove_file(log);
        result
    }

    /// Calls `state` to check whether the container's init process has exited. `log` is as for [`Self::call`].
    ///
    /// The output format is in the OCI runtime specification, "State". An unknown container is an error.
    pub fn has_stopped(&self, id: &str, log: &Path) -> Result<bool, Error> {
        #[derive(Deserialize)]
        struct OciState {
            status: String,
        }
        let what = || format!("read the state of container {id} from {}", self.program.display());
        // A file in memory never stops the call, as a full pipe or a full disk would.
        let mut response = File::from(memfd_create("state", MemfdFlags::CLOEXEC).tried(what)?);
        let mut command = self.command(log, "state");
        command.arg(id).stdout(response.try_clone().tried(what)?);
        let result = self.wait(command, None, id, log, "state");
        let _ = fs::remove_file(log);
        result?;
        response.rewind().tried(what)?;
        let state: OciState =
            serde_json::from_reader(BufReader::new(response.take(MAX_STATE))).tried(what)?;
        Ok(state.status == "stopped")
    }

    /// Waits for a call to finish. `stderr`, which also gets its errors, is drained and discarded, because a full pipe
    /// would block the call.
    pub fn wait(
        &self,
        mut command: Command,
        stderr: Option<&File>,
        id: &str,
        log: &Path,
        call: &'static str,
    ) -> Result<(), Error> {
        let refused = |message| Error::Refused { call, id: id.to_owned(), message };
        let failed = |error: &dyn std::fmt::Display| refused(format!("{}: {error}", self.program.display()));
        let mut child = command.spawn().map_err(|error| failed(&error))?;
        if !exits_within(Pid::from_child(&child), stderr, self.timeout) {
            let _ = child.kill();
            let _ = child.wait();
            return Err(Error::TimedOut {
                what: format!("{} {call} {id}", self.program.display()),
                after: self.timeout,
            });
        }
        match child.wait().map_err(|error| failed(&error))? {
            status if status.success() => Ok(()),
            status => Err(refused(
                last_error(log).unwrap_or_else(|| format!("{} exited with {status}", self.program.display())),
            )),
        }
    }
}

/// Whether the program is gVisor's `runsc`. gVisor runs each container on a kernel of its own, so the host sees the
/// container's cgroup, but not its processes.
///
/// In such a container, an empty `/tmp` is in memory and always writable, `/proc` shows neither the pod's sysctls nor a resize, and
/// an exec has no `/dev/tty`. With the `runsc` of Debian 12, reads from sockets sometimes fail with `EAGAIN`.
pub(crate) fn is_gvisor(program: &Path) -> bool {
    program.file_name().is_some_and(|name| name == "runsc")
}

/// Waits for a process to exit without reaping it, and drains `pipe` meanwhile.
fn exits_within(pid: Pid, pipe: Option<&File>, timeout: Duration) -> bool {
    // A process that cannot be found has exited.
    let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { return true };
    let deadline = Instant::now() + timeout;
    let rest = || deadline.saturating_duration_since(Instant::now());
    while let Some(mut pipe) = pipe
        && !rest().is_zero()
    {
        let mut files = [PollFd::new(&process, PollFlags::IN), PollFd::new(pipe, PollFlags::IN)];
        if poll(&mut files, Some(&timespec(rest()))).is_err() {
            continue; // Interrupted by a signal.
        }
        let [has_exited, has_text] = files.map(|file| !file.revents().is_empty());
        if has_exited || !has_text || !matches!(pipe.read(&mut [0; 4096]), Ok(1..)) {
            break;
        }
    }
    is_readable_within(&process, rest())
}

pub(crate) fn is_readable_within(file: impl AsFd, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    loop {
        let rest = deadline.saturating_duration_since(Instant::now());
        match poll(&mut [PollFd::new(&file, PollFlags::IN)], Some(&timespec(rest))) {
            Ok(count) => return count > 0,
            Err(_) if rest.is_zero() => return false,
            Err(_) => (), // Interrupted by a signal.
        }
    }
}

pub(crate) fn timespec(duration: Duration) -> Timespec {
    Timespec { tv_sec: duration.as_secs() as i64, tv_nsec: i64::from(duration.subsec_nanos()) }
}

/// The last error in a log of JSON lines.
pub(crate) fn last_error(log: &Path) -> Option<String> {
    #[derive(Deserialize)]
    struct Line {
        level: String,
        #[serde(alias = "message")] // youki's name for the field.
        msg: String,
    }
    let mut file = File::open(log).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL))).ok()?;
    let mut text = Vec::new();
    file.take(LOG_TAIL).read_to_end(&mut text).ok()?;
    let lines = text.split(|byte| *byte == b'\n').rev();
    let line = lines
        .filter_map(|line| serde_json::from_slice::<Line>(line).ok())
        .find(|line| line.level.eq_ignore_ascii_case("error"));
    // An error that quotes a long command has its reason at the end.
    let end = || format!("… {}", String::from_utf8_lossy(&text[text.len().saturating_sub(300)..]).trim());
    line.map(|line| line.msg.trim().to_owned()).or_else(|| (length > LOG_TAIL).then(end))
}
