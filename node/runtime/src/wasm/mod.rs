//! WebAssembly containers: translates CRI requests for the shim.

mod environment; // The environment, limited to what programs can hold.
mod files; // A container's own files on disk.
mod local_containers; // Containers that requests reach by a function call.
mod log; // Log files in CRI's format.
mod name_servers; // DNS queries of guests.
mod outgoing; // HTTP requests of guests.
mod pod_network; // The shim's view of a pod's network.
mod session; // The streams of programs.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use files::{ContainerFiles, Root};
use k8s_cri::v1::{ContainerConfig, LinuxContainerResources, PodSandboxConfig};
use local_containers::LocalContainers;
use log::LogFile;
use name_servers::NameServers;
use naru_files::DiskUsage;
use naru_model::image_name::ImageName;
use naru_network::Network;
use naru_oci_fallback::{Image, ImageKind, ImageStore};
use naru_wasi_shim::{Container, ContainerSpec, Engine, Limits, ModuleKind, Reuse};
use outgoing::Outgoing;
use pod_network::PodNet;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use super::{
    backend::{
        Backend, CreateRequest, CreatedContainer, ExecRequest, ExitReason, ExitStatus, RunningContainer,
        Session, Usage,
    },
    container::{Container as Record, image_name},
    error::PodError,
    mounts::{Mounted, make_message_file},
    sandbox::Sandbox,
};

/// The annotation in which kubelet lists the container's ports.
const PORTS: &str = "io.kubernetes.container.ports";
/// The pod annotation for how many requests a wasi:http instance serves before it is replaced. It applies to all
/// containers, or to one with the suffix `.NAME`. By default, each request gets a new instance.
const REUSE: &str = "wasm.naru.dev/max-requests-per-instance";
/// The port of a wasi:http container that declares none.
const DEFAULT_PORT: u16 = 8080;
const HOSTS: &str = "/etc/hosts";
/// The maximum number of bytes read from a hosts file.
const MAX_HOSTS: u64 = 1 << 20;
/// Files that kubelet mounts for Linux programs. Guests learn the same from host functions.
const NOT_FOR_WASM: [&str; 3] = [HOSTS, "/etc/hostname", "/etc/resolv.conf"];
/// A wasi:http container does not exit by itself, and each mount adds to the cost of every request. So it gets the
/// termination log only at a non-default path.
const NOT_FOR_SERVICES: &str = "/dev/termination-log";

/// Runs WebAssembly containers in this process.
pub struct Wasm {
    engine: Engine,
    images: ImageStore,
    network: Network,
    pub local_containers: Arc<LocalContainers>,
    outgoing: Arc<Outgoing>,
    /// The parent of the per-container directories.
    dir: PathBuf,
}

impl Wasm {
    pub fn new(engine: Engine, images: ImageStore, network: Network, dir: PathBuf) -> Self {
        let local_containers = Arc::new(LocalContainers::new(network.clone()));
        let outgoing = Arc::new(Outgoing::new(Arc::clone(&local_containers)));
        Self { engine, images, network, local_containers, outgoing, dir }
    }

    /// The network of the sandbox's containers.
    pub fn pod_network(&self, sandbox: &Sandbox) -> PodNet {
        PodNet {
            network: self.network.clone(),
            address: sandbox.address,
            ipv6: sandbox.ipv6,
            has_plugins: sandbox.has_plugins(),
            dns: Arc::clone(&sandbox.dns),
            name_servers: NameServers::new(sandbox).map(Arc::new),
            outgoing: Arc::clone(&self.outgoing),
            namespace: Arc::clone(&sandbox.namespace),
            traffic: self.network.traffic(sandbox.address),
            senders: Arc::default(),
        }
    }
}

#[async_trait]
impl Backend for Wasm {
    async fn create(&self, request: CreateRequest<'_>) -> Result<Box<dyn CreatedContainer>, PodError> {
        let CreateRequest { id, image, config, sandbox, log_path } = request;
        let ImageKind::Wasm { file } = &image.kind else {
            return Err(PodError::Invalid(format!("image \"{}\" is no WebAssembly", image.digest)));
        };
        if let Some(device) = config.devices.first() {
            let path = &device.container_path;
            return Err(PodError::Invalid(format!(
                "WebAssembly containers cannot use devices such as {path}"
            )));
        }
        let log = Arc::new(LogFile::new(request.log_root(), log_path)?);
        let network = self.pod_network(sandbox);
        let network = match hosts(config).map_err(PodError::Start)? {
            Some(text) => network.with_hosts(&text),
            None => network,
        };
        verify(image, &self.images).await?;
        let container = config.metadata.as_ref().map(|metadata| metadata.name.as_str()).unwrap_or_default();
        let reuse = reuse(&sandbox.config, container)?;
        let module = self
            .engine
            .load(file, &image.content_digest, reuse)
            .await
            .map_err(|error| PodError::Load { image: name_of(config), message: error.to_string() })?;
        let is_http = matches!(module.kind(), ModuleKind::Http02 | ModuleKind::Http03);
        let (mounts, hosts) = mounts(config, is_http).map_err(PodError::Start)?;
        let working_dir = Some(config.working_dir.clone())
            .filter(|dir| !dir.is_empty())
            .or_else(|| image.working_dir.clone());
        let mut files = ContainerFiles::new(self.dir.join(id));
        // The root directory of a command. A service has none, as each mount adds to the cost of every request.
        let security = config.linux.as_ref().and_then(|linux| linux.security_context.as_ref());
        let read_only = security.is_some_and(|security| security.readonly_rootfs);
        let root = Root { read_only, working_dir: working_dir.as_deref(), files: &hosts };
        let mounts = files.arrange(mounts, (!is_http).then_some(&root)).map_err(PodError::Start)?;
        let spec = ContainerSpec {
            name: match &sandbox.config.metadata {
                Some(pod) => format!("{}/{}/{container}", pod.namespace, pod.name),
                None => container.to_owned(),
            },
            module,
            http_ports: if is_http { http_ports(config)? } else { Vec::new() },
            reuse,
            args: args(image, &name_of(config), config.command.clone(), config.args.clone()),
            env: environment::limited(request.env()),
            working_dir,
            mounts,
            limits: Limits::default(),
            network: Arc::new(network),
            log: log.clone(),
            stdin: config.stdin,
        };
        Ok(Box::new(CreatedWasm {
            engine: self.engine.clone(),
            local_containers: Arc::clone(&self.local_containers),
            spec,
            declared_ports: declared_ports(config)?,
            files,
            log,
            stdin_once: config.stdin_once,
        }))
    }

    async fn remove(&self, _container_id: &str) -> Result<(), PodError> {
        Ok(()) // The container's files were removed when it exited.
    }

    async fn disk_usage(&self, container_id: &str, stop: CancellationToken) -> u64 {
        let dir = self.dir.join(container_id);
        let usage = tokio::task::spawn_blocking(move || DiskUsage::below(&dir, &stop).own());
        usage.await.unwrap_or_default()
    }

    async fn prepare(&self, image: &Image) {
        let ImageKind::Wasm { file } = &image.kind else { return };
        if verify(image, &self.images).await.is_ok()
            && let Err(error) = self.engine.prepare(file, &image.content_digest).await
        {
            tracing::debug!(digest = image.digest, %error, "this image cannot be compiled");
        }
    }

    fn is_compiling(&self, image: &Image) -> bool {
        self.engine.is_loading(&image.content_digest)
    }

    fn outlives_runtime(&self) -> bool {
        false
    }
}

struct CreatedWasm {
    engine: Engine,
    local_containers: Arc<LocalContainers>,
    spec: ContainerSpec,
    declared_ports: Vec<u16>,
    files: ContainerFiles,
    log: Arc<LogFile>,
    stdin_once: bool,
}

#[async_trait]
impl CreatedContainer for CreatedWasm {
    fn ports(&self) -> &[u16] {
        if self.spec.http_ports.is_empty() { &self.declared_ports } else { &self.spec.http_ports }
    }

    async fn start(
        mut self: Box<Self>,
        resources: Option<&LinuxContainerResources>,
    ) -> Result<Arc<dyn RunningContainer>, String> {
        self.spec.limits = limits(resources);
        let second = self.spec.network.ipv6().map(IpAddr::V6);
        let own = [Some(self.spec.network.address()), second];
        let ports = self.spec.http_ports.clone();
        let has_stdin = self.spec.stdin;
        let container = Container::start(&self.engine, self.spec).await?;
        let addresses: Vec<_> = if container.is_http() {
            let on = |address| ports.iter().map(move |port| SocketAddr::new(address, *port));
            own.into_iter().flatten().flat_map(on).collect()
        } else {
            Vec::new()
        };
        for address in &addresses {
            self.local_containers.add(*address, &container);
        }
        Ok(Arc::new(RunningWasm {
            container,
            local_containers: self.local_containers,
            addresses,
            log: self.log,
            stdin_once: has_stdin.then_some(self.stdin_once),
            _files: self.files,
        }))
    }
}

struct RunningWasm {
    container: Container,
    local_containers: Arc<LocalContainers>,
    /// The addresses on which a wasi:http container serves.
    addresses: Vec<SocketAddr>,
    log: Arc<LogFile>,
    /// Whether stdin closes when the first attached client disconnects. `None` without stdin.
    stdin_once: Option<bool>,
    _files: ContainerFiles,
}

#[async_trait]
impl RunningContainer for RunningWasm {
    async fn wait(&self) -> ExitStatus {
        let status = self.container.wait().await;
        self.leave();
        self.log.finish();
        status.into()
    }

    async fn stop(&self, grace: Duration) {
        self.leave();
        self.container.stop(grace).await;
    }

    async fn set_resources(&self, resources: &LinuxContainerResources) -> Result<(), String> {
        self.container.set_limits(limits(Some(resources)))
    }

    async fn usage(&self) -> Usage {
        let stats = self.container.stats();
        Usage {
            cpu_time: stats.cpu_usage,
            throttled_periods: stats.throttled_periods,
            throttled: stats.throttled,
            total_bytes: stats.memory_bytes,
            working_set_bytes: stats.memory_bytes,
            anonymous_bytes: stats.memory_bytes,
            ..Usage::default()
        }
    }

    async fn checkpoint(&self, record: &Record, _: &Path, _: Duration) -> Result<(), PodError> {
        Err(PodError::Checkpoint(format!(
            "container \"{}\" is WebAssembly and has no process of its own; only Linux containers have checkpoints",
            record.metadata.name
        )))
    }

    fn join_namespace(&self, is_of_node: bool) -> Result<(), String> {
        let ports: BTreeSet<_> = self.addresses.iter().map(SocketAddr::port).collect();
        let ports = Vec::from_iter(ports);
        if is_of_node { self.container.listen_on_localhost(&ports) } else { self.container.listen(&ports) }
    }

    fn counts_requests(&self) -> bool {
        self.container.is_http()
    }

    async fn exec(&self, request: ExecRequest) -> Result<Session, PodError> {
        session::exec(&self.container, request)
    }

    async fn attach(&self) -> Result<Session, PodError> {
        Ok(session::attach(&self.container, self.stdin_once, self.log.attach()))
    }

    async fn reopen_log(&self) -> io::Result<()> {
        self.log.reopen()
    }
}

impl RunningWasm {
    /// Unregisters the container's addresses from in-process routing.
    fn leave(&self) {
        for address in &self.addresses {
            self.local_containers.remove(*address);
        }
    }
}

impl From<naru_wasi_shim::ExitStatus> for ExitStatus {
    fn from(status: naru_wasi_shim::ExitStatus) -> Self {
        let reason = match status.reason {
            naru_wasi_shim::ExitReason::Completed => ExitReason::Completed,
            naru_wasi_shim::ExitReason::Error => ExitReason::Error,
            naru_wasi_shim::ExitReason::OomKilled => ExitReason::OutOfMemory,
        };
        Self { code: status.code, reason, message: status.message, finished_at: status.finished_at }
    }
}

/// The text of the pod's own hosts file, if it has one.
fn hosts(config: &ContainerConfig) -> Result<Option<String>, String> {
    let Some(mount) = config.mounts.iter().find(|mount| mount.container_path == HOSTS) else {
        return Ok(None);
    };
    let text = Mounted::resolve(mount)?.read(MAX_HOSTS);
    text.map(Some).map_err(|error| format!("cannot read {}: {error}", mount.host_path))
}

/// The [`image_name`] of a container.
fn name_of(config: &ContainerConfig) -> String {
    config.image.as_ref().map(image_name).unwrap_or_default().to_owned()
}

async fn verify(image: &Image, images: &ImageStore) -> Result<(), PodError> {
    if images.is_verified(image) {
        return Ok(());
    }
    let (images, image) = (images.clone(), image.clone());
    let verified = tokio::task::spawn_blocking(move || images.verify(&image)).await;
    verified.map_err(|error| PodError::Start(error.to_string()))?.map_err(PodError::Image)
}

/// The program and its arguments: `command` replaces the image's entrypoint and, as in Kubernetes, also its cmd.
/// `name` is what the user calls the image.
fn args(image: &Image, name: &str, command: Vec<String>, args: Vec<String>) -> Vec<String> {
    let has_command = !command.is_empty();
    let mut all = if has_command { command } else { image.entrypoint.clone() };
    if args.is_empty() && !has_command {
        all.extend(image.cmd.iter().cloned());
    } else {
        // An imported file has no entrypoint, and a program needs a name.
        if all.is_empty() {
            all.push(program_name(image, name));
        }
        all.extend(args);
    }
    if all.is_empty() {
        all.push(program_name(image, name));
    }
    all
}

/// Derives the program's name from the image name that the user wrote, if the agent passes it: one file may be imported
/// under several names.
fn program_name(image: &Image, name: &str) -> String {
    let by_digest = name.starts_with("sha256:");
    let name = if by_digest { image.names.first().map_or("main", String::as_str) } else { name };
    ImageName::split(name).base_name().to_owned()
}

/// The mounts that wasm containers get, and the hosts file.
fn mounts(config: &ContainerConfig, is_http: bool) -> Result<(Vec<Mounted>, Vec<Mounted>), String> {
    let (mut mounts, mut hosts) = (Vec::new(), Vec::new());
    for (index, mount) in config.mounts.iter().enumerate() {
        let path = mount.container_path.as_str();
        let is_covered = config.mounts[index + 1..].iter().any(|later| later.container_path == path);
        if is_covered {
            // A later mount shadows this one.
        } else if path == HOSTS && !is_http {
            hosts.push(Mounted::resolve(mount)?);
        } else if !(NOT_FOR_WASM.contains(&path) || is_http && path == NOT_FOR_SERVICES) {
            make_message_file(config, mount)?;
            mounts.push(Mounted::resolve(mount)?);
        }
    }
    Ok((mounts, hosts))
}

fn limits(resources: Option<&LinuxContainerResources>) -> Limits {
    let Some(resources) = resources else { return Limits { cpu_shares: 2, ..Limits::default() } };
    let positive = |value: i64| u64::try_from(value).ok().filter(|value| *value > 0);
    let period = positive(resources.cpu_period).unwrap_or(100_000);
    Limits {
        memory_bytes: positive(resources.memory_limit_in_bytes),
        cpu_shares: positive(resources.cpu_shares).unwrap_or(2).max(2),
        cpu_limit_millis: positive(resources.cpu_quota).map(|quota| (quota * 1000).div_ceil(period)),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    container_port: u16,
    #[serde(default)]
    protocol: String,
}

fn http_ports(config: &ContainerConfig) -> Result<Vec<u16>, PodError> {
    let declared = declared_ports(config)?;
    Ok(if declared.is_empty() { vec![DEFAULT_PORT] } else { declared })
}

/// The container's TCP ports, each once.
fn declared_ports(config: &ContainerConfig) -> Result<Vec<u16>, PodError> {
    let Some(text) = config.annotations.get(PORTS) else { return Ok(Vec::new()) };
    let ports: Option<Vec<Port>> = serde_json::from_str(text)
        .map_err(|error| PodError::Invalid(format!("annotation {PORTS} is not a list of ports: {error}")))?;
    let tcp =
        ports.unwrap_or_default().into_iter().filter(|port| matches!(port.protocol.as_str(), "" | "TCP"));
    let mut tcp: Vec<_> = tcp.map(|port| port.container_port).collect();
    tcp.sort_unstable();
    tcp.dedup();
    Ok(tcp)
}

fn reuse(sandbox: &PodSandboxConfig, container: &str) -> Result<Reuse, PodError> {
    let own = sandbox.annotations.get(&format!("{REUSE}.{container}"));
    let Some(text) = own.or_else(|| sandbox.annotations.get(REUSE)) else { return Ok(Reuse::Never) };
    match text.parse() {
        Ok(0 | 1) => Ok(Reuse::Never),
        Ok(max_requests) => Ok(Reuse::Instances { max_requests }),
        Err(_) => {
            Err(PodError::Invalid(format!("annotation {REUSE}: \"{text}\" is not a number of requests")))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn image(entrypoint: &[&str], cmd: &[&str]) -> Image {
        let strings = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        Image {
            digest: String::new(),
            content_digest: String::new(),
            names: vec!["example.com/shop/hello:v1".to_owned()],
            repo_digests: Vec::new(),
            size: 0,
            kind: ImageKind::Wasm { file: PathBuf::new() },
            entrypoint: strings(entrypoint),
            cmd: strings(cmd),
            env: Vec::new(),
            working_dir: None,
            user: None,
        }
    }

    #[test]
    fn command_and_args_replace_entrypoint_and_cmd_as_in_kubernetes() {
        #[track_caller]
        fn check(command: &[&str], extra: &[&str], expected: &[&str]) {
            let strings = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
            let image = image(&["/app.wasm"], &["x"]);
            assert_eq!(args(&image, "app:v1", strings(command), strings(extra)), expected);
        }
        check(&[], &[], &["/app.wasm", "x"]);
        check(&[], &["y"], &["/app.wasm", "y"]);
        check(&["/other"], &[], &["/other"]);
        check(&["/other"], &["y"], &["/other", "y"]);
        // An imported file has no entrypoint or cmd. Its program is named after the image in the pod's spec.
        let name = "example.com/hello:v2";
        assert_eq!(args(&image(&[], &[]), name, vec![], vec![]), ["hello"]);
        assert_eq!(args(&image(&[], &[]), name, vec![], vec!["y".to_owned()]), ["hello", "y"]);
        assert_eq!(args(&image(&[], &[]), "sha256:12ab", vec![], vec![]), ["hello"]);
    }

    #[test]
    fn http_is_served_on_the_declared_tcp_ports() {
        #[track_caller]
        fn check(annotation: Option<&str>, expected: &[u16]) {
            let mut config = ContainerConfig::default();
            config.annotations.extend(annotation.map(|text| (PORTS.to_owned(), text.to_owned())));
            assert_eq!(http_ports(&config).unwrap(), expected);
        }
        check(None, &[8080]);
        check(Some("[]"), &[8080]);
        check(Some("null"), &[8080]);
        check(
            Some(
                r#"[{"name":"http","containerPort":80,"protocol":"TCP"},{"containerPort":53,"protocol":"UDP"}]"#,
            ),
            &[80],
        );
        check(Some(r#"[{"containerPort":9000},{"containerPort":80}]"#), &[80, 9000]);
    }

    #[test]
    fn limits_come_from_the_cgroup_numbers() {
        let limits = limits(Some(&LinuxContainerResources {
            cpu_period: 100_000,
            cpu_quota: 25_000,
            cpu_shares: 102,
            memory_limit_in_bytes: 64 << 20,
            ..LinuxContainerResources::default()
        }));
        assert_eq!(
            (limits.cpu_limit_millis, limits.cpu_shares, limits.memory_bytes),
            (Some(250), 102, Some(64 << 20))
        );
        let none = super::limits(Some(&LinuxContainerResources {
            cpu_quota: -1,
            ..LinuxContainerResources::default()
        }));
        assert_eq!((none.cpu_limit_millis, none.cpu_shares, none.memory_bytes), (None, 2, None));
    }

    #[test]
    fn reuse_is_requested_by_annotation_per_pod_or_per_container() {
        let mut sandbox = PodSandboxConfig::default();
        assert_eq!(reuse(&sandbox, "web").unwrap(), Reuse::Never);
        sandbox.annotations.insert(REUSE.to_owned(), "100".to_owned());
        sandbox.annotations.insert(format!("{REUSE}.web"), "1".to_owned());
        assert_eq!(reuse(&sandbox, "web").unwrap(), Reuse::Never);
        assert_eq!(reuse(&sandbox, "side").unwrap(), Reuse::Instances { max_requests: 100 });
        sandbox.annotations.insert(REUSE.to_owned(), "many".to_owned());
        assert!(reuse(&sandbox, "side").is_err());
    }
}
