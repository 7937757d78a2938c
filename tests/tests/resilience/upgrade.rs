//! Upgrades from earlier releases: their data directories and snapshots, and a running cluster of three hosts.

use std::{
    fs::File,
    io::{Read, Write as _},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use naru_tests::{
    Cluster, Kubectl, Options, REQUEST_TIMEOUT, checkout, eventually, eventually_within, finish,
    hosts::{Host, Network},
    linux,
    members::{NAMES, leader},
    naru_binary, naru_command, sample, tool,
};

const GATEWAY_PORT: u16 = 8800;

#[tokio::test]
async fn data_directories_of_earlier_releases_are_opened() {
    linux::leave_network(); // Their addresses and ports are fixed.
    for release in releases() {
        let mut cluster = Cluster::prepare(Options::default());
        tar::Archive::new(unzip(&release.join("data-dir.tar.gz"))).unpack(cluster.data_dir()).unwrap();
        cluster.up();
        check_stored(&cluster, &release, "elm\noak\n").await;
    }
}

#[tokio::test]
async fn snapshots_of_earlier_releases_are_restored() {
    linux::leave_network();
    for release in releases() {
        let mut cluster = Cluster::prepare(Options::default());
        let [file, dir] =
            [cluster.temp_dir().join("snapshot"), cluster.data_dir()].map(|path| path.display().to_string());
        std::io::copy(&mut unzip(&release.join("snapshot.gz")), &mut File::create(&file).unwrap()).unwrap();
        cluster.naru(&["snapshot", "restore", &file, "--data-dir", &dir]).ok();
        cluster.up();
        check_stored(&cluster, &release, "elm\n").await;
    }
}

/// The directories that `tests/upgrade/make-data-dir.sh` has made.
fn releases() -> Vec<PathBuf> {
    let files = std::fs::read_dir(checkout("tests/upgrade")).unwrap().map(|entry| entry.unwrap().path());
    let dirs: Vec<_> = files.filter(|file| file.is_dir()).collect();
    assert!(dirs.len() >= 2, "a release is missing from {dirs:?}");
    dirs
}

fn unzip(file: &Path) -> impl Read {
    println!("{}", file.display());
    flate2::read::GzDecoder::new(File::open(file).unwrap())
}

/// Checks all that the script has stored. `trees` are the rows of its table.
async fn check_stored(cluster: &Cluster, release: &Path, trees: &str) {
    let kubectl = cluster.kubectl();
    assert_eq!(kubectl.field("configmap/settings", ".data.colour"), "amber");
    assert_eq!(kubectl.field("secret/password", ".data.password"), "YmlyY2g=");
    assert_eq!(kubectl.field("coupon/spring", ".spec.percent"), "10");
    assert_eq!(cluster.naru(&["kv", "--store=default", "get", "tree"]).ok(), "cedar");
    let sql = |statement| cluster.naru(&["db", "sql", "--app", "expenses", statement]).ok();
    assert_eq!(sql("SELECT name FROM trees"), trees);
    sql("INSERT INTO trees VALUES ('yew')");
    // The status counts the rows again after a new message. In a project, the name would mean a queue of its application.
    let mut send = naru_command();
    send.args(["queue", "send", "mail", "pine"]).current_dir(cluster.temp_dir());
    finish(send.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.temp_dir())).ok();
    kubectl.eventually_is("queue/mail", ".status.backlog", "2").await;
    if release.ends_with("f155fefc") {
        let mount = ".spec.podTemplatePatch.spec.containers[0].volumeMounts[0].mountPath";
        kubectl.eventually_is("application/ledger", mount, "/.naru/sqlite").await;
        let error = cluster.naru(&["db", "sql", "--app", "ledger", "SELECT 1"]).refused();
        assert!(error.contains("has its SQLite databases in the volume"), "{error}");
    }

    let download = || get(Ipv4Addr::LOCALHOST, "expenses.localhost", "/api/statements/large.csv");
    let blob = eventually("the application responds", async || download()).await;
    // The body may come in chunks, whose lengths have no such letter.
    assert_eq!(blob.split_once("\r\n\r\n").unwrap().1.matches('x').count(), 900_000);
    // The command must understand the objects that its earlier version has made.
    let expenses = sample("expenses").display().to_string();
    let migrations = format!("--migrations={}", checkout("samples/expenses/migrations").display());
    cluster.naru(&["deploy", &expenses, "--app", "expenses", &migrations, "--env", "VERSION=2"]).ok();
    download().unwrap();
}

/// Upgrades the servers first, and drains each node: docs/reference/operations.md has both under "Upgrade".
#[tokio::test]
async fn three_hosts_are_upgraded_under_load_in_soak() {
    let mut network = Network::start();
    let previous = std::env::var_os("NARU_PREVIOUS_BIN").map_or_else(|| tool("naru-previous"), PathBuf::from);
    let mut hosts = NAMES.map(|name| network.host(name));
    let kubectl = start_cluster(&mut hosts, &previous).await;
    for host in &hosts {
        eventually("the application responds", async || get_hello(host.address)).await;
    }

    let mut loads = hosts.each_ref().map(Load::start);
    for host in &mut hosts {
        host.binary = naru_binary();
        host.stop("server").await;
        host.start_again("server");
        host.server_is_ready().await;
    }
    for (host, load) in hosts.iter_mut().zip(&mut loads) {
        // While a host is drained, only the other hosts must go on serving.
        load.finish();
        kubectl.run(&["drain", &host.name, "--ignore-daemonsets", "--timeout=120s"]).ok();
        kubectl.run(&["rollout", "status", "deployment/hello", "--timeout=120s"]).ok();
        host.stop("node").await;
        host.start_again("node");
        let selector =
            format!("--field-selector=reason=RuntimeReplaced,type=Normal,involvedObject.name={}", host.name);
        eventually_within(Duration::from_mins(3), "the runtime is replaced", async || {
            let events = kubectl.run(&["get", "events", "--output=name", &selector]).stdout;
            if events.is_empty() { Err(host.log("node")) } else { Ok(()) }
        })
        .await;
        let runtime = std::fs::read_to_string(host.dir().join("node/runtime/runtime.pid")).unwrap();
        let binary = host.run("readlink", &[&format!("/proc/{}/exe", runtime.trim())]).ok();
        assert_eq!(Path::new(binary.trim()), naru_binary().canonicalize().unwrap());
        kubectl.run(&["uncordon", &host.name]).ok();
        eventually("the upgraded host serves", async || get_hello(host.address)).await;
        *load = Load::start(host);
    }
    loads.iter_mut().for_each(Load::finish);
}

/// Starts three members and nodes of this binary, with an application of two replicas.
async fn start_cluster(hosts: &mut [Host; 3], binary: &Path) -> Kubectl {
    for host in &mut *hosts {
        binary.clone_into(&mut host.binary);
    }
    let [first, others @ ..] = &mut *hosts;
    first.serve(&[]).await;
    let (member_token, node_token) = (first.token("member"), first.token("node"));
    for host in others {
        host.join_as_member(&first.url(), &member_token).await;
    }
    leader(&hosts[0], hosts.len()).await;
    let kubectl = hosts[0].kubectl();
    for host in &mut *hosts {
        host.join_as_node(&host.url(), &node_token);
        for state in ["--for=create", "--for=condition=Ready"] {
            kubectl.run(&["wait", state, &format!("node/{}", host.name), "--timeout=60s"]).ok();
        }
    }
    let hello = sample("hello").display().to_string();
    hosts[0].naru(&["deploy", &hello, "--name", "hello", "--replicas", "2", "--host", "hello.test"]).ok();
    kubectl
}

fn get_hello(host: Ipv4Addr) -> Result<(), String> {
    let response = get(host, "hello.test", "/")?;
    if response.contains("Hello") { Ok(()) } else { Err(response) }
}

/// Requests a page from a host's gateway, on a new connection. Returns the response if its status is 200.
fn get(host: Ipv4Addr, name: &str, path: &str) -> Result<String, String> {
    let exchange = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&(host, GATEWAY_PORT).into(), REQUEST_TIMEOUT)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.write_all(
            format!("GET {path} HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n").as_bytes(),
        )?;
        std::io::read_to_string(stream)
    };
    let response = exchange().map_err(|error| error.to_string())?;
    if response.starts_with("HTTP/1.1 200 ") { Ok(response) } else { Err(response) }
}

/// Sends requests to one host's gateway, from a thread, since the test's own steps block.
struct Load {
    host: String,
    is_over: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<(usize, Vec<String>)>>,
}

impl Load {
    fn start(host: &Host) -> Self {
        let (is_over, address) = (Arc::new(AtomicBool::new(false)), host.address);
        let must_stop = is_over.clone();
        let thread = thread::spawn(move || {
            let (mut requests, mut failures) = (0, Vec::new());
            while !must_stop.load(SeqCst) {
                requests += 1;
                failures.extend(
                    get_hello(address).err().map(|error| format!("{}: {error}", jiff::Timestamp::now())),
                );
                thread::sleep(Duration::from_millis(10)); // Sets the rate.
            }
            (requests, failures)
        });
        Self { host: host.name.clone(), is_over, thread: Some(thread) }
    }

    /// Fails if any request has failed.
    fn finish(&mut self) {
        self.is_over.store(true, SeqCst);
        let (requests, failures) = self.thread.take().expect("the load runs").join().unwrap();
        println!("{}: {} of {requests} requests failed", self.host, failures.len());
        assert!(failures.is_empty(), "at {}: {:#?}", self.host, &failures[..failures.len().min(10)]);
    }
}
