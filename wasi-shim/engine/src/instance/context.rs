//! The limits, settings and pod services that all components of a container share.

use std::sync::{Arc, OnceLock, Weak};

use futures::future::{BoxFuture, Shared};
use http::{HeaderName, Request, Response, request::Parts};
use naru_records::{Recording, SpanId};
use naru_wasm_settings::ContainerSettings;
use parking_lot::Mutex;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    egress::Egress,
    network::{HttpBody, PodHost, PodNetwork},
    network_error::NetworkError,
    output::{LogStream, LogWriter, until_writable},
};
use crate::limits::{CpuAccount, FileThreads, MemoryAccount, OpenFiles, PoolShares, RequestQueue};

/// Marks a WebSocket's handshake from or to a guest, since wasmtime hides `Upgrade` and `Connection`.
pub const HANDSHAKE_MARKER: HeaderName = HeaderName::from_static("naru-upgrade");

#[derive(Debug, Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub struct Limits {
    /// The limit of linear memory and tables in bytes, for all instances of the container together. `None` is the
    /// node's default.
    pub memory_bytes: Option<u64>,
    /// The bytes that the container gets even if the node is short of memory. A resize does not change them.
    pub memory_request_bytes: u64,
    /// The container's weight when CPU time is scarce, as in cgroups: 1024 per requested CPU, and at least 2.
    pub cpu_shares: u64,
    /// The CPU limit in millicores.
    pub cpu_limit_millis: Option<u64>,
}

/// One container, as the engine and the capabilities see it.
pub struct ContainerContext {
    /// `namespace/pod/container`, for the node's log.
    pub name: String,
    /// The pod's Kubernetes namespace, whose shares of the node's pools the container draws from.
    pub namespace: String,
    pub settings: ContainerSettings,
    /// The pod's addresses. Outgoing connections go through an [`Egress`].
    pub network: Arc<dyn PodNetwork>,
    /// For backends whose address is in the settings. For addresses that a guest chooses, use its environment's.
    pub egress: Arc<Egress>,
    pub host: Arc<dyn PodHost>,
    pub log: Arc<dyn LogWriter>,
    pub memory: Arc<MemoryAccount>,
    pub cpu: Arc<CpuAccount>,
    pub queue: RequestQueue,
    pub open_files: Arc<OpenFiles>,
    /// Cancelled when the container exits. Tasks of backends must end then.
    pub killed: CancellationToken,
    /// Has a token for each message from within the pod that the container has accepted, and not yet handled.
    pub pod_messages: TaskTracker,
    /// Set if the components can call each other.
    pub application: OnceLock<Weak<dyn Application>>,
    /// Set if the container has static files.
    pub assets: OnceLock<Weak<dyn AssetSource>>,
    /// Set if the container serves HTTP.
    pub websockets: OnceLock<Weak<dyn WebSocketClient>>,
    /// Set by a capability whose set-up outlasts the start. Commands, subscriptions and readiness wait for it, and the
    /// container exits if it fails, with this message.
    pub preparation: OnceLock<Shared<BoxFuture<'static, Result<(), String>>>>,
    pub(crate) pool_shares: PoolShares,
    /// Has a token for each instance that serves WebSockets.
    pub(crate) socket_instances: TaskTracker,
    /// Set by the first file operation, which most containers never have.
    file_threads: OnceLock<Arc<FileThreads>>,
    /// The texts of [`ContainerContext::log_once`]. Locked only briefly.
    logged: Mutex<Vec<&'static str>>,
}

/// The HTTP components of a container, for calls among them.
#[async_trait::async_trait]
pub trait Application: Send + Sync {
    /// Serves a request with the component that has this id, or else by the application's routes. `depth` is 1 for a
    /// call on behalf of a client's request, and one more for each component in between.
    async fn call(
        self: Arc<Self>,
        component: Option<&str>,
        depth: u8,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError>;
}

/// The static files of a container, for its own guests.
#[async_trait::async_trait]
pub trait AssetSource: Send + Sync {
    /// Responds with a file or the fallback. The body is never compressed.
    async fn fetch(self: Arc<Self>, request: Parts) -> Response<HttpBody>;
}

/// Opens WebSockets for a container's guests. `docs/reference/websockets.md` has the contract.
#[async_trait::async_trait]
pub trait WebSocketClient: Send + Sync {
    /// Sends a handshake to the host in the request's URI. After a 101, the two bodies carry the socket's frames.
    async fn open(
        self: Arc<Self>,
        egress: &Egress,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError>;
}

impl ContainerContext {
    /// A context with `accounts` from [`Engine::accounts`](crate::Engine::accounts).
    pub fn new(
        name: String,
        namespace: String,
        settings: ContainerSettings,
        network: Arc<dyn PodNetwork>,
        host: Arc<dyn PodHost>,
        log: Arc<dyn LogWriter>,
        (memory, cpu): (MemoryAccount, CpuAccount),
    ) -> Arc<Self> {
        let (open_files, memory) =
            (Arc::new(OpenFiles::new(&namespace)), Arc::new(memory.with_fixed(settings.manifest_bytes)));
        let egress =
            Egress::new(network.clone(), host.clone(), open_files.clone(), settings.allowed_hosts.clone());
        Arc::new(Self {
            name,
            namespace,
            queue: RequestQueue::new(settings.requests),
            settings,
            network,
            egress: Arc::new(egress),
            host,
            log,
            memory,
            cpu: Arc::new(cpu),
            open_files,
            killed: CancellationToken::new(),
            pod_messages: TaskTracker::new(),
            application: OnceLock::new(),
            assets: OnceLock::new(),
            websockets: OnceLock::new(),
            preparation: OnceLock::new(),
            pool_shares: PoolShares::default(),
            socket_instances: TaskTracker::new(),
            file_threads: OnceLock::new(),
            logged: Mutex::default(),
        })
    }

    pub fn file_threads(&self) -> Arc<FileThreads> {
        self.file_threads.get_or_init(|| FileThreads::of(&self.namespace)).clone()
    }

    /// Writes to the container's log for a guest, which must then await the result.
    pub fn write_log(
        &self,
        request: Option<SpanId>,
        stream: LogStream,
        bytes: &[u8],
    ) -> impl Future<Output = ()> + Send + use<> {
        self.log.write_for(request, stream, bytes);
        let log = self.log.clone();
        async move { until_writable(&*log).await }
    }

    /// See [`PodHost::warn`].
    pub fn warn(&self, reason: &'static str, message: impl Into<String>) {
        self.host.warn(reason, message.into());
    }

    /// Writes a line from the runtime to the container's log.
    pub fn log_line(&self, text: &str) {
        self.log_line_for(None, text);
    }

    /// As [`ContainerContext::log_line`], unless the text has been written before. For limits, which guests hit repeatedly.
    pub fn log_once(&self, text: &'static str) {
        let mut logged = self.logged.lock();
        if !logged.contains(&text) {
            logged.push(text);
            drop(logged);
            self.log_line(text);
        }
    }

    /// As [`ContainerContext::log_line`], about a request.
    pub fn log_line_for(&self, request: Option<&Arc<Recording>>, text: &str) {
        let span = request.map(|request| request.context().span_id);
        self.log.write_for(span, LogStream::Stderr, format!("naru: {text}\n").as_bytes());
    }
}
