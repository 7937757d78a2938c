//! Worker processes: each runs the WebAssembly containers of one trust group, so that a guest that escapes from wasmtime
//! has only what its group has.
//!
//! The runtime prepares a container as it does for itself, and sends it to the worker with descriptors of its code and
//! its directories. Logs, records, names, sockets and outgoing HTTP go through the runtime.
//!
//! **Invariant:** all that a worker sends is hostile. It can name only its own containers, and a worker that breaks the
//! protocol is killed.

mod bridge; // HTTP requests in both directions.
mod container; // The runtime's side of a container.
mod link; // The runtime's side of a worker's connection.
mod mounts; // Directories that a worker cannot leave.
mod process; // The worker's side of everything.
mod protocol;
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

pub use container::RemoteContainer;
use link::Link;
use naru_model::pod::{ISOLATED_HANDLER, PROCESS_ISOLATION};
use naru_wasi_shim::{ContainerSpec, Descriptors, Engine, Origin};
use parking_lot::Mutex;
pub use process::run_worker;
use protocol::WorkerSettings;
use supervisor::Launch;

use super::pod_network::PodNet;
use crate::{RuntimeSettings, sandbox::Sandbox};

/// The most workers of a node.
const MAX_WORKERS: u32 = 1000;
/// The user and group id of the first worker. Systemd leaves this range unused, below those of containers.
const FIRST_USER: u32 = 400_000;
/// How long a dedicated worker outlives its last container, since the next one is often on its way.
const LINGER: Duration = Duration::from_secs(30);
/// The size of each instance pool of a dedicated worker, unless the node's are smaller. A container gets a quarter.
const DEDICATED_INSTANCES: u32 = 256;

/// The pods that share a worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TrustGroup {
    /// All that demand nothing else.
    Shared,
    Namespace(String),
    /// By the id of its sandbox.
    Pod(String),
}

impl TrustGroup {
    pub fn of(sandbox: &Sandbox) -> Self {
        let (key, value) = PROCESS_ISOLATION;
        if sandbox.runtime_handler == ISOLATED_HANDLER {
            Self::Pod(sandbox.id.clone())
        } else if sandbox.config.annotations.get(key).is_some_and(|found| found == value) {
            Self::Namespace(sandbox.metadata().namespace)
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
            Self::Namespace(name) => write!(formatter, "namespace/{name}"),
            Self::Pod(id) => write!(formatter, "sandbox/{id}"),
        }
    }
}

/// The workers of a runtime.
pub struct Workers {
    /// See [`RuntimeSettings::worker`].
    command: Option<Vec<OsString>>,
    /// The command's program, if workers are confined. It is opened at once, since an upgrade deletes the file.
    program: Option<io::Result<OwnedFd>>,
    has_shared: bool,
    max_instances: Option<u32>,
    /// Distinguishes the cgroups of this runtime from those of others on the host.
    runtime_id: u32,
    groups: Mutex<HashMap<TrustGroup, Weak<Worker>>>,
    /// Runs as long as the runtime, because its pools take long to create.
    shared: Mutex<Option<Arc<Worker>>>,
    /// The workers whose processes exist, by a number that gives each its user and its cgroup.
    numbers: Arc<Mutex<BTreeMap<u32, Arc<Link>>>>,
}

/// Keeps a worker running.
struct Worker(Arc<Link>);

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.kill("it is not needed any more");
    }
}

impl Workers {
    /// Starts the shared worker in the background.
    pub fn new(settings: &RuntimeSettings) -> Self {
        let program = settings.worker.iter().flatten().next().filter(|_| mounts::obstacle().is_none());
        let workers = Self {
            program: program.map(|path| mounts::open_program(path.as_ref())),
            command: settings.worker.clone(),
            has_shared: settings.shared_worker && settings.worker.is_some(),
            max_instances: settings.max_instances,
            runtime_id: crc32fast::hash(settings.data_dir.as_os_str().as_encoded_bytes()),
            groups: Mutex::default(),
            shared: Mutex::default(),
            numbers: Arc::default(),
        };
        if workers.has_shared {
            if let Some(reason) = obstacle_for_root() {
                tracing::warn!(reason, "the shared worker runs as root, and only seccomp confines it");
            }
            // Each container tries again, and reports the error.
            let _ = workers.worker(TrustGroup::Shared);
        }
        workers
    }

    /// The size of the pools of the runtime's own engine. With a shared worker, it only checks that modules fit.
    pub fn instances_in_runtime(&self) -> Option<u32> {
        if self.has_shared { Some(self.dedicated_instances()) } else { self.max_instances }
    }

    fn dedicated_instances(&self) -> u32 {
        self.max_instances.unwrap_or(u32::MAX).min(DEDICATED_INSTANCES)
    }

    /// If not, the group's containers run in this process.
    pub fn has_worker_for(&self, group: &TrustGroup) -> bool {
        self.has_shared || *group != TrustGroup::Shared
    }

    /// Starts a container in the worker of `group`, and that worker if it does not run. `engine` has loaded its modules, and
    /// `network` is that of `spec`.
    ///
    /// # Errors
    /// A user-facing message.
    pub(super) async fn start(
        &self,
        group: TrustGroup,
        engine: Engine,
        network: Arc<PodNet>,
        spec: ContainerSpec,
    ) -> Result<Arc<RemoteContainer>, String> {
        RemoteContainer::start(self.worker(group)?, engine, network, spec).await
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
        let ended = futures::future::join_all(links.iter().map(|link| link.ended()));
        let _ = tokio::time::timeout(Duration::from_secs(2), ended).await;
    }

    fn worker(&self, group: TrustGroup) -> Result<Arc<Worker>, String> {
        let mut groups = self.groups.lock();
        if let Some(worker) = groups.get(&group).and_then(Weak::upgrade).filter(|worker| worker.0.is_alive())
        {
            return Ok(worker);
        }
        let mut command = self.command.clone().ok_or("this runtime has no worker processes")?;
        if let Some(program) = &self.program {
            let program =
                program.as_ref().map_err(|error| format!("cannot open the program of workers: {error}"))?;
            command[0] = format!("/proc/self/fd/{}", program.as_raw_fd()).into();
        }
        let is_shared = group == TrustGroup::Shared;
        if let Some(reason) = obstacle_for_root().filter(|_| !is_shared) {
            return Err(format!("this node cannot confine a worker process: {reason}"));
        }
        let mut numbers = self.numbers.lock();
        let number = (0..MAX_WORKERS).find(|number| !numbers.contains_key(number));
        let number = number
            .ok_or_else(|| format!("the node has {MAX_WORKERS} worker processes, and may have no more"))?;
        let user = mounts::obstacle().is_none().then_some(FIRST_USER + number);
        let max_instances = if is_shared { self.max_instances } else { Some(self.dedicated_instances()) };
        let cgroup = PathBuf::from(format!("/naru/workers/{:08x}-{number}", self.runtime_id));
        let launch = Launch {
            command,
            settings: WorkerSettings { group: group.to_string(), user, is_shared, max_instances },
            // The shared worker stays within the limits that the host has set for the runtime.
            cgroup: user.filter(|_| !is_shared).map(|_| cgroup),
        };
        let link = Link::start(launch).map_err(|error| format!("cannot start a worker process: {error}"))?;
        numbers.insert(number, link.clone());
        let (all, watched) = (self.numbers.clone(), link.clone());
        tokio::spawn(async move {
            watched.ended().await;
            all.lock().remove(&number);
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
fn obstacle_for_root() -> Option<&'static str> {
    mounts::obstacle().filter(|_| rustix::process::geteuid().is_root())
}
