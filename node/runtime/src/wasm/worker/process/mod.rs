//! The worker process: confines itself, and then runs the containers that the runtime sends.

mod confinement;
#[cfg(debug_assertions)]
mod escape; // What an escaped guest would try, for tests.
mod inbox; // Messages from the runtime.
mod log_queue;
mod outbox; // Messages to the runtime.
mod pod; // The services of a pod, as calls to the runtime.
mod shortcuts; // Calls within the worker.
mod sockets; // Sockets that the runtime creates.

use std::{
    collections::HashMap,
    fs::File,
    io,
    os::fd::{AsFd as _, AsRawFd as _, OwnedFd},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::StreamExt as _;
use naru_records::Arrival;
use naru_shares::PerNamespace;
use naru_wasi_shim::{
    Caller, ComponentSpec, Container, ContainerSpec, Descriptors, Engine, EngineKind, EngineSettings,
    HostDir, LoadError, MachineCode, Module, Mount, PodHost as _, Program,
};
use naru_wasm_settings::{BlobStore, DataDir};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
};

use self::{log_queue::LogQueue, outbox::Outbox, pod::RemotePod};
use super::{
    bridge,
    protocol::{
        self, Command, Component, ContainerId, ExecOutput, ExecRefusal, MAX_OUTPUT, Sender, Start, ToWorker,
        Usage, WireError, WorkerSettings, encode,
    },
};
use crate::{
    backend::{ExecRequest, Output, Session},
    error::PodError,
    wasm::{blocking, session},
};

/// A dedicated worker's most threads for connections, and for other tasks. Each costs memory in every idle worker.
const MAX_THREADS: usize = 2;
/// The most requests from gateways and guests to one container at a time. Further ones wait in the runtime.
const MAX_INCOMING: u32 = 16_384;
const EXITED: &str = "the container does not run any more";

struct WorkerState {
    engine: Engine,
    outbox: Arc<Outbox>,
    log_queues: PerNamespace<LogQueue>,
    /// `None` for a container that is starting.
    containers: Mutex<HashMap<ContainerId, Option<Arc<Running>>>>,
    /// Replicas share their code.
    modules: Mutex<HashMap<(String, EngineKind), Weak<Module>>>,
}

struct Running {
    container: Container,
    pod: Arc<RemotePod>,
    is_stopping: AtomicBool,
}

/// The main function of a worker, which must have no other threads yet. Its standard input and output are its sockets to
/// the runtime. `settings` is the argument that the runtime has appended. Returns when the runtime is gone.
///
/// # Errors
/// The process cannot be confined, or cannot create its engine.
pub fn run_worker(settings: &str) -> io::Result<()> {
    let settings: WorkerSettings = serde_json::from_str(settings)?;
    let control = io::stdin().as_fd().try_clone_to_owned()?;
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = if settings.is_shared { cpus } else { cpus.min(MAX_THREADS) };
    sockets::request_from(io::stdout().as_fd().try_clone_to_owned()?)?;
    confinement::enter(&settings).map_err(|error| {
        let advice = if settings.is_shared { "; --no-shared-worker runs guests without one" } else { "" };
        io::Error::other(format!("{error}{advice}"))
    })?;
    naru_wasi_shim::event_loops::set_count(threads);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let entered = runtime.enter();
    let settings = EngineSettings {
        cache_dir: "".into(),
        max_instances: settings.max_instances,
        harden: false,
        compiler: None,
    };
    let state = Arc::new(WorkerState {
        engine: naru_wasi_shim::engine(settings)?,
        outbox: Outbox::start(control.try_clone()?)?,
        log_queues: PerNamespace::new(),
        containers: Mutex::default(),
        modules: Mutex::default(),
    });
    let engine = state.engine.clone();
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_millis(500)).await;
            engine.memory_guard().expire();
        }
    });
    let served = inbox::read(&control, |message, descriptors| state.handle(message, descriptors));
    // Guests may be in blocking calls, for which the async runtimes would wait if they were dropped.
    std::mem::forget(state);
    drop(entered);
    runtime.shutdown_background();
    served
}

impl WorkerState {
    fn running(&self, id: ContainerId) -> Option<Arc<Running>> {
        self.containers.lock().get(&id)?.clone()
    }

    fn handle(self: &Arc<Self>, message: ToWorker, descriptors: Option<Vec<OwnedFd>>) {
        let Some(mut descriptors) = descriptors else {
            let refusal = "the worker process has no file descriptors left".to_owned();
            return match message {
                ToWorker::Call { call, .. } => self.outbox.reply(call, encode(&Err::<(), _>(refusal))),
                ToWorker::Reply { call, .. } => {
                    self.outbox.deliver(call, (encode(&Err::<(), _>(WireError::Other(refusal))), None));
                }
                _ => {}
            };
        };
        match message {
            ToWorker::Call { call, container, command } => {
                match command {
                    Command::Start(_) => _ = self.containers.lock().insert(container, None),
                    // On this thread, which no guest keeps busy.
                    Command::Stats => return self.outbox.reply(call, self.stats()),
                    _ => {}
                }
                let state = self.clone();
                tokio::spawn(async move {
                    let value = state.execute(container, command, descriptors).await;
                    state.outbox.reply(
                        call,
                        value.unwrap_or_else(|message| encode(&Err::<(), _>(format!("{message:.2000}")))),
                    );
                });
            }
            ToWorker::Reply { call, value } => self.outbox.deliver(call, (value, descriptors.pop())),
            ToWorker::Bridge { container } => {
                let running = self.running(container).as_ref().map(Arc::downgrade).unwrap_or_default();
                if let Some(Ok(socket)) = descriptors.pop().map(bridge::stream) {
                    tokio::spawn(Running::serve_bridge(running, socket));
                }
            }
            ToWorker::Connection { container, service, wake_up } => {
                let stream = descriptors.pop().and_then(|socket| TcpStream::from_std(socket.into()).ok());
                if let Some((running, stream)) = self.running(container).zip(stream) {
                    let arrival = Arrival { gateway: None, wake_up };
                    let caller =
                        Caller { observer: running.pod.observer(service), arrival, ..Caller::default() };
                    let _ = running.container.serve_connection(stream, caller);
                }
            }
            ToWorker::JoinNamespace { container, ports, is_of_node } => {
                let Some(running) = self.running(container) else { return };
                let Running { container, pod, .. } = &*running;
                pod.join_namespace();
                let listening =
                    if is_of_node { container.listen_on_localhost(&ports) } else { container.listen(&ports) };
                listening.unwrap_or_else(|message| pod.warn("FailedToListen", message));
            }
            ToWorker::KillForMemory { container, message } => {
                if let Some(running) = self.running(container) {
                    running.container.kill_for_memory(message);
                }
            }
            ToWorker::Remove { container } => {
                let removed = self.containers.lock().remove(&container).flatten();
                if let Some(running) = removed {
                    tokio::spawn(async move { running.container.stop(Duration::ZERO).await });
                }
            }
        }
    }

    /// The encoded reply to [`Command::Stats`].
    fn stats(&self) -> Vec<u8> {
        let all: Vec<_> =
            self.containers.lock().iter().filter_map(|(id, running)| Some((*id, running.clone()?))).collect();
        let containers = all.iter().map(|(id, running)| (*id, running.container.stats())).collect();
        done(Usage { containers, descriptors: Descriptors::now() })
    }

    /// Returns the encoded reply.
    async fn execute(
        self: &Arc<Self>,
        id: ContainerId,
        command: Command,
        descriptors: Vec<OwnedFd>,
    ) -> Result<Vec<u8>, String> {
        let container = || self.running(id).map(|running| running.container.clone()).ok_or(EXITED);
        match command {
            Command::Start(start) => self.start(id, *start, descriptors).await.map(done),
            Command::Stop { grace } => {
                let running = self.running(id).ok_or(EXITED)?;
                running.is_stopping.store(true, Relaxed);
                running.container.stop(grace).await;
                Ok(done(()))
            }
            Command::SetLimits(limits) => container()?.set_limits(limits).map(done),
            Command::Stats => Ok(self.stats()),
            Command::Exec { args, has_stdin } => {
                let [output, input] = <[OwnedFd; 2]>::try_from(descriptors)
                    .map_err(|_| "its sockets are missing")?
                    .map(bridge::stream);
                let (output, input) = (output.map_err(text)?, input.map_err(text)?);
                let refusal = match session::exec(
                    &container()?,
                    ExecRequest { command: args, stdin: has_stdin, terminal: None },
                ) {
                    Ok(session) => {
                        tokio::spawn(connect_program(session, output, input));
                        None
                    }
                    Err(PodError::Invalid(message)) => Some(ExecRefusal::Invalid(format!("{message:.2000}"))),
                    Err(PodError::NoCapacity(message)) => Some(ExecRefusal::NoCapacity(message)),
                    Err(_) => return Err(EXITED.into()),
                };
                Ok(done(refusal))
            }
        }
    }

    async fn start(
        self: &Arc<Self>,
        id: ContainerId,
        mut start: Start,
        descriptors: Vec<OwnedFd>,
    ) -> Result<(), String> {
        let mut descriptors = descriptors.into_iter();
        let stdin = start
            .stdin
            .then(|| descriptors.next())
            .flatten()
            .map(bridge::stream)
            .transpose()
            .map_err(text)?;
        let pod = RemotePod::new(id, self.clone(), &start);
        let mut data_dirs = Vec::new();
        let mut adopt = |dir: &mut DataDir| {
            if let Some(passed) = dir.path.file_name().and_then(|_| descriptors.next()) {
                dir.path = format!("/proc/self/fd/{}", passed.as_raw_fd()).into();
                data_dirs.push(passed);
            }
        };
        adopt(&mut start.settings.sqlite.dir);
        if let BlobStore::Directory(dir) = &mut start.settings.blob_store {
            adopt(dir);
        }
        let (state, described) = (self.clone(), start.components);
        let components: Vec<_> = blocking(move || {
            described
                .into_iter()
                .map(|component| state.component(id, component, &mut descriptors))
                .collect::<Result<_, _>>()
        })
        .await?;
        #[cfg(debug_assertions)]
        escape::attempt_if_requested(&components, &*pod);
        let spec = ContainerSpec {
            name: start.name,
            namespace: start.namespace,
            components,
            triggers: start.triggers,
            settings: start.settings,
            host: pod.clone(),
            limits: start.limits,
            network: pod.clone(),
            log: pod.clone(),
            http_ports: start.http_ports,
            reuse: start.reuse,
            stdin: start.stdin,
        };
        let container = naru_wasi_shim::start(&self.engine, spec).await?;
        let running = Arc::new(Running { container, pod, is_stopping: AtomicBool::new(false) });
        *self.containers.lock().get_mut(&id).ok_or(EXITED)? = Some(running.clone());
        tokio::spawn(async move {
            running.serve(stdin).await;
            drop(data_dirs);
        });
        Ok(())
    }

    /// Blocks.
    fn module(&self, digest: String, code: MachineCode) -> Result<Arc<Module>, LoadError> {
        let key = (digest.clone(), code.engine);
        if let Some(module) = self.modules.lock().get(&key).and_then(Weak::upgrade) {
            return Ok(module);
        }
        let loaded = Arc::new(self.engine.load_machine_code(code, digest)?);
        let mut modules = self.modules.lock();
        modules.retain(|_, module| module.strong_count() > 0);
        // A replica may have been faster.
        Ok(modules.entry(key).or_insert_with(|| Arc::downgrade(&loaded)).upgrade().unwrap_or(loaded))
    }

    /// Blocks.
    fn component(
        &self,
        id: ContainerId,
        component: Component,
        descriptors: &mut impl Iterator<Item = OwnedFd>,
    ) -> Result<ComponentSpec, String> {
        let Component { digest, engine, args, env, working_dir, mounts, owner, settings } = component;
        let mut next = || File::from(descriptors.next().expect("the runtime sends all descriptors"));
        let module = self.module(digest, MachineCode { file: next(), engine }).map_err(text)?;
        let mounts = mounts.into_iter().map(|point| Mount {
            dir: if point.is_token {
                HostDir::deferred(move || sockets::open_token(id))
            } else {
                HostDir::open(next())
            },
            file: point.file,
            guest_path: point.guest_path,
            read_only: point.read_only,
        });
        Ok(ComponentSpec {
            module,
            program: Program { args, env, working_dir, mounts: mounts.collect(), owner, settings },
        })
    }
}

impl Running {
    /// Ends when the runtime has read the last response, and has closed the bridge.
    async fn serve_bridge(weak: Weak<Self>, socket: UnixStream) {
        bridge::serve(socket, MAX_INCOMING, move |sender: Sender, request| {
            let running = weak.upgrade();
            async move {
                let running = running.ok_or_else(|| naru_wasi_shim::NetworkError::Refused(EXITED.into()))?;
                let Sender { address, service, arrival } = sender;
                let caller =
                    Caller { address, observer: running.pod.observer(service), arrival, ..Caller::default() };
                running.container.handle_from(caller, request).await
            }
        })
        .await;
    }

    /// Serves the standard input until the container exits, and reports that.
    async fn serve(self: Arc<Self>, stdin: Option<UnixStream>) {
        let input = async {
            if let Some(mut stdin) = stdin {
                let mut buffer = vec![0; 16 << 10];
                while let Ok(length @ 1..) = stdin.read(&mut buffer).await {
                    if self.container.write_stdin(&buffer[..length]).await.is_err() {
                        break;
                    }
                }
                self.container.close_stdin().await;
            }
            std::future::pending().await
        };
        let status = tokio::select! {
            status = self.container.wait() => status,
            never = input => never,
        };
        self.pod.report_exit(status, self.container.stats());
    }
}

/// Copies the streams of a program from and to the runtime. The program is killed when that closes `output`.
async fn connect_program(session: Session, mut output: UnixStream, mut input: UnixStream) {
    let Session { input: stdin, output: mut events, .. } = session;
    let (mut closed, mut output) = output.split();
    let writing = async {
        while let Some(Ok(event)) = events.next().await {
            let messages = match &event {
                Output::Stdout(bytes) => {
                    bytes.chunks(MAX_OUTPUT).map(|part| ExecOutput::Stdout(part.to_vec())).collect()
                }
                Output::Stderr(bytes) => {
                    bytes.chunks(MAX_OUTPUT).map(|part| ExecOutput::Stderr(part.to_vec())).collect()
                }
                Output::Exited(code) => vec![ExecOutput::Exited(*code)],
            };
            let frames =
                messages.iter().fold(Vec::new(), |frames, message| protocol::frame(frames, message, 0));
            if output.write_all(&frames).await.is_err() {
                return;
            }
        }
    };
    let reading = async {
        if let Some(mut stdin) = stdin {
            let mut buffer = vec![0; 16 << 10];
            while let Ok(length @ 1..) = input.read(&mut buffer).await {
                if stdin.write(&buffer[..length]).await.is_err() {
                    break;
                }
            }
            stdin.close().await;
        }
        drop(input);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = writing => {}
        () = reading => {}
        _ = closed.read_u8() => {}
    }
}

fn done(value: impl serde::Serialize) -> Vec<u8> {
    encode(&Ok::<_, String>(value))
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn text(error: impl ToString) -> String {
    error.to_string()
}
