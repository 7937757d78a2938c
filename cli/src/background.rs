//! `naru up --detach` and `naru down`: a cluster that runs in the background.
//!
//! The command starts itself again, and passes on what that process prints until the cluster is ready. From then on, the
//! output goes to a file. A cluster whose start nobody waits for any more is stopped.

use std::{
    fs::File,
    io::{self, Write as _},
    os::fd::AsFd as _,
    path::Path,
    pin::pin,
    process::{ExitCode, Stdio},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use naru_runtime::until_exit;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::AsyncReadExt as _,
    process::{ChildStderr, Command},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{args::DownArgs, cluster, data_lock, log_file, output, signals};

/// The log of a detached cluster, in its data directory.
const LOG_FILE: &str = "naru.log";
/// The time after which `naru down` says what it waits for.
const QUIET_STOP: Duration = Duration::from_secs(3);

/// Runs this process's command line in the background, and returns when its cluster is ready or has failed.
pub async fn detach() -> anyhow::Result<ExitCode> {
    let interrupt = signals::shutdown_token()?;
    let mut command = Command::new(std::env::current_exe().context("cannot find the naru binary")?);
    // Standard input is inherited, for `-f -`.
    command
        .args(std::env::args_os().skip(1))
        .arg("--in-background")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().context("cannot start the cluster's process")?;
    let (mut stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are pipes");
    let mut ready = String::new();
    let is_interrupted = {
        let mut output = pin!(futures::future::join(stdout.read_to_string(&mut ready), pass_on(stderr)));
        let is_interrupted = interrupt.run_until_cancelled(&mut output).await.is_none();
        if is_interrupted {
            send(child.id().context("the cluster's process is gone")? as i32, Signal::TERM)?;
            let _ = output.await;
        }
        is_interrupted
    };
    if !is_interrupted && !ready.is_empty() {
        return output::say(ready.trim_end()).map(|()| ExitCode::SUCCESS);
    }
    let status = child.wait().await.context("cannot wait for the cluster's process")?;
    ensure!(!is_interrupted, "the start was interrupted, and the cluster is stopped");
    match status.code() {
        Some(code @ 1..) => Ok(ExitCode::from(code as u8)), // The process has said why.
        _ => bail!("the cluster stopped before it was ready ({status}); run `naru up -v` to see why"),
    }
}

async fn pass_on(mut stderr: ChildStderr) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = stderr.read(&mut buffer).await {
        let _ = io::stderr().write_all(&buffer[..length]);
    }
}

/// Leaves the terminal's session, so that neither Ctrl-C nor a closed terminal reaches this process.
pub fn leave_terminal() -> anyhow::Result<()> {
    rustix::process::setsid().map(drop).context("cannot leave the terminal's session")
}

/// Hands `text` to the waiting command, and sends all later output to the log, which is rotated until the returned value
/// is dropped.
pub fn report_ready(data_dir: &Path, text: &str) -> anyhow::Result<AbortOnDropHandle<()>> {
    let mut waiting = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    let rotation = log_file::redirect_output(data_dir.join(LOG_FILE))?;
    output::say(text)?;
    writeln!(waiting, "{text}").context("`naru up --detach` was killed before the cluster was ready")?;
    Ok(rotation)
}

/// Stops the cluster of a data directory as Ctrl-C would, and waits until its process has exited.
pub async fn down(args: DownArgs) -> anyhow::Result<()> {
    let data_dir = args.data_dir.map_or_else(cluster::default_data_dir, Ok)?;
    if let Some(pid) = runtime_of_node(&data_dir) {
        return stop_node(pid).await;
    }
    let Some(pid) = data_lock::owner(&data_dir)? else {
        return output::say(format_args!("no cluster runs in {}", data_dir.display()));
    };
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if line.split('\0').skip(1).find(|word| !word.starts_with('-')) == Some("server") {
        bail!(
            "{} belongs to `naru server` (process {pid}), whose nodes are other processes; stop them as they were started, \
             such as with `systemctl stop naru-node naru-server`",
            data_dir.display()
        );
    }
    let mut exit = pin!(until_exit(pid));
    send(pid, Signal::TERM)?;
    let exited = match tokio::time::timeout(QUIET_STOP, &mut exit).await {
        Ok(exited) => exited,
        Err(_) => {
            eprintln!("naru: waiting for the pods to stop; another `naru down` kills them");
            exit.await
        }
    };
    exited.with_context(|| format!("cannot wait for process {pid}"))?;
    output::say(format_args!("naru is stopped; its data stays in {}", data_dir.display()))
}

/// The process id of the runtime that `naru node` has started for `data_dir`, if it runs.
fn runtime_of_node(data_dir: &Path) -> Option<i32> {
    let pid = std::fs::read_to_string(data_dir.join("runtime/runtime.pid")).ok()?.trim().parse().ok()?;
    // The id may be that of another process by now.
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let agent_dir = line.split('\0').skip_while(|word| *word != "--agent-dir").nth(1)?;
    (Path::new(agent_dir).canonicalize().ok()? == data_dir.canonicalize().ok()?).then_some(pid)
}

async fn stop_node(runtime: i32) -> anyhow::Result<()> {
    send(runtime, Signal::USR1)?;
    until_exit(runtime).await.with_context(|| format!("cannot wait for process {runtime}"))?;
    output::say(
        "the node's runtime and containers are stopped; a `naru node` that still runs starts them again",
    )
}

fn send(pid: i32, signal: Signal) -> anyhow::Result<()> {
    match kill_process(Pid::from_raw(pid).context("0 is no process id")?, signal) {
        Err(rustix::io::Errno::SRCH) => Ok(()),
        sent => sent.with_context(|| format!("cannot stop process {pid}")),
    }
}
