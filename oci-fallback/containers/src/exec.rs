//! Exec: additional processes in a container.

use std::{
    fs,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            fs::fchown,
            net::{UnixListener, UnixStream},
        },
    },
    pin::pin,
    time::Duration,
};

use oci_spec::runtime::{BoxBuilder, Spec};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines},
    time::timeout,
};

use crate::{
    Container, Error, ExitStatus, Reader, RootFs, Terminal, TerminalSize, User, Writer, bundle,
    container::{asynchronous, unique},
    dir,
    error::Tried,
    protocol::{self, Reply, Request},
    streams, user,
};

/// How long output is still read after a process exits while its children keep its streams open.
const LAST_OUTPUT: Duration = Duration::from_secs(1);

/// A process to run in a container, with the container's privileges.
#[derive(Debug, Clone, Default)]
pub struct ExecSpec {
    pub args: Vec<String>,
    /// Added to the container's environment.
    pub env: Vec<(String, String)>,
    /// The working directory. `None` for the container's own.
    pub cwd: Option<String>,
    pub user: Option<User>,
    pub stdin: bool,
    /// If set, all streams use a TTY of this size.
    pub terminal: Option<TerminalSize>,
}

/// A process in a container. Dropping it kills the process.
pub struct ExecProcess {
    pub stdin: Option<Writer>,
    /// With a terminal, this carries stderr, too.
    pub stdout: Option<Reader>,
    pub stderr: Option<Reader>,
    pub terminal: Option<Terminal>,
    id: String,
    replies: Lines<BufReader<tokio::net::UnixStream>>,
    exit: Option<ExitStatus>,
}

/// The output of a process until it exited.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecOutput {
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl ExecSpec {
    pub fn new(args: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { args: args.into_iter().map(Into::into).collect(), ..Self::default() }
    }
}

impl ExecProcess {
    /// Waits for the process to exit. May be cancelled and called again.
    pub async fn wait(&mut self) -> Result<ExitStatus, Error> {
        if let Some(exit) = self.exit {
            return Ok(exit);
        }
        let reply = self.replies.next_line().await.ok().flatten();
        match reply.and_then(|line| serde_json::from_str(&line).ok()) {
            Some(Reply::Exited(exit)) => Ok(*self.exit.insert(exit)),
            // The container's monitor is gone, and soon the container, too.
            _ => Err(Error::NotRunning(self.id.clone())),
        }
    }

    /// Closes stdin, waits for the process to exit, and returns the first `limit` bytes of each stream.
    pub async fn output(mut self, limit: usize) -> Result<ExecOutput, Error> {
        self.stdin = None;
        let mut output = ExecOutput::default();
        let (stdout, stderr) = (self.stdout.take(), self.stderr.take());
        let code = {
            let mut reading = pin!(async {
                tokio::join!(
                    collect(stdout, &mut output.stdout, limit),
                    collect(stderr, &mut output.stderr, limit)
                )
            });
            tokio::select! {
                _ = &mut reading => self.wait().await?.code,
                exit = self.wait() => {
                    let exit = exit?;
                    let _ = timeout(LAST_OUTPUT, reading).await;
                    exit.code
                }
            }
        };
        output.code = code;
        Ok(output)
    }
}

/// Reads until EOF, so that the process never blocks, and keeps the beginning.
async fn collect(stream: Option<Reader>, kept: &mut Vec<u8>, limit: usize) {
    let Some(mut stream) = stream else { return };
    let mut buffer = vec![0; 16 << 10];
    while let Ok(length @ 1..) = stream.read(&mut buffer).await {
        let fits = length.min(limit - kept.len());
        kept.extend_from_slice(&buffer[..fits]);
    }
}

pub(crate) async fn start(container: &Container, spec: ExecSpec) -> Result<ExecProcess, Error> {
    let what = || format!("make the streams of a process in container {}", container.id());
    let (mut files, mut stdin, mut stdout, mut stderr) = (Vec::new(), None, None, None);
    let (has_input, size) = (spec.stdin, spec.terminal);
    if size.is_none() {
        if has_input {
            let (theirs, ours) = streams::input().tried(what)?;
            files.push(theirs);
            stdin = Some(ours);
        }
        for stream in [&mut stdout, &mut stderr] {
            let (ours, theirs) = streams::output().tried(what)?;
            files.push(theirs);
            *stream = Some(ours);
        }
    }
    let (user, master) = container.clone().blocking(move |container| run(&container, &spec, files)).await?;
    let terminal = master.map(Terminal::new).transpose().tried(what)?;
    if let Some((terminal, size)) = terminal.as_ref().zip(size) {
        terminal.resize(size).tried(what)?;
        stdin = has_input.then(|| Box::new(terminal.clone()) as Writer);
        stdout = Some(Box::new(terminal.clone()));
    }
    let replies = BufReader::new(asynchronous(user).tried(what)?).lines();
    Ok(ExecProcess { stdin, stdout, stderr, terminal, id: container.id().to_owned(), replies, exit: None })
}

/// Starts the process through the monitor. Returns the connection that keeps the process alive, and its terminal.
fn run(
    container: &Container,
    spec: &ExecSpec,
    files: Vec<OwnedFd>,
) -> Result<(UnixStream, Option<OwnedFd>), Error> {
    let name = unique("exec");
    let result = (|| {
        let what = || format!("prepare a process in container {}", container.id());
        let uid = write_process(container, spec, &name)?;
        // Not all OCI runtimes see to it that the process can open `/dev/stdout`.
        files.iter().try_for_each(|file| fchown(file, Some(uid), None)).tried(what)?;
        let has_terminal = spec.terminal.is_some();
        let console = has_terminal.then(|| dir::listen(&container.dir, &format!("{name}.sock")));
        let console = console.transpose().tried(what)?;
        let request =
            Request::Exec { name: name.clone(), stdin: spec.stdin && !has_terminal, terminal: has_terminal };
        let borrowed: Vec<_> = files.iter().map(AsFd::as_fd).collect();
        let user = container.connect(&request, &borrowed)?;
        container.expect_done(&user, "run a process in")?;
        let master = console.map(|console| accept_terminal(&console)).transpose().tried(what)?;
        Ok((user, master))
    })();
    for ending in ["json", "sock"] {
        let _ = fs::remove_file(container.dir.join(format!("{name}.{ending}")));
    }
    result
}

fn accept_terminal(console: &UnixListener) -> std::io::Result<OwnedFd> {
    // The terminal was sent before the process started, so this does not block.
    console.set_nonblocking(true)?;
    let (stream, _) = console.accept()?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    protocol::receive_terminal(&stream)
}

/// Writes the process spec: that of the container's main process, with the exec's overrides. Returns the UID.
fn write_process(container: &Container, spec: &ExecSpec, name: &str) -> Result<u32, Error> {
    let what = || format!("prepare a process in container {}", container.id());
    let config = dir::read_json::<Spec>(&container.dir, dir::CONFIG).tried(what)?;
    let config = config.ok_or_else(|| Error::NotFound(container.id().into()))?;
    let mut process = config.process().clone().ok_or_else(|| Error::NotFound(container.id().into()))?;
    let mut identity = container.identity().clone();
    if let Some(wanted) = &spec.user {
        let root = match &container.spec().rootfs {
            RootFs::Layers(_) => container.dir.join(dir::ROOTFS),
            RootFs::Dir(path) => path.clone(),
        };
        identity = user::resolve(wanted, &root)?;
        process.set_user(bundle::user(&identity));
    }
    let mut variables = container.spec().env.clone();
    variables.retain(|(name, _)| !spec.env.iter().any(|(new, _)| new == name));
    variables.extend(spec.env.iter().cloned());
    process
        .set_args(Some(spec.args.clone()))
        .set_env(Some(bundle::environment(&variables, &identity, spec.terminal.is_some())))
        .set_terminal(Some(spec.terminal.is_some()));
    if let Some(size) = spec.terminal {
        // The process has the terminal size from the start, if the OCI runtime honours it.
        let size = BoxBuilder::default().width(size.width).height(size.height).build();
        process.set_console_size(Some(size.expect("both fields are set")));
    }
    if let Some(cwd) = &spec.cwd {
        process.set_cwd(cwd.into());
    }
    dir::write_json(&container.dir, &format!("{name}.json"), &process).tried(what)?;
    Ok(identity.uid)
}
