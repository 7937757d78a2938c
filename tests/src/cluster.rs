//! A cluster of the real binary.

use std::{
    fs::File,
    ops::Deref,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use crate::{Clients, cluster_files::ClusterFiles, eventually, naru_binary, prepared};

/// Flags that let nodes run pods however full the host's disk is.
pub const ANY_DISK: [&str; 2] = ["--eviction-hard", "nodefs.available<0%"];

/// The options of a test cluster.
#[derive(Debug, Clone)]
pub struct Options {
    pub nodes: u32,
    /// More arguments for `naru up`.
    pub args: Vec<String>,
    /// Whether to use network mode `host`, which allows Linux containers. The test must run inside
    /// [`alone`](crate::alone).
    pub is_on_host: bool,
    /// Environment variables of `naru up`.
    pub env: Vec<(&'static str, &'static str)>,
    /// Whether [`Cluster::fail`] may make the cluster's tasks panic.
    pub may_fail: bool,
    /// Whether nodes compile every module themselves, instead of reusing those of other tests.
    pub is_cold: bool,
    /// A program with arguments, which gets the command `naru up …` as further arguments and must execute it.
    pub wrapper: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 1,
            args: Vec::new(),
            is_on_host: false,
            env: Vec::new(),
            may_fail: false,
            is_cold: false,
            wrapper: Vec::new(),
        }
    }
}

impl Options {
    /// The command `naru up`.
    pub(crate) fn command(&self, files: &ClusterFiles) -> Command {
        let mut words = self.wrapper.iter().map(PathBuf::from).chain([naru_binary()]);
        let mut command = Command::new(words.next().expect("the binary is among them"));
        command
            .args(words)
            .args(["up", "--listen", "127.0.0.1:0", "--nodes", &self.nodes.to_string(), "--data-dir"])
            .arg(files.data_dir())
            .args(["--network", if self.is_on_host { "host" } else { "loopback" }])
            .args(self.eviction_args())
            .args(self.shutdown_args())
            .args(&self.args)
            .env("HOME", &files.dir)
            .env("NARU_LOG_DIR", files.pod_log_dir())
            .envs([prepared::state_home()])
            .envs(self.may_fail.then(|| ("NARU_PANICS", files.panics())))
            .envs(self.env.iter().copied())
            .stdin(Stdio::null())
            .stdout(File::create(files.stdout()).expect("an output file"))
            .stderr(File::options().create(true).append(true).open(files.stderr()).expect("a log file"));
        if self.nodes == 1 {
            // Single nodes on the host's network would share one kubelet directory by default.
            command.arg("--kubelet-dir").arg(files.kubelet_dir());
        }
        command
    }

    /// Flags that disable disk eviction, unless a test sets its own threshold.
    fn eviction_args(&self) -> &[&str] {
        let is_chosen = self.args.iter().any(|arg| arg == "--eviction-hard");
        if is_chosen { &[] } else { &ANY_DISK }
    }

    /// Flags that keep the shutdown short, unless a test sets its own period. Many Linux test pods ignore SIGTERM.
    fn shutdown_args(&self) -> &[&str] {
        let is_chosen = self.args.iter().any(|arg| arg == "--shutdown-grace-period");
        if is_chosen { &[] } else { &["--shutdown-grace-period", "1s"] }
    }
}

/// A running `naru up` that one test has to itself. Tests that do not need that take a [`Namespace`](crate::Namespace).
pub struct Cluster {
    clients: Clients,
    options: Options,
    process: Option<Child>,
}

impl Cluster {
    /// A cluster of one node.
    pub fn start() -> Self {
        Self::start_with(Options::default())
    }

    pub fn start_with(options: Options) -> Self {
        let mut cluster = Self::prepare(options);
        cluster.up();
        cluster
    }

    /// A cluster that is not started yet, for tests that prepare its empty data directory.
    pub fn prepare(options: Options) -> Self {
        let cluster = Self { clients: Clients::for_new_cluster(options.is_cold), options, process: None };
        std::fs::create_dir(cluster.data_dir()).expect("the temp dir is writable");
        cluster
    }

    /// Starts `naru up` on this cluster's directory (again) and waits until it is ready.
    pub fn up(&mut self) {
        assert!(self.process.is_none(), "the cluster runs already");
        self.process = Some(self.options.command(&self.files).spawn().expect("naru starts"));
        let started = Instant::now();
        while !self.files.is_ready() {
            let exited = self.process.as_mut().and_then(|child| child.try_wait().ok().flatten());
            assert!(exited.is_none(), "naru up exited with {exited:?}:\n{}", self.log());
            assert!(started.elapsed() < Duration::from_mins(1), "naru up is not ready:\n{}", self.log());
            std::thread::sleep(Duration::from_millis(5)); // Another process can only be polled.
        }
    }

    /// The kubelet directory of the only node, where CSI drivers register.
    pub fn kubelet_dir(&self) -> PathBuf {
        self.files.kubelet_dir()
    }

    /// The directory that takes the place of `/var/log`, for all nodes.
    pub fn pod_log_dir(&self) -> PathBuf {
        self.files.pod_log_dir()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.files.data_dir()
    }

    /// Makes one task of this name panic, such as the scheduler, and waits until it has.
    pub async fn fail(&self, task: &str) {
        let order = self.files.panics().join(task);
        std::fs::create_dir_all(self.files.panics()).expect("the temp dir is writable");
        File::create(&order).expect("an order");
        eventually(&format!("{task} panics"), async || if order.exists() { Err("no") } else { Ok(()) }).await;
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the cluster runs").id()
    }

    /// Stops the cluster as Ctrl-C would, and waits until it has exited. Returns its exit code.
    pub fn stop(&mut self) -> i32 {
        let mut child = self.process.take().expect("the cluster runs");
        signal(child.id(), rustix::process::Signal::TERM);
        child.wait().expect("naru exits").code().unwrap_or(-1)
    }

    /// Waits until the cluster has exited by itself. Returns its exit code.
    pub async fn exited(&mut self) -> i32 {
        let mut child = self.process.take().expect("the cluster runs");
        let exited = async || child.try_wait().expect("a child").ok_or("it runs");
        eventually("the cluster stops", exited).await.code().unwrap_or(-1)
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        let mut child = self.process.take().expect("the cluster runs");
        child.kill().expect("it can be killed");
        child.wait().expect("it ends");
    }
}

impl Deref for Cluster {
    type Target = Clients;

    fn deref(&self) -> &Self::Target {
        &self.clients
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(child) = &mut self.process {
            signal(child.id(), rustix::process::Signal::TERM);
            let started = Instant::now();
            while child.try_wait().is_ok_and(|exited| exited.is_none()) {
                if started.elapsed() > Duration::from_secs(20) {
                    let _ = child.kill();
                    let _ = child.wait();
                    break;
                }
                std::thread::sleep(Duration::from_millis(10)); // Another process can only be polled.
            }
        }
    }
}

/// The configuration of the client that a kubeconfig describes.
pub(crate) async fn client_config(kubeconfig: &Path) -> kube::Config {
    let kubeconfig = kube::config::Kubeconfig::read_from(kubeconfig).expect("a kubeconfig");
    kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await.expect("a config")
}

/// Sends a signal to a process that this test started.
pub fn signal(pid: u32, signal: rustix::process::Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw) {
        let _ = rustix::process::kill_process(pid, signal);
    }
}
