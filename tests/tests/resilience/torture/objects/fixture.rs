//! Three hosts with the application `objects`.

use std::{fs, net::SocketAddr};

use naru_tests::{
    CommandOutput, DEADLINE, Kubectl, REQUEST_TIMEOUT,
    api::Api,
    applications::Server,
    checkout, eventually, eventually_within, finish,
    hosts::{Host, Network},
    javascript::{cache_home, copy_into, fetch_workerd},
    linux::run,
    members::NAMES,
    naru_command, prepared,
};
use serde_json::Value;
use tempfile::TempDir;

use crate::torture::applications::deployment::{GATEWAY_PORT, is_ready, start_cluster};

pub const APPLICATION: &str = "objects";
/// The container of the application's blobs that is workerd's bucket.
pub const CONTAINER: &str = "workerd.objects";
/// Names under `.localhost` are not served to other hosts.
const HOST: &str = "objects.test";

pub struct Fixture {
    pub hosts: [Host; 3],
    pub network: Network,
    /// Has the project, in a directory of the application's name, and snapshots.
    dir: TempDir,
    /// Has the stand-in for the base image.
    _registry: Server,
}

/// A ready pod of the application.
pub struct Replica {
    pub pod: String,
    /// An index into [`Fixture::hosts`].
    pub host: usize,
    /// That of workerd.
    pub pid: u32,
    address: String,
}

impl Fixture {
    pub async fn start() -> Self {
        naru_test_needs::programs(&["node", "npm", "skopeo"]);
        fetch_workerd();
        let mut network = Network::start();
        let mut hosts = NAMES.map(|name| network.host(name));
        start_cluster(&mut hosts).await;

        let registry = Server::registry().await;
        let base = format!("{}/curl:v1", registry.address);
        let from = format!("docker-archive:{}", prepared::linux_image("curl").display());
        let to = format!("docker://{base}");
        run("skopeo", &["copy", "--quiet", "--insecure-policy", "--dest-tls-verify=false", &from, &to]);
        let dir = tempfile::tempdir().expect("a directory");
        let project = dir.path().join(APPLICATION);
        copy_into(&checkout("tests/projects/objects"), &project);
        fs::write(project.join("naru.toml"), format!("engine = 'workerd'\nbuild.base = '{base}'"))
            .expect("a file");

        let fixture = Self { hosts, network, dir, _registry: registry };
        fixture.kubectl().run(&["wait", "--for=create", "nodes", NAMES[0], NAMES[1], NAMES[2]]).ok();
        fixture.kubectl().run(&["wait", "--for=condition=Ready", "nodes", "--all", "--timeout=60s"]).ok();
        fixture.deploy(&[]);
        fixture.replicas().await;
        fixture
    }

    pub fn deploy(&self, flags: &[&str]) {
        // A debug build compiles the sidecar slowly.
        self.naru(&[&["deploy", "--host", HOST, "--timeout", "8m"], flags].concat()).ok();
    }

    /// Runs `naru` in the project's directory, on the test's own host.
    pub fn naru(&self, args: &[&str]) -> CommandOutput {
        let mut command = naru_command();
        command.args(args).current_dir(self.dir.path().join(APPLICATION)).envs([cache_home()]);
        finish(command.env("KUBECONFIG", self.hosts[0].kubeconfig()))
    }

    pub async fn api(&self) -> Api {
        Api::with(&self.hosts[0].kubeconfig()).await
    }

    fn kubectl(&self) -> Kubectl {
        Kubectl::new("1.34", &self.hosts[0].kubeconfig(), self.dir.path())
    }

    pub fn gateways(&self) -> [SocketAddr; 3] {
        self.hosts.each_ref().map(|host| (host.address, GATEWAY_PORT).into())
    }

    /// Waits until the application has just two pods, which are ready and on different hosts.
    pub async fn replicas(&self) -> [Replica; 2] {
        let api = self.api().await;
        eventually_within(3 * DEADLINE, "the application has two replicas apart", async || {
            let reply = api.try_send("GET", "/api/v1/namespaces/default/pods", "", REQUEST_TIMEOUT).await;
            let list = reply.ok_or("no response")?.json();
            let pods = list["items"].as_array().into_iter().flatten();
            // After a restore on fresh hosts, the pods of the lost ones stay until their nodes are removed.
            let pods = pods.filter(|pod| self.hosts.iter().any(|host| pod["spec"]["nodeName"] == host.name));
            let replicas: Option<Vec<_>> = pods.map(|pod| self.replica(pod)).collect();
            let pair = replicas.and_then(|replicas| <[Replica; 2]>::try_from(replicas).ok());
            pair.filter(|[one, other]| one.host != other.host).ok_or("other pods")
        })
        .await
    }

    fn replica(&self, pod: &Value) -> Option<Replica> {
        let host = self.hosts.iter().position(|host| pod["spec"]["nodeName"] == host.name)?;
        let is_script =
            |arguments: &[String]| arguments.get(1).is_some_and(|path| path.ends_with("/start-workerd.sh"));
        let (script, _) =
            self.hosts[host].processes().into_iter().find(|(_, arguments)| is_script(arguments))?;
        // Once the pod is ready, workerd is the script's only child.
        let pid = naru_tests::bench::children(script).pop()?;
        let (name, address) = (pod["metadata"]["name"].as_str()?, pod["status"]["podIP"].as_str()?);
        let serves = is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null();
        serves.then(|| Replica { pod: name.into(), host, pid, address: address.into() })
    }

    /// The replica that runs the counter with this name.
    pub async fn owner(&self, name: &str) -> Replica {
        let (replicas, path) = (self.replicas().await, format!("/owner?name={name}"));
        let pod = eventually("the object responds", async || self.get(&path).await).await;
        replicas.into_iter().find(|replica| pod == replica.pod).expect("a replica owns it")
    }

    /// Sends a request to this replica, past the gateways. It must succeed.
    pub fn ask(&self, replica: &Replica, path: &str) -> Value {
        let url = format!("http://{}:8080{path}", replica.address);
        let body = self.hosts[replica.host].run("curl", &["-sS", "--fail", "--max-time", "300", &url]).ok();
        serde_json::from_str(&body).expect("JSON")
    }

    /// Tries the gateways in turn, and returns the first successful response.
    pub async fn get(&self, path: &str) -> Result<Value, String> {
        let client = http_client();
        let requests = self.gateways().map(|gateway| send(&client, gateway, path));
        let mut errors = Vec::new();
        for request in requests {
            match request.await {
                Ok(value) => return Ok(value),
                Err(error) => errors.push(error),
            }
        }
        Err(errors.join("; "))
    }

    pub async fn count(&self, name: &str) -> u64 {
        let path = format!("/count?name={name}");
        eventually("the counter responds", async || self.get(&path).await).await.as_u64().expect("a number")
    }

    /// Waits until a counter has at least this value.
    pub async fn wait_for_count(&self, name: &str, least: u64) {
        eventually(&format!("{name} has counted to {least}"), async || {
            let count = self.count(name).await;
            if count >= least { Ok(()) } else { Err(count) }
        })
        .await;
    }

    /// Returns the file.
    pub fn save_snapshot(&self) -> String {
        let file = self.dir.path().join("snapshot").display().to_string();
        self.naru(&["snapshot", "save", &file]).ok();
        file
    }

    pub async fn restore_on_fresh_hosts(&mut self, snapshot: &str) {
        for host in &mut self.hosts {
            host.unplug();
            host.crash();
        }
        self.hosts = ["dogwood", "elm", "fir"].map(|name| self.network.host(name));
        let dir = self.hosts[0].dir().join("server").display().to_string();
        self.hosts[0].naru(&["snapshot", "restore", snapshot, "--data-dir", &dir]).ok();
        start_cluster(&mut self.hosts).await;
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // A host that is switched off has no kubeconfig to read.
        if !std::thread::panicking() || self.hosts[0].processes().is_empty() {
            return;
        }
        let logs =
            ["logs", "--selector=app.kubernetes.io/instance", "--all-containers", "--prefix", "--tail=40"];
        let previous = [&logs[..], &["--previous", "--ignore-errors"]].concat();
        for args in
            [&["get", "pods,nodes", "--output=wide"][..], &["events", "--types=Warning"], &logs, &previous]
        {
            eprintln!("{}", self.kubectl().run(&[args, &["--request-timeout=10s"]].concat()).stdout);
        }
    }
}

impl Replica {
    pub fn other_hosts(&self) -> [usize; 2] {
        [(self.host + 1) % 3, (self.host + 2) % 3]
    }
}

pub fn http_client() -> reqwest::Client {
    // Loading the host's root certificates is slow.
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(REQUEST_TIMEOUT);
    client.build().expect("an HTTP client")
}

/// Sends a POST, which no gateway may repeat.
pub async fn send(client: &reqwest::Client, gateway: SocketAddr, path: &str) -> Result<Value, String> {
    let exchange = async {
        let response = client.post(format!("http://{gateway}{path}")).header("host", HOST).send().await?;
        reqwest::Result::Ok((response.status(), response.text().await?))
    };
    match exchange.await {
        Ok((status, body)) if status == 200 => serde_json::from_str(&body).map_err(|_| body),
        Ok((status, body)) => Err(format!("{status} {}", body.trim_end())),
        Err(error) => Err(format!("{:#}", anyhow::Error::from(error.without_url()))),
    }
}
