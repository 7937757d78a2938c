//! One container, as its users see it.

use std::{
    fs, io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::net::UnixStream,
    },
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use naru_files::{DiskUsage, deleted_files::DeletedFile};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{
    Attached, Cgroup, CheckpointSpec, ContainerSpec, Error, ExecProcess, ExecSpec, Identity, Resources,
    TerminalSize, Usage, bundle, checkpoint,
    containers::{ContainersInner, blocking},
    dir,
    error::Tried,
    exec,
    monitor::ContainerSettings,
    oci_runtime::OciRuntime,
    protocol::{self, Reply, Request},
    streams,
};

/// How long a container may take to exit after it was killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after SIGKILL at which all processes of a container are killed and thawed. Its init process waits for the
/// others.
const KILL_ALL_AFTER: Duration = Duration::from_secs(1);
/// The delay before retrying a monitor that did not respond.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A handle to a created container. Clones refer to the same container; dropping them has no effect on it.
#[derive(Debug, Clone)]
pub struct Container {
    pub(crate) shared: Arc<ContainersInner>,
    pub(crate) dir: PathBuf,
    known: Arc<Definition>,
}

/// The data that is persisted for a container, apart from its state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Definition {
    pub spec: ContainerSpec,
    pub identity: Identity,
    #[serde(default)]
    pub conflicting_files: Vec<PathBuf>,
}

/// The container's state record, written by the monitor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub pid: i32,
    pub created_at: SystemTime,
    pub started_at: Option<SystemTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    pub state: ContainerState,
    /// The PID of the container's init process, in the host's PID namespace.
    pub pid: i32,
    pub created_at: SystemTime,
    pub started_at: Option<SystemTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerState {
    Created,
    Running,
    Exited(ExitStatus),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitStatus {
    /// The exit code: 128 plus the signal's number if killed by a signal; 255 if unknown.
    pub code: i32,
    pub signal: Option<i32>,
    /// Whether the container failed after one of its processes was OOM-killed.
    pub is_oom_killed: bool,
    /// The host or the container's monitor stopped first, so the exit was not observed. If the container still ran, it
    /// was killed, and `signal` says so.
    pub is_lost: bool,
    /// Whether some output could not be written to the log. Monitors of earlier builds do not say.
    #[serde(default)]
    pub has_lost_output: bool,
    /// The CPU time of the container's cgroup, which is removed after the exit. Zero for other processes, and if it is unknown.
    #[serde(default)]
    pub cpu_nanoseconds: u64,
    pub finished_at: SystemTime,
}

impl Container {
    pub(crate) fn new(shared: Arc<ContainersInner>, dir: PathBuf, known: Definition) -> Self {
        Self { shared, dir, known: Arc::new(known) }
    }

    pub fn id(&self) -> &str {
        &self.known.spec.id
    }

    /// The spec at the time this handle was created, without later updates.
    pub fn spec(&self) -> &ContainerSpec {
        &self.known.spec
    }

    /// The user of the container's program.
    pub fn identity(&self) -> &Identity {
        &self.known.identity
    }

    /// The files in [`ContainerSpec::project`] that keep a container's content, although the image has new content for them.
    pub fn conflicting_files(&self) -> &[PathBuf] {
        &self.known.conflicting_files
    }

    pub async fn start(&self) -> Result<(), Error> {
        self.request("start", Request::Start).await
    }

    pub async fn status(&self) -> Result<Status, Error> {
        self.clone().blocking(Self::read_status).await
    }

    /// Waits for the container to exit, without a timeout. May be called repeatedly and concurrently.
    pub async fn wait(&self) -> Result<ExitStatus, Error> {
        loop {
            if let Some(exit) = self.wait_with_monitor().await {
                return Ok(exit);
            }
            if let ContainerState::Exited(exit) = self.status().await?.state {
                return Ok(exit);
            }
            // A killed monitor closes its socket before it releases its lock, and the lock can only be polled.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None` if the monitor cannot be reached, or exits without responding.
    async fn wait_with_monitor(&self) -> Option<ExitStatus> {
        let user = self.clone().blocking(|container| container.connect(&Request::Wait, &[])).await.ok()?;
        let mut line = String::new();
        BufReader::new(asynchronous(user).ok()?).read_line(&mut line).await.ok()?;
        match serde_json::from_str(&line) {
            Ok(Reply::Exited(exit)) => Some(exit),
            _ => None,
        }
    }

    /// Sends a signal to the container's init process: `SIGHUP`, `HUP` or `1`.
    pub async fn signal(&self, signal: &str) -> Result<(), Error> {
        let signal = signal_argument(signal);
        self.clone().blocking(move |container| container.kill(&signal)).await
    }

    /// Sends the container its stop signal, and kills it after the grace period.
    pub async fn stop(&self, grace: Duration) -> Result<ExitStatus, Error> {
        if !grace.is_zero() {
            match self.signal(self.spec().stop_signal.as_deref().unwrap_or("TERM")).await {
                Ok(()) | Err(Error::NotRunning(_)) => (),
                Err(error) => {
                    tracing::warn!(container = self.id(), %error, "the container cannot be signalled to stop");
                }
            }
            if let Ok(exit) = timeout(grace, self.wait()).await {
                return exit;
            }
        }
        let _lifted = self.cgroup().lift_cpu_quota();
        match self.signal("KILL").await {
            Ok(()) | Err(Error::NotRunning(_)) => (),
            Err(error) => return Err(error),
        }
        if let Ok(exit) = timeout(KILL_ALL_AFTER, self.wait()).await {
            return exit;
        }
        let kill_all = |container: Self| {
            container.cgroup().kill();
            Ok(())
        };
        self.clone().blocking(kill_all).await?;
        if let Ok(exit) = timeout(KILL_TIMEOUT, self.wait()).await {
            return exit;
        }
        // A monitor that does not notice the exit is stuck, and would keep the container forever.
        let kill_monitor = |container: Self| {
            if container.has_exited() {
                dir::kill_owner(&container.dir);
            }
            Ok(())
        };
        self.clone().blocking(kill_monitor).await?;
        let late =
            |_| Error::TimedOut { what: format!("the exit of container {}", self.id()), after: KILL_TIMEOUT };
        timeout(KILL_TIMEOUT, self.wait()).await.map_err(late)?
    }

    /// Runs another process in the container. It is killed when the result is dropped.
    pub async fn exec(&self, spec: ExecSpec) -> Result<ExecProcess, Error> {
        exec::start(self, spec).await
    }

    /// Attaches to the main process's streams. Streams that were not requested are `None`.
    pub async fn attach(&self, stdin: bool, stdout: bool, stderr: bool) -> Result<Attached, Error> {
        let what = || format!("attach to container {}", self.id());
        let (mut files, mut attached) = (Vec::new(), Attached::default());
        if stdin && self.spec().stdin != crate::Stdin::Closed {
            let (theirs, ours) = streams::input().tried(what)?;
            files.push(theirs);
            attached.stdin = Some(ours);
        }
        for (is_wanted, stream) in [(stdout, &mut attached.stdout), (stderr, &mut attached.stderr)] {
            if is_wanted {
                let (ours, theirs) = streams::output().tried(what)?;
                files.push(theirs);
                *stream = Some(ours);
            }
        }
        let request = Request::Attach { stdin: attached.stdin.is_some(), stdout, stderr };
        self.clone()
            .blocking(move |container| {
                let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
                let user = container.connect(&request, &files)?;
                container.expect_done(&user, "attach to")
            })
            .await?;
        Ok(attached)
    }

    /// Changes the size of the container's terminal.
    pub async fn resize(&self, size: TerminalSize) -> Result<(), Error> {
        self.request("resize the terminal of", Request::Resize(size)).await
    }

    /// Continues in a new log file, after the old one was renamed.
    pub async fn reopen_log(&self) -> Result<(), Error> {
        self.request("reopen the log of", Request::ReopenLog).await
    }

    /// Updates the limits that are set in `resources`.
    pub async fn update(&self, resources: Resources) -> Result<(), Error> {
        self.clone().blocking(move |container| container.apply(&resources)).await
    }

    /// See [`Cgroup::restore_limits`].
    pub async fn restore_limits(&self, resources: Resources) -> Result<bool, Error> {
        self.clone().blocking(move |container| container.cgroup().restore_limits(&resources)).await
    }

    /// The container's resource usage. Zeros if it does not run.
    pub async fn stats(&self) -> Result<Usage, Error> {
        self.clone().blocking(|container| Ok(container.cgroup().usage())).await
    }

    /// The bytes on disk that the container has written to its root file system and the volumes of its image. Slow with
    /// many files; cancelling `stop` aborts it. A root that is a plain directory does not count.
    pub async fn writable_layer(&self, counts_inodes: bool, stop: CancellationToken) -> Result<u64, Error> {
        let measure = move |container: Self| {
            let used = |name| {
                DiskUsage::below(&container.dir.join(name), &stop).counting_inodes(counts_inodes).all()
            };
            Ok(used(dir::UPPER) + used(dir::VOLUMES))
        };
        self.clone().blocking(measure).await
    }

    /// The directory of the host with the container's changes to its image. Its content is not to be trusted.
    pub fn changes_dir(&self) -> PathBuf {
        self.dir.join(dir::UPPER)
    }

    /// The deleted files that the container's processes hold open. The source of those in its root file system is a directory
    /// that is named after the container. Slow with many descriptors; cancelling `stop` aborts it.
    pub async fn deleted_files(&self, stop: CancellationToken) -> Result<Vec<DeletedFile>, Error> {
        let find = move |container: Self| {
            let pids: Vec<_> =
                container.cgroup().processes().into_iter().map(|pid| pid.as_raw_nonzero().get()).collect();
            Ok(DeletedFile::of_processes(&pids, &container.dir, &stop))
        };
        self.clone().blocking(find).await
    }

    /// Saves the container's memory, processes and files in an archive. The container keeps running. Needs the program
    /// `criu`.
    pub async fn checkpoint(&self, spec: CheckpointSpec) -> Result<(), Error> {
        self.clone().blocking(move |container| checkpoint::save(&container, &spec)).await
    }

    /// Kills the container if it runs, and removes all that is left of it except its log. It may be gone already.
    pub async fn remove(&self) -> Result<(), Error> {
        self.clone().blocking(|container| container.shared.remove(container.id())).await
    }

    async fn request(&self, what: &'static str, request: Request) -> Result<(), Error> {
        let request_stop = move |container: Self| {
            let user = container.connect(&request, &[])?;
            container.expect_done(&user, what)
        };
        self.clone().blocking(request_stop).await
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        self,
        work: impl FnOnce(Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        blocking(move || work(self)).await
    }

    pub(crate) fn connect(&self, request: &Request, files: &[BorrowedFd<'_>]) -> Result<UnixStream, Error> {
        let user = dir::connect(&self.dir, dir::SOCKET).map_err(|_| self.absence())?;
        // A little more than the monitor gives the OCI runtime.
        let limit = self.oci_runtime().timeout + Duration::from_secs(5);
        user.set_read_timeout(Some(limit))
            .tried(|| format!("talk to the monitor of container {}", self.id()))?;
        protocol::send(&user, request, files).map_err(|_| self.absence())?;
        Ok(user)
    }

    /// The error that explains why the container has no monitor.
    fn absence(&self) -> Error {
        if self.dir.exists() {
            Error::NotRunning(self.id().into())
        } else {
            Error::NotFound(self.id().into())
        }
    }

    pub(crate) fn expect_done(&self, user: &UnixStream, call: &'static str) -> Result<(), Error> {
        let reply = read_reply(user).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Error::TimedOut {
                what: format!("the monitor of container {}", self.id()),
                after: self.oci_runtime().timeout,
            },
            _ => self.absence(),
        })?;
        match reply {
            Reply::Done => Ok(()),
            Reply::Exited(_) => Err(Error::NotRunning(self.id().into())),
            Reply::Failed(message) => Err(Error::Refused { call, id: self.id().into(), message }),
        }
    }

    pub(crate) fn read_status(self) -> Result<Status, Error> {
        let what = || format!("read the state of container {}", self.id());
        let read_exit = || dir::read_json::<ExitStatus>(&self.dir, dir::EXIT).tried(what);
        let exit = match read_exit()? {
            Some(exit) => Some(exit),
            None if dir::is_owned(&self.dir) => None,
            // The container may have just exited.
            None => match read_exit()? {
                Some(exit) => Some(exit),
                None => Some(self.shared.give_up(self.id())?),
            },
        };
        let record = dir::read_json::<Record>(&self.dir, dir::STATUS).tried(what)?;
        let record = record.ok_or_else(|| Error::NotFound(self.id().into()))?;
        let state = match exit {
            Some(exit) => ContainerState::Exited(exit),
            None if record.started_at.is_some() => ContainerState::Running,
            None => ContainerState::Created,
        };
        Ok(Status { state, pid: record.pid, created_at: record.created_at, started_at: record.started_at })
    }

    fn kill(&self, signal: &str) -> Result<(), Error> {
        self.call("kill", &[self.id(), signal]).map_err(|error| match error {
            Error::Refused { .. } if self.has_exited() => Error::NotRunning(self.id().into()),
            error => error,
        })
    }

    /// The OCI runtime knows of the exit first: the monitor completes the log before it writes the exit record.
    fn has_exited(&self) -> bool {
        let is_recorded = || self.dir.join(dir::EXIT).exists();
        let log = self.dir.join(unique("state"));
        is_recorded() || self.oci_runtime().has_stopped(self.id(), &log).unwrap_or_else(|_| is_recorded())
    }

    fn apply(&self, resources: &Resources) -> Result<(), Error> {
        let what = || format!("record the limits of container {}", self.id());
        if self.oci_runtime().is_gvisor() {
            self.cgroup().limit(resources)?; // Debian's gVisor has no `update` command.
        } else {
            let name = unique("update");
            let file = self.dir.join(&name);
            dir::write_json(&self.dir, &name, &bundle::resources(resources, &self.shared.cgroups))
                .tried(what)?;
            let result = self.call("update", &["--resources", &file.to_string_lossy(), self.id()]);
            let _ = fs::remove_file(file);
            result?;
        }
        let mut known =
            dir::read_json::<Definition>(&self.dir, dir::SPEC).tried(what)?.unwrap_or((*self.known).clone());
        known.spec.resources.merge(resources);
        dir::write_json(&self.dir, dir::SPEC, &known).tried(what)
    }

    fn call(&self, call: &'static str, arguments: &[&str]) -> Result<(), Error> {
        if !self.dir.exists() {
            return Err(Error::NotFound(self.id().into()));
        }
        self.oci_runtime().call(self.id(), &self.dir.join(unique(call)), call, arguments)
    }

    pub(crate) fn oci_runtime(&self) -> OciRuntime {
        self.shared.oci_runtime(self.spec())
    }

    pub(crate) fn cgroup(&self) -> Cgroup {
        self.shared.cgroups.cgroup(&self.shared.cgroup_path(self.spec()))
    }
}

impl ExitStatus {
    /// The status of a container whose exit was not observed.
    pub(crate) fn lost() -> Self {
        Self {
            code: 255,
            signal: None,
            is_oom_killed: false,
            is_lost: true,
            has_lost_output: false,
            cpu_nanoseconds: 0,
            finished_at: SystemTime::now(),
        }
    }

    /// The status of a container that was killed because it had lost its monitor.
    pub(crate) fn orphaned() -> Self {
        let signal = rustix::process::Signal::KILL.as_raw();
        Self { code: 128 + signal, signal: Some(signal), ..Self::lost() }
    }
}

/// The monitor's settings, even if the container's spec cannot be read any more.
pub(crate) fn settings(dir: &Path) -> Option<ContainerSettings> {
    match dir::read_json(dir, dir::ROLE) {
        Ok(Some(crate::monitor::Role::Container(settings))) => Some(settings),
        _ => None,
    }
}

/// A file name that no other call uses at the same time.
pub(crate) fn unique(name: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{name}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

pub(crate) fn asynchronous(user: UnixStream) -> io::Result<tokio::net::UnixStream> {
    user.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(user)
}

/// Reads one line and not a byte more: another reply may follow.
fn read_reply(mut user: &UnixStream) -> io::Result<Reply> {
    const MAX_REPLY: usize = 64 << 10;
    let (mut line, mut byte) = (Vec::new(), [0]);
    while line.len() < MAX_REPLY {
        io::Read::read_exact(&mut user, &mut byte)?;
        if byte == *b"\n" {
            break;
        }
        line.push(byte[0]);
    }
    Ok(serde_json::from_slice(&line)?)
}

/// Formats a signal for the OCI runtime, which accepts names and numbers, but real-time signals only by number.
fn signal_argument(signal: &str) -> String {
    let name = signal.trim().to_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let offset = |rest: &str| if rest.is_empty() { Some(0) } else { rest.parse::<i32>().ok() };
    let number = match (name.strip_prefix("RTMIN"), name.strip_prefix("RTMAX")) {
        (Some(rest), _) => offset(rest).map(|offset| 34 + offset),
        (_, Some(rest)) => offset(rest).map(|offset| 64 + offset),
        _ => None,
    };
    number.map_or_else(|| name.to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_named_as_oci_runtimes_know_them() {
        for (signal, expected) in
            [("SIGTERM", "TERM"), ("quit", "QUIT"), ("15", "15"), ("SIGRTMIN+3", "37"), ("RTMAX-1", "63")]
        {
            assert_eq!(signal_argument(signal), expected);
        }
    }
}
