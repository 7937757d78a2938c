//! The record of a container: its description and its state.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use k8s_cri::v1::{
    self as cri, ContainerMetadata, ContainerState, ImageSpec, LinuxContainerResources, Mount,
};
use naru_files::deleted_files::DeletedFile;
use naru_oci_fallback::Lease;
use naru_streaming::command_log;
use naru_telemetry::CpuMeter;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{
    backend::{Backend, CreatedContainer, ExitReason, ExitStatus, RunningContainer},
    clock::{nanoseconds, now},
    error::shortened,
    project_files::WRITE_REFUSED,
    sandbox::Sandbox,
};

type Map = std::collections::HashMap<String, String>;

pub(super) struct Container {
    pub id: String,
    pub sandbox: Arc<Sandbox>,
    pub metadata: ContainerMetadata,
    pub labels: Map,
    pub annotations: Map,
    pub image: ImageSpec,
    /// The image's name with its digest.
    pub image_ref: String,
    pub image_id: String,
    pub mounts: Vec<Mount>,
    /// Keeps its image, with the compiled code, and those of its image volumes on disk.
    _leases: Vec<Lease>,
    /// Whether the container's program has a standard input.
    pub stdin: bool,
    /// Empty if the output is dropped.
    pub log_path: PathBuf,
    pub log_position: Mutex<LogPosition>,
    pub backend: Arc<dyn Backend>,
    pub created_at: i64,
    /// The container's CPU time at the last sample.
    pub cpu_nanoseconds: AtomicU64,
    /// `None` unless the container is a tenant's.
    pub cpu_meter: Option<CpuMeter>,
    /// Whether it has yet to pass its [start check](crate::start_check).
    pub is_unchecked: AtomicBool,
    /// Serializes updates of the limits.
    updating: tokio::sync::Mutex<()>,
    /// These locks are held briefly, never over `.await`.
    resources: Mutex<Option<LinuxContainerResources>>,
    phase: Mutex<Phase>,
    written: Mutex<Option<(i64, u64)>>,
    changed: Notify,
}

/// How far a container's log file has been read.
#[derive(Default)]
pub(super) struct LogPosition {
    pub inode: u64,
    pub offset: u64,
    /// Stays open while an application's container runs, so that its last lines can be read after a rotation.
    pub file: Option<std::fs::File>,
}

pub(super) enum Phase {
    Created(Box<dyn CreatedContainer>),
    Starting,
    Running { since: i64, running: Arc<dyn RunningContainer> },
    Exited(Exited),
}

#[derive(Debug, Clone)]
pub(super) struct Exited {
    pub started_at: i64,
    pub finished_at: i64,
    pub code: i32,
    pub reason: String,
    pub message: String,
}

/// The arguments of [`Container::new`].
pub(super) struct NewContainer {
    pub id: String,
    pub sandbox: Arc<Sandbox>,
    pub config: cri::ContainerConfig,
    pub image_ref: String,
    pub image_id: String,
    pub leases: Vec<Lease>,
    pub log_path: PathBuf,
    pub backend: Arc<dyn Backend>,
    pub created: Box<dyn CreatedContainer>,
}

impl Container {
    pub(super) fn new(new: NewContainer) -> Self {
        let NewContainer { id, sandbox, config, image_ref, image_id, leases, log_path, backend, created } =
            new;
        Self {
            id,
            cpu_meter: sandbox.tenant_meter().map(CpuMeter::new),
            sandbox,
            metadata: config.metadata.unwrap_or_default(),
            labels: config.labels,
            annotations: config.annotations,
            image: config.image.unwrap_or_default(),
            image_ref,
            image_id,
            mounts: config.mounts,
            _leases: leases,
            stdin: config.stdin,
            log_path,
            log_position: Mutex::default(),
            backend,
            created_at: now(),
            cpu_nanoseconds: AtomicU64::default(),
            is_unchecked: AtomicBool::new(false),
            updating: tokio::sync::Mutex::default(),
            resources: Mutex::new(config.linux.and_then(|linux| linux.resources)),
            phase: Mutex::new(Phase::Created(created)),
            written: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Restores a container from the status that an earlier runtime process recorded.
    pub(super) fn adopted(
        status: cri::ContainerStatus,
        leases: Vec<Lease>,
        sandbox: Arc<Sandbox>,
        backend: Arc<dyn Backend>,
        stdin: bool,
        phase: Phase,
    ) -> Self {
        Self {
            id: status.id,
            cpu_meter: sandbox.tenant_meter().map(CpuMeter::adopted),
            sandbox,
            metadata: status.metadata.unwrap_or_default(),
            labels: status.labels,
            annotations: status.annotations,
            image: status.image.unwrap_or_default(),
            image_ref: status.image_ref,
            image_id: status.image_id,
            mounts: status.mounts,
            _leases: leases,
            stdin,
            log_path: status.log_path.into(),
            log_position: Mutex::default(),
            backend,
            created_at: status.created_at,
            cpu_nanoseconds: AtomicU64::default(),
            is_unchecked: AtomicBool::new(false),
            updating: tokio::sync::Mutex::default(),
            resources: Mutex::new(status.resources.and_then(|resources| resources.linux)),
            phase: Mutex::new(phase),
            written: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Records the container's state for the next runtime process, if the pod is to outlive this one.
    pub(super) fn save_record(&self) {
        if let Some(linux) = self.sandbox.linux.get() {
            linux.records.container(&self.id, || self.status());
        }
    }

    /// Takes the created container in order to start it. Succeeds only once.
    ///
    /// # Errors
    /// The container's actual state, if it cannot be started.
    pub(super) fn begin_start(&self) -> Result<Box<dyn CreatedContainer>, &'static str> {
        let mut phase = self.phase();
        match std::mem::replace(&mut *phase, Phase::Starting) {
            Phase::Created(created) => Ok(created),
            other => {
                let name = match &other {
                    Phase::Created(_) | Phase::Starting => "starting",
                    Phase::Running { .. } => "running",
                    Phase::Exited(_) => "exited",
                };
                *phase = other;
                Err(name)
            }
        }
    }

    pub(super) fn runs(&self, running: Arc<dyn RunningContainer>) {
        *self.phase() = Phase::Running { since: now(), running };
        self.save_record();
        self.changed.notify_waiters();
    }

    pub(super) fn failed_to_start(&self, message: String) {
        let (reason, message) = ("StartError".to_owned(), shortened(message));
        self.exited(Exited { started_at: 0, finished_at: now(), code: 128, reason, message });
    }

    pub(super) fn set_exited(&self, status: ExitStatus) {
        if let Some(meter) = &self.cpu_meter {
            meter.record(status.cpu_time);
        }
        let started_at = match &*self.phase() {
            Phase::Running { since, .. } => *since,
            _ => self.created_at,
        };
        let manager = self.sandbox.config.labels.get(command_log::LABEL);
        let is_command = manager.is_some_and(|manager| command_log::applies_to(manager));
        let reason = match status.reason {
            ExitReason::Completed if status.has_lost_output && is_command => command_log::OUTPUT_LOST,
            ExitReason::Completed => "Completed",
            ExitReason::Error => "Error",
            ExitReason::OutOfMemory => "OOMKilled",
            ExitReason::WorkerLost => naru_protocol::WORKER_LOST,
            ExitReason::WriteRefused => WRITE_REFUSED,
            ExitReason::Unknown => "Unknown",
        };
        let reason = reason.to_owned();
        let finished_at = nanoseconds(status.finished_at).max(started_at);
        self.exited(Exited { started_at, finished_at, code: status.code, reason, message: status.message });
    }

    pub(super) fn running(&self) -> Option<Arc<dyn RunningContainer>> {
        match &*self.phase() {
            Phase::Running { running, .. } => Some(running.clone()),
            _ => None,
        }
    }

    pub(super) fn state(&self) -> ContainerState {
        match &*self.phase() {
            Phase::Created(_) | Phase::Starting => ContainerState::ContainerCreated,
            Phase::Running { .. } => ContainerState::ContainerRunning,
            Phase::Exited(_) => ContainerState::ContainerExited,
        }
    }

    pub(super) fn status(&self) -> cri::ContainerStatus {
        let state = self.state();
        // Read between the two, so that a container that fails to initialize never seems to have succeeded.
        let is_initializing = self
            .running()
            .is_some_and(|running| running.is_initializing() || self.is_unchecked.load(Ordering::SeqCst));
        let (started_at, exited) = self.history();
        let mut status = cri::ContainerStatus {
            id: self.id.clone(),
            metadata: Some(self.metadata.clone()),
            state: state.into(),
            created_at: self.created_at,
            started_at,
            image: Some(self.image.clone()),
            image_ref: self.image_ref.clone(),
            labels: self.labels.clone(),
            annotations: self.annotations.clone(),
            mounts: self.mounts.clone(),
            log_path: self.log_path.to_string_lossy().into_owned(),
            resources: self.resources().map(|linux| cri::ContainerResources {
                linux: Some(linux),
                ..cri::ContainerResources::default()
            }),
            image_id: self.image_id.clone(),
            ..cri::ContainerStatus::default()
        };
        if is_initializing {
            naru_protocol::INITIALIZING.clone_into(&mut status.reason);
        } else if self.running().is_some_and(|running| running.is_idle()) {
            naru_protocol::IDLE.clone_into(&mut status.reason);
        }
        if let Some(exited) = exited {
            // The state was read earlier; the container may have exited since.
            status.state = ContainerState::ContainerExited.into();
            status.finished_at = exited.finished_at;
            status.exit_code = exited.code;
            status.reason = exited.reason;
            status.message = exited.message;
        }
        status
    }

    /// The container's start time (0 if not started), and its exit, if any.
    pub(super) fn history(&self) -> (i64, Option<Exited>) {
        match &*self.phase() {
            Phase::Created(_) | Phase::Starting => (0, None),
            Phase::Running { since, .. } => (*since, None),
            Phase::Exited(exited) => (exited.started_at, Some(exited.clone())),
        }
    }

    /// Returns when the container's exit is recorded.
    pub(super) async fn wait_exited(&self) {
        self.wait_until(|phase| matches!(phase, Phase::Exited(_))).await;
    }

    /// Waits until no start of the container is in progress.
    pub(super) async fn wait_started(&self) {
        self.wait_until(|phase| !matches!(phase, Phase::Starting)).await;
    }

    async fn wait_until(&self, is_so: impl Fn(&Phase) -> bool) {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            // Register before the check, so that no change is missed.
            changed.as_mut().enable();
            if is_so(&self.phase()) {
                return;
            }
            changed.await;
        }
    }

    /// The time of the last [`Self::measure_written`], and the bytes that it found.
    pub(super) fn written(&self) -> Option<(i64, u64)> {
        *self.written.lock()
    }

    /// Measures the container's disk usage, excluding mounts and its log. Slow if it has many files; returns early when
    /// `stop` is cancelled.
    pub(super) async fn measure_written(&self, stop: CancellationToken) {
        let bytes = self.backend.disk_usage(&self.id, self.sandbox.is_tenant(), stop.clone()).await;
        let deleted = self.deleted_files(stop).await.into_iter();
        let own = deleted.filter(|file| file.source.iter().any(|name| name == self.id.as_str()));
        let own: HashMap<_, _> = own.map(|file| (file.id, file.bytes)).collect();
        *self.written.lock() = Some((now(), bytes + own.values().sum::<u64>()));
    }

    /// See [`RunningContainer::deleted_files`]. A file may be listed more than once.
    pub(super) async fn deleted_files(&self, stop: CancellationToken) -> Vec<DeletedFile> {
        let Some(running) = self.running() else { return Vec::new() };
        running.deleted_files(stop).await
    }

    pub(super) fn resources(&self) -> Option<LinuxContainerResources> {
        self.resources.lock().clone()
    }

    /// Changes the limits that `update` has; the others stay as they are.
    ///
    /// # Errors
    /// A user-facing message. The limits stay unchanged.
    pub(super) async fn update_resources(&self, update: &LinuxContainerResources) -> Result<(), String> {
        let _turn = self.updating.lock().await;
        let updated = merged(self.resources().unwrap_or_default(), update);
        if let Some(running) = self.running() {
            running.set_resources(&updated).await?;
        }
        *self.resources.lock() = Some(updated);
        self.save_record();
        Ok(())
    }

    /// See [`RunningContainer::restore_resources`].
    pub(super) async fn restore_resources(&self) -> Result<bool, String> {
        let _turn = self.updating.lock().await;
        match self.running().zip(self.resources()) {
            Some((running, resources)) => running.restore_resources(&resources).await,
            None => Ok(false),
        }
    }

    fn exited(&self, exited: Exited) {
        *self.phase() = Phase::Exited(exited);
        self.save_record();
        self.changed.notify_waiters();
    }

    fn phase(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock()
    }
}

/// `resources` with `update` applied. Zero or empty fields leave the value unchanged.
fn merged(
    mut resources: LinuxContainerResources,
    update: &LinuxContainerResources,
) -> LinuxContainerResources {
    for (old, new) in [
        (&mut resources.cpu_period, update.cpu_period),
        (&mut resources.cpu_quota, update.cpu_quota),
        (&mut resources.cpu_shares, update.cpu_shares),
        (&mut resources.memory_limit_in_bytes, update.memory_limit_in_bytes),
        (&mut resources.memory_swap_limit_in_bytes, update.memory_swap_limit_in_bytes),
        (&mut resources.oom_score_adj, update.oom_score_adj),
    ] {
        if new != 0 {
            *old = new;
        }
    }
    for (old, new) in
        [(&mut resources.cpuset_cpus, &update.cpuset_cpus), (&mut resources.cpuset_mems, &update.cpuset_mems)]
    {
        if !new.is_empty() {
            old.clone_from(new);
        }
    }
    if !update.hugepage_limits.is_empty() {
        resources.hugepage_limits.clone_from(&update.hugepage_limits);
    }
    resources.unified.extend(update.unified.clone());
    resources
}
