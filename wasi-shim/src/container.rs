//! One container. Its module runs once (a command), or once per request (wasi:http).
//!
//! How a container exits:
//! - By itself: a command returns, exits or traps. A container that exceeds its memory limit exits as
//!   [`ExitReason::OomKilled`]. That includes wasi:http containers, whose request gets a 500 response.
//! - By [`Container::stop`]. WebAssembly has no signals, so a command is terminated where it waits (a sleep, a poll, a
//!   read), and exits with 143, as a program without a handler for SIGTERM does. While it computes, it may continue
//!   until the grace period is over, and is then killed (137). A wasi:http container serves until no requests arrive
//!   any more (see `listen`), and exits with 0, or with 137 if that takes too long.
//! - By being dropped: it is killed.

use std::{
    ops::Deref,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool, AtomicU64, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::{Duration, SystemTime},
};

use http::{Request, Response};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWriteExt, DuplexStream},
    net::TcpStream,
    sync::{Notify, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Engine, HostDir, HttpBody, Module, NetworkError, PodNetwork, RequestEvent, RequestObserver, command,
    cpu_scheduler::CpuAccount, exec::Streams, failure::Termination, guest::Environment,
    idle_instances::IdleInstances, instances::Instances, listen, memory::MemoryAccount, pipe::Stdin, serve,
    tiers::ModuleTiers,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    Stdout,
    Stderr,
}

/// Receives a guest's output. Called from many threads, and must not block for long.
pub trait LogWriter: Send + Sync + 'static {
    fn write(&self, stream: LogStream, bytes: &[u8]);
}

#[derive(Debug, Clone)]
pub struct Mount {
    pub dir: HostDir,
    /// If only one file of the directory is mounted, its name. `guest_path` is then the path of the file.
    pub file: Option<String>,
    pub guest_path: String,
    pub read_only: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    /// The limit of linear memory and tables in bytes, for all instances of the container together. `None` is the
    /// node's default.
    pub memory_bytes: Option<u64>,
    /// The container's weight when CPU time is scarce, as in cgroups: 1024 per requested CPU, and at least 2.
    pub cpu_shares: u64,
    /// The CPU limit in millicores.
    pub cpu_limit_millis: Option<u64>,
}

/// Whether instances of a wasi:http container serve more than one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reuse {
    /// Each request gets a new instance.
    #[default]
    Never,
    /// An instance is replaced after `max_requests` requests.
    Instances { max_requests: u32 },
}

#[derive(Clone)]
pub struct ContainerSpec {
    /// `namespace/pod/container`, for logs.
    pub name: String,
    pub module: Arc<Module>,
    /// The program's name and its arguments.
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub working_dir: Option<String>,
    pub mounts: Vec<Mount>,
    pub limits: Limits,
    pub network: Arc<dyn PodNetwork>,
    pub log: Arc<dyn LogWriter>,
    /// The ports on the pod's address at which a wasi:http container listens.
    pub http_ports: Vec<u16>,
    pub reuse: Reuse,
    /// Whether the standard input of a command can be written to. Otherwise it is empty.
    pub stdin: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitReason {
    /// The exit code is 0.
    Completed,
    /// The exit code is not 0, or the container trapped or was stopped.
    Error,
    /// The container exceeded its memory limit.
    OomKilled,
}

#[derive(Debug, Clone)]
pub struct ExitStatus {
    /// The exit code, 0 to 255. 134 is a trap, 143 a command that was stopped, 137 a container that was killed or out
    /// of memory.
    pub code: i32,
    pub reason: ExitReason,
    /// For a trap, its cause with the wasm backtrace.
    pub message: String,
    pub finished_at: SystemTime,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Stats {
    pub cpu_usage: Duration,
    /// The number of 100 ms periods in which the container was throttled by its CPU limit, and the total time.
    pub throttled_periods: u64,
    pub throttled: Duration,
    pub memory_bytes: u64,
    pub requests: u64,
    pub instances: u64,
}

/// A container, running or exited. Clones share it. It is killed when the last clone is dropped.
#[derive(Clone)]
pub struct Container(Arc<Handle>);

/// Kills the container when dropped. Tasks of the container hold its [`ContainerState`] instead.
struct Handle(Arc<ContainerState>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// The state that all tasks of a container share.
pub struct ContainerState {
    pub name: String,
    pub engine: Engine,
    pub tiers: ModuleTiers,
    pub environment: Arc<Environment>,
    pub reuse: Reuse,
    pub idle_instances: IdleInstances,
    pub stopping: CancellationToken,
    pub killed: CancellationToken,
    pub requests: AtomicU64,
    pub listeners: TaskTracker,
    /// How long the container waits for more requests while it stops. Set when a stop is requested.
    drain_idle_time: OnceLock<Duration>,
    /// The number of clients, or [`CLOSED`] if no more are accepted.
    clients: AtomicUsize,
    became_idle: Notify,
    /// The writing end of a command's standard input, until it is closed.
    pub input: tokio::sync::Mutex<Option<DuplexStream>>,
    ended: watch::Sender<Option<ExitStatus>>,
}

impl Container {
    /// Starts a container. When this returns, a wasi:http container listens on `http_ports`.
    ///
    /// # Errors
    /// A user-facing message, for example that a port is taken or a mount cannot be opened.
    pub async fn start(engine: &Engine, spec: ContainerSpec) -> Result<Self, String> {
        let ports = spec.http_ports.clone();
        let (stdin, input) = spec.stdin.then(Stdin::new).unzip();
        let streams = Streams { stdin, output: None };
        let container = Arc::new(ContainerState::new(engine, spec, streams, input));
        if !container.environment.mounts.is_empty() {
            let environment = container.environment.clone();
            let checked = tokio::task::spawn_blocking(move || environment.check_mounts()).await;
            checked.unwrap_or_else(|panic| Err(panic.to_string()))?;
        }
        if container.is_http() {
            container.listen(&ports, listen::bind)?;
            container.optimize();
        } else {
            let permit = container.tiers.instances().try_permit();
            let permit = permit.ok_or("the node has no capacity for another wasm instance")?;
            engine.cpu().threads().spawn(command::run(container.clone(), permit));
        }
        Ok(Self::of(container))
    }

    pub(crate) fn of(container: Arc<ContainerState>) -> Self {
        Self(Arc::new(Handle(container)))
    }

    pub(crate) fn state(&self) -> &Arc<ContainerState> {
        &self.0.0
    }

    /// Listens on more ports, or on the same ones again after the pod has got a network namespace. Only for wasi:http
    /// containers.
    ///
    /// # Errors
    /// A user-facing message, for example that a port is taken.
    pub fn listen(&self, ports: &[u16]) -> Result<(), String> {
        self.state().listen(ports, listen::bind)
    }

    /// Also listens on `127.0.0.1`, once the namespace in which the container already listens has become the pod's.
    ///
    /// # Errors
    /// As [`Container::listen`].
    pub fn listen_on_localhost(&self, ports: &[u16]) -> Result<(), String> {
        self.state().listen(ports, listen::bind_localhost)
    }

    /// Writes to the standard input of a command. Waits while the command does not read.
    ///
    /// # Errors
    /// The command has no standard input, or it is closed.
    pub async fn write_stdin(&self, bytes: &[u8]) -> std::io::Result<()> {
        let closed = || std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        self.state().input.lock().await.as_mut().ok_or_else(closed)?.write_all(bytes).await
    }

    /// Closes the standard input.
    pub async fn close_stdin(&self) {
        *self.state().input.lock().await = None;
    }

    /// Serves a request without a TCP connection. Only for wasi:http containers.
    ///
    /// # Errors
    /// The container does not serve HTTP, or has exited.
    pub async fn handle(&self, request: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
        self.handle_observed(request, None).await
    }

    /// As [`Container::handle`]. `observer` is notified of the request, too.
    ///
    /// # Errors
    /// The container does not serve HTTP, or has exited.
    pub async fn handle_observed(
        &self,
        request: Request<HttpBody>,
        observer: Option<RequestObserver>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let container = &self.0.0;
        if !container.is_http() {
            return Err(NetworkError::Other(format!("{} does not serve HTTP", container.name)));
        }
        let client =
            container.add_client(observer).ok_or_else(|| NetworkError::Refused(container.name.clone()))?;
        Ok(serve::serve(&client, request).await)
    }

    /// Serves HTTP/1.1 and HTTP/2 (prior knowledge) on an accepted connection. Does not wait for it to close.
    /// `observer` is notified of the connection's requests.
    ///
    /// # Errors
    /// Returns the connection if the container does not serve HTTP, or has exited.
    pub fn serve_connection(
        &self,
        stream: TcpStream,
        observer: Option<RequestObserver>,
    ) -> Result<(), TcpStream> {
        if self.is_http() { listen::serve(&self.0.0, stream, observer) } else { Err(stream) }
    }

    /// Stops the container gracefully, kills it after `grace`, and returns when it has exited.
    pub async fn stop(&self, grace: Duration) -> ExitStatus {
        let container = &self.0.0;
        let _ = container.drain_idle_time.set(listen::DRAIN_IDLE_TIME.min(grace / 10));
        container.stopping.cancel();
        let ended = async {
            if container.is_http() {
                container.listeners.close();
                container.listeners.wait().await;
                container.close_when_idle().await;
                container.terminate(&Termination::Exit(0));
            }
            self.wait().await
        };
        if let Ok(status) = tokio::time::timeout(grace, ended).await {
            return status;
        }
        container.kill();
        self.wait().await
    }

    /// Waits until the container has exited.
    pub async fn wait(&self) -> ExitStatus {
        let mut ended = self.0.0.ended.subscribe();
        let status =
            ended.wait_for(Option::is_some).await.expect("the sender lives as long as this container");
        status.clone().expect("waited for")
    }

    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.0.0.ended.borrow().clone()
    }

    pub fn is_http(&self) -> bool {
        self.0.0.is_http()
    }

    /// Changes the limits of a running container.
    ///
    /// # Errors
    /// A user-facing message if the container uses more memory than the new limit. Then no limit changes.
    pub fn set_limits(&self, limits: Limits) -> Result<(), String> {
        let container = &self.0.0;
        let Limits { memory_bytes, cpu_shares, cpu_limit_millis } = limits;
        let memory = memory_bytes.unwrap_or(container.engine.default_memory_limit());
        container.environment.memory.set_limit(memory).map_err(|used| {
            format!("the memory limit cannot be {memory} bytes: the container uses {used}, and WebAssembly memory does not shrink")
        })?;
        container.environment.cpu.set_limits(cpu_shares, cpu_limit_millis);
        Ok(())
    }

    pub fn stats(&self) -> Stats {
        let container = &self.0.0;
        let throttled = container.environment.cpu.throttled();
        Stats {
            cpu_usage: container.environment.cpu.used(),
            throttled_periods: throttled.periods,
            throttled: throttled.time,
            memory_bytes: container.environment.memory.used(),
            requests: container.requests.load(Relaxed),
            instances: container.tiers.count_instances(),
        }
    }
}

impl ContainerState {
    fn listen(self: &Arc<Self>, ports: &[u16], bind: listen::Bind) -> Result<(), String> {
        let network = &*self.environment.network;
        let listeners: Vec<_> = ports.iter().map(|port| bind(network, *port)).collect::<Result<_, _>>()?;
        for listener in listeners.into_iter().flatten() {
            let container = self.clone();
            self.listeners.spawn(async move {
                let accept = || listen::accept(&container, &listener);
                container.engine.supervisor().finish("container listener", accept).await;
            });
        }
        Ok(())
    }

    fn new(engine: &Engine, spec: ContainerSpec, streams: Streams, input: Option<DuplexStream>) -> Self {
        let Limits { memory_bytes, cpu_shares, cpu_limit_millis } = spec.limits;
        let environment = Environment {
            args: spec.args,
            env: spec.env,
            working_dir: spec.working_dir,
            mounts: spec.mounts,
            opened: Mutex::default(),
            network: spec.network,
            log: spec.log,
            is_log_shared: spec.module.world.is_http(),
            streams,
            memory: Arc::new(MemoryAccount::new(memory_bytes.unwrap_or(engine.default_memory_limit()))),
            cpu: Arc::new(CpuAccount::new(engine.cpu().clone(), cpu_shares, cpu_limit_millis)),
            killed: AtomicBool::new(false),
            open_files: Arc::default(),
        };
        let container = Self::of(
            spec.name,
            engine.clone(),
            Arc::new(Instances::new(spec.module)),
            environment,
            (spec.reuse, CancellationToken::new()),
        );
        Self { input: tokio::sync::Mutex::new(input), ..container }
    }

    /// The state for an exec, which runs the module of `of` again with other arguments, within the same limits. It is
    /// killed with the container.
    pub fn for_exec(of: &Self, args: Vec<String>, streams: Streams) -> Self {
        let around = &of.environment;
        let environment = Environment {
            args,
            env: around.env.clone(),
            working_dir: around.working_dir.clone(),
            mounts: around.mounts.clone(),
            opened: Mutex::default(),
            network: around.network.clone(),
            log: around.log.clone(),
            is_log_shared: around.is_log_shared,
            streams,
            memory: around.memory.clone(),
            cpu: around.cpu.clone(),
            killed: AtomicBool::new(false),
            open_files: around.open_files.clone(),
        };
        let name = format!("{} (exec)", of.name);
        let killed = of.killed.child_token();
        Self::of(name, of.engine.clone(), of.tiers.instances().clone(), environment, (Reuse::Never, killed))
    }

    fn of(
        name: String,
        engine: Engine,
        instances: Arc<Instances>,
        environment: Environment,
        (reuse, killed): (Reuse, CancellationToken),
    ) -> Self {
        Self {
            name,
            engine,
            tiers: ModuleTiers::new(instances),
            environment: Arc::new(environment),
            reuse,
            idle_instances: IdleInstances::new(reuse),
            stopping: CancellationToken::new(),
            killed,
            requests: AtomicU64::new(0),
            listeners: TaskTracker::new(),
            drain_idle_time: OnceLock::new(),
            clients: AtomicUsize::new(0),
            became_idle: Notify::new(),
            input: tokio::sync::Mutex::default(),
            ended: watch::Sender::new(None),
        }
    }

    pub fn is_http(&self) -> bool {
        self.tiers.module().world.is_http()
    }

    /// Kills all guests. A command reports its exit once its guest is gone.
    pub fn kill(&self) {
        self.environment.killed.store(true, Relaxed);
        if self.is_http() {
            self.terminate(&Termination::Killed);
        } else {
            self.killed.cancel();
        }
    }

    /// Records the exit status, once, and stops everything that still runs.
    pub fn terminate(&self, termination: &Termination) {
        let status = ExitStatus::of(termination);
        self.ended.send_if_modified(|ended| {
            let first = ended.is_none();
            if first {
                *ended = Some(status);
            }
            first
        });
        self.environment.killed.store(true, Relaxed);
        self.stopping.cancel();
        self.killed.cancel();
        self.idle_instances.close();
    }

    /// Registers a source of requests, which are reported to `observer`. `None` if the container has exited.
    pub fn add_client(self: &Arc<Self>, observer: Option<RequestObserver>) -> Option<Arc<Client>> {
        let before = self.clients.fetch_add(1, SeqCst);
        let client = Arc::new(Client { container: self.clone(), observer });
        (before & CLOSED == 0 && !self.killed.is_cancelled()).then_some(client)
    }

    /// How long the container waits for more requests while it stops.
    pub fn drain_idle_time(&self) -> Duration {
        self.drain_idle_time.get().copied().unwrap_or_default()
    }

    /// Whether there is more than one client.
    pub fn has_several_clients(&self) -> bool {
        self.clients.load(Relaxed) > 1
    }

    /// Waits until there are no clients, and accepts none from then on.
    async fn close_when_idle(&self) {
        let mut became_idle = std::pin::pin!(self.became_idle.notified());
        loop {
            became_idle.as_mut().enable();
            match self.clients.compare_exchange(0, CLOSED, SeqCst, SeqCst) {
                Err(clients) if clients & CLOSED == 0 => {}
                _ => return,
            }
            became_idle.as_mut().await;
            became_idle.set(self.became_idle.notified());
        }
    }

    /// Writes a message from the runtime to the container's log.
    pub fn log(&self, text: &str) {
        self.environment.log.write(LogStream::Stderr, format!("naru: {text}\n").as_bytes());
    }
}

const CLOSED: usize = 1 << (usize::BITS - 1);

/// A source of requests: a connection, or a caller of [`Container::handle`]. A stopping container waits until all
/// clients are dropped, and thus for the guests that serve their requests.
///
/// Requests hold their client and not the [`ContainerState`], because a reference count that all threads change is
/// slower than one per connection.
pub struct Client {
    container: Arc<ContainerState>,
    observer: Option<RequestObserver>,
}

impl Client {
    /// Reports a request event to the pod's network and to the client's observer.
    pub fn observe(&self, event: RequestEvent) {
        self.environment.network.observe(event);
        if let Some(observer) = &self.observer {
            observer(event);
        }
    }
}

impl Deref for Client {
    type Target = Arc<ContainerState>;

    fn deref(&self) -> &Arc<ContainerState> {
        &self.container
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if self.clients.fetch_sub(1, SeqCst) == 1 {
            self.became_idle.notify_waiters();
        }
    }
}

impl ExitStatus {
    fn of(termination: &Termination) -> Self {
        let (code, reason, message) = match termination {
            Termination::Exit(0) => (0, ExitReason::Completed, String::new()),
            Termination::Exit(code) => (code & 0xff, ExitReason::Error, String::new()),
            Termination::Trap(message) => (134, ExitReason::Error, message.clone()),
            Termination::OutOfMemory(message) => (137, ExitReason::OomKilled, message.clone()),
            Termination::Stopped => (143, ExitReason::Error, String::new()),
            Termination::Killed => (137, ExitReason::Error, String::new()),
        };
        Self { code, reason, message, finished_at: SystemTime::now() }
    }
}
