//! One container. It runs one command, or calls its components for each request or message. A static site has no component.
//!
//! How a container exits:
//! - By itself: a command returns, exits or traps. A command that exceeds its memory limit exits as
//!   [`ExitReason::OomKilled`]. A service does so only if not even one instance fits: otherwise the request fails alone.
//! - By [`Container::stop`]. WebAssembly has no signals, so a command is terminated where it waits (a sleep, a poll, a
//!   read), and exits with 143, as a program without a handler for SIGTERM does. While it computes, it may continue
//!   until the grace period is over, and is then killed (137). A wasi:http container serves until no requests arrive
//!   any more (see `listen`), and exits with 0, or with 137 if that takes too long.
//! - By [`Container::exit_if_unused`], with 0.
//! - By being dropped: it is killed.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use http::{Request, Response};
use naru_wasm_engine::{
    CodeSource, ContainerContext, Engine, Environment, HttpBody, InstanceSource, Limits, LogWriter,
    MissingImports, Module, ModuleKind, NetworkError, PodHost, PodNetwork, Program, Reuse, Stdin, Streams,
    Termination,
};
use naru_wasm_settings::{ContainerSettings, HttpTarget, Triggers};
use tokio::{
    io::{AsyncWriteExt, DuplexStream},
    net::TcpStream,
};

use crate::{
    command,
    http::{Assets, Caller, Client, HttpServer, listen},
    lifecycle::{ExitStatus, Lifecycle},
    message::{self, Subscribe},
};

/// The grace period of [`Container::close_connections`].
const CLOSE_GRACE: Duration = Duration::from_secs(10);

const NO_SUBSCRIPTIONS: &str = "the component's handler of wasmcloud:messaging gets no messages: deploy its project, whose \
                                .wash/config.yaml names the subscriptions";

#[derive(Clone)]
pub struct ComponentSpec {
    pub module: Arc<Module>,
    pub program: Program,
}

#[derive(Clone)]
pub struct ContainerSpec {
    /// `namespace/pod/container`, for logs.
    pub name: String,
    /// The pod's Kubernetes namespace. Its containers have one share of the node's pools together.
    pub namespace: String,
    pub components: Vec<ComponentSpec>,
    /// `None` for a plain component, whose exports decide how it is called.
    pub triggers: Option<Triggers>,
    pub settings: ContainerSettings,
    pub host: Arc<dyn PodHost>,
    /// Provides faster code while the container runs. With `None`, the engine compiles it.
    pub code_source: Option<Arc<dyn CodeSource>>,
    pub limits: Limits,
    pub network: Arc<dyn PodNetwork>,
    pub log: Arc<dyn LogWriter>,
    pub reuse: Reuse,
    /// Whether the standard input of a command can be written to. Otherwise it is empty.
    pub stdin: bool,
}

#[derive(Debug, Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub struct Stats {
    pub cpu_usage: Duration,
    /// The number of 100 ms periods in which the container was active under a CPU limit.
    pub cpu_periods: u64,
    /// The number of 100 ms periods in which the container was throttled by its CPU limit, and the total time.
    pub throttled_periods: u64,
    pub throttled: Duration,
    pub memory_bytes: u64,
    pub requests: u64,
    pub instances: u64,
}

/// Why a container cannot start. The messages are for the user.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A later attempt may succeed.
    #[error("the node has no capacity for another wasm instance")]
    NoCapacity,
    /// Its components, triggers or settings cannot be used: a mount cannot be opened, for example.
    #[error("{0}")]
    Configuration(String),
}

/// Why a container cannot accept connections: its namespace has no file descriptors left, for example.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ListenError(String);

/// A new memory limit is below the container's use. Both are in bytes.
#[derive(Debug, thiserror::Error)]
#[error(
    "the memory limit cannot be {limit} bytes: the container uses {used}, and WebAssembly memory does not shrink"
)]
pub struct SetLimitsError {
    limit: u64,
    used: u64,
}

/// A container, running or exited. Clones share it. It is killed when the last clone is dropped.
#[derive(Clone)]
pub struct Container(Arc<Handle>);

/// A caller for whose request a container waits before it exits.
pub struct AdmittedCaller<'a> {
    server: &'a HttpServer,
    client: Arc<Client>,
}

impl AdmittedCaller<'_> {
    pub async fn handle(self, request: Request<HttpBody>) -> Response<HttpBody> {
        self.server.serve(&self.client, request).await
    }
}

/// Kills the container when dropped. Tasks of the container hold its [`Lifecycle`] instead.
struct Handle {
    lifecycle: Arc<Lifecycle>,
    server: Option<Arc<HttpServer>>,
    /// The writing end of a command's standard input, until it is closed.
    input: tokio::sync::Mutex<Option<DuplexStream>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.lifecycle.kill();
    }
}

impl Container {
    /// Starts a container.
    pub async fn start(
        engine: &Engine,
        spec: ContainerSpec,
        subscribe: Subscribe,
    ) -> Result<Self, StartError> {
        let ContainerSpec { name, components, triggers, settings, host, limits, network, log, .. } = spec;
        let is_static_site = components.is_empty() && settings.assets.is_some();
        let entry_points = if is_static_site {
            Vec::new()
        } else {
            entry_points(&components, triggers.as_ref(), settings.is_task)
                .map_err(StartError::Configuration)?
        };
        let accounts = engine.accounts(&spec.namespace, limits);
        let context = ContainerContext::new(name, spec.namespace, settings, network, host, log, accounts);
        // Stops the tasks of capabilities if the start fails.
        let unless_started = context.killed.clone().drop_guard();
        warn_of_missing_imports(&context, &components);
        if triggers.is_none()
            && components.iter().any(|component| component.module.kinds().any(ModuleKind::is_messaging))
        {
            context.warn("SubscriptionFailed", NO_SUBSCRIPTIONS);
        }
        let (stdin, input) = spec.stdin.then(Stdin::new).unzip();
        let is_log_shared = !entry_points.iter().any(|(_, kind)| kind.is_command());
        let (assets, environments) = {
            let (engine, context, streams) =
                (engine.clone(), context.clone(), Streams { stdin, output: None, is_log_shared });
            let configured = tokio::task::spawn_blocking(move || {
                let assets = Assets::open(&context, !is_static_site)?;
                environments(&engine, &context, components, &streams).map(|configured| (assets, configured))
            });
            configured
                .await
                .unwrap_or_else(|panic| Err(panic.to_string()))
                .map_err(StartError::Configuration)?
        };
        let sources = entry_points.iter().map(|(component, kind)| {
            let (module, environment) = environments[*component].clone();
            InstanceSource::new(engine, spec.code_source.clone(), module, *kind, environment, spec.reuse)
        });
        let lifecycle =
            Lifecycle::new(engine.clone(), context.clone(), sources.collect(), context.killed.clone());
        let is_http = match &triggers {
            Some(triggers) => triggers.serves_http(),
            None => lifecycle.command().is_none(),
        };
        let server = is_http.then(|| HttpServer::new(&lifecycle, triggers.as_ref(), assets));
        let server = server.transpose().map_err(StartError::Configuration)?;
        let container = Self::new(lifecycle.clone(), server, input);
        if lifecycle.command().is_some_and(|source| !command::start(&lifecycle, source)) {
            return Err(StartError::NoCapacity);
        }
        let messages = triggers.map(|triggers| triggers.messages).unwrap_or_default();
        message::start(&lifecycle, messages, subscribe)
            .await
            .map_err(|error| StartError::Configuration(error.to_string()))?;
        unless_started.disarm();
        Ok(container)
    }

    pub(crate) fn new(
        lifecycle: Arc<Lifecycle>,
        server: Option<Arc<HttpServer>>,
        input: Option<DuplexStream>,
    ) -> Self {
        Self(Arc::new(Handle { lifecycle, server, input: input.into() }))
    }

    pub(crate) fn lifecycle(&self) -> &Lifecycle {
        &self.0.lifecycle
    }

    /// Waits for the set-up that outlasts the start, such as a long migration. Returns false if the container has exited instead.
    pub async fn prepared(&self) -> bool {
        self.lifecycle().prepared().await
    }

    /// The environment of each entry point that its triggers call.
    pub fn environments(&self) -> Vec<Arc<Environment>> {
        self.lifecycle().sources.iter().map(|source| source.environment.clone()).collect()
    }

    /// Accepts connections on a non-blocking `listener`. Only for wasi:http containers.
    pub fn listen(&self, listener: std::net::TcpListener) -> Result<(), ListenError> {
        self.0.server.as_ref().map_or(Ok(()), |server| listen::start(server, listener).map_err(ListenError))
    }

    /// Makes a wasi:http container exit, unless it has a connection, a request, a message or a running guest. Returns whether
    /// it has exited. The connections that wait in its listeners stay there.
    pub fn exit_if_unused(&self) -> bool {
        let is_unused = self.lifecycle().context.pod_messages.is_empty()
            && self.0.server.as_ref().is_some_and(|server| server.clients.close_if_idle());
        if is_unused {
            self.lifecycle().terminate(&Termination::Exit(0));
        }
        is_unused
    }

    /// Closes the present connections after their requests in flight.
    pub fn close_connections(&self) {
        if let Some(server) = &self.0.server {
            server.connections.close_all(CLOSE_GRACE);
            server.connections.keep_new();
        }
    }

    /// Closes each connection, also a new one, after its requests in flight, until [`Container::end_drain`]. Waits up to
    /// `timeout` for the present connections and requests.
    pub async fn drain(&self, timeout: Duration) {
        let Some(server) = &self.0.server else { return };
        server.connections.close_all(timeout);
        let _ = tokio::time::timeout(timeout, server.clients.wait_for_present()).await;
    }

    /// Makes new clients wait, until [`Container::end_drain`]. Returns whether all connections to the container's own
    /// listeners have closed within `timeout`.
    pub async fn pause_listeners(&self, timeout: Duration) -> bool {
        let Some(server) = &self.0.server else { return true };
        tokio::time::timeout(timeout, server.connections.pause_listeners()).await.is_ok()
    }

    /// Accepts and keeps connections again.
    pub fn end_drain(&self) {
        if let Some(server) = &self.0.server {
            server.clients.end_drain();
            server.connections.keep_new();
            server.connections.resume_listeners();
        }
    }

    /// Writes to the standard input of a command. Waits while the command does not read.
    ///
    /// # Errors
    /// The command has no standard input, or it is closed.
    pub async fn write_stdin(&self, bytes: &[u8]) -> std::io::Result<()> {
        let closed = || std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        self.0.input.lock().await.as_mut().ok_or_else(closed)?.write_all(bytes).await
    }

    /// Closes the standard input.
    pub async fn close_stdin(&self) {
        *self.0.input.lock().await = None;
    }

    /// Serves a request without a TCP connection. Only for wasi:http containers.
    ///
    /// # Errors
    /// The container does not serve HTTP, or has exited.
    pub async fn handle(&self, request: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
        self.handle_from(Caller::default(), request).await
    }

    /// As [`Container::handle`], for a known caller.
    ///
    /// # Errors
    /// The container does not serve HTTP, or has exited.
    pub async fn handle_from(
        &self,
        caller: Caller,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        Ok(self.admit(caller)?.handle(request).await)
    }

    /// The first half of [`Container::handle_from`], for a caller that can send its request elsewhere.
    ///
    /// # Errors
    /// The container does not serve HTTP, or has exited.
    pub fn admit(&self, caller: Caller) -> Result<AdmittedCaller<'_>, NetworkError> {
        let Some(server) = &self.0.server else {
            return Err(NetworkError::Other(format!(
                "{} does not serve HTTP",
                self.lifecycle().context.name
            )));
        };
        Ok(AdmittedCaller { client: server.client(caller)?, server })
    }

    /// Serves HTTP/1.1 and HTTP/2 (prior knowledge) on an accepted connection. Does not wait for it to close.
    ///
    /// # Errors
    /// Returns the connection if the container does not serve HTTP, or has exited.
    pub fn serve_connection(&self, stream: TcpStream, caller: Caller) -> Result<(), TcpStream> {
        match &self.0.server {
            Some(server) => listen::serve(server, stream, caller),
            None => Err(stream),
        }
    }

    /// Stops the container gracefully, kills it after `grace`, and returns when it has exited.
    pub async fn stop(&self, grace: Duration) -> ExitStatus {
        let container = self.lifecycle();
        if let Some(server) = &self.0.server {
            server.connections.close_all(grace);
        }
        container.stopping.cancel();
        let exited = async {
            if container.command().is_none() {
                container.tasks.close();
                container.tasks.wait().await;
                if let Some(server) = &self.0.server {
                    server.clients.close_when_idle().await;
                }
                container.finish_messages().await;
                container.terminate(&Termination::Exit(0));
            }
            self.wait().await
        };
        if let Ok(status) = tokio::time::timeout(grace, exited).await {
            return status;
        }
        container.kill();
        self.wait().await
    }

    /// Kills the container at once, with the reason `OOMKilled` and this message.
    pub fn kill_for_memory(&self, message: String) {
        self.lifecycle().context.log_line(&message);
        self.lifecycle().terminate(&Termination::OutOfMemory(message));
    }

    /// Waits until the container has exited.
    pub async fn wait(&self) -> ExitStatus {
        let mut exited = self.lifecycle().exited.subscribe();
        let status =
            exited.wait_for(Option::is_some).await.expect("the sender lives as long as this container");
        status.clone().expect("waited for")
    }

    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.lifecycle().exited.borrow().clone()
    }

    /// Changes the limits of a running container.
    ///
    /// # Errors
    /// If the container uses more memory than the new limit. Then no limit changes.
    pub fn set_limits(&self, limits: Limits) -> Result<(), SetLimitsError> {
        let container = self.lifecycle();
        let Limits { memory_bytes, cpu_shares, cpu_limit_millis, .. } = limits;
        let memory = memory_bytes.unwrap_or(container.engine.default_memory_limit());
        container.context.memory.set_limit(memory).map_err(|used| SetLimitsError { limit: memory, used })?;
        container.context.cpu.set_limits(cpu_shares, cpu_limit_millis);
        Ok(())
    }

    pub fn stats(&self) -> Stats {
        let container = self.lifecycle();
        let throttled = container.context.cpu.throttled();
        Stats {
            cpu_usage: container.context.cpu.used(),
            cpu_periods: throttled.active_periods,
            throttled_periods: throttled.periods,
            throttled: throttled.time,
            memory_bytes: container.context.memory.used(),
            requests: self.0.server.as_ref().map_or(0, |server| server.requests.load(Relaxed)),
            instances: container.sources.iter().map(InstanceSource::count).sum(),
        }
    }
}

/// The entry points that the triggers call, each once, with the index of its component.
fn entry_points(
    components: &[ComponentSpec],
    triggers: Option<&Triggers>,
    is_task: bool,
) -> Result<Vec<(usize, ModuleKind)>, String> {
    let Some(triggers) = triggers else {
        let [component] = components else {
            return Err("a container without triggers has one component".into());
        };
        if is_task {
            let kind = component.module.kinds().find(|kind| kind.is_command());
            return Ok(vec![(0, kind.ok_or("the component of a task must export wasi:cli/run")?)]);
        }
        let kind = component.module.kinds().find(|kind| !kind.is_message() && !kind.is_cron());
        let kind = kind.ok_or(if component.module.kind().is_cron() {
            "the component handles cron events: it needs a Spin manifest that names the times"
        } else if component.module.kind().is_messaging() {
            NO_SUBSCRIPTIONS
        } else {
            "the component handles Redis or MQTT messages: it needs a Spin manifest that names the channel"
        })?;
        return Ok(vec![(0, kind)]);
    };
    let mut found = Vec::new();
    let mut add = |id: &str, handler: &str, is_wanted: fn(ModuleKind) -> bool| {
        let index = components.iter().position(|component| component.program.settings.id == id);
        let entry_point = index
            .and_then(|index| Some((index, components[index].module.kinds().find(|kind| is_wanted(*kind))?)));
        let entry_point =
            entry_point.ok_or_else(|| format!("the component \"{id}\" exports no {handler} handler"))?;
        if !found.contains(&entry_point) {
            found.push(entry_point);
        }
        Ok::<_, String>(())
    };
    for trigger in &triggers.http {
        if let HttpTarget::Component(id) = &trigger.target {
            add(id, "HTTP", ModuleKind::is_http)?;
        }
    }
    for trigger in &triggers.messages {
        let (handler, is_wanted) = message::handler_for(&trigger.broker);
        add(&trigger.component, handler, is_wanted)?;
    }
    for trigger in &triggers.crons {
        add(&trigger.component, "cron", ModuleKind::is_cron)?;
    }
    Ok(found)
}

/// Configures the capabilities, and checks that all mounts can be opened. Blocks.
fn environments(
    engine: &Engine,
    context: &Arc<ContainerContext>,
    components: Vec<ComponentSpec>,
    streams: &Streams,
) -> Result<Vec<ConfiguredComponent>, String> {
    let imports: Vec<_> = components.iter().flat_map(|component| component.module.imports()).collect();
    let capabilities = engine.extensions().configure(context, &imports).map_err(|error| error.0)?;
    let configure = |ComponentSpec { module, program }| {
        let environment = Environment::new(context.clone(), capabilities.clone(), program, streams.clone());
        // Only a path can be wrong, and a deferred mount must stay closed.
        if environment
            .program
            .mounts
            .iter()
            .any(|mount| matches!(mount.dir, naru_wasm_engine::HostDir::At(_)))
        {
            environment.open_mounts().map_err(|error| error.to_string())?;
        }
        Ok((module, environment))
    };
    components.into_iter().map(configure).collect()
}

type ConfiguredComponent = (Arc<Module>, Arc<Environment>);

fn warn_of_missing_imports(context: &ContainerContext, components: &[ComponentSpec]) {
    let missing: BTreeSet<_> =
        components.iter().flat_map(|component| &component.module.missing_imports().0).collect();
    if !missing.is_empty() {
        let missing = MissingImports(missing.into_iter().cloned().collect());
        context.warn("MissingImports", format!("the container {missing}"));
    }
}
