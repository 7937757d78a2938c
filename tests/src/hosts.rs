//! Simulates several hosts on one, for clusters with more than one member or node.
//!
//! Each [`Host`] has a network, mounts, processes and a host name of its own (Linux namespaces), an address, and a
//! disk that can lose power. The test itself is an administrator's computer in the same [`Network`]: its clients, kubectl and
//! curl reach every host by address. There is no route to the outside. All processes of a host exit with its init
//! process, which exits when the value is dropped or the test is killed.

mod delay;
mod disk;
mod illness;

pub use disk::Loss;
pub use illness::{Illness, IllnessGuard};

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead as _, BufReader},
    net::Ipv4Addr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use disk::Disk;
use nix::{
    mount::MsFlags,
    sched::{CloneFlags, setns, unshare},
};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};
use tempfile::TempDir;

use crate::{
    ANY_DISK, CommandOutput, Kubectl, eventually,
    kubectl::finish,
    linux::{leave_network, own_mounts, run},
    naru_binary, prepared, sample, signal,
};

const NAMESPACES: CloneFlags = CloneFlags::CLONE_NEWNET
    .union(CloneFlags::CLONE_NEWNS)
    .union(CloneFlags::CLONE_NEWUTS)
    .union(CloneFlags::CLONE_NEWPID);

/// The init process of a host, with the host's name as its argument. It exits when its standard input, a pipe from the
/// test, is closed. Until then it reaps orphans. The host sees the disks that the test mounts later, but the test none of
/// the host's mounts.
const INIT: &str = "\
mount --make-rslave / && mount --make-rshared / && mount -t proc proc /proc && mount -t tmpfs tmpfs /dev/shm &&
ip link set lo up && hostname \"$1\" && echo ready && exec 3<&0 && { cat <&3 >/dev/null & wait $!; }
";

/// The number of lines of each log to print when a test fails.
const LAST_LINES: usize = 80;

/// The size of a host's disk. Only the data on it takes memory.
const DISK_BYTES: u64 = 8 << 30;

/// Two segments, `10.0.0.0/24` and `10.0.1.0/24`. The test is a host in both (`.254`), and the router between them.
pub struct Network {
    hosts: u8,
}

impl Network {
    /// Must be called first in a test: its thread moves to the new network and mounts, and so does everything that it
    /// starts. Existing threads, such as those of a multi-threaded runtime, stay where they are. Needs root.
    pub fn start() -> Self {
        // Several libraries of this process bring TLS providers. This selects the one that all clients of the test use.
        let _ = naru_trust::crypto_provider().install_default();
        naru_test_needs::programs(&["mkfs.ext4"]);
        naru_test_needs::file("/dev/loop-control");
        leave_network();
        own_mounts(MsFlags::MS_SHARED);
        for segment in [0, 1] {
            let (bridge, address) = (bridge(segment), format!("{}/24", router(segment)));
            // Without a MAC address of its own, a bridge changes it with its ports, and forgets all neighbours.
            run("ip", &["link", "add", &bridge, "address", "02:00:00:00:00:fe", "type", "bridge"]);
            run("ip", &["address", "add", &address, "dev", &bridge]);
            run("ip", &["link", "set", &bridge, "up"]);
        }
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("the test forwards packets");
        Self { hosts: 0 }
    }

    /// A host that runs nothing yet. The first one has the address `10.0.0.1`.
    pub fn host(&mut self, name: &str) -> Host {
        self.host_with_disk(name, DISK_BYTES)
    }

    /// A host whose disk has this size.
    pub fn host_with_disk(&mut self, name: &str, bytes: u64) -> Host {
        self.host_on(0, name, Some(bytes))
    }

    /// A host for benchmarks, whose flushes take their real time. It cannot lose power.
    pub fn host_on_real_disk(&mut self, name: &str) -> Host {
        self.host_on(0, name, None)
    }

    /// A host on the second segment, which the others reach through the router. The router knows no pod addresses.
    pub fn host_behind_router(&mut self, name: &str) -> Host {
        self.host_on(1, name, Some(DISK_BYTES))
    }

    /// Gives a host that is switched off another address.
    pub fn give_address(&mut self, host: &mut Host) {
        assert!(host.init.is_none(), "{} runs", host.name);
        host.address = self.next_address(host.address.octets()[2]);
    }

    fn next_address(&mut self, segment: u8) -> Ipv4Addr {
        self.hosts += 1;
        Ipv4Addr::new(10, 0, segment, self.hosts)
    }

    fn host_on(&mut self, segment: u8, name: &str, disk_bytes: Option<u64>) -> Host {
        let [dir, logs] = ["naru-host-", "naru-logs-"]
            .map(|prefix| tempfile::Builder::new().prefix(prefix).tempdir().expect("a temp dir"));
        let disk = disk_bytes.map(|bytes| Disk::new(dir.path(), bytes));
        for file in ["server.log", "server.out", "node.log", "node.out"] {
            symlink(logs.path().join(file), dir.path().join(file)).expect("a link");
        }
        File::open(dir.path()).and_then(|dir| dir.sync_all()).expect("the links are flushed");
        let (name, address) = (name.to_owned(), self.next_address(segment));
        let mut host = Host {
            name,
            address,
            binary: naru_binary(),
            env: Vec::new(),
            disk,
            dir,
            _logs: logs,
            init: None,
            programs: BTreeMap::new(),
        };
        host.boot();
        host
    }

    /// Drops all packets between two groups of hosts on one segment, until [`Network::heal`]. The test itself reaches
    /// both. Replaces an earlier partition.
    pub fn partition(&self, one: &[&Host], other: &[&Host]) {
        let [one, other] =
            [one, other].map(|group| group.iter().map(|host| host.link()).collect::<Vec<_>>().join(", "));
        let rule = "add rule bridge partition forward";
        run(
            "nft",
            &[&format!(
                "{WITHOUT_PARTITION}; add table bridge partition; \
                 add chain bridge partition forward {{ type filter hook forward priority 0; }}; \
                 {rule} iifname {{ {one} }} oifname {{ {other} }} drop; \
                 {rule} iifname {{ {other} }} oifname {{ {one} }} drop"
            )],
        );
    }

    /// Lets the router forward only packets of up to `mtu` bytes. The hosts are not told.
    pub fn limit_router(&self, mtu: u32) {
        for segment in [0, 1] {
            run("ip", &["link", "set", &bridge(segment), "mtu", &mtu.to_string()]);
        }
    }

    /// Ends the partition, if there is one.
    pub fn heal(&self) {
        run("nft", &[WITHOUT_PARTITION]);
    }
}

/// The nft commands that remove the partition. They add the table first, because deleting a missing table fails.
const WITHOUT_PARTITION: &str = "add table bridge partition; delete table bridge partition";

fn bridge(segment: u8) -> String {
    format!("segment{segment}")
}

fn router(segment: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, segment, 254)
}

/// A host in a [`Network`].
pub struct Host {
    /// The host name, which is also the name of its node.
    pub name: String,
    pub address: Ipv4Addr,
    /// The build of `naru` that is started from now on.
    pub binary: PathBuf,
    /// Further environment variables of the servers and nodes that are started from now on.
    pub env: Vec<(&'static str, &'static str)>,
    /// Mounted on `dir`, and so declared and dropped before it.
    disk: Option<Disk>,
    dir: TempDir,
    /// The programs' logs, which must survive a loss of power and a full disk. `dir` has links to them.
    _logs: TempDir,
    /// The init process, with which all processes of the host exit. `None` while the host is switched off.
    init: Option<Child>,
    programs: BTreeMap<String, Program>,
}

/// `naru server` or `naru node`.
struct Program {
    arguments: Vec<String>,
    process: Option<Child>,
}

impl Host {
    /// The URL of the Kubernetes API, if this host is a member of the control plane.
    pub fn url(&self) -> String {
        format!("https://{}:6443", self.address)
    }

    /// The directory with the data and the logs of everything that runs here.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The administrator's kubeconfig that this member of the control plane has written. It points to this member only.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir().join("server/kubeconfig")
    }

    /// kubectl on the test's own host, pointed at this member.
    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new("1.34", &self.kubeconfig(), self.dir())
    }

    /// Starts the first member of a cluster in network mode `host`, and waits until it is ready.
    pub async fn serve(&mut self, more: &[&str]) {
        self.start(&self.server_arguments(&[&["--network", "host"][..], more].concat()));
        self.server_is_ready().await;
    }

    /// Joins the control plane as a member, and waits until it is ready. `token` must be a member join token.
    pub async fn join_as_member(&mut self, url: &str, token: &str) {
        self.start(&self.server_arguments(&["--join", url, "--token", token]));
        self.server_is_ready().await;
    }

    /// The arguments of `naru` for a member on this host.
    pub fn server_arguments(&self, more: &[&str]) -> Vec<String> {
        let (listen, data) = (format!("{}:6443", self.address), self.path("server"));
        owned(&[&["server", "--listen", &listen, "--data-dir", &data][..], more].concat())
    }

    /// Starts a node without waiting for it to be ready. `token` must be a node join token.
    pub fn join_as_node(&mut self, url: &str, token: &str) {
        prepared::restore_modules(&self.dir().join("node"));
        self.start(&self.node_arguments(url, token));
    }

    /// As [`Host::join_as_node`], with the default thresholds for evictions.
    pub fn join_as_default_node(&mut self, url: &str, token: &str) {
        prepared::restore_modules(&self.dir().join("node"));
        self.start(&self.default_node_arguments(url, token));
    }

    /// The arguments of `naru` for a node on this host.
    pub fn node_arguments(&self, url: &str, token: &str) -> Vec<String> {
        [self.default_node_arguments(url, token), owned(&ANY_DISK)].concat()
    }

    fn default_node_arguments(&self, url: &str, token: &str) -> Vec<String> {
        let [data, kubelet] = ["node", "kubelet"].map(|name| self.path(name));
        let plugins = self.network_plugins().display().to_string();
        let join = ["node", "--join", url, "--token", token, "--name", &self.name];
        let dirs = ["--data-dir", &data, "--kubelet-dir", &kubelet, "--cni-conf-dir", &plugins];
        owned(&[&join[..], &dirs].concat())
    }

    /// The directory with the configuration of network plugins, which does not exist at first.
    pub fn network_plugins(&self) -> PathBuf {
        self.dir().join("cni")
    }

    fn path(&self, name: &str) -> String {
        self.dir().join(name).display().to_string()
    }

    /// Starts `naru ARGUMENTS`. The first argument, `server` or `node`, identifies the process in later calls.
    pub fn start(&mut self, arguments: &[String]) {
        let name = &arguments[0];
        let is_running = self.programs.get(name).is_some_and(|program| program.process.is_some());
        assert!(!is_running, "naru {name} runs already on {}", self.name);
        let log = File::options().create(true).append(true).open(self.log_file(name)).expect("a log file");
        let mut command = Command::new(&self.binary);
        command
            .args(arguments)
            .current_dir(self.dir())
            .env("HOME", self.dir())
            .env("NARU_LOG_DIR", self.dir().join("var-log"))
            .envs(self.env.iter().copied())
            .stdin(Stdio::null())
            .stdout(File::create(self.output_file(name)).expect("an output file"))
            .stderr(log);
        let process = self.inside(move || command.spawn().expect("naru starts"));
        let program = Program { arguments: arguments.to_vec(), process: Some(process) };
        self.programs.insert(name.clone(), program);
    }

    /// Restarts a program that has exited, with the same arguments. Does not wait until it is ready.
    pub fn start_again(&mut self, program: &str) {
        let arguments = self.programs[program].arguments.clone();
        self.start(&arguments);
    }

    /// Waits until `naru server` has said that it is ready.
    pub async fn server_is_ready(&mut self) {
        let (log, output) = (self.log_file("server"), self.output_file("server"));
        let what = format!("naru server on {} is ready", self.name);
        let process = self.process("server");
        eventually(&what, async || {
            let said = std::fs::read_to_string(&output).unwrap_or_default();
            if said.lines().any(|line| line.starts_with("naru server is ready")) {
                return Ok(());
            }
            let exited = process.try_wait().expect("a child");
            assert!(exited.is_none(), "{what}: it exited with {exited:?}:\n{}", tail(&log));
            Err(tail(&log))
        })
        .await;
    }

    fn process(&mut self, program: &str) -> &mut Child {
        let process = self.programs.get_mut(program).and_then(|program| program.process.as_mut());
        process.unwrap_or_else(|| panic!("naru {program} does not run on {}", self.name))
    }

    fn take_process(&mut self, program: &str) -> Child {
        let process = self.programs.get_mut(program).and_then(|program| program.process.take());
        process.unwrap_or_else(|| panic!("naru {program} does not run on {}", self.name))
    }

    /// Stops a program as `systemctl stop` would, and waits until it has exited. Returns its exit code.
    pub async fn stop(&mut self, program: &str) -> i32 {
        let (what, log) = (format!("naru {program} on {} exits", self.name), self.log_file(program));
        let process = self.process(program);
        signal(process.id(), Signal::TERM);
        let exited = async || process.try_wait().expect("a child").ok_or_else(|| tail(&log));
        eventually(&what, exited).await;
        let status = self.take_process(program).wait().expect("a child");
        status.code().unwrap_or(-1)
    }

    /// `kill -9`. The program's children keep running.
    pub fn kill(&mut self, program: &str) {
        let mut process = self.take_process(program);
        process.kill().expect("it can be killed");
        process.wait().expect("it ends");
    }

    /// Suspends a program until [`Host::resume`], while its connections stay open.
    pub fn pause(&mut self, program: &str) {
        signal(self.process(program).id(), Signal::STOP);
    }

    pub fn resume(&mut self, program: &str) {
        signal(self.process(program).id(), Signal::CONT);
    }

    /// The host's processes: the pid of each as the test sees it, and its command line.
    pub fn processes(&self) -> Vec<(u32, Vec<String>)> {
        let namespace = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let Some(own) = self.init.as_ref().and_then(|init| namespace(init.id())) else { return Vec::new() };
        let parent = |pid: u32| {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
        };
        // A worker is the first process of a PID namespace of its own.
        let is_here = |pid: &u32| {
            [Some(*pid), parent(*pid)].into_iter().flatten().filter_map(namespace).any(|found| found == own)
        };
        let entries = std::fs::read_dir("/proc").expect("/proc is mounted").flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let arguments = |pid: u32| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            Some((pid, line.split_terminator('\0').map(str::to_owned).collect()))
        };
        pids.filter(is_here).filter_map(arguments).collect()
    }

    /// The end of a program's log.
    pub fn log(&self, program: &str) -> String {
        tail(&self.log_file(program))
    }

    fn log_file(&self, program: &str) -> PathBuf {
        self.dir().join(format!("{program}.log"))
    }

    /// The standard output of `naru PROGRAM` since its last start.
    pub fn output(&self, program: &str) -> String {
        std::fs::read_to_string(self.output_file(program)).unwrap_or_default()
    }

    fn output_file(&self, program: &str) -> PathBuf {
        self.dir().join(format!("{program}.out"))
    }

    /// Runs a program on this host.
    pub fn run(&self, program: &str, args: &[&str]) -> CommandOutput {
        let mut command = Command::new(program);
        command.args(args).env("KUBECONFIG", self.kubeconfig()).env("HOME", self.dir());
        self.inside(move || finish(&mut command))
    }

    /// Runs `naru ARGS` on this host. It is terminated after a minute, with the exit code 124.
    pub fn naru<S: AsRef<str>>(&self, args: &[S]) -> CommandOutput {
        let binary = self.binary.display().to_string();
        let args = args.iter().map(AsRef::as_ref);
        self.run("timeout", &["60", &binary].into_iter().chain(args).collect::<Vec<_>>())
    }

    /// Gets `http://AUTHORITY/` from this host and returns the response, whatever its status. An example authority is
    /// `10.4.0.7:8080`.
    pub fn get(&self, authority: &str) -> Result<String, String> {
        let response = self.run("curl", &["-sS", "--max-time", "5", &format!("http://{authority}/")]);
        if response.code == 0 {
            Ok(response.stdout)
        } else {
            Err(format!("from {}: {}", self.name, response.stderr))
        }
    }

    /// A new token of this member's cluster, with which other hosts join. `purpose` is `member` or `node`.
    pub fn token(&self, purpose: &str) -> String {
        let kubeconfig = self.kubeconfig().display().to_string();
        let line = self.naru(&["token", "create", "--for", purpose, "--kubeconfig", &kubeconfig]).ok();
        let token = line.split_whitespace().skip_while(|word| *word != "--token").nth(1);
        token.unwrap_or_else(|| panic!("there is no token in {line:?}")).to_owned()
    }

    /// Imports built samples as images `NAME:v1`.
    pub fn import_samples(&self, names: &[&str]) {
        for name in names {
            self.import(&sample(name), &format!("{name}:v1"));
        }
    }

    /// Imports a WebAssembly file or an archive of `docker save`.
    pub fn import(&self, file: &Path, name: &str) {
        self.naru(&["image", "import", &file.display().to_string(), "--name", name]).ok();
    }

    /// Runs `action` in this host's namespaces, so sockets that it opens belong to this host. The caller must reap any
    /// process started this way, or the host never shuts down.
    pub fn inside<T: Send>(&self, action: impl FnOnce() -> T + Send) -> T {
        let init = self.init.as_ref().unwrap_or_else(|| panic!("{} is switched off", self.name));
        let init = pidfd_open(Pid::from_child(init), PidfdFlags::empty()).expect("the host runs");
        on_own_thread(move || {
            // All threads of a process share one root directory, unless they unshare it.
            unshare(CloneFlags::CLONE_FS).expect("a root directory of its own");
            setns(init, NAMESPACES).expect("the host can be entered");
            action()
        })
    }

    /// Pulls the network cable out, until [`Host::plug_in`].
    pub fn unplug(&self) {
        run("ip", &["link", "set", &self.link(), "down"]);
    }

    pub fn plug_in(&self) {
        run("ip", &["link", "set", &self.link(), "up"]);
    }

    /// Delays every packet that this host sends. Afterwards, it can neither be partitioned nor boot again.
    pub fn delay(&self, duration: std::time::Duration) {
        delay::insert(&self.link(), &bridge(self.address.octets()[2]), duration);
    }

    /// The network's end of this host's link.
    fn link(&self) -> String {
        format!("host{}", self.address.octets()[3])
    }

    /// Cuts the power: all processes of the host are killed, and its directory loses everything that was not flushed.
    pub fn crash(&mut self) {
        self.cut_power(Loss::ContentAndNames);
    }

    /// As [`Host::crash`], with a choice of the data that is lost.
    pub fn cut_power(&mut self, loss: Loss) {
        if self.init.is_none() {
            return;
        }
        let pods = self.pods();
        // The programs stop before the disk does, so that they do not respond to its errors. Containers stop after it,
        // because the unmount of an overlay would flush the whole disk.
        for process in self.programs.values_mut().filter_map(|program| program.process.as_mut()) {
            let _ = process.kill();
        }
        self.disk().cut_power(loss);
        self.switch_off(&pods);
        self.disk().recover();
    }

    fn disk(&mut self) -> &mut Disk {
        self.disk.as_mut().expect("a host on the real disk cannot lose power")
    }

    /// The uids of the pods on this host.
    fn pods(&self) -> Vec<String> {
        let dirs = std::fs::read_dir(self.dir().join("node/pods")).into_iter().flatten().flatten();
        dirs.map(|dir| dir.file_name().display().to_string()).collect()
    }

    /// Kills all processes of the host, and removes the cgroups of `pods`, which no namespace isolates.
    fn switch_off(&mut self, pods: &[String]) {
        let Some(mut init) = self.init.take() else { return };
        let _ = init.kill();
        // The init process exits only when all others are reaped, and these are children of the test.
        for program in self.programs.values_mut() {
            if let Some(mut process) = program.process.take() {
                let _ = process.wait();
            }
        }
        let _ = init.wait();
        // The kernel would remove the link, too, some time later.
        let _ = finish(Command::new("ip").args(["link", "delete", &self.link()]));
        for pod in pods {
            let dirs = format!("*/pod{pod}*");
            let args = ["/sys/fs/cgroup", "-depth", "-type", "d", "-path", &dirs, "-delete"];
            let _ = finish(Command::new("find").args(args));
        }
    }

    /// Switches the host on (again), with its address and its directory. Its programs need [`Host::start_again`].
    pub fn boot(&mut self) {
        assert!(self.init.is_none(), "{} runs already", self.name);
        let mut command = Command::new("sh");
        command.args(["-c", INIT, "sh", &self.name]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut init = on_own_thread(move || {
            unshare(NAMESPACES).expect("namespaces need root");
            command.spawn().expect("a shell")
        });
        let mut said = String::new();
        let output = init.stdout.take().expect("it is piped");
        BufReader::new(output).read_line(&mut said).expect("text");
        assert_eq!(said, "ready\n", "{} does not start", self.name);

        let [.., segment, number] = self.address.octets();
        let (link, pid) = (self.link(), init.id().to_string());
        // Other hosts cache the MAC address, so it stays the same.
        let hardware = format!("02:00:00:00:00:{number:02x}");
        let inner = ["peer", "name", "eth0", "address", &hardware, "netns", &pid];
        run("ip", &[&["link", "add", &link, "type", "veth"][..], &inner].concat());
        run("ip", &["link", "set", &link, "master", &bridge(segment), "up"]);
        self.init = Some(init);
        let (address, router, other) = (self.address, router(segment), 1 - segment);
        // Without duplicate address detection, the IPv6 address is valid at once, and does not appear in the middle of
        // a test.
        let set_up = format!(
            "echo 0 > /proc/sys/net/ipv6/conf/eth0/accept_dad && ip address add {address}/24 dev eth0 && \
             ip link set eth0 up && ip route add 10.0.{other}.0/24 via {router}"
        );
        self.run("sh", &["-c", &set_up]).ok();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for log in ["server.log", "node.log", "node/runtime.log"] {
                let end = tail(&self.dir().join(log));
                if !end.is_empty() {
                    eprintln!("--- the end of {log} on {} ({}):\n{end}", self.name, self.address);
                }
            }
        }
        self.switch_off(&self.pods());
        prepared::save_modules(&self.dir().join("node"));
    }
}

/// Runs `action` on a thread that may change its namespaces, since it exits afterwards.
fn on_own_thread<T: Send>(action: impl FnOnce() -> T + Send) -> T {
    match std::thread::scope(|scope| scope.spawn(action).join()) {
        Ok(value) => value,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

/// The last lines of a file. Empty if there is none.
fn tail(file: &Path) -> String {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
}

#[cfg(test)]
mod system {
    use std::{
        net::{SocketAddr, TcpListener, TcpStream},
        time::Duration,
    };

    use super::*;

    /// Whether `from` reaches port 80 of `to`. A lost packet is sent again after a second.
    fn reaches(from: &Host, to: &Host) -> bool {
        let address = SocketAddr::new(to.address.into(), 80);
        from.inside(|| TcpStream::connect_timeout(&address, Duration::from_secs(3)).is_ok())
    }

    #[test]
    fn a_loss_of_power_keeps_only_flushed_data() {
        let mut network = Network::start();
        let [mut amber, birch] = ["amber", "birch"].map(|name| network.host(name));
        let dir = amber.dir().display().to_string();
        for (loss, left) in [(Loss::ContentAndNames, "flushed 5\n"), (Loss::Content, "flushed 5\nlost 0\n")] {
            let write = r#"cd "$1" && echo text > flushed && sync flushed . && echo text > lost"#;
            amber.run("sh", &["-c", write, "sh", &dir]).ok();
            amber.cut_power(loss);
            amber.boot();
            for host in [&amber, &birch] {
                let list = r#"find "$1" -type f -printf '%f %s\n' | sort"#;
                assert_eq!(host.run("sh", &["-c", list, "sh", &dir]).ok(), left, "{loss:?} on {}", host.name);
            }
        }
        drop(amber);
        assert!(!Path::new(&dir).exists(), "the disk is still mounted");
    }

    #[test]
    fn hosts_reach_each_other_unless_they_are_cut_off() {
        let mut network = Network::start();
        let (mut amber, birch) = (network.host("amber"), network.host("birch"));
        let cedar = network.host_behind_router("cedar");
        let listen = |on: &Host| on.inside(|| TcpListener::bind("0.0.0.0:80").expect("a port"));
        let _servers = [&birch, &cedar].map(listen);
        assert!(reaches(&amber, &birch) && reaches(&amber, &cedar) && reaches(&cedar, &birch));
        assert_eq!(amber.run("hostname", &[]).ok(), "amber\n");

        network.partition(&[&amber], &[&birch]);
        assert!(!reaches(&amber, &birch) && reaches(&amber, &cedar));
        network.heal();
        assert!(reaches(&amber, &birch));
        birch.unplug();
        assert!(!reaches(&amber, &birch));
        birch.plug_in();
        assert!(reaches(&amber, &birch));

        amber.crash();
        amber.boot();
        assert!(reaches(&amber, &birch) && reaches(&amber, &cedar));
    }
}
