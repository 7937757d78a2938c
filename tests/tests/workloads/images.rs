//! `naru image` and `naru run` against a real cluster.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use naru_tests::{Cluster, Options, eventually, naru_binary, sample, signal, write_guest};

const OLD: &str = "Hello from WebAssembly";
const NEW: &str = "Howdy from WebAssembly";

/// The hello sample with another greeting of the same length.
fn greeter(dir: &Path, text: &str) -> PathBuf {
    let mut wasm = std::fs::read(sample("hello")).unwrap();
    let at = wasm.windows(OLD.len()).position(|window| window == OLD.as_bytes()).expect("it says so");
    wasm[at..at + text.len()].copy_from_slice(text.as_bytes());
    write_guest(dir, "greeter.wasm", &wasm)
}

async fn get(cluster: &Cluster, url: &str) -> Result<String, reqwest::Error> {
    cluster.http().get(url).send().await?.text().await
}

#[test]
fn an_image_comes_through_a_pipe_and_runs_by_its_digest() {
    let cluster = Cluster::start();
    cluster.import_samples(&["hello"]);
    let archive = cluster.temp_dir().join("hello.tar");
    cluster.naru(&["image", "save", "hello:v1", archive.to_str().unwrap()]).ok();
    let mut command = Command::new(naru_binary());
    command.args(["image", "import", "-", "--name", "piped:v1"]).env("KUBECONFIG", cluster.kubeconfig());
    let mut import = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    import.stdin.take().unwrap().write_all(&std::fs::read(archive).unwrap()).unwrap();
    let said = String::from_utf8(import.wait_with_output().unwrap().stdout).unwrap();
    let digest = said.split(['(', ',']).nth(1).expect("the digest");

    let kubectl = cluster.kubectl();
    kubectl.run(&["run", "pinned", &format!("--image=piped@{digest}"), "--image-pull-policy=Never"]).ok();
    kubectl.run(&["wait", "--for=condition=Ready", "pod/pinned", "--timeout=60s"]).ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restart_every_node_runs_the_latest_imported_image() {
    let cluster = Cluster::start_with(Options { nodes: 2, ..Options::default() });
    let kubectl = cluster.kubectl();
    cluster.import(&greeter(cluster.temp_dir(), OLD), "app:v1");
    kubectl.run(&["create", "deployment", "web", "--image=app:v1", "--port=8080", "--replicas=4"]).ok();
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();

    cluster.import(&greeter(cluster.temp_dir(), NEW), "app:v1");
    kubectl.run(&["rollout", "restart", "deploy/web"]).ok();
    kubectl.run(&["rollout", "status", "deploy/web", "--timeout=60s"]).ok();
    eventually("only new pods are left, on both nodes, and run the new file", async || {
        let path = "jsonpath={range .items[*]}{.spec.nodeName} {.status.podIP}{\"\\n\"}{end}";
        let pods = kubectl.run(&["get", "pods", "-l", "app=web", "-o", path]).ok();
        for line in pods.lines() {
            let ip = line.split(' ').nth(1).unwrap_or_default();
            let response =
                get(&cluster, &format!("http://{ip}:8080/")).await.map_err(|error| error.to_string())?;
            if !response.contains(NEW) {
                return Err(response);
            }
        }
        let is_complete = pods.lines().count() == 4 && pods.contains("naru-1 ") && pods.contains("naru-2 ");
        if is_complete { Ok(()) } else { Err(pods) }
    })
    .await;
}

/// A `naru run` that is stopped when the test ends.
struct Run(Child);

impl Run {
    fn start(command: &mut Command) -> Self {
        Self(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// The next address that the command prints.
    fn address(&mut self) -> String {
        let mut line = String::new();
        let stdout = self.0.stdout.as_mut().unwrap();
        // Byte by byte: what follows is for the next reader.
        while !line.ends_with('\n') {
            let mut byte = [0];
            stdout.read_exact(&mut byte).unwrap();
            line.push(byte[0].into());
        }
        let (_, address) = line.trim_end().split_once(" responds on ").unwrap_or_else(|| panic!("{line}"));
        address.to_owned()
    }

    /// Stops the command like Ctrl-C under a wrapper that forwards the process group's signal, so that it arrives
    /// twice.
    fn stop(mut self) -> Option<i32> {
        signal(self.0.id(), rustix::process::Signal::INT);
        std::thread::sleep(std::time::Duration::from_millis(20));
        signal(self.0.id(), rustix::process::Signal::INT);
        self.0.wait().unwrap().code()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if self.0.try_wait().is_ok_and(|ended| ended.is_none()) {
            signal(self.0.id(), rustix::process::Signal::TERM);
            let _ = self.0.wait();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn naru_run_restarts_a_changed_file_and_stops_with_ctrl_c() {
    let cluster = Cluster::start();
    let file = greeter(cluster.temp_dir(), OLD);
    let mut command = Command::new(naru_binary());
    command.arg("run").arg(&file).args(["--port", "9090", "--watch"]);
    let mut run = Run::start(command.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.temp_dir()));
    let address = run.address();
    assert!(address.ends_with(":9090"), "{address}");
    assert!(get(&cluster, &address).await.unwrap().contains(OLD));

    greeter(cluster.temp_dir(), NEW);
    eventually("the new file responds", async || match get(&cluster, &address).await {
        Ok(text) if text.contains(NEW) => Ok(()),
        Ok(text) => Err(text),
        Err(error) => panic!("no request is refused meanwhile: {error}"),
    })
    .await;

    assert_eq!(run.stop(), Some(0));
    assert_eq!(cluster.naru(&["image", "ls"]).ok().lines().count(), 1);
    let kubectl = cluster.kubectl();
    eventually("nothing is left", async || {
        let left =
            kubectl.run(&["get", "pods,services", "-l", "app.kubernetes.io/managed-by", "-o", "name"]).ok();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}

#[test]
fn naru_run_starts_a_temporary_cluster_if_none_is_running() {
    let text = r#"(module
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) "\08\00\00\00\03\00\00\00hi\n")
        (func (export "_start")
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))
            (call $exit (i32.const 3))))"#;
    let home = tempfile::tempdir().unwrap();
    // As if the cluster had been created with `--network loopback`: the host's own network stays as it is.
    std::fs::create_dir(home.path().join(".naru")).unwrap();
    std::fs::write(home.path().join(".naru/network"), "loopback\n").unwrap();
    let file = write_guest(home.path(), "hi.wasm", &wat::parse_str(text).unwrap());
    let check = || loop {
        let output = Command::new(naru_binary())
            .arg("run")
            .arg(&file)
            .env("HOME", home.path())
            .env_remove("KUBECONFIG")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        // Between two runs, the cluster of another test may take this one's addresses for a while.
        if !stderr.contains("are in use by another cluster") {
            assert_eq!((output.status.code(), &*stdout), (Some(3), "hi\n"), "{stderr}");
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(500)); // Another process can only be polled.
    };
    check();

    // Another distribution's cluster is skipped, running or not. So is a kubeconfig without a context.
    std::fs::create_dir(home.path().join(".kube")).unwrap();
    let kubeconfig = home.path().join(".kube/config");
    let server = serve_k3s_version(&kubeconfig);
    check();
    server.join().unwrap();
    check();
    // A cluster that is down and unknown may be Naru, so a command that deletes does not go to another one.
    let mut remove = Command::new(naru_binary());
    remove.args(["image", "rm", "hi"]).env("HOME", home.path()).env_remove("KUBECONFIG");
    let stderr = String::from_utf8(remove.output().unwrap().stderr).unwrap();
    assert!(stderr.contains(".kube/config does not respond"), "{stderr}");
    std::fs::write(kubeconfig, "{apiVersion: v1, kind: Config}").unwrap();
    check();
}

#[test]
fn naru_run_refuses_clusters_of_other_distributions_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("config");
    let server = serve_k3s_version(&kubeconfig);
    let output = Command::new(naru_binary())
        .args(["run", "web:v1", "--kubeconfig"])
        .arg(&kubeconfig)
        .env("HOME", dir.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    server.join().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr.contains("is not Naru but Kubernetes v1.30.1+k3s1; name that of a Naru cluster"),
        "{stderr}"
    );
}

/// Writes the kubeconfig of a server that responds to one request, with the version of k3s.
fn serve_k3s_version(kubeconfig: &std::path::Path) -> std::thread::JoinHandle<()> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let text = format!(
        "{{apiVersion: v1, kind: Config, current-context: a, clusters: [{{name: a, cluster: {{server: '{server}'}}}}], \
         contexts: [{{name: a, context: {{cluster: a, user: a}}}}], users: [{{name: a, user: {{}}}}]}}"
    );
    std::fs::write(kubeconfig, text).unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let head = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        assert!(head.count() > 0);
        let fields = ["buildDate", "compiler", "gitCommit", "gitTreeState", "goVersion", "platform"];
        let fields = format!(r#""{}":"","#, fields.join(r#"":"",""#));
        let body = format!(r#"{{{fields}"major":"1","minor":"30","gitVersion":"v1.30.1+k3s1"}}"#);
        let length = body.len();
        let response = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
        write!(stream, "{response}\r\ncontent-length: {length}\r\n\r\n{body}").unwrap();
    })
}
