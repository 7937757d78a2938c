//! The storage drivers of this node: discovered as the kubelet does it, announced to the cluster, and shared with other
//! modules.
//!
//! A driver registers itself with a socket in the directory `plugins_registry`. A driver that does not respond is
//! retried with back-off; one whose socket vanishes is deregistered.
//!
//! Not here: the volumes of pods (`volumes`), and what a driver's controller service should do: the control plane
//! decides that, and this module only forwards its calls.

mod announcement; // The CSINode object, and the labels of the Node.
mod kubelet_dir; // Paths that drivers know.

pub use announcement::Announcer;
pub use kubelet_dir::{KubeletDir, VolumeDir, remove_empty};

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use naru_csi::{
    CallError, Driver,
    registration::{self, SocketId},
};
use naru_tasks::BackoffSchedule;
use parking_lot::{Mutex, MutexGuard};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: BackoffSchedule = BackoffSchedule::new(POLL_INTERVAL, Duration::from_mins(2));

/// The drivers that are registered on this node.
pub struct Drivers {
    pub node: String,
    pub dir: KubeletDir,
    /// The drivers by name. The lock is held only briefly.
    registered: Mutex<BTreeMap<String, Arc<Driver>>>,
}

impl Drivers {
    pub fn new(node: &str, dir: KubeletDir) -> Self {
        Self { node: node.into(), dir, registered: Mutex::default() }
    }

    pub fn get(&self, name: &str) -> Option<Arc<Driver>> {
        self.registered().get(name).cloned()
    }

    fn registered(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Driver>>> {
        self.registered.lock()
    }

    /// Registers drivers until `shutdown`.
    pub async fn run(self: Arc<Self>, announcer: Announcer, shutdown: CancellationToken) {
        let mut registrar = Registrar {
            drivers: self,
            announcer,
            sockets: BTreeMap::new(),
            jobs: JoinSet::new(),
            notifications: JoinSet::new(),
        };
        let _ = shutdown.run_until_cancelled(registrar.run()).await;
    }
}

/// The state of the driver behind a socket.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RegistrationState {
    Queried,
    Registered(String),
    /// The socket belongs to a plugin that is not a CSI driver.
    Ignored,
    Failed(Instant),
}

struct Socket {
    id: SocketId,
    state: RegistrationState,
    /// The number of failures in a row.
    failures: u32,
}

type RegistrationResult = (PathBuf, SocketId, Result<Option<Driver>, CallError>);

struct Registrar {
    drivers: Arc<Drivers>,
    announcer: Announcer,
    sockets: BTreeMap<PathBuf, Socket>,
    /// Queries to drivers that are in flight. Each has its own deadlines, so a driver that hangs delays no other.
    jobs: JoinSet<RegistrationResult>,
    /// Calls that notify drivers of the outcome of their registration. Nothing depends on their responses.
    notifications: JoinSet<()>,
}

impl Registrar {
    async fn run(&mut self) {
        let mut is_announced = false;
        loop {
            is_announced &= !self.scan();
            if !is_announced {
                is_announced = self.announce().await.is_ok();
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => (),
                Some(Ok((path, id, result))) = self.jobs.join_next(), if !self.jobs.is_empty() => {
                    self.take(&path, id, result).await;
                }
            }
        }
    }

    /// Scans the directory, and queries the drivers that are new or due for a retry. Returns true if a driver has
    /// disappeared.
    fn scan(&mut self) -> bool {
        let dir = self.drivers.dir.registrations();
        let found = match registration::sockets(&dir) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "storage drivers cannot be looked for");
                return false;
            }
        };
        let gone: Vec<_> = self.sockets.extract_if(.., |path, _| !found.contains_key(path)).collect();
        let mut has_changed = false;
        for (_, socket) in gone {
            if let RegistrationState::Registered(name) = &socket.state
                && !self.sockets.values().any(|other| other.state == socket.state)
            {
                tracing::info!(driver = name, "a storage driver has gone");
                has_changed |= self.drivers.registered().remove(name).is_some();
            }
        }
        for (path, id) in found {
            let socket = self.sockets.get(&path);
            let is_due = match socket {
                Some(socket) if socket.id == id => {
                    matches!(socket.state, RegistrationState::Failed(retry_at) if retry_at <= Instant::now())
                }
                _ => true,
            };
            if is_due {
                let failures = socket.filter(|socket| socket.id == id).map_or(0, |socket| socket.failures);
                self.sockets.insert(path.clone(), Socket { id, state: RegistrationState::Queried, failures });
                self.jobs.spawn(async move {
                    let result = registration::driver(&path).await;
                    (path, id, result)
                });
            }
        }
        has_changed
    }

    async fn take(&mut self, path: &Path, id: SocketId, result: Result<Option<Driver>, CallError>) {
        let is_current = self.sockets.get(path).is_some_and(|socket| socket.id == id);
        if !is_current {
            return; // Another driver has replaced this one, and is being queried.
        }
        let outcome = match result {
            Ok(Some(driver)) => self.register(driver).await,
            Ok(None) => Ok(RegistrationState::Ignored),
            Err(error) => Err(error.to_string()),
        };
        let socket = self.sockets.get_mut(path).expect("it was there above");
        match &outcome {
            Ok(state) => (socket.state, socket.failures) = (state.clone(), 0),
            Err(reason) => {
                tracing::warn!(socket = %path.display(), reason, "a storage driver cannot be registered yet");
                socket.failures += 1;
                socket.state =
                    RegistrationState::Failed(Instant::now() + BACKOFF.after_failures(socket.failures));
            }
        }
        if outcome != Ok(RegistrationState::Ignored) {
            let (path, outcome) = (path.to_owned(), outcome.map(drop));
            while self.notifications.try_join_next().is_some() {}
            self.notifications.spawn(async move {
                let _ = registration::notify(&path, &outcome).await;
            });
        }
    }

    async fn register(&mut self, driver: Driver) -> Result<RegistrationState, String> {
        let name = driver.name.clone();
        let before = self.drivers.registered().insert(name.clone(), Arc::new(driver));
        if let Err(error) = self.announce().await {
            match before {
                Some(before) => drop(self.drivers.registered().insert(name, before)),
                None => drop(self.drivers.registered().remove(&name)),
            }
            return Err(error);
        }
        tracing::info!(driver = name, "a storage driver is registered");
        Ok(RegistrationState::Registered(name))
    }

    async fn announce(&self) -> Result<(), String> {
        let drivers: Vec<_> = self.drivers.registered().values().cloned().collect();
        // While queries are in flight, the drivers that an earlier agent announced stay.
        let is_complete = self.sockets.values().all(|socket| socket.state != RegistrationState::Queried);
        self.announcer.announce(&drivers, is_complete).await
    }
}
