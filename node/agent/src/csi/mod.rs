//! The storage drivers of this node: discovered as the kubelet does it, announced to the cluster, and shared with other
//! modules.
//!
//! A driver registers itself with a socket in the directory `plugins_registry`. A driver that does not respond is
//! retried with back-off; one whose socket vanishes is deregistered.
//!
//! Not here: the volumes of pods (`volumes`), and what a driver's controller service should do: the control plane
//! decides that, and this module only forwards its calls.

mod announcement; // The CSINode object, and the labels of the Node.
mod kubelet_folder; // Paths that drivers know.

pub use announcement::Announcer;
pub use kubelet_folder::{KubeletFolder, VolumeFolder, remove_empty};

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use naru_csi::{
    CallError, Driver,
    registration::{self, SocketId},
};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_mins(2);

/// The drivers that are registered on this node.
pub struct Drivers {
    pub node: String,
    pub folder: KubeletFolder,
    /// By name. Held for single statements.
    registered: Mutex<BTreeMap<String, Arc<Driver>>>,
}

impl Drivers {
    pub fn new(node: &str, folder: KubeletFolder) -> Self {
        Self { node: node.into(), folder, registered: Mutex::default() }
    }

    pub fn get(&self, name: &str) -> Option<Arc<Driver>> {
        self.registered().get(name).cloned()
    }

    fn registered(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Driver>>> {
        self.registered.lock().expect("no one panics holding it")
    }

    /// Registers drivers until `shutdown`.
    pub async fn run(self: Arc<Self>, announcer: Announcer, shutdown: CancellationToken) {
        let mut registrar =
            Registrar { drivers: self, announcer, sockets: BTreeMap::new(), jobs: JoinSet::new() };
        let _ = shutdown.run_until_cancelled(registrar.run()).await;
    }
}

/// The state of the driver behind a socket.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Asked,
    Registered(String),
    /// Another kind of plugin.
    Ignored,
    Failed(Instant),
}

struct Socket {
    id: SocketId,
    state: State,
    /// The number of failures in a row.
    failures: u32,
}

type Answer = (PathBuf, SocketId, Result<Option<Driver>, CallError>);

struct Registrar {
    drivers: Arc<Drivers>,
    announcer: Announcer,
    sockets: BTreeMap<PathBuf, Socket>,
    /// Queries to drivers that are in flight. Each has its own deadlines, so a driver that hangs delays no other.
    jobs: JoinSet<Answer>,
}

impl Registrar {
    async fn run(&mut self) {
        let mut is_announced = false;
        loop {
            is_announced &= !self.look();
            if !is_announced {
                is_announced = self.announce().await.is_ok();
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK_EVERY) => (),
                Some(Ok((path, id, answer))) = self.jobs.join_next(), if !self.jobs.is_empty() => {
                    self.take(&path, id, answer).await;
                }
            }
        }
    }

    /// Scans the directory, and queries the drivers that are new or due for a retry. Returns true if a driver has
    /// disappeared.
    fn look(&mut self) -> bool {
        let folder = self.drivers.folder.registrations();
        let found = match registration::sockets(&folder) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(folder = %folder.display(), %error, "storage drivers cannot be looked for");
                return false;
            }
        };
        let gone: Vec<_> = self.sockets.extract_if(.., |path, _| !found.contains_key(path)).collect();
        let mut has_changed = false;
        for (_, socket) in gone {
            if let State::Registered(name) = &socket.state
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
                    matches!(socket.state, State::Failed(retry_at) if retry_at <= Instant::now())
                }
                _ => true,
            };
            if is_due {
                let failures = socket.filter(|socket| socket.id == id).map_or(0, |socket| socket.failures);
                self.sockets.insert(path.clone(), Socket { id, state: State::Asked, failures });
                self.jobs.spawn(async move {
                    let answer = registration::driver(&path).await;
                    (path, id, answer)
                });
            }
        }
        has_changed
    }

    async fn take(&mut self, path: &Path, id: SocketId, answer: Result<Option<Driver>, CallError>) {
        let is_current = self.sockets.get(path).is_some_and(|socket| socket.id == id);
        if !is_current {
            return; // Another driver has replaced this one, and is being queried.
        }
        let outcome = match answer {
            Ok(Some(driver)) => self.register(driver).await,
            Ok(None) => Ok(State::Ignored),
            Err(error) => Err(error.to_string()),
        };
        let socket = self.sockets.get_mut(path).expect("it was there above");
        match &outcome {
            Ok(state) => (socket.state, socket.failures) = (state.clone(), 0),
            Err(reason) => {
                tracing::warn!(socket = %path.display(), reason, "a storage driver cannot be registered yet");
                let pause = LOOK_EVERY * 2_u32.pow(socket.failures.min(7));
                socket.state = State::Failed(Instant::now() + pause.min(LONGEST_PAUSE));
                socket.failures += 1;
            }
        }
        if outcome != Ok(State::Ignored) {
            let (path, outcome) = (path.to_owned(), outcome.map(drop));
            // The driver is notified of the outcome, but nothing depends on its response.
            tokio::spawn(async move { registration::notify(&path, &outcome).await });
        }
    }

    async fn register(&mut self, driver: Driver) -> Result<State, String> {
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
        Ok(State::Registered(name))
    }

    async fn announce(&self) -> Result<(), String> {
        let drivers: Vec<_> = self.drivers.registered().values().cloned().collect();
        // While queries are in flight, the drivers that an earlier agent announced stay.
        let is_complete = self.sockets.values().all(|socket| socket.state != State::Asked);
        self.announcer.announce(&drivers, is_complete).await
    }
}
