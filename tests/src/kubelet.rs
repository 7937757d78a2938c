//! Kubernetes' own kubelet on `naru runtime`, as a second node of a test's cluster.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::Signal;
use serde_json::json;

use crate::{ANY_DISK, Cluster, eventually, kubectl::tool, linux::run, naru_binary, signal};

/// The node's name.
pub const NODE: &str = "stock";
/// The node's address. It could also occur in a Naru cluster's range, and the runtime must not mistake it for such an
/// address.
const NODE_IP: &str = "10.4.0.1";
/// The values below `/proc/sys` that a kubelet sets for the whole host.
const SYSCTLS: [&str; 6] = [
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
];

/// A kubelet and its runtime. Dropping this stops both, and their containers.
pub struct Kubelet {
    pub dir: PathBuf,
    /// The parent cgroup of all of this kubelet's pods.
    pub cgroup: String,
    runtime: Child,
    kubelet: Child,
}

impl Kubelet {
    /// Joins the cluster with a token. Pods get `name_server` as their cluster's DNS. The test must have a network and shared mounts
    /// of its own.
    pub async fn join(cluster: &Cluster, name_server: &str) -> Self {
        let dir = cluster.temp_dir().join(NODE);
        fs::create_dir_all(dir.join("cni")).expect("a directory");
        shield_host(&dir);
        run("ip", &["link", "add", "machine", "type", "bridge"]);
        run("ip", &["address", "add", NODE_IP, "dev", "machine"]);
        let cgroup = format!("kubelet-test-{}", std::process::id());
        make_cgroup(&cgroup);
        let write = |name: &str, value: serde_json::Value| {
            fs::write(dir.join(name), value.to_string()).expect("a file");
        };
        let ipam = json!({"type": "host-local", "dataDir": dir.join("ipam"), "subnet": "172.30.0.0/24"});
        let bridge = json!({"type": "bridge", "bridge": "pods", "isDefaultGateway": true, "ipam": ipam});
        write("cni/pods.conflist", json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}));
        let ca = cluster.data_dir().join("server/pki/ca.crt");
        write("bootstrap.json", bootstrap_config(cluster, &ca));
        write(
            "kubelet.json",
            json!({
                "apiVersion": "kubelet.config.k8s.io/v1beta1",
                "kind": "KubeletConfiguration",
                "containerRuntimeEndpoint": format!("unix://{}/runtime/runtime.sock", dir.display()),
                "authentication": {"x509": {"clientCAFile": ca}},
                "clusterDNS": [name_server],
                "clusterDomain": "cluster.local",
                "cgroupRoot": format!("/{cgroup}"),
                "failCgroupV1": false,
                "failSwapOn": false,
                "makeIPTablesUtilChains": false,
                "volumePluginDir": dir.join("plugins"),
                "evictionHard": {"nodefs.available": "0%"},
                "imageGCHighThresholdPercent": 100,
                "featureGates": {"PodAndContainerStatsFromCRI": true},
            }),
        );
        let runtime = start_runtime(&dir);
        let socket = dir.join("runtime/runtime.sock");
        eventually("the runtime serves", async || std::os::unix::net::UnixStream::connect(&socket)).await;
        let mut command = Command::new(tool("kubelet"));
        command
            .args([
                "--config=kubelet.json",
                "--bootstrap-kubeconfig=bootstrap.json",
                "--kubeconfig=kubeconfig",
            ])
            .args(["--hostname-override", NODE, "--node-ip", NODE_IP]);
        let kubelet = start(&mut command, &dir, "kubelet.log");
        Self { dir, cgroup, runtime, kubelet }
    }

    /// Kills the runtime with `kill -9`, and starts a new one.
    pub fn restart_runtime(&mut self) {
        self.runtime.kill().expect("it can be killed");
        self.runtime.wait().expect("it ends");
        self.runtime = start_runtime(&self.dir);
    }
}

impl Drop for Kubelet {
    fn drop(&mut self) {
        for process in [&mut self.kubelet, &mut self.runtime] {
            signal(process.id(), Signal::KILL);
            let _ = process.wait();
        }
        // Containers are only left if the test has failed.
        let script = "find /sys/fs/cgroup -path \"*/$1/*\" -name cgroup.procs -exec cat {} + | xargs -r kill -KILL
            for _ in $(seq 50); do find /sys/fs/cgroup -depth -type d -path \"*/$1*\" -delete && break; sleep 0.1; done
            grep -o \" $2/[^ ]*\" /proc/self/mountinfo | tac | xargs -r umount --lazy";
        let mut command = Command::new("sh");
        let _ = command.args(["-c", script, "sh", &self.cgroup]).arg(&self.dir).output();
        if std::thread::panicking() {
            for log in ["runtime.log", "kubelet.log"] {
                eprintln!("--- {log}:\n{}", fs::read_to_string(self.dir.join(log)).unwrap_or_default());
            }
        }
    }
}

/// The program `criu` or `checkpointctl`.
pub fn checkpoint_tool(name: &str) -> PathBuf {
    tool(&format!("checkpoints/{name}"))
}

fn start_runtime(dir: &Path) -> Child {
    let path = format!("{}:{}", tool("checkpoints").display(), std::env::var("PATH").expect("a PATH"));
    let mut command = Command::new(naru_binary());
    command
        .args(["runtime", "--node-ip", NODE_IP, "--data-dir=runtime", "--cni-conf-dir=cni"])
        .args(ANY_DISK);
    start(command.env("PATH", path), dir, "runtime.log")
}

fn start(command: &mut Command, dir: &Path, log: &str) -> Child {
    let log = File::options().create(true).append(true).open(dir.join(log)).expect("a log");
    command
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .expect("it starts")
}

/// Puts the test's own files in the place of those that a kubelet writes. So the kubelet's directory is on another file
/// system than the runtime's.
fn shield_host(dir: &Path) {
    for place in ["/var/lib", "/var/log"] {
        run("mount", &["-t", "tmpfs", "tmpfs", place]);
    }
    for name in SYSCTLS {
        let (real, own) = (format!("/proc/sys/{name}"), dir.join(name.replace('/', ".")));
        fs::write(&own, "0").expect("a file");
        run("mount", &["--bind", &own.to_string_lossy(), &real]);
    }
}

/// Makes a cgroup in all hierarchies.
fn make_cgroup(name: &str) {
    let root = Path::new("/sys/fs/cgroup");
    let below = fs::read_dir(root).expect("cgroups").flatten().map(|entry| entry.path());
    let is_v2 = root.join("cgroup.controllers").exists();
    for hierarchy in if is_v2 { vec![root.to_owned()] } else { below.collect() } {
        fs::create_dir_all(hierarchy.join(name)).expect("a cgroup");
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if let Ok(all) = fs::read(hierarchy.join(file)) {
                fs::write(hierarchy.join(name).join(file), all).expect("the host's CPUs");
            }
        }
    }
}

/// The kubeconfig with which a kubelet requests its certificate.
fn bootstrap_config(cluster: &Cluster, ca: &Path) -> serde_json::Value {
    let command = cluster.naru(&["token", "create"]).ok();
    let after = |flag| command.split_whitespace().skip_while(|word| *word != flag).nth(1).expect("a value");
    // The token's last segment is the hash of the cluster's CA, which only `naru node` accepts.
    let (token, _) = after("--token").rsplit_once('.').expect("a token");
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "naru", "cluster": {"server": after("--join"), "certificate-authority": ca}}],
        "users": [{"name": "joining", "user": {"token": token}}],
        "contexts": [{"name": "naru", "context": {"cluster": "naru", "user": "joining"}}],
        "current-context": "naru",
    })
}
