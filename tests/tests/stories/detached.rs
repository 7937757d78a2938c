//! A cluster in the background: `up --detach`, `down`, `doctor` and `kubeconfig --merge`.

use std::{
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use naru_tests::{
    ANY_DISK, CommandOutput, Foreground, Kubectl, bench::children, eventually, finish, naru_command, signal,
};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

const OTHER_KUBECONFIG: &str = "\
apiVersion: v1
kind: Config
current-context: work
clusters: [{name: work, cluster: {server: 'https://127.0.0.1:1'}}]
contexts: [{name: work, context: {cluster: work, user: work}}]
users: [{name: work, user: {token: secret}}]
";

/// A user's home directory. Its cluster is stopped when it is dropped.
pub struct Home(TempDir);

impl Home {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub fn dir(&self) -> &Path {
        self.0.path()
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = naru_command();
        command.args(args).env("HOME", self.0.path()).env("NARU_LOG_DIR", self.path("logs"));
        command.env_remove("KUBECONFIG");
        command
    }

    fn naru(&self, args: &[&str]) -> CommandOutput {
        finish(&mut self.command(args))
    }

    fn up(&self, listen: &str) -> Command {
        let mut command = self.command(&["up", "--detach", "--network", "loopback", "--listen", listen]);
        command.args(ANY_DISK);
        command
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.naru(&[args, &["-o", "json"]].concat()).ok()).unwrap()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.naru(&["down"]);
    }
}

#[test]
fn a_detached_cluster_runs_until_it_is_stopped() {
    let home = Home::new();
    // This also waits until no process has the command's output open.
    let ready = finish(&mut home.up("127.0.0.1:0")).ok();
    assert!(ready.starts_with("naru is ready") && ready.lines().count() == 1, "{ready}");
    assert!(std::fs::read_to_string(home.path(".naru/naru.log")).unwrap().contains(&ready));
    let refused = finish(&mut home.up("127.0.0.1:0")).refused();
    assert!(refused.contains("`naru down`") && refused.lines().count() == 1, "{refused}");

    home.naru(&["token", "create", "--description", "birch"]).ok();
    assert_eq!(home.json(&["token", "ls"])[0]["description"], "birch");
    home.naru(&["kv", "--store=default", "put", "colour", "red"]).ok();
    assert_eq!(home.json(&["kv", "--store=default", "ls"])[0], "colour");
    assert_eq!(home.json(&["kv", "ls", "--stores"])["stores"]["default"]["keys"], 1);
    assert!(home.json(&["image", "ls"]).is_array());

    let config = home.path(".kube/config");
    std::fs::create_dir(home.path(".kube")).unwrap();
    std::fs::write(&config, OTHER_KUBECONFIG).unwrap();
    assert!(home.naru(&["kubeconfig", "--merge"]).ok().contains("use-context naru"));
    let kubectl = Kubectl::new("1.34", &config, home.0.path());
    assert_eq!(kubectl.run(&["config", "current-context"]).ok(), "work\n");
    assert_eq!(kubectl.run(&["--context", "naru", "get", "nodes", "-o", "name"]).ok(), "node/naru\n");

    let finding = home.json(&["doctor"])[0]["details"].to_string();
    let pid: u32 = finding.split("(process ").nth(1).unwrap().trim_end_matches([')', '"']).parse().unwrap();
    let [runtime] = children(pid)[..] else { panic!("one runtime") };
    let mistaken = home.naru(&["down", "--data-dir", &home.path("other").display().to_string()]).refused();
    assert!(mistaken.contains(&home.path(".naru").display().to_string()), "{mistaken}");
    assert!(home.naru(&["down"]).ok().starts_with("naru is stopped"));
    assert!(!PathBuf::from(format!("/proc/{runtime}")).exists());
    assert!(home.naru(&["down"]).ok().starts_with("no cluster runs"));
}

#[tokio::test]
async fn settings_and_node_stay_the_same_whichever_command_starts_the_cluster() {
    let home = Home::new();
    let kubectl = Kubectl::new("1.34", &home.path(".naru/kubeconfig"), home.0.path());
    let flags = || kubectl.run(&["get", "--raw", "/flagz"]).ok();
    let annotations =
        || kubectl.run(&["get", "ingressclass", "naru", "-o", "jsonpath={.metadata.annotations}"]).ok();
    let refused =
        finish(home.up("127.0.0.1:0").args(["--acme-email", "ops@example.com", "--nodes", "2"])).refused();
    assert!(refused.contains("ports 80 and 443"), "{refused}");
    let first = ["--snapshot-interval", "6h", "--max-instances", "77", "--domain", "apps.example.com"];
    let ready = finish(home.up("127.0.0.1:0").args(first)).ok();
    assert!(ready.contains("serves 1 node") && ready.contains("names under apps.example.com"), "{ready}");
    home.naru(&["down"]).ok();

    // The commands of the systemd units.
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let [dir, node_dir, credentials] =
        [".naru", &format!(".naru/nodes/{}", host.trim()), ".naru/bootstrap-kubeconfig"]
            .map(|path| home.path(path).display().to_string());
    let mut server = Foreground::start(&mut home.command(&["server", "--data-dir", &dir]));
    server.prints("naru server is ready").await;
    let as_node = ["node", "--data-dir", &node_dir, "--bootstrap-kubeconfig", &credentials];
    let mut node = Foreground::start(&mut home.command(&as_node));
    node.prints("the node naru joins").await;
    assert!(node.output().contains("max-instances=77"), "{}", node.output());
    assert!(flags().contains("snapshot-interval=6h") && annotations().contains("apps.example.com"));
    let runtime = std::fs::read_to_string(home.path(".naru/nodes/naru/runtime/runtime.pid")).unwrap();
    assert!(home.naru(&["down"]).ok().starts_with("naru is stopped"));
    let command_line = std::fs::read(format!("/proc/{}/cmdline", runtime.trim()));
    assert!(command_line.unwrap_or_default().is_empty(), "the runtime still runs");

    let file = home.path(".naru/settings.toml");
    let settings = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, settings.replace("snapshot-interval = \"6h\"\n", "")).unwrap();
    let started = home.naru(&["up", "--detach", "--domain", ""]);
    assert!(started.code == 0 && started.stderr.contains("max-instances=77"), "{started:?}");
    assert!(!flags().contains("snapshot-interval") && !annotations().contains("apps.example.com"));
    assert_eq!(kubectl.run(&["get", "nodes", "-o", "name"]).ok(), "node/naru\n");
}

#[tokio::test]
async fn a_start_that_fails_or_is_interrupted_leaves_no_cluster() {
    let home = Home::new();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let refused = finish(&mut home.up(&other.local_addr().unwrap().to_string())).refused();
    assert!(refused.contains("cannot serve the API") && refused.lines().count() == 1, "{refused}");
    assert!(home.naru(&["down"]).ok().starts_with("no cluster runs"));

    // The cluster is not ready before the manifest has ended.
    let home = Home::new();
    let mut up = home.up("127.0.0.1:0");
    let mut up = up.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let _manifest = up.stdin.take();
    let kubeconfig = home.path(".naru/kubeconfig");
    eventually("the cluster starts", async || kubeconfig.metadata()).await;
    signal(up.id(), Signal::INT);
    let stderr = String::from_utf8(up.wait_with_output().unwrap().stderr).unwrap();
    assert!(stderr.contains("the start was interrupted"), "{stderr}");
    assert!(home.naru(&["down"]).ok().starts_with("no cluster runs"));
}
