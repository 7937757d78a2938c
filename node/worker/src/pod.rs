//! A pod's network, host and log for the shim, implemented by messages to the runtime.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::fd::OwnedFd,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use http::{Request, Response, Uri, uri::Scheme};
use naru_files::deleted_files::HeldDir;
use naru_records::{
    Backend, RecordSink, RequestRecord, Sampler, SpanId, SubscriptionState, WebSocketEvent, truncated,
};
use naru_wasi_shim::{
    AccessError, Backpressure, Caller, CodeSource, Container, HttpBody, LoadError, LogStream, LogWriter,
    MachineCode, Module, NetworkError, NetworkNamespace, PodHost, PodNetwork, Protocol, RequestEvent,
    RequestObserver,
};
use naru_wasm_settings::KeyValueAccess;
use naru_worker_protocol::{
    self as protocol, ContainerId, Counter, FromWorker, MAX_QUERY, Query, Report, Start, WireError, bridge,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::{
    log_queue::LogQueue,
    modules::Modules,
    outbox::{Outbox, RequestCounters},
    shortcuts::Shortcuts,
    sockets,
};

/// The most bytes of a text that a guest can influence. The runtime kills a worker whose message is too long.
const MAX_TEXT: usize = 16 << 10;
/// The shortest time between two log lines about outgoing requests that have to wait.
const WAIT_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The containers of a worker. `None` for one that is starting. Locked only briefly.
pub type Containers = Mutex<HashMap<ContainerId, Option<Arc<Running>>>>;

pub struct Running {
    pub container: Container,
    pub pod: Arc<RemotePod>,
    pub is_stopping: AtomicBool,
    /// The directories that the runtime has passed for it.
    pub dirs: Arc<[HeldDir]>,
}

pub struct RemotePod {
    reporter: Reporter,
    /// The same reporter.
    records: Arc<dyn RecordSink>,
    counters: Arc<RequestCounters>,
    /// The targets of shortcuts.
    containers: Arc<Containers>,
    modules: Arc<Modules>,
    namespace: String,
    log: Arc<LogQueue>,
    outgoing: bridge::Client,
    /// Locked only briefly.
    wait_logged_at: Mutex<Option<Instant>>,
    shortcuts: Shortcuts,
    address: IpAddr,
    ipv6: Option<Ipv6Addr>,
    has_namespace: AtomicBool,
    has_tunnel: bool,
    is_unconfined: bool,
}

#[derive(Clone)]
struct Reporter {
    container: ContainerId,
    outbox: Arc<Outbox>,
    sampler: Option<Sampler>,
}

impl Reporter {
    fn report(&self, report: Report) {
        self.outbox.send(&FromWorker::Report { container: self.container, report }, false);
    }
}

impl RemotePod {
    pub fn new(
        container: ContainerId,
        start: &Start,
        outbox: Arc<Outbox>,
        log: Arc<LogQueue>,
        containers: Arc<Containers>,
        modules: Arc<Modules>,
        is_unconfined: bool,
    ) -> Arc<Self> {
        let reporter = Reporter { container, outbox, sampler: start.sampler };
        Arc::new(Self {
            records: Arc::new(reporter.clone()),
            counters: RequestCounters::new(container),
            reporter,
            log,
            containers,
            modules,
            is_unconfined,
            namespace: start.namespace.clone(),
            outgoing: bridge::Client::new(bridge::MAX_OUTGOING, 1),
            wait_logged_at: Mutex::default(),
            shortcuts: Shortcuts::default(),
            address: start.address,
            ipv6: start.ipv6,
            has_namespace: start.has_network_namespace.into(),
            has_tunnel: start.has_tunnel,
        })
    }

    pub fn report_exit(&self, mut status: naru_wasi_shim::ExitStatus, stats: naru_wasi_shim::Stats) {
        status.message.truncate(truncated(&status.message, MAX_TEXT).len());
        self.log.finish(self.reporter.container, Report::Exited(status, stats));
    }

    pub fn join_namespace(&self) {
        self.has_namespace.store(true, Relaxed);
    }

    /// Counts requests for the Service that they came through.
    pub fn observer(&self, service: Option<Counter>) -> Option<RequestObserver> {
        let (service, outbox, counters) = (service?, self.reporter.outbox.clone(), self.counters.clone());
        Some(Arc::new(move |event| outbox.count(&counters, service, event)))
    }

    async fn call<T: DeserializeOwned>(&self, query: Query) -> Result<T, NetworkError> {
        Ok(self.call_for_descriptor(query).await?.0)
    }

    async fn call_for_descriptor<T: DeserializeOwned>(
        &self,
        query: Query,
    ) -> Result<(T, Option<OwnedFd>), NetworkError> {
        let (value, descriptor) =
            self.reporter.outbox.call(self.reporter.container, &self.namespace, query).await;
        let value = protocol::decode::<Result<T, WireError>>(&value).map_err(bridge::broken)??;
        Ok((value, descriptor))
    }

    /// A guest with a short timeout gives up before its request fails, so the wait itself is logged.
    fn log_wait(&self) {
        let mut logged_at = self.wait_logged_at.lock();
        if logged_at.is_none_or(|time| time.elapsed() >= WAIT_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            drop(logged_at);
            let limit = bridge::MAX_OUTGOING;
            let line =
                format!("naru: {limit} outgoing requests and streams are open, so further ones wait\n");
            self.write(LogStream::Stderr, line.as_bytes());
        }
    }

    /// The container of this worker that gets a request by a function call, with the Service as it counts there and here.
    async fn shortcut(&self, uri: &Uri) -> Option<(Arc<Running>, [Option<Counter>; 2])> {
        let authority = uri.authority().filter(|_| uri.scheme() == Some(&Scheme::HTTP))?;
        let query = async { self.call(Query::Shortcut(authority.to_string())).await.ok().flatten() };
        let (id, services) = self.shortcuts.next(authority, query).await?;
        let target = self.containers.lock().get(&id)?.clone();
        Some((target.filter(|target| !target.is_stopping.load(Relaxed))?, services))
    }
}

#[async_trait]
impl CodeSource for RemotePod {
    async fn load_next_tier(&self, digest: &str) -> Result<Option<Arc<Module>>, LoadError> {
        let reply = self.call_for_descriptor::<Option<_>>(Query::NextTier(digest.to_owned())).await;
        let (engine, file) = reply.map_err(|error| LoadError::Compiler(error.to_string()))?;
        let Some((engine, file)) = engine.zip(file) else { return Ok(None) };
        let module = self.modules.load(digest.to_owned(), MachineCode { file: file.into(), engine }).await;
        module.map(Some).map_err(LoadError::Compiler)
    }
}

#[async_trait]
impl PodNetwork for RemotePod {
    fn address(&self) -> IpAddr {
        self.address
    }

    fn ipv6(&self) -> Option<Ipv6Addr> {
        self.ipv6
    }

    fn namespace(&self) -> Option<&dyn NetworkNamespace> {
        self.has_namespace.load(Relaxed).then_some(self)
    }

    fn is_reserved(&self, protocol: Protocol, port: u16) -> bool {
        sockets::is_reserved(self.reporter.container, protocol, port)
    }

    async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError> {
        self.call(Query::Resolve(truncated(name, MAX_QUERY).to_owned())).await
    }

    async fn connect(&self, protocol: Protocol, address: SocketAddr) -> Result<SocketAddr, NetworkError> {
        self.call(Query::Connect(protocol, address)).await
    }

    async fn tunnel(&self, port: u16) -> Option<SocketAddr> {
        if !self.has_tunnel {
            return None;
        }
        self.call(Query::Tunnel(port)).await.ok().flatten()
    }

    async fn send(&self, mut request: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
        let uri = request.uri().clone();
        let shortcut = self.shortcut(&uri).await;
        // The target may have been unloaded just now. The runtime then loads it again.
        let admitted = shortcut.as_ref().and_then(|(target, [there, service])| {
            let caller = Caller {
                address: Some(SocketAddr::new(self.address, 0)),
                observer: target.pod.observer(*there),
                is_guest: true,
                ..Caller::default()
            };
            Some((target.container.admit(caller).ok()?, *service))
        });
        let Some((admitted, service)) = admitted else {
            let connect = |_| async {
                let ((), socket) = self.call_for_descriptor(Query::Bridge).await?;
                let socket = protocol::stream(socket.expect("it comes with the reply"));
                Ok((socket.map_err(bridge::broken)?, None))
            };
            if self.outgoing.is_full() {
                self.log_wait();
            }
            return self.outgoing.send(connect, (), request).await;
        };
        let authority = protocol::complete_request(&mut request)?;
        let response = admitted.handle(request).await;
        let host =
            format!("{}:{}", truncated(authority.host(), MAX_TEXT), authority.port_u16().unwrap_or(80));
        let is_error = response.status().as_u16() >= 500;
        self.reporter.report(Report::LocalCall { service, host, is_error });
        Ok(response)
    }

    fn record_sender(&self, sender: SocketAddr) {
        self.reporter.report(Report::DatagramFrom(sender));
    }

    fn observe(&self, event: RequestEvent) {
        self.reporter.outbox.count(&self.counters, Counter::Pod, event);
    }

    fn observe_direct(&self, event: RequestEvent) {
        self.reporter.outbox.count(&self.counters, Counter::Direct, event);
    }
}

impl NetworkNamespace for RemotePod {
    fn within(&self, create: &mut dyn FnMut()) -> io::Result<()> {
        if self.is_unconfined {
            return sockets::enter_namespace(self.reporter.container, create);
        }
        sockets::for_container(self.reporter.container, create);
        Ok(())
    }
}

#[async_trait]
impl PodHost for RemotePod {
    fn warn(&self, reason: &'static str, message: String) {
        debug_assert!(
            protocol::WARNING_REASONS.contains(&reason),
            "{reason} is missing from WARNING_REASONS"
        );
        self.reporter
            .report(Report::Warning { reason: reason.into(), message: truncated(&message, MAX_TEXT).into() });
    }

    async fn key_value_access(&self) -> Result<KeyValueAccess, AccessError> {
        self.call(Query::KeyValueAccess).await.map_err(|error| AccessError(error.to_string()))
    }

    fn records(&self) -> Option<&Arc<dyn RecordSink>> {
        Some(&self.records)
    }
}

impl LogWriter for RemotePod {
    fn write(&self, stream: LogStream, bytes: &[u8]) {
        self.write_for(None, stream, bytes);
    }

    fn write_for(&self, request: Option<SpanId>, stream: LogStream, bytes: &[u8]) {
        self.log.write(self.reporter.container, request, stream, bytes);
    }

    fn backpressure(&self) -> Option<Backpressure> {
        self.log.backpressure()
    }
}

impl RecordSink for Reporter {
    fn sampler(&self) -> Option<Sampler> {
        self.sampler
    }

    fn record_request(&self, record: RequestRecord) {
        self.report(Report::Request(Box::new(record)));
    }

    fn record_websocket(&self, event: WebSocketEvent) {
        self.report(Report::WebSocket(event));
    }

    fn record_subscriptions(&self, state: SubscriptionState) {
        self.outbox.send(
            &FromWorker::Report { container: self.container, report: Report::Subscriptions(state) },
            true,
        );
    }

    fn record_call(&self, backend: Backend, peer: &str, is_error: bool) {
        self.report(Report::BackendCall { backend, peer: truncated(peer, MAX_TEXT).into(), is_error });
    }
}
