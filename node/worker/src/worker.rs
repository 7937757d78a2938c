//! The worker's main function, and its handling of the runtime's messages.

use std::{
    fs::File,
    io::{self, Write as _},
    os::fd::{AsFd as _, AsRawFd as _, OwnedFd},
    path::PathBuf,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use naru_files::deleted_files::HeldDir;
use naru_records::Arrival;
use naru_shares::PerNamespace;
use naru_wasi_shim::{
    Caller, ComponentSpec, Container, ContainerSpec, Descriptors, Engine, EngineSettings, ExecError, HostDir,
    MachineCode, Mount, Program,
};
use naru_wasm_settings::BlobStore;
use naru_worker_protocol::{
    Command, Component, ContainerId, ExecRejection, Sender, Start, ToWorker, Usage, WireError,
    WorkerSettings, bridge, encode, stream,
};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpStream, UnixStream},
};

use crate::{
    confinement, deleted_files, exec, inbox,
    log_queue::LogQueue,
    modules::Modules,
    outbox::Outbox,
    pod::{Containers, RemotePod, Running},
    sockets,
};

const EXITED: &str = "the container does not run any more";

struct WorkerState {
    engine: Engine,
    outbox: Arc<Outbox>,
    log_queues: PerNamespace<LogQueue>,
    containers: Arc<Containers>,
    modules: Arc<Modules>,
    is_unconfined: bool,
}

/// The main function of a worker, which must have no other threads yet. Its standard input and output are its sockets to
/// the runtime. `settings` is the argument that the runtime has appended. Returns when the runtime is gone.
///
/// # Errors
/// The process cannot be confined, or cannot create its engine.
pub fn run_worker(settings: &str) -> io::Result<()> {
    let settings: WorkerSettings = serde_json::from_str(settings)?;
    let control = io::stdin().as_fd().try_clone_to_owned()?;
    let threads = settings.threads();
    sockets::request_from(io::stdout().as_fd().try_clone_to_owned()?)?;
    confinement::enter(&settings)?;
    // The end of the shared worker would harm other namespaces more than a busy thread does.
    if !settings.is_shared {
        naru_wasi_shim::on_runaway_statement(|| {
            _ = writeln!(io::stderr(), "a cancelled SQLite statement did not stop");
            std::process::exit(1);
        });
    }
    naru_wasi_shim::event_loops::set_count(threads);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let entered = runtime.enter();
    let engine = naru_wasi_shim::engine(EngineSettings {
        cache_dir: "".into(),
        max_instances: settings.max_instances,
        harden: false,
        compiler: None,
    })?;
    let state = Arc::new(WorkerState {
        engine: engine.clone(),
        outbox: Outbox::start(control.try_clone()?)?,
        log_queues: PerNamespace::new(),
        containers: Arc::default(),
        modules: Arc::new(Modules::new(engine.clone())),
        is_unconfined: settings.is_unconfined,
    });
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
            let reason = "the worker process has no file descriptors left".to_owned();
            return match message {
                ToWorker::Call { call, .. } => self.outbox.reply(call, encode(&Err::<(), _>(reason))),
                ToWorker::Reply { call, .. } => {
                    self.outbox.deliver(call, (encode(&Err::<(), _>(WireError::Other(reason))), None));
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
            ToWorker::Bridge { container, lane } => {
                let running = self.running(container).as_ref().map(Arc::downgrade).unwrap_or_default();
                // The first lanes of all containers are spread over the event loops. If none can start, the socket is closed.
                let _ = self.engine.event_loops().spawn(container as usize + lane, async move {
                    if let Some(Ok(socket)) = descriptors.pop().map(stream) {
                        Running::serve_bridge(running, socket).await;
                    }
                });
            }
            ToWorker::Connection { container, service, wake_up } => {
                let stream = descriptors.pop().and_then(|socket| TcpStream::from_std(socket.into()).ok());
                if let Some((running, stream)) = self.running(container).zip(stream) {
                    let arrival = Arrival { wake_up, ..Arrival::default() };
                    let caller =
                        Caller { observer: running.pod.observer(service), arrival, ..Caller::default() };
                    let _ = running.container.serve_connection(stream, caller);
                }
            }
            ToWorker::CloseConnections { container } => {
                if let Some(running) = self.running(container) {
                    running.container.close_connections();
                }
            }
            ToWorker::EndDrain { container } => {
                if let Some(running) = self.running(container) {
                    running.container.end_drain();
                }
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
            Command::AwaitPreparation => Ok(done(container()?.prepared().await)),
            Command::CheckLogins => {
                let components = container()?.environments();
                Ok(done(naru_wasi_shim::rejected_login(components).await))
            }
            Command::Unload => Ok(done(container()?.exit_if_unused())),
            Command::JoinNamespace => {
                let running = self.running(id).ok_or(EXITED)?;
                running.pod.join_namespace();
                listen(&running.container, descriptors).map(done)
            }
            Command::Drain { timeout } => {
                container()?.drain(timeout).await;
                Ok(done(()))
            }
            Command::PauseListeners { timeout } => Ok(done(container()?.pause_listeners(timeout).await)),
            Command::SetLimits(limits) => {
                container()?.set_limits(limits).map(done).map_err(|error| error.to_string())
            }
            Command::Ping => Ok(done(())),
            Command::Stats => Ok(self.stats()),
            Command::DeletedFiles => {
                let dirs = self.running(id).ok_or(EXITED)?.dirs.clone();
                let found = tokio::task::spawn_blocking(move || deleted_files::below(&dirs)).await;
                found.map(done).map_err(|panic| panic.to_string())
            }
            Command::Exec { args, has_stdin } => {
                let [output, input] =
                    <[OwnedFd; 2]>::try_from(descriptors).map_err(|_| "its sockets are missing")?.map(stream);
                let (output, input) = (output.map_err(text)?, input.map_err(text)?);
                let rejection = match container()?.exec(args, has_stdin) {
                    Ok(program) => {
                        tokio::spawn(exec::connect(program, output, input));
                        None
                    }
                    Err(error @ ExecError::NoProgram) => Some(ExecRejection::Invalid(error.to_string())),
                    Err(error @ ExecError::NoCapacity) => Some(ExecRejection::NoCapacity(error.to_string())),
                    Err(ExecError::Exited) => return Err(EXITED.into()),
                };
                Ok(done(rejection))
            }
        }
    }

    async fn start(
        self: &Arc<Self>,
        id: ContainerId,
        mut start: Start,
        descriptors: Vec<OwnedFd>,
    ) -> Result<(), String> {
        let dirs = descriptors.iter().filter_map(HeldDir::new).collect();
        let mut descriptors = descriptors.into_iter();
        let stdin =
            start.stdin.then(|| descriptors.next()).flatten().map(stream).transpose().map_err(text)?;
        let log = self.log_queues.get_or_insert_with(&start.namespace, || LogQueue::new(self.outbox.clone()));
        let (outbox, containers, modules) =
            (self.outbox.clone(), self.containers.clone(), self.modules.clone());
        let pod = RemotePod::new(id, &start, outbox, log, containers, modules, self.is_unconfined);
        let mut data_dirs = Vec::new();
        let mut adopt = |path: &mut PathBuf| {
            if let Some(passed) = path.file_name().and_then(|_| descriptors.next()) {
                *path = format!("/proc/self/fd/{}", passed.as_raw_fd()).into();
                data_dirs.push(passed);
            }
        };
        adopt(&mut start.settings.sqlite.dir.path);
        if let BlobStore::Directory(dir) = &mut start.settings.blob_store {
            adopt(&mut dir.path);
        }
        if let Some(assets) = &mut start.settings.assets {
            adopt(&mut assets.dir);
        }
        let mut components = Vec::new();
        for component in start.components {
            components.push(self.component(id, component, &mut descriptors).await?);
        }
        let spec = ContainerSpec {
            name: start.name,
            namespace: start.namespace,
            components,
            triggers: start.triggers,
            settings: start.settings,
            host: pod.clone(),
            code_source: Some(pod.clone()),
            limits: start.limits,
            network: pod.clone(),
            log: pod.clone(),
            reuse: start.reuse,
            stdin: start.stdin,
        };
        let container = naru_wasi_shim::start(&self.engine, spec).await.map_err(|error| error.to_string())?;
        listen(&container, descriptors)?;
        let running = Arc::new(Running { container, pod, dirs, is_stopping: AtomicBool::new(false) });
        *self.containers.lock().get_mut(&id).ok_or(EXITED)? = Some(running.clone());
        tokio::spawn(async move {
            running.serve(stdin).await;
            drop(data_dirs);
        });
        Ok(())
    }

    async fn component(
        &self,
        id: ContainerId,
        component: Component,
        descriptors: &mut impl Iterator<Item = OwnedFd>,
    ) -> Result<ComponentSpec, String> {
        let Component { digest, engine, args, env, working_dir, mounts, owner, is_private, settings } =
            component;
        let mut next = || File::from(descriptors.next().expect("the runtime sends all descriptors"));
        let module = self.modules.load(digest, MachineCode { file: next(), engine }).await?;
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
            program: Program {
                args,
                env,
                working_dir,
                mounts: mounts.collect(),
                owner,
                is_private,
                settings,
            },
        })
    }
}

impl Running {
    /// Ends when the runtime has read the last response, and has closed the bridge.
    async fn serve_bridge(weak: Weak<Self>, socket: UnixStream) {
        bridge::serve(socket, bridge::MAX_INCOMING, move |sender: Sender, request| {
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

fn listen(container: &Container, listeners: impl IntoIterator<Item = OwnedFd>) -> Result<(), String> {
    listeners
        .into_iter()
        .try_for_each(|listener| container.listen(listener.into()))
        .map_err(|error| error.to_string())
}

fn done(value: impl serde::Serialize) -> Vec<u8> {
    encode(&Ok::<_, String>(value))
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn text(error: impl ToString) -> String {
    error.to_string()
}
