//! Runs a build tool in a process group of its own, so that a cancelled build leaves no compiler running.

use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, bail};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

/// The exit code of a shell that did not find a command.
const NOT_FOUND: i32 = 127;

/// The command that runs `line` in a shell.
pub fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

/// Runs a command with all its output on stderr. Errors call it `name`.
pub async fn run(name: &str, command: &mut Command) -> anyhow::Result<()> {
    finish(name, command.stdout(std::io::stderr())).await.map(drop)
}

/// As [`run`], but returns the standard output.
pub async fn output(name: &str, command: &mut Command) -> anyhow::Result<String> {
    finish(name, command.stdout(Stdio::piped())).await
}

async fn finish(name: &str, command: &mut Command) -> anyhow::Result<String> {
    let child = command.stdin(Stdio::null()).process_group(0).spawn();
    let child = child.with_context(|| format!("cannot start `{name}`"))?;
    let mut group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let output = child.wait_with_output().await.with_context(|| format!("cannot wait for `{name}`"))?;
    group.0 = None; // The id is free for other processes now.
    check(name, output.status)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn check(name: &str, status: ExitStatus) -> anyhow::Result<()> {
    // A command may be a whole script.
    let name = name.trim().split_once('\n').map_or(name.trim().into(), |(first, _)| format!("{first} …"));
    match status.code() {
        Some(0) => Ok(()),
        Some(NOT_FOUND) => bail!("`{name}` needs a program that is missing: install the one named above"),
        _ => bail!("`{name}` failed ({status}): fix the errors above"),
    }
}

/// Terminates its processes when it is dropped.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            let _ = kill_process_group(leader, Signal::TERM);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{io::AsyncReadExt as _, net::unix::pipe};

    use super::*;

    #[tokio::test]
    async fn a_cancelled_build_stops_the_children_of_its_tool() {
        let (sender, mut receiver) = pipe::pipe().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 600 & echo >&2; wait"]).stderr(sender.into_blocking_fd().unwrap());
        tokio::select! {
            result = output("sh", &mut command) => panic!("{result:?}"),
            started = receiver.read_u8() => assert!(started.is_ok()),
        }
        drop(command);
        // The pipe closes when its last writer has exited.
        let closed =
            tokio::time::timeout(Duration::from_secs(30), receiver.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "sleep still runs");
    }
}
