//! The runtime's side of a container, from one load into a worker until its exit or unload.
//!
//! Its methods are those of [`naru_wasi_shim::Container`].

use std::{
    collections::HashMap,
    fs, io,
    net::SocketAddr,
    os::fd::OwnedFd,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use http::{Request, Response};
use naru_network::Traffic;
use naru_records::{
    Arrival, Period, RecordSink, RequestRecord, SubscriptionState, Timestamp, WebSocketEvent, truncated,
};
use naru_shares::{Permit, Pool};
use naru_wasi_shim::{
    Engine, EngineKind, ExitReason, ExitStatus, HttpBody, Limits, LogStream, LogWriter, Module, ModuleCode,
    Mount, NetworkError, PodHost, Program, Reuse, Stats,
};
use naru_wasm_settings::{BlobStore, ContainerSettings, DataDir, KeyValueAccess, Triggers};
use naru_worker_protocol::{
    self as protocol, Command, Component, ContainerId, Counter, Counts, ExecOutput, ExecRejection,
    MountPoint, Query, Report, Sender, Shortcut, Start, ToWorker, WireError, bridge, encode, socket_pair,
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWriteExt as _, BufReader},
    net::{TcpStream, UnixStream},
    sync::{Semaphore, watch},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    hosted::{HostedContainer, Passed, exited},
    link::{Link, Worker},
    mounts,
};
use crate::{
    backend::{ExecRequest, Input, Output, Session},
    error::PodError,
    wasm::{blocking::blocking, code_quota::CodeQuota, outgoing::Outgoing, pod_network::PodNet, resolver},
};

/// The most lanes of the bridge to one container.
const MAX_LANES: usize = 16;
/// The lanes of all containers beside their first. Each takes a descriptor in both processes.
static FURTHER_LANES: LazyLock<Pool> = LazyLock::new(|| Pool::new("further lanes of bridges", 512));
/// The bytes of the heads of outgoing requests that wait for their responses. Only an honest worker charges them to its guests.
static HEADS: LazyLock<Pool> = LazyLock::new(|| Pool::new("headers of outgoing requests", 256 << 20));
const TOO_MANY_HEADS: &str =
    "the outgoing requests of the namespace have as many headers as they may; more are refused";
/// The most Services that a container's requests are counted for.
const MAX_SERVICES: usize = 1024;
/// The most requests of a container that count as in flight, in all of its counters. Each is ended at its exit.
const MAX_OPEN: u64 = 1 << 16;
/// The most [`Query::NextTier`]s for each component; an honest worker needs one for each type of trigger. Each reply is a new
/// mount or a copy of the code, which the worker can keep.
const MAX_NEXT_TIERS: usize = 8;
/// The most [`Query::KeyValueAccess`]es of a container that are served at a time. Each can take a place in the queue to the
/// agent, and a blocking thread.
const MAX_ACCESS_QUERIES: usize = 4;
/// The most bytes of a worker's error for a request.
const MAX_ERROR: usize = 1024;
/// The time for a reply. A worker that has not stopped a container by then is killed.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The requests that a [`Shortcut`] is made from.
const SHORTCUT_LENGTH: usize = 16;
/// The time for requests on the bridge to reach a container, before it is told to accept no more.
const TRANSIT: Duration = Duration::from_millis(100);
/// The most bytes of a record beyond its own. The worker's limits are lower.
const MAX_RECORD: usize = 128 << 10;
/// The limit on durations that a worker reports, so that sums cannot overflow.
const LONGEST: Duration = Duration::from_hours(24);
/// How long a dedicated worker outlives its last container, since the next one is often on its way.
const LINGER: Duration = Duration::from_secs(30);

/// Ids are unique among all workers, so that one tells whether its container is in a given worker.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// A container that can start. Its plain data is as in [`ContainerSpec`](naru_wasi_shim::ContainerSpec).
#[derive(Clone)]
pub struct PreparedContainer {
    pub name: String,
    pub namespace: String,
    pub components: Arc<[PreparedComponent]>,
    pub triggers: Option<Triggers>,
    pub settings: ContainerSettings,
    pub limits: Limits,
    pub http_ports: Vec<u16>,
    pub reuse: Reuse,
    pub stdin: bool,
    pub host: Arc<dyn PodHost>,
    pub records: Arc<dyn RecordSink>,
    pub log: Arc<dyn LogWriter>,
    pub outgoing: Arc<Outgoing>,
    pub code_quota: Option<CodeQuota>,
}

pub struct PreparedComponent {
    pub code: Arc<ModuleCode>,
    pub program: Program,
}

/// It is killed when this is dropped.
pub struct RemoteContainer {
    id: ContainerId,
    link: Arc<Link>,
    namespace: String,
    /// `None` once the container has exited.
    running: Mutex<Option<Running>>,
    engine: Engine,
    code_quota: Option<CodeQuota>,
    outgoing: Arc<Outgoing>,
    host: Arc<dyn PodHost>,
    records: Arc<dyn RecordSink>,
    log: Arc<dyn LogWriter>,
    components: Arc<[PreparedComponent]>,
    requests: bridge::Client,
    stdin: tokio::sync::Mutex<Option<UnixStream>>,
    limits: Mutex<Limits>,
    stats: Mutex<Stats>,
    counters: Mutex<Counters>,
    /// The mount with the token, once the worker has requested it. With a new one for each request, a worker could use up the
    /// host's mount namespaces.
    token: Mutex<Option<OwnedFd>>,
    next_tier_queries: AtomicUsize,
    access_queries: Semaphore,
    subscriptions: watch::Sender<SubscriptionState>,
    exited: watch::Sender<Option<ExitStatus>>,
}

struct Running {
    worker: Arc<Worker>,
    /// The tasks that serve outgoing requests, the latest first. The one before may still be sending bodies.
    bridges: [Option<AbortOnDropHandle<()>>; 2],
    /// The code that the container has moved to, which stays loaded for others.
    next_tiers: Vec<Arc<Module>>,
    /// Whether the worker outlives the container for [`LINGER`].
    lingers: bool,
    _mounts: Permit,
}

#[derive(Default)]
struct Counters {
    services: Vec<Arc<Traffic>>,
    /// The requests in flight. They end with the container, or they would keep their workload awake.
    open: HashMap<Counter, u64>,
    /// The sum of `open`.
    all_open: u64,
    /// The end of the last request that was no probe.
    last_request: Option<Instant>,
    is_closed: bool,
}

impl RemoteContainer {
    pub(super) async fn start(
        worker: Arc<Worker>,
        engine: Engine,
        spec: PreparedContainer,
        listeners: Vec<OwnedFd>,
    ) -> Result<Arc<Self>, String> {
        let failed = |error: io::Error| format!("cannot pass the container to its worker process: {error}");
        let count_mounts = |component: &PreparedComponent| {
            component.program.mounts.iter().filter(|mount| !is_token(mount)).count()
        };
        let component_mounts: usize = spec.components.iter().map(count_mounts).sum();
        let mounts =
            mounts::reserve(&spec.namespace, component_mounts + usize::from(spec.settings.assets.is_some()))?;
        let (described, link) = (spec.clone(), worker.0.clone());
        let (start, files) = blocking(move || describe(described).map_err(failed)).await?;
        let (stdin, its_stdin) = spec.stdin.then(socket_pair).transpose().map_err(failed)?.unzip();
        let container = Arc::new(Self {
            id: NEXT_ID.fetch_add(1, Relaxed),
            link: link.clone(),
            namespace: spec.namespace,
            requests: bridge::Client::new(bridge::MAX_INCOMING, link.threads.min(MAX_LANES)),
            running: Mutex::new(Some(Running {
                worker,
                bridges: [None, None],
                next_tiers: Vec::new(),
                lingers: true,
                _mounts: mounts,
            })),
            engine,
            code_quota: spec.code_quota,
            outgoing: spec.outgoing,
            host: spec.host,
            records: spec.records,
            log: spec.log,
            components: spec.components,
            stdin: stdin.into(),
            limits: spec.limits.into(),
            stats: Mutex::default(),
            counters: Mutex::default(),
            token: Mutex::default(),
            next_tier_queries: AtomicUsize::new(0),
            access_queries: Semaphore::new(MAX_ACCESS_QUERIES),
            subscriptions: watch::Sender::new(SubscriptionState::Pending),
            exited: watch::Sender::new(None),
        });
        link.add(container.id, Arc::<Self>::downgrade(&container));
        let descriptors = its_stdin.into_iter().chain(files).chain(listeners).collect();
        container.call::<()>(Command::Start(Box::new(start)), descriptors).await?;
        Ok(container)
    }

    async fn call<T: serde::de::DeserializeOwned>(
        &self,
        command: Command,
        descriptors: Vec<OwnedFd>,
    ) -> Result<T, String> {
        let reply = tokio::time::timeout(TIMEOUT, self.link.call(self.id, command, descriptors)).await;
        reply.map_err(|_| "the container's worker process does not respond")?
    }

    /// Writes a line from the runtime to the container's log.
    pub fn log_line(&self, text: &str) {
        self.log.write(LogStream::Stderr, format!("naru: {text}\n").as_bytes());
    }

    /// Waits for its migrations, which have a timeout of their own. Returns false if it exits instead.
    pub async fn prepared(&self) -> bool {
        self.link.call::<bool>(self.id, Command::AwaitPreparation, Vec::new()).await == Ok(true)
    }

    /// The message for a password that a database rejects. The logins have a timeout of their own.
    ///
    /// # Errors
    /// The container has exited.
    pub async fn rejected_login(&self) -> Result<Option<String>, String> {
        let message: Option<String> = self.link.call(self.id, Command::CheckLogins, Vec::new()).await?;
        Ok(message.map(|message| truncated(&message, MAX_ERROR).to_owned()))
    }

    /// The worst state among its subscriptions to servers.
    pub fn subscriptions(&self) -> watch::Receiver<SubscriptionState> {
        self.subscriptions.subscribe()
    }

    pub async fn wait(&self) -> ExitStatus {
        let mut exited = self.exited.subscribe();
        let status = exited.wait_for(Option::is_some).await.expect("the sender is part of this container");
        status.clone().expect("waited for")
    }

    pub async fn stop(&self, grace: Duration) {
        let stopped = async {
            if self.requests.is_in_use() {
                tokio::time::sleep(TRANSIT.min(grace)).await;
            }
            let _ = self.link.call::<()>(self.id, Command::Stop { grace }, Vec::new()).await;
            self.wait().await
        };
        if !self.has_exited() && tokio::time::timeout(grace.saturating_add(TIMEOUT), stopped).await.is_err() {
            self.link.kill("it did not stop a container");
            self.wait().await;
        }
    }

    /// Makes the container exit unless it is in use, and returns whether it has. Its output and records have arrived then.
    /// A dedicated worker exits with its last container.
    pub async fn unload(&self) -> bool {
        // The rest of a response may still be in the worker's buffers.
        if self.requests.is_in_use() {
            return false;
        }
        let Some(_until_the_reply) = self.set_lingers(false) else { return false };
        let unloaded = async {
            self.link.call::<bool>(self.id, Command::Unload, Vec::new()).await == Ok(true)
                && self.wait().await.code == 0
        };
        let is_unloaded = tokio::time::timeout(TIMEOUT, unloaded).await.unwrap_or_else(|_| {
            self.link.kill("it did not unload a container");
            false
        });
        self.set_lingers(true);
        is_unloaded
    }

    /// Returns the worker, unless the container has exited.
    fn set_lingers(&self, lingers: bool) -> Option<Arc<Worker>> {
        let mut running = self.running.lock();
        let running = running.as_mut()?;
        running.lingers = lingers;
        Some(running.worker.clone())
    }

    /// The components, each with the code that it has moved to last.
    pub fn current_components(&self) -> Arc<[PreparedComponent]> {
        let running = self.running.lock();
        let moved = running.as_ref().map(|running| running.next_tiers.as_slice()).unwrap_or_default();
        let current = |PreparedComponent { code, program }: &PreparedComponent| {
            let latest = moved.iter().rfind(|module| module.digest() == code.digest());
            PreparedComponent {
                code: latest.map_or(code, |module| module.code()).clone(),
                program: program.clone(),
            }
        };
        self.components.iter().map(current).collect()
    }

    /// The end of the last request that was no probe.
    pub fn last_request(&self) -> Option<Instant> {
        self.counters.lock().last_request
    }

    fn has_exited(&self) -> bool {
        self.exited.borrow().is_some()
    }

    pub async fn set_limits(&self, limits: Limits) -> Result<(), String> {
        self.call::<()>(Command::SetLimits(limits), Vec::new()).await?;
        *self.limits.lock() = limits;
        self.link.update_cgroup();
        Ok(())
    }

    pub async fn stats(&self) -> Stats {
        if !self.has_exited() {
            self.link.update_stats().await;
        }
        *self.stats.lock()
    }

    /// The deleted files that the worker holds open for the container. None if it does not respond.
    pub async fn deleted_files(&self) -> Vec<protocol::DeletedFile> {
        let mut files: Vec<protocol::DeletedFile> =
            self.call(Command::DeletedFiles, Vec::new()).await.unwrap_or_default();
        files.truncate(protocol::MAX_DELETED_FILES);
        files
    }

    pub fn kill_for_memory(&self, message: String) {
        self.link.send(&ToWorker::KillForMemory { container: self.id, message });
    }

    pub async fn join_namespace(&self, listeners: Vec<OwnedFd>) -> Result<(), String> {
        self.call(Command::JoinNamespace, listeners).await
    }

    /// Closes the connections that were handed to the worker, and all others, after their requests in flight.
    pub fn close_connections(&self) {
        self.link.send(&ToWorker::CloseConnections { container: self.id });
    }

    /// Also waits for outgoing requests.
    pub async fn drain(&self, timeout: Duration) {
        let incoming = self.link.call::<()>(self.id, Command::Drain { timeout }, Vec::new());
        // The address moves even if the container has exited, or its worker does not respond.
        let _ = tokio::join!(
            tokio::time::timeout(timeout + TIMEOUT, incoming),
            tokio::time::timeout(timeout, self.outgoing.drain())
        );
    }

    /// Also waits for outgoing requests.
    pub async fn pause_listeners(&self, timeout: Duration) -> bool {
        let incoming = self.call::<bool>(Command::PauseListeners { timeout }, Vec::new());
        let (incoming, outgoing) =
            tokio::join!(incoming, tokio::time::timeout(timeout, self.outgoing.drain()));
        incoming.unwrap_or(true) && outgoing.is_ok()
    }

    pub fn end_drain(&self) {
        self.link.send(&ToWorker::EndDrain { container: self.id });
    }

    pub async fn write_stdin(&self, bytes: &[u8]) -> io::Result<()> {
        self.stdin.lock().await.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(bytes).await
    }

    pub async fn close_stdin(&self) {
        *self.stdin.lock().await = None;
    }

    pub async fn exec(&self, request: ExecRequest) -> Result<Session, PodError> {
        let failed = |error: io::Error| PodError::NoCapacity(error.to_string());
        let ((output, its_output), (input, its_input)) =
            (socket_pair().map_err(failed)?, socket_pair().map_err(failed)?);
        let command = Command::Exec { args: request.command, has_stdin: request.stdin };
        match self.call(command, vec![its_output, its_input]).await.map_err(PodError::Exited)? {
            Some(ExecRejection::Invalid(message)) => {
                return Err(PodError::Invalid(format!("{message:.2000}")));
            }
            Some(ExecRejection::NoCapacity(message)) => {
                return Err(PodError::NoCapacity(format!("{message:.2000}")));
            }
            None => {}
        }
        let output = stream::unfold(Some(BufReader::new(output)), |socket| async {
            let mut socket = socket?;
            Some(match protocol::read(&mut socket).await {
                Ok(ExecOutput::Stdout(bytes)) => (Ok(Output::Stdout(bytes.into())), Some(socket)),
                Ok(ExecOutput::Stderr(bytes)) => (Ok(Output::Stderr(bytes.into())), Some(socket)),
                Ok(ExecOutput::Exited(code)) => (Ok(Output::Exited(code)), None),
                Err(_) => (Err(PodError::Exited("the program's worker process has ended".into())), None),
            })
        });
        let input = request.stdin.then(|| Box::new(ExecInput(Some(input))) as Box<dyn Input>);
        Ok(Session { input, output: output.boxed(), resize: None })
    }

    fn counter(&self, service: Option<&Arc<Traffic>>) -> Option<Counter> {
        let (service, services) = (service?, &mut self.counters.lock().services);
        let index = services.iter().position(|known| Arc::ptr_eq(known, service)).unwrap_or(services.len());
        if index == services.len() && index < MAX_SERVICES {
            services.push(service.clone());
        }
        Some(Counter::Service(index))
    }

    /// With addresses in place of host names, which a worker cannot resolve.
    async fn key_value_access(&self) -> Result<KeyValueAccess, NetworkError> {
        let _turn = self.access_queries.acquire().await;
        let mut access = self.host.key_value_access().await.map_err(|error| NetworkError::Other(error.0))?;
        for server in std::mem::take(&mut access.servers) {
            match tokio::net::lookup_host(server.clone()).await {
                Ok(addresses) => access.servers.extend(addresses.map(|address| address.to_string())),
                Err(_) => access.servers.push(server),
            }
        }
        Ok(access)
    }

    /// Returns the worker's end of a new bridge.
    fn serve_outgoing(&self) -> Result<OwnedFd, NetworkError> {
        let ((ours, theirs), outgoing) = (socket_pair().map_err(bridge::broken)?, self.outgoing.clone());
        let share = HEADS.share(&self.namespace);
        let handle = move |(): (), request: Request<HttpBody>| {
            let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 64);
            let line = [
                request.method().as_str(),
                request.uri().authority().map_or("", |authority| authority.as_str()),
                request.uri().path_and_query().map_or("", |path| path.as_str()),
            ];
            let bytes = fields.chain(line.map(str::len)).sum::<usize>();
            let (permit, outgoing) = (share.try_take(bytes as u64), outgoing.clone());
            async move {
                let _permit = permit.map_err(|_| NetworkError::LimitReached(TOO_MANY_HEADS))?;
                outgoing.send(request).await
            }
        };
        let task = AbortOnDropHandle::new(tokio::spawn(bridge::serve(ours, bridge::MAX_OUTGOING, handle)));
        let mut running = self.running.lock();
        let [latest, previous] = &mut running.as_mut().ok_or_else(exited)?.bridges;
        *previous = latest.replace(task);
        Ok(theirs)
    }

    async fn next_tier(&self, digest: &str) -> Result<Option<(EngineKind, Passed)>, String> {
        if self.next_tier_queries.fetch_add(1, Relaxed) >= MAX_NEXT_TIERS * self.components.len() {
            return Err("the container has requested other code too often".into());
        }
        let component = self.components.iter().find(|component| component.code.digest() == digest);
        let Some(PreparedComponent { code, .. }) = component else { return Ok(None) };
        let loaded = self.engine.load_next_tier(code, &self.namespace, || !self.has_exited()).await;
        let Some(module) = loaded.map_err(|error| error.to_string())? else { return Ok(None) };
        if let Some(quota) = self.code_quota.clone() {
            quota.charge(&self.engine, &module).await?;
        }
        if let Some(Running { next_tiers, .. }) = &mut *self.running.lock() {
            next_tiers.retain(|known| !Arc::ptr_eq(known, &module));
            next_tiers.push(module.clone());
        }
        let (engine, turn) = (module.code().machine_code().engine, self.link.turn_for_descriptor().await);
        let code = blocking(move || mounts::open_code(module.code().machine_code())).await?;
        Ok(Some((engine, (code, turn))))
    }

    async fn shortcut(&self, authority: &str) -> Option<Shortcut> {
        let uri = format!("http://{authority}/").parse().ok()?;
        let (containers, service) = self.outgoing.local_destinations(&uri, SHORTCUT_LENGTH).await?;
        let targets = containers.iter().map(|container| {
            container.shortcut_target(service.as_ref()).filter(|(id, _)| self.link.container(*id).is_some())
        });
        Some(Shortcut { targets: targets.collect::<Option<_>>()?, service: self.counter(service.as_ref()) })
    }

    fn record_counts(&self, counter: Counter, counts: Counts) {
        let mut counters = self.counters.lock();
        let Counters { services, open, all_open, last_request, is_closed } = &mut *counters;
        let Some(traffic) = self.traffic(services, counter).filter(|_| !*is_closed) else { return };
        let open = open.entry(counter).or_default();
        let ended = u64::from(counts.ended).min(*open + u64::from(counts.begun)).min(MAX_OPEN);
        let begun = u64::from(counts.begun).min(MAX_OPEN - *all_open + ended);
        (*open, *all_open) = (*open + begun - ended, *all_open + begun - ended);
        for (status, after) in counts.responses {
            traffic.record_response(after.min(LONGEST), Some(status.clamp(100, 999)));
        }
        add_requests(traffic, counter, begun, ended);
        if ended > 0 {
            *last_request = Some(Instant::now());
        }
    }

    /// `None` for a Service that the worker has made up.
    fn traffic<'a>(&'a self, services: &'a [Arc<Traffic>], counter: Counter) -> Option<&'a Arc<Traffic>> {
        match counter {
            Counter::Pod | Counter::Direct => Some(&self.network().traffic),
            Counter::Service(index) => services.get(index),
        }
    }

    fn exit(&self, code: i32, reason: ExitReason, message: String) {
        if self.release() {
            // From now on, the exit says what is wrong.
            self.records.record_subscriptions(SubscriptionState::Pending);
            self.exited.send_replace(Some(ExitStatus {
                code,
                reason,
                message,
                finished_at: SystemTime::now(),
            }));
        }
    }

    /// Gives up what a running container holds. Returns false if that has been done.
    fn release(&self) -> bool {
        let Some(Running { worker, lingers, .. }) = self.running.lock().take() else { return false };
        self.link.remove(self.id);
        self.requests.close();
        let mut counters = self.counters.lock();
        counters.is_closed = true;
        self.records.record_websocket(WebSocketEvent::ContainerExited);
        for (counter, open) in &counters.open {
            if let Some(traffic) = self.traffic(&counters.services, *counter) {
                add_requests(traffic, *counter, 0, *open);
            }
        }
        // The supervisor's thread may drop the last reference, and is not part of the async runtime.
        if lingers && let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(LINGER).await;
                drop(worker);
            });
        }
        true
    }

    /// See [`LocalContainer`](crate::wasm::local_containers::LocalContainer), also for `serve_connection` and `shortcut_target`.
    pub async fn handle_request(
        &self,
        service: Option<&Arc<Traffic>>,
        client: Option<SocketAddr>,
        arrival: Arrival,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let sender = Sender { address: client, service: self.counter(service), arrival };
        let connect = |lane| std::future::ready(self.connect(lane));
        let pending = self.link.abandoned.begin(&self.records, request.method());
        let response = self.requests.send(connect, sender, request).await;
        pending.finish();
        response.map_err(plausible_error)
    }

    /// Hands the worker a socket for a lane of the bridge, and returns the other end.
    fn connect(&self, lane: usize) -> Result<bridge::LaneSocket, NetworkError> {
        let refused = || NetworkError::Refused("the container accepts no requests".into());
        let permit = (lane > 0).then(|| FURTHER_LANES.share(&self.namespace).try_take(1));
        let permit = permit.transpose().map_err(|_| refused())?;
        let (ours, theirs) = socket_pair().map_err(bridge::broken)?;
        let message = ToWorker::Bridge { container: self.id, lane };
        if self.has_exited() || !self.link.send_connection(&message, &self.namespace, theirs) {
            return Err(refused());
        }
        Ok((ours, permit))
    }

    pub fn serve_connection(
        &self,
        service: Option<&Arc<Traffic>>,
        wake_up: Option<Period>,
        stream: TcpStream,
    ) -> Result<(), TcpStream> {
        if self.has_exited() {
            return Err(stream);
        }
        if let Ok(stream) = stream.into_std() {
            let message =
                ToWorker::Connection { container: self.id, service: self.counter(service), wake_up };
            self.link.send_connection(&message, &self.namespace, stream.into());
        }
        Ok(())
    }

    pub fn shortcut_target(&self, service: Option<&Arc<Traffic>>) -> (ContainerId, Option<Counter>) {
        (self.id, self.counter(service))
    }
}

#[async_trait]
impl HostedContainer for RemoteContainer {
    fn network(&self) -> &PodNet {
        &self.outgoing.pod
    }

    fn limits(&self) -> Limits {
        *self.limits.lock()
    }

    fn open_token(&self) -> io::Result<OwnedFd> {
        let mut token = self.token.lock();
        if let Some(dir) = &*token {
            return dir.try_clone();
        }
        let mut all = self.components.iter().flat_map(|component| &component.program.mounts);
        let mount = all.find(|mount| is_token(mount)).ok_or(io::ErrorKind::NotFound)?;
        token.insert(mounts::open(&mount.dir.path(), true)?).try_clone()
    }

    fn set_stats(&self, stats: Stats) {
        let longest = LONGEST * 10_000;
        *self.stats.lock() = Stats {
            cpu_usage: stats.cpu_usage.min(longest),
            throttled: stats.throttled.min(longest),
            memory_bytes: stats
                .memory_bytes
                .min(self.limits().memory_bytes.unwrap_or(4 << 30).saturating_mul(2)),
            ..stats
        };
    }

    async fn serve_query(&self, query: Query) -> Result<(Vec<u8>, Option<Passed>), NetworkError> {
        fn reply(value: impl serde::Serialize) -> Vec<u8> {
            encode(&Ok::<_, WireError>(value))
        }
        Ok(match query {
            Query::Resolve(name) => (reply(resolver::resolve(self.network(), &name).await?), None),
            Query::Connect(protocol, address) => {
                (reply(self.network().connect(protocol, address).await?), None)
            }
            Query::Tunnel(port) => match self.network().tunnel_port(port) {
                Some(port) => (reply(port.open().await), None),
                None => (reply(None::<std::net::SocketAddr>), None),
            },
            Query::KeyValueAccess => (reply(self.key_value_access().await?), None),
            Query::Bridge => {
                let turn = self.link.turn_for_descriptor().await;
                (reply(()), Some((self.serve_outgoing()?, turn)))
            }
            Query::NextTier(digest) => {
                let (engine, code) = self.next_tier(&digest).await.map_err(NetworkError::Other)?.unzip();
                (reply(engine), code)
            }
            Query::Shortcut(authority) => (reply(self.shortcut(&authority).await), None),
            Query::Barrier => (reply(()), None),
        })
    }

    fn handle_report(&self, report: Report) {
        match report {
            Report::Log { request, stream, bytes } => self.log.write_for(request, stream, &bytes),
            Report::Warning { reason, message } => {
                let known = protocol::WARNING_REASONS.into_iter().find(|known| *known == reason);
                self.host.warn(known.unwrap_or("WorkerWarning"), message);
            }
            Report::Request(record) => {
                if let Some(record) = plausible(*record) {
                    self.records.record_request(record);
                }
            }
            Report::BackendCall { backend, peer, is_error } => {
                self.records.record_call(backend, truncated(&peer, 256), is_error);
            }
            Report::LocalCall { service, host, is_error } => {
                let service = match service {
                    Some(Counter::Service(index)) => self.counters.lock().services.get(index).cloned(),
                    _ => None,
                };
                self.network().record_call(service.as_deref(), || truncated(&host, 300).to_owned(), is_error);
            }
            Report::Counts(counter, counts) => self.record_counts(counter, counts),
            Report::Subscriptions(mut state) => {
                if let SubscriptionState::Failed(message) | SubscriptionState::LoginRejected(message) =
                    &mut state
                {
                    *message = truncated(message, MAX_ERROR).to_owned();
                }
                self.records.record_subscriptions(state.clone());
                self.subscriptions.send_replace(state);
            }
            Report::WebSocket(event) => {
                // The lock keeps a socket from being counted after the container's exit.
                let counters = self.counters.lock();
                if !counters.is_closed {
                    self.records.record_websocket(event);
                }
            }
            Report::DatagramFrom(sender) => self.network().record_sender(sender),
            Report::Exited(status, stats) => {
                self.set_stats(stats);
                let message = truncated(&status.message, 16 << 10).to_owned();
                // A worker that claimed its own loss would spare its containers the back-off.
                let reason =
                    if status.reason == ExitReason::WorkerLost { ExitReason::Error } else { status.reason };
                self.exit(status.code.clamp(0, 255), reason, message);
            }
        }
    }

    fn lose(&self, message: String) {
        self.log_line(&message);
        self.exit(137, ExitReason::WorkerLost, message);
    }
}

impl Drop for RemoteContainer {
    fn drop(&mut self) {
        self.release();
    }
}

fn add_requests(traffic: &Traffic, counter: Counter, begun: u64, ended: u64) {
    match counter {
        Counter::Direct => traffic.add_direct(begun, ended),
        Counter::Pod | Counter::Service(_) => traffic.add(begun, ended),
    }
}

/// Every pod has this mount, and few guests read it. Opened on demand, it does not double the descriptors of an idle pod.
fn is_token(mount: &Mount) -> bool {
    mount.read_only && mount.guest_path == crate::mounts::TOKEN_DIR
}

/// The record, within the bounds that honest ones keep. `None` if it is too large.
fn plausible(mut record: RequestRecord) -> Option<RequestRecord> {
    let now = Timestamp::now();
    let earliest = |latest: Timestamp| Timestamp(latest.0.saturating_sub(LONGEST.as_nanos() as u64));
    for period in [Some(&mut record.period), record.wake_up.as_mut()].into_iter().flatten() {
        period.end = period.end.clamp(earliest(now), now);
        period.start = period.start.clamp(earliest(period.end), period.end);
    }
    let Period { start, end } = record.period;
    for time in [&mut record.admitted_at, &mut record.instantiated_at].into_iter().flatten() {
        *time = (*time).clamp(start, end);
    }
    record.cpu_time = record.cpu_time.min(LONGEST);
    record.peak_memory_bytes = record.peak_memory_bytes.min(1 << 44);
    record.dropped_spans = record.dropped_spans.min(1 << 20);
    record.status = record.status.min(999);
    let route = record.gateway.as_ref().map_or(0, |hop| hop.route.len());
    (record.heap_size() <= MAX_RECORD && route <= 1024).then_some(record)
}

/// The error of a request, as an honest worker could have sent it. It goes on to the caller, which may be another group's guest.
fn plausible_error(error: NetworkError) -> NetworkError {
    match error {
        NetworkError::Refused(text) => NetworkError::Refused(truncated(&text, MAX_ERROR).to_owned()),
        other => NetworkError::Other(truncated(&other.to_string(), MAX_ERROR).to_owned()),
    }
}

/// The data of a container, and the descriptors of its files in the order of [`Command::Start`]. Blocks.
fn describe(spec: PreparedContainer) -> io::Result<(Start, Vec<OwnedFd>)> {
    let (mut settings, mut descriptors) = (spec.settings, Vec::new());
    let imports = || spec.components.iter().flat_map(|component| component.code.imports());
    let mut pass = |dir: &mut DataDir, is_used: bool| -> io::Result<()> {
        if !is_used {
            dir.path.clear();
            return Ok(());
        }
        if dir.is_temporary {
            fs::create_dir_all(&dir.path)?;
        }
        descriptors.push(mounts::open(&dir.path, false)?);
        // The path on the host is nothing to the worker.
        dir.path = "passed".into();
        Ok(())
    };
    let uses_sqlite = imports().any(|name| naru_wasi_shim::is_sqlite(name));
    let needs_files = uses_sqlite && (settings.sqlite.owner.is_none() || settings.is_task);
    pass(&mut settings.sqlite.dir, needs_files || !settings.sqlite.migrations.is_empty())?;
    if let BlobStore::Directory(dir) = &mut settings.blob_store {
        pass(dir, imports().any(|name| naru_wasi_shim::is_blobstore(name)))?;
    }
    if let Some(assets) = &mut settings.assets {
        descriptors.push(mounts::open(&assets.dir, true)?);
        assets.dir = "passed".into();
    }
    let mut components = Vec::new();
    for PreparedComponent { code, program } in &*spec.components {
        let program = program.clone();
        descriptors.push(mounts::open_code(code.machine_code())?);
        let mut points = Vec::new();
        for mount in program.mounts {
            let is_token = is_token(&mount);
            if !is_token {
                descriptors.push(mounts::open(&mount.dir.path(), mount.read_only)?);
            }
            points.push(MountPoint {
                file: mount.file,
                guest_path: mount.guest_path,
                read_only: mount.read_only,
                is_token,
            });
        }
        components.push(Component {
            digest: code.digest().to_owned(),
            engine: code.machine_code().engine,
            args: program.args,
            env: program.env,
            working_dir: program.working_dir,
            mounts: points,
            owner: program.owner,
            is_private: program.is_private,
            settings: program.settings,
        });
    }
    let start = Start {
        name: spec.name,
        namespace: spec.namespace,
        components,
        triggers: spec.triggers,
        settings,
        limits: spec.limits,
        reuse: spec.reuse,
        stdin: spec.stdin,
        address: spec.outgoing.pod.address,
        ipv6: spec.outgoing.pod.ipv6,
        has_network_namespace: spec.outgoing.pod.namespace.get().is_some(),
        has_tunnel: spec.outgoing.pod.tunnel.is_some(),
        sampler: spec.records.sampler(),
    };
    Ok((start, descriptors))
}

struct ExecInput(Option<UnixStream>);

#[async_trait]
impl Input for ExecInput {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(bytes).await
    }

    async fn close(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absurd_records_are_clamped_or_dropped() {
        let absurd = RequestRecord {
            period: Period { start: Timestamp(0), end: Timestamp(u64::MAX) },
            admitted_at: Some(Timestamp(u64::MAX)),
            cpu_time: Duration::MAX,
            status: u16::MAX,
            ..RequestRecord::default()
        };
        let record = plausible(absurd.clone()).unwrap();
        assert!(record.period.end.0 < u64::MAX);
        assert_eq!([record.period.duration(), record.queue_time(), record.cpu_time], [LONGEST; 3]);
        assert_eq!(record.status, 999);
        assert!(plausible(RequestRecord { path: "/".repeat(MAX_RECORD + 1), ..absurd }).is_none());
    }

    #[test]
    fn a_worker_chooses_neither_the_kind_nor_the_size_of_its_callers_errors() {
        let error = plausible_error(NetworkError::LimitReached("forged"));
        assert!(matches!(error, NetworkError::Other(text) if text == "forged"));
        let error = plausible_error(NetworkError::Refused("x".repeat(1 << 19)));
        assert!(matches!(error, NetworkError::Refused(text) if text.len() == MAX_ERROR));
    }
}
