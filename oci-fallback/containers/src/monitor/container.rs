//! Monitors one container: its streams, its log, its exec processes, and its exit.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            fs::fchown,
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    time::{Duration, Instant, SystemTime},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::ioctl_fionbio,
    process::{
        Pid, PidfdFlags, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group,
        pidfd_open, set_child_subreaper, wait,
    },
    termios::{Winsize, tcsetwinsize},
};
use serde::{Deserialize, Serialize};

use super::{
    log::{Log, Stream},
    report,
};
use crate::{
    Cgroups, ExitStatus, Stdin, TerminalSize,
    container::Record,
    dir,
    oci_runtime::{OciRuntime, last_error, timespec},
    protocol::{self, Reply, Request},
    system::unmount,
};

/// How long a client may leave the container's output unread before it is disconnected. Until then, the container
/// blocks.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connected client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How often children are reaped. Orphans of a container in the host's PID namespace become our children without
/// notice.
const REAP_INTERVAL: Duration = Duration::from_secs(30);
/// The read size for the container's input and output, in bytes.
const CHUNK: usize = 16 << 10;
/// Chunks that are read after the container exits: a MiB, the most that a pipe holds.
const LAST_CHUNKS: usize = 64;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub id: String,
    pub oci_runtime: OciRuntime,
    pub cgroup: PathBuf,
    pub uid: u32,
    pub terminal: bool,
    pub stdin: Stdin,
    pub log: Option<PathBuf>,
    pub log_root: Option<PathBuf>,
    /// The container's other processes do not exit with its main process.
    pub shares_pids: bool,
}

pub(super) fn run(settings: Settings) -> ExitCode {
    if let Err(error) = dir::take_over(here()) {
        return report(&Reply::Failed(format!("cannot write to the container's directory: {error}")));
    }
    match Monitor::create(settings) {
        Ok(monitor) => {
            let code = report(&Reply::Done);
            monitor.watch();
            code
        }
        Err(message) => report(&Reply::Failed(message)),
    }
}

/// A path that other processes can use, too, and that is short enough for the name of a socket.
fn short_path(name: &str) -> String {
    format!("/proc/{}/cwd/{name}", std::process::id())
}

/// The container's directory.
fn here() -> &'static Path {
    Path::new(".")
}

struct Monitor {
    settings: Settings,
    record: Record,
    listener: UnixListener,
    pid: Pid,
    process: OwnedFd,
    exit: Option<WaitStatus>,
    log: Log,
    /// Standard output (or the terminal) and standard error, each until EOF.
    outputs: [Option<File>; 2],
    input: Option<Input>,
    terminal: Option<File>,
    sessions: BTreeMap<u64, Session>,
    next_session: u64,
    /// Children that exited before their PIDs were known.
    strangers: Vec<(Pid, WaitStatus)>,
    buffer: Vec<u8>,
}

/// The container's standard input.
struct Input {
    file: File,
    /// The bytes to write next. No more input is read from clients until they are written.
    pending: Vec<u8>,
    ends: bool,
}

/// An event that a client of the container waits for.
enum Session {
    Wait(UnixStream),
    Attached(Attached),
    Call(Call),
    Exec(Exec),
}

/// An exec process in the container.
struct Exec {
    user: UnixStream,
    pid: Pid,
    process: OwnedFd,
    /// With gVisor, the process's PID in the container's own kernel. The process `pid` then only waits for it.
    internal_pid: Option<Pid>,
}

struct Attached {
    input: Option<File>,
    outputs: [Option<Sink>; 2],
}

/// A destination of output besides the log.
struct Sink {
    file: File,
    pending: Vec<u8>,
    waits_since: Instant,
}

/// A call of the OCI runtime that is in flight.
struct Call {
    user: UnixStream,
    pid: Pid,
    process: OwnedFd,
    deadline: Instant,
    log: PathBuf,
    /// The base name of an exec process's files. `None` if the container itself is being started.
    exec: Option<String>,
}

/// A file descriptor that is ready for reading or writing.
#[derive(Clone, Copy)]
enum Ready {
    User,
    Output(usize),
    Input,
    Session(u64),
    SessionInput(u64),
    SessionOutput(u64, usize),
    /// A child has exited. All children are reaped together.
    Child,
}

impl Monitor {
    fn create(settings: Settings) -> Result<Self, String> {
        let failed = |what: &'static str| move |error: io::Error| format!("cannot {what}: {error}");
        set_child_subreaper(Some(getpid())).map_err(io::Error::from).map_err(failed("adopt processes"))?;
        let log = Log::open(settings.log.clone(), settings.log_root.clone());
        let log = log.map_err(failed("open the container's log"))?;
        let runtime_log = Path::new("create.log");
        let mut command = settings.oci_runtime.command(runtime_log, "create");
        command.args(["--bundle", ".", "--pid-file", "container.pid"]);

        let (mut outputs, mut input, mut console) = ([None, None], None, None);
        if settings.terminal {
            console = Some(UnixListener::bind("console.sock").map_err(failed("make the terminal's socket"))?);
            command.arg("--console-socket").arg(short_path("console.sock"));
        } else {
            for (index, output) in outputs.iter_mut().enumerate() {
                let (reader, writer) = io::pipe().map_err(failed("make a pipe"))?;
                // Not all OCI runtimes see to it that the container can open `/dev/stdout`.
                fchown(&writer, Some(settings.uid), None).map_err(failed("hand over a pipe"))?;
                let writer = Stdio::from(writer);
                if index == 0 {
                    command.stdout(writer)
                } else {
                    command.stderr(writer)
                };
                *output = Some(File::from(OwnedFd::from(reader)));
            }
            if settings.stdin != Stdin::Closed {
                let (reader, writer) = io::pipe().map_err(failed("make a pipe"))?;
                command.stdin(reader);
                input = Some(File::from(OwnedFd::from(writer)));
            }
        }
        command.arg(&settings.id);
        let result =
            settings.oci_runtime.wait(command, outputs[1].as_ref(), &settings.id, runtime_log, "create");
        let _ = fs::remove_file(runtime_log);
        result.map_err(|error| match error {
            crate::Error::Refused { message, .. } => message,
            error => error.to_string(),
        })?;

        let mut terminal = None;
        if let Some(console) = console {
            let master = receive_terminal(&console).map_err(failed("get the container's terminal"))?;
            let _ = fs::remove_file("console.sock");
            outputs[0] = Some(master.try_clone().map_err(failed("use the terminal"))?);
            input = (settings.stdin != Stdin::Closed)
                .then(|| master.try_clone())
                .transpose()
                .map_err(failed("use the terminal"))?;
            terminal = Some(master);
        }
        for file in outputs.iter().flatten().chain(&input) {
            ioctl_fionbio(file, true)
                .map_err(io::Error::from)
                .map_err(failed("use the container's streams"))?;
        }
        let pid = read_pid("container.pid").map_err(failed("read the container's process id"))?;
        let process = pidfd_open(pid, PidfdFlags::empty())
            .map_err(io::Error::from)
            .map_err(failed("watch the container"))?;
        let listener = UnixListener::bind(dir::SOCKET).map_err(failed("make the monitor's socket"))?;
        let record =
            Record { pid: pid.as_raw_nonzero().get(), created_at: SystemTime::now(), started_at: None };
        dir::write_json(here(), dir::STATUS, &record).map_err(failed("write the container's status"))?;
        Ok(Self {
            settings,
            record,
            listener,
            pid,
            process,
            exit: None,
            log,
            outputs,
            input: input.map(|file| Input { file, pending: Vec::new(), ends: false }),
            terminal,
            sessions: BTreeMap::new(),
            next_session: 0,
            strangers: Vec::new(),
            buffer: vec![0; CHUNK],
        })
    }

    /// Returns when the container has exited and only its directory is left.
    fn watch(mut self) {
        let is_starting = |session: &Session| matches!(session, Session::Call(call) if call.exec.is_none());
        // A start request gets a response even if the container exits at once.
        while self.exit.is_none() || self.sessions.values().any(is_starting) {
            for ready in self.wait_for_something() {
                self.handle(ready);
            }
            self.reap();
            self.enforce_time_limits();
        }
        self.finish();
    }

    fn wait_for_something(&self) -> Vec<Ready> {
        let mut files = vec![(Ready::User, PollFd::new(&self.listener, PollFlags::IN))];
        if self.exit.is_none() {
            files.push((Ready::Child, PollFd::new(&self.process, PollFlags::IN)));
        }
        for (index, output) in self.outputs.iter().enumerate() {
            // The container blocks on slow clients.
            if let Some(output) = output.as_ref().filter(|_| !self.is_blocked(index)) {
                files.push((Ready::Output(index), PollFd::new(output, PollFlags::IN)));
            }
        }
        let takes_input = self.input.as_ref().is_some_and(|input| input.pending.is_empty() && !input.ends);
        if let Some(input) = self.input.as_ref().filter(|input| !input.pending.is_empty()) {
            files.push((Ready::Input, PollFd::new(&input.file, PollFlags::OUT)));
        }
        for (&id, session) in &self.sessions {
            match session {
                Session::Wait(user) => files.push((Ready::Session(id), PollFd::new(user, PollFlags::IN))),
                Session::Call(call) => files.push((Ready::Child, PollFd::new(&call.process, PollFlags::IN))),
                Session::Exec(Exec { user, process, .. }) => {
                    files.push((Ready::Session(id), PollFd::new(user, PollFlags::IN)));
                    files.push((Ready::Child, PollFd::new(process, PollFlags::IN)));
                }
                Session::Attached(attached) => {
                    if let Some(input) = attached.input.as_ref().filter(|_| takes_input) {
                        files.push((Ready::SessionInput(id), PollFd::new(input, PollFlags::IN)));
                    }
                    for (index, sink) in attached.outputs.iter().enumerate() {
                        let Some(sink) = sink else { continue };
                        // Without flags, poll only reports that the other side has closed.
                        let flags = if sink.pending.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
                        files.push((Ready::SessionOutput(id, index), PollFd::new(&sink.file, flags)));
                    }
                }
            }
        }
        let (ready, mut files): (Vec<_>, Vec<_>) = files.into_iter().unzip();
        let timeout = self.next_time_limit().map(timespec);
        if poll(&mut files, timeout.as_ref()).is_err() {
            return Vec::new(); // Interrupted.
        }
        ready
            .into_iter()
            .zip(&files)
            .filter(|(_, file)| !file.revents().is_empty())
            .map(|(ready, _)| ready)
            .collect()
    }

    fn is_blocked(&self, output: usize) -> bool {
        self.sinks().any(|(index, sink)| index == output && !sink.pending.is_empty())
    }

    fn sinks(&self) -> impl Iterator<Item = (usize, &Sink)> {
        let attached = self.sessions.values().filter_map(|session| match session {
            Session::Attached(attached) => Some(attached),
            _ => None,
        });
        attached
            .flat_map(|attached| attached.outputs.iter().enumerate())
            .filter_map(|(index, sink)| Some((index, sink.as_ref()?)))
    }

    fn next_time_limit(&self) -> Option<Duration> {
        let slow = self
            .sinks()
            .filter(|(_, sink)| !sink.pending.is_empty())
            .map(|(_, sink)| sink.waits_since + TIMEOUT);
        let calls = self.sessions.values().filter_map(|session| match session {
            Session::Call(call) => Some(call.deadline),
            _ => None,
        });
        let next = slow.chain(calls).min().map(|time| time.saturating_duration_since(Instant::now()));
        if self.settings.shares_pids { Some(next.unwrap_or(REAP_INTERVAL).min(REAP_INTERVAL)) } else { next }
    }

    fn enforce_time_limits(&mut self) {
        let now = Instant::now();
        for session in self.sessions.values_mut() {
            match session {
                Session::Attached(attached) => {
                    for output in &mut attached.outputs {
                        output.take_if(|sink| !sink.pending.is_empty() && now >= sink.waits_since + TIMEOUT);
                    }
                }
                Session::Call(call) if now >= call.deadline => {
                    let _ = kill_process(call.pid, Signal::KILL);
                    call.deadline = now + TIMEOUT;
                }
                _ => (),
            }
        }
        self.sessions.retain(|_, session| match session {
            Session::Attached(attached) => {
                attached.input.is_some() || attached.outputs.iter().any(Option::is_some)
            }
            _ => true,
        });
    }

    fn handle(&mut self, ready: Ready) {
        match ready {
            Ready::Child => (), // See `reap`.
            Ready::User => {
                if let Ok((user, _)) = self.listener.accept() {
                    self.serve_client(user);
                }
            }
            Ready::Output(index) => {
                self.read_output(index);
            }
            Ready::Input => self.write_input(),
            Ready::Session(id) => {
                // Nobody would read the process's output or its exit status.
                if let Some(Session::Exec(exec)) = self.sessions.remove(&id) {
                    self.kill(&exec);
                }
            }
            Ready::SessionInput(id) => self.read_input(id),
            Ready::SessionOutput(id, index) => {
                let is_over = self.outputs[index].is_none();
                if let Some(Session::Attached(attached)) = self.sessions.get_mut(&id) {
                    // An error without anything to write means that nobody reads any more.
                    let is_done = |sink: &mut Sink| {
                        sink.pending.is_empty() || !sink.flush() || (is_over && sink.pending.is_empty())
                    };
                    attached.outputs[index].take_if(is_done);
                }
            }
        }
    }

    fn kill(&self, exec: &Exec) {
        // With most OCI runtimes, the process leads a group, which includes the commands of a shell's pipeline.
        let _ = kill_process_group(exec.pid, Signal::KILL);
        let _ = kill_process(exec.pid, Signal::KILL);
        if let Some(pid) = exec.internal_pid {
            let mut command = self.settings.oci_runtime.command(Path::new("/dev/null"), "kill");
            // `reap` collects this child.
            let _ = command.args(["--pid", &pid.to_string(), &self.settings.id, "KILL"]).spawn();
        }
    }

    /// Forwards the container's output. Returns whether there may be more.
    fn read_output(&mut self, index: usize) -> bool {
        let Some(output) = &mut self.outputs[index] else { return false };
        let stream = if index == 0 { Stream::Stdout } else { Stream::Stderr };
        match output.read(&mut self.buffer) {
            Ok(length) if length > 0 => {
                let bytes = &self.buffer[..length];
                self.log.write(stream, bytes, SystemTime::now());
                for session in self.sessions.values_mut() {
                    if let Session::Attached(attached) = session {
                        attached.outputs[index].take_if(|sink| !sink.send(bytes));
                    }
                }
                true
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => false,
            // EOF, which terminals report as an error.
            _ => {
                self.log.finish(stream, SystemTime::now());
                self.outputs[index] = None;
                for session in self.sessions.values_mut() {
                    if let Session::Attached(attached) = session {
                        attached.outputs[index].take_if(|sink| sink.pending.is_empty());
                    }
                }
                false
            }
        }
    }

    fn read_input(&mut self, id: u64) {
        let (Some(Session::Attached(attached)), Some(input)) = (self.sessions.get_mut(&id), &mut self.input)
        else {
            return;
        };
        let Some(source) = &mut attached.input else { return };
        match source.read(&mut self.buffer) {
            Ok(length) if length > 0 => input.pending.extend_from_slice(&self.buffer[..length]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return,
            _ => {
                attached.input = None;
                input.ends = self.settings.stdin == Stdin::Once && !self.settings.terminal;
            }
        }
        self.write_input();
    }

    fn write_input(&mut self) {
        let Some(input) = &mut self.input else { return };
        if !flush(&mut input.file, &mut input.pending) || (input.ends && input.pending.is_empty()) {
            self.input = None;
            // Further input from clients would block forever.
            for session in self.sessions.values_mut() {
                if let Session::Attached(attached) = session {
                    attached.input = None;
                }
            }
        }
    }

    fn serve_client(&mut self, user: UnixStream) {
        let _ = user.set_read_timeout(Some(REQUEST_TIMEOUT));
        let Ok((request, files)) = protocol::receive::<Request>(&user) else { return };
        let mut files = files.into_iter().map(File::from);
        let mut next = |is_wanted: bool| if is_wanted { files.next() } else { None };
        let session = match request {
            Request::Wait => Session::Wait(user),
            Request::Attach { stdin, stdout, stderr } => {
                let input = next(stdin).filter(|_| self.input.is_some());
                let outputs = [(0, next(stdout)), (1, next(stderr))]
                    .map(|(index, file)| file.filter(|_| self.outputs[index].is_some()).map(Sink::new));
                for file in input.iter().chain(outputs.iter().flatten().map(|sink| &sink.file)) {
                    let _ = ioctl_fionbio(file, true);
                }
                reply(&user, &Reply::Done);
                Session::Attached(Attached { input, outputs })
            }
            Request::Resize(size) => return reply(&user, &self.resize(size)),
            Request::ReopenLog => {
                let result =
                    self.log.reopen().map_err(|error| format!("cannot open the container's log: {error}"));
                return reply(&user, &result.map_or_else(Reply::Failed, |()| Reply::Done));
            }
            Request::Start => {
                let log = PathBuf::from("start.log");
                let mut command = self.settings.oci_runtime.command(&log, "start");
                command.arg(&self.settings.id);
                match self.call(command, log, user, None) {
                    Some(session) => session,
                    None => return,
                }
            }
            Request::Exec { name, stdin, terminal } => {
                let log = PathBuf::from(format!("{name}.log"));
                let mut command = self.settings.oci_runtime.command(&log, "exec");
                command.args([
                    "--detach",
                    "--process",
                    &format!("{name}.json"),
                    "--pid-file",
                    &format!("{name}.pid"),
                ]);
                if self.settings.oci_runtime.is_gvisor() {
                    command.args(["--internal-pid-file", &format!("{name}.internal")]);
                }
                if terminal {
                    command.arg("--console-socket").arg(short_path(&format!("{name}.sock")));
                } else {
                    command.stdin(next(stdin).map_or_else(Stdio::null, Stdio::from));
                    command.stdout(next(true).map_or_else(Stdio::null, Stdio::from));
                    command.stderr(next(true).map_or_else(Stdio::null, Stdio::from));
                }
                command.arg(&self.settings.id);
                match self.call(command, log, user, Some(name)) {
                    Some(session) => session,
                    None => return,
                }
            }
        };
        self.add(session);
    }

    fn add(&mut self, session: Session) {
        self.sessions.insert(self.next_session, session);
        self.next_session += 1;
    }

    fn resize(&self, size: TerminalSize) -> Reply {
        let Some(terminal) = &self.terminal else {
            return Reply::Failed("the container has no terminal".into());
        };
        let size = Winsize { ws_row: size.height, ws_col: size.width, ws_xpixel: 0, ws_ypixel: 0 };
        match tcsetwinsize(terminal, size) {
            Ok(()) => Reply::Done,
            Err(error) => Reply::Failed(format!("cannot resize the terminal: {error}")),
        }
    }

    /// Starts the OCI runtime without waiting for it. The result is handled in `call_exited`.
    fn call(
        &self,
        mut command: Command,
        log: PathBuf,
        user: UnixStream,
        exec: Option<String>,
    ) -> Option<Session> {
        let started = command.spawn().and_then(|child| {
            let pid = Pid::from_child(&child);
            Ok((pid, pidfd_open(pid, PidfdFlags::empty())?))
        });
        match started {
            Ok((pid, process)) => {
                let deadline = Instant::now() + self.settings.oci_runtime.timeout;
                Some(Session::Call(Call { user, pid, process, deadline, log, exec }))
            }
            Err(error) => {
                let program = self.settings.oci_runtime.program.display();
                reply(&user, &Reply::Failed(format!("cannot start {program}: {error}")));
                None
            }
        }
    }

    /// Reaps all exited children: OCI runtime calls, processes in the container, and the container itself.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                self.exit = Some(status);
                continue;
            }
            let is_it = |session: &Session| match session {
                Session::Call(call) => call.pid == pid,
                Session::Exec(exec) => exec.pid == pid,
                _ => false,
            };
            let id = self.sessions.iter().find(|(_, session)| is_it(session)).map(|(id, _)| *id);
            match id.and_then(|id| self.sessions.remove(&id)) {
                Some(Session::Call(call)) => self.call_exited(call, status),
                Some(Session::Exec(exec)) => reply(&exec.user, &Reply::Exited(exit_status(status, false))),
                _ => self.strangers.push((pid, status)),
            }
        }
        // Only a call in flight can still identify one of the unknown children as ours.
        if !self.sessions.values().any(|session| matches!(session, Session::Call(_))) {
            self.strangers.clear();
        }
    }

    fn call_exited(&mut self, call: Call, status: WaitStatus) {
        let message = last_error(&call.log);
        let _ = fs::remove_file(&call.log);
        if status.exit_status() != Some(0) {
            let message = message.unwrap_or_else(|| match status.terminating_signal() {
                Some(_) => "the OCI runtime took too long, or was killed".into(),
                None => "the OCI runtime failed without a reason".into(),
            });
            return reply(&call.user, &Reply::Failed(message));
        }
        let Some(name) = call.exec else {
            self.record.started_at = Some(SystemTime::now());
            let written = dir::write_json(here(), dir::STATUS, &self.record);
            let written = written.map_err(|error| format!("cannot write the container's status: {error}"));
            return reply(&call.user, &written.map_or_else(Reply::Failed, |()| Reply::Done));
        };
        let [pid, internal_pid] = ["pid", "internal"].map(|ending| {
            let file = format!("{name}.{ending}");
            let pid = read_pid(&file);
            let _ = fs::remove_file(file);
            pid
        });
        let Ok(pid) = pid else {
            return reply(
                &call.user,
                &Reply::Failed("the OCI runtime does not tell the new process' id".into()),
            );
        };
        reply(&call.user, &Reply::Done);
        if let Some((_, status)) = self.strangers.iter().find(|(stranger, _)| *stranger == pid) {
            return reply(&call.user, &Reply::Exited(exit_status(*status, false)));
        }
        if let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) {
            self.add(Session::Exec(Exec { user: call.user, pid, process, internal_pid: internal_pid.ok() }));
        }
    }

    /// Records the container's exit status, and cleans up.
    fn finish(mut self) {
        let Some(status) = self.exit else { return };
        let cgroup = Cgroups::find().map(|cgroups| cgroups.cgroup(&self.settings.cgroup));
        let has_oom_kills = cgroup.as_ref().is_ok_and(|cgroup| cgroup.oom_kills() > 0);
        let mut exit = exit_status(status, has_oom_kills);
        exit.cpu_nanoseconds = cgroup.map_or(0, |cgroup| cgroup.usage().cpu_nanoseconds);
        // The container's other processes may still write.
        if self.settings.shares_pids {
            self.delete();
        }
        for index in 0..self.outputs.len() {
            // Read no more than a pipe can hold: a process elsewhere may still write to it.
            let _ = (0..LAST_CHUNKS).take_while(|_| self.read_output(index)).count();
            let stream = if index == 0 { Stream::Stdout } else { Stream::Stderr };
            self.log.finish(stream, SystemTime::now());
        }
        self.log.close();
        exit.has_lost_output = self.log.has_lost_output;
        let _ = dir::write_json(here(), dir::EXIT, &exit);
        let _ = fs::remove_file(dir::SOCKET);
        let mut attached = Vec::new();
        for session in std::mem::take(&mut self.sessions).into_values() {
            match session {
                Session::Wait(user) => reply(&user, &Reply::Exited(exit)),
                Session::Call(call) => reply(&call.user, &Reply::Failed("the container has exited".into())),
                Session::Exec(exec) => reply(&exec.user, &Reply::Exited(exit)),
                Session::Attached(session) => attached.extend(session.outputs.into_iter().flatten()),
            }
        }
        if !self.settings.shares_pids {
            self.delete();
        }
        let _ = unmount(Path::new(dir::ROOTFS));
        dir::release();
        attached.into_iter().for_each(Sink::drain);
    }

    fn delete(&self) {
        let runtime = &self.settings.oci_runtime;
        let _ = runtime.call(
            &self.settings.id,
            Path::new("delete.log"),
            "delete",
            &["--force", &self.settings.id],
        );
    }
}

impl Sink {
    fn new(file: File) -> Self {
        Self { file, pending: Vec::new(), waits_since: Instant::now() }
    }

    /// Sends output. Returns whether the reader is still connected.
    fn send(&mut self, bytes: &[u8]) -> bool {
        if self.pending.is_empty() {
            self.waits_since = Instant::now();
        }
        self.pending.extend_from_slice(bytes);
        self.flush()
    }

    fn flush(&mut self) -> bool {
        let before = self.pending.len();
        let is_read = flush(&mut self.file, &mut self.pending);
        if self.pending.len() < before {
            self.waits_since = Instant::now();
        }
        is_read
    }

    /// Sends a client the remaining output, with the usual timeout.
    fn drain(mut self) {
        while !self.pending.is_empty() {
            let ready = poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], Some(&timespec(TIMEOUT)));
            if matches!(ready, Ok(0)) || !self.flush() {
                return;
            }
        }
    }
}

/// Writes as much as possible without blocking. Returns whether the other side is still open.
fn flush(file: &mut File, pending: &mut Vec<u8>) -> bool {
    while !pending.is_empty() {
        match file.write(pending) {
            Ok(0) => return false,
            Ok(length) => drop(pending.drain(..length)),
            Err(error) if error.kind() == ErrorKind::Interrupted => (),
            Err(error) => return error.kind() == ErrorKind::WouldBlock,
        }
    }
    true
}

fn reply(user: &UnixStream, reply: &Reply) {
    let _ = protocol::send(user.as_fd(), reply, &[]); // The client may have disconnected.
}

fn receive_terminal(console: &UnixListener) -> io::Result<File> {
    // The terminal was sent before the OCI runtime exited, so this does not block.
    console.set_nonblocking(true)?;
    let (stream, _) = console.accept()?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(protocol::receive_terminal(&stream)?.into())
}

fn read_pid(file: &str) -> io::Result<Pid> {
    let text = fs::read_to_string(file)?;
    text.trim().parse().ok().and_then(Pid::from_raw).ok_or_else(|| ErrorKind::InvalidData.into())
}

fn exit_status(status: WaitStatus, has_oom_kills: bool) -> ExitStatus {
    let signal = status.terminating_signal();
    let code = status.exit_status().or(signal.map(|signal| 128 + signal)).unwrap_or(255);
    ExitStatus {
        code,
        signal,
        is_oom_killed: has_oom_kills && code != 0,
        is_lost: false,
        has_lost_output: false,
        cpu_nanoseconds: 0,
        finished_at: SystemTime::now(),
    }
}
