//! Clusters with Linux containers: a network of the test's own, and a registry in it with images of this host's
//! programs (`samples/build-linux.sh`).

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    ops::Deref,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use rustix::process::Signal;

use crate::{
    Clients, Cluster, DEADLINE, Kubectl, Options, bench::children, eventually, naru_binary, prepared, signal,
};

/// Where the registry listens in each test's network.
pub const REGISTRY: &str = "127.0.0.1:5000";
/// A registry with the same images, for the user `ada` with the password `secret`. See [`LinuxCluster::start_private_registry`].
pub const PRIVATE_REGISTRY: &str = "127.0.0.1:5002";

/// A cluster in network mode `host`, and a registry with the images `busybox`, `nginx` and `redis`.
pub struct LinuxCluster {
    // Dropped first.
    pub cluster: Cluster,
    registries: Vec<Child>,
}

impl LinuxCluster {
    /// Must be called first in a test: its thread gets a network namespace of its own, without a default route, and so
    /// does everything that it starts. Needs root.
    pub async fn start() -> Self {
        Self::start_with(&[], |_| ()).await
    }

    /// Starts a cluster with more arguments for `naru up`, and a data directory that `prepare` has changed.
    pub async fn start_with(args: &[&str], prepare: impl FnOnce(&Cluster)) -> Self {
        let args = args.iter().map(ToString::to_string).collect();
        Self::start_as(Options { args, ..Options::default() }, prepare).await
    }

    /// Starts a cluster with the given options.
    pub async fn start_as(options: Options, prepare: impl FnOnce(&Cluster)) -> Self {
        prepare_host();
        let cluster = Cluster::prepare(Options { is_on_host: true, ..options });
        prepare(&cluster);
        let mut this = Self { cluster, registries: Vec::new() };
        this.start_registry(REGISTRY, "", "").await;
        fill_registry(this.temp_dir());
        this.cluster.up();
        this
    }

    pub async fn start_private_registry(&mut self) {
        let users = self.cluster.temp_dir().join("htpasswd");
        std::fs::write(&users, "ada:$2b$04$R1R2NsmdnWmTkR/NUWx55e8uzw//69bm2mBL.8hg0nXpGHMp/UBjq\n")
            .expect("users");
        let auth = format!("auth: {{htpasswd: {{realm: test, path: {}}}}}\n", users.display());
        self.start_registry(PRIVATE_REGISTRY, "", &auth).await;
    }

    /// Starts another registry with the same images. `http` is added to that section of its settings: `, tls: {…}`.
    /// `more` are further lines.
    pub async fn start_registry(&mut self, address: &str, http: &str, more: &str) {
        let settings = write_registry_settings(self.temp_dir(), address, http, more);
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(settings).stdout(Stdio::null()).stderr(Stdio::null());
        self.registries.push(command.spawn().expect("docker-registry is installed"));
        eventually("the registry serves", async || TcpStream::connect(address).map(drop)).await;
    }

    /// Kills all processes and unmounts everything, as a reboot of the host does, and starts the cluster again.
    pub fn reboot(&mut self) {
        let dir = self.cluster.temp_dir().display().to_string();
        let mut processes: Vec<u32> = std::fs::read_dir("/proc")
            .expect("processes")
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .filter(|pid| {
                let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
                program == naru_binary() && String::from_utf8_lossy(&arguments).contains(&dir)
            })
            .collect();
        // The children of a killed process are reparented, so they are looked up first.
        let mut next = 0;
        while let Some(process) = processes.get(next) {
            let more: Vec<_> =
                children(*process).into_iter().filter(|pid| !processes.contains(pid)).collect();
            processes.extend(more);
            next += 1;
        }
        self.cluster.kill();
        for process in processes {
            signal(process, Signal::KILL);
        }
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
        for mount in mounts.lines().rev().filter_map(|line| line.split(' ').nth(4)) {
            if mount.starts_with(&dir) {
                run("umount", &["--lazy", mount]);
            }
        }
        self.cluster.up();
    }

    /// See [`leftovers`].
    pub fn leftovers(&self) -> BTreeSet<String> {
        leftovers(self.cluster.temp_dir())
    }
}

impl Deref for LinuxCluster {
    type Target = Cluster;

    fn deref(&self) -> &Self::Target {
        &self.cluster
    }
}

impl Drop for LinuxCluster {
    fn drop(&mut self) {
        for registry in &mut self.registries {
            let _ = registry.kill();
            let _ = registry.wait();
        }
    }
}

/// Building images.
impl Clients {
    /// Runs `buildah` with a store in the test's directory. Returns its output.
    pub fn buildah(&self, args: &[&str]) -> String {
        let [root, state] =
            ["buildah", "buildah-state"].map(|name| self.temp_dir().join(name).display().to_string());
        // buildah leaves a mount behind, which is removed with this namespace.
        let buildah =
            ["--mount", "buildah", "--storage-driver=overlay", "--root", &root, "--runroot", &state];
        run("unshare", &[&buildah, args].concat())
    }

    /// The directory with the files that [`Self::build`] can copy.
    pub fn build_context(&self) -> PathBuf {
        let dir = self.temp_dir().join("context");
        std::fs::create_dir_all(&dir).expect("a directory");
        dir
    }

    /// Builds the image `name` in the store of [`Self::buildah`], with a layer for each step of the Containerfile.
    pub fn build(&self, name: &str, containerfile: &str, args: &[&str]) {
        let dir = self.build_context();
        std::fs::write(dir.join("Containerfile"), containerfile).expect("a file");
        let build =
            ["build", "--quiet", "--layers", "--isolation=chroot", "--tls-verify=false", "--tag", name];
        self.buildah(&[&build, args, &[&*dir.to_string_lossy()]].concat());
    }

    /// Puts an image of [`Self::build`] into the registry.
    pub fn push_built(&self, name: &str, args: &[&str]) {
        self.buildah(&[&["push", "--quiet", "--tls-verify=false"], args, &[name, &image(name)]].concat());
    }
}

/// Declares what Linux containers and their registry need, and calls [`leave_network`].
pub(crate) fn prepare_host() {
    leave_network();
    naru_test_needs::programs(&["docker-registry", "skopeo", "buildah", "redis-server"]);
}

/// Writes the settings of a registry with its images in `dir`. Returns their file.
pub(crate) fn write_registry_settings(dir: &Path, address: &str, http: &str, more: &str) -> PathBuf {
    let settings = dir.join(format!("registry-{address}.yml"));
    let text = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{address}'{http}}}\n{more}",
        dir.join("registry").display()
    );
    std::fs::write(&settings, text).expect("settings");
    settings
}

/// Gives the registry at [`REGISTRY`], whose settings are in `dir`, the usual images.
pub(crate) fn fill_registry(dir: &Path) {
    let copy = |from: &Path, to: &Path| {
        drop(run("cp", &["-rT", &from.to_string_lossy(), &to.to_string_lossy()]));
    };
    let storage = dir.join("registry");
    let shared = prepared::once("registry", |dir| {
        push(&["busybox", "nginx", "redis"]);
        copy(&storage, dir);
    });
    copy(&shared, &storage);
}

/// Puts images of `samples/build-linux.sh` into the registry.
pub fn push(names: &[&str]) {
    for name in names {
        let archive = format!("docker-archive:{}", prepared::linux_image(name).display());
        let image = format!("docker://{}", image(name));
        run("skopeo", &["copy", "--quiet", "--insecure-policy", "--dest-tls-verify=false", &archive, &image]);
    }
}

/// A proxy to the test's registry that limits each connection's speed, in both directions.
pub struct SlowRegistry {
    /// Bytes per second; 0 for no limit.
    speed: Arc<AtomicUsize>,
}

impl SlowRegistry {
    pub const ADDRESS: &str = "127.0.0.1:5003";

    pub fn start(bytes_per_second: usize) -> Self {
        let listener = TcpListener::bind(Self::ADDRESS).expect("a port of this test's own");
        let speed = Arc::new(AtomicUsize::new(bytes_per_second));
        let shared = speed.clone();
        // Separate threads, since the test's own is blocked while kubectl runs. They exit with the process.
        thread::spawn(move || {
            for client in listener.incoming().flatten().map(Arc::new) {
                let server = Arc::new(TcpStream::connect(REGISTRY).expect("the registry runs"));
                for (from, to) in [(client.clone(), server.clone()), (server, client)] {
                    let speed = shared.clone();
                    thread::spawn(move || Self::relay(&from, &to, &speed));
                }
            }
        });
        Self { speed }
    }

    pub fn remove_limit(&self) {
        self.speed.store(0, Ordering::Relaxed);
    }

    fn relay(mut from: &TcpStream, mut to: &TcpStream, speed: &AtomicUsize) {
        let mut piece = [0; 1024];
        while let Ok(length @ 1..) = from.read(&mut piece)
            && to.write_all(&piece[..length]).is_ok()
        {
            if let Some(millis) = (length * 1000).checked_div(speed.load(Ordering::Relaxed)) {
                thread::sleep(Duration::from_millis(millis as u64)); // This delay enforces the limit.
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    }
}

/// A small disk in memory. Unmounted when dropped.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn mount(path: &Path, options: &str) -> Self {
        run("mount", &["-t", "tmpfs", "-o", options, "tmpfs", &path.to_string_lossy()]);
        Self(path.into())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        run("umount", &["--lazy", &self.0.to_string_lossy()]);
    }
}

/// Network interfaces, mounts, monitors and runtime directories of the pods of nodes with their data in `dir`. Empty
/// without Linux pods.
pub fn leftovers(dir: &Path) -> BTreeSet<String> {
    let dir = dir.to_string_lossy();
    let links = run("ip", &["-brief", "link"]);
    let mounts = std::fs::read_to_string("/proc/thread-self/mountinfo").expect("mounts");
    let monitors = found("pgrep", &["-af", &format!("container-monitor {dir}")]);
    let pod_dirs = ".*/linux/(sandboxes|containers/(containers|namespaces|oci/[^/]*))/[^/]*";
    let dirs = found("find", &[&dir, "-regextype", "egrep", "-regex", pod_dirs, "-print", "-prune"]);
    let links = links.lines().filter(|line| !line.starts_with("lo "));
    let mounts = mounts.lines().filter(|line| line.contains(&*dir));
    links.chain(mounts).chain(monitors.lines()).chain(dirs.lines()).map(str::to_owned).collect()
}

/// Waits until nothing is left of the pods that the namespace `default` ever had: no [`leftovers`], and no cgroup or
/// directory with a pod's uid. The kernel keeps a cgroup as long as a process is in it.
pub async fn leaves_nothing(kubectl: &Kubectl, dir: &Path) {
    let pod_events = ["get", "events", "--field-selector", "involvedObject.kind=Pod"];
    let uids =
        kubectl.run(&[&pod_events[..], &["-o", "jsonpath={.items[*].involvedObject.uid}"]].concat()).ok();
    let uids: BTreeSet<_> = uids.split_whitespace().collect();
    assert!(!uids.is_empty(), "there were no pods");
    eventually("nothing is left of the pods", async || {
        let mut left = leftovers(dir);
        let cgroups = found("find", &["/sys/fs/cgroup", "-type", "d", "-not", "-fstype", "tmpfs"]);
        let paths = cgroups + &found("find", &[&dir.to_string_lossy(), "-type", "d"]);
        left.extend(
            paths.lines().filter(|path| uids.iter().any(|uid| path.contains(uid))).map(str::to_owned),
        );
        if left.is_empty() { Ok(()) } else { Err(format!("{left:#?}")) }
    })
    .await;
}

/// The output of a program that fails if it finds nothing, or if something disappears during the search.
fn found(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().expect("the program is installed");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Gives the calling thread, and everything that it starts, a network namespace of its own, without a default route.
/// Needs root.
pub fn leave_network() {
    naru_test_needs::root();
    naru_test_needs::programs(&["ip", "nft", "iptables", "conntrack", "curl", "runc", "busybox", "nginx"]);
    unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace");
    run("ip", &["link", "set", "lo", "up"]);
}

/// Gives the calling thread, and everything that it starts, mounts of its own. Needs root.
pub fn own_mounts(propagation: MsFlags) {
    naru_test_needs::root();
    unshare(CloneFlags::CLONE_NEWNS).expect("mounts of its own need root");
    let none = None::<&str>;
    for propagation in [MsFlags::MS_PRIVATE, propagation] {
        mount(none, "/", none, MsFlags::MS_REC | propagation, none).expect("mounts can be changed");
    }
}

/// The reference of an image in the test's registry.
pub fn image(name: &str) -> String {
    format!("{REGISTRY}/{name}:v1")
}

/// Runs a program that must succeed. Returns its output.
pub fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args:?} failed: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Gets `url` with curl. The server must respond before the [`DEADLINE`].
pub fn get(url: &str) -> String {
    let timeout = DEADLINE.as_secs().to_string();
    run("curl", &["-sS", "--fail", "--max-time", &timeout, url])
}
