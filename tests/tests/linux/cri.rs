//! Every call of CRI v1, made to `naru runtime` during the life of one pod with both kinds of containers.
//!
//! A checkpoint that succeeds needs criu, and is in the test of the stock kubelet.

use std::{
    collections::HashMap,
    fs,
    path::PathBuf,
    process::{Child, Command},
};

use futures::{SinkExt as _, StreamExt as _, stream::FuturesUnordered};
use k8s_cri::v1::{
    self as cri, ContainerEventType, ContainerState, PodSandboxState,
    image_service_client::ImageServiceClient, runtime_service_client::RuntimeServiceClient,
};
use naru_tests::{
    DEADLINE, eventually,
    linux::{LinuxCluster, image, leftovers, run},
    naru_binary, signal,
};
use rustix::process::Signal;
use tokio::{net::TcpStream, time::timeout};
use tokio_tungstenite::{WebSocketStream, client_async, tungstenite::client::IntoClientRequest as _};
use tonic::{
    Code, Streaming,
    transport::{Channel, Endpoint},
};

/// Makes a call that must succeed. The fields that are not given have their defaults.
macro_rules! call {
    ($client:expr, $method:ident, $request:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update)]
        let request = cri::$request { $($field: $value.into(),)* ..Default::default() };
        $client.clone().$method(request).await.expect(stringify!($method)).into_inner()
    }};
}

/// A runtime process without an agent.
struct Runtime {
    process: Child,
    dir: PathBuf,
    cgroup: String,
    pods: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
}

/// The ids of a sandbox and of its two containers.
struct Pod {
    id: String,
    linux: String,
    wasm: String,
}

#[tokio::test]
async fn the_runtime_handles_every_call() {
    let mut linux = LinuxCluster::start().await;
    linux.cluster.import_samples(&["hello"]);
    linux.cluster.naru(&["image", "push", "hello:v1", &image("hello")]).ok();
    linux.cluster.stop();
    let runtime = Runtime::start(linux.cluster.temp_dir().join("cri")).await;

    runtime.describes_itself().await;
    runtime.pulls_images().await;
    let mut events = call!(runtime.pods, get_container_events, GetEventsRequest {});
    let pod = runtime.runs_a_pod().await;
    runtime.lists(&pod).await;
    runtime.streams(&pod).await;
    runtime.changes_containers(&pod).await;
    runtime.measures(&pod).await;
    runtime.removes(&pod).await;
    has_reported_each_step(&mut events, &pod).await;
    runtime.removes_images().await;
}

#[tokio::test]
async fn sandboxes_that_are_being_created_when_the_node_stops_leave_nothing() {
    let mut linux = LinuxCluster::start().await;
    linux.cluster.stop();
    let mut runtime = Runtime::start(linux.cluster.temp_dir().join("cri")).await;
    runtime.describes_itself().await;

    let run_sandbox = |number| {
        let config = Some(runtime.sandbox_config(&format!("pod-{number}")));
        let mut pods = runtime.pods.clone();
        tokio::spawn(async move {
            pods.run_pod_sandbox(cri::RunPodSandboxRequest { config, ..Default::default() }).await
        })
    };
    let mut calls: FuturesUnordered<_> = (0..30).map(run_sandbox).collect();
    // Only the first call must succeed. The others are under way at the signal, and may be refused.
    let first = calls.next().await.expect("there are calls").expect("the call does not panic");
    first.expect("the first sandbox runs");
    signal(runtime.process.id(), Signal::USR1);
    let status = eventually("the runtime has exited", async || {
        runtime.process.try_wait().expect("a child").ok_or("it runs")
    })
    .await;

    assert!(status.success(), "{status}");
    assert_eq!(leftovers(&runtime.dir), [].into());
    assert_eq!(runtime.cgroups(), "");
}

impl Runtime {
    async fn start(dir: PathBuf) -> Self {
        fs::create_dir_all(dir.join("logs")).expect("a directory");
        run("ip", &["route", "add", "local", "10.99.0.0/16", "dev", "lo"]);
        let socket = dir.join("runtime.sock");
        let mut command = Command::new(naru_binary());
        command.arg("runtime").arg("--socket").arg(&socket).arg("--data-dir").arg(dir.join("data"));
        let process = command.args(["--host-address", "10.99.0.1"]).spawn().expect("naru starts");
        let endpoint = Endpoint::try_from(format!("unix://{}", socket.display())).expect("an address");
        let channel = eventually("the runtime serves", async || endpoint.connect().await).await;
        let (pods, images) = (RuntimeServiceClient::new(channel.clone()), ImageServiceClient::new(channel));
        Self { process, dir, cgroup: format!("/naru-test-cri-{}", std::process::id()), pods, images }
    }

    async fn describes_itself(&self) {
        let version = call!(self.pods, version, VersionRequest {});
        assert_eq!((&*version.runtime_name, &*version.runtime_api_version), ("naru", "v1"));
        let config = call!(self.pods, runtime_config, RuntimeConfigRequest {}).linux.expect("it is Linux");
        assert_eq!(config.cgroup_driver(), cri::CgroupDriver::Cgroupfs);
        let network_config = Some(cri::NetworkConfig { pod_cidr: "10.99.1.0/24".into() });
        let config = cri::RuntimeConfig { network_config };
        call!(self.pods, update_runtime_config, UpdateRuntimeConfigRequest { runtime_config: config });
        let conditions = call!(self.pods, status, StatusRequest {}).status.expect("a status").conditions;
        for name in ["RuntimeReady", "NetworkReady"] {
            assert!(
                conditions.iter().any(|condition| condition.r#type == name && condition.status),
                "{conditions:?}"
            );
        }
    }

    async fn pulls_images(&self) {
        assert_eq!(
            call!(self.images, image_status, ImageStatusRequest { image: spec("busybox") }).image,
            None
        );
        let mut sizes = 0;
        for name in ["busybox", "hello"] {
            let id = call!(self.images, pull_image, PullImageRequest { image: spec(name) }).image_ref;
            let found = call!(self.images, image_status, ImageStatusRequest { image: spec(name) });
            let found = found.image.expect("it was pulled");
            assert_eq!((&found.id, &*found.repo_tags), (&id, &[image(name)][..]));
            let filter = cri::ImageFilter { image: Some(spec(name)) };
            sizes += found.size;
            assert_eq!(call!(self.images, list_images, ListImagesRequest { filter: filter }).images, [found]);
        }
        assert_eq!(call!(self.images, list_images, ListImagesRequest {}).images.len(), 2);
        let disk = call!(self.images, image_fs_info, ImageFsInfoRequest {}).image_filesystems.remove(0);
        assert!(sizes > 0 && disk.used_bytes.expect("a size").value >= sizes);
        assert!(fs::exists(disk.fs_id.expect("a disk").mountpoint).expect("a path"));
    }

    fn sandbox_config(&self, name: &str) -> cri::PodSandboxConfig {
        let (uid, namespace) = ("uid".into(), "default".into());
        cri::PodSandboxConfig {
            metadata: Some(cri::PodSandboxMetadata { name: name.into(), uid, namespace, attempt: 0 }),
            hostname: name.into(),
            log_directory: self.dir.join("logs").display().to_string(),
            labels: label(name),
            linux: Some(cri::LinuxPodSandboxConfig {
                cgroup_parent: self.cgroup.clone(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    /// The directories of the pods' cgroup that exist, one in each line.
    fn cgroups(&self) -> String {
        run("sh", &["-c", &format!("ls -d /sys/fs/cgroup{0} /sys/fs/cgroup/*{0} || true", self.cgroup)])
    }

    /// The Linux container echoes its input; the wasm one serves HTTP.
    async fn runs_a_pod(&self) -> Pod {
        let sandbox = self.sandbox_config("mixed");
        let id = call!(self.pods, run_pod_sandbox, RunPodSandboxRequest { config: sandbox.clone() })
            .pod_sandbox_id;
        let start = async |name: &str, command: &[&str]| {
            let config = cri::ContainerConfig {
                metadata: Some(cri::ContainerMetadata { name: name.into(), attempt: 0 }),
                image: Some(spec(name)),
                command: words(command),
                labels: label(name),
                log_path: format!("{name}.log"),
                stdin: !command.is_empty(),
                ..Default::default()
            };
            let created = call!(
                self.pods,
                create_container,
                CreateContainerRequest {
                    pod_sandbox_id: &id,
                    config: config,
                    sandbox_config: sandbox.clone(),
                }
            );
            assert_eq!(self.status(&created.container_id).await.state(), ContainerState::ContainerCreated);
            call!(self.pods, start_container, StartContainerRequest { container_id: &created.container_id });
            created.container_id
        };
        let (linux, wasm) = (start("busybox", &["cat"]).await, start("hello", &[]).await);
        Pod { id, linux, wasm }
    }

    async fn lists(&self, pod: &Pod) {
        let status =
            call!(self.pods, pod_sandbox_status, PodSandboxStatusRequest { pod_sandbox_id: &pod.id });
        let status = status.status.expect("a status");
        assert_eq!(status.state(), PodSandboxState::SandboxReady);
        assert!(status.network.expect("a network").ip.starts_with("10.99.1."));
        for (name, count) in [("mixed", 1), ("other", 0)] {
            let filter = cri::PodSandboxFilter { label_selector: label(name), ..Default::default() };
            let found = call!(self.pods, list_pod_sandbox, ListPodSandboxRequest { filter: filter });
            assert_eq!(found.items.len(), count);
        }
        for (name, id) in [("busybox", &pod.linux), ("hello", &pod.wasm)] {
            let filter = cri::ContainerFilter { label_selector: label(name), ..Default::default() };
            let found =
                call!(self.pods, list_containers, ListContainersRequest { filter: filter }).containers;
            let found: Vec<_> = found.iter().map(|found| (&found.id, found.state())).collect();
            assert_eq!(found, [(id, ContainerState::ContainerRunning)]);
        }
    }

    async fn streams(&self, pod: &Pod) {
        let exited = self.exec(&pod.linux, "hostname; echo error >&2; exit 3").await;
        assert_eq!(
            (&*exited.stdout, &*exited.stderr, exited.exit_code),
            (&b"mixed\n"[..], &b"error\n"[..], 3)
        );

        let exec = call!(
            self.pods,
            exec,
            ExecRequest {
                container_id: &pod.linux,
                cmd: words(&["sh", "-c", "read word; echo got $word"]),
                stdin: true,
                stdout: true,
            }
        );
        let mut exec = Stream::open(&exec.url).await;
        exec.send("this\n").await;
        exec.expect(1, "got this\n").await;
        exec.expect(3, "Success").await;

        self.types(pod, "attached\n").await;

        eventually("the guest serves", async || {
            let response = self.exec(&pod.linux, "wget -qO- 127.0.0.1:8080").await;
            if response.exit_code == 0 { Ok(()) } else { Err(format!("{response:?}")) }
        })
        .await;
        let forward =
            call!(self.pods, port_forward, PortForwardRequest { pod_sandbox_id: &pod.id, port: [8080] });
        let mut forward = Stream::open(&forward.url).await;
        forward.send("GET / HTTP/1.1\r\nhost: pod\r\n\r\n").await;
        forward.expect(0, "Hello from WebAssembly").await;
    }

    async fn changes_containers(&self, pod: &Pod) {
        let resources =
            cri::LinuxContainerResources { memory_limit_in_bytes: 64 << 20, ..Default::default() };
        call!(
            self.pods,
            update_container_resources,
            UpdateContainerResourcesRequest { container_id: &pod.linux, linux: resources }
        );
        let limit = "cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes";
        assert_eq!(self.exec(&pod.linux, limit).await.stdout, b"67108864\n");

        let [log, rotated] = ["busybox.log", "rotated"].map(|name| self.dir.join("logs").join(name));
        fs::rename(&log, &rotated).expect("a log");
        call!(self.pods, reopen_container_log, ReopenContainerLogRequest { container_id: &pod.linux });
        self.types(pod, "later\n").await;
        eventually("each log has its line", async || {
            let [old, new] = [&rotated, &log].map(|file| fs::read_to_string(file).unwrap_or_default());
            let is_right = old.ends_with(" stdout F attached\n") && new.ends_with(" stdout F later\n");
            if is_right { Ok(()) } else { Err(old + &new) }
        })
        .await;

        let location = self.dir.join("checkpoint.tar").display().to_string();
        let request =
            cri::CheckpointContainerRequest { container_id: pod.wasm.clone(), location, timeout: 0 };
        let error = self.pods.clone().checkpoint_container(request).await.expect_err("it is wasm");
        assert!(error.message().contains("only Linux containers have checkpoints"), "{error}");
    }

    async fn measures(&self, pod: &Pod) {
        self.exec(&pod.linux, "head -c 1000000 /dev/zero > /file").await;
        let stats = call!(self.pods, container_stats, ContainerStatsRequest { container_id: &pod.linux });
        let stats = stats.stats.expect("stats");
        assert!(value(stats.cpu.and_then(|cpu| cpu.usage_core_nano_seconds)) > 0);
        assert!(value(stats.memory.and_then(|memory| memory.working_set_bytes)) > 0);
        assert!(value(stats.writable_layer.and_then(|files| files.used_bytes)) >= 1_000_000);
        assert_eq!(call!(self.pods, list_container_stats, ListContainerStatsRequest {}).stats.len(), 2);

        let one =
            call!(self.pods, pod_sandbox_stats, PodSandboxStatsRequest { pod_sandbox_id: &pod.id }).stats;
        let all = call!(self.pods, list_pod_sandbox_stats, ListPodSandboxStatsRequest {}).stats;
        let both: Vec<_> = one.into_iter().chain(all).filter_map(|stats| stats.linux).collect();
        assert_eq!(both.iter().map(|stats| stats.containers.len()).collect::<Vec<_>>(), [2, 2]);

        let known = call!(self.pods, list_metric_descriptors, ListMetricDescriptorsRequest {}).descriptors;
        let pod_metrics =
            call!(self.pods, list_pod_sandbox_metrics, ListPodSandboxMetricsRequest {}).pod_metrics.remove(0);
        assert_eq!(pod_metrics.container_metrics.len(), 2);
        for metrics in pod_metrics
            .container_metrics
            .iter()
            .map(|container| &container.metrics)
            .chain([&pod_metrics.metrics])
        {
            assert!(!metrics.is_empty());
            for metric in metrics {
                let descriptor =
                    known.iter().find(|known| known.name == metric.name).expect("it is described");
                assert_eq!(descriptor.label_keys.len(), metric.label_values.len(), "{metric:?}");
            }
        }
    }

    /// CRI requires stopping and removing to be idempotent.
    async fn removes(&self, pod: &Pod) {
        for _ in 0..2 {
            call!(self.pods, stop_container, StopContainerRequest { container_id: &pod.linux, timeout: 0 });
            let status = self.status(&pod.linux).await;
            assert_eq!((status.state(), status.exit_code), (ContainerState::ContainerExited, 137));
        }
        for _ in 0..2 {
            call!(self.pods, remove_container, RemoveContainerRequest { container_id: &pod.linux });
            call!(self.pods, stop_pod_sandbox, StopPodSandboxRequest { pod_sandbox_id: &pod.id });
            assert_eq!(self.status(&pod.wasm).await.state(), ContainerState::ContainerExited);
        }
        for _ in 0..2 {
            call!(self.pods, remove_pod_sandbox, RemovePodSandboxRequest { pod_sandbox_id: &pod.id });
        }
        let request = cri::PodSandboxStatusRequest { pod_sandbox_id: pod.id.clone(), verbose: false };
        let gone = self.pods.clone().pod_sandbox_status(request).await.expect_err("it was removed");
        assert_eq!(gone.code(), Code::NotFound);
        assert_eq!(call!(self.pods, list_containers, ListContainersRequest {}).containers, []);
        eventually("nothing is left of the pod", async || {
            let left = leftovers(&self.dir);
            if left.is_empty() { Ok(()) } else { Err(format!("{left:#?}")) }
        })
        .await;
        assert_eq!(self.cgroups(), "");
    }

    async fn removes_images(&self) {
        for name in ["busybox", "hello", "hello"] {
            call!(self.images, remove_image, RemoveImageRequest { image: spec(name) });
        }
        assert_eq!(call!(self.images, list_images, ListImagesRequest {}).images, []);
    }

    async fn status(&self, container: &str) -> cri::ContainerStatus {
        call!(self.pods, container_status, ContainerStatusRequest { container_id: container })
            .status
            .expect("a status")
    }

    async fn exec(&self, container: &str, script: &str) -> cri::ExecSyncResponse {
        call!(
            self.pods,
            exec_sync,
            ExecSyncRequest { container_id: container, cmd: words(&["sh", "-c", script]), timeout: 60 }
        )
    }

    /// Attaches to the Linux container, which echoes the line.
    async fn types(&self, pod: &Pod, line: &str) {
        let attach =
            call!(self.pods, attach, AttachRequest { container_id: &pod.linux, stdin: true, stdout: true });
        let mut attach = Stream::open(&attach.url).await;
        attach.send(line).await;
        attach.expect(1, line).await;
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Ok(None) = self.process.try_wait() {
            signal(self.process.id(), Signal::TERM);
            let _ = self.process.wait();
        }
    }
}

async fn has_reported_each_step(events: &mut Streaming<cri::ContainerEventResponse>, pod: &Pod) {
    use ContainerEventType as Step;
    let mut steps = HashMap::<String, Vec<Step>>::new();
    let is_gone =
        |steps: Option<&Vec<_>>| steps.is_some_and(|steps| steps.contains(&Step::ContainerDeletedEvent));
    while ![&pod.linux, &pod.wasm].iter().all(|id| is_gone(steps.get(*id))) {
        let next = timeout(DEADLINE, events.message()).await.unwrap_or_else(|_| panic!("only {steps:?}"));
        let event = next.expect("an event").expect("the stream goes on");
        steps.entry(event.container_id.clone()).or_default().push(event.container_event_type());
    }
    let life = [
        Step::ContainerCreatedEvent,
        Step::ContainerStartedEvent,
        Step::ContainerStoppedEvent,
        Step::ContainerDeletedEvent,
    ];
    assert_eq!([&steps[&pod.linux], &steps[&pod.wasm]], [&life, &life]);
}

/// A WebSocket whose messages begin with the number of their channel.
struct Stream(WebSocketStream<TcpStream>);

impl Stream {
    async fn open(url: &str) -> Self {
        let mut request = url.replacen("http", "ws", 1).into_client_request().expect("a URL");
        request
            .headers_mut()
            .insert("sec-websocket-protocol", "v4.channel.k8s.io".parse().expect("a header"));
        let server = request.uri().authority().expect("a server").as_str();
        let connection = TcpStream::connect(server).await.expect("it listens");
        Self(client_async(request, connection).await.expect("an upgrade").0)
    }

    /// Sends text on channel 0, which is standard input or the data of the first port.
    async fn send(&mut self, text: &str) {
        self.0.send([&[0], text.as_bytes()].concat().into()).await.expect("it is open");
    }

    async fn expect(&mut self, channel: u8, text: &str) {
        let mut received = String::new();
        while !received.contains(text) {
            let Ok(Some(Ok(message))) = timeout(DEADLINE, self.0.next()).await else {
                panic!("{text:?} did not come, only {received:?}")
            };
            if let Some(bytes) = message.into_data().strip_prefix(&[channel]) {
                received += &String::from_utf8_lossy(bytes);
            }
        }
    }
}

fn spec(name: &str) -> cri::ImageSpec {
    cri::ImageSpec { image: image(name), ..Default::default() }
}

fn label(name: &str) -> HashMap<String, String> {
    HashMap::from([("name".into(), name.into())])
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.into()).collect()
}

fn value(number: Option<cri::UInt64Value>) -> u64 {
    number.map_or(0, |number| number.value)
}
