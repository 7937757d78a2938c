//! The description of a container, in plain types that can be stored.

use std::{collections::BTreeMap, path::PathBuf};

use oci_spec::runtime::{get_default_maskedpaths, get_default_readonly_paths};
use serde::{Deserialize, Serialize};

/// A container that is yet to be created. [`ContainerSpec::new`] has the defaults that an ordinary container gets.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Unique among the containers of a state directory; letters, digits, `-`, `_` and `.`.
    pub id: String,
    pub rootfs: RootFs,
    /// Whether the root file system is read-only. Mounts are not affected.
    pub is_read_only: bool,
    /// The program and its arguments.
    pub args: Vec<String>,
    /// The complete environment, except that `PATH` and `HOME` get defaults if they are missing, as does `TERM` for
    /// terminals.
    pub env: Vec<(String, String)>,
    /// The working directory, made if it is missing.
    pub cwd: PathBuf,
    pub user: User,
    /// The hostname for a private UTS namespace, and for gVisor, which never joins one. A shared namespace keeps the
    /// hostname it was created with.
    pub hostname: Option<String>,
    /// `/proc`, `/dev`, `/sys` and `/dev/shm` are there already; a mount with the same destination replaces them.
    pub mounts: Vec<Mount>,
    /// Directories that start with the image's content, and are writable even if the root is not. They are deleted with
    /// the container.
    pub image_volumes: Vec<PathBuf>,
    /// The destinations of mounts that get an owner if they are empty. Those among `image_volumes` also get the image's files.
    #[serde(default)]
    pub seeded_mounts: Vec<PathBuf>,
    #[serde(default)]
    pub project: Option<ProjectMounts>,
    pub capabilities: Capabilities,
    pub seccomp: Seccomp,
    pub no_new_privileges: bool,
    /// The name of a loaded AppArmor profile.
    pub apparmor_profile: Option<String>,
    pub masked_paths: Vec<String>,
    pub read_only_paths: Vec<String>,
    /// `/sys` and the cgroups can be written.
    pub is_system_writable: bool,
    pub devices: Vec<Device>,
    /// Grants every device of the host, even those not named in `devices`.
    pub has_all_devices: bool,
    pub rlimits: Vec<Rlimit>,
    pub sysctls: BTreeMap<String, String>,
    pub network: Namespace,
    pub ipc: Namespace,
    pub uts: Namespace,
    pub pid: Namespace,
    /// The container's cgroup, from the root of the hierarchies. `None` for one below [`Settings::cgroup_parent`].
    ///
    /// [`Settings::cgroup_parent`]: crate::Settings::cgroup_parent
    pub cgroup: Option<PathBuf>,
    pub resources: Resources,
    pub oom_score_adj: Option<i32>,
    /// Whether the container gets a TTY, which also carries its standard error.
    pub terminal: bool,
    pub stdin: Stdin,
    /// The log file in CRI's format. It is created with its parent directories.
    pub log: Option<PathBuf>,
    /// A directory above the log in which other containers may create symlinks: below it, none is followed. `None` for
    /// the log's own directory.
    pub log_root: Option<PathBuf>,
    /// The signal that stops the container gracefully, as `SIGQUIT`, `QUIT` or `3`. `None` for SIGTERM.
    pub stop_signal: Option<String>,
    /// Overrides the OCI runtime binary in the [`Settings`](crate::Settings).
    pub oci_runtime: Option<PathBuf>,
    /// Stored with the container, and passed to the OCI runtime.
    pub annotations: BTreeMap<String, String>,
}

/// Mounts that get the image's files before each start, except those that a container has written.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProjectMounts {
    /// The image's directory with the program's own files.
    pub dir: PathBuf,
    /// The host's directory that stands for `dir`. It is used only while the container is created.
    pub source: PathBuf,
    /// The paths below `source` that are mounted at the same paths below `dir`. Those among the image's `VOLUME`s are left alone.
    ///
    /// An empty one is all of it. Only containers of one image can then use `source` at a time.
    pub kept_dirs: Vec<PathBuf>,
}

impl ContainerSpec {
    pub fn new(id: impl Into<String>, rootfs: RootFs) -> Self {
        Self {
            id: id.into(),
            rootfs,
            is_read_only: false,
            args: Vec::new(),
            env: Vec::new(),
            cwd: "/".into(),
            user: User::default(),
            hostname: None,
            mounts: Vec::new(),
            image_volumes: Vec::new(),
            seeded_mounts: Vec::new(),
            project: None,
            capabilities: Capabilities::default(),
            seccomp: Seccomp::Default,
            no_new_privileges: false,
            apparmor_profile: None,
            masked_paths: get_default_maskedpaths(),
            read_only_paths: get_default_readonly_paths(),
            is_system_writable: false,
            devices: Vec::new(),
            has_all_devices: false,
            rlimits: Vec::new(),
            sysctls: BTreeMap::new(),
            network: Namespace::Private,
            ipc: Namespace::Private,
            uts: Namespace::Private,
            pid: Namespace::Private,
            cgroup: None,
            resources: Resources::default(),
            oom_score_adj: None,
            terminal: false,
            stdin: Stdin::Closed,
            log: None,
            log_root: None,
            stop_signal: None,
            oci_runtime: None,
            annotations: BTreeMap::new(),
        }
    }

    /// Removes the isolation between the container and the host, except for its namespaces.
    pub fn privileged(mut self) -> Self {
        self.capabilities = Capabilities { add: vec!["ALL".into()], drop: Vec::new() };
        self.seccomp = Seccomp::Unconfined;
        self.apparmor_profile = None;
        self.no_new_privileges = false;
        self.masked_paths.clear();
        self.read_only_paths.clear();
        self.is_system_writable = true;
        self.has_all_devices = true;
        self
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RootFs {
    /// Directories with the unpacked layers of an image, the lowest first. They are never written to.
    Layers(Vec<PathBuf>),
    /// One directory that the container reads and writes.
    #[serde(rename = "Folder")]
    Dir(PathBuf),
}

/// The user of the container's program.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct User {
    /// A user name from the image or a UID, optionally followed by `:` and a group. Empty for root.
    pub name: String,
    pub supplemental_groups: Vec<u32>,
    /// Whether to ignore the user's supplementary groups in the image's `/etc/group`.
    pub ignores_image_groups: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Mount {
    pub source: MountSource,
    pub destination: PathBuf,
    pub is_read_only: bool,
    pub propagation: Propagation,
    /// Further options of `mount`, such as `noexec`.
    pub options: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum MountSource {
    /// A file or directory on the host.
    Path(PathBuf),
    /// A tmpfs, which counts towards the container's memory usage.
    Tmpfs { size: Option<u64> },
}

impl Mount {
    pub fn bind(source: impl Into<PathBuf>, destination: impl Into<PathBuf>) -> Self {
        Self::new(MountSource::Path(source.into()), destination.into())
    }

    pub fn tmpfs(size: Option<u64>, destination: impl Into<PathBuf>) -> Self {
        Self::new(MountSource::Tmpfs { size }, destination.into())
    }

    pub fn read_only(mut self) -> Self {
        self.is_read_only = true;
        self
    }

    fn new(source: MountSource, destination: PathBuf) -> Self {
        Self {
            source,
            destination,
            is_read_only: false,
            propagation: Propagation::Private,
            options: Vec::new(),
        }
    }
}

/// Mount propagation: whether later mounts below a mount are shared between host and container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    #[default]
    Private,
    HostToContainer,
    Bidirectional,
}

/// Changes to the default capabilities. Names have the form `NET_ADMIN` or `CAP_NET_ADMIN`. `ALL` is applied before
/// individual names.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Capabilities {
    pub add: Vec<String>,
    pub drop: Vec<String>,
}

/// Which system calls the container may use.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub enum Seccomp {
    #[default]
    Default,
    Unconfined,
    /// A profile in the format of the OCI runtime specification.
    File(PathBuf),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Device {
    /// The device on the host.
    pub source: PathBuf,
    /// The device's path in the container.
    pub destination: PathBuf,
    /// `r`, `w` and `m` (make device nodes).
    pub permissions: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Rlimit {
    /// The limit's name, such as `RLIMIT_NOFILE`.
    pub name: String,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Namespace {
    #[default]
    Private,
    Host,
    /// A namespace file, such as one from [`Namespaces`](crate::Namespaces).
    Path(PathBuf),
}

/// Resource limits. A field that is `None` is unlimited, or left unchanged by an update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// The relative CPU weight: 1024 for a whole CPU.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU time in each period; -1 for no limit.
    pub cpu_quota: Option<i64>,
    /// Microseconds.
    pub cpu_period: Option<u64>,
    /// The allowed CPUs, such as `0-2,7`.
    pub cpuset_cpus: Option<String>,
    pub cpuset_mems: Option<String>,
    /// Bytes; -1 for no limit.
    pub memory_limit: Option<i64>,
    /// Bytes of memory and swap together; -1 for no limit.
    pub memory_swap_limit: Option<i64>,
    /// Processes and threads; -1 for no limit.
    pub pids_limit: Option<i64>,
    /// Huge page limits in bytes, by page size (such as `2MB`).
    pub hugepage_limits: BTreeMap<String, u64>,
    /// Raw cgroup v2 settings by file name, such as `memory.high`.
    pub unified: BTreeMap<String, String>,
}

impl Resources {
    /// Copies the fields that are set in `update`.
    pub(crate) fn merge(&mut self, update: &Self) {
        fn set<T: Clone>(old: &mut Option<T>, new: Option<&T>) {
            if let Some(new) = new {
                *old = Some(new.clone());
            }
        }
        set(&mut self.cpu_shares, update.cpu_shares.as_ref());
        set(&mut self.cpu_quota, update.cpu_quota.as_ref());
        set(&mut self.cpu_period, update.cpu_period.as_ref());
        set(&mut self.cpuset_cpus, update.cpuset_cpus.as_ref());
        set(&mut self.cpuset_mems, update.cpuset_mems.as_ref());
        set(&mut self.memory_limit, update.memory_limit.as_ref());
        set(&mut self.memory_swap_limit, update.memory_swap_limit.as_ref());
        set(&mut self.pids_limit, update.pids_limit.as_ref());
        self.hugepage_limits.extend(update.hugepage_limits.clone());
        self.unified.extend(update.unified.clone());
    }
}

/// Whether something can be written to the container's standard input.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stdin {
    /// The container reads from `/dev/null`.
    #[default]
    Closed,
    /// Each attached client can write; the container never sees EOF.
    Open,
    /// The container sees EOF when the first attached client closes its stdin. A terminal stays open.
    Once,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub width: u16,
    pub height: u16,
}
