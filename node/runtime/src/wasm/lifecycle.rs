//! A WebAssembly container from its start to its exit, behind the runtime's traits for containers.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use http::{Request, Response};
use k8s_cri::v1::LinuxContainerResources;
use naru_files::deleted_files::DeletedFile;
use naru_model::telemetry::ComponentImports;
use naru_oci_fallback::ImageFiles;
use naru_records::Arrival;
use naru_telemetry::ContainerRecorder;
use naru_wasi_shim::{HttpBody, Limits, Module, NetworkError};
use tokio::time::Instant;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    backends::BackendMounts,
    files::ContainerFiles,
    local_containers::{LocalContainer as _, LocalContainers},
    log::LogFile,
    on_demand::{OnDemandContainer, Placement},
    program, session,
    worker::PreparedContainer,
};
use crate::{
    backend::{
        CheckpointRequest, CreatedContainer, ExecRequest, ExitReason, ExitStatus, RunningContainer, Session,
        Usage,
    },
    error::PodError,
};

/// The time for which a workload's service must run before it is ready. The node measures it, because the control plane may
/// learn of an early exit too late to keep the last good version.
const SERVICE_STARTUP: Duration = Duration::from_secs(3);

/// The files and mounts that must exist while a container runs.
type HeldFiles = (ContainerFiles, Option<Arc<ImageFiles>>, BackendMounts);

/// A container that is compiled and configured, but not started.
pub struct CreatedWasm {
    pub placement: Placement,
    pub modules: Vec<Arc<Module>>,
    pub local_containers: Arc<LocalContainers>,
    pub spec: PreparedContainer,
    pub declared_ports: Vec<u16>,
    pub files: HeldFiles,
    pub log: Arc<LogFile>,
    pub recorder: Arc<ContainerRecorder>,
    pub stdin_once: bool,
    /// Whether it runs the service of a wasmCloud workload.
    pub is_service: bool,
}

#[async_trait]
impl CreatedContainer for CreatedWasm {
    fn ports(&self) -> &[u16] {
        if self.spec.http_ports.is_empty() { &self.declared_ports } else { &self.spec.http_ports }
    }

    fn set_max_log_file(&self, bytes: u64) {
        self.log.set_max_file(bytes);
    }

    async fn start(
        mut self: Box<Self>,
        resources: Option<&LinuxContainerResources>,
    ) -> Result<Arc<dyn RunningContainer>, String> {
        self.spec.limits = limits(resources);
        let network = &self.spec.outgoing.pod;
        let own = [Some(network.address), network.ipv6.map(IpAddr::V6)];
        let is_sidecar = self.placement.is_sidecar;
        let ports = if is_sidecar { Vec::new() } else { self.spec.http_ports.clone() };
        let (has_stdin, has_shortcuts) = (self.spec.stdin, network.has_shortcuts());
        let program_name = self.spec.components.first().and_then(|first| first.program.args.first()).cloned();
        let (container, task) = OnDemandContainer::start(self.placement, self.spec, self.modules).await?;
        // Even with shortcuts, a gateway forwards WebSockets over TCP.
        container.record_counted_ports(&ports);
        let on = |address| ports.iter().map(move |port| SocketAddr::new(address, *port));
        let addresses: Vec<_> = own.into_iter().flatten().flat_map(on).collect();
        for address in addresses.iter().filter(|_| has_shortcuts) {
            self.local_containers.add(*address, container.clone());
        }
        Ok(Arc::new(RunningWasm {
            container,
            local_containers: self.local_containers,
            addresses,
            is_sidecar,
            has_shortcuts: has_shortcuts.into(),
            log: self.log,
            recorder: self.recorder,
            stdin_once: has_stdin.then_some(self.stdin_once),
            ready_at: self.is_service.then(|| Instant::now() + SERVICE_STARTUP),
            _task: task,
            program_name,
            has_warned_of_exec: AtomicBool::default(),
            _files: self.files,
        }))
    }
}

struct RunningWasm {
    container: Arc<OnDemandContainer>,
    local_containers: Arc<LocalContainers>,
    /// The addresses on which a wasi:http container serves.
    addresses: Vec<SocketAddr>,
    /// See [`super::labels::ImageLabels::is_sidecar`].
    is_sidecar: bool,
    /// Whether `addresses` were added to the local containers, and the pod has not lost its shortcuts since.
    has_shortcuts: AtomicBool,
    log: Arc<LogFile>,
    recorder: Arc<ContainerRecorder>,
    /// Whether stdin closes when the first attached client disconnects. `None` without stdin.
    stdin_once: Option<bool>,
    /// See [`SERVICE_STARTUP`].
    ready_at: Option<Instant>,
    _task: AbortOnDropHandle<()>,
    /// The first word of the command line.
    program_name: Option<String>,
    /// Whether an event has said that a probe or hook does not run the program that it names.
    has_warned_of_exec: AtomicBool,
    _files: HeldFiles,
}

#[async_trait]
impl RunningContainer for RunningWasm {
    async fn wait(&self) -> ExitStatus {
        let status = self.container.wait().await;
        self.leave();
        let is_log_whole = self.log.finish();
        self.recorder.finish(|| self.imports()).await;
        let cpu_time = self.container.stats().await.cpu_usage;
        ExitStatus { has_lost_output: !is_log_whole, cpu_time, ..status.into() }
    }

    async fn stop(&self, grace: Duration) {
        self.leave();
        self.container.stop(grace).await;
    }

    async fn set_resources(&self, resources: &LinuxContainerResources) -> Result<(), String> {
        self.container.set_limits(limits(Some(resources))).await
    }

    async fn usage(&self) -> Usage {
        let stats = self.container.stats().await;
        Usage {
            cpu_time: stats.cpu_usage,
            cpu_periods: stats.cpu_periods,
            throttled_periods: stats.throttled_periods,
            throttled: stats.throttled,
            total_bytes: stats.memory_bytes,
            working_set_bytes: stats.memory_bytes,
            anonymous_bytes: stats.memory_bytes,
            ..Usage::default()
        }
    }

    async fn deleted_files(&self, _: CancellationToken) -> Vec<DeletedFile> {
        self.container.deleted_files().await
    }

    fn imports(&self) -> Vec<ComponentImports> {
        self.container.imports(self.recorder.name())
    }

    fn allow_idling(&self, is_allowed: bool) -> Result<(), &'static str> {
        self.container.allow_idling(is_allowed)
    }

    fn unload_early(&self) -> bool {
        self.container.unload_early()
    }

    fn is_initializing(&self) -> bool {
        self.ready_at.is_some_and(|time| Instant::now() < time) || self.container.is_initializing()
    }

    async fn wait_until_initialized(&self) {
        if let Some(time) = self.ready_at {
            tokio::time::sleep_until(time).await;
            if !self.container.is_initializing() {
                return;
            }
        }
        self.container.wait_until_initialized().await;
    }

    fn is_idle(&self) -> bool {
        self.container.is_idle()
    }

    async fn wait_until_idle_is(&self, is_idle: bool) {
        self.container.wait_until_idle_is(is_idle).await;
    }

    fn kill_for_memory(&self, message: String) {
        self.container.kill_for_memory(message);
    }

    async fn checkpoint(&self, request: CheckpointRequest<'_>) -> Result<(), PodError> {
        Err(PodError::Checkpoint(format!(
            "container \"{}\" is WebAssembly and has no process of its own; only Linux containers have checkpoints",
            request.name
        )))
    }

    fn join_namespace(&self, is_host_network: bool) {
        self.container.join_namespace(is_host_network);
    }

    fn end_shortcuts(&self) {
        if self.has_shortcuts.swap(false, Relaxed) {
            self.leave();
            self.container.close_connections();
        }
    }

    async fn drain(&self, timeout: Duration) {
        self.container.drain(timeout).await;
    }

    async fn pause_listeners(&self, timeout: Duration) -> bool {
        self.container.pause_listeners(timeout).await
    }

    fn end_drain(&self) {
        self.container.end_drain();
    }

    fn http_ports(&self) -> Vec<u16> {
        Vec::from_iter(self.addresses.iter().map(SocketAddr::port).collect::<BTreeSet<_>>())
    }

    fn takes_pod_deliveries(&self) -> bool {
        self.is_sidecar
    }

    async fn deliver(
        &self,
        request: Request<HttpBody>,
        timeout: Duration,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let arrival = Arrival { delivery_timeout: Some(timeout), ..Arrival::default() };
        self.container.handle_request(None, None, arrival, request).await
    }

    fn warn(&self, reason: &'static str, message: String) {
        self.container.warn(reason, message);
    }

    fn counts_requests(&self) -> bool {
        !self.addresses.is_empty()
    }

    async fn exec(&self, request: ExecRequest) -> Result<Session, PodError> {
        self.container.exec(request).await
    }

    fn check_probe_or_hook(&self, command: &[String]) {
        if let Some(message) =
            self.program_name.as_deref().and_then(|own| program::exec_warning(own, command))
            && !self.has_warned_of_exec.swap(true, Relaxed)
        {
            self.container.warn("ExecRunsOwnModule", message);
        }
    }

    async fn attach(&self) -> Result<Session, PodError> {
        Ok(session::attach(&self.container, self.stdin_once, self.log.attach()))
    }

    async fn reopen_log(&self) -> io::Result<()> {
        self.log.reopen()
    }
}

impl RunningWasm {
    /// Unregisters the container's addresses from the node's local containers.
    fn leave(&self) {
        for address in &self.addresses {
            self.local_containers.remove(*address);
        }
    }
}

impl From<naru_wasi_shim::ExitStatus> for ExitStatus {
    fn from(status: naru_wasi_shim::ExitStatus) -> Self {
        let reason = match status.reason {
            naru_wasi_shim::ExitReason::Completed => ExitReason::Completed,
            naru_wasi_shim::ExitReason::Error => ExitReason::Error,
            naru_wasi_shim::ExitReason::OomKilled => ExitReason::OutOfMemory,
            naru_wasi_shim::ExitReason::WorkerLost => ExitReason::WorkerLost,
        };
        Self {
            code: status.code,
            reason,
            message: status.message,
            finished_at: status.finished_at,
            has_lost_output: false,
            cpu_time: Duration::ZERO,
        }
    }
}

/// Converts CRI's cgroup settings.
pub fn limits(resources: Option<&LinuxContainerResources>) -> Limits {
    let Some(resources) = resources else { return Limits { cpu_shares: 2, ..Limits::default() } };
    let positive = |value: i64| u64::try_from(value).ok().filter(|value| *value > 0);
    let period = positive(resources.cpu_period).unwrap_or(100_000);
    Limits {
        memory_bytes: positive(resources.memory_limit_in_bytes),
        memory_request_bytes: crate::oom_killer::requested_bytes(resources.oom_score_adj),
        cpu_shares: positive(resources.cpu_shares).unwrap_or(2).max(2),
        cpu_limit_millis: positive(resources.cpu_quota)
            .map(|quota| quota.saturating_mul(1000).div_ceil(period)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_come_from_the_cgroup_numbers() {
        let limits = limits(Some(&LinuxContainerResources {
            cpu_period: 100_000,
            cpu_quota: 25_000,
            cpu_shares: 102,
            memory_limit_in_bytes: 64 << 20,
            ..LinuxContainerResources::default()
        }));
        assert_eq!(
            (limits.cpu_limit_millis, limits.cpu_shares, limits.memory_bytes),
            (Some(250), 102, Some(64 << 20))
        );
        let none = super::limits(Some(&LinuxContainerResources {
            cpu_quota: -1,
            ..LinuxContainerResources::default()
        }));
        assert_eq!((none.cpu_limit_millis, none.cpu_shares, none.memory_bytes), (None, 2, None));
    }
}
