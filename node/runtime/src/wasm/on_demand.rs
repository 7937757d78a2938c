//! A running container, which is in its worker process only while it is needed.
//!
//! A service with an idle timeout is unloaded after that time without requests, if the agent allows it. The runtime keeps its
//! description, files and listeners, and its code as an open file. The next request, connection or call loads it again, as
//! its first start did. Each time, the worker gets a new [`RemoteContainer`]. An application that is slow to load is on
//! [`Standby`] instead, while memory allows.
//!
//! **Invariant:** unloading loses no request. Callers in this process hold an [`InUse`], which prevents it, or wait until it is
//! over. The worker refuses while the container has any client. Other connections wait in the listeners.
//! Idle connections are not closed for it: with HTTP/1.1, a request can cross the close, and its client cannot tell whether it has begun.
//!
//! Not here: whether the pod is ready, and its probes (the agent).

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, LazyLock, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use http::{Request, Response};
use naru_files::deleted_files::DeletedFile;
use naru_host_memory::HostMemory;
use naru_model::telemetry::ComponentImports;
use naru_network::Traffic;
use naru_records::{Arrival, Period, Timestamp};
use naru_shares::Pool;
use naru_wasi_shim::{
    Engine, ExitReason, ExitStatus, FileDemand, HttpBody, Limits, Module, NetworkError, PodHost, Stats,
};
use naru_wasm_settings::SqliteSettings;
use naru_worker_protocol::{ContainerId, Counter};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{Notify, SetOnce, watch},
    time::{Instant, sleep},
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker, task_tracker::TaskTrackerToken};

use super::{
    first_request::FirstRequest,
    initialization::{self, Initialization},
    listeners::Listeners,
    local_containers::LocalContainer,
    outgoing::Outgoing,
    recording,
    standby::{SLOW_LOAD, Standby},
    worker::{Place, PreparedContainer, RemoteContainer, TrustGroup, Workers},
};
use crate::{
    backend::{ExecRequest, Session},
    error::PodError,
};

/// The connections that wait in this process until their container is loaded.
static WAITING: LazyLock<Pool> = LazyLock::new(|| Pool::new("connections to idle containers", 8192));
/// The bounds of the delay before each attempt to unload. Within them, it is a tenth of the idle timeout.
const UNLOAD_DELAY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// The idle timeout while the node is short of memory.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time for which a new container keeps its [`Place`], and the time between its attempts to give it up.
const PLACE_TIME: (Duration, Duration) = (Duration::from_secs(10), Duration::from_millis(100));
/// How long an idle container that stops still takes connections, since other nodes learn of that late. It is a tenth of
/// the grace period if that is less.
const DRAIN: Duration = Duration::from_secs(1);
/// The time to notice a connection that came just before the listeners began to ignore handshakes.
const LAST_CONNECTION: Duration = Duration::from_millis(10);
const EXITED: &str = "the container does not run any more";

/// A container that can start, with the worker that it belongs in.
pub struct Placement {
    pub workers: Arc<Workers>,
    pub group: TrustGroup,
    /// Has loaded the container's modules.
    pub engine: Engine,
    /// The container's idle timeout, or the reason why it never idles.
    pub idle_timeout: Result<Duration, &'static str>,
    pub initialization: Initialization,
    /// The last step of the initialization.
    pub first_request: Option<FirstRequest>,
    /// See [`super::labels::ImageLabels::is_sidecar`].
    pub is_sidecar: bool,
}

pub struct OnDemandContainer {
    placement: Placement,
    host: Arc<dyn PodHost>,
    outgoing: Arc<Outgoing>,
    /// The description for the next load. This lock and those below are held only briefly.
    spec: Mutex<PreparedContainer>,
    /// Empty once the container will not be loaded again. A socket that the worker closes must then refuse connections.
    listeners: Mutex<Listeners>,
    /// Keeps the container loaded while its pod's address moves.
    draining: Mutex<Option<InUse>>,
    residence: watch::Sender<Residence>,
    /// Has a token for each [`InUse`] and [`Waiting`].
    users: TaskTracker,
    /// Notified by each new [`Waiting`].
    wanted: Notify,
    /// Set when an initialization has succeeded.
    initialized: SetOnce<()>,
    may_idle: AtomicBool,
    memory_is_short: Notify,
    /// Set by the first stop, to the time for which the container still wakes up.
    stopping: SetOnce<Duration>,
}

struct Residence {
    phase: Phase,
    /// The usage until the container was last unloaded, or has exited.
    earlier: Stats,
}

enum Phase {
    /// Also while the container is being loaded.
    Idle,
    Loaded(Arc<RemoteContainer>),
    /// The worker may still refuse.
    Unloading(Arc<RemoteContainer>),
    Exited(ExitStatus),
}

/// Keeps a container loaded.
struct InUse {
    container: Arc<RemoteContainer>,
    /// The time for which its user has waited.
    wake_up: Option<Period>,
    _token: TaskTrackerToken,
}

/// A caller that waits for its container to be loaded. Its token makes an idle container load.
struct Waiting {
    residence: watch::Receiver<Residence>,
    since: Timestamp,
    token: TaskTrackerToken,
}

impl OnDemandContainer {
    /// Starts a container. It is killed when both results are dropped. `modules` stay loaded for replicas until it first idles.
    ///
    /// # Errors
    /// A user-facing message.
    pub async fn start(
        placement: Placement,
        spec: PreparedContainer,
        modules: Vec<Arc<Module>>,
    ) -> Result<(Arc<Self>, AbortOnDropHandle<()>), String> {
        let demands = modules.iter().map(|module| placement.engine.demand(module.digest())).collect();
        let users = TaskTracker::new();
        users.close(); // `wait` then returns whenever the tracker has no tokens.
        let bind = if placement.is_sidecar { Listeners::bind_private } else { Listeners::bind };
        let this = Arc::new(Self {
            placement,
            host: spec.host.clone(),
            outgoing: spec.outgoing.clone(),
            listeners: Mutex::new(bind(&spec.outgoing.pod, &spec.http_ports)?),
            spec: Mutex::new(spec),
            draining: Mutex::default(),
            residence: watch::Sender::new(Residence { phase: Phase::Idle, earlier: Stats::default() }),
            users,
            wanted: Notify::new(),
            initialized: SetOnce::new(),
            may_idle: AtomicBool::new(false),
            memory_is_short: Notify::new(),
            stopping: SetOnce::new(),
        });
        let Placement { workers, group, idle_timeout, .. } = &this.placement;
        let needs_place = idle_timeout.is_ok() && *group != TrustGroup::Shared;
        let place = if needs_place { Some(workers.newcomers.admit(group).await) } else { None };
        let container = this.load().await?;
        if let Some(place) = place {
            tokio::spawn(Self::give_way(Arc::downgrade(&this), place));
        }
        prepare_for_waking(&mut this.spec.lock().settings.sqlite);
        if this.placement.idle_timeout.is_err() {
            this.close_listeners();
        }
        let task = AbortOnDropHandle::new(tokio::spawn(this.clone().run(container, modules, demands)));
        Ok((this, task))
    }

    /// Unloads a new container as soon as it can, if another group waits for its place.
    async fn give_way(this: Weak<Self>, mut place: Place) {
        let unload = async {
            loop {
                place.wanted().await;
                let Some(this) = this.upgrade().filter(|this| this.resident().is_some()) else { return };
                this.unload_early();
                drop(this);
                sleep(PLACE_TIME.1).await;
            }
        };
        let _ = tokio::time::timeout(PLACE_TIME.0, unload).await;
    }

    /// Unloads and loads the container until it exits. No other task changes its phase. An idle container keeps its
    /// demands, or else a service with rare requests would never get optimized code.
    async fn run(
        self: Arc<Self>,
        mut container: Arc<RemoteContainer>,
        mut modules: Vec<Arc<Module>>,
        _demands: Vec<FileDemand>,
    ) {
        let is_slow = match Box::pin(self.initialize(&container)).await {
            Ok(load_time) => self.placement.initialization.loads_application && load_time >= SLOW_LOAD,
            Err(status) => return Box::pin(self.exit(status)).await,
        };
        let mut last_request = Instant::now();
        let status = loop {
            if let Some(status) = self.serve(container, is_slow, &mut last_request).await {
                break status;
            }
            modules.clear();
            if !Box::pin(self.wait_for_demand()).await {
                break exit_status(0, ExitReason::Completed, String::new());
            }
            container = match Box::pin(self.wake_up()).await {
                Ok(container) => container,
                Err(error) => {
                    let message = format!("cannot load the idle container for a request: {error}");
                    break exit_status(128, ExitReason::Error, message);
                }
            };
        };
        Box::pin(self.exit(status)).await;
    }

    async fn exit(&self, status: ExitStatus) {
        self.close_listeners();
        let earlier = Stats { memory_bytes: 0, instances: 0, ..self.stats().await };
        self.residence.send_replace(Residence { phase: Phase::Exited(status), earlier });
    }

    /// Returns the time until the application was loaded.
    ///
    /// # Errors
    /// The status with which the container has exited instead.
    async fn initialize(&self, container: &RemoteContainer) -> Result<Duration, ExitStatus> {
        if !self.is_initializing() {
            return Ok(Duration::ZERO);
        }
        let steps = async {
            let start = Instant::now();
            self.placement.initialization.run(container).await?;
            let load_time = start.elapsed();
            if let Some(request) = &self.placement.first_request {
                request.send(container, &self.outgoing, load_time).await?;
            }
            Ok::<_, ExitStatus>(load_time)
        };
        let load_time = tokio::select! {
            biased;
            _ = self.stopping.wait() => return Err(container.wait().await),
            outcome = steps => outcome?,
        };
        let _ = self.initialized.set(());
        Ok(load_time)
    }

    pub fn is_initializing(&self) -> bool {
        let Placement { initialization, first_request, .. } = &self.placement;
        (initialization.is_needed() || first_request.is_some()) && !self.initialized.initialized()
    }

    /// Never completes for a container that needs no initialization.
    pub async fn wait_until_initialized(&self) {
        self.initialized.wait().await;
    }

    /// Returns the status if the container has exited, and `None` if it has been unloaded.
    async fn serve(
        &self,
        container: Arc<RemoteContainer>,
        is_slow: bool,
        last_request: &mut Instant,
    ) -> Option<ExitStatus> {
        let Ok(timeout) = self.placement.idle_timeout else { return Some(container.wait().await) };
        let mut standby = Standby::default();
        loop {
            // Probes have fixed periods. Without the random part, each attempt could meet the connection of one.
            let delay =
                (timeout / 10).clamp(UNLOAD_DELAY.0, UNLOAD_DELAY.1).mul_f64(rand::random_range(0.5..1.0));
            let (required, may_stay) = tokio::select! {
                status = container.wait() => return Some(status),
                () = sleep(timeout.saturating_sub(last_request.elapsed()) + delay) => (timeout, is_slow),
                () = self.memory_is_short.notified() => (SHORTEST_TIMEOUT, false),
            };
            *last_request = container.last_request().unwrap_or(*last_request);
            if last_request.elapsed() < required {
                standby = Standby::default();
                continue;
            }
            let stays = may_stay && Box::pin(self.keep_warm(&container, &mut standby)).await;
            if !stays && Box::pin(self.unload(&container)).await {
                return None;
            }
        }
    }

    /// Returns whether the container may stay, and has an instance with its application.
    async fn keep_warm(&self, container: &RemoteContainer, standby: &mut Standby) -> bool {
        let stats = container.stats().await;
        standby.renew(self.outgoing.pod.recorder.namespace(), &stats, HostMemory::now())
            && initialization::request_load(container).await.is_ok_and(|status| status.is_success())
    }

    async fn load(&self) -> Result<Arc<RemoteContainer>, String> {
        let Placement { workers, group, engine, .. } = &self.placement;
        let spec = self.spec.lock().clone();
        let listeners = self.listeners();
        let container = workers.start(group.clone(), engine.clone(), spec, &listeners).await?;
        self.set_phase(Phase::Loaded(container.clone()));
        Ok(container)
    }

    /// Returns false if the container is in use, or may not idle.
    async fn unload(&self, container: &Arc<RemoteContainer>) -> bool {
        // Users take their token, and `stop` sets its mark, before they read the phase.
        let has_begun = self.residence.send_if_modified(|residence| {
            let may_begin =
                self.may_idle.load(SeqCst) && self.users.is_empty() && !self.stopping.initialized();
            if may_begin {
                residence.phase = Phase::Unloading(container.clone());
            }
            may_begin
        });
        if !has_begun {
            return false;
        }
        let components = container.current_components();
        if !container.unload().await {
            self.set_phase(Phase::Loaded(container.clone()));
            return false;
        }
        self.spec.lock().components = components;
        self.outgoing.close_idle_connections();
        let last = Stats { memory_bytes: 0, instances: 0, ..container.stats().await };
        self.residence.send_modify(|residence| {
            *residence = Residence { phase: Phase::Idle, earlier: total(residence.earlier, last) };
        });
        true
    }

    /// Waits until the container is needed. Returns false if it has been stopped instead.
    async fn wait_for_demand(&self) -> bool {
        let listeners = self.listeners();
        let called = async {
            while self.users.is_empty() {
                self.wanted.notified().await;
            }
        };
        let stopped = async {
            let drain = *self.stopping.wait().await;
            sleep(drain).await;
            listeners.ignore_handshakes();
            sleep(LAST_CONNECTION).await;
        };
        tokio::select! {
            biased;
            () = called => true,
            () = listeners.wait_for_connection() => true,
            () = stopped => false,
        }
    }

    async fn wake_up(&self) -> Result<Arc<RemoteContainer>, String> {
        let start = Timestamp::now();
        let container = self.load().await?;
        let recorder = &self.outgoing.pod.recorder;
        recorder.record_container_start(start);
        recorder.record_wake_up(Period { start, end: Timestamp::now() });
        Ok(container)
    }

    fn set_phase(&self, phase: Phase) {
        self.residence.send_modify(|residence| residence.phase = phase);
    }

    fn listeners(&self) -> Listeners {
        self.listeners.lock().clone()
    }

    fn close_listeners(&self) {
        *self.listeners.lock() = Listeners::default();
    }

    /// The container in its worker, if it is there. Does not load it.
    fn resident(&self) -> Option<Arc<RemoteContainer>> {
        self.residence.borrow().phase.resident()
    }

    fn try_acquire(&self) -> Result<InUse, Waiting> {
        let token = self.users.token();
        if let Phase::Loaded(container) = &self.residence.borrow().phase {
            return Ok(InUse { container: container.clone(), wake_up: None, _token: token });
        }
        self.wanted.notify_one();
        Err(Waiting { residence: self.residence.subscribe(), since: Timestamp::now(), token })
    }

    /// Loads the container if it is idle. `None` if it has exited.
    async fn acquire(&self) -> Option<InUse> {
        match self.try_acquire() {
            Ok(in_use) => Some(in_use),
            // Boxed, so that all other requests stay small.
            Err(waiting) => Box::pin(waiting.loaded()).await,
        }
    }

    /// Sets whether the container may become idle. One that is idle stays so.
    ///
    /// # Errors
    /// The reason why it never idles.
    pub fn allow_idling(&self, is_allowed: bool) -> Result<(), &'static str> {
        self.placement.idle_timeout.map(|_| self.may_idle.store(is_allowed, SeqCst))
    }

    /// Begins to unload the container before its timeout, unless it has had a request just now. Returns whether it tries.
    pub fn unload_early(&self) -> bool {
        let is_unused = |container: Arc<RemoteContainer>| {
            container.last_request().is_none_or(|time| time.elapsed() >= SHORTEST_TIMEOUT)
        };
        let tries = self.may_idle.load(SeqCst) && self.resident().is_some_and(is_unused);
        if tries {
            self.memory_is_short.notify_waiters();
        }
        tries
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.residence.borrow().phase, Phase::Idle)
    }

    /// Completes when the container is idle if `is_idle`, and otherwise when it is loaded. Never completes after its exit.
    pub async fn wait_until_idle_is(&self, is_idle: bool) {
        let is_so = |residence: &Residence| match residence.phase {
            Phase::Idle => is_idle,
            Phase::Loaded(_) | Phase::Unloading(_) => !is_idle,
            Phase::Exited(_) => false,
        };
        let _ = self.residence.subscribe().wait_for(is_so).await;
    }

    pub async fn wait(&self) -> ExitStatus {
        let mut residence = self.residence.subscribe();
        loop {
            if let Phase::Exited(status) = &residence.borrow_and_update().phase {
                return status.clone();
            }
            residence.changed().await.expect("the sender is part of this container");
        }
    }

    pub async fn stop(&self, grace: Duration) {
        let (began, drain) = (Instant::now(), DRAIN.min(grace / 10));
        let _ = self.stopping.set(drain);
        let was_loaded = matches!(self.residence.borrow().phase, Phase::Loaded(_));
        if let Some(container) = wait_until_loaded(self.residence.subscribe()).await {
            if !was_loaded {
                // The requests that have woken it go first.
                let _ = tokio::time::timeout(drain, self.users.wait()).await;
            }
            self.close_listeners();
            container.stop(grace.saturating_sub(began.elapsed())).await;
        }
        self.wait().await;
    }

    pub async fn set_limits(&self, limits: Limits) -> Result<(), String> {
        let in_use = self.acquire().await.ok_or(EXITED)?;
        in_use.container.set_limits(limits).await?;
        self.spec.lock().limits = limits;
        Ok(())
    }

    /// The usage since the container's first start.
    pub async fn stats(&self) -> Stats {
        let (container, earlier) = {
            let residence = self.residence.borrow();
            (residence.phase.resident(), residence.earlier)
        };
        match container {
            Some(container) => total(earlier, container.stats().await),
            None => earlier,
        }
    }

    /// The deleted files that the container holds open. An idle one has none.
    pub async fn deleted_files(&self) -> Vec<DeletedFile> {
        let Some(container) = self.resident() else { return Vec::new() };
        let files = container.deleted_files().await;
        if files.is_empty() {
            return Vec::new();
        }
        let spec = self.spec.lock().clone();
        let located = tokio::task::spawn_blocking(move || super::deleted_files::with_sources(&files, &spec));
        located.await.unwrap_or_default()
    }

    /// The imports of the components. `name` is that of the container in its pod.
    pub fn imports(&self, name: &str) -> Vec<ComponentImports> {
        let spec = self.spec.lock();
        recording::imports(name, &spec.components, &spec.settings)
    }

    pub fn kill_for_memory(&self, message: String) {
        if let Some(container) = self.resident() {
            container.kill_for_memory(message);
        }
    }

    /// Also listens in the pod's new network namespace. Failures become events of the pod.
    pub fn join_namespace(self: &Arc<Self>, is_host_network: bool) {
        let is_local = is_host_network || self.placement.is_sidecar;
        let bind = if is_local { Listeners::bind_localhost } else { Listeners::bind };
        let ports = self.spec.lock().http_ports.clone();
        let listeners = bind(&self.outgoing.pod, &ports).unwrap_or_else(|message| {
            self.warn("FailedToListen", message);
            Listeners::default()
        });
        let this = self.clone();
        tokio::spawn(async move {
            let Some(in_use) = this.acquire().await else { return };
            let joined = async { in_use.container.join_namespace(listeners.duplicate()?).await };
            if let Err(message) = joined.await {
                this.warn("FailedToListen", message);
            } else if this.placement.idle_timeout.is_ok() && !this.stopping.initialized() {
                this.listeners.lock().extend(listeners);
            }
        });
    }

    /// Closes the connections that were handed to the worker, and all others, after their requests in flight.
    pub fn close_connections(&self) {
        if let Some(container) = self.resident() {
            container.close_connections();
        }
    }

    pub fn record_counted_ports(&self, ports: &[u16]) {
        self.outgoing.pod.traffic.record_counted_ports(ports);
    }

    /// Also keeps the container loaded until [`Self::end_drain`].
    pub async fn drain(&self, timeout: Duration) {
        let Some(in_use) = self.acquire().await else { return };
        let container = in_use.container.clone();
        *self.draining.lock() = Some(in_use);
        container.drain(timeout).await;
    }

    /// To be called after [`Self::drain`].
    pub async fn pause_listeners(&self, timeout: Duration) -> bool {
        match self.resident() {
            Some(container) => container.pause_listeners(timeout).await,
            None => true,
        }
    }

    pub fn end_drain(&self) {
        let draining = self.draining.lock().take();
        if let Some(in_use) = draining {
            in_use.container.end_drain();
        }
    }

    pub fn warn(&self, reason: &'static str, message: String) {
        self.host.warn(reason, message);
    }

    pub async fn write_stdin(&self, bytes: &[u8]) -> io::Result<()> {
        let in_use = self.acquire().await.ok_or(io::ErrorKind::BrokenPipe)?;
        in_use.container.write_stdin(bytes).await
    }

    pub async fn close_stdin(&self) {
        if let Some(container) = self.resident() {
            container.close_stdin().await;
        }
    }

    pub async fn exec(&self, request: ExecRequest) -> Result<Session, PodError> {
        let in_use = self.acquire().await.ok_or_else(|| PodError::Exited(EXITED.into()))?;
        in_use.container.exec(request).await
    }
}

#[async_trait]
impl LocalContainer for OnDemandContainer {
    async fn handle_request(
        &self,
        service: Option<&Arc<Traffic>>,
        client: Option<SocketAddr>,
        mut arrival: Arrival,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let in_use = self.acquire().await.ok_or_else(|| NetworkError::Refused(EXITED.into()))?;
        arrival.wake_up = arrival.wake_up.or(in_use.wake_up);
        in_use.container.handle_request(service, client, arrival, request).await
    }

    async fn ping(&self) -> bool {
        // Also for an idle container, which a frozen worker could not load.
        self.placement.workers.wait_for_sign_of_life(&self.placement.group).await;
        !matches!(self.residence.borrow().phase, Phase::Exited(_))
    }

    fn serve_connection(
        &self,
        service: Option<&Arc<Traffic>>,
        wake_up: Option<Period>,
        stream: TcpStream,
    ) -> Result<(), TcpStream> {
        let waiting = match self.try_acquire() {
            Ok(in_use) => return in_use.container.serve_connection(service, wake_up, stream),
            Err(waiting) => waiting,
        };
        let has_exited = matches!(self.residence.borrow().phase, Phase::Exited(_));
        let permit = WAITING.share(self.outgoing.pod.recorder.namespace()).try_take(1);
        let Some(permit) = permit.ok().filter(|_| !has_exited) else { return Err(stream) };
        let service = service.cloned();
        tokio::spawn(async move {
            let _permit = permit;
            if let Some(in_use) = waiting.loaded().await {
                let _ =
                    in_use.container.serve_connection(service.as_ref(), wake_up.or(in_use.wake_up), stream);
            }
        });
        Ok(())
    }

    fn shortcut_target(&self, service: Option<&Arc<Traffic>>) -> Option<(ContainerId, Option<Counter>)> {
        Some(self.resident()?.shortcut_target(service))
    }
}

impl Phase {
    fn resident(&self) -> Option<Arc<RemoteContainer>> {
        match self {
            Self::Loaded(container) | Self::Unloading(container) => Some(container.clone()),
            Self::Idle | Self::Exited(_) => None,
        }
    }
}

impl Waiting {
    /// `None` if the container has exited.
    async fn loaded(self) -> Option<InUse> {
        let Self { residence, since, token } = self;
        let container = wait_until_loaded(residence).await?;
        Some(InUse {
            container,
            wake_up: Some(Period { start: since, end: Timestamp::now() }),
            _token: token,
        })
    }
}

/// `None` if the container has exited.
async fn wait_until_loaded(mut residence: watch::Receiver<Residence>) -> Option<Arc<RemoteContainer>> {
    let is_settled = |residence: &Residence| matches!(residence.phase, Phase::Loaded(_) | Phase::Exited(_));
    let settled = residence.wait_for(is_settled).await.ok()?;
    settled.phase.resident()
}

/// Files have their migrations after the first start. Replicated databases may not, if the data store was unavailable, but
/// waking must not wait for it.
fn prepare_for_waking(sqlite: &mut SqliteSettings) {
    if sqlite.owner.is_some() {
        sqlite.defers_migrations = true;
    } else {
        sqlite.migrations = Vec::new();
    }
}

/// The present figures, with the counters of earlier loads added. A worker may report any number.
fn total(earlier: Stats, present: Stats) -> Stats {
    Stats {
        cpu_usage: earlier.cpu_usage.saturating_add(present.cpu_usage),
        cpu_periods: earlier.cpu_periods.saturating_add(present.cpu_periods),
        throttled_periods: earlier.throttled_periods.saturating_add(present.throttled_periods),
        throttled: earlier.throttled.saturating_add(present.throttled),
        requests: earlier.requests.saturating_add(present.requests),
        ..present
    }
}

fn exit_status(code: i32, reason: ExitReason, message: String) -> ExitStatus {
    ExitStatus { code, reason, message, finished_at: SystemTime::now() }
}
