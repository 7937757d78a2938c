//! The container runtime: a CRI server for pods' sandboxes and containers.
//!
//! [`serve`] is a process of its own. It serves CRI v1 and the data plane's service on a Unix socket. **Invariant:** it
//! depends on no other process: pods outlive the agent, which finds them again as they are. Linux containers outlive
//! this process, too.
//!
//! A container's image says what runs it (`backend`): `wasm`, or `linux` in network mode `host`. **Invariant:** this process
//! runs and compiles no guest code. Guests run in worker processes (`wasm::worker`), and all that these send is hostile.
//!
//! The modules form layers, without cycles: `sandbox`; `backend`; `container`, `wasm` and `linux`; `pods`; and on top the
//! services and background tasks. Among those:
//!
//! - `adoption` takes over the Linux containers of an earlier process, from the state records in `sandbox/records.rs`. A
//!   container that has no record is removed.
//! - `host_state` restores nftables tables, routes, sysctls, interfaces and cgroup limits that other programs have changed.
//! - `oom_killer` acts just before the kernel would, which cannot tell the containers of a worker apart.
//!
//! Under a stock kubelet (`--node-ip`), the runtime leaves the host's network and the pods' cgroups alone.
//!
//! **Boundary:** it holds no Kubernetes credentials. Not here: restarts, probes and volumes (the agent), and Kubernetes
//! objects of any kind.
//!
//! Specification: <https://github.com/kubernetes/cri-api/blob/master/pkg/apis/runtime/v1/api.proto>

mod address_move; // Moves a running pod's address into a network namespace.
mod adoption; // Pods of an earlier runtime process.
mod backend; // The interface to whatever runs containers.
mod cadvisor; // Metrics of containers.
mod clock; // Times in CRI's unit.
mod container; // The record of a container.
mod cri_images; // CRI's ImageService.
mod cri_pods; // CRI's RuntimeService.
mod data_plane; // The data plane's gRPC service, for the agent.
mod deliveries; // The requests for the messages of Queues.
mod drain; // Delays the stop signal of a Linux server that has clients.
mod error; // Errors and their gRPC codes.
mod events; // CRI's GetContainerEvents.
mod host_state; // Repairs the host's rules and routes.
mod image_cleanup; // Removes unused images and compiled code.
mod image_volumes; // Mounts whose source is an image.
mod key_value; // Pods' credentials for the cluster's key-value store.
mod linux; // Linux containers.
mod localhost_tunnel; // Guests' connections to the localhost of a client.
mod log_archive; // Writes the logs of applications to the disk.
mod log_tail; // Log lines of Linux containers, for the telemetry API.
mod messages; // Records as CRI messages.
mod metrics; // The usage of pods and containers.
mod mounts; // Mounts whose host paths are resolved once.
mod oom_killer; // Kills WebAssembly containers before the kernel kills their worker.
mod pods; // All sandboxes and containers.
mod process; // Locks, socket, parent process.
mod project_files; // Warns of refused writes among an application's own files.
mod queue_server; // Takes the messages of Linux containers.
mod refused_write; // Recognizes a refused write in a log.
mod sandbox; // The record of a pod.
mod settings;
mod start_check; // Fails a new Linux server whose start was refused a write.
mod streaming_server; // The URLs of CRI's Exec, Attach and PortForward.
mod streams; // exec and attach.
mod telemetry; // Queries of the telemetry API, and the node's collector.
mod unkept_files; // Warns of files that an application writes outside its volumes.
mod usage; // Meters the CPU time of tenants, and saves their usage.
mod warnings; // Warning events of pods.
mod wasm; // Runs WebAssembly containers.

use std::{
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use cri_images::CriImages;
use cri_pods::CriPods;
use data_plane::DataPlaneService;
use futures::future::{BoxFuture, OptionFuture};
use host_state::HostState;
use ipnet::Ipv4Net;
use k8s_cri::v1::{image_service_server::ImageServiceServer, runtime_service_server::RuntimeServiceServer};
use linux::{Linux, NodeAddress, PodPlugins};
use naru_files::{guest_files, memory_dir};
use naru_gateway::Gateways;
use naru_model::loopback::{Block, ipv6_range};
use naru_network::{Family, Network};
use naru_oci_fallback::{ImageStore, PullError};
use naru_protocol::dataplane::{
    InfoRequest, data_plane_client::DataPlaneClient, data_plane_server::DataPlaneServer,
};
use naru_wasi_shim::Descriptors;
use pods::Pods;
use process::{Lock, Socket};
use streaming_server::StreamingServer;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use wasm::{Wasm, worker::Workers};

pub use error::RuntimeError;
pub use naru_network::ListenerKeeper;
pub use process::{raise_file_limit, until_exit};
pub use settings::RuntimeSettings;
pub use wasm::{spin::locked_application, worker::seccomp_error};

/// The grace period of containers that still run when the process shuts down.
const LAST_GRACE: Duration = Duration::from_secs(2);
/// With a successor: the time limit for requests in the gateways and the Service proxy, and then the grace period of containers.
/// New connections wait meanwhile.
const HAND_OVER_GRACE: Duration = Duration::from_secs(5);
/// The time that in-flight calls get to finish when the process shuts down.
const LAST_CALLS: Duration = Duration::from_secs(1);
/// The time limit for the runtime of a dead parent to exit: twice the sum of [`LAST_GRACE`] and [`LAST_CALLS`].
const PREDECESSOR: Duration = Duration::from_secs(6);
/// How long to wait for the lock, because another process may hold it briefly to probe it.
const GLANCE: Duration = Duration::from_millis(100);
const NO_HOST_NETWORK: &str = "they need the network mode `host`; as root, create a cluster with --network host \
                               (for another kubelet, start the runtime with --node-ip)";
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// The scope of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// This process. Another may follow it.
    Process,
    /// This process, which another will follow even if it belongs to its parent.
    Replacement,
    /// All containers, with their mounts and firewall rules: no runtime will follow.
    Node,
}

/// Serves until `shutdown` or, if so set, until the parent process exits. WebAssembly containers stop then, too.
///
/// Linux containers keep running, and the next call with the same directory adopts them. They are only stopped by
/// [`Shutdown::Node`], or by [`Shutdown::Process`] of a runtime that belongs to its parent process: it will not come back.
/// Otherwise, listening sockets stay open if a [`ListenerKeeper`] has them, and requests in flight get time to finish.
pub fn serve(
    settings: RuntimeSettings,
    shutdown: BoxFuture<'static, Shutdown>,
) -> BoxFuture<'static, Result<(), RuntimeError>> {
    // Boxed, because an `async fn` is compiled again in each crate that awaits it.
    Box::pin(serve_until(settings, shutdown))
}

async fn serve_until(
    settings: RuntimeSettings,
    shutdown: BoxFuture<'static, Shutdown>,
) -> Result<(), RuntimeError> {
    process::raise_file_limit();
    process::hide_inherited_descriptors();
    let images_dir = settings.data_dir.join("images");
    let private = naru_files::data_dir::create(&settings.data_dir);
    private.map_err(|source| RuntimeError::Io { path: settings.data_dir.clone(), source })?;
    // A runtime whose parent was killed first stops its containers, while the next `naru up` may already start.
    let timeout = if settings.exit_with_parent.is_some() { PREDECESSOR } else { GLANCE };
    let deadline = Instant::now() + timeout;
    let _data_lock =
        Lock::take(&settings.data_dir.join("runtime.lock"), &settings.data_dir, deadline).await?;
    // The file comes first: an agent reads it as soon as it can connect.
    write_pid(&settings.data_dir)?;
    let mut socket = Socket::bind(&settings.socket, deadline).await?;
    let listener = socket.listener.take().expect("a socket that was just bound has its listener");

    let (pods, gateways, wasm) = open(&settings, &images_dir).await?;
    // On loopback addresses, a pod could not move to a namespace, and the host's programs are those of one user.
    let scanner = match settings.host_address {
        Some(_) => Some(
            naru_network::PortScanner::start(pods.network.clone(), settings.data_dir.join("reserved-ports"))
                .await,
        ),
        None => None,
    };
    let closing = CancellationToken::new();
    let host = settings.host_address.map(|address| Arc::new(HostState::new(address)));
    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .add_service(RuntimeServiceServer::new(CriPods {
            version: settings.version.clone(),
            pods: Arc::clone(&pods),
            workers: Arc::clone(&wasm.workers),
            host: host.clone(),
            streaming: StreamingServer::new(Arc::clone(&pods), closing.clone()),
            dir: images_dir.clone(),
            closing: closing.clone(),
        }))
        .add_service(ImageServiceServer::new(CriImages { pods: Arc::clone(&pods), dir: images_dir.clone() }))
        .add_service(DataPlaneServer::new(DataPlaneService {
            pods: Arc::clone(&pods),
            gateways: gateways.clone(),
            warnings: wasm.warnings.clone(),
            key_value: wasm.key_value.clone(),
            host: host.clone(),
            closing: closing.clone(),
        }))
        .serve_with_incoming_shutdown(UnixListenerStream::new(listener), closing.clone().cancelled_owned());
    tracing::info!(socket = %settings.socket.display(), "the runtime serves");

    // Boxed, so that the timeout of the last calls closes the socket. One that accepts nothing would look like a hang.
    let mut server = Box::pin(server);
    let mut is_node_down = false;
    // The agent is served during the wait, since requests may need it.
    let shutdown = async {
        let scope = shutdown.await;
        let may_be_followed = match scope {
            Shutdown::Process => settings.exit_with_parent.is_none(),
            Shutdown::Replacement => true,
            Shutdown::Node => false,
        };
        if may_be_followed && pods.network.hand_over() {
            tracing::info!("new connections wait for the next runtime");
            let _ = tokio::time::timeout(HAND_OVER_GRACE, finish_requests(&pods.network, &gateways)).await;
        }
        (scope, may_be_followed)
    };
    let keeps_linux = tokio::select! {
        result = &mut server => return Ok(result?),
        (scope, may_be_followed) = shutdown => {
            is_node_down = scope == Shutdown::Node;
            may_be_followed
        }
        () = parent_is_gone(settings.exit_with_parent) => {
            tracing::info!("the parent process is gone");
            true
        }
        never = image_cleanup::run(&pods, &wasm, &images_dir, settings.disk_threshold) => match never {},
        never = log_archive::keep_collecting(&pods) => match never {},
        never = log_archive::keep_flushing(pods.network.telemetry()) => match never {},
        never = log_archive::keep_saving_clock(&settings.data_dir) => match never {},
        never = usage::keep_metering(&pods) => match never {},
        never = unkept_files::run(&pods) => match never {},
        never = oom_killer::run(&pods) => match never {},
        Some(never) = OptionFuture::from(host.as_ref().map(|host| host.keep_repaired(&pods, &wasm.warnings))) => {
            match never {}
        }
        Some(never) = OptionFuture::from(scanner.map(naru_network::PortScanner::run)) => match never {},
        // Naru's agent instead requests a measurement for the containers whose files matter.
        never = metrics::measure_disks(&pods), if settings.kubelet_address.is_some() => match never {},
    };
    closing.cancel();
    let grace = if pods.network.is_handed_over() { HAND_OVER_GRACE } else { LAST_GRACE };
    let last_calls = async {
        let result = server.await;
        pods.tasks.close();
        pods.tasks.wait().await;
        result
    };
    let (served, ()) =
        tokio::join!(tokio::time::timeout(LAST_CALLS, last_calls), pods.shut_down(grace, keeps_linux));
    wasm.workers.shut_down().await;
    if is_node_down {
        wasm.workers.remove_cgroups();
    }
    if let Some(host) = host.filter(|_| is_node_down)
        && let Err(error) = host.release().await
    {
        tracing::warn!(%error, "the node leaves routes or rules behind");
    }
    tokio::join!(
        usage::close(&pods, &settings.data_dir),
        log_archive::close(pods.network.telemetry()),
        pods.network.telemetry().shut_down()
    );
    let has_linux = pods.sandboxes().iter().any(|sandbox| sandbox.linux.initialized());
    if let Some(agent_dir) = settings.agent_dir.filter(|_| !has_linux) {
        memory_dir::remove(&agent_dir);
    }
    if let Ok(result) = served {
        result?;
    }
    Ok(())
}

/// Waits until no request passes through the gateways or the Service proxy.
async fn finish_requests(network: &Network, gateways: &Gateways) {
    gateways.drain().await;
    // Polled, so that the counters need not notify anybody.
    while network.traffic_of_services().iter().any(|service| service.counts.active > 0) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The path at which a runtime expects the [`ListenerKeeper`] of the agent with this data directory.
pub fn keeper_socket(agent_dir: &Path) -> PathBuf {
    agent_dir.join("listeners.sock")
}

/// Queries the runtime that serves `socket` for the reason why it cannot run Linux containers. `None` if it can.
pub async fn linux_unavailable_reason(socket: &Path) -> io::Result<Option<String>> {
    let client = DataPlaneClient::connect(format!("unix://{}", socket.display())).await;
    let info = client.map_err(io::Error::other)?.info(InfoRequest {}).await;
    let info = info.map_err(io::Error::other)?.into_inner();
    Ok((!info.linux_containers).then_some(info.linux_containers_reason))
}

/// Opens the engine's pool and the store's index concurrently, off the async threads: each takes milliseconds.
async fn open(
    settings: &RuntimeSettings,
    images_dir: &Path,
) -> Result<(Arc<Pods>, Gateways, Arc<Wasm>), RuntimeError> {
    let workers = Workers::new(settings);
    let engine_settings = workers.engine_settings(settings);
    let engine = tokio::task::spawn_blocking(move || naru_wasi_shim::engine(engine_settings));
    let (images_dir, mut limits) = (images_dir.to_owned(), settings.image_limits.clone());
    limits.tenant_reserve_bytes = image_cleanup::tenant_reserve(&images_dir, settings.disk_threshold);
    let images = tokio::task::spawn_blocking(move || ImageStore::open_with_limits(&images_dir, limits));
    let engine =
        engine.await.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(RuntimeError::Engine)?;
    let images = images.await.unwrap_or_else(|error| Err(PullError::Io(io::Error::other(error))));
    // WebAssembly containers stop with this process, so their files from the previous process are useless.
    let containers = settings.data_dir.join("containers");
    let _ = guest_files::remove(&containers);
    let network = Network::with(engine.supervisor().clone(), || Descriptors::now().are_short());
    let path = settings.data_dir.join("pod-addresses");
    network.record_addresses(&path).map_err(|source| RuntimeError::Io { path, source })?;
    // WireGuard's interface may be made at any time, and could not have its port if a pod had that.
    let tunnel_port = settings.host_address.map(|_| naru_host_network::WIREGUARD_PORT);
    network.reserve_ports(settings.reserved_ports.iter().copied().chain(tunnel_port));
    if let Some(agent_dir) = &settings.agent_dir {
        network.inherit_listeners(keeper_socket(agent_dir)).await;
    }
    if settings.allow_link_local {
        network.allow_link_local();
    }
    log_archive::open(network.telemetry(), &settings.data_dir).await;
    usage::open(network.telemetry(), &settings.data_dir).await;
    telemetry::configure_tracing(network.telemetry());
    let images = images.map_err(RuntimeError::Images)?;
    let broker = key_value::KeyValueBroker::new(settings.kubelet_address.is_some());
    let wasm = Arc::new(Wasm::new(engine, workers, images.clone(), network.clone(), broker, containers));
    let gateways = {
        let dir = settings.data_dir.join("gateway");
        Gateways::new(network.clone(), wasm.local_containers.clone(), dir)
    };
    if let Some(address) = settings.host_address {
        serve_names(&network, address);
        forward_services(&network, address, settings.load_balancer_range).await;
    }
    let node = (settings.host_address.map(NodeAddress::OfCluster))
        .or(settings.kubelet_address.map(NodeAddress::OfHost));
    let plugins = settings.network_plugins.clone().zip(node);
    let plugins = plugins.map(|(plugins, node)| Arc::new(PodPlugins::new(plugins, node)));
    let opened = match node {
        Some(node) => {
            let dir = settings.data_dir.join("linux");
            let oci_runtime = settings.oci_runtime.clone();
            Linux::open(&dir, node, oci_runtime, images.clone(), plugins.clone(), settings.allow_link_local)
                .await
        }
        None => Err(NO_HOST_NETWORK.to_owned()),
    };
    if let (Err(reason), Some(_)) = (&opened, node) {
        tracing::warn!(reason, "Linux containers cannot run on this node");
    }
    let (linux, left) = match opened {
        Ok((linux, left)) => (Ok(Arc::new(linux)), Some(left)),
        Err(reason) => (Err(reason), None),
    };
    let (warnings, broker) = (wasm.warnings.clone(), wasm.key_value.clone());
    let pods = Arc::new(Pods::new(images, network, wasm.clone(), warnings, broker, linux, plugins));
    if let Some(left) = left {
        pods.adopt(left).await;
    }
    Ok((pods, gateways, wasm))
}

/// Lets the kernel forward connections to services, if it can. Else this process does, as in mode `loopback`.
async fn forward_services(network: &Network, address: Ipv4Addr, own_balancers: Option<Ipv4Net>) {
    let Some(block) = Block::of(address) else { return };
    let (cluster, services, balancers) = (block.range(), block.service_range(), block.load_balancer_range());
    let mut families = vec![Family {
        node: address.into(),
        cluster: cluster.into(),
        services: services.into(),
        balancers: own_balancers.unwrap_or(balancers).into(),
        pods: block.pod_pool().map(Into::into),
    }];
    if let Some(node) = naru_host_network::ipv6(address) {
        let twin = |range| ipv6_range(range).expect("an address with a twin is in a range with one").into();
        let [cluster, services, balancers] = [cluster, services, balancers].map(twin);
        let pods = block.pod_pool().map(twin);
        families.push(Family { node: node.into(), cluster, services, balancers, pods });
    }
    if let Err(error) = network.forward_by_nftables(address, families).await {
        tracing::warn!(
            %error,
            "Linux containers do not see the addresses of a Service's clients, and pods with NetworkPolicies cannot start"
        );
    }
}

/// Serves DNS for Linux containers on the node's address.
fn serve_names(network: &Network, address: Ipv4Addr) {
    network.set_dns_server((address, 53).into());
    let names = network.clone();
    network.supervisor().keep_endless("DNS server", move || {
        let names = names.clone();
        async move {
            if let Err(error) = naru_network::dns::serve(names, (address, 53).into()).await {
                tracing::error!(%address, %error, "the DNS server cannot listen");
            }
        }
    });
}

async fn parent_is_gone(parent: Option<i32>) {
    if let Some(pid) = parent {
        match process::parent_is_gone(pid).await {
            Ok(()) => return,
            Err(error) => tracing::warn!(%error, "the parent process cannot be watched"),
        }
    }
    std::future::pending::<()>().await;
}

fn write_pid(data_dir: &Path) -> Result<(), RuntimeError> {
    let path = data_dir.join("runtime.pid");
    fs::write(&path, format!("{}\n", std::process::id())).map_err(|source| RuntimeError::Io { path, source })
}

#[cfg(test)]
mod tests;
