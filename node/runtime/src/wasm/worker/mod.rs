//! Worker processes: each runs the WebAssembly containers of one trust group, so that a guest that escapes from wasmtime
//! has only what its group has.
//!
//! The runtime prepares a container, and sends it to the worker with descriptors of its code and
//! its directories. Logs, records, names, sockets and outgoing HTTP go through the runtime. The
//! other side is the crate `naru-worker`.
//!
//! **Invariant:** all that a worker sends is hostile. It can name only its own containers, and a worker that breaks the
//! protocol is killed. So is one that hangs.
//!
//! No guest runs in the runtime itself, even without seccomp. That would need a second implementation of every operation on a container.

mod abandoned; // Requests that a worker may never record.
mod container; // The runtime's side of a container.
mod hosted; // What a connection needs of its containers.
mod link; // The runtime's side of a worker's connection.
mod mounts; // Directories that a worker cannot leave.
mod newcomers; // The memory of workers whose services have just started.
mod seccomp; // Whether the host can confine workers.
mod supervisor; // Starts a worker, gives it sockets, and reaps it.

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsString,
    fmt, io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

pub use container::{PreparedComponent, PreparedContainer, RemoteContainer};
use link::{Link, Worker};
use naru_host_memory::HostMemory;
use naru_linux_containers::Cgroups;
use naru_model::pod::{ISOLATED_HANDLER, NAMESPACE_UID, PROCESS_ISOLATION};
use naru_wasi_shim::{Descriptors, Engine, EngineSettings, Origin};
use naru_worker_protocol::WorkerSettings;
use newcomers::Newcomers;
pub use newcomers::Place;
use parking_lot::Mutex;
pub use seccomp::seccomp_error;
use supervisor::Launch;
use tokio::sync::Notify;

use super::listeners::Listeners;
use crate::{sandbox::Sandbox, settings::RuntimeSettings};

/// The most workers of a node.
const MAX_WORKERS: u32 = 1000;
/// The user and group id of the first worker. Systemd leaves this range unused, below those of containers.
const FIRST_USER: u32 = 400_000;
/// The size of each instance pool of a dedicated worker, unless the node's are smaller. A container gets a quarter.
const DEDICATED_INSTANCES: u32 = 256;

/// The pods that share a worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TrustGroup {
    /// All that demand nothing else.
    Shared,
    /// The uid tells a namespace from an earlier one of its name, whose worker may still run.
    Namespace { name: String, uid: Option<String> },
    /// By the id of its sandbox.
    Pod(String),
}

impl TrustGroup {
    pub fn of(sandbox: &Sandbox) -> Self {
        let (key, value) = PROCESS_ISOLATION;
        if sandbox.runtime_handler == ISOLATED_HANDLER {
            Self::Pod(sandbox.id.clone())
        } else if sandbox.config.annotations.get(key).is_some_and(|found| found == value) {
            let uid = sandbox.config.annotations.get(NAMESPACE_UID).cloned();
            Self::Namespace { name: sandbox.metadata().namespace, uid }
        } else {
            Self::Shared
        }
    }

    /// The code that this group trusts.
    pub fn origin(&self) -> Origin {
        if *self == Self::Shared { Origin::AnyCompiler } else { Origin::OwnCompiler }
    }
}

impl fmt::Display for TrustGroup {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared => write!(formatter, "shared"),
            Self::Namespace { name, .. } => write!(formatter, "namespace/{name}"),
            Self::Pod(id) => write!(formatter, "sandbox/{id}"),
        }
    }
}

/// The workers of a runtime.
pub struct Workers {
    /// See [`RuntimeSettings::worker`].
    command: Vec<OsString>,
    /// The command's program, if workers are confined. It is opened at once, since an upgrade deletes the file.
    program: Option<io::Result<OwnedFd>>,
    /// See [`seccomp_error`].
    seccomp_error: Option<String>,
    allows_unconfined: bool,
    max_instances: Option<u32>,
    /// Distinguishes the cgroups of this runtime from those of others on the host.
    runtime_id: u32,
    groups: Mutex<HashMap<TrustGroup, Weak<Worker>>>,
    /// Runs as long as the runtime, because its pools take long to create.
    shared: Mutex<Option<Arc<Worker>>>,
    /// The workers whose processes exist, by a number that gives each its user and its cgroup.
    numbers: Arc<Mutex<BTreeMap<u32, Arc<Link>>>>,
    /// Notified for each worker that is lost.
    losses: Arc<Notify>,
    pub newcomers: Newcomers,
}

impl Workers {
    /// Starts the shared worker in the background.
    pub fn new(settings: &RuntimeSettings) -> Self {
        let program = settings.worker.first().filter(|_| mounts::unavailable_reason().is_none());
        let workers = Self {
            program: program.map(|path| mounts::open_program(path.as_ref())),
            command: settings.worker.clone(),
            seccomp_error: seccomp_error(),
            allows_unconfined: settings.allow_unconfined_worker,
            max_instances: settings.max_instances,
            runtime_id: crc32fast::hash(settings.data_dir.as_os_str().as_encoded_bytes()),
            groups: Mutex::default(),
            shared: Mutex::default(),
            numbers: Arc::default(),
            losses: Arc::default(),
            newcomers: Newcomers::for_memory(HostMemory::now().map_or(u64::MAX, |memory| memory.capacity)),
        };
        if let Err(reason) = workers.check(&TrustGroup::Shared) {
            tracing::warn!(reason, "WebAssembly containers cannot run");
        } else if let Some(reason) = &workers.seccomp_error {
            tracing::warn!(
                reason,
                "the shared worker is unconfined: an escaped guest has the runtime's privileges"
            );
        } else if let Some(reason) = root_confinement_error() {
            tracing::warn!(reason, "the shared worker runs as root, and only seccomp confines it");
        }
        // Each container tries again, and reports the error.
        let _ = workers.worker(TrustGroup::Shared);
        workers
    }

    /// The settings of the runtime's own engine. Its pools are only there to check that modules fit.
    pub fn engine_settings(&self, settings: &RuntimeSettings) -> EngineSettings {
        let unconfined = self.is_unconfined().then(|| "--unconfined".into());
        EngineSettings {
            cache_dir: settings.data_dir.join("modules"),
            max_instances: Some(self.dedicated_instances()),
            harden: settings.harden_guests,
            compiler: Some(settings.compiler.iter().cloned().chain(unconfined).collect()),
        }
    }

    fn is_unconfined(&self) -> bool {
        self.seccomp_error.is_some() && self.allows_unconfined
    }

    fn dedicated_instances(&self) -> u32 {
        self.max_instances.unwrap_or(u32::MAX).min(DEDICATED_INSTANCES)
    }

    /// Checks that this host can confine a worker as far as `group` needs.
    ///
    /// # Errors
    /// A user-facing message.
    pub fn check(&self, group: &TrustGroup) -> Result<(), String> {
        let seccomp_error = self.seccomp_error.as_deref();
        if *group != TrustGroup::Shared {
            return seccomp_error.or(root_confinement_error()).map_or(Ok(()), |reason| {
                Err(format!(
                    "the pod demands isolation, but this node cannot confine a worker process: {reason}"
                ))
            });
        }
        seccomp_error.filter(|_| !self.allows_unconfined).map_or(Ok(()), |reason| {
            Err(format!(
                "this node cannot confine a worker process: {reason}; if you trust all of its WebAssembly, start it with \
                 --allow-unconfined-worker or NARU_ALLOW_UNCONFINED_WORKER=true"
            ))
        })
    }

    /// Starts a container in the worker of `group`, and that worker if it does not run. `engine` has loaded its modules.
    ///
    /// # Errors
    /// A user-facing message.
    pub(super) async fn start(
        &self,
        group: TrustGroup,
        engine: Engine,
        spec: PreparedContainer,
        listeners: &Listeners,
    ) -> Result<Arc<RemoteContainer>, String> {
        let worker = self.worker(group.clone())?;
        let link = worker.0.clone();
        match RemoteContainer::start(worker, engine.clone(), spec.clone(), listeners.duplicate()?).await {
            // The worker was lost meanwhile. Unlike a command, a service has done nothing that must not be repeated.
            Err(_) if !link.is_alive() && !spec.http_ports.is_empty() => {
                RemoteContainer::start(self.worker(group)?, engine, spec, listeners.duplicate()?).await
            }
            started => started,
        }
    }

    /// Does not return while the worker of `group` is frozen. Starts none.
    pub async fn wait_for_sign_of_life(&self, group: &TrustGroup) {
        let link = self.groups.lock().get(group).and_then(Weak::upgrade).map(|worker| worker.0.clone());
        if let Some(link) = link {
            link.wait_for_sign_of_life().await;
        }
    }

    /// Returns when a worker has crashed or hung since the last call. For one caller only.
    pub async fn wait_for_loss(&self) {
        self.losses.notified().await;
    }

    /// The descriptors of the shared worker, if it runs.
    pub async fn descriptors(&self) -> Option<Descriptors> {
        let link = self.shared.lock().as_ref()?.0.clone();
        link.update_stats().await;
        *link.descriptors.lock()
    }

    /// Kills all workers, and gives them a moment to be reaped, with their cgroups.
    pub async fn shut_down(&self) {
        let links: Vec<_> = self.numbers.lock().values().cloned().collect();
        for link in &links {
            link.kill("the runtime stops");
        }
        let exited = futures::future::join_all(links.iter().map(|link| link.exited()));
        let _ = tokio::time::timeout(Duration::from_secs(2), exited).await;
    }

    /// Removes the cgroups that the workers of a killed runtime have left. Blocks.
    pub fn remove_cgroups(&self) {
        let Some(cgroups) = Cgroups::find().ok().filter(|_| mounts::unavailable_reason().is_none()) else {
            return;
        };
        for number in 0..MAX_WORKERS {
            if let Err(error) = cgroups.cgroup(&self.cgroup_path(number)).remove() {
                return tracing::warn!(%error, "the cgroups of workers may stay");
            }
        }
    }

    fn cgroup_path(&self, number: u32) -> PathBuf {
        PathBuf::from(format!("/naru/workers/{:08x}-{number}", self.runtime_id))
    }

    fn worker(&self, group: TrustGroup) -> Result<Arc<Worker>, String> {
        let mut groups = self.groups.lock();
        if let Some(worker) = groups.get(&group).and_then(Weak::upgrade).filter(|worker| worker.0.is_alive())
        {
            return Ok(worker);
        }
        self.check(&group)?;
        let mut command = self.command.clone();
        if let Some(program) = &self.program {
            let program =
                program.as_ref().map_err(|error| format!("cannot open the program of workers: {error}"))?;
            command[0] = format!("/proc/self/fd/{}", program.as_raw_fd()).into();
        }
        let (is_shared, is_unconfined) = (group == TrustGroup::Shared, self.is_unconfined());
        let mut numbers = self.numbers.lock();
        let number = (0..MAX_WORKERS).find(|number| !numbers.contains_key(number));
        let number = number
            .ok_or_else(|| format!("the node has {MAX_WORKERS} worker processes, and may have no more"))?;
        // An unconfined worker creates its own sockets, in the node's network and in those of pods.
        let user = (mounts::unavailable_reason().is_none() && !is_unconfined).then_some(FIRST_USER + number);
        let max_instances = if is_shared { self.max_instances } else { Some(self.dedicated_instances()) };
        let cgroup = self.cgroup_path(number);
        let launch = Launch {
            command,
            settings: WorkerSettings {
                group: group.to_string(),
                user,
                is_shared,
                is_unconfined,
                max_instances,
            },
            // The shared worker stays within the limits that the host has set for the runtime.
            cgroup: user.filter(|_| !is_shared).map(|_| cgroup),
        };
        let link = Link::start(launch).map_err(|error| format!("cannot start a worker process: {error}"))?;
        numbers.insert(number, link.clone());
        let (all, losses, watched) = (self.numbers.clone(), self.losses.clone(), link.clone());
        tokio::spawn(async move {
            watched.exited().await;
            all.lock().remove(&number);
            if watched.is_lost() {
                losses.notify_one();
            }
        });
        let worker = Arc::new(Worker(link));
        groups.retain(|_, worker| worker.strong_count() > 0);
        groups.insert(group, Arc::downgrade(&worker));
        if is_shared {
            *self.shared.lock() = Some(worker.clone());
        }
        Ok(worker)
    }
}

/// Why a runtime that is root cannot take that from its workers. `None` if it can, or is not root.
fn root_confinement_error() -> Option<&'static str> {
    mounts::unavailable_reason().filter(|_| rustix::process::geteuid().is_root())
}
