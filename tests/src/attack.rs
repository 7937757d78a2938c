//! A tenant that takes all that it can of a node's pools, at once. docs/reference/tenant-limits.md lists the main ones.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    net::{TcpStream, UdpSocket},
    os::fd::AsRawFd as _,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use crate::{Clients, Cluster, Options, bench::descendants, eventually, guest, linux, sample, write_guest};

const NAMESPACE: &str = "hostile";
/// The node's limit of open files, on which several pools depend.
const OPEN_FILES: usize = 12_288;
/// The number of hoarding pods. Their containers' limits on descriptors and look-ups add up to more than the namespace's shares.
const PODS: usize = 16;
/// Name servers that never respond.
const NAME_SERVERS: [&str; 3] = ["198.51.100.1", "198.51.100.2", "198.51.100.3"];

/// The attack goes on until this is dropped, or until its connections time out.
pub struct Attack {
    connections: Vec<TcpStream>,
    _leases: Vec<File>,
    _name_server: UdpSocket,
}

/// Moves this thread to a network namespace of its own, and returns the options of a node whose pools are small.
pub fn prepare_node() -> Options {
    linux::leave_network();
    for address in NAME_SERVERS {
        linux::run("ip", &["address", "add", address, "dev", "lo"]);
    }
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("within the hard limit");
    Options {
        args: vec!["--max-instances=128".into()],
        wrapper: vec!["prlimit".into(), format!("--nofile={OPEN_FILES}")],
        ..Options::default()
    }
}

/// The `IP:PORT` of the node's Ingresses, once there is one.
pub async fn ingress_address(cluster: &Clients) -> String {
    let path = "jsonpath={.spec.ports[?(@.port==80)].nodePort}";
    let get_port = ["get", "service", "ingress-naru", "-n", "kube-system", "-o", path];
    let port = async || cluster.kubectl().run(&get_port).stdout.parse::<u16>();
    format!("127.0.0.1:{}", eventually("Ingresses have a port", port).await)
}

/// The sample `hello` with `count` unused modules, each with two bytes of data that are 16 MB apart.
pub fn with_sparse_data(count: usize) -> Vec<u8> {
    let module = r#"(module (memory 256) (data (i32.const 0) "x") (data (i32.const 16700000) "x"))"#;
    let module = wat::parse_str(module).expect("valid text");
    let section = [&[1, module.len() as u8][..], &module].concat();
    [fs::read(sample("hello")).expect("the sample"), section.repeat(count)].concat()
}

impl Attack {
    /// Creates a namespace with `labels` on a node from [`prepare_node`]. Returns when the tenant has been seen at the limits
    /// of its shares. Its regular expressions and files for the compiler are only submitted.
    pub async fn start(cluster: &Cluster, labels: &str) -> Self {
        let mut attack = Self {
            connections: Vec::new(),
            _leases: (0..15).map(|number| leased_file(cluster, number)).collect(),
            _name_server: UdpSocket::bind("0.0.0.0:53").expect("a network namespace of our own"),
        };
        let tenant = Tenant(cluster);
        tenant.deploy(labels);
        let [files, busy, hoarders] = ["files", "busy", "hoarders"].map(|name| tenant.pod_addresses(name));

        attack.send(&files, "/hoard", 1);
        eventually("the tenant's file threads are blocked", async || match file_threads(cluster) {
            32.. => Ok(()),
            count => Err(count),
        })
        .await;
        attack.send(&busy, "/hoard/requests", 1);
        tenant.logged("busy", "requests: 400", 1).await;
        attack.send(&busy, "/spin", 4);
        attack.send(&busy, "/flood", 4);
        attack.send(&hoarders, "/hoard/lookups", 1);
        // These take their instances now, and their sockets when the tenant needs no more connections.
        let send_head = |address| send(address, "POST /hoard/sockets", "transfer-encoding: chunked\r\n");
        let mut unfinished: Vec<_> = hoarders.iter().map(String::as_str).map(send_head).collect();
        tenant.logged("hoarders", "waits", PODS).await;
        attack.send(&hoarders, "/hoard/instance", 50);
        tenant.logged("hoarders", "its share of this node's instances", 1).await;
        tenant.logged("hoarders", "its share of the node's name look-ups", 1).await;
        for connection in &mut unfinished {
            connection.write_all(b"1\r\nx\r\n0\r\n\r\n").expect("the guest waits for it");
        }
        attack.connections.extend(unfinished);
        let log = tenant.logged("hoarders", "sockets: ", PODS).await;
        let sockets = log.lines().filter_map(|line| line.strip_prefix("sockets: ")?.parse::<usize>().ok());
        assert!((OPEN_FILES / 2..OPEN_FILES).contains(&sockets.sum()), "{log}");

        // Only 1,024 connections wait for each Service.
        let ingress = [ingress_address(cluster).await];
        let services =
            tenant.run(&["get", "services", "-l=app=mute", "-o=jsonpath={.items[*].spec.clusterIP}"]);
        let services: Vec<_> = services.split(' ').skip(6).map(|address| format!("{address}:80")).collect();
        let first = attack.connections.len();
        (0..5).for_each(|number| attack.send(&ingress, &format!("/{number}"), 850));
        attack.until_at_share(first, 4096 / 8 * 7).await;
        let first = attack.connections.len();
        attack.send(&services, "/", 900);
        // The proxy has three quarters of the descriptors, and counts two for a connection.
        attack.until_at_share(first, OPEN_FILES / 4 * 3 / 2 / 8 * 7).await;
        for number in 0..3 {
            let image = format!("sparse{number}:v1");
            cluster.import(
                &write_guest(cluster.temp_dir(), "sparse.wasm", &with_sparse_data(100 + number)),
                &image,
            );
            tenant.run(&["run", &format!("sparse{number}"), "--image", &image]);
        }
        attack
    }

    /// Sends `count` requests to each address, and reads no response.
    fn send(&mut self, addresses: &[String], path: &str, count: usize) {
        let addresses = addresses.iter().cycle().take(count * addresses.len());
        self.connections.extend(addresses.map(|address| send(address, &format!("GET {path}"), "")));
    }

    /// Waits until those of the connections from `first` on that exceed `share` are refused. The node picks them.
    async fn until_at_share(&self, first: usize, share: usize) {
        eventually(&format!("about {share} connections wait"), async || {
            let waiting =
                self.connections[first..].iter().filter(|connection| is_waiting(connection)).count();
            if (share / 2..=share).contains(&waiting) { Ok(()) } else { Err(waiting) }
        })
        .await;
    }
}

/// Sends the head of a request on a new connection. One beyond the share may be reset at any step.
fn send(address: &str, line: &str, headers: &str) -> TcpStream {
    let mut connection = loop {
        match TcpStream::connect(address) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
            connected => break connected.expect("the node listens"),
        }
    };
    let _ =
        connection.write_all(format!("{line} HTTP/1.1\r\nhost: hostile.test\r\n{headers}\r\n").as_bytes());
    connection
}

struct Tenant<'a>(&'a Cluster);

impl Tenant<'_> {
    fn run(&self, args: &[&str]) -> String {
        self.0.kubectl().run(&[&["-n", NAMESPACE], args].concat()).ok()
    }

    fn deploy(&self, labels: &str) {
        let kubectl = self.0.kubectl();
        for name in ["service02", "service03"] {
            self.0.import(&guest(name), &format!("{name}:v1"));
        }
        kubectl.apply(&format!(
            "{{apiVersion: v1, kind: Namespace, metadata: {{name: {NAMESPACE}, labels: {labels}}}}}"
        ));
        let hoarders = json!({ "dnsPolicy": "None", "dnsConfig": { "nameservers": NAME_SERVERS } });
        // A volume whose file server hangs is played by a directory of the host.
        let volume = json!({ "name": "data", "hostPath": { "path": self.0.temp_dir().join("leased") } });
        let mut files = deployment("files", "service03:v1", 1, json!({ "volumes": [volume] }));
        files["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
            json!([{ "name": "data", "mountPath": "/data" }]);
        // It never wakes up, so its clients wait.
        let mut mute = deployment("mute", "hello:v1", 0, json!({ "nodeSelector": { "no": "node" } }));
        mute["metadata"]["annotations"] = json!({ "autoscaling.naru.dev/idle-timeout": "1h" });
        let service = |name: String| {
            let spec =
                json!({ "selector": { "app": "mute" }, "ports": [{ "port": 80, "targetPort": 8080 }] });
            json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name, "labels": { "app": "mute" } }, "spec": spec })
        };
        let mut objects = vec![
            deployment("hoarders", "service02:v1", PODS, hoarders),
            deployment("busy", "service02:v1", 1, json!({})),
            files,
            mute,
            service("mute".into()),
            ingress(
                "hostile.test",
                "Prefix",
                (0..5).map(|number| (format!("/{number}"), format!("mute{number}"))),
            ),
            ingress(
                "patterns.test",
                "ImplementationSpecific",
                (0..1000).map(|number| (format!(r"/{number}\w{{18}}"), "mute".into())),
            ),
        ];
        objects.extend((0..10).map(|number| service(format!("mute{number}"))));
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
        kubectl.run_with(&["-n", NAMESPACE, "create", "-f", "-"], &list.to_string()).ok();
        for name in ["hoarders", "busy", "files"] {
            self.run(&["rollout", "status", "deployment", name]);
        }
    }

    fn pod_addresses(&self, name: &str) -> Vec<String> {
        let addresses =
            self.run(&["get", "pods", "-l", &format!("app={name}"), "-o=jsonpath={.items[*].status.podIP}"]);
        addresses.split(' ').map(|address| format!("{address}:8080")).collect()
    }

    /// Waits until the pods of the Deployment `name` have logged `text` at least `count` times, and returns their logs.
    async fn logged(&self, name: &str, text: &str, count: usize) -> String {
        eventually(&format!("{name} logs {text:?}"), async || {
            let log = self.run(&["logs", "-l", &format!("app={name}"), "--tail=-1"]);
            if log.matches(text).count() >= count { Ok(log) } else { Err(log) }
        })
        .await
    }
}

fn deployment(name: &str, image: &str, replicas: usize, mut spec: Value) -> Value {
    spec["containers"] = json!([{ "name": "app", "image": image, "ports": [{ "containerPort": 8080 }] }]);
    let labels = json!({ "app": name });
    let template = json!({ "metadata": { "labels": labels }, "spec": spec });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name },
        "spec": { "replicas": replicas, "selector": { "matchLabels": labels }, "template": template },
    })
}

/// An Ingress with pairs of a path and a Service. `ImplementationSpecific` paths are regular expressions.
fn ingress(host: &str, path_type: &str, paths: impl Iterator<Item = (String, String)>) -> Value {
    let path = |(path, service): (String, String)| {
        let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
        json!({ "path": path, "pathType": path_type, "backend": backend })
    };
    let annotations = json!({ "nginx.ingress.kubernetes.io/use-regex": (path_type != "Prefix").to_string() });
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": { "name": host, "annotations": annotations },
        "spec": { "rules": [{ "host": host, "http": { "paths": paths.map(path).collect::<Vec<_>>() } }] },
    })
}

/// A file whose `open` blocks for 45 seconds (fcntl(2), "Leases").
#[allow(unsafe_code, reason = "no safe wrapper has leases")]
fn leased_file(cluster: &Cluster, number: u32) -> File {
    let dir = cluster.temp_dir().join("leased");
    let file =
        fs::create_dir_all(&dir).and_then(|()| File::create(dir.join(number.to_string()))).expect("a file");
    // SAFETY: both commands take integers. Without an owner, the file sends no SIGIO when somebody waits for it.
    let results = [(libc::F_SETLEASE, libc::F_WRLCK), (libc::F_SETOWN, 0)]
        .map(|(command, argument)| unsafe { libc::fcntl(file.as_raw_fd(), command, argument) });
    assert_eq!(results, [0, 0], "{}", io::Error::last_os_error());
    file
}

fn file_threads(cluster: &Cluster) -> usize {
    let threads =
        descendants(cluster.pid()).into_iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
    let names = threads.flatten().flatten().flat_map(|thread| fs::read_to_string(thread.path().join("comm")));
    names.filter(|name| name == "naru-files\n").count()
}

fn is_waiting(connection: &TcpStream) -> bool {
    let peeked = connection.set_nonblocking(true).and_then(|()| connection.peek(&mut [0]));
    peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}
