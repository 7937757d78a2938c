//! `naru image` against a real cluster.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
    process::Stdio,
};

use naru_tests::{Cluster, Namespace, Options, eventually, naru_command, sample, write_guest};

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
    let namespace = Namespace::create();
    namespace.import_samples(&["hello"]);
    let archive = namespace.temp_dir().join("hello.tar");
    namespace.naru(&["image", "save", "hello:v1", archive.to_str().unwrap()]).ok();
    let mut command = naru_command();
    command.args(["image", "import", "-", "--name", "piped:v1"]).env("KUBECONFIG", namespace.kubeconfig());
    let mut import = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    import.stdin.take().unwrap().write_all(&std::fs::read(archive).unwrap()).unwrap();
    let said = String::from_utf8(import.wait_with_output().unwrap().stdout).unwrap();
    let digest = said.split(['(', ',']).nth(1).expect("the digest");

    let kubectl = namespace.kubectl();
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
