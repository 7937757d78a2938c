//! The pods of this process: sandboxes, their containers, and CRI's operations on them.
//!
//! Invariant: an address belongs to one sandbox from its start to its removal; a container's exit is recorded before it
//! is announced. Only Linux containers outlive this process (`adoption`).

use std::{
    collections::{BTreeMap, HashMap},
    convert::Infallible,
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use k8s_cri::v1::{
    self as cri, ContainerConfig, ContainerEventResponse, ContainerEventType, ContainerMetadata,
    LinuxContainerResources, PodSandboxConfig, PodSandboxMetadata,
};
use naru_cni::Attachment;
use naru_model::{
    pod::{OCI_RUNTIMES, RUNTIME_HANDLERS},
    tenant,
};
use naru_network::{Network, PolicyError};
use naru_oci_fallback::{Image, ImageKind, ImageStore};
use naru_records::Timestamp;
use naru_streaming::command_log;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpSocket;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::{
    address_move::AddressMove,
    backend::{Backend, CheckpointRequest, CreateRequest, CreatedContainer, ExitReason, RunningContainer},
    clock::now,
    container::{Container, NewContainer},
    drain,
    error::PodError,
    events::Events,
    image_volumes,
    key_value::KeyValueBroker,
    linux::{Linux, PodPlugins, SandboxNetwork},
    log_tail, messages, project_files,
    sandbox::{Sandbox, is_host_network},
    start_check::{StartCheck, StartFailure},
    warnings::Warnings,
};

/// The grace period of containers that are stopped with their sandbox or by their removal.
const FORCED: Duration = Duration::ZERO;

/// The sandbox annotation with the images of the pod's containers, separated by spaces.
const IMAGES: &str = "naru.dev/images";

pub(super) struct Pods {
    pub images: ImageStore,
    pub network: Network,
    pub events: Events,
    pub wasm: Arc<dyn Backend>,
    pub warnings: Warnings,
    pub key_value: KeyValueBroker,
    /// The backend for Linux containers, or the reason why there is none.
    pub linux: Result<Arc<Linux>, String>,
    /// Tasks that outlive the call that has started them. The shutdown gives them as much time as calls in flight.
    pub tasks: TaskTracker,
    /// Creations and removals of sandboxes. One that is cut off leaves namespaces and a cgroup on the host, so a shutdown
    /// without a successor waits for them, and refuses further creations.
    sandbox_changes: TaskTracker,
    linux_backend: Option<Arc<dyn Backend>>,
    /// CNI plugins, which connect pods once they are in charge.
    plugins: Option<Arc<PodPlugins>>,
    /// Guards look-ups and changes of the maps, never held over `.await`.
    tables: Mutex<Tables>,
    /// Orders the calls of [`Self::record_idleness`]. Taken before `tables`.
    idleness: Mutex<()>,
}

#[derive(Default)]
struct Tables {
    sandboxes: HashMap<String, Arc<Sandbox>>,
    containers: HashMap<String, Arc<Container>>,
    /// Containers by sandbox, in order of their creation.
    members: HashMap<String, Vec<String>>,
    /// Sandboxes and containers by name and attempt: a kubelet never creates the same one twice, unless it lost a
    /// response.
    names: BTreeMap<String, String>,
}

impl Pods {
    pub(super) fn new(
        images: ImageStore,
        network: Network,
        wasm: Arc<dyn Backend>,
        warnings: Warnings,
        key_value: KeyValueBroker,
        linux: Result<Arc<Linux>, String>,
        plugins: Option<Arc<PodPlugins>>,
    ) -> Self {
        let linux_backend = linux.as_ref().ok().map(|linux| Arc::clone(linux) as Arc<dyn Backend>);
        let (events, tasks, sandbox_changes, tables, idleness) = Default::default();
        Self {
            images,
            network,
            events,
            wasm,
            warnings,
            key_value,
            linux,
            tasks,
            sandbox_changes,
            linux_backend,
            plugins,
            tables,
            idleness,
        }
    }

    /// `host` or `loopback`, as in `naru up --network`.
    pub(super) fn network_mode(&self) -> &'static str {
        if self.linux.is_ok() { "host" } else { "loopback" }
    }

    /// Why Linux containers cannot run here; `None` if they can.
    pub(super) fn linux_unavailable_reason(&self) -> Option<&str> {
        self.linux.as_ref().err().map(String::as_str)
    }

    /// The CNI plugins, if they set up the network of new pods.
    pub(super) fn plugins(&self) -> Option<&PodPlugins> {
        self.plugins.as_deref().filter(|plugins| plugins.are_in_charge())
    }

    /// Why the pod network is not ready; `None` if it is. Also hands pod networking over to CNI plugins once they are
    /// in use.
    pub(super) async fn network_unready_reason(&self) -> Option<String> {
        let Some(plugins) = self.plugins() else {
            return (!self.network.has_pod_cidr()).then(|| "the node has no pod CIDR yet".to_owned());
        };
        match self.linux_for_plugins() {
            Ok(linux) => {
                self.hand_pods_over(linux).await;
                plugins.status().await.err().map(|error| error.to_string())
            }
            Err(error) => Some(error.to_string()),
        }
    }

    fn linux_for_plugins(&self) -> Result<&Arc<Linux>, PodError> {
        self.linux.as_ref().map_err(|reason| {
            PodError::Start(format!("network plugins need the namespaces of Linux containers: {reason}"))
        })
    }

    /// Hands the pod network over to plugins. Pods that Naru has connected restart in that network, since their
    /// addresses may belong to others now.
    async fn hand_pods_over(&self, linux: &Linux) {
        self.network.expect_namespaces();
        if let Err(error) = linux.leave_pods_to_plugins().await {
            tracing::warn!(%error, "the addresses of pods are not free for network plugins");
        }
        let has_old_network = |sandbox: &Arc<Sandbox>| {
            sandbox.is_ready() && sandbox.own_address.is_some() && !sandbox.has_plugins()
        };
        let old: Vec<_> = self.sandboxes().into_iter().filter(has_old_network).collect();
        for sandbox in old {
            tracing::warn!(sandbox = sandbox.id, "a pod begins anew, in the network that plugins make");
            if let Err(error) = self.stop_sandbox(&sandbox.id).await {
                tracing::warn!(sandbox = sandbox.id, %error, "a pod without network cannot be stopped");
            }
        }
    }

    /// The backend for containers of this image.
    pub(super) fn backend(&self, image: &Image) -> Result<&Arc<dyn Backend>, PodError> {
        match image.kind {
            ImageKind::Wasm { .. } => Ok(&self.wasm),
            ImageKind::Linux(_) => self.linux_backend.as_ref().ok_or_else(|| PodError::LinuxUnavailable {
                image: image.names.first().unwrap_or(&image.digest).clone(),
                reason: self.linux_unavailable_reason().unwrap_or_default().to_owned(),
            }),
        }
    }

    pub(super) async fn run_sandbox(
        &self,
        config: PodSandboxConfig,
        handler: String,
    ) -> Result<String, PodError> {
        let mut known = RUNTIME_HANDLERS.iter().chain(&OCI_RUNTIMES);
        if !handler.is_empty() && !known.any(|known| *known == handler) {
            return Err(PodError::NoHandler(handler));
        }
        let metadata = config.metadata.as_ref().ok_or(PodError::Missing("the sandbox has no metadata"))?;
        let _change = self.begin_sandbox_creation()?;
        let id = new_id();
        let name = self.reserve("pod sandbox name", sandbox_name(metadata), &id)?;
        let sandbox = if self.plugins().is_some() && !is_host_network(&config) {
            self.connect_by_plugins(id.clone(), config, handler).await?
        } else {
            let address = self.sandbox_address(&config)?;
            Sandbox::new(id.clone(), config, handler, address, &self.network)
        };
        let (flushed, opened) = tokio::join!(self.network.flush_addresses(), self.open(&sandbox));
        if let Err(error) = opened.and(flushed.map_err(PodError::from)) {
            sandbox.close_host_ports();
            self.close_linux(&sandbox).await;
            self.release(&sandbox);
            return Err(error);
        }
        let sandbox = Arc::new(sandbox);
        self.tables().sandboxes.insert(id.clone(), Arc::clone(&sandbox));
        name.keep();
        sandbox.forward_host_ports().await;
        self.send_event(&id, &id, ContainerEventType::ContainerCreatedEvent);
        self.send_event(&id, &id, ContainerEventType::ContainerStartedEvent);
        Ok(id)
    }

    /// Returns a guard that the shutdown waits for.
    fn begin_sandbox_creation(&self) -> Result<TaskTrackerToken, PodError> {
        // Taken before the check, so that a shutdown which begins just now sees it.
        let change = self.sandbox_changes.token();
        if self.sandbox_changes.is_closed() { Err(PodError::ShuttingDown) } else { Ok(change) }
    }

    /// Creates a sandbox whose network is set up by CNI plugins. It has a network namespace regardless of its container
    /// types.
    async fn connect_by_plugins(
        &self,
        id: String,
        config: PodSandboxConfig,
        handler: String,
    ) -> Result<Sandbox, PodError> {
        let linux = self.linux_for_plugins()?;
        let opened = linux.open_sandbox(&id, &config, SandboxNetwork::Plugins).await?;
        let address = opened.attachment.as_ref().and_then(Attachment::ipv4);
        let address = address.expect("a sandbox that plugins have connected has an address");
        let mut sandbox = Sandbox::new(id, config, handler, address.into(), &self.network);
        sandbox.set_linux(opened);
        sandbox.save_record();
        Ok(sandbox)
    }

    /// Prepares a sandbox that has its address.
    async fn open(&self, sandbox: &Sandbox) -> Result<(), PodError> {
        self.start_policies(sandbox).await.map_err(|error| PodError::Start(error.to_string()))?;
        // Only guests beside Linux containers may use the host's localhost, so a guess is not enough with
        // `hostNetwork`.
        let needs_linux = if sandbox.own_address.is_some() { Self::may_have_linux } else { Self::has_linux };
        if needs_linux(self, &sandbox.config) {
            self.open_linux(sandbox).await?;
        }
        if self.has_linux(&sandbox.config) {
            self.end_shortcuts(sandbox);
        }
        sandbox.open_host_ports().map_err(|error| PodError::Start(error.to_string()))
    }

    /// Enforces the pod's NetworkPolicies from the first moment on.
    pub(super) async fn start_policies(&self, sandbox: &Sandbox) -> Result<(), PolicyError> {
        self.record_namespace(sandbox);
        match sandbox.own_address {
            Some(address) => self.network.start_policies(&sandbox.metadata().uid, address).await,
            None => Ok(()), // With `hostNetwork`, the pod is part of the node.
        }
    }

    /// Registers the pod's network namespace, if any, with the data plane.
    fn record_namespace(&self, sandbox: &Sandbox) {
        if let (Some(address), Some(namespace)) = (sandbox.own_address, sandbox.namespace.get()) {
            self.network.set_namespace(address, namespace.clone());
        }
    }

    /// Creates the namespaces for the pod's Linux containers, unless they exist or the node cannot run Linux
    /// containers.
    async fn open_linux(&self, sandbox: &Sandbox) -> Result<(), PodError> {
        let Ok(linux) = &self.linux else { return Ok(()) };
        let _change = self.begin_sandbox_creation()?;
        let network = sandbox.own_address.map_or(SandboxNetwork::Node, SandboxNetwork::Own);
        let mut address_move = None;
        let open = async {
            address_move = AddressMove::prepare(sandbox, self.running_members(sandbox)).await;
            linux.open_sandbox(&sandbox.id, &sandbox.config, network).await
        };
        let is_new = !sandbox.linux.initialized();
        let opened = sandbox.linux.get_or_try_init(|| open).await?;
        if is_new {
            sandbox.save_record();
            for container in self.members(&sandbox.id) {
                opened.records.new_container(&container.status());
            }
        }
        let Some(namespace) = &opened.network else { return Ok(()) };
        if sandbox.namespace.set(namespace.clone()).is_ok() {
            self.record_namespace(sandbox);
            // The pod's address is now routed into the namespace.
            for running in self.running_members(sandbox) {
                running.join_namespace(sandbox.own_address.is_none());
            }
        }
        if let Some(address_move) = address_move {
            address_move.finish().await;
        }
        Ok(())
    }

    /// Sends all of the pod's traffic through its network namespace from now on, if it has one.
    fn end_shortcuts(&self, sandbox: &Sandbox) {
        if sandbox.namespace.get().is_some() && sandbox.end_shortcuts() {
            sandbox.save_record();
            self.running_members(sandbox).iter().for_each(|running| running.end_shortcuts());
        }
    }

    pub(super) fn running_members(&self, sandbox: &Sandbox) -> Vec<Arc<dyn RunningContainer>> {
        self.members(&sandbox.id).iter().filter_map(|container| container.running()).collect()
    }

    /// Gives a WebAssembly-only pod a network namespace if one of its ports is reserved, or a host program has bound it on
    /// all addresses. Without a namespace, those include the pod's address.
    async fn avoid_taken_ports(&self, sandbox: &Sandbox, ports: &[u16]) -> Result<(), PodError> {
        let shares_network = sandbox.own_address.is_some() && sandbox.namespace.get().is_none();
        let is_taken = |port: &u16| {
            self.network.is_reserved(naru_network::Protocol::Tcp, *port) || is_taken_on_all_addresses(*port)
        };
        if !(self.linux.is_ok() && shares_network && ports.iter().any(is_taken)) {
            return Ok(());
        }
        let creation = sandbox.begin_creation().await;
        let _creation = creation.ok_or_else(|| PodError::SandboxNotReady(sandbox.id.clone()))?;
        self.open_linux(sandbox).await
    }

    /// Adds the pod of an earlier runtime process, with its containers in order of their creation.
    pub(super) fn take_in(self: &Arc<Self>, sandbox: Arc<Sandbox>, containers: Vec<Arc<Container>>) {
        let mut tables = self.tables();
        tables.names.insert(sandbox_name(&sandbox.metadata()), sandbox.id.clone());
        for container in containers {
            tables.names.insert(container_name(&sandbox, &container.metadata), container.id.clone());
            tables.members.entry(sandbox.id.clone()).or_default().push(container.id.clone());
            if let Some(running) = container.running() {
                Arc::clone(self).watch(Arc::clone(&container), running, None);
            }
            tables.containers.insert(container.id.clone(), container);
        }
        tables.sandboxes.insert(sandbox.id.clone(), sandbox);
    }

    /// Whether the pod has a container that is not known to be WebAssembly. Only Naru's agent lists the images.
    fn may_have_linux(&self, config: &PodSandboxConfig) -> bool {
        let is_wasm = |image: &str| {
            self.images.get(image).is_some_and(|image| matches!(image.kind, ImageKind::Wasm { .. }))
        };
        !config.annotations.get(IMAGES).is_some_and(|images| images.split_whitespace().all(is_wasm))
    }

    /// Whether the pod has a container that is known to be Linux.
    fn has_linux(&self, config: &PodSandboxConfig) -> bool {
        let is_linux = |image: &str| {
            self.images.get(image).is_some_and(|image| matches!(image.kind, ImageKind::Linux(_)))
        };
        config.annotations.get(IMAGES).is_some_and(|images| images.split_whitespace().any(is_linux))
    }

    /// Stops all containers of the sandbox. Succeeds if the sandbox no longer exists.
    pub(super) async fn stop_sandbox(&self, id: &str) -> Result<(), PodError> {
        let Ok(sandbox) = self.sandbox(id) else { return Ok(()) };
        let was_ready = sandbox.stop();
        if was_ready {
            sandbox.close_host_ports();
            sandbox.forward_host_ports().await;
            sandbox.save_record();
        }
        let stops = self.members(&sandbox.id).into_iter().map(|container| terminate(container, FORCED));
        futures::future::join_all(stops).await;
        if was_ready {
            if let Some(address) = sandbox.own_address {
                self.network.stop_policies(address);
            }
            if let (Ok(linux), Some(shared)) = (&self.linux, sandbox.linux.get())
                && sandbox.has_plugins()
            {
                self.release(&sandbox);
                linux.disconnect(&sandbox.id, Some(&shared.namespaces)).await;
            }
            self.send_event(&sandbox.id, &sandbox.id, ContainerEventType::ContainerStoppedEvent);
        }
        Ok(())
    }

    pub(super) async fn remove_sandbox(&self, id: &str) -> Result<(), PodError> {
        let _change = self.sandbox_changes.token();
        let Ok(sandbox) = self.sandbox(id) else { return Ok(()) };
        self.stop_sandbox(&sandbox.id).await?;
        sandbox.wait_for_creations().await;
        for container in self.members(&sandbox.id) {
            self.remove_container(&container.id).await?;
        }
        {
            let mut tables = self.tables();
            if tables.sandboxes.remove(&sandbox.id).is_none() {
                return Ok(()); // A concurrent call was faster.
            }
            tables.members.remove(&sandbox.id);
            tables.names.remove(&sandbox_name(&sandbox.metadata()));
        }
        self.close_linux(&sandbox).await;
        // Plugins got the address back when the pod was stopped, and may have given it to another one.
        if !sandbox.has_plugins() {
            self.release(&sandbox);
        }
        self.events.send(|| event(&sandbox, &[], &sandbox.id, ContainerEventType::ContainerDeletedEvent));
        Ok(())
    }

    async fn close_linux(&self, sandbox: &Sandbox) {
        if let (Ok(linux), Some(shared)) = (&self.linux, sandbox.linux.get()) {
            linux.close_sandbox(&sandbox.id, shared).await;
        }
    }

    fn release(&self, sandbox: &Sandbox) {
        if let Some(address) = sandbox.own_address {
            self.network.release(address);
        }
    }

    /// Creates a container. `pod_limits` holds the pod-level limits, which change when a container restarts with different
    /// resources.
    pub(super) async fn create_container(
        &self,
        sandbox_id: &str,
        config: ContainerConfig,
        pod_limits: Option<LinuxContainerResources>,
    ) -> Result<String, PodError> {
        let sandbox = self.sandbox(sandbox_id)?;
        if !sandbox.is_ready() {
            return Err(PodError::SandboxNotReady(sandbox.id.clone()));
        }
        let metadata = config.metadata.as_ref().ok_or(PodError::Missing("the container has no metadata"))?;
        let id = new_id();
        let name = self.reserve("container name", container_name(&sandbox, metadata), &id)?;
        let image = config.image.as_ref().map(|image| image.image.clone()).unwrap_or_default();
        let image = self.images.get(&image).ok_or(PodError::NoImage(image))?;
        // A Linux container makes the pod's namespaces and cgroup if they are missing, so they must not be removed meanwhile.
        let _creation = match image.kind {
            ImageKind::Linux(_) => {
                let creation = sandbox.begin_creation().await;
                Some(creation.ok_or_else(|| PodError::SandboxNotReady(sandbox.id.clone()))?)
            }
            ImageKind::Wasm { .. } => None,
        };
        let container = Arc::new(self.create(&id, &sandbox, image, config, pod_limits).await?);
        // The sandbox may have been stopped or removed while a module was compiled.
        let is_ready = {
            let mut tables = self.tables();
            let is_ready = sandbox.is_ready();
            if is_ready {
                tables.containers.insert(id.clone(), Arc::clone(&container));
                tables.members.entry(sandbox.id.clone()).or_default().push(id.clone());
            }
            is_ready
        };
        if !is_ready {
            container.backend.remove(&id).await?;
            return Err(PodError::SandboxNotReady(sandbox.id.clone()));
        }
        if let Some(linux) = sandbox.linux.get() {
            linux.records.new_container(&container.status());
        }
        name.keep();
        self.send_event(&sandbox.id, &id, ContainerEventType::ContainerCreatedEvent);
        Ok(id)
    }

    pub(super) async fn start_container(self: &Arc<Self>, id: &str) -> Result<(), PodError> {
        let container = self.container(id)?;
        if !container.sandbox.is_ready() {
            return Err(PodError::SandboxNotReady(container.sandbox.id.clone()));
        }
        let created = container
            .begin_start()
            .map_err(|state| PodError::NotCreated { id: container.id.clone(), state })?;
        // In a task of its own: a caller that disconnects must not leave the container half started.
        let pods = Arc::clone(self);
        let started = self.tasks.spawn(async move { pods.start(container, created).await });
        started.await.unwrap_or_else(|error| Err(PodError::Start(error.to_string())))
    }

    /// Returns when the container has exited. Succeeds if it is not running.
    pub(super) async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), PodError> {
        let container = self.container(id)?;
        // In a task of its own: a caller that disconnects must not cancel the kill after the grace period.
        let stopped = self.tasks.spawn(terminate(container, grace));
        stopped.await.map_err(|error| PodError::Start(error.to_string()))
    }

    /// Stops the container first if it still runs. Succeeds if it no longer exists.
    pub(super) async fn remove_container(&self, id: &str) -> Result<(), PodError> {
        let Ok(container) = self.container(id) else { return Ok(()) };
        terminate(Arc::clone(&container), FORCED).await;
        let sandbox = &container.sandbox;
        if let Some(linux) = sandbox.linux.get() {
            linux.records.forget_container(&container.id);
        }
        container.backend.remove(&container.id).await?;
        {
            let mut tables = self.tables();
            if tables.containers.remove(&container.id).is_none() {
                return Ok(());
            }
            if let Some(members) = tables.members.get_mut(&sandbox.id) {
                members.retain(|member| *member != container.id);
            }
            tables.names.remove(&container_name(sandbox, &container.metadata));
        }
        self.send_event(&sandbox.id, &container.id, ContainerEventType::ContainerDeletedEvent);
        Ok(())
    }

    pub(super) async fn update_resources(
        &self,
        id: &str,
        resources: LinuxContainerResources,
        pod_limits: Option<LinuxContainerResources>,
    ) -> Result<(), PodError> {
        let container = self.container(id)?;
        let update = async { container.update_resources(&resources).await.map_err(PodError::Resources) };
        self.resize_pod(&container.sandbox, pod_limits, update).await
    }

    /// Runs `change`, and applies these limits to the pod's cgroup if it has one.
    async fn resize_pod<T>(
        &self,
        sandbox: &Sandbox,
        limits: Option<LinuxContainerResources>,
        change: impl Future<Output = Result<T, PodError>>,
    ) -> Result<T, PodError> {
        match (&self.linux, sandbox.linux.get(), &limits) {
            (Ok(linux), Some(shared), Some(limits)) => linux.resize_pod(shared, limits, change).await,
            _ => change.await,
        }
    }

    pub(super) async fn reopen_log(&self, id: &str) -> Result<(), PodError> {
        let (container, running) = self.running(id)?;
        let path = || container.log_path.display().to_string();
        running.reopen_log().await.map_err(|source| PodError::Log { path: path(), source })
    }

    /// Checkpoints a running container to the new file `archive`, within `timeout`.
    pub(super) async fn checkpoint(
        &self,
        id: &str,
        archive: &Path,
        timeout: Duration,
    ) -> Result<(), PodError> {
        let (container, running) = self.running(id)?;
        if !archive.is_absolute() {
            let archive = archive.display();
            return Err(PodError::Invalid(format!(
                "the checkpoint's location \"{archive}\" is no absolute path"
            )));
        }
        let Container { sandbox, metadata, image, image_ref, .. } = &*container;
        running
            .checkpoint(CheckpointRequest {
                sandbox,
                name: &metadata.name,
                image,
                image_ref,
                archive,
                timeout,
            })
            .await
    }

    pub(super) fn sandboxes(&self) -> Vec<Arc<Sandbox>> {
        self.tables().sandboxes.values().cloned().collect()
    }

    pub(super) fn containers(&self) -> Vec<Arc<Container>> {
        self.tables().containers.values().cloned().collect()
    }

    /// The images of all containers, and of those that ready pods are yet to create.
    pub(super) fn images_in_use(&self) -> Vec<String> {
        let tables = self.tables();
        let ready = tables.sandboxes.values().filter(|sandbox| sandbox.is_ready());
        let listed = ready.filter_map(|sandbox| sandbox.config.annotations.get(IMAGES));
        let container_images = tables.containers.values().map(|container| container.image_id.as_str());
        listed
            .flat_map(|images| images.split_whitespace())
            .chain(container_images)
            .map(str::to_owned)
            .collect()
    }

    /// The containers of a sandbox, in order of their creation.
    pub(super) fn members(&self, sandbox: &str) -> Vec<Arc<Container>> {
        let tables = self.tables();
        let ids = tables.members.get(sandbox).into_iter().flatten();
        ids.filter_map(|id| tables.containers.get(id).cloned()).collect()
    }

    /// Finds a sandbox by its id, or by a unique prefix of it.
    pub(super) fn sandbox(&self, id: &str) -> Result<Arc<Sandbox>, PodError> {
        find(&self.tables().sandboxes, id).ok_or_else(|| PodError::NoSandbox(id.to_owned()))
    }

    pub(super) fn container(&self, id: &str) -> Result<Arc<Container>, PodError> {
        find(&self.tables().containers, id).ok_or_else(|| PodError::NoContainer(id.to_owned()))
    }

    /// Stops everything when the process exits. With `keeps_linux`, Linux containers keep running for the next process.
    pub(super) async fn shut_down(&self, grace: Duration, keeps_linux: bool) {
        self.network.close();
        let sandboxes = || self.sandboxes().into_iter().filter(|sandbox| sandbox.linux.initialized());
        if keeps_linux {
            // To the next process, the pods' other containers are lost: they have not exited by themselves.
            for sandbox in sandboxes() {
                sandbox.linux.get().into_iter().for_each(|linux| linux.records.close());
            }
        } else {
            self.sandbox_changes.close();
        }
        let stopping = self.containers().into_iter();
        let stopping = stopping.filter(|container| !(keeps_linux && container.backend.outlives_runtime()));
        futures::future::join_all(stopping.map(|container| terminate(container, grace))).await;
        if !keeps_linux {
            self.sandbox_changes.wait().await;
            // Network namespaces, cgroups and mounts outlive the process.
            let removals = sandboxes().map(|sandbox| async move {
                if let Err(error) = self.remove_sandbox(&sandbox.id).await {
                    tracing::warn!(sandbox = sandbox.id, %error, "a pod leaves something behind");
                }
            });
            futures::future::join_all(removals).await;
            self.sandbox_changes.wait().await; // A call may have taken over one of these removals.
        } else if self.network.is_handed_over() || sandboxes().next().is_some() {
            return; // The rules stay: connections keep reaching these pods, and the sockets that are handed over.
        }
        self.network.close_nftables().await;
    }

    async fn create(
        &self,
        id: &str,
        sandbox: &Arc<Sandbox>,
        image: Image,
        mut config: ContainerConfig,
        pod_limits: Option<LinuxContainerResources>,
    ) -> Result<Container, PodError> {
        let backend = self.backend(&image)?;
        if matches!(image.kind, ImageKind::Linux(_)) {
            if sandbox.is_tenant() && !config.annotations.contains_key(tenant::ALLOW_LINUX) {
                return Err(PodError::LinuxForbidden);
            }
            self.open_linux(sandbox).await?;
            self.end_shortcuts(sandbox);
            self.serve_queues(sandbox).await.map_err(PodError::Start)?;
        }
        let mut leases = vec![self.images.lease(&image)];
        leases.extend(image_volumes::resolve(&self.images, &mut config.mounts).await?);
        let log_path = log_path(&sandbox.config.log_directory, &config.log_path);
        let log = log_path.as_deref();
        let request = CreateRequest { id, image: &image, config: &config, sandbox, log_path: log };
        let created = self.resize_pod(sandbox, pod_limits, backend.create(request)).await?;
        self.avoid_taken_ports(sandbox, created.ports()).await?;
        if sandbox
            .config
            .labels
            .get(command_log::LABEL)
            .is_some_and(|manager| command_log::applies_to(manager))
        {
            created.set_max_log_file(command_log::MAX_FILE_BYTES);
        }
        let requested = config.image.as_ref().map_or("", |spec| spec.user_specified_image.as_str());
        let image_ref = messages::image_ref(&image, requested);
        Ok(Container::new(NewContainer {
            id: id.to_owned(),
            sandbox: Arc::clone(sandbox),
            config,
            image_ref,
            image_id: image.digest,
            leases,
            log_path: log_path.unwrap_or_default(),
            backend: Arc::clone(backend),
            created,
        }))
    }

    async fn start(
        self: Arc<Self>,
        container: Arc<Container>,
        created: Box<dyn CreatedContainer>,
    ) -> Result<(), PodError> {
        let running = match created.start(container.resources().as_ref()).await {
            Ok(running) => running,
            Err(message) => {
                container.failed_to_start(message.clone());
                return Err(PodError::Start(message));
            }
        };
        container.sandbox.recorder.record_container_start(Timestamp(container.created_at as u64));
        let check = StartCheck::of(&container);
        container.is_unchecked.store(check.is_some(), Ordering::SeqCst);
        container.runs(running.clone());
        if !container.sandbox.has_shortcuts() {
            running.end_shortcuts(); // The pod may have lost them while this container started.
        }
        self.record_who_counts(&container.sandbox);
        self.record_idleness(&container.sandbox);
        self.send_event(&container.sandbox.id, &container.id, ContainerEventType::ContainerStartedEvent);
        if !container.sandbox.is_ready() {
            // The sandbox was stopped at this moment, and may not have seen this container.
            self.tasks.spawn(terminate(Arc::clone(&container), FORCED));
        }
        self.watch(container, running, check);
        Ok(())
    }

    /// Tells the pod's counter whether the running containers count their own requests: its count may have to be added
    /// to those of others.
    fn record_who_counts(&self, sandbox: &Sandbox) {
        let Some(address) = sandbox.own_address else { return };
        let count: Vec<_> =
            self.running_members(sandbox).iter().map(|running| running.counts_requests()).collect();
        self.network.traffic(address.into()).record_containers(count.contains(&true), count.contains(&false));
    }

    /// Records whether the pod is idle, which it is if all of its running containers are.
    fn record_idleness(&self, sandbox: &Sandbox) {
        let _turn = self.idleness.lock();
        let members = self.running_members(sandbox);
        sandbox.recorder.set_idle(!members.is_empty() && members.iter().all(|running| running.is_idle()));
    }

    /// Reports whenever a container becomes idle or wakes up. CRI has no event for that, so it is announced as started again.
    async fn report_idleness(&self, container: &Container, running: &dyn RunningContainer) -> Infallible {
        let mut is_idle = false;
        loop {
            is_idle = !is_idle;
            running.wait_until_idle_is(is_idle).await;
            self.record_idleness(&container.sandbox);
            self.send_event(&container.sandbox.id, &container.id, ContainerEventType::ContainerStartedEvent);
        }
    }

    /// Announces a container as started again when it is initialized.
    async fn report_initialization(
        &self,
        container: &Container,
        running: &dyn RunningContainer,
    ) -> Infallible {
        running.wait_until_initialized().await;
        self.send_event(&container.sandbox.id, &container.id, ContainerEventType::ContainerStartedEvent);
        std::future::pending().await
    }

    /// Announces a container as started again when it has passed its check. Returns only if it fails.
    async fn check_start(&self, container: &Container, check: Option<StartCheck>) -> StartFailure {
        if let Some(check) = check {
            if let Err(failure) = check.run(container, &self.network, &self.warnings).await {
                return failure;
            }
            container.is_unchecked.store(false, Ordering::SeqCst);
            self.send_event(&container.sandbox.id, &container.id, ContainerEventType::ContainerStartedEvent);
        }
        std::future::pending().await
    }

    /// Records the traffic of a running container, and its exit when it happens. The task is not among
    /// [`Self::tasks`]: it lasts as long as the container, which may outlive this process.
    fn watch(
        self: Arc<Self>,
        container: Arc<Container>,
        running: Arc<dyn RunningContainer>,
        check: Option<StartCheck>,
    ) {
        if let Some(address) = container.sandbox.own_address {
            self.network.traffic(address.into()).set_recorder(&container.sandbox.recorder);
        }
        project_files::warn_of_conflicts(&container, &self.warnings);
        tokio::spawn(async move {
            let outcome = tokio::select! {
                status = running.wait() => Ok(status),
                failure = self.check_start(&container, check) => Err(failure),
                never = self.report_initialization(&container, &*running) => match never {},
                never = self.report_idleness(&container, &*running) => match never {},
            };
            let status = match outcome {
                Ok(status) => status,
                Err(failure) => failure.stop(&container, &*running).await,
            };
            drop(running);
            log_tail::finish(&container).await;
            if status.reason != ExitReason::WriteRefused {
                project_files::warn_of_refusal(&container, 0, &self.warnings).await;
            }
            container.set_exited(status);
            self.record_idleness(&container.sandbox);
            self.send_event(&container.sandbox.id, &container.id, ContainerEventType::ContainerStoppedEvent);
        });
    }

    fn sandbox_address(&self, config: &PodSandboxConfig) -> Result<IpAddr, PodError> {
        if is_host_network(config) {
            // Only Naru's agent sends the node's address. A kubelet uses the one that it was configured with.
            let by_option = || self.linux.as_ref().ok().map(|linux| linux.node_address().into());
            let own = self.network.node_address().or_else(by_option);
            return own.ok_or(PodError::Missing("the node has no address yet for pods with hostNetwork"));
        }
        Ok(self.network.allocate()?.into())
    }

    fn reserve(&self, what: &'static str, name: String, id: &str) -> Result<Reservation<'_>, PodError> {
        let mut tables = self.tables();
        if let Some(holder) = tables.names.get(&name) {
            return Err(PodError::Reserved { what, name, id: holder.clone() });
        }
        tables.names.insert(name.clone(), id.to_owned());
        Ok(Reservation { pods: self, name: Some(name) })
    }

    /// Sends a container or sandbox event to the subscribers.
    fn send_event(&self, sandbox: &str, subject: &str, what: ContainerEventType) {
        self.events.send(|| match self.sandbox(sandbox) {
            Ok(sandbox) => event(&sandbox, &self.members(&sandbox.id), subject, what),
            // Removed meanwhile; the listener learns of that by the next event.
            Err(_) => ContainerEventResponse {
                container_id: subject.to_owned(),
                container_event_type: what.into(),
                created_at: now(),
                ..ContainerEventResponse::default()
            },
        });
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock()
    }
}

/// A reserved name that is released unless it is kept, even if the caller disconnects in the middle of a call.
struct Reservation<'a> {
    pods: &'a Pods,
    name: Option<String>,
}

impl Reservation<'_> {
    fn keep(mut self) {
        self.name = None;
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            self.pods.tables().names.remove(name);
        }
    }
}

/// Tests the port on unused addresses. On the pod's own address, another of its containers may have bound it.
pub(super) fn is_taken_on_all_addresses(port: u16) -> bool {
    let bind = |address: IpAddr| {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind((address, port).into())
    };
    // The second is for discarded packets (RFC 6666). Nodes with IPv6 have `ip_nonlocal_bind`.
    let unused = [IpAddr::from([127, 255, 255, 254]), IpAddr::from([0x100, 0, 0, 0, 0, 0, 0, 1])];
    unused
        .into_iter()
        .any(|address| bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse))
}

fn sandbox_name(metadata: &PodSandboxMetadata) -> String {
    format!("{}_{}_{}_{}", metadata.name, metadata.namespace, metadata.uid, metadata.attempt)
}

fn container_name(sandbox: &Sandbox, metadata: &ContainerMetadata) -> String {
    format!("{}_{}_{}", sandbox.id, metadata.name, metadata.attempt)
}

/// Stops the container, and waits until it has exited.
async fn terminate(container: Arc<Container>, grace: Duration) {
    container.wait_started().await;
    if let Some(running) = container.running() {
        tokio::select! {
            remaining = drain::wait_for_clients(&container.sandbox, grace) => running.stop(remaining).await,
            () = container.wait_exited() => {}
        }
        container.wait_exited().await;
    }
}

fn event(
    sandbox: &Sandbox,
    members: &[Arc<Container>],
    subject: &str,
    what: ContainerEventType,
) -> ContainerEventResponse {
    ContainerEventResponse {
        container_id: subject.to_owned(),
        container_event_type: what.into(),
        created_at: now(),
        pod_sandbox_status: Some(messages::sandbox_status(sandbox)),
        containers_statuses: members.iter().map(|container| container.status()).collect(),
    }
}

/// The path of a container's log. `None` if its output is discarded.
fn log_path(dir: &str, file: &str) -> Option<PathBuf> {
    (!dir.is_empty() && !file.is_empty()).then(|| PathBuf::from(dir).join(file))
}

fn find<T>(map: &HashMap<String, Arc<T>>, id: &str) -> Option<Arc<T>> {
    if let Some(found) = map.get(id) {
        return Some(Arc::clone(found));
    }
    if id.is_empty() || id.len() >= 64 {
        return None;
    }
    let mut found = map.iter().filter(|(key, _)| key.starts_with(id));
    match (found.next(), found.next()) {
        (Some((_, only)), None) => Some(Arc::clone(only)),
        _ => None,
    }
}

/// A new ID of 64 hexadecimal digits, as in other runtimes.
fn new_id() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

/// The statuses of a sandbox's containers.
pub(super) fn statuses(pods: &Pods, sandbox: &Sandbox) -> Vec<cri::ContainerStatus> {
    pods.members(&sandbox.id).iter().map(|container| container.status()).collect()
}
