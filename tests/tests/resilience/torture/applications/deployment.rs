//! Three hosts, each a member and a node with default settings, and the applications on them.

use std::{collections::BTreeMap, net::SocketAddr, path::Path, process::Command, time::Duration};

use naru_tests::{
    CommandOutput, Kubectl,
    api::Api,
    eventually, eventually_within, finish, guest,
    hosts::{Host, Illness, Network},
    linux::run,
    members::{NAMES, leader},
    naru_binary, prepared, sample,
};
use serde_json::Value;
use tempfile::TempDir;

use super::{
    data,
    fault::{Fault, Process},
    traffic::IDLE_APPLICATIONS,
};

pub const GATEWAY_PORT: u16 = 8800;
/// The applications that get requests all the time.
const BUSY_APPLICATIONS: [&str; 6] = ["hello", "counter", "caller", "bank", "album", "linux"];
/// A server that exits at once on SIGTERM, as those of Go and Node.js do.
const LINUX_SERVER: &str = r#"mkdir /tmp/cgi-bin
cat >/tmp/cgi-bin/slow <<'END'
#!/bin/sh
sleep 0.2; printf 'Content-Type: text/plain\r\n\r\ndone'
END
chmod +x /tmp/cgi-bin/slow; trap exit TERM; httpd -f -p "$PORT" -h /tmp & wait"#;

pub struct Deployment {
    pub hosts: [Host; 3],
    pub network: Network,
    /// The home directory of the user on the test's own host.
    home: TempDir,
}

impl Deployment {
    pub async fn start() -> Self {
        let mut network = Network::start();
        let mut hosts = NAMES.map(|name| network.host(name));
        start_cluster(&mut hosts).await;
        let deployment = Self { hosts, network, home: tempfile::tempdir().expect("a directory") };
        deployment.wait_for_nodes().await;
        for name in IDLE_APPLICATIONS {
            deployment.deploy(name, &sample("hello"), &[]);
        }
        deployment.hosts[0].import(&prepared::linux_image("busybox"), "busybox:v1");
        deployment.deploy_busy_applications(&[]);
        deployment
    }

    pub fn deploy_busy_applications(&self, flags: &[&str]) {
        let bank = self.home.path().join("bank");
        data::write_project(&bank);
        let files = [guest("service02"), sample("counter"), guest("service02"), bank, guest("wasmcloud")];
        for (name, file) in BUSY_APPLICATIONS.iter().zip(files) {
            self.deploy(name, &file, flags);
        }
        self.deploy("linux", Path::new("busybox:v1"), &[flags, &["--", "sh", "-c", LINUX_SERVER]].concat());
    }

    fn deploy(&self, name: &str, file: &Path, flags: &[&str]) {
        // Names under `.localhost` are not served to other hosts.
        let host = format!("{name}.test");
        self.naru(
            &[&["deploy", &file.display().to_string(), "--name", name, "--host", &host], flags].concat(),
        )
        .ok();
    }

    /// Runs `naru` on the test's own host.
    pub fn naru(&self, args: &[&str]) -> CommandOutput {
        let mut command = Command::new(naru_binary());
        finish(command.args(args).env("KUBECONFIG", self.hosts[0].kubeconfig()).env("HOME", self.home.path()))
    }

    /// kubectl for a member other than that of the host with this index.
    pub fn kubectl_beside(&self, host: usize) -> Kubectl {
        Kubectl::new("1.34", &self.hosts[(host + 1) % self.hosts.len()].kubeconfig(), self.home.path())
    }

    pub fn gateways(&self) -> Vec<SocketAddr> {
        self.hosts.iter().map(|host| (host.address, GATEWAY_PORT).into()).collect()
    }

    /// The index of the host on which `fault` does the most harm.
    pub async fn victim(&self, fault: Fault) -> usize {
        // The groups may have different leaders, so the faults take turns.
        let is_for_key_value =
            matches!(fault, Fault::QuickReboot | Fault::Partition { seconds: 41 } | Fault::Drain);
        let is_leader = format!(
            r#"naru_store_is_leader{{store="{}"}} 1"#,
            if is_for_key_value { "keyvalue" } else { "data" }
        );
        let mut leader = 0;
        for (index, host) in self.hosts.iter().enumerate() {
            let metrics = Api::with(&host.kubeconfig()).await.get("/metrics").await.bytes;
            if String::from_utf8_lossy(&metrics).contains(&is_leader) {
                leader = index;
            }
        }
        let nodes = self.nodes_of_applications().await.unwrap_or_default();
        // With two replicas each on three hosts, one host has both.
        let has_replica = |index: &usize| {
            ["hello", "linux"]
                .iter()
                .all(|name| nodes.get(*name).is_some_and(|nodes| nodes.contains(&self.hosts[*index].name)))
        };
        let harms_store = matches!(
            fault,
            Fault::Kill(Process::Server)
                | Fault::Freeze(Process::Server)
                | Fault::Ill(_)
                | Fault::DamageWhileStopped
                | Fault::DamageWhileRunning
                | Fault::PowerLoss
                | Fault::FullDisk
        );
        if harms_store || has_replica(&leader) {
            return leader;
        }
        (0..self.hosts.len()).find(has_replica).unwrap_or(leader)
    }

    async fn list(&self, path: &str) -> Result<Vec<Value>, String> {
        let api = Api::with(&self.hosts[0].kubeconfig()).await;
        let reply = api.try_send("GET", path, "", naru_tests::REQUEST_TIMEOUT).await.ok_or("no response")?;
        reply.json()["items"].as_array().cloned().ok_or_else(|| reply.json().to_string())
    }

    /// The node of each pod, by application. A pod that is not ready, or is being deleted, has an empty name.
    async fn nodes_of_applications(&self) -> Result<BTreeMap<String, Vec<String>>, String> {
        let mut nodes = BTreeMap::<String, Vec<String>>::new();
        for pod in self.list("/api/v1/namespaces/default/pods").await? {
            if pod["status"]["phase"] == "Failed" || pod["status"]["phase"] == "Succeeded" {
                continue;
            }
            let serves = is_ready(&pod) && pod["metadata"]["deletionTimestamp"].is_null();
            let node = pod["spec"]["nodeName"].as_str().filter(|_| serves).unwrap_or_default();
            let application =
                pod["metadata"]["labels"]["app.kubernetes.io/instance"].as_str().unwrap_or_default();
            nodes.entry(application.into()).or_default().push(node.into());
        }
        Ok(nodes)
    }

    /// Waits until all nodes are ready, and have no taint.
    async fn wait_for_nodes(&self) {
        eventually("the nodes are ready", async || {
            let nodes = self.list("/api/v1/nodes").await?;
            let is_usable = |node: &&Value| is_ready(node) && node["spec"]["taints"][0].is_null();
            if nodes.iter().filter(is_usable).count() == self.hosts.len() {
                return Ok(());
            }
            Err(nodes
                .iter()
                .map(|node| format!("{} {}\n", node["spec"], node["status"]["conditions"]))
                .collect::<Vec<_>>()
                .concat())
        })
        .await;
    }

    /// Waits until the cluster can take the next failure: each application has two replicas, on different nodes.
    pub async fn settle(&self) {
        self.wait_for_nodes().await;
        eventually("each application has two replicas apart", async || {
            let nodes = self.nodes_of_applications().await?;
            let are_apart = |nodes: &Vec<String>| {
                matches!(&nodes[..], [one, other] if one != other && !one.is_empty() && !other.is_empty())
            };
            let has_all = nodes.len() == BUSY_APPLICATIONS.len() + IDLE_APPLICATIONS.len();
            if has_all && nodes.values().all(are_apart) { Ok(()) } else { Err(format!("{nodes:?}")) }
        })
        .await;
    }

    /// Waits until `naru status` names the illness of the host with this index.
    pub async fn status_names(&self, host: usize, illness: Illness) {
        let problem = match illness {
            Illness::StalledDisk => "has a disk that finishes no writes",
            Illness::CutLink | Illness::OneWayLoss => "has no contact with",
            Illness::LargePacketLoss => "loses large packets",
            Illness::RandomLoss => return, // TCP hides it.
        };
        let warning = format!("the server {} {problem}", self.hosts[host].name);
        eventually(&warning, async || {
            let warnings = self.naru(&["status"]).stderr;
            if warnings.contains(&warning) { Ok(()) } else { Err(warnings) }
        })
        .await;
    }

    /// Checks that a request to the Linux application counts once, also at the host without a replica. To be called before
    /// any other request.
    pub async fn check_request_count(&self) {
        for gateway in self.gateways() {
            run("curl", &["-sS", "-H", "Host: linux.test", &format!("http://{gateway}/cgi-bin/slow")]);
        }
        eventually("each request is counted", async || {
            let status = self.naru(&["status", "linux", "-o", "json"]).stdout;
            let is_counted =
                serde_json::from_str::<Value>(&status).is_ok_and(|status| status[0]["requests"] == 3);
            if is_counted { Ok(()) } else { Err(status) }
        })
        .await;
    }

    pub async fn wait_until_idle(&self) {
        for name in IDLE_APPLICATIONS {
            eventually_within(Duration::from_mins(3), &format!("{name} is idle"), async || {
                let status = self.naru(&["status", name, "-o", "json"]).stdout;
                let is_idle =
                    serde_json::from_str::<Value>(&status).is_ok_and(|status| status[0]["state"] == "idle");
                if is_idle { Ok(()) } else { Err(status) }
            })
            .await;
        }
    }

    /// Returns when the nodes have been started, but are not ready yet.
    pub async fn restore_on_fresh_hosts(&mut self) {
        let file = self.home.path().join("snapshot").display().to_string();
        self.naru(&["snapshot", "save", &file]).ok();
        for host in &mut self.hosts {
            host.unplug();
            host.crash();
        }
        self.hosts = ["dogwood", "elm", "fir"].map(|name| self.network.host(name));
        let dir = self.hosts[0].dir().join("server").display().to_string();
        self.hosts[0].naru(&["snapshot", "restore", &file, "--data-dir", &dir]).ok();
        start_cluster(&mut self.hosts).await;
    }

    /// Prints the pods, nodes and recent events, for a failed test.
    pub fn print_state(&self) {
        let kubectl = self.kubectl_beside(0);
        println!("{}", kubectl.run(&["get", "pods,nodes", "--output=wide"]).stdout);
        let events = kubectl.run(&["events", "--types=Warning"]).stdout;
        let lines: Vec<_> = events.lines().collect();
        println!("{}", lines[lines.len().saturating_sub(20)..].join("\n"));
    }
}

pub async fn start_cluster(hosts: &mut [Host; 3]) {
    let [first, others @ ..] = &mut *hosts;
    first.start(&first.server_arguments(&[]));
    first.server_is_ready().await;
    let (member_token, node_token) = (first.token("member"), first.token("node"));
    for host in others {
        host.join_as_member(&first.url(), &member_token).await;
    }
    leader(&hosts[0], hosts.len()).await;
    for host in hosts {
        host.join_as_default_node(&host.url(), &node_token);
    }
}

/// Whether a pod or a node has the condition `Ready`.
pub fn is_ready(object: &Value) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
