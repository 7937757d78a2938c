//! Control plane, agent and runtime as separate processes: each can fail without stopping the others.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use naru_tests::{
    ANY_DISK, Echo, Kubectl, eventually, https::tls_secret, linux, naru_binary, naru_command, prepared,
    rounds, sample, signal, web,
};
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// The names of the test's nodes.
const NAMES: [&str; 2] = ["amber", "birch"];

/// A cluster of `naru server` and `naru node` processes.
struct SplitCluster {
    dir: TempDir,
    server: Child,
    nodes: BTreeMap<&'static str, Child>,
}

impl SplitCluster {
    fn start(nodes: &[&'static str], server_args: &[&str]) -> Self {
        Self::start_in("loopback", nodes, server_args)
    }

    fn start_in(network: &str, nodes: &[&'static str], server_args: &[&str]) -> Self {
        let _ = naru_trust::crypto_provider().install_default();
        let dir = tempfile::Builder::new().prefix("naru-parts-").tempdir().unwrap();
        let data = dir.path().join("server");
        let args = ["server", "--network", network, "--listen", "127.0.0.1:0", "--data-dir", text(&data)];
        let mut server = spawn(dir.path(), "server", &[&args, server_args].concat());
        wait_for_line(&dir.path().join("server.out"), "naru server is ready", &mut server);
        let mut cluster = Self { dir, server, nodes: BTreeMap::new() };
        for name in nodes {
            cluster.start_node(name);
        }
        cluster
    }

    fn start_node(&mut self, name: &'static str) {
        self.start_node_from(&naru_binary(), name);
    }

    fn start_node_from(&mut self, binary: &Path, name: &'static str) {
        self.start_node_with(binary, name, ["--kubeconfig", "server/kubeconfig"]);
    }

    fn start_node_with(&mut self, binary: &Path, name: &'static str, [flag, file]: [&str; 2]) {
        prepared::restore_modules(&self.dir.path().join(name));
        let file = self.dir.path().join(file);
        // The data directory is relative to that of `spawn`.
        let args = ["node", flag, text(&file), "--name", name, "--data-dir", name];
        self.nodes.insert(name, spawn_from(binary, self.dir.path(), name, &[&args[..], &ANY_DISK].concat()));
    }

    fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("server/kubeconfig")
    }

    fn kubectl(&self) -> Kubectl {
        Kubectl::new("1.34", &self.kubeconfig(), self.dir.path())
    }

    /// The runtime that a node started, which is no child of this test.
    fn runtime_pid(&self, node: &str) -> Option<u32> {
        let text = std::fs::read_to_string(self.dir.path().join(node).join("runtime/runtime.pid")).ok()?;
        text.trim().parse().ok()
    }

    /// `kill -9` of a node's agent. Its runtime and its containers keep running.
    fn kill_node(&mut self, name: &str) {
        let mut node = self.nodes.remove(name).unwrap();
        node.kill().unwrap();
        node.wait().unwrap();
    }

    async fn wait_for_nodes(&self, count: usize) {
        let kubectl = self.kubectl();
        eventually("the nodes are ready", async || {
            let nodes = kubectl.run(&["get", "nodes", "--no-headers"]).stdout;
            if nodes.matches(" Ready ").count() == count { Ok(()) } else { Err(nodes) }
        })
        .await;
    }

    fn import(&self, sample_name: &str) {
        self.import_file(&sample(sample_name), &format!("{sample_name}:v1"));
    }

    fn import_file(&self, file: &Path, image: &str) {
        let kubeconfig = self.kubeconfig();
        let args = ["image", "import", text(file), "--name", image, "--kubeconfig", text(&kubeconfig)];
        let imported = naru_command().args(args).output().unwrap();
        assert!(imported.status.success(), "{}", String::from_utf8_lossy(&imported.stderr));
    }
}

impl Drop for SplitCluster {
    fn drop(&mut self) {
        let runtimes: Vec<_> = NAMES.iter().filter_map(|name| self.runtime_pid(name)).collect();
        for child in self.nodes.values_mut().chain([&mut self.server]) {
            let _ = child.kill();
            let _ = child.wait();
        }
        for pid in runtimes {
            signal(pid, rustix::process::Signal::KILL);
        }
        if std::thread::panicking() {
            for log in ["server.log", "amber.log", "amber/runtime.log", "birch.log", "birch/runtime.log"] {
                eprintln!(
                    "--- {log}:\n{}",
                    std::fs::read_to_string(self.dir.path().join(log)).unwrap_or_default()
                );
            }
        }
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Runs naru in `dir`.
fn spawn(dir: &Path, name: &str, args: &[&str]) -> Child {
    spawn_from(&naru_binary(), dir, name, args)
}

fn spawn_from(binary: &Path, dir: &Path, name: &str, args: &[&str]) -> Child {
    let log = File::options().create(true).append(true).open(dir.join(format!("{name}.log"))).unwrap();
    Command::new(binary)
        .envs([prepared::state_home()])
        .args(args)
        .current_dir(dir)
        .env("HOME", dir)
        .env("NARU_LOG_DIR", dir.join("var-log"))
        .stdin(Stdio::null())
        .stdout(File::create(dir.join(format!("{name}.out"))).unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

fn wait_for_line(file: &Path, start: &str, child: &mut Child) {
    let started = Instant::now();
    while !std::fs::read_to_string(file).unwrap_or_default().lines().any(|line| line.starts_with(start)) {
        assert!(child.try_wait().unwrap().is_none(), "{start}: the process exited");
        assert!(started.elapsed() < Duration::from_mins(1), "{start}: not said");
        std::thread::sleep(Duration::from_millis(10)); // Another process can only be polled.
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_the_agent_stops_no_request_and_restarts_no_container() {
    naru_test_needs::privileged_ports();
    let mut cluster = SplitCluster::start(&["amber"], &[]);
    let kubectl = cluster.kubectl();
    cluster.wait_for_nodes(1).await;
    cluster.import("hello");
    kubectl.run(&["label", "node", "amber", "disk=ssd"]).ok();
    kubectl.apply(&web(3).replace("      containers:", "      nodeSelector: {disk: ssd}\n      containers:"));
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    // An accepted pod stays, even if a new agent would reject it.
    kubectl.run(&["label", "node", "amber", "disk-"]).ok();
    let ip = kubectl.field("svc/web", ".spec.clusterIP");
    let (client, url) = (new_client().build().unwrap(), format!("http://{ip}/"));
    eventually("the service responds", async || get(&client, &url).await).await;
    let before = pods(&kubectl);

    let load = Load::start(client, url);
    for _ in 0..3 {
        cluster.kill_node("amber");
        load.goes_on("without an agent").await;
        cluster.start_node("amber");
        // The agent has taken over when it reports again.
        let deleted = kubectl
            .run(&["get", "lease", "-n", "kube-node-lease", "amber", "-o", "jsonpath={.spec.renewTime}"])
            .ok();
        eventually("the agent is back", async || {
            let path = ["get", "lease", "-n", "kube-node-lease", "amber", "-o", "jsonpath={.spec.renewTime}"];
            let renewed = kubectl.run(&path).ok();
            if renewed == deleted { Err(renewed) } else { Ok(()) }
        })
        .await;
        load.goes_on("with the new agent").await;
    }
    load.finish().await;
    assert_eq!(pods(&kubectl), before, "the same pods, with the same restart counts");

    // The new agent starts new pods.
    kubectl.run(&["label", "node", "amber", "disk=ssd"]).ok();
    kubectl.run(&["scale", "deploy/web", "--replicas=5"]).ok();
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_with_a_token_and_needs_it_only_once() {
    let mut cluster = SplitCluster::start(&[], &[]);
    let (dir, kubeconfig) = (cluster.dir.path().to_owned(), cluster.kubeconfig());
    // Standard output, or standard error of a command that fails.
    let naru = |args: &[&str]| {
        let exited = naru_command().args(args).current_dir(&dir).env("HOME", &dir).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if exited.status.success() { Ok(text(exited.stdout)) } else { Err(text(exited.stderr)) }
    };
    // The flags in the command that Naru prints for other hosts.
    let create = |purpose: &str| {
        let line = naru(&["token", "create", "--for", purpose, "--kubeconfig", text(&kubeconfig)]).unwrap();
        line.split_whitespace().skip(2).map(str::to_owned).collect::<Vec<_>>()
    };
    let node = |flags: &[String], name: &str, data: &str| {
        let line = ["node", "--name", name, "--data-dir", data].into_iter().chain(ANY_DISK);
        line.map(str::to_owned).chain(flags.iter().cloned()).collect::<Vec<_>>()
    };
    let run = |line: &[String]| naru(&line.iter().map(String::as_str).collect::<Vec<_>>());
    let start = |line: &[String]| spawn(&dir, "amber", &line.iter().map(String::as_str).collect::<Vec<_>>());

    let refused = run(&node(&create("member"), "amber", "amber")).unwrap_err();
    assert!(refused.contains("this token is only for a new member"), "{refused}");
    let flags = create("node");
    cluster.nodes.insert("amber", start(&node(&flags, "amber", "amber")));
    cluster.wait_for_nodes(1).await;
    let said = std::fs::read_to_string(dir.join("amber.out")).unwrap();
    assert!(said.contains("`kubectl get node amber`") && said.lines().count() == 1, "{said}");
    let refused = run(&node(&flags, "amber", "elsewhere")).unwrap_err();
    assert!(refused.contains("the cluster has a node amber already"), "{refused}");

    let token = flags.last().unwrap();
    naru(&["token", "rm", token, "--kubeconfig", text(&kubeconfig)]).unwrap();
    let refused = run(&node(&flags, "birch", "birch")).unwrap_err();
    assert!(refused.contains("is wrong, expired or removed"), "{refused}");
    cluster.kill_node("amber");
    let kubectl = cluster.kubectl();
    let path = ["get", "lease", "-n", "kube-node-lease", "amber", "-o", "jsonpath={.spec.renewTime}"];
    let before = kubectl.run(&path).ok();
    cluster.nodes.insert("amber", start(&node(&flags, "amber", "amber")));
    eventually("the node is back without a token", async || {
        let renewed = kubectl.run(&path).ok();
        if renewed == before { Err(renewed) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runtime_that_dies_is_started_again_by_its_node() {
    naru_test_needs::privileged_ports();
    let mut cluster = SplitCluster::start(&["amber"], &[]);
    let kubectl = cluster.kubectl();
    cluster.wait_for_nodes(1).await;
    cluster.import("hello");
    kubectl.apply(&web(3));
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let ip = kubectl.field("svc/web", ".spec.clusterIP");
    let (client, url) = (new_client().build().unwrap(), format!("http://{ip}/"));
    let uids =
        || kubectl.run(&["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].metadata.uid}"]).ok();
    let before = uids();
    // A runtime that this agent started, and two that it found running.
    for (round, fault) in (1_u32..).zip([
        rustix::process::Signal::KILL,
        rustix::process::Signal::KILL,
        rustix::process::Signal::STOP,
    ]) {
        let runtime = cluster.runtime_pid("amber").expect("a runtime");
        signal(runtime, fault);
        eventually("every container was started again", async || {
            let path = "jsonpath={.items[*].status.containerStatuses[0].restartCount}";
            let counts = kubectl.run(&["get", "pods", "-l", "app=web", "-o", path]).ok();
            if counts == [round.to_string().as_str(); 3].join(" ") { Ok(()) } else { Err(counts) }
        })
        .await;
        eventually("the service responds", async || get(&client, &url).await).await;
        assert_ne!(cluster.runtime_pid("amber"), Some(runtime));
        cluster.kill_node("amber");
        cluster.start_node("amber");
    }
    assert_eq!(uids(), before, "the same pods");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_upgrade_a_node_starts_its_runtime_from_the_new_binary() {
    let mut cluster = SplitCluster::start(&[], &[]);
    // Beside the binary, so that a hard link can stand in for a copy of hundreds of megabytes.
    let built = naru_binary().canonicalize().unwrap();
    let bin = tempfile::tempdir_in(built.parent().unwrap()).unwrap();
    let (link, first, installed) =
        (bin.path().join("naru"), bin.path().join("naru-1"), bin.path().join("naru-2"));
    let install = |version: &Path| {
        std::fs::hard_link(&built, version).unwrap();
        std::os::unix::fs::symlink(version, &link).unwrap();
    };
    install(&first);
    cluster.start_node_from(&link, "amber");
    cluster.wait_for_nodes(1).await;

    std::fs::remove_file(&link).and_then(|()| std::fs::remove_file(&first)).unwrap();
    install(&installed);
    let old = cluster.runtime_pid("amber").expect("a runtime");
    signal(old, rustix::process::Signal::KILL);
    let new = async || cluster.runtime_pid("amber").filter(|pid| *pid != old).ok_or("there is none");
    let new = eventually("the node starts another runtime", new).await;
    assert_eq!(std::fs::read_link(format!("/proc/{new}/exe")).unwrap(), installed);
}

const INGRESS: &str = "\
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
";

/// A pod that an upgrade waits for, and the turn of a node that does not exist.
const UPGRADE_DELAYS: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: job}
spec: {restartPolicy: Never, containers: [{name: main, image: 'hello:v1'}]}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: runtime-upgrade.naru.dev, namespace: kube-node-lease}
spec: {holderIdentity: birch}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_wait_while_a_runtime_is_killed_or_replaced_by_the_agent_s_build() {
    let mut cluster = SplitCluster::start(&[], &[]);
    let (kubectl, built) = (cluster.kubectl(), naru_binary().canonicalize().unwrap());
    let bin = tempfile::tempdir_in(built.parent().unwrap()).unwrap();
    let (installed, other_build) = (bin.path().join("naru"), bin.path().join("other"));
    std::fs::copy(&built, &other_build).unwrap();
    File::options().append(true).open(&other_build).unwrap().write_all(b"x").unwrap();
    let install = |build: &Path| {
        let _ = std::fs::remove_file(&installed);
        std::os::unix::fs::symlink(build, &installed).unwrap();
    };
    // The node has only the rights of a node.
    let credentials = ["--bootstrap-kubeconfig", "server/bootstrap-kubeconfig"];
    install(&built);
    cluster.start_node_with(&installed, "amber", credentials);
    cluster.wait_for_nodes(1).await;
    cluster.import("hello");
    let volume = "      volumes: [{name: scratch, emptyDir: {}}]\n      containers:";
    let mount = "volumeMounts: [{name: scratch, mountPath: /scratch}], ports: [{containerPort";
    kubectl.apply(&web(1).replace("      containers:", volume).replace("ports: [{containerPort", mount));
    kubectl.apply(INGRESS);
    let gateway_args = ["service/ingress-naru", "-n", "kube-system"];
    kubectl.run(&[&["wait", "--for=create", "--timeout=60s"][..], &gateway_args].concat()).ok();
    let port = kubectl
        .run(&[&["get", "-o", "jsonpath={.spec.ports[?(@.port==80)].nodePort}"][..], &gateway_args].concat());
    let address = kubectl.field("node/amber", r#".status.addresses[?(@.type=="InternalIP")].address"#);
    let (client, url) = (new_client().build().unwrap(), format!("http://{address}:{}/", port.ok()));
    eventually("the gateway serves", async || get(&client, &url).await).await;
    let pods_dir = cluster.dir.path().join("amber/pods");
    let scratch = linux::run("find", &[text(&pods_dir), "-name", "scratch", "-print", "-quit"]);
    assert!(!scratch.trim().is_empty(), "the pod has no volume");
    let scratch = Path::new(scratch.trim()).join("file");
    std::fs::write(&scratch, "kept").unwrap();
    let has_event = async |part: &str| {
        eventually(&format!("an event says {part:?}"), async || {
            let selector = "--field-selector=involvedObject.kind=Node";
            let events = kubectl.run(&["get", "events", selector, "-o", "jsonpath={.items[*].message}"]).ok();
            if events.contains(part) { Ok(()) } else { Err(events) }
        })
        .await;
    };
    let condition =
        || kubectl.field("node/amber", r#".status.conditions[?(@.type=="RuntimeOutdated")].reason"#);

    // The next runtime is of another build, and so would be the one after it.
    install(&other_build);
    let killed = cluster.runtime_pid("amber").expect("a runtime");
    signal(killed, rustix::process::Signal::KILL);
    let is_gone = async || {
        if std::fs::read_link(format!("/proc/{killed}/exe")).is_ok() { Err("it runs") } else { Ok(()) }
    };
    eventually("the runtime has exited", is_gone).await;
    get(&client, &url).await.expect("the first request after the kill is served");
    let load = Load::start(client, url);
    has_event("the installed binary is not the agent's own").await;
    let outdated = cluster.runtime_pid("amber").expect("a runtime");

    kubectl.apply(UPGRADE_DELAYS);
    kubectl.run(&["wait", "--for=condition=Ready", "pod/job", "--timeout=60s"]).ok();
    cluster.kill_node("amber");
    install(&built);
    cluster.start_node_with(&installed, "amber", credentials);
    has_event("when pod default/job has finished").await;
    let has_reason = async |reason: &str| {
        let now = async || Some(condition()).filter(|now| now != reason).map_or(Ok(()), Err);
        eventually(&format!("the node's condition has the reason {reason}"), now).await;
    };
    has_reason("WaitingForJobs").await;
    assert_eq!(cluster.runtime_pid("amber"), Some(outdated));
    kubectl.run(&["delete", "pod/job", "--grace-period=1"]).ok();
    has_event("after that of node birch").await;
    kubectl.run(&["delete", "lease/runtime-upgrade.naru.dev", "-n", "kube-node-lease"]).ok();
    has_event("the outdated container runtime was replaced").await;
    has_reason("NoUpgradePending").await;
    let runtime = cluster.runtime_pid("amber").expect("a runtime");
    assert_eq!(std::fs::read_link(format!("/proc/{runtime}/exe")).unwrap(), built);
    load.goes_on("by the new runtime").await;
    load.finish().await;
    assert_eq!(std::fs::read_to_string(scratch).unwrap(), "kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_boots_before_its_server_waits_for_it() {
    linux::leave_network(); // No other test may take the server's port or addresses while it is down.
    let mut cluster = SplitCluster::start(&[], &[]);
    let config = std::fs::read_to_string(cluster.kubeconfig()).unwrap();
    let address =
        config.split("https://").nth(1).and_then(|rest| rest.split(['"', '\'', '\n']).next()).unwrap();
    cluster.server.kill().unwrap();
    cluster.server.wait().unwrap();
    cluster.start_node("amber");
    let node = cluster.nodes.get_mut("amber").unwrap();
    wait_for_line(&cluster.dir.path().join("amber.out"), "waiting for the cluster at", node);

    let args = ["server", "--network", "loopback", "--listen", address, "--data-dir", "server"];
    cluster.server = spawn(cluster.dir.path(), "server", &args);
    cluster.wait_for_nodes(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_the_agent_stops_no_request_through_a_gateway() {
    let mut cluster = SplitCluster::start(&["amber"], &[]);
    let kubectl = cluster.kubectl();
    cluster.wait_for_nodes(1).await;
    let (one, two) = (Echo::start("one").await, Echo::start("two").await);
    kubectl.apply(&[one.service("one"), two.service("two")].concat());
    let identity = rcgen::generate_simple_self_signed(vec!["web.example.com".to_owned()]).unwrap();
    kubectl.apply(&tls_secret("tls", &identity));
    let lead_to = |service: &str| {
        kubectl.apply(&format!(
            "\
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: web}}
spec:
  tls: [{{hosts: [web.example.com], secretName: tls}}]
  defaultBackend: {{service: {{name: {service}, port: {{number: 80}}}}}}
"
        ));
    };
    lead_to("one");
    let gateway_args = ["service/ingress-naru", "-n", "kube-system"];
    kubectl.run(&[&["wait", "--for=create", "--timeout=30s"][..], &gateway_args].concat()).ok();
    let port = "jsonpath={.spec.ports[?(@.port==443)].nodePort}";
    let port = kubectl.run(&[&["get", "-o", port][..], &gateway_args].concat()).ok().parse().unwrap();
    let address = "jsonpath={.status.addresses[?(@.type==\"InternalIP\")].address}";
    let address = kubectl.run(&["get", "node", "amber", "-o", address]).ok().parse().unwrap();
    let client = new_client()
        .tls_certs_only([reqwest::Certificate::from_der(identity.cert.der()).unwrap()])
        .resolve("web.example.com", SocketAddr::new(address, port))
        .build()
        .unwrap();
    let url = format!("https://web.example.com:{port}/");
    let until_served_by = async |service: &str| {
        eventually(&format!("requests go to {service}"), async || match get(&client, &url).await? {
            text if text.contains(&format!("\"server\":\"{service}\"")) => Ok(()),
            text => Err(text),
        })
        .await;
    };
    until_served_by("one").await;

    let load = Load::start(client.clone(), url.clone());
    for service in ["two", "one"] {
        cluster.kill_node("amber");
        load.goes_on("without an agent").await;
        cluster.start_node("amber");
        // When the change takes effect, the new agent has sent all routes and certificates.
        lead_to(service);
        until_served_by(service).await;
        load.goes_on("with the new agent").await;
    }
    load.finish().await;
}

/// Sends requests back to back.
struct Load {
    is_over: Arc<AtomicBool>,
    responded: Arc<AtomicUsize>,
    task: JoinHandle<Result<(), String>>,
}

impl Load {
    fn start(client: reqwest::Client, url: String) -> Self {
        let (is_over, responded) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let task = tokio::spawn({
            let (is_over, responded) = (is_over.clone(), responded.clone());
            async move {
                while !is_over.load(Ordering::Relaxed) {
                    get(&client, &url).await?;
                    responded.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<(), String>(())
            }
        });
        Self { is_over, responded, task }
    }

    /// Waits for 50 more responses.
    async fn goes_on(&self, when: &str) {
        let least = self.responded.load(Ordering::Relaxed) + 50;
        eventually(&format!("requests are served {when}"), async || {
            let now = self.responded.load(Ordering::Relaxed);
            if now >= least { Ok(()) } else { Err(now) }
        })
        .await;
    }

    /// Fails if any request has failed.
    async fn finish(self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.task.await.unwrap().expect("no request failed");
    }
}

/// For clients that make a new connection for each request.
fn new_client() -> reqwest::ClientBuilder {
    reqwest::Client::builder().timeout(naru_tests::REQUEST_TIMEOUT).pool_max_idle_per_host(0)
}

async fn get(client: &reqwest::Client, url: &str) -> Result<String, String> {
    let response = client.get(url).send().await.map_err(|error| format!("{error:?}"))?;
    if response.status() != 200 {
        return Err(response.status().to_string());
    }
    response.text().await.map_err(|error| format!("{error:?}"))
}

/// Name, uid, address and restart count of every pod.
fn pods(kubectl: &Kubectl) -> String {
    let path = "jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.status.podIP} \
                {.status.containerStatuses[0].containerID} {.status.containerStatuses[0].restartCount}{\"\\n\"}{end}";
    kubectl.run(&["get", "pods", "-l", "app=web", "-o", path]).ok()
}

/// Three pods on `amber` that tolerate an unreachable node for different times, and a Deployment on both nodes.
const TOLERATIONS: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 2}
      containers:
      - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: usual}
spec:
  nodeName: amber
  containers:
  - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: endless}
spec:
  nodeName: amber
  tolerations: [{operator: Exists}]
  containers:
  - {name: web, image: 'hello:v1', ports: [{containerPort: 8080}]}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_node_is_tainted_and_its_pods_are_replaced_elsewhere() {
    let mut cluster = SplitCluster::start(&NAMES, &["--node-monitor-grace-period", "15"]);
    let kubectl = cluster.kubectl();
    cluster.wait_for_nodes(2).await;
    cluster.import("hello");
    kubectl.apply(TOLERATIONS);
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    kubectl.run(&["wait", "--for=condition=Ready", "pod/usual", "pod/endless", "--timeout=60s"]).ok();
    // Name and address of the Deployment's pods on a node, except those being deleted.
    let on = |node: &str| {
        let path = "jsonpath={range .items[*]}{.metadata.deletionTimestamp}#{.metadata.name}#{.status.podIP}{\"\\n\"}{end}";
        let field = format!("spec.nodeName={node}");
        let text =
            kubectl.run(&["get", "pods", "-l", "app=web", "--field-selector", &field, "-o", path]).ok();
        let staying = text.lines().filter_map(|line| line.strip_prefix('#')?.split_once('#'));
        staying.map(|(name, ip)| (name.to_owned(), ip.to_owned())).collect::<Vec<_>>()
    };
    let lost = on("amber");
    assert_eq!((lost.len(), on("birch").len()), (1, 1));
    let (name, address) = &lost[0];

    cluster.kill_node("amber");
    let amber_pods =
        |path: &str| kubectl.run(&["get", "node", "amber", "-o", &format!("jsonpath={path}")]).ok();
    eventually("the node is not ready", async || {
        let nodes = kubectl.run(&["get", "nodes", "--no-headers"]).ok();
        if nodes.lines().any(|line| line.starts_with("amber") && line.contains(" NotReady ")) {
            Ok(())
        } else {
            Err(nodes)
        }
    })
    .await;
    let ready = amber_pods("{.status.conditions[?(@.type==\"Ready\")]['status', 'reason', 'message']}");
    assert_eq!(ready, "Unknown NodeStatusUnknown Kubelet stopped posting node status.");
    eventually("the taints", async || {
        let taints = amber_pods("{range .spec.taints[*]}{.key}:{.effect} {end}");
        let expected = "node.kubernetes.io/unreachable:NoSchedule node.kubernetes.io/unreachable:NoExecute ";
        if taints == expected { Ok(()) } else { Err(taints) }
    })
    .await;

    eventually("a replacement runs elsewhere", async || {
        let (amber, birch) = (on("amber"), on("birch"));
        if amber.is_empty() && birch.len() == 2 { Ok(()) } else { Err(format!("{amber:?} {birch:?}")) }
    })
    .await;
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let evicted =
        ["get", "pod", name, "-o", "jsonpath={.status.conditions[?(@.type==\"DisruptionTarget\")].reason}"];
    assert_eq!(kubectl.run(&evicted).ok(), "DeletionByTaintManager");
    let slices = ["get", "endpointslices", "-l", "kubernetes.io/service-name=web", "-o"];
    let ready = "jsonpath={.items[*].endpoints[?(@.conditions.ready==true)].addresses}";
    let ready = kubectl.run(&[&slices[..], &[ready]].concat()).ok();
    assert!(!ready.contains(&format!("\"{address}\"")), "{ready} still has {address}");
    // The others tolerate the taint: for five minutes, or without limit. None counts as ready while the node
    // is silent.
    for name in ["usual", "endless"] {
        let path = "jsonpath={.metadata.deletionTimestamp}{.status.conditions[?(@.type==\"Ready\")].status}";
        assert_eq!(kubectl.run(&["get", "pod", name, "-o", path]).ok(), "False", "{name}");
    }
    for (reason, kind) in [("NodeNotReady", "Node"), ("TaintManagerEviction", "Pod")] {
        let selector = format!("reason={reason},involvedObject.kind={kind}");
        let events =
            kubectl.run(&["get", "events", "-A", "--no-headers", "--field-selector", &selector]).ok();
        assert!(!events.is_empty(), "no event {reason} of a {kind}");
    }

    // The node reports again: its taint is removed, it finishes deletions, and its other pods become ready.
    cluster.start_node("amber");
    cluster.wait_for_nodes(2).await;
    kubectl.run(&["wait", "--for=delete", &format!("pod/{name}"), "--timeout=60s"]).ok();
    kubectl.run(&["wait", "--for=condition=Ready", "pod/usual", "pod/endless", "--timeout=60s"]).ok();
    assert_eq!(amber_pods("{.spec.taints}"), "");
}

#[tokio::test]
async fn nodes_take_the_network_mode_of_their_cluster_and_run_linux_containers() {
    linux::leave_network();
    let mut cluster = SplitCluster::start_in("host", &["amber"], &[]);
    let kubectl = cluster.kubectl();
    cluster.wait_for_nodes(1).await;
    cluster.import_file(&prepared::linux_image("nginx"), "nginx:v1");
    // The server exits even if this test fails.
    let command = ["--", "timeout", "300", "nginx", "-g", "daemon off;"];
    kubectl.run(&[&["create", "deployment", "web", "--image=nginx:v1"][..], &command].concat()).ok();
    kubectl.run(&["expose", "deployment", "web", "--port=80"]).ok();
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    let address = kubectl.field("svc/web", ".spec.clusterIP");
    let responses = async || {
        let response = kubectl.run(&["exec", "deploy/web", "--", "wget", "-qO-", "http://web/"]);
        if response.stdout.contains("Welcome to nginx!") { Ok(()) } else { Err(response.stderr) }
    };
    eventually("the Service responds", responses).await;
    assert!(kubectl.run(&["logs", "deploy/web"]).ok().contains("GET / HTTP/1.1"));

    cluster.kill_node("amber");
    assert!(linux::get(&format!("http://{address}/")).contains("Welcome to nginx!"));
    cluster.start_node("amber");
    cluster.wait_for_nodes(1).await;
    eventually("kubectl reaches the new agent", responses).await;

    kill_the_agent_while_linux_pods_come_and_go(&mut cluster).await;
    let restarts = "jsonpath={.items[*].status.containerStatuses[0].restartCount}";
    assert_eq!(kubectl.run(&["get", "pods", "-l", "app=web", "-o", restarts]).ok(), "0");
    assert!(linux::get(&format!("http://{address}/")).contains("Welcome to nginx!"));

    cluster.kill_node("amber");
    let node_dir = cluster.dir.path().join("amber");
    let is_mounted = || {
        std::fs::read_to_string("/proc/thread-self/mounts").unwrap().contains(text(&node_dir.join("runtime")))
    };
    assert!(is_mounted());
    let down = naru_command().args(["down", "--data-dir", text(&node_dir)]).output().unwrap();
    assert!(down.status.success() && !is_mounted(), "{down:?}");
    let rules = linux::run("nft", &["list", "ruleset"]);
    assert!(!rules.contains("naru"), "{rules}");
    cluster.start_node("amber");
    eventually("the node starts its pods again", responses).await;

    kubectl.run(&["delete", "deployments", "--all"]).ok();
    linux::leaves_nothing(&kubectl, cluster.dir.path()).await;
}

/// Each of 17 kills hits three stopping and three starting pods, which tests more than fifty points in a pod's
/// lifecycle.
async fn kill_the_agent_while_linux_pods_come_and_go(cluster: &mut SplitCluster) {
    let kubectl = cluster.kubectl();
    // The number tells the processes of this test from others.
    let sleep = format!("sleep 300.{}", std::process::id());
    let script = format!("trap exit TERM; {sleep} & wait");
    kubectl
        .run(&[
            "create",
            "deployment",
            "churn",
            "--image=nginx:v1",
            "--replicas=3",
            "--",
            "sh",
            "-c",
            &script,
        ])
        .ok();
    for _ in 0..rounds(17) {
        kubectl.run(&["delete", "pods", "-l", "app=churn", "--grace-period=1", "--wait=false"]).ok();
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..1200))).await;
        cluster.kill_node("amber");
        cluster.start_node("amber");
    }
    eventually("three pods run, each once", async || {
        let pods = kubectl.run(&["get", "pods", "-l", "app=churn", "--no-headers"]).ok();
        let processes = linux::run("sh", &["-c", &format!("pgrep -cfx '{sleep}' || true")]);
        let is_settled =
            pods.lines().count() == 3 && pods.matches("Running").count() == 3 && processes == "3\n";
        if is_settled { Ok(()) } else { Err(pods + &processes) }
    })
    .await;
}
