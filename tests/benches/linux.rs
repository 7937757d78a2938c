//! Linux containers: the time until a pod is Ready, a full node, and a container's lifecycle through CRI compared with
//! containerd. Also compares wasm pods in network mode `host` with those in `loopback`.
//!
//! Needs root, and what `tools/setup.sh bench` installs.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use futures::{StreamExt as _, TryStreamExt as _};
use k8s_cri::v1::{
    self as cri, image_service_client::ImageServiceClient, runtime_service_client::RuntimeServiceClient,
};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api,
    api::{DeleteParams, PostParams, WatchEvent, WatchParams},
};
use naru_tests::{
    ANY_DISK, Cluster,
    bench::{Samples, Table, report, wrk},
    eventually,
    linux::{LinuxCluster, image, run},
    naru_binary, prepared,
};
use tonic::transport::Channel;

const PODS: usize = 30;
const WASM_PODS: usize = 1000;
const LINUX_PODS: usize = 50;
const LIVES: usize = 50;
const LOAD_ROUNDS: usize = 7;
/// The image of containerd's sandbox containers.
const PAUSE: &str = "pause";

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut linux = LinuxCluster::start().await;
    linux.cluster.import_samples(&["hello"]);
    let busybox = ready_times(&linux.cluster, &image("busybox"), &["sleep", "1000"]).await;
    let wasm = ready_times(&linux.cluster, "hello:v1", &[]).await;
    let loopback = Cluster::start();
    loopback.import_samples(&["hello"]);
    let wasm_in_loopback = ready_times(&loopback, "hello:v1", &[]).await;
    let [rate, rate_in_loopback] = request_rates([&linux.cluster, &loopback]);
    drop(loopback);
    let (time, responding) = crowd(&linux).await;
    linux.cluster.stop();
    let dir = linux.cluster.temp_dir().join("cri");
    push_pause_image(&dir);
    // The engines alternate, so that noise on the host affects both equally.
    let mut naru = Lives::of(Engine::naru(&dir)).await;
    let mut containerd = Lives::of(Engine::containerd(&dir)).await;
    for _ in 0..LIVES {
        naru.live().await;
        containerd.live().await;
    }

    let mut table = Table::new(&["what", "median", "p90", "target"]);
    let mut row = |name: &str, samples: &Samples, unit: &str, target: &str| {
        let cell = |q| format!("{:.0} {unit}", samples.quantile(q));
        table.row(&[name.to_owned(), cell(0.5), cell(0.9), target.to_owned()]);
    };
    row("a busybox pod, created to Ready", &busybox, "ms", "< 200 ms");
    row("a wasm pod, created to Ready", &wasm, "ms", "< 15 ms");
    row("the same in network mode `loopback`", &wasm_in_loopback, "ms", "< 15 ms");
    row("a wasm Service, fresh instance per request", &rate, "requests/s", "as in `loopback`");
    row("the same in network mode `loopback`", &rate_in_loopback, "requests/s", "");
    let crowd = format!("{WASM_PODS} wasm and {LINUX_PODS} Linux pods: all are Ready");
    row(&crowd, &Samples::of_millis([time]), "ms", "");
    let mut count = Samples::default();
    count.push(responding as f64);
    row("pods of these that respond", &count, "pods", &format!("{} pods", WASM_PODS + LINUX_PODS));
    row("CRI: a container's life, created to removed", &naru.containers, "ms", "");
    row("the same with containerd", &containerd.containers, "ms", "≥ 1.5 × Naru's");
    row("CRI: a pod's life with one container", &naru.pods, "ms", "");
    row("the same with containerd", &containerd.pods, "ms", "");
    report("linux", "make bench PARTS=linux", &table);
}

/// The times from a pod's creation until a watch says that it is Ready, for one pod after another.
async fn ready_times(cluster: &Cluster, image: &str, command: &[&str]) -> Samples {
    let api: Api<Pod> = Api::default_namespaced(cluster.client().await);
    let mut samples = Samples::default();
    for index in 0..=PODS {
        let name = format!("pod-{index}");
        let container = serde_json::json!({"name": "main", "image": image, "command": command});
        let pod = serde_json::json!({"metadata": {"name": name}, "spec": {"containers": [container]}});
        let pod = serde_json::from_value(pod).expect("a pod");
        let params = WatchParams::default().fields(&format!("metadata.name={name}"));
        let mut events = api.watch(&params, "0").await.expect("a watch").boxed();
        let started = Instant::now();
        api.create(&PostParams::default(), &pod).await.expect("a pod");
        while !events.try_next().await.expect("an event").is_some_and(|event| is_ready(&event)) {}
        // The first pod has to pull its image.
        if index > 0 {
            samples.push(started.elapsed().as_secs_f64() * 1000.0);
        }
        api.delete(&name, &DeleteParams::default().grace_period(0)).await.expect("deleted");
    }
    samples
}

/// The requests per second that a wasm Service serves on 64 connections, in each cluster in turn.
fn request_rates(clusters: [&Cluster; 2]) -> [Samples; 2] {
    let urls = clusters.map(|cluster| {
        let kubectl = cluster.kubectl();
        kubectl.run(&["run", "served", "--image=hello:v1", "--port=8080", "--expose"]).ok();
        kubectl.run(&["wait", "--for=condition=Ready", "pod/served"]).ok();
        let address = kubectl.run(&["get", "service", "served", "-o", "jsonpath={.spec.clusterIP}"]).ok();
        format!("http://{address}:8080/")
    });
    let mut rates: [Samples; 2] = Default::default();
    for _ in 0..LOAD_ROUNDS {
        for (url, rates) in urls.iter().zip(&mut rates) {
            rates.push(wrk(url, None, 64, 2)[0]);
        }
    }
    for cluster in clusters {
        cluster.kubectl().run(&["delete", "pod,service", "served"]).ok();
    }
    rates
}

fn is_ready(event: &WatchEvent<Pod>) -> bool {
    let (WatchEvent::Added(pod) | WatchEvent::Modified(pod)) = event else { return false };
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The time until a full node's pods are Ready, and how many of them respond.
async fn crowd(linux: &LinuxCluster) -> (Duration, usize) {
    let kubectl = linux.cluster.kubectl();
    let script = "echo hello > index.html; exec httpd -f -p 8080";
    let (wasm, linux_pods) = (format!("--replicas={WASM_PODS}"), format!("--replicas={LINUX_PODS}"));
    let busybox = format!("--image={}", image("busybox"));
    let started = Instant::now();
    kubectl.run(&["create", "deployment", "linux", &busybox, &linux_pods, "--", "sh", "-c", script]).ok();
    kubectl.run(&["create", "deployment", "wasm", "--image=hello:v1", "--port=8080", &wasm]).ok();
    for name in ["wasm", "linux"] {
        kubectl.run(&["rollout", "status", &format!("deployment/{name}"), "--timeout=300s"]).ok();
    }
    let time = started.elapsed();
    let api: Api<Pod> = Api::default_namespaced(linux.cluster.client().await);
    let client = linux.cluster.http();
    let mut responding = 0;
    for pod in api.list(&Default::default()).await.expect("a list") {
        let Some(address) = pod.status.and_then(|status| status.pod_ip) else { continue };
        let response = client.get(format!("http://{address}:8080/")).send().await;
        responding += usize::from(response.is_ok_and(|response| response.status().is_success()));
    }
    (time, responding)
}

/// A container engine that speaks CRI.
struct Engine {
    process: Child,
    socket: std::path::PathBuf,
}

impl Engine {
    fn naru(dir: &Path) -> Self {
        let socket = dir.join("naru.sock");
        let mut command = Command::new(naru_binary());
        command.arg("runtime").arg("--socket").arg(&socket).arg("--data-dir").arg(dir.join("naru"));
        Self::start(command.args(["--host-address", "127.0.0.1"]).args(ANY_DISK), dir, socket)
    }

    fn containerd(dir: &Path) -> Self {
        let socket = dir.join("containerd.sock");
        let (root, state, config) =
            (dir.join("containerd"), dir.join("containerd-state"), dir.join("containerd.toml"));
        let text = format!(
            "version = 2\nroot = '{}'\nstate = '{}'\n[grpc]\naddress = '{}'\n\
             [plugins.'io.containerd.grpc.v1.cri']\nsandbox_image = '{}'\n\
             restrict_oom_score_adj = true\n",
            root.display(),
            state.display(),
            socket.display(),
            image(PAUSE)
        );
        fs::write(&config, text).expect("a configuration");
        Self::start(Command::new("containerd").arg("--config").arg(config), dir, socket)
    }

    fn start(command: &mut Command, dir: &Path, socket: std::path::PathBuf) -> Self {
        let log = fs::File::options().create(true).append(true).open(dir.join("log")).expect("a log");
        let process =
            command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log).spawn();
        Self { process: process.expect("it is installed"), socket }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        naru_tests::signal(self.process.id(), rustix::process::Signal::TERM);
        let _ = self.process.wait();
    }
}

/// The measured lifecycle times of an engine's containers and pods.
struct Lives {
    client: RuntimeServiceClient<Channel>,
    count: u32,
    /// From CreateContainer until RemoveContainer has returned.
    containers: Samples,
    /// Lifecycle times including the pod's sandbox.
    pods: Samples,
    _engine: Engine,
}

impl Lives {
    async fn of(engine: Engine) -> Self {
        let endpoint = tonic::transport::Endpoint::try_from(format!("unix://{}", engine.socket.display()));
        let endpoint = endpoint.expect("an address");
        let channel = eventually("the engine serves", async || endpoint.connect().await).await;
        let mut images = ImageServiceClient::new(channel.clone());
        let spec = cri::ImageSpec { image: image(PAUSE), ..Default::default() };
        let request = cri::PullImageRequest { image: Some(spec), ..Default::default() };
        eventually("the engine pulls", async || images.pull_image(request.clone()).await).await;
        let client = RuntimeServiceClient::new(channel);
        let (containers, pods) = (Samples::default(), Samples::default());
        Self { client, count: 0, containers, pods, _engine: engine }
    }

    /// Runs one pod with one container through its lifecycle, in the host's network, which both engines have without
    /// plugins.
    async fn live(&mut self) {
        self.count += 1;
        let name = format!("pod-{}", self.count);
        let options = cri::NamespaceOption { network: cri::NamespaceMode::Node as i32, ..Default::default() };
        let security = cri::LinuxSandboxSecurityContext {
            namespace_options: Some(options.clone()),
            ..Default::default()
        };
        let metadata = cri::PodSandboxMetadata {
            name: name.clone(),
            uid: name.clone(),
            namespace: "default".into(),
            attempt: 0,
        };
        let sandbox = cri::PodSandboxConfig {
            metadata: Some(metadata),
            linux: Some(cri::LinuxPodSandboxConfig {
                security_context: Some(security),
                ..Default::default()
            }),
            ..Default::default()
        };
        let security =
            cri::LinuxContainerSecurityContext { namespace_options: Some(options), ..Default::default() };
        let container = cri::ContainerConfig {
            metadata: Some(cri::ContainerMetadata { name: "main".into(), attempt: 0 }),
            image: Some(cri::ImageSpec { image: image(PAUSE), ..Default::default() }),
            command: ["sleep", "1000"].map(str::to_owned).into(),
            linux: Some(cri::LinuxContainerConfig { security_context: Some(security), ..Default::default() }),
            ..Default::default()
        };

        let started = Instant::now();
        let request =
            cri::RunPodSandboxRequest { config: Some(sandbox.clone()), runtime_handler: String::new() };
        let response = self.client.run_pod_sandbox(request).await.expect("a sandbox");
        let pod_sandbox_id = response.into_inner().pod_sandbox_id;
        let created = Instant::now();
        let request = cri::CreateContainerRequest {
            pod_sandbox_id: pod_sandbox_id.clone(),
            config: Some(container),
            sandbox_config: Some(sandbox),
        };
        let container_id =
            self.client.create_container(request).await.expect("a container").into_inner().container_id;
        let request = cri::StartContainerRequest { container_id: container_id.clone() };
        self.client.start_container(request).await.expect("it starts");
        let request = cri::StopContainerRequest { container_id: container_id.clone(), timeout: 0 };
        self.client.stop_container(request).await.expect("it stops");
        self.client.remove_container(cri::RemoveContainerRequest { container_id }).await.expect("it goes");
        self.containers.push(created.elapsed().as_secs_f64() * 1000.0);
        let request = cri::StopPodSandboxRequest { pod_sandbox_id: pod_sandbox_id.clone() };
        self.client.stop_pod_sandbox(request).await.expect("the sandbox stops");
        let request = cri::RemovePodSandboxRequest { pod_sandbox_id };
        self.client.remove_pod_sandbox(request).await.expect("the sandbox goes");
        self.pods.push(started.elapsed().as_secs_f64() * 1000.0);
    }
}

/// Pushes a busybox image that sleeps, for containerd's sandboxes and for the containers of both runtimes.
fn push_pause_image(dir: &Path) {
    fs::create_dir_all(dir).expect("a directory");
    let script = format!(
        "set -e; buildah() {{ command buildah --storage-driver vfs --root {0}/images --runroot {0}/run \"$@\"; }}
        container=$(buildah from docker-archive:{1})
        buildah config --cmd '[\"sleep\",\"infinity\"]' $container
        buildah commit --quiet --tls-verify=false $container docker://{2}",
        dir.display(),
        prepared::linux_image("busybox").display(),
        image(PAUSE)
    );
    run("sh", &["-c", &script]);
}
