//! All containers of a state directory.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use oci_spec::runtime::Capability;
use parking_lot::Mutex;

use crate::{
    Cgroups, Container, ContainerSpec, Error, ExitStatus, Namespaces, NamespacesSpec, RootFs,
    bundle::{self, Privileges},
    checkpoint,
    container::{Definition, settings, unique},
    dir,
    error::Tried,
    image_volumes::ImageVolumes,
    monitor::{ContainerSettings, Role},
    namespaces,
    oci_runtime::{OciRuntime, PATH, is_readable_within},
    project_volume,
    protocol::Reply,
    rootfs, seed,
    spec::Namespace,
    system::unmount,
    user,
};

/// The maximum size of a spec in bytes: larger than any API object.
const MAX_SPEC: usize = 4 << 20;
/// How long a monitor may take to clean up after its container was killed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the lock of a killed process to be released.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Where containers are kept, and what runs them.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The state directory. It must not be on an overlay file system.
    pub dir: PathBuf,
    /// The OCI runtime binary. `None` for the first of `runc` and `crun` on `PATH`.
    pub oci_runtime: Option<PathBuf>,
    /// The parent cgroup for containers whose spec names no cgroup.
    pub cgroup_parent: PathBuf,
    /// The command that calls [`monitor::run`](crate::monitor::run) with the directory that follows as an argument.
    pub monitor: Vec<PathBuf>,
    /// The timeout of each OCI runtime call.
    pub call_timeout: Duration,
}

impl Settings {
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            oci_runtime: None,
            cgroup_parent: "/naru".into(),
            // This program, even after its file was replaced.
            monitor: vec!["/proc/self/exe".into(), "container-monitor".into()],
            call_timeout: Duration::from_mins(1),
        }
    }
}

/// The containers and namespaces of a state directory. Clones share state; one process uses a directory at a time.
#[derive(Debug, Clone)]
pub struct Containers(Arc<ContainersInner>);

#[derive(Debug)]
pub(crate) struct ContainersInner {
    settings: Settings,
    oci_runtime: PathBuf,
    pub cgroups: Cgroups,
    /// Containers and sandboxes that are being created or removed. Locked only briefly.
    busy: Mutex<HashSet<String>>,
    _lock: File,
}

impl Containers {
    /// Finds out whether Linux containers can run here. If not, [`Error::Unavailable`] says what is missing.
    pub async fn open(settings: Settings) -> Result<Self, Error> {
        blocking(|| ContainersInner::open(settings).map(|shared| Self(Arc::new(shared)))).await
    }

    /// The cgroups of this host, for limits on several containers together.
    pub fn cgroups(&self) -> &Cgroups {
        &self.0.cgroups
    }

    /// Creates a container, which then waits for [`Container::start`]. A failure leaves nothing behind.
    pub async fn create(&self, spec: ContainerSpec) -> Result<Container, Error> {
        let shared = self.0.clone();
        blocking(move || shared.create(spec)).await
    }

    /// Makes namespaces that several containers share.
    pub async fn create_namespaces(&self, spec: NamespacesSpec) -> Result<Namespaces, Error> {
        let shared = self.0.clone();
        blocking(move || namespaces::create(&shared, &spec)).await
    }

    /// Finds what an earlier process left behind: containers in their true state, and namespaces that still exist.
    /// Removes containers that were only half made.
    pub async fn adopt(&self) -> Result<(Vec<Container>, Vec<Namespaces>), Error> {
        self.sweep().await?;
        let shared = self.0.clone();
        blocking(move || {
            let containers =
                dir::names(&shared.containers()).into_iter().filter_map(|id| shared.find(&id)).collect();
            Ok((containers, namespaces::list(&shared.namespaces())))
        })
        .await
    }

    /// Removes processes, mounts, cgroups and directories that belong to no container.
    pub async fn sweep(&self) -> Result<(), Error> {
        let shared = self.0.clone();
        blocking(move || shared.sweep()).await
    }
}

impl ContainersInner {
    fn open(settings: Settings) -> Result<Self, Error> {
        let oci_runtime = find_runtime(&settings)?;
        let cgroups = Cgroups::find()?;
        let reason = |error: Error| Error::Unavailable(error.to_reason());
        cgroups.cgroup(&settings.cgroup_parent).create().map_err(reason)?;

        let make = |dir: &Path| match dir::create(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        };
        let dir = &settings.dir;
        fs::create_dir_all(dir.parent().unwrap_or(dir))
            .and_then(|()| make(dir))
            .and_then(|()| {
                ["containers", "namespaces", "oci"].iter().try_for_each(|name| make(&dir.join(name)))
            })
            .tried(|| format!("create {}", dir.display()))?;
        // Monitors have other working directories.
        let dir = dir.canonicalize().tried(|| format!("find {}", dir.display()))?;
        let lock = lock(&dir)?;
        rootfs::try_layers(&dir).map_err(reason)?;
        Ok(Self {
            settings: Settings { dir, ..settings },
            oci_runtime,
            cgroups,
            busy: Mutex::default(),
            _lock: lock,
        })
    }

    fn containers(&self) -> PathBuf {
        self.settings.dir.join("containers")
    }

    pub fn namespaces(&self) -> PathBuf {
        self.settings.dir.join("namespaces")
    }

    pub fn oci_runtime(&self, spec: &ContainerSpec) -> OciRuntime {
        let program = match &spec.oci_runtime {
            Some(program) => find_program(program).unwrap_or_else(|| program.clone()),
            None => self.oci_runtime.clone(),
        };
        // Each OCI runtime keeps its state in its own format.
        let root = self.settings.dir.join("oci").join(program.file_name().unwrap_or_default());
        OciRuntime { program, root, timeout: self.settings.call_timeout }
    }

    pub fn cgroup_path(&self, spec: &ContainerSpec) -> PathBuf {
        spec.cgroup.clone().unwrap_or_else(|| self.settings.cgroup_parent.join(&spec.id))
    }

    fn create(self: Arc<Self>, spec: ContainerSpec) -> Result<Container, Error> {
        check(&spec)?;
        let id = spec.id.clone();
        let _busy = self.claim(&id).ok_or_else(|| Error::AlreadyExists(id.clone()))?;
        let dir = self.containers().join(&id);
        dir::create(&dir).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Error::AlreadyExists(id.clone()),
            _ => Error::Io { what: format!("create {}", dir.display()), source: error },
        })?;
        let created = self.set_up(&dir, spec);
        if created.is_err()
            && let Err(error) = self.clean(&id)
        {
            tracing::warn!(container = id, %error, "a container that could not be created was not removed whole");
        }
        Ok(Container::new(self.clone(), dir, created?))
    }

    fn set_up(&self, dir: &Path, mut spec: ContainerSpec) -> Result<Definition, Error> {
        // The next process may have another default.
        spec.oci_runtime.get_or_insert_with(|| self.oci_runtime.clone());
        if let Some(name) = spec.oci_runtime.as_deref().filter(|name| find_program(name).is_none()) {
            let reason = format!(
                "the OCI runtime {} is not installed in a directory of the node's PATH",
                name.display()
            );
            return Err(Error::Invalid(reason));
        }
        let root = match &spec.rootfs {
            RootFs::Layers(layers) => {
                let root = dir.join(dir::ROOTFS);
                rootfs::mount_layers(layers, &dir.join(dir::UPPER), &dir.join(dir::WORK), &root)?;
                // youki does not create the working directory. If this fails, the OCI runtime has the better error
                // message.
                let _ = rootfs::make_dir(&root, &spec.cwd);
                root
            }
            RootFs::Dir(path) => {
                path.canonicalize().tried(|| format!("find the root file system {}", path.display()))?
            }
        };
        // runc 1.1 follows this link outside the container, and replaces files there.
        if root.join("dev").is_symlink() {
            return Err(Error::Invalid("the image's /dev is a symbolic link; it must be a directory".into()));
        }
        let identity = user::resolve(&spec.user, &root)?;
        seed::fill_new_volumes(&spec, &identity, &root)?;
        let project = project_volume::prepare(&spec, &identity, &root, dir)?;
        // The volumes must live until the OCI runtime has mounted them.
        let _volumes = ImageVolumes::add(&mut spec, &project.image_dirs, &root, &dir.join(dir::VOLUMES))?;
        let cgroup = self.cgroup_path(&spec);
        let config = bundle::config(&spec, &identity, &root, &cgroup, &self.cgroups)?;
        let role = Role::Container(ContainerSettings {
            id: spec.id.clone(),
            oci_runtime: self.oci_runtime(&spec),
            cgroup,
            uid: identity.uid,
            terminal: spec.terminal,
            stdin: spec.stdin,
            log: spec.log.clone(),
            log_root: spec.log_root.clone(),
            shares_pids: spec.pid != Namespace::Private,
        });
        let known = Definition { spec, identity, conflicting_files: project.conflicts };
        dir::write_json(dir, dir::SPEC, &known)
            .and_then(|()| dir::write_json(dir, dir::CONFIG, &config))
            .tried(|| format!("write to {}", dir.display()))?;
        let refused = |message| Error::Refused { call: "create", id: known.spec.id.clone(), message };
        self.run_monitor(dir, &role)?.map_err(refused)?;
        Ok(known)
    }

    /// Starts a monitor and waits for its first message, which reports success or failure.
    pub(crate) fn run_monitor(&self, dir: &Path, role: &Role) -> Result<Result<(), String>, Error> {
        let what = || format!("start a monitor in {}", dir.display());
        dir::write_json(dir, dir::ROLE, role).tried(what)?;
        let lock = dir::lock(dir)
            .tried(what)?
            .ok_or_else(|| Error::Invalid(format!("{} is in use", dir.display())))?;
        let (output, theirs) = io::pipe().tried(what)?;
        let errors = File::create(dir.join("monitor.log")).tried(what)?;
        let mut words = self.settings.monitor.iter();
        let mut command =
            Command::new(words.next().ok_or_else(|| Error::Invalid("the monitor has no command".into()))?);
        command.args(words).arg(dir).stdin(lock).stdout(theirs).stderr(errors);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_else(|| PATH.into()));
        // tokio's command reaps a child that is never waited for.
        let child = tokio::process::Command::from(command).spawn().tried(what)?;
        drop(child);
        let limit = self.settings.call_timeout + Duration::from_secs(5);
        if !is_readable_within(&output, limit) {
            return Err(Error::TimedOut { what: format!("the monitor in {}", dir.display()), after: limit });
        }
        let mut line = String::new();
        BufReader::new(output.take(64 << 10)).read_line(&mut line).tried(what)?;
        match serde_json::from_str(&line) {
            Ok(Reply::Done) => Ok(Ok(())),
            Ok(Reply::Failed(message)) => Ok(Err(message)),
            _ => {
                let words = fs::read(dir.join("monitor.log")).unwrap_or_default();
                let words = String::from_utf8_lossy(&words[..words.len().min(500)]).trim().to_owned();
                Err(Error::Io {
                    what: what(),
                    source: io::Error::other(match words.as_str() {
                        "" => "it was killed".to_owned(),
                        words => format!("it failed: {words}"),
                    }),
                })
            }
        }
    }

    fn find(self: &Arc<Self>, id: &str) -> Option<Container> {
        let dir = self.containers().join(id);
        let known = dir::read_json::<Definition>(&dir, dir::SPEC).ok()??;
        Some(Container::new(self.clone(), dir, known))
    }

    /// Handles a container whose monitor died without an exit record: kills its remaining processes and records that.
    pub fn give_up(&self, id: &str) -> Result<ExitStatus, Error> {
        let what = || format!("record the exit of container {id}");
        let dir = self.containers().join(id);
        // Several callers notice the loss at once, and only the first can see whether the container still runs.
        let after = 2 * self.settings.call_timeout + CLEANUP_TIMEOUT;
        let _first = self
            .claim_within(&format!("{id}/give-up"), after)
            .ok_or_else(|| Error::TimedOut { what: format!("the exit of container {id}"), after })?;
        if !dir.join(dir::STATUS).exists() {
            return Err(Error::NotFound(id.to_owned()));
        }
        if let Some(exit) = dir::read_json(&dir, dir::EXIT).tried(what)? {
            return Ok(exit);
        }
        let log = dir.join(unique("state"));
        let is_running = settings(&dir)
            .is_some_and(|settings| matches!(settings.oci_runtime.has_stopped(id, &log), Ok(false)));
        self.kill_processes(id, &dir)?;
        let exit = if is_running { ExitStatus::orphaned() } else { ExitStatus::lost() };
        dir::write_json(&dir, dir::EXIT, &exit).tried(what)?;
        Ok(exit)
    }

    pub fn remove(&self, id: &str) -> Result<(), Error> {
        // Another caller may be removing the container: then this also returns once it is gone.
        let _busy = self
            .claim_within(id, 2 * CLEANUP_TIMEOUT)
            .ok_or_else(|| Error::Invalid(format!("container {id} is being created or removed")))?;
        self.clean(id)
    }

    fn clean(&self, id: &str) -> Result<(), Error> {
        let dir = self.containers().join(id);
        if !dir.exists() {
            return Ok(());
        }
        if self.is_created(&dir) && dir::is_owned(&dir) {
            // The monitor cleans up when the container exits.
            if let Some(settings) = settings(&dir).filter(|_| !dir.join(dir::EXIT).exists()) {
                let _ = settings.oci_runtime.call(id, &dir.join(unique("kill")), "kill", &[id, "KILL"]);
            }
        }
        if !dir::is_released_within(&dir, CLEANUP_TIMEOUT, || false) {
            dir::kill_owner(&dir);
            dir::is_released_within(&dir, CLEANUP_TIMEOUT, || false);
        }
        self.kill_processes(id, &dir)?;
        dir::remove(&dir).tried(|| format!("remove {}", dir.display()))
    }

    /// Whether the container was fully created. Waits if the monitor of an earlier process is still creating it.
    fn is_created(&self, dir: &Path) -> bool {
        let is_created = || dir.join(dir::STATUS).exists();
        dir::is_released_within(dir, self.settings.call_timeout, is_created);
        is_created()
    }

    /// Completes the cleanup that a monitor does when its container exits.
    fn kill_processes(&self, id: &str, dir: &Path) -> Result<(), Error> {
        if let Some(settings) = settings(dir) {
            delete(&settings.oci_runtime, id, &dir.join(unique("delete")));
            self.cgroups.cgroup(&settings.cgroup).remove()?;
        }
        let root = dir.join(dir::ROOTFS);
        unmount(&root).tried(|| format!("unmount {}", root.display()))
    }

    fn sweep(&self) -> Result<(), Error> {
        for id in dir::names(&self.containers()) {
            let Some(_busy) = self.claim(&id) else { continue };
            let dir = self.containers().join(&id);
            if let Some(_idle) = self.claim(&checkpoint::claim_name(&id)) {
                checkpoint::sweep(&dir);
            }
            // A container without a spec was being removed when the process exited, or the host has lost power.
            let has_spec = || dir.join(dir::SPEC).metadata().is_ok_and(|spec| spec.len() > 0);
            if !self.is_created(&dir) || !has_spec() {
                self.clean(&id)?;
            } else if !dir::is_owned(&dir) && !dir.join(dir::EXIT).exists() {
                self.give_up(&id)?;
            }
        }
        for program in dir::names(&self.settings.dir.join("oci")) {
            let root = self.settings.dir.join("oci").join(&program);
            // `runc` and `crun` have a directory for each container, others have files with names of their own.
            for id in dir::names(&root).into_iter().filter(|id| root.join(id).is_dir()) {
                let Some(_busy) = self.claim(&id).filter(|_| !self.containers().join(&id).exists()) else {
                    continue;
                };
                let is_default = self.oci_runtime.file_name().is_some_and(|name| name == program.as_str());
                let program = if is_default { self.oci_runtime.clone() } else { PathBuf::from(&program) };
                let oci_runtime =
                    OciRuntime { program, root: root.clone(), timeout: self.settings.call_timeout };
                delete(&oci_runtime, &id, &self.settings.dir.join(unique("delete")));
            }
        }
        namespaces::sweep(self)
    }

    /// Claims exclusive access to a container until the result is dropped.
    pub fn claim(&self, id: &str) -> Option<Claim<'_>> {
        let is_free = self.busy.lock().insert(id.to_owned());
        is_free.then(|| Claim { shared: self, id: id.to_owned() })
    }

    /// Like [`Self::claim`], but waits until others are done.
    fn claim_within(&self, id: &str, timeout: Duration) -> Option<Claim<'_>> {
        let deadline = Instant::now() + timeout;
        loop {
            let claim = self.claim(id);
            if claim.is_some() || Instant::now() > deadline {
                return claim;
            }
            thread::sleep(Duration::from_millis(10)); // A claim can only be polled.
        }
    }
}

pub(crate) struct Claim<'a> {
    shared: &'a ContainersInner,
    id: String,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.shared.busy.lock().remove(&self.id);
    }
}

/// Checks, without side effects, whether Linux containers can run on this host. Returns the OCI runtime's path.
///
/// # Errors
/// [`Error::Unavailable`] with what is missing.
pub fn find_runtime(settings: &Settings) -> Result<PathBuf, Error> {
    let unavailable = |reason: &str| Err(Error::Unavailable(reason.to_owned()));
    if !rustix::process::geteuid().is_root() {
        return unavailable("they need root");
    }
    if !Privileges::of_this_process().has(Capability::SysAdmin) {
        return unavailable("Naru lacks the capability SYS_ADMIN");
    }
    Cgroups::find()?;
    let found = match &settings.oci_runtime {
        Some(program) if program.components().count() > 1 => program.exists().then(|| program.clone()),
        Some(program) => find_program(program),
        None => ["runc", "crun"].iter().find_map(|name| find_program(name.as_ref())),
    };
    match (found, &settings.oci_runtime) {
        (Some(program), _) => Ok(program),
        (None, Some(program)) => {
            unavailable(&format!("the OCI runtime {} does not exist", program.display()))
        }
        (None, None) => unavailable("no OCI runtime is installed; install runc or crun"),
    }
}

/// Locks the directory of all containers. When its last user was killed, a process that it had just forked may hold the
/// lock for some more milliseconds.
fn lock(dir: &Path) -> Result<File, Error> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        if let Some(lock) = dir::lock(dir).tried(|| format!("lock {}", dir.display()))? {
            return Ok(lock);
        }
        if Instant::now() > deadline {
            return Err(Error::Unavailable(format!("another process uses {}", dir.display())));
        }
        thread::sleep(Duration::from_millis(10)); // The lock can only be polled.
    }
}

/// Runs work that may block on a disk or a process. It continues if the caller stops waiting.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(Error::Io { what: "finish work on a container".into(), source: error.into() }),
    }
}

fn check(spec: &ContainerSpec) -> Result<(), Error> {
    if !dir::is_name(&spec.id) {
        return Err(Error::Invalid(format!("{:?} cannot be the name of a container", spec.id)));
    }
    if spec.args.is_empty() {
        return Err(Error::Invalid("neither the image nor the container has a command".into()));
    }
    if serde_json::to_vec(spec).map_or(usize::MAX, |bytes| bytes.len()) > MAX_SPEC {
        return Err(Error::Invalid(format!("the container's spec is larger than {MAX_SPEC} bytes")));
    }
    Ok(())
}

/// Does nothing if the OCI runtime has no state for the container.
fn delete(oci_runtime: &OciRuntime, id: &str, log: &Path) {
    if dir::names(&oci_runtime.root).iter().any(|name| name.starts_with(id))
        && let Err(error) = oci_runtime.call(id, log, "delete", &["--force", id])
    {
        tracing::warn!(container = id, %error, "the OCI runtime does not remove a container");
    }
}

pub(crate) fn find_program(name: &Path) -> Option<PathBuf> {
    if name.components().count() > 1 {
        return Some(name.to_owned());
    }
    let dirs = std::env::var_os("PATH").unwrap_or_else(|| PATH.into());
    std::env::split_paths(&dirs).map(|dir| dir.join(name)).find(|path| path.is_file())
}
