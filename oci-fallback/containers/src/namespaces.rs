//! Namespaces that several containers share. They are pinned by files, so no process has to keep them alive.
//!
//! Only a PID namespace needs an init process: a sleeping one to which the kernel reparents all orphans.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::{fs::MetadataExt, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{ChildStdout, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::{
    Error,
    containers::{ContainersInner, blocking},
    dir,
    error::Tried,
    monitor::Role,
    spec::Namespace,
    system::{mount, unmount, unshare},
};

/// The size of `/dev/shm` that programs expect.
const USUAL_SHM: u64 = 64 << 20;

/// The timeout of the helper process, which normally takes milliseconds.
const HELPER_TIMEOUT: Duration = Duration::from_secs(10);

/// Which namespaces to make.
#[derive(Debug, Clone, Default)]
pub struct NamespacesSpec {
    /// Letters, digits, `-`, `_` and `.`.
    pub name: String,
    /// A network namespace. It has only a loopback device, which is down.
    pub network: bool,
    /// An IPC namespace, with its own `/dev/shm`.
    pub ipc: bool,
    /// `None` for no UTS namespace.
    pub hostname: Option<String>,
    pub pid: bool,
    /// `net.…` needs `network`; `kernel.shm…`, `kernel.msg…`, `kernel.sem` and `fs.mqueue.…` need `ipc`.
    pub sysctls: BTreeMap<String, String>,
    /// Bytes; `None` for 64 MiB.
    pub shm_size: Option<u64>,
}

/// Namespaces that last until they are removed, even without the process that created them. Put them into
/// [`ContainerSpec`](crate::ContainerSpec); those that were not requested are private.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespaces {
    pub name: String,
    pub network: Namespace,
    pub ipc: Namespace,
    pub uts: Namespace,
    pub pid: Namespace,
    /// To be mounted on `/dev/shm`.
    pub shm: Option<PathBuf>,
    dir: PathBuf,
}

/// The job of the helper process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    network: bool,
    ipc: bool,
    hostname: Option<String>,
    pid: bool,
    sysctls: BTreeMap<String, String>,
}

impl Namespaces {
    /// Whether containers can join. A PID namespace accepts no processes after its init process has exited
    /// (`pid_namespaces(7)`).
    pub fn are_usable(&self) -> bool {
        // An exiting init process leaves its mount namespace first, before the kernel kills the other processes.
        let is_running = |pid: Pid| Path::new(&format!("/proc/{pid}/ns/mnt")).exists();
        self.pid == Namespace::Private || init(&self.dir).is_some_and(is_running)
    }

    /// Kills all processes of a PID namespace. Other processes keep their namespaces until they exit.
    pub async fn remove(self) -> Result<(), Error> {
        blocking(move || clean(&self.dir)).await
    }
}

pub(crate) fn create(shared: &ContainersInner, spec: &NamespacesSpec) -> Result<Namespaces, Error> {
    if !dir::is_name(&spec.name) {
        return Err(Error::Invalid(format!("{:?} cannot be the name of a sandbox", spec.name)));
    }
    let order = Order {
        network: spec.network,
        ipc: spec.ipc,
        hostname: spec.hostname.clone(),
        pid: spec.pid,
        sysctls: spec.sysctls.clone(),
    };
    order.sysctls.keys().try_for_each(|name| sysctl_file(name, &order).map(drop))?;
    let dir = shared.namespaces().join(&spec.name);
    let in_use = || Error::Invalid(format!("the sandbox {} is being created", spec.name));
    let _claim = shared.claim(&claim(&spec.name)).ok_or_else(in_use)?;
    dir::create(&dir).tried(|| format!("create {}", dir.display()))?;
    let made = shared.run_monitor(&dir, &Role::Namespaces(order)).and_then(|result| {
        result.map_err(|message| Error::Refused {
            call: "make the namespaces of",
            id: spec.name.clone(),
            message,
        })?;
        if spec.ipc { mount_shm(&dir.join("shm"), spec.shm_size) } else { Ok(()) }
    });
    if let Err(error) = made {
        let _ = clean(&dir);
        return Err(error);
    }
    // This marker file shows that the other files are complete.
    File::create(dir.join("complete")).tried(|| format!("write to {}", dir.display()))?;
    Ok(describe(dir))
}

fn mount_shm(dir: &Path, size: Option<u64>) -> Result<(), Error> {
    let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    let options = format!("mode=1777,size={}", size.unwrap_or(USUAL_SHM));
    fs::create_dir(dir)
        .and_then(|()| mount("shm".as_ref(), dir, "tmpfs", flags, &options))
        .tried(|| format!("mount {}", dir.display()))
}

/// Runs in the helper process, in the directory of the namespaces.
pub(crate) fn make(order: &Order) -> Result<(), Error> {
    let wanted = [
        (order.network, libc::CLONE_NEWNET),
        (order.ipc, libc::CLONE_NEWIPC),
        (order.hostname.is_some(), libc::CLONE_NEWUTS),
    ];
    let flags = wanted.into_iter().filter(|(is_wanted, _)| *is_wanted).map(|(_, flag)| flag).sum();
    unshare(flags).tried(|| "make namespaces".into())?;
    if let Some(hostname) = &order.hostname {
        rustix::system::sethostname(hostname.as_bytes()).tried(|| format!("set the host name {hostname}"))?;
    }
    for (name, value) in &order.sysctls {
        fs::write(sysctl_file(name, order)?, value).tried(|| format!("set {name} to {value}"))?;
    }
    for (is_wanted, name) in [(order.network, "net"), (order.ipc, "ipc"), (order.hostname.is_some(), "uts")] {
        if is_wanted {
            keep(&format!("/proc/thread-self/ns/{name}"), name)?;
        }
    }
    if order.pid {
        let what = || "start the first process of a PID namespace".into();
        let mut output = start_init().tried(what)?;
        keep("/proc/thread-self/ns/pid_for_children", "pid")?;
        // No container may join before the init process has left the host's file systems.
        let mut failure = String::new();
        output.read_to_string(&mut failure).tried(what)?;
        if !failure.is_empty() {
            return Err(io::Error::other(failure)).tried(what);
        }
    }
    Ok(())
}

/// Pins a namespace by mounting it on a file.
fn keep(namespace: &str, file: &str) -> Result<(), Error> {
    File::create(file)
        .and_then(|_| mount(namespace.as_ref(), file.as_ref(), "", libc::MS_BIND, ""))
        .tried(|| format!("keep the namespace {file}"))
}

/// Starts this program again, as the init process of a new PID namespace. It closes its stdout when it is ready, and
/// writes to it only on failure.
fn start_init() -> io::Result<ChildStdout> {
    fs::create_dir("init")?;
    dir::write_json(Path::new("init"), dir::ROLE, &Role::Init)?;
    // Only children are in the new namespace, and only the first of them is its init.
    unshare(libc::CLONE_NEWPID)?;
    let words: Vec<_> = std::env::args_os().skip(1).collect();
    let words = &words[..words.len().saturating_sub(1)];
    let mut command = Command::new("/proc/self/exe");
    // Containers can read the process's arguments and environment, so these must reveal nothing about the host.
    command.arg0("pause").args(words).arg(".").current_dir("init").env_clear();
    // A thread of the allocator would keep the root that the process leaves.
    command.env("_RJEM_MALLOC_CONF", "background_thread:false");
    let mut init = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    fs::write("init.pid", init.id().to_string())?;
    Ok(init.stdout.take().expect("it is a pipe"))
}

/// The file of a sysctl. Rejects sysctls that affect the whole host.
fn sysctl_file(name: &str, order: &Order) -> Result<PathBuf, Error> {
    let path = if name.contains('/') { name.to_owned() } else { name.replace('.', "/") };
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
    let is_own = (order.network && has_prefix(&["net/"]))
        || (order.ipc && (has_prefix(&["kernel/shm", "kernel/msg", "fs/mqueue/"]) || path == "kernel/sem"));
    if !is_own || path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(Error::Invalid(format!("the sysctl {name} belongs to no namespace of its own")));
    }
    Ok(Path::new("/proc/sys").join(path))
}

pub(crate) fn list(dir: &Path) -> Vec<Namespaces> {
    dir::names(dir).into_iter().map(|name| describe(dir.join(name))).collect()
}

fn describe(dir: PathBuf) -> Namespaces {
    let namespace = |name: &str| {
        let file = dir.join(name);
        if file.exists() { Namespace::Path(file) } else { Namespace::Private }
    };
    Namespaces {
        name: dir.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        network: namespace("net"),
        ipc: namespace("ipc"),
        uts: namespace("uts"),
        pid: namespace("pid"),
        shm: Some(dir.join("shm")).filter(|shm| shm.exists()),
        dir,
    }
}

/// Removes namespaces that are incomplete, for example because the host was rebooted.
pub(crate) fn sweep(shared: &ContainersInner) -> Result<(), Error> {
    for name in dir::names(&shared.namespaces()) {
        let Some(_claim) = shared.claim(&claim(&name)) else { continue };
        let dir = shared.namespaces().join(&name);
        if !is_alive(&dir) {
            clean(&dir)?;
        }
    }
    Ok(())
}

/// The name under which a sandbox is claimed. No container can have it.
fn claim(name: &str) -> String {
    format!("sandbox/{name}")
}

fn is_alive(dir: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let own = device(dir);
    let files = ["net", "ipc", "uts", "pid", "shm"].map(|name| dir.join(name));
    // An entry that is no longer mounted is on the same device as the directory.
    let are_mounted = files.iter().filter(|file| file.exists()).all(|file| device(file) != own);
    dir.join("complete").exists() && are_mounted && (!dir.join("pid").exists() || init(dir).is_some())
}

/// The init process of the PID namespace, if it is still the one that was started.
fn init(dir: &Path) -> Option<Pid> {
    let pid = fs::read_to_string(dir.join("init.pid")).ok()?;
    let identify = |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino())).ok();
    let namespace = identify(&Path::new("/proc").join(&pid).join("ns/pid"))?;
    (identify(&dir.join("pid")) == Some(namespace))
        .then(|| pid.parse().ok().and_then(Pid::from_raw))
        .flatten()
}

fn clean(dir: &Path) -> Result<(), Error> {
    // A helper may still be running for a process that has exited.
    dir::is_released_within(dir, HELPER_TIMEOUT, || false);
    if let Some(init) = init(dir) {
        let _ = kill_process(init, Signal::KILL); // It may have just exited.
    }
    for name in ["net", "ipc", "uts", "pid", "shm"] {
        let path = dir.join(name);
        unmount(&path).tried(|| format!("unmount {}", path.display()))?;
    }
    dir::remove(dir).tried(|| format!("remove {}", dir.display()))
}
