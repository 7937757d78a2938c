//! Linux containers: translates CRI requests for an OCI runtime.
//!
//! The containers of a pod share the network, IPC and UTS namespaces of its sandbox, with WebAssembly containers beside them: the
//! sandbox has its namespaces before its first container ([`Linux::open_sandbox`]). All of them outlive this process: the next one
//! finds them by [`StateRecords`].

mod adoption; // Takes over or removes leftovers.
mod leftovers; // Containers of an earlier process.
mod node_address;
mod plugins; // Pod networks of CNI plugins.
mod pod_cgroup; // Limits of whole pods.
mod session; // The streams of programs.
mod spec; // From CRI's description to an OCI runtime's.

use std::{
    collections::{BTreeMap, HashMap},
    fmt::Display,
    io,
    net::Ipv4Addr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use k8s_cri::v1::{ContainerConfig, LinuxContainerResources, NamespaceMode, PodSandboxConfig};
use naru_files::{deleted_files::DeletedFile, guest_files};
use naru_host_network::{HostNetwork, Namespace as NetworkNamespace, NetworkError};
use naru_linux_containers::{
    CheckpointSpec, Container, Containers, Error, Namespace, Namespaces, NamespacesSpec, Settings,
    is_in_user_namespace,
};
use naru_model::{loopback::Block, pod::NO_LINK_LOCAL};
use naru_oci_fallback::{Image, ImageKind, ImageStore, Lease};
use parking_lot::{Mutex, MutexGuard};
use pod_cgroup::PodCgroup;
use tokio_util::sync::CancellationToken;

use super::{
    backend::{
        Backend, CheckpointRequest, CreateRequest, CreatedContainer, ExecRequest, ExitReason, ExitStatus,
        RunningContainer, Session, Usage, image_name,
    },
    error::PodError,
    sandbox::{LinuxSandbox, MAX_NAME_SERVERS, StateRecords, uses_node_dns},
};

pub use leftovers::Leftovers;
pub use node_address::NodeAddress;
pub use plugins::PodPlugins;

/// Runs Linux containers in network mode `host`.
pub struct Linux {
    containers: Containers,
    /// All containers that were created and not removed, by ID.
    created: Mutex<HashMap<String, Container>>,
    /// The path of the pod's cgroup, by sandbox ID. The sandboxes of one pod share it.
    pod_cgroups: Mutex<HashMap<String, PathBuf>>,
    node_address: Ipv4Addr,
    /// `None` when serving an external kubelet.
    host: Option<HostNetwork>,
    /// CNI plugins, which connect pods once they are in charge.
    plugins: Option<Arc<PodPlugins>>,
    /// Whether pods with [`NO_LINK_LOCAL`] may reach link-local addresses all the same.
    allows_link_local: bool,
    images: ImageStore,
    /// Each sandbox has a directory here, with its state records and the files that its containers see as
    /// `/etc/resolv.conf` and `/etc/hostname`.
    dir: PathBuf,
}

/// How the network of a sandbox is set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SandboxNetwork {
    /// With `hostNetwork`, the sandbox is in the node's own network.
    Node,
    /// Naru connects the sandbox, with this address.
    Own(Ipv4Addr),
    /// CNI plugins connect the sandbox, and choose the address.
    Plugins,
}

impl Linux {
    /// Checks that Linux containers can run here, and finds what an earlier process left in `dir`.
    ///
    /// # Errors
    /// A user-facing message that names the missing program or privilege.
    pub async fn open(
        dir: &Path,
        node: NodeAddress,
        oci_runtime: Option<PathBuf>,
        images: ImageStore,
        plugins: Option<Arc<PodPlugins>>,
        allows_link_local: bool,
    ) -> Result<(Self, Leftovers), String> {
        let reason = |error| match error {
            Error::Unavailable(reason) => reason,
            other => other.to_reason(),
        };
        let settings = Settings { oci_runtime, ..Settings::new(dir.join("containers")) };
        let containers = Containers::open(settings).await.map_err(reason)?;
        pod_cgroup::limit_all_pods(containers.cgroups()).map_err(reason)?;
        let left = Leftovers::find(&containers).await.map_err(|error| error.to_string())?;
        let (node_address, host) = match node {
            NodeAddress::OfCluster(address) => {
                (address, Some(HostNetwork::open(address).await.map_err(|error| error.to_string())?))
            }
            NodeAddress::OfHost(address) => (address, None),
        };
        let dir = dir.join("sandboxes");
        let (created, pod_cgroups) = (Mutex::default(), Mutex::default());
        Ok((
            Self {
                containers,
                created,
                pod_cgroups,
                node_address,
                host,
                plugins,
                allows_link_local,
                images,
                dir,
            },
            left,
        ))
    }

    pub fn node_address(&self) -> Ipv4Addr {
        self.node_address
    }

    /// Hands pod addresses over to plugins. Idempotent.
    pub async fn leave_pods_to_plugins(&self) -> Result<(), NetworkError> {
        match self.host.as_ref().zip(Block::of(self.node_address)) {
            Some((host, cluster)) => host.claim_without_pods(cluster).await,
            None => Ok(()),
        }
    }

    /// Makes the namespaces of a sandbox.
    pub async fn open_sandbox(
        &self,
        id: &str,
        config: &PodSandboxConfig,
        network: SandboxNetwork,
    ) -> Result<LinuxSandbox, PodError> {
        let options = namespace_options(config);
        let is_own = |mode: Option<NamespaceMode>| mode != Some(NamespaceMode::Node);
        let spec = NamespacesSpec {
            name: id.to_owned(),
            network: network != SandboxNetwork::Node,
            ipc: is_own(options.as_ref().map(|options| options.ipc())),
            hostname: (!config.hostname.is_empty()).then(|| config.hostname.clone()),
            pid: options.as_ref().is_some_and(|options| options.pid() == NamespaceMode::Pod),
            sysctls: sysctls(config, network),
            shm_size: None,
        };
        let failed = |error: Error| PodError::Start(format!("the pod's namespaces: {}", error.to_reason()));
        let dir = self.dir.join(id);
        let cgroup = config.linux.as_ref().map(|linux| PathBuf::from(&linux.cgroup_parent));
        let cgroup = cgroup.filter(|path| !path.as_os_str().is_empty());
        let records = StateRecords::new(dir.clone());
        std::fs::create_dir_all(&dir)
            .map_err(|error| PodError::Start(format!("cannot create {}: {error}", dir.display())))?;
        records.unfinished(cgroup.as_deref());
        let made = self.containers.create_namespaces(spec).await;
        let namespaces = made.inspect_err(|_| drop(std::fs::remove_dir_all(&dir))).map_err(failed)?;
        self.use_cgroup(id, cgroup.as_deref());
        let mut sandbox = LinuxSandbox {
            namespaces,
            network: None,
            attachment: None,
            cgroup,
            limits: None.into(),
            records,
            dir,
        };
        match self.prepare(id, config, &mut sandbox, network).await {
            Ok(()) => Ok(sandbox),
            Err(error) => {
                self.close_sandbox(id, &sandbox).await;
                Err(error)
            }
        }
    }

    async fn prepare(
        &self,
        id: &str,
        config: &PodSandboxConfig,
        sandbox: &mut LinuxSandbox,
        network: SandboxNetwork,
    ) -> Result<(), PodError> {
        let address = self.connect(id, config, sandbox, network).await?;
        let limits = config.linux.as_ref().and_then(|linux| linux.resources.as_ref());
        *sandbox.limits.get_mut() = limits.cloned();
        if let Some(cgroup) = self.cgroup_of(sandbox) {
            let limited = cgroup.create(limits);
            limited.map_err(|error| PodError::Start(format!("the pod's limits: {}", error.to_reason())))?;
        }
        let write = || -> io::Result<()> {
            std::fs::write(sandbox.dir.join("resolv.conf"), self.resolv_conf(config))?;
            std::fs::write(sandbox.dir.join("hosts"), hosts(config, sandbox, address))?;
            std::fs::write(sandbox.dir.join("hostname"), format!("{}\n", config.hostname))
        };
        write()
            .map_err(|error| PodError::Start(format!("cannot write to {}: {error}", sandbox.dir.display())))
    }

    /// Resizes one container and applies `limits` to its pod. The pod's limits are raised before the change, and
    /// lowered after it.
    pub async fn resize_pod<T>(
        &self,
        sandbox: &LinuxSandbox,
        limits: &LinuxContainerResources,
        change: impl Future<Output = Result<T, PodError>>,
    ) -> Result<T, PodError> {
        let Some(cgroup) = self.cgroup_of(sandbox) else { return change.await };
        let mut applied = sandbox.limits.lock().await;
        *applied = None;
        let raised = cgroup.raise_limits(limits);
        raised.map_err(|error| PodError::Resources(format!("the pod's limits: {}", error.to_reason())))?;
        let changed = change.await?;
        match cgroup.settle(limits) {
            Ok(is_complete) => *applied = is_complete.then(|| limits.clone()),
            Err(error) => tracing::debug!(reason = error.to_reason(), "a pod keeps higher limits for now"),
        }
        Ok(changed)
    }

    /// See [`PodCgroup::restore`]. Leaves a pod alone while it is resized.
    pub fn restore_pod_limits(&self, sandbox: &LinuxSandbox) -> Result<bool, String> {
        let (Some(cgroup), Ok(limits)) = (self.cgroup_of(sandbox), sandbox.limits.try_lock()) else {
            return Ok(false);
        };
        cgroup.restore(limits.as_ref()).map_err(|error| error.to_reason())
    }

    fn cgroup_of<'a>(&'a self, sandbox: &'a LinuxSandbox) -> Option<PodCgroup<'a>> {
        let path = sandbox.cgroup.as_deref().filter(|_| self.owns_pod_cgroups())?;
        Some(PodCgroup::new(self.containers.cgroups(), path))
    }

    fn use_cgroup(&self, sandbox: &str, path: Option<&Path>) {
        let mut used = self.pod_cgroups.lock();
        used.extend(path.map(|path| (sandbox.to_owned(), path.to_owned())));
    }

    /// Releases the sandbox's use of the cgroup. Returns whether no other sandbox uses it.
    fn leave_cgroup(&self, sandbox: &str, path: &Path) -> bool {
        let mut used = self.pod_cgroups.lock();
        used.remove(sandbox);
        !used.values().any(|other| other == path)
    }

    /// Whether the runtime manages pod cgroups. An external kubelet creates, limits and removes them itself.
    fn owns_pod_cgroups(&self) -> bool {
        self.host.is_some()
    }

    /// Connects the sandbox, and returns its address if it has one of its own.
    async fn connect(
        &self,
        id: &str,
        config: &PodSandboxConfig,
        sandbox: &mut LinuxSandbox,
        network: SandboxNetwork,
    ) -> Result<Option<Ipv4Addr>, PodError> {
        let failed = |error: &dyn Display| PodError::Start(format!("the pod's network: {error}"));
        let Namespace::Path(path) = &sandbox.namespaces.network else {
            sandbox.network = Some(NetworkNamespace::own().map_err(|error| failed(&error))?);
            return Ok(None);
        };
        let namespace = NetworkNamespace::open(path).map_err(|error| failed(&error))?;
        let address = match (network, &self.plugins) {
            (SandboxNetwork::Own(address), _) => {
                let host = self.host.as_ref().ok_or_else(|| failed(&"there are no network plugins"))?;
                host.add_pod(id, &namespace, address).await.map_err(|error| failed(&error))?;
                Some(address)
            }
            (SandboxNetwork::Plugins, Some(plugins)) => {
                HostNetwork::start_localhost(&namespace).await.map_err(|error| failed(&error))?;
                let connected = plugins.connect(id, config, path, &sandbox.dir).await;
                let attachment = connected.map_err(|error| failed(&error))?;
                let address = attachment.ipv4();
                let address = address.ok_or_else(|| failed(&"the plugins gave it no IPv4 address"))?;
                sandbox.attachment = Some(attachment);
                Some(address)
            }
            _ => None,
        };
        let (key, value) = NO_LINK_LOCAL;
        if !self.allows_link_local && config.annotations.get(key).is_some_and(|found| found == value) {
            let denied = naru_host_network::deny_link_local(&namespace).await;
            denied
                .map_err(|error| failed(&format!("{error}; with --allow-link-local, a node does without")))?;
        }
        sandbox.network = Some(namespace);
        Ok(address)
    }

    /// Removes the namespaces of a sandbox whose containers have exited.
    pub async fn close_sandbox(&self, id: &str, sandbox: &LinuxSandbox) {
        sandbox.records.unfinished(sandbox.cgroup.as_deref());
        self.remove_sandbox(id, Some(sandbox.namespaces.clone()), sandbox.cgroup.clone()).await;
    }

    /// Disconnects a sandbox whose containers have exited, if plugins have connected it. Its address may be another
    /// pod's then. Idempotent.
    pub async fn disconnect(&self, id: &str, namespaces: Option<&Namespaces>) {
        let Some(plugins) = &self.plugins else { return };
        let namespace = match namespaces.map(|namespaces| &namespaces.network) {
            Some(Namespace::Path(path)) => Some(path.as_path()),
            _ => None,
        };
        if let Err(error) = plugins.disconnect(&self.dir.join(id), namespace).await {
            tracing::warn!(sandbox = id, %error, "a pod may have left something in its network");
        }
    }

    /// Removes whatever remains of a sandbox.
    async fn remove_sandbox(&self, id: &str, namespaces: Option<Namespaces>, cgroup: Option<PathBuf>) {
        self.disconnect(id, namespaces.as_ref()).await;
        if let Some(host) = &self.host
            && let Err(error) = host.remove_pod(id).await
        {
            tracing::warn!(sandbox = id, %error, "a pod's network was not removed");
        }
        if let Some(namespaces) = namespaces
            && let Err(error) = namespaces.remove().await
        {
            tracing::warn!(sandbox = id, %error, "a pod's namespaces were not removed");
        }
        if let Some(path) = cgroup.filter(|path| self.leave_cgroup(id, path) && self.owns_pod_cgroups()) {
            let cgroups = self.containers.cgroups().clone();
            let remove = move || PodCgroup::new(&cgroups, &path).remove();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
                tracing::warn!(sandbox = id, %error, "a pod's cgroup was not removed");
            }
        }
        let dir = self.dir.join(id);
        // A process that was killed while it made a container left volumes mounted there. Their files must stay.
        let remove = move || naru_files::unmount_below(&dir).and_then(|()| guest_files::remove(&dir));
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            tracing::warn!(sandbox = id, %error, "a pod's files were not removed");
        }
    }

    /// The sandbox files that count towards this container's disk usage, as containers can write to them. Each counts
    /// for the first container that mounts it.
    fn sandbox_files_of(&self, container: &Container) -> Vec<PathBuf> {
        let created = self.created();
        let others: Vec<_> = created.values().filter(|other| other.id() < container.id()).collect();
        let mut files = spec::sandbox_files(container.spec(), &self.dir);
        files.retain(|file| {
            !others.iter().any(|other| spec::sandbox_files(other.spec(), &self.dir).contains(file))
        });
        files
    }

    fn created(&self) -> MutexGuard<'_, HashMap<String, Container>> {
        self.created.lock()
    }

    fn find(&self, container_id: &str) -> Option<Container> {
        self.created().get(container_id).cloned()
    }

    /// The PID namespace of the container that `kubectl debug --target` names.
    async fn target(&self, config: &ContainerConfig) -> Option<Namespace> {
        let security = config.linux.as_ref()?.security_context.as_ref()?;
        let options = security.namespace_options.as_ref()?;
        let target = self.find(&options.target_id).filter(|_| options.pid() == NamespaceMode::Target)?;
        let pid = target.status().await.ok()?.pid;
        Some(Namespace::Path(format!("/proc/{pid}/ns/pid").into()))
    }

    /// The content of `/etc/resolv.conf`.
    fn resolv_conf(&self, config: &PodSandboxConfig) -> String {
        let dns = config.dns_config.clone().unwrap_or_default();
        let mut servers = dns.servers;
        if self.host.is_some() && uses_node_dns(config) {
            servers.insert(0, self.node_address().to_string());
        }
        servers.truncate(MAX_NAME_SERVERS);
        let mut lines: Vec<_> = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
        for (name, words) in [("search", dns.searches), ("options", dns.options)] {
            if !words.is_empty() {
                lines.push(format!("{name} {}\n", words.join(" ")));
            }
        }
        lines.concat()
    }
}

#[async_trait]
impl Backend for Linux {
    async fn create(&self, request: CreateRequest<'_>) -> Result<Box<dyn CreatedContainer>, PodError> {
        let ImageKind::Linux(linux) = &request.image.kind else {
            return Err(PodError::Invalid(format!(
                "image \"{}\" has no Linux program",
                request.image.digest
            )));
        };
        let sandbox = request.sandbox.linux.get().ok_or(PodError::Missing("the pod has no namespaces"))?;
        let (images, image) = (self.images.clone(), request.image.clone());
        let unpacked = tokio::task::spawn_blocking(move || images.unpack(&image)).await;
        let lease = unpacked.map_err(|error| PodError::Start(error.to_string()))??;
        // `mounts` must live until the container is created: the OCI runtime mounts volumes from there.
        let (mut spec, mounts) = spec::container(&request, linux, sandbox).map_err(PodError::Start)?;
        if let Some(target) = self.target(request.config).await {
            spec.pid = target;
        }
        let container = match self.containers.create(spec).await {
            Ok(container) => container,
            // A program that does not exist, for example: as elsewhere, the container exists and fails to start.
            Err(error) => return Ok(Box::new(Unstartable(error.to_reason()))),
        };
        drop(mounts);
        self.created().insert(container.id().to_owned(), container.clone());
        Ok(Box::new(Created { container: Some(container), lease: Some(lease) }))
    }

    async fn remove(&self, container_id: &str) -> Result<(), PodError> {
        let Some(container) = self.find(container_id) else { return Ok(()) };
        container.remove().await.map_err(|error| PodError::Start(error.to_reason()))?;
        self.created().remove(container_id);
        Ok(())
    }

    async fn disk_usage(&self, container_id: &str, counts_inodes: bool, stop: CancellationToken) -> u64 {
        let Some(container) = self.find(container_id) else { return 0 };
        let shared = self.sandbox_files_of(&container);
        let sizes = shared.iter().filter_map(|path| std::fs::symlink_metadata(path).ok());
        let shared: u64 = sizes.map(|file| file.blocks() * 512).sum();
        shared + container.writable_layer(counts_inodes, stop).await.unwrap_or_default()
    }

    fn changes_dir(&self, container_id: &str) -> Option<PathBuf> {
        Some(self.find(container_id)?.changes_dir())
    }

    fn working_dir(&self, container_id: &str) -> Option<PathBuf> {
        Some(self.find(container_id)?.spec().cwd.clone())
    }

    fn conflicting_files(&self, container_id: &str) -> Vec<PathBuf> {
        self.find(container_id).map(|container| container.conflicting_files().to_vec()).unwrap_or_default()
    }

    fn is_compiling(&self, _: &Image) -> bool {
        false
    }

    fn outlives_runtime(&self) -> bool {
        true
    }
}

/// A container that the OCI runtime refused.
struct Unstartable(String);

#[async_trait]
impl CreatedContainer for Unstartable {
    async fn start(
        self: Box<Self>,
        _: Option<&LinuxContainerResources>,
    ) -> Result<Arc<dyn RunningContainer>, String> {
        Err(self.0)
    }
}

struct Created {
    container: Option<Container>,
    lease: Option<Lease>,
}

#[async_trait]
impl CreatedContainer for Created {
    async fn start(
        mut self: Box<Self>,
        resources: Option<&LinuxContainerResources>,
    ) -> Result<Arc<dyn RunningContainer>, String> {
        let container = self.container.clone().ok_or("the container was started before")?;
        // The container was created with limits, which may have changed since.
        if let Some(resources) = resources.map(spec::resources)
            && resources != container.spec().resources
        {
            container.update(resources).await.map_err(|error| error.to_reason())?;
        }
        container.start().await.map_err(|error| error.to_reason())?;
        self.container = None;
        Ok(Arc::new(Running { container, _lease: self.lease.take() }))
    }
}

impl Drop for Created {
    fn drop(&mut self) {
        // The container will never be started. If this process exits, the next one removes it.
        if let Some(container) = self.container.take()
            && let Ok(tasks) = tokio::runtime::Handle::try_current()
        {
            tasks.spawn(async move { container.remove().await });
        }
    }
}

struct Running {
    container: Container,
    _lease: Option<Lease>,
}

#[async_trait]
impl RunningContainer for Running {
    async fn wait(&self) -> ExitStatus {
        match self.container.wait().await {
            Ok(status) => ExitStatus {
                code: status.code,
                reason: match status.code {
                    _ if status.is_lost && status.signal.is_none() => ExitReason::Unknown,
                    _ if status.is_oom_killed => ExitReason::OutOfMemory,
                    0 => ExitReason::Completed,
                    _ => ExitReason::Error,
                },
                message: match (status.is_lost, status.signal) {
                    (false, _) => "",
                    (true, Some(_)) => "killed, because its `naru container-monitor` process had exited",
                    (true, None) => "its exit code is unknown: the host or its monitor was stopped first",
                }
                .to_owned(),
                finished_at: status.finished_at,
                has_lost_output: status.has_lost_output,
                cpu_time: Duration::from_nanos(status.cpu_nanoseconds),
            },
            Err(error) => {
                // The container must not run beside its successor. This fails if it is gone already.
                let _ = self.container.stop(Duration::ZERO).await;
                let (message, finished_at) = (error.to_reason(), SystemTime::now());
                ExitStatus {
                    code: 255,
                    reason: ExitReason::Error,
                    message,
                    finished_at,
                    has_lost_output: false,
                    cpu_time: Duration::ZERO,
                }
            }
        }
    }

    async fn stop(&self, grace: Duration) {
        if let Err(error) = self.container.stop(grace).await {
            tracing::error!(container = self.container.id(), %error, "a container cannot be stopped");
        }
    }

    async fn set_resources(&self, resources: &LinuxContainerResources) -> Result<(), String> {
        // In cgroup v2, the kernel would kill processes until the rest fits.
        let (limit, used) = (resources.memory_limit_in_bytes, self.usage().await.working_set_bytes);
        if limit > 0 && limit.cast_unsigned() < used {
            return Err(format!(
                "the memory limit cannot be lowered to {limit} bytes: the container uses {used}"
            ));
        }
        self.container.update(spec::resources(resources)).await.map_err(|error| error.to_reason())
    }

    async fn restore_resources(&self, resources: &LinuxContainerResources) -> Result<bool, String> {
        self.container.restore_limits(spec::resources(resources)).await.map_err(|error| error.to_reason())
    }

    async fn usage(&self) -> Usage {
        let usage = self.container.stats().await.unwrap_or_default();
        Usage {
            cpu_time: Duration::from_nanos(usage.cpu_nanoseconds),
            cpu_periods: usage.periods,
            throttled_periods: usage.throttled_periods,
            throttled: Duration::from_nanos(usage.throttled_nanoseconds),
            total_bytes: usage.memory_bytes,
            working_set_bytes: usage.working_set_bytes,
            anonymous_bytes: usage.anonymous_bytes,
            cache_bytes: usage.cache_bytes,
            swap_bytes: Some(usage.swap_bytes),
            page_faults: Some(usage.page_faults),
            major_page_faults: Some(usage.major_page_faults),
            threads: Some(usage.pids),
            disks: usage.disks,
        }
    }

    async fn deleted_files(&self, stop: CancellationToken) -> Vec<DeletedFile> {
        self.container.deleted_files(stop).await.unwrap_or_default()
    }

    async fn checkpoint(&self, request: CheckpointRequest<'_>) -> Result<(), PodError> {
        let CheckpointRequest { sandbox, name, image, image_ref, archive, timeout } = request;
        let (pod, name) = (sandbox.metadata(), name.to_owned());
        // Tools for checkpoints look for the names here.
        let names = [
            ("container-name", name.clone()),
            ("sandbox-name", pod.name),
            ("sandbox-namespace", pod.namespace),
        ];
        let spec = CheckpointSpec {
            archive: archive.to_owned(),
            timeout,
            name,
            image_name: image_name(image).to_owned(),
            image_ref: image_ref.to_owned(),
            annotations: names.map(|(key, value)| (format!("io.kubernetes.cri.{key}"), value)).into(),
        };
        self.container.checkpoint(spec).await.map_err(|error| PodError::Checkpoint(error.to_reason()))
    }

    async fn exec(&self, request: ExecRequest) -> Result<Session, PodError> {
        session::exec(&self.container, request).await
    }

    async fn attach(&self) -> Result<Session, PodError> {
        session::attach(&self.container).await
    }

    async fn reopen_log(&self) -> io::Result<()> {
        self.container.reopen_log().await.map_err(io::Error::other)
    }
}

/// The content of `/etc/hosts`.
fn hosts(config: &PodSandboxConfig, sandbox: &LinuxSandbox, address: Option<Ipv4Addr>) -> String {
    let Some(address) = address else { return naru_protocol::hosts_file::of_host() };
    let ipv6 = match &sandbox.attachment {
        Some(attachment) => attachment.ipv6(),
        None => naru_host_network::ipv6(address),
    };
    let addresses = [Some(address.into()), ipv6.map(std::net::IpAddr::V6)];
    naru_protocol::hosts_file::of_pod(addresses.into_iter().flatten(), &config.hostname)
}

/// The pod's own sysctls. Unless they say otherwise, all users may listen on any port of the pod's network, and ping.
fn sysctls(config: &PodSandboxConfig, network: SandboxNetwork) -> BTreeMap<String, String> {
    let mut all: BTreeMap<_, _> = config.linux.iter().flat_map(|linux| linux.sysctls.clone()).collect();
    if network == SandboxNetwork::Node {
        return all;
    }
    // A user namespace does not have all of these groups.
    let ping = (!is_in_user_namespace()).then_some(("net.ipv4.ping_group_range", "0 2147483647"));
    for (name, value) in ping.into_iter().chain([("net.ipv4.ip_unprivileged_port_start", "0")]) {
        if !all.keys().any(|own| own.replace('/', ".") == name) {
            all.insert(name.to_owned(), value.to_owned());
        }
    }
    all
}

fn namespace_options(config: &PodSandboxConfig) -> Option<k8s_cri::v1::NamespaceOption> {
    config.linux.as_ref()?.security_context.as_ref()?.namespace_options.clone()
}
